//! Handles the *definitions* of feeds and webhooks that stateless servers (*relays*) share through Redis, and the results of changing them.

use crate::broker::Broker;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::bus::relays::Asker;
use crate::broker::store::AppliedDefinitions;
use crate::context::Cx;
use crate::model::catalogue::Outcome;
use crate::model::definition::DefinitionError;
use crate::model::name::ChannelName;
use crate::peer_message::Ticket;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse, Responses};

impl Broker {
    /// On shard 0: passes an event to the definitions, and continues to apply them.
    pub(super) fn with_definitions(&mut self, cx: &mut Cx, event: impl FnOnce(&mut AppliedDefinitions, &mut Bus)) {
        let bus = &mut self.shared.bus(cx);
        event(&mut self.changes.definitions, bus);
        self.changes.definitions.advance(bus, &mut self.requests.control, &self.settings.namespaces);
    }

    /// A client gets the outcome of its change once all nodes have the definition's revision.
    pub(super) fn on_defined(&mut self, cx: &mut Cx, ticket: Ticket, result: Result<(Outcome, u64), DefinitionError>) {
        let bus = &mut self.shared.bus(cx);
        match (self.requests.control.take_edit(ticket), result) {
            (Some((tag, name)), Ok((outcome, revision))) => {
                let request = RelayRequest::Definition { channel: name.to_string(), revision };
                let asker = Asker::Edit(tag, outcome, (outcome == Outcome::Deleted).then_some(name));
                self.requests.relays.ask(bus, asker, Recipients::AllExcept(Vec::new()), request);
            }
            (Some((tag, _)), Err(error)) => bus.notify(tag, Notification::NotDefined(error)),
            (None, _) => {
                let outcome = result.map_or(Outcome::Unknown, |(outcome, _)| outcome);
                self.requests.control.settle(bus, bus.shard(), ticket, outcome);
            }
        }
    }

    /// The history of a deleted feed is erased last, when no relay writes records any more.
    pub(super) fn on_edit_applied(
        &mut self,
        cx: &mut Cx,
        (tag, outcome, deleted): (Tag, Outcome, Option<ChannelName>),
        responses: Responses,
    ) {
        let is_applied =
            responses.is_some_and(|all| !all.iter().any(|response| matches!(response, RelayResponse::Refused)));
        let bus = &mut self.shared.bus(cx);
        let outcome = if is_applied { outcome } else { Outcome::Unknown };
        match (deleted, outcome) {
            (Some(name), _) => self.requests.relays.erase(bus, Asker::Edit(tag, outcome, None), name),
            (None, Outcome::Unknown) => bus.notify(tag, Notification::NotDefined(DefinitionError::Unconfirmed)),
            (None, _) => bus.notify(tag, Notification::Changed(outcome)),
        }
    }
}

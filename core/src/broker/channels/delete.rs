//! Deletes a channel on request. Its store chooses the *steps*, such as removing the catalogue's entry or erasing the history in Redis.
//!
//! A request runs one step at a time. Every step ends with a result, so the limits on the callers' pending requests also bound the state
//! here. A deletion that fails after some steps is safe to repeat.

use std::collections::VecDeque;

use super::Parts;
use super::open::{Opener, known_absence};
use crate::auth::grant::Denied;
use crate::base::boxed_map::BoxedMap;
use crate::broker::bus::Bus;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::{DELETE, Key, Notification, Tag};
use crate::broker::bus::outcomes::DeleteError;
use crate::broker::bus::relays::Asker;
use crate::broker::store::{self, DeleteStep};
use crate::model::catalogue::{Command, Outcome, Removal};
use crate::model::definition::Edit;
use crate::model::name::ChannelRef;
use crate::peer_message::relay::RelayResponse;

#[derive(Debug)]
pub(crate) struct Deletion {
    pub(crate) channel: ChannelRef,
    pub(crate) has_api_token: bool,
}

#[derive(Debug)]
struct Pending {
    caller: Tag,
    /// The first one is in progress.
    steps: VecDeque<DeleteStep>,
    /// Whether a step has deleted something that made the channel exist.
    has_existed: bool,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct DeleteRequests {
    /// The requests, by the key under which the results of their steps arrive.
    pending: BoxedMap<Key, Pending>,
    last_key: u64,
}

fn start_step(bus: &mut Bus, parts: &mut Parts, tag: Tag, step: &DeleteStep) -> Result<(), DeleteError> {
    match step {
        DeleteStep::Entry(ChannelRef::Name(name)) => match known_absence(bus.current(), parts.namespaces, name) {
            Some(denied) => return Err(DeleteError::Absent(denied)),
            None => parts.open(bus, tag, name, Opener::NODE.without_creation()),
        },
        DeleteStep::Entry(ChannelRef::Id(id)) => {
            bus.catalogue.get(*id).ok_or(DeleteError::Absent(Denied::NoChannel))?;
            let command = Command::Delete { id: *id, why: Removal::Deleted };
            store::propose(bus, parts.control, Proposer::Adapter(tag), command, None);
        }
        DeleteStep::Webhooks(name) => parts.control.edit(bus, Proposer::Adapter(tag), name.clone(), Edit::DeleteHooks),
        DeleteStep::History(name) => parts.relays.erase(bus, Asker::Adapter(tag), name.clone()),
        DeleteStep::Relays(to, request) => parts.relays.ask(bus, Asker::Adapter(tag), to.clone(), request.clone()),
    }
    Ok(())
}

impl Pending {
    /// Ends the step in progress.
    fn end_step(&mut self, result: Notification) -> Result<(), DeleteError> {
        match (self.steps.pop_front(), result) {
            (_, Notification::Opened(result)) => {
                let id = result.map_err(DeleteError::NotOpened)?.id;
                self.steps.push_front(DeleteStep::Entry(ChannelRef::Id(id)));
            }
            (_, Notification::Changed(Outcome::Deleted | Outcome::Hooked)) => self.has_existed = true,
            (Some(DeleteStep::Webhooks(_)), Notification::Changed(Outcome::Absent)) => {}
            (_, Notification::Changed(Outcome::Absent)) => return Err(DeleteError::Absent(Denied::NoChannel)),
            (_, Notification::Changed(outcome)) => return Err(DeleteError::Cluster(outcome)),
            (_, Notification::NotDefined(error)) => return Err(DeleteError::Engine(error)),
            (_, Notification::Relayed(None)) => return Err(DeleteError::Unconfirmed),
            (Some(DeleteStep::History(_)), Notification::Relayed(Some(responses))) => match responses.first() {
                Some(RelayResponse::Done) => self.has_existed = true,
                Some(RelayResponse::Absent) => {}
                _ => return Err(DeleteError::NotErased),
            },
            // Whether a relay had an entry says nothing about the channel.
            (_, Notification::Relayed(Some(responses))) => {
                if responses.iter().any(|response| matches!(response, RelayResponse::Refused)) {
                    return Err(DeleteError::RelayRefused);
                }
            }
            (step, result) => debug_assert!(false, "{result:?} is not a response to {step:?}"),
        }
        Ok(())
    }

    fn finish(self, bus: &mut Bus, result: Result<(), DeleteError>) {
        bus.notify(self.caller, Notification::Deleted(result));
    }
}

impl DeleteRequests {
    /// `Notification::Deleted` follows.
    pub(in crate::broker) fn delete(&mut self, bus: &mut Bus, parts: &mut Parts, caller: Tag, deletion: Deletion) {
        let Deletion { channel, has_api_token } = deletion;
        let steps = store::deletion_steps(bus, parts.namespaces, channel);
        let pending = Pending { caller, steps, has_existed: false };
        if !has_api_token && pending.steps.iter().any(|step| matches!(step, DeleteStep::Relays(..))) {
            return pending.finish(bus, Err(DeleteError::NeedsApiToken));
        }
        self.last_key += 1;
        self.advance(bus, parts, Tag { adapter: DELETE, key: Key(self.last_key) }, pending);
    }

    /// The step with this tag has its result.
    pub(in crate::broker) fn on_step(&mut self, bus: &mut Bus, parts: &mut Parts, tag: Tag, result: Notification) {
        let Some(mut pending) = self.pending.remove(&tag.key) else { return };
        match pending.end_step(result) {
            Ok(()) => self.advance(bus, parts, tag, pending),
            Err(error) => pending.finish(bus, Err(error)),
        }
    }

    fn advance(&mut self, bus: &mut Bus, parts: &mut Parts, tag: Tag, pending: Pending) {
        match pending.steps.front().map(|step| start_step(bus, parts, tag, step)) {
            Some(Ok(())) => _ = self.pending.insert(tag.key, pending),
            Some(Err(error)) => pending.finish(bus, Err(error)),
            None if pending.has_existed => pending.finish(bus, Ok(())),
            None => pending.finish(bus, Err(DeleteError::Absent(Denied::NoNamedChannel))),
        }
    }
}

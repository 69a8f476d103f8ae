//! Applies committed changes to the catalogue, and adjusts this shard to them.

use std::sync::Arc;

use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::broker::Broker;
use crate::broker::bus::interface::{BrokerEvent, NO_CONNECTION};
use crate::broker::channels::{changes, expiry};
use crate::broker::consumers::webhooks::log as webhook_log;
use crate::context::Cx;
use crate::model::catalogue::{Command, Outcome, Removed};
use crate::model::channel::Channel;
use crate::peer_message::NodeCommand;
use crate::peer_message::catalogue::{Applied, Update};
use crate::redis::Content;

impl Broker {
    /// On shard 0: applies a committed change of the catalogue. Call [`Broker::share_catalogue`] before handling anything else.
    pub(crate) fn change_catalogue(&mut self, cx: &mut Cx, number: u64, command: Command) -> Outcome {
        if self.changes.unshared.must_share_before(&command) {
            self.share_catalogue(cx, 0);
        }
        if let Command::Delete { id, why } = command {
            webhook_log::record_removal(&mut self.shared.bus(cx), id, why);
        }
        let (outcome, removed) = self.shared.catalogue.apply(cx.now, number, &command);
        let applied = Applied { number, command, outcome, removed };
        self.on_applied(cx, &applied);
        if cx.config.shards > 1 {
            self.changes.unshared.push(applied);
        }
        outcome
    }

    /// On shard 0: sends the catalogue to the siblings if it has changed. They acknowledge it with `number`.
    pub(crate) fn share_catalogue(&mut self, cx: &mut Cx, number: u64) {
        let changes = self.changes.unshared.take();
        if !changes.is_empty() {
            let update = Arc::new(Update { catalogue: self.catalogue().clone(), changes });
            self.shared.bus(cx).send_to_siblings(|| NodeCommand::Catalogue(number, Arc::clone(&update)));
        }
    }

    pub(in crate::broker) fn on_update(&mut self, cx: &mut Cx, update: &Update) {
        self.shared.catalogue = update.catalogue.clone();
        for applied in &update.changes {
            self.on_applied(cx, applied);
        }
    }

    /// Adjusts this shard to a change. On a sibling, the catalogue may already include later changes.
    fn on_applied(&mut self, cx: &mut Cx, applied: &Applied) {
        let &Applied { ref command, outcome, ref removed, .. } = applied;
        let (removed, deleted) = match removed {
            Removed::Nothing => (None, 0),
            Removed::Presence(id) => {
                self.restart_presence(cx, *id);
                (None, 0)
            }
            Removed::Channel(channel) => (Some(channel), 0),
            Removed::All(channels) => {
                self.start_removals(cx, (**channels).clone());
                self.clients.rights.clear(&mut self.shared.bus(cx), &self.settings.namespaces);
                (None, channels.len())
            }
        };
        let bus = &mut self.shared.bus(cx);
        match (command, outcome) {
            (Command::Create { id, channel, .. }, Outcome::Created) => self.on_channel_created(cx, *id, channel),
            (Command::Update { id, .. }, Outcome::Noted) => self.on_channel_updated(cx, *id),
            (Command::Convert { id, channel, .. }, Outcome::Noted) => match removed {
                _ if channel.appends_at_primary() => self.on_channel_unsealed(cx, *id, channel),
                _ if !channel.is_durable() => self.on_channel_sealed(cx, *id),
                Some(removed) => self.on_channel_replaced(cx, (*id, removed), (*id, channel)),
                None => self.on_history_moved(cx, *id, channel),
            },
            (Command::Replace { old, id, channel }, Outcome::Noted) => {
                if let Some(removed) = removed {
                    self.on_channel_replaced(cx, (*old, removed), (*id, channel))
                }
            }
            (Command::Delete { id, why }, Outcome::Deleted) => {
                if let Some(removed) = removed {
                    self.on_channel_removed(cx, *id, removed.clone(), *why)
                }
            }
            (Command::Hook { channel, id, .. }, Outcome::Hooked) => {
                self.webhooks.on_changed(bus, &mut self.store, *channel, *id)
            }
            (Command::Revoke { channel, scoped_token: token }, Outcome::Noted)
                if self.clients.token_users.end(bus, *channel, *token) =>
            {
                self.changes.acknowledgements.begin_revocation();
                bus.emit(BrokerEvent::RevocationReported);
            }
            (Command::RevokeUser { user, .. }, Outcome::Noted) if self.clients.users.on_revoked(bus, user) => {
                self.changes.acknowledgements.begin_revocation();
                bus.emit(BrokerEvent::RevocationReported);
            }
            (Command::Storage(_), _) => self.store.partition_mut().on_control_change(bus),
            _ => {}
        }
        if matches!(outcome, Outcome::Created | Outcome::Deleted | Outcome::Emptied) {
            self.update_feeds(cx);
        }
        if self.shared.router.membership.is_first_shard() {
            changes::report(&mut self.shared.bus(cx), command, outcome, deleted);
            self.changes.definitions.on_applied(&mut self.shared.bus(cx), applied);
        }
    }

    pub(super) fn on_channel_created(&mut self, cx: &mut Cx, id: ChannelId, channel: &Channel) {
        self.complete_removal(cx, id);
        let bus = &mut self.shared.bus(cx);
        self.store.on_channel_created(bus, channel);
        self.changes.entry_updates.on_channel_created(bus, &mut self.requests.control, &self.settings.namespaces, id);
        self.changes.conversions.on_channel_created(bus, id);
        self.requests.unused.on_channel_created(bus, id, channel);
        if let Some(name) = channel.name_for_wildcards() {
            self.clients.wildcards.on_channel_created(bus, &mut self.store, name.namespace());
        }
        if bus.membership().is_owner(id) {
            bus.router.owners.insert(id, Default::default());
            expiry::start(bus, id);
        }
        if channel.name.is_some() {
            self.session.imports.review(bus, id);
        }
        // A snapshot can have a channel at any stage.
        if channel.conversion.is_some() {
            self.on_channel_sealed(cx, id);
        }
    }

    /// Users, member ids and feeds learn of a subscription when it starts, so the channel's subscribers must reconnect.
    fn restart_presence(&mut self, cx: &mut Cx, id: ChannelId) {
        let bus = &mut self.shared.bus(cx);
        self.session.presence.discard(bus, id);
        let Some(entry) = bus.entry(id) else { return };
        let conns = entry.receivers.iter().map(|(_, subscriber)| subscriber.conn).filter(|conn| *conn != NO_CONNECTION);
        let conns = conns.collect();
        bus.emit(BrokerEvent::PresenceReconfigured(conns));
    }

    /// The change counts as a use, so a lower timeout does not delete the channel at once.
    pub(super) fn on_channel_updated(&mut self, cx: &mut Cx, id: ChannelId) {
        let bus = &mut self.shared.bus(cx);
        let now = bus.now;
        if let Some(entry) = bus.entry(id) {
            entry.active = now;
        }
        expiry::set_timer(bus, id, None);
        expiry::start(bus, id);
        self.clients.recounts.on_channel_updated(bus, id);
        self.store.on_channel_updated(bus, id);
        self.clients.publisher_reports.on_channel_updated(bus, id);
    }

    /// The adapters have closed the connections before a [`BrokerEvent::RevocationReported`].
    pub(crate) fn end_revocation(&mut self, cx: &mut Cx) {
        if let Some(number) = self.changes.acknowledgements.end_revocation() {
            self.send_command(cx, FIRST_SHARD, NodeCommand::Applied(number));
        }
        if self.changes.acknowledgements.take_engine_acknowledgement() {
            self.shared.bus(cx).send_to_engine(Content::RevocationsApplied);
        }
    }

    /// On shard 0: returns true if this shard will acknowledge the change later, as its siblings do.
    pub(crate) fn hold_acknowledgement(&mut self, number: u64) -> bool {
        self.changes.acknowledgements.hold(number)
    }

    /// Every live node has applied the changes up to this number.
    pub(in crate::broker) fn confirm(&mut self, cx: &mut Cx, number: u64) {
        self.shared.catalogue.confirm(number);
        self.store.release_held(&mut self.shared.bus(cx));
        self.requests.openings.on_confirmed(number);
        self.requests.openings.advance(&mut self.shared.bus(cx), &mut self.requests.control, &self.settings.namespaces);
    }

    /// On shard 0: like [`Broker::confirm`], for all shards.
    pub(crate) fn confirm_everywhere(&mut self, cx: &mut Cx, number: u64) {
        self.shared.bus(cx).send_to_siblings(|| NodeCommand::Confirmed(number));
        self.confirm(cx, number);
    }
}

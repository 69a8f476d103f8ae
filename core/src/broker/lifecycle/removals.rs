//! Removes the state of deleted channels.

use crate::auth::admission::Verdict;
use crate::base::allowance::step_size;
use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::interface::{BrokerEvent, Key, NO_CONNECTION};
use crate::broker::channels::expiry;
use crate::broker::parts::{Clients, Requests, SessionParts};
use crate::context::Cx;
use crate::model::catalogue::{DeletedChannels, Removal, RemovedChannel};
use crate::model::refusal::PublishError;

impl Broker {
    /// If removing the channels takes more than one step, no change is acknowledged until it is done.
    pub(super) fn start_removals(&mut self, cx: &mut Cx, channels: DeletedChannels) {
        let is_running = !self.changes.removals.is_empty();
        self.changes.removals.add(channels);
        if !is_running && !self.remove_some(cx) {
            self.changes.acknowledgements.begin_revocation();
            self.schedule_steps(cx);
        }
    }

    pub(super) fn continue_removals(&mut self, cx: &mut Cx) {
        if !self.changes.removals.is_empty() && self.remove_some(cx) {
            self.shared.bus(cx).emit(BrokerEvent::RevocationReported);
        }
    }

    /// Returns whether none is left.
    fn remove_some(&mut self, cx: &mut Cx) -> bool {
        for _ in 0..step_size(cx.config.list_chunk) {
            let Some(channel) = self.changes.removals.first() else { break };
            self.complete_removal(cx, channel);
        }
        self.changes.removals.finish()
    }

    /// Removes a channel now if it is waiting for that.
    pub(super) fn complete_removal(&mut self, cx: &mut Cx, channel: ChannelId) {
        if let Some(removed) = self.changes.removals.take(channel) {
            self.on_channel_removed(cx, channel, removed, Removal::Deleted);
        }
    }

    pub(super) fn on_channel_removed(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        removed: RemovedChannel,
        why: Removal,
    ) {
        // A part that keeps something of a removed channel would leak it, so these patterns name every part that knows channels.
        let Broker { shared, store, webhooks, settings, requests, clients, session, .. } = self;
        #[rustfmt::skip]
        let Requests {
            control, openings, unused, publishes, multicasts,
            // Handled below.
            statistics: _,
            // Their next step finds that the channel is gone, or they know no channels.
            defines: _, deletes: _, expiries: _, relays: _, key_waiters: _, rechecks: _,
        } = requests;
        #[rustfmt::skip]
        let Clients {
            wildcards, publisher_reports,
            // Handled below.
            subscriptions: _, readers: _,
            // They follow the channel's clients, which the adapters end.
            rights: _, token_users: _, users: _, recounts: _, releases: _,
        } = clients;
        #[rustfmt::skip]
        let SessionParts {
            epochs, feeds, presence, imports,
            // Their next step finds that the channel is gone, or they know no channel of the catalogue.
            fencing: _, fence_requests: _, postponed: _, departures: _, ephemeral: _, flush: _,
        } = session;
        let bus = &mut shared.bus(cx);
        // After a conversion the name still has a channel, so its clients must retry instead of giving up.
        let (verdict, refusal) = match why {
            Removal::Converted => (Verdict::Undecided, PublishError::CONVERTING),
            Removal::Deleted | Removal::TimedOut => (Verdict::Absent, PublishError::ChannelRemoved),
        };
        if removed.had_latest_value
            && let Some(name) = &removed.name
        {
            wildcards.on_channel_removed(bus, Some(channel), name);
        }
        expiry::disown(bus, channel);
        unused.on_channel_removed(channel);
        epochs.introductions().on_channel_removed(channel);
        // An expiry that is in progress can still delete a converted channel.
        let stays = why == Removal::Converted && bus.catalogue.get(channel).is_some();
        if !stays && bus.common.fences.on_channel_removed(channel)
            || why == Removal::Converted
            || removed.was_converting
        {
            publishes.refuse_held(bus, channel, refusal);
            if let Some(name) = &removed.name {
                openings.on_unfenced(name);
                openings.advance(bus, control, &settings.namespaces);
            }
        }
        publisher_reports.on_channel_removed(bus, channel);
        let expired = removed.name.as_ref().filter(|_| why != Removal::Deleted);
        multicasts.on_channel_removed(bus, channel, refusal);
        // The feeds still need the log, which the store removes next.
        feeds.on_channel_removed(bus, store, channel, expired);
        store.on_channel_removed(bus, channel, &removed, why);
        webhooks.on_channel_removed(bus, store, channel);
        presence.on_channel_removed(bus, channel);
        imports.on_channel_removed(bus, channel);
        let entry = bus.router.table.remove(channel);
        bus.router.encoder.remove_label(channel);

        self.drop_history_queries(cx, Some(channel), verdict);
        let Some(entry) = entry else { return };
        let bus = &mut self.shared.bus(cx);
        // These wait for acknowledgements that no longer count.
        for serial in entry.waiting() {
            self.clients.subscriptions.settle(bus, &mut self.clients.readers, Key(*serial), verdict.into());
        }
        let publishers = entry.publishers.iter().flat_map(|keys| keys.iter());
        let publishers = publishers.filter_map(|serial| bus.common.recipients.get(&Key(*serial))?.sink.conn());
        let subscribers =
            entry.receivers.iter().map(|(_, subscriber)| subscriber.conn).filter(|conn| *conn != NO_CONNECTION);
        let conns = publishers.chain(subscribers).collect();
        bus.emit(BrokerEvent::ChannelRemoved { channel, name: removed.name, why, conns });
        for key in entry.requests() {
            self.requests.publishes.on_channel_removed(bus, Key(key), refusal);
        }
    }

    /// No primary will respond to the queries about one channel, or about any.
    pub(super) fn drop_history_queries(&mut self, cx: &mut Cx, channel: Option<ChannelId>, verdict: Verdict) {
        for (channel, reader) in self.clients.readers.drop_queries(channel) {
            self.on_query_dropped(cx, channel, reader, verdict.into());
        }
    }
}

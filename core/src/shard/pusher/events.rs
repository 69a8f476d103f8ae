//! Events: from a client to the others on its channel, and from a backend to all.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;

use super::cache::CacheLimit;
use super::{Shard, text_frame};
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, ConnId, Life, ShardId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::broker::owner::home_of;
use crate::broker::router::Sender;
use crate::protocol::pusher::codec::{Kind, Told, Whisper, Word, channel_event, channel_id, is_cached, socket_id};
use crate::wire::frame;
use crate::wire::message::Kind as MessageKind;

/// A pending query for the last event of a cache channel. All new subscribers on a shard share it.
#[derive(Debug)]
pub(super) struct Recall {
    /// Identifies the replies.
    ticket: u64,
    /// Serial numbers of the subscribers.
    waiting: BTreeSet<u64>,
    /// Who has not answered yet.
    left: Vec<(Life, ShardId)>,
    /// The latest of the answers.
    best: (u64, Bytes),
}

impl Shard {
    /// A client's event for the others on its channel.
    pub(super) fn send_client_event(
        &mut self,
        now: Time,
        serial: u64,
        (event, name): (&str, &str),
        data: &str,
        out: &mut Actions,
    ) {
        /// Pusher's code for events that a client may not send.
        const REJECTED: Option<u16> = Some(4301);
        let Some(speaker) = self.pusher.speakers.get(&serial) else { return };
        let (client, receiver) = (speaker.client, speaker.receiver());
        let seat = speaker.seats.get(name);
        let Some(seat) = seat.filter(|_| Kind::of(name).is_some_and(Kind::takes_client_events)) else {
            let why = "Client events require a subscription to a private or presence channel.";
            return self.tell_speaker(serial, Told::Error(REJECTED, why), out);
        };
        let text = channel_event(event, name, data, seat.member.as_ref().map(|member| &*member.user));
        let channel = seat.channel;
        let (app, user) = (speaker.app, seat.member.as_ref().map(|member| member.user.clone()));
        self.report_to_backend(
            app,
            || {
                json!({
                    "name": "client_event", "channel": name, "event": event, "data": data,
                    "socket_id": socket_id(client), "user_id": user,
                })
            },
            out,
        );
        if is_cached(name) {
            return self.send_kept_event(receiver.conn, channel, client, &text_frame(&text), out);
        }
        self.send_event(now, (channel, client, receiver.conn), &text, out);
    }

    /// Sends an event to everybody on a channel but `client`, which is of this node.
    fn send_event(
        &mut self,
        now: Time,
        (channel, client, conn): (ChannelId, ClientId, ConnId),
        text: &[u8],
        out: &mut Actions,
    ) {
        // Nobody listens, here or elsewhere, to a channel that has no place.
        let Some(slot) = self.router.roster.find(channel) else { return };
        if self.pusher.last.replace((client.serial, slot)) != Some((client.serial, slot)) {
            // A run has one sender and one channel.
            self.router.flush(out);
        }
        let sender = Sender { client, conn, channel, slot, form: Form::Frames };
        // Where everybody gets everything, nothing is refused.
        let _ = self.router.take_in(now, &sender, MessageKind::Text, text, out);
    }

    /// A backend's event for one channel; `except` does not get it.
    pub(super) fn send_backend_event(
        &mut self,
        now: Time,
        (app, name): (usize, &str),
        text: &[u8],
        (except, conn): (Option<ClientId>, ConnId),
        out: &mut Actions,
    ) {
        let Some(channel) = self.app(app).map(|app| channel_id(app, name)) else { return };
        let nobody = self.nobody_here();
        let except = except.unwrap_or(nobody);
        if is_cached(name) {
            return self.send_kept_event(conn, channel, except, &text_frame(text), out);
        }
        if except.life == self.router.life {
            return self.send_event(now, (channel, except, conn), text, out);
        }
        // Other nodes take the life of a sender for the node that an event comes from.
        self.hand_out_everywhere(conn, channel, except, &text_frame(text), out);
    }

    /// A name that no client has.
    pub(super) fn nobody_here(&self) -> ClientId {
        ClientId { life: self.router.life, shard: self.here, serial: 0 }
    }

    fn hand_out_everywhere(
        &mut self,
        source: ConnId,
        channel: ChannelId,
        except: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) {
        self.hand_out_event(channel, except, frames, out);
        let from = self.nobody_here();
        self.whisper_from(Some(source), channel, from, &Whisper::Event(except, frames.clone()), out);
    }

    /// Gives an event to the clients of this shard. Where the channel keeps its last event, this is it now.
    pub(super) fn hand_out_event(&mut self, channel: ChannelId, except: ClientId, frames: &Bytes, out: &mut Actions) {
        self.router.flush(out);
        if let Some(slot) = self.router.roster.find(channel) {
            self.router.fan_out(slot, frames, frame::count(frames), except, false, out);
        }
        if self.pusher.rooms.get(&channel).is_some_and(|room| is_cached(&room.name)) {
            self.pusher.copies.insert(
                self.router.scribe.now,
                channel,
                0,
                frames,
                CacheLimit::copies(self.config.shards),
            );
            // Whoever waits for the last event has just got it.
            self.pusher.recalls.remove(&channel);
        }
    }

    // Channels that keep their last event.

    /// On each node one shard keeps the last event of a channel, so that it outlives those who listen, and nodes too.
    pub(super) fn keepers(&self, channel: ChannelId) -> Vec<(Life, ShardId)> {
        self.pusher_nodes().map(|(life, shards)| (life, home_of(channel, shards))).collect()
    }

    fn send_kept_event(
        &mut self,
        source: ConnId,
        channel: ChannelId,
        except: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) {
        let note = Word::Keep(channel, self.router.scribe.millis(), frames.clone()).encode();
        for keeper in self.keepers(channel) {
            self.send_note(Some(source), keeper, note.clone(), out);
        }
        self.hand_out_everywhere(source, channel, except, frames, out);
    }

    /// Tells a speaker that has just begun to listen what was sent last.
    pub(super) fn tell_last_event(&mut self, serial: u64, channel: ChannelId, out: &mut Actions) {
        if let Some((_, last)) = self.pusher.copies.get(self.router.scribe.now, channel) {
            return self.tell_own_frames(serial, &last, out);
        }
        if let Some(recall) = self.pusher.recalls.get_mut(&channel) {
            recall.waiting.insert(serial);
            return;
        }
        let (ticket, left) = (self.next_client().serial, self.keepers(channel));
        for keeper in &left {
            self.send_word(*keeper, &Word::AskKept(ticket, channel), out);
        }
        let recall = Recall { ticket, waiting: BTreeSet::from([serial]), left, best: (0, Bytes::new()) };
        self.pusher.recalls.insert(channel, recall);
    }

    pub(super) fn say_what_is_kept(
        &mut self,
        now: Time,
        to: (Life, ShardId),
        ticket: u64,
        channel: ChannelId,
        out: &mut Actions,
    ) {
        let (time, frame) = self.pusher.kept.get(now, channel).unwrap_or_default();
        self.send_word(to, &Word::Kept(ticket, channel, time, frame), out);
    }

    /// A shard has said what it has kept of a channel.
    pub(super) fn last_event_is_known(
        &mut self,
        from: (Life, ShardId),
        (ticket, channel): (u64, ChannelId),
        kept: (u64, Bytes),
        out: &mut Actions,
    ) {
        let Some(recall) = self.pusher.recalls.get_mut(&channel).filter(|recall| recall.ticket == ticket) else {
            return;
        };
        recall.left.retain(|place| *place != from);
        if !kept.1.is_empty() && kept.0 >= recall.best.0 {
            recall.best = kept;
        }
        self.end_recall_if_complete(channel, out);
    }

    fn end_recall_if_complete(&mut self, channel: ChannelId, out: &mut Actions) {
        if !self.pusher.recalls.get(&channel).is_some_and(|recall| recall.left.is_empty()) {
            return;
        }
        let Some(Recall { waiting, best: (_, frame), .. }) = self.pusher.recalls.remove(&channel) else { return };
        let Some(room) = self.pusher.rooms.get(&channel) else { return };
        let (app, name) = (room.app, room.name.clone());
        if !frame.is_empty() {
            self.pusher.copies.insert(
                self.router.scribe.now,
                channel,
                0,
                &frame,
                CacheLimit::copies(self.config.shards),
            );
        }
        for serial in waiting {
            if !self.router.roster.get(channel).is_some_and(|local| local.receivers.contains_key(&serial)) {
                continue;
            }
            if frame.is_empty() {
                self.report_to_backend(app, || json!({ "name": "cache_miss", "channel": name }), out);
                self.tell_speaker(serial, Told::CacheMiss(&name), out);
            } else {
                self.tell_own_frames(serial, &frame, out);
            }
        }
    }

    /// A node's life has ended: it has kept nothing.
    pub(super) fn forget_keepers_of(&mut self, life: Life, out: &mut Actions) {
        let channels: Vec<ChannelId> = self.pusher.recalls.keys().copied().collect();
        for channel in channels {
            if let Some(recall) = self.pusher.recalls.get_mut(&channel) {
                recall.left.retain(|place| place.0 != life);
            }
            self.end_recall_if_complete(channel, out);
        }
    }
}

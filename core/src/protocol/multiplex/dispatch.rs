//! Passes each event of the shard to the multiplexed connection that it is for.

use std::sync::Arc;

use super::notices::Notice;
use super::session::Ending;
use super::{Multiplex, label, stream, token};
use crate::auth::grant::Intent;
use crate::auth::identity::Identity;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::access::rights::Holder;
use crate::broker::bus::interface::{Key, Notification, Replay};
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::model::name::ChannelName;
use crate::protocol::adapter::{Adapter, NodeEvent};
use crate::protocol::clients::ClientDetails;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::refusals::{TOKEN_EXPIRED, TOKEN_REVOKED};
use crate::protocol::request::SHUTTING_DOWN;
use crate::protocol::tasks::Task;
use crate::transport::ClientInfo;

/// The work of starting a subscription, with its first page and its presence list, and of ending one, in the unit of an
/// `Allowance`.
const SUBSCRIBE_COST: usize = 32 << 10;
const UNSUBSCRIBE_COST: usize = 16 << 10;

impl Multiplex {
    fn on_token_ended(&mut self, io: &mut Io, key: Key) -> Option<()> {
        let conn = self.index.conn(key)?;
        let subscription = self.clients.get_mut(&conn)?.subscriptions.by_key(key)?;
        let channel = subscription.channel;
        let token = subscription.token_grant.as_ref().and_then(|grant| grant.token());
        // An expired token stays in the catalogue for a while.
        let is_known = token.is_some_and(|id| io.broker.catalogue().scoped_tokens().get(channel, id).is_some());
        self.queue_notice(io, conn, Notice::TokenEnded(channel, if is_known { TOKEN_EXPIRED } else { TOKEN_REVOKED }));
        Some(())
    }
}

impl Adapter for Multiplex {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if self.handshakes.contains(key) {
            if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, notification) {
                self.accept(io, handshake, admitted);
            }
            return;
        }
        let is_request = self.index.stage(key).is_some();
        match notification {
            Notification::Messages(batch) if !is_request => self.on_messages(io, key, &batch),
            Notification::Matched(matched) => self.on_matched(io, &matched),
            Notification::MatchedWaits(publisher, position) => {
                if let Some(conn) = self.index.publisher(publisher) {
                    io.broker.set_matched_publisher(position, conn);
                }
            }
            Notification::Wildcard(event) => {
                self.with_session_of(io, key, |session| session.on_wildcard_event(key, event))
            }
            Notification::PresenceChanged(update) => self.on_presence(io, &update),
            notification if is_request => {
                self.with_session_of(io, key, |session| session.on_response(key, notification))
            }
            Notification::Gap(gap) => self.with_session_of(io, key, |session| session.stream_gap(key, gap)),
            Notification::Refused(refusal) => self.with_session_of(io, key, |session| session.on_refused(key, refusal)),
            Notification::PresenceReady => self.with_session_of(io, key, |session| session.on_presence_ready(key)),
            Notification::RightsChanged(change) => {
                self.with_session_of(io, key, |session| session.on_rights_changed(key, change))
            }
            Notification::TokenEnded => _ = self.on_token_ended(io, key),
            // The connection has closed since the broker admitted this subscription.
            Notification::Admitted(admitted) => io.broker.abandon(&mut io.cx, admitted),
            // A late response to a request that has failed or timed out.
            _ => {}
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
        if matches!(event, NodeEvent::Draining | NodeEvent::Unavailable) {
            let opening = self.clients.iter().filter(|(conn, _)| io.services.has_request(**conn));
            for conn in opening.map(|(conn, _)| *conn).collect::<Vec<_>>() {
                self.queue_notice(io, conn, Notice::NotServing);
            }
        }
        if matches!(event, NodeEvent::LastCall) {
            for (conn, _) in self.clients.iter().filter(|(_, client)| client.is_close_deferred) {
                io.spawn(Task::Close(*conn, io.drain_close_code(), SHUTTING_DOWN));
            }
        }
    }

    fn defers_close(&mut self, io: &mut Io, conn: ConnId) -> bool {
        let is_deferred = self.clients.get(&conn).is_some_and(|client| client.is_pipelining_publisher());
        if is_deferred {
            self.with_session(io, conn, |session| session.client.is_close_deferred = true);
        }
        is_deferred
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Handshake(key) if self.handshakes.contains(key) => self.handshakes.on_timer(io, key),
            AdapterTimer::Handshake(key) => self.with_session_of(io, key, |session| session.on_request_timer()),
            AdapterTimer::Client(key) => self.with_session_of(io, key, |session| session.on_client_timer()),
            AdapterTimer::Step | AdapterTimer::Retry => debug_assert!(false, "{timer:?} is never set"),
        }
    }

    /// The key is that of a connection that is gone, of a connection with notices or lists to work on, or of a `subscribe` whose turn has come.
    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        if let Some(senders) = self.departed.remove(&key) {
            for sender in &senders {
                io.broker.remove_subscription(&mut io.cx, sender);
            }
            return senders.len() * UNSUBSCRIBE_COST;
        }
        let mut started = 0;
        let mut lists = 0;
        let notices = self.index.conn(key).map_or(0, |conn| self.notices.count(conn));
        self.with_session_of(io, key, |session| match session.client.key() == key {
            true => {
                started = session.client.listed.len();
                session.subscribe_listed();
                lists = session.on_presence_turn();
            }
            false => {
                started = 1;
                session.on_turn(key);
            }
        });
        started * SUBSCRIBE_COST + notices * UNSUBSCRIBE_COST + lists
    }

    fn close_cost(&self, conn: ConnId) -> usize {
        self.clients.get(&conn).map_or(0, |client| client.subscriptions.len() * UNSUBSCRIBE_COST)
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let is_raw = self.clients.get(&conn).is_some_and(|client| client.raw.is_some());
        if is_raw { self.read_raw(io, conn, bytes) } else { self.read_frames(io, conn, bytes) }
    }

    fn on_replay(&mut self, io: &mut Io, replay: &Replay) {
        self.with_session(io, replay.subscriber.conn, |session| session.replay(replay));
    }

    fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        let mut keeps_up = true;
        self.with_session_for_output(io, client.sender.conn, |session| keeps_up = session.on_flushed(unsent));
        keeps_up
    }

    fn on_channel_removed(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        channel: ChannelId,
        code: CloseCode,
        reason: &'static str,
    ) {
        self.queue_notice(io, conn, Notice::ChannelRemoved(channel, code, reason));
    }

    fn on_stream_end(&mut self, io: &mut Io, conn: ConnId, subscriber: Key, end: Cursor) {
        self.with_session(io, conn, |session| session.on_stream_end(subscriber, end));
    }

    fn rights_in_use(&self, io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)> {
        self.clients
            .get(&client.sender.conn)
            .map(|state| token::rights_in_use(state, &self.index, io.broker))
            .unwrap_or_default()
    }

    fn review_rights(&mut self, io: &mut Io, client: ClientInfo) {
        self.with_session_for_output(io, client.sender.conn, |session| session.review_rights());
    }

    fn subscription_to(&self, client: ClientInfo, channel: ChannelId) -> Option<(Holder, Sender)> {
        self.clients.get(&client.sender.conn)?.subscription_to(channel)
    }

    fn on_refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        self.with_session(io, client.sender.conn, |session| session.refresh(identity));
        true
    }

    fn log_out(&mut self, io: &mut Io, conn: ConnId) -> bool {
        let stays = self.clients.get(&conn).is_some_and(|client| client.format.log_out.is_some());
        if stays {
            self.queue_notice(io, conn, Notice::LoggedOut);
        }
        stays
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        let details = io.client_details(client)?;
        let listed_as = self.clients.get(&client.sender.conn).and_then(|client| client.format.listed_as);
        Some(ClientDetails { transport: listed_as.unwrap_or(details.transport), ..details })
    }

    fn channels_of(&self, io: &Io, client: ClientInfo) -> Vec<String> {
        let subscriptions =
            self.clients.get(&client.sender.conn).into_iter().flat_map(|state| state.subscriptions.iter());
        let wildcards = self.clients.get(&client.sender.conn).into_iter().flat_map(|state| &state.wildcards);
        let labels = subscriptions.map(|subscription| label(&subscription.reference(), io.cx.config));
        labels
            .chain(wildcards.filter(|wildcard| wildcard.is_open()).map(|wildcard| wildcard.pattern.to_string()))
            .collect()
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        if code == CloseCode::NORMAL && self.clients.get(&client.sender.conn).is_some_and(|state| state.raw.is_some()) {
            return self.with_session(io, client.sender.conn, |session| session.on_end_of_input());
        }
        if let Some(client) = self.remove_closing(io, client.sender.conn, code) {
            client.format.behavior.close(io, &client, code, reason);
        }
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        self.remove_disconnected(io, client.sender.conn);
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.with_session_of(io, key, |session| session.end(Ending::Refuse(stream::took_too_long())));
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.index.conn(key) {
            self.remove_disconnected(io, conn);
        }
    }
}

//! Wildcard subscriptions of a multiplexed connection, such as `room:*`: their rights, their events, and subscribers that are too slow.
//!
//! A *snapshot* is the latest message of each matching channel. A right *covers* the matching names that the subscriber may receive from.
//! The *backend* is the application's authorization endpoint, and a *recheck* asks it again.

use ::http::{Method, StatusCode};
use bytes::BytesMut;

use super::ID;
use super::event::{Event, Start};
use super::execute::Started;
use super::operation::{ChannelOperation, Options, Reply};
use super::output::Piece;
use super::session::{Client, Session, Stage};
use super::wildcard_state::{Flow, Wildcard};
use crate::api::problem::{Problem, malformed};
use crate::api::{self, RETRY_AFTER};
use crate::auth::grant::Denied;
use crate::auth::tokens::Permissions;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::{Batch, Key, RightsChange, Tag, WildcardEvent, WildcardRefusal};
use crate::codec::frame::CloseCode;
use crate::model::channel::Slow;
use crate::model::name::{ChannelName, ChannelRef};
use crate::protocol::io::Io;
use crate::protocol::refusals::{RECEIVE_WITHDRAWN, RECHECK_FAILED};
use crate::protocol::request::check_escapes;
use crate::telemetry::refusals::Subject;

/// The most wildcards of a connection.
const WILDCARDS_MAX: usize = 16;
/// A snapshot continues while fewer bytes than this are unsent.
const SNAPSHOT_BELOW: usize = 64 << 10;
/// The routes through which a single channel's messages can be received on a connection like this.
const RESOURCES: [&str; 3] = ["/connect", "/events", "/stream"];

/// Whether `WRS_AUTH_RESOURCES` may protect single channels.
pub(super) fn has_custom_rules(io: &Io) -> bool {
    io.cx.config.auth.as_ref().is_some_and(|auth| auth.rules.has_custom())
}

/// Whether `WRS_AUTH_RESOURCES` hides a channel from wildcard subscribers without the API token. `removed` is the id of a channel that the
/// catalogue no longer has.
pub(super) fn is_guarded(io: &Io, name: &ChannelName, removed: Option<ChannelId>) -> bool {
    let protects = |channel: ChannelRef| {
        RESOURCES
            .iter()
            .any(|resource| api::is_guarded(io.cx.config, io.broker.catalogue(), &Method::GET, &channel, resource))
    };
    has_custom_rules(io)
        && (protects(ChannelRef::Name(name.clone())) || removed.map(ChannelRef::Id).is_some_and(protects))
}

impl Session<'_, '_> {
    pub(super) fn wildcard(&mut self, key: Key) -> Option<&mut Wildcard> {
        self.client.wildcards.iter_mut().find(|wildcard| wildcard.key == key)
    }

    pub(super) fn subscribe_wildcard(
        &mut self,
        operation: &mut ChannelOperation,
        pattern: ChannelName,
        options: Options,
    ) -> Result<Started, Problem> {
        let has_snapshots = match options.since {
            Since::Now => false,
            Since::Last(1) => true,
            _ => return Err(malformed("With a wildcard, \"since\" must be now or -1.")),
        };
        check_escapes(self.io.broker, pattern.as_str())?;
        // A rule for all channels would leave the subscription without any message.
        RESOURCES.iter().try_for_each(|resource| self.check(&operation.channel, &Method::GET, resource))?;
        let backend_rights = match self.io.broker.authorize_wildcard(&self.client.principal, &pattern) {
            Err(Denied::MissingForName) if operation.token.is_some() => Err(Denied::UncoveredWildcard),
            result => result,
        }?;
        let namespace = self.io.broker.namespaces().get(pattern.namespace());
        let Some(settings) = namespace.and_then(|namespace| namespace.wildcards.clone()) else {
            let detail = "The namespace does not allow wildcards. Enable \"wildcards\" in its configuration.";
            return Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsWildcards));
        };
        if has_snapshots && settings.defaults.history.is_none() {
            return Err(Problem::needs_history("With a wildcard, since=-1 needs a namespace with a history."));
        }
        if self.client.wildcards.iter().any(|wildcard| wildcard.pattern == pattern) {
            let detail = "This connection is already subscribed to the pattern.";
            return Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::AlreadySubscribed));
        }
        if self.client.wildcards.len() >= WILDCARDS_MAX {
            let detail = "The connection has reached its limit of 16 wildcards.";
            return Err(Problem::too_many(detail, RETRY_AFTER).coded(ErrorCode::TooManySubscriptions));
        }
        self.check_subscription_limit()?;
        let snapshot = has_snapshots.then_some(settings.snapshot_max);
        let subscribed = self.io.broker.subscribe_wildcard(&mut self.io.cx, ID, &pattern, snapshot);
        let key = subscribed.map_err(|refusal| self.refusal(refusal))?;
        // From now on, refreshes and rechecks apply to it.
        self.hold_backend_rights(key, &pattern, backend_rights);
        self.index.insert(key, self.client.conn());
        let request = self.new_tag().key;
        self.client.wildcards.reserve_exact(1);
        self.client.wildcards.push(Wildcard {
            pattern,
            key,
            request: Some(request),
            is_partly_covered: false,
            has_reported_withheld: false,
            echo: options.echo,
            has_snapshots,
            awaits_room: false,
            send_buffer: settings.defaults.send_buffer_bytes(self.io.cx.config.send_buffer_bytes_max),
            closes_when_slow: !has_snapshots && settings.defaults.slow == Slow::Close,
            flow: Flow::Live,
        });
        self.update_coverage(key);
        let (reply, channel) = (Self::take_reply(operation), operation.channel.clone());
        let stage = Stage::Subscribing { reply, channel, has_token: false, omits_namespace: false };
        self.begin_request(request, stage, true, self.io.cx.config.admission_timeout);
        Ok(Started::Done)
    }

    fn refusal(&mut self, refusal: WildcardRefusal) -> Problem {
        let detail = match refusal {
            WildcardRefusal::MemoryExhausted => return self.io.memory_exhausted(),
            WildcardRefusal::TooManyPatterns => "The node has reached its limit of 100,000 distinct wildcards.",
        };
        Problem::unavailable(detail, RETRY_AFTER)
    }

    fn hold_backend_rights(&mut self, key: Key, pattern: &ChannelName, backend_rights: Option<Permissions>) {
        let hold = self.client.principal.identity().zip(backend_rights).map(|(identity, backend_rights)| Hold {
            identity: identity.clone(),
            channel: pattern.clone(),
            response: Some(backend_rights),
            needs: Permissions { receive: true, send: false },
        });
        self.io
            .broker
            .set_hold(Holder { conn: self.client.conn(), subscription: Some(Tag { adapter: ID, key }) }, hold);
    }

    /// Call this after the wildcard's right was confirmed. A right from the backend covers every matching name.
    fn update_coverage(&mut self, key: Key) {
        let is_partly_covered = self.is_partly_covered(key);
        if let Some(wildcard) = self.wildcard(key) {
            wildcard.is_partly_covered = is_partly_covered;
        }
    }

    fn is_partly_covered(&self, key: Key) -> bool {
        let (broker, Client { wildcards, principal, .. }) = (&*self.io.broker, &*self.client);
        let response = broker.hold(self.client.conn(), Some(key)).and_then(|hold| hold.response);
        !response.is_some_and(|response| response.receive)
            && wildcards
                .iter()
                .any(|wildcard| wildcard.key == key && broker.covers_partly(principal, &wildcard.pattern))
    }

    /// Whether a wildcard matches a name that its subscriber may not receive from.
    pub(super) fn is_uncovered(&self, key: Key, name: &ChannelName) -> bool {
        self.client.wildcards.iter().any(|wildcard| wildcard.key == key && wildcard.needs_right_for(name))
            && !self.io.broker.rules_cover(&self.client.principal, name)
    }

    /// Reports the first uncovered name of a wildcard to the operator. Its subscriber must not learn that the channel exists.
    pub(super) fn report_withheld(&mut self, key: Key, name: &ChannelName) {
        if self.wildcard(key).is_some_and(|wildcard| !std::mem::replace(&mut wildcard.has_reported_withheld, true)) {
            self.io.broker.report_withheld(&mut self.io.cx, &self.client.principal, name);
        }
    }

    /// Removes a wildcard here and at the broker.
    fn remove_wildcard(&mut self, is_meant: impl Fn(&Wildcard) -> bool) -> Option<Wildcard> {
        let wildcard = self.client.wildcards.remove(self.client.wildcards.iter().position(is_meant)?);
        self.index.remove(wildcard.key);
        self.hold_backend_rights(wildcard.key, &wildcard.pattern, None);
        self.io.broker.unsubscribe_wildcard(&mut self.io.cx, wildcard.key);
        Some(wildcard)
    }

    pub(super) fn unsubscribe_wildcard(&mut self, channel: &ChannelRef) {
        self.remove_wildcard(|wildcard| matches!(channel, ChannelRef::Name(name) if *name == wildcard.pattern));
    }

    /// The request with this key has timed out.
    pub(super) fn cancel_wildcard(&mut self, request: Key) {
        self.remove_wildcard(|wildcard| wildcard.request == Some(request));
    }

    pub(super) fn release_wildcards(&mut self) {
        while self.remove_wildcard(|_| true).is_some() {}
    }

    /// Ends a subscription whose right is gone, or refuses it if it is not open yet.
    fn end_wildcard(&mut self, key: Key, denied: Denied, code: CloseCode, reason: &'static str) {
        let Some(Wildcard { pattern, request, .. }) = self.remove_wildcard(|wildcard| wildcard.key == key) else {
            return;
        };
        if let Some(Stage::Subscribing { reply, channel, .. }) = request.and_then(|key| self.take_request(key)) {
            self.fail_on(&reply, &channel, denied.into());
            return self.start_waiting(Some(channel));
        }
        if let Some(subject) = self.io.subject(self.client.conn()) {
            self.io.record_close_of(Subject { channel: Some(pattern.to_string()), ..subject }, code, reason);
        }
        self.send(&Event::Unsubscribed { channel: pattern.as_str(), code: code.0 });
        self.after_subscription_ended(code, reason);
    }

    /// Ends the wildcards that the connection's credentials no longer cover.
    pub(super) fn check_wildcards(&mut self, code: CloseCode, reason: &'static str) {
        for (key, pattern) in
            self.client.wildcards.iter().map(|wildcard| (wildcard.key, wildcard.pattern.clone())).collect::<Vec<_>>()
        {
            match self.io.broker.authorize_wildcard(&self.client.principal, &pattern) {
                Ok(backend_rights) => {
                    self.hold_backend_rights(key, &pattern, backend_rights);
                    self.update_coverage(key);
                }
                Err(denied) => self.end_wildcard(key, denied, code, reason),
            }
        }
    }

    /// See `Adapter::review_rights`.
    pub(super) fn review_wildcards(&mut self) {
        let (conn, needs) = (self.client.conn(), Permissions { receive: true, send: false });
        for Wildcard { key, pattern, .. } in
            self.client.wildcards.iter().filter(|_| !self.client.principal.has_api_token())
        {
            let holder = Holder { conn, subscription: Some(Tag { adapter: ID, key: *key }) };
            self.io.broker.review_right(holder, pattern, needs, needs);
        }
        // A wildcard that has lost its rule continues until a recheck, and must not get more names meanwhile.
        let keys = self.client.wildcards.iter().map(|wildcard| wildcard.key);
        for key in keys.filter(|key| self.is_partly_covered(*key)).collect::<Vec<_>>() {
            self.update_coverage(key);
        }
    }

    /// Applies a recheck, if the key is that of a wildcard.
    pub(super) fn on_wildcard_rechecked(&mut self, key: Key, change: &RightsChange) {
        match change {
            _ if self.wildcard(key).is_none() => {}
            RightsChange::Kept(_) => self.update_coverage(key),
            RightsChange::Lost { .. } => {
                self.end_wildcard(key, Denied::BackendRefusesSubscribe, CloseCode::FORBIDDEN, RECEIVE_WITHDRAWN)
            }
            RightsChange::Unknown(_) => self.close_with(CloseCode::TOO_SLOW, RECHECK_FAILED),
        }
    }

    pub(super) fn on_wildcard_event(&mut self, key: Key, event: WildcardEvent) {
        let Some(wildcard) = self.wildcard(key) else { return };
        let pattern = wildcard.pattern.clone();
        match event {
            WildcardEvent::Open => self.open_wildcard(key),
            WildcardEvent::Unsupported => self.close_with(CloseCode::TOO_SLOW, "a node does not support wildcards"),
            WildcardEvent::AwaitsRoom => wildcard.awaits_room = true,
            _ if !wildcard.accept() => {}
            WildcardEvent::Gap => self.send_wildcard_gap(key),
            WildcardEvent::Latest(values) => self.send_latest(key, &pattern, &values),
            WildcardEvent::Synced { is_truncated } => {
                self.send(&Event::Synced { channel: pattern.as_str(), truncated: is_truncated })
            }
        }
        self.pace();
    }

    fn open_wildcard(&mut self, key: Key) {
        let Some(wildcard) = self.wildcard(key) else { return };
        wildcard.awaits_room = wildcard.has_snapshots;
        let (label, request) = (wildcard.pattern.to_string(), wildcard.request.take());
        let Some(Stage::Subscribing { reply, channel, .. }) = request.and_then(|key| self.take_request(key)) else {
            return;
        };
        self.client.is_accepted = true;
        let start = Start::new(Since::Now, None);
        match reply {
            Reply::Frame(id) => self.send(&Event::Open { id: id.as_deref(), channel: &label, start }),
            Reply::Position(position) => self.subscribe_position(position, key, label, None, start),
            Reply::Batch(_) | Reply::None => {}
        }
        self.start_waiting(Some(channel));
    }

    fn send_wildcard_gap(&mut self, key: Key) {
        let Some(wildcard) = self.wildcard(key) else { return };
        wildcard.awaits_room = wildcard.has_snapshots;
        let pattern = wildcard.pattern.clone();
        let bytes = self.client.format.encode_event(&Event::Gap {
            channel: pattern.as_str(),
            cursor: None,
            lost: None,
            translated: None,
        });
        self.write_pieces(Some(key), &[Piece { bytes, cursor: None }]);
    }

    fn send_latest(&mut self, key: Key, pattern: &ChannelName, values: &[(ChannelName, Batch)]) {
        let format = self.client.format;
        let mut out = BytesMut::new();
        let mut pieces = Vec::new();
        for (name, batch) in values {
            if !self.client.principal.has_api_token() && is_guarded(self.io, name, None) {
                continue;
            }
            if self.is_uncovered(key, name) {
                self.report_withheld(key, name);
                continue;
            }
            self.io.broker.metrics_mut().messages_out(1, batch.frames.len());
            for message in batch.messages() {
                format.behavior.put_matched(&mut out, name, pattern, &message);
            }
            if format.has_event_ids {
                pieces.push(Piece { bytes: out.split().freeze(), cursor: None });
            }
        }
        pieces.extend((!out.is_empty()).then(|| Piece { bytes: out.freeze(), cursor: None }));
        if !pieces.is_empty() {
            self.client.unsent.add_replayed(pieces.iter().map(|piece| piece.bytes.len()).sum());
            self.write_pieces(Some(key), &pieces);
        }
    }

    /// The connection has this backlog after a write. Returns false if it is too slow for one of its wildcards.
    pub(super) fn limit_wildcards(&mut self, backlog: usize) -> bool {
        let (mut keeps_up, mut gaps) = (true, Vec::new());
        for wildcard in self.client.wildcards.iter_mut().filter(|wildcard| wildcard.is_open()) {
            match wildcard.flow {
                Flow::Live if backlog <= wildcard.send_buffer => {}
                Flow::Live if wildcard.closes_when_slow => keeps_up = false,
                Flow::Live => wildcard.flow = Flow::Dropping { has_lost: false },
                Flow::Dropping { has_lost } if backlog <= wildcard.send_buffer / 2 => {
                    wildcard.flow = Flow::Live;
                    gaps.extend(has_lost.then_some(wildcard.key));
                }
                Flow::Dropping { .. } => {}
            }
        }
        for key in gaps {
            self.io.broker.restart_snapshot(&mut self.io.cx, key);
            self.send_wildcard_gap(key);
        }
        keeps_up
    }

    /// Continues the snapshots if the connection has room.
    pub(super) fn pace_wildcards(&mut self) {
        let has_room = self.client.unsent.total() < SNAPSHOT_BELOW;
        for wildcard in self.client.wildcards.iter_mut().filter(|wildcard| has_room && wildcard.flow == Flow::Live) {
            if std::mem::take(&mut wildcard.awaits_room) {
                self.io.broker.continue_snapshot(&mut self.io.cx, wildcard.key);
            }
        }
    }
}

//! Creating, showing, listing and deleting channels.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ::http::StatusCode;
use bytes::BytesMut;

use super::{Management, Pending, too_new};
use crate::auth::admission::TokenHash;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::interface::Description;
use crate::model::catalogue::{Channel, Command, Outcome, Removal};
use crate::peer::Tally;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, channel, check_disk, shutting_down};
use crate::rest;
use crate::rest::{Answer, ChannelView, CreateChannel, Problem, RETRY_AFTER};
use crate::transport::http1::StreamId;
use crate::transport::session::Listing;
use crate::wire::http::{Dated, Terms};

/// How many ids are tried for a new channel. With a million channels of the default length, one in four thousand is taken.
const ID_ATTEMPTS: u32 = 16;

#[derive(Debug)]
pub(super) struct NewChannel {
    id: ChannelId,
    settings: Channel,
    token: String,
    attempts: u32,
}

fn view(now: Time, id: ChannelId, settings: &Channel, count: Tally, description: &Description) -> ChannelView {
    let idle = u64::try_from(now.since(count.active).as_millis()).unwrap_or(u64::MAX);
    ChannelView {
        id,
        pattern: settings.pattern,
        timeout_ms: settings.timeout_ms,
        countdown_ms: settings.timeout_ms.map(|timeout| timeout.saturating_sub(idle)),
        client_limit: settings.client_limit,
        clients: count.clients,
        history: settings.history.map(|retention| (retention, description.ends.get(&id).copied())),
    }
}

/// The described channels that still exist.
fn views<'a>(io: &'a Io, description: &'a Description) -> impl Iterator<Item = ChannelView> + 'a {
    let (now, catalogue) = (io.cx.now, io.broker.catalogue());
    description
        .channels
        .iter()
        .zip(&description.counts)
        .filter_map(move |(id, count)| Some(view(now, *id, &catalogue.get(*id)?.channel, *count, description)))
}

/// Frames part of a list for its response.
fn chunk(listing: &Listing, into: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let mut part = BytesMut::new();
    write(&mut part);
    if !part.is_empty() {
        listing.stream.piece(into, &part);
    }
}

impl Management {
    pub(in crate::protocol) fn create(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        wanted: &CreateChannel,
    ) -> Result<(), Problem> {
        if io.cx.is_draining() {
            return Err(shutting_down());
        }
        check_disk(io.broker)?;
        let token = io.cx.env.random.hex(io.cx.config.token_length);
        let CreateChannel { pattern, client_limit, timeout_ms, history, .. } = *wanted;
        let settings = Channel { pattern, client_limit, timeout_ms, token: TokenHash::of(&token), history };
        let new = NewChannel { id: random_id(io), settings, token, attempts: 1 };
        self.propose_channel(io, request.stream, new, Some(request.from));
        Ok(())
    }

    fn propose_channel(&mut self, io: &mut Io, stream: StreamId, new: NewChannel, from: Option<IpAddr>) {
        let command = Command::Create { id: new.id, channel: new.settings.clone() };
        io.broker.propose(&mut io.cx, self.wait(stream, Pending::Create(new)), command, from);
    }

    pub(super) fn on_created(&mut self, io: &mut Io, stream: StreamId, new: NewChannel, outcome: Outcome) {
        let problem = match outcome {
            Outcome::Created if new.settings.history.is_none() => {
                let description = Description { channels: Vec::new(), counts: Vec::new(), ends: BTreeMap::new() };
                return self.on_described(io, stream, Pending::Created(new), &description);
            }
            Outcome::Created => {
                let id = new.id;
                return io.broker.describe_new(&mut io.cx, self.wait(stream, Pending::Created(new)), id);
            }
            Outcome::Taken if new.attempts < ID_ATTEMPTS => {
                let new = NewChannel { id: random_id(io), attempts: new.attempts + 1, ..new };
                return self.propose_channel(io, stream, new, None);
            }
            Outcome::Taken => {
                Problem::unavailable("Almost all channel ids are in use. Increase WRS_ID_LENGTH.", RETRY_AFTER)
            }
            Outcome::TooOften => Problem::too_many(
                "This address is creating channels too fast (WRS_MAX_CREATE_RATE). Retry later.",
                RETRY_AFTER,
            ),
            Outcome::TooNew => too_new(io.broker, new.settings.since(), "this kind of channel"),
            _ => Problem::unavailable("Too many channels (WRS_MAX_CHANNELS). Delete unused ones.", RETRY_AFTER),
        };
        io.respond(stream, Err(problem));
    }

    pub(in crate::protocol) fn get(&mut self, io: &mut Io, stream: StreamId, id: ChannelId) -> Result<(), Problem> {
        channel(io.broker, id)?;
        io.broker.describe(&mut io.cx, self.wait(stream, Pending::Get), id);
        Ok(())
    }

    pub(in crate::protocol) fn delete(&mut self, io: &mut Io, stream: StreamId, id: ChannelId) -> Result<(), Problem> {
        channel(io.broker, id)?;
        self.propose(io, stream, Pending::Delete, Command::Delete { id, why: Removal::Deleted })
    }

    pub(in crate::protocol) fn reset(&mut self, io: &mut Io, stream: StreamId) -> Result<(), Problem> {
        self.propose(io, stream, Pending::Reset, Command::Reset)
    }

    /// Starts a list, which continues as fast as the client reads it.
    pub(in crate::protocol) fn list(io: &mut Io, stream: StreamId, after: Option<ChannelId>, limit: Option<u32>) {
        let (mut bytes, date) = (BytesMut::new(), io.transport.date());
        let terms = if io.cx.is_draining() { stream.terms().closing() } else { stream.terms() };
        let body = rest::begin_list(Dated { terms, date: &date }, io.transport.cors(stream.conn()), &mut bytes);
        let left = if body.is_silent() { 0 } else { limit.map_or(u64::MAX, u64::from) };
        let listing = Listing { after, left, first: true, stream: body };
        chunk(&listing, &mut bytes, rest::put_list_begin);
        io.broker.metrics_mut().answered(200);
        io.conns().send_list_part(stream.conn(), listing, bytes.freeze());
    }

    /// Asks for the next chunk of a list, or ends it.
    pub(in crate::protocol) fn continue_list(&mut self, io: &mut Io, conn: ConnId) {
        let Some(listing) = io.transport.take_list_turn(conn) else { return };
        let count = listing.left.min(io.cx.config.list_chunk as u64) as usize;
        let channels: Vec<ChannelId> =
            io.broker.catalogue().range(listing.after).map(|(id, _)| id).take(count).collect();
        if !channels.is_empty() {
            // The head is sent, so the terms no longer matter.
            let tag = self.wait(StreamId::new(conn, Terms::UNREADABLE), Pending::List);
            return io.broker.describe_many(&mut io.cx, tag, channels);
        }
        let mut bytes = BytesMut::new();
        chunk(&listing, &mut bytes, rest::put_list_end);
        listing.stream.end(&mut bytes);
        io.conns().end_list(conn, bytes.freeze(), !listing.stream.closes());
    }

    pub(super) fn on_described(&mut self, io: &mut Io, stream: StreamId, pending: Pending, description: &Description) {
        match pending {
            Pending::Created(new) => {
                let view = view(io.cx.now, new.id, &new.settings, Tally { clients: 0, active: io.cx.now }, description);
                io.respond(stream, Ok(Answer::created(&view, &new.token, self.rendering)));
            }
            Pending::Get => {
                let response = views(io, description).next().map(|view| Answer::channel(&view, self.rendering));
                io.respond(stream, response.ok_or_else(Problem::no_channel));
            }
            Pending::Found => {
                let mut body = BytesMut::new();
                rest::put_list_begin(&mut body);
                for (index, view) in views(io, description).enumerate() {
                    rest::put_list_channel(&mut body, index == 0, &view, self.rendering);
                }
                rest::put_list_end(&mut body);
                io.respond(stream, Ok(Answer::json(StatusCode::OK, body)));
            }
            Pending::List => {
                let Some(mut listing) = io.transport.list(stream.conn()) else { return };
                let (mut bytes, mut first) = (BytesMut::new(), listing.first);
                chunk(&listing, &mut bytes, |part| {
                    views(io, description).for_each(|view| {
                        rest::put_list_channel(part, std::mem::take(&mut first), &view, self.rendering)
                    });
                });
                listing.left = listing.left.saturating_sub(description.channels.len() as u64);
                (listing.first, listing.after) = (first, description.channels.last().copied().or(listing.after));
                io.conns().send_list_part(stream.conn(), listing, bytes.freeze());
            }
            other => debug_assert!(false, "{other:?} has asked for no description"),
        }
    }
}

fn random_id(io: &mut Io) -> ChannelId {
    ChannelId::from_bits(io.cx.env.random.bits128(), io.cx.config.id_length)
}

//! Many channels on one connection: `GET /connect`, `GET /events` and `GET /stream`.
//!
//! The connection is one client of the node, and each of its subscriptions is one client of a channel. [`Multiplex`] owns the state of all
//! such connections on a shard. Every event takes the same steps:
//!
//! 1. `dispatch` finds the connection that the event is for.
//! 2. [`Multiplex::with_session`] lends that connection to a [`Session`], which does the work, in one file per operation. Whatever depends
//!    on the client's protocol is behind its [`Format`](session::Format).
//! 3. A session cannot remove the connection that it borrows. It sets [`Session::ending`] instead, and `teardown` then closes it.

mod batch;
mod connect;
mod deferred_close;
mod delivery;
mod dispatch;
mod event;
mod execute;
#[cfg(test)]
mod fixtures;
mod formats;
mod handshake;
mod matched;
mod notices;
mod opening;
mod operation;
mod output;
mod pacing;
mod pages;
mod pipeline;
mod presence;
mod publish;
mod query;
mod queue;
mod raw;
mod raw_input;
mod request;
mod session;
mod socketcluster_state;
mod state;
mod stream;
mod subscribe;
mod subscriptions;
mod teardown;
mod token;
mod unsent;
mod websocket_input;
mod wildcard_state;
mod wildcards;

use std::collections::BTreeMap;

use super::admission::Handshakes;
use super::io::Io;
use super::tasks::Task;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Key, Tag};
use crate::broker::router::Sender;
use crate::model::name::ChannelRef;
use crate::settings::Config;
use delivery::EncodedBatch;
use handshake::Requested;
use notices::{Notice, Notices};
use session::{Client, Index, Session};

pub(super) const ID: AdapterId = AdapterId(8);

/// How events refer to a channel.
fn label(channel: &ChannelRef, config: &Config) -> String {
    match channel {
        ChannelRef::Name(name) => name.as_str().to_owned(),
        ChannelRef::Id(id) => id.display(config.id_length).to_string(),
    }
}

fn parse_channel(text: &str, config: &Config) -> Result<ChannelRef, Problem> {
    Ok(ChannelRef::parse(text, config.id_length)?)
}

/// The multiplexed connections of one shard.
#[derive(Debug)]
pub(super) struct Multiplex {
    handshakes: Handshakes<Requested>,
    clients: BTreeMap<ConnId, Box<Client>>,
    index: Index,
    /// The subscriptions of connections that are gone, until a deferred task removes them from the broker.
    departed: BoxedMap<Key, Vec<Sender>>,
    notices: Notices,
    /// The batch that is being delivered to streaming responses, in each of their formats.
    encoded: Vec<EncodedBatch>,
    subscriptions_max: usize,
}

impl Multiplex {
    pub(super) fn new() -> Self {
        let (clients, index, departed, notices, encoded) = Default::default();
        let subscriptions_max = Config::default().subscriptions_max;
        Multiplex { handshakes: Handshakes::new(ID), clients, index, departed, notices, encoded, subscriptions_max }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.subscriptions_max = config.subscriptions_max;
    }

    /// Calls `work` with a connection's session, unless the connection has closed. Its pending notices are handled first, so that no
    /// operation uses a subscription or a login that has ended.
    fn with_session(&mut self, io: &mut Io, conn: ConnId, work: impl FnOnce(&mut Session)) {
        self.handle_notices(io, conn);
        self.with_session_for_output(io, conn, work);
    }

    /// Like [`Multiplex::with_session`], for the connection that owns a key of the broker: its own, a subscription's or a request's.
    fn with_session_of(&mut self, io: &mut Io, key: Key, work: impl FnOnce(&mut Session)) {
        // An event can still be queued when its subscription or request ends.
        if let Some(conn) = self.index.conn(key) {
            self.with_session(io, conn, work);
        }
    }

    /// Like [`Multiplex::with_session`], but leaves the notices to their task, so that a fan-out does not pay for them. `work` must not
    /// start an operation.
    fn with_session_for_output(&mut self, io: &mut Io, conn: ConnId, work: impl FnOnce(&mut Session)) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let mut session =
            Session { client, index: &mut self.index, io, subscriptions_max: self.subscriptions_max, ending: None };
        work(&mut session);
        // Any work may have completed the last operation that a response, the end of the input or a drain was waiting for.
        session.open_if_settled();
        session.end_if_finished();
        session.close_if_settled();
        if let Some(ending) = session.ending {
            self.end_connection(io, conn, ending);
        }
    }

    /// Queues a notice for a connection, unless that has closed. A deferred task handles it at the latest.
    fn queue_notice(&mut self, io: &mut Io, conn: ConnId, notice: Notice) {
        if let Some(client) = self.clients.get(&conn)
            && self.notices.add(conn, notice)
        {
            io.spawn(Task::Adapter(Tag { adapter: ID, key: client.key() }));
        }
    }

    #[inline]
    fn handle_notices(&mut self, io: &mut Io, conn: ConnId) {
        if let Some(notices) = self.notices.take(conn) {
            debug_assert!(self.clients.contains_key(&conn), "the notices of {conn:?} have outlived it");
            self.with_session_for_output(io, conn, |session| {
                for notice in notices {
                    session.on_notice(notice);
                }
            });
        }
    }
}

//! `GET /channels/{id}/presence` and `/occupancy`: one page of a channel's users, or of those who are on a feed's sources.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::value::RawValue;

use super::adapter::{Adapter, NodeEvent};
use super::first_use;
use super::io::Io;
use super::parked::ParkedRequests;
use super::request::{HttpRequest, authenticate, shutting_down};
use crate::api::operator::row_limit;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::api::{RETRY_AFTER, Response, feed};
use crate::auth::grant::Intent;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::model::channel::Channel;
use crate::model::name::ChannelRef;
use crate::model::presence::{ListedUser, PresencePage};
use crate::model::presence_state::MemberId;
use crate::model::storage::StorageError;
use crate::users::Access;

pub(super) const ID: AdapterId = AdapterId(10);

/// How long the other shards and nodes may take to respond.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum List {
    Users,
    Occupancy,
}

/// The requests that wait for their page.
#[derive(Debug, Default)]
pub(super) struct PresenceApi {
    pending: BoxedMap<Key, ConnId>,
}

impl PresenceApi {
    /// `channel` is an id or a name.
    pub(super) fn list(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        channel: &str,
        list: List,
    ) -> Result<(), Problem> {
        let channel = match ChannelRef::parse(channel, io.cx.config.id_length) {
            Err(_) if !channel.contains(':') => return Err(Problem::not_a_channel(channel)),
            parsed => parsed?,
        };
        let principal = authenticate(io, request.head)?;
        let access = io.broker.authorize_as(&principal, &channel, Intent::Subscribe)?;
        let limit = row_limit(request.query())?;
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name) => {
                return first_use::wait(io, parked, request, &name, list == List::Users && !request.is_head());
            }
        };
        let channel = grant.channel();
        let has_occupancy =
            |channel: &Channel| channel.feed.as_ref().is_some_and(|feed| feed.events.follows_subscribers());
        let after = opt::AFTER.in_query(request.query()).string()?;
        let after_row = match list {
            List::Users if io.broker.catalogue().is(channel, |channel| channel.presence) => None,
            List::Users => return Err(Problem::needs_presence()),
            List::Occupancy if io.broker.catalogue().is(channel, has_occupancy) => feed::after(request.query())?,
            List::Occupancy => return Err(feed::needs_feed()),
        };
        let tag = Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) };
        self.pending.insert(tag.key, request.conn());
        io.defer(request.stream, tag, channel, io.cx.now + TIMEOUT);
        io.broker.watch_token(&mut io.cx, request.conn(), &grant);
        io.broker.begin_presence_query(&mut io.cx, tag.key, &grant, request.from);
        match list {
            List::Users => io.broker.query_presence(&mut io.cx, tag, &grant, after, limit),
            List::Occupancy => io.broker.query_occupancy(&mut io.cx, tag, &grant, after_row, limit),
        }
        Ok(())
    }

    fn finish(&mut self, io: &mut Io, key: Key, response: Result<Response, Problem>) {
        io.broker.end_presence_query(&mut io.cx, key);
        if let Some(conn) = self.pending.remove(&key) {
            io.complete(conn, response);
        }
    }
}

#[derive(Serialize)]
struct User<'a> {
    user: &'a str,
    info: Option<&'a RawValue>,
    connections: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    states: Option<BTreeMap<MemberId, &'a RawValue>>,
}

#[derive(Serialize)]
struct Page<'a> {
    message: &'a str,
    data: Vec<User<'a>>,
    next: Option<&'a str>,
}

fn response(page: &PresencePage) -> Response {
    let data = page.users.iter().map(|ListedUser { member, connections, states }| {
        let info = member.info.as_deref().and_then(|info| serde_json::from_str(info).ok());
        let states = states.as_ref().map(|states| {
            states
                .iter()
                .filter_map(|state| Some((state.id, serde_json::from_str(state.value.as_deref()?).ok()?)))
                .collect()
        });
        User { user: &member.user, info, connections: *connections, states }
    });
    let next = if page.more { page.users.last().map(|last| last.member.user.as_str()) } else { None };
    Response::document(&Page { message: "Success: the channel's users.", data: data.collect(), next })
}

impl Adapter for PresenceApi {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::PresencePage(page) => self.finish(io, key, Ok(response(&page))),
            Notification::Occupancy(page) => self.finish(io, key, Ok(feed::occupancy(&page))),
            Notification::ListUnavailable => {
                let has_lease = io.broker.leases().has_all_rechecks(io.cx.now);
                let error = if has_lease { StorageError::EngineUnavailable } else { StorageError::RelayWithoutLease };
                self.finish(io, key, Err(Problem::storage(error)))
            }
            other => debug_assert!(false, "{other:?} is not a page of users"),
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        while event == NodeEvent::LastCall
            && let Some(key) = self.pending.keys().next().copied()
        {
            self.finish(io, key, Err(shutting_down()));
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        let problem =
            Problem::unavailable("A node or the engine has not reported the users in time. Retry later.", RETRY_AFTER);
        self.finish(io, key, Err(problem));
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        io.broker.end_presence_query(&mut io.cx, key);
        self.pending.remove(&key);
    }
}

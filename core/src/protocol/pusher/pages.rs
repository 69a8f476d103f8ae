//! Collects what all shards report about channels or users into one page of a sorted list.

use std::sync::Arc;

use serde::Serialize;
use serde_json::value::RawValue;

use super::codec::Kind;
use crate::api::Response;
use crate::api::inspection::SearchText;
use crate::api::operator::{filter_text, row_limit};
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::base::boxed_map::{Boxable, BoxedMap};
use crate::base::id::ClientId;
use crate::codec::http::Query;
use crate::model::presence::Member;
use crate::peer_message::ephemeral::PusherChannelView;

/// The first rows after a position, by name. Shards report in any order, and only one page is kept.
#[derive(Debug)]
struct Page<T: Boxable> {
    after: String,
    limit: usize,
    /// One more than the limit, which tells that another page follows.
    rows: BoxedMap<String, T>,
}

impl<T: Boxable> Page<T> {
    fn read(query: Query<'_>) -> Result<Self, Problem> {
        let after = filter_text(query, &opt::AFTER)?.unwrap_or_default();
        Ok(Page { after, limit: row_limit(query)?, rows: BoxedMap::new() })
    }

    /// Updates a row, which `new` creates if necessary. A row that is dropped can never return, so totals are exact.
    fn update(&mut self, name: &str, new: impl FnOnce() -> T, change: impl FnOnce(&mut T)) {
        if self.after.is_empty() || *name > *self.after {
            change(self.rows.entry(name.to_owned()).or_insert_with(new));
        }
        if self.rows.len() > self.limit + 1 {
            self.rows.pop_last();
        }
    }

    fn response<'a, R: Serialize>(&'a self, message: &str, row: impl Fn(&'a str, &'a T) -> R) -> Response {
        #[derive(Serialize)]
        struct Document<'a, R> {
            message: &'a str,
            data: Vec<R>,
            next: Option<&'a String>,
        }
        let data = self.rows.iter().take(self.limit).map(|(name, value)| row(name, value)).collect();
        let next = self.rows.keys().take(self.limit).next_back().filter(|_| self.rows.len() > self.limit);
        Response::document(&Document { message, data, next })
    }
}

#[derive(Debug, Default)]
struct Occupancy {
    clients: u64,
    users: u64,
}

/// Collects the response to `GET /pusher/apps/{app}/channels`.
#[derive(Debug)]
pub(super) struct ChannelPage {
    search: SearchText,
    page: Page<Occupancy>,
}

impl ChannelPage {
    pub(super) fn read(query: Query<'_>) -> Result<Self, Problem> {
        Ok(ChannelPage { search: SearchText::read(query)?, page: Page::read(query)? })
    }

    pub(super) fn add(&mut self, channels: &[PusherChannelView]) {
        for channel in channels.iter().filter(|channel| self.search.matches(&channel.name)) {
            // Each shard counts its own clients, but knows all users.
            self.page.update(&channel.name, Occupancy::default, |total| {
                *total = Occupancy { clients: total.clients + channel.clients, users: total.users.max(channel.users) };
            });
        }
    }

    pub(super) fn response(&self) -> Response {
        #[derive(Serialize)]
        struct Row<'a> {
            name: &'a str,
            clients: u64,
            users: Option<u64>,
        }
        self.page.response("Success: the channels.", |name, total| Row {
            name,
            clients: total.clients,
            users: (Kind::of(name) == Some(Kind::Presence)).then_some(total.users),
        })
    }
}

#[derive(Debug)]
struct PresentUser {
    member: Arc<Member>,
    connections: u64,
}

/// Collects the response to `GET /pusher/apps/{app}/channels/{name}/presence`.
#[derive(Debug)]
pub(super) struct PresencePage(Page<PresentUser>);

impl PresencePage {
    pub(super) fn read(query: Query<'_>) -> Result<Self, Problem> {
        Page::read(query).map(PresencePage)
    }

    pub(super) fn add(&mut self, members: &[(ClientId, Arc<Member>)]) {
        for (_, member) in members {
            let new = || PresentUser { member: Arc::clone(member), connections: 0 };
            self.0.update(&member.user, new, |user| user.connections += 1);
        }
    }

    pub(super) fn response(&self) -> Response {
        #[derive(Serialize)]
        struct Row<'a> {
            user: &'a str,
            info: Option<&'a RawValue>,
            connections: u64,
        }
        self.0.response("Success: the users.", |user, present| Row {
            user,
            info: present.member.info.as_deref().and_then(|info| serde_json::from_str(info).ok()),
            connections: present.connections,
        })
    }
}

//! The routes below `/pusher/apps`, which show apps, channels and presence to the holder of the API token.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;

use super::backend::{Shape, Subject};
use super::codec::{Kind, channel_id};
use super::{Pusher, app_not_found};
use crate::base::id::{ChannelId, ClientId};
use crate::base::text;
use crate::config::Config;
use crate::model::presence::Member;
use crate::peer::note::{RoomView, Rooms};
use crate::protocol::io::Io;
use crate::protocol::request::HttpRequest;
use crate::rest::inspection::{PusherInspection, SearchText};
use crate::rest::operator::{filter_text, row_limit};
use crate::rest::{Answer, Problem};
use crate::wire::http::Query;

/// The first rows after a position, by name. Shards report in any order, and only one page is kept.
#[derive(Debug)]
struct Page<T> {
    after: String,
    limit: usize,
    /// One more than the limit, which tells that another page follows.
    rows: BTreeMap<String, T>,
}

impl<T> Page<T> {
    fn read(query: Query<'_>) -> Result<Self, Problem> {
        let after = filter_text(query, "after")?.unwrap_or_default();
        Ok(Page { after, limit: row_limit(query)?, rows: BTreeMap::new() })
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

    fn response<'a, R: Serialize>(&'a self, message: &str, row: impl Fn(&'a str, &'a T) -> R) -> Answer {
        #[derive(Serialize)]
        struct Document<'a, R> {
            message: &'a str,
            data: Vec<R>,
            next: Option<&'a String>,
        }
        let data = self.rows.iter().take(self.limit).map(|(name, value)| row(name, value)).collect();
        let next = self.rows.keys().take(self.limit).next_back().filter(|_| self.rows.len() > self.limit);
        Answer::document(&Document { message, data, next })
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
    pub(super) fn add(&mut self, channels: &[RoomView]) {
        for channel in channels.iter().filter(|channel| self.search.matches(&channel.name)) {
            // Each shard counts its own clients, but knows all users.
            self.page.update(&channel.name, Occupancy::default, |total| {
                *total = Occupancy { clients: total.clients + channel.clients, users: total.users.max(channel.users) };
            });
        }
    }

    pub(super) fn response(&self) -> Answer {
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
    pub(super) fn add(&mut self, members: &[(ClientId, Arc<Member>)]) {
        for (_, member) in members {
            let new = || PresentUser { member: Arc::clone(member), connections: 0 };
            self.0.update(&member.user, new, |user| user.connections += 1);
        }
    }

    pub(super) fn response(&self) -> Answer {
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

fn apps(config: &Config) -> Answer {
    #[derive(Serialize)]
    struct Row<'a> {
        id: &'a str,
    }
    Answer::data("Success: the apps.", &config.pusher.iter().map(|app| Row { id: &app.id }).collect::<Vec<_>>())
}

fn find_channel(config: &Config, app: usize, name: &str) -> Result<ChannelId, Problem> {
    if Kind::of(name).is_none() {
        return Err(Problem::bad_request(format!("Invalid channel name {:?}.", text::shorten(name))).coded("bad-name"));
    }
    config.pusher.get(app).map(|app| channel_id(app, name)).ok_or_else(app_not_found)
}

impl Pusher {
    /// The caller has checked the API token.
    pub(in crate::protocol) fn inspect(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        call: PusherInspection,
    ) -> Result<Option<Answer>, Problem> {
        let (config, query) = (io.cx.config, request.query());
        let find_app = |id| self.app_index(id).ok_or_else(app_not_found);
        match call {
            PusherInspection::Apps => Ok(Some(apps(config))),
            PusherInspection::Channels { app } => {
                let (app, page) =
                    (find_app(app)?, ChannelPage { search: SearchText::read(query)?, page: Page::read(query)? });
                self.query(io, request.stream, app, Subject::Channels(Rooms::From(String::new())), Shape::Search(page))
            }
            PusherInspection::Presence { app, channel } => {
                let (app, page) = (find_app(app)?, PresencePage(Page::read(query)?));
                let id = find_channel(config, app, channel)?;
                if Kind::of(channel) != Some(Kind::Presence) {
                    let detail = "Only channels whose name starts with \"presence-\" have presence.";
                    return Err(Problem::new(StatusCode::CONFLICT, detail).coded("needs-presence"));
                }
                self.query(io, request.stream, app, Subject::Users(id), Shape::Presence(page))
            }
            PusherInspection::Stream { app, channel } => {
                let app = find_app(app)?;
                self.watch(io, request, app, find_channel(config, app, channel)?, channel)
            }
        }
    }
}

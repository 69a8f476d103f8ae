//! The routes below `/pusher/apps`, which show apps, channels and presence to an operator.

use ::http::StatusCode;
use serde::Serialize;

use super::backend::{Shape, Subject};
use super::codec::{Kind, channel_id};
use super::pages::{ChannelPage, PresencePage};
use super::{Pusher, app_not_found};
use crate::api::Response;
use crate::api::inspection::PusherInspection;
use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::base::text;
use crate::peer_message::ephemeral::ChannelFilter;
use crate::protocol::io::Io;
use crate::protocol::request::HttpRequest;
use crate::settings::Config;

fn apps(config: &Config) -> Response {
    #[derive(Serialize)]
    struct Row<'a> {
        id: &'a str,
    }
    Response::data("Success: the apps.", &config.pusher.iter().map(|app| Row { id: &app.id }).collect::<Vec<_>>())
}

fn find_channel(config: &Config, app: usize, name: &str) -> Result<ChannelId, Problem> {
    if Kind::of(name).is_none() {
        return Err(
            Problem::bad_request(format!("Invalid channel name {:?}.", text::shorten(name))).coded(ErrorCode::BadName)
        );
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
    ) -> Result<Option<Response>, Problem> {
        let (config, query) = (io.cx.config, request.query());
        let find_app = |id| self.app_index(id).ok_or_else(app_not_found);
        match call {
            PusherInspection::Apps => Ok(Some(apps(config))),
            PusherInspection::Channels { app } => {
                let (app, page) = (find_app(app)?, ChannelPage::read(query)?);
                self.query(
                    io,
                    request.stream,
                    app,
                    Subject::Channels(ChannelFilter::From(String::new())),
                    Shape::Search(page),
                )
            }
            PusherInspection::Presence { app, channel } => {
                let (app, page) = (find_app(app)?, PresencePage::read(query)?);
                let id = find_channel(config, app, channel)?;
                if Kind::of(channel) != Some(Kind::Presence) {
                    let detail = "Only channels whose name starts with \"presence-\" have presence.";
                    return Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsPresence));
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

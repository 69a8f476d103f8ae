//! The rules for a new feed, and the pages of `GET /channels/{id}/occupancy`.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;

use super::options::opt;
use super::problem::Problem;
use super::{RETRY_AFTER, Response};
use crate::base::error_code::ErrorCode;
use crate::base::name::ChannelName;
use crate::codec::http::Query;
use crate::model::channel::Channel;
use crate::model::definition::DefinitionError;
use crate::model::feed::{FEEDS_MAX, Feed};
use crate::model::occupancy::{OccupancyPage, Row};
use crate::model::storage::StorageError;

/// Separates the channel from the user in `next`. No name contains it.
const SEPARATOR: char = ' ';

pub(super) fn needs_name() -> Problem {
    Problem::bad_request("A feed needs a name. Create it with PUT /channels/{name}.")
}

/// `holder` is "cluster" or "engine".
pub(crate) fn too_many_feeds(holder: &str) -> Problem {
    Problem::unavailable(format!("The {holder} has {FEEDS_MAX} feeds, which is the limit. Delete one."), RETRY_AFTER)
        .coded(ErrorCode::TooManyFeeds)
}

impl From<DefinitionError> for Problem {
    fn from(error: DefinitionError) -> Self {
        match error {
            DefinitionError::Unavailable => {
                let detail =
                    "The engine (WRS_ENGINE) is unavailable or has refused the change. The relay's log has the reason.";
                Problem::unavailable(detail, RETRY_AFTER).coded(StorageError::EngineUnavailable.code())
            }
            DefinitionError::Unconfirmed => {
                let detail = "The engine (WRS_ENGINE) or a relay did not confirm the change in time. Check whether it was applied before you retry.";
                Problem::new(StatusCode::GATEWAY_TIMEOUT, detail).coded(StorageError::Unconfirmed.code())
            }
        }
    }
}

pub(crate) fn needs_feed() -> Problem {
    let detail = "This channel is not a feed with the events \"occupancy\" or \"presence\".";
    Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsFeed)
}

/// Configures a new channel as a feed. `has_timeout` says whether the request has set a timeout.
pub(crate) fn make_feed(
    mut channel: Channel,
    name: &ChannelName,
    feed: Feed,
    has_timeout: bool,
) -> Result<Channel, Problem> {
    if let Some(pattern) = feed.channels.iter().find(|pattern| pattern.is_in(name.namespace())) {
        return Err(Problem::bad_request(format!(
            "The feed is in the namespace of its sources \"{pattern}\". Give it another one, such as feed:app."
        )));
    }
    if channel.history.is_none() {
        return Err(Problem::needs_history(
            "A feed needs a history or a queue. Set \"durable\" or \"history\", or use the pattern work-queue.",
        ));
    }
    if !has_timeout {
        channel.timeout_ms = None;
    }
    channel.feed = Some(Arc::new(feed));
    Ok(channel)
}

/// Reads the parameter `after`.
pub(crate) fn after(query: Query<'_>) -> Result<Option<Row>, Problem> {
    let decode = |text: &str| {
        let text = String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        let (source, user) = text.split_once(SEPARATOR)?;
        Some(Row { source: ChannelName::parse(source).ok()?, user: (!user.is_empty()).then(|| user.into()) })
    };
    let invalid = || Problem::bad_request("The parameter \"after\" must be the \"next\" of the previous page.");
    opt::AFTER.in_query(query).text()?.map(|text| decode(&text).ok_or_else(invalid)).transpose()
}

#[derive(Serialize)]
struct ShownRow<'a> {
    channel: &'a str,
    user: Option<&'a str>,
    /// This field is present only for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<Option<&'a RawValue>>,
}

#[derive(Serialize)]
struct Page<'a> {
    message: &'a str,
    data: Vec<ShownRow<'a>>,
    next: Option<String>,
}

pub(crate) fn occupancy(page: &OccupancyPage) -> Response {
    let data = page.rows.iter().map(|(Row { source, user }, occupant)| {
        let info = occupant.info.as_deref().and_then(|info| serde_json::from_str(info).ok());
        ShownRow { channel: source.as_str(), user: user.as_deref(), info: user.as_ref().map(|_| info) }
    });
    let next = page.rows.last().filter(|_| page.more).map(|(Row { source, user }, _)| {
        URL_SAFE_NO_PAD.encode(format!("{source}{SEPARATOR}{}", user.as_deref().unwrap_or_default()))
    });
    Response::document(&Page { message: "Success: the occupied channels.", data: data.collect(), next })
}

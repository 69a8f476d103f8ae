//! Reads the channels of a URL, and the position at which each starts.

use std::time::Duration;

use super::operation::{Options, echo_channel, parse_since};
use crate::base::cursor::{Cursor, Since};
use crate::config::Config;
use crate::model::name::ChannelRef;
use crate::rest::json_message::malformed;
use crate::rest::{self, Problem};
use crate::wire::http::{FieldName, Fields, RequestHead, ascii};

/// One entry of the parameter `channels`.
#[derive(Debug)]
pub(super) struct Listed {
    /// The channel as the client wrote it.
    pub(super) text: String,
    /// The cursor that it resumes from, which it keeps if the channel is refused.
    pub(super) cursor: Option<Cursor>,
    pub(super) subscription: Result<(ChannelRef, Options), Problem>,
}

/// Reads `channels`, `since`, `echo`, `pull` and `Last-Event-ID`. `now` is the time since the Unix epoch.
pub(super) fn read(head: &RequestHead, config: &Config, limit: usize, now: Duration) -> Result<Vec<Listed>, Problem> {
    let query = head.target.query();
    let [echo, pull] = rest::switches(query, ["echo", "pull"])?.map(|switch| switch.unwrap_or(true));
    let lists: Vec<_> = query.all("channels").filter(|list| !list.is_empty()).collect();
    let channels: Vec<&str> = lists.iter().flat_map(|list| list.split(',')).take(limit + 1).collect();
    if channels.len() > limit {
        return Err(malformed(format!("The parameter \"channels\" may list at most {limit} channels.")));
    }
    let positions = positions(head, channels.len(), now)?;
    let listed = channels.into_iter().zip(positions).map(|(text, since)| {
        let cursor = if let Ok(Since::Cursor(cursor)) = since { Some(cursor) } else { None };
        let channel = ChannelRef::from_query(text, config.id_length).map_err(Problem::from);
        let subscription =
            channel.and_then(|channel| Ok((channel, Options { since: since?, echo, pull, omits_namespace: false })));
        Listed { text: echo_channel(text), cursor, subscription }
    });
    Ok(listed.collect())
}

/// Returns `count` positions.
fn positions(head: &RequestHead, count: usize, now: Duration) -> Result<Vec<Result<Since, Problem>>, Problem> {
    let missing = std::iter::repeat(Ok(Since::Now));
    if let Some(header) = head.headers.first(FieldName::LastEventId).filter(|header| !header.is_empty()) {
        // Browsers send this header by themselves and give up after an error, so nothing in it is one.
        let read = |id: &str| Ok(if id.trim().is_empty() { Since::Now } else { Since::of_last_event_id(id) });
        return Ok(ascii(header).unwrap_or("?").split(',').map(read).chain(missing).take(count).collect());
    }
    let query = head.target.query();
    let given = ["since", "lastEventId"].into_iter().filter_map(|name| query.first(name));
    let given = given.into_iter().find(|list| !list.is_empty()).unwrap_or_default();
    match given.split(',').count() {
        1 => match parse_since(&given, now)? {
            cursor @ Since::Cursor(_) => Ok([Ok(cursor)].into_iter().chain(missing).take(count).collect()),
            relative => Ok(vec![Ok(relative); count]),
        },
        positions if positions > count => {
            Err(malformed("The parameter \"since\" has more positions than \"channels\" has channels."))
        }
        _ => Ok(given.split(',').map(|text| parse_since(text, now)).chain(missing).take(count).collect()),
    }
}

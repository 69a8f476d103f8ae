//! Reads the channels of a URL, and the position at which each starts.

use std::time::Duration;

use super::operation::{Options, echo_channel, parse_since};
use crate::api::GivenPosition;
use crate::api::options::{opt, tables};
use crate::api::problem::{Problem, malformed};
use crate::base::cursor::{Cursor, Since};
use crate::codec::http::RequestHead;
use crate::model::name::{ChannelRef, WILDCARD};
use crate::settings::Config;

/// One entry of the parameter `channels`.
#[derive(Debug)]
pub(super) struct Listed {
    /// The channel as the client wrote it.
    pub(super) text: String,
    /// The cursor that it resumes from, which it keeps if the channel is refused.
    pub(super) cursor: Option<Cursor>,
    pub(super) subscription: Result<(ChannelRef, Options), Problem>,
}

/// Reads `channels`, `echo`, `pull` and the [`GivenPosition`]. `now` is the time since the Unix epoch.
pub(super) fn read(head: &RequestHead, config: &Config, limit: usize, now: Duration) -> Result<Vec<Listed>, Problem> {
    let query = head.target.query();
    let given = tables::SOCKET_OF_MANY.read_query(query);
    let (echo, pull) =
        (given.get(&opt::ECHO).switch()?.unwrap_or(true), given.get(&opt::PULL).switch()?.unwrap_or(true));
    let lists: Vec<_> = query.all(opt::CHANNELS.name).filter(|list| !list.is_empty()).collect();
    let channels: Vec<&str> = lists.iter().flat_map(|list| list.split(',')).take(limit + 1).collect();
    if channels.len() > limit {
        return Err(malformed(format!("The parameter \"channels\" may list at most {limit} channels.")));
    }
    let positions = positions(head, &channels, now)?;
    let listed = channels.into_iter().zip(positions).map(|(text, since)| {
        let cursor = if let Ok(Since::Cursor(cursor)) = since { Some(cursor) } else { None };
        let channel = ChannelRef::from_query(text, config.id_length).map_err(Problem::from);
        let subscription =
            channel.and_then(|channel| Ok((channel, Options { since: since?, echo, pull, omits_namespace: false })));
        Listed { text: echo_channel(text), cursor, subscription }
    });
    Ok(listed.collect())
}

/// Returns one position per channel.
fn positions(head: &RequestHead, channels: &[&str], now: Duration) -> Result<Vec<Result<Since, Problem>>, Problem> {
    let count = channels.len();
    let missing = std::iter::repeat(Ok(Since::Now));
    let given = GivenPosition::of(head.target.query(), &head.headers);
    if let Some(GivenPosition::Header(header)) = given {
        let read = |(id, channel): (&str, &&str)| match id.trim() {
            "" => Ok(Since::Now),
            "-1" if channel.contains(WILDCARD) => Ok(Since::Last(1)),
            _ if channel.contains(WILDCARD) => Ok(Since::Now),
            _ => Ok(Since::of_last_event_id(id)),
        };
        return Ok(header.split(',').zip(channels).map(read).chain(missing).take(count).collect());
    }
    let given = given.as_ref().map_or("", GivenPosition::text);
    match given.split(',').count() {
        1 => match parse_since(given, now)? {
            cursor @ Since::Cursor(_) => Ok([Ok(cursor)].into_iter().chain(missing).take(count).collect()),
            relative => Ok(vec![Ok(relative); count]),
        },
        positions if positions > count => {
            Err(malformed("The parameter \"since\" has more positions than \"channels\" has channels."))
        }
        _ => Ok(given.split(',').map(|text| parse_since(text, now)).chain(missing).take(count).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error_code::ErrorCode;
    use crate::codec::http::{HeadScan, Limits};
    use crate::protocol::multiplex::fixtures::{NOW, cursor, named};

    /// Reads a request that may list three channels.
    fn listed(query: &str, last_event_id: Option<&str>) -> Result<Vec<Listed>, Problem> {
        let header = last_event_id.map_or_else(String::new, |id| format!("Last-Event-ID: {id}\r\n"));
        let request = format!("GET /events?{query} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n");
        let head = HeadScan::default().read(request.as_bytes(), &Limits::default()).unwrap().unwrap();
        read(&head, &Config::default(), 3, NOW)
    }

    fn starts(parameters: &str, last_event_id: Option<&str>) -> Vec<Since> {
        let all = listed(&format!("channels=a:1,a:2,a:3&{parameters}"), last_event_id).unwrap();
        all.into_iter().map(|entry| entry.subscription.unwrap().1.since).collect()
    }

    #[test]
    fn channels_keep_their_order_across_repeated_parameters() {
        let all = listed("channels=b:1,a:x+y&channels=&echo=false&channels=c:1", None).unwrap();
        let all = all
            .into_iter()
            .map(|entry| entry.subscription.unwrap())
            .map(|(channel, options)| (channel, options.echo, options.pull));
        assert_eq!(all.collect::<Vec<_>>(), ["b:1", "a:x+y", "c:1"].map(|name| (named(name), false, true)));
    }

    #[test]
    fn since_has_one_position_per_channel() {
        let first = Since::Cursor(cursor(183));
        assert_eq!(starts("", None), [Since::Now; 3]);
        assert_eq!(starts("since=q8Zt1LmC-183,,-50", None), [first, Since::Now, Since::Last(50)]);
        assert_eq!(starts("since=all,all", None), [Since::All, Since::All, Since::Now]);
        assert_eq!(starts("since=&lastEventId=,q8Zt1LmC-183", None), [Since::Now, first, Since::Now]);
    }

    #[test]
    fn one_relative_position_applies_to_all_channels_and_one_cursor_to_the_first() {
        assert_eq!(starts("since=-5", None), [Since::Last(5); 3]);
        assert_eq!(starts("since=q8Zt1LmC-1", None), [Since::Cursor(cursor(1)), Since::Now, Since::Now]);
    }

    #[test]
    fn last_event_id_overrides_since_and_is_never_an_error() {
        let expected = [Since::Cursor(cursor(9)), Since::Now, Since::Nowhere];
        assert_eq!(starts("since=invalid", Some("q8Zt1LmC-9,,all,surplus")), expected);
        assert_eq!(starts("since=all", Some("é")), [Since::Nowhere, Since::Now, Since::Now]);
        assert_eq!(starts("since=all", Some("")), [Since::All; 3]);
    }

    #[test]
    fn an_invalid_entry_refuses_only_its_channel_which_keeps_its_cursor() {
        let all = listed("channels=nameless,a:2,a:3&since=q8Zt1LmC-7,soon,all", None).unwrap();
        let codes: Vec<_> =
            all.iter().map(|entry| entry.subscription.as_ref().err().and_then(|problem| problem.code)).collect();
        assert_eq!(codes, [Some(ErrorCode::BadName), Some(ErrorCode::Malformed), None]);
        assert_eq!((all[0].text.as_str(), all[0].cursor), ("nameless", Some(cursor(7))));
    }

    #[test]
    fn an_invalid_list_refuses_the_request() {
        for query in ["channels=a:1,a:2&channels=a:3,a:4", "channels=a:1&since=all,all", "channels=a:1&since=soon"] {
            assert_eq!(listed(query, None).unwrap_err().status, 400, "{query}");
        }
    }
}

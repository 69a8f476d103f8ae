//! The parsers of HTTP requests that read or publish messages. They must not panic, and whatever they accept is within the
//! limits.

use std::time::Duration;

use bytes::Bytes;
use wrs_core::unstable::api::{AskWorker, Posted, ReadHistory, StreamWishes};
use wrs_core::unstable::codec::http::{Head, HeadScan, Limits, Query};
use wrs_core::unstable::cursor::{Cursor, Since};
use wrs_core::unstable::pattern::envelope::{self, Envelope};

/// The most messages in one response, and in one request.
const MESSAGES_MAX: (u64, usize) = (1_000, 4_096);
/// The longest that a request may wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// `data` is a request: its head, an empty line, and its body.
pub(crate) fn run(data: &[u8]) {
    let Ok(Some(head)) = HeadScan::default().parse_head(data, &Limits::default()) else { return };
    let body = Bytes::copy_from_slice(&data[head.size..]);
    read_query(head.target.query(), &head);
    if let Ok(posted) = Posted::read_for(false, &head.headers, body.clone()) {
        let messages: Vec<_> = posted.messages().collect();
        assert!((1..=MESSAGES_MAX.1).contains(&messages.len()));
        let bytes: usize = messages.iter().map(|(_, payload)| payload.len()).sum();
        assert!(bytes <= body.len(), "nothing is added");
    }
    if let Ok(ask) = AskWorker::parse(head.target.query(), &body) {
        assert!(
            matches!(envelope::parse(&ask.question), Ok(Envelope::Request(_))),
            "{:?} is not a request",
            ask.question
        );
        assert!(ask.replies >= 1 && ask.wait <= WAIT_MAX);
    }
}

fn read_query(query: Query<'_>, head: &Head) {
    // `Last-Event-ID` always yields a start position, even if it is invalid, because browsers send it automatically.
    let is_in_header = head.headers.get("last-event-id").is_some_and(|value| !value.is_empty());
    if let Ok(read) = ReadHistory::read_at(query, &head.headers, Duration::ZERO) {
        assert!((1..=MESSAGES_MAX.0).contains(&read.limit) && read.wait <= WAIT_MAX);
        if let Some(Since::Cursor(cursor)) = read.since {
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        }
        assert!(!is_in_header || read.since.is_some_and(Since::is_a_place));
    }
    // Any result is acceptable here, as long as the parser does not panic.
    let _ = StreamWishes::parse(query);
}

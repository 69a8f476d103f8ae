//! The format in which the disk and Redis stores keep a webhook's delivery progress. The fields mirror those of `ConsumerOffset`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{Blob, decode, encode};

use crate::base::cursor::{Cursor, LogId};
use crate::broker::bus::Bus;
use crate::broker::history::event::Offset;
use crate::webhook::{ConsumerOffset, Contents, DeliveryRange, Hook, RETRY_AFTER_MAX};

/// A cursor's log id and offset.
type StoredCursor = (u64, u64);

#[derive(Serialize, Deserialize)]
enum StoredContents {
    Messages,
    Gap(Option<u64>),
}

/// A webhook's position. This is a stored format.
#[derive(Serialize, Deserialize)]
struct Position {
    /// The webhook's version. Failures and waits of another version no longer count.
    version: u64,
    turn: u64,
    at: StoredCursor,
    next: Option<(StoredCursor, StoredContents)>,
    failing_since: u64,
    /// The status of a response with `Retry-After`, and the end of the wait in milliseconds since 1970.
    wait: Option<(u16, u64)>,
}

fn store_cursor(cursor: Cursor) -> StoredCursor {
    (cursor.log_id.bits(), cursor.offset)
}

fn load_cursor((log, offset): StoredCursor) -> Cursor {
    Cursor { log_id: LogId::of_bits(log), offset }
}

pub(super) fn encode_offset(bus: &Bus, hook: &Hook, offset: Offset) -> Option<Blob> {
    let ConsumerOffset { turn, at, next, failing_since } = offset.consumer_offset?;
    let next = next.map(|DeliveryRange { end, what }| match what {
        Contents::Messages => (store_cursor(end), StoredContents::Messages),
        Contents::Gap(lost) => (store_cursor(end), StoredContents::Gap(lost)),
    });
    let wait = offset.wait.map(|(until, status)| (status, bus.millis() + until.since(bus.now).as_millis() as u64));
    Some(Blob(encode(&Position { version: hook.version, turn, at: store_cursor(at), next, failing_since, wait })))
}

pub(super) fn decode_offset(bus: &Bus, hook: Option<&Hook>, stored: &Blob) -> Option<Offset> {
    let position = decode::<Position>(&stored.0)?;
    let is_current = hook.is_some_and(|hook| hook.version == position.version);
    let next = position.next.map(|(end, what)| match what {
        StoredContents::Messages => DeliveryRange { end: load_cursor(end), what: Contents::Messages },
        StoredContents::Gap(lost) => DeliveryRange { end: load_cursor(end), what: Contents::Gap(lost) },
    });
    let failing_since = if is_current { position.failing_since } else { 0 };
    let wait = position.wait.filter(|_| is_current).and_then(|(status, until)| {
        Some((bus.now + Duration::from_millis(until.checked_sub(bus.millis())?).min(RETRY_AFTER_MAX), status))
    });
    Some(Offset {
        consumer_offset: Some(ConsumerOffset {
            turn: position.turn,
            at: load_cursor(position.at),
            next,
            failing_since,
        }),
        wait,
    })
}

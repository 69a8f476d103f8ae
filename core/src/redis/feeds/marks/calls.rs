//! The Redis calls that read the messages which a shared feed still has to copy, and that record its progress.
//!
//! A *mark* is an entry in a Redis hash with the position from which one *source* channel still has to be copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Buf;
use wrs_storage::protocol::Cursor;

use super::hashes;
use crate::base::name::ChannelName;
use crate::model::channel::Retention;
use crate::model::feed::FeedKey;
use crate::peer_message::engine::BacklogMessages;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, Script, decode_generations, decode_rows};

/// Makes `history.lua` a function, because these scripts keep several histories open. It returns `nil` for one that does not exist.
/// Only a trim needs the limits.
macro_rules! script {
    ($flags:literal, $file:literal) => {
        Script::new(concat!(
            concat!("#!lua flags=", $flags, "\n"),
            include_str!("../../lua/replication.lua"),
            include_str!("../../lua/header.lua"),
            include_str!("mark.lua"),
            "local function open_history(name, packed_limits)\n",
            include_str!("../../lua/history.lua"),
            include_str!("../../lua/retention.lua"),
            include_str!("../../lua/marks.lua"),
            include_str!("opened.lua"),
            "end\n",
            include_str!("marked.lua"),
            include_str!($file),
        ))
    };
}

static WAITING: Script = script!("no-writes", "waiting.lua");
static COPIED: Script = script!("allow-oom", "copied.lua");
static REMOVE: Script = script!("allow-oom", "remove.lua");
/// The limits of a source whose namespace this relay does not share, or whose highest limits are unknown.
const UNLIMITED: Retention = Retention { size: u64::MAX, bytes: u64::MAX, ttl_ms: u64::MAX };

/// The key of a source's history, which is the field of its mark.
pub(super) type Source = Arc<str>;

/// How far a source has been read.
#[derive(Debug)]
pub(in crate::redis) struct Position {
    pub(super) source: Source,
    /// The history's log id at the time, or `None` if it was gone.
    read_log: Option<u64>,
    end: Cursor,
}

/// What a read has found for a source with a mark.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) messages: BacklogMessages,
    pub(super) end: Position,
    /// All messages after the mark.
    pub(super) lag: u64,
    pub(super) bytes: usize,
}

/// The channel's name is the last part in braces.
pub(in crate::redis) fn name_of(source: &str) -> Option<ChannelName> {
    ChannelName::parse(source.strip_suffix('}')?.rsplit_once('{')?.1).ok()
}

fn start<'a>(script: &'static Script, hash: &'a str, sources: impl Iterator<Item = &'a Source>) -> Call {
    script.call(&[hash].into_iter().chain(sources.map(AsRef::as_ref)).collect::<Vec<_>>())
}

pub(super) fn read(hash: &str, sources: &[Source], bytes_max: usize) -> Call {
    let mut call = start(&WAITING, hash, sources.iter());
    call.add([bytes_max]);
    call
}

/// The first `count` rows of a reply, or all if it has fewer.
fn first_rows(rows: &[u8], count: u64) -> &[u8] {
    let mut rest = rows;
    for _ in 0..count {
        let Ok(length) = rest.try_get_u32() else { return rows };
        rest = rest.get(length as usize..).unwrap_or_default();
    }
    rows.get(..rows.len() - rest.len()).unwrap_or_default()
}

/// Decodes what follows a mark. It takes the messages of one generation, so that each record has its message's first cursor.
fn decode_found(source: &Source, mark: Cursor, history: &[Reply]) -> Option<Found> {
    let mut found = Found {
        messages: BacklogMessages { source: name_of(source)?, lost: None, before: mark, batches: Vec::new() },
        end: Position { source: source.clone(), read_log: None, end: mark },
        lag: 1,
        bytes: source.len(),
    };
    if history.is_empty() {
        return Some(found);
    }
    let [log, last, earlier, before, rows] = history.as_array()?;
    let end = Cursor { log: log.number()?, offset: last.number()? };
    let next = decode_generations(earlier.bytes()?, end)?.continue_after(mark, before.number()? + 1);
    let rows = first_rows(rows.bytes()?, next.count);
    let (batches, count) = decode_rows(rows)?;
    found.messages = BacklogMessages { lost: next.lost, before: next.before, batches, ..found.messages };
    found.end.read_log = Some(end.log);
    found.end.end = Cursor { offset: next.before.offset + count, ..next.before };
    found.lag = next.lost.unwrap_or(1) + end.offset.saturating_sub(next.before.offset);
    found.bytes += rows.len();
    Some(found)
}

/// Returns an entry for each of the first sources. It is `None` if the source has no mark.
pub(super) fn decode_read(reply: &Reply, sources: &[Source]) -> Option<Vec<Option<Found>>> {
    let decode = |(reply, source): (&Reply, &Source)| match reply.items()? {
        [log, offset, history @ ..] => {
            decode_found(source, Cursor { log: log.number()?, offset: offset.number()? }, history).map(Some)
        }
        _ => Some(None),
    };
    reply.items().filter(|items| !items.is_empty())?.iter().zip(sources).map(decode).collect()
}

/// The call also trims the sources, which finishes the work that the marks have kept their appends from doing.
pub(super) fn advance(cx: &mut Context, feed: FeedKey, tag: &str, positions: &[Position]) -> Call {
    let name = |position: &Position| name_of(&position.source).unwrap_or_else(ChannelName::lowest);
    let names: Vec<_> = positions.iter().map(name).collect();
    let mut other_feeds: BTreeSet<_> = names.iter().flat_map(|name| cx.definitions.feeds_of(name)).collect();
    other_feeds.remove(&feed);
    let other_hashes: Vec<Arc<str>> = other_feeds.into_iter().map(|other| hashes::key(cx, other, tag).into()).collect();

    let keys = positions.iter().map(|position| &position.source).chain(&other_hashes);
    let mut call = start(&COPIED, &hashes::key(cx, feed, tag), keys);
    for (Position { read_log, end, .. }, name) in positions.iter().zip(&names) {
        call.add([read_log.map_or("-1".to_owned(), |log| log.to_string())]);
        call.add([end.log, end.offset]);
        let limits = cx.trim_limits_or_defer(name).unwrap_or(UNLIMITED);
        // A feed that makes progress keeps the rest of its backlog, however full the engine is.
        cx.scripts.add_trim_limits(&mut call, name, limits, true);
    }
    call
}

/// Removes up to `count` marks of a deleted feed. The reply lists the keys of their sources.
pub(in crate::redis) fn remove(hash: &str, count: usize) -> Call {
    let mut call = REMOVE.call(&[hash]);
    call.add([count]);
    call
}

/// Returns how many messages of each source still wait.
pub(super) fn decode_advance(reply: &Reply, positions: &[Position]) -> Option<Vec<u64>> {
    reply.items().filter(|items| items.len() == positions.len())?.iter().map(Reply::number).collect()
}

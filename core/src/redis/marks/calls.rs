//! The calls that read the messages after marks and advance the marks, and their replies.

use std::sync::Arc;

use wrs_storage::protocol::Cursor;

use crate::base::name::ChannelName;
use crate::peer_message::engine::MarkedMessages;
use crate::redis::scripts::{Call, Reply, Script, decode_rows};

/// Makes `history.lua` a function, because these scripts open many histories. It returns `nil` for one that does not exist.
macro_rules! script {
    ($flags:literal, $file:literal) => {
        Script::new(concat!(
            concat!("#!lua flags=", $flags, "\n"),
            include_str!("../replication.lua"),
            include_str!("mark.lua"),
            "local function open_history(name)\nlocal KEYS, ARGV = {name}, {0, 0, 0, 0, '0 0'}\n",
            include_str!("../history.lua"),
            include_str!("opened.lua"),
            "end\n",
            include_str!("marked.lua"),
            include_str!($file),
        ))
    };
}

static WAITING: Script = script!("no-writes", "waiting.lua");
static COPIED: Script = script!("allow-oom", "copied.lua");

/// The key of a source's history, which is the field of its mark.
pub(super) type Source = Arc<str>;

/// How far a source has been read.
#[derive(Debug)]
pub(in crate::redis) struct Position {
    pub(super) source: Source,
    /// `None` if the history is gone.
    log: Option<u64>,
    offset: u64,
}

/// What a read has found for a source with a mark.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) messages: MarkedMessages,
    pub(super) end: Position,
    /// All messages after the mark.
    pub(super) lag: u64,
    pub(super) bytes: usize,
}

/// The channel's name is the last part in braces.
pub(super) fn name_of(source: &str) -> Option<ChannelName> {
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

/// Returns an entry for each of the first sources. It is `None` if the source has no mark.
pub(super) fn decode_read(reply: &Reply, sources: &[Source]) -> Option<Vec<Option<Found>>> {
    let decode = |(reply, source): (&Reply, &Source)| {
        let [log, lost, before, last, rows] = match reply.items()? {
            [] => return Some(None),
            items => items.as_array()?,
        };
        let (before, lost, last) =
            (Cursor { log: log.number()?, offset: before.number()? }, lost.number(), last.number());
        let (batches, count) = decode_rows(rows.bytes()?)?;
        Some(Some(Found {
            end: Position { source: source.clone(), log: last.and(Some(before.log)), offset: before.offset + count },
            lag: lost.unwrap_or(1) + last.unwrap_or(0).saturating_sub(before.offset),
            bytes: rows.bytes()?.len() + source.len(),
            messages: MarkedMessages { source: name_of(source)?, lost, before, batches },
        }))
    };
    reply.items().filter(|items| !items.is_empty())?.iter().zip(sources).map(decode).collect()
}

pub(super) fn advance(hash: &str, positions: &[Position]) -> Call {
    let mut call = start(&COPIED, hash, positions.iter().map(|position| &position.source));
    for Position { log, offset, .. } in positions {
        call.add([log.map_or("-1".to_owned(), |log| log.to_string()), offset.to_string()]);
    }
    call
}

/// Returns how many messages of each source still wait.
pub(super) fn decode_advance(reply: &Reply, positions: &[Position]) -> Option<Vec<u64>> {
    reply.items().filter(|items| items.len() == positions.len())?.iter().map(Reply::number).collect()
}

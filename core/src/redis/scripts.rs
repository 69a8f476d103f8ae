//! The calls to the engine, and the decoding of its replies and notifications. The Lua files describe the stored format.

use std::sync::OnceLock;

use bytes::{Buf, BufMut, Bytes};
use sha1::{Digest, Sha1};
use wrs_storage::protocol::{Batch, Blob, Cursor, LOG_IDS, Page, Publisher, Refusal, Resume, ShardAddr, Start, Wanted};

use super::layout::Layout;
use super::request::{Append, History, Revoke};
use crate::base::name::ChannelName;
use crate::base::random::Random;
use crate::codec::end::{has_end, is_end};
use crate::codec::frame;
use crate::model::channel::Retention;
use crate::model::revocations::{REVOCATIONS_MAX, Revocation};
use crate::model::storage::StorageError;

const PROBE: &str = concat!("#!lua flags=no-writes\n", include_str!("replication.lua"), include_str!("probe.lua"));
const APPEND: &str = concat!(
    "#!lua\n",
    include_str!("replication.lua"),
    include_str!("watch.lua"),
    include_str!("history.lua"),
    include_str!("marks.lua"),
    include_str!("append.lua")
);
const READ: &str = concat!(include_str!("replication.lua"), include_str!("history.lua"), include_str!("read.lua"));
const REVOKE: &str = concat!("#!lua flags=allow-oom\n", include_str!("revoke.lua"));
/// Part of the probe's error.
pub(super) const IS_CLUSTER: &str = "part of a Redis Cluster";
/// The hash tag of the revocations. No channel has this name, because it has no namespace.
pub(super) const REVOCATIONS_TAG: &str = "revocations";
/// A history that no relay uses stays at least this long. One that never had a message stays no longer (`read.lua`).
const EXPIRY_MS_MIN: u64 = 600_000;
/// Lua computes exactly with sums of two such numbers.
pub(super) const NUMBER_MAX: u64 = 1 << 52;
/// The bytes of a row before its frame.
const ROW_BYTES: usize = 35;
/// The errors with which the engine refuses a script before it has written anything.
const REFUSALS: [&str; 10] =
    ["WRS", "READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "MISCONF", "BUSY", "NOPERM", "WRONGTYPE", "CLUSTERDOWN"];

fn hash(script: &str) -> String {
    Sha1::digest(script).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A Lua script, which is loaded on each connection before its first call.
#[derive(Debug)]
pub(super) struct Script {
    source: &'static str,
    hash: OnceLock<String>,
}

impl Script {
    pub(super) const fn new(source: &'static str) -> Self {
        Script { source, hash: OnceLock::new() }
    }

    pub(super) fn hash(&self) -> &str {
        self.hash.get_or_init(|| hash(self.source))
    }

    pub(super) fn load(&self) -> Call {
        Call::of(&["SCRIPT", "LOAD", self.source])
    }

    /// Starts a call. The keys must be in one slot.
    pub(super) fn call(&'static self, keys: &[&str]) -> Call {
        let mut call = Call(Call::of(&["EVALSHA", self.hash(), &keys.len().to_string()]).0, Some(self));
        call.add(keys);
        call
    }
}

/// A command with its arguments.
#[derive(Clone, Debug)]
pub struct Call(Vec<Vec<u8>>, Option<&'static Script>);

impl Call {
    pub(super) fn of(words: &[&str]) -> Self {
        Call(words.iter().map(|word| word.as_bytes().to_vec()).collect(), None)
    }

    /// The command's name, and then its arguments.
    pub fn arguments(&self) -> &[Vec<u8>] {
        &self.0
    }

    /// The script that must be loaded first.
    pub(super) fn script(&self) -> Option<&'static Script> {
        self.1
    }

    pub(super) fn add_bytes(&mut self, value: impl Into<Vec<u8>>) {
        self.0.push(value.into());
    }

    pub(super) fn add(&mut self, values: impl IntoIterator<Item = impl ToString>) {
        self.0.extend(values.into_iter().map(|value| value.to_string().into_bytes()));
    }
}

/// The engine's reply to a [`Call`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Reply {
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bytes(Bytes),
    /// An array.
    Array(Vec<Reply>),
    /// An error, which starts with its code.
    Error(String),
    /// Anything else, such as `PONG` or the confirmation of a subscription.
    Other,
}

/// What a server sends on the connection for subscriptions, apart from replies.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Push<'a> {
    /// `smessage`, with its channel and payload.
    Message(&'a str, &'a [u8]),
    /// `ssubscribe`, with its channel.
    Subscribed(&'a str),
    /// `sunsubscribe`, with its channel.
    Unsubscribed(&'a str),
    /// `unsubscribe`.
    Fence,
}

impl Reply {
    pub(super) fn items(&self) -> Option<&[Reply]> {
        if let Reply::Array(items) = self { Some(items) } else { None }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Reply::Bytes(bytes) = self { str::from_utf8(bytes).ok() } else { None }
    }

    pub(super) fn bytes(&self) -> Option<&Bytes> {
        if let Reply::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub(super) fn number(&self) -> Option<u64> {
        if let Reply::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    pub(super) fn has_code(&self, code: &str) -> bool {
        matches!(self, Reply::Error(error) if error.split(' ').next() == Some(code))
    }

    /// Why a reply cannot be used, for the log.
    pub(super) fn complaint(&self) -> &str {
        if let Reply::Error(error) = self { error } else { "the reply is malformed" }
    }

    /// What an append that has got this reply in place of its results means for the publishers.
    pub(super) fn write_error(&self) -> StorageError {
        match self {
            _ if self.has_code("OOM") => StorageError::EngineFull,
            _ if REFUSALS.iter().any(|code| self.has_code(code)) => StorageError::EngineUnavailable,
            _ => StorageError::Unconfirmed,
        }
    }
}

/// Builds the calls.
#[derive(Debug)]
pub(super) struct Scripts {
    prefix: String,
    append: String,
    read: String,
    random: Random,
    layout: Layout,
}

impl Scripts {
    pub(super) fn new(prefix: &str, random: Random) -> Self {
        Scripts { prefix: prefix.to_owned(), append: hash(APPEND), read: hash(READ), random, layout: Layout::default() }
    }

    /// Its reply starts with the replication id. A replica refuses it.
    pub(super) fn probe(&self, is_cluster: bool, is_first: bool, needs_key: bool) -> Call {
        let (mut call, key) = (Call::of(&["EVAL", PROBE]), self.key(REVOCATIONS_TAG));
        call.add([u8::from(needs_key)]);
        call.add(needs_key.then_some(&key));
        call.add([is_cluster, is_first].map(u8::from));
        call.add([key]);
        call
    }

    pub(super) fn load() -> [Call; 2] {
        [APPEND, READ].map(|script| Call::of(&["SCRIPT", "LOAD", script]))
    }

    /// The key with a hash tag, such as a channel's name. It is also the channel of the key's notifications.
    pub(super) fn key(&self, tag: &str) -> String {
        format!("{}:{{{tag}}}", self.prefix)
    }

    /// For the key of a history, it returns the channel's name.
    pub(super) fn tag_in<'k>(&self, key: &'k str) -> Option<&'k str> {
        key.strip_prefix(&self.prefix)?.strip_prefix(":{")?.strip_suffix('}')?.rsplit('{').next()
    }

    /// A name for a topic that no other link uses.
    pub(super) fn random_id(&mut self) -> String {
        format!("{:016x}", self.random.bits())
    }

    pub(super) fn layout(&mut self) -> &mut Layout {
        &mut self.layout
    }

    /// The key of a channel's history, and the channel of its notifications.
    pub(super) fn history_key(&self, name: &ChannelName) -> String {
        match self.layout.leading_tag(name) {
            Some(tag) => format!("{}:{{{tag}}}{{{name}}}", self.prefix),
            None => self.key(name.as_str()),
        }
    }

    /// The hash tag that selects the primary of a channel's history.
    pub(super) fn history_tag<'a>(&'a self, name: &'a ChannelName) -> &'a str {
        self.layout.namespace_tag(name).unwrap_or(name.as_str())
    }

    /// The sets of a namespace with wildcards, by expiry and by name.
    pub(super) fn sets_of(&self, tag: &str) -> [String; 2] {
        ["expiries", "names"].map(|set| format!("{}:{{{tag}}}:{set}", self.prefix))
    }

    /// The last keys of a script that includes `watch.lua`. There are none unless the channel's namespace has wildcards.
    pub(super) fn wildcard_keys(&self, name: &ChannelName) -> Vec<String> {
        self.layout.namespace_tag(name).map(|tag| self.sets_of(tag).into()).unwrap_or_default()
    }

    /// These calls are rare, so they carry their script.
    pub(super) fn revocations(&self, operation: &str, arguments: impl IntoIterator<Item = String>) -> Call {
        let mut call = Call::of(&["EVAL", REVOKE, "1", &self.key(REVOCATIONS_TAG), operation]);
        call.add([REVOCATIONS_MAX.to_string()].into_iter().chain(arguments));
        call
    }

    /// `known` is this node's entry of the user, or empty. The change applies to that if the engine has lost it.
    pub(super) fn revoke(&self, Revoke { user, revocation, .. }: &Revoke, known: String) -> Call {
        let Some(Revocation { not_before, expires }) = *revocation else {
            return self.revocations("lift", [user.to_string(), known]);
        };
        let times = [not_before, expires.min(NUMBER_MAX)].map(|time| time.to_string());
        self.revocations("revoke", [user.to_string(), known].into_iter().chain(times))
    }

    fn start(&mut self, is_append: bool, history: &History, digests: &[u128], further: Vec<String>) -> Call {
        let (key, limits) = (self.history_key(&history.name), history.limits);
        let hash = if is_append { &self.append } else { &self.read };
        let mut call = Call::of(&["EVALSHA", hash, &(1 + digests.len() + further.len()).to_string(), &key]);
        call.add(digests.iter().map(|digest| format!("{key}:{digest:032x}")));
        call.add(further);
        self.add_limits(&mut call, limits);
        call
    }

    /// Adds the arguments of `history.lua`.
    pub(super) fn add_limits(&mut self, call: &mut Call, limits: Retention) {
        let numbers = [limits.size, limits.bytes, limits.ttl_ms, limits.ttl_ms.max(EXPIRY_MS_MIN)];
        call.add(numbers.map(|number| number.min(NUMBER_MAX)));
        call.add([self.random.below(LOG_IDS)]);
    }

    /// `further` are the hashes in which the history gets a mark, and then its [`Scripts::wildcard_keys`].
    pub(super) fn append<'a>(
        &mut self,
        history: &History,
        further: Vec<String>,
        appends: impl Iterator<Item = &'a Append> + Clone,
    ) -> Call {
        let digests: Vec<u128> = appends.clone().filter_map(|append| append.key).collect();
        let (mut call, mut last_key) = (self.start(true, history, &digests, further), 1);
        for Append { publisher, key, frames, .. } in appends {
            last_key += usize::from(key.is_some());
            call.add([key.map_or(0, |_| last_key), has_end(frames).into(), frame::count(frames)]);
            let messages = frame::ranges(frames).filter_map(|range| Some((range.start == 0, frames.get(range)?)));
            call.0.extend(messages.map(|(starts_batch, frame)| encode_message(*publisher, starts_batch, frame)));
        }
        call
    }

    pub(super) fn read(&mut self, history: &History, wanted: &Wanted) -> Call {
        let (kind, log, number) = match wanted.start {
            Start::After(cursor) => ("after", cursor.log, cursor.offset),
            Start::Invalid => ("after", LOG_IDS, 0),
            Start::Now => ("last", 0, 0),
            Start::Oldest => ("oldest", 0, 0),
            Start::Last(count) => ("last", 0, count),
            Start::Age(millis) => ("age", 0, millis),
        };
        let mut call = self.start(false, history, &[], Vec::new());
        call.add([kind]);
        call.add([log, number.min(NUMBER_MAX)]);
        match wanted.before {
            Some(before) => call.add([before.log, before.offset.min(NUMBER_MAX)]),
            None => call.add(["", ""]),
        }
        call.add([wanted.limit.min(NUMBER_MAX), wanted.newest.into()]);
        call
    }
}

/// Encodes what a message counts towards `bytes`, and the relay's part of its row.
fn encode_message(publisher: Publisher, starts_batch: bool, frame: &[u8]) -> Vec<u8> {
    let sizes = frame::annotated(frame).map(|([user, name, _], _, payload)| user.len() + name.len() + payload.len());
    let mut out = Vec::with_capacity(ROW_BYTES + frame.len());
    out.put_u32(if is_end(frame) { 0 } else { u32::try_from(sizes.sum::<usize>()).unwrap_or(u32::MAX) });
    out.put_u8(starts_batch.into());
    out.put_u64(publisher.shard.session);
    out.put_u16(publisher.shard.shard);
    out.put_u64(publisher.serial);
    out.put_slice(frame);
    out
}

/// Returns the batches in some rows, and the number of their messages.
pub(super) fn decode_rows(mut rows: &[u8]) -> Option<(Vec<Batch>, u64)> {
    let (mut batches, mut count) = (Vec::<(Publisher, u64, Vec<u8>)>::new(), 0);
    while !rows.is_empty() {
        let length = rows.try_get_u32().ok()? as usize;
        let (row, rest) = rows.split_at_checked(length)?;
        let (mut head, frame) = row.split_at_checked(ROW_BYTES)?;
        if frame::ranges(frame).next() != Some(0..frame.len()) || frame::annotated(frame).next().is_none() {
            return None;
        }
        let (time, _, starts_batch) = (head.get_f64() as u64, head.get_f64(), head.get_u8() != 0);
        let shard = ShardAddr { session: head.get_u64(), shard: head.get_u16() };
        match batches.last_mut().filter(|_| !starts_batch) {
            Some((.., frames)) => frames.extend_from_slice(frame),
            None => batches.push((Publisher { shard, serial: head.get_u64() }, time, frame.to_vec())),
        }
        (rows, count) = (rest, count + 1);
    }
    let batch =
        |(publisher, time, frames): (Publisher, u64, Vec<u8>)| Batch { publisher, time, frames: Blob(frames.into()) };
    Some((batches.into_iter().map(batch).collect(), count))
}

/// The messages of one call of the append script.
#[derive(Debug)]
pub(super) struct Notification {
    pub(super) before: Cursor,
    pub(super) end: u64,
    pub(super) batches: Vec<Batch>,
    pub(super) bytes: usize,
}

pub(super) fn decode_notification(mut payload: &[u8]) -> Option<Notification> {
    let bytes = payload.len();
    let before = Cursor { log: payload.try_get_f64().ok()? as u64, offset: payload.try_get_f64().ok()? as u64 };
    let (batches, count) = decode_rows(payload)?;
    Some(Notification { before, end: before.offset.checked_add(count)?, batches, bytes })
}

pub(super) fn decode_results(reply: &Reply, count: usize) -> Option<Vec<Result<Cursor, StorageError>>> {
    let Reply::Array(items) = reply else { return None };
    let (log, offsets) = items.split_first().filter(|(_, offsets)| offsets.len() == count)?;
    let result = |offset: &Reply| match offset {
        Reply::Integer(-1) => Some(Err(StorageError::Refused(Refusal::Closed))),
        _ => Some(Ok(Cursor { log: log.number()?, offset: offset.number()? })),
    };
    offsets.iter().map(result).collect()
}

pub(super) fn decode_page(reply: &Reply, wanted: &Wanted) -> Option<Page> {
    let Reply::Array(items) = reply else { return None };
    let [log, first, last, closed, Reply::Integer(lost), before, more, Reply::Bytes(rows)] = &items[..] else {
        return None;
    };
    let (log, last, before, (batches, count)) = (log.number()?, last.number()?, before.number()?, decode_rows(rows)?);
    Some(Page {
        resume: match *lost {
            -1 => Resume::New,
            0 => Resume::Exact,
            lost => Resume::Gap(u64::try_from(lost).ok()),
        },
        before: Cursor { log, offset: before },
        end: Cursor { log, offset: last },
        first: first.number()?,
        is_closed: closed.number()? == 1,
        more: more.number()? == 1,
        follows: wanted.follow && before + count == last,
        batches,
    })
}

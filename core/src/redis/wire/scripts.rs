//! The calls to the engine, and the decoding of its replies and notifications. The Lua files describe the stored format.

use std::io::Write;
use std::sync::OnceLock;

use bytes::{Buf, BufMut, Bytes};
use sha1::{Digest, Sha1};
use wrs_storage::protocol::{
    Batch, Blob, Cursor, LOG_IDS, PAGE_BYTES, Page, Publisher, Refusal, Resume, ShardAddr, Start, StrictKeys, Wanted,
    page_scale,
};

use super::held_rows::{HeldRows, ROW_BYTES};
use super::layout::Layout;
use super::retentions::Retentions;
use crate::base::name::ChannelName;
use crate::base::random::Random;
use crate::codec::batch_keys::BatchKeys;
use crate::codec::end::{has_end, is_end};
use crate::codec::frame;
use crate::model::channel::Retention;
use crate::model::engine_memory::EngineMemory;
use crate::model::generations::Generations;
use crate::model::revocations::{REVOCATIONS_MAX, Revocation};
use crate::model::storage::StorageError;
use crate::peer_message::engine::SharedPage;
use crate::redis::shard_request::{Append, History, Revoke};

const PROBE: &str =
    concat!("#!lua flags=no-writes\n", include_str!("../lua/replication.lua"), include_str!("../lua/probe.lua"));
const APPEND: &str = concat!(
    "#!lua\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    "local function append(KEYS, ARGV)\n",
    include_str!("../lua/watch.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/marks.lua"),
    include_str!("../lua/keys.lua"),
    include_str!("../lua/append.lua"),
    "end\n",
    include_str!("../lua/appends.lua")
);
const READ: &str = concat!(
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/empty.lua"),
    include_str!("../lua/read.lua")
);
const REVOKE: &str = concat!("#!lua flags=allow-oom\n", include_str!("../lua/revoke.lua"));
/// Part of the probe's error.
pub(in crate::redis) const IS_CLUSTER: &str = "part of a Redis Cluster";
/// The hash tag of the revocations. No channel has this name, because it has no namespace.
pub(in crate::redis) const REVOCATIONS_TAG: &str = "revocations";
/// A history that no relay uses stays at least this long. One that never had a message stays no longer (`read.lua`).
const EXPIRY_MS_MIN: u64 = 600_000;
/// The most that the marks of a source hold beyond its retention (`marks.lua`).
const HELD_BYTES_MAX: u64 = 16 << 20;
/// Lua computes exactly with sums of two such numbers.
pub(in crate::redis) const NUMBER_MAX: u64 = 1 << 52;
/// The kind of a batch with a key for each message (`append.lua`).
const KEYED: usize = 2;
/// The errors with which the engine refuses a script before it has written anything.
const REFUSALS: [&str; 10] =
    ["WRS", "READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "MISCONF", "BUSY", "NOPERM", "WRONGTYPE", "CLUSTERDOWN"];

fn hash(script: &str) -> String {
    Sha1::digest(script).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A Lua script, which is loaded on each connection before its first call.
#[derive(Debug)]
pub(in crate::redis) struct Script {
    source: &'static str,
    hash: OnceLock<String>,
}

impl Script {
    pub(in crate::redis) const fn new(source: &'static str) -> Self {
        Script { source, hash: OnceLock::new() }
    }

    pub(in crate::redis) fn hash(&self) -> &str {
        self.hash.get_or_init(|| hash(self.source))
    }

    pub(in crate::redis) fn load(&self) -> Call {
        Call::of(&["SCRIPT", "LOAD", self.source])
    }

    /// Starts a call. The keys must be in one slot.
    pub(in crate::redis) fn call(&'static self, keys: &[&str]) -> Call {
        let mut call = Call(Call::of(&["EVALSHA", self.hash(), &keys.len().to_string()]).0, Some(self));
        call.add(keys);
        call
    }
}

/// A command with its arguments.
#[derive(Clone, Debug)]
pub struct Call(Vec<Vec<u8>>, Option<&'static Script>);

impl Call {
    pub(in crate::redis) fn of(words: &[&str]) -> Self {
        Call(words.iter().map(|word| word.as_bytes().to_vec()).collect(), None)
    }

    /// The command's name, and then its arguments.
    pub fn arguments(&self) -> &[Vec<u8>] {
        &self.0
    }

    /// The script that must be loaded first.
    pub(in crate::redis) fn script(&self) -> Option<&'static Script> {
        self.1
    }

    pub(in crate::redis) fn add_bytes(&mut self, value: impl Into<Vec<u8>>) {
        self.0.push(value.into());
    }

    pub(in crate::redis) fn add(&mut self, values: impl IntoIterator<Item = impl ToString>) {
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
    /// An array, or the keys and values of a map in turn.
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
    pub(in crate::redis) fn items(&self) -> Option<&[Reply]> {
        if let Reply::Array(items) = self { Some(items) } else { None }
    }

    pub(in crate::redis) fn text(&self) -> Option<&str> {
        if let Reply::Bytes(bytes) = self { str::from_utf8(bytes).ok() } else { None }
    }

    pub(in crate::redis) fn bytes(&self) -> Option<&Bytes> {
        if let Reply::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub(in crate::redis) fn number(&self) -> Option<u64> {
        if let Reply::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    pub(in crate::redis) fn has_code(&self, code: &str) -> bool {
        matches!(self, Reply::Error(error) if error.split(' ').next() == Some(code))
    }

    /// Why a reply cannot be used, for the log.
    pub(in crate::redis) fn complaint(&self) -> &str {
        if let Reply::Error(error) = self { error } else { "the reply is malformed" }
    }

    /// What an append that has got this reply in place of its results means for the publishers.
    pub(in crate::redis) fn write_error(&self) -> StorageError {
        match self {
            _ if self.has_code("OOM") => StorageError::EngineFull,
            _ if REFUSALS.iter().any(|code| self.has_code(code)) => StorageError::EngineUnavailable,
            _ => StorageError::Unconfirmed,
        }
    }
}

/// A call of the append script that is being built.
#[derive(Debug)]
pub(in crate::redis) struct AppendCall {
    keys: Vec<String>,
    arguments: Call,
}

impl Default for AppendCall {
    fn default() -> Self {
        AppendCall { keys: Vec::new(), arguments: Call::of(&[]) }
    }
}

/// Builds the calls.
#[derive(Debug)]
pub(in crate::redis) struct Scripts {
    prefix: String,
    append: String,
    read: String,
    random: Random,
    layout: Layout,
    retentions: Retentions,
    /// Whether marks may hold rows on the primary whose calls are being built.
    has_room_for_backlog: bool,
    /// The process of that primary, from which new histories derive their log ids.
    process: String,
}

impl Scripts {
    pub(in crate::redis) fn new(prefix: &str, random: Random) -> Self {
        Scripts {
            prefix: prefix.to_owned(),
            append: hash(APPEND),
            read: hash(READ),
            random,
            layout: Layout::default(),
            retentions: Retentions::default(),
            has_room_for_backlog: false,
            process: String::new(),
        }
    }

    /// The following calls go to the primary with this memory and process id.
    pub(in crate::redis) fn prepare_for(&mut self, memory: Option<EngineMemory>, process: &str) {
        self.has_room_for_backlog = !(memory.is_some_and(EngineMemory::is_nearly_full) || mutant!(TrimsMarkedRows));
        process.clone_into(&mut self.process);
    }

    /// A call that probes a primary. Its reply starts with the replication id. A replica refuses it.
    pub(in crate::redis) fn probe(&self, is_cluster: bool, is_first: bool, needs_key: bool) -> Call {
        let (mut call, key) = (Call::of(&["EVAL", PROBE]), self.key(REVOCATIONS_TAG));
        call.add([u8::from(needs_key)]);
        call.add(needs_key.then_some(&key));
        call.add([is_cluster, is_first].map(u8::from));
        call.add([key]);
        call
    }

    pub(in crate::redis) fn load() -> [Call; 2] {
        [APPEND, READ].map(|script| Call::of(&["SCRIPT", "LOAD", script]))
    }

    /// The key with a hash tag, such as a channel's name. It is also the channel of the key's notifications.
    pub(in crate::redis) fn key(&self, tag: &str) -> String {
        format!("{}:{{{tag}}}", self.prefix)
    }

    /// What all keys start with.
    pub(in crate::redis) fn key_prefix(&self) -> String {
        format!("{}:{{", self.prefix)
    }

    /// For the key of a history, it returns the channel's name.
    pub(in crate::redis) fn tag_in<'k>(&self, key: &'k str) -> Option<&'k str> {
        key.strip_prefix(&self.prefix)?.strip_prefix(":{")?.strip_suffix('}')?.rsplit('{').next()
    }

    /// A name for a topic that no other link uses.
    pub(in crate::redis) fn random_id(&mut self) -> String {
        format!("{:016x}", self.random.bits())
    }

    pub(in crate::redis) fn layout(&mut self) -> &mut Layout {
        &mut self.layout
    }

    /// The key of a channel's history, and the channel of its notifications.
    pub(in crate::redis) fn history_key(&self, name: &ChannelName) -> String {
        match self.layout.leading_tag(name) {
            Some(tag) => format!("{}:{{{tag}}}{{{name}}}", self.prefix),
            None => self.key(name.as_str()),
        }
    }

    /// The hash tag that selects the primary of a channel's history.
    pub(in crate::redis) fn history_tag<'a>(&'a self, name: &'a ChannelName) -> &'a str {
        self.layout.namespace_tag(name).unwrap_or(name.as_str())
    }

    /// The sets of a namespace with wildcards, by expiry and by name.
    pub(in crate::redis) fn sets_of(&self, tag: &str) -> [String; 2] {
        ["expiries", "names"].map(|set| format!("{}:{{{tag}}}:{set}", self.prefix))
    }

    /// The last keys of a script that includes `watch.lua`. There are none unless the channel's namespace has wildcards.
    pub(in crate::redis) fn wildcard_keys(&self, name: &ChannelName) -> Vec<String> {
        self.layout.namespace_tag(name).map(|tag| self.sets_of(tag).into()).unwrap_or_default()
    }

    /// A call on the revocations. Such calls are rare, so they carry their script.
    pub(in crate::redis) fn revocations(&self, operation: &str, arguments: impl IntoIterator<Item = String>) -> Call {
        let mut call = Call::of(&["EVAL", REVOKE, "1", &self.key(REVOCATIONS_TAG), operation]);
        call.add([REVOCATIONS_MAX.to_string()].into_iter().chain(arguments));
        call
    }

    /// `known` is this node's entry of the user, or empty. The change applies to that if the engine has lost it.
    pub(in crate::redis) fn revoke(&self, Revoke { user, revocation, .. }: &Revoke, known: String) -> Call {
        let Some(Revocation { not_before, expires }) = *revocation else {
            return self.revocations("lift", [user.to_string(), known]);
        };
        let times = [not_before, expires.min(NUMBER_MAX)].map(|time| time.to_string());
        self.revocations("revoke", [user.to_string(), known].into_iter().chain(times))
    }

    pub(in crate::redis) fn retentions(&self) -> &Retentions {
        &self.retentions
    }

    pub(in crate::redis) fn retentions_mut(&mut self) -> &mut Retentions {
        &mut self.retentions
    }

    /// Whether marks may hold rows on the primary whose calls are being built.
    pub(in crate::redis) fn has_room_for_backlog(&self) -> bool {
        self.has_room_for_backlog
    }

    /// Adds the arguments of `history.lua`.
    pub(in crate::redis) fn add_limits(&mut self, call: &mut Call, name: &ChannelName, limits: Retention) {
        self.add_trim_limits(call, name, limits, self.has_room_for_backlog);
    }

    /// Like [`Scripts::add_limits`], but the caller decides whether the rows that marks hold stay.
    pub(in crate::redis) fn add_trim_limits(
        &mut self,
        call: &mut Call,
        name: &ChannelName,
        limits: Retention,
        keeps_backlog: bool,
    ) {
        let numbers = [limits.size, limits.bytes, limits.ttl_ms, limits.ttl_ms.max(EXPIRY_MS_MIN)];
        call.add(numbers.map(|number| number.min(NUMBER_MAX)));
        let held_bytes_max = if keeps_backlog { HELD_BYTES_MAX } else { 0 };
        let mut context = format!("{} {held_bytes_max} {}", self.random.below(LOG_IDS), self.process).into_bytes();
        for (at, low) in self.retentions.lowered(name, limits) {
            let [size, bytes, ttl] = [low.size, low.bytes, low.ttl_ms].map(|number| number.min(NUMBER_MAX));
            _ = write!(context, ";{at} {size} {bytes} {ttl}");
        }
        call.add_bytes(context);
    }

    /// Adds the batches of one history to a call. `further` are the hashes in which it gets a mark, and then its
    /// [`Scripts::wildcard_keys`]. With `has_old_relays`, numbered keys are also stored in the form that those relays look up.
    pub(in crate::redis) fn add_appends<'a>(
        &mut self,
        AppendCall { keys, arguments }: &mut AppendCall,
        history: &History,
        further: Vec<String>,
        has_old_relays: bool,
        appends: impl Iterator<Item = &'a Append>,
    ) {
        let (key, first_key, counts_at) = (self.history_key(&history.name), keys.len(), arguments.0.len());
        keys.push(key.clone());
        arguments.add([0, 0]);
        self.add_limits(arguments, &history.name, history.limits);
        let (mut has_keys, mut has_records) = (false, false);
        for append in appends {
            let (batch_keys, frames) = BatchKeys::split(&append.frames);
            let strict = batch_keys.strict();
            let keys_before = keys.len();
            if let Some(numbered) = strict.as_ref().and_then(|strict| strict.numbered.as_ref()) {
                keys.push(format!("{key}:~{:032x}", numbered.publisher));
                has_records = true;
            }
            let records_end = keys.len();
            let ordinary = match strict.as_ref().filter(|strict| strict.numbered.is_some()) {
                _ if append.key.is_none() => OrdinaryKey::Unused,
                None => OrdinaryKey::Stored,
                Some(_) if has_old_relays => OrdinaryKey::Stored,
                Some(strict) if strict.needs_key_lookup() => OrdinaryKey::LookedUp,
                Some(_) => OrdinaryKey::Unused,
            };
            let digest = append.key.filter(|_| ordinary != OrdinaryKey::Unused);
            keys.extend(digest.into_iter().chain(batch_keys.digests()).map(|digest| format!("{key}:{digest:032x}")));
            has_keys |= keys.len() > records_end;
            let key_index = if keys.len() > keys_before { keys_before - first_key + 1 } else { 0 };
            let kind = if batch_keys.are_per_message() { KEYED } else { has_end(frames).into() };
            arguments.add([key_index, kind, frame::count(frames)]);
            arguments.add_bytes(strict.as_ref().map(|strict| encode_strict_keys(strict, ordinary)).unwrap_or_default());
            let messages = frame::ranges(frames).filter_map(|range| Some((range.start == 0, frames.get(range)?)));
            arguments
                .0
                .extend(messages.map(|(starts_batch, frame)| encode_message(append.publisher, starts_batch, frame)));
        }
        // The script derives these names, but Redis Cluster must know them.
        keys.extend(has_keys.then(|| format!("{key}:keys")));
        keys.extend(has_records.then(|| format!("{key}:publishers")));
        keys.extend(further);
        let counts = [keys.len() - first_key, arguments.0.len() - counts_at - 2];
        for (place, count) in arguments.0.iter_mut().skip(counts_at).zip(counts) {
            place.clear();
            _ = write!(place, "{count}");
        }
    }

    /// A call that appends. Its reply has an item for each history. See [`results_of`].
    pub(in crate::redis) fn append(&self, AppendCall { keys, arguments }: AppendCall) -> Call {
        let mut call = Call::of(&["EVALSHA", &self.append, &keys.len().to_string()]);
        call.0.extend(keys.into_iter().map(String::into_bytes).chain(arguments.0));
        call
    }

    /// The reply leaves out the rows that the relay has `held`.
    pub(in crate::redis) fn read(&mut self, history: &History, wanted: &Wanted, held: Option<&HeldRows>) -> Call {
        let (kind, log, number) = match wanted.start {
            Start::After(cursor) => ("after", cursor.log, cursor.offset),
            Start::Invalid => ("after", LOG_IDS, 0),
            Start::Now => ("last", 0, 0),
            Start::Oldest => ("oldest", 0, 0),
            Start::Last(count) => ("last", 0, count),
            Start::Age(millis) => ("age", 0, millis),
        };
        let mut call = Call::of(&["EVALSHA", &self.read, "1", &self.history_key(&history.name)]);
        self.add_limits(&mut call, &history.name, history.limits);
        call.add([kind]);
        call.add([log, number.min(NUMBER_MAX)]);
        match wanted.before {
            Some(before) => call.add([before.log, before.offset.min(NUMBER_MAX)]),
            None => call.add(["", ""]),
        }
        call.add([wanted.limit.min(NUMBER_MAX), wanted.newest.into()]);
        call.add(held.into_iter().flat_map(HeldRows::extent));
        call
    }
}

/// What an append does with the digest of its key (`keys.lua`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OrdinaryKey {
    Unused = 0,
    LookedUp = 1,
    /// The key is looked up and stored.
    Stored = 2,
}

/// Encodes the age of the first attempt or -1. For numbered keys, `ordinary`, the floor and the sequences follow (`keys.lua`).
fn encode_strict_keys(keys: &StrictKeys, ordinary: OrdinaryKey) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_f64(keys.first_attempt_age_ms().map_or(-1.0, |age| age as f64));
    if let Some(numbered) = &keys.numbered {
        out.put_f64(f64::from(ordinary as u8));
        out.put_f64(numbered.floor as f64);
        for sequence in &numbered.sequences {
            out.put_f64(*sequence as f64);
        }
    }
    out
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
pub(in crate::redis) fn decode_rows(mut rows: &[u8]) -> Option<(Vec<Batch>, u64)> {
    let mut batches = Vec::<(Publisher, u64, Vec<u8>)>::new();
    let mut count = 0;
    while !rows.is_empty() {
        let length = rows.try_get_u32().ok()? as usize;
        let (row, rest) = rows.split_at_checked(length)?;
        let (mut head, frame) = row.split_at_checked(ROW_BYTES)?;
        if frame::ranges(frame).next() != Some(0..frame.len()) || frame::annotated(frame).next().is_none() {
            return None;
        }
        let (time, _, starts_batch) = (head.get_f64() as u64, head.get_f64(), head.get_u8() != 0);
        let shard = ShardAddr { session: head.get_u64(), shard: head.get_u16() };
        match batches.last_mut() {
            Some((.., frames)) if !starts_batch => frames.extend_from_slice(frame),
            _ => batches.push((Publisher { shard, serial: head.get_u64() }, time, frame.to_vec())),
        }
        rows = rest;
        count += 1;
    }
    let batch =
        |(publisher, time, frames): (Publisher, u64, Vec<u8>)| Batch { publisher, time, frames: Blob(frames.into()) };
    Some((batches.into_iter().map(batch).collect(), count))
}

/// The messages of one call of the append script.
#[derive(Debug)]
pub(in crate::redis) struct Notification {
    pub(in crate::redis) before: Cursor,
    pub(in crate::redis) end: u64,
    pub(in crate::redis) batches: Vec<Batch>,
    pub(in crate::redis) bytes: usize,
}

pub(in crate::redis) fn decode_notification(mut payload: &[u8]) -> Option<Notification> {
    let bytes = payload.len();
    let before = Cursor { log: payload.try_get_f64().ok()? as u64, offset: payload.try_get_f64().ok()? as u64 };
    let (batches, count) = decode_rows(payload)?;
    Some(Notification { before, end: before.offset.checked_add(count)?, batches, bytes })
}

/// Returns what the reply to a call of the append script says about one of its histories. An error of the call applies to all.
pub(in crate::redis) fn results_of(reply: &Reply, index: usize) -> Result<&Reply, Reply> {
    match reply.items().map(|items| items.get(index)) {
        None => Ok(reply),
        Some(Some(Reply::Bytes(error))) => Err(Reply::Error(String::from_utf8_lossy(error).into_owned())),
        Some(results) => results.ok_or(Reply::Other),
    }
}

pub(in crate::redis) fn decode_results(reply: &Reply, count: usize) -> Option<Vec<Result<Cursor, StorageError>>> {
    let Reply::Array(items) = reply else { return None };
    let (log, offsets) = items.split_first().filter(|(_, offsets)| offsets.len() == count)?;
    let result = |offset: &Reply| match offset {
        Reply::Integer(-1) => Some(Err(StorageError::Refused(Refusal::Closed))),
        Reply::Integer(-2) => Some(Err(StorageError::Refused(Refusal::OutcomeUnknown))),
        _ => Some(Ok(Cursor { log: log.number()?, offset: offset.number()? })),
    };
    offsets.iter().map(result).collect()
}

/// Decodes the earlier generations in a header (`header.lua`).
pub(in crate::redis) fn decode_generations(earlier: &Reply, end: Cursor) -> Option<Generations> {
    let decode = |mut entry: &[u8]| {
        Some(Cursor { log: entry.try_get_f64().ok()? as u64, offset: entry.try_get_f64().ok()? as u64 })
    };
    let earlier = earlier.bytes()?.chunks(2 * size_of::<f64>()).map(decode).collect::<Option<_>>()?;
    Some(Generations::new(earlier, end))
}

/// Whether the reply to a read says that its history has rows beyond the retention.
pub(in crate::redis) fn needs_trim(reply: &Reply) -> bool {
    matches!(reply.items(), Some([.., Reply::Integer(1)]))
}

/// Decodes a page. Also returns the rows that the engine has sent, and the cursor before them.
pub(in crate::redis) fn decode_page(
    reply: &Reply,
    wanted: &Wanted,
    held: Option<&HeldRows>,
) -> Option<(SharedPage, Cursor, Bytes)> {
    let Reply::Array(items) = reply else { return None };
    let [log, first, last, closed, Reply::Integer(lost), before, more, Reply::Bytes(rows), omitted, earlier, _] =
        &items[..]
    else {
        return None;
    };
    let (log, last, before, omitted) = (log.number()?, last.number()?, before.number()?, omitted.number()?);
    let ((batches, count), is_shortened) = match omitted {
        0 => (decode_rows(rows)?, false),
        _ => held?
            .complete(before, omitted, rows, PAGE_BYTES * page_scale(wanted.limit))
            .and_then(|(rows, is_shortened)| Some((decode_rows(&rows)?, is_shortened)))?,
    };
    let page = Page {
        resume: match *lost {
            -1 => Resume::New,
            0 => Resume::Exact,
            lost => Resume::Gap(u64::try_from(lost).ok()),
        },
        before: Cursor { log, offset: before },
        end: Cursor { log, offset: last },
        first: first.number()?,
        is_closed: closed.number()? == 1,
        more: more.number()? == 1 || is_shortened,
        follows: wanted.follow && before + count == last,
        batches,
    };
    let generations = decode_generations(earlier, page.end)?;
    Some((SharedPage { contents: page, generations }, Cursor { log, offset: before + omitted }, rows.clone()))
}

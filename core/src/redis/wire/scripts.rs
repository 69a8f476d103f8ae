//! The calls to the engine, and the decoding of its replies and notifications. The Lua files describe the stored format.

use std::io::Write;
use std::sync::OnceLock;

use bytes::{Buf, BufMut, Bytes};
use sha1::{Digest, Sha1};
use wrs_storage::protocol::{
    Batch, Blob, Cursor, LOG_IDS, Page, PageLimit, Publisher, Refusal, Resume, ShardAddr, Start, StrictKeys, Wanted,
};

use super::held_rows::{HeldRows, ROW_BYTES};
use super::layout::Layout;
use super::retentions::Retentions;
use crate::base::name::ChannelName;
use crate::base::random::Random;
use crate::base::time::Time;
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
/// A branch of the Lua function `load_module`, which runs these files of `lua/` and returns the listed functions.
macro_rules! lua_module {
    ($name:literal, [$($file:literal),*], [$($function:literal),*]) => {
        concat!(
            "if module_name == '", $name, "' then\n",
            $(include_str!(concat!("../lua/", $file)),)*
            "return {", $($function, " = ", $function, ", ",)* "}\nend\n"
        )
    };
}
/// The start of a script that calls the function in `append.lua`.
macro_rules! append_source {
    () => {
        concat!(
            include_str!("../lua/replication.lua"),
            include_str!("../lua/header.lua"),
            include_str!("../lua/history.lua"),
            include_str!("../lua/further_keys.lua"),
            "local function load_module(module_name)\n",
            lua_module!("keys", ["keys.lua"], ["open_keys", "claim_keys", "store_keys"]),
            lua_module!("watch", ["watch.lua"], ["open_wildcards", "notify_wildcards"]),
            lua_module!("marks", ["retention.lua", "marks.lua"], ["locate", "trim"]),
            "end\n",
            include_str!("../lua/append.lua"),
        )
    };
}
pub(in crate::redis) use {append_source, lua_module};
static APPEND: Script =
    Script::batched(concat!("#!lua\n", append_source!(), "local run = append\n", include_str!("../lua/batch.lua")));
static OPEN: Script = Script::batched(concat!(
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/retention.lua"),
    include_str!("../lua/empty.lua"),
    include_str!("../lua/weight.lua"),
    include_str!("../lua/open.lua"),
    "local run = open\n",
    include_str!("../lua/batch.lua")
));
static READ: Script = Script::batched(concat!(
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/empty.lua"),
    include_str!("../lua/reading.lua"),
    "local function load_module(module_name)\n",
    lua_module!("page", ["retention.lua", "weight.lua", "page.lua"], ["read_page"]),
    "end\n",
    include_str!("../lua/read.lua"),
    "local run = read\n",
    include_str!("../lua/batch.lua")
));
const REVOKE: &str =
    concat!("#!lua flags=allow-oom\n", include_str!("../lua/replication.lua"), include_str!("../lua/revoke.lua"));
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
const KEYED: u8 = 2;
/// It is added to the kind of a batch with a deadline.
const HAS_DEADLINE: u8 = 4;
/// The errors with which the engine refuses a script before it has written anything.
const REFUSALS: [&str; 10] =
    ["WRS", "READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "MISCONF", "BUSY", "NOPERM", "WRONGTYPE", "CLUSTERDOWN"];

fn hash(script: &str) -> String {
    Sha1::digest(script).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Converts this node's times to the milliseconds of a primary's clock. The result is never too late.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::redis) struct EngineClock {
    offset_ms: f64,
}

impl EngineClock {
    /// The primary has read `millis` from its clock before the time `received`.
    pub(in crate::redis) fn new(received: Time, millis: u64) -> Self {
        EngineClock { offset_ms: millis as f64 - EngineClock::default().convert(received) }
    }

    fn convert(self, time: Time) -> f64 {
        time.as_nanos() as f64 / 1e6 + self.offset_ms
    }
}

/// A Lua script, which is loaded on each connection before its first call.
#[derive(Debug)]
pub(in crate::redis) struct Script {
    source: &'static str,
    hash: OnceLock<String>,
    is_batched: bool,
}

impl Script {
    pub(in crate::redis) const fn new(source: &'static str) -> Self {
        Script { source, hash: OnceLock::new(), is_batched: false }
    }

    /// A script that ends with `batch.lua`. The first argument of its calls must be empty.
    const fn batched(source: &'static str) -> Self {
        Script { source, hash: OnceLock::new(), is_batched: true }
    }

    pub(super) fn is_batched(&self) -> bool {
        self.is_batched
    }

    pub(in crate::redis) fn hash(&self) -> &str {
        self.hash.get_or_init(|| hash(self.source))
    }

    pub(in crate::redis) fn load(&self) -> Call {
        Call::of(&["SCRIPT", "LOAD", self.source])
    }

    /// Starts a call. The keys must be in one slot.
    pub(in crate::redis) fn call(&'static self, keys: &[&str]) -> Call {
        self.call_with(keys.iter().copied(), [])
    }

    pub(super) fn call_with(
        &'static self,
        keys: impl ExactSizeIterator<Item = impl Into<Vec<u8>>>,
        arguments: impl IntoIterator<Item = Vec<u8>>,
    ) -> Call {
        let start: [Vec<u8>; 3] = ["EVALSHA".into(), self.hash().into(), keys.len().to_string().into()];
        Call(start.into_iter().chain(keys.map(Into::into)).chain(arguments).collect(), Some(self))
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

    /// For the call of a script, returns the number of its keys, and those followed by its arguments.
    pub(super) fn into_keys_and_arguments(self) -> (usize, impl Iterator<Item = Vec<u8>>) {
        let mut words = self.0.into_iter();
        let count = words.nth(2).and_then(|count| str::from_utf8(&count).ok()?.parse().ok());
        (count.unwrap_or(0), words)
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

    /// The numbers in a string of doubles.
    pub(in crate::redis) fn doubles(&self) -> Option<impl ExactSizeIterator<Item = f64>> {
        let (doubles, rest) = self.bytes()?.as_chunks();
        rest.is_empty().then(|| doubles.iter().copied().map(f64::from_be_bytes))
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

/// Converts a script's number. Returns `None` if it is negative, or too large for Lua to compute with.
pub(in crate::redis) fn natural(number: f64) -> Option<u64> {
    (0.0..=NUMBER_MAX as f64).contains(&number).then_some(number as u64)
}

/// A script unpacks one argument of doubles much faster than it parses an argument for each.
fn put_doubles(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.put_f64(NUMBER_MAX.min(*number) as f64);
    }
}

/// Builds the calls.
#[derive(Debug)]
pub(in crate::redis) struct Scripts {
    prefix: String,
    random: Random,
    layout: Layout,
    retentions: Retentions,
    /// Whether marks may hold rows on the primary whose calls are being built.
    has_room_for_backlog: bool,
    /// Whether empty histories need no check of that primary's memory (`empty.lua`).
    has_ample_memory: bool,
    /// The process of that primary, from which new histories derive their log ids.
    process: String,
}

impl Scripts {
    pub(in crate::redis) fn new(prefix: &str, random: Random) -> Self {
        Scripts {
            prefix: prefix.to_owned(),
            random,
            layout: Layout::default(),
            retentions: Retentions::default(),
            has_room_for_backlog: false,
            has_ample_memory: false,
            process: String::new(),
        }
    }

    /// The following calls go to the primary with this memory and process id. `is_fresh`: a probe has just reported them.
    pub(in crate::redis) fn prepare_for(&mut self, memory: Option<EngineMemory>, is_fresh: bool, process: &str) {
        self.has_ample_memory = is_fresh && memory.is_none_or(EngineMemory::is_ample);
        self.has_room_for_backlog = !memory.is_some_and(EngineMemory::is_nearly_full);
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

    /// The scripts without which a primary is not usable.
    pub(in crate::redis) fn essential() -> [&'static Script; 2] {
        [&APPEND, &READ]
    }

    /// The key with a hash tag, such as a channel's name. It is also the channel of the key's notifications.
    pub(in crate::redis) fn key(&self, tag: &str) -> String {
        [&self.prefix, ":{", tag, "}"].concat()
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

    /// Adds the argument for `load_history` in `history.lua`.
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
        call.add_bytes(self.encode_limits(name, limits, keeps_backlog));
    }

    fn encode_limits(&mut self, name: &ChannelName, limits: Retention, keeps_backlog: bool) -> Vec<u8> {
        let held_bytes_max = if keeps_backlog { HELD_BYTES_MAX } else { 0 };
        let mut out = Vec::with_capacity(80);
        put_doubles(&mut out, &[limits.size, limits.bytes, limits.ttl_ms, held_bytes_max, self.random.below(LOG_IDS)]);
        _ = write!(out, "{}\0{}\0", limits.ttl_ms.clamp(EXPIRY_MS_MIN, NUMBER_MAX), self.process);
        for (at, low) in self.retentions.lowered(name, limits) {
            put_doubles(&mut out, &[at, low.size, low.bytes, low.ttl_ms]);
        }
        out
    }

    /// The first arguments of a [batched](Script::batched) script.
    fn first_arguments(&mut self, name: &ChannelName, limits: Retention) -> impl Iterator<Item = Vec<u8>> + use<> {
        [Vec::new(), self.encode_limits(name, limits, self.has_room_for_backlog)].into_iter()
    }

    /// A call that appends batches to a history. `further` are the hashes in which it gets a mark, and then its
    /// [`Scripts::wildcard_keys`].
    pub(in crate::redis) fn append<'a>(
        &mut self,
        history: &History,
        further: Vec<String>,
        appends: impl Iterator<Item = &'a Append>,
        clock: EngineClock,
    ) -> Call {
        let key = self.history_key(&history.name);
        let (mut keys, mut arguments) = (vec![key.clone()], Vec::new());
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
                Some(strict) if strict.needs_key_lookup() => OrdinaryKey::LookedUp,
                Some(_) => OrdinaryKey::Unused,
            };
            let digest = append.key.filter(|_| ordinary != OrdinaryKey::Unused);
            keys.extend(digest.into_iter().chain(batch_keys.digests()).map(|digest| format!("{key}:{digest:032x}")));
            has_keys |= keys.len() > records_end;
            let mut description = Vec::with_capacity(48);
            description.put_u32(if keys.len() > keys_before { keys_before as u32 } else { 0 });
            let kind = if batch_keys.are_per_message() { KEYED } else { has_end(frames).into() };
            description.put_u8(kind + append.deadline.map_or(0, |_| HAS_DEADLINE));
            description.put_u32(frame::count(frames) as u32);
            if let Some(deadline) = append.deadline {
                description.put_f64(clock.convert(deadline));
            }
            if let Some(strict) = &strict {
                put_strict_keys(&mut description, strict, ordinary);
            }
            arguments.push(description);
            let messages = frame::ranges(frames).filter_map(|range| Some((range.start == 0, frames.get(range)?)));
            arguments
                .extend(messages.map(|(starts_batch, frame)| encode_message(append.publisher, starts_batch, frame)));
        }
        // The script derives these names, but Redis Cluster must know them.
        keys.extend(has_keys.then(|| format!("{key}:keys")));
        keys.extend(has_records.then(|| format!("{key}:publishers")));
        keys.extend(further);
        APPEND.call_with(keys.into_iter(), self.first_arguments(&history.name, history.limits).chain(arguments))
    }

    /// A call that finds out whether a history exists. With `creates`, it creates an absent one. See [`Scripts::read`] for `weight`.
    pub(in crate::redis) fn open(
        &mut self,
        name: &ChannelName,
        limits: Retention,
        creates: bool,
        weight: usize,
    ) -> Call {
        let request = vec![u8::from(creates), u8::from(self.has_ample_memory), weight as u8];
        OPEN.call_with([self.history_key(name)].into_iter(), self.first_arguments(name, limits).chain([request]))
    }

    /// The reply leaves out the rows that the relay has `held`. If the page exceeds the call's `weight` in its account's turn, the
    /// reply is the weight that they need.
    pub(in crate::redis) fn read(
        &mut self,
        History { name, limits, .. }: &History,
        wanted: &Wanted,
        held: Option<&HeldRows>,
        weight: usize,
    ) -> Call {
        let (kind, log, number) = match wanted.start {
            Start::After(cursor) => ("after", cursor.log, cursor.offset),
            Start::Invalid => ("after", LOG_IDS, 0),
            Start::Now => ("last", 0, 0),
            Start::Oldest => ("oldest", 0, 0),
            Start::Last(count) => ("last", 0, count),
            Start::Age(millis) => ("age", 0, millis),
        };
        let (mut request, limit) = (Vec::with_capacity(104), PageLimit::decode(wanted.limit));
        // The read of an empty history decodes only these first fields.
        _ = write!(request, "{kind}\0");
        put_doubles(&mut request, &[log, number]);
        request.push(self.has_ample_memory.into());
        put_doubles(&mut request, &[limit.messages(), limit.bytes() as u64, limit.first_bytes() as u64, weight as u64]);
        put_doubles(&mut request, &wanted.before.map_or([0; 2], |before| [before.log, before.offset]));
        put_doubles(&mut request, &held.map_or([0; 3], HeldRows::extent));
        request.extend([wanted.before.is_some(), wanted.newest].map(u8::from));
        READ.call_with([self.history_key(name)].into_iter(), self.first_arguments(name, *limits).chain([request]))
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
fn put_strict_keys(out: &mut Vec<u8>, keys: &StrictKeys, ordinary: OrdinaryKey) {
    out.put_f64(keys.first_attempt_age_ms().map_or(-1.0, |age| age as f64));
    if let Some(numbered) = &keys.numbered {
        out.put_f64(f64::from(ordinary as u8));
        out.put_f64(numbered.floor as f64);
        for sequence in &numbered.sequences {
            out.put_f64(*sequence as f64);
        }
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

pub(in crate::redis) fn decode_results(reply: &Reply, count: usize) -> Option<Vec<Result<Cursor, StorageError>>> {
    let mut numbers = reply.doubles().filter(|numbers| numbers.len() == 1 + count)?;
    let log = natural(numbers.next()?)?;
    let result = |offset: f64| match offset as i64 {
        -1 => Some(Err(StorageError::Refused(Refusal::Closed))),
        -2 => Some(Err(StorageError::Refused(Refusal::OutcomeUnknown))),
        -3 => Some(Err(StorageError::EngineUnavailable)),
        _ => Some(Ok(Cursor { log, offset: natural(offset)? })),
    };
    numbers.map(result).collect()
}

/// Decodes the earlier generations in a header (`header.lua`).
pub(in crate::redis) fn decode_generations(earlier: &[u8], end: Cursor) -> Option<Generations> {
    let decode = |mut entry: &[u8]| {
        Some(Cursor { log: entry.try_get_f64().ok()? as u64, offset: entry.try_get_f64().ok()? as u64 })
    };
    let earlier = earlier.chunks(2 * size_of::<f64>()).map(decode).collect::<Option<_>>()?;
    Some(Generations::new(earlier, end))
}

/// Whether the reply to a read says that its history has rows beyond the retention.
pub(in crate::redis) fn needs_trim(reply: &Reply) -> bool {
    reply.bytes().is_some_and(|page| page.first() == Some(&1))
}

/// Decodes a page. Also returns the rows that the engine has sent, and the cursor before them.
pub(in crate::redis) fn decode_page(
    reply: &Reply,
    wanted: &Wanted,
    held: Option<&HeldRows>,
) -> Option<(SharedPage, Cursor, Bytes)> {
    let encoded = reply.bytes()?;
    let (&[_, closed, more, earlier_bytes], mut rest) = encoded.split_first_chunk::<4>()?;
    let lost = rest.try_get_f64().ok()? as i64;
    let mut number = || natural(rest.try_get_f64().ok()?);
    let (log, first, last, before, omitted) = (number()?, number()?, number()?, number()?, number()?);
    let (earlier, rows) = rest.split_at_checked(earlier_bytes.into())?;
    let rows = encoded.slice_ref(rows);
    let ((batches, count), is_shortened) = match omitted {
        0 => (decode_rows(&rows)?, false),
        _ => held?
            .complete(before, omitted, &rows, PageLimit::decode(wanted.limit))
            .and_then(|(rows, is_shortened)| Some((decode_rows(&rows)?, is_shortened)))?,
    };
    let page = Page {
        resume: match lost {
            -1 => Resume::New,
            0 => Resume::Exact,
            lost => Resume::Gap(u64::try_from(lost).ok()),
        },
        before: Cursor { log, offset: before },
        end: Cursor { log, offset: last },
        first,
        is_closed: closed == 1,
        more: more == 1 || is_shortened,
        follows: wanted.follow && before + count == last,
        batches,
    };
    let generations = decode_generations(earlier, page.end)?;
    Some((SharedPage { contents: page, generations }, Cursor { log, offset: before + omitted }, rows))
}

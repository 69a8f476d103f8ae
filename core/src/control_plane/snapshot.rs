//! Creates and restores snapshots of the replicated state. [`transfer`](super::transfer) sends them to other nodes.
//!
//! A snapshot is built in small slices while changes continue. Channels are written in id order. A channel that changes
//! after it was written is marked dirty and written again at the end. So the result is the state at a single log index,
//! and no iteration of the event loop takes long.
//!
//! Invariant: a slice has a few hundred channels, which takes far less than a millisecond.
//!
//! # Layout
//!
//! The first byte is the [`label`]: the protocol version required to read the contents, and the log up to this snapshot.
//! Items follow, each prefixed with its kind:
//!
//! - 1: a channel, which replaces any earlier item for the same id
//! - 2: a deleted channel
//! - 3: like 1, for a channel that needs a version above 1, which precedes it
//! - 4: a scoped token of a channel
//! - 5: a webhook of the preceding channel
//! - 6: the name and extra settings of the preceding channel
//! - 7: a revocation
//! - 8: the storage settings of the preceding channel
//! - 9: the revision and the creator of the preceding channel
//! - 0x30: the id of the installation
//! - 0x40: the preceding channel has `presenceState`
//! - 0x41: the preceding channel is shared
//! - 0x42: the preceding channel is customized
//! - 0x43: the stage of the preceding channel's conversion
//! - 0x44: the chosen limits of the preceding channel
//! - 0x45: the conversion of the preceding channel is postponed
//! - 0x46: the preceding channel has left the quota of its creator
//! - 0x50: the feed settings of the preceding channel
//! - 0x60: the options of a webhook of the preceding channel
//! - 0x70: the state of the durable channels' storage (`StorageState`)
//! - 0: the trailer, with the epoch, the members, the ended sessions whose clients may still be connected, the last
//!   sequence number of each session and, from version 4, the stopping sessions

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use wrs_raft::{Input, SnapshotMeta};

use super::codec::{
    VERSION, put_installation, put_revocation, put_scoped_token, read_installation, read_revocation, read_scoped_token,
};
use super::{Cluster, Directive, State, label, storage_codec};
use crate::auth::tokens::ScopedToken;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::base::versions::{INSTALLATIONS_SINCE, LEAVING_QUOTA_SINCE, UNSEALING_SINCE};
use crate::model::catalogue::{Catalogue, Command};
use crate::model::channel::{Channel, Properties};
use crate::model::chosen::Chosen;
use crate::model::members::Members;
use crate::record::channel_codec::{
    base_version, put_attributes, put_channel, put_conversion, put_feed, put_revision, put_storage_settings,
    read_attributes, read_channel, read_chosen, read_conversion, read_feed, read_revision, read_storage_settings,
};
use crate::record::fields::{Reader, put_count, put_member};
use crate::record::versions::{
    APPS_SINCE, COPYING_SINCE, CUSTOMIZED_SINCE, FIRST_VERSION, HANDOVER_SINCE, PRESENCE_STATE_SINCE,
    SCOPED_TOKENS_SINCE, SHARED_SINCE, STORAGE_SINCE, UPDATES_SINCE, WEBHOOKS_SINCE,
};
use crate::record::{hook_options, hooks};
use crate::webhook::{Hook, HookId};

const TRAILER: u8 = 0;
const CHANNEL: u8 = 1;
const DELETED_CHANNEL: u8 = 2;
const NEWER_CHANNEL: u8 = 3;
const SCOPED_TOKEN: u8 = 4;
const HOOK: u8 = 5;
const ATTRIBUTES: u8 = 6;
const REVOCATION: u8 = 7;
const STORAGE_SETTINGS: u8 = 8;
const REVISION: u8 = 9;
const INSTALLATION: u8 = 0x30;
const PRESENCE_STATE: u8 = 0x40;
const SHARED: u8 = 0x41;
const CUSTOMIZED: u8 = 0x42;
const CONVERSION: u8 = 0x43;
const CHOSEN: u8 = 0x44;
const POSTPONED: u8 = 0x45;
const LEFT_QUOTA: u8 = 0x46;
const FEED: u8 = 0x50;
/// The options of a webhook of the preceding channel.
const HOOK_OPTIONS: u8 = 0x60;
const STORAGE: u8 = 0x70;
/// The maximum number of channels, scoped tokens and webhooks in one slice.
const SLICE_CHANNELS: usize = 512;
/// The size of a snapshot file's magic number and checksum. A snapshot's buffer reserves this prefix, so that storing it copies nothing.
pub(super) const SEAL_BYTES: usize = 12;

/// A snapshot under construction.
#[derive(Debug, Default)]
pub(super) struct Builder {
    out: BytesMut,
    /// The last channel that was written. `None` before the first.
    cursor: Option<ChannelId>,
    /// Whether all channels have been written once.
    is_first_pass_done: bool,
    /// Channels that have changed since they were written.
    dirty: BTreeSet<ChannelId>,
    /// The version that the channels written so far need.
    needs: u8,
}

impl Builder {
    fn new() -> Self {
        let mut out = BytesMut::zeroed(SEAL_BYTES);
        out.put_u8(FIRST_VERSION);
        Builder { out, ..Builder::default() }
    }

    /// A snapshot whose version is known in advance, so that its bytes can be taken while it is built.
    pub(super) fn streaming(log_version: u8) -> Self {
        let mut builder = Builder::default();
        builder.out.put_u8(log_version);
        builder
    }

    /// Removes the bytes that were written so far.
    pub(super) fn take(&mut self) -> Bytes {
        self.out.split().freeze()
    }

    pub(super) fn add_trailer(&mut self, log_version: u8, members: &Members, seen: &BoxedMap<NodeSession, u64>) {
        put_trailer(&mut self.out, members, seen);
        if log_version >= HANDOVER_SINCE {
            put_count(&mut self.out, members.stopping().len());
            for session in members.stopping() {
                self.out.put_u64_le(session.0);
            }
        }
    }

    /// Appends the trailer, and sets the protocol version required to read the snapshot. It starts after [`SEAL_BYTES`].
    fn into_buffer(mut self, log_version: u8, members: &Members, seen: &BoxedMap<NodeSession, u64>) -> BytesMut {
        self.add_trailer(log_version, members, seen);
        if let Some(version) = self.out.get_mut(SEAL_BYTES) {
            *version = log_version;
        }
        self.out
    }

    /// Marks the channel that a change affects as dirty. A reset restarts the snapshot.
    fn note(&mut self, command: &Command) {
        match command {
            Command::Create { id, .. }
            | Command::Update { id, .. }
            | Command::Convert { id, .. }
            | Command::Delete { id, .. }
            | Command::Hook { channel: id, .. }
            | Command::Admit { channel: id, .. }
            | Command::Revoke { channel: id, .. } => self.note_channel(*id),
            Command::Replace { old, id, .. } => {
                self.note_channel(*old);
                self.note_channel(*id);
            }
            Command::Reset => *self = Builder::new(),
            // These are written after the last slice.
            Command::RevokeUser { .. }
            | Command::LiftRevocation { .. }
            | Command::Storage(_)
            | Command::Identify { .. }
            | Command::Node(_) => {}
        }
    }

    fn note_channel(&mut self, id: ChannelId) {
        if self.is_first_pass_done || self.cursor.is_some_and(|cursor| id <= cursor) {
            self.dirty.insert(id);
        }
    }

    /// Writes all revocations at once, after the last slice. Their number is limited.
    pub(super) fn add_revocations(&mut self, catalogue: &Catalogue) {
        for (user, revocation) in catalogue.revocations().range(None) {
            self.out.put_u8(REVOCATION);
            put_revocation(&mut self.out, user, revocation);
        }
    }

    /// Writes the state of the storage, and the id of the installation.
    pub(super) fn add_storage(&mut self, catalogue: &Catalogue) {
        if catalogue.installation().is_some() {
            self.out.put_u8(INSTALLATION);
            put_installation(&mut self.out, catalogue.installation());
        }
        if catalogue.storage().is_in_use() {
            self.out.put_u8(STORAGE);
            storage_codec::put_state(&mut self.out, catalogue.storage());
        }
    }

    /// Writes the next slice of channels. Returns true once the snapshot matches the catalogue.
    pub(super) fn slice(&mut self, catalogue: &Catalogue) -> bool {
        let mut room = SLICE_CHANNELS;
        if !self.is_first_pass_done {
            let mut channels = catalogue.range(self.cursor);
            while room > 0
                && let Some((id, entry)) = channels.next()
            {
                room = room.saturating_sub(self.add_channel(catalogue, id, Some(&entry.channel)));
                self.cursor = Some(id);
            }
            self.is_first_pass_done = catalogue.range(self.cursor).next().is_none();
        }
        while room > 0
            && let Some(id) = self.dirty.pop_first()
        {
            room = room.saturating_sub(self.add_channel(catalogue, id, catalogue.get(id).map(|entry| &entry.channel)));
        }
        self.is_first_pass_done && self.dirty.is_empty()
    }

    /// Writes a channel with its scoped tokens and webhooks, or its deletion. Returns the number of these.
    fn add_channel(&mut self, catalogue: &Catalogue, id: ChannelId, channel: Option<&Channel>) -> usize {
        self.needs = self.needs.max(label::of_channel(catalogue, id));
        put_item(&mut self.out, id, channel);
        1 + put_tokens(&mut self.out, id, catalogue) + put_hooks(&mut self.out, id, catalogue)
    }
}

fn put_item(out: &mut BytesMut, id: ChannelId, channel: Option<&Channel>) {
    let Some(channel) = channel else {
        out.put_u8(DELETED_CHANNEL);
        return out.put_u128_le(id.bits());
    };
    // The fields with `_` are written by the functions of `channel_codec`.
    let Properties {
        token: _,
        pattern: _,
        client_limit: _,
        timeout_ms: _,
        history: _,
        presence: _,
        presence_state,
        slow: _,
        send_buffer: _,
        closable: _,
        shared,
        storage: _,
        revision,
        is_customized,
        chosen,
        conversion,
        is_postponed,
        creator,
        has_left_quota,
        feed,
    } = &**channel;
    match base_version(channel) {
        FIRST_VERSION => out.put_u8(CHANNEL),
        since => out.put_slice(&[NEWER_CHANNEL, since]),
    }
    put_channel(out, id, channel);
    if !channel.is_basic() {
        out.put_u8(ATTRIBUTES);
        put_attributes(out, channel);
        if channel.has_storage_settings() {
            out.put_u8(STORAGE_SETTINGS);
            put_storage_settings(out, channel);
        }
    }
    if *revision > 0 || creator.is_some() {
        out.put_u8(REVISION);
        put_revision(out, channel);
    }
    if *presence_state {
        out.put_u8(PRESENCE_STATE);
    }
    if *shared {
        out.put_u8(SHARED);
    }
    if *is_customized {
        out.put_u8(CUSTOMIZED);
    }
    if let Some(conversion) = conversion {
        out.put_u8(CONVERSION);
        put_conversion(out, *conversion);
    }
    if *chosen != Chosen::NONE {
        out.put_slice(&[CHOSEN, chosen.bits()]);
    }
    if *is_postponed {
        out.put_u8(POSTPONED);
    }
    if *has_left_quota {
        out.put_u8(LEFT_QUOTA);
    }
    if let Some(feed) = feed {
        out.put_u8(FEED);
        put_feed(out, feed);
    }
}

/// Writes the webhooks of the preceding channel. Returns their number.
fn put_hooks(out: &mut BytesMut, channel: ChannelId, catalogue: &Catalogue) -> usize {
    let mut count = 0;
    for (id, hook) in catalogue.hooks().of(channel) {
        out.put_u8(HOOK);
        out.put_u64_le(id.0);
        hooks::put_hook(out, hook);
        if !hook.options.is_default() {
            out.put_u8(HOOK_OPTIONS);
            out.put_u64_le(id.0);
            hook_options::put_options(out, &hook.options);
        }
        count += 1;
    }
    count
}

/// Writes the scoped tokens of the preceding channel. Returns their number.
fn put_tokens(out: &mut BytesMut, id: ChannelId, catalogue: &Catalogue) -> usize {
    let mut count = 0;
    for scoped_token in catalogue.scoped_tokens().of(id) {
        out.put_u8(SCOPED_TOKEN);
        put_scoped_token(out, id, scoped_token);
        count += 1;
    }
    count
}

fn put_trailer(out: &mut BytesMut, members: &Members, seen: &BoxedMap<NodeSession, u64>) {
    out.put_u8(TRAILER);
    out.put_u64_le(members.epoch());
    put_count(out, members.iter().count());
    for (node, member) in members.iter() {
        out.put_u64_le(node.0);
        put_member(out, member);
    }
    put_count(out, members.lingering().count());
    for session in members.lingering() {
        out.put_u64_le(session.0);
    }
    put_count(out, seen.len());
    for (session, seq) in seen {
        out.put_u64_le(session.0);
        out.put_u64_le(*seq);
    }
}

/// A decoded snapshot.
#[derive(Debug)]
pub(super) struct Decoded {
    /// The protocol version required to read the log up to this snapshot.
    pub(super) log_version: u8,
    /// The decoded state, whose number is not set.
    pub(super) state: State,
    pub(super) members: Members,
    pub(super) seen: BoxedMap<NodeSession, u64>,
    /// Whether it has an item that a later one replaces or deletes.
    pub(super) has_stale_items: bool,
}

/// Decodes a snapshot. Returns `None` if the bytes are invalid or have an unsupported version.
pub(super) fn read(bytes: &Bytes) -> Option<Decoded> {
    let mut reader = Reader::new(bytes.clone());
    let log_version = reader.u8().filter(|version| (FIRST_VERSION..=VERSION).contains(version))?;
    let mut channels = BoxedMap::new();
    let mut hooks_by_channel: BoxedMap<ChannelId, BoxedMap<HookId, Hook>> = BoxedMap::new();
    let (mut last, mut has_stale_items) = (None, false);
    let mut state = State::default();
    let mut scoped_tokens: BoxedMap<ChannelId, Vec<ScopedToken>> = BoxedMap::new();
    loop {
        match reader.u8()? {
            kind @ (CHANNEL | NEWER_CHANNEL) => {
                let since = if kind == CHANNEL { FIRST_VERSION } else { reader.u8()? };
                let (id, channel) = read_channel(&mut reader, since)?;
                if since > log_version {
                    return None;
                }
                has_stale_items |= channels.insert(id, channel).is_some();
                hooks_by_channel.remove(&id);
                last = Some(id);
                scoped_tokens.remove(&id);
            }
            DELETED_CHANNEL => {
                let id = ChannelId::from_bits(reader.u128()?, ChannelId::GROUP_DIGITS_MAX);
                has_stale_items |= channels.remove(&id).is_some();
                hooks_by_channel.remove(&id);
                scoped_tokens.remove(&id);
                last = None;
            }
            HOOK if log_version >= WEBHOOKS_SINCE => {
                let of = hooks_by_channel.entry(last?).or_default();
                of.insert(HookId(reader.u64()?), hooks::read_hook(&mut reader)?);
            }
            HOOK_OPTIONS if log_version >= STORAGE_SINCE => {
                let hook = hooks_by_channel.get_mut(&last?)?.get_mut(&HookId(reader.u64()?))?;
                hook.options = hook_options::read_options(&mut reader)?;
            }
            SCOPED_TOKEN => {
                let (id, scoped_token) = read_scoped_token(&mut reader)?;
                if log_version < SCOPED_TOKENS_SINCE || !channels.contains_key(&id) {
                    return None;
                }
                scoped_tokens.entry(id).or_default().push(scoped_token);
            }
            ATTRIBUTES if log_version >= APPS_SINCE => read_attributes(&mut reader, channels.get_mut(&last?)?)?,
            REVOCATION if log_version >= APPS_SINCE => state.revocations.extend([read_revocation(&mut reader)?]),
            STORAGE_SETTINGS if log_version >= STORAGE_SINCE => {
                read_storage_settings(&mut reader, channels.get_mut(&last?)?)?;
            }
            REVISION if log_version >= UPDATES_SINCE => read_revision(&mut reader, channels.get_mut(&last?)?)?,
            PRESENCE_STATE if log_version >= PRESENCE_STATE_SINCE => channels.get_mut(&last?)?.presence_state = true,
            SHARED if log_version >= SHARED_SINCE => channels.get_mut(&last?)?.shared = true,
            CUSTOMIZED if log_version >= CUSTOMIZED_SINCE => channels.get_mut(&last?)?.is_customized = true,
            CONVERSION if log_version >= COPYING_SINCE => {
                channels.get_mut(&last?)?.conversion = Some(read_conversion(&mut reader)?);
            }
            CHOSEN if log_version >= CUSTOMIZED_SINCE => channels.get_mut(&last?)?.chosen = read_chosen(&mut reader)?,
            POSTPONED if log_version >= UNSEALING_SINCE => channels.get_mut(&last?)?.is_postponed = true,
            LEFT_QUOTA if log_version >= LEAVING_QUOTA_SINCE => channels.get_mut(&last?)?.has_left_quota = true,
            FEED if log_version >= UPDATES_SINCE => read_feed(&mut reader, channels.get_mut(&last?)?)?,
            STORAGE if log_version >= STORAGE_SINCE => state.storage = storage_codec::read_state(&mut reader)?,
            INSTALLATION if log_version >= INSTALLATIONS_SINCE => state.installation = read_installation(&mut reader)?,
            TRAILER => break,
            _ => return None,
        }
    }
    let epoch = reader.u64()?;
    let nodes = reader.list(30, |reader| Some((reader.node()?, reader.member()?)))?;
    let lingering = reader.list(8, Reader::session)?;
    let seen = reader.list(16, |reader| Some((reader.session()?, reader.u64()?)))?;
    let members = Members::restore(epoch, nodes.into_iter().collect(), lingering.into_iter().collect());
    let stopping = if log_version >= HANDOVER_SINCE { reader.list(8, Reader::session)? } else { Vec::new() };
    let members = members.with_stopping(stopping.into_iter().collect())?;
    state.channels = channels.into_iter().collect();
    let of = |(channel, hooks): (ChannelId, BoxedMap<HookId, Hook>)| {
        hooks.into_iter().map(move |(id, hook)| (channel, id, hook))
    };
    state.hooks = hooks_by_channel.into_iter().flat_map(of).collect();
    state.scoped_tokens = scoped_tokens
        .into_iter()
        .flat_map(|(id, scoped_tokens)| scoped_tokens.into_iter().map(move |scoped_token| (id, scoped_token)))
        .collect();
    reader.end(Decoded { log_version, state, members, seen: seen.into_iter().collect(), has_stale_items })
}

/// The latest snapshot, and the one under construction.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    builder: Option<Builder>,
    /// Whether some node needs a newer one.
    wanted: bool,
    /// Whether one is being stored in the data directory.
    pub(super) storing: bool,
    /// The index and bytes of the latest snapshot. `None` if its bytes were not needed.
    pub(super) newest: Option<(u64, Bytes)>,
    /// The size of the last snapshot. The log must outgrow it before the next one is made.
    last_bytes: u64,
}

impl Snapshots {
    /// Whether a slice is due.
    pub(super) fn is_building(&self) -> bool {
        self.builder.is_some()
    }

    /// Keeps the newest snapshot.
    pub(super) fn keep(&mut self, index: u64, bytes: Bytes) {
        self.last_bytes = bytes.len() as u64;
        self.newest = Some((index, bytes));
    }

    /// Returns the bytes of the latest snapshot if it was taken at `index`.
    pub(super) fn bytes_at(&self, index: u64) -> Option<Bytes> {
        self.newest.as_ref().filter(|(newest, _)| *newest == index).map(|(_, bytes)| bytes.clone())
    }

    /// Records a change that is being passed to the shard, for the snapshot under construction.
    pub(super) fn note(&mut self, command: &Command) {
        if let Some(builder) = &mut self.builder {
            builder.note(command);
        }
    }
}

impl Cluster {
    /// Completes a [`Directive::Slice`]: writes the next slice of the snapshot from the current catalogue.
    pub(crate) fn write_slice(&mut self, catalogue: &Catalogue) {
        // The snapshot cannot finish while changes are queued for the shard, because it would miss them.
        let is_current = !self.output.iter().any(Directive::changes_state);
        let Some(builder) = &mut self.snapshots.builder else { return };
        if !builder.slice(catalogue) || !is_current {
            return;
        }
        let Some(mut done) = self.snapshots.builder.take() else { return };
        done.add_revocations(catalogue);
        done.add_storage(catalogue);
        if !self.require_version(done.needs.max(label::of_rest(catalogue))) {
            return;
        }
        let buffer = done.into_buffer(self.log_version, &self.members, self.proposals.seen());
        self.finish_snapshot(Some(buffer));
    }

    /// Completes a snapshot at the applied index. `buffer` is `None` if no node or disk needs its bytes.
    fn finish_snapshot(&mut self, buffer: Option<BytesMut>) {
        let Some(group) = &self.group else { return };
        let Some(meta) = group.raft.snapshot_meta(group.raft.log().applied()) else { return };
        self.snapshots.wanted &= meta.index == group.raft.snapshot().index;
        match buffer {
            Some(buffer) if self.has_data_dir() => {
                self.snapshots.storing = true;
                return self.persist_snapshot(meta, buffer);
            }
            Some(buffer) => self.snapshots.keep(meta.index, buffer.freeze().slice(SEAL_BYTES..)),
            None => self.snapshots.newest = None,
        }
        self.step(Input::SnapshotTaken { meta });
    }

    /// Begins a snapshot if it is time for one.
    pub(super) fn maybe_start_snapshot(&mut self) {
        let Some(group) = &self.group else { return };
        let (log, taken) = (group.raft.log(), group.raft.snapshot().index);
        let entries = log.applied().saturating_sub(taken);
        let long = entries >= self.config.snapshot_length && log.bytes() >= self.snapshots.last_bytes;
        // Without new entries, an erasure writes the last snapshot again, because that has the items that it has replaced.
        let erases = self.erasure_deadline().is_some_and(|at| at <= self.now);
        if self.is_snapshot_blocked() || !(erases || (long || self.snapshots.wanted) && entries > 0) {
            return;
        }
        if self.is_alone() && !self.has_data_dir() {
            // Nothing will read this snapshot. It only lets Raft compact the log.
            return self.finish_snapshot(None);
        }
        self.snapshots.builder = Some(Builder::new());
        self.erasure.on_snapshot_started();
    }

    fn is_snapshot_blocked(&self) -> bool {
        self.snapshots.builder.is_some() || self.snapshots.storing || self.disk_health.failure().is_some()
    }

    /// When to start a snapshot for an erasure. One that is in progress ends with an input.
    pub(super) fn erasure_deadline(&self) -> Option<Time> {
        let due = self.erasure.due()?;
        let has_state = self.group.as_ref().is_some_and(|group| group.raft.log().applied() > 1);
        let is_busy = self.is_snapshot_blocked() || self.disk.as_ref().is_some_and(|disk| disk.is_replacing_files());
        (has_state && !is_busy && self.failed.is_none()).then_some(due)
    }

    pub(super) fn want_snapshot(&mut self) {
        self.snapshots.wanted = true;
    }

    /// Restores the received snapshot that Raft is installing. Returns its bytes.
    pub(super) fn restore_received(&mut self, meta: &SnapshotMeta) -> Option<Bytes> {
        let bytes = self.transfers.arrived()?;
        match read(&bytes) {
            Some(decoded) => {
                self.snapshots.builder = None;
                self.snapshots.keep(meta.index, bytes.clone());
                self.restore(meta.index, decoded);
                Some(bytes)
            }
            None => {
                let why =
                    if label::if_newer(&bytes).is_some() { "needs a newer version of wrs" } else { "cannot be read" };
                self.fail(format!("a snapshot from another node {why}"));
                None
            }
        }
    }

    /// Replaces this node's state with a snapshot's.
    pub(super) fn restore(&mut self, index: u64, decoded: Decoded) {
        let Decoded { log_version, mut state, members, seen, has_stale_items } = decoded;
        if !self.require_version(log_version) {
            return;
        }
        if has_stale_items {
            self.note_deletion();
        }
        let was_live = self.is_live();
        self.proposals.restored(seen, self.me.session);
        state.members = members.clone();
        self.members = members;
        state.number = self.indexes.dispatch(index);
        self.catalogue.note_snapshot(state.number, &state.channels);
        self.output.push_back(Directive::Restore(Box::new(state)));
        if was_live && !self.is_live() {
            self.proposals.session_abandoned();
            self.start_session();
        }
        self.tick_soon();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::codec::tests::{channel, echo, member, scoped_token};
    use super::*;
    use crate::base::id::NodeId;
    use crate::model::settings_tests::examples;
    use crate::record::hooks::tests::change;

    impl Builder {
        fn finish(self, log_version: u8, members: &Members, seen: &BoxedMap<NodeSession, u64>) -> Bytes {
            self.into_buffer(log_version, members, seen).freeze().slice(SEAL_BYTES..)
        }
    }

    /// Encodes a snapshot with `members` and `count` channels.
    pub(in super::super) fn snapshot_of(members: &Members, count: u128) -> Bytes {
        let mut builder = Builder::new();
        for n in 0..count {
            put_item(&mut builder.out, ChannelId::from_bits(n, 16), Some(&echo()));
        }
        builder.finish(FIRST_VERSION, members, &BoxedMap::new())
    }

    #[test]
    fn stopping_nodes_are_stored_after_everything_that_format_2_has() {
        let mut members = Members::new();
        let address = crate::settings::NodeAddress::parse("127.0.0.1:4000").unwrap();
        let member = crate::model::members::Member {
            incarnation: 1,
            address,
            shards: 1,
            version: HANDOVER_SINCE,
            session: None,
        };
        let (node, session) = (crate::base::id::NodeId(1), NodeSession(7));
        members.apply(&crate::model::members::NodeChange::Join { node, member });
        members.apply(&crate::model::members::NodeChange::Live { node, session });
        members.apply(&crate::model::members::NodeChange::Closed(session));
        let written = |version| Builder::new().finish(version, &members, &BoxedMap::new());
        let (older, newer) = (written(HANDOVER_SINCE - 1), written(HANDOVER_SINCE));
        assert_eq!(newer[1..], [&older[1..], &[1, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0]].concat());
        assert_eq!(read(&newer).unwrap().members, members);
    }

    #[test]
    fn every_channel_setting_round_trips() {
        for (setting, channel) in examples() {
            let (id, mut builder) = (ChannelId::from_bits(1, 16), Builder::new());
            put_item(&mut builder.out, id, Some(&channel));
            let decoded = read(&builder.finish(channel.since(), &Members::new(), &BoxedMap::new()));
            assert_eq!(decoded.map(|decoded| decoded.state.channels), Some(vec![(id, channel)]), "{}", setting.name);
        }
    }

    #[test]
    fn a_channel_that_changes_after_its_slice_is_stored_with_its_revision() {
        let (id, mut catalogue, mut builder) = (ChannelId::from_bits(1, 16), Catalogue::new(), Builder::new());
        catalogue.apply(Time::ZERO, 1, &Command::create(id, echo()));
        builder.slice(&catalogue);
        let channel =
            Channel::from(Properties { revision: 1, send_buffer: 8_192.try_into().ok(), ..Properties::clone(&echo()) });
        let update = Command::Update { id, base: 0, channel: channel.clone(), changes_features: false };
        builder.note(&update);
        catalogue.apply(Time::ZERO, 2, &update);
        assert!(builder.slice(&catalogue));
        let decoded = read(&builder.finish(VERSION, &Members::new(), &BoxedMap::new())).unwrap();
        assert_eq!(decoded.state.channels, [(id, channel)]);
    }

    proptest! {
        /// A snapshot equals the final state, whatever changes between its slices.
        #[test]
        #[ignore = "long: scripts/test-long"]
        fn a_snapshot_made_in_slices_is_the_state_at_its_end(
            before in proptest::collection::btree_map(0..4000u128, channel(), 0..1500),
            rounds in proptest::collection::vec(
                proptest::collection::vec((0..4000u128, proptest::option::of(channel())), 0..40), 1..8),
            hooks_by_channel in proptest::collection::vec((0..8usize, 0..40u64, change()), 0..40),
            reset in proptest::option::of(0..8usize),
            scoped_tokens in proptest::collection::vec((0..4000u128, scoped_token(), any::<bool>()), 0..60),
            nodes in proptest::collection::btree_map(1..50u64, member(), 0..5),
        ) {
            let id = |n| ChannelId::from_bits(n, 16);
            let mut catalogue = Catalogue::new();
            for (n, channel) in before {
                catalogue.apply(Time::ZERO, 0, &Command::create(id(n), channel));
            }
            let mut builder = Builder::new();
            let mut scoped_tokens = scoped_tokens.into_iter();
            for (turn, changes) in rounds.into_iter().enumerate() {
                builder.slice(&catalogue);
                let mut commands: Vec<Command> = changes.into_iter().map(|(n, channel)| match channel {
                    Some(channel) => Command::create(id(n), channel),
                    None => Command::Delete { id: id(n), why: crate::model::catalogue::Removal::Deleted },
                }).collect();
                // Add and remove webhooks and tokens on existing channels, both written and not yet written.
                let ids: Vec<ChannelId> = catalogue.range(None).map(|(id, _)| id).collect();
                for (_, at, change) in hooks_by_channel.iter().filter(|(when, ..)| *when == turn && !ids.is_empty()) {
                    let channel = ids[*at as usize * 37 % ids.len()];
                    commands.push(Command::Hook { channel, id: HookId(at % 4), change: change.clone() });
                }
                for (n, scoped_token, is_revoked) in scoped_tokens.by_ref().take(if ids.is_empty() { 0 } else { 10 }) {
                    let channel = ids[n as usize % ids.len()];
                    commands.push(Command::Admit { channel, scoped_token, at: 0 });
                    if is_revoked {
                        commands.push(Command::Revoke { channel, scoped_token: scoped_token.id });
                    }
                }
                if reset == Some(turn) {
                    commands.push(Command::Reset);
                }
                for command in commands {
                    builder.note(&command);
                    catalogue.apply(Time::ZERO, 0, &command);
                }
            }
            while !builder.slice(&catalogue) {}
            let nodes = nodes.into_iter().map(|(node, member)| (NodeId(node), member)).collect();
            let members = Members::restore(9, nodes, BTreeSet::from([NodeSession(4)]));
            let seen = BoxedMap::from([(NodeSession(1), 7)]);
            let decoded = read(&builder.finish(VERSION, &members, &seen)).unwrap();
            prop_assert_eq!(decoded.log_version, VERSION);
            let expected: Vec<_> = catalogue.range(None).map(|(id, entry)| (id, entry.channel.clone())).collect();
            prop_assert_eq!(decoded.state.channels, expected);
            let expected: Vec<_> =
                catalogue.hooks().all().map(|(channel, id, hook)| (channel, id, hook.clone())).collect();
            prop_assert_eq!(decoded.state.hooks, expected);
            let expected: Vec<_> = catalogue.scoped_tokens().iter().map(|(id, scoped_token)| (id, *scoped_token)).collect();
            prop_assert_eq!(decoded.state.scoped_tokens, expected);
            prop_assert_eq!(decoded.members, members);
            prop_assert_eq!(decoded.seen, seen);
        }

        #[test]
        fn invalid_snapshots_are_rejected(
            count in 0..4u128,
            nodes in proptest::collection::btree_map((1..50u64).prop_map(NodeId), member(), 0..3),
            noise in proptest::collection::vec(any::<u8>(), 1..200),
            version in prop_oneof![0..FIRST_VERSION, VERSION + 1..],
            kind in HOOK + 1..,
        ) {
            let valid = snapshot_of(&Members::restore(9, nodes, BTreeSet::new()), count);
            prop_assert_eq!(read(&valid).map(|decoded| decoded.state.channels.len() as u128), Some(count));
            for length in 0..valid.len() {
                prop_assert!(read(&valid.slice(..length)).is_none(), "truncated to {length} bytes");
            }
            let is_refused = |parts: &[&[u8]]| read(&parts.concat().into()).is_none();
            prop_assert!(is_refused(&[&valid, &noise]), "trailing bytes");
            prop_assert!(is_refused(&[&[version], &valid[1..]]), "unknown version");
            prop_assert!(is_refused(&[&[FIRST_VERSION, kind], &valid[1..]]), "unknown item");
            prop_assert!(is_refused(&[&[FIRST_VERSION, kind % (HOOK + 1)], &noise]), "random item");
        }
    }
}

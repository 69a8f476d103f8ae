//! The encoding of log entries. An entry holds a change, the session that proposed it, and its sequence number.
//!
//! Every change has exactly one encoding, and an entry that does not decode is rejected as a whole. An entry starts
//! with the protocol version required to read it. `encode` rejects a change that an older member could not read, and
//! the leader checks this again when it appends (see the module `versions`).

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::storage_codec;
use crate::auth::admission::TokenHash;
use crate::auth::tokens::{Permissions, ScopedToken, ScopedTokenId};
use crate::base::id::{ChannelId, NodeSession};
use crate::base::versions::{FORMAT_9_SINCE, INSTALLATIONS_SINCE, UNSEALING_SINCE};
use crate::model::catalogue::{Command, CreationLimits, Removal};
use crate::model::installation::Installation;
use crate::model::members::NodeChange;
use crate::model::revocations::{Revocation, is_user};
use crate::model::storage::{StorageCommand, StorageState};
use crate::record::channel_codec::{
    base_version, put_attributes, put_channel, put_conversion, put_storage_settings, put_whole, read_attributes,
    read_channel, read_conversion, read_id, read_storage_settings, read_whole,
};
use crate::record::fields::{Reader, put_blob, put_member, put_option};
use crate::record::versions::{
    APPS_SINCE, CONVERSIONS_SINCE, COPYING_SINCE, FEATURE_UPDATES_SINCE, FIRST_VERSION, FORMAT_7_SINCE, FORMAT_8_SINCE,
    SCOPED_TOKENS_SINCE, STORAGE_SINCE, TASKS_SINCE, UPDATES_SINCE, WEBHOOKS_SINCE,
};
use crate::record::{hook_options, hooks};
use crate::webhook::HookChange;

pub use crate::settings::PROTOCOL as VERSION;
pub(crate) use crate::settings::PROTOCOL_MIN as VERSION_MIN;

// The tag of each command. A creation uses the oldest of four layouts that can represent the channel: `CREATE` for one without a name or
// further settings, then `CREATE_WITH_ATTRIBUTES`, `CREATE_WITH_STORAGE`, and `CREATE_WHOLE` with all settings.
const CREATE: u8 = 1;
const DELETE: u8 = 2;
const RESET: u8 = 3;
// A node becomes a member or stops being one.
const JOIN: u8 = 4;
const LEAVE: u8 = 5;
// A member's session begins, ends, or has closed its clients.
const LIVE: u8 = 6;
const GONE: u8 = 7;
const CLOSED: u8 = 8;
const HOOK: u8 = 9;
// A scoped token is added or revoked.
const ADMIT: u8 = 16;
const REVOKE: u8 = 17;
// `handover` uses 18, and `storage_codec` those from 0x70.
const CREATE_WITH_ATTRIBUTES: u8 = 19;
const REVOKE_USER: u8 = 20;
const LIFT_REVOCATION: u8 = 21;
const CREATE_WITH_STORAGE: u8 = 22;
const UPDATE: u8 = 23;
const CREATE_WHOLE: u8 = 24;
/// An empty, durable channel replaces one in memory.
const REPLACE: u8 = 25;
const CONVERT: u8 = 26;
const IDENTIFY: u8 = 0x30;
const HOOK_WITH_OPTIONS: u8 = 0x60;

/// The error for a change that some member cannot read. It can be proposed once all members support the newer version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnsupportedChange {
    /// The version that introduced the change.
    pub since: u8,
}

/// A decoded log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Logged {
    /// The proposing session and its sequence number. `None` for membership changes, which the leader proposes itself
    /// and which are idempotent.
    pub(crate) from: Option<(NodeSession, u64)>,
    /// The change.
    pub(crate) command: Command,
}

impl Logged {
    /// Whether this is a catalogue change, which a shard proposes, rather than a membership change from the leader.
    pub(super) fn is_catalogue_change(&self) -> bool {
        !matches!(self.command, Command::Node(_))
    }

    /// Returns the protocol version required to read this entry. The [labels](super::label) of snapshots and backups follow from it.
    pub(super) fn since(&self) -> u8 {
        match &self.command {
            #[cfg(test)]
            command @ Command::Delete { .. } if *command == tests::newest_change() => VERSION,
            Command::Create { channel, .. } => channel.since(),
            Command::Update { channel, changes_features: true, .. } => channel.since().max(FEATURE_UPDATES_SINCE),
            Command::Update { channel, .. } => channel.since().max(UPDATES_SINCE),
            Command::Convert { channel, .. } if channel.appends_at_primary() => channel.since().max(UNSEALING_SINCE),
            Command::Convert { channel, .. } => channel.since().max(COPYING_SINCE),
            Command::Replace { channel, .. } => channel.since().max(CONVERSIONS_SINCE),
            Command::Delete { .. } | Command::Reset | Command::Node(_) => FIRST_VERSION,
            Command::Hook { change, .. } if change.sets_push_options() => TASKS_SINCE,
            Command::Hook { change, .. } if change.sets_options() => STORAGE_SINCE,
            Command::Hook { .. } => WEBHOOKS_SINCE,
            Command::Admit { .. } | Command::Revoke { .. } => SCOPED_TOKENS_SINCE,
            Command::RevokeUser { .. } | Command::LiftRevocation { .. } => APPS_SINCE,
            Command::Identify { .. } => INSTALLATIONS_SINCE,
            Command::Storage(StorageCommand::LeaseKeyOffered) => 7,
            Command::Storage(StorageCommand::Version8Used) => 8,
            Command::Storage(StorageCommand::Version9Used) => 9,
            Command::Storage(StorageCommand::Version10Used) => 10,
            Command::Storage(StorageCommand::Version11Used) => 11,
            Command::Storage(StorageCommand::Version12Used) => 12,
            Command::Storage(StorageCommand::Format7Used) => FORMAT_7_SINCE,
            Command::Storage(StorageCommand::Format8Used) => FORMAT_8_SINCE,
            Command::Storage(StorageCommand::Format9Used) => FORMAT_9_SINCE,
            Command::Storage(StorageCommand::Found(_) | StorageCommand::Purged(_)) => STORAGE_SINCE,
            Command::Storage(StorageCommand::Replace(StorageState {
                founding: _,
                tombstones: _,
                has_format_7,
                has_format_8,
                has_format_9,
            })) => {
                if *has_format_9 {
                    FORMAT_9_SINCE
                } else if *has_format_8 {
                    FORMAT_8_SINCE
                } else if *has_format_7 {
                    FORMAT_7_SINCE
                } else {
                    STORAGE_SINCE
                }
            }
        }
    }
}

/// Encodes a change for a log whose readers all support `version`.
///
/// # Errors
/// The change requires a newer version.
pub(crate) fn encode(logged: &Logged, version: u8) -> Result<Bytes, UnsupportedChange> {
    let since = logged.since();
    if since > version {
        return Err(UnsupportedChange { since });
    }
    // The log keeps this buffer, so it is only as large as the creation of a channel, with or without a name.
    let has_name = matches!(&logged.command, Command::Create { channel, .. } if channel.name.is_some());
    let mut out = BytesMut::with_capacity(if has_name { 192 } else { 96 });
    let (session, seq) = logged.from.map_or((0, 0), |(session, seq)| (session.0, seq));
    out.put_u8(since);
    out.put_u64_le(session);
    out.put_u64_le(seq);
    put_command(&mut out, &logged.command);
    Ok(out.freeze())
}

/// Returns the protocol version required to read an entry that [`decode`] has accepted.
pub(super) fn since(entry: &[u8]) -> u8 {
    entry.first().copied().unwrap_or(u8::MAX)
}

/// Decodes a log entry. Returns `None` if the bytes are invalid or of an unknown kind.
pub(crate) fn decode(bytes: &Bytes) -> Option<Logged> {
    let mut reader = Reader::new(bytes.clone());
    let (version, session, seq) = (reader.u8()?, reader.u64()?, reader.u64()?);
    let from = match (session, seq) {
        (0, 0) => None,
        (0, _) | (_, 0) => return None,
        (session, seq) => Some((NodeSession(session), seq)),
    };
    let logged = Logged { from, command: read_command(&mut reader, version)? };
    if version != logged.since() {
        return None;
    }
    reader.end(logged)
}

pub(super) fn put_installation(out: &mut BytesMut, installation: Option<Installation>) {
    out.put_u64_le(installation.map_or(0, |installation| installation.id.get()));
    out.extend(installation.map(|installation| u8::from(installation.is_restored)));
}

pub(super) fn read_installation(reader: &mut Reader) -> Option<Option<Installation>> {
    Some(match reader.u64()? {
        0 => None,
        id => Some(Installation::new(id, reader.flag()?)),
    })
}

fn put_command(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Create { id, channel, .. } if channel.is_basic() => {
            out.put_u8(CREATE);
            put_channel(out, *id, channel);
        }
        Command::Create { id, channel, limits } if channel.since() >= UPDATES_SINCE => {
            out.put_u8(CREATE_WHOLE);
            put_whole(out, *id, channel);
            out.put_u64_le(limits.total);
            out.put_u64_le(limits.per_creator);
        }
        // The entry's version tells whether it changes features.
        Command::Update { id, base, channel, .. } => {
            out.put_u8(UPDATE);
            put_whole(out, *id, channel);
            out.put_u32_le(*base);
        }
        Command::Create { id, channel, limits } => {
            let has_storage = channel.has_storage_settings();
            out.put_slice(&[
                if has_storage { CREATE_WITH_STORAGE } else { CREATE_WITH_ATTRIBUTES },
                base_version(channel),
            ]);
            put_channel(out, *id, channel);
            put_attributes(out, channel);
            out.put_u64_le(limits.total);
            if has_storage {
                put_storage_settings(out, channel);
            }
        }
        Command::Convert { id, base: (revision, stage), channel } => {
            out.put_u8(CONVERT);
            put_whole(out, *id, channel);
            out.put_u32_le(*revision);
            out.put_u8(stage.is_some().into());
            if let Some(stage) = stage {
                put_conversion(out, *stage);
            }
        }
        Command::Replace { old, id, channel } => {
            out.put_u8(REPLACE);
            out.put_u128_le(old.bits());
            put_whole(out, *id, channel);
        }
        Command::Delete { id, why } => {
            out.put_u8(DELETE);
            out.put_u128_le(id.bits());
            out.put_u8(match why {
                Removal::Deleted | Removal::Converted => 0,
                Removal::TimedOut => 1,
            });
        }
        Command::Reset => out.put_u8(RESET),
        Command::Hook { channel, id, change } => {
            out.put_u8(if change.sets_options() { HOOK_WITH_OPTIONS } else { HOOK });
            out.put_u128_le(channel.bits());
            hooks::put_change(out, *id, change);
            if let HookChange::Create(hook) | HookChange::Replace { hook, .. } = change
                && change.sets_options()
            {
                hook_options::put_options(out, &hook.options);
            }
        }
        Command::Admit { channel, scoped_token, at } => {
            out.put_u8(ADMIT);
            put_scoped_token(out, *channel, scoped_token);
            out.put_u64_le(*at);
        }
        Command::Revoke { channel, scoped_token } => {
            out.put_u8(REVOKE);
            out.put_u128_le(channel.bits());
            out.put_u64_le(scoped_token.0);
        }
        Command::RevokeUser { user, revocation, at } => {
            out.put_u8(REVOKE_USER);
            put_revocation(out, user, *revocation);
            out.put_u64_le(*at);
        }
        Command::LiftRevocation { user } => {
            out.put_u8(LIFT_REVOCATION);
            put_blob(out, user.as_bytes());
        }
        Command::Identify { old, new } => {
            out.put_u8(IDENTIFY);
            put_installation(out, *old);
            put_installation(out, *new);
        }
        Command::Storage(command) => storage_codec::put_command(out, command),
        Command::Node(NodeChange::Join { node, member }) => {
            out.put_u8(JOIN);
            out.put_u64_le(node.0);
            put_member(out, member);
        }
        Command::Node(NodeChange::Leave(node)) => {
            out.put_u8(LEAVE);
            out.put_u64_le(node.0);
        }
        Command::Node(NodeChange::Live { node, session }) => {
            out.put_u8(LIVE);
            out.put_u64_le(node.0);
            out.put_u64_le(session.0);
        }
        Command::Node(NodeChange::Gone { session, closed }) => {
            out.put_u8(GONE);
            out.put_u64_le(session.0);
            out.put_u8(u8::from(*closed));
        }
        Command::Node(NodeChange::Closed(session)) => {
            out.put_u8(CLOSED);
            out.put_u64_le(session.0);
        }
    }
}

fn read_command(reader: &mut Reader, version: u8) -> Option<Command> {
    Some(match reader.u8()? {
        CREATE => {
            let (id, channel) = read_channel(reader, version)?;
            Command::create(id, channel)
        }
        kind @ (CREATE_WITH_ATTRIBUTES | CREATE_WITH_STORAGE) => {
            let since = reader.u8()?;
            let (id, mut channel) = read_channel(reader, since)?;
            read_attributes(reader, &mut channel)?;
            let limits = CreationLimits::total(reader.u64()?);
            if kind == CREATE_WITH_STORAGE {
                read_storage_settings(reader, &mut channel)?;
            }
            (!channel.is_basic()).then_some(Command::Create { id, channel, limits })?
        }
        CREATE_WHOLE => {
            let (id, channel) = read_whole(reader).filter(|(_, channel)| channel.since() >= UPDATES_SINCE)?;
            Command::Create { id, channel, limits: CreationLimits { total: reader.u64()?, per_creator: reader.u64()? } }
        }
        UPDATE => {
            let (id, channel) = read_whole(reader)?;
            let base = u32::from_le_bytes(reader.array()?);
            Command::Update { id, channel, base, changes_features: version == FEATURE_UPDATES_SINCE }
        }
        CONVERT => {
            let (id, channel) = read_whole(reader)?;
            let revision = u32::from_le_bytes(reader.array()?);
            let stage = if reader.flag()? { Some(read_conversion(reader)?) } else { None };
            Command::Convert { id, base: (revision, stage), channel }
        }
        REPLACE => {
            let old = read_id(reader)?;
            let (id, channel) = read_whole(reader).filter(|(_, new)| new.is_durable() && new.feed.is_none())?;
            Command::Replace { old, id, channel }
        }
        DELETE => {
            let id = read_id(reader)?;
            let why = if reader.flag()? { Removal::TimedOut } else { Removal::Deleted };
            Command::Delete { id, why }
        }
        RESET => Command::Reset,
        kind @ (HOOK | HOOK_WITH_OPTIONS) => {
            let channel = read_id(reader)?;
            let (id, mut change) = hooks::read_change(reader)?;
            if kind == HOOK_WITH_OPTIONS {
                read_hook_options(reader, &mut change)?;
            }
            Command::Hook { channel, id, change }
        }
        ADMIT => {
            let (channel, scoped_token) = read_scoped_token(reader)?;
            Command::Admit { channel, scoped_token, at: reader.u64()? }
        }
        REVOKE => Command::Revoke { channel: read_id(reader)?, scoped_token: ScopedTokenId(reader.u64()?) },
        REVOKE_USER => {
            let (user, revocation) = read_revocation(reader)?;
            Command::RevokeUser { user, revocation, at: reader.u64()? }
        }
        IDENTIFY => Command::Identify { old: read_installation(reader)?, new: read_installation(reader)? },
        LIFT_REVOCATION => Command::LiftRevocation { user: read_user(reader)? },
        kind @ storage_codec::FOUND..=storage_codec::FORMAT_9_USED => {
            Command::Storage(storage_codec::read_command(kind, reader)?)
        }
        JOIN => Command::Node(NodeChange::Join { node: reader.node()?, member: reader.member()? }),
        LEAVE => Command::Node(NodeChange::Leave(reader.node()?)),
        LIVE => Command::Node(NodeChange::Live { node: reader.node()?, session: reader.session()? }),
        GONE => Command::Node(NodeChange::Gone { session: reader.session()?, closed: reader.flag()? }),
        CLOSED => Command::Node(NodeChange::Closed(reader.session()?)),
        _ => return None,
    })
}

fn read_hook_options(reader: &mut Reader, change: &mut HookChange) -> Option<()> {
    let options = hook_options::read_options(reader)?;
    match change {
        HookChange::Create(hook) if !options.is_default() => hook.options = options,
        HookChange::Replace { hook, sets_options } => {
            hook.options = options;
            *sets_options = true;
        }
        _ => return None,
    }
    Some(())
}

pub(super) fn put_revocation(out: &mut BytesMut, user: &str, Revocation { not_before, expires }: Revocation) {
    put_blob(out, user.as_bytes());
    out.put_u64_le(not_before);
    out.put_u64_le(expires);
}

pub(super) fn read_revocation(reader: &mut Reader) -> Option<(Arc<str>, Revocation)> {
    Some((read_user(reader)?, Revocation { not_before: reader.u64()?, expires: reader.u64()? }))
}

fn read_user(reader: &mut Reader) -> Option<Arc<str>> {
    std::str::from_utf8(&reader.blob()?).ok().filter(|user| is_user(user)).map(Arc::from)
}

/// Writes a scoped token.
pub(super) fn put_scoped_token(out: &mut BytesMut, channel: ChannelId, scoped_token: &ScopedToken) {
    out.put_u128_le(channel.bits());
    out.put_u64_le(scoped_token.id.0);
    out.put_slice(scoped_token.token.as_bytes());
    out.put_u8(u8::from(scoped_token.permissions.receive) | u8::from(scoped_token.permissions.send) << 1);
    put_option(out, scoped_token.until);
}

/// Reads what [`put_scoped_token`] wrote.
pub(super) fn read_scoped_token(reader: &mut Reader) -> Option<(ChannelId, ScopedToken)> {
    let (channel, id) = (read_id(reader)?, ScopedTokenId(reader.u64()?));
    let token = TokenHash::from_bytes(reader.array()?);
    let rights = reader.u8().filter(|rights| (1..=3).contains(rights))?;
    let permissions = Permissions { receive: rights & 1 != 0, send: rights & 2 != 0 };
    Some((channel, ScopedToken { id, token, permissions, until: reader.option()? }))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::NodeId;
    use crate::model::channel::{
        Channel, Conversion, Properties, QueueFeatures, QueueSettings, Retention, Slow, Storage,
    };
    use crate::model::chosen::Chosen;
    use crate::model::members::Member;
    use crate::model::name::ChannelName;
    use crate::model::pattern::Pattern;
    use crate::model::settings_tests::examples;
    use crate::settings::NodeAddress;
    use crate::webhook::{BasicAuth, BodyFormat, Headers, Hook, HookId, RequestOptions};

    pub(in crate::control_plane) fn address() -> impl Strategy<Value = NodeAddress> {
        let host = prop_oneof!["[a-z][a-z0-9.-]{0,30}", Just("10.0.0.1".to_owned()), Just("2001:db8::1".to_owned())];
        (host, proptest::option::of(1..=u16::MAX)).prop_map(|(host, port)| NodeAddress { host, port })
    }

    pub(in crate::control_plane) fn member() -> impl Strategy<Value = Member> {
        (any::<u64>(), address(), 1..=1024u16, any::<u8>(), proptest::option::of(1..u64::MAX)).prop_map(
            |(incarnation, address, shards, version, session)| Member {
                incarnation,
                address,
                shards,
                version,
                session: session.map(NodeSession),
            },
        )
    }

    /// The simplest channel.
    pub(in crate::control_plane) fn echo() -> Channel {
        Channel::from(Properties { token: TokenHash::of("x"), ..Properties::new(Pattern::Echo) })
    }

    pub(in crate::control_plane) fn with_history() -> Channel {
        Channel::from(Properties {
            pattern: Pattern::PubSub,
            history: Some(Retention::default()),
            ..Properties::clone(&echo())
        })
    }

    /// Stands for a change that the previous release cannot read, so that the tests of mixed versions hold in every release.
    pub(in crate::control_plane) fn newest_change() -> Command {
        let id = ChannelId::from_bits(0x6E65_7765_7374 << 64, ChannelId::GROUP_DIGITS_MAX);
        Command::Delete { id, why: crate::model::catalogue::Removal::Deleted }
    }

    pub(in crate::control_plane) fn channel() -> impl Strategy<Value = Channel> {
        let number = || proptest::option::of(any::<u64>());
        let limit = || 1..=u64::MAX;
        let history = (limit(), limit(), limit()).prop_map(|(size, ttl_ms, bytes)| Retention { size, ttl_ms, bytes });
        let pattern = proptest::sample::select(&Pattern::IN_MEMORY[..]);
        (pattern, number(), number(), any::<[u8; 32]>(), proptest::option::weighted(0.3, history)).prop_map(
            |(pattern, client_limit, timeout_ms, token, history)| {
                Channel::from(Properties {
                    client_limit,
                    timeout_ms,
                    token: TokenHash::from_bytes(token),
                    history,
                    ..Properties::new(pattern)
                })
            },
        )
    }

    pub(in crate::control_plane) fn scoped_token() -> impl Strategy<Value = ScopedToken> {
        (any::<u64>(), any::<[u8; 32]>(), 1..=3u8, proptest::option::of(any::<u64>())).prop_map(
            |(id, token, rights, until)| ScopedToken {
                id: ScopedTokenId(id),
                token: TokenHash::from_bytes(token),
                permissions: Permissions { receive: rights != 2, send: rights != 1 },
                until,
            },
        )
    }

    pub(in crate::control_plane) fn command() -> impl Strategy<Value = Command> {
        let id = || any::<u128>().prop_map(|bits| ChannelId::from_bits(bits, 16));
        let node = || (1..u64::MAX).prop_map(NodeId);
        let session = || (1..u64::MAX).prop_map(NodeSession);
        prop_oneof![
            (id(), channel()).prop_map(|(id, channel)| Command::create(id, channel)),
            (id(), any::<bool>()).prop_map(|(id, late)| Command::Delete {
                id,
                why: if late { Removal::TimedOut } else { Removal::Deleted }
            }),
            Just(Command::Reset),
            (id(), any::<u64>(), crate::record::hooks::tests::change())
                .prop_map(|(channel, hook, change)| Command::Hook { channel, id: HookId(hook), change }),
            (id(), scoped_token(), any::<u64>()).prop_map(|(channel, scoped_token, at)| Command::Admit {
                channel,
                scoped_token,
                at
            }),
            (id(), any::<u64>()).prop_map(|(channel, id)| Command::Revoke { channel, scoped_token: ScopedTokenId(id) }),
            (node(), member()).prop_map(|(node, member)| Command::Node(NodeChange::Join { node, member })),
            node().prop_map(|node| Command::Node(NodeChange::Leave(node))),
            (node(), session()).prop_map(|(node, session)| Command::Node(NodeChange::Live { node, session })),
            (session(), any::<bool>())
                .prop_map(|(session, closed)| Command::Node(NodeChange::Gone { session, closed })),
            session().prop_map(|session| Command::Node(NodeChange::Closed(session))),
        ]
    }

    proptest! {
        #[test]
        fn a_change_round_trips(
            command in command(),
            from in proptest::option::of((1..u64::MAX, 1..u64::MAX)),
            cut in any::<prop::sample::Index>(),
        ) {
            let logged = Logged { from: from.map(|(session, seq)| (NodeSession(session), seq)), command };
            let bytes = encode(&logged, VERSION).unwrap();
            prop_assert_eq!(decode(&bytes), Some(logged));
            prop_assert_eq!(decode(&bytes.slice(..cut.index(bytes.len()))), None);
        }

        #[test]
        fn a_change_has_exactly_one_encoding(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let bytes = Bytes::from(bytes);
            if let Some(logged) = decode(&bytes) {
                prop_assert_eq!(encode(&logged, VERSION).unwrap(), bytes);
            }
        }
    }

    #[test]
    fn a_damaged_entry_is_refused_or_is_the_only_encoding_of_another() {
        let (id, name) = (ChannelId::from_bits(7, 16), ChannelName::parse("room:42").ok());
        let create = |pattern, closable, storage: Option<Storage>| {
            let (name, storage, slow) = (name.clone(), storage.map(Arc::new), Slow::Skip);
            let channel = Channel {
                name,
                ..Properties {
                    pattern,
                    presence: true,
                    slow,
                    send_buffer: 8_192.try_into().ok(),
                    closable,
                    storage,
                    ..Properties::clone(&with_history())
                }
                .into()
            };
            Command::Create { id, channel, limits: CreationLimits::total(9) }
        };
        let queue =
            Some(QueueSettings { lease_ms: 30_000, attempts: Some(5), backoff_ms: 0, features: QueueFeatures::NONE });
        let options = RequestOptions {
            push: None,
            headers: Headers::new(vec![("X-Key".into(), "k".into())]).unwrap(),
            basic_auth: BasicAuth::new("ada", "a:b").ok(),
            format: BodyFormat::Raw,
        };
        let hook = |change| Command::Hook { channel: id, id: HookId(3), change };
        for command in [
            create(Pattern::PubSub, false, None),
            Command::convert(
                id,
                &with_history().at_stage(Conversion::SEALED),
                with_history().at_stage(Conversion::copying(7.try_into().unwrap())),
            ),
            Command::update(
                id,
                &with_history(),
                Properties { is_customized: true, ..Properties::clone(&with_history()) }.into(),
            ),
            Command::update(
                id,
                &with_history(),
                Properties { chosen: Chosen::TTL | Chosen::TIMEOUT, ..Properties::clone(&with_history()) }.into(),
            ),
            Command::convert(id, &with_history().at_stage(Conversion::SEALED), with_history().unsealed(false)),
            Command::convert(id, &with_history().at_stage(Conversion::SEALED), with_history().unsealed(true)),
            Command::update(
                id,
                &with_history(),
                Properties { has_left_quota: true, ..Properties::clone(&with_history()) }.into(),
            ),
            Command::Replace {
                old: ChannelId::from_bits(9, 4),
                id,
                channel: Channel {
                    name: name.clone(),
                    ..Properties {
                        history: Some(Default::default()),
                        storage: Some(Arc::new(Storage { key: 7, ..Storage::default() })),
                        ..Properties::new(Pattern::PubSub)
                    }
                    .into()
                },
            },
            Command::Update {
                changes_features: false,
                id,
                base: 2,
                channel: Channel::from(Properties {
                    revision: 3,
                    closable: true,
                    ..Properties::clone(&with_history())
                }),
            },
            Command::Create {
                id,
                channel: Channel {
                    name: name.clone(),
                    ..Properties { creator: std::num::NonZeroU64::new(5), ..Properties::clone(&echo()) }.into()
                },
                limits: CreationLimits { total: 9, per_creator: 2 },
            },
            Command::create(
                id,
                Channel {
                    name: name.clone(),
                    ..Properties { presence: true, presence_state: true, ..Properties::clone(&echo()) }.into()
                },
            ),
            create(Pattern::PubSub, true, None),
            create(Pattern::PubSub, true, Some(Storage { key: 1, partition: 0, queue: None })),
            create(Pattern::WorkQueue, false, Some(Storage { key: u64::MAX, partition: 2, queue })),
            Command::RevokeUser { user: "ada".into(), revocation: Revocation { not_before: 5, expires: 8 }, at: 4 },
            Command::LiftRevocation { user: "ada".into() },
            hook(HookChange::Create(Box::new(Hook { options, ..Hook::for_tests() }))),
            hook(HookChange::Replace { hook: Box::new(Hook::for_tests()), sets_options: true }),
        ] {
            let logged = Logged { from: Some((NodeSession(3), 1)), command };
            let entry = encode(&logged, VERSION).unwrap();
            assert_eq!(decode(&entry), Some(logged));
            for (index, byte) in (0..entry.len()).flat_map(|index| [0, 1, 2, 0xFF].map(|byte| (index, byte))) {
                assert_eq!(decode(&entry.slice(..index)), None);
                let damaged = Bytes::from([&entry[..index], &[byte], &entry[index + 1..]].concat());
                assert!(decode(&damaged).is_none_or(|other| encode(&other, VERSION).unwrap() == damaged));
            }
        }
    }

    #[test]
    fn every_channel_setting_round_trips_and_is_kept_from_older_members() {
        let id = ChannelId::from_bits(1, 16);
        for (setting, channel) in examples() {
            let since = channel.since();
            for command in [Command::update(id, &channel, channel.clone()), Command::create(id, channel)] {
                let logged = Logged { from: None, command };
                assert!(encode(&logged, since - 1).is_err(), "{}", setting.name);
                let entry = encode(&logged, VERSION).expect("PROTOCOL must be the newest version");
                assert_eq!(decode(&entry), Some(logged), "{}", setting.name);
            }
        }
    }

    #[test]
    fn a_change_that_some_member_cannot_read_is_not_proposed() {
        let logged = Logged { from: None, command: Command::Reset };
        assert_eq!(encode(&logged, 0), Err(UnsupportedChange { since: 1 }));
        let command = Command::create(ChannelId::from_bits(1, 16), with_history());
        let logged = Logged { from: None, command };
        let since = with_history().since();
        assert_eq!(encode(&logged, since - 1), Err(UnsupportedChange { since }));
        assert_eq!(encode(&logged, VERSION).map(|bytes| bytes[0]), Ok(since));
    }
}

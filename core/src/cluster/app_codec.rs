//! The encoding of [`AppCommand`]s in the log, and of names and revocations in snapshots. Every value has exactly one encoding.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::codec::{APPS_SINCE, put_channel, read_channel};
use super::fields::{Reader, put_blob, put_option};
use crate::base::id::Life;
use crate::model::aliases::Attributes;
use crate::model::catalogue::AppCommand;
use crate::model::extras::{ChannelExtras, Slow};
use crate::model::name::ChannelName;
use crate::model::revocations::{Revocation, is_user};

// The kinds of entries, after those of `codec` and `handover`.
const CREATE: u8 = 19;
const REVOKE_USER: u8 = 20;
const LIFT_REVOCATION: u8 = 21;

/// The node session that proposed an entry, and the number that it gave the proposal.
pub(super) type Origin = (Life, u64);

pub(super) fn encode_entry((life, seq): Origin, command: &AppCommand) -> Bytes {
    let mut out = BytesMut::with_capacity(192);
    out.put_u8(APPS_SINCE);
    out.put_u64_le(life.0);
    out.put_u64_le(seq);
    put_command(&mut out, command);
    out.freeze()
}

/// Returns `None` for any other entry.
pub(super) fn decode_entry(entry: &Bytes) -> Option<(Origin, AppCommand)> {
    entry.first().filter(|version| **version == APPS_SINCE)?;
    let mut reader = Reader::new(entry.slice(1..));
    let origin = (reader.life()?, reader.u64().filter(|seq| *seq != 0)?);
    let command = read_command(&mut reader)?;
    reader.end((origin, command))
}

/// Decodes what [`put_command`] wrote.
pub(crate) fn decode_command(bytes: Bytes) -> Option<AppCommand> {
    let mut reader = Reader::new(bytes);
    let command = read_command(&mut reader)?;
    reader.end(command)
}

pub(crate) fn put_command(out: &mut BytesMut, command: &AppCommand) {
    match command {
        AppCommand::Create { id, channel, attributes, namespace_max } => {
            out.put_slice(&[CREATE, channel.since()]);
            put_channel(out, *id, channel);
            put_attributes(out, attributes);
            out.put_u64_le(*namespace_max);
        }
        AppCommand::RevokeUser { user, revocation, at } => {
            out.put_u8(REVOKE_USER);
            put_revocation(out, user, *revocation);
            out.put_u64_le(*at);
        }
        AppCommand::LiftRevocation { user } => {
            out.put_u8(LIFT_REVOCATION);
            put_blob(out, user.as_bytes());
        }
    }
}

fn read_command(reader: &mut Reader) -> Option<AppCommand> {
    Some(match reader.u8()? {
        CREATE => {
            let since = reader.u8()?;
            let (id, channel) = read_channel(reader, since).filter(|(_, channel)| channel.since() == since)?;
            AppCommand::Create { id, channel, attributes: read_attributes(reader)?, namespace_max: reader.u64()? }
        }
        REVOKE_USER => {
            let (user, revocation) = read_revocation(reader)?;
            AppCommand::RevokeUser { user, revocation, at: reader.u64()? }
        }
        LIFT_REVOCATION => AppCommand::LiftRevocation { user: read_user(reader)? },
        _ => return None,
    })
}

pub(super) fn put_attributes(out: &mut BytesMut, Attributes { name, extras }: &Attributes) {
    put_blob(out, name.as_ref().map_or("", ChannelName::as_str).as_bytes());
    out.put_slice(&[u8::from(extras.presence), u8::from(extras.slow == Slow::Skip)]);
    put_option(out, extras.send_buffer.map(|bytes| bytes as u64));
}

pub(super) fn read_attributes(reader: &mut Reader) -> Option<Attributes> {
    let name = match std::str::from_utf8(&reader.blob()?).ok()? {
        "" => None,
        text => Some(ChannelName::parse(text).ok()?),
    };
    let (presence, slow) = (reader.flag()?, if reader.flag()? { Slow::Skip } else { Slow::Close });
    let send_buffer = reader.option()?.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    Some(Attributes { name, extras: ChannelExtras { presence, slow, send_buffer } })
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

#[cfg(test)]
mod tests {
    use super::super::codec::{self, tests::newest};
    use super::*;
    use crate::base::id::ChannelId;

    #[test]
    fn a_damaged_entry_is_refused_or_is_the_only_encoding_of_another() {
        let extras = ChannelExtras { presence: true, slow: Slow::Skip, send_buffer: Some(8_192) };
        let attributes = Attributes { name: ChannelName::parse("room:42").ok(), extras };
        for command in [
            AppCommand::Create { id: ChannelId::from_bits(7, 16), channel: newest(), attributes, namespace_max: 9 },
            AppCommand::RevokeUser { user: "ada".into(), revocation: Revocation { not_before: 5, expires: 8 }, at: 4 },
            AppCommand::LiftRevocation { user: "ada".into() },
        ] {
            let entry = encode_entry((Life(3), 1), &command);
            assert_eq!((decode_entry(&entry), codec::decode(&entry)), (Some(((Life(3), 1), command)), None));
            for (index, byte) in (0..entry.len()).flat_map(|index| [0, 1, 2, 0xFF].map(|byte| (index, byte))) {
                assert_eq!(decode_entry(&entry.slice(..index)), None);
                let damaged = Bytes::from([&entry[..index], &[byte], &entry[index + 1..]].concat());
                assert!(decode_entry(&damaged).is_none_or(|(origin, other)| encode_entry(origin, &other) == damaged));
            }
        }
    }
}

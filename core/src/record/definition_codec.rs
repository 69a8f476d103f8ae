//! The binary format in which relays store a shared channel's feed settings and webhooks (its [`Definition`]) in Redis.
//!
//! It is a flag that says whether the channel is a feed, then the feed's id and settings if so, and then a counted list of webhooks, each
//! with its id and options. The parts have the encodings of the Raft log. The caller stores the name and the revision beside these bytes.

use bytes::{BufMut, Bytes, BytesMut};

use super::fields::{Reader, put_count};
use super::{channel_codec, hook_options, hooks};
use crate::model::definition::Definition;
use crate::model::name::ChannelName;
use crate::webhook::{Hook, HookId};

pub(crate) fn encode(definition: &Definition) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(definition.feed.is_some().into());
    if let Some((id, channel)) = &definition.feed {
        channel_codec::put_whole(&mut out, *id, channel);
    }
    put_count(&mut out, definition.hooks.len());
    for (id, hook) in &definition.hooks {
        out.put_u64_le(id.0);
        hooks::put_hook(&mut out, hook);
        hook_options::put_options(&mut out, &hook.options);
    }
    out
}

/// Returns `None` if the bytes are invalid. Trailing bytes are ignored, so that a later release can append fields.
pub(crate) fn decode(name: &ChannelName, revision: u64, bytes: Bytes) -> Option<Definition> {
    let reader = &mut Reader::new(bytes);
    let feed = if reader.flag()? { Some(channel_codec::read_whole(reader)?) } else { None };
    let hooks = reader.list(1, |reader| {
        let id = HookId(reader.u64()?);
        let hook = hooks::read_hook(reader)?;
        Some((id, Hook { options: hook_options::read_options(reader)?, ..hook }))
    })?;
    // Each relay creates this channel in its catalogue, so it must be one that the API could have created.
    let is_valid = feed.as_ref().is_none_or(|(_, channel)| {
        channel.is_shared_feed()
            && channel.history.is_some()
            && !channel.is_durable()
            && channel.name.as_ref() == Some(name)
    });
    is_valid.then(|| Definition { revision, feed, hooks: hooks.into_iter().collect() })
}

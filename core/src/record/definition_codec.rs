//! The encoding of a definition in the engine. It is built from the encodings of channels and webhooks in the log.

use bytes::{BufMut, Bytes, BytesMut};

use super::fields::{Reader, put_count};
use super::{channel_codec, hook_options, hooks};
use crate::model::definition::Definition;
use crate::model::name::ChannelName;
use crate::webhook::{Hook, HookId};

/// Writes everything but the revision.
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

/// Ignores further bytes, so that a later version can add fields.
pub(crate) fn decode(name: &ChannelName, revision: u64, bytes: Bytes) -> Option<Definition> {
    let reader = &mut Reader::new(bytes);
    let feed = if reader.flag()? { Some(channel_codec::read_whole(reader)?) } else { None };
    let hooks = reader.list(1, |reader| {
        let id = HookId(reader.u64()?);
        let hook = hooks::read_hook(reader)?;
        Some((id, Hook { options: hook_options::read_options(reader)?, ..hook }))
    })?;
    let is_valid = feed.as_ref().is_none_or(|(_, channel)| {
        channel.is_shared_feed()
            && channel.history.is_some()
            && !channel.is_durable()
            && channel.name.as_ref() == Some(name)
    });
    is_valid.then(|| Definition { revision, feed, hooks: hooks.into_iter().collect() })
}

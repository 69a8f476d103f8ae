//! The encoding of webhooks in the log and in snapshots.

use bytes::{BufMut, BytesMut};

use super::fields::{Reader, put_blob, put_option};
use crate::base::cursor::{Cursor, LogId};
use crate::webhook::{BATCH_DELAY_MS_MAX, BATCH_SIZE_MAX, Batch, Hook, HookChange, HookId, Key, Url};

const CREATE: u8 = 0;
const REPLACE: u8 = 1;
const DELETE: u8 = 2;
const GONE: u8 = 3;
const DISABLE: u8 = 4;

pub(crate) fn put_change(out: &mut BytesMut, id: HookId, change: &HookChange) {
    out.put_u64_le(id.0);
    match change {
        HookChange::Create(hook) => {
            out.put_u8(CREATE);
            put_hook(out, hook);
        }
        HookChange::Replace { hook, .. } => {
            out.put_u8(REPLACE);
            put_hook(out, hook);
        }
        HookChange::Delete => out.put_u8(DELETE),
        HookChange::Gone(version) => {
            out.put_u8(GONE);
            out.put_u64_le(*version);
        }
        HookChange::Disable(version) => {
            out.put_u8(DISABLE);
            out.put_u64_le(*version);
        }
    }
}

pub(crate) fn read_change(reader: &mut Reader) -> Option<(HookId, HookChange)> {
    let id = HookId(reader.u64()?);
    let change = match reader.u8()? {
        CREATE => HookChange::Create(Box::new(read_hook(reader)?)),
        REPLACE => HookChange::Replace { hook: Box::new(read_hook(reader)?), sets_options: false },
        DELETE => HookChange::Delete,
        GONE => HookChange::Gone(reader.u64()?),
        DISABLE => HookChange::Disable(reader.u64()?),
        _ => return None,
    };
    Some((id, change))
}

/// Writes everything but the options, which a later version added.
pub(crate) fn put_hook(out: &mut BytesMut, hook: &Hook) {
    put_blob(out, hook.url.as_str().as_bytes());
    out.put_slice(&hook.key.0);
    put_option(out, hook.old_key.map(|(_, until)| until));
    if let Some((key, _)) = &hook.old_key {
        out.put_slice(&key.0);
    }
    put_option(out, hook.batch.map(|batch| batch.size));
    if let Some(batch) = hook.batch {
        out.put_u64_le(batch.delay_ms);
    }
    for number in [hook.start.log_id.bits(), hook.start.offset, hook.version, hook.turn] {
        out.put_u64_le(number);
    }
    out.put_u8(u8::from(hook.is_disabled));
}

pub(crate) fn read_hook(reader: &mut Reader) -> Option<Hook> {
    let url = Url::parse(std::str::from_utf8(&reader.blob()?).ok()?).ok()?;
    let key = Key(reader.array()?);
    let old_key = match reader.option()? {
        Some(until) => Some((Key(reader.array()?), until)),
        None => None,
    };
    let batch = match reader.option()? {
        Some(size) => {
            let delay_ms = reader.u64().filter(|delay| *delay <= BATCH_DELAY_MS_MAX)?;
            Some(Batch { size: (1..=BATCH_SIZE_MAX).contains(&size).then_some(size)?, delay_ms })
        }
        None => None,
    };
    let bits = reader.u64()?;
    let log_id = Some(LogId::of_bits(bits)).filter(|log_id| log_id.bits() == bits)?;
    Some(Hook {
        url,
        key,
        old_key,
        batch,
        start: Cursor { log_id, offset: reader.u64()? },
        version: reader.u64()?,
        turn: reader.u64()?,
        is_disabled: reader.flag()?,
        options: Default::default(),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::webhook::KEY_BYTES;

    pub(crate) fn hook() -> impl Strategy<Value = Hook> {
        let key = || any::<[u8; KEY_BYTES]>().prop_map(Key);
        let batch = (1..=BATCH_SIZE_MAX, 0..=BATCH_DELAY_MS_MAX).prop_map(|(size, delay_ms)| Batch { size, delay_ms });
        let urls = "https?://[a-z]{1,9}(:[1-9][0-9]{0,3})?(/[a-z%=&?]{0,20})?";
        let numbers = any::<[u64; 4]>();
        let keys = (key(), proptest::option::of((key(), any::<u64>())));
        (urls, keys, proptest::option::of(batch), numbers, any::<bool>()).prop_map(
            |(url, (key, old_key), batch, [bits, offset, version, turn], is_disabled)| Hook {
                url: Url::parse(&url).unwrap(),
                key,
                old_key,
                batch,
                start: Cursor { log_id: LogId::of_bits(bits), offset },
                version,
                turn,
                is_disabled,
                options: Default::default(),
            },
        )
    }

    pub(crate) fn change() -> impl Strategy<Value = HookChange> {
        prop_oneof![
            3 => hook().prop_map(|hook| HookChange::Create(Box::new(hook))),
            1 => hook().prop_map(|hook| HookChange::Replace { hook: Box::new(hook), sets_options: false }),
            1 => Just(HookChange::Delete),
            1 => any::<u64>().prop_map(HookChange::Gone),
            1 => any::<u64>().prop_map(HookChange::Disable),
        ]
    }
}

//! With `WRS_SIM_TRACE`, prints what passes between clients, relays and the engine.

use std::sync::LazyLock;

use wrs_core::shared::Reply;

/// Longer arguments, such as scripts, are cut.
const BYTES_MAX: usize = 160;

pub(crate) static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os("WRS_SIM_TRACE").is_some());

macro_rules! trace {
    ($($line:tt)+) => {
        if *$crate::sim::shared::trace::IS_ON {
            println!($($line)+);
        }
    };
}
pub(super) use trace;

pub(crate) fn bytes(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(BYTES_MAX)].escape_ascii().to_string()
}

pub(crate) fn words(words: &[Vec<u8>]) -> String {
    words.iter().map(|word| bytes(word)).collect::<Vec<_>>().join(" ")
}

pub(crate) fn reply(reply: &Reply) -> String {
    match reply {
        Reply::Bytes(text) => bytes(text),
        Reply::Array(items) => format!("[{}]", items.iter().map(self::reply).collect::<Vec<_>>().join(", ")),
        other => format!("{other:?}"),
    }
}

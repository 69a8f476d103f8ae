//! Joins the calls for several histories into one, and splits its reply (`batch.lua`).
//!
//! Much of a script's cost is per call, such as the check for a failover. The rest of the link sees one call and one reply per history.

use bytes::BufMut;

use super::scripts::{Call, Reply};

/// The most histories in one call. Without large messages, it blocks the engine for about a millisecond.
pub(in crate::redis) const CALL_HISTORIES: usize = 64;

/// Whether the calls run the same script, and that takes several histories.
pub(in crate::redis) fn can_join(call: &Call, other: &Call) -> bool {
    call.script().zip(other.script()).is_some_and(|(script, other)| script.is_batched() && std::ptr::eq(script, other))
}

/// Each of `others` must [fit](can_join) the first call.
pub(in crate::redis) fn join(first: Call, others: Vec<Call>) -> Call {
    let Some(script) = first.script().filter(|_| !others.is_empty()) else { return first };
    let (mut keys, mut arguments, mut ends) = (Vec::new(), Vec::new(), Vec::new());
    for call in std::iter::once(first).chain(others) {
        let (key_count, mut words) = call.into_keys_and_arguments();
        keys.extend(words.by_ref().take(key_count));
        // The first argument is the place of `ends`.
        arguments.extend(words.skip(1));
        ends.put_u32(1 + arguments.len() as u32);
        ends.put_u32(keys.len() as u32);
    }
    script.call_with(keys.into_iter(), std::iter::once(ends).chain(arguments))
}

/// Whether the engine has refused a joined call because of its slots, or of the user's rights to one of its histories.
pub(in crate::redis) fn needs_single_calls(reply: &Reply) -> bool {
    reply.has_code("CROSSSLOT") || reply.has_code("NOPERM")
}

/// Returns the reply for each of the `count` histories of a joined call. An error of the call applies to all.
pub(in crate::redis) fn split(reply: Reply, count: usize) -> Vec<Reply> {
    let own = |item: Reply| match item.items() {
        Some([Reply::Bytes(error)]) => Reply::Error(String::from_utf8_lossy(error).into_owned()),
        _ => item,
    };
    // Nothing has run, so each call is repeated as after a redirect.
    let redirect = if needs_single_calls(&reply) { "TRYAGAIN " } else { "" };
    match reply {
        Reply::Array(items) if items.len() == count => items.into_iter().map(own).collect(),
        Reply::Error(error) => (0..count).map(|_| Reply::Error(format!("{redirect}{error}"))).collect(),
        _ => (0..count).map(|_| Reply::Other).collect(),
    }
}

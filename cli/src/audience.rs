//! Waits for a channel to have a receiver before a command publishes to it.

use serde_json::Value;
use smol::Timer;
use wrs_core::unstable::pattern::To;

use crate::channel::{Channel, pattern_in};
use crate::limits::{AUDIENCE_POLL_INTERVAL, AUDIENCE_TIMEOUT};
use crate::node::Node;

/// Waits until the channel has a client other than this command's `own` connections. Returns false on timeout.
///
/// Messages reach only connected clients, and in a script `wrs sub … &` takes a moment to connect. There is no wait for a channel
/// that stores its messages or echoes them.
pub(crate) async fn wait_for_receiver(node: &Node, channel: &Channel, own: u64) -> bool {
    let came = async {
        loop {
            // If the channel cannot be inspected, assume that it has a receiver.
            let Some(description) = node.describe_channel(channel).await else { return true };
            if has_receiver(&description, own) {
                return true;
            }
            Timer::after(AUDIENCE_POLL_INTERVAL).await;
        }
    };
    let nobody = async {
        Timer::after(AUDIENCE_TIMEOUT).await;
        false
    };
    smol::future::or(came, nobody).await
}

/// Whether a message on this channel would be received, now or later. `own` is the number of the sender's connections.
fn has_receiver(description: &Value, own: u64) -> bool {
    let comes_back = pattern_in(description).is_some_and(|pattern| pattern.rules().messages.to() == To::Sender);
    let is_stored =
        ["/data/history", "/data/queue"].iter().any(|field| description.pointer(field).is_some_and(Value::is_object));
    comes_back || is_stored || description.pointer("/data/clients").and_then(Value::as_u64) != Some(own)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_sender_counts_as_a_receiver_only_in_echo() {
        let is_received =
            |pattern, clients| has_receiver(&json!({"data": {"pattern": pattern, "clients": clients}}), 1);
        assert!(!is_received("pub-sub", 1) && !is_received("push-pull", 1));
        assert!(is_received("pub-sub", 2) && is_received("echo", 1));
        assert!(!has_receiver(&json!({"data": {"pattern": "pub-sub", "clients": 0}}), 0));
        assert!(has_receiver(&json!({"data": {"pattern": "pub-sub", "clients": 0, "history": {"size": 1}}}), 0));
    }
}

//! A `json://` port: whatever a client sends, it receives only lines that are JSON objects.

use crate::gateway::{CLIENT, JSON_PORT, Run};

/// The first byte selects the read size. The client sends the rest, and then half-closes its connection.
pub(crate) fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        run.node.accept(0, CLIENT, JSON_PORT);
        run.send(CLIENT, input);
        run.node.end(0, CLIENT, false);
        for line in run.send(CLIENT, b"").split_inclusive(|byte| *byte == b'\n') {
            assert!(serde_json::from_slice::<serde_json::Value>(line).unwrap().is_object());
        }
    });
}

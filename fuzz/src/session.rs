//! One connection to a shard: for any input, the output does not depend on how it is split into reads, and the connection is
//! eventually closed.

use std::time::Duration;

use wrs_core::id::ConnId;
use wrs_core::unstable::pattern::Pattern;

use crate::node::{Node, handshake};

const CONN: ConnId = ConnId { index: 0, generation: 0 };

/// The first byte of `data` selects whether the input is raw HTTP or the frames of a WebSocket, and for a WebSocket the
/// channel's pattern and compression. The second byte selects the read size. The rest is what the client sends.
pub(crate) fn run(data: &[u8]) {
    let [how, step, stream @ ..] = data else { return };
    let whole = response(*how, stream, usize::MAX);
    let cut = response(*how, stream, usize::from(*step) + 1);
    if whole.windows(14).any(|part| part == b"wrs_build_info") {
        // The metrics count the input received so far, which depends on the read size.
        return;
    }
    assert!(whole == cut, "the response depends on the read size:\n{}\n{}", whole.escape_ascii(), cut.escape_ascii());
}

fn response(how: u8, stream: &[u8], step: usize) -> Vec<u8> {
    let mut node = Node::new(1);
    let channel = Pattern::IN_MEMORY
        .get(usize::from(how & 7))
        .and_then(|pattern| node.create(&format!("{{\"pattern\":\"{}\"}}", pattern.as_str())));
    node.open(0, CONN);
    if let Some((id, token)) = channel {
        let deflate = if how & 8 != 0 { "Sec-WebSocket-Extensions: permessage-deflate\r\n" } else { "" };
        node.receive(0, CONN, &handshake(&id, &token, deflate));
        node.rest(4_096);
    }
    node.receive(0, CONN, stream);
    node.rest(step);
    let response = node.sent.get(&(0, CONN)).cloned().unwrap_or_default();
    // The client never responds to pings, so even a WebSocket is closed within two ping intervals.
    node.wait(Duration::from_secs(200), step);
    assert!(node.open.is_empty(), "the connection never ends");
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_reaches_the_pattern_that_its_first_byte_names() {
        let joined = response(1, b"\x81\x85\0\0\0\0hello", 3);
        assert!(joined.starts_with(b"HTTP/1.1 101 "), "{}", joined.escape_ascii());
        assert!(joined.ends_with(b"\r\n\r\n\x81\x05hello"), "{}", joined.escape_ascii());
        let asked = response(7, b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n", 3);
        assert!(asked.starts_with(b"HTTP/1.1 200 "), "{}", asked.escape_ascii());
    }
}

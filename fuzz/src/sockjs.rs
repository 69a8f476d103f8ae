//! What a SockJS client sends over each of its transports.

use crate::gateway::{CLIENT, Run};
use crate::node::{text_frame, upgrade};

/// The first byte of each line chooses how the rest is sent: `x` by `xhr_send`, `j` by `jsonp_send`, and any other in a WebSocket.
pub(crate) fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        let target = |session, resource| format!("/channels/$0/sockjs/0/{session}/{resource}?token=%0");
        run.node.open(0, CLIENT);
        let request = run.fill(&upgrade(&target("a", "websocket"), ""));
        assert!(run.send(CLIENT, &request).starts_with(b"HTTP/1.1 101"));
        run.post(1, &target("b", "xhr_streaming"), "text/plain", b"");
        for (index, line) in (2..34).zip(input.split(|byte| *byte == b'\n')) {
            match line {
                [b'x', body @ ..] => run.post(index, &target("b", "xhr_send"), "text/plain", body),
                [b'j', body @ ..] => {
                    run.post(index, &target("b", "jsonp_send"), "application/x-www-form-urlencoded", body)
                }
                [_, text @ ..] => _ = run.send(CLIENT, &text_frame(text)),
                [] => {}
            }
        }
    });
}

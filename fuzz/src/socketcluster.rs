//! The packets of a SocketCluster client.

use crate::gateway::{CLIENT, Run};
use crate::node::{text_frame, upgrade};

/// The first byte selects the read size. Each following line is sent as a frame.
pub(crate) fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        run.node.open(0, CLIENT);
        let request = run.fill(&upgrade("/socketcluster/?token=%0", ""));
        assert!(run.send(CLIENT, &request).starts_with(b"HTTP/1.1 101"));
        for line in input.split(|byte| *byte == b'\n').take(64) {
            run.send(CLIENT, &text_frame(line));
        }
    });
}

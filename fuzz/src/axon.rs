//! The ports of axon, with a peer on the other port of the pair.

use wrs_core::id::ConnId;

use crate::gateway::{CLIENT, JSON_PORT, Run};

/// The second byte chooses the type of socket. The rest is what it sends.
pub fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        let [socket, input @ ..] = input else { return };
        let socket = usize::from(*socket) % 6;
        run.node.accept(1, ConnId { index: 1, generation: 0 }, JSON_PORT + 1 + (socket ^ 1));
        run.node.accept(0, CLIENT, JSON_PORT + 1 + socket);
        run.send(CLIENT, input);
    });
}

//! The axon listeners: one client sends arbitrary bytes while a peer is connected to the other port of the pair.

use wrs_core::id::ConnId;

use crate::gateway::{CLIENT, JSON_PORT, Run};

/// The first byte selects the read size, and the second the socket type. The rest is what the client sends.
pub(crate) fn run(data: &[u8]) {
    Run::check(data, |run, input| {
        let [socket, input @ ..] = input else { return };
        let socket = usize::from(*socket) % 6;
        run.node.accept(1, ConnId { index: 1, generation: 0 }, JSON_PORT + 1 + (socket ^ 1));
        run.node.accept(0, CLIENT, JSON_PORT + 1 + socket);
        run.send(CLIENT, input);
    });
}

//! What a multiplexed connection keeps for a SocketCluster client.

use std::sync::Arc;

use crate::settings::DefaultNamespaces;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Handshake {
    Missing,
    /// The client's token is being verified.
    Started,
    Complete,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) namespaces: Arc<DefaultNamespaces>,
    pub(super) handshake: Handshake,
}

impl State {
    pub(super) fn new(namespaces: Arc<DefaultNamespaces>) -> Box<Self> {
        Box::new(State { namespaces, handshake: Handshake::Missing })
    }
}

//! `PUT /connections/{client}/token` at the shard of the connection.

use std::collections::BTreeMap;

use super::{ID, client_not_found};
use crate::api::operator::client_number;
use crate::api::problem::Problem;
use crate::auth::identity::TokenError;
use crate::broker::interface::{Key, ShardAddr, Tag};
use crate::peer_message::operator::OperatorMessage;
use crate::protocol::clients::Directory;
use crate::protocol::io::Io;

/// The most refreshes that wait for this node to load a key.
const WAITING_MAX: usize = 1_024;

pub(super) struct Refresh {
    pub(super) requester: ShardAddr,
    pub(super) request: u64,
    pub(super) client: u128,
    pub(super) token: String,
}

/// The refreshes whose key the requester's node has loaded already, and this one has not.
#[derive(Default)]
pub(super) struct Refreshes {
    waiting: BTreeMap<Key, Refresh>,
}

impl Refreshes {
    pub(super) fn start(&mut self, io: &mut Io, clients: &mut dyn Directory, refresh: Refresh) {
        let identity = match io.broker.authorizer().verify_token(&refresh.token) {
            Err(TokenError::KeysPending) if self.waiting.len() < WAITING_MAX => {
                let key = io.broker.next_key(&mut io.cx);
                self.waiting.insert(key, refresh);
                return io.broker.await_keys(&mut io.cx, Tag { adapter: ID, key });
            }
            Err(error) => {
                return OperatorMessage::Failed(refresh.request, Problem::from(error).into())
                    .send(io, refresh.requester);
            }
            Ok(identity) => identity,
        };
        let mut own =
            io.broker.connections_of(identity.user()).into_iter().filter_map(|conn| io.transport.client(conn));
        let response = match own.find(|client| client_number(client.sender.client) == refresh.client) {
            Some(client) if clients.refresh(io, client, &identity) => OperatorMessage::Done(refresh.request),
            _ => OperatorMessage::Failed(refresh.request, client_not_found().into()),
        };
        response.send(io, refresh.requester);
    }

    pub(super) fn on_keys_loaded(&mut self, io: &mut Io, clients: &mut dyn Directory, key: Key) {
        if let Some(refresh) = self.waiting.remove(&key) {
            self.start(io, clients, refresh);
        }
    }
}

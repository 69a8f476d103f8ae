//! Holds back messages from Redis while this node may have missed a *ban*, a revocation of a user's tokens, so that a banned user
//! receives nothing that was published after it.
//!
//! - **After a reconnect**, a primary gets no reads for clients, and no calls or subscriptions for wildcards and presence, until the
//!   revocations have been scanned. The end of a connection ends all subscriptions on it, so nothing arrives without those.
//! - **After a change of the revocations**, later deliveries wait here until every shard has closed the revoked connections.
//! - **After a stall**, a pause of the process or the network, the connections' backlogs arrive in any order. Deliveries wait here
//!   until the backlog of the connection that carries the revocations has been read.
//!
//! In Redis Cluster, a primary that stays connected keeps delivering while the revocations' primary is away. Otherwise each failover
//! of that one primary would stop all channels.

use std::collections::BTreeSet;
use std::time::Duration;

use super::revocations::{self, Revocations};
use crate::base::id::ShardId;
use crate::peer_message::engine::{EngineMessage, HistoryMessage};
use crate::redis::connections::slots::Address;
use crate::redis::state::context::Context;

/// The link runs several times a second, so a pause of this length shows that the process has stalled.
pub(in crate::redis) const STALL: Duration = Duration::from_secs(1);

type Messages = Vec<(ShardId, EngineMessage)>;

/// The held messages count towards the window of their shard in the [`ShardQueue`](crate::redis::state::shard_queue::ShardQueue), which limits them.
#[derive(Debug, Default)]
pub(in crate::redis) struct Withholding {
    /// The primaries that have stayed connected since the revocations were last current.
    trusted: BTreeSet<Address>,
    /// Whether the revocations have not been current since a stall.
    has_stalled: bool,
    /// `older` waits until the shards have applied `awaited_version` of the revocations. Later messages go to `newer` and do not raise
    /// that version, so that a stream of changes cannot hold `older` forever.
    older: Messages,
    awaited_version: u64,
    newer: Messages,
}

/// Whether a message can reach clients, or must stay in order with those that can.
fn is_delivery(message: &EngineMessage) -> bool {
    match message {
        // Publishes need these two.
        EngineMessage::History(HistoryMessage::Written { .. } | HistoryMessage::Opened { .. }) => false,
        // The request to delete a channel must not overtake its last messages.
        EngineMessage::History(_) | EngineMessage::Rows(_) | EngineMessage::RelayRequest(..) => true,
        _ => false,
    }
}

impl Withholding {
    /// Whether a usable primary may be sent calls whose results are for clients.
    pub(in crate::redis) fn may_serve_clients(
        &mut self,
        cx: &mut Context,
        revocations: &Revocations,
        address: &Address,
    ) -> bool {
        // Until the first scan, the node refuses all JWTs.
        if !revocations.is_loaded() {
            return true;
        }
        if revocations.is_current(cx) {
            if !self.trusted.contains(address) {
                self.trusted.insert(address.clone());
            }
            return true;
        }
        // The outage of the revocations' primary must not stop the primaries that have stayed connected.
        self.trusted.contains(address) && !self.has_stalled && revocations::owner(cx) != Some(address)
    }

    /// The connections to a primary have ended.
    pub(in crate::redis) fn on_connections_ended(&mut self, address: &Address) {
        self.trusted.remove(address);
    }

    /// The process or its network has stood still, so a ban may be waiting to be read.
    pub(in crate::redis) fn on_stall(&mut self, cx: &mut Context, revocations: &mut Revocations) {
        if revocations.is_loaded() {
            self.has_stalled |= revocations.await_fence(cx);
        }
    }

    pub(in crate::redis) fn has_stalled(&self) -> bool {
        self.has_stalled
    }

    /// Takes the link's new messages, and returns those that the shards may have now.
    pub(in crate::redis) fn release(
        &mut self,
        cx: &mut Context,
        revocations: &Revocations,
        mut messages: Messages,
    ) -> Messages {
        if self.has_stalled && revocations.is_current(cx) {
            self.has_stalled = false;
        }

        let (version, applied) = revocations.versions();
        let is_applied = version == applied || !revocations.is_loaded();
        if is_applied && !self.has_stalled {
            if self.older.is_empty() && self.newer.is_empty() {
                return messages;
            }
            let held = std::mem::take(&mut self.older).into_iter().chain(std::mem::take(&mut self.newer));
            return held.chain(messages).collect();
        }

        self.newer.extend(messages.extract_if(.., |(_, message)| is_delivery(message)));
        if self.awaited_version <= applied {
            messages.extend(std::mem::take(&mut self.older));
        }
        if self.older.is_empty() && !self.has_stalled {
            self.older = std::mem::take(&mut self.newer);
            self.awaited_version = version;
        }
        messages
    }
}

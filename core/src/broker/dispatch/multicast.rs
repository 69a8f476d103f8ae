//! Handles the parts of a multicast (`clients/multicast`) whose channels have this shard as their directory.

use bytes::Bytes;

use super::Handled;
use crate::base::id::ShardId;
use crate::broker::Broker;
use crate::broker::directory::{counts, usage};
use crate::context::Cx;
use crate::peer_message::multicast::{Part, PartResult, Parts};
use crate::peer_message::{LinkMessage, NodeCommand, PeerId};

impl Broker {
    /// Handles [`NodeCommand::Multicast`]. A batch that cannot be committed at once continues as an ordinary `Put`.
    pub(super) fn on_multicast(&mut self, cx: &mut Cx, from: ShardId, Parts { key, epoch, parts }: Parts) {
        let peer = PeerId::Shard(from);
        let is_stale = self.status.is_behind(peer);
        let may_commit = !is_stale && epoch == self.members().epoch() && self.shared.router.may_decide(cx.now);
        let mut results = Vec::with_capacity(parts.len());
        let mut committed_weight = 0;
        let mut shared = Bytes::new();
        for part in parts {
            let weight = part.weight();
            let Part { channel, number, put } = part;
            let bus = &mut self.shared.bus(cx);
            let end =
                put.as_ref().filter(|_| may_commit).and_then(|put| self.store.commit(bus, channel, put, &mut shared));
            if !is_stale {
                usage::on_use(bus, channel, bus.now);
                results.push(PartResult { channel, number, clients: counts::total(bus, channel), end });
            }
            match put {
                Some(_) if end.is_some() => committed_weight += weight,
                Some(put) => self.on_link_message(cx, peer, LinkMessage::Put { channel, epoch, put: Box::new(put) }),
                None => {}
            }
        }
        self.give_credit(cx, peer, self.weight_from(peer, || committed_weight), Handled::Done);
        self.send_command(cx, from, NodeCommand::MulticastResults(key, results));
    }
}

//! Gives each message of a push-pull or fan-in-out channel to one subscriber, round-robin.
//!
//! One shard, the channel's *owner*, has the queue of its subscribers. The publisher's shard keeps a batch, and sends the owner only the
//! number of its messages. The owner responds with an *assignment* for each, and the publisher's shard delivers them.
//!
//! Owners change between *epochs*. Requests are suspended meanwhile, and those without a response are repeated in the next epoch.

use bytes::Bytes;

use super::shares::BatchHeader;
use super::{Addressing, Router, Sender};
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::broker::router::assignments::{Awaited, WaitingBatch};
use crate::codec::frame;
use crate::effect::{Actions, Effect};
use crate::model::pattern::queue::Queue;
use crate::model::refusal::PublishError;
use crate::peer_message::{AssignmentResult, AssignmentRule, Assignments, Count, LinkMessage};
use crate::telemetry::metrics::Counter;

impl Router {
    /// Requests a recipient for each message of a batch. If this shard owns the channel, delivers them immediately.
    pub(super) fn assign(
        &mut self,
        now: Time,
        sender: Sender,
        rule: AssignmentRule,
        frames: Bytes,
        count: usize,
        out: &mut Actions,
    ) {
        let Sender { client: from, conn, channel, .. } = sender;
        let batch = WaitingBatch { channel, from, awaited: Awaited::Assignment(rule), frames };
        // The shortcut must not overtake an earlier batch of the same publisher.
        if self.membership.is_owner(channel)
            && self.may_decide(now)
            && !self.pending_assignments.is_suspended()
            && !self.pending_assignments.has_batch_from(from)
        {
            let reused = std::mem::take(&mut self.assignments);
            let result = self.next_assignments(channel, rule, from, count, reused);
            // `Gone` can also mean that the owner has no queue yet. The ordinary path creates it.
            if !matches!(result, AssignmentResult::Gone) {
                self.deliver_assigned(&batch, &result, self.authority.opened(), out);
                if let AssignmentResult::Assigned(assignments) = result {
                    self.assignments = assignments;
                }
                return;
            }
        }
        let number = self.pending_assignments.add(batch, count);
        self.pause_if_full(conn, out);
        if !self.pending_assignments.is_suspended() {
            self.request_assignment(number, out);
        }
    }

    /// Sends a batch's assignment request. If the channel has no owner, the batch waits for the next epoch.
    fn request_assignment(&mut self, number: u64, out: &mut Actions) {
        let pending = self.pending_assignments.awaited(number);
        debug_assert!(pending.is_some(), "batch {number} is not awaiting assignment");
        let Some((batch, rule, count)) = pending else { return };
        let (channel, from, epoch) = (batch.channel, batch.from, self.membership.members().epoch());
        if let Some(owner) = self.membership.owner(channel) {
            self.forward(
                owner,
                LinkMessage::Assign { channel, from, rule, count: Count(count), number, epoch },
                None,
                out,
            );
        }
    }

    /// Resends all pending assignment requests in order. Call this when a new epoch opens.
    pub(crate) fn repeat_assignment_requests(&mut self, out: &mut Actions) {
        self.pending_assignments.set_suspended(false);
        for number in self.pending_assignments.unassigned() {
            self.request_assignment(number, out);
        }
    }

    /// On the owner, assigns the next `count` messages and responds to the shard of their publisher, `from`.
    pub(crate) fn on_assignment_request(
        &mut self,
        (channel, rule): (ChannelId, AssignmentRule),
        from: ClientId,
        count: usize,
        (number, epoch): (u64, u64),
        out: &mut Actions,
    ) {
        let result = self.next_assignments(channel, rule, from, count, Assignments::default());
        if let Some(requester) = self.membership.toward(from.session, from.shard) {
            let to = (from.session, from.shard);
            self.forward(requester, LinkMessage::Assigned { to, number, epoch, result }, None, out);
        }
    }

    fn next_assignments(
        &mut self,
        channel: ChannelId,
        rule: AssignmentRule,
        from: ClientId,
        count: usize,
        assignments: Assignments,
    ) -> AssignmentResult {
        let Some(owner) = self.owners.get_mut(&channel) else { return AssignmentResult::Gone };
        let assignments = assign_from_queue(&mut owner.queue, rule, from, count, assignments);
        let assigned = assignments.entries().len();
        if assigned == count || assigned > 0 && rule != AssignmentRule::WholeRequest {
            return AssignmentResult::Assigned(assignments);
        }
        // Nothing is delivered. A long poll leaves the queue when it is chosen, so those return to it.
        for (client, _) in assignments.iter().filter(|(client, _)| client.is_once()) {
            owner.queue.move_to_tail(client);
        }
        without_recipient(rule)
    }

    /// Delivers batch `number`, and the replies that have waited behind it.
    pub(crate) fn on_assigned(&mut self, number: u64, epoch: u64, result: &AssignmentResult, out: &mut Actions) {
        // A failed owner's late response is not part of the queue that the next owner has restored. The request is repeated instead.
        if epoch < self.authority.spent() {
            return;
        }
        for batch in self.pending_assignments.take(number) {
            match &batch.awaited {
                Awaited::Assignment(_) => self.deliver_assigned(&batch, result, epoch, out),
                Awaited::Earlier(origins) => {
                    self.send_replies(batch.channel, batch.from, origins, &batch.frames, None, out);
                }
            }
        }
    }

    /// Delivers a batch according to its assignments.
    fn deliver_assigned(&mut self, batch: &WaitingBatch, result: &AssignmentResult, epoch: u64, out: &mut Actions) {
        let WaitingBatch { channel, from, frames, .. } = batch;
        let (channel, from, slot) = (*channel, *from, self.table.find(*channel));
        match result {
            AssignmentResult::Assigned(assignments) => {
                let end = self.distribute(BatchHeader { channel, from, slot }, assignments, frames, epoch, out);
                // The recipients ran out before the batch did.
                if let &Awaited::Assignment(rule) = &batch.awaited
                    && end < frames.len()
                {
                    let rest = WaitingBatch { frames: frames.slice(end..), ..batch.clone() };
                    self.deliver_assigned(&rest, &without_recipient(rule), epoch, out);
                }
            }
            AssignmentResult::Back => {
                let address = Addressing { slot, from, to: from, notifies_publisher: false };
                self.deliver_local(address, None, frames.clone(), frame::count(frames), out);
            }
            AssignmentResult::Nobody => {
                let refused = std::iter::repeat_n((from, PublishError::NoRecipient), frame::count(frames));
                self.refused.extend(refused);
            }
            // The channel was deleted. Its clients are about to be disconnected with a close code.
            AssignmentResult::Gone => self.metrics.increase(Counter::Undelivered, frame::count(frames) as u64),
        }
    }

    /// Sends replies to their requesters (`origins`). They need no assignment, but must not overtake the publisher's earlier batches.
    pub(super) fn reply(&mut self, sender: Sender, frames: Bytes, out: &mut Actions) {
        let Sender { client: from, conn, channel, .. } = sender;
        let mut origins = std::mem::take(&mut self.origins);
        if self.pending_assignments.has_batch_from(from) {
            let count = origins.len();
            self.pending_assignments
                .add(WaitingBatch { channel, from, awaited: Awaited::Earlier(origins), frames }, count);
            return self.pause_if_full(conn, out);
        }
        self.send_replies(channel, from, &origins, &frames, Some(conn), out);
        origins.clear();
        self.origins = origins;
    }

    fn pause_if_full(&mut self, conn: ConnId, out: &mut Actions) {
        if self.pending_assignments.is_full() && self.pending_assignments.pause(conn) {
            self.metrics.increase(Counter::Paused, 1);
            out.emit(Effect::Pause { conn });
        }
    }
}

/// Push-pull returns such messages to their publisher, and fan-in-out refuses them.
fn without_recipient(rule: AssignmentRule) -> AssignmentResult {
    if rule == AssignmentRule::Pull { AssignmentResult::Back } else { AssignmentResult::Nobody }
}

/// Assigns up to `count` messages of `from`, reusing the allocation of `assignments`. A long poll takes only one, so recipients can run out.
fn assign_from_queue(
    queue: &mut Queue,
    rule: AssignmentRule,
    from: ClientId,
    count: usize,
    mut assignments: Assignments,
) -> Assignments {
    assignments.clear(count);
    let (subscribers, mut first_recipient) = (queue.len(), None);
    while assignments.entries().len() < count {
        let assignment = match rule {
            AssignmentRule::Pull => queue.choose(from),
            AssignmentRule::Request | AssignmentRule::WholeRequest => queue.choose_other(from),
        };
        let Some(assignment) = assignment else { break };
        let assigned = assignments.entries().len();
        assignments.push(assignment);
        if assigned == 0 {
            first_recipient = Some(assignment.client);
        } else if first_recipient.take_if(|first| *first == assignment.client).is_some() && queue.len() == subscribers {
            // The first recipient is due again and nobody has left, so further rounds are copies of the first.
            let rounds = (count - assigned - 1) / assigned;
            assignments.repeat(assigned, rounds, subscribers as u64);
            queue.skip_rounds(rounds);
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::base::id::{NodeSession, ShardId};
    use crate::broker::router::membership::Membership;
    use crate::broker::router::table::Receiver;
    use crate::codec::encoding::Encoding;
    use crate::codec::frame::OpCode;
    use crate::model::channel::{Channel, Properties};
    use crate::model::pattern::Pattern;
    use crate::model::pattern::queue::Assignment;
    use crate::peer_message::AssignedMessage;
    use crate::peer_message::{Message, PeerMessage};
    use crate::settings::Config;

    fn channel() -> ChannelId {
        ChannelId::from_bits(1, 4)
    }

    /// Returns a shard in epoch 3 with one push-pull subscriber at queue position 5.
    fn router() -> (Router, ClientId) {
        let node_session = NodeSession(1);
        let mut router =
            Router::new(Membership::new(ShardId(0), 1, node_session, Default::default()), &Config::default());
        let client = ClientId { session: node_session, shard: ShardId(0), serial: 2 };
        let (pattern, token) = (Pattern::PushPull, TokenHash::of("t"));
        let entry = Channel::from(Properties { token, ..Properties::new(pattern) });
        let slot = router.table.find_or_insert(channel(), &entry, Time::ZERO);
        let conn = ConnId { index: 0, generation: 0 };
        let receiver = Receiver { conn, echo: true, encoding: Encoding::Frames, is_admitted: true, position: Some(5) };
        router.table.activate(slot, client.serial, receiver);
        router.authority.seal(3);
        (router, client)
    }

    fn frames(count: usize) -> Bytes {
        let mut frames = BytesMut::new();
        for _ in 0..count {
            frame::encode(&mut frames, OpCode::Text, b"x");
        }
        frames.freeze()
    }

    fn deliver(router: &mut Router, to: ClientId, epoch: Option<u64>, position: u64) -> (usize, Option<u64>) {
        let mut out = Actions::new();
        let from = ClientId { session: NodeSession(9), ..to };
        let frames = frames(1);
        let recipients = vec![AssignedMessage { serial: to.serial, position, start: 0, end: frames.len() }];
        router.deliver((channel(), from), epoch, ((to.session, to.shard), recipients), &frames, &mut out);
        let sent = out.drain_effects().filter(|action| matches!(action, Effect::Send { .. })).count();
        (sent, router.table.receiver(to.serial).and_then(|receiver| receiver.position))
    }

    #[test]
    fn message_is_delivered_even_if_its_assignment_is_from_an_old_epoch() {
        let (mut router, client) = router();
        assert_eq!(deliver(&mut router, client, Some(2), 8), (1, Some(5)), "the position was already reported");
        assert_eq!(deliver(&mut router, client, Some(3), 8), (1, Some(8)));
        assert_eq!(deliver(&mut router, client, None, 9), (1, Some(8)), "replies do not change the position");
    }

    #[test]
    fn messages_for_one_client_are_coalesced_in_order() {
        let (mut router, one) = router();
        let slot = router.table.find(channel()).unwrap();
        let two = ClientId { serial: 7, ..one };
        let conn = ConnId { index: 1, generation: 0 };
        let receiver = Receiver { conn, echo: true, encoding: Encoding::Frames, is_admitted: true, position: Some(6) };
        router.table.activate(slot, two.serial, receiver);
        let (mut batch, mut assignments) = (BytesMut::new(), Assignments::default());
        for (n, client) in [two, one, two, one, two].into_iter().enumerate() {
            frame::encode(&mut batch, OpCode::Binary, &[n as u8]);
            assignments.push(Assignment { client, position: 10 + n as u64, passed: None });
        }
        let mut out = Actions::new();
        router.distribute(
            BatchHeader { channel: channel(), from: one, slot: Some(slot) },
            &assignments,
            &batch.freeze(),
            3,
            &mut out,
        );
        let sent = out.drain_effects().map(|action| match action {
            Effect::Send { conn, bytes } => (conn.index, frame::own(&bytes).map(|(_, p)| p[0]).collect()),
            other => panic!("{other:?}"),
        });
        assert_eq!(sent.collect::<Vec<(u32, Vec<u8>)>>(), [(1, vec![0, 2, 4]), (0, vec![1, 3])]);
        assert_eq!([one, two].map(|to| router.table.receiver(to.serial).unwrap().position), [Some(13), Some(14)]);
    }

    /// Spreads clients over three shards of one node.
    fn client(serial: u64) -> ClientId {
        ClientId { session: NodeSession(1), shard: ShardId(serial as u16 % 3), serial }
    }

    /// Generates a queue with client 0 as a permanent subscriber, and others that may be one-shot.
    fn queue() -> impl Strategy<Value = Queue> {
        (vec(proptest::bool::weighted(0.1), 0..6), 0..6_u64).prop_map(|(once, place)| {
            let others =
                once.into_iter().zip(1..).map(|(once, n)| (n, if once { client(n).once() } else { client(n) }));
            Queue::restore(others.chain([(place, client(0))]).collect())
        })
    }

    /// Returns one of three shards, subscribed to by those of `clients` that belong to it.
    fn shard(here: u16, clients: &[ClientId]) -> Router {
        let mut router =
            Router::new(Membership::new(ShardId(here), 3, NodeSession(1), Default::default()), &Config::default());
        let slot = router.table.slot_for_ephemeral(channel());
        for client in clients.iter().filter(|client| client.shard.0 == here) {
            let conn = ConnId { index: client.serial as u32, generation: 0 };
            let receiver = Receiver { conn, echo: true, encoding: Encoding::Frames, is_admitted: true, position: None };
            router.table.activate(slot, client.serial, receiver);
        }
        router
    }

    proptest! {
        #[test]
        fn assigning_whole_rounds_matches_assigning_one_by_one(
            mut queue in queue(),
            batches in vec((0..8_u64, 1..40_usize), 1..4),
        ) {
            let mut slow = queue.clone();
            for (sender, count) in batches {
                let mut expected = Assignments::default();
                for _ in 0..count {
                    expected.push(slow.choose(client(sender)).unwrap());
                }
                let result = assign_from_queue(&mut queue, AssignmentRule::Pull, client(sender), count, Assignments::default());
                prop_assert_eq!(result, expected);
            }
        }

        #[test]
        fn each_client_receives_its_messages_in_order_at_any_size(
            mut queue in queue(),
            sizes in vec(prop_oneof![6 => 1..9_usize, 1 => 500..520_usize, 1 => 4_080..4_100_usize], 1..40),
        ) {
            let assignments = assign_from_queue(&mut queue, AssignmentRule::Pull, client(3), sizes.len(), Assignments::default());
            let clients: Vec<ClientId> = assignments.iter().map(|(client, _)| client).collect();
            let (mut batch, mut expected, mut got) = (BytesMut::new(), Vec::new(), Vec::new());
            for ((size, to), n) in sizes.into_iter().zip(&clients).zip(0..) {
                frame::encode(&mut batch, OpCode::Binary, &vec![n; size]);
                expected.push((to.serial as u32, vec![n; size]));
            }
            let (mut first, mut out, mut sends) = (shard(0, &clients), Actions::new(), Actions::new());
            let header = BatchHeader { channel: channel(), from: client(3), slot: first.table.find(channel()) };
            first.distribute(header, &assignments, &batch.freeze(), 3, &mut out);
            for action in out.drain_effects() {
                if let Effect::Forward { message: PeerMessage(Message::Link(LinkMessage::Deliver { from, to, assigned, .. })), peer } = action {
                    let mut other = shard(peer.0, &clients);
                    other.deliver((channel(), from), assigned.epoch, (to, assigned.messages), &assigned.frames, &mut sends);
                } else {
                    sends.emit(action);
                }
            }
            for action in sends.drain_effects() {
                let Effect::Send { conn, bytes } = action else { panic!("{action:?}") };
                got.extend(frame::own(&bytes).map(|(_, payload)| (conn.index, payload.to_vec())));
            }
            got.sort_by_key(|(conn, _)| *conn);
            expected.sort_by_key(|(conn, _)| *conn);
            prop_assert_eq!(got, expected);
        }
    }

    #[test]
    fn queue_position_never_decreases() {
        let (mut router, client) = router();
        assert_eq!(deliver(&mut router, client, Some(3), 8), (1, Some(8)));
        assert_eq!(deliver(&mut router, client, Some(3), 7), (1, Some(8)));
    }

    #[test]
    fn assignments_are_accepted_until_all_owners_have_stopped() {
        let (mut router, client) = router();
        let ask = |router: &mut Router| {
            let batch = WaitingBatch {
                channel: channel(),
                from: client,
                awaited: Awaited::Assignment(AssignmentRule::Pull),
                frames: frames(1),
            };
            router.pending_assignments.add(batch, 1)
        };
        let mut out = Actions::new();
        let number = ask(&mut router);
        router.pending_assignments.set_suspended(true);
        router.on_assigned(number, 2, &AssignmentResult::Back, &mut out);
        assert_eq!(
            (out.drain_effects().count(), router.pending_assignments.is_empty()),
            (1, true),
            "the owner assigned it before stopping"
        );
        let number = ask(&mut router);
        router.authority.spend(3);
        router.on_assigned(number, 2, &AssignmentResult::Back, &mut out);
        assert!(
            out.drain_effects().next().is_none() && router.pending_assignments.unassigned() == [number],
            "a failed owner's late response is ignored"
        );
        router.on_assigned(number, 3, &AssignmentResult::Back, &mut out);
        assert_eq!((out.drain_effects().count(), router.pending_assignments.is_empty()), (1, true));
    }
}

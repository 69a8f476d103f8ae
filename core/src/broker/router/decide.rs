//! What a pattern must decide: the shard that took messages in asks the channel's home whose turns they are, and hands them
//! on.
//!
//! The home never sees the messages. What one read brings for one channel is one question.

use bytes::Bytes;

use super::{Router, Sender, WayBill};
use crate::action::{Action, Actions};
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::broker::assignments::{Awaited, Run};
use crate::model::pattern::queue::Queue;
use crate::model::refusal::Refusal;
use crate::peer::{Count, Mail, Taken, Turns, Wish};
use crate::telemetry::metrics::Counter;
use crate::wire::frame;

impl Router {
    /// Messages that need turns in the channel's queue. They are handed on at once where this shard is the channel's home.
    pub(super) fn take_turns(
        &mut self,
        now: Time,
        (sender, wish): (Sender, Wish),
        (frames, count): (Bytes, usize),
        out: &mut Actions,
    ) {
        let Sender { client: from, conn, channel, .. } = sender;
        let run = Run { channel, from, awaited: Awaited::Turns(wish), frames };
        if self.is_home(channel) && self.may_decide(now) && !self.asks.is_held() && !self.asks.has_of(from) {
            let memory = std::mem::take(&mut self.taken);
            let turns = self.turns((channel, wish), from, count, memory);
            self.hand_out(&run, &turns, self.opened, out);
            if let Turns::Taken(taken) = turns {
                self.taken = taken;
            }
            return;
        }
        let number = self.asks.add(run, count);
        self.pause_if_full(conn, out);
        if !self.asks.is_held() {
            self.ask_for_turns(number, out);
        }
    }

    /// Asks the home for the turns of a run. Without a home it stays here, and is asked when there is one.
    fn ask_for_turns(&mut self, number: u64, out: &mut Actions) {
        let Some((run, wish, count)) = self.asks.turns(number) else { return };
        let (channel, from, epoch) = (run.channel, run.from, self.members.epoch());
        if let Some(home) = self.home(channel) {
            self.forward(home, Mail::Ask { channel, from, wish, count: Count(count), number, epoch }, None, out);
        }
    }

    /// The homes of a new epoch are open: all that waits for turns is asked again, in order.
    pub fn ask_again(&mut self, out: &mut Actions) {
        self.asks.hold(false);
        if mutant!(AsksNothingAgain) {
            return;
        }
        for number in self.asks.open() {
            self.ask_for_turns(number, out);
        }
    }

    /// At the home: whose turns are the next `count` in the channel's queue? The shard of `from` has the messages.
    pub fn ask(
        &mut self,
        (channel, wish): (ChannelId, Wish),
        from: ClientId,
        count: usize,
        (number, epoch): (u64, u64),
        out: &mut Actions,
    ) {
        let turns = self.turns((channel, wish), from, count, Taken::default());
        if let Some(asker) = self.toward(from.life, from.shard) {
            let to = (from.life, from.shard);
            self.forward(asker, Mail::Turns { to, number, epoch, turns }, None, out);
        }
    }

    fn turns(&mut self, (channel, wish): (ChannelId, Wish), from: ClientId, count: usize, taken: Taken) -> Turns {
        match self.homes.get_mut(&channel) {
            Some(home) => turns_in(&mut home.queue, wish, from, count, taken),
            None => Turns::Gone,
        }
    }

    /// At the shard that asked: the home has said whose turns they are. Those of a dead home may come when the next ones are about
    /// to be told who stands where: they count for nothing, and are asked for again.
    pub fn taken(&mut self, number: u64, epoch: u64, turns: &Turns, out: &mut Actions) {
        let is_leaving = mutant!(SpendsNoTurns) && self.asks.is_held();
        if epoch < self.spent || is_leaving {
            return;
        }
        for run in self.asks.take(number) {
            match &run.awaited {
                Awaited::Turns(_) => self.hand_out(&run, turns, epoch, out),
                Awaited::Earlier(origins) => {
                    self.send_replies((run.channel, run.from), origins, &run.frames, None, out);
                }
            }
        }
    }

    /// Hands the messages of a run to those whose turns they are.
    fn hand_out(&mut self, run: &Run, turns: &Turns, epoch: u64, out: &mut Actions) {
        let Run { channel, from, frames, .. } = run;
        let (channel, from, slot) = (*channel, *from, self.roster.find(*channel));
        match turns {
            Turns::Taken(taken) => self.hand_over((channel, from, slot), taken, frames, epoch, out),
            Turns::Back => {
                let all = (frames.clone(), frame::count(frames));
                self.give(WayBill { slot, from, to: from, tell: false }, None, all, out);
            }
            Turns::Nobody => {
                let refused = std::iter::repeat_n((from, Refusal::NoRecipient), frame::count(frames));
                self.refused.extend(refused);
            }
            // Word of the channel's end, and a close with a code, is on its way to everybody on it.
            Turns::Gone => self.metrics.add(Counter::Undelivered, frame::count(frames) as u64),
        }
    }

    /// Brings replies to their origins, behind whatever their sender has sent before.
    pub(super) fn reply(&mut self, sender: Sender, frames: Bytes, out: &mut Actions) {
        let Sender { client: from, conn, channel, .. } = sender;
        let overtakes = mutant!(RepliesOvertake);
        let mut origins = std::mem::take(&mut self.origins);
        if self.asks.has_of(from) && !overtakes {
            let count = origins.len();
            self.asks.add(Run { channel, from, awaited: Awaited::Earlier(origins), frames }, count);
            return self.pause_if_full(conn, out);
        }
        self.send_replies((channel, from), &origins, &frames, Some(conn), out);
        origins.clear();
        self.origins = origins;
    }

    fn pause_if_full(&mut self, conn: ConnId, out: &mut Actions) {
        if self.asks.is_full() && self.asks.pause(conn) {
            self.metrics.add(Counter::Paused, 1);
            out.push(Action::Pause { conn });
        }
    }
}

/// Takes the next `count` turns of a queue for the messages of `from`. `taken` is memory for them.
fn turns_in(queue: &mut Queue, wish: Wish, from: ClientId, count: usize, mut taken: Taken) -> Turns {
    taken.clear(count);
    let (clients, mut first) = (queue.len(), None);
    while taken.turns().len() < count {
        let turn = match wish {
            Wish::Pull => queue.choose(from),
            Wish::Request => queue.choose_other(from),
        };
        let Some(turn) = turn else {
            // All of a run fare alike: who takes one message, and has left the queue for it, stands there again.
            for (client, _) in taken.iter().filter(|(client, _)| client.is_once()) {
                queue.to_tail(client);
            }
            return if wish == Wish::Pull { Turns::Back } else { Turns::Nobody };
        };
        let before = taken.turns().len();
        taken.push(turn);
        if before == 0 {
            first = Some(turn.client);
        } else if first.take_if(|first| *first == turn.client).is_some() && queue.len() == clients {
            // The queue has gone round once and nobody has left it, so every further round is like that one.
            let times = (count - before - 1) / before;
            taken.repeat(before, times, clients as u64);
            queue.skip_rounds(times);
        }
    }
    Turns::Taken(taken)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::auth::admission::TokenHash;
    use crate::base::id::{Life, ShardId};
    use crate::broker::encoding::Form;
    use crate::broker::table::Receiver;
    use crate::config::Config;
    use crate::model::catalogue::Channel;
    use crate::model::pattern::Pattern;
    use crate::model::pattern::queue::Turn;
    use crate::peer::{Handed, PeerMessage};
    use crate::wire::frame::OpCode;

    fn channel() -> ChannelId {
        ChannelId::from_bits(1, 4)
    }

    /// A shard with one client on a push-pull channel, which stands at place 5, in epoch 3.
    fn router() -> (Router, ClientId) {
        let life = Life(1);
        let mut router = Router::new(ShardId(0), life, &Config::default());
        let client = ClientId { life, shard: ShardId(0), serial: 2 };
        let (pattern, token) = (Pattern::PushPull, TokenHash::of("t"));
        let entry = Channel { pattern, client_limit: None, timeout_ms: None, token, history: None };
        let slot = router.roster.place(channel(), &entry, Time::ZERO);
        let conn = ConnId { index: 0, generation: 0 };
        let receiver = Receiver { conn, echo: true, form: Form::Frames, seated: true, stamp: Some(5) };
        router.roster.seat(slot, client.serial, receiver);
        router.sealed = 3;
        (router, client)
    }

    fn frames(count: usize) -> Bytes {
        let mut frames = BytesMut::new();
        (0..count).for_each(|_| frame::encode(&mut frames, OpCode::Text, b"x"));
        frames.freeze()
    }

    fn deliver(router: &mut Router, to: ClientId, epoch: Option<u64>, stamp: u64) -> (usize, Option<u64>) {
        let mut out = Actions::new();
        let from = ClientId { life: Life(9), ..to };
        let frames = frames(1);
        let handed = vec![Handed { serial: to.serial, stamp, start: 0, end: frames.len() }];
        router.deliver((channel(), from), epoch, ((to.life, to.shard), handed), &frames, &mut out);
        let sent = out.drain().filter(|action| matches!(action, Action::Send { .. })).count();
        (sent, router.roster.receiver(to.serial).and_then(|receiver| receiver.stamp))
    }

    #[test]
    fn a_message_is_given_whatever_has_become_of_the_epoch_of_its_turn() {
        let (mut router, client) = router();
        assert_eq!(deliver(&mut router, client, Some(2), 8), (1, Some(5)), "that place was told of already");
        assert_eq!(deliver(&mut router, client, Some(3), 8), (1, Some(8)));
        assert_eq!(deliver(&mut router, client, None, 9), (1, Some(8)), "replies move nobody");
    }

    #[test]
    fn what_one_client_gets_of_a_run_is_sent_as_one_in_its_order() {
        let (mut router, one) = router();
        let slot = router.roster.find(channel()).unwrap();
        let two = ClientId { serial: 7, ..one };
        let conn = ConnId { index: 1, generation: 0 };
        let receiver = Receiver { conn, echo: true, form: Form::Frames, seated: true, stamp: Some(6) };
        router.roster.seat(slot, two.serial, receiver);
        let (mut run, mut taken) = (BytesMut::new(), Taken::default());
        for (n, client) in [two, one, two, one, two].into_iter().enumerate() {
            frame::encode(&mut run, OpCode::Binary, &[n as u8]);
            taken.push(Turn { client, stamp: 10 + n as u64, passed: None });
        }
        let mut out = Actions::new();
        router.hand_over((channel(), one, Some(slot)), &taken, &run.freeze(), 3, &mut out);
        let sent = out.drain().map(|action| match action {
            Action::Send { conn, bytes } => (conn.index, frame::own(&bytes).map(|(_, p)| p[0]).collect()),
            other => panic!("{other:?}"),
        });
        assert_eq!(sent.collect::<Vec<(u32, Vec<u8>)>>(), [(1, vec![0, 2, 4]), (0, vec![1, 3])]);
        assert_eq!([one, two].map(|to| router.roster.receiver(to.serial).unwrap().stamp), [Some(13), Some(14)]);
    }

    /// Clients on three shards of one node.
    fn client(serial: u64) -> ClientId {
        ClientId { life: Life(1), shard: ShardId(serial as u16 % 3), serial }
    }

    /// A queue of client 0, which stays, and of others that may each take only one message.
    fn queue() -> impl Strategy<Value = Queue> {
        (vec(proptest::bool::weighted(0.1), 0..6), 0..6_u64).prop_map(|(once, place)| {
            let others =
                once.into_iter().zip(1..).map(|(once, n)| (n, if once { client(n).once() } else { client(n) }));
            Queue::restore(others.chain([(place, client(0))]).collect())
        })
    }

    /// A shard of three, on which its own of these clients are seated.
    fn shard(here: u16, clients: &[ClientId]) -> Router {
        let mut router = Router::new(ShardId(here), Life(1), &Config { shards: 3, ..Config::default() });
        let slot = router.roster.place_named(channel());
        for client in clients.iter().filter(|client| client.shard.0 == here) {
            let conn = ConnId { index: client.serial as u32, generation: 0 };
            let receiver = Receiver { conn, echo: true, form: Form::Frames, seated: true, stamp: None };
            router.roster.seat(slot, client.serial, receiver);
        }
        router
    }

    proptest! {
        #[test]
        fn turns_in_rounds_are_those_that_are_taken_one_by_one(
            mut queue in queue(),
            runs in vec((0..8_u64, 1..40_usize), 1..4),
        ) {
            let mut slow = queue.clone();
            for (sender, count) in runs {
                let mut expected = Taken::default();
                (0..count).for_each(|_| expected.push(slow.choose(client(sender)).unwrap()));
                let turns = turns_in(&mut queue, Wish::Pull, client(sender), count, Taken::default());
                prop_assert_eq!(turns, Turns::Taken(expected));
            }
        }

        #[test]
        fn each_client_gets_the_messages_of_its_turns_in_order_whatever_their_sizes(
            mut queue in queue(),
            sizes in vec(prop_oneof![6 => 1..9_usize, 1 => 500..520_usize, 1 => 4_080..4_100_usize], 1..40),
        ) {
            let turns = turns_in(&mut queue, Wish::Pull, client(3), sizes.len(), Taken::default());
            let Turns::Taken(taken) = turns else { panic!("{turns:?}") };
            let clients: Vec<ClientId> = taken.iter().map(|(client, _)| client).collect();
            let (mut run, mut expected, mut got) = (BytesMut::new(), Vec::new(), Vec::new());
            for ((size, to), n) in sizes.into_iter().zip(&clients).zip(0..) {
                frame::encode(&mut run, OpCode::Binary, &vec![n; size]);
                expected.push((to.serial as u32, vec![n; size]));
            }
            let (mut first, mut out, mut sends) = (shard(0, &clients), Actions::new(), Actions::new());
            first.hand_over((channel(), client(3), first.roster.find(channel())), &taken, &run.freeze(), 3, &mut out);
            for action in out.drain() {
                if let Action::Forward { message: PeerMessage::Mail(Mail::Deliver { from, to, parcel, .. }), peer } = action {
                    let mut other = shard(peer.0, &clients);
                    other.deliver((channel(), from), parcel.epoch, (to, parcel.handed), &parcel.frames, &mut sends);
                } else {
                    sends.push(action);
                }
            }
            for action in sends.drain() {
                let Action::Send { conn, bytes } = action else { panic!("{action:?}") };
                got.extend(frame::own(&bytes).map(|(_, payload)| (conn.index, payload.to_vec())));
            }
            got.sort_by_key(|(conn, _)| *conn);
            expected.sort_by_key(|(conn, _)| *conn);
            prop_assert_eq!(got, expected);
        }
    }

    #[test]
    fn a_place_in_the_queue_only_goes_up_whichever_way_word_of_it_comes() {
        let (mut router, client) = router();
        assert_eq!(deliver(&mut router, client, Some(3), 8), (1, Some(8)));
        assert_eq!(deliver(&mut router, client, Some(3), 7), (1, Some(8)));
    }

    #[test]
    fn turns_are_taken_until_all_homes_have_stopped_giving_them() {
        let (mut router, client) = router();
        let ask = |router: &mut Router| {
            let run = Run { channel: channel(), from: client, awaited: Awaited::Turns(Wish::Pull), frames: frames(1) };
            router.asks.add(run, 1)
        };
        let mut out = Actions::new();
        let number = ask(&mut router);
        router.asks.hold(true);
        router.taken(number, 2, &Turns::Back, &mut out);
        assert_eq!(
            (out.drain().count(), router.asks.is_empty()),
            (1, true),
            "its home has stopped, and gave it before"
        );
        let number = ask(&mut router);
        router.spent = 3;
        router.taken(number, 2, &Turns::Back, &mut out);
        assert!(out.drain().next().is_none() && router.asks.open() == [number], "a dead home's word came too late");
        router.taken(number, 3, &Turns::Back, &mut out);
        assert_eq!((out.drain().count(), router.asks.is_empty()), (1, true));
    }
}

//! Mail of other shards and nodes, and what this shard makes of it.

use super::Shard;
use super::clients::Applicant;
use crate::action::Actions;
use crate::auth::admission::Verdict;
use crate::base::id::{ChannelId, ClientId, ShardId};
use crate::base::time::Time;
use crate::broker::flow_control::Credit;
use crate::broker::history::Notice;
use crate::broker::owner::Full;
use crate::broker::router::WayBill;
use crate::model::refusal::Refusal;
use crate::peer::{Address, Handed, Mail, Parcel, PeerId, PeerMessage};

/// The epoch of an answer that no home has given: it counts in all.
pub(super) const ANY_EPOCH: u64 = 0;

/// What a shard makes of mail.
pub(super) enum Heard {
    /// It is dealt with.
    Done,
    /// It went on to this peer, whose window is full now.
    Full(PeerId),
    /// It is kept until this shard may decide; so is the credit for it.
    Kept,
}

impl Shard {
    /// One message from a shard of this node, which may be this one.
    pub(super) fn heard(&mut self, now: Time, from: ShardId, message: PeerMessage, out: &mut Actions) {
        match message {
            PeerMessage::Mail(mail) => self.heard_mail(now, PeerId::Shard(from), mail, out),
            PeerMessage::Order(order) if order.is_of_a_life() && self.is_behind(PeerId::Shard(from)) => {}
            PeerMessage::Order(order) => self.obey(now, from, order, out),
        }
    }

    /// Whether a sibling still speaks for a life of this node that is over here.
    fn is_behind(&self, peer: PeerId) -> bool {
        self.falls.is_behind(peer) && !mutant!(HearsEarlierLives)
    }

    /// One piece of mail from a peer, which may be this shard itself. Data from others is credited once it is dealt with.
    pub(super) fn heard_mail(&mut self, now: Time, peer: PeerId, mail: Mail, out: &mut Actions) {
        let data = mail.data().filter(|_| peer != self.me());
        let over = mail.is_of_a_life() && self.is_behind(peer);
        let heard = if over { Heard::Done } else { self.hear(now, peer, mail, out) };
        match (heard, data) {
            (Heard::Kept, _) | (Heard::Done | Heard::Full(_), None) => {}
            (Heard::Full(on), Some(bytes)) => self.router.windows.keep_back(on, peer, bytes),
            (Heard::Done, Some(bytes)) => {
                let credit = self.router.windows.dealt(peer, bytes);
                self.give_credit(credit, out);
            }
        }
    }

    /// This shard as its own peer.
    pub(super) fn me(&self) -> PeerId {
        PeerId::Shard(self.here)
    }

    fn hear(&mut self, now: Time, peer: PeerId, mail: Mail, out: &mut Actions) -> Heard {
        let (epoch, next) = (self.router.members.epoch(), self.router.next_hop(&mail));
        match (mail.asked_in(), &mail) {
            // What was asked in an epoch that is over is dropped: whoever asked asks again.
            (Some(asked), _) if asked < epoch => return Heard::Done,
            (Some(asked), _) if asked > epoch || (next.is_none() && !self.router.may_decide(now)) => {
                self.waiting.push_back((peer, mail));
                return Heard::Kept;
            }
            // A home that is not open yet will hear of the client's seat later than of its leaving.
            (_, Mail::Leave { .. }) if next.is_none() && (self.router.opened != epoch || !self.waiting.is_empty()) => {
                self.waiting.push_back((peer, mail));
                return Heard::Kept;
            }
            _ => {}
        }
        if matches!(mail, Mail::Piece { .. }) {
            self.rebalance.cluster.note_transfer(now);
        }
        if let Some(next) = next {
            return if self.router.is_gate() { self.relay(next, mail, out) } else { Heard::Done };
        }
        let is_for_the_dead = matches!(mail.address(), Some(Address::Shard(life, _)) if life != self.router.life);
        if is_for_the_dead && !mutant!(AnswersForTheDead) {
            self.bury(&mail, out);
            return Heard::Done;
        }
        self.take(now, peer, mail, out)
    }

    /// At the gate: mail for a shard of a node that has died meanwhile, and with it whoever was to get it.
    fn bury(&mut self, mail: &Mail, out: &mut Actions) {
        if let Mail::Deliver { from, to: (life, shard), parcel: Parcel { epoch, handed, .. }, .. } = mail {
            for Handed { serial, .. } in handed {
                let to = ClientId { life: *life, shard: *shard, serial: *serial };
                self.router.miss(WayBill { slot: None, from: *from, to, tell: epoch.is_none() }, out);
            }
            self.tell_refused(out);
        }
    }

    /// At the gate: mail that is for another shard or node.
    fn relay(&mut self, next: PeerId, mail: Mail, out: &mut Actions) -> Heard {
        self.router.forward(next, mail, None, out);
        if self.router.windows.is_full(next) { Heard::Full(next) } else { Heard::Done }
    }

    /// Mail that ends here.
    fn take(&mut self, now: Time, peer: PeerId, mail: Mail, out: &mut Actions) -> Heard {
        match mail {
            Mail::Seat { client, channel, pull, epoch } => {
                let (verdict, stamp) = self.seat(client, channel, pull);
                self.send_on(Mail::Seated { client, verdict, epoch, stamp }, out);
            }
            // The answer of an epoch that is over counts for nothing: the seat is asked for again.
            Mail::Seated { epoch, .. } if epoch < self.router.sealed && epoch != ANY_EPOCH => {}
            Mail::Seated { client, verdict, stamp, .. } => {
                // That the node or the address is full is said before anything is counted.
                let counted = !matches!(verdict, Verdict::NodeFull | Verdict::AddressFull);
                self.seated(now, client, verdict, stamp, counted, out);
            }
            Mail::Leave { client, channel } => {
                if let Some(home) = self.router.homes.get_mut(&channel) {
                    home.leave(client);
                }
            }
            Mail::Interest { channel } => self.interested(peer, channel, out),
            Mail::InterestNoted { channel } => match peer {
                PeerId::Shard(_) => self.interest_noted(channel, out),
                PeerId::Node(life) => self.node_noted(life, channel, out),
            },
            Mail::Disinterest { channel, active } => match peer {
                PeerId::Shard(shard) => self.sibling_disinterested(shard, channel, active, out),
                PeerId::Node(life) => self.node_disinterested(life, channel, active, out),
            },
            Mail::Survey { ticket, channels } => self.asked_for_tallies(peer, ticket, channels, out),
            Mail::Surveyed { ticket, tallies } => self.surveyed(now, ticket, peer, &tallies, out),
            Mail::Publish { channel, from, back, frames } => {
                if let Some(full) = self.router.land(channel, &frames, from, back, out) {
                    return Heard::Full(full);
                }
            }
            Mail::Ask { channel, from, wish, count, number, epoch } => {
                self.router.ask((channel, wish), from, count.0, (number, epoch), out);
            }
            Mail::Turns { number, epoch, turns, .. } => {
                self.router.taken(number, epoch, &turns, out);
                self.tell_refused(out);
                if !self.errands.is_empty() {
                    self.follow_turns(out);
                }
                let resumed = self.router.asks.resumed();
                self.resume_all(resumed, out);
            }
            Mail::Deliver { channel, from, to, parcel: Parcel { epoch, handed, frames } } => {
                self.seat_the_chosen(now, epoch, &handed, out);
                self.router.deliver((channel, from), epoch, (to, handed), &frames, out);
                self.tell_refused(out);
            }
            Mail::OriginGone { client } => self.tell(client, Refusal::OriginGone, out),
            Mail::Reported { epoch, ledger, more } => self.reported(peer, epoch, *ledger, more, out),
            Mail::Credit { bytes } => {
                let (resumed, credits) = self.router.windows.credited(peer, bytes);
                self.resume_all(resumed, out);
                self.give_credit(credits, out);
                self.go_on_with_histories(now, out);
                self.schedule_page_requests(now);
            }
            Mail::Held { step, life, epoch } => self.held(peer, step, (life, epoch), out),
            Mail::Whisper { channel, from, note } => {
                if let Some(full) = self.whispered(now, channel, from, &note, out) {
                    return Heard::Full(full);
                }
            }
            Mail::Word { from, note, .. } => match Notice::decode(&note) {
                Some(notice) => self.handle_notice(now, from, notice, out),
                None => self.hear_word(now, from, note, out),
            },
            mail => return self.take_kept(now, mail, out),
        }
        Heard::Done
    }

    /// Mail about histories that ends here.
    pub(super) fn take_kept(&mut self, now: Time, mail: Mail, out: &mut Actions) -> Heard {
        match mail {
            Mail::Put { channel, epoch, put } => self.put(now, channel, epoch, put, out),
            Mail::Read { channel, epoch, question } => self.request_page(now, channel, epoch, question, out),
            Mail::Live { channel, epoch, live } => {
                return self.live(now, channel, epoch, *live, out).map_or(Heard::Done, Heard::Full);
            }
            Mail::Kept { channel, number, end, .. } => self.kept(channel, number, end, out),
            Mail::Page { channel, epoch, page, .. } => self.page_came(now, channel, epoch, *page, out),
            Mail::Unfollow { channel, from, ticket, .. } => self.unfollowed(channel, from, ticket),
            Mail::Copies { epoch, copies } => self.copies_reported(epoch, copies),
            // At home again, or on its way back.
            Mail::Trip { to, home, ticket } if to == home => self.trip_is_over(ticket.0, out),
            Mail::Trip { home, ticket, .. } => self.send_on(Mail::Trip { to: home, home, ticket }, out),
            Mail::Marks { .. }
            | Mail::Mark { .. }
            | Mail::Marked { .. }
            | Mail::AskHooks { .. }
            | Mail::HookStates { .. } => {
                self.hear_of_hooks(now, mail, out);
            }
            mail => self.hear_of_copies(now, mail, out),
        }
        Heard::Done
    }

    /// Whoever's turn it is has a seat: the message may come sooner than the home's word of that, as it comes another way.
    fn seat_the_chosen(&mut self, now: Time, epoch: Option<u64>, handed: &[Handed], out: &mut Actions) {
        if self.applicants.is_empty()
            || epoch.is_none_or(|epoch| epoch < self.router.sealed)
            || mutant!(TurnsSeatNobody)
        {
            return;
        }
        for Handed { serial, stamp, .. } in handed {
            if let Some(client) =
                self.applicants.get(serial).filter(|applicant| applicant.has_asked()).map(Applicant::client)
            {
                self.seated(now, client, Verdict::Seated, Some(*stamp), true, out);
            }
        }
    }

    /// Sends mail that says itself where it goes.
    pub(super) fn send_on(&mut self, mail: Mail, out: &mut Actions) {
        let next = self.router.next_hop(&mail).unwrap_or(self.me());
        self.router.forward(next, mail, None, out);
    }

    pub(super) fn give_credit(&mut self, credits: impl IntoIterator<Item = Credit>, out: &mut Actions) {
        for (peer, bytes) in credits {
            self.router.forward(peer, Mail::Credit { bytes }, None, out);
        }
    }

    /// Sockets whose messages are no longer too many go on, if nothing else is against it.
    pub(super) fn resume_all(&mut self, conns: impl IntoIterator<Item = crate::base::id::ConnId>, out: &mut Actions) {
        for conn in conns {
            if let Some(session) = self.sessions.take(conn) {
                self.resume(&session, out);
                self.put_back(session);
            }
        }
    }

    /// What waited until this shard may decide has its turn.
    pub(super) fn go_through_waiting(&mut self, now: Time, out: &mut Actions) {
        for (peer, mail) in std::mem::take(&mut self.waiting) {
            self.heard_mail(now, peer, mail, out);
        }
    }

    /// At the home: one seat, if there is one, and its place in the queue.
    fn seat(&mut self, client: ClientId, channel: ChannelId, pull: bool) -> (Verdict, Option<u64>) {
        let (Some(entry), Some(home)) = (self.catalogue.get(channel), self.router.homes.get_mut(&channel)) else {
            return (Verdict::Absent, None);
        };
        // Clients of a life that has ended may still hold seats that nobody here knows of.
        if entry.channel.client_limit.is_some()
            && self.router.members.lingering().next().is_some()
            && !mutant!(IgnoresLingering)
        {
            return (Verdict::Undecided, None);
        }
        match home.seat(&entry.channel, client, pull) {
            Ok(stamp) => (Verdict::Seated, stamp),
            Err(Full) => (Verdict::ChannelFull, None),
        }
    }
}

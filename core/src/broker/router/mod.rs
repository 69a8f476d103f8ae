//! The data plane of a shard: a client's message goes in, sends and forwards come out.
//!
//! Every hop runs one function and nothing returns upstream but credit and the word that a reply's origin has gone:
//! [`Router::take_in`] where the sender is, [`Router::land`] and [`Router::deliver`] where the receivers are. Where a pattern
//! must decide, the sender's shard asks the channel's home first ([`Router::ask`], and back [`Router::taken`]); the messages
//! stay where they are meanwhile. What crosses to another node goes by way of both nodes' gates.
//!
//! Messages that one read brought and that go the same way are gathered into one run of bytes, so that a receiver costs one
//! reference per run and not one per message. Each receiver has a [`Form`] in which it wants them, and a run is written once in
//! each form. The router says nothing of its own to anybody: if a message reaches nobody, the shard is told why
//! ([`Refusal`]), and tells the sender.

mod decide;
mod guests;
mod kept;
mod shares;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::action::{Action, Actions};
use crate::base::id::{ChannelId, ClientId, ConnId, GATE, Life, ShardId};
use crate::base::time::Time;
use crate::broker::assignments::Asks;
use crate::broker::encoding::{Form, Place, Scribe};
use crate::broker::flow_control::Windows;
use crate::broker::history::Outgoing;
use crate::broker::owner::{Homes, home_of};
use crate::broker::table::{Local, Roster, SlotIndex, Way};
use crate::config::Config;
use crate::model::members::Members;
use crate::model::pattern::To;
use crate::model::pattern::envelope::{self, Envelope};
use crate::model::refusal::Refusal;
use crate::peer::{Address, Mail, Order, PeerId, PeerMessage, Taken, Wish};
use crate::telemetry::metrics::{Counter, Metrics};
use crate::wire::frame;
use crate::wire::message::Kind;
use crate::wire::payload::{Gathered, Payload};

use shares::Shares;

/// Bytes that the buffer for outgoing frames is made with; a run of messages ends when it has as many.
const BUFFER: usize = 64 << 10;
/// Messages of one run, at most: what a list between nodes holds.
const RUN_MAX: usize = 4096;

/// Whose message it is: what the seat said, so that nothing is looked up.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    /// The client.
    pub client: ClientId,
    /// Its connection.
    pub conn: ConnId,
    /// Its channel.
    pub channel: ChannelId,
    /// The channel's place in the roster.
    pub slot: SlotIndex,
    /// How messages that come back to it are written.
    pub form: Form,
}

/// One message's way.
#[derive(Clone, Copy, Debug)]
pub struct WayBill {
    /// The channel's place in this shard's roster, if it has one.
    pub slot: Option<SlotIndex>,
    /// Who sent it.
    pub from: ClientId,
    /// Who gets it.
    pub to: ClientId,
    /// Whether the sender is told when the receiver has gone.
    pub tell: bool,
}

/// Where the messages of a run go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    /// To those whom the channel's pattern says.
    To(To),
    /// Each to the client whose request it answers.
    Origins,
    /// To the channel's home, which keeps them.
    Home,
}

/// Messages of one sender that go the same way and have not been sent yet.
#[derive(Clone, Copy, Debug)]
struct Run {
    sender: Sender,
    route: Route,
    /// When the first of them was taken in.
    since: Time,
}

/// The data plane of one shard.
pub struct Router {
    here: ShardId,
    shards: u16,
    /// The node's present life.
    pub life: Life,
    /// Who is in the cluster.
    pub members: Members,
    /// The epoch whose homes are open on this shard; 0 for none.
    pub opened: u64,
    /// The newest epoch before which this shard has told how it stands; 0 for none.
    pub sealed: u64,
    /// The newest epoch before which turns count for nothing any more on this shard; 0 for none.
    pub spent: u64,
    /// Until when this node may decide.
    pub lease: Time,
    /// Who is on which channel.
    pub roster: Roster,
    /// The channels that this shard decides for.
    pub homes: Homes,
    /// What is under way to other shards and nodes.
    pub windows: Windows,
    /// Messages of this shard's clients that wait for their turns.
    pub asks: Asks,
    /// Messages of this shard's clients that the homes of their channels have not confirmed.
    pub outgoing: Outgoing,
    /// What this shard said to itself.
    pub inbox: VecDeque<PeerMessage>,
    /// On the gate: what goes to other nodes.
    pub outbox: VecDeque<(Life, Mail)>,
    /// The figures of this shard.
    pub metrics: Metrics,
    /// Writes messages as their receivers want them.
    pub scribe: Scribe,
    /// Clients of this shard with messages that have turned out to reach nobody. Whoever calls the router empties it; one call adds
    /// no more than the runs that it deals with have messages.
    pub refused: Vec<(ClientId, Refusal)>,
    /// The run that is being gathered, how many messages it has, and their frames.
    run: Option<Run>,
    messages: usize,
    buffer: BytesMut,
    /// Whom the replies of the run are for.
    origins: Vec<ClientId>,
    /// The longest run that `buffer` has held.
    stretched: usize,
    /// The run that is being handed out, by where it goes: working memory.
    shares: Shares,
    /// Turns that are handed out at once: working memory.
    taken: Taken,
    /// Where a request gets its origin: working memory, as long as the longest request.
    request: BytesMut,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("here", &self.here).field("roster", &self.roster).finish_non_exhaustive()
    }
}

impl Router {
    /// The data plane of shard `here` of a node in its first life.
    pub fn new(here: ShardId, life: Life, config: &Config) -> Self {
        let shards = config.shards.max(1);
        let window = config.peer_window_bytes;
        Router {
            here,
            shards,
            life,
            members: Members::new(),
            opened: 0,
            sealed: 0,
            spent: 0,
            lease: Time::ZERO,
            roster: Roster::new(),
            homes: Homes::new(),
            windows: Windows::new(shards, window),
            asks: Asks::new(window, config.asks_max),
            outgoing: Outgoing::new(window / 4),
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
            metrics: Metrics::default(),
            scribe: Scribe::new(),
            refused: Vec::new(),
            run: None,
            messages: 0,
            buffer: BytesMut::with_capacity(BUFFER),
            stretched: 0,
            origins: Vec::new(),
            shares: Shares::default(),
            taken: Taken::default(),
            request: BytesMut::new(),
        }
    }

    /// Whether this shard has the links to other nodes.
    pub fn is_gate(&self) -> bool {
        self.here == GATE
    }

    /// Whether homes on this shard may decide: their epoch is the present one and open, and the lease lasts.
    pub fn may_decide(&self, now: Time) -> bool {
        let is_open = self.opened == self.members.epoch() || mutant!(DecidesInSealedEpoch);
        let has_lease = now < self.lease || mutant!(ServesWithoutLease);
        self.opened > 0 && is_open && has_lease
    }

    /// The next hop to a shard of a live node; `None` if the life has ended.
    pub fn toward(&self, life: Life, shard: ShardId) -> Option<PeerId> {
        if life == self.life {
            return (shard.0 < self.shards).then_some(PeerId::Shard(shard));
        }
        self.members.node_of(life)?;
        Some(if self.is_gate() { PeerId::Node(life) } else { PeerId::Shard(GATE) })
    }

    /// The next hop to the shard that decides for a channel; `None` while no node is live.
    pub fn home(&self, channel: ChannelId) -> Option<PeerId> {
        let life = self.members.home(channel)?;
        self.toward(life, home_of(channel, self.shards))
    }

    /// Whether this shard decides for a channel.
    pub fn is_home(&self, channel: ChannelId) -> bool {
        self.home(channel) == Some(PeerId::Shard(self.here))
    }

    /// The other shards of the node.
    pub fn others(&self) -> impl Iterator<Item = ShardId> + use<> {
        let here = self.here;
        (0..self.shards).map(ShardId).filter(move |shard| *shard != here)
    }

    /// Where mail goes on to from here: to a client's shard, to a channel's home. `None` where it ends here, or where nobody is
    /// left to take it.
    pub fn next_hop(&self, mail: &Mail) -> Option<PeerId> {
        if mutant!(DropsLeave) && matches!(mail, Mail::Leave { client, .. } if client.life == self.life) {
            return None;
        }
        let hop = match mail.address()? {
            Address::Home(channel) => self.home(channel),
            Address::Shard(life, shard) => self.toward(life, shard),
        };
        hop.filter(|peer| *peer != PeerId::Shard(self.here))
    }

    /// A message from a client of this shard. Call [`Router::flush`] when the read that brought it is used up, and then see whom
    /// [`Router::refused`] names: for many messages it is only known later that they reach nobody.
    ///
    /// # Errors
    /// It goes to nobody, and its sender is to be told, behind what became of its earlier messages.
    #[inline(always)]
    pub fn take_in(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: &[u8],
        out: &mut Actions,
    ) -> Result<(), Refusal> {
        let Some(local) = self.roster.at(sender.slot) else { return Ok(()) };
        local.active = now;
        let (pattern, way) = (local.pattern, local.way);
        self.metrics.message_in(pattern, payload.len());
        let route = match way {
            Way::Plain(to) => Route::To(to),
            Way::Envelopes(requests) => self.read_envelope(sender, requests, payload)?,
            Way::Kept => Route::Home,
        };
        self.turn_to(now, sender, route, out);
        let is_request = matches!(way, Way::Envelopes(_)) && route != Route::Origins;
        let message = if is_request { &self.request[..] } else { payload };
        frame::encode(&mut self.buffer, kind.opcode(), message);
        self.messages += 1;
        if self.is_run_full() {
            self.flush(out);
        }
        Ok(())
    }

    /// As [`Router::take_in`], but a message that fills a run by itself leaves in the memory in which it was gathered.
    #[inline(always)]
    pub(crate) fn take_over(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: Payload<'_>,
        out: &mut Actions,
    ) -> Result<(), Refusal> {
        match payload {
            Payload::Borrowed(payload) => self.take_in(now, sender, kind, payload, out),
            Payload::Gathered(payload) => self.take_gathered(now, sender, kind, payload, out),
        }
    }

    #[inline(never)]
    fn take_gathered(
        &mut self,
        now: Time,
        sender: &Sender,
        kind: Kind,
        payload: Gathered,
        out: &mut Actions,
    ) -> Result<(), Refusal> {
        let Some(local) = self.roster.at(sender.slot) else { return Ok(()) };
        let route = match (local.way, payload.len()) {
            (Way::Envelopes(_), _) | (_, ..BUFFER) => return self.take_in(now, sender, kind, &payload, out),
            (Way::Plain(to), _) => Route::To(to),
            (Way::Kept, _) => Route::Home,
        };
        local.active = now;
        self.metrics.message_in(local.pattern, payload.len());
        self.flush(out);
        self.send_frames(Run { sender: *sender, route, since: now }, payload.into_frame(kind.opcode()), 1, out);
        Ok(())
    }

    /// Takes further messages of the sender whose last one was just taken in, as long as they go its way whatever they say. It may
    /// stop before `next` has run out; [`Router::take_in`] is for the rest.
    #[inline(never)]
    pub fn extend_run<'m>(&mut self, mut next: impl FnMut() -> Option<(Kind, &'m [u8])>, out: &mut Actions) {
        let local = self.run.as_ref().and_then(|run| self.roster.at(run.sender.slot));
        let Some(&mut Local { pattern, way: Way::Plain(_) | Way::Kept, .. }) = local else { return };
        let (before, mut bytes) = (self.messages, 0);
        while !self.is_run_full()
            && let Some((kind, payload)) = next()
        {
            frame::encode(&mut self.buffer, kind.opcode(), payload);
            self.messages += 1;
            bytes += payload.len();
        }
        self.metrics.messages_in(pattern, (self.messages - before) as u64, bytes);
        if self.is_run_full() {
            self.flush(out);
        }
    }

    fn is_run_full(&self) -> bool {
        self.buffer.len() >= BUFFER || self.messages >= RUN_MAX
    }

    /// Reads a request or a reply: where it goes. A request is then written anew, with its sender's name on it.
    fn read_envelope(&mut self, sender: &Sender, requests: To, payload: &[u8]) -> Result<Route, Refusal> {
        match envelope::parse(payload) {
            Err(malformed) => Err(Refusal::Malformed(malformed)),
            Ok(Envelope::Reply(reply)) => {
                // If other messages are gathered now, they are sent before this one is, and leave the list alone.
                self.origins.push(ClientId::parse(reply.origin()).ok_or(Refusal::OriginGone)?);
                Ok(Route::Origins)
            }
            Ok(Envelope::Request(request)) => {
                let here = self.here;
                let has_others = |local: &mut Local| local.has_others(sender.client, here);
                if requests == To::Others && !self.roster.at(sender.slot).is_some_and(has_others) {
                    return Err(Refusal::NoRecipient);
                }
                self.request.clear();
                envelope::write_request(&mut self.request, payload, &request, sender.client);
                Ok(Route::To(requests))
            }
        }
    }

    /// The next message goes this way. What has been gathered is sent first if it goes another.
    #[inline]
    fn turn_to(&mut self, now: Time, sender: &Sender, route: Route, out: &mut Actions) {
        let continues = |open: &Run| open.route == route && open.sender.conn == sender.conn;
        if !self.run.as_ref().is_some_and(continues) {
            self.flush(out);
            // Once all earlier runs are written the buffer is used from its start again, which is still in the cache.
            _ = self.buffer.try_reclaim(BUFFER);
            self.run = Some(Run { sender: *sender, route, since: now });
        }
    }

    /// Sends what has been gathered. To be called at the end of every read, and before anything else is sent to a socket
    /// that may be among the receivers.
    #[inline]
    pub fn flush(&mut self, out: &mut Actions) {
        if let Some(run) = self.run.take() {
            self.send(run, out);
        }
    }

    fn send(&mut self, run: Run, out: &mut Actions) {
        let frames = self.buffer.split().freeze();
        self.stretched = self.stretched.max(frames.len());
        if self.stretched > BUFFER && frames.len() < self.stretched / 2 {
            // Whoever is slow to take a run keeps its buffer: what has grown for a long one is not used for shorter ones.
            self.buffer = BytesMut::with_capacity(BUFFER);
            self.stretched = 0;
        }
        let messages = std::mem::take(&mut self.messages);
        self.send_frames(run, frames, messages, out);
    }

    #[inline(always)]
    fn send_frames(&mut self, run: Run, mut frames: Bytes, messages: usize, out: &mut Actions) {
        let Run { sender, route, since } = run;
        match route {
            Route::Home => self.keep(sender, None, frames, out),
            Route::Origins => self.reply(sender, frames, out),
            Route::To(To::Next) => self.take_turns(since, (sender, Wish::Pull), (frames, messages), out),
            Route::To(To::NextOther) => self.take_turns(since, (sender, Wish::Request), (frames, messages), out),
            Route::To(To::Sender) => {
                self.metrics.messages_out(messages as u64, frames.len());
                self.scribe.write(&mut frames, sender.form, Place::Passing);
                out.push(Action::Send { conn: sender.conn, bytes: frames });
            }
            Route::To(to @ (To::Everyone | To::Others)) => {
                self.publish(sender, &frames, messages, to == To::Everyone, out);
            }
        }
    }

    /// To every receiver on the channel, wherever it is; to the sender too if `back`.
    fn publish(&mut self, sender: Sender, frames: &Bytes, messages: usize, back: bool, out: &mut Actions) {
        self.fan_out(sender.slot, frames, messages, sender.client, back, out);
        let (from, channel) = (sender.client, sender.channel);
        let publish = || Mail::Publish { channel, frames: frames.clone(), from, back };
        self.send_out(sender.slot, publish, Some(sender.conn), out);
    }

    /// To every other shard that has receivers on a channel, wherever it is. `source` is paused if there is too much.
    pub fn send_out(&mut self, slot: SlotIndex, mail: impl Fn() -> Mail, source: Option<ConnId>, out: &mut Actions) {
        let Some(local) = self.roster.at(slot) else { return };
        let channel = local.id;
        // Lent, not copied: who is elsewhere does not change while they are told.
        let elsewhere = std::mem::take(&mut local.elsewhere);
        let abroad = local.abroad;
        for shard in &elsewhere {
            self.forward(PeerId::Shard(*shard), mail(), source, out);
        }
        if abroad && self.is_gate() {
            self.cross(channel, mail, source, out);
        } else if abroad && !elsewhere.contains(&GATE) {
            self.forward(PeerId::Shard(GATE), mail(), source, out);
        }
        if let Some(local) = self.roster.at(slot) {
            local.elsewhere = elsewhere;
        }
    }

    /// To every receiver here, but for a sender that is not to have it back.
    pub fn fan_out(
        &mut self,
        slot: SlotIndex,
        frames: &Bytes,
        messages: usize,
        from: ClientId,
        back: bool,
        out: &mut Actions,
    ) {
        let own = (from.life == self.life && from.shard == self.here).then_some(from.serial);
        let Some(local) = self.roster.at(slot) else { return };
        let mut copies = self.scribe.copies(frames, Place::Passing);
        let mut receivers = 0;
        for (serial, receiver) in local.receivers.iter() {
            if Some(*serial) == own && !(back && receiver.echo) {
                continue;
            }
            receivers += 1;
            let bytes = match receiver.form {
                Form::Frames => frames.clone(),
                Form::Held => {
                    self.inbox.push_back(Order::Caught(*serial, frames.clone()).into());
                    continue;
                }
                form => copies.get(form),
            };
            out.push(Action::Send { conn: receiver.conn, bytes });
        }
        self.metrics.messages_out((messages * receivers) as u64, frames.len() * receivers);
    }

    /// On the gate: to every node that has clients on a channel. Says which window is full now, if one is.
    fn cross(
        &mut self,
        channel: ChannelId,
        publish: impl Fn() -> Mail,
        source: Option<ConnId>,
        out: &mut Actions,
    ) -> Option<PeerId> {
        if mutant!(ForgetsTellAbroad) {
            return None;
        }
        let nodes = self.roster.find(channel).and_then(|slot| self.roster.at(slot)?.nodes.as_deref_mut());
        // Lent, not copied, as above.
        let interested = nodes.map(|nodes| std::mem::take(&mut nodes.interested)).unwrap_or_default();
        if interested.is_empty() {
            return None;
        }
        let mut full = None;
        for life in &interested {
            let peer = PeerId::Node(*life);
            self.forward(peer, publish(), source, out);
            full = self.windows.is_full(peer).then_some(peer).or(full);
        }
        if let Some(local) = self.roster.find(channel).and_then(|slot| self.roster.at(slot)) {
            local.nodes().interested = interested;
        }
        full
    }

    /// A run from another shard or node has arrived. At the gate it goes on: what a sibling took in, to other nodes; what
    /// another node took in, to the siblings. Says which window is full now, if one is.
    pub fn land(
        &mut self,
        channel: ChannelId,
        frames: &Bytes,
        from: ClientId,
        back: bool,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let slot = self.roster.find(channel)?;
        let messages = frame::count(frames);
        self.fan_out(slot, frames, messages, from, back, out);
        self.hand_on(slot, from.life, || Mail::Publish { channel, frames: frames.clone(), from, back }, out)
    }

    /// At the gate: what has arrived for all who listen to a channel goes on. Says which window is full now, if one is.
    pub fn hand_on(
        &mut self,
        slot: SlotIndex,
        from: Life,
        mail: impl Fn() -> Mail,
        out: &mut Actions,
    ) -> Option<PeerId> {
        if !self.is_gate() {
            return None;
        }
        let local = self.roster.at(slot)?;
        if from == self.life {
            let channel = local.id;
            return self.cross(channel, mail, None, out);
        }
        let siblings: Vec<ShardId> = local.elsewhere.iter().copied().collect();
        let mut full = None;
        for shard in siblings {
            let peer = PeerId::Shard(shard);
            self.forward(peer, mail(), None, out);
            full = self.windows.is_full(peer).then_some(peer).or(full);
        }
        full
    }

    /// Gives so many messages to a client of this shard, which goes to this place in the queue.
    fn give(&mut self, way: WayBill, stamp: Option<u64>, (mut frames, count): (Bytes, usize), out: &mut Actions) {
        let WayBill { slot, to, .. } = way;
        let local =
            slot.filter(|_| to.shard == self.here && to.life == self.life).and_then(|slot| self.roster.at(slot));
        let receiver = local.and_then(|local| local.receivers.get_mut(&to.serial)).map(|receiver| {
            receiver.stamp = receiver.stamp.max(stamp);
            *receiver
        });
        match receiver {
            Some(receiver) => {
                self.metrics.messages_out(count as u64, frames.len());
                match receiver.form {
                    Form::Frames => {}
                    Form::Held => return self.inbox.push_back(Order::Caught(to.serial, frames).into()),
                    form => self.scribe.write(&mut frames, form, Place::Passing),
                }
                out.push(Action::Send { conn: receiver.conn, bytes: frames });
            }
            None if self.is_guest(way) => self.inbox.push_back(Order::Caught(to.serial, frames).into()),
            None => (0..count).for_each(|_| self.miss(way, out)),
        }
    }

    /// The receiver is not there any more.
    pub fn miss(&mut self, way: WayBill, out: &mut Actions) {
        let WayBill { from, tell, .. } = way;
        match self.toward(from.life, from.shard).filter(|_| tell) {
            Some(PeerId::Shard(shard)) if shard == self.here => self.refused.push((from, Refusal::OriginGone)),
            Some(peer) => self.forward(peer, Mail::OriginGone { client: from }, None, out),
            // Whoever sent it is gone.
            None if tell => {}
            None => self.metrics.add(Counter::Undelivered, 1),
        }
    }

    /// Hands mail to a peer, which may be this shard; pauses its source when the peer's window is full.
    pub fn forward(&mut self, peer: PeerId, mail: Mail, source: Option<ConnId>, out: &mut Actions) {
        if peer == PeerId::Shard(self.here) {
            return self.inbox.push_back(mail.into());
        }
        let data = mail.data();
        let full = data.is_some_and(|bytes| self.windows.sent(peer, bytes));
        self.metrics.add(Counter::PeerMessages, 1);
        self.metrics.add(Counter::PeerBytes, data.map_or(0, |bytes| bytes as u64));
        match peer {
            PeerId::Shard(peer) => out.push(Action::Forward { peer, message: mail.into() }),
            PeerId::Node(life) => self.outbox.push_back((life, mail)),
        }
        if let (true, Some(conn)) = (full, source)
            && self.windows.pause(peer, conn)
        {
            self.metrics.add(Counter::Paused, 1);
            out.push(Action::Pause { conn });
        }
    }

    /// Gives an order to a shard of this node, which may be this one.
    pub fn order(&mut self, shard: ShardId, order: Order, out: &mut Actions) {
        if shard == self.here {
            return self.inbox.push_back(order.into());
        }
        self.metrics.add(Counter::PeerMessages, 1);
        out.push(Action::Forward { peer: shard, message: order.into() });
    }

    /// Whether a socket is paused because too much of its is under way.
    pub fn is_paused(&self, conn: ConnId) -> bool {
        self.windows.is_paused(conn) || self.asks.is_paused(conn) || self.outgoing.is_paused(conn)
    }

    /// Whether the window of the next hop to a shard has room.
    pub(crate) fn has_room_toward(&self, (life, shard): (Life, ShardId)) -> bool {
        self.toward(life, shard).is_none_or(|hop| !self.windows.is_full(hop))
    }

    /// Returns the bytes of published messages that wait for another shard or node.
    #[inline]
    pub(crate) fn bytes_in_transit(&self) -> usize {
        self.windows.excess() + self.asks.bytes() + self.outgoing.bytes()
    }

    /// Forgets a socket.
    pub fn forget(&mut self, conn: ConnId) {
        self.windows.forget(conn);
        self.asks.forget(conn);
        self.outgoing.forget(conn);
    }
}

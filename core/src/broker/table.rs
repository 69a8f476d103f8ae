//! Who is on a channel, as one shard sees it: its own receivers one by one, the other shards as a whole.
//!
//! A shard that has, or is about to have, clients on a channel says so to all others and seats nobody before they know
//! (*interest*); so a message that any shard takes in after a client's 101 reaches that client. The roster sends nothing
//! itself; it says what is to be said.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::dense::DenseMap;
use crate::base::id::{ChannelId, ClientId, ConnId, Life, ShardId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::broker::history::Reading;
use crate::model::catalogue::Channel;
use crate::model::pattern::{Messages, Pattern, To};

pub use crate::released::roster::Member;

/// Somebody on this shard who gets a channel's messages.
#[derive(Clone, Copy, Debug)]
pub struct Receiver {
    /// The connection that takes them there.
    pub conn: ConnId,
    /// Whether it wants to have its own messages back, where they go to everyone.
    pub echo: bool,
    /// How its messages are written.
    pub form: Form,
    /// Whether the channel's home seated it.
    pub seated: bool,
    /// Its place in the queue, if it stands there: the number that the home gave it last.
    pub stamp: Option<u64>,
}

/// What the other shards know of this one's clients on a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Announced {
    /// That there are none.
    No,
    /// So many have not yet said that they know.
    Under(usize),
    /// That there may be some.
    Yes,
}

/// What the gate knows of a channel on other nodes, and they of it here.
#[derive(Debug, Default)]
pub struct Nodes {
    /// Those that have clients on it.
    pub interested: BTreeSet<Life>,
    /// Siblings that have not yet said that they know that there are some.
    pub siblings_left: usize,
    /// Those that are told once all siblings know.
    pub to_note: Vec<Life>,
    /// What they know of this node's clients.
    pub told: Told,
}

/// What other nodes know of this one's clients on a channel.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Told {
    /// That there are none.
    #[default]
    No,
    /// These have not yet said that they know; then these shards are told.
    Under(BTreeSet<Life>, Vec<ShardId>),
    /// That there may be some.
    Yes,
}

/// Where the messages of a channel go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// All of them to those whom the pattern says.
    Plain(To),
    /// Requests to those whom the pattern says, and replies to their origins.
    Envelopes(To),
    /// To the home, which keeps them and sends them on.
    Kept,
}

impl Way {
    /// The way of a channel's messages.
    pub fn of(channel: &Channel) -> Self {
        match channel.pattern.rules().messages {
            _ if channel.history.is_some() => Way::Kept,
            Messages::Plain(to) => Way::Plain(to),
            Messages::Envelopes { requests } => Way::Envelopes(requests),
        }
    }
}

/// A channel on this shard.
#[derive(Debug)]
pub struct Local {
    /// Which.
    pub id: ChannelId,
    /// How its messages travel.
    pub pattern: Pattern,
    /// Where they go first.
    pub way: Way,
    /// How far its readers are, if it keeps a history.
    pub reading: Option<Box<Reading>>,
    /// Requests over HTTP that wait for replies, by serial number.
    pub guests: Option<Box<BTreeSet<u64>>>,
    /// Its clients here, by serial number.
    pub receivers: DenseMap<u64, Receiver>,
    /// The other shards of this node that have clients on it.
    pub elsewhere: BTreeSet<ShardId>,
    /// Whether other nodes have.
    pub abroad: bool,
    /// On the gate: what other nodes and this one know of each other's clients.
    pub nodes: Option<Box<Nodes>>,
    /// When a message last came in here, or at a shard that has told us since.
    pub active: Time,
    /// Clients that are between their request and their seat.
    applicants: usize,
    announced: Announced,
    /// Serial numbers of clients that wait until the others know.
    held: Vec<u64>,
}

impl Local {
    /// Serial numbers of clients that wait until every other shard knows of this one's interest.
    pub fn waiting(&self) -> &[u64] {
        &self.held
    }

    /// What the gate keeps about other nodes.
    pub fn nodes(&mut self) -> &mut Nodes {
        self.nodes.get_or_insert_default()
    }

    /// Whether this shard or a sibling has, or is about to have, clients on it.
    pub fn is_wanted_here(&self) -> bool {
        self.announced != Announced::No || !self.elsewhere.is_empty()
    }

    /// Whether nobody here or elsewhere has, or is about to have, anything to do with it.
    pub fn is_idle(&self) -> bool {
        let is_quiet = |nodes: &Nodes| {
            nodes.interested.is_empty()
                && nodes.siblings_left == 0
                && nodes.to_note.is_empty()
                && nodes.told == Told::No
        };
        let is_empty = self.receivers.is_empty() && self.applicants == 0 && self.held.is_empty();
        is_empty && !self.is_wanted_here() && !self.abroad && self.nodes.as_deref().is_none_or(is_quiet)
    }

    /// Whether a message of `sender` could reach anybody but it.
    pub fn has_others(&self, sender: ClientId, here: ShardId) -> bool {
        let own = sender.shard == here && self.receivers.contains_key(&sender.serial);
        self.receivers.len() > usize::from(own) || !self.elsewhere.is_empty() || self.abroad
    }
}

/// A place in the roster, given at the seat and good until the channel goes.
pub type SlotIndex = usize;

/// What is to be done for a client that wants a seat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    /// Everybody knows of this shard's interest: ask for the seat.
    Ready,
    /// Tell all others; the client comes out of [`Roster::noted`].
    Announce,
    /// That is under way already; the client comes out of [`Roster::noted`].
    Wait,
}

/// All channels that have or had clients on this shard, or about which others have said something.
#[derive(Debug, Default)]
pub struct Roster {
    slots: Vec<Option<Local>>,
    free: Vec<SlotIndex>,
    index: BTreeMap<ChannelId, SlotIndex>,
    /// Where each client of this shard is seated, by serial number.
    seats: DenseMap<u64, SlotIndex>,
}

impl Roster {
    /// Nobody.
    pub fn new() -> Self {
        Self::default()
    }

    /// The channel at a place.
    pub fn at(&mut self, slot: SlotIndex) -> Option<&mut Local> {
        self.slots.get_mut(slot)?.as_mut()
    }

    /// The place of a channel.
    pub fn find(&self, id: ChannelId) -> Option<SlotIndex> {
        self.index.get(&id).copied()
    }

    /// The channel by id.
    pub fn get(&self, id: ChannelId) -> Option<&Local> {
        self.slots.get(self.find(id)?)?.as_ref()
    }

    /// The channel's place, made if it had none.
    pub fn place(&mut self, id: ChannelId, channel: &Channel, since: Time) -> SlotIndex {
        let reads = channel.history.is_some();
        self.find(id).unwrap_or_else(|| self.open(id, channel.pattern, Way::of(channel), reads, since))
    }

    /// The place of a channel that no catalogue has: what is sent there goes to everybody on it.
    pub fn place_named(&mut self, id: ChannelId) -> SlotIndex {
        let (pattern, way) = (Pattern::PubSub, Way::Plain(To::Everyone));
        self.find(id).unwrap_or_else(|| self.open(id, pattern, way, false, Time::ZERO))
    }

    fn open(&mut self, id: ChannelId, pattern: Pattern, way: Way, reads: bool, since: Time) -> SlotIndex {
        let local = Local {
            id,
            pattern,
            way,
            reading: reads.then(Box::default),
            guests: None,
            receivers: DenseMap::default(),
            elsewhere: BTreeSet::new(),
            abroad: false,
            nodes: None,
            active: since,
            applicants: 0,
            announced: Announced::No,
            held: Vec::new(),
        };
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        if let Some(place) = self.slots.get_mut(slot) {
            *place = Some(local);
        }
        self.index.insert(id, slot);
        slot
    }

    /// Takes a channel out, with whoever was on it.
    pub fn remove(&mut self, id: ChannelId) -> Option<Local> {
        let slot = self.index.remove(&id)?;
        self.free.push(slot);
        let local = self.slots.get_mut(slot)?.take()?;
        for serial in local.receivers.keys() {
            self.seats.remove(serial);
        }
        Some(local)
    }

    /// Gives a client its new place in the queue, if that is behind the one it has.
    pub fn stamp(&mut self, serial: u64, stamp: u64) {
        let seat = self.seats.get(&serial).copied();
        if let Some(receiver) = seat.and_then(|slot| self.at(slot)?.receivers.get_mut(&serial)) {
            receiver.stamp = receiver.stamp.max(Some(stamp));
        }
    }

    /// All channels that this shard has heard of.
    pub fn locals(&self) -> impl Iterator<Item = &Local> {
        self.slots.iter().flatten()
    }

    /// All channels that this shard has heard of.
    pub fn locals_mut(&mut self) -> impl Iterator<Item = &mut Local> {
        self.slots.iter_mut().flatten()
    }

    /// A client of this shard, whatever its channel.
    pub fn receiver(&self, serial: u64) -> Option<&Receiver> {
        let slot = *self.seats.get(&serial)?;
        self.slots.get(slot)?.as_ref()?.receivers.get(&serial)
    }

    /// A client wants a seat; `others` is the number of other shards.
    pub fn enter(&mut self, slot: SlotIndex, serial: u64, others: usize) -> Entry {
        let Some(local) = self.at(slot) else { return Entry::Ready };
        local.applicants += 1;
        match local.announced {
            Announced::Yes => Entry::Ready,
            Announced::No if others == 0 => {
                local.announced = Announced::Yes;
                Entry::Ready
            }
            Announced::No => {
                local.announced = Announced::Under(others);
                local.held.push(serial);
                Entry::Announce
            }
            Announced::Under(_) => {
                local.held.push(serial);
                Entry::Wait
            }
        }
    }

    /// Another shard knows of our interest: once all do, these clients may ask for their seats.
    pub fn noted(&mut self, id: ChannelId) -> Vec<u64> {
        let Some(local) = self.find(id).and_then(|slot| self.at(slot)) else { return Vec::new() };
        match local.announced {
            Announced::Under(left) if left > 1 => local.announced = Announced::Under(left - 1),
            Announced::Under(_) => {
                local.announced = Announced::Yes;
                return std::mem::take(&mut local.held);
            }
            Announced::No | Announced::Yes => {}
        }
        Vec::new()
    }

    /// A client that entered has its seat.
    pub fn seat(&mut self, slot: SlotIndex, serial: u64, receiver: Receiver) {
        if let Some(local) = self.at(slot) {
            local.applicants = local.applicants.saturating_sub(1);
            local.receivers.insert(serial, receiver);
            // Whoever sits on several channels is found at the first.
            if !self.seats.contains_key(&serial) {
                self.seats.insert(serial, slot);
            }
        }
    }

    /// A client that entered gets no seat. True: nobody is left here, tell the others.
    pub fn refuse(&mut self, slot: SlotIndex) -> bool {
        let Some(local) = self.at(slot) else { return false };
        local.applicants = local.applicants.saturating_sub(1);
        local.withdraw()
    }

    /// A seated client has gone. True: it was the last one here, tell the others.
    pub fn leave(&mut self, slot: SlotIndex, serial: u64) -> bool {
        if self.seats.get(&serial) == Some(&slot) {
            self.seats.remove(&serial);
        }
        let Some(local) = self.at(slot) else { return false };
        if let Some(reading) = &mut local.reading {
            reading.apart.remove(&serial);
        }
        local.receivers.remove(&serial).is_some() && local.withdraw()
    }

    /// Returns the channel of a client of this shard.
    pub(crate) fn channel_of(&self, serial: u64) -> Option<ChannelId> {
        Some(self.slots.get(*self.seats.get(&serial)?)?.as_ref()?.id)
    }
}

impl Local {
    fn withdraw(&mut self) -> bool {
        let last = self.receivers.is_empty() && self.applicants == 0 && self.announced == Announced::Yes;
        if last {
            self.announced = Announced::No;
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::admission::TokenHash;

    fn channel(pattern: Pattern) -> Channel {
        Channel { pattern, client_limit: None, timeout_ms: None, token: TokenHash::of("t"), history: None }
    }

    fn receiver() -> Receiver {
        let conn = ConnId { index: 0, generation: 0 };
        Receiver { conn, echo: true, form: Form::Frames, seated: false, stamp: None }
    }

    #[test]
    fn nobody_asks_for_a_seat_before_every_other_shard_knows() {
        let id = ChannelId::from_bits(1, 4);
        let mut roster = Roster::new();
        let slot = roster.place(id, &channel(Pattern::PubSub), Time::ZERO);
        assert_eq!(roster.enter(slot, 1, 2), Entry::Announce);
        assert_eq!(roster.enter(slot, 2, 2), Entry::Wait);
        assert_eq!(roster.noted(id), [0u64; 0]);
        assert_eq!(roster.noted(id), [1, 2]);
        assert_eq!(roster.enter(slot, 3, 2), Entry::Ready);
    }

    #[test]
    fn the_last_to_go_withdraws_the_interest_once() {
        let id = ChannelId::from_bits(1, 4);
        let mut roster = Roster::new();
        let slot = roster.place(id, &channel(Pattern::PubSub), Time::ZERO);
        for serial in [1, 2, 3] {
            assert_eq!(roster.enter(slot, serial, 0), Entry::Ready);
        }
        roster.seat(slot, 1, receiver());
        roster.seat(slot, 2, receiver());
        assert!(!roster.leave(slot, 1));
        assert!(!roster.leave(slot, 1), "a second time is no time");
        assert!(!roster.leave(slot, 2), "one still waits for its seat");
        assert!(roster.refuse(slot));
    }

    #[test]
    fn a_place_is_used_again_after_its_channel_has_gone() {
        let mut roster = Roster::new();
        let (a, b) = (ChannelId::from_bits(1, 4), ChannelId::from_bits(2, 4));
        let slot = roster.place(a, &channel(Pattern::Echo), Time::ZERO);
        assert!(roster.remove(a).is_some());
        assert!(roster.remove(a).is_none());
        assert_eq!(roster.place(b, &channel(Pattern::Echo), Time::ZERO), slot);
        assert!(roster.get(a).is_none());
    }
}

//! Tokens that may do less than a channel's own: only listen, or only send.
//!
//! A channel's own token opens everything that the channel offers. A *pass* is another token of the same channel, which somebody who
//! holds the first one gives away. It says what its holder may do, may end by itself, and can be revoked alone. This module knows no
//! clock: what is said to be over by a time is told the time.

use std::collections::BTreeMap;
use std::fmt;

use crate::auth::admission::TokenHash;
use crate::base::id::ChannelId;

/// Passes of one channel, at most.
pub const PASSES_MAX: usize = 1_000;

/// What the holder of a token may do on its channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct May {
    /// It gets what others send.
    pub receive: bool,
    /// It sends.
    pub send: bool,
}

impl May {
    /// What a channel's own token allows.
    pub const ALL: May = May { receive: true, send: true };

    /// Whether it allows all of that.
    pub fn includes(self, other: May) -> bool {
        self.receive >= other.receive && self.send >= other.send
    }

    /// The words for it.
    pub fn words(self) -> Vec<&'static str> {
        let words = [("receive", self.receive), ("send", self.send)];
        words.into_iter().filter(|(_, may)| *may).map(|(word, _)| word).collect()
    }
}

/// What a client is kept to, where it may not do everything on its channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Only {
    /// It gets what others send, and sends nothing.
    Receives,
    /// It sends, and gets nothing of others.
    Sends,
    /// It speaks with the node itself, as Pusher's clients do.
    Commands,
}

impl May {
    /// The one thing that it allows; `None` if it allows everything.
    pub fn only(self) -> Option<Only> {
        match self {
            May { receive: true, send: true } => None,
            May { receive: true, .. } => Some(Only::Receives),
            May { .. } => Some(Only::Sends),
        }
    }
}

/// The name of a pass, which is no secret: 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PassId(pub u64);

impl PassId {
    /// Reads what [`Display`](fmt::Display) writes, in any case.
    pub fn parse(text: &str) -> Option<PassId> {
        let fits = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        fits.then(|| u64::from_str_radix(text, 16).ok().map(PassId)).flatten()
    }
}

impl fmt::Display for PassId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}

/// A token beside the channel's own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pass {
    /// Its name.
    pub id: PassId,
    /// SHA-256 of the token itself.
    pub token: TokenHash,
    /// What it allows: at least one thing.
    pub may: May,
    /// When it ends, in milliseconds since 1970; `None` for with its channel. A time of day, so that neither a restart nor a node that
    /// joins later prolongs it.
    pub until: Option<u64>,
}

impl Pass {
    /// Whether it is over at a time, in milliseconds since 1970.
    pub fn is_over(&self, millis: u64) -> bool {
        self.until.is_some_and(|until| until <= millis)
    }
}

/// There are as many passes as there may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Full;

/// The passes of all channels. A channel without any takes no room.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Passes {
    channels: BTreeMap<ChannelId, BTreeMap<PassId, Pass>>,
    count: usize,
}

impl Passes {
    /// The passes of a channel, by id.
    pub fn of(&self, channel: ChannelId) -> impl Iterator<Item = &Pass> {
        self.channels.get(&channel).into_iter().flat_map(BTreeMap::values)
    }

    /// One pass.
    pub fn get(&self, channel: ChannelId, id: PassId) -> Option<&Pass> {
        self.channels.get(&channel)?.get(&id)
    }

    /// All of them, by channel and id.
    pub fn iter(&self) -> impl Iterator<Item = (ChannelId, &Pass)> {
        self.channels.iter().flat_map(|(channel, passes)| passes.values().map(|pass| (*channel, pass)))
    }

    /// How many there are, of all channels together.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Adds a pass. Those of its channel that were over at `millis` make room first.
    pub fn add(&mut self, channel: ChannelId, pass: Pass, millis: u64) -> Result<(), Full> {
        let passes = self.channels.entry(channel).or_default();
        let before = passes.len();
        passes.retain(|_, pass| !pass.is_over(millis));
        let is_full = passes.len() >= PASSES_MAX;
        if !is_full {
            passes.insert(pass.id, pass);
        }
        self.count = self.count + passes.len() - before;
        if is_full { Err(Full) } else { Ok(()) }
    }

    /// Removes a pass. Returns whether there was one.
    pub fn remove(&mut self, channel: ChannelId, id: PassId) -> bool {
        let Some(passes) = self.channels.get_mut(&channel) else { return false };
        let was = passes.remove(&id).is_some();
        if passes.is_empty() {
            self.channels.remove(&channel);
        }
        self.count -= usize::from(was);
        was
    }

    /// A channel has gone, and its passes with it.
    #[inline]
    pub fn forget(&mut self, channel: ChannelId) {
        if !self.channels.is_empty() {
            self.count -= self.channels.remove(&channel).map_or(0, |passes| passes.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(id: u64, until: Option<u64>) -> Pass {
        Pass { id: PassId(id), token: TokenHash::of("x"), may: May::ALL, until }
    }

    #[test]
    fn passes_that_are_over_make_room_for_new_ones() {
        let (channel, other) = (ChannelId::from_bits(1, 4), ChannelId::from_bits(2, 4));
        let mut passes = Passes::default();
        for id in 0..PASSES_MAX as u64 {
            assert_eq!(passes.add(channel, pass(id, Some(100 + id)), 0), Ok(()));
        }
        assert_eq!(passes.add(channel, pass(7_777, None), 99), Err(Full));
        assert_eq!(passes.add(other, pass(7_777, None), 99), Ok(()));
        assert_eq!(passes.add(channel, pass(7_777, None), 101), Ok(()), "two of them are over");
        assert_eq!((passes.of(channel).count(), passes.count()), (PASSES_MAX - 1, PASSES_MAX));
        assert!(passes.remove(channel, PassId(7_777)) && !passes.remove(channel, PassId(7_777)));
        passes.forget(channel);
        assert_eq!((passes.count(), passes.iter().count()), (1, 1));
    }

    #[test]
    fn an_id_has_one_length() {
        assert_eq!(PassId::parse("00000000000000ff"), Some(PassId(255)));
        assert_eq!(PassId::parse(&PassId(u64::MAX - 1).to_string()), Some(PassId(u64::MAX - 1)));
        for text in ["ff", "", "+0000000000000ff", "00000000000000fg"] {
            assert_eq!(PassId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn rights_include_one_another() {
        let (listen, send) = (May { receive: true, send: false }, May { receive: false, send: true });
        assert!(May::ALL.includes(listen) && May::ALL.includes(send) && listen.includes(listen));
        assert!(!listen.includes(send) && !send.includes(May::ALL));
        assert_eq!((May::ALL.words(), send.words()), (vec!["receive", "send"], vec!["send"]));
    }
}

//! Detects batches that a shard has resent to an in-memory history, so that a failover stores no message twice. A *sender* is a shard with
//! publishers. It numbers its batches, and the history's log records the numbers that it has stored.
//!
//! A node can hold millions of logs, most of them with one or two senders, so the list is compact when small.

use std::collections::VecDeque;

use super::ShardAddr;
use crate::base::id::{NodeSession, ShardId};
use crate::peer_message::{LINK_LIST_MAX, SeenAt};

/// Sequence numbers in ascending order, each with the offset of its batch's last message.
type Offsets = VecDeque<(u64, u64)>;

/// The batches of one publishing shard whose confirmations it may not have received.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Sender {
    node: NodeSession,
    shard: ShardId,
    /// The highest sequence number received, and its offset.
    newest: (u64, u64),
    /// The earlier batches that are still unconfirmed. `None` while there are none.
    earlier: Option<Box<Offsets>>,
}

impl Sender {
    fn addr(&self) -> ShardAddr {
        (self.node, self.shard)
    }

    fn offsets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.earlier.iter().flat_map(|earlier| earlier.iter().copied()).chain([self.newest])
    }

    fn record(&mut self, batch: (u64, u64), confirmed: u64) {
        let older = if batch.0 >= self.newest.0 { std::mem::replace(&mut self.newest, batch) } else { batch };
        if older.0 > confirmed && older.0 < self.newest.0 {
            let earlier = self.earlier.get_or_insert_default();
            match earlier.binary_search_by_key(&older.0, |(number, _)| *number) {
                Ok(at) => earlier[at] = older,
                Err(at) => earlier.insert(at, older),
            }
        }
        if let Some(earlier) = &mut self.earlier {
            while earlier.pop_front_if(|(number, _)| *number <= confirmed).is_some() {}
            self.earlier.take_if(|earlier| earlier.is_empty());
        }
    }
}

/// The publishing shards of a log, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Senders(Box<[Sender]>);

impl Senders {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of senders plus the number of their recorded batches, for memory accounting.
    pub(super) fn entries(&self) -> usize {
        self.0.iter().map(|sender| 2 + sender.earlier.as_ref().map_or(0, |earlier| earlier.len())).sum()
    }

    /// Returns `None` for a new batch. For a known one, it returns its last offset if that is still recorded.
    pub(super) fn find(&self, addr: ShardAddr, number: u64) -> Option<Option<u64>> {
        let sender = self.0.get(self.0.binary_search_by_key(&addr, Sender::addr).ok()?)?;
        if number >= sender.newest.0 {
            return (number == sender.newest.0).then_some(Some(sender.newest.1));
        }
        let find = |earlier: &Offsets| Some(earlier[earlier.binary_search_by_key(&number, |entry| entry.0).ok()?].1);
        Some(sender.earlier.as_deref().and_then(find))
    }

    /// Records a batch, and forgets those of its sender up to the number `confirmed`.
    pub(super) fn record(&mut self, addr: ShardAddr, number: u64, offset: u64, confirmed: u64) {
        match self.0.binary_search_by_key(&addr, Sender::addr) {
            Ok(at) => {
                if let Some(sender) = self.0.get_mut(at) {
                    sender.record((number, offset), confirmed);
                }
            }
            Err(at) => self.edit(|senders| {
                senders.reserve_exact(1);
                senders.insert(at, Sender { node: addr.0, shard: addr.1, newest: (number, offset), earlier: None });
            }),
        }
    }

    pub(super) fn retain(&mut self, is_live: impl Fn(NodeSession) -> bool) {
        self.edit(|senders| senders.retain(|sender| is_live(sender.node)));
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Vec<Sender>)) {
        let mut senders = std::mem::take(&mut self.0).into_vec();
        edit(&mut senders);
        self.0 = senders.into();
    }

    /// Exports the senders for a log transfer, each with its newest `LINK_LIST_MAX` offsets. An older batch is still recognized by its
    /// number.
    pub(super) fn export(&self) -> Vec<SeenAt> {
        let export = |sender: &Sender| {
            let excess = sender.offsets().count().saturating_sub(LINK_LIST_MAX);
            SeenAt { addr: sender.addr(), newest: sender.newest.0, offsets: sender.offsets().skip(excess).collect() }
        };
        self.0.iter().map(export).collect()
    }

    /// The inverse of `export`. If the list lacks the offset of a sender's newest batch, the offset `last` is used.
    pub(super) fn import(list: &[SeenAt], last: u64) -> Self {
        let mut senders = Senders::default();
        for SeenAt { addr, newest, offsets } in list {
            senders.record(*addr, *newest, last, 0);
            for (number, offset) in offsets {
                senders.record(*addr, *number, *offset, 0);
            }
        }
        senders
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_unconfirmed_batch_keeps_its_offset(steps in prop::collection::vec((0u16..3, 0u64..4), 1..60)) {
            let (mut senders, mut unconfirmed) = (Senders::default(), BTreeMap::new());
            for (number, (shard, lag)) in (1u64..).zip(steps) {
                let (addr, confirmed) = ((NodeSession(1), ShardId(shard)), (number - 1).saturating_sub(lag * 3));
                prop_assert_eq!(senders.find(addr, number), None);
                senders.record(addr, number, number * 10, confirmed);
                unconfirmed.retain(|(from, number), _| *from != addr || *number > confirmed);
                unconfirmed.insert((addr, number), number * 10);
                for ((addr, number), offset) in &unconfirmed {
                    prop_assert_eq!(senders.find(*addr, *number), Some(Some(*offset)));
                }
                prop_assert_eq!(senders.entries(), senders.0.len() + unconfirmed.len());
                prop_assert_eq!(&Senders::import(&senders.export(), 0), &senders);
            }
        }
    }
}

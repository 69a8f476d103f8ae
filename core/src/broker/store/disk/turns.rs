//! A shard's writes to durable channels that wait to be sent to the storage leader. Channels are served round-robin, so that a busy one
//! does not delay the others, and each keeps its order. Small and large writes have separate rotations, because `window` limits them
//! separately.

use std::collections::{BTreeMap, VecDeque};

use wrs_storage::protocol::ChannelKey;

use super::window::WriteSize;

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// No queue is empty.
    channels: BTreeMap<ChannelKey, VecDeque<(WriteSize, T)>>,
    /// Each channel is in one of these, by the size of its first write.
    small: VecDeque<ChannelKey>,
    large: VecDeque<ChannelKey>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { channels: BTreeMap::new(), small: VecDeque::new(), large: VecDeque::new(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn turns(&mut self, size: WriteSize) -> &mut VecDeque<ChannelKey> {
        if size == WriteSize::Small { &mut self.small } else { &mut self.large }
    }

    pub(super) fn push(&mut self, channel: ChannelKey, size: WriteSize, write: T) {
        if !self.channels.contains_key(&channel) {
            self.turns(size).push_back(channel);
        }
        self.channels.entry(channel).or_default().push_back((size, write));
        self.len += 1;
    }

    /// Takes the first write of the next channel whose first write has this size.
    pub(super) fn pop(&mut self, size: WriteSize) -> Option<T> {
        let channel = self.turns(size).pop_front()?;
        debug_assert!(
            self.channels.get(&channel).and_then(VecDeque::front).is_some_and(|(first, _)| *first == size),
            "a turn has no write"
        );
        let (_, write) = self.channels.get_mut(&channel)?.pop_front()?;
        self.len -= 1;
        self.requeue(channel);
        Some(write)
    }

    fn requeue(&mut self, channel: ChannelKey) {
        match self.channels.get(&channel).and_then(VecDeque::front) {
            Some(&(size, _)) => self.turns(size).push_back(channel),
            None => _ = self.channels.remove(&channel),
        }
    }

    /// Takes each channel's first writes as long as they match.
    pub(super) fn take_while(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for channel in std::mem::take(&mut self.small).into_iter().chain(std::mem::take(&mut self.large)) {
            if let Some(writes) = self.channels.get_mut(&channel) {
                taken.extend(
                    std::iter::from_fn(|| writes.pop_front_if(|(_, write)| matches(write))).map(|(_, write)| write),
                );
            }
            self.requeue(channel);
        }
        self.len -= taken.len();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::WriteSize::{Large, Small};
    use super::*;

    #[test]
    fn channels_alternate_and_a_small_write_waits_only_for_its_own_channel() {
        let mut turns = FairQueue::default();
        for (channel, size, write) in
            [(1, Large, 'a'), (1, Large, 'b'), (1, Small, 'c'), (2, Large, 'd'), (3, Small, 'e'), (4, Large, 'f')]
        {
            turns.push(ChannelKey(channel), size, write);
        }
        assert_eq!(turns.take_while(|write| matches!(write, 'b' | 'f')), ['f']);
        let mut all = |size| String::from_iter(std::iter::from_fn(|| turns.pop(size)));
        assert_eq!([all(Small), all(Large), all(Small)], ["e", "adb", "c"]);
        assert!(turns.is_empty() && turns.channels.is_empty());
    }
}

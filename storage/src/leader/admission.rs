//! Admission control for writes on the storage leader. It limits the bytes that are proposed but not yet applied, so that a small write
//! does not wait behind many large ones on a slow link to the replicas.
//!
//! Beyond that limit, large writes wait in one queue per shard, and the queues are served round-robin. One *turn* admits a shard's next
//! write and the small ones after it. All appends wait here while checkpoints or merges are behind. Each shard's writes keep their order.

use std::collections::{BTreeMap, VecDeque};

use super::proposals::{QUEUE_BYTES_MAX, write_bytes};
use crate::protocol::{ShardAddr, Write};

/// No large write is admitted while this many bytes are unapplied. A link of 20 Mbit/s carries them in 0.4 s.
const UNAPPLIED_BYTES_MAX: usize = 1 << 20;
/// A write up to this size waits only for the earlier ones of its shard.
const SMALL_BYTES_MAX: usize = 8 << 10;

/// In a round of this many turns, all but one prefer a shard that has a small write waiting.
const TURNS_PER_ROUND: u8 = 4;

#[derive(Default)]
struct WaitingWrites {
    writes: VecDeque<Write>,
    /// How many of `writes` are small.
    small: usize,
}

#[derive(Default)]
pub(super) struct Admission {
    lines: BTreeMap<ShardAddr, WaitingWrites>,
    /// The shards with waiting writes, in round-robin order.
    turns: VecDeque<ShardAddr>,
    /// Counts the turns up to [`TURNS_PER_ROUND`].
    turn: u8,
    bytes: usize,
    holds_appends: bool,
}

fn is_small(write: &Write) -> bool {
    write_bytes(write) <= crate::steps::scaled(SMALL_BYTES_MAX, 1 << 10)
}

fn has_room(unapplied_bytes: usize) -> bool {
    unapplied_bytes < crate::steps::scaled(UNAPPLIED_BYTES_MAX, 4 << 10)
}

impl Admission {
    pub(super) fn hold_appends(&mut self, holds_appends: bool) {
        self.holds_appends = holds_appends;
    }

    /// Returns the write unless it has to wait.
    pub(super) fn admit(&mut self, from: ShardAddr, write: Write, unapplied_bytes: usize) -> Option<Write> {
        let fits =
            self.lines.is_empty() && has_room(unapplied_bytes) || is_small(&write) && !self.lines.contains_key(&from);
        if fits && !(self.holds_appends && write.operation.append().is_some()) {
            return Some(write);
        }
        let line = self.lines.entry(from).or_insert_with(|| {
            self.turns.push_back(from);
            WaitingWrites::default()
        });
        self.bytes += write_bytes(&write);
        line.small += usize::from(is_small(&write));
        line.writes.push_back(write);
        None
    }

    pub(super) fn has_turn(&self, unapplied_bytes: usize) -> bool {
        !self.lines.is_empty() && has_room(unapplied_bytes) && !self.holds_appends
    }

    /// Returns a shard's next write with the small ones after it, if there is room.
    pub(super) fn next_turn(&mut self, unapplied_bytes: usize) -> Option<(ShardAddr, Vec<Write>)> {
        if !self.has_turn(unapplied_bytes) {
            return None;
        }
        self.turn = (self.turn + 1) % TURNS_PER_ROUND;
        let has_small = |shard: &ShardAddr| self.lines.get(shard).is_some_and(|line| line.small > 0);
        let preferred = (self.turn > 0).then(|| self.turns.iter().position(has_small)).flatten();
        debug_assert_eq!(self.turns.len(), self.lines.len(), "each line has one turn");
        let shard = self.turns.remove(preferred.unwrap_or(0))?;
        debug_assert!(self.lines.get(&shard).is_some_and(|line| !line.writes.is_empty()), "a turn has no write");
        let line = self.lines.get_mut(&shard)?;
        let mut writes = vec![line.writes.pop_front()?];
        writes.extend(std::iter::from_fn(|| line.writes.pop_front_if(|write| is_small(write))));
        line.small -= writes.iter().filter(|write| is_small(write)).count();
        self.bytes -= writes.iter().map(write_bytes).sum::<usize>();
        if line.writes.is_empty() {
            self.lines.remove(&shard);
        } else {
            self.turns.push_back(shard);
        }
        Some((shard, writes))
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes > QUEUE_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{HISTORY, messages};
    use crate::protocol::{ChannelKey, Operation};

    const FULL: usize = UNAPPLIED_BYTES_MAX;

    fn shard(shard: u16) -> ShardAddr {
        ShardAddr { session: 1, shard }
    }

    fn write(number: u64, bytes: usize) -> Write {
        Write {
            number,
            confirmed: 0,
            channel: ChannelKey(1),
            operation: Operation::Append(messages(HISTORY, 1, bytes as _)),
        }
    }

    fn turns(admission: &mut Admission) -> Vec<(u16, Vec<u64>)> {
        let turns = std::iter::from_fn(|| admission.next_turn(0));
        turns.map(|(from, writes)| (from.shard, writes.iter().map(|write| write.number).collect())).collect()
    }

    #[test]
    fn a_small_write_overtakes_the_large_ones_of_other_shards() {
        let mut admission = Admission::default();
        assert!(admission.admit(shard(0), write(1, 50_000), 0).is_some());
        assert!(admission.admit(shard(0), write(2, 50_000), FULL).is_none());
        assert!(admission.admit(shard(1), write(1, 10), FULL).is_some());
        assert!(admission.admit(shard(0), write(3, 10), FULL).is_none());
        assert!(admission.admit(shard(1), write(2, 50_000), 0).is_none(), "another one has waited for the room");
        assert!(admission.next_turn(FULL).is_none());
        assert_eq!(turns(&mut admission), [(0, vec![2, 3]), (1, vec![2])]);
        assert_eq!(admission.bytes, 0);
    }

    #[test]
    fn held_appends_delay_only_the_later_writes_of_their_shard() {
        let mut admission = Admission::default();
        let other = |number| Write { operation: Operation::Disconnect(Vec::new()), ..write(number, 0) };
        admission.hold_appends(true);
        assert!(admission.admit(shard(0), other(1), 0).is_some());
        assert!(admission.admit(shard(0), write(2, 10), 0).is_none());
        assert!(admission.admit(shard(0), other(3), 0).is_none());
        assert!(admission.admit(shard(1), other(1), 0).is_some());
        assert_eq!(turns(&mut admission), []);
        admission.hold_appends(false);
        assert_eq!(turns(&mut admission), [(0, vec![2, 3])]);
    }

    #[test]
    fn shards_with_small_writes_get_three_of_four_turns() {
        let mut admission = Admission::default();
        let writes = [(0, 1, 50_000), (0, 2, 50_000)].into_iter();
        for (from, number, bytes) in writes.chain((0..8).map(|number| (1, number, [50_000, 10][number as usize % 2]))) {
            assert!(admission.admit(shard(from), write(number, bytes), FULL).is_none());
        }
        assert_eq!(Vec::from_iter(turns(&mut admission).iter().map(|turn| turn.0)), [1, 1, 1, 0, 1, 0]);
    }
}

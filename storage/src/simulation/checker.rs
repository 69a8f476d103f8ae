//! Checks everything that the clients see, on all nodes, against the promises of durable channels.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

use crate::protocol::{
    Batch, ChannelKey, Cursor, Kind, Leadership, Lease, Page, QueueSettings, Resume, Settings, Task,
};

/// A history whose limits change.
pub(super) const RESIZED: ChannelKey = ChannelKey(1 << 50);
/// A history that keeps everything.
pub(super) const ARCHIVE: ChannelKey = ChannelKey(1);
pub(super) const QUEUE: ChannelKey = ChannelKey(2);
/// This and all higher keys are histories that keep [`SHORT_SIZE`] messages.
pub(super) const SHORT: ChannelKey = ChannelKey(3);
pub(super) const SHORT_SIZE: u64 = 8;
pub(super) const LEASE_MS: u64 = 1_500;
const ATTEMPTS: u32 = 3;

pub(super) fn settings(channel: ChannelKey) -> Settings {
    let kind = match channel {
        QUEUE => Kind::Queue(QueueSettings::new(LEASE_MS as u32, Some(ATTEMPTS), 50)),
        _ => Kind::History { ttl_ms: 86_400_000 },
    };
    Settings { size: if channel >= SHORT { SHORT_SIZE } else { 1 << 30 }, bytes: 1 << 40, kind }
}

/// Every byte of a message, and its length, follows from its id.
pub(super) fn frame(id: u64) -> Bytes {
    let mut frame = Vec::new();
    frame.put_u64(id);
    frame.put_bytes(id as u8, if id.is_multiple_of(31) { 2_500 } else { id as usize * 37 % 400 });
    frame.into()
}

pub(super) fn ids(mut frames: &[u8]) -> Vec<u64> {
    let mut ids = Vec::new();
    while !frames.is_empty() {
        let id = (&frames[..]).get_u64();
        frames = frames.strip_prefix(&frame(id)[..]).expect("a message has wrong bytes");
        ids.push(id);
    }
    ids
}

/// What a client knew when it sent a read.
#[derive(Clone, Copy)]
pub(super) struct ReadContext {
    pub(super) channel: ChannelKey,
    pub(super) after: Option<Cursor>,
    /// The newest cursor that any client had seen.
    pub(super) newest: Option<Cursor>,
    /// The offset up to which any client had seen the messages of [`RESIZED`] removed.
    removed: u64,
}

struct Granted {
    requested_at: u64,
    received_at: u64,
}

#[derive(Default)]
pub(super) struct Checker {
    next_id: u64,
    /// Every cursor that was confirmed, delivered or leased, with its message.
    messages: BTreeMap<(ChannelKey, Cursor), u64>,
    cursors: BTreeMap<(u64, u64), Cursor>,
    /// The generation of each log id.
    logs: BTreeMap<(ChannelKey, u64), u64>,
    /// The tasks whose cursors a restore must keep.
    restored_tasks: BTreeMap<u64, Cursor>,
    /// By generation, because a task keeps its cursor but not its leases.
    leases: BTreeMap<(u64, Lease), Granted>,
    nacked: BTreeSet<Lease>,
    /// When the first ack of a task was confirmed in a generation.
    acked_at: BTreeMap<(u64, Cursor), u64>,
    /// The messages that must not be lost.
    seen: BTreeSet<(ChannelKey, u64)>,
    /// The generation and the highest id at the time when each of those tasks was first seen.
    first_seen: BTreeMap<u64, (u64, u64)>,
    /// The archive's messages that the last recovery has left behind.
    left_behind: BTreeSet<u64>,
    /// The tasks for which an ack was sent.
    finished: BTreeSet<u64>,
    ended_leaderships: BTreeSet<Leadership>,
    leaders: BTreeMap<(u64, u64), u64>,
    /// See [`ReadContext::removed`].
    removed: u64,
    pub(super) confirmed: u64,
    pub(super) refused: u64,
    pub(super) pages: u64,
}

impl Checker {
    pub(super) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// After a backup is restored, later messages are gone and generations repeat. Cursors must still be unique.
    pub(super) fn expect_loss(&mut self) {
        // Permitted by docs/recovery.md#back-up: a backup has only what was confirmed before it began.
        *self = Checker { next_id: self.next_id, messages: std::mem::take(&mut self.messages), ..Checker::default() };
    }

    /// Each task that was seen so far must keep its cursor. That holds for all tasks of a backup, which has only committed ones.
    pub(super) fn expect_same_tasks(&mut self) {
        let tasks = self.messages.iter().filter(|((channel, _), _)| *channel == QUEUE);
        self.restored_tasks = tasks.map(|((_, cursor), id)| (*id, *cursor)).collect();
    }

    /// Every message of the archive that a client has seen.
    pub(super) fn archived(&self) -> BTreeSet<u64> {
        self.seen.range((ARCHIVE, 0)..=(ARCHIVE, u64::MAX)).map(|(_, id)| *id).collect()
    }

    /// The messages that the archive must still have.
    pub(super) fn expected(&self) -> BTreeSet<u64> {
        &self.archived() - &self.left_behind
    }

    /// A recovery has kept only these messages of the archive, and so the tasks that precede any of them in the log.
    pub(super) fn expect_only(&mut self, kept: &BTreeSet<u64>) {
        // Permitted by docs/recovery.md#recover-the-storage: messages that only the lost replicas had are gone.
        self.left_behind = &self.archived() - kept;
        let mut seen = std::mem::take(&mut self.seen);
        seen.retain(|(channel, id)| *channel != QUEUE || self.precedes_any(*id, kept));
        self.seen = seen;
    }

    /// Whether a client saw this task before it published one of these messages of the archive, in the same generation.
    fn precedes_any(&self, task: u64, messages: &BTreeSet<u64>) -> bool {
        let (generation, last_id) = self.first_seen[&task];
        let is_in = |log| messages.range(last_id + 1..).any(|id| self.cursors.contains_key(&(*id, log)));
        self.log(generation, ARCHIVE).is_some_and(is_in)
    }

    pub(super) fn on_leadership(&mut self, node: u64, ended: Option<Leadership>, started: Option<Leadership>) {
        self.ended_leaderships.extend(ended);
        if let Some(started) = started {
            assert!(!self.ended_leaderships.contains(&started), "{started:?} has returned");
            let leader = *self.leaders.entry((started.generation, started.term)).or_insert(node);
            assert_eq!(leader, node, "{started:?} has two leaders");
        }
    }

    fn on_log(&mut self, generation: u64, channel: ChannelKey, log: u64) {
        assert_eq!(*self.logs.entry((channel, log)).or_insert(generation), generation, "a log id outlives a recovery");
        assert_eq!(self.log(generation, channel), Some(log), "a log id changes without a recovery");
    }

    fn log(&self, generation: u64, channel: ChannelKey) -> Option<u64> {
        let mut logs = self.logs.range((channel, 0)..=(channel, u64::MAX));
        logs.find(|(_, found)| **found == generation).map(|((_, log), _)| *log)
    }

    pub(super) fn on_message(&mut self, generation: u64, channel: ChannelKey, cursor: Cursor, id: u64) {
        // Permitted by docs/spec/storage.md#restore: tasks keep their cursors.
        if channel != QUEUE || generation == 1 {
            self.on_log(generation, channel, cursor.log);
        }
        assert!(self.restored_tasks.get(&id).is_none_or(|old| *old == cursor), "task {id} has a new cursor");
        assert_eq!(*self.messages.entry((channel, cursor)).or_insert(id), id, "{cursor:?} names two messages");
        assert_eq!(*self.cursors.entry((id, cursor.log)).or_insert(cursor), cursor, "message {id} is stored twice");
        if self.seen.insert((channel, id)) && channel == QUEUE {
            self.first_seen.insert(id, (generation, self.next_id));
        }
    }

    /// Returns the cursor after the batch.
    pub(super) fn on_batch(
        &mut self,
        generation: u64,
        channel: ChannelKey,
        mut cursor: Cursor,
        batch: &Batch,
    ) -> Cursor {
        for id in ids(&batch.frames.0) {
            cursor.offset += 1;
            self.on_message(generation, channel, cursor, id);
        }
        cursor
    }

    pub(super) fn start_read(&self, generation: u64, channel: ChannelKey, after: Option<Cursor>) -> ReadContext {
        // Permitted by docs/recovery.md#recover-the-storage: cursors change, so a leader from before a recovery is not compared with the
        // new one.
        let newest = self.log(generation, channel).and_then(|log| {
            let range = (channel, Cursor { log, offset: 0 })..=(channel, Cursor { log, offset: u64::MAX });
            self.messages.range(range).next_back().map(|((_, cursor), _)| *cursor)
        });
        ReadContext { channel, after, newest, removed: self.removed }
    }

    /// Returns the cursor after the page.
    pub(super) fn on_page(&mut self, generation: u64, read: ReadContext, page: &Page) -> Cursor {
        self.pages += 1;
        self.on_log(generation, read.channel, page.end.log);
        assert!(read.newest.is_none_or(|newest| newest <= page.end), "{page:?} lacks {:?}", read.newest);
        // Permitted by docs/history.md#how-long-messages-are-kept: the oldest messages beyond a history's limits are removed.
        let kept_from = if read.channel == RESIZED {
            assert!(page.first > read.removed, "the removed message {} has returned", page.first);
            self.removed = self.removed.max(page.first - 1);
            page.first - 1
        } else {
            page.end.offset.saturating_sub(settings(read.channel).size)
        };
        let expected = match read.after {
            None => (Resume::New, kept_from),
            // Permitted by docs/recovery.md#restore: an old cursor gets a gap.
            Some(after) if after.log != page.end.log => (Resume::Gap(None), kept_from),
            Some(after) if after.offset < kept_from => (Resume::Gap(Some(kept_from - after.offset)), kept_from),
            Some(after) => (Resume::Exact, after.offset),
        };
        assert_eq!((page.resume, page.before.offset), expected, "after {:?}", read.after);
        let end = page
            .batches
            .iter()
            .fold(page.before, |cursor, batch| self.on_batch(generation, read.channel, cursor, batch));
        assert_eq!(page.more, end != page.end, "{page:?}");
        end
    }

    /// Returns the task's id.
    pub(super) fn on_task(&mut self, generation: u64, requested_at: u64, now: u64, task: &Task) -> u64 {
        let (lease, id) = (task.lease, ids(&task.frame.0)[0]);
        self.on_message(generation, QUEUE, lease.task, id);
        assert!(task.attempt <= ATTEMPTS, "{lease:?} is attempt {}", task.attempt);
        assert!(
            self.acked_at.get(&(generation, lease.task)).is_none_or(|at| *at >= requested_at),
            "{lease:?} follows an ack"
        );
        let granted = Granted { requested_at, received_at: now };
        let [lowest, highest] = [0, u64::MAX].map(|serial| (generation, Lease { serial, ..lease }));
        for ((_, other), known) in self.leases.range(lowest..=highest) {
            assert_ne!(other.serial, lease.serial, "{lease:?} is granted twice");
            // Permitted by docs/queues.md#guarantees: a task is leased again after a nack or an expired lease.
            let (first, second) = if other.serial < lease.serial { (known, &granted) } else { (&granted, known) };
            assert!(
                self.nacked.contains(other.min(&lease)) || second.received_at >= first.requested_at + LEASE_MS,
                "{lease:?} overlaps {other:?}"
            );
        }
        self.leases.insert((generation, lease), granted);
        id
    }

    pub(super) fn on_ack_sent(&mut self, id: u64) {
        self.finished.insert(id);
    }

    pub(super) fn on_ack_confirmed(&mut self, generation: u64, now: u64, lease: Lease) {
        self.acked_at.entry((generation, lease.task)).or_insert(now);
    }

    pub(super) fn on_nack_sent(&mut self, lease: Lease) {
        self.nacked.insert(lease);
    }

    pub(super) fn on_dead_letter(&mut self, attempts: u32, frame: &[u8]) {
        assert_eq!(attempts, ATTEMPTS, "a task is dead too early");
        self.finished.insert(ids(frame)[0]);
    }

    /// After the archive was read from its start and the queue was emptied.
    pub(super) fn assert_nothing_lost(&self, generation: u64) {
        let log = self.log(generation, ARCHIVE).unwrap();
        for (channel, id) in &self.seen {
            match *channel {
                ARCHIVE if self.left_behind.contains(id) => {}
                ARCHIVE => assert!(self.cursors.contains_key(&(*id, log)), "message {id} is lost"),
                QUEUE => assert!(self.finished.contains(id), "task {id} is neither acked nor dead"),
                _ => {}
            }
        }
    }
}

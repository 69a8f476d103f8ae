//! The one table of what each storage format permits.
//!
//! The rules of the earlier formats remain, because replicas replay a log from different checkpoints and must reach identical rows. Code
//! therefore asks whether the store has a [`Feature`]. A store gets a format from `Command::UseFormat`, or from the first command or
//! operation whose layout needs it. Shards request format 6, and the later formats once they are needed.

/// The format of an empty store, which has histories and work queues. Format 2 starts with the key that signs leases, which also shows that
/// every replica knows task groups, errors, unreported dead letters and feeds.
pub(super) const FIRST_FORMAT: u32 = 1;
pub(super) const NEWEST_FORMAT: u32 = 9;

#[derive(Clone, Copy)]
pub(crate) enum Feature {
    /// The compact log of idempotency keys. See `key_log`.
    KeyLog,
    /// An append trims a history by cached byte totals. See `spans`.
    Spans,

    QueueTotals,
    /// A group's row lists its first blocked tasks, and the ready index marks the tasks that have never been leased.
    StateHints,

    /// A schedule's state is outside its queue.
    NamedSchedules,
    /// Higher limits of a history do not bring back the messages that the lower ones have hidden.
    HiddenMessages,
    /// Errors and stacks leave half of the storage to other data.
    ErrorReserve,
    /// When each lease has started and who has it, whether the previous one was lost, and when the queue has last made progress.
    LeaseDetails,

    /// The record of a finished task replaces older ones even if the records exceed their room, and their index has its group's hash.
    RecordReplacement,
    FailureStreaks,

    /// Delays and pauses on the wall clock. Unordered queues and `group_size` come with it.
    WallClock,
    StoredSchedules,

    /// The totals of each group, and its limit in bytes. Priorities and the pauses of groups come with it.
    Census,
    /// A task gets a sequence number whenever it enters a state, so a bulk operation can spare those that have entered it later.
    EntrySequences,
    /// A group knows the latest task with each identity of `replace`, and a dead letter loses its identity.
    Identities,
    /// In an unordered queue, a user's tasks without a group take their turns as a group.
    OwnerTurns,
    /// The row of an unordered group knows its parked tasks, the holder of its exclusive place, and its last round.
    GroupHolders,
    /// A repeated key gets the options with which its task was stored.
    Receipts,

    /// A task that has started outlives a replacement and the cancellation of its group. See `queue/successors`.
    Successors,
    /// A group keeps its turns after a short pause.
    VacantRounds,
    /// A receipt is evicted with its key.
    ReceiptEviction,
    /// A refused append names the tasks whose groups are full.
    FullGroupLists,
}

impl Feature {
    /// Returns the first format that has it.
    #[inline]
    pub(crate) const fn format(self) -> u32 {
        use Feature::*;
        match self {
            KeyLog | Spans => 3,
            QueueTotals | StateHints => 4,
            NamedSchedules | HiddenMessages | ErrorReserve | LeaseDetails => 5,
            RecordReplacement | FailureStreaks => 6,
            WallClock | StoredSchedules => 7,
            Census | EntrySequences | Identities | OwnerTurns | GroupHolders | Receipts => 8,
            Successors | VacantRounds | ReceiptEviction | FullGroupLists => 9,
        }
    }

    #[inline]
    pub(crate) fn is_in(self, format: u32) -> bool {
        format >= self.format()
    }
}

//! The tuning constants of the durable storage. Sizes are in bytes, unless a field counts something else.

/// The simulator uses small values, so that short runs reach every limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The log bytes after which a checkpoint is taken and a new segment starts.
    pub(crate) segment: u64,
    /// The memory of changed rows at which a checkpoint starts. While one is being written, `pacing` admits as much again.
    pub(crate) changes: u64,
    /// The writes and removals of rows after which a checkpoint starts. A short entry can cause many, which a restart must repeat.
    pub(crate) edits: u64,
    /// The longest time from a change to the start of its checkpoint.
    pub(crate) checkpoint_interval_ms: u64,
    /// A store up to this size is always checked before it serves.
    pub(crate) checked_first: u64,
    /// The time from the opening of a larger store to its first scrub (full verification), which would compete with the replay of the log.
    pub(crate) first_scrub_ms: u64,
    /// The time between two scrubs of an empty store.
    pub(crate) scrub_interval_ms: u64,
    /// How far a segment is filled with zeros ahead of its end.
    pub(crate) preallocation: u64,
    /// How much of the log is kept for a replica that is absent.
    pub(crate) retained_log: u64,
    /// The bytes of entries or rows in one message to a peer. A message holds at least one entry or row.
    pub(crate) message: u64,
    /// The bytes of rows in one part of a backup. A part holds at least one row.
    pub(crate) backup_part: u64,
    /// The bytes of rows in a block of a table, which is read and verified as a whole. A block holds at least one row.
    pub(crate) block: usize,
    /// The number of blocks that share an index and a filter.
    pub(crate) group_blocks: usize,
    /// The size of a table in a small store. It is also the work of one step of a merge.
    pub(crate) table: u64,
    /// The tables that keep a file descriptor between reads. They are part of what a node reserves for itself.
    pub(crate) open_tables: usize,
    /// The cache of blocks.
    pub(crate) cache: usize,
    /// The disk space that appends leave free on the leader. A node with less hands over, gets no new replica and keeps a short log.
    pub(crate) low_disk: u64,
    /// The disk space that appends leave free on the followers in the leader's majority. It lets them commit leases, acks and deletes.
    pub(crate) follower_reserve: u64,
    /// The disk space that the log needs when it is kept short on a nearly full disk. A replica with less accepts no appends.
    pub(crate) log_room: u64,
    /// The free disk space that is needed to reopen the files after the disk was full.
    pub(crate) reopen: u64,
}

impl Sizes {
    pub(crate) const DEFAULT: Sizes = Sizes {
        segment: 16 << 20,
        changes: 16 << 20,
        edits: 250_000,
        checkpoint_interval_ms: 60_000,
        checked_first: 16 << 20,
        first_scrub_ms: 10_000,
        scrub_interval_ms: 60_000,
        preallocation: 1 << 20,
        retained_log: 1 << 30,
        message: 512 << 10,
        backup_part: 1 << 20,
        block: 8 << 10,
        group_blocks: 64,
        table: 8 << 20,
        open_tables: 12,
        cache: 32 << 20,
        low_disk: 256 << 20,
        follower_reserve: 32 << 20,
        log_room: 16 << 20,
        reopen: 8 << 20,
    };

    /// The most files that are open at once. Beside the tables, these are the directory, the log, the file of version 0.4 and a
    /// table of an incoming copy. Each of the four threads also reads one file and writes another.
    pub(crate) const fn open_files_max(&self) -> usize {
        self.open_tables + 4 + 4 * 2
    }
}

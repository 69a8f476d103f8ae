//! What a forwarder asks of the database. [`sql`](crate::sql) implements it for PostgreSQL, and the simulation has a model.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::ownership::Holder;
use crate::row::Row;

/// A read ends with the row that takes its data beyond this size.
pub(crate) const READ_BYTES: usize = 1 << 20;

/// The new rows that a statement looks at.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The lowest id.
    pub floor: i64,
    /// Transactions, each with a lower floor that applies if the statement sees that it has ended.
    pub stragglers: Vec<(u64, i64)>,
    /// The channels whose rows are left out.
    pub skipped: BTreeSet<String>,
}

/// The first rows of a waiting lane.
#[derive(Clone, Debug)]
pub struct LaneRead {
    /// Its name.
    pub lane: String,
    /// The lowest id.
    pub from: i64,
    /// The most rows.
    pub count: usize,
}

/// A change of a row that stays in the table.
#[derive(Clone, Debug)]
pub struct Move {
    /// The row, as it was read.
    pub row: Row,
    /// Its new lane, which may be the same.
    pub lane: String,
    /// Why it was refused.
    pub error: Option<String>,
    /// Whether it may have been stored, if the attempt has shown that. This sets or clears the column `sent`.
    pub is_uncertain: Option<bool>,
}

/// A cancel that waits in its own lane.
#[derive(Clone, Debug)]
pub struct Cancel {
    /// Its channel.
    pub channel: String,
    /// Its group.
    pub group: String,
    /// Its row's id.
    pub id: i64,
}

/// Each variant names its [`Reply`].
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Statement {
    /// Opens a new connection, and tries every column and grant. `Done`.
    Connect,
    /// Reads the lease without a lock. `Lease`.
    Watch,
    /// Takes the lease if it is free and still has the holder `seen`, and sets `sent` on the claimed rows. `Acquired` or `Denied`.
    Acquire { seen: Holder, holder: Holder },
    /// Replaces the holder if it is still `seen`, and leaves the expiry. `Done` or `Denied`.
    Ask { seen: Holder, holder: Holder },
    /// Extends the lease. `claim` has the ids of the new rows that may be sent, and `in_flight` is the age of the oldest attempt that
    /// the table does not show. `Renewed` or `Denied`.
    Renew { holder: Holder, claim: RangeInclusive<i64>, in_flight: Duration, is_offered: bool },
    /// Ends the lease if this process has it. The claim is deleted if the table shows the outcome of every attempt. `Done`.
    Release { process: String, is_settled: bool },
    /// Waits up to this long for a new row. `Found`.
    Wait { scope: Scope, duration: Duration },
    /// Reads new rows in the order of their ids. `Rows`.
    ReadNew { scope: Scope, count: usize },
    /// Reads waiting rows, one lane after another. `Rows`.
    ReadLanes(Vec<LaneRead>),
    /// Lists the waiting lanes in order. `Lanes`.
    ListLanes { after: String, count: usize },
    /// Finds those of these lanes that have rows. `Lanes`.
    Occupied(BTreeSet<String>),
    /// Deletes published rows, which needs no lease. `Locked`.
    Delete(Arc<[Row]>),
    /// Moves rows if this process has the lease. If one is locked, no row of its channel moves. `Locked` or `Denied`.
    Move { process: String, moves: Arc<[Move]> },
    /// Deletes the waiting messages that precede these cancels in their groups, unless they are locked. `Purged`.
    Purge(Arc<[Cancel]>),
    /// Makes the messages whose error was cleared new again, and stores the counts in the lease. `Counted` or `Denied`.
    Survey { process: String },
}

/// The rows of the table.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    /// Those that have yet to be published.
    pub backlog: u64,
    /// Those of them that are in a waiting lane.
    pub waiting: u64,
    /// Those that were refused for good.
    pub refused: u64,
    /// The age of the backlog's oldest row.
    pub oldest: Duration,
}

/// The lease's row. Before the first holder, it is free and has an empty name.
#[derive(Clone, PartialEq, Debug)]
pub struct Lease {
    /// Who has it, or last had it.
    pub holder: Holder,
    /// Whether it can be taken.
    pub is_free: bool,
    /// Whether its holder would rather have another node forward.
    pub is_offered: bool,
    /// Whether it is free although there is a backlog.
    pub is_stranded: bool,
    /// What the holder has last counted.
    pub counts: Counts,
}

/// The result of a [`Statement`].
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// It has taken effect.
    Done,
    /// The lease has another holder, so nothing has changed.
    Denied,
    /// The lease.
    Lease(Lease),
    /// With the age of the last holder's claim, if it has left one.
    Acquired(Option<Duration>),
    /// The number of the renewal's transaction, and those of the open ones. It lacks those after the last that has ended.
    Renewed(u64, Vec<u64>),
    /// Whether there is a row.
    Found(bool),
    /// Rows.
    Rows(Vec<Row>),
    /// The names of lanes.
    Lanes(BTreeSet<String>),
    /// The keys of the rows that another transaction locks.
    Locked(BTreeSet<String>),
    /// The number of deleted rows, and the channels with a row that another transaction locks.
    Purged(u64, BTreeSet<String>),
    /// With the lowest id of a new row.
    Counted(Counts, Option<i64>),
}

/// Why a [`Statement`] has failed, as a sentence for the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// A row has caused it, through its value, a constraint or a trigger. No row has moved, and the connection stays usable.
    Row(String),
    /// Anything else. The statement may have taken effect, and the connection is closed.
    Outage(String),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> String {
        let (Failure::Row(why) | Failure::Outage(why)) = failure;
        why
    }
}

/// Divides the rows of a statement that has failed because of one of them. Returns `None` if they all have one channel.
pub(crate) fn halve<T: Clone>(items: &[T], channel: impl Fn(&T) -> &str) -> Option<[Arc<[T]>; 2]> {
    let channels: BTreeSet<&str> = items.iter().map(&channel).collect();
    let middle = *channels.iter().nth(channels.len() / 2).filter(|_| channels.len() > 1)?;
    Some(
        [true, false]
            .map(|is_first| items.iter().filter(|item| (channel(item) < middle) == is_first).cloned().collect()),
    )
}

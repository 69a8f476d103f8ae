//! Messages between shards about *feeds*: channels that collect the messages and the occupancy of many *source* channels.
//!
//! For the occupancy, each shard reports its subscribers of the sources, as *rows*, to two *collectors*: the feed's primary, which writes
//! the feed's records, and its standby. A *round* is one run of these reports, which starts with a full list.

use super::field::{Field, Sink, struct_fields};
use crate::base::cursor::{Cursor, LogId};
use crate::base::id::ChannelId;
use crate::codec::compact::Reader;
use crate::model::feed::FeedKey;
use crate::model::occupancy::{Occupant, Row};

/// Asks a shard to report the subscribers of a feed's sources until its epoch ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Watch {
    pub(crate) epoch: u64,
    /// Differs each time that the sender starts over.
    pub(crate) round: u64,
    /// Whether the sender writes the feed's records. Otherwise it only stands by.
    pub(crate) is_primary: bool,
}

/// The current state of some rows on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Report {
    pub(crate) round: u64,
    /// Rows that have changed. `None` if the shard no longer has the row.
    pub(crate) changed: Vec<(Row, Option<Occupant>)>,
    /// Rows that the shard had before the round began.
    pub(crate) listed: Vec<(Row, Occupant)>,
    /// Whether the shard has now reported all its rows.
    pub(crate) is_complete: bool,
    /// Whether, in addition, the feed has stored all changes that the shard has written as an earlier primary.
    pub(crate) is_settled: bool,
}

impl Report {
    /// No collector has this round.
    const INHERITED: u64 = 0;

    /// From a former collector to the primary: rows that it had, which may have ended without a record.
    pub(crate) fn inherited(rows: Vec<Row>) -> Self {
        let changed = rows.into_iter().map(|row| (row, None)).collect();
        Report { round: Report::INHERITED, changed, listed: Vec::new(), is_complete: false, is_settled: false }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.round == Report::INHERITED
    }
}

/// A message to one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FeedMessage {
    /// To the replica of some sources: the feed has their messages up to these cursors.
    Positions(FeedKey, Vec<(ChannelId, Cursor)>),
    Watch(FeedKey, Watch),
    Report(FeedKey, Box<Report>),
    /// The sender has dropped changes in this round.
    Overflow(FeedKey, u64),
    /// From the standby or a former collector to the primary: these rows have changed recently.
    Changed(FeedKey, Vec<Row>),
    /// To the feed's primary: requests a page of rows. The fields after the feed are a ticket, the row to start after, and the limit.
    List(FeedKey, u64, Option<Box<Row>>, usize),
    /// The response, and whether more rows follow.
    Listed(u64, Vec<(Row, Occupant)>, bool),
    /// To shard 0 of the same node: the sender has messages for the feed in memory.
    SourceInMemory(FeedKey),
    /// The response: the node has stored its marker for the feed, or needs none because it stops.
    Marked(FeedKey),
}

struct_fields! {
    Watch { epoch, round, is_primary }
    Report { round, changed, listed, is_complete, is_settled }
    Row { source, user }
    Occupant { issued, info }
}

impl Field for FeedKey {
    fn write(&self, out: &mut impl Sink) {
        self.0.write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        u64::read(reader).map(FeedKey)
    }
}

impl Field for Cursor {
    fn write(&self, out: &mut impl Sink) {
        (self.log_id.bits(), self.offset).write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        Field::read(reader).map(|(log, offset)| Cursor { log_id: LogId::of_bits(log), offset })
    }
}

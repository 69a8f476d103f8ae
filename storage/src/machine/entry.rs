//! The entries of the storage's Raft log (`Entry`, `Command`), and the results that applying them returns to the leader (`Effect`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClockReading, StoreError};
use crate::protocol::{
    self, ChannelKey, Cursor, Lease, LeaseKey, Messages, Publisher, Refusal, ShardAddr, TakeDetails, Task, Write,
    Written,
};

/// `C` is a list of [`Command`]s. It is a parameter so that the leader can encode its queue in place.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Entry<C = Vec<Command>> {
    /// Advances the replicated clock to `time`, does a bounded amount of due work such as expiry, and then runs any commands.
    Commands {
        time: u64,
        /// Appends are refused if they would raise the charged bytes above this.
        bytes_max: u64,
        commands: C,
    },
    /// Starts a generation (the period after a restore or a recovery), unless it has already started.
    Generation(u64),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Write {
        from: ShardAddr,
        write: Write,
    },
    /// Leases up to `limit` ready tasks. Only the leader that proposed it knows who gets them.
    Lease {
        id: u64,
        channel: ChannelKey,
        limit: u32,
        lease_ms: Option<u64>,
    },
    /// Sets the key for all later leases, unless there is one. The store then has format 2.
    SetLeaseKey(LeaseKey),
    /// Switches the store to format 3.
    UseFormat3,
    /// Switches the store to format 4, which includes format 3.
    UseFormat4,
    /// Acknowledges tasks, and then does the same as `Lease`.
    AckAndLease {
        id: u64,
        channel: ChannelKey,
        acks: Vec<Lease>,
        limit: u32,
        lease_ms: Option<u64>,
    },
    /// Switches the store to format 5, which includes the earlier formats.
    UseFormat5,
    /// Sets the milliseconds since 1970 at which log time was 0, had it never stood still. This and the next command need format 5.
    SetClockOffset(u64),
    /// Like `AckAndLease` if it has `acks`, and otherwise like `Lease`.
    LeaseWith {
        id: u64,
        channel: ChannelKey,
        acks: Option<Vec<Lease>>,
        limit: u32,
        lease_ms: Option<u64>,
        details: TakeDetails,
    },
    /// Switches the store to format 6, which includes the earlier formats.
    UseFormat6,
    /// Switches the store to format 7, which includes the earlier formats, and sets its wall clock if the leader knows the time.
    SetClock(Option<ClockReading>),
    /// Switches the store to format 8, which includes the earlier formats.
    UseFormat8,
    /// Switches the store to format 9, which includes the earlier formats.
    UseFormat9,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// A history has new messages. It precedes the result of the write.
    Appended {
        channel: ChannelKey,
        before: Cursor,
        publisher: Publisher,
        time: u64,
        messages: Messages,
    },
    Written {
        to: ShardAddr,
        number: u64,
        result: Result<Written, Refusal>,
    },
    /// The result of [`Command::Lease`].
    Leased {
        id: u64,
        tasks: Vec<Task>,
    },
    /// The results of the acks of [`Command::AckAndLease`]. `Leased` follows.
    Acked {
        id: u64,
        results: Vec<Result<(), Refusal>>,
    },
    /// A queue may be able to lease more tasks than before.
    Ready(ChannelKey),
    /// A feed that was up to date now has messages to copy from its source channels.
    Waiting(ChannelKey),
}

/// Returns the entry with which a recovery starts: all channels get new log ids, and all leases end.
pub(crate) fn generation_entry(generation: u64) -> Bytes {
    protocol::encode(&<Entry>::Generation(generation))
}

impl Entry {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        // The log has verified the checksum.
        protocol::decode(bytes).ok_or_else(|| StoreError::Newer("a log entry has an unknown format".into()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_entry_round_trips() {
        crate::protocol::round_trips::check::<super::Entry>();
    }
}

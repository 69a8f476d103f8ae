//! The entries of the storage's Raft log (`Entry`, `Command`), and the results that applying them returns to the leader (`Effect`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClockReading, StoreError};
use crate::protocol::encoding::table::layouts;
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

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    Write {
        from: ShardAddr,
        write: Write,
    },
    /// Acknowledges any `acks`, and then leases up to `limit` ready tasks. Only the leader that proposed it knows who gets them.
    Lease {
        id: u64,
        channel: ChannelKey,
        acks: Option<Vec<Lease>>,
        limit: u32,
        lease_ms: Option<u64>,
        details: TakeDetails,
    },
    /// Sets the key for all later leases, unless there is one.
    SetLeaseKey(LeaseKey),
    /// Switches the store to a format from 3 on, which includes the earlier ones. `SetClock` does that for format 7.
    UseFormat(u32),
    /// Sets the milliseconds since 1970 at which log time was 0, had it never stood still.
    SetClockOffset(u64),
    /// Sets the wall clock, if the leader knows the time.
    SetClock(Option<ClockReading>),
}

layouts! { Command:
    Write(from, write) => [Command::Write { from, write }];
    Lease(id, channel, limit, lease_ms) if given.is_empty() =>
        [Command::Lease { id, channel, acks: None, limit, lease_ms, details: any!(given => TakeDetails::default()) }];
    SetLeaseKey @ 2 (key) => [Command::SetLeaseKey(key)];
    UseFormat3 @ 3 () => [Command::UseFormat(any!(0..=3 => 3))];
    UseFormat4 @ 4 () => [Command::UseFormat(4)];
    AckAndLease(id, channel, acks, limit, lease_ms) if given.is_empty() =>
        [Command::Lease { id, channel, acks: Some(acks), limit, lease_ms, details: any!(given => TakeDetails::default()) }];
    UseFormat5 @ 5 () => [Command::UseFormat(5)];
    SetClockOffset @ 5 (offset) => [Command::SetClockOffset(offset)];
    LeaseWithDetails @ 5 (id, channel, acks, limit, lease_ms, details) => [Command::Lease { id, channel, acks, limit, lease_ms, details }];
    UseFormat6 @ 6 () => [Command::UseFormat(6)];
    SetClock @ 7 (reading) => [Command::SetClock(reading)];
    UseFormat8 @ 8 () => [Command::UseFormat(any!(7..=8 => 8))];
    UseFormat9 @ 9 () => [Command::UseFormat(any!(9.. => 9))];
}

impl Command {
    /// Returns the storage format to which applying it switches an older store.
    #[inline]
    pub(super) fn format(&self) -> u32 {
        if let Command::Write { write, .. } = self { write.operation.format() } else { Layout::of(self).format() }
    }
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
    /// The results of the acks of [`Command::Lease`]. `Leased` follows.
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
    use crate::protocol::{Request, decode, encode};

    #[test]
    fn each_format_has_its_switch() {
        for format in (3..=crate::machine::features::NEWEST_FORMAT).filter(|format| *format != 7) {
            let (command, request) = (super::Command::UseFormat(format), Request::UseFormat(format));
            assert_eq!(command.format(), format);
            assert_eq!((decode(&encode(&command)), decode(&encode(&request))), (Some(command), Some(request)));
        }
    }

    #[test]
    fn every_entry_round_trips() {
        crate::protocol::round_trips::check::<super::Entry>();
    }
}

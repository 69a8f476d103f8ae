//! Keeps a raised limit from bringing a history's removed messages back, while older nodes prevent storage format 5.
//!
//! A limit hides messages at once, but their rows are deleted later and in steps. The leader therefore proposes a raise only after
//! those rows are gone, and the commands behind it wait meanwhile. In format 5, the history records what it has removed, and nothing waits.

use std::collections::{BTreeMap, BTreeSet};

use super::proposals::Proposals;
use crate::machine::{Command, Machine, Map, StoreError};
use crate::protocol::{ChannelKey, Kind, Operation, ShardAddr, Write};

/// The sender of the leader's own writes. No shard has this number, so their results are dropped.
const LEADER: ShardAddr = ShardAddr { session: 0, shard: u16::MAX };
/// The most steps of a deletion that share a sync. Reads and heartbeats wait while they are applied.
const STEPS_PER_ROUND: usize = 16;

#[derive(Default)]
pub(super) struct Raises {
    /// The log time at which each waiting revision arrived. Messages that expire later do not count, or the wait might never end.
    arrivals: BTreeMap<(ChannelKey, u32), u64>,
}

/// The channels that a command writes to.
fn channels_of(command: &Command) -> impl Iterator<Item = ChannelKey> {
    let write = if let Command::Write { write, .. } = command { Some(write) } else { None };
    let records = write.and_then(|write| write.operation.append_options()?.records.as_ref());
    let feeds = records.into_iter().flat_map(|records| &records.targets).map(|target| target.channel);
    write.map(|write| write.channel).into_iter().chain(feeds)
}

impl Raises {
    /// Holds the queue at the first change of settings that could reveal messages, and queues the next round of their deletion.
    pub(super) fn review(
        &mut self,
        time: u64,
        machine: &Machine,
        map: &dyn Map,
        proposals: &mut Proposals,
    ) -> Result<(), StoreError> {
        let arrivals = std::mem::take(&mut self.arrivals);
        if machine.has_format_5() {
            proposals.hold_from(None);
            return Ok(());
        }
        let mut changing: BTreeSet<ChannelKey> = proposals.in_flight().flat_map(channels_of).collect();
        let (mut held, mut trims, mut steps) = (None, Vec::new(), 0);
        for (index, command) in proposals.queued().enumerate() {
            if let Command::Write { write: Write { channel, operation, .. }, .. } = command
                && let Operation::Configure { revision, settings } = *operation
                && matches!(settings.kind, Kind::History { .. })
                && revision > machine.revision(map, *channel)?
            {
                let arrival = arrivals.get(&(*channel, revision)).copied().unwrap_or(time);
                self.arrivals.insert((*channel, revision), arrival);
                if changing.contains(channel) {
                    // What an earlier write hides is known only after it is applied.
                    held.get_or_insert(index);
                } else if let Some(trim) = machine.trim_before(map, *channel, settings, arrival)? {
                    held.get_or_insert(index);
                    steps += trim.steps;
                    trims.push((*channel, trim.operation));
                }
            }
            changing.extend(channels_of(command));
        }
        proposals.hold_from(held);
        if proposals.is_blocked() {
            let writes = (machine.newest_write(LEADER)..).zip(trims).map(|(confirmed, (channel, operation))| {
                Command::Write { from: LEADER, write: Write { number: confirmed + 1, confirmed, channel, operation } }
            });
            proposals.prepend(writes.collect());
            // The first entry sets the timers, and each later one does a step of their work.
            proposals.require_entries(1 + steps.min(STEPS_PER_ROUND));
        }
        Ok(())
    }
}

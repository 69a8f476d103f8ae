//! Maps each [`Operation`] to and from the *layouts* in which logs and messages between nodes have it. No other module knows them.
//!
//! Releases have added a layout whenever an operation got an option, so an append has twelve, a nack five, and a queue's settings five.
//! Decoding converts all of them to the one form that the rest of wrs uses. Encoding picks the oldest layout that holds every field that is
//! set, as each release has done. A node of an earlier release can therefore read whatever uses only its features, and the store does not
//! switch to a newer format before it must.
//!
//! To add an option, add its field, and a layout at the end of the table that is chosen when the field is set. The core must not set the
//! field until every node supports it.

mod append;
mod nack;
mod request;
mod settings;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use super::{Cancelled, Operation, Pauses, ScheduleChange, Wait};
use Cancelled::{Listed, Waiting};
use Operation::{CancelAll, Pause, Release, Retry};
use table::{layouts, next};

layouts! { Operation:
    Append in append: Operation::Append;
    Ack(lease) => [Operation::Ack(lease, None)];
    Nack in nack: Operation::Nack;
    Extend(lease, lease_ms) => [Operation::Extend { lease, lease_ms }];
    Disconnect(leases) => [Operation::Disconnect(leases)];
    Retry(task) => [Retry { task, group: None, as_of: None, progress: any!(_ => None) }];
    Discard(task) => [Operation::Discard(task)];
    SetOffset(consumer, offset) => [Operation::SetOffset { consumer, offset }];
    Delete() => [Operation::Delete];
    CloseIfEmpty() => [Operation::CloseIfEmpty];
    Configure(revision, settings) => [Operation::Configure { revision, settings }];
    JoinGroup(group) => [Operation::JoinGroup(group)];
    AppendWithQuota in append: Operation::Append;
    AppendWithGroups in append: Operation::Append;
    NackWithError in nack: Operation::Nack;
    Release(lease, delay_ms) => [Release { lease, wait: Wait::For(delay_ms), time: 0, pauses: Pauses::Nothing }];
    Cancel(task) => [Operation::Cancel(task)];
    CancelList(list, progress) => [CancelAll { tasks: Listed(list, None), as_of: None, progress }];
    Reported(tasks) => [Operation::Reported(tasks)];
    AppendWithFeeds in append: Operation::Append;
    Copied(sources) => [Operation::Copied(sources)];
    CancelListOfGroup(list, group, progress) => [CancelAll { tasks: Listed(list, Some(group)), as_of: None, progress }];
    RetryGroup(group, progress) => [Retry { task: any!(_ => None), group: Some(group), as_of: None, progress }];
    AppendWithKeysOrRecords in append: Operation::Append;
    AppendWithStrictKeys in append: Operation::Append;
    AppendReplacing @ 4 in append: Operation::Append;
    NackWithFailure @ 4 in nack: Operation::Nack;
    Pause @ 4 (settings) => [Pause { settings, group: None, duration_ms: None, time: any!(_ => 0) }];
    Resume @ 4 () => [Operation::Resume(None)];
    Run @ 4 (task) => [Operation::Run(task)];
    AppendConfiguredRun @ 5 in append: Operation::Append;
    NackWithQuota @ 5 in nack: Operation::Nack;
    AckWithResult @ 5 (lease, result) => [Operation::Ack(lease, Some(result))];
    AppendWithDelays @ 6 in append: Operation::Append;
    AppendWithTerms @ 7 in append: Operation::Append;
    ReleaseWithTime @ 7 (lease, wait, time, pauses) if *pauses != Pauses::Group => [Release { lease, wait, time, pauses }];
    NackUntil @ 7 in nack: Operation::Nack;
    PauseFor @ 7 (settings, millis, time) => [Pause { settings, group: None, duration_ms: Some(millis), time }];
    Schedule @ 7 (change) => [Operation::Schedule(change)];
    AppendStoredRun @ 7 in append: Operation::Append;
    Import(import) => [Operation::Import(import)];
    AppendWithPriorities @ 8 in append: Operation::Append;
    CancelGroup @ 8 (group, as_of, progress) => [CancelAll { tasks: Waiting(group, None), as_of, progress }];
    CancelAsOf @ 8 (list, group, as_of, progress) => [CancelAll { tasks: Listed(list, group), as_of: Some(as_of), progress }];
    RetryAsOf @ 8 (group, as_of, progress) => [Retry { task: any!(_ => None), group, as_of: Some(as_of), progress }];
    PauseGroup @ 8 (settings, group, duration_ms, time) => [Pause { settings, group: Some(group), duration_ms, time }];
    ResumeGroup @ 8 (group) => [Operation::Resume(Some(group))];
    ReleaseAndPauseGroup @ 8 (lease, wait, time) => [Release { lease, wait, time, pauses: any!(_ => Pauses::Group) }];
    CancelGroupWithKey @ 8 (group, as_of, progress, key) => [CancelAll { tasks: Waiting(group, Some(key)), as_of, progress }];
}

impl Operation {
    /// Returns the storage format to which applying it switches an older store, or 1. `machine/features` lists the formats.
    pub fn format(&self) -> u32 {
        Layout::of(self).format().max(match self {
            Operation::Append(append) => append::settings_format(append),
            Operation::Configure { settings, .. } | Pause { settings, .. } => settings.kind.format(),
            Operation::Schedule(change) if matches!(**change, ScheduleChange::Define { .. }) => 8,
            _ => 1,
        })
    }

    /// Whether a rule of storage format 9 concerns it. No operation switches to that format, so its sender asks for the switch.
    #[inline]
    pub fn depends_on_format_9(&self) -> bool {
        match self {
            Operation::Append(append) => append.settings.is_queue() && (append.has_own_key() || append.replaces()),
            CancelAll { tasks: Waiting(..), .. }
            | Pause { group: Some(_), .. }
            | Release { pauses: Pauses::Group, .. } => true,
            _ => false,
        }
    }
}

//! Maps each [`Operation`] to and from the *layouts* in which logs and messages between nodes have it. No other module knows them.
//!
//! Releases have added a layout whenever an operation got an option, so an append has twelve, a nack five, and a queue's settings five.
//! Decoding converts all of them to the one form that the rest of wrs uses. Encoding picks the oldest layout that holds every field that is
//! set, as each release has done. A node of an earlier release can therefore read whatever uses only its features, and the store does not
//! switch to a newer format before it must.
//!
//! To add an option, add its field, and a layout at the end of the list that is chosen when the field is set. The core must not set the
//! field until every node supports it.

mod append;
mod nack;
mod settings;
#[cfg(test)]
mod tests;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Operation, ScheduleChange};

/// An encoded operation is its layout, followed by the fields of that layout. The order of the variants must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Layout {
    Append,
    Ack,
    Nack,
    Extend,
    Release,
    Retry,
    Discard,
    SetOffset,
    Delete,
    CloseIfEmpty,
    Configure,
    JoinGroup,
    AppendWithQuota,
    AppendWithGroups,
    NackWithError,
    GiveBack,
    Cancel,
    CancelAll,
    Reported,
    AppendWithFeeds,
    Copied,
    CancelGroup,
    RetryGroup,
    AppendWithKeysOrRecords,
    AppendWithStrictKeys,
    AppendReplacing,
    NackWithFailure,
    Pause,
    Resume,
    Run,
    AppendConfiguredRun,
    NackWithQuota,
    AckWithResult,
    AppendWithDelays,
    AppendWithTerms,
    Postpone,
    NackUntil,
    PauseFor,
    Schedule,
    AppendStoredRun,
    Import,
    AppendWithPriorities,
    CancelWholeGroup,
    CancelAsOf,
    RetryAsOf,
    PauseGroup,
    ResumeGroup,
    PostponeGroup,
    CancelWholeGroupWithKey,
}

impl Operation {
    /// Returns the storage format to which applying it switches an older store, or 1. `machine` lists the formats.
    #[inline]
    pub fn format(&self) -> u32 {
        match self {
            Operation::Append(append) => append::format(append),
            Operation::Nack(nack) => nack::format(nack),
            Operation::Configure { settings, .. } => settings.kind.format(),
            Operation::Pause(settings) => settings.kind.format().max(4),
            Operation::Resume | Operation::Run(_) => 4,
            Operation::AckWithResult(..) => 5,
            Operation::Schedule(change) if matches!(**change, ScheduleChange::Define { .. }) => 8,
            Operation::Postpone { .. } | Operation::PauseFor { .. } | Operation::Schedule(_) => 7,
            Operation::CancelWholeGroup { .. }
            | Operation::CancelAsOf { .. }
            | Operation::RetryAsOf { .. }
            | Operation::PauseGroup { .. }
            | Operation::ResumeGroup(_)
            | Operation::PostponeGroup { .. } => 8,
            _ => 1,
        }
    }

    /// Whether a rule of storage format 9 concerns it. No operation switches to that format, so its sender asks for the switch.
    #[inline]
    pub fn depends_on_format_9(&self) -> bool {
        match self {
            Operation::Append(append) => append.settings.is_queue() && (append.has_own_key() || append.replaces()),
            Operation::CancelWholeGroup { .. } | Operation::PauseGroup { .. } | Operation::PostponeGroup { .. } => true,
            _ => false,
        }
    }
}

// Postcard encodes a tuple as the sequence of its elements, so a layout with its fields has the bytes of an enum's variant.
impl Serialize for Operation {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Operation::Append(append) => append::encode(append, out),
            Operation::Nack(nack) => nack::encode(nack, out),
            Operation::Ack(lease) => (Layout::Ack, lease).serialize(out),
            Operation::AckWithResult(lease, result) => (Layout::AckWithResult, lease, result).serialize(out),
            Operation::Extend { lease, lease_ms } => (Layout::Extend, lease, lease_ms).serialize(out),
            Operation::Release(leases) => (Layout::Release, leases).serialize(out),
            Operation::GiveBack { lease, delay_ms } => (Layout::GiveBack, lease, delay_ms).serialize(out),
            Operation::Postpone { lease, wait, time, pauses } => {
                (Layout::Postpone, lease, wait, time, pauses).serialize(out)
            }
            Operation::Retry(task) => (Layout::Retry, task).serialize(out),
            Operation::RetryGroup(group, progress) => (Layout::RetryGroup, group, progress).serialize(out),
            Operation::Discard(task) => (Layout::Discard, task).serialize(out),
            Operation::Reported(tasks) => (Layout::Reported, tasks).serialize(out),
            Operation::Run(task) => (Layout::Run, task).serialize(out),
            Operation::Cancel(task) => (Layout::Cancel, task).serialize(out),
            Operation::CancelAll(list, progress) => (Layout::CancelAll, list, progress).serialize(out),
            Operation::CancelGroup(list, group, progress) => {
                (Layout::CancelGroup, list, group, progress).serialize(out)
            }
            Operation::Pause(settings) => (Layout::Pause, settings).serialize(out),
            Operation::PauseFor { settings, duration_ms, time } => {
                (Layout::PauseFor, settings, duration_ms, time).serialize(out)
            }
            Operation::Resume => (Layout::Resume,).serialize(out),
            Operation::CancelWholeGroup { group, as_of, progress, key: Some(key) } => {
                (Layout::CancelWholeGroupWithKey, group, as_of, progress, key).serialize(out)
            }
            Operation::CancelWholeGroup { group, as_of, progress, key: None } => {
                (Layout::CancelWholeGroup, group, as_of, progress).serialize(out)
            }
            Operation::CancelAsOf { list, group, as_of, progress } => {
                (Layout::CancelAsOf, list, group, as_of, progress).serialize(out)
            }
            Operation::RetryAsOf { group, as_of, progress } => {
                (Layout::RetryAsOf, group, as_of, progress).serialize(out)
            }
            Operation::PauseGroup { settings, group, duration_ms, time } => {
                (Layout::PauseGroup, settings, group, duration_ms, time).serialize(out)
            }
            Operation::ResumeGroup(group) => (Layout::ResumeGroup, group).serialize(out),
            Operation::PostponeGroup { lease, wait, time } => (Layout::PostponeGroup, lease, wait, time).serialize(out),
            Operation::Schedule(change) => (Layout::Schedule, change).serialize(out),
            Operation::SetOffset { consumer, offset } => (Layout::SetOffset, consumer, offset).serialize(out),
            Operation::Copied(sources) => (Layout::Copied, sources).serialize(out),
            Operation::Import(import) => (Layout::Import, import).serialize(out),
            Operation::Configure { revision, settings } => (Layout::Configure, revision, settings).serialize(out),
            Operation::JoinGroup(group) => (Layout::JoinGroup, group).serialize(out),
            Operation::CloseIfEmpty => (Layout::CloseIfEmpty,).serialize(out),
            Operation::Delete => (Layout::Delete,).serialize(out),
        }
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        // The layout decides how many fields are read.
        input.deserialize_tuple(usize::MAX, OperationVisitor)
    }
}

struct OperationVisitor;

impl<'de> Visitor<'de> for OperationVisitor {
    type Value = Operation;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a layout and its fields")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Operation, A::Error> {
        let input = &mut fields;
        Ok(match next(input)? {
            layout @ (Layout::Append
            | Layout::AppendWithQuota
            | Layout::AppendWithGroups
            | Layout::AppendWithFeeds
            | Layout::AppendWithKeysOrRecords
            | Layout::AppendWithStrictKeys
            | Layout::AppendReplacing
            | Layout::AppendConfiguredRun
            | Layout::AppendStoredRun
            | Layout::AppendWithDelays
            | Layout::AppendWithTerms
            | Layout::AppendWithPriorities) => Operation::Append(append::decode(layout, input)?),
            layout @ (Layout::Nack
            | Layout::NackWithError
            | Layout::NackWithFailure
            | Layout::NackWithQuota
            | Layout::NackUntil) => Operation::Nack(nack::decode(layout, input)?),
            Layout::Ack => Operation::Ack(next(input)?),
            Layout::AckWithResult => Operation::AckWithResult(next(input)?, next(input)?),
            Layout::Extend => Operation::Extend { lease: next(input)?, lease_ms: next(input)? },
            Layout::Release => Operation::Release(next(input)?),
            Layout::GiveBack => Operation::GiveBack { lease: next(input)?, delay_ms: next(input)? },
            Layout::Postpone => Operation::Postpone {
                lease: next(input)?,
                wait: next(input)?,
                time: next(input)?,
                pauses: next(input)?,
            },
            Layout::Retry => Operation::Retry(next(input)?),
            Layout::RetryGroup => Operation::RetryGroup(next(input)?, next(input)?),
            Layout::Discard => Operation::Discard(next(input)?),
            Layout::Reported => Operation::Reported(next(input)?),
            Layout::Run => Operation::Run(next(input)?),
            Layout::Cancel => Operation::Cancel(next(input)?),
            Layout::CancelAll => Operation::CancelAll(next(input)?, next(input)?),
            Layout::CancelGroup => Operation::CancelGroup(next(input)?, next(input)?, next(input)?),
            Layout::Pause => Operation::Pause(next(input)?),
            Layout::PauseFor => {
                Operation::PauseFor { settings: next(input)?, duration_ms: next(input)?, time: next(input)? }
            }
            Layout::Resume => Operation::Resume,
            layout @ (Layout::CancelWholeGroup | Layout::CancelWholeGroupWithKey) => Operation::CancelWholeGroup {
                group: next(input)?,
                as_of: next(input)?,
                progress: next(input)?,
                key: if layout == Layout::CancelWholeGroup { None } else { Some(next(input)?) },
            },
            Layout::CancelAsOf => Operation::CancelAsOf {
                list: next(input)?,
                group: next(input)?,
                as_of: next(input)?,
                progress: next(input)?,
            },
            Layout::RetryAsOf => {
                Operation::RetryAsOf { group: next(input)?, as_of: next(input)?, progress: next(input)? }
            }
            Layout::PauseGroup => Operation::PauseGroup {
                settings: next(input)?,
                group: next(input)?,
                duration_ms: next(input)?,
                time: next(input)?,
            },
            Layout::ResumeGroup => Operation::ResumeGroup(next(input)?),
            Layout::PostponeGroup => {
                Operation::PostponeGroup { lease: next(input)?, wait: next(input)?, time: next(input)? }
            }
            Layout::Schedule => Operation::Schedule(next(input)?),
            Layout::SetOffset => Operation::SetOffset { consumer: next(input)?, offset: next(input)? },
            Layout::Copied => Operation::Copied(next(input)?),
            Layout::Import => Operation::Import(next(input)?),
            Layout::Configure => Operation::Configure { revision: next(input)?, settings: next(input)? },
            Layout::JoinGroup => Operation::JoinGroup(next(input)?),
            Layout::CloseIfEmpty => Operation::CloseIfEmpty,
            Layout::Delete => Operation::Delete,
        })
    }
}

/// Reads the next field of a layout.
#[inline]
fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(input: &mut A) -> Result<T, A::Error> {
    input.next_element()?.ok_or_else(|| A::Error::custom("a field is missing"))
}

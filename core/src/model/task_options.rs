//! The options of a task in a work queue, as they travel from the request to the store, and what its receipt confirms of them.

use std::sync::Arc;

use serde::Serialize;
use wrs_storage::protocol::{StoredTerms, Wait};

use crate::base::text;
use crate::codec::trace::TraceContext;

/// Describes the values that [`parse_priority`] accepts.
pub const PRIORITIES_ALLOWED: &str = "a whole number from -100 to 100";

/// Parses the priority of a task. The range is that of Django's tasks.
pub fn parse_priority(text: &str) -> Option<i8> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    i8::try_from(text::whole(digits)?).ok().filter(|size| *size <= 100).map(|size| sign * size)
}

/// The options of a message that only a work queue supports.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct TaskOptions {
    /// How long the task waits before a worker can take it.
    pub(crate) wait: Wait,
    pub(crate) group: Option<Arc<str>>,
    /// Whether the task takes the place of its group's last task.
    pub(crate) replaces: bool,
    /// A higher one starts first. The default is 0.
    pub(crate) priority: i8,
    /// Other channels ignore it, because tracing libraries add it to every request.
    pub(crate) trace: Option<TraceContext>,
}

impl TaskOptions {
    pub(crate) const NONE: Self =
        TaskOptions { wait: Wait::NONE, group: None, replaces: false, priority: 0, trace: None };

    /// Returns `None` if no option is set, so that a plain message needs no allocation.
    #[inline]
    pub(crate) fn into_shared(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

/// A queue has stored nothing for a publish, because an earlier one had its idempotency key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repeat {
    /// The options of the earlier publish. `None` if the store takes both for the same request, as with a numbered key.
    pub(crate) stored: Option<StoredTerms>,
}

/// What a receipt states about its task, so that the client can verify that the options have applied.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub(crate) struct Confirmed<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<&'a str>,
    /// In milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<u64>,
    /// Never 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<i8>,
    /// Only the receipt of a single POST has it.
    #[serde(skip)]
    pub(crate) replaces: bool,
    #[serde(rename = "repeated", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_repeated: bool,
}

impl<'a> Confirmed<'a> {
    /// Returns `None` if the receipt has nothing to state. For a repeat it states what is stored, and not what was requested.
    #[inline]
    pub(crate) fn of(task: Option<&'a TaskOptions>, repeat: Option<Repeat>) -> Option<Self> {
        if task.is_none() && repeat.is_none() {
            return None;
        }
        let task = task.unwrap_or(const { &TaskOptions::NONE });
        let requested = StoredTerms {
            at: task.wait.until(),
            priority: task.priority,
            replaces: task.replaces,
            has_same_group: true,
        };
        let StoredTerms { at, priority, replaces, has_same_group } =
            repeat.and_then(|repeat| repeat.stored).unwrap_or(requested);
        let (group, priority) = (task.group.as_deref().filter(|_| has_same_group), (priority != 0).then_some(priority));
        let confirmed = Confirmed { group, at, priority, replaces, is_repeated: repeat.is_some() };
        (confirmed != Confirmed::default()).then_some(confirmed)
    }
}

//! The options of a task in a work queue. They travel in this form from the request to the store.

use std::sync::Arc;

use wrs_storage::protocol::Wait;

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
    pub(crate) const NONE: Self = TaskOptions { wait: Wait::NONE, group: None, replaces: false, priority: 0, trace: None };

    /// Returns `None` if no option is set, so that a plain message needs no allocation.
    #[inline]
    pub(crate) fn into_shared(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

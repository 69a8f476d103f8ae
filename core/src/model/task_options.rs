//! The options of a task in a work queue. They travel in this form from the request to the store.

use std::sync::Arc;

use wrs_storage::protocol::Wait;

use crate::codec::trace::TraceContext;

/// The options of a message that only a work queue supports.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct TaskOptions {
    /// How long the task waits before a worker can take it.
    pub(crate) wait: Wait,
    pub(crate) group: Option<Arc<str>>,
    /// Whether the task takes the place of its group's last task.
    pub(crate) replaces: bool,
    /// Other channels ignore it, because tracing libraries add it to every request.
    pub(crate) trace: Option<TraceContext>,
}

impl TaskOptions {
    pub(crate) const NONE: Self = TaskOptions { wait: Wait::NONE, group: None, replaces: false, trace: None };

    /// Returns `None` if no option is set, so that a plain message needs no allocation.
    #[inline]
    pub(crate) fn into_shared(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

//! Short forms of the requests and operations that many tests use.

use super::{Cancelled, ChannelKey, Operation, Request, Settings, TakeDetails, TaskList};

pub(crate) fn take(ticket: u64, channel: ChannelKey, limit: u32, waits: bool) -> Request {
    Request::Take { ticket, channel, limit, lease_ms: None, waits, acks: None, details: TakeDetails::default() }
}

pub(crate) fn cancel_list(list: TaskList, group: Option<&str>) -> Operation {
    Operation::CancelAll { tasks: Cancelled::Listed(list, group.map(str::to_owned)), as_of: None, progress: None }
}

pub(crate) fn cancel_group(group: &str) -> Operation {
    Operation::CancelAll { tasks: Cancelled::Waiting(group.to_owned(), None), as_of: None, progress: None }
}

pub(crate) fn retry_group(group: &str) -> Operation {
    Operation::Retry { task: None, group: Some(group.to_owned()), as_of: None, progress: None }
}

pub(crate) fn pause(settings: Settings) -> Operation {
    Operation::Pause { settings, group: None, duration_ms: None, time: 0 }
}

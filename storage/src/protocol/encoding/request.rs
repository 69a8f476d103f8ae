//! The layouts of a [`Request`] between nodes.

use super::table::layouts;
use crate::protocol::{Request, TakeDetails};
use Request::{GetTask, ListTasks, Take, UseFormat};

layouts! { Request:
    Write(write) => [Request::Write(write)];
    Read(ticket, channel, wanted) => [Request::Read { ticket, channel, wanted }];
    Unfollow(ticket, channel) => [Request::Unfollow { ticket, channel }];
    Take(ticket, channel, limit, lease_ms, waits) if given.is_empty() =>
        [Take { ticket, channel, limit, lease_ms, waits, acks: None, details: any!(given => TakeDetails::default()) }];
    CancelTake(ticket, channel) => [Request::CancelTake { ticket, channel }];
    ListDead is retired;
    Describe(ticket, channel) => [Request::Describe { ticket, channel }];
    ListOffsets(ticket, channel) => [Request::ListOffsets { ticket, channel }];
    Credit(bytes) => [Request::Credit { bytes }];
    OfferLeaseKey(key) => [Request::OfferLeaseKey(key)];
    Sizes(ticket, channels) => [Request::Sizes { ticket, channels }];
    Waiting(ticket, feed, after, limit) => [Request::Waiting { ticket, feed, after, limit }];
    IsAwaited(ticket, channel, feeds) => [Request::IsAwaited { ticket, channel, feeds }];
    ListTasks(ticket, channel, list, after, limit) => [ListTasks { ticket, channel, list, group: None, after, limit }];
    GetTask(ticket, channel, task) => [GetTask { ticket, channel, task, finds_record: false }];
    DescribeQueues(ticket, channels) => [Request::DescribeQueues { ticket, channels }];
    FindUnreported(ticket, after) => [Request::FindUnreported { ticket, after }];
    FollowAll(ticket) => [Request::FollowAll { ticket }];
    UnfollowAll() => [Request::UnfollowAll];
    ListGroup(ticket, channel, list, group, after, limit) => [ListTasks { ticket, channel, list, group: Some(group), after, limit }];
    UseFormat3() => [UseFormat(any!(0..=3 => 3))];
    UseFormat4() => [UseFormat(4)];
    AckAndTake(ticket, channel, acks, limit, lease_ms) if given.is_empty() =>
        [Take { ticket, channel, limit, lease_ms, waits: false, acks: Some(acks), details: any!(given => TakeDetails::default()) }];
    LastRuns(ticket, schedules) => [Request::LastRuns { ticket, schedules }];
    UseFormat5() => [UseFormat(5)];
    ReportClock(millis) => [Request::ReportClock(millis)];
    TakeWithDetails(ticket, channel, limit, lease_ms, waits, acks, details) =>
        [Take { ticket, channel, limit, lease_ms, waits, acks, details }];
    GetTaskOrRecord(ticket, channel, task) => [GetTask { ticket, channel, task, finds_record: true }];
    UseFormat6() => [UseFormat(6)];
    ReadEarlierLog(ticket, channel, wanted) => [Request::ReadEarlierLog { ticket, channel, wanted }];
    UseFormat7() => [UseFormat(7)];
    Schedules(ticket, query) => [Request::Schedules { ticket, query }];
    UseFormat8() => [UseFormat(8)];
    Groups(ticket, channel, query) => [Request::Groups { ticket, channel, query }];
    UseFormat9() => [UseFormat(any!(9.. => 9))];
}

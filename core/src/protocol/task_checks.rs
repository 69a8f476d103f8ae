//! Decides who may add a task with which options. Only `Publish::check` calls these functions.

use ::http::Method;
use wrs_storage::protocol::Wait;

use super::io::Io;
use super::request::{check_due_time, is_queue, require_manager};
use crate::api;
use crate::api::problem::{Problem, malformed};
use crate::auth::grant::Grant;
use crate::base::name::{ChannelRef, escape, is_spelling_of};
use crate::broker::Broker;
use crate::model::channel::Channel;
use crate::model::task_options::TaskOptions;

/// Checks the options of a message for an existing channel.
pub(super) fn check_options(
    io: &Io,
    grant: &Grant,
    task: &TaskOptions,
    has_api_token: &dyn Fn() -> bool,
) -> Result<(), Problem> {
    // This pattern names every field, so that a new option does not compile without a decision about its check.
    let TaskOptions { wait, group, replaces, priority, trace: _ } = task;
    if *replaces && group.is_none() {
        return Err(api::queue::replace_needs_group());
    }
    if !is_queue(io.broker, grant.channel()) {
        return refuse(task);
    }
    check_wait(io.broker, grant, *wait)?;
    if let Some(group) = group {
        check_group(io.broker, grant, group)?;
    }
    if *priority != 0 {
        check_priority(io.broker, grant, group.is_some())?;
    }
    if *replaces { check_replace(io, grant, has_api_token) } else { Ok(()) }
}

/// Checks the options of a message for a channel that is not a work queue. It ignores a trace context, and refuses all else.
pub(super) fn refuse(task: &TaskOptions) -> Result<(), Problem> {
    let ignored = TaskOptions { trace: task.trace.clone(), ..TaskOptions::default() };
    if *task == ignored { Ok(()) } else { Err(Problem::needs_queue()) }
}

/// A handler takes a task with a schedule's name for one of its runs.
#[inline]
pub(super) fn check_name(broker: &Broker, grant: &Grant, name: &str) -> Result<(), Problem> {
    let schedules = broker.schedules();
    if !schedules.is_empty() && schedules.owns_name(broker.catalogue().name_of(grant.channel()), name) {
        return require_manager(grant, "The name of a schedule");
    }
    Ok(())
}

/// With `delay` or `at`, a user could hold a queue's places for a year.
fn check_wait(broker: &Broker, grant: &Grant, wait: Wait) -> Result<(), Problem> {
    match wait {
        Wait::NONE => Ok(()),
        _ if grant.is_by_rights() => Err(Problem::forbidden(
            "A task from a user or an anonymous client may have no \"delay\" or \"at\". Remove it, or let your backend add the task \
             with the API token or a token of the queue.",
        )),
        Wait::Until(time) => check_due_time(broker, time),
        Wait::For(_) => Ok(()),
    }
}

/// With `priority`, a user could overtake the tasks of all others.
fn check_priority(broker: &Broker, grant: &Grant, has_group: bool) -> Result<(), Problem> {
    if grant.is_by_rights() {
        return Err(Problem::forbidden(
            "A task from a user or an anonymous client may have no \"priority\". Remove it, or let your backend add the task with the \
             API token or a token of the queue.",
        ));
    }
    let is_ordered = |queue: &Channel| queue.queue_features().is_some_and(|features| !features.is_unordered);
    if has_group && broker.catalogue().is(grant.channel(), is_ordered) {
        return Err(malformed(
            "The options \"priority\" and \"group\" exclude each other in this queue, because the tasks of a group run in order. \
             Remove one, or use a queue with \"ordered\":false.",
        ));
    }
    Ok(())
}

/// A task that keeps failing blocks its group, so a user gets only their own, and never that of a schedule.
fn check_group(broker: &Broker, grant: &Grant, group: &str) -> Result<(), Problem> {
    api::queue::check_group(group)?;
    if grant.is_by_rights() && grant.identity().is_none_or(|identity| !is_spelling_of(group, identity.user())) {
        let own = grant.identity().map(|identity| format!(" to \"{}\"", escape(identity.user()))).unwrap_or_default();
        return Err(Problem::new(
            ::http::StatusCode::FORBIDDEN,
            format!(
                "A task from a user may have no \"group\" but that user's id, and one from an anonymous client none. Change it{own}, \
                 or let your backend add the task with the API token or a token of the queue."
            ),
        ));
    }
    if broker.schedules().owns_group(broker.catalogue().name_of(grant.channel()), group) {
        require_manager(grant, "The group of a schedule")?;
    }
    Ok(())
}

/// `replace` deletes a task, so it needs the same rights as a cancellation.
fn check_replace(io: &Io, grant: &Grant, has_api_token: &dyn Fn() -> bool) -> Result<(), Problem> {
    require_manager(grant, "The option \"replace\" deletes a task, so it")?;
    let (queue, cancel) = (ChannelRef::Id(grant.channel()), "/tasks/0a1B2c3D-1/cancel");
    if !has_api_token() && api::is_guarded(io.cx.config, io.broker.catalogue(), &Method::POST, &queue, cancel) {
        return Err(Problem::guarded_channel(true));
    }
    Ok(())
}

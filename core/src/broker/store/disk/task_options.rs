//! Turns the options of published tasks into those of a storage append: their groups and terms, and what the partition must check or count
//! for their author.

use std::collections::BTreeSet;

use wrs_storage::protocol::{
    Append, AppendOptions, ForbiddenSchedules, GroupRun, Message, ScheduleDefinition, TaskTerms, Terms, Wait,
};

use super::operations::{self, identity};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::request::BatchTasks;
use crate::codec::frame;
use crate::model::task_options::TaskOptions;

/// Returns the group that the tasks count towards if a user has added them without one, in a queue that is unordered or has
/// `groupSize`.
fn owner(bus: &Bus, queue: ChannelId, frames: &[u8]) -> Option<String> {
    bus.catalogue.channel(queue)?.queue_features().filter(|queue| queue.is_unordered || queue.group_size.is_some())?;
    let ([user, ..], ..) = frame::annotated(frames).next()?;
    let user = str::from_utf8(user).ok().filter(|user| !user.is_empty())?;
    Some(bus.common.group_of_user(user))
}

/// Returns the schedules whose runs the tasks could be taken for, by their names or their groups.
fn resembled_schedules(bus: &Bus, queue: ChannelId, frames: &[u8], groups: &[GroupRun]) -> Option<ForbiddenSchedules> {
    let queue = bus.catalogue.name_of(queue).filter(|_| bus.catalogue.storage().has_format_7)?;
    let names = frame::annotated(frames).filter_map(|([_, name, _], ..)| str::from_utf8(name).ok());
    let groups = groups.iter().filter_map(|run| run.group.as_deref()?.strip_prefix(ScheduleDefinition::GROUP_PREFIX));
    let names: BTreeSet<&str> = names.chain(groups).filter(|name| !name.is_empty()).collect();
    let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
    (!names.is_empty()).then(|| ForbiddenSchedules { names, queue: queue.to_string() })
}

/// Returns the options for appending tasks. `frames` are those of `append`.
#[inline]
pub(super) fn convert(
    bus: &Bus,
    queue: ChannelId,
    append: &Append,
    frames: &[u8],
    given: &BatchTasks,
) -> AppendOptions {
    let count = append.messages.len();
    debug_assert!(given.options.len() <= 1 || given.options.len() == count, "{given:?} is not for {count} tasks");
    let mut tasks = given.each().take(count);
    let mut groups = Vec::new();
    if tasks.clone().any(|task| task.group.is_some()) {
        tasks.clone().for_each(|task| GroupRun::push(&mut groups, task.group.as_deref()));
    }

    let mut options = AppendOptions::NONE;
    if tasks.clone().any(|task| task.priority != 0) {
        options.priorities = tasks.clone().map(|task| task.priority).collect();
    }
    if !given.author.is_backend {
        options.owner = owner(bus, queue, frames);
    }
    if given.author.is_restricted {
        options.forbidden_schedules = resembled_schedules(bus, queue, frames, &groups);
    }
    options.groups = operations::groups(bus, queue, frames, groups);

    let is_plain = |task: &TaskOptions| task.wait == Wait::For(append.delay_ms) && !task.replaces;
    if !tasks.all(is_plain) || options.owner.is_some() || options.forbidden_schedules.is_some() {
        let terms = |(task, message): (&TaskOptions, &Message)| Terms {
            wait: task.wait,
            identity: task.replaces.then(|| identity(&message.frame.0)),
        };
        let tasks = given.each().chain(std::iter::repeat(const { &TaskOptions::NONE }));
        options.terms = TaskTerms::new(tasks.zip(&append.messages).map(terms).collect(), &options.groups);
    }
    options
}

/// Whether a rule of storage format 8 concerns these tasks: one about groups, about users, or about the receipt of a repeat.
pub(super) fn depends_on_format_8(append: &Append) -> bool {
    let AppendOptions { groups, owner, .. } = append.options();
    !groups.is_empty() || owner.is_some() || append.has_own_key()
}

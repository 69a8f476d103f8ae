//! Chooses the write for tasks that need more than a plain append: replacements, joined publishes, timers, and tasks that the partition
//! must check or count for their author. Each takes the oldest operation that can express it, because the newer ones switch the store to format 7.

use std::collections::BTreeSet;

use wrs_storage::protocol::{
    Append, AppendOptions, GroupRun, Message, MixedTasks, NewTasks, Operation, Replacement, ScheduleDefinition,
    StrictKeys, TaskTerms, Terms, Wait,
};

use super::operations::identity;
use crate::base::id::ChannelId;
use crate::base::name::escape;
use crate::broker::bus::Bus;
use crate::broker::history::request::TaskOptions;
use crate::codec::frame;

/// What an append of tasks needs beyond the options of any append.
pub(super) struct TaskWrite(NewTasks);

/// Returns the group that the tasks count towards if a user has added them without one, in a queue with `groupSize`.
fn owner(bus: &Bus, queue: ChannelId, frames: &[u8]) -> Option<String> {
    bus.catalogue.channel(queue)?.queue_features()?.group_size?;
    let ([user, ..], ..) = frame::annotated(frames).next()?;
    let user = str::from_utf8(user).ok().filter(|user| !user.is_empty())?;
    // Without escapes, the application can only use the id itself as the group.
    Some(if bus.check_escapes().is_ok() { escape(user).to_string() } else { user.to_owned() })
}

/// Returns the schedules whose runs the tasks could be taken for, by their names or their groups.
fn resembled_schedules(frames: &[u8], groups: &[GroupRun]) -> Vec<String> {
    let names = frame::annotated(frames).filter_map(|([_, name, _], ..)| str::from_utf8(name).ok());
    let groups = groups.iter().filter_map(|run| run.group.as_deref()?.strip_prefix(ScheduleDefinition::GROUP_PREFIX));
    let names: BTreeSet<&str> = names.chain(groups).filter(|name| !name.is_empty()).collect();
    names.into_iter().map(str::to_owned).collect()
}

impl TaskWrite {
    /// Returns `None` if a plain append can add the tasks. `frames` are those of `append`.
    #[inline]
    pub(super) fn plan(
        bus: &Bus,
        queue: ChannelId,
        append: &Append,
        frames: &[u8],
        options: &TaskOptions,
    ) -> Option<Self> {
        let mut tasks = NewTasks::default();
        if !options.author.is_backend {
            tasks.owner = owner(bus, queue, frames);
        }
        if options.author.is_restricted
            && bus.catalogue.storage().has_format_7
            && let Some(name) = bus.catalogue.name_of(queue)
        {
            tasks.forbidden_schedules = resembled_schedules(frames, &options.groups);
            tasks.queue = name.to_string();
        }
        let first = (options.wait, options.replaces);
        let is_plain = matches!(first, (Wait::For(_), false)) && options.later.iter().all(|task| *task == first);
        if is_plain && tasks.owner.is_none() && tasks.forbidden_schedules.is_empty() {
            return None;
        }

        let placements = std::iter::once(&first).chain(&options.later).chain(std::iter::repeat(&first));
        let terms = |(&(wait, replaces), task): (&(Wait, bool), &Message)| Terms {
            wait,
            identity: replaces.then(|| identity(&task.frame.0)),
        };
        tasks.terms = placements.zip(&append.messages).map(terms).collect();
        Some(TaskWrite(tasks))
    }

    pub(super) fn into_operation(
        self,
        append: Append,
        options: AppendOptions,
        strict: Option<StrictKeys>,
    ) -> Operation {
        let TaskWrite(tasks) = self;
        let older = |&Terms { wait, identity }| match wait {
            Wait::For(delay_ms) => Some(TaskTerms { delay_ms, identity }),
            Wait::Until(_) => None,
        };
        let terms: Option<Vec<_>> = tasks.terms.iter().map(older).collect();
        let Some(terms) = terms.filter(|_| tasks.owner.is_none() && tasks.forbidden_schedules.is_empty()) else {
            return Operation::AppendTasks(append, Box::new(NewTasks { options, strict, ..tasks }));
        };
        match *terms {
            // `Operation::Replace` takes only one group.
            [first @ TaskTerms { identity: Some(identity), .. }, ..]
                if options.groups.len() <= 1 && terms.iter().all(|task| *task == first) =>
            {
                Operation::Replace(append, Box::new(Replacement { options, strict, identity, offer: None }))
            }
            _ => Operation::AppendMixed(append, Box::new(MixedTasks { options, strict, terms })),
        }
    }
}

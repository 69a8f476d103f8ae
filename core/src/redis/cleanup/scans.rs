//! Walks the engine's keys, and queues a task for each that may store too much. The leases assign each primary to one relay.

use std::collections::BTreeMap;

use super::policy::{limits, may_trim};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::engine_memory::EngineMemory;
use crate::model::feed::FeedKey;
use crate::redis::connections::slots::Address;
use crate::redis::feeds::marks;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::state::cleanup_queue::Task;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, REVOCATIONS_TAG, Reply, Script};

static SCAN: Script = Script::new(concat!("#!lua flags=no-writes\n", include_str!("scan.lua")));
/// The first and the last cursor of `SCAN`.
const START: &str = "0";
/// The most unknown feeds that are tracked. With a further one, the grace of all starts again.
const UNKNOWN_FEEDS_MAX: usize = 4_096;

#[derive(Debug)]
enum Stage {
    /// With the end of the last scan.
    Paused(Time),
    /// With the cursor of the next step.
    Ready(String),
    /// With the serial of the step in flight.
    Waiting(u64),
}

#[derive(Debug)]
pub(in crate::redis) struct Step {
    primary: Address,
    serial: u64,
    cursor: String,
    keys: usize,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct KeyScans {
    port: Port<Step>,
    stages: BTreeMap<Address, Stage>,
    /// The number of changes to the limits at the last tick.
    changes: u64,
    /// When the marks of each feed without a definition were first found.
    unknown_feeds: BTreeMap<FeedKey, Time>,
}

fn is_short(cx: &Context, primary: &Address) -> bool {
    cx.topology.memory(primary).is_some_and(EngineMemory::is_short)
}

/// The channel whose history has this key. A key from before a change of the layout has none, and expires because nobody renews it.
fn channel_of(cx: &Context, key: &str) -> Option<ChannelName> {
    marks::name_of(key).filter(|name| cx.scripts.history_key(name) == key)
}

impl KeyScans {
    fn is_orphaned(&mut self, cx: &Context, feed: FeedKey) -> bool {
        if !cx.definitions.lacks(feed) {
            return false;
        }
        if self.unknown_feeds.len() >= UNKNOWN_FEEDS_MAX {
            self.unknown_feeds.clear();
        }
        cx.now.since(*self.unknown_feeds.entry(feed).or_insert(cx.now)) >= limits(cx).orphan_grace
    }

    fn task_for(&mut self, cx: &Context, key: &str) -> Option<Task> {
        if key.ends_with('}') {
            return channel_of(cx, key).filter(|name| cx.scripts.retentions().of(name).is_some()).map(Task::Trim);
        }
        if let Some((feed, tag)) = marks::parse_hash(cx, key) {
            return self.is_orphaned(cx, feed).then_some(Task::RemoveMarks(feed, tag));
        }
        let (history, creation) = key.rsplit_once(":deleted:")?;
        Some(Task::RemoveDeleted(channel_of(cx, history)?, creation.parse().ok()?))
    }

    /// Queues the tasks for the keys of a step. Returns the next cursor, unless the scan has ended.
    fn on_scanned(&mut self, cx: &mut Context, primary: &Address, reply: &Reply) -> Option<String> {
        match reply.items() {
            Some([cursor, Reply::Array(keys)]) => {
                for key in keys.iter().filter_map(Reply::text) {
                    if let Some(task) = self.task_for(cx, key) {
                        cx.cleanup.add(task);
                    }
                }
                return cursor
                    .text()
                    .filter(|cursor| *cursor != START && !mutant!(ScansFirstKeysOnly))
                    .map(String::from);
            }
            Some([]) if is_short(cx, primary) => {
                cx.reports.add_error("memory is short, and the user may not run SCAN to trim unused channels");
            }
            Some([]) => {}
            _ => cx.reports.add_error(reply.complaint()),
        }
        None
    }

    /// Sends a primary's next step if that is due.
    fn advance(&mut self, cx: &mut Context, primary: &Address, tag: &str, stage: Stage) -> Stage {
        let pace = if is_short(cx, primary) { limits(cx).urgent_pace } else { limits(cx).usual_pace };
        let cursor = match stage {
            Stage::Paused(since) if cx.now.since(since) >= pace.pause => START.to_owned(),
            Stage::Ready(cursor) => cursor,
            Stage::Paused(_) | Stage::Waiting(_) => return stage,
        };
        let serial = cx.next_serial();
        self.port.call(cx, tag, Step { primary: primary.clone(), serial, cursor, keys: pace.step_keys });
        Stage::Waiting(serial)
    }
}

impl Part for KeyScans {
    type Job = Step;

    fn port(&mut self) -> &mut Port<Step> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, step: &mut Step) -> Option<Call> {
        // Some services refuse a script without a key. In Redis Cluster, a key could redirect the call to another primary.
        let key = (!cx.topology.is_cluster()).then(|| cx.scripts.key(REVOCATIONS_TAG));
        let mut call = SCAN.call(key.as_deref().as_slice());
        call.add([step.cursor.clone(), step.keys.to_string(), cx.scripts.key_prefix()]);
        Some(call)
    }

    fn on_reply(&mut self, cx: &mut Context, step: Step, reply: Result<&Reply, Failure>) {
        if !matches!(self.stages.get(&step.primary), Some(Stage::Waiting(serial)) if *serial == step.serial) {
            return;
        }
        let cursor = match reply {
            Ok(reply) => self.on_scanned(cx, &step.primary, reply),
            Err(Failure::Unavailable | Failure::Unconfirmed) => Some(step.cursor),
            Err(Failure::Refused(_)) => None,
        };
        self.stages.insert(step.primary, cursor.map_or(Stage::Paused(cx.now), Stage::Ready));
    }

    fn tick(&mut self, cx: &mut Context) {
        let changes = cx.scripts.retentions().changes();
        let has_new_limits = std::mem::replace(&mut self.changes, changes) != changes;
        let may_scan = may_trim(cx) && cx.cleanup.has_room();
        let slots = cx.topology.one_slot_each().into_iter();
        let primaries: Vec<_> = slots.map(|(primary, slot)| (primary.clone(), marks::tag_in_slot(cx, slot))).collect();
        let mut earlier = std::mem::take(&mut self.stages);
        for (primary, tag) in primaries {
            let mut stage = earlier.remove(&primary).unwrap_or(Stage::Paused(cx.now));
            if has_new_limits {
                stage = Stage::Ready(START.to_owned());
            }
            if may_scan && cx.leases.owns(tag, cx.now) {
                stage = self.advance(cx, &primary, tag, stage);
            }
            self.stages.insert(primary, stage);
        }
    }
}

//! Walks the engine's keys, and queues a task for each that may store too much. The leases assign each primary to one relay.
//!
//! A trim reads its history even if it removes nothing. That takes the engine's time, so the pause grows while scans free little.
//! It also counts as a use of the key, which would mislead a primary that evicts the least used keys. Such a primary frees its own
//! memory, so its histories are trimmed only after limits were lowered.

use super::policy::{Pressure, knows_feeds, limits};
use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::time::Time;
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
/// A scan is fruitless unless it removes one message for so many histories. In a large engine, a few messages always expire.
const HISTORIES_PER_MESSAGE_MAX: u64 = 10;

#[derive(Debug)]
enum Stage {
    /// With the end of the last scan.
    Paused(Time),
    /// With the cursor of the next step.
    Ready(String),
    /// With the serial of the step in flight.
    Waiting(u64),
}

/// What a scan has found so far. Its tasks can finish during the pause after it.
#[derive(Debug, Default)]
struct Findings {
    histories: u64,
    removed_messages: u64,
    /// Marks without a feed need a second scan, after their grace.
    has_unknown_feed: bool,
}

impl Findings {
    fn is_fruitless(&self) -> bool {
        !self.has_unknown_feed && self.removed_messages.saturating_mul(HISTORIES_PER_MESSAGE_MAX) <= self.histories
    }
}

/// The current or last scan of one primary.
#[derive(Debug)]
struct Scan {
    stage: Stage,
    /// Whether lower limits have started it.
    follows_lowering: bool,
    /// `None` before the first scan, and after the pressure has risen. The next pause is then the shortest.
    findings: Option<Findings>,
    /// How many scans in a row were fruitless before this one.
    earlier_fruitless: u32,
    pressure: Pressure,
}

impl Scan {
    fn new(now: Time) -> Self {
        let stage = Stage::Paused(now);
        Scan { stage, follows_lowering: false, findings: None, earlier_fruitless: 0, pressure: Pressure::Low }
    }

    fn fruitless_in_a_row(&self) -> u32 {
        let is_fruitless = self.findings.as_ref().is_some_and(Findings::is_fruitless);
        if is_fruitless { self.earlier_fruitless.saturating_add(1) } else { 0 }
    }

    fn start(&mut self, follows_lowering: bool) {
        self.earlier_fruitless = if follows_lowering { 0 } else { self.fruitless_in_a_row() };
        self.findings = Some(Findings::default());
        self.follows_lowering = follows_lowering;
        self.stage = Stage::Ready(START.to_owned());
    }

    fn set_pressure(&mut self, pressure: Pressure) {
        if std::mem::replace(&mut self.pressure, pressure) < pressure {
            self.findings = None;
        }
    }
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
    scans: BoxedMap<Address, Scan>,
    /// How often limits had been lowered at the last tick.
    lowerings: u64,
    /// When the marks of each feed without a definition were first found.
    unknown_feeds: BoxedMap<FeedKey, Time>,
}

fn evicts_keys(cx: &Context, primary: &Address) -> bool {
    cx.topology.get(primary).is_some_and(|primary| primary.eviction().is_some())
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

    fn task_for(&mut self, cx: &Context, key: &str, findings: &mut Findings) -> Option<Task> {
        if key.ends_with('}') {
            findings.histories += 1;
            return channel_of(cx, key).filter(|name| cx.scripts.retentions().of(name).is_some()).map(Task::Trim);
        }
        if let Some((feed, tag)) = marks::parse_hash(cx, key) {
            findings.has_unknown_feed |= cx.definitions.lacks(feed);
            return self.is_orphaned(cx, feed).then_some(Task::RemoveMarks(feed, tag));
        }
        let (history, creation) = key.rsplit_once(":deleted:")?;
        Some(Task::RemoveDeleted(channel_of(cx, history)?, creation.parse().ok()?))
    }

    /// Queues the tasks for the keys of a step. Returns the next cursor, unless the scan has ended.
    fn on_scanned(&mut self, cx: &mut Context, primary: &Address, scan: &mut Scan, reply: &Reply) -> Option<String> {
        match reply.items() {
            Some([cursor, Reply::Array(keys)]) => {
                self.queue_tasks(cx, primary, scan, keys);
                cursor.text().filter(|cursor| *cursor != START).map(String::from)
            }
            Some([]) => {
                if scan.pressure >= Pressure::Short {
                    cx.reports.add_error("memory is short, and the user may not run SCAN to trim unused channels");
                }
                None
            }
            _ => {
                cx.reports.add_error(reply.complaint());
                None
            }
        }
    }

    fn queue_tasks(&mut self, cx: &mut Context, primary: &Address, scan: &mut Scan, keys: &[Reply]) {
        let may_trim = scan.follows_lowering || !evicts_keys(cx, primary);
        let mut unused = Findings::default();
        let findings = scan.findings.as_mut().unwrap_or(&mut unused);
        for key in keys.iter().filter_map(Reply::text) {
            if let Some(task) = self.task_for(cx, key, findings)
                && (may_trim || !matches!(task, Task::Trim(_)))
            {
                cx.cleanup.add_from_scan(task);
            }
        }
    }

    /// Sends a primary's next step if that is due.
    fn advance(&mut self, cx: &mut Context, primary: &Address, tag: &str, scan: &mut Scan) {
        let rate = scan.pressure.rate(cx);
        if matches!(scan.stage, Stage::Paused(end) if cx.now.since(end) >= rate.pause_after(scan.fruitless_in_a_row()))
        {
            scan.start(false);
        }
        if let Stage::Ready(cursor) = &mut scan.stage {
            let (serial, cursor) = (cx.next_serial(), std::mem::take(cursor));
            self.port.call(cx, tag, Step { primary: primary.clone(), serial, cursor, keys: rate.step_keys });
            scan.stage = Stage::Waiting(serial);
        }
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
        let Some(mut scan) = self.scans.remove(&step.primary) else { return };
        if matches!(scan.stage, Stage::Waiting(serial) if serial == step.serial) {
            let cursor = match reply {
                Ok(reply) => self.on_scanned(cx, &step.primary, &mut scan, reply),
                Err(Failure::Unavailable | Failure::Unconfirmed) => Some(step.cursor),
                Err(Failure::Refused(_)) => None,
            };
            scan.stage = cursor.map_or(Stage::Paused(cx.now), Stage::Ready);
        }
        self.scans.insert(step.primary, scan);
    }

    fn tick(&mut self, cx: &mut Context) {
        let lowerings = cx.scripts.retentions().lowerings();
        let has_lower_limits = std::mem::replace(&mut self.lowerings, lowerings) != lowerings;
        let may_scan = knows_feeds(cx) && cx.cleanup.has_room();
        let removed = cx.cleanup.take_removed_by_scans();
        let slots = cx.topology.one_slot_each().into_iter();
        let primaries: Vec<_> = slots.map(|(primary, slot)| (primary.clone(), marks::tag_in_slot(cx, slot))).collect();
        let mut earlier = std::mem::take(&mut self.scans);
        for (primary, tag) in primaries {
            let mut scan = earlier.remove(&primary).unwrap_or_else(|| Scan::new(cx.now));
            // It is normal for a primary that evicts keys to be full.
            scan.set_pressure(if evicts_keys(cx, &primary) { Pressure::Low } else { Pressure::on(cx, &primary) });
            if let Some((findings, messages)) = scan.findings.as_mut().zip(removed.get(&primary)) {
                findings.removed_messages = findings.removed_messages.saturating_add(*messages);
            }
            if has_lower_limits {
                scan.start(true);
            }
            if may_scan && cx.leases.owns(tag, cx.now) {
                self.advance(cx, &primary, tag, &mut scan);
            }
            self.scans.insert(primary, scan);
        }
    }
}

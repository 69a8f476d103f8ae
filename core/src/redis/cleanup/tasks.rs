//! Runs the cleanup's tasks, which trim histories in Redis and remove what deleted channels and feeds have left. Their scripts only free
//! memory, so a full Redis accepts them. A feed's *marks* protect the messages that it has not copied yet from removal.

use super::policy::{Pressure, knows_feeds, limits};
use crate::base::id::FIRST_SHARD;
use crate::base::name::ChannelName;
use crate::peer_message::engine::EngineMessage;
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::feeds::marks;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::state::cleanup_queue::{Attempt, Task};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, Script};

static TRIM: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/retention.lua"),
    include_str!("../lua/marks.lua"),
    include_str!("trim.lua")
));
static REMOVE_DELETED: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../feeds/marks/mark.lua"),
    include_str!("deleted.lua")
));

#[derive(Debug, Default)]
pub(in crate::redis) struct Cleanup {
    port: Port<Attempt>,
    in_flight: usize,
}

fn primary_of<'c>(cx: &'c Context, name: &ChannelName) -> Option<&'c Address> {
    cx.topology.owner(slot_of(cx.scripts.history_tag(name)))
}

fn pressure_on(cx: &Context, name: &ChannelName) -> Pressure {
    primary_of(cx, name).map_or(Pressure::Low, |primary| Pressure::on(cx, primary))
}

impl Cleanup {
    fn start_tasks(&mut self, cx: &mut Context) {
        let knows_feeds = knows_feeds(cx);
        while self.in_flight < limits(cx).tasks
            && let Some(attempt) = cx.cleanup.pop(cx.now, knows_feeds)
        {
            let tag = match &attempt.task {
                Task::Trim(name) | Task::RemoveDeleted(name, _) => cx.scripts.history_tag(name).to_owned(),
                Task::CountMarks(_, tag) | Task::RemoveMarks(_, tag) => (*tag).to_owned(),
            };
            self.in_flight += 1;
            self.port.call(cx, &tag, attempt);
        }
    }

    /// Starts a call on a key, followed by the hashes whose marks protect its rows.
    ///
    /// A backlog that has filled the engine would stay forever, because its feed has no room for the records. So the marks are
    /// eventually ignored, and the feed gets a gap.
    fn start_call(&self, cx: &Context, script: &'static Script, key: &str, name: &ChannelName) -> Call {
        let is_overdue = pressure_on(cx, name) == Pressure::Overdue;
        let keeps_backlog = !is_overdue || cx.scripts.has_room_for_backlog();
        let hashes = if keeps_backlog { marks::hashes_of_source(cx, name) } else { Vec::new() };
        script.call(&[key].into_iter().chain(hashes.iter().map(String::as_str)).collect::<Vec<_>>())
    }

    fn call_for(&self, cx: &mut Context, task: &Task) -> Option<Call> {
        match task {
            // The call may have waited for a connection, and missed a feed meanwhile.
            Task::Trim(_) | Task::RemoveDeleted(..) if !knows_feeds(cx) => {
                cx.cleanup.add(task.clone());
                None
            }
            Task::Trim(name) => {
                let retention = cx.trim_limits_or_defer(name)?;
                let mut call = self.start_call(cx, &TRIM, &cx.scripts.history_key(name), name);
                cx.scripts.add_trim_limits(&mut call, name, retention, true);
                Some(call)
            }
            Task::RemoveDeleted(name, creation) => {
                let key = cx.scripts.history_key(name);
                let mut call = self.start_call(cx, &REMOVE_DELETED, &format!("{key}:deleted:{creation}"), name);
                call.add([key]);
                Some(call)
            }
            Task::CountMarks(feed, tag) => Some(Call::of(&["HLEN", &marks::hash_key(cx, *feed, tag)])),
            Task::RemoveMarks(feed, tag) => {
                Some(marks::remove(&marks::hash_key(cx, *feed, tag), limits(cx).step_marks))
            }
        }
    }
}

impl Part for Cleanup {
    type Job = Attempt;

    fn port(&mut self) -> &mut Port<Attempt> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, attempt: &mut Attempt) -> Option<Call> {
        let call = self.call_for(cx, &attempt.task);
        self.in_flight -= usize::from(call.is_none());
        call
    }

    fn on_reply(&mut self, cx: &mut Context, attempt: Attempt, reply: Result<&Reply, Failure>) {
        self.in_flight -= 1;
        match (&attempt.task, reply) {
            (_, Err(_)) => cx.cleanup.retry(cx.now, attempt),
            (Task::Trim(name) | Task::RemoveDeleted(name, _), Ok(reply)) => {
                let scanned = primary_of(cx, name).filter(|_| attempt.is_from_scan()).cloned();
                cx.cleanup.on_removed(reply.number().unwrap_or(0), scanned);
            }
            (&Task::CountMarks(feed, tag), Ok(Reply::Integer(1..))) => cx.cleanup.add(Task::RemoveMarks(feed, tag)),
            (&Task::RemoveMarks(feed, tag), Ok(Reply::Array(sources))) => {
                for name in sources.iter().filter_map(|source| marks::name_of(source.text()?)) {
                    cx.cleanup.add(Task::Trim(name));
                }
                cx.cleanup.add(Task::CountMarks(feed, tag));
            }
            _ => {}
        }
        self.start_tasks(cx);
    }

    fn tick(&mut self, cx: &mut Context) {
        if cx.knows_highest_limits() {
            cx.cleanup.resume_deferred();
        }
        if let Some(counts) = cx.cleanup.take_counts() {
            cx.outgoing.send(FIRST_SHARD, EngineMessage::Cleanup(counts));
        }
        self.start_tasks(cx);
    }
}

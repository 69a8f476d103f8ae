//! Reads the messages that wait for the shared feeds which this node owns.
//!
//! An append to a source sets a *mark* in a hash of the feed, unless the source has one, and notifies the owner (`append.lua`).
//! The mark holds the messages after it, also beyond the source's retention (`marks.lua`) and its deletion (`erase.lua`).
//! The owner subscribes to the hashes, and scans each after subscribing. Marks only move forward, so a former owner can only
//! cause duplicates.
//!
//! | Module | Contents |
//! |---|---|
//! | `hashes` | the keys of the hashes |
//! | `copier` | the owner's cycles and their limits |
//! | `sources` | the known marks of one hash |
//! | `calls` | the scripts and their replies |

mod calls;
mod copier;
mod hashes;
mod sources;

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::feed::FeedKey;
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::shard_request::BacklogRequest;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply};
pub(in crate::redis) use calls::{name_of, remove};
use copier::{Copier, Tag, Task};
pub(in crate::redis) use hashes::{hashes_of_source, key as hash_key, parse as parse_hash, tag_in_slot, tags};

/// The other nodes learn of a new lease with their next renewal. Copying beside them until then would repeat every message.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::redis) struct Job {
    feed: FeedKey,
    term: u64,
    tag: Tag,
    task: Task,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct FeedCopiers {
    port: Port<Job>,
    /// The feeds that a shard can write, each with its name and that shard.
    writers: BoxedMap<FeedKey, (ChannelName, ShardId)>,
    owned: BoxedMap<FeedKey, Copier>,
    /// Since when the node has held its lease.
    leased_since: Option<Time>,
}

impl FeedCopiers {
    pub(in crate::redis) fn push(&mut self, cx: &mut Context, shard: ShardId, feed: FeedKey, request: BacklogRequest) {
        match request {
            BacklogRequest::Attach(name) => {
                self.writers.insert(feed, (name, shard));
                self.on_leases(cx);
            }
            BacklogRequest::Detach => {
                self.writers.remove(&feed);
                self.on_leases(cx);
            }
            BacklogRequest::Copied(page) => self.with_copier(cx, feed, |copier, _| copier.on_copied(page)),
        }
    }

    /// Runs a step if this node owns the feed, and then starts the calls that have become possible.
    fn with_copier(&mut self, cx: &mut Context, feed: FeedKey, step: impl FnOnce(&mut Copier, &mut Context)) {
        let Some(copier) = self.owned.get_mut(&feed) else { return };
        step(copier, cx);
        while let Some((tag, task)) = copier.next_task(cx) {
            self.port.call(cx, tag, Job { feed, term: copier.term, tag, task });
        }
    }

    fn is_current(&self, job: &Job) -> bool {
        self.owned.get(&job.feed).is_some_and(|copier| copier.term == job.term)
    }
}

impl Part for FeedCopiers {
    type Job = Job;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        // Advancing the marks saves the next owner duplicates.
        let is_needed = self.is_current(job) || matches!(job.task, Task::Advance(_));
        is_needed.then(|| job.task.call(cx, job.feed, job.tag))
    }

    fn on_reply(&mut self, cx: &mut Context, job: Job, reply: Result<&Reply, Failure>) {
        if self.is_current(&job) {
            self.with_copier(cx, job.feed, |copier, cx| copier.on_reply(cx, job.tag, job.task, reply.ok()));
        }
    }

    fn on_topic(&mut self, cx: &mut Context, key: &str, event: TopicEvent<'_>) {
        let Some((feed, tag)) = hashes::parse(cx, key) else { return };
        self.with_copier(cx, feed, |copier, cx| match event {
            // Only a scan finds the marks that were set before the subscription.
            TopicEvent::Confirmed => copier.scan(tag),
            TopicEvent::Message(source) => copier.on_notification(cx, tag, str::from_utf8(source).ok()),
            _ => {}
        });
    }

    fn tick(&mut self, cx: &mut Context) {
        self.on_leases(cx);
        for feed in self.owned.keys().copied().collect::<Vec<_>>() {
            self.with_copier(cx, feed, Copier::tick);
        }
    }

    fn on_leases(&mut self, cx: &mut Context) {
        self.leased_since = cx.leases.is_held(cx.now).then(|| self.leased_since.unwrap_or(cx.now));
        let is_known = self.leased_since.is_some_and(|since| cx.now >= since + TAKEOVER_DELAY);
        let may_own = !cx.is_stopping && (is_known || cx.leases.nodes().len() == 1 || !self.owned.is_empty());
        let is_owner = |(name, _): &(ChannelName, _)| may_own && cx.leases.owns(name.as_str(), cx.now);
        let wanted: BoxedMap<_, _> = self
            .writers
            .iter()
            .filter(|(_, writer)| is_owner(writer))
            .map(|(feed, (_, shard))| (*feed, *shard))
            .collect();
        for (feed, mut copier) in self.owned.extract_if(.., |feed, copier| wanted.get(feed) != Some(&copier.shard)) {
            copier.report_lag(cx, 0);
            for tag in tags(cx) {
                let key = hash_key(cx, feed, tag);
                self.port.unlisten(cx, &key);
            }
        }
        for (feed, shard) in wanted {
            self.owned.entry(feed).or_insert_with(|| {
                for tag in tags(cx) {
                    let key = hash_key(cx, feed, tag);
                    self.port.listen(cx, &key);
                }
                Copier::new(feed, shard, cx.next_serial())
            });
        }
    }
}

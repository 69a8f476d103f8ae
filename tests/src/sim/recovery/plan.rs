//! What a seed selects. Each load is one that its consumers can carry with room to spare.

use serde_json::{Value, json};

use super::TICK;
use crate::sim::{Random, SECOND};

pub(super) const QUEUE: &str = "jobs:mail";
pub(super) const FEED: &str = "feed:app";
const DURABLE: &str = "stream:ada:1";
const HISTORIES: [&str; 3] = ["room:1", "user:ada", DURABLE];
/// The default of a queue's webhook.
pub(super) const CONCURRENCY: usize = 4;

/// The servers of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Deployment {
    Node,
    Cluster,
    Relays,
}

impl Deployment {
    pub(super) fn servers(self) -> usize {
        match self {
            Deployment::Node => 1,
            Deployment::Cluster => 3,
            Deployment::Relays => 2,
        }
    }
}

/// A way to receive messages or tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the manual has these terms")]
pub enum Consumer {
    Socket,
    Multiplexed,
    Events,
    JsonStream,
    Poll,
    Wildcard,
    Feed,
    FeedWebhook,
    BatchWebhook,
    Webhook,
    RawWebhook,
    PushQueue,
    HttpWorker,
    SocketWorker,
}
use Consumer::*;

impl Consumer {
    /// Those that catch up in pages come first, and those of a queue last.
    pub const ALL: [Consumer; 14] = [
        Socket,
        Multiplexed,
        Events,
        JsonStream,
        Poll,
        Wildcard,
        Feed,
        FeedWebhook,
        BatchWebhook,
        Webhook,
        RawWebhook,
        PushQueue,
        HttpWorker,
        SocketWorker,
    ];

    /// The settings of its webhook, if it is one.
    pub(super) fn webhook(self) -> Option<Value> {
        match self {
            BatchWebhook | FeedWebhook => Some(json!({"batch": {"size": 100, "delay": "100ms"}})),
            RawWebhook => Some(json!({"format": "raw"})),
            Webhook | PushQueue => Some(json!({})),
            _ => None,
        }
    }
}

/// How an endpoint fails a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    Status(u16),
    /// 429, with this many seconds in `Retry-After`.
    RetryAfter(u64),
    Unreachable,
}

/// What happens under load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// For this long, clients are offline and endpoints fail.
    Outage(Failure, u64),
    /// More messages at once than a history keeps, or a backlog of tasks.
    Burst,
    /// Twenty tasks that always get 504.
    FailingTasks,
    /// The last server stands still for this long.
    Pause(u64),
    /// Two outages of some minutes, a day apart.
    TwoOutages,
}

/// The parameters of a run. Times are in nanoseconds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Its servers.
    pub deployment: Deployment,
    /// Of one direction between nodes, or to the engine.
    pub(super) latency: u64,
    pub(super) channel: &'static str,
    /// The consumers of the channel.
    pub consumers: Vec<Consumer>,
    /// The time between two messages.
    pub(super) interval: u64,
    /// The bytes that are added to each message.
    pub padding: usize,
    /// Whether a page on disk has 256 bytes instead of 256 KiB, so that a light load exceeds a page per round trip.
    pub has_small_pages: bool,
    /// How many requests a queue's endpoint handles at once, and how it responds to further ones.
    pub(super) capacity: (usize, Failure),
    /// Its fault.
    pub fault: Fault,
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).unwrap()
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn of(seed: u64) -> Plan {
        let random = &mut Random::new(seed).branch(11);
        // A seed takes several times as long on a cluster or on relays.
        let deployment = [Deployment::Node, Deployment::Cluster, Deployment::Relays][random.weighted(&[5, 1, 1])];
        let failures = [503, 504, 429].map(Failure::Status);
        let failure = pick(random, &[&failures[..], &[Failure::RetryAfter(3), Failure::Unreachable]].concat());
        let fault = match random.below(if deployment == Deployment::Node { 4 } else { 5 }) {
            0 | 1 => Fault::Outage(failure, random.between(2, 14) * SECOND),
            2 | 3 => Fault::Burst,
            _ => Fault::Pause(random.between(1, 5) * SECOND),
        };
        let plan = Plan {
            deployment,
            latency: if deployment == Deployment::Node { 0 } else { pick(random, &[0, TICK]) },
            channel: pick(random, &HISTORIES),
            consumers: Vec::new(),
            interval: 2 * TICK,
            padding: 0,
            has_small_pages: false,
            capacity: (usize::MAX, failure),
            fault,
        };
        match (random.below(100), deployment) {
            (0..8, Deployment::Node) => plan.with_two_outages(random),
            (0..2, _) => plan.with_heavy_load(random),
            (2..15, Deployment::Cluster) => plan.with_small_pages(random),
            (15..50, _) => plan.with_queue(random),
            _ => plan.with_history(random),
        }
    }

    /// A plan with one channel and no consumers, for a test that brings its own clients.
    pub(super) fn without_load(deployment: Deployment, latency: u64, channel: &'static str) -> Plan {
        Plan { deployment, latency, channel, consumers: Vec::new(), fault: Fault::Burst, ..Plan::of(0) }
    }

    pub(super) fn namespace(&self) -> &'static str {
        self.channel.split(':').next().unwrap()
    }

    pub(super) fn channel_of(&self, consumer: Consumer) -> &'static str {
        if matches!(consumer, Feed | FeedWebhook) { FEED } else { self.channel }
    }

    /// Whether the channel is in the namespace `stream`, which is on disk unless it is shared.
    pub fn is_durable(&self) -> bool {
        self.channel == DURABLE
    }

    fn with_history(mut self, random: &mut Random) -> Plan {
        // A request for one message takes up to four further round trips to the store, which leaves too little for any load.
        let mut kinds: Vec<_> = Consumer::ALL.into_iter().take_while(|kind| *kind != PushQueue).collect();
        // Permitted by docs/webhooks.md#falling-behind: a webhook without batches can be slower than its channel.
        kinds.retain(|kind| self.latency == 0 || !matches!(kind, Webhook | RawWebhook));
        random.shuffle(&mut kinds);
        self.consumers = kinds[..3].to_vec();
        if self.consumers.iter().any(|kind| matches!(kind, Webhook | RawWebhook)) {
            self.interval = if self.deployment == Deployment::Node { 4 * TICK } else { 8 * TICK };
        }
        self
    }

    fn with_queue(mut self, random: &mut Random) -> Plan {
        let consumer = [PushQueue, HttpWorker, SocketWorker][random.weighted(&[6, 1, 1])];
        let refusal = pick(random, &[Failure::Status(429), Failure::Status(504), Failure::RetryAfter(1)]);
        self.capacity = (pick(random, &[1, 2, 3, 3, usize::MAX]), refusal);
        self.interval = match (self.latency, self.capacity.0) {
            (0, 1) => 6 * TICK,
            (0, _) => 3 * TICK,
            (_, 1) => 24 * TICK,
            _ => 12 * TICK,
        };
        if consumer == PushQueue && random.below(4) == 0 {
            self.fault = Fault::FailingTasks;
            // Their retries are load too, and each takes as many round trips as a healthy task.
            self.interval = self.interval.max(24 * self.latency) * if self.capacity.0 < 3 { 2 } else { 1 };
        }
        Plan { channel: QUEUE, consumers: vec![consumer], ..self }
    }

    fn with_two_outages(self, random: &mut Random) -> Plan {
        let (channel, consumer) = pick(random, &[(QUEUE, PushQueue), ("room:1", RawWebhook), ("room:1", Webhook)]);
        Plan { channel, consumers: vec![consumer], interval: 5 * TICK, fault: Fault::TwoOutages, ..self }
    }

    /// Subscribers whose round trip to the store takes longer than a page of messages does. In a cluster, the second server is far from
    /// the store if the last one is not.
    fn with_distant_readers(self, random: &mut Random, kinds: &[Consumer]) -> Plan {
        let consumers = (1..self.deployment.servers()).map(|_| pick(random, kinds)).collect();
        let fault = pick(random, &[Fault::Outage(Failure::Unreachable, SECOND), Fault::Pause(SECOND)]);
        Plan { consumers, latency: 3 * TICK, interval: TICK, fault, ..self }
    }

    fn with_heavy_load(self, random: &mut Random) -> Plan {
        // With a durable channel, a cluster at this latency does not carry the load even before the fault.
        Plan { channel: HISTORIES[0], padding: 60_000, ..self.with_distant_readers(random, &[Socket]) }
    }

    fn with_small_pages(self, random: &mut Random) -> Plan {
        let plan = self.with_distant_readers(random, &[Socket, Multiplexed, Events, JsonStream]);
        Plan { channel: DURABLE, padding: 60, has_small_pages: true, ..plan }
    }
}

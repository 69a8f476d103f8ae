//! The pending changes of the pub/sub subscriptions on one Redis connection, and which of them the server has confirmed.
//!
//! Command replies cannot show that. When a slot moves, the server sends `sunsubscribe` without being asked, and client libraries take
//! that for the reply to the next command. Push messages name their channel, so they are used instead. Each pipeline ends with a *fence*,
//! a command whose push shows that all earlier commands have run. The fence also serves as the ping.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::time::Time;
use crate::redis::wire::scripts::Call;

pub(in crate::redis) const PING_INTERVAL: Duration = Duration::from_secs(1);
const PIPELINE_CHANGES: usize = 1_024;

/// A request for the notifications of one key.
#[derive(Debug)]
pub(in crate::redis) struct Topic {
    pub(in crate::redis) key: String,
    /// Distinguishes it from earlier requests for the same key.
    pub(in crate::redis) serial: u64,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Topics {
    /// The changes that have not been sent. A key with a serial is to be subscribed, and one without is to be unsubscribed.
    unsent: VecDeque<(String, Option<u64>)>,
    /// The subscriptions of the pipeline in flight, if there is one.
    in_flight: Option<Vec<Topic>>,
    /// The keys that the server has confirmed during that pipeline.
    confirmed: BTreeSet<String>,
    sent: Time,
    /// The number of pipelines that have ended, and whether the next one is needed at once.
    fences: u64,
    needs_fence: bool,
}

impl Topics {
    pub(in crate::redis) fn subscribe(&mut self, topic: Topic) {
        self.unsent.push_back((topic.key, Some(topic.serial)));
    }

    pub(in crate::redis) fn unsubscribe(&mut self, key: String) {
        self.unsent.push_back((key, None));
    }

    /// Returns the value that [`Topics::fences`] has after the next pipeline that is sent.
    pub(in crate::redis) fn request_fence(&mut self) -> u64 {
        self.needs_fence = true;
        self.fences + 1 + u64::from(self.in_flight.is_some())
    }

    pub(in crate::redis) fn fences(&self) -> u64 {
        self.fences
    }

    /// When the pipeline in flight was sent.
    pub(in crate::redis) fn sent(&self) -> Option<Time> {
        self.in_flight.as_ref().map(|_| self.sent)
    }

    /// Whether the pipeline in flight has taken as long as the interval between pings, so notifications may be as late.
    pub(in crate::redis) fn is_late(&self, now: Time) -> bool {
        self.sent().is_some_and(|sent| now.since(sent) >= PING_INTERVAL)
    }

    pub(in crate::redis) fn take_calls(&mut self, now: Time) -> Option<Vec<Call>> {
        if self.in_flight.is_some()
            || self.unsent.is_empty() && !self.needs_fence && now.since(self.sent) < PING_INTERVAL
        {
            return None;
        }
        let mut calls = Vec::new();
        let mut topics = Vec::new();
        for (key, serial) in self.unsent.drain(..self.unsent.len().min(PIPELINE_CHANGES)) {
            calls.push(Call::of(&[if serial.is_some() { "SSUBSCRIBE" } else { "SUNSUBSCRIBE" }, &key]));
            topics.extend(serial.map(|serial| Topic { key, serial }));
        }
        calls.push(Call::of(&["UNSUBSCRIBE", "fence"]));
        self.in_flight = Some(topics);
        self.sent = now;
        self.needs_fence = false;
        Some(calls)
    }

    pub(in crate::redis) fn on_subscribed(&mut self, key: &str) {
        if self.in_flight.as_ref().is_some_and(|topics| self.confirmed.len() < topics.len()) {
            self.confirmed.insert(key.to_owned());
        }
    }

    pub(in crate::redis) fn on_unsubscribed(&mut self, key: &str) {
        self.confirmed.remove(key);
    }

    /// Returns the subscriptions of the pipeline, each with whether it is in effect.
    pub(in crate::redis) fn on_fence(&mut self) -> Vec<(Topic, bool)> {
        self.fences += u64::from(self.in_flight.is_some());
        let confirmed = std::mem::take(&mut self.confirmed);
        let result = |topic: Topic| {
            let is_confirmed = confirmed.contains(&topic.key);
            (topic, is_confirmed)
        };
        self.in_flight.take().into_iter().flatten().map(result).collect()
    }
}

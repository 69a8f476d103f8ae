//! The backend's worker, which acknowledges every task of the queue.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_tests::real::API_TOKEN;

use super::deployment::Endpoints;
use super::socket::{RECONNECT_DELAY, Socket};
use super::truth::Truth;

pub(crate) const QUEUE: &str = "jobs:all";

pub(crate) struct Worker {
    endpoints: Endpoints,
    socket: Option<Socket>,
    connects_at: Instant,
    inflate: Inflate,
    done: BTreeSet<String>,
}

impl Worker {
    pub(crate) fn new(endpoints: Endpoints) -> Worker {
        endpoints.call("PUT", &format!("/channels/{QUEUE}?"), "");
        Worker { endpoints, socket: None, connects_at: Instant::now(), inflate: Inflate::new(), done: BTreeSet::new() }
    }

    pub(crate) fn poll(&mut self) {
        if self.socket.is_none() && self.connects_at <= Instant::now() {
            let path = format!("/channels/{QUEUE}/connect?prefetch=100&auth={API_TOKEN}");
            self.socket = Socket::connect(self.endpoints.next(), &path);
            self.connects_at = Instant::now() + RECONNECT_DELAY;
        }
        let Some(socket) = &mut self.socket else { return };
        // An ack that fails gets an error object, and its task is leased again.
        for task in socket.exchange(&mut self.inflate).iter().filter(|task| task["lease"].is_string()) {
            self.done.insert(task["data"].as_str().unwrap().to_owned());
            socket.send(&json!({"ack": task["lease"]}));
        }
        self.socket.take_if(|socket| socket.has_ended());
    }

    pub(crate) fn differences(&self, truth: &Truth) -> Vec<String> {
        let wrong = self.done.symmetric_difference(truth.tasks());
        let mut differences: Vec<_> = wrong.map(|task| format!("the worker is wrong about the task {task}")).collect();
        if differences.is_empty() {
            let queue: Value = self.endpoints.call("GET", &format!("/channels/{QUEUE}?"), "")["data"].take();
            let is_empty = ["ready", "delayed", "leased", "dead"].iter().all(|state| queue[state] == 0);
            differences.extend((!is_empty).then(|| format!("the queue is not empty: {queue}")));
        }
        differences
    }
}

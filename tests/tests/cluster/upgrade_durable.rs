//! A durable history and a work queue that are in use while the nodes of a released version are replaced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Cluster, Server, attempt, until};

use crate::durable::{await_voters, texts};

const CLOSABLE: &str = r#"{"closable":true}"#;

/// What the server has confirmed to a client.
#[derive(Default)]
struct Confirmed {
    messages: Vec<String>,
    added: BTreeSet<String>,
    /// Tasks that were leased, and then acked.
    done: BTreeSet<String>,
}

pub(crate) struct DurableTraffic {
    history: Channel,
    /// A client adds, leases and acks its tasks all the time.
    jobs: Channel,
    /// A queue whose tasks are leased at each stage of the upgrade, and acked only after it.
    held: Channel,
    leases: Vec<String>,
    confirmed: Confirmed,
    client: Option<(Arc<AtomicBool>, JoinHandle<Confirmed>)>,
}

/// Returns the `data` of the response, or `None` if the request may or may not have had its effect.
fn post(port: u16, path: &str, body: &str) -> Option<Value> {
    let response = attempt(port, "POST", path, body)?;
    assert!(matches!(response.status, 200 | 503 | 504), "{path}: {}", response.json());
    (response.status == 200).then(|| response.json()["data"].take())
}

pub(crate) fn insist(port: u16, path: &str, body: &str) -> Value {
    until(&format!("{path} succeeds"), || post(port, path, body))
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Leases and acks the tasks that are ready.
fn work(port: u16, jobs: &Channel, done: &mut BTreeSet<String>) {
    let tasks = insist(port, &jobs.below("leases", "&limit=100"), "");
    for task in tasks.as_array().unwrap() {
        insist(port, &jobs.below(&format!("leases/{}/ack", text(&task["lease"])), ""), "");
        assert!(done.insert(text(&task["data"])), "{task} was leased after its ack");
    }
}

impl DurableTraffic {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let server = cluster.node(0);
        let history = server.create(r#"{"pattern":"pub-sub","durable":true}"#);
        let jobs = server.create(r#"{"pattern":"work-queue","queue":{"lease":"5s","attempts":-1,"backoff":0}}"#);
        let held = server.create(r#"{"pattern":"work-queue","queue":{"lease":"1h"}}"#);
        DurableTraffic { history, jobs, held, leases: Vec::new(), confirmed: Confirmed::default(), client: None }
    }

    /// Adds a task to the queue of held tasks, and leases it.
    fn hold_task(&mut self, server: &Server) -> Value {
        insist(server.port, &self.held.below("messages", ""), "held");
        let task = insist(server.port, &self.held.below("leases", "&wait=10s"), "")[0].take();
        self.leases.push(text(&task["lease"]));
        task
    }

    /// Checks that every node issues leases and accepts all earlier ones, whatever its version. Then starts a client that uses the
    /// nodes other than `replaced`.
    pub(crate) fn before_replacing(&mut self, cluster: &Cluster, replaced: usize) {
        self.end_client();
        await_voters(cluster, 3);
        for server in cluster.running() {
            drop(self.hold_task(server));
        }
        for (server, lease) in cluster.running().flat_map(|server| self.leases.iter().map(move |lease| (server, lease)))
        {
            insist(server.port, &self.held.below(&format!("leases/{lease}/extend"), ""), "");
        }
        for server in cluster.running() {
            assert_eq!([self.resize_history(server, 500_000), self.change_history(server, CLOSABLE)], [200, 200]);
        }
        let ports = [1, 2].map(|step| cluster.node((replaced + step) % 3).port);
        let (history, jobs, mut confirmed) =
            (self.history.clone(), self.jobs.clone(), std::mem::take(&mut self.confirmed));
        let stage = self.leases.len();
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let client = thread::spawn(move || {
            for number in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let (port, text) = (ports[number % 2], format!("{replaced}-{stage}-{number}"));
                confirmed.messages.extend(post(port, &history.below("messages", ""), &text).map(|_| text.clone()));
                confirmed.added.extend(post(port, &jobs.below("messages", ""), &text).map(|_| text));
                work(port, &jobs, &mut confirmed.done);
                thread::sleep(std::time::Duration::from_millis(20));
            }
            confirmed
        });
        self.client = Some((stop, client));
    }

    /// A node of either version pauses and cancels a group, whichever leads the storage.
    pub(crate) fn check_group_controls(&self, server: &Server) {
        let post = |route: &str, query: &str| insist(server.port, &self.held.below(route, query), "");
        post("pause", "&group=g");
        insist(server.port, &self.held.below("messages", "&group=g"), "paused");
        assert_eq!(post("leases", ""), json!([]));
        post("tasks/all/cancel", "&group=g");
        post("resume", "&group=g");
        assert_eq!(post("leases", ""), json!([]));
    }

    fn resize_history(&self, server: &Server, size: u64) -> u16 {
        self.change_history(server, &format!(r#"{{"history":{{"size":{size}}}}}"#))
    }

    fn change_history(&self, server: &Server, settings: &str) -> u16 {
        let target = format!("{}?token={}", self.history.resource(), self.history.token);
        server.send("PATCH", &target, &[], settings).status
    }

    fn end_client(&mut self) {
        if let Some((stop, client)) = self.client.take() {
            stop.store(true, Ordering::Relaxed);
            self.confirmed = client.join().unwrap();
        }
    }

    /// Checks that nothing confirmed is lost, that new leases are unguessable, and that the old ones still work.
    pub(crate) fn finish(mut self, cluster: &Cluster) {
        self.end_client();
        await_voters(cluster, 3);
        let (server, Confirmed { messages, added, done }) = (cluster.node(0), &mut self.confirmed);
        assert!(["0-", "1-", "2-"].iter().all(|stage| messages.iter().any(|text| text.starts_with(stage))));
        let unread = |server: &Server| {
            let mut stored = texts(server, &self.history).into_iter();
            messages.iter().find(|message| !stored.any(|text| text == **message)).cloned()
        };
        assert_eq!(cluster.running().find_map(unread), None, "a confirmed message is lost or out of order");
        until("every confirmed task is done", || {
            work(server.port, &self.jobs, done);
            added.is_subset(done).then_some(())
        });
        println!("{} durable messages and {} tasks were confirmed during the upgrade", messages.len(), added.len());

        let guess = format!("leases/{}_1/ack", text(&self.hold_task(server)["cursor"]));
        assert_eq!(server.post(&self.held.below(&guess, ""), "").json()["code"], "unknown-task");
        assert_eq!(server.channel_data(&self.held).unwrap()["leased"], self.leases.len());
        for lease in &self.leases {
            insist(server.port, &self.held.below(&format!("leases/{lease}/ack"), ""), "");
        }
        assert_eq!(server.channel_data(&self.held).unwrap()["leased"], 0);
        assert_eq!(server.channel_data(&self.held).unwrap()["totals"]["succeeded"], self.leases.len());
        assert!(cluster.running().all(|server| server.channel_data(&self.history).unwrap()["closable"] == true));
        assert_eq!(self.resize_history(server, 2), 200);
        assert!(cluster.running().all(|server| texts(server, &self.history).len() == 2));
        await_voters(cluster, 3);
        assert!(cluster.running().all(|server| server.metric("wrs_storage_undecodable_total") == 0));
    }
}

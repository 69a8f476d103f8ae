//! The backend's consumer of the feed. It stores every message, and follows the `resync` rule to know who is online.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};

use super::deployment::Endpoints;
use super::truth::{self, Truth};

const FEED: &str = "/channels/feed:app";
/// The page size of the client packages.
const PAGE: usize = 1_000;

/// The users of each occupied room.
type Occupancy = BTreeMap<usize, BTreeSet<usize>>;

#[derive(Default)]
struct Database {
    /// The first copy of each message, by room.
    messages: BTreeMap<usize, Vec<String>>,
    occupancy: Occupancy,
}

impl Database {
    fn apply(&mut self, record: &Value) {
        let room = truth::room_number(record["source"]["channel"].as_str().unwrap());
        let user = || truth::user_number(&record["user"]);
        match record["name"].as_str() {
            None => {
                let (messages, text) = (self.messages.entry(room).or_default(), record["data"].as_str().unwrap());
                if !messages.iter().any(|known| known == text) {
                    messages.push(text.to_owned());
                }
            }
            Some("wrs.feed.occupied") => _ = self.occupancy.entry(room).or_default(),
            Some("wrs.feed.vacated") => _ = self.occupancy.remove(&room),
            Some("wrs.feed.join") => _ = self.occupancy.entry(room).or_default().insert(user()),
            Some("wrs.feed.leave") => _ = self.occupancy.get_mut(&room).map(|users| users.remove(&user())),
            Some(_) => panic!("the feed has {record}"),
        }
    }
}

fn list_occupancy(endpoints: &Endpoints) -> Occupancy {
    let (mut occupancy, mut after) = (Occupancy::new(), Some(String::new()));
    while let Some(position) = after {
        let page = endpoints.call("GET", &format!("{FEED}/occupancy?limit={PAGE}&after={position}&"), "");
        for row in page["data"].as_array().unwrap() {
            let users = occupancy.entry(truth::room_number(row["channel"].as_str().unwrap())).or_default();
            users.extend(row["user"].is_string().then(|| truth::user_number(&row["user"])));
        }
        after = page["next"].as_str().map(str::to_owned);
    }
    occupancy
}

fn follow(endpoints: &Endpoints, database: &Mutex<Database>, is_stopped: &AtomicBool) {
    let mut since = "all".to_owned();
    while !is_stopped.load(Ordering::Relaxed) {
        let page = endpoints.call("GET", &format!("{FEED}/messages?since={since}&limit={PAGE}&wait=1s&"), "");
        for record in page["data"].as_array().unwrap() {
            if record["name"] == "wrs.feed.resync" {
                let occupancy = list_occupancy(endpoints);
                database.lock().unwrap().occupancy = occupancy;
            } else {
                database.lock().unwrap().apply(record);
            }
            record["cursor"].as_str().unwrap().clone_into(&mut since);
        }
    }
}

fn occupancy_differences(known: &Occupancy, truth: &Truth) -> impl Iterator<Item = String> {
    (0..truth.size().rooms()).filter_map(|room| {
        let (known, real) = (known.get(&room), Some(truth.members(room)).filter(|users| !users.is_empty()));
        (known != real).then(|| format!("the backend sees {known:?} instead of {real:?} in room {room}"))
    })
}

pub(crate) struct Consumer {
    endpoints: Endpoints,
    database: Arc<Mutex<Database>>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Consumer {
    /// Creates the feed, and follows it on another thread.
    pub(crate) fn start(endpoints: Endpoints) -> Consumer {
        let feed = json!({"channels": ["room:*"], "events": ["message", "occupancy", "presence"]});
        let settings = json!({"pattern": "pub-sub", "durable": true, "history": {"size": 1_000_000}, "feed": feed});
        endpoints.call("PUT", &format!("{FEED}?"), &settings.to_string());
        let (database, is_stopped) = (Arc::<Mutex<Database>>::default(), Arc::<AtomicBool>::default());
        let thread = thread::spawn({
            let (endpoints, database, is_stopped) = (endpoints.clone(), Arc::clone(&database), Arc::clone(&is_stopped));
            move || follow(&endpoints, &database, &is_stopped)
        });
        Consumer { endpoints, database, is_stopped, thread: Some(thread) }
    }

    pub(crate) fn differences(&self, truth: &Truth) -> Vec<String> {
        assert!(self.thread.as_ref().is_some_and(|thread| !thread.is_finished()), "the consumer has failed");
        let database = self.database.lock().unwrap();
        let messages = (0..truth.size().rooms()).filter_map(|room| {
            let (known, real) = (database.messages.get(&room).map_or(&[][..], Vec::as_slice), truth.messages(room));
            (known != real).then(|| format!("the backend has {known:?} instead of {real:?}"))
        });
        messages.chain(occupancy_differences(&database.occupancy, truth)).collect()
    }

    /// Checks that the pages of `/occupancy` match the reference model, whichever server handles each request.
    pub(crate) fn check_listing(&self, truth: &Truth) {
        assert_eq!(occupancy_differences(&list_occupancy(&self.endpoints), truth).next(), None);
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let has_failed = self.thread.take().is_some_and(|thread| thread.join().is_err());
        assert!(!has_failed || thread::panicking(), "the consumer has failed");
    }
}

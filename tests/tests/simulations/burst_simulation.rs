//! Budgets for the round trips of publishes that a client sends at once, in the namespaces of `wrs init`.

use serde_json::json;
use wrs_tests::sim::recovery::{Bursts, Deployment};

const ROUND_TRIPS_MAX: u64 = 6;

#[test]
fn the_tasks_of_a_group_share_their_round_trips() {
    let tasks = Vec::from_iter((0..30).map(|number| {
        let (name, delay) = (format!("step-{}", number % 2), format!("{}h", 1 + number % 3));
        json!({"data": "x", "group": "a", "name": name, "delay": delay, "replace": number % 5 == 0})
    }));
    let bursts = Bursts::start(Deployment::Cluster, "jobs:a");
    let counts = [bursts.post(&tasks), bursts.pipeline(&tasks)];
    assert!(counts.iter().all(|count| (2..=ROUND_TRIPS_MAX).contains(count)), "{counts:?}");
}

#[test]
fn the_messages_for_a_room_with_quotas_share_their_round_trips() {
    let messages = Vec::from_iter((0..60).map(|number| json!({"data": "x", "name": format!("kind-{}", number % 2)})));
    for deployment in [Deployment::Cluster, Deployment::Relays] {
        let count = Bursts::start(deployment, "room:a").pipeline(&messages);
        assert!((1..=ROUND_TRIPS_MAX).contains(&count), "{count} on {deployment:?}");
    }
}

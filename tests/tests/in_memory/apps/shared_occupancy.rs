//! The occupancy of shared feeds across relays: records, pages, costs, and each failure of a relay or the engine.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::shared::Reply;
use wrs_tests::kit::node::START;
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::random::Random;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, Socket, on_each_engine};
use super::shared_presence::cost;

const FEED: &str = "/channels/feed:app";
const HISTORY: &str = "wrs:{feed:app}";
const SECOND: Duration = Duration::from_secs(1);
const NOTHING: [&str; 0] = [];

fn namespaces() -> Value {
    let allow = |channels: &str| json!([{"channels": channels, "may": ["receive"]}]);
    json!({
        "room": {"pattern": "pub-sub", "shared": true, "presence": true, "allow": allow("room:*")},
        "user": {"pattern": "pub-sub", "shared": true, "allow": allow("user:*")},
    })
}

/// A backend that reads the feed and applies its records as the manual says.
#[derive(Default)]
struct Backend {
    cursor: Option<String>,
    /// The occupied sources, and each user after its source.
    rows: BTreeSet<String>,
}

impl Backend {
    /// Creates the feed, and returns once the absence of a lease counts.
    fn start(relays: &mut Relays, events: &[&str]) -> Backend {
        let feed = json!({"channels": ["room:*", "user:*"], "events": events});
        relays.manage(0, "PUT", FEED, &json!({"pattern": "pub-sub", "durable": true, "feed": feed}).to_string());
        relays.wait(9 * SECOND);
        Backend::default()
    }

    /// Reads the new records on a relay, and returns them as in `room:1 join ada`.
    fn read(&mut self, relays: &mut Relays, relay: usize) -> Vec<String> {
        let mut summaries = Vec::new();
        loop {
            let target = format!("{FEED}/messages?since={}&limit=1000", self.cursor.as_deref().unwrap_or("all"));
            let records = relays.manage(relay, "GET", &target, "");
            let Some(last) = records.as_array().unwrap().last() else { return summaries };
            self.cursor = last["cursor"].as_str().map(String::from);
            summaries.extend(records.as_array().unwrap().iter().map(|record| self.apply(record)));
        }
    }

    fn apply(&mut self, record: &Value) -> String {
        let event = record["name"].as_str().unwrap().strip_prefix("wrs.feed.").unwrap();
        let Some(source) = record["source"]["channel"].as_str() else {
            self.rows.clear();
            return event.to_owned();
        };
        let user = record["user"].as_str().map(|user| format!(" {user}")).unwrap_or_default();
        match event {
            "occupied" | "join" => _ = self.rows.insert(format!("{source}{user}")),
            _ => _ = self.rows.remove(&format!("{source}{user}")),
        }
        let data: Value = serde_json::from_str(record["data"].as_str().unwrap()).unwrap();
        format!("{source} {event}{user} {}", data["info"].as_str().unwrap_or_default()).trim_end().to_owned()
    }

    fn read_after(&mut self, relays: &mut Relays, time: Duration) -> Vec<String> {
        relays.wait(time);
        self.read(relays, 0)
    }
}

fn start(kind: Kind, count: usize) -> (Relays, Backend) {
    let mut relays = Relays::start(kind, count, &namespaces(), &[]);
    let mut backend = Backend::start(&mut relays, &["occupancy", "presence"]);
    assert_eq!(backend.read(&mut relays, count - 1), ["resync"]);
    (relays, backend)
}

fn join_with(relays: &mut Relays, relay: usize, user: &str, channel: &str, claims: &Value) -> Socket {
    let socket = relays.socket(relay, &format!("/connect?channels={channel}"), &relays.jwt(user, claims));
    relays.wait(Duration::from_millis(5));
    socket
}

fn join(relays: &mut Relays, relay: usize, user: &str, channel: &str) -> Socket {
    join_with(relays, relay, user, channel, &json!({}))
}

/// Reads all pages of the occupancy, each on the next of these relays.
fn list(relays: &mut Relays, on: &[usize], limit: usize) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    for relay in on.iter().cycle() {
        let target = format!("{FEED}/occupancy?limit={limit}&after={after}");
        let page = body(&relays.request(*relay, "GET", &target, API_TOKEN, "", ""));
        all.extend(page["data"].as_array().unwrap_or_else(|| panic!("{page}")).iter().cloned());
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    all
}

fn listed(relays: &mut Relays, relay: usize) -> Vec<String> {
    let summary = |row: &Value| format!("{} {}", row["channel"].as_str().unwrap(), row["user"].as_str().unwrap_or(""));
    list(relays, &[relay], 1_000).iter().map(|row| summary(row).trim_end().to_owned()).collect()
}

fn rows_key(relays: &Relays) -> String {
    relays.keys().into_iter().find(|key| key.starts_with("wrs:{feed:app}:rows:")).unwrap()
}

/// Ada on relay 0, and Bob on relay 1.
fn ada_and_bob(relays: &mut Relays, backend: &mut Backend) -> [Socket; 2] {
    let sockets = [join(relays, 0, "ada", "room:1"), join(relays, 1, "bob", "room:1")];
    assert_eq!(backend.read_after(relays, SECOND), ["room:1 occupied", "room:1 join ada", "room:1 join bob"]);
    sockets
}

#[test]
fn records_show_the_first_and_the_last_subscriber_on_any_relay() {
    on_each_engine(|kind| {
        let (relays, backend) = &mut start(kind, 3);
        let [ada, bob] = ada_and_bob(relays, backend);
        let (tab, personal) = (join(relays, 2, "bob", "room:1"), join(relays, 2, "bob", "user:bob"));
        assert_eq!(backend.read_after(relays, SECOND), ["user:bob occupied"]);
        let rows = [
            json!({"channel": "room:1", "user": null}),
            json!({"channel": "room:1", "user": "ada", "info": null}),
            json!({"channel": "room:1", "user": "bob", "info": null}),
            json!({"channel": "user:bob", "user": null}),
        ];
        for limit in 1..=4 {
            assert_eq!(list(relays, &[0, 1, 2], limit), rows);
        }

        for socket in [&ada, &bob, &personal] {
            relays.disconnect(socket);
        }
        relays.wait(2 * SECOND);
        let _personal = join(relays, 0, "bob", "user:bob");
        assert_eq!(backend.read_after(relays, 2 * SECOND), ["room:1 leave ada"]);
        relays.disconnect(&tab);
        assert_eq!(backend.read_after(relays, Duration::from_millis(2_900)), NOTHING);
        assert_eq!(backend.read_after(relays, SECOND / 5), ["room:1 leave bob", "room:1 vacated"]);

        let record = relays.manage(1, "GET", &format!("{FEED}/messages?since=-1"), "")[0].take();
        let age = START * 1_000 + relays.now().as_millis() as u64 - record["source"]["time"].as_u64().unwrap();
        assert!(age < 300 && record["source"]["cursor"].is_null() && record["type"] == "text", "{record}");
        let records = [0, 1, 2].map(|relay| {
            let text = relays.request(relay, "GET", "/metrics", API_TOKEN, "", "").body;
            let mut lines = str::from_utf8(&text).unwrap().lines();
            lines
                .find_map(|line| line.strip_prefix("wrs_feed_records_total{feed=\"feed:app\"} ")?.parse::<u64>().ok())
                .unwrap()
        });
        assert_eq!(records.iter().sum::<u64>(), 8);
    });
}

#[test]
fn the_info_of_the_newest_token_is_shown() {
    let relays = &mut Relays::start_with_small_limits(Kind::Single, &[1, 1, 1], &namespaces(), &[]);
    let backend = &mut Backend::start(relays, &["presence"]);
    // Its frames need the longer header.
    let long = "x".repeat(500);
    let claims = |name: &str, age: u64| json!({"iat": START - age, "wrs": {"info": name}});
    let _ada = join(relays, 0, "ada", "room:1");
    for newest in 0..3 {
        // Bob's rows are on two pages.
        let others = (0..3).filter(|relay| *relay != newest);
        let old: Vec<_> = others.map(|relay| join_with(relays, relay, "bob", "room:1", &claims("Old", 9))).collect();
        let new = join_with(relays, newest, "bob", "room:1", &claims(&long, 0));
        let records = backend.read_after(relays, SECOND);
        assert_eq!(records[records.len() - 2..], ["room:1 join bob Old".to_owned(), format!("room:1 join bob {long}")]);
        assert_eq!(list(relays, &[0], 100)[2..], [json!({"channel": "room:1", "user": "bob", "info": long})]);
        relays.disconnect(&new);
        assert_eq!(backend.read_after(relays, 4 * SECOND), ["room:1 join bob Old"]);
        for socket in &old {
            relays.disconnect(socket);
        }
        assert_eq!(backend.read_after(relays, 4 * SECOND), ["room:1 leave bob"]);
    }
}

#[test]
fn a_new_feed_gets_the_earlier_subscribers_and_nothing_of_a_deleted_one() {
    let relays = &mut Relays::start(Kind::Single, 2, &namespaces(), &[]);
    let (ada, _bob) = (join(relays, 0, "ada", "room:1"), join(relays, 1, "bob", "user:bob"));
    let mut records = Backend::start(relays, &["occupancy"]).read(relays, 1);
    records[1..].sort();
    assert_eq!(records, ["resync", "room:1 occupied", "user:bob occupied"]);
    relays.manage(1, "DELETE", FEED, "");
    relays.disconnect(&ada);
    relays.wait(5 * SECOND);
    assert!(!relays.keys().contains(&HISTORY.to_owned()));
    assert_eq!(Backend::start(relays, &["occupancy"]).read(relays, 1), ["resync", "user:bob occupied"]);
}

#[test]
fn a_feed_can_have_presence_of_its_own() {
    let mut namespaces = namespaces();
    namespaces["feed"] = namespaces["room"].clone();
    namespaces["feed"]["allow"][0]["channels"] = "feed:*".into();
    let relays = &mut Relays::start(Kind::Cluster, 2, &namespaces, &[]);
    let feed = json!({"pattern": "pub-sub", "feed": {"channels": "user:*", "events": "occupancy"}});
    relays.manage(0, "PUT", FEED, &feed.to_string());
    let _members = [join(relays, 0, "backend", "feed:app"), join(relays, 1, "ada", "user:ada")];
    assert_eq!(Backend::default().read_after(relays, SECOND), ["resync", "user:ada occupied"]);
    assert_eq!(relays.manage(1, "GET", &format!("{FEED}/presence"), "")[0]["user"], "backend");
    assert_eq!(listed(relays, 0), ["user:ada"]);
}

#[test]
fn a_reset_of_a_relay_vacates_its_sources() {
    let (relays, backend) = &mut start(Kind::Single, 2);
    ada_and_bob(relays, backend);
    relays.manage(1, "DELETE", "/reset", "");
    assert_eq!(backend.read_after(relays, 5 * SECOND), ["room:1 leave bob"]);
}

/// One of the two relays is the feed's owner.
fn for_each_relay(test: impl Fn(&mut Relays, &mut Backend, usize, usize)) {
    for (kind, ending) in [(Kind::Single, 0), (Kind::Single, 1), (Kind::Cluster, 0)] {
        let (relays, backend) = &mut start(kind, 2);
        test(relays, backend, ending, 1 - ending);
    }
}

#[test]
fn subscribers_who_leave_a_stopping_relay_for_another_cause_no_record() {
    for_each_relay(|relays, backend, ending, other| {
        let _members = ["ada", "bob"].map(|user| join(relays, ending, user, "room:1"));
        backend.read(relays, other);
        relays.stop(ending);
        relays.wait(Duration::from_millis(2_500));
        let _ada = join(relays, other, "ada", "room:1");
        relays.wait(5 * SECOND);
        assert_eq!(backend.read(relays, other), ["room:1 leave bob"]);
    });
}

#[test]
fn the_subscribers_of_a_killed_relay_leave_within_15_seconds() {
    for_each_relay(|relays, backend, ending, other| {
        let _members = [("ada", "room:1"), ("bob", "room:2")].map(|(user, room)| join(relays, ending, user, room));
        backend.read(relays, other);
        relays.kill(ending);
        relays.wait(9 * SECOND);
        let _ada = join(relays, other, "ada", "room:1");
        relays.wait(5 * SECOND);
        assert_eq!(backend.read(relays, other), ["room:2 leave bob", "room:2 vacated"]);
        assert_eq!(listed(relays, other), ["room:1", "room:1 ada"]);
    });
}

#[test]
fn a_new_relay_removes_the_subscribers_of_relays_that_it_has_never_seen() {
    let (relays, backend) = &mut start(Kind::Single, 1);
    let _ada = join(relays, 0, "ada", "user:ada");
    relays.kill(0);
    relays.wait(SECOND);
    relays.command(&["DEL", "wrs:{revocations}:nodes"]);
    let relay = relays.add_relay();
    relays.wait(14 * SECOND);
    assert_eq!(backend.read(relays, relay), ["user:ada occupied", "user:ada vacated"]);
}

#[test]
fn a_relay_that_stops_before_the_others_have_seen_its_lease_leaves_no_subscriber() {
    let mut relays = Relays::start(Kind::Single, 1, &namespaces(), &["WRS_DRAIN_TIMEOUT=100ms"]);
    let (mut backend, relays) = (Backend::start(&mut relays, &["occupancy"]), &mut relays);
    relays.wait(SECOND / 10);
    let relay = relays.add_relay();
    let socket = join(relays, relay, "ada", "user:ada");
    relays.disconnect(&socket);
    relays.stop(relay);
    assert_eq!(backend.read_after(relays, 6 * SECOND), ["resync", "user:ada occupied", "user:ada vacated"]);
}

#[test]
fn the_subscribers_of_a_stalled_relay_leave_and_join_again() {
    let (relays, backend) = &mut start(Kind::Single, 2);
    ada_and_bob(relays, backend);
    relays.stall(1);
    assert_eq!(backend.read_after(relays, 14 * SECOND), ["room:1 leave bob"]);
    relays.resume(1);
    assert_eq!(backend.read_after(relays, 15 * SECOND), ["room:1 join bob"]);
}

#[test]
fn changes_wait_for_an_unreachable_engine() {
    let (relays, backend) = &mut start(Kind::Single, 2);
    let [_ada, bob] = ada_and_bob(relays, backend);
    relays.cut_off_engine();
    relays.disconnect(&bob);
    relays.wait(20 * SECOND);
    let response = relays.request(0, "GET", &format!("{FEED}/occupancy"), API_TOKEN, "", "");
    assert_eq!((response.status, &body(&response)["code"]), (503, &json!("storage-unavailable")));
    relays.reconnect_engine();
    assert_eq!(backend.read_after(relays, 20 * SECOND), ["room:1 leave bob"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_reset_of_the_engine_causes_one_resync_and_then_all_arrivals() {
    type Reset = fn(&mut Relays);
    let resets: [(Kind, Reset); 4] = [
        (Kind::Sentinel, |relays| relays.fail_over(HISTORY)),
        (Kind::Cluster, |relays| relays.fail_over(HISTORY)),
        (Kind::Single, Relays::flush),
        // The new primary has another replication id, so the feed's history is reset too.
        (Kind::Cluster, |relays| relays.move_slot(HISTORY)),
    ];
    for (kind, reset) in resets {
        let (relays, backend) = &mut start(kind, 2);
        let _cy = join(relays, 1, "cy", "user:cy");
        backend.read(relays, 0);
        let [_ada, bob] = ada_and_bob(relays, backend);
        relays.pause_replication();
        relays.disconnect(&bob);
        assert_eq!(backend.read_after(relays, 4 * SECOND), ["room:1 leave bob"]);
        reset(relays);
        backend.cursor = None;
        let records = backend.read_after(relays, 15 * SECOND);
        let since_resync = records.iter().rev().take_while(|record| *record != "resync").count();
        // The first is that of the creation.
        let resyncs = records[1..].iter().filter(|record| *record == "resync").count();
        assert!(since_resync == 3 && resyncs <= 1, "{records:?}");
        assert!(backend.rows.iter().eq(["room:1", "room:1 ada", "user:cy"]), "{records:?}");
        assert!(backend.rows.iter().eq(&listed(relays, 1)));
    }
}

#[test]
fn a_moved_slot_of_a_source_or_of_the_leases_causes_no_record() {
    let (relays, backend) = &mut start(Kind::Cluster, 2);
    ada_and_bob(relays, backend);
    relays.move_slot("wrs:{room:1}");
    relays.move_slot("wrs:{revocations}");
    assert_eq!(backend.read_after(relays, 15 * SECOND), NOTHING);
}

#[test]
fn a_request_restores_the_rows_that_an_idle_primary_has_lost() {
    let (relays, backend) = &mut start(Kind::Single, 2);
    let _ada = join(relays, 0, "ada", "user:ada");
    relays.command(&["DEL", &rows_key(relays)]);
    assert_eq!(listed(relays, 1), ["user:ada"]);
    assert_eq!(backend.read(relays, 0), ["user:ada occupied", "resync", "user:ada occupied"]);
}

#[test]
fn departures_continue_on_a_full_engine_and_arrivals_wait() {
    let (relays, backend) = &mut start(Kind::Single, 3);
    let [_ada, bob] = ada_and_bob(relays, backend);
    let _cy = join(relays, 2, "cy", "room:1");
    relays.fill(true);
    let _dan = join(relays, 1, "dan", "room:1");
    relays.disconnect(&bob);
    relays.kill(2);
    assert_eq!(backend.read_after(relays, 15 * SECOND), ["room:1 join cy", "room:1 leave bob", "room:1 leave cy"]);
    relays.fill(false);
    assert_eq!(backend.read_after(relays, 2 * SECOND), ["room:1 join dan"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_change_costs_one_script_and_an_empty_set_does_not_expire() {
    let (relays, backend) = &mut start(Kind::Single, 1);
    relays.wait(210 * SECOND);
    let Reply::Integer(ttl) = relays.command(&["PTTL", &rows_key(relays)]) else { panic!() };
    assert!(ttl > 570_000, "{ttl}");

    let mut connect = |users: std::ops::Range<usize>| {
        relays.wait(SECOND / 2);
        for user in users {
            relays.socket(0, &format!("/channels/room:{user}/connect"), &relays.jwt(&format!("u{user}"), &json!({})));
        }
        cost(relays, |relays| relays.wait(Duration::from_millis(5)))
    };
    let ([calls, single], [batch_calls, batch]) = (connect(0..1), connect(1..21));
    assert!(calls == 1 && single <= 18, "{calls} scripts with {single} commands");
    assert!(batch_calls == 1 && batch <= single + 5 * 19, "{batch_calls} scripts with {batch} commands");
    assert_eq!(backend.read(relays, 0).len(), 2 * 21);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn large_sets_are_written_listed_and_swept_in_parts() {
    let (relays, backend) = &mut start(Kind::Single, 2);
    let mut rows = Vec::new();
    for number in 0..600 {
        let (user, room) = (format!("u{number:03}"), format!("room:{}", number / 200));
        relays.socket(1, &format!("/channels/{room}/connect"), &relays.jwt(&user, &json!({})));
        rows.extend((number % 200 == 0).then(|| room.clone()).into_iter().chain([format!("{room} {user}")]));
    }
    assert_eq!(backend.read_after(relays, SECOND).len(), 603);
    assert_eq!(listed(relays, 0), rows);
    assert_eq!(list(relays, &[0, 1], 67), list(relays, &[0], 1_000));
    relays.kill(1);
    assert_eq!((backend.read_after(relays, 15 * SECOND).len(), backend.rows.len()), (603, 0));
}

/// Subscribers come and go on a slow network, while relays are killed and the engine fails over.
fn run_with_faults(seed: u64) {
    let mut random = Random::new(seed);
    let kind = [Kind::Sentinel, Kind::Cluster][seed as usize % 2];
    let relays = &mut Relays::start_with_small_limits(kind, &[1, 2, 1], &namespaces(), &[]);
    let backend = &mut Backend::start(relays, &["occupancy", "presence"]);
    let (mut running, mut members) = (vec![0, 1, 2], Vec::<(String, Socket)>::new());
    for relay in &running {
        relays.faults(*relay).delays = true;
    }
    for _ in 0..300 {
        let relay = running[random.below(running.len() as u64) as usize];
        match random.below(100) {
            0 => relays.fail_over(HISTORY),
            1 if running.len() > 1 => {
                relays.kill(relay);
                running.retain(|other| *other != relay);
                members.retain(|(_, socket)| socket.relay != relay);
            }
            2..40 => {
                let (user, room) = (format!("u{}", random.below(9)), format!("room:{}", random.below(5)));
                members.push((format!("{room} {user}"), join(relays, relay, &user, &room)));
            }
            40..65 if !members.is_empty() => {
                relays.disconnect(&members.swap_remove(random.below(members.len() as u64) as usize).1)
            }
            _ => {}
        }
        relays.wait(SECOND / 10);
    }
    for relay in &running {
        relays.faults(*relay).delays = false;
    }
    relays.wait(30 * SECOND);
    // Permitted by docs/errors.md#error-codes: a subscription gets 503 while the engine is unreachable.
    members.retain_mut(|(_, socket)| !relays.frames(socket).iter().any(|frame| frame["status"] == 503));
    let expected: BTreeSet<_> = members.iter().flat_map(|(row, _)| [row.clone(), row[..6].to_owned()]).collect();
    let records = backend.read(relays, running[0]);
    assert_eq!(backend.rows, expected, "seed {seed}");
    assert!(expected.iter().eq(&listed(relays, running[0])), "seed {seed}");
    // The script compares with the rows, so no record repeats.
    let mut state = BTreeSet::new();
    for record in &records {
        let is_change = match record.split(' ').collect::<Vec<_>>()[..] {
            [source, "occupied"] => state.insert((source, "")),
            [source, "join", user] => state.contains(&(source, "")) && state.insert((source, user)),
            [source, "leave", user] => state.remove(&(source, user)),
            [source, "vacated"] => state.remove(&(source, "")) && state.iter().all(|(other, _)| *other != source),
            _ => {
                state.clear();
                record == "resync"
            }
        };
        assert!(is_change, "seed {seed}: {record}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_backend_converges_and_gets_no_record_twice() {
    for seed in replay::seeds(1..2, 0..40) {
        run_with_faults(seed);
    }
}

/// The test that must fail with one of `OF_ROW_SETS`.
pub(crate) fn test_for(mutant: wrs_tests::mutation::Mutation) -> fn() {
    use wrs_tests::mutation::Mutation::*;
    match mutant {
        OmitsEarlierSubscribers => a_new_feed_gets_the_earlier_subscribers_and_nothing_of_a_deleted_one,
        TakesOverWithoutSweep => a_new_relay_removes_the_subscribers_of_relays_that_it_has_never_seen,
        SweepsFirstPageOnly => large_sets_are_written_listed_and_swept_in_parts,
        VacatesEndedNodeAtOnce => subscribers_who_leave_a_stopping_relay_for_another_cause_no_record,
        AnnouncesNoWriter => a_relay_that_stops_before_the_others_have_seen_its_lease_leaves_no_subscriber,
        LetsEmptyFeedRowsExpire => a_change_costs_one_script_and_an_empty_set_does_not_expire,
        ListsUserFromPartOfRows => the_info_of_the_newest_token_is_shown,
        _ => panic!("{mutant:?} has no test"),
    }
}

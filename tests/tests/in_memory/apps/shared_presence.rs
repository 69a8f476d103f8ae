//! Presence on shared channels across relays: events, lists, states, limits, costs, and each failure of a relay or the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::shared::Reply;
use wrs_tests::backend::AUTHORIZE_SECRET;
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::random::Random;

use super::app::{API_TOKEN, body};
use super::authorize::URL;
use super::relays::{Kind, Relays, Socket, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const NOTHING: [&str; 0] = [];
/// In a cluster, another primary has the leases.
const ROOM: &str = "room:1";
const ROWS: &str = "wrs:{room:1}:rows";
const LEASES: &str = "wrs:{revocations}:nodes";

fn namespaces() -> Value {
    let allow = |channels: &str| json!([{"channels": channels, "may": ["receive", "send"]}]);
    json!({
        "room": {"pattern": "pub-sub", "shared": true, "presence": true, "presenceState": true, "allow": allow("room:*")},
        "hall": {"pattern": "pub-sub", "shared": true, "presence": true, "allow": allow("hall:*")},
    })
}

/// Returns once the absence of a lease counts.
fn start(kind: Kind, count: usize) -> Relays {
    let mut relays = Relays::start(kind, count, &namespaces(), &["WRS_MAX_CLIENTS=2000"]);
    assert!(kind != Kind::Cluster || relays.engine().primary_of(ROWS) != relays.engine().primary_of(LEASES));
    relays.wait(9 * SECOND);
    relays
}

/// A subscriber on `/connect`, which applies the events as the manual says.
struct Client {
    socket: Socket,
    has_list: bool,
    /// Whether its subscription has got 503.
    is_refused: bool,
    users: BTreeSet<String>,
    partial: BTreeSet<String>,
    /// Each with its user, by member id.
    states: BTreeMap<String, (String, Value)>,
}

impl Client {
    /// Uses the API token if `user` is empty, and is then no member.
    fn connect(relays: &mut Relays, relay: usize, user: &str, channel: &str) -> Self {
        let token = if user.is_empty() { API_TOKEN.to_owned() } else { relays.jwt(user, &json!({})) };
        let socket = relays.socket(relay, &format!("/connect?channels={channel}"), &token);
        Client {
            socket,
            has_list: false,
            is_refused: false,
            users: BTreeSet::new(),
            partial: BTreeSet::new(),
            states: BTreeMap::new(),
        }
    }

    /// Subscribes to [`ROOM`], and reads the list.
    fn join(relays: &mut Relays, relay: usize, user: &str) -> Self {
        let mut client = Client::connect(relays, relay, user, ROOM);
        client.wait_for_list(relays);
        client
    }

    fn wait_for_list(&mut self, relays: &mut Relays) {
        relays.wait_until(3 * SECOND, |relays| {
            self.events(relays);
            self.has_list
        });
    }

    fn set_state(&self, relays: &mut Relays, state: impl Into<Value>) {
        relays.write_text(&self.socket, &json!({"op": "state", "channel": ROOM, "state": state.into()}).to_string());
    }

    /// Returns the new changes, as in `join ada` and `state ada 7`.
    fn events(&mut self, relays: &Relays) -> Vec<String> {
        let mut events = Vec::new();
        for frame in relays.frames(&mut self.socket) {
            let (event, user) =
                (frame["event"].as_str().unwrap_or(""), frame["user"].as_str().unwrap_or("").to_owned());
            self.is_refused |= frame["status"] == 503;
            match event {
                "presence" => {
                    let users = frame["users"].as_array().unwrap().iter();
                    self.partial.extend(users.map(|entry| entry["user"].as_str().unwrap().to_owned()));
                    if frame["more"] == false {
                        self.users = std::mem::take(&mut self.partial);
                        self.has_list = true;
                        self.states.clear();
                    }
                    continue;
                }
                "join" => _ = self.users.insert(user.clone()),
                "leave" => assert!(self.users.remove(&user), "{frame}"),
                "state" => {
                    assert!(self.users.contains(&user), "{frame}");
                    let member = frame["member"].as_str().unwrap().to_owned();
                    match frame["state"].clone() {
                        Value::Null => self.states.remove(&member),
                        state => self.states.insert(member, (user.clone(), state)),
                    };
                    events.push(format!("state {user} {}", frame["state"]));
                    continue;
                }
                _ => continue,
            }
            events.push(format!("{event} {user}"));
        }
        events
    }

    fn events_after(&mut self, relays: &mut Relays, time: Duration) -> Vec<String> {
        relays.wait(time);
        self.events(relays)
    }

    fn users(&self) -> Vec<&str> {
        self.users.iter().map(String::as_str).collect()
    }
}

/// Reads all pages, each on the next of the first `count` relays.
fn list(relays: &mut Relays, count: usize, channel: &str, limit: usize) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    for relay in (0..count).cycle() {
        let target = format!("/channels/{channel}/presence?limit={limit}&after={after}");
        let page = body(&relays.request(relay, "GET", &target, API_TOKEN, "", ""));
        all.extend(page["data"].as_array().unwrap_or_else(|| panic!("{page}")).iter().cloned());
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    all
}

/// The users of [`ROOM`], according to relay 0.
fn listed(relays: &mut Relays) -> Vec<String> {
    list(relays, 1, ROOM, 100).iter().map(|entry| entry["user"].as_str().unwrap().to_owned()).collect()
}

fn number(relays: &mut Relays, command: &[&str]) -> i64 {
    let Reply::Integer(number) = relays.command(command) else { panic!("{command:?}") };
    number
}

/// The rows of [`ROOM`] in the engine, without the stamp.
fn stored_rows(relays: &mut Relays) -> i64 {
    number(relays, &["ZCARD", ROWS]) - 1
}

/// Ada on relay 0, and Bob with a state on relay 1.
fn ada_and_bob(relays: &mut Relays) -> (Client, Client) {
    let (mut ada, mut bob) = (Client::join(relays, 0, "ada"), Client::join(relays, 1, "bob"));
    bob.set_state(relays, 1);
    assert_eq!(ada.events_after(relays, SECOND), ["join bob", "state bob 1"]);
    assert_eq!(bob.events(relays), ["state bob 1"]);
    (ada, bob)
}

#[test]
fn joins_states_and_leaves_reach_every_relay() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 3);
        let (mut ada, bob) = ada_and_bob(relays);
        let late = Client::join(relays, 2, "");
        assert_eq!((late.users(), late.states.len()), (vec!["ada", "bob"], 1));
        let member = late.states.keys().next().unwrap();
        let tab = Client::join(relays, 2, "bob");
        let expected = [
            json!({"user": "ada", "info": null, "connections": 1, "states": {}}),
            json!({"user": "bob", "info": null, "connections": 2, "states": {member: 1}}),
        ];
        assert_eq!(list(relays, 3, ROOM, 1), expected);

        relays.disconnect(&bob.socket);
        assert_eq!(ada.events_after(relays, 4 * SECOND), ["state bob null"]);
        relays.disconnect(&tab.socket);
        relays.wait(2 * SECOND);
        let reloaded = Client::join(relays, 1, "bob");
        assert_eq!(ada.events_after(relays, 4 * SECOND), NOTHING);
        relays.disconnect(&reloaded.socket);
        assert_eq!(listed(relays), ["ada"]);
        assert_eq!(ada.events_after(relays, Duration::from_millis(2_900)), NOTHING);
        assert_eq!(ada.events_after(relays, SECOND / 5), ["leave bob"]);
    });
}

#[test]
fn reading_creates_no_set_and_a_relay_without_subscribers_leaves_its_topic() {
    let relays = &mut start(Kind::Single, 2);
    let watcher = Client::join(relays, 1, "");
    assert_eq!((listed(relays), watcher.users()), (vec![], vec![]));
    assert!(!relays.keys().contains(&ROWS.to_owned()));
    let ada = Client::join(relays, 0, "ada");
    assert_eq!((stored_rows(relays), relays.engine().subscribers(ROWS)), (1, 2));
    relays.disconnect(&ada.socket);
    relays.manage(1, "DELETE", &format!("/channels/{ROOM}"), "");
    assert_eq!((stored_rows(relays), relays.engine().subscribers(ROWS)), (0, 0));
}

#[test]
fn a_list_includes_the_earlier_changes_on_its_relay() {
    let relays = &mut start(Kind::Single, 1);
    let members = ["ada", "bob", "cy"].map(|user| Client::join(relays, 0, user));
    relays.hold_packets(0, true);
    for member in &members {
        relays.disconnect(&member.socket);
    }
    let request = relays.send(0, "GET", "/channels/room:1/presence", API_TOKEN, "", "");
    relays.hold_packets(0, false);
    assert_eq!(body(&relays.response(&request).unwrap())["data"], json!([]));
}

#[test]
fn a_list_waits_for_the_notifications_that_are_older() {
    let relays = &mut start(Kind::Single, 2);
    let ada = Client::join(relays, 0, "ada");
    relays.faults(1).push_delay = 400;
    let mut watcher = Client::connect(relays, 1, "", ROOM);
    let mut values = Vec::new();
    for value in 0..30 {
        // The page is read between two notifications.
        relays.wait(SECOND / 20);
        ada.set_state(relays, value);
        let events = watcher.events_after(relays, SECOND / 20);
        values.extend(events.iter().map(|event| event["state ada ".len()..].parse::<u64>().unwrap()));
    }
    assert!(values.len() > 5 && values.is_sorted(), "{values:?}");
}

#[test]
fn the_users_of_a_relay_that_has_just_started_are_not_removed() {
    let relays = &mut start(Kind::Single, 1);
    let mut ada = Client::join(relays, 0, "ada");
    let relay = relays.add_relay();
    let _bob = Client::connect(relays, relay, "bob", ROOM);
    assert_eq!(listed(relays), ["ada", "bob"]);
    assert_eq!(ada.events_after(relays, 6 * SECOND), ["join bob"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn users_who_leave_a_stopping_relay_for_another_cause_no_event() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 3);
        let (bob, _cy) = (Client::join(relays, 1, "bob"), Client::join(relays, 1, "cy"));
        let mut ada = Client::join(relays, 0, "ada");
        relays.start_stopping(1);
        relays.wait_until(40 * SECOND, |relays| relays.close_code(&bob.socket).is_some());
        relays.wait(2 * SECOND);
        let _bob = Client::join(relays, 2, "bob");
        assert_eq!(ada.events_after(relays, 40 * SECOND), ["leave cy"]);
    });
}

#[test]
fn the_users_of_a_killed_relay_leave_within_15_seconds_unless_they_reconnect() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 3);
        let _cy = Client::join(relays, 1, "cy");
        let (mut ada, _) = ada_and_bob(relays);
        relays.kill(1);
        assert_eq!(ada.events_after(relays, 6 * SECOND), NOTHING);
        let mut bob = Client::join(relays, 2, "bob");
        assert_eq!(ada.events_after(relays, 8 * SECOND), ["state bob null", "leave cy"]);
        assert_eq!(bob.events(relays).last().unwrap(), "leave cy");
        assert_eq!((listed(relays), stored_rows(relays)), (vec!["ada".into(), "bob".into()], 2));
    });
}

#[test]
fn rows_that_a_dead_relay_has_left_in_an_unwatched_channel_are_never_shown() {
    let relays = &mut start(Kind::Single, 2);
    let _members = [ROOM, "room:2"].map(|channel| Client::connect(relays, 1, "bob", channel));
    relays.kill(1);
    relays.wait(20 * SECOND);
    assert_eq!(list(relays, 1, "room:2", 100), [Value::Null; 0]);
    let mut ada = Client::join(relays, 0, "ada");
    assert_eq!(ada.users(), ["ada"]);
    assert_eq!(ada.events_after(relays, 5 * SECOND), NOTHING);
    assert_eq!([stored_rows(relays), number(relays, &["ZCARD", "wrs:{room:2}:rows"]) - 1], [1, 0]);
}

#[test]
fn the_users_of_a_stalled_relay_leave_and_join_again_with_their_states() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 2);
        let (mut ada, mut bob) = ada_and_bob(relays);
        relays.stall(1);
        assert_eq!(ada.events_after(relays, 14 * SECOND), ["state bob null", "leave bob"]);
        relays.resume(1);
        assert_eq!(ada.events_after(relays, 3 * SECOND), ["join bob", "state bob 1"]);
        assert_eq!(bob.events_after(relays, 12 * SECOND), NOTHING);
        assert_eq!(relays.close_code(&bob.socket), None);
    });
}

#[test]
fn a_relay_that_returns_just_after_its_rows_were_removed_causes_no_leave() {
    let relays = &mut start(Kind::Single, 2);
    let (mut ada, _bob) = ada_and_bob(relays);
    relays.stall(1);
    relays.wait_until(12 * SECOND, |relays| stored_rows(relays) == 1);
    relays.resume(1);
    assert_eq!(ada.events_after(relays, 6 * SECOND), ["state bob null", "state bob 1"]);
}

#[test]
fn a_late_removal_spares_the_rows_that_a_returning_relay_has_written_again() {
    let relays = &mut start(Kind::Single, 2);
    let (mut ada, _bob) = ada_and_bob(relays);
    relays.stall(1);
    let leases = number(relays, &["HLEN", LEASES]);
    relays.wait_until(12 * SECOND, |relays| number(relays, &["HLEN", LEASES]) < leases);
    relays.hold_packets(0, true);
    relays.wait(2 * SECOND);
    relays.resume(1);
    relays.wait(SECOND);
    relays.hold_packets(0, false);
    assert_eq!(ada.events_after(relays, 6 * SECOND), NOTHING);
    assert_eq!(listed(relays), ["ada", "bob"]);
}

#[test]
fn lists_freeze_while_the_engine_is_unreachable() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 2);
        let cy = Client::join(relays, 1, "cy");
        let (mut ada, bob) = ada_and_bob(relays);
        relays.cut_off_engine();
        relays.disconnect(&cy.socket);
        bob.set_state(relays, 2);
        assert_eq!(ada.events_after(relays, 20 * SECOND), NOTHING);
        let response = relays.request(0, "GET", "/channels/room:1/presence", API_TOKEN, "", "");
        assert_eq!((response.status, &body(&response)["code"]), (503, &json!("storage-unavailable")));
        relays.reconnect_engine();
        assert_eq!(ada.events_after(relays, 20 * SECOND), ["state bob 2", "leave cy"]);
    });
}

#[test]
fn a_relay_that_was_cut_off_learns_what_it_has_missed() {
    let relays = &mut start(Kind::Single, 2);
    let (mut ada, bob) = ada_and_bob(relays);
    relays.wait(9 * SECOND);
    relays.cut_off(0);
    relays.disconnect(&bob.socket);
    let _cy = Client::join(relays, 1, "cy");
    relays.reconnect(0);
    let mut events = ada.events_after(relays, 5 * SECOND);
    events.sort();
    assert_eq!(events, ["join cy", "leave bob", "state bob null"]);
}

#[test]
fn a_failover_causes_no_event_and_cannot_undo_a_departure() {
    for kind in [Kind::Sentinel, Kind::Cluster] {
        let relays = &mut start(kind, 2);
        let cy = Client::join(relays, 1, "cy");
        let (mut ada, mut bob) = ada_and_bob(relays);
        relays.pause_replication();
        relays.disconnect(&cy.socket);
        bob.set_state(relays, 2);
        assert_eq!(ada.events_after(relays, 4 * SECOND), ["state bob 2", "leave cy"]);
        bob.events(relays);
        relays.cut_off(1);
        relays.fail_over(ROWS);
        relays.wait(3 * SECOND);
        relays.reconnect(1);
        assert_eq!((ada.events_after(relays, 20 * SECOND), bob.events(relays)), (vec![], vec![]), "{kind:?}");
        assert_eq!(listed(relays), ["ada", "bob"]);
    }
}

#[test]
fn the_users_of_a_relay_that_dies_with_the_engine_leave() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 2);
        let (mut ada, _) = ada_and_bob(relays);
        relays.kill(1);
        relays.flush();
        assert_eq!(ada.events_after(relays, 15 * SECOND), ["state bob null", "leave bob"]);
    });
}

#[test]
fn relays_restore_what_an_emptied_engine_has_lost() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 2);
        let (mut ada, mut bob) = ada_and_bob(relays);
        relays.flush();
        assert_eq!((ada.events_after(relays, 20 * SECOND), bob.events(relays)), (vec![], vec![]));
        assert_eq!(stored_rows(relays), 2);
    });
    // The leases stay, so only the next read or write can notice it.
    let relays = &mut start(Kind::Cluster, 2);
    let (mut ada, _bob) = ada_and_bob(relays);
    let primary = relays.engine().primary_of(ROWS);
    relays.engine().flush(primary);
    assert_eq!(listed(relays), ["ada", "bob"]);
    relays.engine().flush(primary);
    let _cy = Client::join(relays, 0, "cy");
    assert_eq!(ada.events_after(relays, 20 * SECOND), ["join cy"]);
    assert_eq!(stored_rows(relays), 3);
}

#[test]
fn a_list_waits_until_a_slower_relay_has_restored_its_rows() {
    let faults: [fn(&mut Relays); 3] = [
        |relays| relays.engine().back_up(0),
        |relays| _ = relays.command(&["DEL", ROWS]),
        // A write replaces the set before the request reads it.
        |relays| {
            relays.engine().back_up(0);
            Client::join(relays, 0, "ada");
        },
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let relays = &mut start(Kind::Single, 2);
        let _members = ada_and_bob(relays);
        relays.faults(1).push_delay = 600;
        fault(relays);
        assert_eq!(listed(relays), ["ada", "bob"], "fault {index}");
    }
}

#[test]
fn a_moved_slot_causes_no_event_and_loses_no_change() {
    let relays = &mut start(Kind::Cluster, 2);
    let cy = Client::join(relays, 1, "cy");
    let (mut ada, bob) = ada_and_bob(relays);
    relays.move_slot(ROWS);
    assert_eq!(ada.events_after(relays, 15 * SECOND), NOTHING);
    relays.start_moving_slot(ROWS);
    while relays.move_one_key() {}
    bob.set_state(relays, 2);
    relays.disconnect(&cy.socket);
    relays.wait(SECOND);
    relays.finish_moving_slot();
    assert_eq!(ada.events_after(relays, 15 * SECOND), ["state bob 2", "leave cy"]);
    assert_eq!(listed(relays), ["ada", "bob"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn departures_continue_on_a_full_engine_and_arrivals_wait() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 4);
        let (cy, _dan) = (Client::join(relays, 1, "cy"), Client::join(relays, 2, "dan"));
        let (mut ada, _bob) = ada_and_bob(relays);
        relays.fill(true);
        let _eve = Client::join(relays, 1, "eve");
        // This relay cannot subscribe.
        let mut polling = Client::join(relays, 3, "");
        relays.disconnect(&cy.socket);
        relays.kill(2);
        assert_eq!(ada.events_after(relays, 15 * SECOND), ["leave cy", "leave dan"]);
        assert_eq!(polling.events(relays), ["leave cy", "leave dan"]);
        relays.fill(false);
        assert_eq!(ada.events_after(relays, 2 * SECOND), ["join eve"]);
        assert_eq!(polling.events(relays), ["join eve"]);
    });
}

#[test]
fn departures_wait_while_the_engine_refuses_writes() {
    let relays = &mut start(Kind::Single, 2);
    let (mut ada, bob) = ada_and_bob(relays);
    relays.engine().refuses_writes = true;
    relays.disconnect(&bob.socket);
    assert_eq!(ada.events_after(relays, 12 * SECOND), NOTHING);
    assert_eq!(relays.request(0, "GET", "/channels/room:1/presence", API_TOKEN, "", "").status, 503);
    assert!(relays.node(1).log.contains(&"engine-error"));
    relays.engine().refuses_writes = false;
    assert_eq!(ada.events_after(relays, 5 * SECOND), ["state bob null", "leave bob"]);
}

#[test]
fn a_list_gets_503_while_the_primary_with_the_leases_is_down() {
    let relays = &mut start(Kind::Cluster, 2);
    let _members = ada_and_bob(relays);
    let primary = relays.engine().primary_of(LEASES);
    relays.engine().set_down(primary, true);
    relays.wait(9 * SECOND);
    let _cy = Client::connect(relays, 1, "cy", ROOM);
    assert_eq!(relays.request(0, "GET", "/channels/room:1/presence", API_TOKEN, "", "").status, 503);
    relays.engine().set_down(primary, false);
    relays.wait(7 * SECOND);
    assert_eq!(listed(relays), ["ada", "bob", "cy"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_rows_of_other_relays_count_towards_client_memory_until_they_leave() {
    let relays = &mut start(Kind::Single, 1);
    // Presence may use 3/8 of the memory, which is less than 560 of the rows below need.
    let small = relays.add_relay_with(&namespaces(), &["WRS_MAX_MESSAGE_SIZE=1024", "WRS_CLIENT_MEMORY=1MiB"]);
    relays.wait(2 * SECOND);
    let mut watchers: Vec<_> = (0..4).map(|_| join_quietly(relays, small, "ada", "hall:1", &json!({}))).collect();
    let status_of_next = |relays: &mut Relays| {
        relays.wait(SECOND);
        let socket = join_quietly(relays, small, "bob", "hall:2", &json!({}));
        let status = relays.response(&socket).unwrap().status;
        if status == 101 {
            relays.disconnect(&socket);
        }
        status
    };
    let claims = json!({"wrs": {"info": {"name": "x".repeat(480)}}});
    let join = |relays: &mut Relays| (0..280).map(|_| join_quietly(relays, 0, "cy", "hall:1", &claims)).collect();
    // The copy counts once, although two shards use it.
    let first: Vec<_> = join(relays);
    assert_eq!(status_of_next(relays), 101);
    let _second: Vec<_> = join(relays);
    assert_eq!(status_of_next(relays), 503);
    // Any remaining shard takes over the charge.
    for watcher in watchers.drain(..3) {
        relays.disconnect(&watcher);
    }
    assert_eq!(status_of_next(relays), 503);
    for member in &first {
        relays.disconnect(member);
    }
    assert_eq!(status_of_next(relays), 101);
}

#[test]
fn a_relay_without_a_lease_shows_nothing_that_needs_authorize() {
    let mut namespaces = namespaces();
    namespaces["room"]["authorize"] = json!({"url": URL});
    let secret = format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}");
    let relays = &mut Relays::start(Kind::Single, 2, &namespaces, &[&secret]);
    let (mut ada, bob) = ada_and_bob(relays);
    relays.engine().denied.insert("hscan".to_owned());
    relays.wait(9 * SECOND);
    relays.disconnect(&bob.socket);
    assert_eq!(ada.events_after(relays, 5 * SECOND), NOTHING);
    assert_eq!(relays.request(0, "GET", "/channels/room:1/presence", API_TOKEN, "", "").status, 503);
    relays.engine().denied.clear();
    assert_eq!(ada.events_after(relays, 3 * SECOND), ["state bob null", "leave bob"]);
}

/// Counts the scripts and their commands, while no time passes.
pub(crate) fn cost(relays: &mut Relays, run: impl FnOnce(&mut Relays)) -> [usize; 2] {
    relays.engine().script_calls = 0;
    relays.engine().script_commands = 0;
    run(relays);
    [relays.engine().script_calls, relays.engine().script_commands]
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_change_costs_one_script_and_an_idle_set_one_per_relay_in_200_seconds() {
    let relays = &mut start(Kind::Single, 2);
    let (_ada, bob) = ada_and_bob(relays);
    assert_eq!(cost(relays, |relays| bob.set_state(relays, 2)), [1, 6]);
    let members: Vec<_> = (0..20).map(|number| Client::join(relays, 1, &format!("u{number}"))).collect();
    assert_eq!(cost(relays, |relays| relays.disconnect(&members[0].socket)), [1, 5]);
    let together = |relays: &mut Relays| {
        for member in &members[1..] {
            relays.node(1).write_text(member.socket.conn, r#"{"op":"state","channel":"room:1","state":1}"#);
        }
        relays.settle();
    };
    assert_eq!(cost(relays, together), [1, 5 + 19]);

    relays.engine().published = Some(Vec::new());
    relays.wait(190 * SECOND);
    assert!(number(relays, &["PTTL", ROWS]) <= 410_000);
    relays.wait(20 * SECOND);
    assert!(number(relays, &["PTTL", ROWS]) > 580_000);
    assert!(relays.engine().published.as_ref().unwrap().iter().all(|(topic, _)| topic != ROWS));
}

/// Joins without following the changes.
fn join_quietly(relays: &mut Relays, relay: usize, user: &str, channel: &str, claims: &Value) -> Socket {
    let socket = relays.socket(relay, &format!("/channels/{channel}/connect"), &relays.jwt(user, claims));
    relays.wait_until(SECOND, |relays| relays.response(&socket).is_some());
    socket
}

#[test]
#[ignore = "long: scripts/test-long"]
fn large_sets_are_read_rewritten_and_cleaned_in_parts() {
    let relays = &mut start(Kind::Single, 3);
    // A page is full with 256 of the short rows, and by its bytes with fewer of the long ones.
    let users: Vec<_> = (0..600).map(|number| format!("u{number:03}")).collect();
    for (number, user) in users.iter().enumerate() {
        let claims = if number < 300 { json!({}) } else { json!({"wrs": {"info": {"name": "x".repeat(480)}}}) };
        join_quietly(relays, 2, user, "hall:1", &claims);
    }
    let mut watchers = [0, 1].map(|relay| Client::connect(relays, relay, "", "hall:1"));
    for watcher in &mut watchers {
        watcher.wait_for_list(relays);
        assert_eq!(watcher.users(), users);
    }
    relays.flush();
    assert_eq!(watchers[0].events_after(relays, 15 * SECOND), NOTHING);
    for limit in [70, 1_000] {
        assert!(list(relays, 3, "hall:1", limit).iter().map(|entry| entry["user"].as_str().unwrap()).eq(&users));
    }
    relays.kill(2);
    relays.wait(15 * SECOND);
    for watcher in &mut watchers {
        assert_eq!((watcher.events(relays).len(), watcher.users.len()), (600, 0));
    }
    assert_eq!(number(relays, &["ZCARD", "wrs:{hall:1}:rows"]), 1);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_limit_of_members_and_the_interval_of_states_count_all_relays() {
    let relays = &mut start(Kind::Single, 2);
    let (mut ada, bob) = ada_and_bob(relays);
    for number in 2..1_000 {
        let socket = join_quietly(relays, 0, &format!("u{number}"), ROOM, &json!({}));
        assert_eq!(relays.response(&socket).unwrap().status, 101);
    }
    ada.events_after(relays, SECOND);
    // Only the shard that has Bob knows the list.
    let attempts = [(); 2].map(|()| join_quietly(relays, 1, "late", ROOM, &json!({})));
    assert!(attempts.iter().any(|socket| relays.response(socket).unwrap().status == 429));
    ada.events(relays);
    for value in 2..6 {
        bob.set_state(relays, value);
        relays.wait(SECOND / 5);
    }
    assert_eq!(ada.events(relays), ["state bob 2"]);
    assert_eq!(ada.events_after(relays, SECOND / 2), ["state bob 5"]);
}

/// Users stay on two relays and count up their states. Others come and go on all three, on a slow network with random faults.
fn run_with_faults(seed: u64) {
    let mut random = Random::new(seed);
    let kind = [Kind::Sentinel, Kind::Cluster][seed as usize % 2];
    let relays = &mut Relays::start_with_small_limits(kind, &[1, 2, 1], &namespaces(), &[]);
    let mut steady: Vec<_> = (0..8).map(|number| Client::join(relays, number % 2, &format!("s{number}"))).collect();
    let mut visitors: Vec<(String, Client)> = Vec::new();
    let mut latest: BTreeMap<(String, String), u64> = BTreeMap::new();
    let mut check = |relays: &Relays, name: &str, client: &mut Client| {
        for event in client.events(relays) {
            match event.split(' ').collect::<Vec<_>>()[..] {
                ["state", user, value] => {
                    let value = value.parse().unwrap_or_else(|_| panic!("seed {seed}: {name} got {event}"));
                    let before = latest.insert((name.to_owned(), user.to_owned()), value);
                    assert!(before <= Some(value), "seed {seed}: {name} got {event} after {before:?}");
                }
                ["leave", user] => assert!(user.starts_with('v'), "seed {seed}: {name} got {event}"),
                _ => {}
            }
        }
    };
    for relay in 0..3 {
        relays.faults(relay).delays = true;
    }
    for step in 0..1_000_u64 {
        steady[step as usize % 4].set_state(relays, step);
        match random.below(200) {
            0 => relays.fail_over(ROWS),
            1 if kind == Kind::Cluster => relays.move_slot(ROWS),
            2 => relays.flush(),
            3..20 if visitors.len() < 2 => {
                let (name, relay) = (format!("v{step}"), random.weighted(&[1, 1, 6]));
                visitors.push((name.clone(), Client::connect(relays, relay, &name, ROOM)));
            }
            20..32 if !visitors.is_empty() => relays.disconnect(&visitors.remove(0).1.socket),
            _ => {}
        }
        relays.wait(Duration::from_millis(25));
        for (name, client) in &mut visitors {
            check(relays, name, client);
        }
    }
    for relay in 0..3 {
        relays.faults(relay).delays = false;
    }
    relays.wait(20 * SECOND);
    let mut expected: Vec<_> = (0..8).map(|number| format!("s{number}")).collect();
    for (name, client) in &mut visitors {
        check(relays, name, client);
    }
    // Permitted by docs/errors.md#error-codes: a subscription gets 503 while the engine is unreachable.
    expected.extend(visitors.iter().filter(|(_, client)| !client.is_refused).map(|(name, _)| name.clone()));
    expected.sort();
    assert_eq!(listed(relays), expected, "seed {seed}");
    for (number, client) in steady.iter_mut().enumerate() {
        check(relays, &format!("s{number}"), client);
        assert_eq!(client.users(), expected, "seed {seed}");
        let states: BTreeSet<_> = client.states.values().map(|(_, state)| state.as_u64().unwrap()).collect();
        assert_eq!(states, (996..1_000).collect(), "seed {seed}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn lists_converge_and_no_older_state_follows_a_newer_one() {
    for seed in replay::seeds(1..2, 0..40) {
        run_with_faults(seed);
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::Mutation::*;
    use wrs_tests::mutation::{OF_ROW_SETS, switch_on};
    let mut survivors = Vec::<&wrs_tests::mutation::Mutation>::new();
    for (mutant, _) in OF_ROW_SETS {
        let test: fn() = match mutant {
            AppliesPageBeforeFence => a_list_waits_for_the_notifications_that_are_older,
            PageOverridesNotifications => || {
                for seed in 0..8 {
                    run_with_faults(seed);
                }
            },
            EndsNodeByOlderLeases => the_users_of_a_relay_that_has_just_started_are_not_removed,
            KeepsRowsOfEndedNodes => the_users_of_a_killed_relay_leave_within_15_seconds_unless_they_reconnect,
            ListsRowsOfEndedNodes => rows_that_a_dead_relay_has_left_in_an_unwatched_channel_are_never_shown,
            RowsHaveOneGeneration => a_late_removal_spares_the_rows_that_a_returning_relay_has_written_again,
            RewritesNoRowsAfterEviction => the_users_of_a_stalled_relay_leave_and_join_again_with_their_states,
            RewritesNoRowsAfterReset | ListsLostRowsAsEmpty => relays_restore_what_an_emptied_engine_has_lost,
            RewritesNoRowsAfterReconnect | RemovesMissingRowsAtOnce => {
                a_failover_causes_no_event_and_cannot_undo_a_departure
            }
            ReadsNoRowsAfterReconnect | KeepsMissingRows => a_relay_that_was_cut_off_learns_what_it_has_missed,
            DropsUnconfirmedRemoval => departures_wait_while_the_engine_refuses_writes,
            RemovesNoRowsWhenFull => departures_continue_on_a_full_engine_and_arrivals_wait,
            NeverRenewsRows => a_change_costs_one_script_and_an_idle_set_one_per_relay_in_200_seconds,
            ListsHalfRestoredRows => a_list_waits_until_a_slower_relay_has_restored_its_rows,
            ListsBeforeOwnRows => a_list_includes_the_earlier_changes_on_its_relay,
            IgnoresReturningMember => a_relay_that_returns_just_after_its_rows_were_removed_causes_no_leave,
            ShowsPresenceWithoutLease => a_relay_without_a_lease_shows_nothing_that_needs_authorize,
            _ => super::shared_occupancy::test_for(*mutant),
        };
        switch_on(Some(*mutant));
        survivors.extend(std::panic::catch_unwind(test).is_ok().then_some(mutant));
        switch_on(None);
    }
    assert!(survivors.is_empty(), "{survivors:?}");
}

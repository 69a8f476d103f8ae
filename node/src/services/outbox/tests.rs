//! Tests of the parts without I/O. `tests/interop/test_outbox.py` runs the forwarder against PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use serde_json::{Value, json};
use tokio_postgres::config::{ChannelBinding, SslMode};

use super::database::{Tables, literal};
use super::round::{Notes, Outcome, Round};
use super::row::{Guard, Message, NEW, REFUSED, Row};
use super::scan::{ActiveLanes, Floor, Sweep};
use super::url::{self, Checks};

const BODY_MAX: usize = 1 << 20;

fn row(id: i64, channel: &str, options: Value) -> Row {
    Row {
        key: format!("key-{id}"),
        id,
        channel: channel.to_owned(),
        data: Some(id.to_string()),
        options: (!options.is_null()).then(|| options.to_string()),
        ..Row::default()
    }
}

fn rows(channels: &str) -> Vec<Row> {
    channels.split(' ').zip(1..).map(|(channel, id)| row(id, channel, Value::Null)).collect()
}

fn message(mut row: Row, guard: Guard, elapsed_ms: u64) -> Result<Value, String> {
    let mut body = Vec::new();
    Message::take(&mut row)?.write(&mut body, &row, guard, Duration::from_millis(elapsed_ms));
    Ok(serde_json::from_slice(&body).unwrap())
}

fn id_of(message: &Value) -> i64 {
    message["data"].as_str().unwrap().parse().unwrap()
}

/// Plays the node for a whole round. `judge` returns a message's status and code. Also returns the number of messages that were sent.
fn play(mut round: Round, mut judge: impl FnMut(&Value) -> (u16, Option<&'static str>)) -> (Outcome, usize) {
    let (mut notes, mut sent) = (Notes::default(), 0);
    while let Some(body) = round.next_request(BODY_MAX, Duration::ZERO, &mut notes) {
        let body: Value = serde_json::from_slice(&body).unwrap();
        let messages = body["messages"].as_array().unwrap();
        sent += messages.len();
        if messages.iter().any(|message| message.get("invalid").is_some()) {
            let problem = json!({"code": "malformed", "detail": "messages[0]: Invalid."});
            round.on_response(400, problem.to_string().as_bytes(), &mut notes).unwrap();
            continue;
        }
        let mut ended = BTreeSet::new();
        let result = |message: &Value| {
            let channel = message["channels"][0].to_string();
            let (status, code) = if ended.contains(&channel) { (424, None) } else { judge(message) };
            ended.extend((status != 200).then_some(channel));
            json!({"status": status, "code": code, "detail": "Why."})
        };
        let response = json!({"data": messages.iter().map(result).collect::<Vec<_>>()});
        round.on_response(200, response.to_string().as_bytes(), &mut notes).unwrap();
    }
    (round.finish(), sent)
}

fn round(rows: Vec<Row>) -> Round {
    Round::new(rows, &mut Notes::default())
}

fn published(outcome: &Outcome) -> Vec<i64> {
    outcome.published.iter().map(|row| row.id).collect()
}

fn moves(outcome: &Outcome) -> Vec<(i64, &str)> {
    outcome.moves.iter().map(|moved| (moved.row.id, moved.lane.as_str())).collect()
}

#[test]
fn a_message_has_the_data_unchanged_and_the_key_of_its_row_unless_it_has_its_own() {
    let data = "{ \"n\": 1.00000000000000000001 }\n\\é";
    let plain = Row { data: Some(data.to_owned()), ..row(1, "a", json!({"name": "n", "key": null})) };
    assert_eq!(
        message(plain, Guard::Key, 0),
        Ok(json!({"channels": ["a"], "data": data, "name": "n", "key": "key-1"}))
    );
    let resent = message(row(1, "a", json!({"Key": "own"})), Guard::Resent(Duration::from_secs(2)), 5);
    assert_eq!(resent, Ok(json!({"channels": ["a"], "data": "1", "key": "own", "resent": 2005})));
}

#[test]
fn a_delay_counts_from_the_insert_and_a_time_stays_as_it_is() {
    let sent = |options| message(Row { age: Duration::from_secs(4), ..row(1, "a", options) }, Guard::Key, 500).unwrap();
    assert_eq!(sent(json!({"delay": "10s"}))["delay"], "5501ms");
    assert_eq!(sent(json!({"delay": "1s"}))["delay"], "1ms");
    assert_eq!(sent(json!({"delay": "soon"}))["delay"], "soon");
    assert_eq!(sent(json!({"delay": "10s"})).get("at"), None);
    assert_eq!(sent(json!({"at": "2027-03-01T18:02:00Z"}))["at"], "2027-03-01T18:02:00Z");
}

#[test]
fn options_cannot_change_what_a_row_is() {
    let long = json!({"name": "x".repeat(5_000)});
    for options in [json!({"channels": ["b"]}), json!({"DATA": 1}), json!({"resent": 1}), json!([1]), json!("x"), long]
    {
        assert!(message(row(1, "a", options.clone()), Guard::Key, 0).is_err(), "{options}");
    }
    assert!(message(Row { data: None, ..row(1, "a", Value::Null) }, Guard::Key, 0).unwrap_err().starts_with("413 "));
}

#[test]
fn a_refused_row_holds_up_nothing_and_a_waiting_one_only_its_channel() {
    let (outcome, _) = play(round(rows("a b c a b c")), |message| match id_of(message) {
        1 => (409, Some("closed")),
        2 => (404, Some("no-channel")),
        _ => (200, None),
    });
    assert_eq!(published(&outcome), [3, 6, 4]);
    assert_eq!(moves(&outcome), [(1, REFUSED), (2, "wait b"), (5, "wait b")]);
    assert_eq!(outcome.moves[0].error.as_deref(), Some("409 closed: Why."));
}

#[test]
fn a_full_group_holds_up_only_itself() {
    let tasks = ["x", "y", "x", "y"].into_iter().zip(1..).map(|(group, id)| row(id, "q", json!({"group": group})));
    let judge = |message: &Value| if id_of(message) == 1 { (429, Some("group-full")) } else { (200, None) };
    let (outcome, _) = play(round(tasks.collect()), judge);
    assert_eq!((published(&outcome), moves(&outcome)), (vec![2, 4], vec![(1, "wait q x"), (3, "wait q x")]));
}

#[test]
fn many_full_groups_leave_the_rest_of_their_channel_to_the_sweep() {
    let tasks = (1..=999).map(|id| row(id, "q", json!({"group": id}))).chain([row(1_000, "room", Value::Null)]);
    let mut refusals = 0;
    let (outcome, _) = play(round(tasks.collect()), |message| {
        refusals += usize::from(id_of(message) < 1_000);
        if id_of(message) < 1_000 { (429, Some("group-full")) } else { (200, None) }
    });
    assert_eq!((refusals, published(&outcome), outcome.moves.len()), (16, vec![1_000], 999));
    assert_eq!(moves(&outcome)[15..17], [(16, "wait q 16"), (17, "wait q")]);
}

#[test]
fn a_lane_is_active_while_it_changes() {
    let (mut now, mut active, mut reads) = (Instant::now(), ActiveLanes::default(), BTreeMap::<String, usize>::new());
    (0..1_000).for_each(|number| active.add(&format!("wait stuck:{number}"), now));
    active.add("wait busy", now);
    for _ in 0..2_000 {
        now += Duration::from_millis(8);
        let Some(((lane, _), _)) = active.next_read(now) else { continue };
        if lane == "wait busy" {
            active.add(&lane, now);
        }
        *reads.entry(lane).or_default() += 1;
    }
    assert!(reads.remove("wait busy").unwrap() > 800);
    assert!(reads.len() == 15 && reads.values().all(|count| *count < 10), "{reads:?}");
}

#[test]
fn only_an_unknown_outcome_marks_a_row_as_sent() {
    let (outcome, _) = play(round(rows("a b a")), |message| (if id_of(message) == 1 { 504 } else { 503 }, None));
    assert_eq!(outcome.moves.iter().map(|moved| moved.is_uncertain).collect::<Vec<_>>(), [true, false, false]);
}

#[test]
fn a_row_whose_key_may_be_forgotten_is_still_published() {
    let resent = rows("a a a").into_iter().map(|row| Row { sent: Some(Duration::ZERO), ..row }).collect();
    let mut attempts = Vec::new();
    let (outcome, _) = play(round(resent), |message| {
        attempts.push((id_of(message), message.get("key").is_some(), message.get("resent").is_some()));
        if attempts.len() <= 2 { (409, Some("outcome-unknown")) } else { (200, None) }
    });
    assert_eq!(published(&outcome), [1, 2, 3]);
    assert_eq!(attempts, [(1, true, true), (1, true, false), (1, false, false), (2, true, false), (3, true, false)]);
}

#[test]
fn many_failures_cause_linear_work() {
    for (options, every) in [(json!({"invalid": 1}), 1), (json!({"invalid": 1}), 7), (json!({"name": "n"}), 1)] {
        let all = (1..=1_000).map(|id| row(id, "a", if id % every == 0 { options.clone() } else { Value::Null }));
        let (outcome, sent) =
            play(round(all.collect()), |message| (if message.get("name").is_some() { 409 } else { 200 }, None));
        assert_eq!(
            (outcome.moves.len() as i64, outcome.published.len() as i64),
            (1_000 / every, 1_000 - 1_000 / every)
        );
        assert!(published(&outcome).is_sorted() && sent < 6_000, "{sent}");
        assert!(outcome.moves.iter().all(|moved| !moved.error.as_ref().unwrap().contains("messages[")));
    }
}

#[test]
fn no_request_exceeds_the_size_limit() {
    let sized = |(bytes, id)| Row { data: Some("x".repeat(bytes)), ..row(id, "a", Value::Null) };
    let (mut round, mut notes) =
        (round([600, 600, 2_000, 10].into_iter().zip(1..).map(sized).collect()), Notes::default());
    while let Some(body) = round.next_request(1_000, Duration::ZERO, &mut notes) {
        assert!(body.len() <= 1_000);
        round.on_response(200, br#"{"data":[{"status":200}]}"#, &mut notes).unwrap();
    }
    let outcome = round.finish();
    assert_eq!((published(&outcome), moves(&outcome)), (vec![1, 2, 4], vec![(3, REFUSED)]));
}

#[test]
fn an_incomplete_round_lets_no_row_wait() {
    let (mut round, mut notes) =
        (round(vec![row(1, "q", Value::Null), row(2, "q", json!({"group": 7}))]), Notes::default());
    round.set_occupied(BTreeSet::from(["wait q 7".to_owned()]));
    round.next_request(BODY_MAX, Duration::ZERO, &mut notes).unwrap();
    assert!(round.on_response(503, b"{}", &mut notes).is_err());
    assert_eq!(moves(&round.finish()), []);
}

#[test]
fn the_floor_passes_an_id_only_after_every_transaction_that_could_have_it() {
    let mut floor = Floor::default();
    // Transaction 50 has taken the id 7, and stays open.
    floor.on_read(Some((8, 9)));
    for own in 60..70 {
        floor.on_transaction(own, 50);
        floor.on_read(None);
        assert!(floor.get() <= 7);
    }
    floor.on_transaction(70, 70);
    assert!(floor.get() <= 7, "the next read must still find it");
    floor.on_read(Some((7, 7)));
    floor.on_read(None);
    assert_eq!(floor.get(), 10);
    floor.on_lowest(3);
    floor.on_read(None);
    assert!(floor.get() <= 3);
}

#[test]
fn the_floor_follows_removed_rows_up_to_the_first_missing_id() {
    let mut floor = Floor::default();
    floor.on_read(Some((1, 5)));
    floor.on_removed(&[1, 2, 4, 5]);
    floor.on_read(None);
    assert_eq!(floor.get(), 3);
}

#[test]
fn a_stuck_lane_costs_a_short_read_each_second() {
    let mut now = Instant::now();
    let (mut sweep, end, mut read) = (Sweep::new(now), now + Duration::from_secs(60), 0);
    while now < end {
        match sweep.next_read(now) {
            Some(((lane, _), _)) if lane == "wait a" => sweep.on_end(now),
            Some((_, count)) => {
                read += count;
                sweep.on_round(("wait a".to_owned(), 1), count, count);
                sweep.pace(false, now, now);
            }
            None => now += Duration::from_millis(8),
        }
    }
    assert!((55 * 16..70 * 16).contains(&read), "{read}");
}

/// A step of [`rows_keep_their_order_whatever_fails`].
#[derive(Clone, Debug)]
enum Step {
    /// A transaction inserts a row with this channel and group.
    Insert(u8, Option<u8>),
    ReadNew(usize),
    ReadWaiting(usize),
    /// Retries the lane of the waiting row with this index, apart from the sweep.
    ReadLane(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..2_u8, proptest::option::of(0..2_u8)).prop_map(|(channel, group)| Step::Insert(channel, group)),
        1 => (1..8_usize).prop_map(Step::ReadNew),
        2 => (1..8_usize).prop_map(Step::ReadWaiting),
        1 => (0..8_usize).prop_map(Step::ReadLane),
    ]
}

proptest! {
    /// Runs rounds and sweeps on a model of the table. Only rows of a group that has been full may be overtaken, and only from outside it.
    #[test]
    fn rows_keep_their_order_whatever_fails(
        steps in proptest::collection::vec(step(), 0..120),
        faults in proptest::collection::vec(0..6_u8, 0..60),
    ) {
        let (mut table, mut now) = (BTreeMap::<(String, i64), Row>::new(), Instant::now());
        let (mut sweep, mut faults, mut full) = (Sweep::new(now), faults.into_iter(), BTreeSet::new());
        let mut unpublished = BTreeMap::new();
        let ending = [Step::ReadNew(7), Step::ReadWaiting(7)].into_iter().cycle().take(800);
        for (step, id) in steps.into_iter().chain(ending).zip(1..) {
            now += Duration::from_secs(1);
            let is_sweep = matches!(step, Step::ReadWaiting(_));
            let read: Vec<Row> = match step {
                Step::ReadLane(index) => {
                    let Some((lane, _)) = table.keys().filter(|(lane, _)| lane != NEW).nth(index) else { continue };
                    table.values().filter(|row| row.lane == *lane).take(3).cloned().collect()
                }
                Step::Insert(channel, group) => {
                    table.insert((NEW.to_owned(), id), row(id, &format!("c{channel}"), json!({"group": group})));
                    unpublished.insert(id, (channel, group));
                    continue;
                }
                Step::ReadNew(count) => table.values().filter(|row| row.lane == NEW).take(count).cloned().collect(),
                Step::ReadWaiting(count) => {
                    let Some((from, _)) = sweep.next_read(now) else { continue };
                    let read: Vec<Row> = table.range(from..).take(count).map(|(_, row)| row.clone()).collect();
                    if read.is_empty() {
                        sweep.on_end(now);
                    }
                    read
                }
            };
            let Some(last) = read.last().map(|row| (row.lane.clone(), row.id)) else { continue };
            let (count, mut round) = (read.len(), round(read));
            if sweep.may_have_rows() {
                round.set_occupied(&round.lanes_ahead() & &table.keys().map(|(lane, _)| lane.clone()).collect());
            }
            let (outcome, _) = play(round, |message| {
                let (id, own) = (id_of(message), unpublished[&id_of(message)]);
                match faults.next() {
                    Some(0) => return (503, Some("queue-full")),
                    Some(1) if own.1.is_some() => {
                        full.insert(own);
                        return (429, Some("group-full"));
                    }
                    _ => {}
                }
                for (earlier, other) in unpublished.range(..id).filter(|(_, other)| other.0 == own.0) {
                    assert!(*other != own && full.contains(other), "{id} overtakes {earlier}");
                }
                unpublished.remove(&id);
                (200, None)
            });
            table.retain(|_, row| !published(&outcome).contains(&row.id));
            if is_sweep {
                sweep.on_round(last, count, outcome.stuck);
            }
            for moved in outcome.moves {
                let (_, row) = table.extract_if(.., |(_, id), _| *id == moved.row.id).next().unwrap();
                sweep.on_held(&moved.lane, moved.row.id, now);
                table.insert((moved.lane.clone(), moved.row.id), Row { lane: moved.lane, ..row });
            }
        }
        prop_assert!(table.is_empty() && unpublished.is_empty(), "{:?}", table);
    }
}

#[test]
fn the_urls_of_providers_work_as_they_are() {
    let tls = |url| url::parse(url).map(|(config, checks, roots)| (config.get_ssl_mode(), checks, roots)).unwrap();
    let rds =
        "postgresql://app:a?b#c:d@x.eu-west-1.rds.amazonaws.com:5432/shop?sslmode=verify-full&sslrootcert=%2Fca.pem";
    assert_eq!(tls(rds), (SslMode::Require, Checks::Name, Some("/ca.pem".to_owned())));
    assert_eq!(url::parse(rds).unwrap().0.get_password(), Some(&b"a?b#c:d"[..]));
    let supabase =
        "postgres://postgres.abc:pw@aws-0.pooler.supabase.com:6543/postgres?pgbouncer=true&supa=base-pooler.x";
    assert_eq!(tls(supabase), (SslMode::Prefer, Checks::Nothing, None));
    let neon = "postgresql://u:pw@ep-1.neon.tech/db?sslmode=require&channel_binding=require&options=endpoint%3Dep-1";
    assert_eq!(tls(neon), (SslMode::Require, Checks::Nothing, None));
    let (config, ..) = url::parse(neon).unwrap();
    assert_eq!((config.get_channel_binding(), config.get_options()), (ChannelBinding::Require, Some("endpoint=ep-1")));
    assert_eq!(tls("postgres://h/db?sslmode=require&sslrootcert=ca.pem").1, Checks::Authority);
    assert_eq!(tls("postgres://h/db?sslrootcert=system"), (SslMode::Require, Checks::Name, None));
    assert_eq!(tls("postgres://h/db?sslmode=verify-ca").1, Checks::Name);
}

#[test]
fn an_invalid_url_is_refused_without_its_password() {
    for url in [
        "mysql://u:hunter2@h/db",
        "postgres://u:x@hunter2@h/db",
        "postgres://u:hunter2/db",
        "postgres://u:hunter2@h/db?sslmode=yes",
        "postgres://u:hunter2@h/db?sslmod=require",
        "postgres://u:hunter2@/db",
    ] {
        assert!(!url::parse(url).unwrap_err().contains("hunter2"), "{url}");
    }
}

#[test]
fn names_and_texts_are_quoted() {
    let tables = Tables::parse("\"App\".out\"; {lease}").unwrap();
    assert_eq!(tables.rows, r#""App"."out""; {lease}""#);
    assert!(tables.schema().contains(r#"CREATE TABLE "App"."out""; {lease}_lease" ("#));
    for name in ["", "a.", "a.b.c", "a\nb", &"x".repeat(58)] {
        assert!(Tables::parse(name).is_err(), "{name}");
    }
    assert_eq!(literal("a'b\\'\0"), r"E'a''b\\'''");
}

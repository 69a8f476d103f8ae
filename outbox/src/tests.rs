//! Tests of single parts. `tests/outbox_simulation` runs the whole forwarder.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use crate::deletions::Deletions;
use crate::floor::Floor;
use crate::interface::{Action, Metrics, PATIENCE};
use crate::notes::Notes;
use crate::ownership::Holder;
use crate::round::Round;
use crate::row::{Guard, Message, NEW, REFUSED, Row};
use crate::settings::Settings;
use crate::sql::{Tables, keys_by_id, literal};
use crate::statement::{Move, Reply, Statement};
use crate::tenure::{Context, Tenure};

const BODY_MAX: usize = 1 << 20;

struct Outcome {
    published: Vec<Row>,
    moves: Vec<Move>,
}

fn finish(mut round: Round) -> Outcome {
    Outcome { published: round.take_published(), moves: round.finish().0 }
}

fn settings() -> Settings {
    Settings {
        process: String::new(),
        rows_max: 1_000,
        lanes_max: 1_000,
        body_bytes_max: BODY_MAX,
        is_same_name: str::eq_ignore_ascii_case,
        millis: |text| Some(text.strip_prefix('"')?.strip_suffix("s\"")?.parse::<u64>().ok()? * 1_000),
    }
}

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
    Message::take(&mut row, &settings())?.write(&mut body, &row, guard, Duration::from_millis(elapsed_ms));
    Ok(serde_json::from_slice(&body).unwrap())
}

fn id_of(message: &Value) -> i64 {
    message["data"].as_str().unwrap().parse().unwrap()
}

/// Plays the node for a whole round. `judge` returns a message's status and code. Also returns the number of messages that were sent.
fn play(mut round: Round, mut judge: impl FnMut(&Value) -> (u16, Option<&'static str>)) -> (Outcome, usize) {
    let (mut notes, mut sent) = (Notes::default(), 0);
    while let Some(body) = round.next_request(BODY_MAX, Duration::ZERO, PATIENCE, &mut notes) {
        let body: Value = serde_json::from_slice(&body).unwrap();
        let messages = body["messages"].as_array().unwrap();
        sent += messages.len();
        let mut ended = BTreeSet::new();
        let result = |message: &Value| {
            if message.get("invalid").is_some() {
                return json!({"status": 400, "code": "malformed", "detail": "Invalid."});
            }
            let channel = message["channels"][0].to_string();
            let (status, code) = if ended.contains(&channel) { (424, None) } else { judge(message) };
            ended.extend((status != 200).then_some(channel));
            json!({"status": status, "code": code, "detail": "Why."})
        };
        let response = json!({"data": messages.iter().map(result).collect::<Vec<_>>()});
        round.on_response(200, response.to_string().as_bytes(), false, &mut notes).unwrap();
    }
    (finish(round), sent)
}

fn round(rows: Vec<Row>) -> Round {
    Round::new(rows, &settings(), &mut Notes::default())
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
    for options in [
        json!({"channels": ["b"]}),
        json!({"DATA": 1}),
        json!({"resent": 1}),
        json!([1]),
        json!("x"),
        json!(r#"{"user":"\u0000"}"#),
        long,
    ] {
        assert!(message(row(1, "a", options.clone()), Guard::Key, 0).is_err(), "{options}");
    }
    assert!(message(Row { data: None, ..row(1, "a", Value::Null) }, Guard::Key, 0).unwrap_err().starts_with("413 "));
}

#[test]
fn options_may_be_encoded_twice_and_bytes_are_refused() {
    let twice = message(row(1, "a", json!(r#"{"group":"a\u003db"}"#)), Guard::Key, 0).unwrap();
    assert_eq!(twice["group"], "a=b");
    let with_data =
        |data: &str, options| message(Row { data: Some(data.to_owned()), ..row(1, "a", options) }, Guard::Key, 0);
    assert!(with_data(r"\x7b7d", Value::Null).unwrap_err().contains("as bytes"));
    assert!(with_data(r"\x7b7d", json!({"type": "text"})).is_ok() && with_data(r"\x7b7", Value::Null).is_ok());
}

#[test]
fn a_task_is_added_again_if_only_the_key_of_its_cancel_was_forgotten() {
    let options =
        [json!({"type": "cancel-group", "group": "a"}), json!({"group": "a"}), json!({"group": "a", "key": "own"})];
    let rows = options.into_iter().zip(1..).map(|(options, id)| row(id, "q", options));
    let (mut round, mut notes) = (round(rows.collect()), Notes::default());
    round.next_request(BODY_MAX, Duration::ZERO, PATIENCE, &mut notes).unwrap();
    let response =
        br#"{"data":[{"status":200,"clients":1},{"status":200,"repeated":true},{"status":200,"repeated":true}]}"#;
    round.on_response(200, response, false, &mut notes).unwrap();
    let again: Value =
        serde_json::from_slice(&round.next_request(BODY_MAX, Duration::ZERO, PATIENCE, &mut notes).unwrap()).unwrap();
    assert_eq!(again, json!({"messages": [{"channels": ["q"], "data": "2", "group": "a"}]}));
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
fn a_round_that_runs_out_of_time_leaves_the_rest_of_a_channel_with_full_groups_to_its_lane() {
    let tasks = (1..=3).map(|id| row(id, "q", json!({"group": id}))).chain([row(4, "room", Value::Null)]);
    let (mut round, mut notes) = (round(tasks.collect()), Notes::default());
    round.next_request(BODY_MAX, Duration::ZERO, PATIENCE, &mut notes).unwrap();
    let response = br#"{"data":[{"status":429,"code":"group-full"},{"status":424},{"status":424},{"status":200}]}"#;
    round.on_response(200, response, false, &mut notes).unwrap();
    assert_eq!(round.next_request(BODY_MAX, PATIENCE, PATIENCE, &mut notes), None);
    assert_eq!(moves(&finish(round)), [(1, "wait q 1"), (2, "wait q"), (3, "wait q")]);
}

#[test]
fn a_row_that_first_fails_in_its_lane_is_logged_once() {
    let (deletions, notes, metrics) = (Deletions::default(), Notes::default(), Metrics::default());
    let mut cx = Context { settings: settings(), deletions, notes, metrics };
    let mut tenure = Tenure::new(Duration::ZERO, Holder(String::new()), None, &cx.settings);
    let (mut table, mut requests, mut now) = (rows("q q"), 0, Duration::ZERO);
    while requests < 5 {
        now += Duration::from_millis(10);
        assert!(now < Duration::from_secs(60), "the row is not retried");
        if let Some((source, statement)) = tenure.next_statement(now, &mut cx) {
            let reply = match &statement {
                Statement::Renew { .. } => Reply::Renewed(1, Vec::new()),
                Statement::Survey { .. } => Reply::Counted(cx.metrics.counts, None),
                Statement::ListLanes { .. } | Statement::Occupied(_) => Reply::Lanes(BTreeSet::new()),
                Statement::Wait { .. } => Reply::Found(false),
                Statement::ReadNew { .. } => Reply::Rows(table.iter().filter(|row| row.lane == NEW).cloned().collect()),
                Statement::ReadLanes(_) => Reply::Rows(table.clone()),
                Statement::Delete(_) => {
                    cx.deletions.on_result(now, source, Ok(Reply::Locked(BTreeSet::new())), &mut cx.notes);
                    continue;
                }
                Statement::Move { moves, .. } => {
                    table = vec![Row { lane: moves[0].lane.clone(), ..table[1].clone() }];
                    Reply::Locked(BTreeSet::new())
                }
                other => panic!("{other:?}"),
            };
            tenure.on_result((now, now), (source, statement), Ok(reply), &mut cx).unwrap();
        }
        let mut actions = Vec::new();
        tenure.advance(now, &mut cx, &mut actions);
        if let Some(Action::Send(stream, _)) = actions.pop() {
            // The first request runs out of time after one row, which is no cause for a warning.
            let (results, duration) = match requests {
                0 => (json!([{"status": 200}, {"status": 503}]), PATIENCE),
                _ => (json!([{"status": 503, "code": "queue-full", "detail": "Why."}]), Duration::ZERO),
            };
            (requests, now) = (requests + 1, now + duration);
            let body = json!({"data": results}).to_string().into_bytes();
            tenure.on_response(now, stream, Ok((200, body)), &mut cx).unwrap();
        }
    }
    assert_eq!((cx.notes.waiting.count, cx.notes.waiting.reason.as_str()), (1, "503 queue-full: Why."));
}

#[test]
fn only_an_unknown_outcome_marks_a_row_as_sent() {
    let (outcome, _) = play(round(rows("a b a")), |message| (if id_of(message) == 1 { 504 } else { 503 }, None));
    assert_eq!(outcome.moves.iter().map(|moved| moved.is_uncertain).collect::<Vec<_>>(), [Some(true), None, None]);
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
    assert_eq!(attempts, [(1, true, true), (1, true, false), (1, false, false), (2, true, true), (3, true, true)]);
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
    }
}

#[test]
fn a_request_with_too_much_data_is_halved() {
    let (mut round, mut notes) = (round(rows("a a")), Notes::default());
    for (status, body) in [(413, "{}"), (200, r#"{"data":[{"status":200}]}"#), (200, r#"{"data":[{"status":200}]}"#)] {
        round.next_request(BODY_MAX, Duration::ZERO, PATIENCE, &mut notes).unwrap();
        round.on_response(status, body.as_bytes(), false, &mut notes).unwrap();
    }
    assert_eq!(published(&finish(round)), [1, 2]);
}

#[test]
fn no_request_exceeds_the_size_limit() {
    let sized = |(bytes, id)| Row { data: Some("x".repeat(bytes)), ..row(id, "a", Value::Null) };
    let (mut round, mut notes) =
        (round([600, 600, 2_000, 10].into_iter().zip(1..).map(sized).collect()), Notes::default());
    while let Some(body) = round.next_request(1_000, Duration::ZERO, PATIENCE, &mut notes) {
        assert!(body.len() <= 1_000);
        round.on_response(200, br#"{"data":[{"status":200}]}"#, false, &mut notes).unwrap();
    }
    let outcome = finish(round);
    assert_eq!((published(&outcome), moves(&outcome)), (vec![1, 2, 4], vec![(3, REFUSED)]));
}

#[test]
fn the_floor_follows_removed_rows_up_to_the_first_missing_id() {
    let mut floor = Floor::default();
    floor.on_read(Some((1, 5)));
    floor.on_removed(&[1, 2, 4, 5]);
    floor.on_read(None);
    assert_eq!(floor.scope(BTreeSet::new()).floor, 3);
}

#[test]
fn a_quick_deletion_has_a_key_for_each_id_unless_they_are_sparse() {
    let keys = |ids: &[i64]| keys_by_id(&Vec::from_iter(ids.iter().map(|id| row(*id, "a", Value::Null))));
    assert_eq!(keys(&[7, 3, 4]), Some((3, 7, "key3key4key7key7key7".to_owned())));
    assert_eq!((keys(&[1, 17]), keys(&[i64::MIN, i64::MAX])), (None, None));
}

#[test]
fn names_and_texts_are_quoted() {
    let tables = Tables::parse("\"App\".out\"; {lease}", None).unwrap();
    assert_eq!(tables.name(), r#""App"."out""; {lease}""#);
    assert!(tables.schema().contains(r#"CREATE TABLE "App"."out""; {lease}_lease" ("#));
    for name in ["", "a.", "a.b.c", "a\nb", &"x".repeat(58)] {
        assert!(Tables::parse(name, None).is_err(), "{name}");
    }
    assert_eq!(literal("a'b\\'\0"), r"E'a''b\\'''");
}

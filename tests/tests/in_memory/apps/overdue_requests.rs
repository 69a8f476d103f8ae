//! Requests for rights that have passed their `timeout`. `reconnect_simulation` has the crowds.

use serde_json::json;
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_core::host::UrlResponse;
use wrs_tests::backend::BOTH;
use wrs_tests::kit::node::{Call, Conn};

use super::app::{API_TOKEN, STEP, body};
use super::authorize::{Rig, SECOND, namespaces};

impl Rig {
    /// Lets a publish time out. Returns its request, and what the backend has decided at the start.
    fn overdue(&mut self, token: &str, channel: &str) -> (Call, UrlResponse) {
        let conn = self.post(token, channel);
        self.app.wait(2 * SECOND);
        assert_eq!(self.response(conn).status, 503);
        let call = self.app.node.calls.pop_back().expect("the request is still open");
        let response = self.backend.respond(&call.request);
        (call, response)
    }

    fn post_as_users(&mut self, prefix: &str, count: usize) -> Vec<Conn> {
        (0..count).map(|user| self.post(&self.jwt(&format!("{prefix}{user}")), "room:1")).collect()
    }

    fn is_waiting(&self, conn: Conn) -> bool {
        self.app.node.response(conn).is_none()
    }
}

#[test]
fn a_late_response_is_cached_for_its_token_only() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    let (call, late) = rig.overdue(&ada, "room:1");
    let other = rig.post(&rig.app.jwt("ada", &json!({"jti": "other"})), "room:1");
    rig.app.node.respond(&call, Ok(late));
    assert_eq!((rig.is_waiting(other), rig.app.node.calls.len()), (true, 1));
    rig.respond();
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(200, 0); 2]);
    let metrics = String::from_utf8(rig.app.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
    for result in ["failed", "answered"] {
        assert!(metrics.contains(&format!("wrs_authorize_requests_total{{result=\"{result}\"}} 1\n")), "{metrics}");
    }
}

#[test]
fn each_retry_joins_the_open_request_for_its_own_timeout() {
    let mut rig = Rig::start(&["fresh:1"], &[]);
    let ada = rig.jwt("ada");
    let (call, late) = rig.overdue(&ada, "fresh:1");
    let retries = [(); 3].map(|()| {
        rig.app.wait(SECOND / 2);
        rig.post(&ada, "fresh:1")
    });
    rig.app.wait(SECOND - STEP);
    assert_eq!(retries.map(|conn| rig.is_waiting(conn)), [true; 3]);
    rig.app.wait(STEP);
    assert_eq!(retries.map(|conn| rig.is_waiting(conn)), [false, true, true]);
    rig.app.wait(SECOND / 2);
    rig.app.node.respond(&call, Ok(late));
    assert_eq!((retries.map(|conn| rig.response(conn).status), rig.respond().len()), ([503, 503, 200], 0));
}

#[test]
fn requests_that_hang_keep_their_places_from_retries_for_15_seconds() {
    let mut rig = Rig::start(&[], &[]);
    let token = rig.jwt("ada");
    rig.post(&token, "room:1");
    rig.post_as_users("user", 63);
    rig.app.wait(14 * SECOND);
    let retry = rig.post(&token, "room:1");
    let queued = rig.post_as_users("user", 48);
    rig.app.wait(SECOND - STEP);
    let last_hanging = rig.app.node.calls[63].id;
    assert_eq!((rig.app.node.calls.len(), rig.is_waiting(retry)), (64, true));
    rig.app.wait(STEP);
    assert_eq!((rig.app.node.calls.len(), rig.response(retry).status), (48, 503));
    assert!(rig.app.node.calls.iter().all(|call| call.id > last_hanging));
    rig.respond();
    assert!(queued.iter().all(|conn| rig.response(*conn).status == 403));
}

#[test]
fn another_user_replaces_a_request_that_hangs() {
    let mut rig = Rig::start(&["room:1"], &[]);
    rig.post_as_users("tenant", 100);
    rig.app.wait(5 * SECOND);
    rig.post_as_users("tenant", 100);
    let other = rig.post(&rig.jwt("ada"), "room:1");
    let call = rig.app.node.calls.pop_back().unwrap();
    let response = rig.backend.respond(&call.request);
    rig.app.node.respond(&call, Ok(response));
    assert_eq!(rig.response(other).status, 200);
}

#[test]
fn a_quick_error_cancels_no_overdue_request() {
    let mut rig = Rig::start(&[], &[]);
    rig.post_as_users("slow", 10);
    rig.app.wait(3 * SECOND);
    rig.post(&rig.jwt("ada"), "room:1");
    let call = rig.app.node.calls.pop_back().unwrap();
    rig.app.node.respond(&call, Ok(UrlResponse { status: 503, ..UrlResponse::default() }));
    assert_eq!(rig.app.node.calls.len(), 10);
}

#[test]
fn a_request_that_a_much_later_one_has_overtaken_is_cancelled_once_it_is_overdue() {
    for (later, is_kept) in [(SECOND - STEP, true), (SECOND + STEP, false), (3 * SECOND, false)] {
        let mut rig = Rig::start(&["room:1"], &[]);
        let slow = rig.post(&rig.jwt("bob"), "room:1");
        rig.app.wait(later);
        let fast = rig.post(&rig.jwt("ada"), "room:1");
        let call = rig.app.node.calls.pop_back().unwrap();
        let response = rig.backend.respond(&call.request);
        rig.app.node.respond(&call, Ok(response));
        rig.app.wait(2 * SECOND);
        assert_eq!([slow, fast].map(|conn| rig.response(conn).status), [503, 200]);
        assert_eq!(rig.app.node.calls.len(), usize::from(is_kept));
    }
}

#[test]
fn late_responses_and_errors_lower_the_limit() {
    let valid = Ok(UrlResponse { status: 200, retry_after: None, body: br#"{"may":{}}"#.to_vec() });
    let error = Ok(UrlResponse { status: 504, ..UrlResponse::default() });
    for outcome in [Err("the connection failed".to_owned()), error, valid] {
        let mut rig = Rig::start(&[], &[]);
        rig.post_as_users("user", 64);
        rig.app.wait(2 * SECOND);
        while let Some(call) = rig.app.node.calls.pop_front() {
            rig.app.node.respond(&call, outcome.clone());
        }
        rig.app.wait(SECOND);
        rig.post_as_users("user", 64);
        assert_eq!(rig.app.node.calls.len(), 16);
    }
}

#[test]
fn a_user_keeps_four_overdue_requests_across_tokens() {
    let mut rig = Rig::start(&[], &[]);
    for serial in 0..20 {
        rig.post(&rig.app.jwt("ada", &json!({"jti": serial})), "room:1");
    }
    rig.post(&rig.jwt("bob"), "room:1");
    rig.app.wait(SECOND);
    assert_eq!(rig.app.node.calls.len(), 21);
    let oldest = [0, 1, 2, 3, 4].map(|index| rig.app.node.calls[index].id);
    rig.app.wait(2 * SECOND);
    // The later requests of Ada have gathered channels, so Bob's is the fifth.
    assert_eq!(Vec::from_iter(rig.app.node.calls.iter().map(|call| call.id)), oldest);
}

#[test]
fn a_late_response_undoes_no_recheck() {
    for scope in [json!({"user": "ada"}), json!({"channel": "room:1"})] {
        for (before, after, status) in [(BOTH, &[][..], 403), (&[], BOTH, 200)] {
            let mut rig = Rig::start(&[], &[]);
            let ada = rig.jwt("ada");
            rig.backend.set("ada", "room:1", before);
            let (call, late) = rig.overdue(&ada, "room:1");
            let earlier = rig.post(&ada, "room:1");
            rig.backend.set("ada", "room:1", after);
            rig.app.manage("POST", "/rechecks", &scope.to_string());
            let later = rig.post(&ada, "room:1");
            rig.app.node.respond(&call, Ok(late));
            let last = rig.post(&ada, "room:1");
            assert_eq!(rig.respond().len(), 1);
            assert_eq!([earlier, later, last].map(|conn| rig.response(conn).status), [status; 3]);
        }
    }
}

#[test]
fn a_late_response_undoes_no_reload() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    let (call, late) = rig.overdue(&ada, "room:1");
    rig.post(&rig.jwt("bob"), "room:1");
    rig.app.wait(2 * SECOND);
    rig.backend.set("ada", "room:1", &[]);
    let moved = namespaces().to_string().replace("backend:8000", "moved:8000");
    rig.app.node.reload(&Reload::namespaces(Ok(moved.as_bytes()), &Config::default()).for_authorize(true));
    assert!(rig.app.node.calls.is_empty(), "overdue requests are cancelled, and not repeated");
    rig.app.node.respond(&call, Ok(late));
    assert_eq!(rig.publish(&ada, "room:1"), (403, 1));
}

#[test]
fn a_recheck_replaces_the_oldest_overdue_request_and_ends_at_its_timeout() {
    let mut rig = Rig::start(&["room:2"], &[]);
    let socket = rig.subscribed(&rig.jwt("ada"), &["room:2"]);
    rig.post_as_users("user", 64);
    rig.app.wait(2 * SECOND);
    let ids = |rig: &Rig| Vec::from_iter(rig.app.node.calls.iter().map(|call| call.id));
    let hanging = ids(&rig);
    let recheck = rig.begin_recheck(&json!({"user": "ada"}));
    assert_eq!((ids(&rig).len(), &ids(&rig)[..63]), (64, &hanging[1..]));
    rig.app.wait(2 * SECOND);
    assert_eq!(body(&rig.response(recheck))["data"], json!({"checked": 1, "ended": 1}));
    assert_eq!((rig.app.close_code(&socket), &ids(&rig)[..]), (Some(1013), &hanging[1..]));
}

#[test]
fn a_long_recheck_neither_waits_for_an_overdue_request_nor_is_undone_by_it() {
    let mut rig = Rig::start(&[], &[]);
    let mut subscribe = |user: &str| {
        rig.backend.set(user, "room:1", BOTH);
        let token = rig.jwt(user);
        (rig.subscribed(&token, &["room:1"]), token)
    };
    // Each of the two shards asks about 32 connections at once, so Ada's turn comes after the first timeouts.
    for user in 0..64 {
        subscribe(&format!("user{user}"));
    }
    let (mut socket, ada) = subscribe("ada");
    let recheck = rig.begin_recheck(&json!({"channel": "room:1"}));
    rig.post(&ada, "room:1");
    let call = rig.app.node.calls.pop_back().unwrap();
    let late = rig.backend.respond(&call.request);
    rig.app.wait(2 * SECOND + STEP);

    rig.backend.set("ada", "room:1", &[]);
    rig.respond();
    assert_eq!(rig.response(recheck).status, 200);
    assert_eq!(rig.events(&mut socket), ["unsubscribed room:1 4403"]);
    rig.app.node.respond(&call, Ok(late));
    assert_eq!(rig.publish(&ada, "room:1"), (403, 0));
}

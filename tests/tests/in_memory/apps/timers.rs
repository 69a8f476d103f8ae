//! A timer that is overdue, or that counts from long ago, does not end what a client still uses.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, App};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_send_only_client_keeps_its_channel_through_a_pause() {
    let allow = json!([{"channels": "room:*", "may": ["send"]}]);
    let namespaces = json!({"room": {"pattern": "pub-sub", "timeout": "4s", "allow": allow}});
    // In some of these pauses, the channel's timer is due before the client's next report.
    for half_seconds in 1..=12 {
        let mut app = App::start(&namespaces, &[]);
        let rooms = ["/channels/room:1", "/channels/room:2", "/channels/room:3", "/channels/room:4"];
        for room in rooms {
            app.manage("PUT", room, "{}");
        }
        app.node.run_for(SECOND);
        let token = app.jwt("ada", &json!({}));
        let sockets = rooms.map(|room| app.socket(&format!("{room}/connect"), &token));
        app.node.run_for(half_seconds * SECOND / 2);
        app.node.advance(5 * SECOND);
        app.node.run_for(SECOND);
        for socket in &sockets {
            assert_eq!(app.node.response(socket.conn).map(|response| response.status), Some(101));
            assert_eq!(app.close_code(socket), None, "the pause began after {half_seconds} half seconds");
        }
    }
}

#[test]
fn an_old_streaming_response_has_time_to_read_its_end() {
    let is_read_in_time = |age: Duration, delay: Duration| {
        let mut app = App::start(&json!({"room": {"pattern": "pub-sub"}}), &["WRS_KEEPALIVE_TIMEOUT=20s"]);
        let stream = app.send("GET", "/channels/room:1/stream", API_TOKEN, "", "");
        app.node.run_for(age);
        app.node.stall(stream);
        app.manage("POST", "/channels/room:1/messages", "the last message");
        app.node.report_backlogs();
        app.manage("DELETE", "/channels/room:1", "");
        app.node.report_backlogs();
        app.node.run_for(delay);
        if app.node.is_closed(stream) {
            return false;
        }
        app.node.resume_reading(stream);
        let text = app.node.text(stream);
        text.contains("the last message") && text.contains("4404")
    };
    for age in [5, 19, 21, 29, 39] {
        assert!(is_read_in_time(age * SECOND, 19 * SECOND), "at an age of {age} s");
        assert!(!is_read_in_time(age * SECOND, 60 * SECOND), "at an age of {age} s");
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation, OF_TIMERS, switch_on};
    for (mutant, _) in OF_TIMERS {
        let test: fn() = match mutant {
            Mutation::ExpiresUnderPublisher => a_send_only_client_keeps_its_channel_through_a_pause,
            Mutation::CutsOffOldStream => an_old_streaming_response_has_time_to_read_its_end,
            _ => panic!("{mutant:?} has no test"),
        };
        switch_on(Some(*mutant));
        let result = std::panic::catch_unwind(test);
        switch_on(None);
        assert!(result.is_err(), "{mutant:?} was not noticed");
    }
}

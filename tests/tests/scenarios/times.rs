//! Channel timeouts, and the countdown to a channel's expiry.

use std::time::{Duration, Instant};

use wrs_tests::real::{Channel, Server, scenario, scenario_with_example_host, until};

fn with_timeout(server: &Server, timeout: impl std::fmt::Display) -> Channel {
    server.create(&format!(r#"{{"pattern":"req-repl","timeout":{timeout}}}"#))
}

fn countdown(server: &Server, channel: &Channel) -> i64 {
    server.channel_data(channel).expect("the channel exists")["countdown"].as_i64().unwrap()
}

#[test]
fn a_timeout_of_0_deletes_at_once_after_the_201() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let response = server.post("/channels", r#"{"pattern":"echo","timeout":0}"#);
        assert_eq!(response.status, 201);
        assert_eq!(response.json()["data"]["countdown"], 0);
        let path = response.header("Location").unwrap().to_owned();
        until("the channel has expired", || (server.get(&path).status == 404).then_some(()));
    });
}

#[test]
fn a_channel_expires_after_its_timeout() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let start = Instant::now();
        let channel = with_timeout(&server, 1_500);
        let mut clients: Vec<_> = (0..3).map(|_| server.join(&channel)).collect();
        assert!(server.channel_data(&channel).is_some());
        for client in &mut clients {
            assert_eq!(client.closed(), 4408);
        }
        let lived = start.elapsed();
        assert!(lived >= Duration::from_millis(1_500) && lived < Duration::from_secs(10), "{lived:?}");
        assert!(server.channel_data(&channel).is_none());
        server.ask(&channel.path(""), &[]).problem(404);
        assert_eq!(server.metric("wrs_channels_deleted_total{reason=\"timed_out\"}"), 1);
    });
}

#[test]
fn a_message_prolongs_a_channel() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = with_timeout(&server, 1_500);
        let (mut client, mut other) = (server.join(&channel), server.join(&channel));
        let mut last = Instant::now();
        // Keep the channel alive beyond its timeout. Each message resets the countdown.
        for _ in 0..7 {
            until("part of the countdown has elapsed", || (countdown(&server, &channel) < 1_200).then_some(()));
            last = Instant::now();
            client.send(r#"{"type":"request"}"#);
            other.text();
        }
        assert_eq!(client.closed(), 4408);
        assert!(last.elapsed() >= Duration::from_millis(1_500), "{:?}", last.elapsed());
    });
}

#[test]
fn a_message_that_gets_an_error_also_prolongs_a_channel() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = with_timeout(&server, 60_000);
        let mut client = server.join(&channel);
        until("part of the countdown has elapsed", || (countdown(&server, &channel) < 59_900).then_some(()));
        let before = Instant::now();
        client.send("no envelope");
        assert_eq!(client.json()["code"], "malformed");
        let left = countdown(&server, &channel);
        assert!(left >= 60_000 - i64::try_from(before.elapsed().as_millis()).unwrap() - 1, "{left}");
    });
}

#[test]
fn a_silent_client_does_not_prolong_a_channel() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_PING_INTERVAL=700ms"]);
        let channel = with_timeout(&server, 2_000);
        let start = Instant::now();
        let mut client = server.join(&channel);
        // Neither pongs nor REST requests about the channel reset the countdown.
        assert!(server.channel_data(&channel).is_some());
        assert_eq!(client.closed(), 4408);
        assert!(start.elapsed() < Duration::from_secs(10));
    });
}

#[test]
fn the_countdown_is_exact() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let before = Instant::now();
        let channel = with_timeout(&server, 10_000);
        let after = Instant::now();
        for _ in 0..5 {
            let asked = after.elapsed().as_millis() as i64;
            let left = countdown(&server, &channel);
            let response_millis = before.elapsed().as_millis() as i64;
            assert!(
                (10_000 - response_millis - 1..=10_000 - asked + 1).contains(&left),
                "{left} after {asked} to {response_millis} ms"
            );
            std::thread::yield_now();
        }
        let endless = with_timeout(&server, -1);
        assert_eq!(countdown(&server, &endless), -1);
    });
}

#[test]
fn times_saturate() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let most = 1i64 << 53;
        let channel = with_timeout(&server, most);
        let mut client = server.join(&channel);
        client.send(r#"{"type":"request"}"#);
        assert_eq!(client.json()["code"], "no-recipient");
        let left = countdown(&server, &channel);
        assert!(left > most - 60_000 && left <= most, "{left}");
    });
}

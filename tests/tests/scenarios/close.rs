//! Closing a WebSocket: the close handshake, protocol errors, pings and half-closed connections.

use std::io::Read;
use std::thread;
use std::time::{Duration, Instant};

use tungstenite::Message;
use wrs_core::unstable::pattern::Pattern;
use wrs_tests::real::{Channel, Received, Server, Ws, scenario, scenario_with_example_host, until};

#[test]
fn a_close_frame_is_echoed_with_its_code() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        for code in [1000, 1001, 1011, 3000, 4999] {
            assert_eq!(server.join(&channel).leave(code), code);
        }
        let mut client = server.join(&channel);
        client.send("before");
        client.write(b"\x88\x80\0\0\0\0");
        assert_eq!(client.text(), "before", "earlier messages are processed");
        assert_eq!(client.closed(), 1005, "a close frame without a code is echoed without one");
    });
}

#[test]
fn a_broken_frame_is_1002() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let mut witness = server.join_as(&channel, "&echo=false");
        for bytes in [
            &b"\x81\x05Hello"[..],                 // unmasked
            b"\xc1\x80\0\0\0\0",                   // a reserved bit
            b"\x83\x80\0\0\0\0",                   // an unknown data opcode
            b"\x8b\x80\0\0\0\0",                   // an unknown control opcode
            b"\x09\x80\0\0\0\0",                   // a fragmented ping
            b"\x89\xfe\x00\x7e\0\0\0\0",           // a ping of 126 bytes
            b"\x80\x80\0\0\0\0",                   // a continuation without a first fragment
            b"\x01\x80\0\0\0\0\x81\x80\0\0\0\0",   // a new message before the previous one ends
            b"\x81\xfe\x00\x05\0\0\0\0Hello",      // a length that is not minimally encoded
            b"\x82\xff\x80\0\0\0\0\0\0\0\0\0\0\0", // a length with the highest bit set
            b"\x88\x81\0\0\0\0x",                  // a close frame with a one-byte payload
            b"\x88\x82\0\0\0\0\x03\xed",           // 1005, which must never be sent
            b"\x88\x82\0\0\0\0\x00\x00",
            b"\x88\x82\0\0\0\0\x13\x88", // 5000, which is out of range
        ] {
            let mut client = server.join(&channel);
            client.write(bytes);
            assert_eq!(client.closed(), 1002, "{bytes:?}");
        }
        assert_eq!(server.clients(&channel), 1);
        let mut sender = server.join(&channel);
        sender.send("nothing of that went through");
        assert_eq!(witness.text(), "nothing of that went through");
    });
}

#[test]
fn text_that_is_not_utf_8_is_1007() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        for bytes in [
            &b"\x81\x81\0\0\0\0\xff"[..],
            b"\x81\x82\0\0\0\0\xc0\xaf",
            b"\x81\x83\0\0\0\0\xed\xa0\x80",
            b"\x81\x81\0\0\0\0\xe2",
            b"\x01\x81\0\0\0\0\xff", // fails before the final fragment
            b"\x01\x81\0\0\0\0\xe2\x80\x81\0\0\0\0\x28",
            b"\x88\x83\0\0\0\0\x03\xe8\xff", // a close reason that is not UTF-8
        ] {
            let mut client = server.join(&channel);
            client.write(bytes);
            assert_eq!(client.closed(), 1007, "{bytes:?}");
        }
    });
}

#[test]
fn a_deleted_channel_closes_with_4404() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in Pattern::IN_MEMORY.map(Pattern::as_str) {
            let channel = server.channel(pattern);
            let mut clients: Vec<_> = (0..5).map(|_| server.join(&channel)).collect();
            assert_eq!(server.delete(&channel.resource()).status, 200);
            for client in &mut clients {
                assert!(matches!(client.recv(), Received::Closed(4404, reason) if !reason.is_empty()), "{pattern}");
            }
        }
        until("the metrics are updated", || (server.metric("wrs_clients") == 0).then_some(()));
        let all = 5 * Pattern::IN_MEMORY.len() as u64;
        assert_eq!(server.metric("wrs_clients_closed_total{code=\"4404\"}"), all);
    });
}

#[test]
fn pings_are_answered() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        for payload in [&b""[..], b"ping", &[7; 125]] {
            client.socket.send(Message::Ping(payload.to_vec().into())).unwrap();
            assert_eq!(client.socket.read().unwrap(), Message::Pong(payload.to_vec().into()));
        }
        // A ping between the fragments of a message is answered too.
        client.write(b"\x01\x83\0\0\0\0one\x89\x81\0\0\0\0p\x80\x83\0\0\0\0two");
        assert_eq!(client.socket.read().unwrap(), Message::Pong(b"p".to_vec().into()));
        assert_eq!(client.text(), "onetwo");
    });
}

#[test]
fn an_idle_client_is_pinged() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_PING_INTERVAL=150ms"]);
        let channel = server.channel("echo");
        let start = Instant::now();
        let mut client = server.join(&channel);
        assert!(client.socket.read().unwrap().is_ping());
        assert!(start.elapsed() >= Duration::from_millis(140));
    });
}

#[test]
fn a_silent_client_is_dropped_with_1008() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_PING_INTERVAL=150ms"]);
        let channel = server.channel("echo");
        let start = Instant::now();
        let mut http = server.http();
        http.write(wrs_tests::real::upgrade_request(&channel.path(""), &[]));
        assert_eq!(http.read().status, 101);
        let rest = http.rest();
        let silent = start.elapsed();
        assert!(silent >= Duration::from_millis(290), "two intervals: {silent:?}");
        let pings = rest.windows(2).filter(|bytes| *bytes == b"\x89\0").count();
        assert!(pings == 1 || silent > Duration::from_millis(600), "{pings} pings in {silent:?}");
        let close = rest.iter().position(|byte| *byte == 0x88).expect("a close frame");
        assert_eq!(rest[close + 2..close + 4], 1008u16.to_be_bytes());
        assert_eq!(server.clients(&channel), 0);
    });
}

/// A proxy keeps acknowledging messages after its client has vanished, but no pong comes back.
#[cfg(target_os = "linux")]
#[test]
fn a_client_that_only_acknowledges_is_dropped() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_PING_INTERVAL=300ms"]);
        let channel = server.channel("pub-sub");
        let mut proxy = server.http();
        proxy.write(wrs_tests::real::upgrade_request(&channel.path(""), &[("X-Forwarded-For", "192.0.2.1")]));
        assert_eq!(proxy.read().status, 101);
        until("the client is dropped", || {
            assert_eq!(server.publish(&channel, &"x".repeat(100)).status, 200);
            thread::sleep(Duration::from_millis(50));
            (server.clients(&channel) == 0).then_some(())
        });
        assert_eq!(server.metric("wrs_clients_closed_total{code=\"1008\"}"), 1);
    });
}

#[test]
fn a_client_that_answers_pings_stays() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_PING_INTERVAL=700ms"]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        for _ in 0..4 {
            assert!(client.socket.read().unwrap().is_ping());
            client.socket.flush().unwrap();
        }
        client.send("still here");
        loop {
            match client.socket.read().unwrap() {
                Message::Ping(_) => {}
                other => break assert_eq!(other, Message::text("still here")),
            }
        }
    });
}

/// Time during which the server process is stopped does not count towards a client's ping timeout.
#[cfg(unix)]
#[test]
#[ignore = "long: scripts/test-long"]
fn a_frozen_server_drops_nobody() {
    scenario(|runtime| {
        const INTERVAL: Duration = Duration::from_millis(800);
        let server = runtime.start(&["WRS_PING_INTERVAL=800ms"]);
        let channel = server.channel("pub-sub");
        let mut clients: Vec<Ws> = (0..20)
            .map(|_| {
                // Stagger the clients, so that some have a ping outstanding when the server stops.
                thread::sleep(INTERVAL / 20);
                server.join(&channel)
            })
            .collect();
        thread::scope(|scope| {
            for client in &mut clients {
                // `recv` answers pings while it waits.
                scope.spawn(|| assert_eq!(client.recv(), Received::Text("still here".to_owned())));
            }
            for _ in 0..2 {
                thread::sleep(INTERVAL * 5 / 4);
                server.signal("STOP");
                thread::sleep(INTERVAL * 5 / 2);
                server.signal("CONT");
            }
            thread::sleep(INTERVAL / 2);
            server.join(&channel).send("still here");
        });
        assert_eq!(server.metric("wrs_clients_closed_total{code=\"1008\"}"), 0);
    });
}

/// A ping that is queued after a large message reaches the client only when the message has been read. The client stays
/// connected even if that takes more than two ping intervals.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_large_message_on_a_slow_connection_drops_no_client() {
    scenario(|runtime| {
        const SIZE: usize = 3 << 20;
        let server = runtime.start(&["WRS_PING_INTERVAL=800ms", "WRS_MAX_MESSAGE_SIZE=4MiB"]);
        let channel = server.channel("pub-sub");
        // Built in advance with a zero mask, because a busy machine may take longer than two intervals to mask it.
        let frame = [&b"\x82\xFF"[..], &(SIZE as u64).to_be_bytes(), &[0; 4], &vec![b'x'; SIZE]].concat();
        let mut slow = server.http();
        slow.write(wrs_tests::real::upgrade_request(&channel.path(""), &[]));
        assert_eq!(slow.read().status, 101);
        let mut sender = server.join_as(&channel, "&echo=false");
        thread::scope(|scope| {
            scope.spawn(|| sender.write(&frame));
            // The subscriber answers pings until the message begins.
            loop {
                let mut head = [0; 2];
                slow.stream.read_exact(&mut head).unwrap();
                match &head {
                    b"\x89\0" => slow.write(b"\x8A\x80\0\0\0\0"),
                    _ => break assert_eq!(&head, b"\x82\x7F"),
                }
            }
        });
        let (start, mut taken, mut part) = (Instant::now(), 0, vec![0; 64 << 10]);
        while taken < SIZE {
            taken += slow.stream.read(&mut part).unwrap();
            thread::sleep(Duration::from_millis(100));
            assert!(!part.starts_with(b"\x88"), "closed after {:?}", start.elapsed());
        }
        assert!(start.elapsed() > Duration::from_millis(2_400), "{:?}", start.elapsed());
        let mut witness = server.join(&channel);
        slow.write(b"\x81\x82\0\0\0\0ok");
        assert_eq!(witness.text(), "ok");
    });
}

#[test]
fn a_lost_connection_frees_its_client_slot() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"push-pull","clientLimit":2}"#);
        let mut stays = server.join(&channel);
        drop(server.join(&channel));
        until("the client slot is free", || (server.clients(&channel) == 1).then_some(()));
        stays.send("alone again");
        assert_eq!(stays.text(), "alone again");
        assert_eq!(server.join(&channel).leave(1000), 1000);
    });
}

#[test]
fn fragments_are_one_message() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let (mut sender, mut receiver) = (server.join_as(&channel, "&echo=false"), server.join(&channel));
        sender.write(b"\x02\x81\0\0\0\0a\x00\x80\0\0\0\0\x00\x82\0\0\0\0bc\x80\x81\0\0\0\0d");
        assert_eq!(receiver.binary(), b"abcd");
        // The two bytes of "é" are in separate fragments.
        sender.write(b"\x01\x81\0\0\0\0\xc3\x80\x81\0\0\0\0\xa9");
        assert_eq!(receiver.text(), "é");
        for byte in b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58" {
            sender.write(&[*byte]);
        }
        assert_eq!(receiver.text(), "Hello");
    });
}

/// Connects a client that sends `messages` messages and immediately half-closes its socket. It can still read.
fn send_and_half_close(server: &Server, channel: &Channel, messages: usize) -> Ws {
    let mut client = server.join_as(channel, "&echo=false");
    let mut bytes = Vec::new();
    for number in 0..messages {
        let text = format!("{number:06}");
        bytes.extend([0x81, 0x80 | text.len() as u8, 0, 0, 0, 0]);
        bytes.extend(text.as_bytes());
    }
    client.write(&bytes);
    client.socket.get_ref().finish();
    client
}

#[test]
fn a_half_closed_client_is_removed_and_its_messages_are_delivered() {
    scenario(|runtime| {
        // With the rate limit, the client is paused when its FIN arrives.
        for settings in [&[][..], &["WRS_MAX_MESSAGE_RATE=200"]] {
            let server = runtime.start(settings);
            let channel = server.create(r#"{"pattern":"pub-sub","clientLimit":2}"#);
            let mut witness = server.join(&channel);
            let mut ended = send_and_half_close(&server, &channel, 300);
            for number in 0..300 {
                assert_eq!(witness.text(), format!("{number:06}"));
            }
            until("the client slot is free", || (server.clients(&channel) == 1).then_some(()));
            assert_eq!(ended.recv(), Received::Lost, "there is no close frame, because the client sent none");
            let mut next = server.join(&channel);
            next.send("in its place");
            assert_eq!(witness.text(), "in its place");
        }
    });
}

#[test]
fn a_close_frame_is_echoed_to_a_half_closed_client() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        client.write(b"\x81\x82\0\0\0\0hi\x88\x82\0\0\0\0\x0f\xa0");
        client.socket.get_ref().finish();
        assert_eq!(client.text(), "hi", "the client's queued messages are sent");
        assert_eq!(client.closed(), 4000);
        assert_eq!(server.clients(&channel), 0);
    });
}

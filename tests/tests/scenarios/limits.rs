//! Limits: which client is refused or disconnected, with which status, and that capacity is freed afterwards.

use std::io::Read;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use wrs_tests::real::{
    Certificate, Http, Received, Server, Stream, Ws, scenario, scenario_on_example_host, scenario_with_example_host,
    until, upgrade_request,
};

#[test]
fn a_client_limit_is_exact_under_racing_joins() {
    scenario(|runtime| {
        const LIMIT: usize = 5;
        const RACERS: usize = 24;
        let server = runtime.start(&[]);
        let channel = server.create(&format!(r#"{{"pattern":"pub-sub","clientLimit":{LIMIT}}}"#));
        for _ in 0..3 {
            let barrier = Barrier::new(RACERS);
            let outcomes: Vec<(u16, Http)> = thread::scope(|scope| {
                let racers: Vec<_> = (0..RACERS)
                    .map(|_| {
                        scope.spawn(|| {
                            let mut http = server.http();
                            barrier.wait();
                            http.write(upgrade_request(&channel.path(""), &[]));
                            (http.read().status, http)
                        })
                    })
                    .collect();
                racers.into_iter().map(|racer| racer.join().unwrap()).collect()
            });
            assert_eq!(outcomes.iter().filter(|(status, _)| *status == 101).count(), LIMIT);
            assert_eq!(outcomes.iter().filter(|(status, _)| *status == 429).count(), RACERS - LIMIT);
            assert_eq!(server.clients(&channel), LIMIT as u64);
            drop(outcomes);
            until("all clients have left", || (server.clients(&channel) == 0).then_some(()));
        }
    });
}

#[test]
fn a_client_limit_of_0_admits_no_client() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"echo","clientLimit":0}"#);
        let refused = server.ask(&channel.path(""), &[]);
        refused.problem(429);
        assert!(refused.header("Retry-After").is_some());
    });
}

/// A client stops counting towards `clientLimit` when the server decides to close it, even if its socket stays open.
#[test]
fn a_client_slot_is_free_once_the_close_handshake_completes() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"echo","clientLimit":1}"#);
        for _ in 0..30 {
            let client = server.join(&channel);
            assert_eq!(server.clients(&channel), 1, "counted before its 101");
            assert_eq!(client.leave(1000), 1000);
        }
        let mut stubborn = server.join(&channel);
        // Reserved bits make the server send a close frame. The client keeps its socket open.
        stubborn.write(b"\xf1\x80\0\0\0\0");
        assert_eq!(server_code(&mut stubborn.socket), 1002);
        assert_eq!(server.join(&channel).leave(1000), 1000);
    });
}

/// Reads the start of a close frame and returns its code, without answering the frame or closing the socket.
fn server_code(socket: &mut tungstenite::WebSocket<Stream>) -> u16 {
    let mut frame = [0; 4];
    socket.get_mut().read_exact(&mut frame).unwrap();
    assert_eq!(frame[0], 0x88);
    u16::from_be_bytes([frame[2], frame[3]])
}

#[test]
fn clients_per_node_are_limited() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CLIENTS=4"]);
        let (one, two) = (server.channel("echo"), server.channel("echo"));
        let mut clients: Vec<_> = (0..4).map(|n| server.join(if n % 2 == 0 { &one } else { &two })).collect();
        for _ in 0..3 {
            let refused = server.ask(&one.path(""), &[]);
            refused.problem(503);
            assert!(refused.header("Retry-After").is_some());
        }
        assert_eq!(server.get("/channels").status, 200, "REST still works");
        assert_eq!(clients.pop().unwrap().leave(1000), 1000);
        assert_eq!(server.join(&one).leave(1000), 1000);
    });
}

#[test]
fn clients_per_address_are_limited() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CLIENTS_PER_ADDRESS=3"]);
        let channel = server.channel("echo");
        let mut clients: Vec<_> = (0..3).map(|_| server.join(&channel)).collect();
        server.ask(&channel.path(""), &[]).problem(429);
        // No proxy is trusted, so `X-Forwarded-For` is ignored.
        server.ask(&channel.path(""), &[("X-Forwarded-For", "192.0.2.7")]).problem(429);
        assert_eq!(clients.pop().unwrap().leave(1000), 1000);
        assert_eq!(server.join(&channel).leave(1000), 1000);
    });
}

#[test]
fn an_address_behind_a_trusted_proxy_has_its_own_limit() {
    scenario(|runtime| {
        let server =
            runtime.start(&["WRS_MAX_CLIENTS_PER_ADDRESS=1", "WRS_TRUSTED_PROXIES=127.0.0.0/8", "WRS_AUTH=false"]);
        let channel = server.channel("echo");
        let _one = server.connect(&channel.path(""), &[("X-Forwarded-For", "192.0.2.7")]);
        let _two = server.connect(&channel.path(""), &[("X-Forwarded-For", "192.0.2.8")]);
        server.ask(&channel.path(""), &[("X-Forwarded-For", "192.0.2.7")]).problem(429);
        server.ask(&channel.path(""), &[("X-Forwarded-For", "198.51.100.1, 192.0.2.7")]).problem(429);
    });
}

#[test]
fn channel_creations_per_address_are_limited() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CREATE_RATE=5"]);
        let mut http = server.http();
        let mut created = 0;
        let refused = loop {
            let response = http.call("POST", "/channels", r#"{"pattern":"echo"}"#);
            match response.status {
                201 => created += 1,
                _ => break response,
            }
            assert!(created < 100, "no client was refused");
        };
        refused.problem(429);
        assert!(refused.header("Retry-After").is_some());
        assert!(created >= 5, "{created}");
        until("the rate allows one more", || {
            (http.call("POST", "/channels", r#"{"pattern":"echo"}"#).status == 201).then_some(())
        });
    });
}

#[test]
fn a_client_that_sends_too_fast_is_paused_and_loses_nothing() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_RATE=100"]);
        let channel = server.channel("echo");
        let (mut fast, mut calm) = (server.join(&channel), server.join(&channel));
        let start = Instant::now();
        for message in 0..220 {
            fast.send(&message.to_string());
        }
        calm.send("another client's share is its own");
        assert_eq!(calm.text(), "another client's share is its own");
        for message in 0..220 {
            assert_eq!(fast.text(), message.to_string());
        }
        let took = start.elapsed();
        assert!(
            took >= Duration::from_millis(1_000),
            "220 messages at 100 a second, one second's worth at once: {took:?}"
        );
        assert!(took < Duration::from_secs(10), "{took:?}");
    });
}

#[test]
fn the_number_of_channels_is_limited() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CHANNELS=3"]);
        let channels: Vec<_> = (0..3).map(|_| server.channel("echo")).collect();
        let refused = server.post("/channels", r#"{"pattern":"echo"}"#);
        refused.problem(503);
        assert!(refused.header("Retry-After").is_some());
        assert_eq!(server.delete(&channels[0].resource()).status, 200);
        server.channel("echo");
    });
}

#[test]
fn a_message_that_is_too_long_is_1009() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=1000"]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        client.send(&"x".repeat(1000));
        assert_eq!(client.text().len(), 1000);
        client.send(&"x".repeat(1001));
        assert_eq!(client.closed(), 1009);
        // The limit applies to the sum of the fragments, and the length in a frame header is enough to exceed it.
        let mut client = server.join(&channel);
        let fragment = [&b"\x01\xfe\x02\x00\0\0\0\0"[..], &[b'x'; 512]].concat();
        client.write(&fragment);
        client.write(b"\x80\xfe\x02\x00\0\0\0\0");
        assert_eq!(client.closed(), 1009);
        let mut client = server.join(&channel);
        client.write(b"\x82\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0");
        assert_eq!(client.closed(), 1009);
    });
}

/// The server finishes the frame in flight, discards the rest of the queue, and sends the close frame.
#[test]
fn a_slow_reader_is_closed_with_1013_after_the_frame_in_flight() {
    scenario_with_example_host(|runtime| {
        const SIZE: usize = 200_000;
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=200KiB", "WRS_SEND_BUFFER=400KiB"]);
        let channel = server.channel("pub-sub");
        let mut slow = server.join(&channel);
        let mut sender = server.join_as(&channel, "&echo=false");
        let mut quick = server.join(&channel);
        let mut sent = 0;
        // The kernel's buffers fill first and their size varies, so publish until the server reports a slow client.
        while server.metric("wrs_slow_clients_total") == 0 {
            let mut message = vec![b'x'; SIZE];
            message[0] = sent;
            sender.send_binary(&message);
            assert!(quick.binary() == message, "others are not held up");
            sent = sent.checked_add(1).expect("a client that reads nothing is cut off");
        }
        assert_eq!(server.clients(&channel), 2, "the client is removed as soon as it exceeds the limit");
        let mut whole = 0;
        let code = loop {
            match slow.recv() {
                Received::Binary(message) => {
                    assert_eq!(
                        (message[0], message.len()),
                        (whole, SIZE),
                        "frames are complete, and none is skipped before the last"
                    );
                    whole += 1;
                }
                Received::Closed(code, _) => break code,
                other => panic!("{other:?} after {whole} messages"),
            }
        };
        assert_eq!(code, 1013);
        assert!(whole < sent, "messages queued after the frame in flight are discarded");
    });
}

#[test]
fn a_reader_of_one_byte_at_a_time_affects_no_other_client() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=64KiB", "WRS_SEND_BUFFER=128KiB"]);
        let channel = server.channel("pub-sub");
        let mut dripping = server.join(&channel);
        let mut sender = server.join_as(&channel, "&echo=false");
        let mut other = server.join(&channel);
        let message = vec![b'x'; 64 << 10];
        let mut byte = [0];
        let mut rounds = 0;
        while server.clients(&channel) == 3 {
            sender.send_binary(&message);
            assert_eq!(other.binary().len(), message.len());
            dripping.socket.get_mut().read_exact(&mut byte).unwrap();
            rounds += 1;
            assert!(rounds < 1_000, "reading single bytes does not count as progress");
        }
        assert_eq!(server.metric("wrs_clients_closed_total{code=\"1013\"}"), 1);
    });
}

/// Publishes until a stalled subscriber is reported as slow, and checks that `quick` receives every message. Calls `each` after
/// every 200 messages.
fn fill(server: &Server, sender: &mut Ws, quick: &mut Ws, mut each: impl FnMut(&Server)) {
    let mut number = 0u32;
    while server.metric("wrs_slow_clients_total") == 0 {
        for _ in 0..200 {
            number += 1;
            let message = number.to_le_bytes().repeat(256);
            sender.send_binary(&message);
            assert!(quick.binary() == message, "a client that reads is not delayed");
        }
        each(server);
    }
}

/// Many stalled readers use about as much memory as one. Their queued messages are shared, and are freed when they disconnect.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long: scripts/test-long"]
fn stalled_readers_share_their_backlog_and_leak_no_memory() {
    scenario(|runtime| {
        const READERS: usize = 50;
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let readers: Vec<Ws> = (0..READERS).map(|_| server.join(&channel)).collect();
        let (mut quick, mut sender) = (server.join(&channel), server.join_as(&channel, "&echo=false"));
        let (before, mut most, mut held) = (server.resident(), 0, 0);
        fill(&server, &mut sender, &mut quick, |server| {
            most = most.max(server.resident());
            held = held.max(server.metric("wrs_unsent_bytes"));
        });
        // Each reader had a backlog of 4 MiB, of which each shard holds one copy.
        let bound = (6 << 20) * u64::from(runtime.shards) + (READERS as u64) * (64 << 10);
        assert!(held > 3 << 20 && held < bound, "{held} bytes are held");
        assert!(most < before + bound + (16 << 20), "{before} bytes were resident before, and {most} at most");
        drop(readers);
        until("no bytes are queued any more", || (server.metric("wrs_unsent_bytes") == 0).then_some(()));
    });
}

/// The clients have separate backlogs. At `WRS_MAX_UNSENT`, those with the largest are closed and the others stay connected.
/// The freed memory returns to the operating system.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long: scripts/test-long"]
fn unsent_bytes_are_limited_and_the_largest_backlogs_are_disconnected() {
    scenario(|runtime| {
        const LIMIT: u64 = 96 << 20;
        let server = runtime.start(&["WRS_MAX_UNSENT=96MiB", "WRS_SEND_BUFFER=128MiB"]);
        let message = vec![7; 32 << 10];
        let mut rooms: Vec<(Ws, Ws)> = (0..4 * runtime.shards.min(4))
            .map(|_| {
                let channel = server.channel("pub-sub");
                (server.join(&channel), server.join_as(&channel, "&echo=false"))
            })
            .collect();
        let channel = server.channel("echo");
        let mut bystander = server.join(&channel);
        let (before, mut most) = (server.resident(), 0);
        while server.metric("wrs_limits_reached_total{limit=\"WRS_MAX_UNSENT\"}") == 0 {
            // The last channel receives the most messages, and the first receives none.
            let rooms = rooms.iter_mut().skip(1).rev();
            for ((_, sender), messages) in rooms.zip(std::iter::once(32).chain(std::iter::repeat(4))) {
                for _ in 0..messages {
                    sender.send_binary(&message);
                }
            }
            bystander.send("served all the while");
            assert_eq!(bystander.text(), "served all the while");
            most = most.max(server.metric("wrs_unsent_bytes"));
        }
        assert!(most < LIMIT + (16 << 20), "{most} bytes");
        let (first, _) = &mut rooms[0];
        first.send("nothing was sent to it but this");
        assert_eq!(first.text(), "nothing was sent to it but this");
        let (last, _) = rooms.last_mut().unwrap();
        let code = loop {
            match last.recv() {
                Received::Binary(_) => {}
                Received::Closed(code, _) => break code,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(code, 1013);
        drop(rooms);
        // Allow for buffers that the server keeps for reuse.
        let after = before + (24 << 20) + (10 << 20) * u64::from(runtime.shards);
        until("the memory goes back to the system", || (server.resident() < after).then_some(()));
    });
}

/// A response may take much longer than `WRS_KEEPALIVE_TIMEOUT`, as long as the client keeps reading.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_response_that_is_read_steadily_does_not_time_out() {
    scenario(|runtime| {
        const RESPONSES: usize = 30;
        let server = runtime.start(&["WRS_KEEPALIVE_TIMEOUT=1500", "WRS_SEND_BUFFER=64MiB"]);
        let asset = "/docs/swagger-ui-bundle.js";
        let size = server.get(asset).body.len();
        let mut http = server.http();
        http.write(format!("GET {asset} HTTP/1.1\r\nHost: a\r\n\r\n").repeat(RESPONSES));
        let (start, mut taken) = (Instant::now(), 0);
        for _ in 0..RESPONSES {
            taken += http.read().body.len();
            thread::sleep(Duration::from_millis(150));
        }
        assert_eq!(taken, size * RESPONSES);
        assert!(start.elapsed() > Duration::from_millis(4_000), "{:?}", start.elapsed());
        assert_eq!(server.metric("wrs_limits_reached_total{limit=\"WRS_KEEPALIVE_TIMEOUT\"}"), 0);
    });
}

/// A client that reads about 20 bytes a second is disconnected, from both streamed lists and fixed responses.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_response_that_is_read_too_slowly_times_out() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_KEEPALIVE_TIMEOUT=700ms"]);
        for _ in 0..500 {
            server.channel("echo");
        }
        for (path, times) in [("/channels", 300), ("/docs/swagger-ui-bundle.js", 12)] {
            let before = server.metric("wrs_limits_reached_total{limit=\"WRS_KEEPALIVE_TIMEOUT\"}");
            let mut http = server.http();
            http.write(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").repeat(times));
            let mut byte = [0];
            let start = Instant::now();
            until("the client is disconnected", || {
                http.stream.read_exact(&mut byte).unwrap();
                thread::sleep(Duration::from_millis(50));
                let now = server.metric("wrs_limits_reached_total{limit=\"WRS_KEEPALIVE_TIMEOUT\"}");
                (now > before).then_some(())
            });
            assert!(start.elapsed() >= Duration::from_millis(600), "{:?}", start.elapsed());
        }
    });
}

/// Health checks must succeed at the limit on open files. Otherwise a supervisor would kill the node, and disconnect all its
/// clients.
#[cfg(unix)]
#[test]
fn without_file_descriptors_health_is_served_and_other_requests_are_refused() {
    scenario(|runtime| {
        // Each shard needs a few file descriptors of its own.
        let limit = 64 + 10 * u64::from(runtime.shards);
        let server = runtime.start(&[&format!("sh:ulimit -n {limit}"), "WRS_MAX_CLIENTS=1000"]);
        let channel = server.channel("echo");
        let (start, mut first, mut others) = (Instant::now(), server.join(&channel), Vec::new());
        let ask = || server.ask(&channel.path(""), &[]);
        let refused = loop {
            let mut http = server.http();
            http.write(upgrade_request(&channel.path(""), &[]));
            match http.read() {
                joined if joined.status == 101 => others.push(http),
                refused => break refused,
            }
            assert!(others.len() < limit as usize, "no client was refused");
        };
        refused.problem(503);
        assert!(refused.header("Retry-After").is_some() && refused.text().contains("ulimit -n"), "{}", refused.text());
        // Connections that send nothing must not block the health checks.
        let silent: Vec<Stream> = (0..100).map(|_| server.stream()).collect();
        for _ in 0..20 {
            assert_eq!((server.get("/healthz").status, server.get("/readyz").status, ask().status), (200, 200, 503));
        }
        assert_eq!(server.metric("process_max_fds"), limit);
        assert!(server.metric("process_open_fds") <= limit);
        first.send("those that are here are served");
        assert_eq!(first.text(), "those that are here are served");
        let before = cpu_ticks(server.pid());
        thread::sleep(Duration::from_millis(300));
        let spent = cpu_ticks(server.pid()) - before;
        assert!(spent <= 15, "it spins: {spent} ticks of 10 ms in 300 ms");
        let is_warning = |line: &&String| line.contains("limit-reached") || line.contains("accept-");
        let warnings = until("the limit is logged", || {
            Some(server.log().iter().filter(is_warning).count()).filter(|warnings| *warnings > 0)
        });
        assert!((1..=1 + start.elapsed().as_secs() / 10).contains(&(warnings as u64)), "{:?}", server.log());
        drop((others, silent));
        until("there is room again", || (ask().status == 101).then_some(()));
    });
}

#[cfg(unix)]
#[test]
fn idle_connections_and_polls_that_hold_all_file_descriptors_make_room_for_a_client() {
    scenario(|runtime| {
        let (limit, certificate) = (128 + 10 * usize::from(runtime.shards), Certificate::new());
        let (files, cert, key) =
            (format!("sh:ulimit -n {limit}"), certificate.cert_setting(), certificate.key_setting());
        for (state, is_encrypted) in [("idle", true), ("polling", false)] {
            // Only an eviction can end these connections.
            let settings = [&files, "WRS_MAX_CLIENTS=1000", "WRS_KEEPALIVE_TIMEOUT=1h"];
            let server = match is_encrypted {
                true => runtime.start(&[&settings[..], &["--ssl", &cert, &key]].concat()).trusting(&certificate),
                false => runtime.start(&settings),
            };
            let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
            let mut held = Vec::new();
            loop {
                let mut http = server.http();
                // An overflow connection serves this, but says that it closes.
                if http.call("GET", "/healthz", "").header("Connection") == Some("close") {
                    break;
                }
                if state == "polling" {
                    http.start_poll(&channel.below("messages", "&since=now&wait=60s"));
                }
                held.push(http);
                assert!(held.len() < limit, "the limit was not reached");
            }
            let series = format!("wrs_connections_evicted_total{{state=\"{state}\"}}");
            assert_eq!(server.metric(&series), 0);

            // The clients stay, in case a descriptor of an earlier request has become free.
            let mut clients = Vec::new();
            let mut join = || {
                let mut http = server.http();
                http.write(upgrade_request(&channel.path(""), &[]));
                let status = http.read().status;
                clients.extend((status == 101).then_some(http));
                status
            };
            until("a client is refused", || (join() == 503).then_some(()));
            until("its retry gets in", || (join() == 101 && server.metric(&series) > 0).then_some(()));
            server.logged("connections-evicted");
            if state == "polling" {
                held[0].read().problem(503);
            }
        }
    });
}

/// Returns the user and system CPU time of a process in ticks of 10 ms, or 0 if `/proc` is unavailable.
fn cpu_ticks(pid: u32) -> u64 {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { return 0 };
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

#[test]
fn a_stalled_client_is_disconnected_at_the_total_send_buffer_limit() {
    scenario_on_example_host(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=256KiB", "WRS_SEND_BUFFER=1GB", "WRS_MAX_UNSENT=1MiB"]);
        let channel = server.channel("pub-sub");
        let (_stalled, mut publisher) = (server.join(&channel), server.join_as(&channel, "&echo=false"));
        until("the stalled client is disconnected", || {
            publisher.send_binary(&[0; 256 << 10]);
            (server.clients(&channel) == 1).then_some(())
        });
        server.logged("WRS_MAX_UNSENT");
    });
}

//! Starting a node: its log output, and the settings and conditions that prevent a start.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

#[cfg(target_os = "linux")]
use wrs_tests::real::LateRing;
use wrs_tests::real::{Certificate, exit_of, exit_unread, scenario, upgrade_request};

#[test]
fn the_node_logs_where_it_listens() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let log = server.log();
        assert!(log[0].contains(&format!("listening on http://127.0.0.1:{}", server.port)), "{log:?}");
        server.logged("/channels");
        assert!(server.get("/").status == 200);

        let proxied = runtime.start(&["WRS_DOMAIN=relay.example", "WRS_PUBLIC_API_PORT=8080"]);
        proxied.logged("http://relay.example:8080/channels");
        proxied.logged("the manual is at http://relay.example:8080/readme");
    });
}

/// Whatever the allocator of small blocks reserves counts towards `ulimit -d`, and is missing for the messages.
#[cfg(target_os = "linux")]
#[test]
fn an_idle_node_leaves_most_of_a_data_limit_free() {
    scenario(|runtime| {
        let server = runtime.start(&["sh:ulimit -d 2000000"]);
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let used = status.lines().find_map(|line| line.strip_prefix("VmData:")?.trim().strip_suffix(" kB"));
        assert!(used.unwrap().parse::<u64>().unwrap() < 500_000, "{status}");
    });
}

#[cfg(unix)]
#[test]
fn the_file_limit_is_raised_and_the_client_limit_is_logged() {
    scenario(|runtime| {
        let limits = "sh:ulimit -S -n 256; ulimit -H -n 1000";
        let clients = wrs_core::unstable::settings::clients_max_by_open_files(Some(1_000), runtime.shards);
        let server = runtime.start(&[limits]);
        assert_eq!(server.metric("process_max_fds"), 1_000);
        server.logged(&format!("up to {clients} clients"));
        runtime
            .start(&[limits, "WRS_LOG_FORMAT=json"])
            .logged(&format!(r#""event":"client-limit","clients":{clients}"#));
    });
}

#[test]
fn unusable_certificate_authorities_for_webhooks_are_reported() {
    scenario(|runtime| {
        let server =
            runtime.start(&["WRS_HOOKS=true", "sh:export SSL_CERT_FILE=/no/such/ca.pem SSL_CERT_DIR=/no/such"]);
        server.logged("SSL_CERT_FILE=");
        server.logged("SSL_CERT_DIR=");
    });
}

/// The node starts and serves although its io_uring calls return late, as they can on an overloaded machine.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_node_whose_rings_are_late_starts_and_serves_needs_cc() {
    scenario(|runtime| {
        let name = format!("wrs-late-{:?}-{}-{}", runtime.kind, runtime.shards, std::process::id());
        let late = LateRing::new(&std::env::temp_dir().join(name)).expect("this test needs a C compiler");
        let server = runtime.start(&[&late.setting()]);
        assert!(late.is_in(&server), "this test needs a dynamically linked server");
        let mut client = server.join(&server.channel("echo"));
        for round in 0..5 {
            client.send(&round.to_string());
            assert_eq!(client.text(), round.to_string());
        }
    });
}

#[test]
fn a_bad_value_is_one_line_and_exit_2() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let (cert, key) = (certificate.cert_setting(), certificate.key_setting());
        for settings in [
            &["WRS_API_PORT=http"][..],
            &["WRS_API_PORT=65536"],
            &["WRS_BIND=nowhere"],
            &["WRS_AUTH=true"],
            &["WRS_AUTH=perhaps"],
            &["WRS_AUTH=true", "WRS_AUTH_TOKEN=x", "WRS_AUTH_RESOURCES=GET:/("],
            &["WRS_SSL=true"],
            &["WRS_SSL=true", "WRS_SSL_CERT_PATH=/no/such/cert.pem", &key],
            &["WRS_SSL=true", &cert, "WRS_SSL_KEY_PATH=/no/such/key.pem"],
            &["WRS_SSL=true", &cert.replace("cert.pem", "key.pem"), &key],
            &["WRS_SSL=true", &cert, &key.replace("key.pem", "cert.pem")],
            &["WRS_README_PATH=/no/such/readme.md"],
            &["WRS_SEND_BUFFER=100", "WRS_MAX_MESSAGE_SIZE=100"],
            &["WRS_MAX_MESSAGE_SIZE=-1"],
            &["WRS_NODE_HEARTBEAT=5000"],
            &["WRS_NODE_MIN_ELECTION_TIMEOUT=4000"],
            &["WRS_LOG_FORMAT=xml"],
            &["WRS_SHARDS=0"],
            &["WRS_TOKEN_LENGTH=1"],
            &["WRS_CORS_ORIGINS=not an origin"],
            &["--no-such-flag"],
            &["--port-api"],
            &["serve-me"],
        ] {
            let (code, out, err) = exit_of(*runtime, settings);
            assert_eq!(code, Some(2), "{settings:?}: {out}{err}");
            assert!(out.is_empty() && err.lines().count() == 1 && err.len() > 10, "{settings:?}: {out:?} {err:?}");
        }
        let (_, _, err) = exit_of(*runtime, &["WRS_AUTH_TOKEN=s3cret", "WRS_AUTH=s3cret"]);
        assert!(!err.contains("s3cret") || err.contains("WRS_AUTH=\"s3cret\""), "no token is shown: {err}");
    });
}

#[test]
fn a_port_in_use_is_exit_1() {
    scenario(|runtime| {
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = taken.local_addr().unwrap().port().to_string();
        let (code, out, err) = exit_of(*runtime, &["-p", &port, "-n", "0"]);
        assert_eq!(code, Some(1), "{out}{err}");
        assert!(err.lines().count() == 1 && err.contains(&port), "{err}");
    });
}

#[test]
fn the_cluster_port_in_use_is_exit_1() {
    scenario(|runtime| {
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = taken.local_addr().unwrap().port().to_string();
        let (code, out, err) = exit_of(*runtime, &["-p", "0", "-n", &port]);
        assert_eq!(code, Some(1), "{out}{err}");
        assert!(err.lines().count() == 1 && err.contains(&port) && err.contains("--node-port"), "{err}");
    });
}

/// Restarts the node immediately, like a supervisor. Resources that the kernel still holds for the old process must not block
/// either port.
#[cfg(unix)]
#[test]
fn a_stopped_node_restarts_immediately_on_its_ports() {
    scenario(|runtime| {
        const SETTINGS: [&str; 1] = ["WRS_DRAIN_TIMEOUT=400ms"];
        let mut server = runtime.start(&SETTINGS);
        for (round, signal) in ["KILL", "TERM", "KILL", "TERM", "KILL"].into_iter().enumerate() {
            let channel = server.channel("pub-sub");
            let _clients: Vec<_> = (0..50).map(|_| server.join(&channel)).collect();
            let _links: Vec<_> = (0..5).map(|_| TcpStream::connect(("127.0.0.1", server.node_port)).unwrap()).collect();
            server.signal(signal);
            server = server.start_again(&SETTINGS).unwrap_or_else(|why| panic!("round {round}, after {signal}: {why}"));
        }
    });
}

#[test]
fn the_cluster_port_is_beyond_loopback_only_with_a_secret() {
    scenario(|runtime| {
        let beyond = ["WRS_BIND=0.0.0.0", "WRS_AUTH=false"];
        let server = runtime.start(&beyond);
        assert!(server.logged("other nodes join at").contains(&format!("127.0.0.1:{}", server.node_port)));
        drop(TcpStream::connect(("127.0.0.1", server.node_port)).unwrap());
        let server = runtime.start(&[beyond[0], beyond[1], "WRS_CLUSTER_SECRET=s3cret"]);
        assert!(server.logged("other nodes join at").contains(&format!("0.0.0.0:{}", server.node_port)));
        drop(TcpStream::connect(("127.0.0.1", server.node_port)).unwrap());
        assert!(!server.log().iter().any(|line| line.contains("s3cret")), "{:?}", server.log());
        // A connection to the cluster port from something other than a node does no harm.
        let mut stranger = TcpStream::connect(("127.0.0.1", server.node_port)).unwrap();
        stranger.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert_eq!(server.get("/healthz").status, 200);
    });
}

#[test]
fn the_node_certificate_is_read_at_start_and_on_sighup() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let of_nodes = |setting: String| setting.replace("WRS_SSL_", "WRS_NODE_SSL_");
        let (cert, key) = (of_nodes(certificate.cert_setting()), of_nodes(certificate.key_setting()));
        let wrong = cert.replace("cert.pem", "no-such.pem");
        let (code, out, err) = exit_of(*runtime, &[&wrong, &key, "-p", "0", "-n", "0"]);
        assert_eq!(code, Some(2), "{out}{err}");
        assert!(err.lines().count() == 1 && err.contains("no-such.pem"), "{err}");
        #[cfg(unix)]
        {
            let server = runtime.start(&[&cert, &key]);
            server.signal("HUP");
            server.logged("certificates-read");
            std::fs::write(certificate.directory().join("cert.pem"), "nothing").unwrap();
            server.signal("HUP");
            server.logged("certificates-refused");
            assert_eq!(server.get("/healthz").status, 200);
        }
    });
}

#[test]
fn a_data_directory_is_used_by_one_process() {
    scenario(|runtime| {
        let scratch = Certificate::new();
        let path = scratch.directory().join("data");
        let setting = format!("WRS_DATA_DIR={}", path.display());
        let server = runtime.start(&[&setting]);
        assert!(path.is_dir());
        let (code, out, err) = exit_of(*runtime, &[&setting, "-p", "0", "-n", "0"]);
        assert_eq!(code, Some(1), "{out}{err}");
        assert!(err.lines().count() == 1 && err.contains("another process"), "{err}");
        // Dropping the server kills it. The kernel releases the lock when the process exits.
        drop(server);
        std::fs::write(path.join("notes.txt"), "not ours").unwrap();
        let server = runtime.start(&[&setting]);
        assert!(server.logged("notes.txt").contains("warn"), "{:?}", server.log());
        assert_eq!(std::fs::read(path.join("notes.txt")).unwrap(), b"not ours");
    });
}

#[test]
fn flags_override_variables() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_AUTH=false", "WRS_AUTH_TOKEN=variable", "--auth", "--token", "flag"]);
        server.get("/channels").problem(401);
        server.get("/channels?auth=variable").problem(401);
        assert_eq!(server.get("/channels?auth=flag").status, 200);
        let server = runtime.start(&["WRS_AUTH=true", "WRS_AUTH_TOKEN=x", "-a", "false"]);
        assert_eq!(server.get("/channels").status, 200);
        // A boolean flag accepts an explicit value.
        assert_eq!(runtime.start(&["WRS_SSL=true", "--ssl", "false"]).get("/channels").status, 200);
    });
}

#[test]
fn help_and_version_are_printed() {
    scenario(|runtime| {
        let (code, out, err) = exit_of(*runtime, &["--help"]);
        assert_eq!((code, err.as_str()), (Some(0), ""));
        assert!(out.lines().count() < 48 && out.contains("--config") && out.contains("list every setting"), "{out}");
        let (code, out, err) = exit_of(*runtime, &["settings"]);
        assert_eq!((code, err.as_str()), (Some(0), ""));
        for name in ["WRS_API_PORT", "--port-api", "8080", "WRS_AUTH_RESOURCES", "WRS_MAX_MESSAGE_SIZE", "WRS_DATA_DIR"]
        {
            assert!(out.contains(name), "{name}");
        }
        let (code, out, _) = exit_of(*runtime, &["--version"]);
        assert_eq!(code, Some(0));
        assert!(out.trim().split(' ').next_back().unwrap().starts_with(|c: char| c.is_ascii_digit()), "{out}");
    });
}

#[test]
fn an_unknown_variable_is_a_warning() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CHANELS=5", "WRS_AUTH_TOKEN_X=s3cret"]);
        let log = server.log();
        assert!(log.iter().any(|line| line.contains("warn") && line.contains("WRS_MAX_CHANELS")), "{log:?}");
        assert!(!log.iter().any(|line| line.contains("s3cret")), "{log:?}");
    });
}

#[test]
fn the_theses_spellings_are_accepted() {
    scenario(|runtime| {
        let settings = ["WRS_AUTH_RESSOURCES=GET:/channel", "WRS_NODE_SNAPSHOT_LENGHT=100", "-a", "-t", "x"];
        let server = runtime.start(&settings);
        server.get("/channels").problem(401);
        assert!(!server.log().iter().any(|line| line.contains("warn")), "{:?}", server.log());
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = taken.local_addr().unwrap().port().to_string();
        assert_eq!(
            exit_of(*runtime, &["--portAPI", &port, "--portNode", "0"]).0,
            Some(1),
            "both flags were understood"
        );
    });
}

#[test]
fn the_log_can_be_json() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_LOG_FORMAT=json", "WRS_DEBUG=true"]);
        let channel = server.channel("echo");
        assert_eq!(server.join(&channel).leave(1000), 1000);
        let line = server.logged("client-left");
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!((&event["event"], &event["channel"]), (&"client-left".into(), &channel.id.as_str().into()));
        assert!(event["time"].is_string() && event["level"].is_string());
    });
}

/// The node keeps serving while its log output is blocked, as by Ctrl-S in a terminal, a stuck log driver or a full pipe.
#[test]
#[ignore = "long: scripts/test-long"]
fn an_unread_log_does_not_block_the_node() {
    scenario(|runtime| {
        const AT_ONCE: usize = 500;
        let server = runtime.start(&["WRS_DEBUG=true"]);
        let mut client = server.join(&server.channel("echo"));
        server.leave_log(true);
        let mut http = server.http();
        let refused = upgrade_request("/channels/0000-0000/connect", &[]).repeat(AT_ONCE);
        while server.metric("wrs_log_lines_dropped_total") == 0 {
            http.write(&refused);
            for _ in 0..AT_ONCE {
                assert_eq!(http.read().status, 404, "each request logs one line");
            }
            client.send("messages still flow");
            assert_eq!(client.text(), "messages still flow");
            assert_eq!(server.get("/healthz").status, 200);
        }
        server.leave_log(false);
        let event = server.logged("log-lines-dropped");
        assert!(event.contains("warn") && !event.ends_with("lines=0"), "{event}");
        server.channel("pub-sub");
        server.logged("pattern=pub-sub");
    });
}

#[test]
fn a_node_whose_output_is_unread_still_exits() {
    scenario(|runtime| {
        let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = taken.local_addr().unwrap().port().to_string();
        assert_eq!(exit_unread(*runtime, &["-p", &port, "-n", "0"]), Some(1));
        assert_eq!(exit_unread(*runtime, &["WRS_SHARDS=0"]), Some(2));
        #[cfg(unix)]
        {
            let mut server = runtime.start(&["WRS_DEBUG=true"]);
            server.leave_log(true);
            let mut http = server.http();
            // Produce more log output than a pipe can buffer.
            http.write(upgrade_request("/channels/0000-0000/connect", &[]).repeat(2_000));
            for _ in 0..2_000 {
                assert_eq!(http.read().status, 404);
            }
            server.signal("TERM");
            assert_eq!(server.wait().code(), Some(0));
        }
    });
}

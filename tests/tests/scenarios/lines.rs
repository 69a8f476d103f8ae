//! `lines://` listeners over real sockets. `in_memory/guards` covers each access check and limit in memory.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};
use wrs_tests::real::{Certificate, Channel, Received, Runtime, Scratch, Server, Stream, Ws, exit_of, scenario, until};

const PUB_SUB: &str = r#"{"pattern":"pub-sub"}"#;
const BOTH: &str = "may=send,receive";

/// A server with one channel, and listeners for it.
struct Fixture {
    server: Server,
    channel: Channel,
    ports: Vec<u16>,
    _data: Scratch,
}

impl Fixture {
    /// Creates the channel, then restarts the server with one listener per query.
    fn start(runtime: &Runtime, channel: &str, queries: &[&str], settings: &[&str]) -> Fixture {
        Fixture::start_with(runtime, channel, queries, settings, |server| server)
    }

    fn start_with(
        runtime: &Runtime,
        channel: &str,
        queries: &[&str],
        settings: &[&str],
        prepare: impl Fn(Server) -> Server,
    ) -> Fixture {
        let data = Scratch::new();
        let directory = format!("WRS_DATA_DIR={}", data.path().display());
        let channel = ready(runtime.start(&[&directory])).create(channel);
        let urls: Vec<_> = queries.iter().map(|query| format!("lines://127.0.0.1:0/{}?{query}", channel.id)).collect();
        let server =
            prepare(runtime.start(&[&[&*directory, &format!("WRS_LISTEN={}", urls.join(" "))], settings].concat()));
        let port = |line: &String| line.split("lines://127.0.0.1:").nth(1)?.split('/').next()?.parse().ok();
        let ports = until("the listeners are logged", || {
            Some(server.log().iter().filter_map(port).collect::<Vec<u16>>())
                .filter(|ports| ports.len() == queries.len())
        });
        Fixture { server: ready(server), channel, ports, _data: data }
    }

    fn connect(&self, listener: usize) -> Client {
        Client(BufReader::new(Stream::plain(self.ports[listener])))
    }

    /// Connects a client that may receive, and waits until it is subscribed.
    fn subscribe(&self, listener: usize) -> Client {
        let before = self.server.clients(&self.channel);
        let client = self.connect(listener);
        self.wait_for_clients(before + 1);
        client
    }

    fn websocket(&self) -> Ws {
        self.server.join_as(&self.channel, "&echo=false")
    }

    fn wait_for_clients(&self, count: u64) {
        until("the channel has the expected clients", || (self.server.clients(&self.channel) == count).then_some(()));
    }
}

fn ready(server: Server) -> Server {
    until("the server is ready", || (server.get("/readyz").status == 200).then_some(()));
    server
}

struct Client(BufReader<Stream>);

impl Client {
    fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
        self.0.get_mut().flush().unwrap();
    }

    /// The next line, with its terminator.
    #[track_caller]
    fn bytes(&mut self) -> Vec<u8> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).unwrap();
        line
    }

    #[track_caller]
    fn line(&mut self) -> String {
        String::from_utf8(self.bytes()).unwrap()
    }

    /// Everything up to the end of the connection.
    #[track_caller]
    fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut rest) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "the connection stayed open");
        }
        rest
    }
}

#[test]
fn lines_and_websocket_messages_are_exchanged() {
    scenario(|runtime| {
        let fixture = Fixture::start(runtime, PUB_SUB, &[BOTH, "may=send,receive&echo=true"], &[]);
        let mut websocket = fixture.websocket();
        let (mut quiet, mut other, mut echoed) = (fixture.subscribe(0), fixture.subscribe(0), fixture.subscribe(1));
        quiet.write(b"t\xC3\xABxt\r\n\n\r\n\xFF\x00\nsp");
        assert_eq!(websocket.recv(), Received::Text("tëxt".to_owned()));
        assert_eq!(websocket.recv(), Received::Binary(vec![0xFF, 0]));
        quiet.write("lit\n");
        assert_eq!(websocket.text(), "split");
        for client in [&mut other, &mut echoed] {
            assert_eq!([client.bytes(), client.bytes(), client.bytes()].concat(), b"t\xC3\xABxt\n\xFF\x00\nsplit\n");
        }
        echoed.write("mine\n");
        for client in [&mut quiet, &mut other, &mut echoed] {
            assert_eq!(client.line(), "mine\n", "only echo=true returns a client's own lines");
        }
        websocket.send("two\r\nlines");
        websocket.send("");
        websocket.send_binary(&[0x81, 0xFE]);
        assert_eq!([(); 4].map(|()| quiet.bytes()).concat(), b"two\r\nlines\n\n\x81\xFE\n");
    });
}

#[test]
fn complete_lines_are_published_after_the_client_has_closed() {
    scenario(|runtime| {
        let fixture = Fixture::start(runtime, PUB_SUB, &["may=send"], &["WRS_MAX_MESSAGE_RATE=20"]);
        let mut websocket = fixture.websocket();
        // The second client exceeds the rate limit, and the first two are served by different shards.
        for count in [1, 25, 1] {
            let lines: String = (0..count).map(|number| format!("{number}\n")).collect();
            fixture.connect(0).write(lines + "unfinished");
            for number in 0..count {
                assert_eq!(websocket.text(), number.to_string());
            }
        }
        until("the clients are gone", || (fixture.server.metric("wrs_clients") == 1).then_some(()));
    });
}

#[test]
fn jobs_go_round_robin_to_clients_that_pull() {
    scenario(|runtime| {
        let fixture =
            Fixture::start(runtime, r#"{"pattern":"push-pull"}"#, &["may=receive", "may=send,receive&pull=false"], &[]);
        let mut producer = fixture.subscribe(1);
        let mut workers = [fixture.subscribe(0), fixture.subscribe(0), fixture.subscribe(0)];
        let _idle = fixture.subscribe(1);
        producer.write("0\n1\n2\n3\n4\n5\n");
        for job in 0..6 {
            assert_eq!(workers[job % 3].line(), format!("{job}\n"));
        }
    });
}

#[test]
fn requests_replies_and_errors_are_lines() {
    scenario(|runtime| {
        for pattern in ["req-repl", "fan-in-out"] {
            let fixture = Fixture::start(runtime, &json!({"pattern": pattern}).to_string(), &["may=send", BOTH], &[]);
            let object = |client: &mut Client| serde_json::from_str::<Value>(&client.line()).unwrap();
            let mut requester = fixture.connect(0);
            requester.write("no json\n{\"type\":\"request\"}\n");
            assert_eq!([(); 2].map(|()| object(&mut requester)["code"].clone()), ["malformed", "no-recipient"]);
            let mut worker = fixture.subscribe(1);
            requester.write("{\"type\":\"request\",\"n\":1}\n");
            let request = object(&mut worker);
            worker.write(format!("{}\n", json!({"type": "reply", "origin": request["origin"], "n": request["n"]})));
            assert_eq!(object(&mut requester)["n"], 1, "{pattern}");
        }
    });
}

#[test]
fn since_replays_the_history() {
    scenario(|runtime| {
        let queries = ["may=send,receive&echo", "may=receive&since=all", "may=receive&since=-1", "may=receive"];
        let fixture = Fixture::start(runtime, r#"{"pattern":"pub-sub","history":true}"#, &queries, &[]);
        let mut publisher = fixture.subscribe(0);
        publisher.write("1\n2\n");
        assert_eq!(publisher.line() + &publisher.line(), "1\n2\n");
        let readers = [1, 2, 3].map(|listener| fixture.subscribe(listener));
        publisher.write("3\n");
        for (mut reader, expected) in readers.into_iter().zip(["1\n2\n3\n", "2\n3\n", "3\n"]) {
            assert_eq!(expected.lines().map(|_| reader.line()).collect::<String>(), expected);
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_stalled_reader_of_a_history_catches_up() {
    scenario(|runtime| {
        let channel = r#"{"pattern":"pub-sub","history":{"size":1000,"bytes":"16MiB"}}"#;
        let fixture = Fixture::start(runtime, channel, &["may=receive"], &["WRS_MAX_MESSAGE_SIZE=64KiB"]);
        let mut reader = fixture.subscribe(0);
        let message = |number: usize| format!("{number}{}", "a".repeat(60_000));
        for number in 0..200 {
            assert!(fixture.server.publish(&fixture.channel, &message(number)).status < 300);
        }
        for number in 0..200 {
            assert!(reader.line() == message(number) + "\n", "message {number}");
        }
        assert!(fixture.server.metric("wrs_readers_behind_total") > 0, "the reader never fell behind");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_stalled_reader_is_disconnected_and_others_continue() {
    scenario(|runtime| {
        let fixture = Fixture::start(runtime, PUB_SUB, &[BOTH], &["WRS_MAX_MESSAGE_SIZE=256KiB"]);
        let (mut stalled, mut reader, mut publisher) =
            (fixture.subscribe(0), fixture.subscribe(0), fixture.subscribe(0));
        let line = "a".repeat(256 << 10) + "\n";
        until("the stalled client is disconnected", || {
            publisher.write(&line);
            assert!(reader.line() == line);
            (fixture.server.clients(&fixture.channel) == 2).then_some(())
        });
        fixture.server.logged("slow-client");
        stalled.rest();
    });
}

#[test]
fn bad_input_closes_the_connection() {
    scenario(|runtime| {
        let fixture = Fixture::start(runtime, PUB_SUB, &[BOTH, "may=receive"], &["WRS_MAX_MESSAGE_SIZE=1024"]);
        let mut websocket = fixture.websocket();
        let request = "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 5\r\n\r\nbody\n";
        let oversized = format!("before\n{}\nafter\n", "a".repeat(1025));
        for (listener, input) in [(0, request), (1, request), (0, &oversized), (0, &"a".repeat(1025))] {
            let mut client = fixture.connect(listener);
            client.write(input);
            assert_eq!(client.rest(), b"");
        }
        assert_eq!(websocket.text(), "before");
        fixture.connect(0).write("last\n");
        assert_eq!(websocket.text(), "last");
        fixture.server.logged("WRS_MAX_MESSAGE_SIZE");
        fixture.server.logged("listener-rejected");
    });
}

#[test]
fn only_listed_addresses_and_no_more_than_the_limit_connect() {
    scenario(|runtime| {
        let queries = ["may=send,receive&from=10.0.0.0/8", "may=send,receive&from=10.0.0.0/8,127.0.0.1"];
        let fixture = Fixture::start(runtime, r#"{"pattern":"pub-sub","clientLimit":2}"#, &queries, &[]);
        let mut websocket = fixture.websocket();
        let assert_rejected = |listener| {
            let mut client = fixture.connect(listener);
            client.write("rejected\n");
            assert_eq!(client.rest(), b"");
        };
        assert_rejected(0);
        assert!(fixture.server.logged("listener-rejected").contains("127.0.0.1"));
        let first = fixture.subscribe(1);
        assert_rejected(1);
        drop(first);
        fixture.wait_for_clients(1);
        fixture.subscribe(1).write("admitted\n");
        assert_eq!(websocket.text(), "admitted");
    });
}

#[test]
fn deleting_the_channel_closes_its_connections() {
    scenario(|runtime| {
        let fixture = Fixture::start(runtime, PUB_SUB, &["may=send", "may=receive"], &[]);
        let (mut receiver, mut sender) = (fixture.subscribe(1), fixture.connect(0));
        sender.write("last\n");
        assert_eq!(receiver.line(), "last\n");
        assert_eq!(fixture.server.delete(&fixture.channel.resource()).status, 200);
        for mut client in [receiver, sender, fixture.connect(0), fixture.connect(1)] {
            assert_eq!(client.rest(), b"");
        }
        assert!(fixture.server.logged("listener-rejected").contains("channel"));
    });
}

#[cfg(unix)]
#[test]
fn a_drain_closes_connections_and_listeners() {
    scenario(|runtime| {
        let mut fixture = Fixture::start(runtime, PUB_SUB, &["may=send,receive&echo"], &[]);
        let mut clients = [fixture.subscribe(0), fixture.subscribe(0)];
        clients[0].write("last\nunfinished");
        for client in &mut clients {
            assert_eq!(client.line(), "last\n");
        }
        fixture.server.signal("TERM");
        for client in &mut clients {
            assert_eq!(client.rest(), b"");
        }
        until("the port is closed", || TcpStream::connect(("127.0.0.1", fixture.ports[0])).err());
        drop(clients);
        assert_eq!(fixture.server.wait().code(), Some(0));
        assert!(!fixture.server.log().iter().any(|line| line.contains("drain-timed-out")));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn tls_is_per_listener_and_never_falls_back_to_plaintext() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let settings = ["--ssl", &certificate.cert_setting(), &certificate.key_setting(), "WRS_HANDSHAKE_TIMEOUT=2s"];
        let queries = ["may=send,receive&tls=true", BOTH];
        let fixture =
            Fixture::start_with(runtime, PUB_SUB, &queries, &settings, |server| server.trusting(&certificate));
        let mut silent = fixture.connect(0);
        let mut plain = fixture.subscribe(1);
        let mut encrypted = Client(BufReader::new(Stream::encrypted(fixture.ports[0], certificate.client()).unwrap()));
        fixture.wait_for_clients(2);
        plain.write("to tls\n");
        assert_eq!(encrypted.line(), "to tls\n");

        let mut mistaken = fixture.connect(0);
        mistaken.write("PLAINTEXT\nON THE TLS PORT\n");
        mistaken.rest();
        assert!(Stream::encrypted(fixture.ports[1], certificate.client()).is_err());
        assert_eq!(silent.rest(), b"", "a connection without a handshake receives nothing and times out");
        encrypted.write("from tls\n");
        assert_eq!(plain.line(), "from tls\n");
    });
}

#[test]
fn a_listener_that_cannot_work_stops_the_start() {
    scenario(|runtime| {
        let (code, _, error) = exit_of(*runtime, &["WRS_LISTEN=mqtt://127.0.0.1:0"]);
        assert!(code == Some(2) && error.contains("mqtt:// is not supported"), "{code:?} {error}");
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let setting = format!("WRS_LISTEN=lines://{}/0000-0000?may=send", taken.local_addr().unwrap());
        let (code, _, error) = exit_of(*runtime, &[&setting, "WRS_API_PORT=0", "WRS_NODE_PORT=0"]);
        assert!(
            code == Some(1) && error.contains("cannot listen on") && error.contains("WRS_LISTEN"),
            "{code:?} {error}"
        );
    });
}

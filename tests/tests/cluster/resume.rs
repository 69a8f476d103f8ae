//! Resuming from a cursor while nodes are killed and restarted.
//!
//! Each reader reconnects to any node with its last cursor. All readers must see every message exactly once, and in the
//! same order. The long variants are ignored by default, and `tests/README.md` has the command.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use wrs_core::config::NodeAddress;
use wrs_core::unstable::id::{ChannelId, ClientId, NodeId};
use wrs_core::unstable::members::{Member, Members, NodeChange};
use wrs_tests::real::{Channel, Cluster, PATIENCE, Runtime, Stream, Ws, scenario, until};

/// The last message of a run. A reader stops when it receives it.
pub(crate) const THE_END: &str = "the end";
/// The interval between a publisher's messages.
const PACE: Duration = Duration::from_millis(40);
/// A channel whose history is large enough for all messages of these scenarios.
pub(crate) const CHANNEL: &str = r#"{"pattern":"pub-sub","history":{"size":1000000,"ttl":"1h","bytes":"32MiB"}}"#;

/// The API ports that a load balancer would route to, with 0 for a node that is out of service.
pub(crate) struct Ports(Vec<AtomicU16>);

impl Ports {
    pub(crate) fn of(cluster: &Cluster) -> Ports {
        Ports(cluster.nodes.iter().map(|node| AtomicU16::new(node.as_ref().map_or(0, |node| node.port))).collect())
    }

    pub(crate) fn set(&self, index: usize, port: u16) {
        self.0[index].store(port, Ordering::SeqCst);
    }

    fn any(&self, random: &mut Random) -> u16 {
        let up: Vec<u16> = self.0.iter().map(|port| port.load(Ordering::SeqCst)).filter(|port| *port != 0).collect();
        up[random.below(up.len() as u64) as usize]
    }
}

/// A small seeded random number generator, so that each client makes the same choices in every run.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn of(number: u64) -> Random {
        let mut random = Random(number.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        for _ in 0..4 {
            _ = random.below(2);
        }
        random
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// An HTTP response whose body is read incrementally. The connection may break at any time.
struct Body {
    reader: BufReader<TcpStream>,
    status: u16,
    length: Option<usize>,
    /// The unread part of the current chunk, or `None` if the body is not chunked.
    chunk: Option<Vec<u8>>,
}

/// Sends a request and reads the response's head. Returns `None` if the connection fails before that.
fn open(port: u16, method: &str, path: &str, fields: &str, body: &str) -> Option<Body> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{fields}Content-Length: {length}\r\n\r\n");
    stream.write_all((head + body).as_bytes()).ok()?;
    let mut body = Body { reader: BufReader::new(stream), status: 0, length: None, chunk: None };
    body.status = body.line()?.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
    let mut in_chunks = false;
    loop {
        let line = body.line()?;
        if line.is_empty() {
            body.chunk = in_chunks.then(Vec::new);
            return Some(body);
        }
        in_chunks |= line == "Transfer-Encoding: chunked";
        if let Some(length) = line.strip_prefix("Content-Length: ") {
            body.length = length.parse().ok();
        }
    }
}

impl Body {
    /// Returns the next complete line, or `None` if the body has ended or the connection has broken.
    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        if let Some(mut chunk) = self.chunk.take() {
            // A line never spans two chunks.
            if chunk.is_empty() {
                self.reader.read_line(&mut line).ok()?;
                chunk = vec![0; usize::from_str_radix(line.trim_end(), 16).ok()? + 2];
                self.reader.read_exact(&mut chunk).ok()?;
                chunk.truncate(chunk.len() - 2);
            }
            let at = chunk.iter().position(|byte| *byte == b'\n')?;
            line = String::from_utf8(chunk.drain(..=at).collect()).unwrap();
            self.chunk = Some(chunk);
        } else {
            self.reader.read_line(&mut line).ok()?;
        }
        let whole = line.strip_suffix('\n')?;
        Some(whole.strip_suffix('\r').unwrap_or(whole).to_owned())
    }

    fn json(&mut self) -> Option<Value> {
        let mut bytes = vec![0; self.length?];
        self.reader.read_exact(&mut bytes).ok()?;
        serde_json::from_slice(&bytes).ok()
    }
}

/// A reader's transport: WebSocket with `wrs.cursor`, SSE, NDJSON or long polling.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Transport {
    Numbered,
    Events,
    Lines,
    Polls,
}

const TRANSPORTS: [Transport; 4] = [Transport::Numbered, Transport::Events, Transport::Lines, Transport::Polls];

/// What a reader has seen.
pub(crate) struct Seen {
    transport: Transport,
    /// The last cursor.
    at: String,
    pub texts: Vec<String>,
    /// The number of successful connections.
    connections: u64,
    /// The number of responses by status, with 0 for no response.
    statuses: BTreeMap<u16, u64>,
    /// The violations that the reader has detected.
    pub faults: Vec<String>,
}

impl Seen {
    /// Records a message, and checks that its cursor directly follows the previous one.
    fn take(&mut self, cursor: &str, text: &str) {
        let (log_id, offset) = self.at.split_once('-').unwrap();
        let next = format!("{log_id}-{}", offset.parse::<u64>().unwrap() + 1);
        if cursor != next {
            self.faults.push(format!("{text:?} is at {cursor}, but {next} was expected"));
        }
        self.at = cursor.to_owned();
        self.texts.push(text.to_owned());
    }

    /// Checks that a new connection resumes exactly at the last cursor, with nothing lost.
    fn begin(&mut self, cursor: &str, note: &Value) {
        self.connections += 1;
        if note["resume"] != "exact" || note["lost"] != 0 || cursor != self.at {
            self.faults.push(format!("after {}, the reader resumed at {cursor} with {note}", self.at));
        }
    }

    fn is_over(&self) -> bool {
        self.texts.last().is_some_and(|text| text == THE_END) || self.faults.len() > 10
    }

    /// Reads on one connection until it ends, or until `most` messages have arrived.
    fn read(&mut self, port: u16, channel: &Channel, most: u64) {
        match self.transport {
            Transport::Numbered => self.read_numbered(port, channel, most),
            Transport::Events => self.read_events(port, channel, most),
            Transport::Lines => self.read_lines(port, channel, most),
            Transport::Polls => self.poll(port, channel, most),
        }
    }

    /// Counts a response status.
    fn note(&mut self, status: u16) {
        *self.statuses.entry(status).or_default() += 1;
    }

    /// Counts a response status, and returns whether it is 200.
    fn count(&mut self, status: u16) -> bool {
        self.note(status);
        status == 200
    }

    fn read_numbered(&mut self, port: u16, channel: &Channel, most: u64) {
        let path = channel.path(&format!("&since={}", self.at));
        let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else { return self.note(0) };
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let protocol = [("Sec-WebSocket-Protocol", "wrs.cursor")];
        let mut ws = match Ws::try_connect_as(Stream::Plain(stream), port, &path, &protocol) {
            Ok(ws) => ws,
            Err(status) => return self.note(status),
        };
        self.note(101);
        for _ in 0..=most {
            let text = loop {
                match ws.socket.read() {
                    Ok(tungstenite::Message::Text(text)) => break text,
                    Ok(tungstenite::Message::Close(_)) | Err(_) => return,
                    Ok(_) => {}
                }
            };
            match text.strip_prefix('!').and_then(|note| note.split_once(' ')) {
                Some(("open", note)) => {
                    let note: Value = serde_json::from_str(note).unwrap();
                    self.begin(note["cursor"].as_str().unwrap(), &note);
                }
                Some(_) => self.faults.push(text.to_string()),
                None => {
                    let (cursor, text) = text.split_once('\n').unwrap();
                    self.take(cursor, text);
                }
            }
            if self.is_over() {
                return;
            }
        }
    }

    fn read_events(&mut self, port: u16, channel: &Channel, most: u64) {
        // A reconnecting browser keeps its original URL. `Last-Event-ID` must take precedence over the `since` in it.
        let field = format!("Last-Event-ID: {}\r\n", self.at);
        let Some(mut body) = open(port, "GET", &channel.below("events", "&since=now"), &field, "") else {
            return self.note(0);
        };
        if !self.count(body.status) {
            return self.faults.push(format!("a browser would give up: {}", body.status));
        }
        let (mut kind, mut id, mut data, mut count) = (String::new(), String::new(), String::new(), 0);
        while count <= most && !self.is_over() {
            let Some(line) = body.line() else { return };
            match line.split_once(": ") {
                Some(("event", value)) => kind = value.to_owned(),
                Some(("id", value)) => id = value.to_owned(),
                Some(("data", value)) => data = value.to_owned(),
                Some(_) => {}
                None if line == ":" => {}
                None if data.is_empty() => {}
                None => {
                    let data = std::mem::take(&mut data);
                    match &std::mem::take(&mut kind)[..] {
                        "" => self.take(&id, &data),
                        "wrs.open" => self.begin(&id, &serde_json::from_str(&data).unwrap()),
                        "wrs.close" => return,
                        other => self.faults.push(format!("{other} {data}")),
                    }
                    count += 1;
                }
            }
        }
    }

    fn read_lines(&mut self, port: u16, channel: &Channel, most: u64) {
        let path = channel.below("stream", &format!("&since={}", self.at));
        let Some(mut body) = open(port, "GET", &path, "", "") else { return self.note(0) };
        if !self.count(body.status) {
            return;
        }
        for _ in 0..=most {
            let Some(line) = body.line() else { return };
            let object: Value = serde_json::from_str(&line).unwrap();
            match object["event"].as_str() {
                None => self.take(object["cursor"].as_str().unwrap(), object["data"].as_str().unwrap()),
                Some("open") => self.begin(object["cursor"].as_str().unwrap(), &object),
                Some("beat") => {}
                Some("close") => return,
                Some(_) => self.faults.push(line),
            }
            if self.is_over() {
                return;
            }
        }
    }

    fn poll(&mut self, port: u16, channel: &Channel, most: u64) {
        let path = channel.below("messages", &format!("&since={}&wait=5s&limit={most}", self.at));
        let Some(mut body) = open(port, "GET", &path, "", "") else { return self.note(0) };
        if !self.count(body.status) {
            return;
        }
        let Some(response) = body.json() else { return };
        let at = self.at.clone();
        self.begin(&at, &response);
        for message in response["data"].as_array().unwrap() {
            self.take(message["cursor"].as_str().unwrap(), message["data"].as_str().unwrap());
        }
        if response["cursor"] != self.at.as_str() {
            self.faults
                .push(format!("the next page begins at {}, but {} is the last message", response["cursor"], self.at));
        }
    }
}

/// Reads up to the last message, and reconnects to a random node at random points.
pub(crate) fn reader(number: u64, ports: &Ports, channel: &Channel, start: &str) -> Seen {
    let mut random = Random::of(number);
    let mut seen = Seen {
        transport: TRANSPORTS[number as usize % TRANSPORTS.len()],
        at: start.to_owned(),
        texts: Vec::new(),
        connections: 0,
        statuses: BTreeMap::new(),
        faults: Vec::new(),
    };
    while !seen.is_over() {
        let before = seen.connections;
        seen.read(ports.any(&mut random), channel, 1 + random.below(60));
        if seen.connections == before {
            thread::sleep(Duration::from_millis(20 + random.below(200)));
        }
    }
    seen
}

/// Publishes with an idempotency key until the message is confirmed. Returns its cursor, and the statuses of the failed
/// attempts.
pub(crate) fn post(ports: &Ports, random: &mut Random, channel: &Channel, text: &str) -> (String, Vec<u16>) {
    let key = format!("Idempotency-Key: {text}\r\n");
    let mut refusals = Vec::new();
    let cursor = until("a message is accepted", || {
        let response = open(ports.any(random), "POST", &channel.below("messages", ""), &key, text);
        let status = response.as_ref().map_or(0, |response| response.status);
        let cursor = response.filter(|_| status == 200).and_then(|mut response| response.json());
        if cursor.is_none() {
            refusals.push(status);
            thread::sleep(Duration::from_millis(50));
        }
        Some(cursor?["data"]["cursor"].as_str().expect("the channel stores the message").to_owned())
    });
    (cursor, refusals)
}

/// Returns the index of the channel's primary.
///
/// It repeats the cluster's rendezvous hashing, and takes each node's session from the id of a client that connects
/// there.
pub(crate) fn primary_of(cluster: &Cluster, channel: &Channel) -> usize {
    let probe = cluster.node(0).channel("echo");
    let mut members = Members::new();
    for index in cluster.up() {
        let node_session = ClientId::parse(&cluster.node(index).join(&probe).id()).unwrap().life;
        let node = NodeId(index as u64);
        let address = NodeAddress::parse("127.0.0.1:1").unwrap();
        members.apply(&NodeChange::Join {
            node,
            member: Member { incarnation: 1, address, shards: 1, version: 1, life: None },
        });
        members.apply(&NodeChange::Live { node, life: node_session });
    }
    let id = ChannelId::parse(&channel.id, channel.id.len() / 2).unwrap();
    members.node_of(members.home(id).unwrap()).unwrap().0 as usize
}

/// Repeatedly kills the channel's primary with SIGKILL, one node at a time. Meanwhile, readers on all transports
/// reconnect to random nodes, and publishers retry every unconfirmed message.
fn primaries_are_killed(runtime: &Runtime, readers: u64, kills: usize) {
    let mut cluster = Cluster::of(runtime, 3, &[]);
    let channel = cluster.node(0).create(CHANNEL);
    let start = cluster.node(0).channel_data(&channel).unwrap()["cursor"].as_str().unwrap().to_owned();
    let ports = Ports::of(&cluster);
    let stop = AtomicU64::new(0);
    let began = Instant::now();
    let (seen, receipts) = thread::scope(|scope| {
        let (ports, channel, start, stop) = (&ports, &channel, &start[..], &stop);
        let reading: Vec<_> =
            (0..readers).map(|number| scope.spawn(move || reader(number, ports, channel, start))).collect();
        let sending: Vec<_> = (0..2)
            .map(|sender| {
                scope.spawn(move || {
                    let (mut random, mut receipts) = (Random::of(1_000_000 + sender), Vec::new());
                    while stop.load(Ordering::SeqCst) == 0 {
                        let text = format!("{sender}:{}", receipts.len());
                        let (cursor, refusals) = post(ports, &mut random, channel, &text);
                        receipts.push((cursor, text, refusals));
                        thread::sleep(PACE);
                    }
                    receipts
                })
            })
            .collect();
        let mut random = Random::of(7);
        for kill in 0..kills {
            thread::sleep(Duration::from_millis(300 + random.below(700)));
            let primary = primary_of(&cluster, channel);
            ports.set(primary, 0);
            let killed = Instant::now();
            cluster.kill(primary);
            // A receipt shows that the history is on two nodes again.
            let text = format!("after death {kill}");
            post(ports, &mut random, channel, &text);
            println!("kill {kill}: node {primary}, the next receipt after {:?}", killed.elapsed());
            cluster.ready();
            cluster.start(primary);
            cluster.ready();
            ports.set(primary, cluster.node(primary).port);
            post(ports, &mut random, channel, &format!("after return {kill}"));
        }
        stop.store(1, Ordering::SeqCst);
        let receipts: Vec<_> = sending.into_iter().flat_map(|sender| sender.join().unwrap()).collect();
        post(ports, &mut random, channel, THE_END);
        (reading.into_iter().map(|reader| reader.join().unwrap()).collect::<Vec<_>>(), receipts)
    });
    let mut refusals: BTreeMap<u16, u64> = BTreeMap::new();
    for status in receipts.iter().flat_map(|receipt| &receipt.2) {
        *refusals.entry(*status).or_default() += 1;
    }
    for transport in TRANSPORTS {
        let on_transport = || seen.iter().filter(|seen| seen.transport == transport);
        let mut statuses: BTreeMap<u16, u64> = BTreeMap::new();
        for (status, count) in on_transport().flat_map(|seen| &seen.statuses) {
            *statuses.entry(*status).or_default() += count;
        }
        let connections: u64 = on_transport().map(|seen| seen.connections).sum();
        println!(
            "{transport:?}: {} readers, {connections} exact resumes, responses {statuses:?}",
            on_transport().count()
        );
    }
    println!(
        "{kills} kills in {:?}: {} messages, {} receipts, refused in between {refusals:?}",
        began.elapsed(),
        seen[0].texts.len(),
        receipts.len()
    );
    for (number, reader) in seen.iter().enumerate() {
        assert!(reader.faults.is_empty(), "reader {number} ({:?}): {:#?}", reader.transport, reader.faults);
        assert!(
            reader.texts == seen[0].texts,
            "reader {number} ({:?}) saw another sequence than reader 0",
            reader.transport
        );
    }
    // Offsets count from 1.
    for (cursor, text, _) in &receipts {
        let offset: usize = cursor.rsplit('-').next().unwrap().parse().unwrap();
        assert_eq!(seen[0].texts.get(offset - 1), Some(text), "its receipt names {cursor}");
    }
    let mut texts = seen[0].texts.clone();
    texts.sort_unstable();
    texts.dedup();
    assert_eq!(texts.len(), seen[0].texts.len(), "a retried message is stored twice");
    assert_eq!(texts.len(), receipts.len() + 2 * kills + 1, "everything has a receipt");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn readers_miss_nothing_while_primaries_are_killed() {
    scenario(|runtime| primaries_are_killed(runtime, 32, 3));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn three_hundred_readers_and_twenty_kills_load_test() {
    scenario(|runtime| primaries_are_killed(runtime, 300, 20));
}

/// One client that behaves as a browser's `EventSource`.
#[derive(Default)]
struct Browser {
    texts: Vec<String>,
    /// For each reconnect, the `retry` delay in milliseconds and the time spent disconnected.
    returns: Vec<(u64, Duration)>,
    faults: Vec<String>,
}

fn browser(number: u64, ports: &Ports, channel: &Channel, there: &AtomicU64) -> Browser {
    let (mut browser, mut random, mut retry, mut last_id) =
        (Browser::default(), Random::of(number), 3_000, String::new());
    let mut left: Option<Instant> = None;
    loop {
        let field = if last_id.is_empty() { String::new() } else { format!("Last-Event-ID: {last_id}\r\n") };
        match open(ports.any(&mut random), "GET", &channel.below("events", ""), &field, "") {
            Some(mut body) if body.status == 200 => {
                let (mut kind, mut data) = (String::new(), String::new());
                while let Some(line) = body.line() {
                    match line.split_once(": ") {
                        Some(("retry", value)) => retry = value.parse().unwrap(),
                        Some(("event", value)) => kind = value.to_owned(),
                        Some(("id", value)) => last_id = value.to_owned(),
                        Some(("data", value)) => data = value.to_owned(),
                        _ if line.is_empty() && !data.is_empty() => {
                            let data = std::mem::take(&mut data);
                            match &std::mem::take(&mut kind)[..] {
                                "" => browser.texts.push(data),
                                "wrs.open" => {
                                    there.fetch_add(1, Ordering::SeqCst);
                                    if let Some(left) = left.take() {
                                        browser.returns.push((retry, left.elapsed()));
                                        if data != r#"{"resume":"exact","lost":0}"# {
                                            browser.faults.push(data);
                                        }
                                    }
                                }
                                "wrs.close" => {}
                                other => browser.faults.push(format!("{other} {data}")),
                            }
                        }
                        _ => {}
                    }
                    if browser.texts.last().is_some_and(|text| text == THE_END) {
                        return browser;
                    }
                }
            }
            Some(body) => {
                browser.faults.push(format!("the browser gives up permanently: {}", body.status));
                return browser;
            }
            None => browser.faults.push("no response".to_owned()),
        }
        left.get_or_insert_with(Instant::now);
        // Like a browser, wait for the last `retry` delay that the server sent. The server randomizes it to spread out
        // reconnects.
        thread::sleep(Duration::from_millis(retry));
    }
}

/// Restarts nodes one at a time, as `kubectl rollout restart` does. Each node is removed from the load balancer when it
/// stops being ready, and closes its streams after that.
fn nodes_are_restarted(runtime: &Runtime, browsers: u64, restarts: usize) {
    let mut cluster = Cluster::of(runtime, 3, &["WRS_DRAIN_DELAY=1000"]);
    let channel = cluster.node(0).create(CHANNEL);
    let (ports, there, stop) = (Ports::of(&cluster), AtomicU64::new(0), AtomicU64::new(0));
    let (seen, sent) = thread::scope(|scope| {
        let (ports, channel, there, stop) = (&ports, &channel, &there, &stop);
        let reading: Vec<_> =
            (0..browsers).map(|number| scope.spawn(move || browser(number, ports, channel, there))).collect();
        until("all browsers are connected", || (there.load(Ordering::SeqCst) >= browsers).then_some(()));
        let sending = scope.spawn(move || {
            let (mut random, mut count) = (Random::of(7), 0);
            while stop.load(Ordering::SeqCst) == 0 {
                post(ports, &mut random, channel, &count.to_string());
                count += 1;
                thread::sleep(2 * PACE);
            }
            count
        });
        for index in 0..restarts {
            let mut stopped = cluster.take(index);
            stopped.signal("TERM");
            until("the node is not ready", || (stopped.get("/readyz").status != 200).then_some(()));
            ports.set(index, 0);
            assert_eq!(stopped.wait().code(), Some(0));
            cluster.start(index);
            cluster.ready();
            ports.set(index, cluster.node(index).port);
            until("all browsers have reconnected", || {
                let clients = cluster.node(index).channel_data(channel)?["clients"].as_u64()?;
                (clients == browsers).then_some(())
            });
        }
        stop.store(1, Ordering::SeqCst);
        let sent = sending.join().unwrap();
        post(ports, &mut Random::of(8), channel, THE_END);
        (reading.into_iter().map(|reader| reader.join().unwrap()).collect::<Vec<_>>(), sent)
    });
    let mut wanted: Vec<String> = (0..sent).map(|number| number.to_string()).collect();
    wanted.push(THE_END.to_owned());
    let (mut seconds, mut longest, mut returns) = (BTreeMap::<u64, usize>::new(), Duration::ZERO, 0);
    for (number, browser) in seen.iter().enumerate() {
        assert!(browser.faults.is_empty(), "client {number}: {:?}", browser.faults);
        assert!(browser.texts == wanted, "client {number} has {} of {} messages", browser.texts.len(), wanted.len());
        for (_, away) in &browser.returns {
            *seconds.entry(away.as_secs()).or_default() += 1;
            longest = longest.max(*away);
            returns += 1;
        }
    }
    println!(
        "{browsers} clients, {restarts} restarts: {returns} returns, the longest after {longest:?}, by second {seconds:?}; {sent} messages, none missed"
    );
    assert!(returns >= browsers as usize / 4, "only {returns} browsers had to reconnect");
    let most = seconds.values().copied().max().unwrap_or_default();
    assert!(most <= returns / 2, "the browsers reconnect all at once: {seconds:?}");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn browsers_reconnect_gradually_when_a_node_is_restarted() {
    scenario(|runtime| nodes_are_restarted(runtime, 60, 1));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_thousand_browsers_and_a_rolling_restart_load_test() {
    scenario(|runtime| nodes_are_restarted(runtime, 1_000, 3));
}

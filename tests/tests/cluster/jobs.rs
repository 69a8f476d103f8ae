//! A work queue on real servers, while workers and nodes are killed.
//!
//! Every job that was acknowledged to its producer must be stored once and end acked or dead, and none may be leased after its ack.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, PATIENCE, Runtime, scenario, until};

use crate::durable::with_disks;

const JOBS_PER_REQUEST: u64 = 10;
/// Every worker fails on the jobs whose number is a multiple of this.
const POISON: u64 = 250;
/// A worker crashes while holding its next job, once it has handled this many.
const JOBS_PER_WORKER: u64 = 97;
const QUEUE: &str = r#"{"pattern":"work-queue","queue":{"lease":"1s","attempts":4,"backoff":"10ms"}}"#;

/// What the clients have seen of a job.
#[derive(Default, Debug)]
struct Job {
    cursor: Option<String>,
    leases: BTreeSet<String>,
    was_ack_sent: bool,
    acked_at: Option<Instant>,
}

struct Run {
    channel: Channel,
    total: u64,
    ports: Vec<AtomicU16>,
    next_port: AtomicU64,
    next_job: AtomicU64,
    /// Producers pause at this job number until the next kill is done.
    job_limit: AtomicU64,
    acks: AtomicU64,
    deaths: AtomicU64,
    is_over: AtomicBool,
    jobs: Mutex<BTreeMap<u64, Job>>,
}

/// Ends the threads even if an assertion fails.
struct EndOnDrop<'a>(&'a Run);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

/// Sends a request, and returns the status and body. Returns `None` if the connection fails.
fn call(conn: &mut BufReader<TcpStream>, head: &str, headers: &str, body: &str) -> Option<(u16, Value)> {
    let request = format!("{head} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    conn.get_mut().write_all(request.as_bytes()).ok()?;
    let lines: Vec<String> = conn.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = lines.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok())?;
    let mut body = vec![0; length];
    conn.read_exact(&mut body).ok()?;
    Some((lines[0][9..12].parse().unwrap(), serde_json::from_slice(&body).unwrap()))
}

impl Run {
    /// Connects to the next node that accepts. Returns `None` once the run has ended.
    fn connect(&self) -> Option<TcpStream> {
        while !self.is_over.load(SeqCst) {
            let port = self.ports[self.next_port.fetch_add(1, SeqCst) as usize % self.ports.len()].load(SeqCst);
            if let Some(Ok(stream)) = (port != 0).then(|| TcpStream::connect(("127.0.0.1", port))) {
                stream.set_nodelay(true).unwrap();
                stream.set_read_timeout(Some(PATIENCE)).unwrap();
                return Some(stream);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        None
    }

    /// Repeats a request, on other nodes too, until it gets 200 or 409.
    fn post(&self, conn: &mut Option<BufReader<TcpStream>>, path: &str, headers: &str, body: &str) -> Option<Value> {
        loop {
            let stream = match conn {
                Some(stream) => stream,
                None => conn.insert(BufReader::new(self.connect()?)),
            };
            match call(stream, &format!("POST {path}"), headers, body) {
                Some((200 | 409, body)) => return Some(body),
                Some((503 | 504, _)) | None => *conn = None,
                Some(other) => panic!("{path}: {other:?}"),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn produce(&self) -> Option<()> {
        let mut conn = None;
        loop {
            let first = Some(self.next_job.fetch_add(JOBS_PER_REQUEST, SeqCst)).filter(|first| *first < self.total)?;
            while first >= self.job_limit.load(SeqCst) && !self.is_over.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(5));
            }
            let body: String = (first..first + JOBS_PER_REQUEST).map(|job| format!("{job}\n")).collect();
            let headers = format!("Content-Type: application/x-ndjson\r\nIdempotency-Key: {first}\r\n");
            let receipt = self.post(&mut conn, &self.channel.below("messages", ""), &headers, &body)?;
            assert!(receipt["data"]["cursor"].is_string(), "{receipt}");
        }
    }

    /// Checks a leased task that was requested no earlier than `asked`, and returns its job number and lease.
    fn on_leased(&self, task: &Value, asked: Instant) -> (u64, String) {
        let number = task["data"].as_str().unwrap().parse().unwrap();
        let (cursor, lease) = (task["cursor"].as_str().unwrap(), task["lease"].as_str().unwrap());
        let mut jobs = self.jobs.lock().unwrap();
        let job = jobs.entry(number).or_default();
        assert_eq!(job.cursor.get_or_insert(cursor.to_owned()), cursor, "job {number} was stored twice");
        assert!(job.leases.insert(lease.to_owned()), "the lease {lease} was issued twice");
        assert!(job.acked_at.is_none_or(|at| at > asked), "job {number} was leased after its ack");
        (number, lease.to_owned())
    }

    /// Processes a job, and returns the command to send: `ack` or `nack`.
    fn work_on(&self, number: u64) -> &'static str {
        if number.is_multiple_of(POISON) {
            return "nack";
        }
        self.jobs.lock().unwrap().get_mut(&number).unwrap().was_ack_sent = true;
        "ack"
    }

    fn on_acked(&self, number: u64) {
        self.jobs.lock().unwrap().get_mut(&number).unwrap().acked_at.get_or_insert_with(Instant::now);
        self.acks.fetch_add(1, SeqCst);
    }

    /// Runs an HTTP worker until it crashes or the run ends.
    fn work_over_http(&self) -> Option<()> {
        let (mut conn, mut done) = (None, 0);
        while !self.is_over.load(SeqCst) {
            let asked = Instant::now();
            let tasks = self.post(&mut conn, &self.channel.below("leases", "&limit=4&wait=200ms"), "", "")?;
            let tasks: Vec<_> =
                tasks["data"].as_array().unwrap().iter().map(|task| self.on_leased(task, asked)).collect();
            for (number, lease) in tasks {
                done += 1;
                if done > JOBS_PER_WORKER {
                    self.deaths.fetch_add(1, SeqCst);
                    return None;
                }
                let command = self.work_on(number);
                let response =
                    self.post(&mut conn, &self.channel.below(&format!("leases/{lease}/{command}"), ""), "", "")?;
                if command == "ack" {
                    assert!(response["code"].is_null(), "{response}");
                    self.on_acked(number);
                }
            }
        }
        None
    }

    /// Runs a WebSocket worker until it crashes, or its connection ends or is idle.
    fn work_over_websocket(&self) -> Option<()> {
        let (asked, stream) = (Instant::now(), self.connect()?);
        let url = format!("ws://x{}", self.channel.path("&prefetch=8&confirm=true"));
        let Ok((mut socket, _)) = tungstenite::client(url, stream) else {
            std::thread::sleep(Duration::from_millis(20));
            return None;
        };
        socket.get_ref().set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let (mut unconfirmed, mut done) = (std::collections::VecDeque::new(), 0);
        loop {
            let tungstenite::Message::Text(text) = socket.read().ok()? else { continue };
            let object: Value = serde_json::from_str(&text).unwrap();
            if object["lease"].is_null() {
                if let ((number, "ack"), true) = (unconfirmed.pop_front().unwrap(), object["type"] == "ok") {
                    self.on_acked(number);
                }
                continue;
            }
            let (number, lease) = self.on_leased(&object, asked);
            done += 1;
            if done > JOBS_PER_WORKER {
                self.deaths.fetch_add(1, SeqCst);
                return None;
            }
            let command = self.work_on(number);
            unconfirmed.push_back((number, command));
            socket.send(json!({ command: lease }).to_string().into()).ok()?;
        }
    }

    fn get(&self, path: &str) -> Value {
        until("the queue can be read", || {
            let (status, body) = call(&mut BufReader::new(self.connect()?), &format!("GET {path}"), "", "")?;
            (status == 200).then(|| body["data"].clone())
        })
    }

    fn dead_jobs(&self) -> BTreeSet<u64> {
        let (mut dead, mut after) = (BTreeSet::new(), String::new());
        loop {
            let letters = self.get(&self.channel.below("dead", &format!("&limit=1000{after}")));
            let Some(last) = letters.as_array().unwrap().last() else { return dead };
            after = format!("&after={}", last["cursor"].as_str().unwrap());
            for letter in letters.as_array().unwrap() {
                assert!(dead.insert(letter["data"].as_str().unwrap().parse().unwrap()), "{letter} was stored twice");
            }
        }
    }
}

/// Runs `total` jobs through `nodes` nodes. Every second one of the `kills` kills all nodes at once.
fn run_jobs(runtime: &Runtime, nodes: usize, total: u64, kills: u64) {
    let (_dirs, mut cluster) = with_disks(runtime, &format!("jobs-{nodes}-{total}"), nodes, &[]);
    let run = &Run {
        channel: cluster.node(0).create(QUEUE),
        total,
        ports: cluster.running().map(|server| AtomicU16::new(server.port)).collect(),
        next_port: AtomicU64::new(0),
        next_job: AtomicU64::new(0),
        job_limit: AtomicU64::new(0),
        acks: AtomicU64::new(0),
        deaths: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
        jobs: Mutex::default(),
    };
    let start = Instant::now();
    let dead = std::thread::scope(|scope| {
        let _end = EndOnDrop(run);
        let producers: Vec<_> = (0..3).map(|_| scope.spawn(|| run.produce())).collect();
        for work in [Run::work_over_http, Run::work_over_websocket].repeat(4) {
            scope.spawn(move || {
                while !run.is_over.load(SeqCst) {
                    work(run);
                }
            });
        }
        let step = total / (kills + 1);
        for kill in 1..=kills {
            // Producers and workers are both busy at each kill.
            run.job_limit.store(step * kill + step / 2, SeqCst);
            until("producers have advanced", || (run.next_job.load(SeqCst) >= step * kill).then_some(()));
            let victims: Vec<_> =
                (0..nodes).filter(|index| kill % 2 == 0 || *index == kill as usize / 2 % nodes).collect();
            for index in &victims {
                run.ports[*index].store(0, SeqCst);
                cluster.kill(*index);
            }
            for index in victims {
                cluster.start(index);
                run.ports[index].store(cluster.node(index).port, SeqCst);
            }
            cluster.ready();
            until("workers have advanced", || (run.acks.load(SeqCst) >= step * kill * 8 / 10).then_some(()));
        }
        run.job_limit.store(total, SeqCst);
        for producer in producers {
            _ = producer.join().unwrap();
        }
        until("the queue is empty", || {
            let channel = run.get(&run.channel.resource());
            ["ready", "delayed", "leased"].iter().all(|state| channel[state] == 0).then_some(())
        });
        run.dead_jobs()
    });
    let jobs = run.jobs.lock().unwrap();
    for number in 0..total {
        let job = jobs.get(&number);
        match dead.contains(&number) {
            true => assert!(job.is_none_or(|job| job.acked_at.is_none()), "job {number} is acked and dead"),
            false => assert!(job.is_some_and(|job| job.was_ack_sent), "job {number} was lost: {job:?}"),
        }
    }
    let (deaths, seconds) = (run.deaths.load(SeqCst), start.elapsed().as_secs());
    assert!(deaths > 0 && dead.len() as u64 >= total / POISON);
    println!("{total} jobs on {nodes} nodes in {seconds} s: {} dead, {kills} kills, {deaths} workers died", dead.len());
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_job_is_lost_on_one_node() {
    scenario(|runtime| run_jobs(runtime, 1, 1_500, 2));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_job_is_lost_on_three_nodes() {
    scenario(|runtime| run_jobs(runtime, 3, 1_500, 2));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_hundred_thousand_jobs_on_one_node_load_test() {
    scenario(|runtime| run_jobs(runtime, 1, 100_000, 12));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_hundred_thousand_jobs_on_three_nodes_load_test() {
    scenario(|runtime| run_jobs(runtime, 3, 100_000, 12));
}

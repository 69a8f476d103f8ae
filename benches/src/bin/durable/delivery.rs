//! The time from a backend's publish to its arrival at a subscriber, and its CPU time, beside core NATS.

use std::cell::RefCell;
use std::io::{self, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::Value;
use wrs_benches::load::histogram::Histogram;
use wrs_benches::load::server::{Server, lift_file_limit};
use wrs_benches::load::shipped::{self, POST_LABEL};
use wrs_benches::load::tokens::jwt;
use wrs_benches::report::summary;

use crate::app::{self, App, CHAT, LOG, PLAIN};
use crate::driver::{self, Client, Connection, Limits, Messages, line, number, unexpected};
use crate::setup::{Setup, retry};

/// Each cell's name with its namespace.
pub(crate) const CELLS: [(&str, &str); 3] =
    [("delivery-plain", PLAIN), ("delivery-chat", CHAT), ("delivery-durable", LOG)];
const CHANNELS: usize = 1_000;
const SUBSCRIBERS_PER_CHANNEL: usize = 2;
const PUBLISHERS: usize = 64;
/// Publishes per second while the latency is measured.
const RATE: f64 = 2_000.0;
const WARM_UP: Duration = Duration::from_millis(500);
/// This byte and the send time in microseconds replace the sequence number of a payload.
const TIME_PREFIX: u8 = b'@';
const TIME_DIGITS: usize = SEQUENCE.len() - 1;
const SEQUENCE: &str = "#00000000000";

/// The clock of all clients, and the latencies that subscribers have seen.
#[derive(Clone)]
struct Stopwatch {
    origin: Instant,
    latencies: Rc<RefCell<Histogram>>,
}

impl Stopwatch {
    /// Returns a function that draws a channel, and makes a payload with the current time.
    fn messages(&self, namespace: &'static str, seed: usize) -> impl FnMut() -> (String, String) + use<> {
        let (origin, mut messages) = (self.origin, Messages::new(seed));
        move || {
            let time = format!("{}{:0TIME_DIGITS$}", char::from(TIME_PREFIX), origin.elapsed().as_micros());
            (format!("{namespace}:{}", messages.channel(CHANNELS)), messages.payload().replacen(SEQUENCE, &time, 1))
        }
    }
}

/// As a subscriber, it finds the payloads in any framing.
impl Client for Stopwatch {
    fn request(&mut self, _: &mut Vec<u8>) {}

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let Some(start) = input.iter().position(|byte| *byte == TIME_PREFIX).map(|at| at + 1) else {
            return Ok((input.len(), 0));
        };
        let Some(digits) = input.get(start..start + TIME_DIGITS) else { return Ok((0, 0)) };
        // The length of a WebSocket frame can be the same byte as the mark.
        let Some(sent) = number(digits) else { return Ok((start, 0)) };
        self.latencies.borrow_mut().add(self.origin.elapsed().saturating_sub(Duration::from_micros(sent as u64)));
        Ok((start + TIME_DIGITS, 1))
    }
}

/// Publishes what `message` returns, which is a channel and a payload.
struct Poster<F> {
    token: String,
    keys: shipped::Keys,
    message: F,
}

impl<F: FnMut() -> (String, String)> Client for Poster<F> {
    fn request(&mut self, out: &mut Vec<u8>) {
        let (channel, payload) = (self.message)();
        shipped::post(&self.token, &mut self.keys, &channel, &payload, out);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        shipped::parse_response(input)
    }
}

struct NatsPublisher<F>(F);

impl<F: FnMut() -> (String, String)> Client for NatsPublisher<F> {
    fn request(&mut self, out: &mut Vec<u8>) {
        let (subject, payload) = (self.0)();
        let _ = write!(out, "PUB {subject} {}\r\n{payload}\r\n", payload.len());
    }

    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        match line(input) {
            None => Ok((0, 0)),
            Some((b"+OK", length)) => Ok((length, 1)),
            Some((b"PING", length)) => out.write_all(b"PONG\r\n").map(|()| (length, 0)),
            Some(_) => Err(unexpected(input)),
        }
    }
}

struct Clients {
    publishers: Vec<Connection>,
    subscribers: Vec<Connection>,
}

impl Clients {
    fn connect(
        publisher: impl Fn(usize) -> io::Result<Connection>,
        subscriber: impl Fn(usize) -> io::Result<Connection>,
    ) -> io::Result<Clients> {
        let subscribers = (0..CHANNELS * SUBSCRIBERS_PER_CHANNEL).map(subscriber).collect::<io::Result<_>>()?;
        Ok(Clients { subscribers, publishers: (0..PUBLISHERS).map(publisher).collect::<io::Result<_>>()? })
    }

    /// Returns the p50 and p99 in microseconds at [`RATE`], and the thousands of publishes per CPU-second at saturation.
    fn measure(mut self, server: &Server, stopwatch: &Stopwatch, duration: Duration) -> io::Result<[f64; 3]> {
        let mut run = |rate, duration| {
            let (limits, copies) = (Limits { duration, messages: u64::MAX }, SUBSCRIBERS_PER_CHANNEL as u64);
            driver::publish_to(&mut self.publishers, 1, rate, limits, &mut self.subscribers, copies)
        };
        run(Some(RATE), WARM_UP)?;
        stopwatch.latencies.take();
        run(Some(RATE), duration)?;
        let latencies = stopwatch.latencies.take();
        let [p50, p99] = [0.5, 0.99].map(|share| latencies.percentile(share).as_secs_f64() * 1e6);
        let (before, outcome) = (server.process().total_cpu()?, run(None, duration)?);
        let cpu = server.process().total_cpu()?.saturating_sub(before);
        Ok([p50, p99, outcome.confirmed as f64 / cpu.as_secs_f64() / 1e3])
    }
}

fn measure_wrs(setup: &Setup, namespace: &'static str, stopwatch: &Stopwatch) -> io::Result<[f64; 3]> {
    let scratch = setup.scratch()?;
    let app = App::start(setup, &scratch, &[])?;
    retry(|| app.manage("POST", &format!("/channels/{namespace}:0/messages"), "first"))?;
    let publisher = |index| {
        let poster = Poster {
            keys: shipped::Keys::new(1),
            token: jwt("backend", Value::Null),
            message: stopwatch.messages(namespace, index),
        };
        Ok(Connection::new(driver::connect(app.address())?, poster))
    };
    let subscriber =
        |index| app::user(app.address(), index, Some(&format!("{namespace}:{}", index % CHANNELS)), stopwatch.clone());
    Clients::connect(publisher, subscriber)?.measure(&app.server, stopwatch, setup.duration)
}

fn measure_nats(setup: &Setup, program: &str, stopwatch: &Stopwatch) -> io::Result<[f64; 3]> {
    let command = format!("{program} --addr 127.0.0.1 --port {{port}} --log /dev/null");
    let server = Server::start(&command, setup.server_core, false, &[])?;
    let connect = |is_verbose: bool, subscription: &str| -> io::Result<TcpStream> {
        let mut stream = driver::connect(server.address)?;
        stream.write_all(format!("CONNECT {{\"verbose\":{is_verbose}}}\r\n{subscription}PING\r\n").as_bytes())?;
        driver::read_until(&mut stream, Vec::new(), "PONG\r\n").map(|_| stream)
    };
    let publisher = |index| Ok(Connection::new(connect(true, "")?, NatsPublisher(stopwatch.messages(PLAIN, index))));
    let subscriber = |index| {
        Ok(Connection::new(connect(false, &format!("SUB {PLAIN}:{} 1\r\n", index % CHANNELS))?, stopwatch.clone()))
    };
    Clients::connect(publisher, subscriber)?.measure(&server, stopwatch, setup.duration)
}

pub(crate) fn run(setup: &Setup) -> io::Result<()> {
    let cells = CELLS.into_iter().filter(|(name, _)| setup.wants(name));
    let mut rows: Vec<_> = cells.map(|(name, namespace)| (name, Some(namespace), Vec::new())).collect();
    if rows.is_empty() {
        return Ok(());
    }
    lift_file_limit()?;
    rows.extend(setup.nats.as_ref().map(|_| ("NATS", None, Vec::new())));
    let stopwatch = Stopwatch { origin: Instant::now(), latencies: Rc::default() };
    for _ in 0..setup.rounds {
        for (_, namespace, samples) in &mut rows {
            samples.push(match namespace {
                Some(namespace) => measure_wrs(setup, namespace, &stopwatch)?,
                None => measure_nats(setup, setup.nats.as_deref().unwrap_or_default(), &stopwatch)?,
            });
        }
    }
    let head = "| Cell | Clients | p50 µs | p99 µs | Thousands of publishes per CPU-second |";
    writeln!(io::stdout(), "\n{head}\n|---|---|--:|--:|--:|")?;
    rows.iter().try_for_each(|(name, namespace, samples)| {
        let label = if namespace.is_some() { POST_LABEL } else { "`PUB` with `+OK`" };
        let column = |index| {
            let values: Vec<f64> = samples.iter().filter_map(|sample| sample.get(index).copied()).collect();
            summary(&values, |value| format!("{value:.1}")).unwrap_or_default()
        };
        writeln!(io::stdout(), "| {name} | {PUBLISHERS} × {label} | {} |", [0, 1, 2].map(column).join(" | "))
    })
}

//! Fan-out to the subscribers of one channel over HTTP/1.1, HTTP/2 and gRPC.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use wrs_benches::backend;
use wrs_benches::load::conn;
use wrs_benches::load::driver::{self, Client, Connection, Limits};
use wrs_benches::load::frame::{self, Template};
use wrs_benches::load::service::Room;

use crate::http2::Http2Subscriber;
use crate::run::{API_TOKEN, Run, print_ratio};
use crate::subscription::Subscription;

const NAMESPACES: &str = r#"{"bench":{"pattern":"pub-sub"}}"#;
const CHANNEL: &str = "bench:fanout";
const SUBSCRIBERS: usize = 500;
const MESSAGE_SIZE: usize = 64;

#[derive(Clone, Copy)]
enum Transport {
    SseHttp1,
    SseHttp2 { streams: usize },
    Grpc { streams: usize },
}

/// The first transport is the baseline.
const TRANSPORTS: [Transport; 5] = [
    Transport::SseHttp1,
    Transport::SseHttp2 { streams: 1 },
    Transport::SseHttp2 { streams: 50 },
    Transport::Grpc { streams: 1 },
    Transport::Grpc { streams: 50 },
];

pub fn run(run: &Run) -> io::Result<()> {
    if !run.wants("fanout") {
        return Ok(());
    }
    for batch in [1, 32] {
        let [baseline, others @ ..] = run.rotate(TRANSPORTS, |transport| measure(run, transport, batch))?;
        for (transport, rates) in TRANSPORTS.iter().skip(1).zip(others) {
            let (name, streams) = (transport.name(), transport.streams());
            let name = format!("{name} ÷ {}, {streams} per connection, {batch} per write", Transport::SseHttp1.name());
            print_ratio(&name, "≥ 0.5", "deliveries", &rates, &baseline)?;
        }
    }
    Ok(())
}

/// Returns deliveries per CPU-second.
fn measure(run: &Run, transport: Transport, batch: u64) -> io::Result<f64> {
    let server = run.start_relay(&[("WRS_GRPC", "true"), ("WRS_NAMESPACES", NAMESPACES)])?;
    let mut publisher = [Publisher::connect(server.address, batch)?];
    let (streams, copies) = (transport.streams(), SUBSCRIBERS as u64);
    let subscribers = (0..SUBSCRIBERS / streams).map(|_| transport.connect(server.address));
    let mut subscribers = subscribers.collect::<io::Result<Vec<_>>>()?;
    // Sends the requests and waits for the `open` event of every stream.
    driver::publish(&mut subscribers, streams as u64, None, Limits { duration: Duration::MAX, messages: copies })?;

    let mut publish = |duration| {
        let (start, mut deliveries) = (Instant::now(), 0);
        // Each batch is delivered before the next is written, so that the server cannot combine batches.
        let limits = Limits { duration: Duration::MAX, messages: batch };
        while start.elapsed() < duration {
            driver::publish_to(&mut publisher, batch, None, limits, &mut subscribers, copies)?;
            deliveries += batch * copies;
        }
        io::Result::Ok(deliveries)
    };
    publish(run.warm_up())?;
    let before = server.process().cpu()?;
    let deliveries = publish(run.duration())?;
    Ok(deliveries as f64 / server.process().cpu()?.saturating_sub(before).as_secs_f64())
}

impl Transport {
    fn name(self) -> &'static str {
        match self {
            Transport::SseHttp1 => "SSE over HTTP/1.1",
            Transport::SseHttp2 { .. } => "SSE over HTTP/2",
            Transport::Grpc { .. } => "gRPC",
        }
    }

    /// Subscribers per connection.
    fn streams(self) -> usize {
        match self {
            Transport::SseHttp1 => 1,
            Transport::SseHttp2 { streams } | Transport::Grpc { streams } => streams,
        }
    }

    fn connect(self, address: SocketAddr) -> io::Result<Connection> {
        let (socket, events) = (driver::connect(address)?, format!("/channels/{CHANNEL}/events"));
        let bearer = format!("Bearer {API_TOKEN}");
        let common = [(":scheme", "http"), (":authority", "127.0.0.1"), ("authorization", bearer.as_str())];
        Ok(match self {
            Transport::SseHttp1 => {
                let request = backend::request("GET", &events, Some(API_TOKEN), "");
                Connection::new(socket, Http1Subscriber { request, subscription: Subscription::default() })
            }
            Transport::SseHttp2 { streams } => {
                let headers = [&[(":method", "GET"), (":path", events.as_str())][..], &common].concat();
                Connection::new(socket, Http2Subscriber::new(&headers, Vec::new(), streams))
            }
            Transport::Grpc { streams } => {
                let call = [(":method", "POST"), (":path", "/wrs.v1.Relay/Subscribe")];
                let headers =
                    [&call[..], &common, &[("content-type", "application/grpc"), ("te", "trailers")]].concat();
                Connection::new(socket, Http2Subscriber::new(&headers, grpc_subscription(), streams))
            }
        })
    }
}

/// `Subscription { channels: [CHANNEL] }` as an uncompressed gRPC message.
fn grpc_subscription() -> Vec<u8> {
    const CHANNELS_TAG: u8 = 0x0A;
    let message = [&[CHANNELS_TAG, CHANNEL.len() as u8], CHANNEL.as_bytes()].concat();
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()
}

struct Http1Subscriber {
    request: Vec<u8>,
    subscription: Subscription,
}

impl Client for Http1Subscriber {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.request);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        Ok((input.len(), self.subscription.receive(input)?))
    }
}

/// A WebSocket that writes `batch` messages at once and counts its own copies.
struct Publisher {
    template: Template,
    batch: u64,
    sent: u64,
}

impl Publisher {
    fn connect(address: SocketAddr, batch: u64) -> io::Result<Connection> {
        let mut socket = driver::connect(address)?;
        let room = Room::plain(address, format!("/channels/{CHANNEL}/connect?auth={API_TOKEN}"));
        let input = conn::upgrade(&mut socket, &room)?;
        let publisher = Publisher { template: Template::new(MESSAGE_SIZE), batch, sent: 0 };
        Ok(Connection::new(socket, publisher).with_input(input))
    }
}

impl Client for Publisher {
    fn request(&mut self, out: &mut Vec<u8>) {
        for sequence in self.sent..self.sent + self.batch {
            self.template.encode(sequence, out);
        }
        self.sent += self.batch;
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let mut count = 0;
        Ok((frame::scan(input, |_, _| count += 1)?, count))
    }
}

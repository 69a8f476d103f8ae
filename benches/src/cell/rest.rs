//! HTTP API throughput on keep-alive connections, with or without pipelining, and with a given number of existing
//! channels.

use super::Outcome;
use super::span::{DRAIN_TIMEOUT, Span};
use crate::load::conn::{READ_SIZE, head_end};
use crate::load::histogram::Histogram;
use crate::load::poll::Poll;
use crate::load::service::Service;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// The maximum number of channels that the GET requests cycle through.
const VISITED_MAX: usize = 1000;

/// The request to measure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Call {
    /// `GET /channels/{id}`.
    Get,
    /// `POST /channels`.
    Create,
}

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Rest {
    /// The request to measure.
    pub call: Call,
    /// The number of connections.
    pub clients: usize,
    /// Requests in flight per connection. 1 disables pipelining.
    pub depth: usize,
    /// The number of channels to create before the measurement.
    pub present: usize,
}

struct Client {
    socket: TcpStream,
    outgoing: Vec<u8>,
    inbox: Vec<u8>,
    sent_at: VecDeque<Instant>,
}

/// The requests that clients cycle through.
struct Script {
    requests: Vec<Vec<u8>>,
    next: usize,
}

impl Script {
    fn create(address: SocketAddr) -> Self {
        let body = r#"{"pattern":"pub-sub"}"#;
        let head = format!("POST /channels HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        Self { requests: vec![request.into_bytes()], next: 0 }
    }

    fn get(address: SocketAddr, ids: &[String]) -> Self {
        let request = |id: &String| format!("GET /channels/{id} HTTP/1.1\r\nHost: {address}\r\n\r\n").into_bytes();
        Self { requests: ids.iter().map(request).collect(), next: 0 }
    }

    fn append(&mut self, out: &mut Vec<u8>) {
        if let Some(request) = self.requests.get(self.next) {
            out.extend_from_slice(request);
        }
        self.next = (self.next + 1) % self.requests.len().max(1);
    }
}

impl Rest {
    /// Runs the workload, and counts responses. A latency is the time from a request to its response.
    ///
    /// # Errors
    /// Fails if a connection fails or closes, or if the server is not wrs.
    pub fn run(&self, service: Service, mut span: Span) -> io::Result<Outcome> {
        let Service::Relay(address) = service else { return Err(io::Error::other("a peer has no REST")) };
        let mut ids = Vec::new();
        let present = self.present.max(usize::from(self.call == Call::Get));
        if present > 0 {
            let filler = Self { call: Call::Create, clients: 4, depth: 16, present: 0 };
            let mut wanted = |asked, _| Ok(asked < present as u64);
            filler.exchange(address, Script::create(address), &mut wanted, &mut |location| {
                if ids.len() < VISITED_MAX {
                    ids.extend(location.rsplit('/').next().map(str::to_owned));
                }
            })?;
        }
        let script = match self.call {
            Call::Create => Script::create(address),
            Call::Get => Script::get(address, &ids),
        };
        span.restart();
        let mut wanted = |_, completed| span.is_running(Instant::now(), completed);
        let (lost, times) = self.exchange(address, script, &mut wanted, &mut |_| ())?;
        span.outcome(lost, times, vec![format!("at least {present} channels before")])
    }

    /// Keeps requests in flight while `wanted(requests, responses)` returns true.
    fn exchange(
        &self,
        address: SocketAddr,
        mut script: Script,
        wanted: &mut dyn FnMut(u64, u64) -> io::Result<bool>,
        created: &mut dyn FnMut(&str),
    ) -> io::Result<(u64, Histogram)> {
        let mut poll = Poll::new()?;
        let open = |key: usize| {
            let socket = TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            poll.add(&socket, key)?;
            Ok(Client { socket, outgoing: Vec::new(), inbox: Vec::new(), sent_at: VecDeque::new() })
        };
        let mut clients: Vec<Client> = (0..self.clients.max(1)).map(open).collect::<io::Result<_>>()?;
        let (mut buffer, mut ready, mut times) = (vec![0; READ_SIZE], Vec::new(), Histogram::default());
        let (mut asked, mut completed, mut failed) = (0_u64, 0_u64, 0_u64);
        for client in &mut clients {
            asked += client.ask(self.depth, &mut script)?;
        }
        let mut progress = Instant::now();
        while completed < asked && progress.elapsed() < DRAIN_TIMEOUT {
            let is_running = wanted(asked, completed)?;
            poll.wait(Duration::from_millis(100), &mut ready)?;
            for &key in &ready {
                let Some(client) = clients.get_mut(key) else { continue };
                let now = Instant::now();
                let before = completed;
                client.receive(&mut buffer, |since, accepted, location| {
                    times.add(now.saturating_duration_since(since));
                    completed += 1;
                    failed += u64::from(!accepted);
                    created(location);
                })?;
                let more = if is_running { completed - before } else { 0 };
                asked += client.ask(more as usize, &mut script)?;
                progress = now;
            }
        }
        Ok((asked - completed + failed, times))
    }
}

impl Client {
    /// Sends `count` requests in one write, and returns their number.
    fn ask(&mut self, count: usize, script: &mut Script) -> io::Result<u64> {
        for _ in 0..count {
            script.append(&mut self.outgoing);
            self.sent_at.push_back(Instant::now());
        }
        if count == 0 {
            return Ok(0);
        }
        // A pipeline is far smaller than the socket's buffer, so a write that would block is treated as an error.
        self.socket.write_all(&self.outgoing)?;
        self.outgoing.clear();
        Ok(count as u64)
    }

    /// Calls `each(sent_at, accepted, location)` for every complete response.
    fn receive(&mut self, buffer: &mut [u8], mut each: impl FnMut(Instant, bool, &str)) -> io::Result<()> {
        match self.socket.read(buffer) {
            Ok(0) => return Err(io::Error::other("the server has closed")),
            Ok(taken) => self.inbox.extend_from_slice(buffer.get(..taken).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
        let mut rest = self.inbox.as_slice();
        while let Some((head, body)) = head_end(rest).and_then(|end| rest.split_at_checked(end)) {
            let head = String::from_utf8_lossy(head);
            let size = header(&head, "content-length").parse().map_err(|_| io::Error::other("no Content-Length"))?;
            let Some((_, next)) = body.split_at_checked(size) else { break };
            let accepted = head.starts_with("HTTP/1.1 200 ") || head.starts_with("HTTP/1.1 201 ");
            let since = self.sent_at.pop_front().ok_or_else(|| io::Error::other("an answer to no request"))?;
            each(since, accepted, header(&head, "location"));
            rest = next;
        }
        let used = self.inbox.len() - rest.len();
        self.inbox.drain(..used);
        Ok(())
    }
}

/// Returns the value of a header, or an empty string if it is missing.
fn header<'a>(head: &'a str, name: &str) -> &'a str {
    let mut fields = head.split("\r\n").filter_map(|line| line.split_once(':'));
    fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value.trim())
}

//! Runs the users' scripts, which are futures, on the simulated clock, and gives them connections.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use serde_json::Value;
use wrs_core::unstable::codec::deflate::Inflate;

use super::servers::Servers;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::shared_sim::connection::API_TOKEN;
use crate::sim::{MILLI, Random, SECOND};

pub(super) type Script<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>;

/// No response takes longer, apart from its `wait`.
pub(super) const RESPONSE_TIME_MAX: u64 = 8 * SECOND;

pub(super) struct Stage {
    servers: RefCell<Box<dyn Servers>>,
    random: RefCell<Random>,
    /// The longest time for which a client does not read.
    tick: u64,
    /// When the script that has just been polled continues.
    wake_at: Cell<u64>,
}

impl Stage {
    pub(super) fn new(servers: Box<dyn Servers>, random: Random, tick: u64) -> Self {
        Stage { servers: RefCell::new(servers), random: RefCell::new(random), tick, wake_at: Cell::new(0) }
    }

    /// Runs all scripts to their end, or until one fails.
    pub(super) fn run(&self, scripts: Vec<Script>) -> Result<(), String> {
        let mut scripts: Vec<_> = scripts.into_iter().map(|script| (0, script)).collect();
        while let Some(index) = (0..scripts.len()).min_by_key(|index| scripts[*index].0) {
            while self.now() < scripts[index].0 {
                let next = scripts[index].0.min(self.now() + self.tick);
                self.servers.borrow_mut().run_until(next)?;
            }
            match scripts[index].1.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending => scripts[index].0 = self.wake_at.get(),
                Poll::Ready(result) => {
                    result?;
                    drop(scripts.remove(index));
                }
            }
        }
        Ok(())
    }

    pub(super) fn now(&self) -> u64 {
        self.servers.borrow().now()
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        *self.random.borrow_mut().pick(choices).unwrap()
    }

    pub(super) fn set_running(&self, node: usize, is_running: bool) {
        self.servers.borrow_mut().set_running(node, is_running);
    }

    pub(super) async fn sleep_until(&self, time: u64) {
        self.wake_at.set(time);
        poll_fn(|_| if self.now() < time { Poll::Pending } else { Poll::Ready(()) }).await
    }

    fn open(&self, request: String) -> Connection<'_> {
        let mut servers = self.servers.borrow_mut();
        let number = servers.open(&mut self.random.borrow_mut());
        servers.write(number, request.into_bytes());
        Connection { stage: self, number, stream: Stream::default(), pause: MILLI }
    }

    /// Sends a request with the API token. `line` is its method and target.
    pub(super) fn send(&self, line: &str, body: &str) -> Connection<'_> {
        let headers = format!("Host: a\r\nAuthorization: Bearer {API_TOKEN}\r\nContent-Length: {}", body.len());
        self.open(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}"))
    }

    /// Returns the status and the body of the response.
    pub(super) async fn request(&self, line: &str, body: &str) -> Result<(u16, Value), String> {
        match self.send(line, body).next(self.now() + RESPONSE_TIME_MAX).await {
            Some(Received::Response(status, body)) => Ok((status, body)),
            other => Err(format!("{line} got {other:?}")),
        }
    }

    /// Like [`Stage::request`], for a request that must succeed.
    pub(super) async fn call(&self, line: &str, body: &str) -> Result<Value, String> {
        match self.request(line, body).await? {
            (200 | 201, body) => Ok(body),
            (status, body) => Err(format!("{line} got {status}: {body}")),
        }
    }

    pub(super) async fn websocket(&self, target: &str, token: &str) -> Result<Connection<'_>, String> {
        let mut socket = self.open(upgrade(target, &format!("Authorization: Bearer {token}\r\n")));
        match socket.next(self.now() + RESPONSE_TIME_MAX).await {
            Some(Received::Response(101, _)) => Ok(socket),
            other => Err(format!("the handshake for {target} got {other:?}")),
        }
    }
}

#[derive(PartialEq, Debug)]
pub(super) enum Received {
    Response(u16, Value),
    /// A WebSocket's message. One that is not JSON is a string.
    Message(Value),
    Close(u16),
}

/// A client's end of a connection. Dropping it disconnects.
pub(super) struct Connection<'a> {
    stage: &'a Stage,
    number: usize,
    stream: Stream,
    /// The time until the next read. It grows while nothing arrives.
    pause: u64,
}

impl Connection<'_> {
    pub(super) fn send(&mut self, message: &Value) {
        self.write_frame(0x81, message.to_string().as_bytes());
        self.pause = MILLI;
    }

    fn write_frame(&self, first: u8, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame(&mut bytes, first, payload, [1, 2, 3, 4]);
        self.stage.servers.borrow_mut().write(self.number, bytes);
    }

    fn read(&self) -> Vec<u8> {
        self.stage.servers.borrow_mut().read(self.number)
    }

    /// Returns false at the deadline.
    async fn pause(&mut self, deadline: u64) -> bool {
        let now = self.stage.now();
        self.stage.sleep_until(deadline.min(now + self.pause)).await;
        self.pause = self.stage.tick.min(2 * self.pause);
        now < deadline
    }

    /// Returns `None` if nothing has arrived by the deadline. It responds to pings.
    pub(super) async fn next(&mut self, deadline: u64) -> Option<Received> {
        loop {
            self.stream.feed(&self.read());
            let piece = if self.stream.is_cut() { self.stream.next(&mut Inflate::new()).unwrap() } else { None };
            match piece {
                Some(Piece::Response(response)) => {
                    let body = serde_json::from_slice(&response.body).unwrap_or_default();
                    return Some(Received::Response(response.status, body));
                }
                Some(Piece::Frame(0x89, payload)) => self.write_frame(0x8A, &payload),
                Some(Piece::Frame(0x88, payload)) => {
                    return Some(Received::Close(payload.first_chunk().copied().map_or(0, u16::from_be_bytes)));
                }
                Some(Piece::Frame(_, payload)) => {
                    let text = || String::from_utf8_lossy(&payload).into();
                    return Some(Received::Message(serde_json::from_slice(&payload).unwrap_or_else(|_| text())));
                }
                None if self.pause(deadline).await => {}
                None => return None,
            }
        }
    }

    /// For a response that does not end: returns what has arrived once it contains `text`, or at the deadline.
    pub(super) async fn read_until(&mut self, text: &str, deadline: u64) -> String {
        let mut received = String::new();
        loop {
            let bytes = self.read();
            received += &String::from_utf8_lossy(&bytes);
            if !bytes.is_empty() && received.contains(text) || !self.pause(deadline).await {
                return received;
            }
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stage.servers.borrow_mut().close(self.number);
        }
    }
}

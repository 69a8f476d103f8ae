//! The loop that advances the simulation, polls the clients and adds new ones.

use serde_json::Value;

use super::connection::{Connection, Reply, Target};
use super::context::{Client, Context, Kind, Phase, text};
use super::publishers::{Pipeline, Post};
use super::readers::Poll;
use super::workers::HttpWorker;
use crate::sim::{MILLI, SECOND};

/// The interval at which clients are polled.
const TICK: u64 = 20 * MILLI;
/// A new client arrives once in this many ticks, on average.
const TICKS_PER_CLIENT: u64 = 8;
/// How long a healed cluster may take to satisfy a condition.
const TIMEOUT: u64 = 60 * SECOND;
const RETRY_DELAY: u64 = 300 * MILLI;

pub(super) struct Driver {
    pub(super) cx: Context,
    clients: Vec<Box<dyn Client>>,
}

impl Driver {
    pub(super) fn new(cx: Context) -> Driver {
        Driver { cx, clients: Vec::new() }
    }

    pub(super) fn add(&mut self, client: impl Client + 'static) {
        self.clients.push(Box::new(client));
    }

    pub(super) fn add_any(&mut self) {
        let cx = &mut self.cx;
        let history = cx.pick(&Kind::HISTORIES);
        let any = cx.pick(&Kind::ALL);
        self.clients.push(match cx.below(5) {
            0 => Box::new(Poll::new(cx, history)),
            1 => Box::new(HttpWorker::new(cx)),
            2 if any != Kind::Closable => Box::new(Pipeline::new(cx, any)),
            _ => Box::new(Post::new(cx, any, false)),
        });
    }

    /// Polls all clients, and runs the simulation for `span`.
    pub(super) fn step(&mut self, span: u64) -> Result<(), String> {
        for mut client in std::mem::take(&mut self.clients) {
            if !client.poll(&mut self.cx)? {
                self.clients.push(client);
            }
        }
        self.cx.world.run_for(span);
        self.cx.world.state.model.violation.clone().map_or(Ok(()), Err)
    }

    fn tick(&mut self) -> Result<(), String> {
        let is_busy = self.cx.phase == Phase::Faults && self.cx.channels.len() == Kind::ALL.len();
        if is_busy && self.cx.below(TICKS_PER_CLIENT) == 0 {
            self.add_any();
        }
        self.step(TICK)
    }

    pub(super) fn run_for(&mut self, span: u64) -> Result<(), String> {
        (0..span / TICK).try_for_each(|_| self.tick())
    }

    /// Repeats `check` until its inner result is `Ok`, for at most `TIMEOUT`. An outer error ends the run at once.
    pub(super) fn eventually<T>(
        &mut self,
        mut check: impl FnMut(&mut Driver) -> Result<Result<T, String>, String>,
    ) -> Result<T, String> {
        let deadline = self.cx.now() + TIMEOUT;
        loop {
            match check(self)? {
                Err(_) if self.cx.now() < deadline => self.run_for(RETRY_DELAY)?,
                result => return result,
            }
        }
    }

    /// Waits until every client has finished, except those that stay until the last phase.
    pub(super) fn wait_for_clients(&mut self) -> Result<(), String> {
        self.eventually(|driver| {
            let is_ending = driver.cx.phase == Phase::Ending;
            let client = driver.clients.iter().find(|client| is_ending || !client.stays_until_the_end());
            Ok(client.map_or(Ok(()), |client| Err(format!("{client:?} is stuck"))))
        })
    }

    /// Invariant: after a fault, every shard accepts a publish, and the subscribers receive all of them. This is checked in each
    /// round, because the next fault could hide a stalled shard.
    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        let line = format!("POST {}", self.cx.path(Kind::Complete, "/messages"));
        let mut offset = 0;
        for slot in self.cx.world.state.running_slots() {
            for shard in 0..usize::from(self.cx.world.state.plan.shards[slot]) {
                let message = self.cx.new_message().replace(' ', "-");
                let receipt = self.request(Some((slot, shard)), &line, &message)?;
                let ledger = self.cx.ledger(Kind::Complete);
                offset = ledger.offset(&text(&receipt["data"]["cursor"]))?;
                ledger.record(offset, &message)?;
            }
        }
        self.eventually(|driver| {
            let client = driver.clients.iter().find(|client| !client.has_read(offset));
            Ok(client.map_or(Ok(()), |client| Err(format!("offset {offset} does not reach {client:?}"))))
        })
    }

    fn reply(&mut self, target: Target, line: &str, body: &str) -> Result<Reply, String> {
        // A message is repeated until it has a receipt, and must be stored once.
        let is_publish = line.starts_with("POST") && line.contains("/messages");
        let headers = &if is_publish { format!("Idempotency-Key: {body}\r\n") } else { String::new() };
        let mut connection = Connection::request(&mut self.cx.world, target, line, headers, body);
        loop {
            match connection.reply(&mut self.cx.world) {
                Some(reply) => return Ok(reply),
                None => self.tick()?,
            }
        }
    }

    /// Repeats a request until it succeeds, on `target` or anywhere. Returns the body of the response.
    pub(super) fn request(&mut self, target: Option<Target>, line: &str, body: &str) -> Result<Value, String> {
        self.eventually(|driver| {
            let target = target.unwrap_or_else(|| driver.cx.target());
            let reply = driver.reply(target, line, body)?;
            let error = format!("{line} on {target:?} got {reply:?}");
            match reply.status {
                200 | 201 => Ok(Ok(reply.body)),
                // Permitted by docs/errors.md#status-codes: an earlier attempt with an unknown outcome may have deleted the
                // channel.
                404 if line.starts_with("DELETE") => Ok(Ok(reply.body)),
                _ if reply.is_temporary() => Ok(Err(error)),
                _ => Err(error),
            }
        })
    }
}

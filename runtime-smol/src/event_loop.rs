//! A shard's event loop: it waits, passes the events to the driver and writes the output.
//!
//! An iteration reads each ready socket once, or to the end of one large frame, so that no client delays the others.
//! The resulting output is written with one system call per socket, when the coalescer says that it is due.

use std::io;

use wrs_core::host::Machine;
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_node::net::tcp;
use wrs_node::net::watch::Watched;
use wrs_node::process::clock;

use crate::poll::{self, Events, Poll, Ready};
use crate::tasks::Tasks;

/// The most consecutive reads of one socket. Several reads are made for a link, which carries the messages of many
/// clients, for a socket that is about to time out, and for the rest of a large frame.
const READS_MAX: usize = 16;
/// After a wait with this many deferred reads of new connections, established clients may be ready behind them. An iteration then
/// polls again, at most `POLLS_MAX` times.
const CROWD_MIN: usize = 512;
const POLLS_MAX: usize = 16;

/// The driver for sockets on a poller.
type Driver<M> = wrs_node::shard::driver::Driver<M, Poll>;

/// A shard's driver, and the poller and buffers that its loop uses.
pub(crate) struct EventLoop<M> {
    driver: Driver<M>,
    poll: Poll,
    tasks: Tasks,
    buffer: Vec<u8>,
    /// The sockets that are being written. It is empty between calls, and kept to reuse its allocation.
    writing: Vec<ConnId>,
}

impl<M: Machine> EventLoop<M> {
    /// Creates the loop for a shard that waits in `poll`.
    pub(crate) fn new(driver: Driver<M>, poll: Poll, tasks: Tasks) -> Self {
        let buffer = vec![0; driver.read_buffer()];
        EventLoop { driver, poll, tasks, buffer, writing: Vec::new() }
    }

    /// Runs until all shards have drained. Returns the reason if the node has failed.
    pub(crate) fn run(mut self) -> io::Result<Option<String>> {
        let (mut events, mut now) = (Events::default(), clock::now());
        while !self.driver.host.all_stopped() {
            self.poll.wait(&mut events, self.driver.wait_deadline(now))?;
            now = clock::now();
            self.iterate(now, &mut events);
        }
        Ok(self.driver.host.failure)
    }

    fn iterate(&mut self, now: Time, events: &mut Events) {
        self.tasks.run_ready();
        let mut inputs = self.driver.begin_iteration(now, |driver| write_full(driver, &mut self.writing, now));
        for polls in 0..=POLLS_MAX {
            let deferred = self.driver.deferred_reads();
            for event in events.iter() {
                inputs += 1;
                match poll::port(event.key) {
                    Some(port) => self.driver.accept(now, port),
                    None => self.ready(now, event),
                }
            }
            if polls == POLLS_MAX || self.driver.deferred_reads() - deferred < CROWD_MIN {
                break;
            }
            self.driver.recheck_inbox();
            // An error surfaces at the next wait.
            if self.poll.wait(events, None).is_err() {
                break;
            }
        }
        for id in self.driver.due_sockets(now) {
            self.read_up_to(now, id, READS_MAX);
        }
        self.driver.handle_timeouts(now);
        self.driver.take_due(inputs, &mut self.writing);
        write(&mut self.driver, &mut self.writing, now);
        self.driver.end_iteration(now);
    }

    fn ready(&mut self, now: Time, event: Ready) {
        let Some(id) = self.driver.host.conns.at(event.key) else {
            if let Some(listener) = poll::listener(event.key) {
                self.driver.accept_on(now, listener);
            }
            return;
        };
        if event.writable {
            self.driver.host.schedule_write(id);
        }
        let Some(conn) = self.driver.host.conns.get(id) else { return };
        if event.dead && !conn.is_reading() {
            // No read would report the error, and the poller would repeat the event forever.
            return self.driver.on_closed(now, id);
        }
        if !event.readable && !event.dead {
            return;
        }
        if conn.is_link {
            self.read_up_to(now, id, READS_MAX);
        } else if self.read(now, id) {
            self.read_up_to(now, id, self.driver.reads_missing(id).min(READS_MAX));
        }
    }

    /// Reads a socket until it has no more input, at most `reads` times.
    fn read_up_to(&mut self, now: Time, id: ConnId, reads: usize) {
        for _ in 0..reads {
            if !self.read(now, id) {
                break;
            }
        }
    }

    /// Reads a socket once. Returns whether it may have more input.
    fn read(&mut self, now: Time, id: ConnId) -> bool {
        let Some(conn) = self.driver.host.conns.get(id).filter(|conn| conn.is_reading()) else { return false };
        match tcp::receive(conn.watched.socket(), &mut self.buffer) {
            Ok(0) => {
                conn.on_eof();
                conn.watch();
                self.driver.handle(now, Input::Ended { conn: id });
            }
            Ok(count) => {
                self.driver.received(now, id, self.buffer.get_mut(..count).unwrap_or_default());
                write_full(&mut self.driver, &mut self.writing, now);
                return count == self.buffer.len();
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(_) => self.driver.on_closed(now, id),
        }
        false
    }
}

/// Writes the full sockets before the end of the iteration.
fn write_full<M: Machine>(driver: &mut Driver<M>, writing: &mut Vec<ConnId>, now: Time) {
    if driver.host.coalescer.full() > 0 {
        driver.take_full(writing);
        write(driver, writing, now);
    }
}

/// Writes the listed sockets.
fn write<M: Machine>(driver: &mut Driver<M>, writing: &mut Vec<ConnId>, now: Time) {
    for id in writing.drain(..) {
        if driver.host.conns.get(id).is_some_and(|conn| conn.waiting.take()) {
            driver.write(now, id);
        }
    }
}

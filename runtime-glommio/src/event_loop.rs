//! A shard's event loop: it waits, passes the events to the driver and writes the output.
//!
//! An iteration reads each ready socket once, so that no client delays the others. The resulting output is written with
//! one write per socket, when the coalescer says that it is due.

use std::io;

use wrs_core::host::Machine;
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_node::process::clock;

use crate::conn::{self, Outcome};
use crate::listen::{self, ListenerId};
use crate::ring::{Buffers, Event, Ring};
use crate::writes::{Driver, Writes};

/// The most extra polls per iteration for input on sockets that are about to time out. Each poll can fill all buffers,
/// which is enough for the thousands of sockets that are ready after a stall.
const DUE_POLLS_MAX: usize = 1024;
/// A wait that returns this many events may have left others behind.
const FULL_WAIT_MIN: usize = 16;
/// The number of events after which an iteration continues with the shard's deferred work.
const EVENTS_MAX: usize = 1024;

/// A shard's driver, and the ring and buffers that its loop uses.
pub(crate) struct EventLoop<M> {
    driver: Driver<M>,
    ring: Ring,
    buffers: Buffers,
    writes: Writes,
}

impl<M: Machine> EventLoop<M> {
    /// Creates the loop for a shard that waits in `ring` and receives into `buffers`.
    pub(crate) fn new(driver: Driver<M>, ring: Ring, buffers: Buffers) -> Self {
        EventLoop { driver, writes: Writes::new(ring.clone()), ring, buffers }
    }

    /// Runs until all shards have drained. Returns the reason if the node has failed.
    pub(crate) fn run(mut self) -> io::Result<Option<String>> {
        let (mut events, mut now) = (Vec::new(), clock::now());
        while !self.driver.host.all_stopped() {
            self.ring.wait(&mut events, now, self.driver.wait_deadline(now))?;
            now = clock::now();
            self.iterate(now, &mut events);
        }
        Ok(self.driver.host.failure)
    }

    fn iterate(&mut self, now: Time, events: &mut Vec<Event>) {
        let opened = self.driver.begin_iteration(now, |driver| self.writes.write_full(driver, now));
        for id in std::mem::take(&mut self.driver.host.resumed) {
            self.resume(now, id);
        }
        let inputs = opened + self.handle_ready_sockets(now, events);
        self.read_due_sockets(now, events);
        self.driver.handle_timeouts(now);
        self.writes.write_due(&mut self.driver, now, inputs);
        self.driver.end_iteration(now);
    }

    /// Handles the events of one iteration, and returns their number.
    ///
    /// One wait returns only some of the ready sockets: no more than there are buffers, and as few as 20 on recent kernels. If the
    /// shard ran its deferred work after each wait, a client would wait for that work once per 20 sockets ahead of it.
    fn handle_ready_sockets(&mut self, now: Time, events: &mut Vec<Event>) -> usize {
        let mut handled = 0;
        loop {
            let count = events.len();
            handled += count;
            self.handle_events(now, events);
            let deferred = self.driver.deferred_reads();
            let has_work = deferred > 0 || self.driver.is_deadline_due(now);
            if count < FULL_WAIT_MIN || handled >= EVENTS_MAX + deferred || !has_work {
                return handled;
            }
            self.driver.recheck_inbox();
            // An error surfaces at the next wait.
            if self.ring.wait(events, now, None).is_err() {
                return handled;
            }
        }
    }

    fn handle_events(&mut self, now: Time, events: &mut Vec<Event>) {
        self.buffers.adapt(events.iter().filter(|event| event.filled.is_some()).count());
        for event in events.drain(..) {
            match listen::listener(&event) {
                Some(ListenerId::Main(port)) => self.driver.accept(now, port),
                Some(ListenerId::Listener(index)) => self.driver.accept_on(now, index),
                None => self.on_event(now, event),
            }
            self.writes.write_full(&mut self.driver, now);
        }
    }

    /// Receives the pending input of the sockets that are about to time out.
    fn read_due_sockets(&mut self, now: Time, events: &mut Vec<Event>) {
        for _ in 0..DUE_POLLS_MAX {
            let mut due = self.driver.due_sockets(now).into_iter();
            if !due.any(|id| self.driver.host.conns.get(id).is_some_and(|conn| conn.has_unread_input())) {
                return;
            }
            self.driver.recheck_inbox();
            // An error surfaces at the next wait.
            if self.ring.wait(events, now, None).is_err() {
                return;
            }
            self.handle_events(now, events);
        }
    }

    fn on_event(&mut self, now: Time, mut event: Event) {
        let filled = event.filled.take();
        if let Some(id) = self.driver.host.conns.at(event.key())
            && event.is_for(id)
            && let Some(conn) = self.driver.host.conns.get(id)
        {
            let bytes = filled.as_ref().map(|filled| self.buffers.bytes(filled)).unwrap_or_default();
            match conn::on_event(conn, event.kind, bytes) {
                Outcome::Nothing => {}
                Outcome::Bytes => self.driver.received(now, id, bytes),
                Outcome::Kept => self.driver.report_buffered(now, id),
                Outcome::Writable => self.driver.host.schedule_write(id),
                Outcome::End => {
                    self.driver.handle(now, Input::Ended { conn: id });
                    if let Some(conn) = self.driver.host.conns.get(id) {
                        conn.watch();
                    }
                }
                Outcome::Closed => self.driver.on_closed(now, id),
            }
        }
        if let Some(filled) = filled {
            self.buffers.give_back(filled);
        }
    }

    /// Delivers the input that was buffered during a pause, until it is used up or the shard pauses again.
    fn resume(&mut self, now: Time, id: ConnId) {
        let count = self.driver.read_buffer();
        while let Some(conn) = self.driver.host.conns.get(id) {
            let mut bytes = conn::take_kept(conn, count);
            if bytes.is_empty() {
                return;
            }
            self.driver.report_buffered(now, id);
            self.driver.received(now, id, &mut bytes);
        }
    }
}

//! The [`Host`]: records each action of the shard, and wakes the task that carries it out.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use slab::Slab;
use wrs_core::action::{Over, Store};
use wrs_core::config::{Config, NodeAddress};
use wrs_core::event::{Event, LogEvent};
use wrs_core::host::Host;
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::peer::PeerMessage;
use wrs_core::wire::backlog::{Backlog, Held};
use wrs_core::wire::line::Line;

use super::wall_clock;

/// The state of one socket. Its task owns the socket itself.
pub struct Connection {
    generation: u32,
    /// The output queue.
    pub line: Line,
    pub is_paused: bool,
    pub task: Waker,
}

/// The open connections.
#[derive(Default)]
pub struct Connections {
    slab: Slab<Connection>,
    generation: u32,
}

impl Connections {
    pub fn insert(&mut self) -> ConnId {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let connection = Connection { generation, line: Line::plain(), is_paused: false, task: Waker::noop().clone() };
        ConnId { index: self.slab.insert(connection) as u32, generation }
    }

    /// Returns `None` if the connection is closed, even if its index has been reused.
    pub fn get(&mut self, conn: ConnId) -> Option<&mut Connection> {
        self.slab.get_mut(conn.index as usize).filter(|connection| connection.generation == conn.generation)
    }

    /// Changes a connection, if it is still open, and wakes its task.
    fn update(&mut self, conn: ConnId, change: impl FnOnce(&mut Connection)) {
        if let Some(connection) = self.get(conn) {
            change(connection);
            connection.task.wake_by_ref();
        }
    }
}

/// A host for one shard whose sockets are served by tasks.
pub struct TaskHost {
    config: Arc<Config>,
    pub connections: Connections,
    /// Output that waits for slow clients. A message is stored once, however many clients wait for it.
    pub backlog: Backlog,
    /// Inputs that resulted from actions. The shard receives them next.
    pub inputs: VecDeque<Input<'static>>,
    pub is_listening: bool,
    pub has_stopped: bool,
    pub failure: Option<String>,
}

impl TaskHost {
    /// `backlog_size` will count the bytes that wait for slow clients.
    pub fn new(config: Arc<Config>, backlog_size: Held) -> Self {
        TaskHost {
            config,
            connections: Connections::default(),
            backlog: Backlog::new(backlog_size),
            inputs: VecDeque::new(),
            is_listening: true,
            has_stopped: false,
            failure: None,
        }
    }
}

impl Host for TaskHost {
    fn send(&mut self, conn: ConnId, bytes: Bytes) {
        self.connections.update(conn, |connection| connection.line.push_shared(bytes, &mut self.backlog));
    }

    fn truncate(&mut self, conn: ConnId) {
        self.connections.update(conn, |connection| connection.line.truncate());
    }

    fn finish(&mut self, conn: ConnId) {
        self.connections.update(conn, |connection| connection.line.finish());
    }

    fn close(&mut self, conn: ConnId) {
        // The task finds its entry gone and drops the socket.
        if self.connections.get(conn).is_some() {
            self.connections.slab.remove(conn.index as usize).task.wake();
        }
    }

    fn read(&mut self, conn: ConnId, wanted: bool) {
        self.connections.update(conn, |connection| connection.is_paused = !wanted);
    }

    fn forward(&mut self, _: ShardId, _: PeerMessage) {
        // A node with one shard never forwards.
    }

    fn dial(&mut self, dial: DialId, _: NodeAddress, _: Over) {
        self.inputs.push_back(Input::DialFailed { dial, why: "this host does not join clusters".to_owned() });
    }

    fn resolve(&mut self, host: String) {
        self.inputs.push_back(Input::Resolved { host, addresses: Err("this host does not resolve names".to_owned()) });
    }

    fn store(&mut self, _: Store) {
        self.inputs.push_back(Input::PersistFailed { why: "this host has no data directory".to_owned() });
    }

    fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    fn report(&mut self, event: Event) {
        print_line(event.line(&self.config, wall_clock()));
    }

    fn log(&mut self, event: LogEvent) {
        print_line(event.line(&self.config, wall_clock()));
    }

    fn stop_listening(&mut self) {
        self.is_listening = false;
    }

    fn stop(&mut self) {
        self.has_stopped = true;
    }
}

/// Blocks while standard output is full. The servers avoid that with a logging thread.
fn print_line(line: Option<String>) {
    if let Some(line) = line {
        // A closed log is no reason to stop serving.
        let _ = writeln!(io::stdout(), "{}", line.trim_end());
    }
}

//! What `INFO` says about a primary's past, and the events other than a plain failover that change its replication id.

use super::{Engine, Kind};
use crate::sim::shared::trace::trace;

/// Where the connections of a deposed primary are if its successor has taken over its address.
const DEPOSED_PORT: u16 = 6_999;

#[derive(Clone, Copy)]
pub(super) struct Process {
    pub(super) run_id: u64,
    /// The bytes that it has received as a replica.
    pub(super) replicated_bytes: u64,
    /// The replication id before its promotion, or 0.
    pub(super) previous_id: u64,
}

impl Process {
    pub(super) fn new(run_id: u64) -> Self {
        Process { run_id, replicated_bytes: 0, previous_id: 0 }
    }

    /// The primary after a failover. If it `is_same`, it has been a replica meanwhile.
    pub(super) fn promoted(self, old_id: u64, new_id: u64, is_same: bool) -> Self {
        let run_id = if is_same { self.run_id } else { new_id };
        Process { run_id, replicated_bytes: self.replicated_bytes + 1, previous_id: old_id + 1 }
    }
}

impl Engine {
    /// Changes nothing but the replication id, as `redis-cli --rdb` and the expiry of the backlog do.
    pub fn back_up(&mut self, primary: usize) {
        trace!("! primary {primary} is backed up");
        self.last_replication_id += 1;
        self.primaries[primary].replication_id = self.last_replication_id;
        self.primaries[primary].process.previous_id = 0;
    }

    pub fn save(&mut self, primary: usize) {
        trace!("! primary {primary} saves a file");
        self.primaries[primary].file = self.primaries[primary].keys.clone();
    }

    /// Starts a new process with what was last saved. No slot of the primary may have moved since.
    pub fn restart_from_file(&mut self, primary: usize) {
        trace!("! primary {primary} restarts from its file");
        self.end_split();
        self.last_replication_id += 1;
        let primary = &mut self.primaries[primary];
        primary.replication_id = self.last_replication_id;
        primary.process = Process::new(self.last_replication_id);
        primary.keys = primary.file.clone();
        primary.replicated = None;
        primary.scripts.clear();
        self.connections.close_all(primary.port);
    }

    /// Promotes a primary's replica while the old one keeps its connections and accepts writes.
    pub fn split(&mut self, primary: usize) {
        self.end_split();
        trace!("! primary {primary} gets a rival");
        let mut old = self.primaries[primary].clone();
        if self.kind == Kind::Single {
            self.connections.move_all(old.port, DEPOSED_PORT);
            old.port = DEPOSED_PORT;
        }
        self.fail_over(primary, true);
        self.primaries[primary].process.run_id = self.last_replication_id;
        self.deposed = Some((primary, old));
    }

    /// The old primary ends, and its writes since the split are lost.
    pub fn end_split(&mut self) {
        if let Some((_, old)) = self.deposed.take() {
            trace!("! the old primary ends");
            self.connections.close_all(old.port);
        }
    }

    /// Runs a command as the server on this port sees the engine.
    pub(super) fn on_port<T>(&mut self, port: u16, run: impl FnOnce(&mut Engine) -> T) -> T {
        let Some((index, mut old)) = self.deposed.take_if(|(_, old)| old.port == port) else { return run(self) };
        std::mem::swap(&mut self.primaries[index], &mut old);
        let refuses_writes = self.refuses_writes;
        self.refuses_writes |= self.isolates_deposed;
        let result = run(self);
        self.refuses_writes = refuses_writes;
        std::mem::swap(&mut self.primaries[index], &mut old);
        self.deposed = Some((index, old));
        result
    }
}

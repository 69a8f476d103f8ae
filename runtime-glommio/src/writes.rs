//! Writes to many sockets with one system call, which is the main benefit of io_uring here.

use wrs_core::host::Machine;
use wrs_core::id::ConnId;
use wrs_core::time::Time;
use wrs_node::net::watch::Watched;

use crate::conn::Conn;
use crate::ring::{Ring, Write};

/// The most sockets in one batch.
const WRITES_PER_CALL: usize = 64;
/// The most bytes that are prepared for one batch, so that they are still in the CPU cache when the kernel copies them.
const BYTES_PER_CALL: usize = 128 << 10;
/// Fewer sockets than this are written individually.
const BATCH_SOCKETS_MIN: usize = 4;

/// The driver for sockets on a ring.
pub(crate) type Driver<M> = wrs_node::shard::driver::Driver<M, Ring>;

/// Batches the writes of one shard.
pub(crate) struct Writes {
    ring: Ring,
    /// The sockets that are being written. It is empty between calls, and kept to reuse its allocation.
    writing: Vec<ConnId>,
    /// One scratch buffer per socket in a batch.
    scratches: Vec<Vec<u8>>,
}

impl Writes {
    /// Creates a writer that uses the shard's ring.
    pub(crate) fn new(ring: Ring) -> Self {
        Writes { ring, writing: Vec::new(), scratches: vec![Vec::new(); WRITES_PER_CALL] }
    }

    /// Writes the full sockets before the end of the iteration, if there are enough for a batch.
    pub(crate) fn write_full<M: Machine>(&mut self, driver: &mut Driver<M>, now: Time) {
        if driver.host.coalescer.full() >= BATCH_SOCKETS_MIN {
            driver.take_full(&mut self.writing);
            self.write(driver, now);
        }
    }

    /// Writes the sockets that are due at the end of an iteration that had `inputs` inputs.
    pub(crate) fn write_due<M: Machine>(&mut self, driver: &mut Driver<M>, now: Time, inputs: usize) {
        driver.take_due(inputs, &mut self.writing);
        self.write(driver, now);
    }

    fn write<M: Machine>(&mut self, driver: &mut Driver<M>, now: Time) {
        let mut writing = std::mem::take(&mut self.writing);
        writing.retain(|id| driver.host.conns.get(*id).is_some_and(|conn| conn.waiting.take()));
        let mut left = writing.as_slice();
        while !left.is_empty() {
            let (group, rest) = left.split_at(batch_len(driver, left).clamp(1, left.len()));
            left = rest;
            self.write_batch(driver, group);
            for id in group.iter().copied() {
                driver.write(now, id);
            }
        }
        writing.clear();
        self.writing = writing;
    }

    /// Writes to a group of sockets with one system call. Partial writes and errors are handled by the individual write
    /// that follows.
    fn write_batch<M: Machine>(&mut self, driver: &mut Driver<M>, group: &[ConnId]) {
        if group.len() < BATCH_SOCKETS_MIN {
            return;
        }
        let conns = &mut driver.host.conns;
        let mut taken_out: Vec<(ConnId, Box<Conn>)> =
            group.iter().filter_map(|id| Some((*id, conns.take(*id)?))).collect();
        let writes: Vec<_> = taken_out
            .iter_mut()
            .zip(&mut self.scratches)
            .map(|((_, conn), scratch)| {
                let is_finishing = conn.line.is_finishing();
                // A blocked socket is not writable yet.
                let bytes = if conn.is_blocked() { &[] } else { conn.line.piece(scratch) };
                Write { socket: conn.watched.socket(), bytes, is_finishing }
            })
            .collect();
        let written = self.ring.write(&writes);
        for ((id, mut conn), written) in taken_out.into_iter().zip(written) {
            conn.line.wrote(written);
            conns.give_back(id, conn);
        }
    }
}

/// Returns how many of the first sockets fit into one batch.
fn batch_len<M: Machine>(driver: &mut Driver<M>, ids: &[ConnId]) -> usize {
    let mut bytes = 0;
    let fits = |id: &&ConnId| {
        bytes += driver.host.conns.get(**id).map_or(0, |conn| conn.line.bytes_to_prepare());
        bytes <= BYTES_PER_CALL
    };
    ids.iter().take(WRITES_PER_CALL).take_while(fits).count()
}

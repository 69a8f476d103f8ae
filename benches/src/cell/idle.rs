//! The server's user-space memory per idle connection.

use super::Outcome;
use crate::load::conn;
use crate::load::histogram::Histogram;
use crate::load::server::Process;
use crate::load::service::{Room, Service};
use crate::load::wire::{Stream, Wire};
use std::io;
use std::thread;
use std::time::Duration;

/// How long the server is left alone before its memory is read.
const SETTLE: Duration = Duration::from_millis(1500);

/// The number of warm-up connections. It exceeds the number of shared buffers in the glommio server.
const WARM_UP: usize = 256;

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Idle {
    /// The number of connections.
    pub clients: usize,
    /// Whether to use TLS or compression.
    pub wire: Wire,
}

impl Idle {
    /// Runs the workload, and reports the bytes of anonymous memory per connection.
    ///
    /// Warm-up connections open and close one at a time before the baseline is read, so that the first use of shared
    /// buffers does not count.
    ///
    /// # Errors
    /// Fails if a connection fails, or if there is no process to measure.
    pub fn run(&self, service: Service, process: Option<Process>) -> io::Result<Outcome> {
        let process = process.ok_or_else(|| io::Error::other("memory is that of a process: which?"))?;
        let room = service.nth_room("pub-sub", 0, self.wire)?;
        (0..WARM_UP).try_for_each(|_| open(&room).map(drop))?;
        thread::sleep(SETTLE);
        let before = process.memory()?;
        let conns: Vec<Stream> = (0..self.clients).map(|_| open(&room)).collect::<io::Result<_>>()?;
        thread::sleep(SETTLE);
        let after = process.memory()?;
        let each = |after: u64, before: u64| after.saturating_sub(before) as f64 / conns.len().max(1) as f64;
        let note = format!("resident {:.0} bytes each", each(after.resident, before.resident));
        Ok(Outcome {
            score: each(after.anonymous, before.anonymous),
            bytes: 0.0,
            per_second: 0.0,
            server_share: 0.0,
            lost: 0,
            times: Histogram::default(),
            notes: vec![note],
        })
    }
}

fn open(room: &Room) -> io::Result<Stream> {
    let mut stream = Stream::connect(room.address, room.wire)?;
    conn::upgrade(&mut stream, room)?;
    Ok(stream)
}

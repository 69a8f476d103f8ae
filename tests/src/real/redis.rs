//! A private `redis-server` without persistence.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::{Scratch, process};

/// Another process can take a free port before the server binds it.
const STARTS_MAX: usize = 5;

/// A running server, which is killed when this is dropped.
#[derive(Debug)]
pub struct Redis {
    child: Child,
    port: u16,
    _directory: Option<Scratch>,
}

impl Redis {
    /// Starts an empty server, and waits until it accepts connections.
    pub fn start() -> Redis {
        let directory = Scratch::new();
        let mut redis = Redis::start_in(directory.path());
        redis._directory = Some(directory);
        redis
    }

    /// Starts a server that loads `dump.rdb` from this directory, if it exists.
    pub fn start_in(directory: &Path) -> Redis {
        (0..STARTS_MAX).find_map(|_| Redis::try_start(directory)).expect("redis-server has not started")
    }

    fn try_start(directory: &Path) -> Option<Redis> {
        let port = TcpListener::bind(("127.0.0.1", 0)).unwrap().local_addr().unwrap().port();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--dir"]).arg(directory);
        let child = process::spawn(command.stdout(Stdio::piped())).expect("redis-server is installed");
        let mut redis = Redis { child, port, _directory: None };
        let mut log = process::lines(redis.child.stdout.take().unwrap());
        log.any(|line| line.contains("Ready to accept")).then_some(redis)
    }

    /// The value for `WRS_ENGINE`.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

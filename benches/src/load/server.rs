//! Starts the measured server process, and reads its CPU time and memory.

use super::pusher;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// How long a server may take until it accepts a connection.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between connection attempts.
const START_INTERVAL: Duration = Duration::from_millis(20);

/// A process id, used to read CPU time and memory from `/proc`.
#[derive(Clone, Copy, Debug)]
pub struct Process(pub u32);

/// The user-space memory of a process.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Bytes of anonymous memory (`RssAnon`).
    pub anonymous: u64,
    /// Bytes of resident memory (`VmRSS`), including mapped files and shared memory.
    pub resident: u64,
}

impl Process {
    /// The CPU time of all running threads so far. Threads that have exited are not included.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn cpu(self) -> io::Result<Duration> {
        Ok(self.cpu_by_thread()?.values().sum())
    }

    /// Like [`Process::cpu`], but with child processes and the threads that have ended, and in steps of a clock tick.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn total_cpu(self) -> io::Result<Duration> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0))?;
        // Fields 12 to 15 after the name are the times in user and kernel mode, of the process and of its ended children.
        let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(4);
        let ticks: u64 = times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
        let own = Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64);
        // Valkey rewrites its log in a child process.
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.0)).unwrap_or_default();
        let running = children.split_whitespace().filter_map(|id| Process(id.parse().ok()?).total_cpu().ok());
        Ok(own + running.sum::<Duration>())
    }

    /// A counter of `/proc/PID/io`, such as `wchar`, without the shards of wrs, which use only sockets.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn file_bytes(self, counter: &str) -> io::Result<u64> {
        let process = format!("/proc/{}", self.0);
        let read = |directory: &str| {
            let text = std::fs::read_to_string(format!("{directory}/io"))?;
            let value =
                text.lines().find_map(|line| line.strip_prefix(counter)?.strip_prefix(": ")?.parse::<u64>().ok());
            value.ok_or_else(|| io::Error::other(format!("{directory}/io has no {counter}")))
        };
        let mut of_shards = 0;
        for thread in std::fs::read_dir(format!("{process}/task"))? {
            let thread = thread?.path().display().to_string();
            if std::fs::read_to_string(format!("{thread}/comm")).is_ok_and(|name| name.starts_with("shard")) {
                of_shards += read(&thread)?;
            }
        }
        Ok(read(&process)?.saturating_sub(of_shards))
    }

    /// CPU time of each thread so far, by thread id.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn cpu_by_thread(self) -> io::Result<BTreeMap<OsString, Duration>> {
        let mut threads = BTreeMap::new();
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.0))? {
            let thread = thread?;
            // Skip a thread that has exited since the directory was listed.
            let Ok(times) = std::fs::read_to_string(thread.path().join("schedstat")) else { continue };
            let nanos = times.split(' ').next().and_then(|nanos| nanos.parse().ok()).unwrap_or(0);
            threads.insert(thread.file_name(), Duration::from_nanos(nanos));
        }
        Ok(threads)
    }

    /// Reads the current memory use.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn memory(self) -> io::Result<Memory> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0))?;
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let kilobytes = line.and_then(|line| line.split_whitespace().next()).and_then(|text| text.parse().ok());
            kilobytes.map(|kilobytes: u64| kilobytes * 1024).ok_or_else(|| io::Error::other(format!("no {name}")))
        };
        Ok(Memory { anonymous: bytes("RssAnon:")?, resident: bytes("VmRSS:")? })
    }
}

/// A server process that is killed on drop.
pub struct Server {
    child: Child,
    /// The address for clients.
    pub address: SocketAddr,
    /// The port on which wrs listens for other nodes.
    pub node_port: u16,
}

impl Server {
    /// Runs a shell command on one core, and waits until it accepts connections. `{port}` in the command is replaced
    /// with a free port.
    ///
    /// # Errors
    /// Fails if the server does not start, exits, or does not accept a connection in time.
    pub fn start(
        command: &str,
        core: Option<usize>,
        relay: bool,
        environment: &[(String, String)],
    ) -> io::Result<Self> {
        Self::start_on(free_ports()?, command, core, relay, environment)
    }

    /// Kills a peer, and starts `command` on the same port, without CPU affinity or additional variables.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn restart(self, command: &str) -> io::Result<Self> {
        let ports = [self.address.port(), self.node_port];
        drop(self);
        Self::start_on(ports, command, None, false, &[])
    }

    fn start_on(
        [port, node_port]: [u16; 2],
        command: &str,
        core: Option<usize>,
        relay: bool,
        environment: &[(String, String)],
    ) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut shell = Command::new("sh");
        // With `exec`, the measured process is the server itself rather than the shell.
        shell.arg("-c").arg(format!("exec {}", command.replace("{port}", &port.to_string())));
        shell.stdin(Stdio::null()).stdout(Stdio::null());
        if relay {
            shell.env("WRS_API_PORT", port.to_string()).env("WRS_NODE_PORT", node_port.to_string());
            shell.env("WRS_SHARDS", "1").env("WRS_PUSHER_APP", pusher::APP);
        }
        shell.envs(environment.iter().map(|(name, value)| (name, value)));
        let mut server = Self { child: spawn_on(core, shell)?, address, node_port };
        server.wait_until_it_accepts(command)?;
        Ok(server)
    }

    /// The server's process.
    pub fn process(&self) -> Process {
        Process(self.child.id())
    }

    /// Sends SIGTERM, and waits for the process to exit.
    ///
    /// # Errors
    /// Fails unless the exit code is 0.
    pub fn stop(mut self) -> io::Result<()> {
        self.terminate()?;
        let status = self.child.wait()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("the server has ended with {status}"))) }
    }

    fn terminate(&self) -> io::Result<()> {
        Ok(rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), rustix::process::Signal::TERM)?)
    }

    fn wait_until_it_accepts(&mut self, command: &str) -> io::Result<()> {
        let start = Instant::now();
        while TcpStream::connect(self.address).is_err() {
            if let Some(status) = self.child.try_wait()? {
                return Err(io::Error::other(format!("{command}: ended at once, {status}")));
            }
            if start.elapsed() > START_TIMEOUT {
                return Err(io::Error::other(format!("{command}: does not listen on {}", self.address)));
            }
            thread::sleep(START_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // An instrumented server writes its profile when it exits, so `scripts/build-optimized` needs an orderly shutdown.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() && matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.terminate();
        } else {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

/// Returns two free ports. The first stays bound until the second is chosen, so that they differ.
fn free_ports() -> io::Result<[u16; 2]> {
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let second = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    Ok([first.local_addr()?.port(), second.local_addr()?.port()])
}

/// Spawns from a pinned thread. The child inherits its affinity, and so never runs on another core.
fn spawn_on(core: Option<usize>, mut command: Command) -> io::Result<Child> {
    let starter = thread::spawn(move || {
        pin(core)?;
        command.spawn()
    });
    starter.join().map_err(|_| io::Error::other("the thread that starts the server ended"))?
}

/// Pins the current thread to one core. Threads and processes that it starts inherit the affinity.
///
/// # Errors
/// Fails if the core does not exist.
pub fn pin(core: Option<usize>) -> io::Result<()> {
    let Some(core) = core else { return Ok(()) };
    let mut cores = rustix::thread::CpuSet::new();
    cores.set(core);
    Ok(rustix::thread::sched_setaffinity(None, &cores)?)
}

/// Raises the file descriptor limit to its hard maximum, for this process and the servers that it starts.
///
/// # Errors
/// Fails if `setrlimit` does.
pub fn lift_file_limit() -> io::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_process_reports_cpu_time_and_memory() {
        let own = Process(std::process::id());
        // The threads of other tests leave the total when they end, so only this thread is compared.
        let thread = std::fs::read_link("/proc/thread-self").unwrap().file_name().unwrap().to_owned();
        let used = || own.cpu_by_thread().unwrap()[&thread];
        let before = used();
        let held = vec![1_u8; 8 << 20];
        let start = Instant::now();
        while used() < before + Duration::from_millis(5) {
            assert!(start.elapsed() < Duration::from_secs(60), "the CPU time does not increase");
            std::hint::black_box(&held);
        }
        assert!(own.cpu().unwrap() >= Duration::from_millis(5));
        let memory = own.memory().unwrap();
        assert!(memory.anonymous >= held.len() as u64);
        assert!(memory.resident >= memory.anonymous);
    }

    #[test]
    fn a_server_that_exits_immediately_is_an_error() {
        assert!(Server::start("true", None, false, &[]).is_err());
    }
}

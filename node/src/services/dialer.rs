//! Resolves host names and opens outgoing connections on short-lived threads, so that no shard blocks on DNS or an
//! unresponsive host.
//!
//! A node dials few other nodes, and rarely, so a thread per attempt is cheaper than a second waiting mechanism in each
//! runtime. A hung lookup cannot be cancelled. The attempt still times out, but its thread remains until the resolver
//! returns. [`ATTEMPTS_MAX`] limits the number of threads.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use socket2::{SockAddr, Socket};
use wrs_core::action::Over;
use wrs_core::config::NodeAddress;
use wrs_core::id::DialId;
use wrs_core::input::Input;

use crate::net::descriptors::{Purpose, outgoing_socket};
use crate::net::listen;
use crate::services::completion::{Completion, Connected, Notifier};

/// The limit on concurrent lookup and dial threads. Further attempts fail immediately.
pub const ATTEMPTS_MAX: usize = 256;
/// The most addresses that a lookup returns.
const ADDRESSES_MAX: usize = 1_024;
/// The most addresses of one host that are dialed.
const DIALED_MAX: usize = 8;

/// Dials and resolves host names in the background.
#[derive(Debug)]
pub struct Dialer {
    notifier: Notifier,
    resolver: Resolver,
}

/// The lookup function, and the number of running lookup and dial threads.
#[derive(Clone, Debug)]
struct Resolver {
    attempts: Arc<AtomicUsize>,
    lookup: fn(&str) -> io::Result<Vec<IpAddr>>,
}

/// Counts one thread towards [`ATTEMPTS_MAX`] until it is dropped.
struct Permit(Arc<AtomicUsize>);

impl Permit {
    fn take(attempts: &Arc<AtomicUsize>) -> Option<Self> {
        let permit = Permit(attempts.clone());
        (attempts.fetch_add(1, Ordering::Relaxed) < ATTEMPTS_MAX).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Dialer {
    /// Creates a dialer that reports its results to `notifier`.
    pub fn new(notifier: Notifier) -> Self {
        Dialer { notifier, resolver: Resolver { attempts: Arc::default(), lookup: system_lookup } }
    }

    /// Dials the addresses of a host in order. `timeout` covers the lookup and all addresses.
    pub fn dial(&self, dial: DialId, address: NodeAddress, over: Over, timeout: Duration) {
        let (notifier, resolver) = (self.notifier.clone(), self.resolver.clone());
        let run = move || {
            let deadline = Instant::now() + timeout;
            match connect(&address, Purpose::Link, deadline, &resolver) {
                Ok((socket, from)) => {
                    notifier.notify(Completion::Connected(Connected { dial, socket, from, host: address.host, over }));
                }
                Err(why) => notifier.notify_input(Input::DialFailed { dial, why }),
            }
        };
        if let Err(why) = self.resolver.spawn(run) {
            self.notifier.notify_input(Input::DialFailed { dial, why });
        }
    }

    /// Dials a tunnel's target, and passes the result to `report` instead of shard 0. Fails if no attempt can be started.
    pub(crate) fn connect(
        &self,
        address: NodeAddress,
        timeout: Duration,
        report: impl FnOnce(Result<(Socket, SocketAddr), String>) + Send + 'static,
    ) -> Result<(), String> {
        let resolver = self.resolver.clone();
        self.resolver.spawn(move || report(connect(&address, Purpose::Tunnel, Instant::now() + timeout, &resolver)))
    }

    /// Looks up the addresses of a name.
    pub fn resolve(&self, host: String, timeout: Duration) {
        let (notifier, resolver, name) = (self.notifier.clone(), self.resolver.clone(), host.clone());
        let run = move || {
            let addresses = resolver.resolve(&name, Instant::now() + timeout);
            notifier.notify_input(Input::Resolved { host: name, addresses });
        };
        if let Err(why) = self.resolver.spawn(run) {
            self.notifier.notify_input(Input::Resolved { host, addresses: Err(why) });
        }
    }
}

impl Resolver {
    /// Runs `run` on a new thread. Fails if the limit is reached or the thread cannot be started.
    fn spawn(&self, run: impl FnOnce() + Send + 'static) -> Result<(), String> {
        let permit = Permit::take(&self.attempts)
            .ok_or_else(|| format!("{ATTEMPTS_MAX} connection attempts are already in progress"))?;
        let run = move || {
            run();
            drop(permit);
        };
        thread::Builder::new().name("reach".to_owned()).spawn(run).map(drop).map_err(|error| error.to_string())
    }

    fn resolve(&self, host: &str, deadline: Instant) -> Result<Vec<IpAddr>, String> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let (sender, receiver) = channel();
        let (lookup, name) = (self.lookup, host.to_owned());
        // The receiver is gone if the lookup has timed out.
        self.spawn(move || drop(sender.send(lookup(&name))))?;
        let mut addresses = match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(error)) => return Err(error.to_string()),
            Err(_) => return Err("the DNS lookup timed out".to_owned()),
        };
        // The resolver returns each address once per socket type.
        addresses.dedup();
        if addresses.is_empty() { Err("the host name resolves to no address".to_owned()) } else { Ok(addresses) }
    }
}

fn system_lookup(name: &str) -> io::Result<Vec<IpAddr>> {
    Ok((name, 0).to_socket_addrs()?.take(ADDRESSES_MAX).map(|found| found.ip()).collect())
}

fn connect(
    address: &NodeAddress,
    purpose: Purpose,
    deadline: Instant,
    resolver: &Resolver,
) -> Result<(Socket, SocketAddr), String> {
    let port = address.port.ok_or("the address has no port")?;
    let mut addresses = resolver.resolve(&address.host, deadline).map_err(|why| format!("{}: {why}", address.host))?;
    addresses.truncate(DIALED_MAX);
    let mut why = String::new();
    for (index, ip) in addresses.iter().enumerate() {
        // Divide the remaining time, so that an unresponsive address leaves some for the others.
        let left = (addresses.len() - index) as u32;
        let share = deadline.saturating_duration_since(Instant::now()) / left;
        let to = SocketAddr::new(*ip, port);
        match connect_to(to, purpose, share) {
            Ok(connected) => return Ok(connected),
            Err(error) => why = format!("{to}: {error}"),
        }
    }
    Err(why)
}

fn connect_to(to: SocketAddr, purpose: Purpose, timeout: Duration) -> io::Result<(Socket, SocketAddr)> {
    if timeout.is_zero() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let peer = SockAddr::from(to);
    let socket = outgoing_socket(to, purpose)?;
    socket.connect_timeout(&peer, timeout)?;
    if socket.local_addr()? == peer {
        // Nothing listens on the port, and the system has chosen the same port as the source. TCP then connects the
        // socket to itself.
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let from = listen::prepare_dialed(&socket, &peer)?;
    Ok((socket, from))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::mpsc::Receiver;

    use super::*;

    const WITHIN: Duration = Duration::from_secs(5);

    fn dialer() -> (Dialer, Receiver<Completion>) {
        let (sender, completions) = channel();
        (Dialer::new(Notifier::new(move |completion| drop(sender.send(completion)))), completions)
    }

    fn next(completions: &Receiver<Completion>) -> Completion {
        completions.recv_timeout(WITHIN * 4).unwrap()
    }

    fn address(host: &str, port: u16) -> NodeAddress {
        NodeAddress { host: host.to_owned(), port: Some(port) }
    }

    /// Returns a port whose accept queue is full, so that connections are neither accepted nor refused.
    #[cfg(target_os = "linux")]
    fn unresponsive_port(ip: [u8; 4]) -> (Vec<Socket>, u16) {
        use socket2::{Domain, Type};

        let listening = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listening.bind(&SocketAddr::from((ip, 0)).into()).unwrap();
        listening.listen(0).unwrap();
        let (to, port) = (listening.local_addr().unwrap(), listen::port(&listening));
        let mut sockets = vec![listening];
        loop {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            if socket.connect_timeout(&to, Duration::from_millis(200)).is_err() {
                return (sockets, port);
            }
            sockets.push(socket);
        }
    }

    #[test]
    fn dials_by_host_name_and_by_address() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let (dialer, completions) = dialer();
        for (id, host) in [(1, "localhost"), (2, "127.0.0.1")] {
            dialer.dial(DialId(id), address(host, port), Over::Link, WITHIN);
            let Completion::Connected(connected) = next(&completions) else { panic!("{host}") };
            assert_eq!((connected.dial, connected.host.as_str()), (DialId(id), host));
            assert_eq!(connected.from, SocketAddr::from(([127, 0, 0, 1], port)));
            let (_, other_end) = listener.accept().unwrap();
            assert_eq!(Some(other_end), connected.socket.local_addr().unwrap().as_socket());
        }
    }

    #[test]
    fn refused_connection_is_reported_with_its_address() {
        let port = TcpListener::bind(("127.0.0.1", 0)).unwrap().local_addr().unwrap().port();
        let (dialer, completions) = dialer();
        dialer.dial(DialId(7), address("127.0.0.1", port), Over::Api, WITHIN);
        match next(&completions) {
            Completion::Fact(Input::DialFailed { dial: DialId(7), why }) => {
                assert!(why.starts_with(&format!("127.0.0.1:{port}: ")), "{why}");
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn unresolvable_name_is_reported() {
        let (dialer, completions) = dialer();
        dialer.dial(DialId(1), address("no-such-host.invalid", 4000), Over::Link, WITHIN);
        match next(&completions) {
            Completion::Fact(Input::DialFailed { why, .. }) => {
                assert!(why.starts_with("no-such-host.invalid: "), "{why}")
            }
            other => panic!("{other:?}"),
        }
        dialer.resolve("no-such-host.invalid".to_owned(), WITHIN);
        match next(&completions) {
            Completion::Fact(Input::Resolved { host, addresses: Err(_) }) => assert_eq!(host, "no-such-host.invalid"),
            other => panic!("{other:?}"),
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn dial_to_an_unresponsive_node_times_out() {
        let (_sockets, port) = unresponsive_port([127, 0, 0, 1]);
        let (dialer, completions) = dialer();
        let start = Instant::now();
        dialer.dial(DialId(1), address("127.0.0.1", port), Over::Link, Duration::from_millis(300));
        assert!(matches!(next(&completions), Completion::Fact(Input::DialFailed { .. })));
        assert!(start.elapsed() >= Duration::from_millis(250) && start.elapsed() < WITHIN);
    }

    #[test]
    fn hanging_lookup_times_out() {
        let (mut dialer, completions) = dialer();
        dialer.resolver.lookup = |_| loop {
            thread::park();
        };
        let timeout = Duration::from_millis(50);
        dialer.dial(DialId(1), address("node", 4000), Over::Link, timeout);
        assert!(
            matches!(next(&completions), Completion::Fact(Input::DialFailed { why, .. }) if why.contains("timed out"))
        );
        dialer.resolve("node".to_owned(), timeout);
        assert!(matches!(next(&completions), Completion::Fact(Input::Resolved { addresses: Err(_), .. })));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn addresses_are_tried_in_order_and_share_the_timeout() {
        let (mut dialer, completions) = dialer();
        dialer.resolver.lookup = |_| Ok([3, 2, 1].map(|last| IpAddr::from([127, 0, 0, last])).to_vec());
        // 127.0.0.3 refuses the connection, and 127.0.0.2 does not respond.
        let (sockets, port) = unresponsive_port([127, 0, 0, 2]);
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        dialer.dial(DialId(1), address("node", port), Over::Link, Duration::from_secs(1));
        let Completion::Connected(connected) = next(&completions) else { panic!("the first address is not reached") };
        assert_eq!(connected.from, listener.local_addr().unwrap());
        drop(listener);
        dialer.dial(DialId(2), address("node", port), Over::Link, Duration::from_millis(300));
        assert!(
            matches!(next(&completions), Completion::Fact(Input::DialFailed { why, .. }) if why.contains("127.0.0.1:"))
        );
        drop(sockets);
    }

    #[test]
    fn resolves_names_and_literals() {
        let (dialer, completions) = dialer();
        for (host, expected) in [("localhost", "127.0.0.1"), ("10.1.2.3", "10.1.2.3"), ("::1", "::1")] {
            dialer.resolve(host.to_owned(), WITHIN);
            match next(&completions) {
                Completion::Fact(Input::Resolved { addresses: Ok(addresses), .. }) => {
                    assert!(addresses.contains(&expected.parse().unwrap()), "{host}: {addresses:?}");
                }
                other => panic!("{host}: {other:?}"),
            }
        }
    }

    #[test]
    fn attempts_over_the_limit_fail_immediately() {
        let (dialer, completions) = dialer();
        dialer.resolver.attempts.store(ATTEMPTS_MAX, Ordering::Relaxed);
        dialer.dial(DialId(1), address("127.0.0.1", 1), Over::Link, WITHIN);
        assert!(
            matches!(next(&completions), Completion::Fact(Input::DialFailed { why, .. }) if why.contains("in progress"))
        );
        dialer.resolve("10.1.2.3".to_owned(), WITHIN);
        assert!(matches!(next(&completions), Completion::Fact(Input::Resolved { addresses: Err(_), .. })));
        assert_eq!(
            dialer.resolver.attempts.load(Ordering::Relaxed),
            ATTEMPTS_MAX,
            "a rejected attempt releases its permit"
        );
        dialer.resolver.attempts.store(0, Ordering::Relaxed);
        dialer.resolve("10.1.2.3".to_owned(), WITHIN);
        assert!(matches!(next(&completions), Completion::Fact(Input::Resolved { addresses: Ok(_), .. })));
    }
}

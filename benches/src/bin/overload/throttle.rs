//! TCP proxies in front of the cluster ports of nodes. They limit the bandwidth of each direction between two nodes.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

/// The most that one connection forwards in its turn.
const CHUNK_BYTES: usize = 16 << 10;
/// The receive buffer of a proxy's socket. It models the queue of a router.
const QUEUE_BYTES: usize = 64 << 10;
/// A direction may catch up this much, so that a thread that wakes late does not lower the rate.
const BURST: Duration = Duration::from_millis(10);
/// How long a node may take to send its address after it has connected.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The bandwidth from one node to another, which all their connections share.
struct Direction {
    bytes_per_second: f64,
    busy_until: Mutex<Instant>,
    bytes: AtomicU64,
}

impl Direction {
    /// Blocks for the time that the link needs to carry `bytes`.
    fn transmit(&self, bytes: usize) {
        let (now, mut busy_until) = (Instant::now(), self.busy_until.lock().unwrap_or_else(PoisonError::into_inner));
        let start = (*busy_until).max(now.checked_sub(BURST).unwrap_or(now));
        let end = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        *busy_until = end;
        drop(busy_until);
        sleep(end.saturating_duration_since(now));
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Forwards until either side ends, and then closes both.
    fn forward(&self, mut source: &TcpStream, mut sink: &TcpStream) {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = source.read(&mut buffer) {
            self.transmit(length);
            if sink.write_all(buffer.get(..length).unwrap_or_default()).is_err() {
                break;
            }
        }
        let _ = (source.shutdown(Shutdown::Both), sink.shutdown(Shutdown::Both));
    }
}

/// The addresses of one node.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    /// The node's proxy, for `WRS_NODE_ADDRESS`.
    pub public: SocketAddr,
    /// Where it must listen, for `WRS_NODE_PORT`.
    pub private: SocketAddr,
}

struct Network {
    endpoints: Vec<Endpoint>,
    /// Indexed by the sending node, and then by the receiving one.
    directions: Vec<Vec<Direction>>,
    is_closed: AtomicBool,
}

impl Network {
    /// Identifies the node that opened a link, by the public address in its hello.
    fn caller(&self, incoming: &TcpStream) -> Option<usize> {
        let start = Instant::now();
        let mut buffer = [0; 1_024];
        incoming.set_read_timeout(Some(HELLO_TIMEOUT)).ok()?;
        while start.elapsed() < HELLO_TIMEOUT {
            let length = incoming.peek(&mut buffer).ok().filter(|length| *length > 0)?;
            let hello = String::from_utf8_lossy(buffer.get(..length)?);
            if let Some(node) = self.endpoints.iter().position(|endpoint| hello.contains(&endpoint.public.to_string()))
            {
                return incoming.set_read_timeout(None).ok().map(|()| node);
            }
            sleep(Duration::from_millis(5));
        }
        None
    }

    /// Carries one connection to the node `to`. A connection that cannot be carried is closed, and its node reconnects.
    fn carry(&self, incoming: &TcpStream, to: usize) -> Option<()> {
        let from = self.caller(incoming)?;
        let direction = |from: usize, to: usize| self.directions.get(from)?.get(to);
        let (forth, back) = (direction(from, to)?, direction(to, from)?);
        let socket = narrow_socket().ok()?;
        socket.connect(&self.endpoints.get(to)?.private.into()).ok()?;
        let outgoing = TcpStream::from(socket);
        incoming.set_nodelay(true).and(outgoing.set_nodelay(true)).ok()?;
        thread::scope(|scope| {
            scope.spawn(|| back.forward(&outgoing, incoming));
            forth.forward(incoming, &outgoing);
        });
        Some(())
    }
}

/// Creates a socket with a small receive buffer and Ethernet's segment size. Otherwise the loopback interface buffers
/// megabytes.
fn narrow_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_recv_buffer_size(QUEUE_BYTES)?;
    socket.set_tcp_mss(1_400)?;
    Ok(socket)
}

fn listen() -> io::Result<TcpListener> {
    let socket = narrow_socket()?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    socket.listen(128)?;
    Ok(socket.into())
}

/// The proxies of a cluster. They stop accepting when this is dropped.
pub(crate) struct Throttle(Arc<Network>);

impl Throttle {
    pub(crate) fn start(nodes: usize, bits_per_second: f64) -> io::Result<Throttle> {
        let listeners = || (0..nodes).map(|_| listen()).collect::<io::Result<Vec<_>>>();
        let (proxies, reserved) = (listeners()?, listeners()?);
        let endpoint = |(proxy, node): (&TcpListener, &TcpListener)| {
            Ok(Endpoint { public: proxy.local_addr()?, private: node.local_addr()? })
        };
        let direction = |_| Direction {
            bytes_per_second: bits_per_second / 8.0,
            busy_until: Mutex::new(Instant::now()),
            bytes: AtomicU64::new(0),
        };
        let network = Arc::new(Network {
            endpoints: proxies.iter().zip(&reserved).map(endpoint).collect::<io::Result<_>>()?,
            directions: (0..nodes).map(|_| (0..nodes).map(direction).collect()).collect(),
            is_closed: AtomicBool::new(false),
        });
        for (to, proxy) in proxies.into_iter().enumerate() {
            let network = Arc::clone(&network);
            thread::spawn(move || {
                for incoming in proxy.incoming().take_while(|_| !network.is_closed.load(Ordering::Relaxed)).flatten() {
                    let network = Arc::clone(&network);
                    thread::spawn(move || network.carry(&incoming, to));
                }
            });
        }
        Ok(Throttle(network))
    }

    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        &self.0.endpoints
    }

    /// The bytes that the busiest direction has carried since the last call.
    pub(crate) fn take_busiest_bytes(&self) -> u64 {
        let directions = self.0.directions.iter().flatten();
        directions.map(|direction| direction.bytes.swap(0, Ordering::Relaxed)).max().unwrap_or(0)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
        for endpoint in &self.0.endpoints {
            // Wakes the proxy's thread.
            let _ = TcpStream::connect(endpoint.public);
        }
    }
}

//! TCP proxies between the nodes of a cluster, which let a test cut individual links.
//!
//! Each node is dialed through its own proxy, which forwards bytes unchanged. The proxy identifies the dialing node by
//! the advertised address in the link's hello message, so links must not use TLS. A fault is always a closed connection
//! or silence, so that a node cannot tell it from a real network fault.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::stream::retry_interrupted;
use crate::sim::random::Random;

/// The polling interval of a proxy that is waiting.
const LOOK: Duration = Duration::from_millis(5);

/// The time that a dialing node has to identify itself.
const HELLO: Duration = Duration::from_secs(5);

/// With `WRS_TEST_LINK_DELAY`, one in this many reads of a link is delayed.
const DELAYED_ONE_IN: u64 = 8;

/// The longest delay in milliseconds, or 0 for none.
static DELAY_MAX: LazyLock<u64> =
    LazyLock::new(|| std::env::var("WRS_TEST_LINK_DELAY").map_or(0, |text| text.parse().expect("milliseconds")));

/// A proxied connection between two nodes.
struct Wire {
    pair: (usize, usize),
    ends: [TcpStream; 2],
}

/// The port of a node's proxy, and the node's own port while it runs.
#[derive(Clone, Copy, Default)]
struct Place {
    relay: u16,
    node: Option<u16>,
}

#[derive(Default)]
struct State {
    places: Vec<Place>,
    severed: BTreeSet<(usize, usize)>,
    silent: BTreeSet<(usize, usize)>,
    wires: Vec<Wire>,
    over: bool,
}

/// The proxies of one cluster.
#[derive(Clone, Default)]
pub struct Links(Arc<Mutex<State>>);

/// The address of a proxy, in the form that nodes advertise.
pub(super) fn address(relay: u16) -> String {
    format!("127.0.0.1:{relay}")
}

fn pair(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

impl Links {
    /// Starts a proxy for another node, and returns the port that other nodes dial.
    pub(super) fn add(&self) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let to = {
            let mut state = self.0.lock().unwrap();
            state.places.push(Place { relay: port, node: None });
            state.places.len() - 1
        };
        let links = self.clone();
        thread::spawn(move || {
            for incoming in listener.incoming().map_while(Result::ok) {
                if links.0.lock().unwrap().over {
                    return;
                }
                let links = links.clone();
                thread::spawn(move || links.carry(to, incoming));
            }
        });
        port
    }

    /// Sets the port on which a node listens, or `None` if it has stopped.
    pub(super) fn place(&self, index: usize, node: Option<u16>) {
        self.0.lock().unwrap().places[index].node = node;
    }

    /// The port at which others dial a node.
    pub fn port(&self, index: usize) -> u16 {
        self.0.lock().unwrap().places[index].relay
    }

    /// Closes the connections between two nodes, and refuses new ones until [`Links::heal`].
    pub fn cut(&self, one: usize, other: usize) {
        let mut state = self.0.lock().unwrap();
        state.severed.insert(pair(one, other));
        state.reset(pair(one, other));
    }

    /// Closes the connections between two nodes, which may reconnect immediately.
    pub fn flap(&self, one: usize, other: usize) {
        self.0.lock().unwrap().reset(pair(one, other));
    }

    /// Stops forwarding between two nodes until [`Links::heal`], but keeps their connections open.
    pub fn silence(&self, one: usize, other: usize) {
        self.0.lock().unwrap().silent.insert(pair(one, other));
    }

    /// Cuts a node from all others.
    pub fn isolate(&self, index: usize) {
        let count = self.0.lock().unwrap().places.len();
        for other in (0..count).filter(|other| *other != index) {
            self.cut(index, other);
        }
    }

    /// Heals all cut and silenced links.
    pub fn heal(&self) {
        let mut state = self.0.lock().unwrap();
        state.severed.clear();
        state.silent.clear();
    }

    /// Forwards an incoming connection to node `to`, unless the link is cut.
    fn carry(&self, to: usize, incoming: TcpStream) {
        let Some(from) = self.dialer(&incoming) else { return };
        let port = self.0.lock().unwrap().places[to].node;
        let Some(outgoing) = port.and_then(|port| TcpStream::connect(("127.0.0.1", port)).ok()) else { return };
        let pair = pair(from, to);
        let mut state = self.0.lock().unwrap();
        if state.severed.contains(&pair) {
            return;
        }
        for (source, sink) in [(&incoming, &outgoing), (&outgoing, &incoming)] {
            source.set_nodelay(true).unwrap();
            let (source, sink, links) = (source.try_clone().unwrap(), sink.try_clone().unwrap(), self.clone());
            thread::spawn(move || links.copy(pair, source, sink));
        }
        state.wires.push(Wire { pair, ends: [incoming, outgoing] });
    }

    fn copy(&self, pair: (usize, usize), mut source: TcpStream, mut sink: TcpStream) {
        let mut piece = vec![0; 64 << 10];
        let mut random = Random::new(source.peer_addr().map_or(0, |address| address.port().into()));
        while let Ok(count @ 1..) = source.read(&mut piece) {
            if random.below(DELAYED_ONE_IN) == 0 {
                thread::sleep(Duration::from_millis(random.below(*DELAY_MAX)));
            }
            while self.0.lock().unwrap().silent.contains(&pair) {
                thread::sleep(LOOK);
            }
            if sink.write_all(&piece[..count]).is_err() {
                break;
            }
        }
        // This also ends the other direction. Either socket may already be closed.
        let _ = source.shutdown(Shutdown::Both);
        let _ = sink.shutdown(Shutdown::Both);
    }

    /// Identifies the dialing node by the address in its first bytes, without consuming them.
    fn dialer(&self, incoming: &TcpStream) -> Option<usize> {
        let relays: Vec<_> = self.0.lock().unwrap().places.iter().map(|place| address(place.relay)).collect();
        incoming.set_read_timeout(Some(HELLO)).ok()?;
        let start = Instant::now();
        let mut hello = [0; 1024];
        while start.elapsed() < HELLO {
            let count = retry_interrupted(|| incoming.peek(&mut hello)).ok().filter(|count| *count > 0)?;
            let found =
                relays.iter().position(|relay| hello[..count].windows(relay.len()).any(|at| at == relay.as_bytes()));
            if found.is_some() {
                incoming.set_read_timeout(None).ok()?;
                return found;
            }
            thread::sleep(LOOK);
        }
        None
    }

    /// Stops all proxies.
    pub(super) fn end(&self) {
        let ports: Vec<u16> = {
            let mut state = self.0.lock().unwrap();
            state.over = true;
            state.silent.clear();
            for wire in state.wires.drain(..) {
                wire.end();
            }
            state.places.iter().map(|place| place.relay).collect()
        };
        for port in ports {
            // Wake the listener thread, so that it sees the flag and exits.
            let _ = TcpStream::connect(("127.0.0.1", port));
        }
    }
}

impl State {
    fn reset(&mut self, pair: (usize, usize)) {
        let (cut, kept) = std::mem::take(&mut self.wires).into_iter().partition(|wire| wire.pair == pair);
        self.wires = kept;
        let cut: Vec<Wire> = cut;
        for wire in cut {
            wire.end();
        }
    }
}

impl Wire {
    fn end(self) {
        for end in &self.ends {
            // The socket may already be closed.
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

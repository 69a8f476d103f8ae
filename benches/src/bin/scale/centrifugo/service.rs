//! The servers of wrs or of Centrifugo, and the loads that both get.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use wrs_benches::load::driver::{self, Connection, Limits};
use wrs_benches::load::scratch::Scratch;

use super::node;
use super::product::Product;
use crate::clients::{self, Script};
use crate::relay::{CHANNELS, Relay, messages, scattered};
use crate::run::Run;
use crate::shared::{self, BACKENDS};
use crate::valkey::Valkey;
use crate::workload::{self, Meter, SUBSCRIBERS, Sample, Workload};

/// The publishes per channel before the first round.
const WARM_UP_MESSAGES: usize = 5;
/// This many users subscribe at the same time.
const CONCURRENT_LOGINS: usize = 100;
const LOGINS_PER_ROUND: usize = 1_000;
const CHANNELS_PER_LOGIN: usize = 5;
const BROADCASTS_PER_ROUND: usize = 20;
const CHANNELS_PER_BROADCAST: usize = 1_000;
const IDLE_USERS: usize = 4_000;
/// The channels that exist before the first round, so that the servers' tables do not fit into the CPU's cache.
const EXISTING_CHANNELS: usize = 100_000;
/// A round ends when the servers have been busy for less than a tenth of this time.
const QUIET_TIME: Duration = Duration::from_millis(50);
/// Multiplying by this scatters the names, as users' ids do not arrive in order. It is odd, so different numbers stay different.
const SCATTER: u32 = 2_654_435_761;

pub(crate) struct Service {
    product: Product,
    nodes: Relay,
    engine: Option<Valkey>,
    /// It is dropped after the nodes.
    _data_directory: Option<Scratch>,
    users: Vec<TcpStream>,
    /// The number of channel names that have been used.
    channels: usize,
}

/// The engine that the nodes of a service share.
#[derive(Clone, Copy)]
pub(crate) struct Engine<'a> {
    pub program: &'a str,
    pub is_cluster: bool,
}

impl Engine<'_> {
    /// The engine has a memory limit, as in production, because relays do some work to stay below it.
    fn start(self, run: &Run) -> io::Result<Valkey> {
        let program = format!("{} --maxmemory 8gb", self.program);
        if self.is_cluster { Valkey::start_cluster(run, &program) } else { Valkey::start(run, &program) }
    }
}

impl Service {
    pub(crate) fn wrs(run: &Run, engine: Option<Engine<'_>>, count: usize) -> io::Result<Service> {
        let engine = engine.map(|engine| engine.start(run)).transpose()?;
        // A node has a data directory, as with `wrs init`, and so writes each new channel to the disk.
        let directory = engine.is_none().then(Scratch::new).transpose()?;
        let path = directory.as_ref().map(|directory| directory.path("data")).unwrap_or_default();
        // With the limit of `wrs init`, no message is evicted, as in Centrifugo.
        let settings = [("WRS_DATA_DIR", path.as_str()), ("WRS_HISTORY_MEMORY", "384MiB")];
        let nodes = shared::start_relays_with(run, engine.as_ref(), count, &settings)?;
        Ok(Service { product: Product::Wrs, nodes, engine, _data_directory: directory, users: Vec::new(), channels: 0 })
    }

    pub(crate) fn centrifugo(
        run: &Run,
        program: &str,
        engine: Option<Engine<'_>>,
        count: usize,
    ) -> io::Result<Service> {
        let engine = engine.map(|engine| engine.start(run)).transpose()?;
        let nodes = (0..count).map(|_| node::start(run, program, engine.as_ref())).collect::<io::Result<_>>()?;
        Ok(Service {
            product: Product::Centrifugo,
            nodes: Relay::from_nodes(nodes),
            engine,
            _data_directory: None,
            users: Vec::new(),
            channels: 0,
        })
    }

    /// Creates [`EXISTING_CHANNELS`] with one message each.
    pub(crate) fn filled(mut self) -> io::Result<Service> {
        while self.channels < EXISTING_CHANNELS {
            self.notify_offline_users()?;
        }
        Ok(self)
    }

    /// Backends that publish to random channels with subscribers.
    pub(crate) fn publishes(&mut self) -> io::Result<Workload> {
        let channels = self.new_channels(CHANNELS);
        self.connect(&scattered(&channels).into_iter().cloned().collect::<Vec<_>>(), 1)?;
        let subscriber = |stream| Connection::new(stream, Script::subscriber(clients::websocket_messages));
        let subscribers = self.users.drain(..).map(subscriber).collect();
        let backend =
            |index| Ok(self.product.publisher(driver::connect(self.nodes.address(index)?)?, channels.clone(), index));
        let backends = (0..BACKENDS).map(backend).collect::<io::Result<_>>()?;
        let mut load = Workload::new(self.nodes.processes(), backends, 1)
            .with_subscribers(subscribers, SUBSCRIBERS)
            .with_engine(self.engine.as_ref().map(Valkey::process));
        load.warm_up(CHANNELS * WARM_UP_MESSAGES)?;
        Ok(load)
    }

    /// The cost of a user who connects, subscribes to new channels, and leaves.
    pub(crate) fn log_in_users(&mut self) -> io::Result<Sample> {
        let channels = self.new_channels(LOGINS_PER_ROUND * CHANNELS_PER_LOGIN);
        let meter = self.start_meter()?;
        self.connect(&channels, CHANNELS_PER_LOGIN)?;
        self.users.clear();
        self.wait_until_quiet()?;
        meter.finish(LOGINS_PER_ROUND as u64)
    }

    /// The cost per channel of one message to many new channels without subscribers.
    pub(crate) fn notify_offline_users(&mut self) -> io::Result<Sample> {
        let channels = self.new_channels(BROADCASTS_PER_ROUND * CHANNELS_PER_BROADCAST);
        let data = messages().next().unwrap_or_default();
        let mut backend =
            [self.nodes.http(0, self.product.broadcaster(channels.chunks(CHANNELS_PER_BROADCAST), &data))?];
        let meter = self.start_meter()?;
        workload::send(&mut backend, 1, BROADCASTS_PER_ROUND)?;
        self.wait_until_quiet()?;
        meter.finish(channels.len() as u64)
    }

    /// The resident memory of a user and their channel. The first users pay for what a server allocates only once.
    pub(crate) fn bytes_per_idle_user(&mut self) -> io::Result<f64> {
        let mut memory_after = |users| {
            let channels = self.new_channels(users);
            self.connect(&channels, 1)?;
            self.nodes.memory()
        };
        let before = memory_after(LOGINS_PER_ROUND)?;
        Ok(memory_after(IDLE_USERS)?.saturating_sub(before) as f64 / IDLE_USERS as f64)
    }

    /// Waits for the work that follows the last response, such as a snapshot or a garbage collection.
    fn wait_until_quiet(&self) -> io::Result<()> {
        loop {
            let before = self.nodes.cpu()?;
            sleep(QUIET_TIME);
            if self.nodes.cpu()?.saturating_sub(before) < QUIET_TIME / 10 {
                return Ok(());
            }
        }
    }

    fn start_meter(&self) -> io::Result<Meter> {
        Meter::start(&self.nodes.processes(), self.engine.as_ref().map(Valkey::process))
    }

    fn new_channels(&mut self, count: usize) -> Arc<[String]> {
        let first = self.channels;
        self.channels += count;
        (first..self.channels).map(|number| shared::name((number as u32).wrapping_mul(SCATTER) as usize)).collect()
    }

    /// Connects one user for every `per_user` channels, and waits until all subscriptions are confirmed.
    fn connect(&mut self, channels: &[String], per_user: usize) -> io::Result<()> {
        for group in channels.chunks(CONCURRENT_LOGINS * per_user) {
            let mut logins = Vec::new();
            for own in group.chunks(per_user) {
                let user = self.users.len();
                let (path, script) = self.product.login(user, own);
                let (stream, input) = self.nodes.upgrade(user, &path)?;
                logins.push(Connection::new(stream.try_clone()?, script).with_input(input));
                self.users.push(stream);
            }
            let limits = Limits { duration: Duration::MAX, messages: group.len() as u64 };
            driver::publish(&mut logins, per_user as u64, None, limits)?;
        }
        Ok(())
    }
}

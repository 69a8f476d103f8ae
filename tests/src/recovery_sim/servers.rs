//! One interface to the three kinds of simulated deployment.

use std::time::Duration;

use wrs_core::host::{UrlRequest, UrlResponse};

use super::plan::{Deployment, Plan};
use super::settings;
use crate::cluster_sim::driven::{self, DrivenCluster};
use crate::kit::node::{self, Identity, Node};
use crate::shared_sim::redis::{Engine, Kind};
use crate::shared_sim::relay::Fleet;
use crate::sim::Random;

enum Processes {
    Node(Box<Node>),
    Cluster(Box<DrivenCluster>),
    Relays(Box<Fleet<Engine>>),
}

/// A client's connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Conn {
    /// With the index of its server.
    Kit(usize, node::Conn),
    Cluster(usize),
}

/// An outgoing request of a server.
pub(super) enum Call {
    Kit(usize, node::Call),
    Cluster(driven::Call),
}

impl Call {
    pub(super) fn request(&self) -> &UrlRequest {
        match self {
            Call::Kit(_, call) => &call.request,
            Call::Cluster(call) => &call.request,
        }
    }
}

pub(super) struct Servers {
    processes: Processes,
    count: usize,
    now: u64,
    /// The server that stands still, and until when.
    paused: Option<(usize, u64)>,
}

impl Servers {
    pub(super) fn start(seed: u64, plan: &Plan) -> Result<Servers, String> {
        let variables = settings::variables(plan);
        let variables: Vec<&str> = variables.iter().map(String::as_str).collect();
        let (mut random, count) = (Random::new(seed).branch(12), plan.deployment.servers());
        let processes = match plan.deployment {
            Deployment::Node => {
                let (shards, key) = (random.between(1, 2) as u16, [0; 32].map(|_| random.bits() as u8));
                let identity = Identity { shards, key, started: Duration::ZERO };
                Processes::Node(Box::new(Node::start_as(&variables, identity, |_| ())))
            }
            Deployment::Cluster => {
                Processes::Cluster(Box::new(DrivenCluster::start(seed, &variables, plan.latency, plan.protocol)?))
            }
            Deployment::Relays => {
                let mut fleet = Fleet::new(Engine::new(Kind::Single));
                for _ in 0..count {
                    let relay = fleet.add(&variables, random.between(1, 2) as u16, Random::new(random.bits()));
                    fleet.relays[relay].faults().latency = plan.latency;
                }
                Processes::Relays(Box::new(fleet))
            }
        };
        Ok(Servers { processes, count, now: 0, paused: None })
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// What the engine has returned to all relays. Returns `None` in the other deployments.
    pub(super) fn script_reply_bytes(&self) -> Option<usize> {
        if let Processes::Relays(fleet) = &self.processes { Some(fleet.engine.script_reply_bytes) } else { None }
    }

    fn node(&mut self, server: usize) -> &mut Node {
        match &mut self.processes {
            Processes::Node(node) => node,
            Processes::Relays(fleet) => &mut fleet.relays[server].node,
            Processes::Cluster(_) => panic!("a cluster has no nodes of the kit"),
        }
    }

    fn cluster(&mut self) -> &mut DrivenCluster {
        let Processes::Cluster(cluster) = &mut self.processes else { panic!("this is not a cluster") };
        cluster
    }

    pub(super) fn advance(&mut self, millis: u64) -> Result<(), String> {
        self.now += millis;
        let resumed = self.paused.take_if(|(_, until)| *until <= self.now);
        match &mut self.processes {
            Processes::Node(node) => node.advance(Duration::from_millis(millis)),
            Processes::Cluster(cluster) => cluster.advance(millis)?,
            Processes::Relays(fleet) => {
                fleet.settle();
                fleet.advance(millis);
                resumed.into_iter().for_each(|(relay, _)| fleet.relays[relay].resume());
                fleet.settle();
            }
        }
        Ok(())
    }

    pub(super) fn pause(&mut self, server: usize, millis: u64) {
        self.paused = Some((server, self.now + millis));
        match &mut self.processes {
            Processes::Node(_) => panic!("the load cannot continue while the only node is paused"),
            Processes::Cluster(cluster) => cluster.pause(server, millis),
            Processes::Relays(fleet) => fleet.relays[server].stall(),
        }
    }

    fn is_paused(&self, server: usize) -> bool {
        self.paused.is_some_and(|(paused, _)| paused == server)
    }

    pub(super) fn open(&mut self, server: usize) -> Option<Conn> {
        match self.processes {
            _ if self.is_paused(server) => None,
            Processes::Cluster(_) => self.cluster().open(server).map(Conn::Cluster),
            _ => Some(Conn::Kit(server, self.node(server).open([192, 0, 2, 1].into(), false))),
        }
    }

    pub(super) fn write(&mut self, conn: Conn, bytes: Vec<u8>) {
        match (conn, &mut self.processes) {
            (Conn::Kit(server, conn), Processes::Relays(fleet)) => fleet.relays[server].write(conn, &bytes),
            (Conn::Kit(server, conn), _) => self.node(server).write(conn, &bytes),
            (Conn::Cluster(conn), _) => self.cluster().write(conn, bytes),
        }
    }

    /// Returns what has arrived, and whether the connection has ended.
    pub(super) fn read(&mut self, conn: Conn) -> (Vec<u8>, bool) {
        match conn {
            Conn::Kit(server, conn) => (self.node(server).take_received(conn), self.node(server).has_ended(conn)),
            Conn::Cluster(conn) => (self.cluster().read(conn), self.cluster().has_ended(conn)),
        }
    }

    pub(super) fn close(&mut self, conn: Conn) {
        match (conn, &mut self.processes) {
            (Conn::Kit(server, conn), Processes::Relays(fleet)) => fleet.relays[server].disconnect(conn),
            (Conn::Kit(server, conn), _) => self.node(server).disconnect(conn),
            (Conn::Cluster(conn), _) => self.cluster().close(conn),
        }
    }

    pub(super) fn take_calls(&mut self) -> Vec<Call> {
        if let Processes::Cluster(cluster) = &mut self.processes {
            return cluster.take_calls().into_iter().map(Call::Cluster).collect();
        }
        let count = self.count;
        let of =
            |server| std::mem::take(&mut self.node(server).calls).into_iter().map(move |call| Call::Kit(server, call));
        (0..count).flat_map(of).collect()
    }

    /// Whether the sender of a request can read its response now. The simulated cluster queues responses by itself.
    pub(super) fn can_respond(&self, call: &Call) -> bool {
        !matches!(call, Call::Kit(server, _) if self.is_paused(*server))
    }

    pub(super) fn respond(&mut self, call: &Call, outcome: Result<UrlResponse, String>) {
        match call {
            Call::Kit(server, call) => self.node(*server).respond(call, outcome),
            Call::Cluster(call) => self.cluster().respond(call, outcome),
        }
    }
}

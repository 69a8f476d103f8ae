//! Everything outside of the nodes: the users, the backend, and the load balancer. Their work takes no virtual time.

mod backend;
mod ledger;
mod random;
mod users;

use super::Plan;
use super::servers::{Client, Servers};
use super::time::{MILLISECOND, NEVER, Nanos, SECOND};
use backend::{Backend, Purpose, Reply};
pub use ledger::Deliveries;
pub(crate) use ledger::Ledger;
use random::Random;
use users::Context;
pub(crate) use users::Users;

/// How often the load balancer checks a node that has started, until it is ready.
const READINESS_INTERVAL: Nanos = 500 * MILLISECOND;
/// The size of a message in bytes. It consists of the POST's number, with leading zeros.
const MESSAGE_SIZE: usize = 100;

fn post_number(message: &str) -> Option<usize> {
    message.parse().ok()
}

pub(crate) struct Clients {
    users: Users,
    user_count: u64,
    backend: Backend,
    ledger: Ledger,
    random: Random,
    /// The nodes to which the load balancer sends users and POSTs.
    ready: Vec<usize>,
    /// The nodes that it checks.
    starting: Vec<usize>,
    next_check: Nanos,
    next_post: Nanos,
    post_interval: Nanos,
    /// The status and the body of the response to the last inspection.
    inspected: Option<(u16, String)>,
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Self {
        Clients {
            users: Users::new(plan),
            user_count: plan.users as u64,
            backend: Backend::new(plan.nodes),
            ledger: Ledger::default(),
            random: Random::new(2),
            ready: Vec::new(),
            starting: Vec::new(),
            next_check: NEVER,
            next_post: NEVER,
            post_interval: (SECOND / plan.post_rate).max(1),
            inspected: None,
        }
    }

    pub(crate) fn users(&mut self) -> &mut Users {
        &mut self.users
    }

    pub(crate) fn ledger(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    /// Adds a node to the load balancer, which uses it once it is ready.
    pub(crate) fn add_node(&mut self, now: Nanos, node: usize) {
        self.starting.push(node);
        self.next_check = now;
    }

    pub(crate) fn remove_node(&mut self, node: usize) {
        self.ready.retain(|other| *other != node);
    }

    pub(crate) fn are_all_nodes_ready(&self) -> bool {
        self.starting.is_empty()
    }

    /// Starts the POSTs, each of which is for a random user.
    pub(crate) fn start_posts(&mut self, now: Nanos) {
        self.next_post = now;
    }

    pub(crate) fn stop_posts(&mut self) {
        self.next_post = NEVER;
    }

    /// Sends a GET, whose response [`Clients::inspected`] returns.
    pub(crate) fn inspect(&mut self, servers: &mut Servers, now: Nanos, node: usize, path: &str) {
        self.inspected = None;
        self.backend.request(servers, now, node, Purpose::Inspection, path, "");
    }

    pub(crate) fn inspected(&self) -> Option<&(u16, String)> {
        self.inspected.as_ref()
    }

    pub(crate) fn next_timer(&self) -> Nanos {
        self.users.next_timer().min(self.next_post).min(self.next_check)
    }

    /// Runs one timer that is due.
    pub(crate) fn run_timer(&mut self, servers: &mut Servers, now: Nanos) {
        if self.next_post <= now {
            self.next_post += self.post_interval;
            self.post(servers, now);
        } else if self.next_check <= now {
            self.next_check = if self.starting.is_empty() { NEVER } else { now + READINESS_INTERVAL };
            for &node in &self.starting {
                self.backend.request(servers, now, node, Purpose::Readiness(node), "/readyz", "");
            }
        } else {
            self.users.run_timer(&mut Context { now, servers, ledger: &mut self.ledger, ready: &self.ready });
        }
    }

    /// Reacts to everything that the servers have sent. The reactions carry the later times at which the clients observe it.
    pub(crate) fn receive(&mut self, servers: &mut Servers) {
        while let Some((now, client, event)) = servers.take_event() {
            match client {
                Client::User { index, attempt } => {
                    let mut cx = Context { now, servers, ledger: &mut self.ledger, ready: &self.ready };
                    self.users.on_event(&mut cx, index, attempt, event);
                }
                Client::Backend(id) => {
                    if let Some(reply) = self.backend.on_event(servers, now, id, event) {
                        self.on_reply(reply);
                    }
                }
            }
        }
    }

    fn post(&mut self, servers: &mut Servers, now: Nanos) {
        let Some(node) = self.random.choose(&self.ready) else { return };
        let user = self.random.below(self.user_count) as u32;
        let number = self.ledger.on_sent(now, self.users.connection(user));
        let path = format!("/channels/{}/messages", self.users.channel(user, 0));
        self.backend.request(servers, now, node, Purpose::Post(number), &path, &format!("{number:0MESSAGE_SIZE$}"));
    }

    fn on_reply(&mut self, Reply { purpose, status, body, reused_at }: Reply) {
        match purpose {
            Purpose::Post(number) => self.ledger.on_response(number, status, reused_at),
            Purpose::Readiness(node) if status == 200 && self.starting.contains(&node) => {
                self.starting.retain(|other| *other != node);
                self.ready.push(node);
            }
            Purpose::Readiness(_) => {}
            Purpose::Inspection => self.inspected = Some((status, String::from_utf8_lossy(&body).into_owned())),
        }
    }
}

//! `POST /rechecks`: makes every node ask the backend again, and responds when all of them have finished.
//!
//! The members of the cluster get it over their links, and all other relays through the engine.
//!
//! An evicted node may only be cut off, and serves its clients until it notices. The response waits for that too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::http::StatusCode;

use super::adapter::{Adapter, NodeEvent};
use super::io::{AdapterTimer, Io};
use super::request::HttpRequest;
use crate::api::create::check_content_type;
use crate::api::problem::Problem;
use crate::api::rechecks::read_scope;
use crate::api::{Answer, RETRY_AFTER};
use crate::base::id::{ChannelId, ConnId, NodeSession};
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse};
use crate::peer_message::rights::RecheckCounts;

pub(super) const ID: AdapterId = AdapterId(16);

const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a recheck that waits only for evicted nodes looks at them.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Pending {
    conn: ConnId,
    /// The nodes that have not finished.
    nodes: BTreeSet<NodeSession>,
    /// The evicted nodes that have missed it.
    evicted: Vec<NodeSession>,
    awaits_relays: bool,
    counts: RecheckCounts,
}

#[derive(Debug, Default)]
pub(super) struct Rechecks {
    pending: BTreeMap<Key, Pending>,
}

fn unconfirmed() -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "Not all nodes have confirmed the recheck. It is safe to repeat.")
}

fn too_many() -> Problem {
    Problem::unavailable("Too many rechecks are running. Retry later.", RETRY_AFTER)
}

impl Rechecks {
    /// The caller has checked the API token, and that the node serves.
    pub(super) fn start(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        check_content_type(&request.head.headers)?;
        let scope = read_scope(request.body)?;
        if !io.broker.supports_rechecks() {
            let detail = "A node of the cluster runs an older version without rechecks. Retry after all nodes have been \
                          upgraded.";
            return Err(Problem::unavailable(detail, RETRY_AFTER));
        }
        let key = io.broker.next_key(&mut io.cx);
        io.defer(request.stream, Tag { adapter: ID, key }, ChannelId::NONE, io.cx.now + TIMEOUT);
        let nodes = io.broker.recheck(&mut io.cx, key, &scope);
        let evicted = io.broker.members().lingering().collect();
        let (conn, awaits_relays) = (request.conn(), io.cx.config.engine.is_some());
        if awaits_relays {
            let (user, channel) = (scope.user.map(|it| it.to_string()), scope.channel.map(|it| it.as_str().to_owned()));
            let to = Recipients::AllExcept(nodes.iter().copied().collect());
            io.broker.ask_relays(&mut io.cx, Tag { adapter: ID, key }, to, RelayRequest::Recheck { user, channel });
        }
        self.pending.insert(key, Pending { conn, nodes, evicted, awaits_relays, counts: RecheckCounts::default() });
        Ok(())
    }

    /// A node has finished. Without `counts`, it has refused the recheck.
    pub(super) fn on_report(&mut self, io: &mut Io, node: NodeSession, key: Key, counts: Option<RecheckCounts>) {
        let Some(pending) = self.pending.get_mut(&key).filter(|pending| pending.nodes.contains(&node)) else { return };
        let Some(counts) = counts else { return self.finish(io, key, Err(too_many())) };
        pending.nodes.remove(&node);
        pending.counts += counts;
        if io.broker.members().is_lingering(node) {
            pending.evicted.push(node);
        }
        self.confirm(io, key);
    }

    /// Responds once all have finished, and no evicted node has clients left.
    fn confirm(&mut self, io: &mut Io, key: Key) {
        let Some(pending) = self.pending.get(&key).filter(|it| it.nodes.is_empty() && !it.awaits_relays) else {
            return;
        };
        if pending.evicted.iter().any(|node| io.broker.members().is_lingering(*node)) && !mutant!(IgnoresCutOffNode) {
            return io.set_timer(&mut None, ID, AdapterTimer::Client(key), Some(io.cx.now + CHECK_INTERVAL));
        }
        io.warn_about_old_relays(pending.conn);
        let response = Answer::data("Success: the rights were checked again.", &pending.counts);
        self.finish(io, key, Ok(response));
    }

    fn finish(&mut self, io: &mut Io, key: Key, response: Result<Answer, Problem>) {
        if let Some(pending) = self.pending.remove(&key) {
            io.complete(pending.conn, response);
        }
    }
}

impl Adapter for Rechecks {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        let Notification::Relayed(responses) = notification else {
            return debug_assert!(false, "{notification:?} was not requested");
        };
        let Some(pending) = self.pending.get_mut(&key) else { return };
        let Some(responses) = responses else { return self.finish(io, key, Err(unconfirmed())) };
        for response in responses {
            let RelayResponse::Rechecked(counts) = response else { return self.finish(io, key, Err(too_many())) };
            pending.counts += counts;
        }
        pending.awaits_relays = false;
        self.confirm(io, key);
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        for key in self.pending.keys().copied().collect::<Vec<_>>() {
            match event {
                // An evicted node closes its clients and forgets its answers.
                NodeEvent::NodeEnded(node) => self.on_report(io, node, key, Some(RecheckCounts::default())),
                NodeEvent::LastCall | NodeEvent::Evicted => self.finish(io, key, Err(unconfirmed())),
                NodeEvent::Draining | NodeEvent::Stopped | NodeEvent::Unavailable => return,
            }
        }
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        if let AdapterTimer::Client(key) = timer {
            self.confirm(io, key);
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.finish(io, key, Err(unconfirmed()));
    }

    fn on_request_cancelled(&mut self, _io: &mut Io, key: Key) {
        self.pending.remove(&key);
    }
}

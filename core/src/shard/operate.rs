//! What operators ask of the cluster, and what becomes of the node when it cannot go on.

use std::time::Duration;

use ::http::StatusCode;

use super::{Drain, Shard};
use crate::action::Actions;
use crate::base::id::{ConnId, NodeId, ShardId};
use crate::base::time::Time;
use crate::cluster::{NotReady, Part};
use crate::model::operator::{ClusterView, Done, LinkView, NodeView, Operation, Refused, Standing};
use crate::peer::{Order, Ticket};
use crate::rest::{Answer, Call, Problem, RETRY_AFTER};
use crate::telemetry::metrics::Gauge;
use crate::wire::http::Terms;

/// What a request about the cluster is answered with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum About {
    /// `GET /cluster`.
    Cluster,
    /// `GET /readyz`.
    Ready,
    /// A change was refused because the cluster has no leader that this node hears: why that is so.
    Refusal,
    /// Something was to be done.
    Done,
}

/// What a connection wants to know of the cluster, or have done.
#[derive(Debug)]
pub(super) struct Question {
    conn: ConnId,
    terms: Terms,
    about: About,
}

impl Question {
    /// Who waits for the answer.
    pub(super) fn asker(&self) -> (ConnId, Terms) {
        (self.conn, self.terms)
    }

    /// Whether something is to be done for it.
    pub(super) fn changes(&self) -> bool {
        self.about == About::Done
    }
}

/// How long a request to join waits, once this node is a member, until it serves: a lease and an epoch are had within
/// heartbeats, unless the cluster is in trouble.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

/// A request to join that is answered once this node serves in its new cluster.
#[derive(Debug)]
pub(super) struct Arrival {
    shard: ShardId,
    ticket: Ticket,
    since: Time,
}

impl Arrival {
    /// When it is answered at the latest.
    pub(super) fn deadline(&self) -> Time {
        self.since + SERVES_WITHIN
    }
}

impl Shard {
    /// Asks the control plane.
    pub(super) fn ask_control(&mut self, conn: ConnId, terms: Terms, about: About, what: Operation, out: &mut Actions) {
        let ticket = self.tickets.draw();
        self.tickets.questions.insert(ticket, Question { conn, terms, about });
        self.say(crate::base::id::GATE, Order::Operate(ticket, what), out);
    }

    /// Refuses a change that was certainly not made, with the reason that the control plane knows.
    pub(super) fn refuse_change(&mut self, conn: ConnId, terms: Terms, out: &mut Actions) {
        self.ask_control(conn, terms, About::Refusal, Operation::View, out);
    }

    /// What a request wants of the control plane.
    pub(super) fn operation(&self, call: &Call) -> Result<(About, Operation), Problem> {
        let unknown = || Problem::not_found("Node not found. GET /cluster lists the node ids.");
        Ok(match call {
            Call::Readyz if self.drain != Drain::No => {
                return Err(Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER));
            }
            Call::Readyz => (About::Ready, Operation::View),
            Call::Join { address, force } => (About::Done, Operation::Join { address: address.clone(), force: *force }),
            Call::RemoveNode(id) => {
                let node = u64::from_str_radix(id, 16).map_err(|_| unknown())?;
                (About::Done, Operation::Remove(NodeId(node)))
            }
            Call::Recover => (About::Done, Operation::Recover),
            _ => (About::Cluster, Operation::View),
        })
    }

    /// The control plane has answered.
    pub(super) fn answer_operation(
        &mut self,
        now: Time,
        ticket: Ticket,
        answer: Result<Box<Standing>, Refused>,
        out: &mut Actions,
    ) {
        let Some(Question { conn, terms, about }) = self.tickets.questions.remove(&ticket) else { return };
        let answer = match (answer, about) {
            (Ok(standing), About::Cluster) => Ok(Answer::cluster(&standing.view)),
            (Ok(standing), About::Done) => Ok(Answer::message(&standing.done)),
            (Ok(standing), About::Ready) => match standing.not_ready {
                None => Ok(Answer::message("Success: the node is ready.")),
                Some(why) => Err(Problem::unavailable(format!("The node is not ready: {why}."), RETRY_AFTER)),
            },
            (Ok(standing), About::Refusal) => {
                let why = standing.not_ready.unwrap_or_else(|| "the cluster had no leader".to_owned());
                Err(Problem::unavailable(format!("Nothing was changed: {why}."), RETRY_AFTER))
            }
            (Err(refused), _) => Err(problem(&refused)),
        };
        self.answer_later(now, conn, terms, answer, out);
    }

    /// On shard 0: a shard asks.
    pub(super) fn operate(
        &mut self,
        now: Time,
        from: ShardId,
        ticket: Ticket,
        operation: Operation,
        out: &mut Actions,
    ) {
        if operation == Operation::View {
            let answer = Ok(Box::new(self.standing(now, String::new())));
            return self.say(from, Order::Operated(ticket, answer), out);
        }
        let own = self.tickets.draw();
        self.tickets.operators.insert(own, (from, ticket));
        let Some(control) = &mut self.control else { return };
        control.stirred = true;
        match operation {
            Operation::View => {}
            Operation::Join { address, force } => control.cluster.join(now, own, address, force),
            Operation::Remove(node) => control.cluster.remove(now, own, node),
            Operation::Recover => control.cluster.recover(now, own),
        }
    }

    /// On shard 0: the control plane has an answer.
    pub(super) fn operated(&mut self, now: Time, ticket: Ticket, answer: Result<Done, Refused>, out: &mut Actions) {
        let Some((shard, ticket)) = self.tickets.operators.remove(&ticket) else { return };
        match (answer, &mut self.control) {
            (Ok(Done::Joined), Some(control)) => control.arrivals.push(Arrival { shard, ticket, since: now }),
            (answer, _) => self.answer_operator(now, shard, ticket, answer, out),
        }
    }

    /// On shard 0: whoever waits for this node to serve in the cluster that it has joined is answered once it does. False:
    /// nobody was.
    pub(super) fn answer_arrivals(&mut self, now: Time, out: &mut Actions) -> bool {
        let serves = self.is_serving_everywhere(now);
        let Some(control) = self.control.as_mut().filter(|control| !control.arrivals.is_empty()) else { return false };
        let is_ready = serves && self.rebalance.cluster.was_complete();
        let is_due = |arrival: &mut Arrival| is_ready || arrival.deadline() <= now;
        let due: Vec<Arrival> = control.arrivals.extract_if(.., is_due).collect();
        let answer = if serves { Ok(Done::Joined) } else { Err(Refused::NotServing) };
        let any = !due.is_empty();
        for Arrival { shard, ticket, .. } in due {
            self.answer_operator(now, shard, ticket, answer.clone(), out);
        }
        any
    }

    fn answer_operator(
        &mut self,
        now: Time,
        shard: ShardId,
        ticket: Ticket,
        answer: Result<Done, Refused>,
        out: &mut Actions,
    ) {
        let answer = answer.map(|done| Box::new(self.standing(now, done.to_string())));
        self.say(shard, Order::Operated(ticket, answer), out);
    }

    fn standing(&self, now: Time, done: String) -> Standing {
        let Some(control) = &self.control else {
            return Standing { view: ClusterView::default(), not_ready: Some("starting".to_owned()), done };
        };
        let (cluster, gate) = (&control.cluster, &control.gate);
        // What a node remembers of the others says nothing of them while it hears nobody who leads.
        let is_led = cluster.is_led();
        let leader = cluster.leader().filter(|_| is_led);
        let nodes = cluster.members().iter().map(|(node, member)| NodeView {
            id: node.to_string(),
            address: Some(member.address.to_string()),
            role: cluster.role_of(node).as_str(),
            live: is_led && member.life.is_some(),
            version: member.version,
            applied: cluster.applied_of(node),
        });
        let links = gate.views().filter_map(|link| {
            let up = link.up.as_ref();
            Some(LinkView {
                node: link.node?.to_string(),
                address: up.map(|up| up.address.to_string()),
                up: up.is_some(),
                seconds: up.map(|up| now.since(up.since).as_secs()),
                round_trip_us: up.and_then(|up| u64::try_from(up.round_trip?.as_micros()).ok()),
                unacknowledged: link.unacknowledged as u64,
            })
        });
        let (committed, applied) = cluster.indexes();
        let is_replicating = !self.rebalance.cluster.was_complete();
        let not_ready = self.not_ready(now).map(|why| cluster.explain(why));
        let not_ready = not_ready.or_else(|| is_replicating.then(|| "histories are still being replicated".to_owned()));
        let view = ClusterView {
            id: cluster.node().to_string(),
            cluster: cluster.cluster().map(|id| format!("{id:016x}")),
            role: cluster.part().as_str(),
            term: cluster.term(),
            leader: leader.map(|leader| leader.to_string()),
            epoch: cluster.members().epoch(),
            committed,
            applied,
            ready: not_ready.is_none(),
            disk: cluster.disk_trouble().map(|(trouble, why)| format!("The disk {trouble}: {why}.")),
            reason: not_ready.clone(),
            version: cluster.version(),
            apart: cluster.apart(),
            nodes: nodes.collect(),
            links: links.collect(),
        };
        Standing { view, not_ready, done }
    }

    /// On shard 0: why the node takes no traffic, if it takes none. Whether it drains is another question.
    fn not_ready(&self, now: Time) -> Option<NotReady> {
        let Some(control) = &self.control else { return Some(NotReady::Opening) };
        control.cluster.not_ready().or_else(|| (!self.is_serving_everywhere(now)).then_some(NotReady::Opening))
    }

    /// On shard 0: puts into its figures how the cluster stands.
    pub(super) fn count_cluster(&mut self, now: Time) {
        self.count_histories();
        let ready = self.drain == Drain::No && self.not_ready(now).is_none() && self.rebalance.cluster.was_complete();
        let Some(control) = &self.control else { return };
        let (cluster, metrics) = (&control.cluster, &mut self.router.metrics);
        let (is_led, members) = (cluster.is_led(), cluster.members());
        metrics.set(Gauge::Ready, ready.into());
        metrics.set(Gauge::Led, is_led.into());
        metrics.set(Gauge::Leads, (cluster.part() == Part::Leader).into());
        metrics.set(Gauge::Members, members.iter().count() as u64);
        metrics.set(Gauge::LiveMembers, if is_led { members.live_count() as u64 } else { 0 });
        metrics.set(Gauge::Apart, cluster.apart().is_some().into());
    }

    /// The node can go on no longer: its clients are told to go to another, and it stops.
    pub(super) fn fail(&mut self, now: Time, out: &mut Actions) {
        self.left = true;
        self.let_all_clients_go(now, out);
        // The others may count it out without its hearing of that any more: what it asked them may never be answered, and it
        // asks them nothing more.
        self.forget_surveyed(now, |_| true, out);
        self.drain = Drain::Announced(now);
        self.drain_is_due(now, out);
    }
}

/// How a refusal is answered.
fn problem(refused: &Refused) -> Problem {
    let status = match refused {
        Refused::WouldLoseChannels
        | Refused::WouldLeaveCluster
        | Refused::Busy
        | Refused::HasLeader
        | Refused::Alone => StatusCode::CONFLICT,
        Refused::Unreachable(_) | Refused::NotAccepted(_) => StatusCode::BAD_GATEWAY,
        Refused::TimedOut | Refused::NotServing => StatusCode::GATEWAY_TIMEOUT,
        Refused::NoSuchNode => StatusCode::NOT_FOUND,
        Refused::NoLeader => return Problem::unavailable(format!("The operation failed: {refused}."), RETRY_AFTER),
    };
    Problem::new(status, format!("The operation failed: {refused}."))
}

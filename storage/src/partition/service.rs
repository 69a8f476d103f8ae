//! Connects `Leader`, which serves the shards' requests for durable channels, to Raft and to the node's output while this node leads.

use wrs_raft::{Input, Raft, ReadToken, Ticket};

use super::context::Context;
use super::pacing::AdmittedWrites;
use super::throttle::Throttle;
use crate::leader::Leader;
use crate::machine::{Machine, Map, StoreError};
use crate::protocol::{Leadership, Output, Request, ShardAddr};

/// The most bytes, by `Response::cost`, of the responses in one output. A larger response has an output of its own.
const OUTPUT_COST_MAX: u64 = 256 << 10;

/// A read that waits for a majority to confirm the leadership.
struct PendingRead {
    token: ReadToken,
    round: u64,
    /// Once it is confirmed, the index that must be applied.
    index: Option<u64>,
}

pub(super) struct Service {
    leadership: Leadership,
    leader: Leader,
    read: Option<PendingRead>,
    admitted_writes: AdmittedWrites,
}

impl Service {
    /// The machine must have applied the whole log.
    pub(super) fn start(cx: &Context<'_>, leadership: Leadership, machine: &Machine) -> Service {
        let leader = Leader::new(cx.now, machine, cx.view.bytes_max);
        let mut service = Service { leadership, leader, read: None, admitted_writes: AdmittedWrites::All };
        service.on_view(cx);
        service
    }

    pub(super) fn leadership(&self) -> Leadership {
        self.leadership
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.leader.deadline()
    }

    pub(super) fn set_admitted_writes(&mut self, admitted_writes: AdmittedWrites) {
        self.admitted_writes = admitted_writes;
        self.leader.hold_appends(admitted_writes != AdmittedWrites::All);
    }

    pub(super) fn postpone(&mut self, stall_ms: u64) {
        self.leader.postpone(stall_ms);
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.leader.is_overloaded()
    }

    pub(super) fn on_view(&mut self, cx: &Context<'_>) {
        let sessions: Vec<u64> = cx.peers().map(|(_, session)| session).chain([cx.view.session]).collect();
        self.leader.set_sessions(&sessions);
        self.leader.set_node_count(cx.view.members.len());
    }

    pub(super) fn on_request(&mut self, from: ShardAddr, request: Request) {
        self.leader.on_request(from, request);
    }

    pub(super) fn on_link(&mut self, session: u64, is_up: bool) {
        self.leader.on_link(session, is_up);
    }

    /// `index` is `None` if the read has failed.
    pub(super) fn on_read(&mut self, token: ReadToken, index: Option<u64>) {
        match self.read.take_if(|read| read.token == token) {
            Some(read) if index.is_some() => self.read = Some(PendingRead { index, ..read }),
            Some(read) => self.leader.on_read_failed(read.round),
            None => {}
        }
    }

    pub(super) fn apply(&mut self, machine: &mut Machine, rows: &mut dyn Map, entry: &[u8]) -> Result<(), StoreError> {
        self.leader.apply(machine, rows, entry)
    }

    /// Serves reads and sends responses. The machine must have applied the entries up to `applied`.
    pub(super) fn respond(
        &mut self,
        cx: &mut Context<'_>,
        machine: &mut Machine,
        rows: &mut dyn Map,
        applied: u64,
    ) -> Result<(), StoreError> {
        if let Some(read) = self.read.take_if(|read| read.index.is_some_and(|index| index <= applied)) {
            self.leader.on_read_index(read.round);
        }
        self.leader.poll(cx.now, machine, rows)?;
        if let Some(millis) = self.leader.take_agreed_time() {
            (cx.output)(Output::Clock { leadership: self.leadership, millis });
        }
        let mut all = self.leader.take_responses();
        all.sort_by_key(|(to, _)| *to);
        let mut all = all.into_iter().peekable();
        while let Some((to, first)) = all.next() {
            let (mut cost, mut responses) = (first.cost(), vec![first]);
            while let Some((_, next)) =
                all.next_if(|(other, next)| *other == to && cost + next.cost() <= OUTPUT_COST_MAX)
            {
                cost += next.cost();
                responses.push(next);
            }
            (cx.output)(Output::Responses { to, leadership: self.leadership, responses });
        }
        Ok(())
    }

    /// Hands new entries and reads to Raft. An entry that Raft refuses is offered again in the next step. `capacity` is the most
    /// stored bytes that the disks can hold.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, raft: &mut Raft, throttle: &mut Throttle, capacity: u64) {
        self.leader.set_bytes_max(cx.view.bytes_max.min(capacity));
        while self.admitted_writes != AdmittedWrites::NoWrites
            && throttle.admits(cx.now)
            && let Some(payload) = self.leader.proposal(cx.now)
        {
            let bytes = payload.len() as u64;
            if raft.step(cx.raft_time(), Input::Propose { ticket: Ticket(0), payload }).is_err() {
                break;
            }
            self.leader.on_proposed();
            throttle.on_proposed(cx.now, bytes);
        }

        if let Some(round) = self.leader.read_request() {
            // Rounds are numbered per leadership, and a term can have several.
            let token = ReadToken(cx.random.draw());
            self.read = Some(PendingRead { token, round, index: None });
            let _ = raft.step(cx.raft_time(), Input::Read { token });
        }
    }
}

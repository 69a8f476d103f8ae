//! A shard outside the cluster, which no fault ends. It gets its responses in the order of the log, so a test can follow the
//! machine's state. Only the leases and writes whose responses a failover has lost are unknown to it.

use std::collections::{BTreeMap, VecDeque};

use super::world::World;
use crate::protocol::*;

const ADDRESS: ShardAddr = ShardAddr { session: u64::MAX, shard: 1 };

pub(super) enum Reply {
    Written(Operation, Result<Written, Refusal>),
    Other(Response),
}

#[derive(Default)]
pub(super) struct Client {
    leadership: Option<Leadership>,
    last_number: u64,
    /// The number of the last write that was made under an earlier leader.
    last_resent: u64,
    last_ticket: u64,
    /// The requests without a response, each with the time at which it was made.
    writes: VecDeque<(Write, u64)>,
    queries: BTreeMap<u64, (Request, u64)>,
    unsent: Vec<Request>,
    /// The request for a format after 4.
    format: Option<Request>,
    now: u64,
}

impl Client {
    pub(super) fn pending_writes(&self) -> usize {
        self.writes.len()
    }

    /// The unconfirmed writes that an earlier leader may have committed.
    pub(super) fn uncertain_writes(&self) -> impl Iterator<Item = &Operation> {
        self.writes.iter().filter(|(write, _)| write.number <= self.last_resent).map(|(write, _)| &write.operation)
    }

    pub(super) fn pending_queries(&self) -> usize {
        self.queries.len()
    }

    /// Asks this leader and all later ones for the format.
    pub(super) fn use_format(&mut self, request: Request) {
        self.format = Some(request.clone());
        self.unsent.push(request);
    }

    pub(super) fn write(&mut self, channel: ChannelKey, operation: Operation) {
        let confirmed = self.last_number - self.writes.len() as u64;
        self.last_number += 1;
        let write = Write { number: self.last_number, confirmed, channel, operation };
        self.writes.push_back((write.clone(), self.now));
        self.unsent.push(Request::Write(write));
    }

    pub(super) fn query(&mut self, request: impl Fn(u64) -> Request) {
        self.last_ticket += 1;
        self.queries.insert(self.last_ticket, (request(self.last_ticket), self.now));
        self.unsent.push(request(self.last_ticket));
    }

    /// Runs the world until responses arrive, or for `limit` ms. Returns them with the times of their requests.
    pub(super) fn exchange(&mut self, world: &mut World, limit: u64) -> Vec<(Reply, u64)> {
        self.send(world);
        world.try_until(limit, |world| !world.outside_responses.is_empty());
        self.now = world.now;
        let current = self.leadership;
        let responses =
            std::mem::take(&mut world.outside_responses).into_iter().filter(|(from, _)| Some(*from) == current);
        responses.map(|(_, response)| self.receive(response)).collect()
    }

    pub(super) fn send(&mut self, world: &mut World) {
        let Some(process) = world.leader().and_then(|id| world.node(id).process.as_mut()) else { return };
        let Some(leadership) = process.status.leadership.filter(|leadership| Some(*leadership) >= self.leadership)
        else {
            return;
        };
        if self.leadership.replace(leadership) != Some(leadership) {
            self.last_resent = self.last_number;
            self.unsent = vec![self.format.clone().unwrap_or(Request::UseFormat(4))];
            self.unsent.extend(self.writes.iter().map(|(write, _)| Request::Write(write.clone())));
            self.unsent.extend(self.queries.values().map(|(request, _)| request.clone()));
        }
        process.inbox.extend(self.unsent.drain(..).map(|request| Input::Request {
            from: ADDRESS,
            leadership,
            request,
        }));
    }

    fn receive(&mut self, response: Response) -> (Reply, u64) {
        self.unsent.push(Request::Credit { bytes: response.cost() });
        match decode::<Response>(&encode(&response)).unwrap().normalize() {
            Response::Written { number, result } => {
                let (write, made_at) = self.writes.pop_front().unwrap();
                assert_eq!(write.number, number, "writes are confirmed out of order");
                (Reply::Written(write.operation, result), made_at)
            }
            response @ (Response::Tasks { ticket, .. }
            | Response::Acked { ticket, .. }
            | Response::Page { ticket, .. }
            | Response::Listed { ticket, .. }
            | Response::Schedules { ticket, .. }
            | Response::QueuesDescribed { ticket, .. }) => {
                (Reply::Other(response), self.queries.remove(&ticket).unwrap().1)
            }
            other => panic!("{other:?} was not requested"),
        }
    }
}

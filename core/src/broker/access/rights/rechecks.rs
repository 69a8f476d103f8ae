//! One node's part of a *recheck*, which asks the authorization backend again about connected clients and ends those that lost their
//! rights.
//!
//! Each shard asks about its *holds*, the responses on which its clients' access depends. Shard 0 reports when all shards have finished.
//! A subscription that a namespace's rule has admitted has no hold. After a reload, a *review* gives a hold to those whose rule is gone.
//! Rechecks wait for the review.

use super::holds::{Hold, Holds};
use super::lookups::{Lookup, Lookups, Purpose};
use super::send;
use crate::auth::backend_response::Scope;
use crate::base::allowance::Allowance;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ConnId, FIRST_SHARD};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{BrokerEvent, Notification, RightsChange, ShardAddr};
use crate::peer_message::Unicast;
use crate::peer_message::relay::{RelayResponse, RequestId};
use crate::peer_message::rights::{RecheckCounts, RightsMessage};
use crate::redis::Content;
use crate::users::authorization::permissions;
use crate::users::namespaces::Namespaces;
use crate::users::union;

/// The most rechecks that a node runs at once.
const RECHECKS_MAX: usize = 1_024;
/// The most connections of a shard that one recheck asks about at once.
const LOOKUPS_MAX: usize = 32;
/// The work of reviewing the subscriptions of one connection, in the unit of an [`Allowance`].
const REVIEW_COST: usize = 32 << 10;

/// The connections that a recheck has yet to look at.
#[derive(Debug)]
enum Remaining {
    Listed(Vec<ConnId>),
    /// All connections after this one, or all of them if it is `None`.
    After(Option<ConnId>),
}

/// A recheck on one shard.
#[derive(Debug)]
struct Run {
    scope: Scope,
    /// `None` once the recheck has visited all connections.
    remaining: Option<Remaining>,
    lookups: usize,
    counts: RecheckCounts,
}

impl Run {
    fn next_connection(&mut self, holds: &Holds) -> Option<ConnId> {
        let next = match self.remaining.as_mut()? {
            Remaining::Listed(conns) => conns.pop(),
            Remaining::After(last) => holds.next_connection(*last).inspect(|conn| *last = Some(*conn)),
        };
        self.remaining.take_if(|_| next.is_none());
        next
    }

    fn can_continue(&self) -> bool {
        self.remaining.is_some() && self.lookups < LOOKUPS_MAX
    }
}

/// The rechecks and the review that are in progress on one shard.
#[derive(Debug, Default)]
pub(super) struct Runs {
    by_number: BoxedMap<u64, Run>,
    /// The connections that the review has yet to look at. `None` once the adapters have handled all of them.
    review: Option<Vec<ConnId>>,
    allowance: Allowance,
}

impl Runs {
    /// `of_user` are the connections of the scope's user, if it has one. Call [`Runs::advance`] afterwards.
    pub(super) fn start(&mut self, number: u64, scope: Scope, of_user: Option<Vec<ConnId>>) {
        let remaining = Some(of_user.map_or(Remaining::After(None), Remaining::Listed));
        self.by_number.insert(number, Run { scope, remaining, lookups: 0, counts: RecheckCounts::default() });
    }

    /// Whether a recheck only waits for the next iteration.
    pub(super) fn has_work(&self) -> bool {
        self.review.is_some() || self.by_number.values().any(Run::can_continue)
    }

    /// The namespaces have changed while these connections had a JWT.
    pub(super) fn start_review(&mut self, conns: Vec<ConnId>) {
        if !conns.is_empty() {
            self.review = Some(conns);
        }
    }

    pub(super) fn continue_review(&mut self, bus: &mut Bus) {
        self.review.take_if(|conns| conns.is_empty());
        while self.allowance.is_left(bus.now)
            && let Some(conn) = self.review.as_mut().and_then(Vec::pop)
        {
            self.allowance.spend(bus.now, REVIEW_COST);
            bus.emit(BrokerEvent::RulesChanged(conn));
        }
    }

    /// Asks about further connections, and reports the rechecks that have finished.
    pub(super) fn advance(&mut self, bus: &mut Bus, holds: &Holds, lookups: &mut Lookups) {
        if self.review.is_some() {
            return;
        }
        self.by_number.retain(|number, run| {
            while run.can_continue()
                && self.allowance.is_left(bus.now)
                && let Some(conn) = run.next_connection(holds)
            {
                self.allowance.spend(bus.now, 0);
                let of_conn = holds.of(conn).map(|(_, hold)| hold);
                let matching: Vec<&Hold> = of_conn.filter(|hold| run.scope.has_channel(&hold.channel)).collect();
                // The holds of a connection have one token, and each has another channel.
                let Some(identity) = matching.first().map(|hold| hold.identity.clone()) else { continue };
                let channels = matching.iter().map(|hold| hold.channel.clone()).collect();
                lookups.start(bus, Purpose::Recheck(*number, conn), identity, BoxedMap::new(), channels);
                run.lookups += 1;
                run.counts.checked += matching.len() as u64;
            }

            let is_done = run.remaining.is_none() && run.lookups == 0;
            if is_done {
                send(bus, FIRST_SHARD, RightsMessage::Rechecked(*number, run.counts));
            }
            !is_done
        });
    }

    /// Applies the responses about a connection. A hold that has a newer token by now was checked by its refresh.
    pub(super) fn on_lookup_complete(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        holds: &mut Holds,
        (number, conn): (u64, ConnId),
        lookup: &Lookup,
    ) {
        let current = holds.of(conn).filter(|(_, hold)| hold.identity.token() == lookup.identity.token());
        let current: Vec<_> = current.map(|(holder, hold)| (holder, hold.clone())).collect();
        let mut ended = 0;
        for (holder, hold) in current {
            let Some(response) = lookup.responses.get(&hold.channel) else { continue };
            let by_rules = permissions(namespaces, Some(&hold.identity), &hold.channel);
            let change = match response.clone() {
                Ok(response) if union(by_rules, response).includes(hold.needs) => {
                    holds.insert(holder, Hold { response: Some(response), ..hold });
                    RightsChange::Kept(union(by_rules, response))
                }
                Ok(_) => RightsChange::Lost { is_receiver: hold.needs.receive },
                Err(error) => RightsChange::Unknown(error),
            };
            if !matches!(change, RightsChange::Kept(_)) {
                holds.remove(conn, holder.subscription.map(|tag| tag.key));
                ended += 1;
            }
            bus.emit(match holder.subscription {
                Some(tag) => BrokerEvent::Notify(tag, Notification::RightsChanged(change)),
                None => BrokerEvent::RightsChanged(conn, change),
            });
        }
        if let Some(run) = self.by_number.get_mut(&number) {
            run.lookups -= 1;
            run.counts.ended += ended;
        }
    }
}

/// Who has asked for a recheck.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) enum Requester {
    /// A shard in the node's cluster, with its ticket.
    Member(ShardAddr, u64),
    Relay(RequestId),
    /// This term of the node's lease in the engine has begun, so it may have missed rechecks.
    Lease(u64),
}

impl Requester {
    /// Without `counts`, the recheck is refused.
    fn respond(self, bus: &mut Bus, counts: Option<RecheckCounts>) {
        match (self, counts) {
            (Requester::Member(shard, ticket), Some(RecheckCounts { checked, ended })) => {
                bus.unicast(None, shard, Unicast::Rechecked(ticket, checked, ended))
            }
            (Requester::Member(shard, ticket), None) => bus.unicast(None, shard, Unicast::RecheckRefused(ticket)),
            (Requester::Relay(id), _) => bus
                .send_to_engine(Content::Respond(id, counts.map_or(RelayResponse::Refused, RelayResponse::Rechecked))),
            (Requester::Lease(term), _) => bus.send_to_engine(Content::Rechecked(term)),
        }
    }
}

#[derive(Debug)]
struct Report {
    requester: Requester,
    shards_left: u16,
    counts: RecheckCounts,
}

/// On shard 0: the rechecks that wait for the node's shards.
#[derive(Debug, Default)]
pub(super) struct Reports {
    by_number: BoxedMap<u64, Report>,
    last: u64,
}

impl Reports {
    /// Returns the number of a new recheck, or refuses it. A recheck for `Requester::Lease` is never refused, and there is at most one per
    /// renewal of the lease.
    pub(super) fn begin(&mut self, bus: &mut Bus, requester: Requester) -> Option<u64> {
        if self.by_number.len() >= RECHECKS_MAX && !matches!(requester, Requester::Lease(_)) {
            requester.respond(bus, None);
            return None;
        }
        self.last += 1;
        let report = Report { requester, shards_left: bus.shards(), counts: RecheckCounts::default() };
        self.by_number.insert(self.last, report);
        Some(self.last)
    }

    pub(super) fn on_shard_finished(&mut self, bus: &mut Bus, number: u64, counts: RecheckCounts) {
        let Some(report) = self.by_number.get_mut(&number) else { return };
        report.counts += counts;
        report.shards_left -= 1;
        if report.shards_left == 0 {
            report.requester.respond(bus, Some(report.counts));
            self.by_number.remove(&number);
        }
    }
}

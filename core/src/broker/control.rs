//! This shard's pending requests to shard 0 and the control plane: catalogue changes, operator requests and metrics.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::bus::Bus;
use super::interface::{ControlRequest, Notification, Tag};
use crate::action::Action;
use crate::auth::admission::CreateRates;
use crate::base::id::{ChannelId, GATE, ShardId};
use crate::config::Config;
use crate::hooks::HookId;
use crate::model::catalogue::{Command, Outcome};
use crate::model::operator::{Operation, Refused, Standing};
use crate::peer::{Order, Ticket};
use crate::telemetry::metrics::{Limit, Metrics};

/// Who has proposed a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Proposer {
    Adapter(Tag),
    /// The channel was idle for too long.
    Expiry(ChannelId),
    /// The webhook is deleted or disabled because of its endpoint's responses.
    Webhook(ChannelId, HookId),
}

#[derive(Debug)]
struct MetricsSum {
    tag: Tag,
    sum: Box<Metrics>,
    missing: usize,
}

#[derive(Debug)]
pub(super) struct ControlRequests {
    proposals: BTreeMap<Ticket, Proposer>,
    operations: BTreeMap<Ticket, Tag>,
    metrics: BTreeMap<Ticket, MetricsSum>,
    /// On shard 0: how fast each address creates channels.
    create_rates: CreateRates,
}

impl ControlRequests {
    pub(super) fn new(config: &Config) -> Self {
        let (proposals, operations, metrics) = Default::default();
        ControlRequests {
            proposals,
            operations,
            metrics,
            create_rates: CreateRates::new(config.create_rate_max, config.addresses_max),
        }
    }

    /// `from` is the address that a new channel counts towards.
    pub(super) fn propose(&mut self, bus: &mut Bus, proposer: Proposer, command: Command, from: Option<IpAddr>) {
        let ticket = bus.next_ticket();
        self.proposals.insert(ticket, proposer);
        bus.send_to_shard(GATE, Order::Propose(ticket, command, from));
    }

    /// On shard 0: passes a proposal to the control plane if the limits allow it. Applying a change checks no configured limit,
    /// because every node must reach the same result.
    pub(super) fn on_proposal(
        &mut self,
        bus: &mut Bus,
        from: ShardId,
        ticket: Ticket,
        command: Command,
        address: Option<IpAddr>,
    ) {
        let is_full = |count: usize| count as u64 >= bus.config.channels_max;
        let refusal = match &command {
            Command::Create { .. } if is_full(bus.catalogue.len()) => {
                bus.limit_reached(Limit::Channels);
                Outcome::Full
            }
            Command::Create { .. }
                if address.is_some_and(|address| self.create_rates.take(bus.now, address).is_err()) =>
            {
                bus.limit_reached(Limit::CreateRate);
                Outcome::TooOften
            }
            Command::Admit { .. } if is_full(bus.catalogue.passes().count()) => Outcome::Full,
            _ => return bus.request_control(ControlRequest::Propose { from, ticket, command }),
        };
        bus.send_to_shard(from, Order::Settled(ticket, refusal));
    }

    pub(super) fn take_proposer(&mut self, ticket: Ticket) -> Option<Proposer> {
        self.proposals.remove(&ticket)
    }

    pub(super) fn operate(&mut self, bus: &mut Bus, tag: Tag, operation: Operation) {
        let ticket = bus.next_ticket();
        self.operations.insert(ticket, tag);
        bus.send_to_shard(GATE, Order::Operate(ticket, operation));
    }

    pub(super) fn on_operated(&mut self, bus: &mut Bus, ticket: Ticket, result: Result<Box<Standing>, Refused>) {
        if let Some(tag) = self.operations.remove(&ticket) {
            bus.notify(tag, Notification::Operated(result));
        }
    }

    /// Collects the metrics of all shards, and those of the process if the host reports them.
    pub(super) fn measure(&mut self, bus: &mut Bus, tag: Tag, asks_host: bool) {
        let (ticket, missing) = (bus.next_ticket(), usize::from(bus.shards()) + usize::from(asks_host));
        self.metrics.insert(ticket, MetricsSum { tag, sum: Box::default(), missing });
        if asks_host {
            bus.out.push(Action::Measure { ticket });
        }
        bus.send_to_all_shards(|| Order::Measure(ticket));
    }

    pub(super) fn on_measured(&mut self, bus: &mut Bus, ticket: Ticket, metrics: &Metrics) {
        let Some(pending) = self.metrics.get_mut(&ticket) else { return };
        pending.sum.merge(metrics);
        pending.missing -= 1;
        if pending.missing == 0
            && let Some(MetricsSum { tag, sum, .. }) = self.metrics.remove(&ticket)
        {
            bus.notify(tag, Notification::Metrics(sum));
        }
    }
}

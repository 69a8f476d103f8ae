//! Resolves `WRS_SEEDS` to nodes: which node responds at each address, how many seeds there are, and why some do not
//! respond.
//!
//! Nodes are identified by id, not by address, because a node may have both an IPv4 and an IPv6 address or be listed
//! under two names.
//!
//! Invariant: the seed count is never below the true number of seeds, so any two majorities overlap.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::{Cluster, Directive, Introduction};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::link::LinkEnd;
use crate::model::operator::{JoinRefusal, Refused};
use crate::settings::NodeAddress;

/// The interval between DNS lookups of the seeds' name.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of unresponsive seeds listed in one message.
const SHOWN_MAX: usize = 5;

/// The results of resolving the seeds' name and of joining through a seed.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    /// The addresses that the seeds' DNS name resolves to.
    resolved: Vec<NodeAddress>,
    /// The error of the last lookup, if it failed.
    unresolved: Option<String>,
    next_resolve: Time,
    /// The seed whose cluster rejected this node's join, and the reason.
    pub(super) refused: Option<(NodeAddress, Refused)>,
}

impl Seeds {
    /// Resets the state when the node leaves its cluster. The results of lookups are kept.
    pub(super) fn reset(self) -> Seeds {
        Seeds { refused: None, ..self }
    }
}

/// Whether a host name or IP address refers to this machine.
fn is_this_machine(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl Cluster {
    /// Whether `WRS_SEEDS` is one name that resolves to all seeds.
    fn seeds_are_dns_name(&self) -> bool {
        self.config.cluster_size.is_some() && self.config.seeds.len() == 1
    }

    /// Returns the distinct addresses of the seeds.
    pub(super) fn seeds(&self) -> Vec<NodeAddress> {
        let seeds = if self.seeds_are_dns_name() { &self.bootstrap.seeds.resolved } else { &self.config.seeds };
        let port = |address: &NodeAddress| address.port.or(Some(self.config.node_port));
        let mut known = BTreeSet::new();
        let seeds = seeds.iter().map(|address| NodeAddress { port: port(address), ..address.clone() });
        seeds.filter(|address| known.insert(address.clone())).collect()
    }

    /// Returns the distinct seeds that have responded, each with the first address at which it did.
    pub(super) fn seed_nodes(&self) -> Vec<(NodeAddress, Introduction)> {
        let mut known = BTreeSet::new();
        let who = |address: NodeAddress| {
            let who = self.seed_at(&address)?.clone();
            known.insert(who.node).then_some((address, who))
        };
        self.seeds().into_iter().filter_map(who).collect()
    }

    pub(super) fn seed_at(&self, address: &NodeAddress) -> Option<&Introduction> {
        self.discovery.found(address)?.who.as_ref().ok()
    }

    /// How many of the seeds must agree.
    pub(super) fn majority(&self) -> usize {
        self.count_seeds() / 2 + 1
    }

    /// Returns an upper bound on the number of seeds. Each unresponsive address may belong to a separate node. Behind
    /// one DNS name, each node may have both an IPv4 and an IPv6 address, so the two families are counted separately.
    pub(super) fn count_seeds(&self) -> usize {
        let (is_name, seeds) = (self.seeds_are_dns_name(), self.seeds());
        let count = |ipv6: bool| {
            let of_kind = seeds.iter().filter(|address| (is_name && address.host.contains(':')) == ipv6);
            let nodes: Vec<Option<NodeId>> = of_kind.map(|address| Some(self.seed_at(address)?.node)).collect();
            nodes.iter().flatten().collect::<BTreeSet<_>>().len() + nodes.iter().filter(|node| node.is_none()).count()
        };
        let configured = self.config.cluster_size.filter(|_| is_name).map_or(0, usize::from);
        configured.max(count(false)).max(count(true)).max(self.seed_nodes().len())
    }

    /// Starts a lookup if `WRS_SEEDS` is a single DNS name and one is due.
    pub(super) fn resolve_seeds(&mut self) {
        if !self.seeds_are_dns_name() || self.now < self.bootstrap.seeds.next_resolve {
            return;
        }
        self.bootstrap.seeds.next_resolve = self.now + RESOLVE_INTERVAL;
        if let Some(seed) = self.config.seeds.first() {
            self.output.push_back(Directive::Resolve(seed.host.clone()));
        }
    }

    /// Completes a [`Directive::Resolve`] with the addresses of the seeds' name.
    pub(crate) fn resolved(&mut self, now: Time, host: &str, addresses: Result<Vec<IpAddr>, String>) {
        self.advance(now);
        let Some(seed) = self.config.seeds.first().filter(|seed| seed.host == host) else { return };
        let port = seed.port.or(Some(self.config.node_port));
        match addresses {
            Ok(addresses) => {
                // A link-local address cannot be dialed without an interface name.
                let is_local = |address: &IpAddr| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
                let addresses: BTreeSet<IpAddr> =
                    addresses.iter().map(IpAddr::to_canonical).filter(|address| !is_local(address)).collect();
                let address = |ip: IpAddr| NodeAddress { host: ip.to_string(), port };
                self.bootstrap.seeds.resolved = addresses.into_iter().map(address).collect();
                self.bootstrap.seeds.unresolved = None;
                self.tick_soon();
            }
            // Keep the previous addresses, which may still be valid.
            Err(why) => self.bootstrap.seeds.unresolved = Some(why),
        }
    }

    /// Explains why this node has not joined or bootstrapped a cluster yet, and what the operator can do.
    pub(super) fn describe_seed_status(&self) -> String {
        // A node bootstraps no cluster while a seed has one, so the number of seeds does not matter then.
        let mut why = match self.seeds_in_cluster().into_iter().next() {
            Some(address) => self.describe_join(&address),
            None => vec![self.describe_bootstrap()],
        };
        if self.seed_nodes().len() < self.count_seeds() {
            why.extend(self.unresponsive_seeds());
        }
        why.join("; ")
    }

    fn describe_join(&self, seed: &NodeAddress) -> Vec<String> {
        let last = self.bootstrap.seeds.refused.as_ref().map(|(address, refused)| (address, refused));
        let Some((address, refused)) = self.join_error().or(last) else {
            return vec![format!("it is joining the cluster of {seed}, which has not responded yet")];
        };
        let reason = match refused {
            Refused::NotAccepted(_) => format!("{address} rejected the join: {refused}"),
            _ => format!("the join through {address} has failed: {refused}"),
        };
        let remedy = match refused {
            Refused::NotAccepted(JoinRefusal::NoLeader) | Refused::TimedOut => Some(format!(
                "start a majority of that cluster's nodes; if they have lost their data, run \"wrs cluster recover\" against the \
                 node at {address}, and with durable channels then \"wrs cluster recover-storage\""
            )),
            Refused::NotAccepted(JoinRefusal::IdLength) => {
                Some("start this node with the cluster's WRS_ID_LENGTH".to_owned())
            }
            Refused::NotAccepted(JoinRefusal::Version) => Some(
                "start this node with the cluster's version of wrs, and with WRS_DATA_DIR if the others have it"
                    .to_owned(),
            ),
            Refused::NotAccepted(JoinRefusal::Full) => Some("remove a node with \"wrs cluster remove\"".to_owned()),
            _ => None,
        };
        [reason].into_iter().chain(remedy).collect()
    }

    fn describe_bootstrap(&self) -> String {
        let (here, all, needed) = (self.seed_nodes(), self.count_seeds(), self.majority());
        let reach = format!("it reaches {} of {all} seeds", here.len());
        let rest = if here.len() < needed {
            format!(" and needs {needed}; start the other seeds, or correct WRS_SEEDS")
        } else if self.waits_for_all_seeds() {
            "; with a data directory it waits up to 30 s for the others, which may have data; start them to end the wait".to_owned()
        } else if let Some(address) = self.unlinked_promise_holder() {
            format!(
                "; it has agreed that {address} bootstraps the cluster, and has lost contact with it; start that node again, or \
                 if it is gone for good, restart this one"
            )
        } else if let Some((address, _)) =
            here.iter().min_by_key(|(_, who)| who.node).filter(|(_, who)| who.node != self.me.node)
        {
            format!("; it waits for {address} to bootstrap the cluster; if this lasts, the log of that node says why")
        } else {
            "; it waits for the other seeds to agree that it bootstraps the cluster; if this lasts, their logs say why"
                .to_owned()
        };
        match here.iter().any(|(_, who)| who.node == self.me.node) {
            true => reach + &rest,
            false => format!(
                "{reach}{rest}; this node is not among the seeds that responded, and only seeds can bootstrap a cluster"
            ),
        }
    }

    /// Lists the error at each unresponsive seed address, and the settings of this node that may be the cause.
    fn unresponsive_seeds(&self) -> Vec<String> {
        let seeds = self.seeds();
        let unresolved = self.bootstrap.seeds.unresolved.as_ref().filter(|_| seeds.is_empty());
        if let (Some(why), Some(seed)) = (unresolved, self.config.seeds.first()) {
            return vec![format!("{}: {why}", seed.host)];
        }
        let silent: Vec<&NodeAddress> = seeds.iter().filter(|address| self.seed_at(address).is_none()).collect();
        let mut why: Vec<String> = silent.iter().filter_map(|address| self.dial_error(address)).collect();
        let more = why.len().saturating_sub(SHOWN_MAX);
        if more > 0 {
            why.truncate(SHOWN_MAX);
            why.push(format!("and {more} more"));
        }
        if self.config.cluster_secret.is_none() && silent.iter().any(|address| !is_this_machine(&address.host)) {
            why.push("without WRS_CLUSTER_SECRET, nodes accept connections only from their own machine".to_owned());
        }
        if self.config.bind.is_ipv4() && silent.iter().any(|address| address.host.contains(':')) {
            why.push(format!("with WRS_BIND={}, nodes do not listen on IPv6 addresses", self.config.bind));
        }
        why
    }

    fn dial_error(&self, address: &NodeAddress) -> Option<String> {
        let why = self.discovery.found(address)?.who.as_ref().err()?;
        Some(match why {
            // The reason already names the address.
            LinkEnd::Unreachable(why) if why.starts_with(&address.host) || why.starts_with(&address.to_string()) => {
                why.clone()
            }
            LinkEnd::Unreachable(why) => format!("{address}: {why}"),
            why => format!("{address}: {why}"),
        })
    }
}

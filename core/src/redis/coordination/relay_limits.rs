//! Learns the history limits of the other relays from their leases, and logs when they differ from this relay's.
//!
//! Every lease has a digest of its relay's limits. While the digests differ, leases also carry the limits themselves.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::SEPARATOR;
use crate::base::time::Time;
use crate::model::channel::Retention;
use crate::redis::state::context::Context;
use crate::redis::wire::retentions::{NamespaceLimits, digest_of};
use crate::redis::wire::scripts::Reply;
use crate::telemetry::event::Event;

/// A reload of all relays makes them differ for a moment, which is not logged.
const WARNING_DELAY: Duration = Duration::from_secs(2);
/// The most differences in one log line.
const DIFFERENCES_SHOWN_MAX: usize = 8;

/// Joins each namespace's name, size, bytes and ttl. The result has no space, because spaces separate the parts of a lease.
fn encode(namespaces: &NamespaceLimits) -> String {
    let encode = |(name, Retention { size, bytes, ttl_ms }): (&String, &Retention)| {
        format!("{name}{SEPARATOR}{size}{SEPARATOR}{bytes}{SEPARATOR}{ttl_ms},")
    };
    namespaces.iter().map(encode).collect()
}

fn decode(text: &str) -> Option<NamespaceLimits> {
    let decode = |entry: &str| {
        let mut parts = entry.split(SEPARATOR);
        let name = parts.next()?.to_owned();
        let mut number = || parts.next()?.parse::<u64>().ok();
        Some((name, Retention { size: number()?, bytes: number()?, ttl_ms: number()? }))
    };
    text.split_terminator(',').map(decode).collect()
}

/// Describes how another relay's limits differ from this relay's.
fn differences(own: &NamespaceLimits, other: &NamespaceLimits) -> Vec<String> {
    let missing = other.keys().filter(|name| !own.contains_key(*name));
    let mut found: Vec<_> = missing.map(|name| format!("{name} is not shared here")).collect();
    for (name, here) in own {
        let Some(there) = other.get(name) else {
            found.push(format!("{name} is not shared on another relay"));
            continue;
        };
        for (limit, here, there, unit) in [
            ("size", here.size, there.size, ""),
            ("bytes", here.bytes, there.bytes, ""),
            ("ttl", here.ttl_ms, there.ttl_ms, " ms"),
        ] {
            if here != there {
                found.push(format!("{name} has {limit} {here}{unit} here and {there}{unit} on another relay"));
            }
        }
    }
    found
}

#[derive(Debug, Default)]
pub(in crate::redis) struct RelayLimits {
    /// The digests in the other leases at the last renewal, each with its limits if those are known. `None` before the first.
    others: Option<BoxedMap<u64, Option<NamespaceLimits>>>,
    differs_since: Option<Time>,
    /// The differences in the last warning, until the relays agree again.
    logged: Option<String>,
}

impl RelayLimits {
    /// The limits for this relay's lease. They are left out while all relays have the same digest.
    pub(in crate::redis) fn for_lease(&self, cx: &Context) -> String {
        let own = cx.scripts.retentions();
        let is_agreed = self.others.as_ref().is_some_and(|others| others.keys().all(|other| *other == own.digest()));
        if is_agreed { String::new() } else { encode(&own.own()) }
    }

    /// Takes the digests and limits in the reply to a renewal, which was sent with `sent_digest`. `are_all_listed` says that every
    /// running relay has a lease in that reply.
    pub(in crate::redis) fn on_renewed(
        &mut self,
        cx: &mut Context,
        listed: &[Reply],
        sent_digest: u64,
        are_all_listed: bool,
        engine_millis: u64,
    ) {
        let retentions = cx.scripts.retentions_mut();
        let mut known = self.others.take().unwrap_or_default();
        let mut others = BoxedMap::new();
        for pair in listed.chunks(2) {
            let text = |index: usize| pair.get(index).and_then(Reply::text);
            let Some(digest) = text(0).and_then(|digits| u64::from_str_radix(digits, 16).ok()) else {
                continue;
            };
            let limits = known
                .remove(&digest)
                .flatten()
                .or_else(|| (digest == retentions.digest()).then(|| retentions.own()))
                .or_else(|| decode(text(1)?).filter(|limits| digest_of(limits) == digest));
            others.insert(digest, limits);
        }

        let has_unknown = others.values().any(Option::is_none);
        if has_unknown || !are_all_listed {
            // A trim by the known limits could remove messages that another relay still serves.
            retentions.forget_others();
        } else if sent_digest == retentions.digest() {
            // Otherwise a reload has overtaken the renewal, whose reply then mixes two moments. The next renewal follows at once.
            retentions.set_others(&others.values().flatten().collect::<Vec<_>>(), engine_millis);
        }
        self.others = Some(others);
        self.review(cx, has_unknown);
    }

    fn review(&mut self, cx: &mut Context, has_unknown: bool) {
        let retentions = cx.scripts.retentions();
        let others = self.others.iter().flatten().filter(|(digest, _)| **digest != retentions.digest());
        let mut found: Vec<_> = others
            .filter_map(|(_, limits)| limits.as_ref())
            .flat_map(|other| differences(&retentions.own(), other))
            .take(DIFFERENCES_SHOWN_MAX)
            .collect();
        if has_unknown {
            found.push("another relay has unknown limits, so only publishes remove messages".to_owned());
        }
        if found.is_empty() {
            self.differs_since = None;
            if self.logged.take().is_some() {
                cx.reports.add(Event::EngineLimitsAgree);
            }
            return;
        }
        let differences = found.join("; ");
        let is_due = cx.now.since(*self.differs_since.get_or_insert(cx.now)) >= WARNING_DELAY;
        if is_due && self.logged.as_ref() != Some(&differences) {
            self.logged = Some(differences.clone());
            cx.reports.add(Event::EngineLimitsDiffer { differences });
        }
    }
}

//! The layouts of a channel's [`Kind`].

use std::num::NonZeroU32;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::protocol::{Kind, LeaseLimits, QueueOptions, QueueSettings};

/// A queue's `lease_ms`, `attempts` and `backoff_ms`. The first two layouts had `u64` durations, which have the same encoding. No release
/// has accepted one of more than 12 hours.
type Retries = (u32, Option<u32>, u32);

/// The order of the variants must never change. Each layout of a queue extends the one before it.
#[derive(Serialize, Deserialize)]
enum KindLayout {
    History { ttl_ms: u64 },
    Queue(Retries),
    QueueWithOptions(Retries, QueueOptions),
    QueueWithLimits(Retries, QueueOptions, LeaseLimits),
    QueueWithKeep(Retries, QueueOptions, LeaseLimits, u32),
    QueueWithGroups(Retries, QueueOptions, LeaseLimits, u32, bool, Option<NonZeroU32>),
}

impl Kind {
    /// Returns the oldest layout that holds every field that is set.
    #[inline]
    fn layout(&self) -> KindLayout {
        let queue = match self {
            &Kind::History { ttl_ms } => return KindLayout::History { ttl_ms },
            Kind::Queue(queue) => queue,
        };
        // The pattern names every field, so that a new one does not compile until it has a layout.
        let QueueSettings {
            lease_ms,
            attempts,
            backoff_ms,
            group_limit,
            report_as,
            limits,
            keep_ms,
            is_unordered,
            group_size,
        } = *queue;
        let (retries, options) = ((lease_ms, attempts, backoff_ms), QueueOptions { group_limit, report_as });
        if is_unordered || group_size.is_some() {
            KindLayout::QueueWithGroups(retries, options, limits, keep_ms, is_unordered, group_size)
        } else if keep_ms > 0 {
            KindLayout::QueueWithKeep(retries, options, limits, keep_ms)
        } else if limits != LeaseLimits::NONE {
            KindLayout::QueueWithLimits(retries, options, limits)
        } else if options != QueueOptions::default() {
            KindLayout::QueueWithOptions(retries, options)
        } else {
            KindLayout::Queue(retries)
        }
    }

    #[inline]
    pub(super) fn format(&self) -> u32 {
        match self.layout() {
            KindLayout::History { .. } | KindLayout::Queue(_) | KindLayout::QueueWithOptions(..) => 1,
            KindLayout::QueueWithLimits(..) => 4,
            KindLayout::QueueWithKeep(..) => 5,
            KindLayout::QueueWithGroups(..) => 7,
        }
    }
}

impl Serialize for Kind {
    #[inline]
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.layout().serialize(out)
    }
}

impl<'de> Deserialize<'de> for Kind {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let queue = |(lease_ms, attempts, backoff_ms), QueueOptions { group_limit, report_as }| QueueSettings {
            group_limit,
            report_as,
            ..QueueSettings::new(lease_ms, attempts, backoff_ms)
        };
        Ok(Kind::Queue(match KindLayout::deserialize(input)? {
            KindLayout::History { ttl_ms } => return Ok(Kind::History { ttl_ms }),
            KindLayout::Queue(retries) => queue(retries, QueueOptions::default()),
            KindLayout::QueueWithOptions(retries, options) => queue(retries, options),
            KindLayout::QueueWithLimits(retries, options, limits) => {
                QueueSettings { limits, ..queue(retries, options) }
            }
            KindLayout::QueueWithKeep(retries, options, limits, keep_ms) => {
                QueueSettings { limits, keep_ms, ..queue(retries, options) }
            }
            KindLayout::QueueWithGroups(retries, options, limits, keep_ms, is_unordered, group_size) => {
                QueueSettings { limits, keep_ms, is_unordered, group_size, ..queue(retries, options) }
            }
        }))
    }
}

//! The table of the link's parts.

use super::cleanup::{Cleanup, KeyScans};
use super::definitions::DefinitionSync;
use super::erasures::Erasures;
use super::feed_renewals::FeedRenewals;
use super::leases::Renewal;
use super::marks::FeedCopiers;
use super::openings::Openings;
use super::part::AnyPart;
use super::positions::Positions;
use super::requests::Requests;
use super::rows::Rows;
use super::wildcards::Wildcards;

/// Declares the parts. Their calls are sent in this order.
macro_rules! parts {
    ($($name:ident: $part:ty,)*) => {
        #[derive(Debug, Default)]
        pub(super) struct Parts {
            $(pub(super) $name: $part,)*
        }

        impl Parts {
            pub(super) fn all(&mut self) -> impl Iterator<Item = &mut dyn AnyPart> {
                [$(&mut self.$name as &mut dyn AnyPart),*].into_iter()
            }

            /// Whether a stopping node must keep its lease.
            pub(super) fn has_writes(&self) -> bool {
                $(super::part::Part::has_writes(&self.$name))||*
            }
        }
    };
}

parts! {
    leases: Renewal,
    requests: Requests,
    erasures: Erasures,
    openings: Openings,
    wildcards: Wildcards,
    rows: Rows,
    definitions: DefinitionSync,
    marks: FeedCopiers,
    feed_renewals: FeedRenewals,
    positions: Positions,
    key_scans: KeyScans,
    cleanup: Cleanup,
}

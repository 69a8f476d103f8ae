//! The list of the link's *parts*: the features that use Redis through the `Part` interface, each with its own keys and calls.

use super::cleanup::{Cleanup, KeyScans};
use super::coordination::leases::Renewal;
use super::coordination::relay_requests::Requests;
use super::feeds::definitions::DefinitionSync;
use super::feeds::marks::FeedCopiers;
use super::feeds::positions::Positions;
use super::histories::erasures::Erasures;
use super::histories::feed_renewals::FeedRenewals;
use super::histories::openings::Openings;
use super::histories::wildcards::Wildcards;
use super::rows::Rows;
use super::scheduling::part::AnyPart;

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
                $(super::scheduling::part::Part::has_writes(&self.$name))||*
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

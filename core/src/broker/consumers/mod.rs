//! The features that read histories.

pub(super) mod feeds;
pub(crate) mod readers;
pub(super) mod slow;
pub(crate) mod webhooks;
pub(super) mod wildcards;

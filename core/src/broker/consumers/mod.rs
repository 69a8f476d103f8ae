//! The features that consume channels' messages: readers of histories, webhooks, feeds and wildcards, and the handling of slow subscribers.

pub(super) mod feeds;
pub(super) mod flush;
pub(crate) mod readers;
pub(super) mod slow;
pub(crate) mod webhooks;
pub(super) mod wildcards;

//! The routes that search channels, and those that show Pusher's channels to an operator.

use super::operator::{filter_text, row_limit};
use super::options::opt;
use super::problem::Problem;
use crate::base::name::{ChannelName, SEPARATOR};
use crate::codec::http::Query;

/// A `GET` request below `/pusher/apps`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PusherInspection<'p> {
    Apps,
    Channels { app: &'p str },
    Presence { app: &'p str, channel: &'p str },
    Stream { app: &'p str, channel: &'p str },
}

/// The parameter `search`: text that a name must contain, in any case.
#[derive(Debug)]
pub(crate) struct SearchText(String);

impl SearchText {
    /// A space is read as `+`, as in channel names.
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        Ok(SearchText(filter_text(query, &opt::SEARCH)?.unwrap_or_default().replace(' ', "+")))
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        let text = self.0.as_bytes();
        text.is_empty() || name.as_bytes().windows(text.len()).any(|part| part.eq_ignore_ascii_case(text))
    }

    /// Whether it has only characters that occur in channel ids.
    pub(crate) fn fits_id(&self) -> bool {
        self.0.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
    }
}

/// Whether `GET /namespaces` counts the channels that differ from their namespace.
pub(crate) fn wants_differing(query: Query<'_>) -> Result<bool, Problem> {
    opt::DIFFERING.in_query(query).is_on()
}

/// Whether `GET /channels` is sorted by name.
fn sorts_by_name(query: Query<'_>) -> Result<bool, Problem> {
    Ok(opt::SORT.in_query(query).choice(["id", "name"])? == Some("name"))
}

/// The parameter `after` of `GET /channels`, if it is a name and the list is sorted by name.
pub(super) fn after_name(query: Query<'_>) -> Result<Option<ChannelName>, Problem> {
    match opt::AFTER.in_query(query).text()? {
        // A space is read as `+`, as in other channel names.
        Some(text) if text.contains(SEPARATOR) && sorts_by_name(query)? => {
            Ok(Some(ChannelName::parse(&text.replace(' ', "+"))?))
        }
        _ => Ok(None),
    }
}

/// The filters and the order of `GET /channels`.
#[derive(Debug)]
pub(crate) struct ChannelFilter {
    pub(crate) text: SearchText,
    pub(crate) needs_webhooks: bool,
    pub(crate) needs_queue: bool,
    /// Whether it asks for the durable channels that store the most bytes.
    pub(crate) wants_largest: bool,
    /// Whether the named channels come first, in the order of their names.
    pub(crate) sorts_by_name: bool,
    pub(crate) after_name: Option<ChannelName>,
    pub(crate) limit: usize,
}

impl ChannelFilter {
    /// Returns `None` if the request asks for all channels, sorted by id.
    pub(crate) fn read(query: Query<'_>) -> Result<Option<Self>, Problem> {
        let (text, needs_webhooks) = (SearchText::read(query)?, opt::HOOKS.in_query(query).is_on()?);
        let (needs_queue, sorts_by_name) = (opt::QUEUES.in_query(query).is_on()?, sorts_by_name(query)?);
        let is_search = !text.0.is_empty() || needs_webhooks || needs_queue || sorts_by_name;
        let wants_largest = opt::LARGEST.in_query(query).is_on()?;
        if wants_largest && (is_search || filter_text(query, &opt::AFTER)?.is_some()) {
            return Err(Problem::bad_request("The parameter \"largest\" can be combined only with \"limit\"."));
        }
        if !is_search && !wants_largest {
            return Ok(None);
        }
        let (after_name, limit) = (after_name(query)?, row_limit(query)?);
        Ok(Some(ChannelFilter { text, needs_webhooks, needs_queue, wants_largest, sorts_by_name, after_name, limit }))
    }
}

/// Whether `GET /channels/{id}` reports the permissions of the request's tokens.
pub(crate) fn wants_permissions(query: Query<'_>) -> Result<bool, Problem> {
    opt::SHOWS_MAY.in_query(query).is_on()
}

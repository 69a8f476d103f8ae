//! The routes that search channels, and those that show Pusher's channels to an operator.

use super::operator::{filter_text, row_limit};
use super::parameters::switch;
use super::problem::Problem;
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
        Ok(SearchText(filter_text(query, "search")?.unwrap_or_default().replace(' ', "+")))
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
    Ok(switch(query, "differing")?.unwrap_or(false))
}

/// The filters of `GET /channels`.
#[derive(Debug)]
pub(crate) struct ChannelFilter {
    pub(crate) text: SearchText,
    pub(crate) needs_webhooks: bool,
    /// Whether it asks for the durable channels that store the most bytes.
    pub(crate) wants_largest: bool,
    pub(crate) limit: usize,
}

impl ChannelFilter {
    /// Returns `None` if the request asks for all channels.
    pub(crate) fn read(query: Query<'_>) -> Result<Option<Self>, Problem> {
        let (text, needs_webhooks) = (SearchText::read(query)?, switch(query, "hooks")?.unwrap_or(false));
        let wants_largest = switch(query, "largest")?.unwrap_or(false);
        if wants_largest && (!text.0.is_empty() || needs_webhooks || filter_text(query, "after")?.is_some()) {
            return Err(Problem::bad_request("The parameter \"largest\" can be combined only with \"limit\"."));
        }
        if text.0.is_empty() && !needs_webhooks && !wants_largest {
            return Ok(None);
        }
        Ok(Some(ChannelFilter { text, needs_webhooks, wants_largest, limit: row_limit(query)? }))
    }
}

//! Tests for `wrs check` whether an engine can serve shared channels, by using it as a node would.

use std::time::Duration;

use bytes::BytesMut;
use wrs_storage::protocol::{Publisher, ShardAddr, Start, Wanted};

use super::connections::dialer::CONNECT_TIME_MAX;
use super::connections::primary::Primary;
use super::feeds::oversized_feeds::OversizedFeed;
use super::link::Link;
use super::shard_request::{Append, Content, History, Read, Request, Revoke};
use crate::base::id::{ChannelId, FIRST_SHARD};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::codec::frame::{self, OpCode};
use crate::model::catalogue::Outcome;
use crate::model::channel::Retention;
use crate::peer_message::engine::{EngineMessage, HistoryMessage};
use crate::telemetry::event::{Event, LogEvent};

const TIME_MAX: Duration = Duration::from_secs(5);
/// No token can have this user, so lifting its revocation changes nothing.
const NO_USER: &str = "";

/// What the check waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Connection,
    Revocations,
    /// A first message, because a read does not always create the history.
    Creation,
    Subscription,
    Receipt,
    Notification,
}

/// The result of a successful [`Check`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Findings {
    /// The URLs of the primaries.
    pub primaries: Vec<String>,
    /// What works, but is likely to lose messages.
    pub warnings: Vec<String>,
}

/// Takes the place of a node with one shard. It probes every primary and the user's permissions, reads the revocations, and
/// publishes and receives a message.
#[derive(Debug)]
pub struct Check {
    history: History,
    step: Step,
    deadline: Time,
    is_notified: bool,
    last_error: Option<String>,
    /// `WRS_MAX_MESSAGE_SIZE`, if it is to be compared with the engine's limits.
    message_bytes_max: Option<u64>,
}

impl Check {
    /// `nonce` makes the channel's name unique. Its key expires after 10 minutes.
    pub fn new(nonce: u64, now: Time) -> Self {
        let name = ChannelName::parse(&format!("wrs-check:{nonce:x}")).unwrap_or_else(|_| ChannelName::lowest());
        let history = History { channel: ChannelId::NONE, name, limits: Retention::default() };
        Check {
            history,
            step: Step::Connection,
            deadline: now + TIME_MAX,
            is_notified: false,
            last_error: None,
            message_bytes_max: None,
        }
    }

    /// Also warns if the engine would close a connection that is sent a message of this many bytes. The engine's user needs the
    /// permission `config|get` for that, and without it nothing is compared.
    #[must_use]
    pub fn with_message_size(self, bytes: usize) -> Self {
        Check { message_bytes_max: Some(bytes as u64), ..self }
    }

    /// Call it instead of [`Link::take_messages`] and [`Link::take_log`], until it returns the result or what has failed.
    pub fn advance(&mut self, link: &mut Link, now: Time) -> Option<Result<Findings, String>> {
        if self.message_bytes_max.is_some() {
            link.read_buffer_limits();
        }
        for LogEvent(event) in link.take_log(now) {
            self.last_error = match event {
                Event::EngineConnectFailed { url, reason } | Event::EngineDisconnected { url, reason } => {
                    Some(format!("{url}: {reason}"))
                }
                Event::EngineError { reason, .. } => Some(reason),
                _ => continue,
            };
        }
        let mut has_failed = now >= self.deadline + time_for_dead_servers(link);
        for (_, message) in link.take_outgoing() {
            let (step, request) = match (message, self.step) {
                (EngineMessage::Connected(true), Step::Connection) => {
                    if let Some(denial) = denial(link) {
                        return Some(Err(denial));
                    }
                    self.last_error = None;
                    (Step::Revocations, Content::Revoke(Revoke { ticket: 0, user: NO_USER.into(), revocation: None }))
                }
                (EngineMessage::Revocations { .. }, step) => (step, Content::RevocationsApplied),
                (EngineMessage::Revoked { outcome: Outcome::Absent, .. }, _) => (Step::Creation, self.append(0)),
                (EngineMessage::History(HistoryMessage::Written { result: Ok(_), .. }), Step::Creation) => {
                    (Step::Subscription, self.read())
                }
                (EngineMessage::History(HistoryMessage::Page { .. }), _) => (Step::Receipt, self.append(1)),
                (other, _) => {
                    match other {
                        EngineMessage::History(HistoryMessage::Written { result: Ok(_), .. }) => {
                            self.step = Step::Notification
                        }
                        EngineMessage::History(HistoryMessage::Live { .. }) => self.is_notified = true,
                        EngineMessage::Revoked { .. } | EngineMessage::History(_) => has_failed = true,
                        // The link also reports what nobody has asked for, such as the definitions of feeds.
                        _ => {}
                    }
                    continue;
                }
            };
            self.step = step;
            link.push(now, Request::new(FIRST_SHARD, request));
        }
        if self.step == Step::Notification && self.is_notified {
            return Some(Ok(findings(link, self.message_bytes_max)));
        }
        has_failed.then(|| Err(self.failure(link)))
    }

    fn read(&self) -> Content {
        let wanted = Wanted { start: Start::Now, before: None, limit: 1, newest: false, follow: true };
        let history = self.history.clone();
        Content::Read(Read { history, ticket: 0, wanted, persists: false, is_for_clients: true, account: None })
    }

    fn append(&self, number: u64) -> Content {
        let (mut frames, publisher) =
            (BytesMut::new(), Publisher { shard: ShardAddr { session: 0, shard: 0 }, serial: 0 });
        frame::encode(&mut frames, OpCode::Text, b"wrs check");
        let (history, frames) = (self.history.clone(), frames.freeze());
        Content::Append(Append {
            history,
            number,
            publisher,
            key: Some(number.into()),
            frames,
            account: None,
            deadline: None,
        })
    }

    fn failure(&self, link: &Link) -> String {
        let what = match self.step {
            Step::Connection => "connect to every primary",
            Step::Revocations => "use the revocations",
            Step::Subscription => "subscribe to a channel",
            Step::Creation | Step::Receipt => "publish a message",
            Step::Notification => "receive a message",
        };
        let timeout = format!("no result within {} s", (TIME_MAX + time_for_dead_servers(link)).as_secs());
        format!("cannot {what}: {}", self.last_error.as_ref().unwrap_or(&timeout))
    }
}

/// Each URL but one may be that of a dead server.
fn time_for_dead_servers(link: &Link) -> Duration {
    CONNECT_TIME_MAX * u32::try_from(link.topology().configured_servers().saturating_sub(1)).unwrap_or(0)
}

fn denial(link: &Link) -> Option<String> {
    link.topology().owners().find_map(|primary| Some(format!("{}: {}", primary.dialer().url(), primary.denial()?)))
}

/// Compares the largest message with the hard limits in `client-output-buffer-limit`, at which the engine closes a connection.
fn buffer_warning(primary: &Primary, message_bytes_max: u64) -> Option<String> {
    // A message is sent twice to a relay that has subscribers of both its channel and a wildcard.
    let needed = 2 * message_bytes_max;
    let words: Vec<&str> = primary.buffer_limits()?.split(' ').collect();
    let (class, limit) = words.as_chunks().0.iter().find_map(|[class, hard, _soft, _seconds]| {
        let limit = hard.parse::<u64>().ok().filter(|limit| (1..=needed).contains(limit))?;
        matches!(*class, "normal" | "pubsub").then_some((class, limit))
    })?;
    Some(format!(
        "{} closes a relay's connection at {limit} unsent bytes, and WRS_MAX_MESSAGE_SIZE is {message_bytes_max}. Raise \
         client-output-buffer-limit {class} to more than twice that size.",
        primary.dialer().url()
    ))
}

fn findings(link: &Link, message_bytes_max: Option<u64>) -> Findings {
    let owners = || link.topology().owners();
    let warnings = owners().filter_map(|primary| {
        let (url, policy) = (primary.dialer().url(), primary.eviction()?);
        Some(format!("{url} evicts histories and revocations when it is full. Change maxmemory-policy from {policy} to noeviction."))
    });
    let denials = owners().filter_map(|primary| {
        let (url, commands) = (primary.dialer().url(), primary.further_denial()?);
        Some(format!("{url}: the user may not run {commands}, which presence, feeds, webhooks, wildcards or the cleanup of unused channels need."))
    });
    let unlimited = owners().filter(|primary| primary.memory().is_none()).map(|primary| {
        let url = primary.dialer().url();
        format!("{url} has no maxmemory, so one user can fill its machine. Set it, with maxmemory-policy noeviction.")
    });
    let buffers = owners().filter_map(|primary| buffer_warning(primary, message_bytes_max?));
    let feeds = link.oversized_feeds().into_iter().map(|OversizedFeed { name, bytes, maxmemory }| {
        format!(
            "the feed {name} may retain {bytes} bytes, and maxmemory is {maxmemory}. Lower the bytes of its history."
        )
    });
    let warnings = warnings.chain(denials).chain(unlimited).chain(buffers).chain(feeds);
    Findings { primaries: owners().map(|primary| primary.dialer().url()).collect(), warnings: warnings.collect() }
}

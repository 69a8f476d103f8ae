//! `/channels/{id}/hooks`: the REST API for webhooks.
//!
//! A change takes up to four steps: a new URL responds to a challenge, the primary resolves the start position, the cluster commits
//! the webhook, and the primary reports its state.

#[cfg(test)]
mod tests;

use std::time::Duration;

use ::http::StatusCode;

use super::adapter::{Adapter, NodeEvent};
use super::io::Io;
use super::outcomes::add_warnings;
use super::request::{
    HttpRequest, authorize, change_unconfirmed, channel, check_disk, is_queue, needs_upgrade, require_api_token,
    shutting_down, store_unreachable, wall_clock,
};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{HookCall, HookView, Progress, RETRY_AFTER, Response, WantedHook, channel_path};
use crate::auth::grant::{Grant, Intent};
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Since};
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::broker::bus::outcomes::{DefineError, DefineLimit, Defined, Report};
use crate::broker::channels::define::Wanted;
use crate::broker::history::request::position_of;
use crate::model::catalogue::Outcome;
use crate::model::storage::StorageResponse;
use crate::peer_message::HookState;
use crate::webhook;
use crate::webhook::{
    CALL_TIMEOUT, CallId, HOOKS_PER_CHANNEL_MAX, Hook, HookChange, HookId, OLD_KEY_MS, UrlRequest, UrlResponse,
};

pub(super) const ID: AdapterId = AdapterId(5);

const SHARED_LIMIT: &str = "Apart from feeds, at most 1,000 shared channels can have webhooks, with up to 256 KiB of settings each. \
                            Delete some, or put the webhook on a feed.";

/// How long the cluster and the primary may take for their steps.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
const CHALLENGE_DIGITS: usize = 32;

#[derive(Debug)]
enum Stage {
    /// The endpoint must respond with this text.
    Challenge(CallId, String),
    Position,
    Commit,
    State,
}

#[derive(Debug)]
struct Pending {
    tag: Tag,
    conn: ConnId,
    grant: Grant,
    call: HookCall,
    id: HookId,
    /// The webhook as it is to be.
    hook: Option<Box<Hook>>,
    /// Whether the request changes its options.
    sets_options: bool,
    /// The webhook's new start position.
    since: Option<Since>,
    /// Whether its secret is new, and therefore shown.
    is_secret_new: bool,
    stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct WebhookApi {
    pending: BoxedMap<Key, Pending>,
}

fn not_found() -> Problem {
    Problem::not_found("Webhook not found.")
}

fn challenge_required() -> Problem {
    Problem::forbidden(
        "\"verify\":false requires the API token (WRS_AUTH_TOKEN). Pass it as ?auth=TOKEN in addition to the channel token.",
    ).because(Reason::ApiToken)
}

/// Applies a request to a webhook, or creates one. The start position is set later.
fn build(io: &mut Io, old: Option<Box<Hook>>, wanted: WantedHook) -> Result<Box<Hook>, Problem> {
    let mut key = webhook::Key([0; webhook::KEY_BYTES]);
    io.cx.env.random.fill(&mut key.0);
    let Some(mut hook) = old else {
        let url = wanted.url.ok_or(Problem::bad_request(
            "The field \"url\" is missing; it must be the URL that receives the messages.",
        ))?;
        return Ok(Box::new(Hook { batch: wanted.batch.flatten(), ..Hook::new(url, key) }));
    };
    if wanted.rotates {
        hook.old_key = Some((hook.key, io.broker.millis() + OLD_KEY_MS));
        hook.key = key;
    }
    hook.url = wanted.url.unwrap_or(hook.url);
    hook.batch = wanted.batch.unwrap_or(hook.batch);
    Ok(hook)
}

impl WebhookApi {
    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel_id: ChannelId,
        call: HookCall,
    ) -> Result<(), Problem> {
        let grant = authorize(io.broker, request.head, channel_id, Intent::Manage)?;
        let is_queue = is_queue(io.broker, channel_id);
        if is_queue && matches!(call, HookCall::Replay(_)) {
            return Err(Problem::work_queue());
        }
        if channel(io.broker, channel_id)?.history.is_none() {
            return Err(Problem::needs_history("Webhooks require a history. Create the channel with \"history\"."));
        }
        let (id, mut hook) = match call {
            HookCall::Create => (HookId(io.cx.env.random.bits()), None),
            HookCall::List => (HookId(0), None),
            HookCall::Get(id) | HookCall::Replace(id) | HookCall::Delete(id) | HookCall::Replay(id) => {
                (id, Some(Box::new(io.broker.catalogue().hooks().get(channel_id, id).ok_or_else(not_found)?.clone())))
            }
        };
        if !matches!(call, HookCall::List | HookCall::Get(_)) {
            check_disk(io.broker)?;
        }
        let mut since = None;
        let mut needs_challenge = false;
        let mut is_secret_new = false;
        let mut sets_options = false;
        match call {
            HookCall::Create | HookCall::Replace(_) => {
                let (wanted, wanted_options) =
                    WantedHook::read_at(&request.head.headers, request.body, wall_clock(io), hook.as_deref())?;
                if wanted_options.skips_challenge {
                    require_api_token(io.cx.config, request).map_err(|_| challenge_required())?;
                }
                if is_queue && (wanted.since.is_some() || wanted.batch.flatten().is_some()) {
                    return Err(Problem::bad_request(
                        "The fields \"since\" and \"batch\" do not apply to a work queue.",
                    ));
                }
                since = wanted.since.or((call == HookCall::Create && !is_queue).then_some(Since::Now));
                is_secret_new = hook.is_none() || wanted.rotates;
                needs_challenge = wanted.url.is_some() && !wanted_options.skips_challenge;
                let has_moved = hook.as_ref().zip(wanted.url.as_ref()).is_some_and(|(old, url)| old.url != *url);
                let mut new = build(io, hook, wanted)?;
                let options = wanted_options.apply(&new, has_moved, is_queue)?;
                sets_options = options != new.options;
                new.options = options;
                hook = Some(new);
            }
            HookCall::Replay(_) => {
                let missing = || {
                    Problem::bad_request(format!("The parameter \"since\" is missing; it must be {}.", Since::ALLOWED))
                };
                since = Some(request.since(io)?.ok_or_else(missing)?);
            }
            HookCall::List | HookCall::Get(_) | HookCall::Delete(_) => {}
        }
        if needs_challenge && !io.broker.can_call_url() {
            return Err(Problem::unavailable("Too many webhook requests are in progress. Retry later.", RETRY_AFTER));
        }
        let tag = Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) };
        let mut pending = Pending {
            tag,
            conn: request.conn(),
            grant,
            call,
            id,
            hook,
            sets_options,
            since,
            is_secret_new,
            stage: Stage::Position,
        };
        io.broker.watch_channel(&mut io.cx, channel_id);
        io.defer(
            request.stream,
            tag,
            channel_id,
            io.cx.now + CLUSTER_TIMEOUT + if needs_challenge { CALL_TIMEOUT } else { Duration::ZERO },
        );
        match call {
            _ if needs_challenge => pending.challenge(io),
            HookCall::List | HookCall::Get(_) => pending.query_state(io),
            HookCall::Delete(_) => pending.propose(io, HookChange::Delete),
            HookCall::Create | HookCall::Replace(_) | HookCall::Replay(_) => pending.find_start(io),
        }
        self.pending.insert(tag.key, pending);
        Ok(())
    }

    fn remove(&mut self, io: &mut Io, key: Key) -> Option<Pending> {
        let pending = self.pending.remove(&key)?;
        match pending.stage {
            Stage::Challenge(call, _) => io.broker.cancel_call(&mut io.cx, call),
            Stage::Position => _ = io.broker.end_read(&mut io.cx, key),
            Stage::Commit => {}
            Stage::State => io.broker.cancel_webhook_query(pending.tag),
        }
        Some(pending)
    }
}

impl Pending {
    fn challenge(&mut self, io: &mut Io) {
        let text = io.cx.env.random.hex(CHALLENGE_DIGITS);
        if let Some(hook) = &self.hook {
            let request = hook.options.apply_to(UrlRequest::challenge(&hook.url, &text));
            let call = io.broker.call_url(&mut io.cx, self.tag, request);
            self.stage = Stage::Challenge(call, text);
        }
    }

    fn find_start(&mut self, io: &mut Io) {
        self.stage = Stage::Position;
        match self.since {
            None => self.commit(io, None),
            Some(Since::Cursor(start)) => self.commit(io, Some(start)),
            Some(since) => io.broker.read(&mut io.cx, self.tag, &self.grant, position_of(since)),
        }
    }

    fn commit(&mut self, io: &mut Io, start: Option<Cursor>) {
        let Some(hook) = &mut self.hook else { return };
        hook.start = start.unwrap_or(hook.start);
        let change = if self.call == HookCall::Create {
            HookChange::Create(hook.clone())
        } else {
            hook.version += 1;
            hook.is_disabled = false;
            if start.is_some() {
                hook.turn = hook.version;
            }
            HookChange::Replace { hook: hook.clone(), sets_options: self.sets_options }
        };
        self.propose(io, change);
    }

    fn propose(&mut self, io: &mut Io, change: HookChange) {
        self.stage = Stage::Commit;
        io.broker.define(&mut io.cx, self.tag, Wanted::Webhook(self.grant.channel(), self.id, change));
    }

    fn query_state(&mut self, io: &mut Io) {
        self.stage = Stage::State;
        io.broker.query_webhooks(&mut io.cx, self.tag, self.grant.channel());
    }

    /// Takes the next step. Returns the response once there is one.
    fn advance(&mut self, io: &mut Io, notification: Notification) -> Option<Result<Response, Problem>> {
        match (notification, &self.stage) {
            (Notification::UrlResponse(response), Stage::Challenge(_, text)) => match check_challenge(response, text) {
                Ok(()) => self.find_start(io),
                Err(why) => return Some(Err(Problem::not_confirmed(&why))),
            },
            (Notification::Page(page, _), Stage::Position) => {
                io.broker.end_read(&mut io.cx, self.tag.key);
                self.commit(io, Some(page.before));
            }
            (Notification::Storage(StorageResponse::Failed(error)), Stage::Position) => {
                return Some(Err(Problem::storage(error)));
            }
            (Notification::Defined(report), _) => return self.on_defined(io, *report),
            (Notification::Webhooks(states), _) => return Some(self.response(io, &states)),
            (other, stage) => debug_assert!(false, "{other:?} is not a response to {stage:?}"),
        }
        None
    }

    fn on_defined(&mut self, io: &mut Io, report: Report<Defined, DefineError>) -> Option<Result<Response, Problem>> {
        add_warnings(io, self.conn, report.warnings);
        match report.result {
            Ok(_) if matches!(self.call, HookCall::Delete(_)) => {
                Some(Ok(Response::message("Success: the webhook was deleted.")))
            }
            Ok(_) => {
                self.query_state(io);
                None
            }
            Err(error) => Some(Err(self.failure(error))),
        }
    }

    fn failure(&self, error: DefineError) -> Problem {
        let conflict = |detail: String| Problem::new(StatusCode::CONFLICT, detail);
        match error {
            DefineError::Limit(DefineLimit::WebhooksInEngine) => {
                conflict(SHARED_LIMIT.into()).coded(ErrorCode::SharedChannel)
            }
            DefineError::Limit(_) => {
                let limit = self.hook.as_deref().map_or(HOOKS_PER_CHANNEL_MAX, Hook::hooks_per_channel_max);
                conflict(format!("The channel has reached its limit of {limit} webhooks. Delete one first."))
            }
            DefineError::Engine(error) => error.into(),
            DefineError::Cluster(Outcome::Taken) => {
                conflict("Another request modified the webhook at the same time, so nothing was changed. Retry.".into())
            }
            DefineError::Cluster(Outcome::TooNew) => needs_upgrade(),
            DefineError::Cluster(Outcome::Unknown) => change_unconfirmed(),
            DefineError::Cluster(Outcome::Absent) => not_found(),
            _ => Problem::unavailable("The cluster has no leader, so nothing was changed. Retry later.", RETRY_AFTER),
        }
    }

    fn response(&self, io: &Io, states: &[HookState]) -> Result<Response, Problem> {
        let (channel, id, millis) = (self.grant.channel(), self.id, io.broker.millis());
        let show = |id: HookId, hook: &Hook| {
            let state = states.iter().find(|state| state.hook == id);
            let progress = Progress {
                at: state.map_or(hook.start, |state| state.at),
                lag: state.map(|state| state.lag),
                status: state.and_then(|state| state.status),
                reason: state.map(|state| state.reason.clone()).unwrap_or_default(),
                next: state.and_then(|state| state.next_ms).map(|next| millis.saturating_add(next)),
            };
            HookView::new(id, hook, &progress)
        };
        let all = io.broker.catalogue().hooks();
        if self.call == HookCall::List {
            return Ok(Response::data(
                "Success: the webhooks.",
                &all.of(channel).map(|(id, hook)| show(id, hook)).collect::<Vec<_>>(),
            ));
        }
        let view = show(id, all.get(channel, id).or(self.hook.as_deref()).ok_or_else(not_found)?);
        let secret = self.hook.as_ref().filter(|_| self.is_secret_new).map(|hook| hook.key.shown());
        let changed = |status, text| Response::hook(status, text, id, secret.as_deref(), &view);
        Ok(match self.call {
            HookCall::Get(_) => Response::data("Success: the webhook.", &view),
            HookCall::Create => {
                let mut response = changed(StatusCode::CREATED, "Success: the webhook was created.");
                let path = channel_path(channel, io.broker.catalogue().name_of(channel), io.cx.config.id_length);
                response.fields.push(("Location", format!("{path}/hooks/{id}").into()));
                response
            }
            HookCall::Replay(_) => changed(StatusCode::OK, "Success: the webhook resumes from that position."),
            _ => changed(StatusCode::OK, "Success: the webhook was updated."),
        })
    }
}

fn check_challenge(response: Result<UrlResponse, String>, text: &str) -> Result<(), String> {
    match response? {
        UrlResponse { status: 200..300, body, .. } if body.trim_ascii() == text.as_bytes() => Ok(()),
        UrlResponse { status: 200..300, .. } => Err("the response body is not the challenge".to_owned()),
        UrlResponse { status, .. } => Err(format!("the endpoint responded with {status}")),
    }
}

impl Adapter for WebhookApi {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if let Some(response) = self.pending.get_mut(&key).and_then(|pending| pending.advance(io, notification))
            && let Some(pending) = self.remove(io, key)
        {
            io.complete(pending.conn, response);
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if matches!(event, NodeEvent::Evicted | NodeEvent::LastCall) {
            // A plain 503 would claim that nothing was changed.
            let proposed =
                self.pending.iter().filter(|(_, pending)| matches!(pending.stage, Stage::Commit | Stage::State));
            for key in proposed.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.on_request_timeout(io, key);
            }
        }
        while event == NodeEvent::LastCall
            && let Some(key) = self.pending.keys().next().copied()
            && let Some(pending) = self.remove(io, key)
        {
            io.complete(pending.conn, Err(shutting_down()));
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        let Some(pending) = self.remove(io, key) else { return };
        let response = match pending.stage {
            // The change is made, and its secret is shown only once.
            Stage::State if !matches!(pending.call, HookCall::List | HookCall::Get(_)) => pending.response(io, &[]),
            Stage::Challenge(..) => Err(Problem::not_confirmed("the endpoint did not respond")),
            Stage::Commit => Err(change_unconfirmed()),
            Stage::Position | Stage::State => Err(store_unreachable(io.broker, pending.grant.channel())),
        };
        io.complete(pending.conn, response);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.remove(io, key);
    }
}

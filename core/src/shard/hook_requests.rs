//! Requests about hooks: `/channels/{id}/hooks` and what lies below.
//!
//! A new URL is asked first whether it wants to be called. Then the channel's home says where the hook begins, the cluster agrees on it,
//! and the home says how it stands. Each request is an errand, so that it has an end whoever does not answer.

use std::time::Duration;

use ::http::StatusCode;

use super::Shard;
use super::changes::Change;
use super::readers::Asker;
use crate::action::Actions;
use crate::base::cursor::{Cursor, Since};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::hooks::{CALL_TIMEOUT, CallId, Hook, HookChange, HookId, Key, OLD_KEY_MS, UrlAnswer, UrlRequest};
use crate::model::catalogue::{Command, Outcome};
use crate::peer::{HookState, Mail, Ticket, Wanted};
use crate::rest::{self, Answer, HookCall, HookView, Problem, Progress, RETRY_AFTER, WantedHook, show_hook};
use crate::transport::session::Session;
use crate::wire::http::{RequestHead, Terms};

/// How long the cluster and a home may take for their part.
const AGREE_TIMEOUT: Duration = Duration::from_secs(10);
/// Digits of the word that a receiver answers with.
const WORD_DIGITS: usize = 32;

/// How far a request has come.
#[derive(Debug)]
enum Stage {
    /// The URL is asked for this word.
    Confirming(CallId, String),
    /// The home is asked where the hook begins.
    Placing,
    /// The cluster is to agree.
    Agreeing,
    /// The home is asked how hooks stand.
    Showing,
}

/// A request about hooks that waits.
#[derive(Debug)]
pub(super) struct HookRequest {
    channel: ChannelId,
    call: HookCall,
    id: HookId,
    /// The hook as it is to be.
    hook: Option<Box<Hook>>,
    /// From where on it is to go, if that is new.
    since: Option<Since>,
    /// Whether its secret is new, and so is shown.
    is_secret_new: bool,
    stage: Stage,
}

impl Shard {
    /// A request about the hooks of a channel.
    pub(super) fn ask_about_hooks(
        &mut self,
        now: Time,
        (session, terms): (&Session, Terms),
        (head, body): (&RequestHead, &[u8]),
        (channel, call): (ChannelId, HookCall),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        self.open_channel(channel, head)?;
        if self.retention(channel).is_none() {
            let detail = "Webhooks require a history. Create the channel with \"history\".";
            return Err(Problem::needs_history(detail));
        }
        let known = |id: HookId| self.catalogue.hooks().get(channel, id).cloned().map(Box::new);
        let no_hook = || Problem::not_found("Webhook not found.");
        let (id, old) = match call {
            HookCall::Create => (HookId(self.random.bits()), None),
            HookCall::List => (HookId(0), None),
            HookCall::Get(id) | HookCall::Replace(id) | HookCall::Delete(id) | HookCall::Replay(id) => {
                (id, Some(known(id).ok_or_else(no_hook)?))
            }
        };
        if !matches!(call, HookCall::List | HookCall::Get(_)) {
            self.check_disk()?;
        }
        let (mut hook, mut since, mut is_new, mut is_secret_new) = (old, None, false, false);
        match call {
            HookCall::Create | HookCall::Replace(_) => {
                let wanted = WantedHook::read(&head.headers, body)?;
                since = wanted.since;
                (is_secret_new, is_new) = (hook.is_none() || wanted.rotates, wanted.url.is_some());
                hook = Some(self.make_hook(hook, wanted)?);
                if call == HookCall::Create {
                    since = since.or(Some(Since::Now));
                }
            }
            HookCall::Replay(_) => {
                let given = rest::since(head.target.query(), &head.headers)?;
                let missing = || {
                    let detail = format!("The parameter \"since\" is missing; it must be {}.", Since::ALLOWED);
                    Problem::bad_request(detail)
                };
                since = Some(given.ok_or_else(missing)?);
            }
            HookCall::List | HookCall::Get(_) | HookCall::Delete(_) => {}
        }
        if is_new && !self.hooks.has_room(false) {
            return Err(Problem::unavailable("Too many webhook requests are in progress. Retry later.", RETRY_AFTER));
        }
        let serial = self.next_client().serial;
        let stage = Stage::Placing;
        let request = HookRequest { channel, call, id, hook, since, is_secret_new, stage };
        self.hooks.requests.insert(serial, request);
        let confirming = if is_new { CALL_TIMEOUT } else { Duration::ZERO };
        self.wait_on(serial, (session.conn, terms), channel, now + confirming + AGREE_TIMEOUT);
        match call {
            _ if is_new => self.confirm_url(serial, out),
            HookCall::List | HookCall::Get(_) => self.ask_how_hooks_stand(serial, out),
            HookCall::Delete(_) => self.propose_hook(serial, HookChange::Delete, out),
            HookCall::Create | HookCall::Replace(_) | HookCall::Replay(_) => self.place_hook(serial, out),
        }
        Ok(())
    }

    /// The hook that is wanted, but for the place that it begins at.
    fn make_hook(&mut self, old: Option<Box<Hook>>, wanted: WantedHook) -> Result<Box<Hook>, Problem> {
        let mut key = Key([0; crate::hooks::KEY_BYTES]);
        self.random.fill(&mut key.0);
        let Some(mut hook) = old else {
            let missing =
                || Problem::bad_request("The field \"url\" is missing; it must be the URL that receives the messages.");
            let start = Cursor { edition: crate::base::cursor::Edition::of_bits(0), offset: 0 };
            return Ok(Box::new(Hook {
                url: wanted.url.ok_or_else(missing)?,
                key,
                old_key: None,
                batch: wanted.batch.flatten(),
                start,
                version: 0,
                turn: 0,
                is_disabled: false,
            }));
        };
        if wanted.rotates {
            hook.old_key = Some((hook.key, self.router.scribe.millis() + OLD_KEY_MS));
            hook.key = key;
        }
        hook.url = wanted.url.unwrap_or(hook.url);
        hook.batch = wanted.batch.unwrap_or(hook.batch);
        Ok(hook)
    }

    fn confirm_url(&mut self, serial: u64, out: &mut Actions) {
        let word = self.random.hex(WORD_DIGITS);
        let url = self.hooks.requests.get(&serial).and_then(|request| request.hook.as_ref()).map(|hook| &hook.url);
        let Some(request) = url.map(|url| UrlRequest::challenge(url, &word)) else { return };
        let call = self.challenge(serial, request, out);
        if let Some(request) = self.hooks.requests.get_mut(&serial) {
            request.stage = Stage::Confirming(call, word);
        }
    }

    /// A URL has answered whether it wants to be called, or has not.
    pub(super) fn challenge_answered(
        &mut self,
        now: Time,
        serial: u64,
        answer: Result<UrlAnswer, String>,
        out: &mut Actions,
    ) {
        let Some(request) = self.hooks.requests.get_mut(&serial) else { return };
        let Stage::Confirming(_, word) = &request.stage else { return };
        let fault = match answer {
            Ok(UrlAnswer { status, body, .. }) if (200..300).contains(&status) => {
                (body.trim_ascii() != word.as_bytes()).then(|| "the response body is not the challenge".to_owned())
            }
            Ok(UrlAnswer { status, .. }) => Some(format!("the endpoint responded with {status}")),
            Err(why) => Some(why),
        };
        match fault {
            Some(why) => self.answer_errand(now, serial, Err(Problem::not_confirmed(&why)), out),
            None => self.place_hook(serial, out),
        }
    }

    /// Finds out where a hook begins, if that is new.
    fn place_hook(&mut self, serial: u64, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get_mut(&serial) else { return };
        request.stage = Stage::Placing;
        let channel = request.channel;
        match request.since {
            None => self.agree_on_hook(serial, None, out),
            Some(Since::Cursor(start)) => self.agree_on_hook(serial, Some(start), out),
            Some(since) => {
                let wanted = Wanted { since, before: None, limit: 0, newest: false, follow: false };
                self.inquire(channel, Asker::Hook(serial), wanted, out);
            }
        }
    }

    /// The place is known: the cluster is to agree on the hook.
    pub(super) fn agree_on_hook(&mut self, serial: u64, start: Option<Cursor>, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get_mut(&serial) else { return };
        let Some(hook) = &mut request.hook else { return };
        if request.call == HookCall::Create {
            hook.start = start.unwrap_or(hook.start);
            let change = HookChange::Create(hook.clone());
            return self.propose_hook(serial, change, out);
        }
        hook.version += 1;
        hook.is_disabled = false;
        if let Some(start) = start {
            (hook.start, hook.turn) = (start, hook.version);
        }
        let change = HookChange::Replace(hook.clone());
        self.propose_hook(serial, change, out);
    }

    fn propose_hook(&mut self, serial: u64, change: HookChange, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get_mut(&serial) else { return };
        request.stage = Stage::Agreeing;
        let command = Command::Hook { channel: request.channel, id: request.id, change };
        self.propose(Change::Hook(serial), command, None, out);
    }

    /// The cluster has agreed on a hook, or has not.
    pub(super) fn hook_settled(&mut self, now: Time, serial: u64, outcome: Outcome, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get(&serial) else { return };
        let answer = match outcome {
            Outcome::Hooked if matches!(request.call, HookCall::Delete(_)) => {
                Ok(Answer::message("Success: the webhook was deleted."))
            }
            Outcome::Hooked => return self.ask_how_hooks_stand(serial, out),
            Outcome::Taken => {
                let detail = "Another request modified the webhook at the same time, so nothing was changed. Retry.";
                Err(Problem::new(StatusCode::CONFLICT, detail))
            }
            Outcome::Full => {
                let detail = format!(
                    "The channel has reached its limit of {} webhooks. Delete one first.",
                    crate::hooks::HOOKS_PER_CHANNEL_MAX
                );
                Err(Problem::new(StatusCode::CONFLICT, detail))
            }
            Outcome::TooNew => {
                let detail = "A node of the cluster runs an older version without webhooks. Retry after all nodes have been upgraded.";
                Err(Problem::unavailable(detail, RETRY_AFTER))
            }
            Outcome::Unknown => {
                let detail =
                    "The cluster did not confirm the change in time. Check whether it was applied before you retry.";
                Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail))
            }
            Outcome::Absent => Err(Problem::not_found("Webhook not found.")),
            _ => Err(Problem::unavailable(
                "The cluster has no leader, so nothing was changed. Retry later.",
                RETRY_AFTER,
            )),
        };
        self.answer_errand(now, serial, answer, out);
    }

    fn ask_how_hooks_stand(&mut self, serial: u64, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get_mut(&serial) else { return };
        request.stage = Stage::Showing;
        let channel = request.channel;
        let ticket = self.tickets.draw();
        self.hooks.asked.insert(ticket, serial);
        self.send_question(channel, ticket, out);
    }

    /// Asks the home, or does so once an epoch is open.
    fn send_question(&mut self, channel: ChannelId, ticket: Ticket, out: &mut Actions) {
        let epoch = self.router.opened;
        if epoch > 0 && epoch == self.router.members.epoch() {
            let from = self.place_here();
            self.send_on(Mail::AskHooks { channel, epoch, from, ticket }, out);
        }
    }

    /// An epoch is open, and other homes may serve.
    pub(super) fn ask_about_hooks_again(&mut self, out: &mut Actions) {
        for (ticket, serial) in self.hooks.asked.clone() {
            if let Some(channel) = self.hooks.requests.get(&serial).map(|request| request.channel) {
                self.send_question(channel, ticket, out);
            }
        }
    }

    /// A home has said how its hooks stand.
    pub(super) fn hook_states_came(&mut self, now: Time, ticket: Ticket, states: &[HookState], out: &mut Actions) {
        if let Some(serial) = self.hooks.asked.remove(&ticket) {
            self.show_hooks(now, serial, states, out);
        }
    }

    fn show_hooks(&mut self, now: Time, serial: u64, states: &[HookState], out: &mut Actions) {
        let Some(HookRequest { channel, call, id, hook, is_secret_new, .. }) = self.hooks.requests.get(&serial) else {
            return;
        };
        let wall = self.router.scribe.millis();
        let show = |id: HookId, hook: &Hook| -> HookView {
            let state = states.iter().find(|state| state.hook == id);
            let progress = Progress {
                at: state.map_or(hook.start, |state| state.at),
                lag: state.map(|state| state.lag),
                status: state.and_then(|state| state.status),
                reason: state.map(|state| state.reason.clone()).unwrap_or_default(),
                next: state.and_then(|state| state.next_ms).map(|next| wall.saturating_add(next)),
            };
            show_hook(id, hook, &progress)
        };
        let hooks = self.catalogue.hooks();
        let secret = hook.as_ref().filter(|_| *is_secret_new).map(|hook| hook.key.shown());
        let answer = match (call, hooks.get(*channel, *id).or(hook.as_deref())) {
            (HookCall::List, _) => {
                let all: Vec<HookView> = hooks.of(*channel).map(|(id, hook)| show(id, hook)).collect();
                Answer::data("Success: the webhooks.", &all)
            }
            (_, None) => {
                return self.answer_errand(now, serial, Err(Problem::not_found("Webhook not found.")), out);
            }
            (HookCall::Get(_), Some(hook)) => Answer::data("Success: the webhook.", &show(*id, hook)),
            (HookCall::Create, Some(hook)) => {
                let text = "Success: the webhook was created.";
                let answer = Answer::hook(StatusCode::CREATED, text, *id, secret.as_deref(), &show(*id, hook));
                let channel = channel.display(self.config.id_length);
                let location = ("Location", format!("/channels/{channel}/hooks/{id}").into());
                Answer { fields: answer.fields.into_iter().chain([location]).collect(), ..answer }
            }
            (_, Some(hook)) => {
                let text = match call {
                    HookCall::Replay(_) => "Success: the webhook resumes from that position.",
                    _ => "Success: the webhook was updated.",
                };
                Answer::hook(StatusCode::OK, text, *id, secret.as_deref(), &show(*id, hook))
            }
        };
        self.answer_errand(now, serial, Ok(answer), out);
    }

    /// The time of a request about hooks is up.
    pub(super) fn hook_request_is_due(&mut self, now: Time, serial: u64, out: &mut Actions) {
        let Some(request) = self.hooks.requests.get(&serial) else { return };
        let problem = match request.stage {
            // What was changed is told all the same, and its secret is told once.
            Stage::Showing if !matches!(request.call, HookCall::List | HookCall::Get(_)) => {
                return self.show_hooks(now, serial, &[], out);
            }
            Stage::Confirming(..) => Problem::not_confirmed("the endpoint did not respond"),
            Stage::Agreeing => {
                let detail =
                    "The cluster did not confirm the change in time. Check whether it was applied before you retry.";
                Problem::new(StatusCode::GATEWAY_TIMEOUT, detail)
            }
            Stage::Placing | Stage::Showing => {
                Problem::unavailable("The node that owns this channel is unreachable. Retry later.", RETRY_AFTER)
            }
        };
        self.answer_errand(now, serial, Err(problem), out);
    }

    /// Nobody waits for the answer to a request about hooks any more.
    pub(super) fn forget_hook_request(&mut self, serial: u64, out: &mut Actions) {
        let Some(request) = self.hooks.requests.remove(&serial) else { return };
        self.hooks.asked.retain(|_, asker| *asker != serial);
        if let Stage::Confirming(call, _) = request.stage {
            self.hang_up(call, out);
        }
    }
}

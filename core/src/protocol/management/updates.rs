//! `PATCH /channels/{id}`: changes a channel's settings.
//!
//! The cluster commits the next revision. For a durable channel, the response then waits until the partition has it too.
//! With `inherit`, a channel in memory first becomes durable if its namespace is. With `recreate`, a channel that cannot get the settings of its namespace is replaced.

use std::time::Duration;

use ::http::StatusCode;
use wrs_storage::protocol::Refusal;

use super::tokens::authorize_manager;
use super::{ID, Management, Pending, fenced_name};
use crate::api::problem::Problem;
use crate::api::{self, Patch, RETRY_AFTER};
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::model::catalogue::{Command, Outcome};
use crate::model::feed::{Feed, FeedKey};
use crate::model::settings::{Context, UpdateError};
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::outcomes::add_warnings;
use crate::protocol::request::{HttpRequest, channel};
use crate::transport::http1::StreamId;

/// How often a change is proposed while others change the same channel.
const ATTEMPTS_MAX: u32 = 8;
/// How long the response waits for the partition.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Update {
    id: ChannelId,
    patch: Patch,
    attempts: u32,
}

impl From<UpdateError> for Problem {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::Invalid(detail) => Problem::bad_request(detail),
            UpdateError::Fixed(fields) => {
                let detail =
                    format!("These settings cannot change: {}. Create another channel instead.", fields.join(", "));
                Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::SettingsDiffer)
            }
        }
    }
}

pub(super) fn not_stored() -> Problem {
    let detail = "The settings were changed, and take effect once the storage of durable channels is available again.";
    Problem::unavailable(detail, RETRY_AFTER).coded(StorageError::Unavailable.code())
}

impl Management {
    pub(in crate::protocol) fn update(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        id: ChannelId,
    ) -> Result<(), Problem> {
        authorize_manager(io, request, id)?;
        let context = Context::new(io.cx.config.send_buffer_bytes_max, Some(channel(io.broker, id)?));
        let mut patch = api::patch_settings(&request.head.headers, request.body, context)?;
        let warnings = io.broker.check_update(channel(io.broker, id)?, &mut patch.given, patch.inherits)?;
        add_warnings(io, request.conn(), warnings);
        let feed = patch.feed.as_deref().map(|text| Feed::parse(text, FeedKey(0)));
        if let Some(feed) = feed.transpose().map_err(Problem::bad_request)?
            && !channel(io.broker, id)?.feed.as_ref().is_some_and(|old| old.has_same_settings(&feed))
        {
            return Err(UpdateError::Fixed(vec!["feed"]).into());
        }
        let (current, target) = (channel(io.broker, id)?, patch.given.queue.and_then(|queue| queue.dead_letters()));
        super::dead_letters::check_target(io, request, current.name.as_ref(), Some(current), target)?;
        let update = Update { id, patch, attempts: 0 };
        self.propose_update(io, request.stream, Box::new(update))
    }

    fn propose_update(&mut self, io: &mut Io, stream: StreamId, mut update: Box<Update>) -> Result<(), Problem> {
        if let Some(name) = fenced_name(io, update.id) {
            self.await_fence(io, stream, Pending::Update(update), &name);
            return Ok(());
        }
        let (id, given, old) = (update.id, update.patch.given, channel(io.broker, update.id)?);
        let own = old.name.as_ref().and_then(|name| io.broker.namespaces().get(name.namespace()));
        let namespace = match own {
            _ if !update.patch.inherits => None,
            Some(namespace) => Some(&namespace.settings),
            None => {
                return Err(Problem::bad_request("The field \"inherit\" needs a channel in a configured namespace."));
            }
        };
        if namespace.is_some_and(|namespace| namespace.converts()) && old.can_be_converted() {
            if old.is_postponed && update.attempts > 0 {
                return Err(Problem::storage(StorageError::Refused(Refusal::StorageFull)));
            }
            // A conversion cannot be undone, so the rest of the request must be valid.
            let converted = namespace.map(|namespace| old.converted(namespace));
            converted.map(|converted| given.update(&converted, namespace)).transpose()?;
            let old = old.clone();
            let command = io.broker.seal_command(&mut io.cx, id, &old)?;
            update.attempts += 1;
            return self.propose(io, stream, Pending::Seal(update), command);
        }
        let mut new = match (given.update(old, namespace), namespace) {
            // A new feed would lose its position in each source.
            (Err(UpdateError::Fixed(_)), Some(namespace)) if update.patch.recreates && old.feed.is_none() => {
                let new = given.replacement(old, namespace).map_err(Problem::bad_request)?;
                return self.replace(io, stream, id, new);
            }
            (new, _) => new?,
        };
        let (own, inherits) = (own.map(|namespace| &namespace.settings), update.patch.inherits);
        new.chosen = given.chosen_after(&new, old, inherits);
        given.raise_timeout(&mut new, old, own);
        new.is_customized = !inherits && given.customizes(&new, old, own, io.cx.config.send_buffer_bytes_max);
        let has_same_records = (new.is_customized, new.chosen) == (old.is_customized, old.chosen);
        if has_same_records && new.differences(old, usize::MAX).is_empty() {
            self.store_update(io, stream, id);
            return Ok(());
        }
        update.attempts += 1;
        let command = Command::update(id, old, new);
        self.propose_keeping(io, stream, Pending::Update(update), (id, command))
    }

    pub(super) fn continue_update(&mut self, io: &mut Io, stream: StreamId, update: Box<Update>) {
        if let Err(problem) = self.propose_update(io, stream, update) {
            io.respond(stream, Err(problem));
        }
    }

    pub(super) fn on_updated(&mut self, io: &mut Io, stream: StreamId, update: Box<Update>, outcome: Outcome) {
        let problem = match outcome {
            Outcome::Noted => return self.store_update(io, stream, update.id),
            Outcome::Taken if update.attempts < ATTEMPTS_MAX => return self.continue_update(io, stream, update),
            Outcome::Taken => {
                Problem::unavailable("Other requests keep changing this channel. Retry later.", RETRY_AFTER)
            }
            _ => Problem::no_channel(),
        };
        io.respond(stream, Err(problem));
    }

    fn store_update(&mut self, io: &mut Io, stream: StreamId, id: ChannelId) {
        if !io.broker.catalogue().is(id, |channel| channel.is_durable()) {
            return io.broker.describe(&mut io.cx, self.wait(stream, Pending::Get), vec![id]);
        }
        let tag = self.wait(stream, Pending::StoreUpdate(id));
        io.set_timer(&mut None, ID, AdapterTimer::Client(tag.key), Some(io.cx.now + STORAGE_TIMEOUT));
        io.broker.storage_request(&mut io.cx, tag, id, StorageRequest::Configure);
    }

    pub(super) fn on_update_stored(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        id: ChannelId,
        response: &StorageResponse,
    ) {
        match response {
            StorageResponse::Failed(StorageError::Unavailable) => io.respond(stream, Err(not_stored())),
            _ => io.broker.describe(&mut io.cx, self.wait(stream, Pending::Get), vec![id]),
        }
    }
}

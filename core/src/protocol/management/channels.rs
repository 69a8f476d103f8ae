//! Creating, showing and listing channels, and deleting all of them.

use ::http::StatusCode;
use bytes::BytesMut;
use wrs_storage::protocol::{ScheduleChange, ScheduleQuery};

use super::{Management, Pending};
use crate::api;
use crate::api::feed::{make_feed, too_many_feeds};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{ChannelObject, RETRY_AFTER, Response};
use crate::auth::account::Account;
use crate::auth::admission::TokenHash;
use crate::auth::grant::{Denied, Intent};
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::Description;
use crate::broker::bus::outcomes::{CreateError, DefineError, DefineLimit, Defined, Report};
use crate::broker::channels::define::Wanted;
use crate::codec::http::{Dated, ResponseFraming};
use crate::model::catalogue::{Command, Outcome, Removal};
use crate::model::channel::Channel;
use crate::model::feed::{Feed, FeedKey};
use crate::model::name::ChannelName;
use crate::model::settings::{Context, PartialSettings, UpdateError};
use crate::model::storage::{ScheduleRequest, StorageResponse};
use crate::peer_message::Activity;
use crate::protocol::io::Io;
use crate::protocol::outcomes::CATALOGUE_FULL;
use crate::protocol::outcomes::add_warnings;
use crate::protocol::request::{
    HttpRequest, authorize, change_unconfirmed, channel, check_disk, needs_upgrade, require_api_token, shutting_down,
};
use crate::transport::http1::StreamId;
use crate::transport::session::Listing;

/// What the response to a creation needs of its request.
#[derive(Debug)]
pub(super) struct NewChannel {
    channel: Channel,
    /// `None` if it keeps the token of the channel that it replaces.
    token: Option<String>,
}

/// A new channel whose history is being described.
#[derive(Debug)]
pub(super) struct CreatedChannel {
    id: ChannelId,
    new: NewChannel,
    shows_token: bool,
}

fn object<'a>(
    io: &Io,
    id: ChannelId,
    channel: &'a Channel,
    count: Activity,
    description: &Description,
) -> ChannelObject<'a> {
    let is_stopped = count.clients > 0 && channel.name.is_some();
    let idle =
        if is_stopped { 0 } else { u64::try_from(io.cx.now.since(count.active).as_millis()).unwrap_or(u64::MAX) };
    let expires = |_: &u64| !io.broker.catalogue().is_kept(id, io.broker.millis());
    ChannelObject {
        id,
        channel,
        countdown_ms: channel.timeout_ms.filter(expires).map(|timeout| timeout.saturating_sub(idle)),
        clients: count.clients,
        cursor: description.ends.get(&id).copied(),
        tasks: description.queues.get(&id).copied(),
        size: description.sizes.get(&id).copied(),
        is_closed: description.closed.contains(&id),
        send_buffer_max: io.cx.config.send_buffer_bytes_max,
    }
}

/// The described channels that still exist.
fn objects<'a>(io: &'a Io, description: &'a Description) -> impl Iterator<Item = ChannelObject<'a>> + 'a {
    let catalogue = io.broker.catalogue();
    description
        .channels
        .iter()
        .zip(&description.counts)
        .filter_map(move |(id, count)| Some(object(io, *id, catalogue.channel(*id)?, *count, description)))
}

/// The one described channel, if it exists.
fn single_object<'a>(io: &'a Io, description: &'a Description) -> Result<ChannelObject<'a>, Problem> {
    if !description.absent.is_empty() {
        return Err(Denied::NoNamedChannel.into());
    }
    objects(io, description).next().ok_or_else(Problem::no_channel)
}

fn creation_problem(error: DefineError) -> Problem {
    match error {
        DefineError::Unsupported(unsupported) => unsupported.into(),
        DefineError::Differs(fields) if fields.contains(&"feed") => UpdateError::Fixed(vec!["feed"]).into(),
        DefineError::Differs(fields) => {
            let fields = fields.join(", ");
            let detail = format!(
                "The channel exists with other settings: {fields}. Change them with PATCH, or delete it first."
            );
            Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::SettingsDiffer)
        }
        DefineError::NotCreated(error) => error.into(),
        DefineError::Limit(DefineLimit::FeedsInEngine) => too_many_feeds("engine"),
        DefineError::Limit(DefineLimit::FeedsInCluster) => too_many_feeds("cluster"),
        DefineError::Limit(_) => Problem::unavailable(CATALOGUE_FULL, RETRY_AFTER).because(Reason::TooManyChannels),
        DefineError::Engine(error) => error.into(),
        DefineError::Cluster(Outcome::TooNew) => needs_upgrade(),
        DefineError::Cluster(_) => change_unconfirmed(),
    }
}

/// Frames part of a list for its response.
fn chunk(listing: &Listing, into: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let mut part = BytesMut::new();
    write(&mut part);
    if !part.is_empty() {
        listing.stream.piece(into, &part);
    }
}

impl Management {
    /// `PUT /channels/{name}`.
    pub(in crate::protocol) fn put(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        name: ChannelName,
    ) -> Result<(), Problem> {
        let catalogue = io.broker.catalogue();
        let id = catalogue.find(name.as_str());
        let current = id.and_then(|id| catalogue.channel(id));
        let context = Context::new(io.cx.config.send_buffer_bytes_max, current);
        let namespace = io.broker.namespaces().get(name.namespace()).map(|namespace| &namespace.settings);
        let (given, mut settings, feed) = api::put_settings(&request.head.headers, request.body, context, namespace)?;
        // The request that has created a channel can be repeated after an upgrade.
        let limits = |channel: &Channel| (channel.history, channel.queue());
        if let Some(current) = current.filter(|current| limits(current) != limits(&settings))
            && let Some(former) = namespace.and_then(|namespace| given.complete_as_before_0_13(namespace))
            && limits(&former) == limits(current)
        {
            // If the channel expired now, these settings would create the next one.
            if id.is_some_and(|id| io.broker.is_fenced(id)) {
                return Err(CreateError::Unavailable.into());
            }
            settings = former;
        }
        let feed = feed.map(|text| parse_feed(io, request, &text)).transpose()?;
        if let Some(feed) = feed {
            settings = make_feed(settings, &name, feed, given.timeout_ms.is_some())?;
        }
        let mut channel = Channel { name: Some(name), ..settings };
        channel.record_durability(&given);
        given.record_timeout(&mut channel);
        self.define(io, request, channel, given != PartialSettings::default())
    }

    /// Creates a channel without a name.
    pub(in crate::protocol) fn create(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: Channel,
    ) -> Result<(), Problem> {
        self.define(io, request, channel, true)
    }

    fn define(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        mut channel: Channel,
        has_own_settings: bool,
    ) -> Result<(), Problem> {
        if io.cx.is_draining() {
            return Err(shutting_down());
        }
        check_disk(io.broker)?;
        let target = channel.queue_features().and_then(|features| features.dead_letters);
        super::dead_letters::check_target(io, request, channel.name.as_ref(), None, target)?;
        let token = io.cx.env.random.hex(io.cx.config.token_length);
        channel.token = TokenHash::of(&token);
        let pending = Pending::Create(NewChannel { channel: channel.clone(), token: Some(token) });
        let wanted = Wanted::Channel { channel, has_own_settings, from: request.from };
        io.broker.define(&mut io.cx, self.wait(request.stream, pending), wanted);
        Ok(())
    }

    /// Deletes the channel `old`, and creates another one with its name. What would refuse the creation is checked first.
    pub(super) fn replace(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        old: ChannelId,
        channel: Channel,
    ) -> Result<(), Problem> {
        if io.cx.is_draining() {
            return Err(shutting_down());
        }
        if channel.is_durable() && !io.broker.members().have_data_dirs(io.cx.config) {
            return Err(CreateError::NeedsDataDir.into());
        }
        if channel.has_escape() {
            io.broker.check_escapes()?;
        }
        if !io.broker.members().all_support(channel.since()) {
            return Err(needs_upgrade());
        }
        self.propose(io, stream, Pending::Replace(channel), Command::Delete { id: old, why: Removal::Deleted })
    }

    /// The channel that this one replaces has been deleted.
    pub(super) fn create_replacement(&mut self, io: &mut Io, stream: StreamId, channel: Channel) {
        let pending = Pending::Create(NewChannel { channel: channel.clone(), token: None });
        io.broker.define(&mut io.cx, self.wait(stream, pending), Wanted::Replacement(channel));
    }

    pub(super) fn on_defined(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        new: NewChannel,
        report: Report<Defined, DefineError>,
    ) {
        add_warnings(io, stream.conn(), report.warnings);
        match report.result {
            Ok(Defined::Created { id, channel, has_token }) => {
                let has_history = channel.history.is_some();
                let new = NewChannel { channel, ..new };
                let pending = Pending::Created(CreatedChannel { id, new, shows_token: has_token });
                if has_history {
                    io.broker.describe_new(&mut io.cx, self.wait(stream, pending), id);
                } else {
                    self.on_described(io, stream, pending, &Description::default());
                }
            }
            Ok(Defined::Exists(id)) => io.broker.describe_for(&mut io.cx, self.wait(stream, Pending::Get), None, id),
            Ok(Defined::WebhookChanged) => debug_assert!(false, "no webhook was defined"),
            Err(DefineError::Cluster(Outcome::NoLeader)) => self.refuse_change(io, stream),
            Err(error) => {
                let problem = creation_problem(error);
                io.respond(stream, Err(problem));
            }
        }
    }

    pub(in crate::protocol) fn get(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        account: Option<Account>,
        id: ChannelId,
    ) -> Result<(), Problem> {
        channel(io.broker, id)?;
        io.broker.describe_for(&mut io.cx, self.wait(stream, Pending::Get), account, id);
        Ok(())
    }

    /// Like [`Management::get`], and reports what a connection with the request's tokens may do.
    pub(in crate::protocol) fn get_with_permissions(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        id: ChannelId,
    ) -> Result<(), Problem> {
        let grant = authorize(io.broker, request.head, id, Intent::Connect)?;
        let mut permissions = grant.permissions().words();
        if authorize(io.broker, request.head, id, Intent::Manage).is_ok() {
            permissions.push("manage");
        }
        let tag = self.wait(request.stream, Pending::Permissions(permissions));
        io.broker.describe_for(&mut io.cx, tag, grant.account(request.from), id);
        Ok(())
    }

    /// A test server first deletes its stored schedules, one at a time, so that their runs do not reach the next test.
    pub(in crate::protocol) fn reset(&mut self, io: &mut Io, stream: StreamId) -> Result<(), Problem> {
        if !(io.cx.config.is_test_server && io.broker.has_storage()) {
            return self.propose(io, stream, Pending::Reset, Command::Reset);
        }
        let first = ScheduleRequest::Query(ScheduleQuery::List { after: None, limit: 1 });
        io.broker.schedule_request(&mut io.cx, self.wait(stream, Pending::Reset), first);
        Ok(())
    }

    /// Handles the storage's response to a step of [`Management::reset`].
    pub(super) fn reset_schedules(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        step: StorageResponse,
    ) -> Result<(), Problem> {
        match step {
            StorageResponse::Failed(error) => Err(Problem::storage(error)),
            StorageResponse::Schedules { mut schedules, .. } => {
                let Some(stored) = schedules.pop() else {
                    return self.propose(io, stream, Pending::Reset, Command::Reset);
                };
                let deletion = ScheduleRequest::Change(ScheduleChange::Delete(stored.definition.name));
                io.broker.schedule_request(&mut io.cx, self.wait(stream, Pending::Reset), deletion);
                Ok(())
            }
            _ => self.reset(io, stream),
        }
    }

    /// Responds to a reset. A test server first lifts its revocations, one per change, so that they do not reach the next test.
    pub(super) fn continue_reset(&mut self, io: &mut Io, stream: StreamId) {
        let revoked = io.broker.catalogue().revocations().range(None).next().map(|(user, _)| user.clone());
        match revoked {
            Some(user) if io.cx.config.is_test_server => {
                if let Err(problem) = self.propose(io, stream, Pending::Reset, Command::LiftRevocation { user }) {
                    io.respond(stream, Err(problem));
                }
            }
            _ => io.respond(stream, Ok(Response::message("Success: every channel was deleted."))),
        }
    }

    /// Starts a list, which continues as fast as the client reads it.
    pub(in crate::protocol) fn list(io: &mut Io, stream: StreamId, after: Option<ChannelId>, limit: Option<u32>) {
        let (mut bytes, date) = (BytesMut::new(), io.transport.date());
        let framing = if io.cx.is_draining() { stream.framing().closing() } else { stream.framing() };
        let body = api::begin_list(Dated { terms: framing, date: &date }, io.transport.cors(stream.conn()), &mut bytes);
        io.transport.response_options().add_warnings_to_head(stream.conn(), &mut bytes);
        let left = if body.is_silent() { 0 } else { limit.map_or(u64::MAX, u64::from) };
        let listing = Listing { after, left, first: true, stream: body };
        chunk(&listing, &mut bytes, api::put_list_begin);
        io.broker.metrics_mut().count_response(200);
        io.conns().send_list_part(stream.conn(), listing, bytes.freeze());
    }

    /// Asks for the next chunk of a list, or ends it.
    pub(in crate::protocol) fn continue_list(&mut self, io: &mut Io, conn: ConnId) {
        let Some(listing) = io.transport.take_due_list_chunk(conn) else { return };
        let count = listing.left.min(io.cx.config.list_chunk as u64) as usize;
        let channels: Vec<ChannelId> =
            io.broker.catalogue().range(listing.after).map(|(id, _)| id).take(count).collect();
        if !channels.is_empty() {
            // The head is sent, so the terms no longer matter.
            let tag = self.wait(StreamId::new(conn, ResponseFraming::UNREADABLE), Pending::List);
            return io.broker.describe(&mut io.cx, tag, channels);
        }
        let mut bytes = BytesMut::new();
        chunk(&listing, &mut bytes, api::put_list_end);
        listing.stream.end(&mut bytes);
        io.conns().end_list(conn, bytes.freeze(), !listing.stream.closes());
    }

    pub(super) fn on_described(&mut self, io: &mut Io, stream: StreamId, pending: Pending, description: &Description) {
        match pending {
            Pending::Created(CreatedChannel { id, new, shows_token }) => {
                let count = Activity { clients: 0, active: io.cx.now };
                let object = ChannelObject { size: None, ..object(io, id, &new.channel, count, description) };
                let response = match new.token.as_deref() {
                    Some(_) if !shows_token => object.created(None, self.rendering),
                    token => object.response(token, self.rendering),
                };
                io.respond(stream, Ok(response));
            }
            Pending::Permissions(permissions) => {
                let response =
                    single_object(io, description).map(|object| object.with_permissions(&permissions, self.rendering));
                io.respond(stream, response);
            }
            Pending::Get => {
                let response = single_object(io, description).map(|object| object.response(None, self.rendering));
                io.respond(stream, response);
            }
            Pending::Found => {
                let mut body = BytesMut::new();
                api::put_list_begin(&mut body);
                for (index, object) in objects(io, description).enumerate() {
                    object.put_list_item(&mut body, index == 0, self.rendering);
                }
                api::put_list_end(&mut body);
                io.respond(stream, Ok(Response::json(StatusCode::OK, body)));
            }
            Pending::List => {
                let Some(mut listing) = io.transport.list(stream.conn()) else { return };
                let mut bytes = BytesMut::new();
                let mut first = listing.first;
                chunk(&listing, &mut bytes, |part| {
                    for object in objects(io, description) {
                        object.put_list_item(part, std::mem::take(&mut first), self.rendering);
                    }
                });
                listing.left = listing.left.saturating_sub(description.channels.len() as u64);
                listing.first = first;
                listing.after = description.channels.last().copied().or(listing.after);
                io.conns().send_list_part(stream.conn(), listing, bytes.freeze());
            }
            other => debug_assert!(false, "{other:?} has asked for no description"),
        }
    }
}

/// A feed shows all its sources to its readers, so only the API token can create one.
fn parse_feed(io: &mut Io, request: &HttpRequest, text: &str) -> Result<Feed, Problem> {
    require_api_token(io.cx.config, request)?;
    Feed::parse(text, FeedKey(io.cx.env.random.bits().max(1))).map_err(Problem::bad_request)
}

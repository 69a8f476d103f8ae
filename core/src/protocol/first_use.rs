//! Creates a named channel on its first use. A request's rights are checked first, and it then waits for the broker to open the channel.
//!
//! This applies to a name that is *absent* from the catalogue, *unconfirmed* (some live node may not have applied its creation yet), or
//! *fenced* (the channel may be about to be deleted as unused, or must be converted).

use super::checked_publish::{Publish, Target};
use super::io::Io;
use super::outcomes::CATALOGUE_FULL;
use super::parked::ParkedRequests;
use super::request::{HttpRequest, authenticate, authorize, needs_upgrade, require_api_token, shutting_down};
use crate::api::problem::Problem;
use crate::api::route::ChannelCall;
use crate::api::{HookCall, Posted, PostedPublish, RETRY_AFTER, Response};
use crate::auth::admission::Credentials;
use crate::auth::grant::{Denied, Intent};
use crate::base::error_code::ErrorCode;
use crate::broker::Broker;
use crate::broker::bus::interface::AdapterId;
use crate::broker::bus::outcomes::CreateError;
use crate::broker::channels::open::Opener;
use crate::broker::clients::publishes::Publisher;
use crate::codec::http::RequestHead;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::pattern::Pattern;
use crate::users::{Access, Principal};

impl From<CreateError> for Problem {
    fn from(error: CreateError) -> Self {
        let unavailable = |detail: &'static str| Problem::unavailable(detail, RETRY_AFTER);
        match error {
            CreateError::NoChannel => Denied::NoNamedChannel.into(),
            CreateError::NamespaceFull => {
                let detail = "The namespace has too many channels (its setting \"maxChannels\"). Webhooks keep some from \
                              expiring.";
                unavailable(detail).coded(ErrorCode::TooManyChannels)
            }
            CreateError::UserFull => Problem::too_many(
                "This user has created too many channels in the namespace (its setting \"maxChannelsPerUser\").",
                RETRY_AFTER,
            )
            .coded(ErrorCode::TooManyChannels),
            CreateError::CatalogueFull => unavailable(CATALOGUE_FULL).coded(ErrorCode::TooManyChannels),
            CreateError::TooOften => Problem::too_many(
                "This address is creating channels too fast (WRS_MAX_CREATE_RATE). Retry later.",
                RETRY_AFTER,
            ),
            CreateError::NoFreeId => unavailable("Almost all channel ids are in use. Increase WRS_ID_LENGTH."),
            CreateError::TooNew => needs_upgrade(),
            CreateError::EscapesDisabled => Denied::EscapesDisabled.into(),
            CreateError::NeedsDataDir => {
                let detail = "Durable channels and work queues need a data directory. Run \"wrs init\" and start the \
                              server with --config wrs.toml, or set WRS_DATA_DIR on every node.";
                Problem::new(::http::StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsDataDir)
            }
            CreateError::Unavailable => unavailable("The cluster did not confirm the channel's creation. Retry later."),
            CreateError::Store(error) => Problem::storage(error),
        }
    }
}

/// Checks that a request may publish to a channel. A name must be absent or unconfirmed. A user whose backend has not
/// been asked yet passes, and is checked once the body is complete.
pub(super) fn check_publisher(broker: &mut Broker, head: &RequestHead, channel: &ChannelRef) -> Result<(), Problem> {
    let result = match channel {
        ChannelRef::Name(_) => {
            let credentials = Credentials::of(head.target.query(), &head.headers);
            broker.authorizer().access(channel, &credentials, Intent::Publish).map(drop).map_err(Problem::from)
        }
        ChannelRef::Id(id) => authorize(broker, head, *id, Intent::Publish).map(drop),
    };
    result.or_else(|problem| if problem.awaits_rights() { Ok(()) } else { Err(problem) })
}

/// Routing replaces a confirmed name with its id. This restores the name if the channel is fenced, so that the request waits.
#[inline]
pub(super) fn by_name_if_fenced(broker: &Broker, channel: ChannelRef) -> ChannelRef {
    match channel {
        ChannelRef::Id(id) if broker.is_fenced(id) => {
            broker.catalogue().name_of(id).cloned().map_or(channel, ChannelRef::Name)
        }
        channel => channel,
    }
}

/// Whether the first use of a name creates a work queue.
pub(super) fn creates_queue(broker: &Broker, name: &ChannelName) -> bool {
    broker
        .namespaces()
        .get(name.namespace())
        .is_some_and(|namespace| namespace.settings.pattern == Some(Pattern::WorkQueue))
}

/// Returns `None` if the request is parked until the channel can be used, or if `adapter` awaits its receipt.
pub(super) fn serve(
    io: &mut Io,
    parked: &mut ParkedRequests,
    request: &HttpRequest,
    call: ChannelCall,
    name: ChannelName,
    (adapter, await_receipt): (AdapterId, impl FnOnce(&mut Io, Publisher)),
) -> Result<Option<Response>, Problem> {
    let (intent, creates) = match call {
        ChannelCall::Connect => (Some(Intent::Connect), true),
        ChannelCall::Read | ChannelCall::Events | ChannelCall::Stream => (Some(Intent::Subscribe), true),
        ChannelCall::Publish | ChannelCall::Close | ChannelCall::Request => (Some(Intent::Publish), true),
        ChannelCall::Get => (Some(Intent::Describe), false),
        ChannelCall::Hooks(HookCall::Create) if require_api_token(io.cx.config, request).is_ok() => {
            (None, io.broker.is_created_by_webhook(&name))
        }
        // Management also accepts the API token in the body.
        _ if require_api_token(io.cx.config, request).is_ok() => (None, false),
        _ => (Some(Intent::Manage), false),
    };
    let mut principal = Principal::default();
    let mut opener = Opener::NODE;
    if let Some(intent) = intent {
        principal = authenticate(io, request.head)?;
        opener = Opener::client(io.broker.namespaces(), &principal, &name, request.from);
        let access = io.broker.authorize_as(&principal, &ChannelRef::Name(name.clone()), intent)?;
        debug_assert!(matches!(access, Access::Create(_)), "{name} is not absent, unconfirmed or fenced");
    }
    // A request that would be refused anyway creates nothing.
    match call {
        _ if !opener.may_create() => {}
        ChannelCall::Read | ChannelCall::Events | ChannelCall::Stream | ChannelCall::Request
            if creates_queue(io.broker, &name) && io.broker.catalogue().find(name.as_str()).is_none() =>
        {
            return Err(Problem::work_queue());
        }
        ChannelCall::Connect => request.upgrade(io.cx.config).and_then(|_| request.check_new_client(&io.cx))?,
        ChannelCall::Events | ChannelCall::Stream => request.check_new_client(&io.cx)?,
        ChannelCall::Publish | ChannelCall::Close => {
            let closes = call == ChannelCall::Close;
            let mut post = PostedPublish::read(request.head, request.body, closes)?;
            Publish::of_post(&post).check(io, Target::Absent(&name), || principal.has_api_token())?;
            let is_absent = io.broker.catalogue().find(name.as_str()).is_none();
            let settings = io.broker.namespaces().get(name.namespace()).map(|namespace| &namespace.settings);
            if closes
                && is_absent
                && settings.is_some_and(|settings| settings.pattern.is_some() && settings.closable != Some(true))
            {
                return Err(Problem::not_closable());
            }
            if io.broker.can_publish_without_channel(&name) && !is_forwarding_delayed(io, request, &name, &post.posted)
            {
                post.read_task_options(request.head, false)?;
                post.options.add_upload_time(|| io.transport.upload_seconds(request.conn()));
                let client = (adapter, request.conn(), request.from);
                let Some(publisher) = Publish::of_post(&post).send_without_channel(io, client, (&name, &principal))?
                else {
                    return Ok(Some(Response::receipt(None, 0, post.wants_strict_keys)));
                };
                await_receipt(io, publisher);
                return Ok(None);
            }
        }
        _ => {}
    }
    if !creates || request.is_head() {
        opener = opener.without_creation();
    } else if matches!(call, ChannelCall::Read | ChannelCall::Events | ChannelCall::Stream) {
        opener = opener.before_read_or_append();
    } else if call == ChannelCall::Publish {
        opener = io.broker.opener_for_publish(&io.cx, (&name, &principal), request.from, request.body.len());
    }
    open(io, parked, request, &name, opener).map(|()| None)
}

/// Applies `WRS_MAX_MESSAGE_RATE` to messages that would only go to the bridge or to wildcards. A request over the limit creates the channel, and is
/// then delayed like any other.
fn is_forwarding_delayed(io: &mut Io, request: &HttpRequest, name: &ChannelName, posted: &Posted) -> bool {
    io.broker.is_forwarded(name)
        && io.broker.delay_publish(&mut io.cx, request.conn(), || posted.messages().count()).is_some()
}

/// Parks an authorized request until the channel is confirmed. An absent channel is created only if `creates` is set.
pub(super) fn wait(
    io: &mut Io,
    parked: &mut ParkedRequests,
    request: &HttpRequest,
    name: &ChannelName,
    creates: bool,
) -> Result<(), Problem> {
    let principal = authenticate(io, request.head)?;
    let opener = Opener::client(io.broker.namespaces(), &principal, name, request.from);
    open(io, parked, request, name, if creates { opener } else { opener.without_creation() })
}

fn open(
    io: &mut Io,
    parked: &mut ParkedRequests,
    request: &HttpRequest,
    name: &ChannelName,
    opener: Opener,
) -> Result<(), Problem> {
    if !opener.may_create() {
        if let Some(denied) = io.broker.known_absence(name) {
            return Err(denied.into());
        }
    } else if io.cx.is_draining() && io.broker.catalogue().find(name.as_str()).is_none() {
        return Err(shutting_down());
    }
    let tag = parked.park(io, request.stream, request.head, request.body)?;
    io.broker.open(&mut io.cx, tag, name, opener);
    Ok(())
}

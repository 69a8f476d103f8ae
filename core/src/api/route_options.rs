//! Picks the table of options for an HTTP request.

use http::Method;

use super::HookCall;
use super::inspection::PusherInspection;
use super::operator::OperatorCall;
use super::options::{Table, tables};
use super::revocations::RevocationCall;
use super::route::{ChannelCall, Multiplexed, Route, ScheduleCall};
use super::routes::Routes;
use crate::codec::http::Target;
use crate::model::catalogue::Catalogue;
use crate::settings::Config;

/// Returns `None` for a route that has no options and ignores any. `wants_stream` tells whether `Accept` asks for a stream.
#[inline]
pub(crate) fn of_route(route: &Route<'_>, wants_stream: impl FnOnce() -> bool) -> Option<&'static Table> {
    Some(match route {
        Route::Channel(_, call) => match call {
            ChannelCall::Publish | ChannelCall::Close => &tables::PUBLISH,
            ChannelCall::Request => &tables::REQUEST,
            ChannelCall::Connect => &tables::SOCKET,
            ChannelCall::Read if !wants_stream() => &tables::POLL,
            ChannelCall::Read | ChannelCall::Events | ChannelCall::Stream => &tables::STREAM,
            ChannelCall::Get => &tables::ONE_CHANNEL,
            ChannelCall::Update => &tables::CHANNEL_UPDATE,
            ChannelCall::Delete | ChannelCall::DeleteByGet => &tables::CHANNEL_DELETION,
            ChannelCall::CreateToken => &tables::NEW_TOKEN,
            ChannelCall::Hooks(HookCall::Create) => &tables::NEW_WEBHOOK,
            ChannelCall::Hooks(HookCall::Replace(_)) => &tables::WEBHOOK_UPDATE,
            ChannelCall::Hooks(HookCall::Replay(_)) => &tables::REPLAY,
            ChannelCall::RevokeToken(_) | ChannelCall::Hooks(HookCall::Delete(_)) => &tables::DELETION,
            ChannelCall::ListTokens | ChannelCall::Hooks(HookCall::List | HookCall::Get(_)) => return None,
        },
        Route::Batch => &tables::BATCH,
        Route::Queue(call) => call.action.table(),
        Route::Multiplexed(Multiplexed::WebSocket) => &tables::SOCKET_OF_MANY,
        Route::Multiplexed(Multiplexed::Events | Multiplexed::Ndjson) => &tables::STREAM_OF_MANY,
        Route::CreateChannel => &tables::NEW_CHANNEL,
        Route::CreateChannelByGet => &tables::NEW_CHANNEL_BY_GET,
        Route::PutChannel(_) => &tables::NAMED_CHANNEL,
        Route::ListChannels { .. } => &tables::CHANNEL_LIST,
        Route::Reset | Route::Operator(OperatorCall::Erase(_)) => &tables::RESET,
        Route::Presence(_) | Route::Occupancy(_) | Route::Revocations(RevocationCall::List) => &tables::LIST,
        Route::ListNamespaces => &tables::NAMESPACE_LIST,
        Route::Schedules(ScheduleCall::List) => &tables::SCHEDULE_LIST,
        Route::Schedules(ScheduleCall::Put(_)) => &tables::SCHEDULE,
        Route::Schedules(ScheduleCall::Delete(_)) | Route::RemoveNode(_) | Route::Recover => &tables::DELETION,
        Route::Operator(OperatorCall::Connections) => &tables::CONNECTION_LIST,
        Route::Operator(OperatorCall::Refusals) => &tables::REFUSAL_LIST,
        Route::Operator(OperatorCall::Disconnect(_)) => &tables::DISCONNECTION,
        Route::Operator(OperatorCall::SetState(_)) => &tables::PRESENCE_STATE,
        Route::Operator(OperatorCall::SetLogLevel) => &tables::LOG_LEVEL,
        Route::Revocations(RevocationCall::Revoke) => &tables::REVOCATION,
        Route::Revocations(RevocationCall::Lift) => &tables::LIFT,
        Route::Recheck => &tables::RECHECK,
        Route::InspectPusher(PusherInspection::Channels { .. }) => &tables::PUSHER_CHANNEL_LIST,
        Route::InspectPusher(PusherInspection::Presence { .. }) => &tables::PUSHER_USER_LIST,
        Route::Join { .. } => &tables::JOIN,
        Route::CanStop => &tables::CAN_STOP,
        Route::RecoverStorage => &tables::STORAGE_RECOVERY,
        _ => return None,
    })
}

/// The table for a method and a path, on a node that has all routes.
pub fn options_of(method: &str, path: &str) -> Option<&'static Table> {
    let routes = Routes { browser_only: true, hooks: true, ..Routes::of(&Config::default()) };
    let method = Method::from_bytes(method.as_bytes()).ok()?;
    let target = Target::parse(&method, path.as_bytes()).ok()?;
    of_route(&routes.resolve(&Catalogue::default(), &method, &target).ok()?.0, || false)
}

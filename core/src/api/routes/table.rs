//! The route table. Rows are tried in order, so the busiest come first.

use super::row::Feature::{self, BrowserOnly, Hooks};
use super::row::Guard::{self, Extends, Performs};
use super::row::Needs::{self, Connection, Lease, LeaseForChange, Nothing, Operator};
use super::row::Verb::{self, Delete, Get, Patch, Post, Put};
use super::row::{Parser, Row};
use crate::api::batch::BATCH_PATH;
use crate::api::inspection::PusherInspection;
use crate::api::operator::OperatorCall;
use crate::api::queue::QueueAction;
use crate::api::revocations::RevocationCall;
use crate::api::route::{ChannelCall, Multiplexed, Route, ScheduleCall};
use crate::api::{HookCall, PusherCall, PusherOperation};
use crate::web::Page;

const fn row(verb: Verb, path: &'static str, needs: Needs, parse: Parser) -> Row {
    Row::new(verb, path, needs, parse)
}

const fn health(path: &'static str, parse: Parser) -> Row {
    row(Get, path, Nothing, parse).guard(Guard::Health)
}

const fn pusher(verb: Verb, path: &'static str, parse: Parser) -> Row {
    row(verb, path, Lease, parse).only_with(Feature::Pusher).guard(Guard::AppKey)
}

#[rustfmt::skip]
pub(crate) static TABLE: &[Row] = &[
    // Publishing and subscribing.
    row(Post, "/channels/{id}/messages", Lease, |p| p.channel(ChannelCall::Publish)),
    row(Get, "/channels/{id}", Lease, |p| p.channel(ChannelCall::Get)),
    row(Get, "/channels/{id}/connect", Lease, |p| p.channel(ChannelCall::Connect)),
    row(Get, "/channels/{id}/messages", Lease, |p| p.channel(ChannelCall::Read)),
    row(Get, "/channels/{id}/events", Lease, |p| p.channel(ChannelCall::Events)),
    row(Get, "/channels/{id}/stream", Lease, |p| p.channel(ChannelCall::Stream)),
    row(Post, "/channels/{id}/requests", Lease, |p| p.channel(ChannelCall::Request)),
    row(Post, "/channels", LeaseForChange, |_| Ok(Route::CreateChannel)),
    row(Post, BATCH_PATH, Lease, |_| Ok(Route::Batch)).unmetered(),
    row(Get, "/connect", Lease, |_| Ok(Route::Multiplexed(Multiplexed::WebSocket))).unmetered(),
    row(Get, "/events", Lease, |_| Ok(Route::Multiplexed(Multiplexed::Events))).unmetered(),
    row(Get, "/stream", Lease, |_| Ok(Route::Multiplexed(Multiplexed::Ndjson))).unmetered(),

    // The Pusher protocol.
    pusher(Post, "/apps/{app}/events", |p| p.pusher_backend(PusherOperation::Trigger)),
    pusher(Post, "/apps/{app}/batch_events", |p| p.pusher_backend(PusherOperation::TriggerAll)),
    pusher(Get, "/app/{key}", |p| Ok(Route::Pusher(PusherCall::Connect(p.first().into())))),
    pusher(Post, "/pusher/app/{key}/{server}/{session}/xhr_send", |p| p.pusher_session(PusherCall::Send)),
    pusher(Post, "/pusher/app/{key}/{server}/{session}/xhr", |p| {
        p.pusher_session(|key, session| PusherCall::Receive(key, session, false))
    }),
    pusher(Post, "/pusher/app/{key}/{server}/{session}/xhr_streaming", |p| {
        p.pusher_session(|key, session| PusherCall::Receive(key, session, true))
    }),
    pusher(Get, "/apps/{app}/channels", |p| p.pusher_backend(PusherOperation::List)),
    pusher(Get, "/apps/{app}/channels/{name}", |p| p.pusher_backend(PusherOperation::Show(p.second().into()))),
    pusher(Get, "/apps/{app}/channels/{name}/users", |p| p.pusher_backend(PusherOperation::ListUsers(p.second().into()))),
    pusher(Post, "/apps/{app}/users/{user}/terminate_connections", |p| {
        p.pusher_backend(PusherOperation::Terminate(p.second().into()))
    }),

    // Work queues.
    row(Post, "/channels/{id}/leases", Lease, |p| p.queue(QueueAction::Lease)).unmetered(),
    row(Post, "/channels/{id}/leases/{lease}/ack", Lease, |p| p.queue(QueueAction::Ack(p.second()))).unmetered(),
    row(Post, "/channels/{id}/leases/{lease}/nack", Lease, |p| p.queue(QueueAction::Nack(p.second()))).unmetered(),
    row(Post, "/channels/{id}/leases/{lease}/extend", Lease, |p| p.queue(QueueAction::Extend(p.second()))).unmetered(),
    row(Post, "/channels/{id}/leases/{lease}/release", Lease, |p| p.queue(QueueAction::Release(p.second())))
        .guard(Performs(Post, "/channels/{id}/leases/{second}/nack"))
        .unmetered(),
    row(Get, "/channels/{id}/tasks", Lease, |p| p.queue(QueueAction::ListTasks))
        .guard(Performs(Get, "/channels/{id}/dead"))
        .unmetered(),
    row(Get, "/channels/{id}/tasks/{cursor}", Lease, |p| p.queue(QueueAction::GetTask(p.second())))
        .guard(Performs(Get, "/channels/{id}/dead"))
        .unmetered(),
    row(Post, "/channels/{id}/tasks/{cursor}/cancel", Lease, |p| p.queue(QueueAction::Cancel(p.second())))
        .guard(Performs(Post, "/channels/{id}/dead/{second}/discard"))
        .unmetered(),
    row(Get, "/channels/{id}/groups", Lease, |p| p.queue(QueueAction::ListGroups))
        .guard(Performs(Get, "/channels/{id}/dead"))
        .unmetered(),
    row(Get, "/channels/{id}/dead", Lease, |p| p.queue(QueueAction::ListDead)).unmetered(),
    row(Post, "/channels/{id}/dead/{cursor}/retry", Lease, |p| p.queue(QueueAction::Retry(p.second()))).unmetered(),
    row(Post, "/channels/{id}/dead/{cursor}/discard", Lease, |p| p.queue(QueueAction::Discard(p.second()))).unmetered(),
    row(Post, "/channels/{id}/tasks/{cursor}/run", Lease, |p| p.queue(QueueAction::Run(p.second())))
        .guard(Performs(Post, "/channels/{id}/dead/{second}/retry"))
        .unmetered(),
    row(Post, "/channels/{id}/pause", Lease, |p| p.queue(QueueAction::Pause))
        .guard(Performs(Post, "/channels/{id}/dead/all/retry"))
        .unmetered(),
    row(Post, "/channels/{id}/resume", Lease, |p| p.queue(QueueAction::Resume))
        .guard(Performs(Post, "/channels/{id}/dead/all/retry"))
        .unmetered(),
    row(Get, "/schedules", Operator, |_| Ok(Route::Schedules(ScheduleCall::List))).unmetered(),
    row(Get, "/schedules/{name}", Operator, |p| Ok(Route::Schedules(ScheduleCall::Get(p.first())))).unmetered(),
    row(Put, "/schedules/{name}", Operator, |p| Ok(Route::Schedules(ScheduleCall::Put(p.first())))).unmetered(),
    row(Delete, "/schedules/{name}", Operator, |p| Ok(Route::Schedules(ScheduleCall::Delete(p.first())))).unmetered(),

    // Channels and their tokens.
    row(Get, "/channels", Lease, |p| p.list_channels()),
    row(Put, "/channels/{name}", LeaseForChange, |p| p.put_channel()),
    row(Patch, "/channels/{id}", LeaseForChange, |p| p.channel(ChannelCall::Update)),
    row(Delete, "/channels/{id}", LeaseForChange, |p| p.channel(ChannelCall::Delete)),
    row(Post, "/channels/{id}/close", Lease, |p| p.channel(ChannelCall::Close))
        .guard(Performs(Post, "/channels/{id}/messages")),
    row(Get, "/channels/{id}/presence", Lease, |p| Ok(Route::Presence(p.first()))).unmetered(),
    row(Get, "/channels/{id}/occupancy", Lease, |p| Ok(Route::Occupancy(p.first()))).unmetered(),
    row(Post, "/channels/{id}/tokens", LeaseForChange, |p| p.channel(ChannelCall::CreateToken)),
    row(Get, "/channels/{id}/tokens", Lease, |p| p.channel(ChannelCall::ListTokens)),
    row(Delete, "/channels/{id}/tokens/{token}", LeaseForChange, |p| p.revoke_token()),
    row(Get, "/channels/create", LeaseForChange, |_| Ok(Route::CreateChannelByGet))
        .only_with(BrowserOnly)
        .guard(Performs(Post, "/channels")),
    row(Get, "/channels/{id}/delete", LeaseForChange, |p| p.channel(ChannelCall::DeleteByGet))
        .only_with(BrowserOnly)
        .guard(Performs(Delete, "/channels/{id}")),
    row(Delete, "/reset", LeaseForChange, |_| Ok(Route::Reset)),

    // Webhooks.
    row(Post, "/channels/{id}/hooks", LeaseForChange, |p| p.channel(ChannelCall::Hooks(HookCall::Create)))
        .only_with(Hooks),
    row(Get, "/channels/{id}/hooks", Lease, |p| p.channel(ChannelCall::Hooks(HookCall::List))).only_with(Hooks),
    row(Get, "/channels/{id}/hooks/{hook}", Lease, |p| p.hook(HookCall::Get)).only_with(Hooks),
    row(Put, "/channels/{id}/hooks/{hook}", LeaseForChange, |p| p.hook(HookCall::Replace)).only_with(Hooks),
    row(Delete, "/channels/{id}/hooks/{hook}", LeaseForChange, |p| p.hook(HookCall::Delete)).only_with(Hooks),
    row(Post, "/channels/{id}/hooks/{hook}/replay", LeaseForChange, |p| p.hook(HookCall::Replay)).only_with(Hooks),

    // Monitoring. Laravel Reverb and Soketi have their health checks at `/up` and `/ready`.
    health("/healthz", |_| Ok(Route::Health)),
    health("/readyz", |_| Ok(Route::Readiness)),
    health("/up", |_| Ok(Route::Health)).only_with(Feature::Pusher),
    health("/ready", |_| Ok(Route::Readiness)).only_with(Feature::Pusher),
    row(Get, "/metrics", Nothing, |_| Ok(Route::Metrics)),

    // Operations. The adapter of `Route::Operator` checks the credentials itself.
    row(Get, "/connections", Connection, |_| Ok(Route::Operator(OperatorCall::Connections))).unmetered(),
    row(Delete, "/connections/{client}", Connection, |p| p.client(OperatorCall::Disconnect)).unmetered(),
    row(Put, "/connections/{client}/token", Connection, |p| p.client(OperatorCall::Refresh)).unmetered(),
    row(Put, "/connections/{client}/state", Lease, |p| p.client(OperatorCall::SetState)).unmetered(),
    row(Get, "/refusals", Connection, |_| Ok(Route::Operator(OperatorCall::Refusals))).unmetered(),
    row(Get, "/log-level", Connection, |_| Ok(Route::Operator(OperatorCall::LogLevel))).unmetered(),
    row(Put, "/log-level", Connection, |_| Ok(Route::Operator(OperatorCall::SetLogLevel))).unmetered(),
    row(Post, "/erasures", Lease, |_| Ok(Route::Operator(OperatorCall::Erase(None)))).unmetered(),
    row(Post, "/erasures/{erasure}", Lease, |p| p.erasure()).unmetered(),
    row(Get, "/revocations", Operator, |_| Ok(Route::Revocations(RevocationCall::List))).unmetered(),
    row(Post, "/revocations", Operator, |_| Ok(Route::Revocations(RevocationCall::Revoke))).unmetered(),
    row(Delete, "/revocations", Operator, |_| Ok(Route::Revocations(RevocationCall::Lift))).unmetered(),
    row(Post, "/rechecks", Operator, |_| Ok(Route::Recheck)).unmetered(),
    row(Get, "/backup", Operator, |_| Ok(Route::Backup)).unmetered(),
    row(Get, "/outbox", Operator, |_| Ok(Route::Outbox)).unmetered(),
    row(Get, "/namespaces", Operator, |_| Ok(Route::ListNamespaces)).unmetered(),
    row(Get, "/pusher/apps", Operator, |_| Ok(Route::InspectPusher(PusherInspection::Apps))).unmetered(),
    row(Get, "/pusher/apps/{app}/channels", Operator, |p| {
        Ok(Route::InspectPusher(PusherInspection::Channels { app: p.first() }))
    }).unmetered(),
    row(Get, "/pusher/apps/{app}/channels/{name}/presence", Operator, |p| {
        Ok(Route::InspectPusher(PusherInspection::Presence { app: p.first(), channel: p.second() }))
    }).unmetered(),
    row(Get, "/pusher/apps/{app}/channels/{name}/stream", Operator, |p| {
        Ok(Route::InspectPusher(PusherInspection::Stream { app: p.first(), channel: p.second() }))
    }).unmetered(),

    // The cluster.
    row(Get, "/cluster", Connection, |_| Ok(Route::Cluster)),
    row(Post, "/cluster/join/{peer}", Connection, |p| p.join()),
    row(Delete, "/cluster/{id}", Connection, |p| p.remove_node()),
    row(Post, "/cluster/recover", Connection, |_| Ok(Route::Recover)),
    row(Post, "/cluster/storage/recover", Connection, |_| Ok(Route::RecoverStorage))
        .guard(Extends(None, "/cluster/recover"))
        .unmetered(),
    row(Get, "/cluster/can-stop", Lease, |_| Ok(Route::CanStop)).guard(Extends(Some(Get), "/cluster")).unmetered(),

    // Pages.
    row(Get, "/", Connection, |_| Ok(Route::Page(Page::Landing))),
    row(Get, "/readme", Connection, |_| Ok(Route::Page(Page::Readme))),
    row(Get, "/client", Connection, |_| Ok(Route::Page(Page::Client))),
    row(Get, "/docs", Connection, |_| Ok(Route::Page(Page::Docs))),
    row(Get, "/docs/{file}", Connection, |p| Ok(Route::DocsAsset(p.first()))),
    row(Get, "/openapi.json", Connection, |_| Ok(Route::Page(Page::OpenApi))),
    row(Get, "/wrs.js", Connection, |_| Ok(Route::Page(Page::Module))),
];

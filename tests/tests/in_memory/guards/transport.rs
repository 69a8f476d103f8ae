//! The transports, and a check that none is missing.

use wrs_core::unstable::api::{PusherCall, PusherOperation};

use super::world::World;

enumerate! {
    /// A way in which a client publishes or receives messages.
    Transport {
        WebSocket,
        Sse,
        Stream,
        /// `/connect`.
        Connect,
        /// `/events`.
        ManySse,
        /// `/stream`.
        ManyStream,
        /// A long poll on a channel with a history.
        HistoryPoll,
        /// A long poll that takes one job from a queue.
        QueuePoll,
        /// A WebSocket that receives the tasks of a work queue.
        Worker,
        /// A request that waits for them.
        Lease,
        Post,
        /// `POST /messages`.
        Batch,
        /// A POST that waits for a worker's reply.
        Request,
        PusherSocket,
        /// `xhr_streaming` with `xhr_send`.
        PusherStreaming,
        /// `xhr` with `xhr_send`.
        PusherPolling,
        /// Events that a backend triggers.
        PusherBackend,
        /// A `lines://` listener.
        Lines,
    }
}

use Transport::*;

impl Transport {
    pub(crate) fn receives(self) -> bool {
        match self {
            WebSocket | Sse | Stream | HistoryPoll | QueuePoll | PusherSocket | PusherStreaming | PusherPolling => true,
            Lines | Connect | ManySse | ManyStream | Worker | Lease => true,
            Post | Batch | Request | PusherBackend => false,
        }
    }

    pub(crate) fn publishes(self) -> bool {
        match self {
            WebSocket | Post | Request | PusherSocket | PusherStreaming | PusherPolling | PusherBackend | Lines => true,
            Connect | Batch => true,
            Sse | Stream | ManySse | ManyStream | HistoryPoll | QueuePoll | Worker | Lease => false,
        }
    }

    pub(crate) fn is_pusher(self) -> bool {
        matches!(self, PusherSocket | PusherStreaming | PusherPolling | PusherBackend)
    }

    /// The transport's route. Listeners have none, and Pusher's are in no table.
    fn route(self) -> Option<&'static str> {
        match self {
            WebSocket | Worker => Some("GET /channels/{id}/connect"),
            Lease => Some("POST /channels/{id}/leases"),
            Connect => Some("GET /connect"),
            ManySse => Some("GET /events"),
            ManyStream => Some("GET /stream"),
            Sse => Some("GET /channels/{id}/events"),
            Stream => Some("GET /channels/{id}/stream"),
            HistoryPoll | QueuePoll => Some("GET /channels/{id}/messages"),
            Post => Some("POST /channels/{id}/messages"),
            Batch => Some("POST /messages"),
            Request => Some("POST /channels/{id}/requests"),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend | Lines => None,
        }
    }
}

/// Routes over which no client publishes or receives messages.
const OTHER_ROUTES: &[&str] = &[
    "/channels",
    "/channels/create",
    "/channels/{id}",
    // Served as `POST /channels/{id}/messages`. `apps::closing` tests its guards.
    "/channels/{id}/close",
    "/channels/{id}/delete",
    "/channels/{id}/occupancy",
    "/channels/{id}/presence",
    "/channels/{id}/tokens",
    "/channels/{id}/tokens/{token}",
    "/channels/{id}/hooks",
    "/channels/{id}/hooks/{hook}",
    "/channels/{id}/hooks/{hook}/replay",
    // `apps::queues` tests their permissions.
    "/channels/{id}/leases/{lease}/ack",
    "/channels/{id}/leases/{lease}/nack",
    "/channels/{id}/leases/{lease}/extend",
    "/channels/{id}/leases/{lease}/release",
    "/channels/{id}/tasks",
    "/channels/{id}/tasks/{cursor}",
    "/channels/{id}/tasks/{cursor}/cancel",
    "/channels/{id}/dead",
    "/channels/{id}/dead/{cursor}/retry",
    "/channels/{id}/dead/{cursor}/discard",
    // `apps::queue_controls` tests their permissions.
    "/channels/{id}/tasks/{cursor}/run",
    "/channels/{id}/pause",
    "/channels/{id}/resume",
    "/channels/{id}/groups",
    "/schedules",
    "/schedules/{name}",
    "/cluster",
    "/cluster/join/{peer}",
    "/cluster/can-stop",
    "/cluster/recover",
    "/cluster/storage/recover",
    "/cluster/{id}",
    "/connections",
    "/connections/{client}",
    "/connections/{client}/token",
    // `apps::presence_state` tests its permissions.
    "/connections/{client}/state",
    "/refusals",
    "/backup",
    "/outbox",
    "/log-level",
    "/erasures",
    "/erasures/{erasure}",
    "/revocations",
    "/rechecks",
    "/namespaces",
    "/pusher/apps",
    "/pusher/apps/{app}/channels",
    "/pusher/apps/{app}/channels/{name}/presence",
    // Only for the API token. `apps::console` tests its limits.
    "/pusher/apps/{app}/channels/{name}/stream",
    "/reset",
    "/",
    "/readme",
    "/client",
    "/docs",
    "/docs/{file}",
    "/openapi.json",
    "/wrs.js",
    "/healthz",
    "/readyz",
    "/metrics",
];

#[test]
fn every_route_is_a_transport_of_the_table_or_carries_no_messages() {
    let mut routes = Vec::new();
    let document = crate::pages::openapi();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = ["get", "post", "put", "patch", "delete"].into_iter().filter(|method| item.get(method).is_some());
        routes.extend(methods.map(|method| (method.to_uppercase(), path.clone())));
    }
    for (method, path) in routes {
        let route = format!("{method} {path}");
        let is_transport = Transport::ALL.iter().any(|transport| transport.route() == Some(&route));
        assert!(is_transport || OTHER_ROUTES.contains(&&*path), "add {route} to Transport or to OTHER_ROUTES");
    }
}

#[test]
fn every_route_of_the_openapi_document_exists() {
    let mut world = World::new(Post, &["WRS_HOOKS=true", "WRS_BROWSER_ONLY=true"]);
    let document = crate::pages::openapi();
    // The health checks treat `OPTIONS` like `GET`.
    let paths = document["paths"].as_object().unwrap().iter();
    for (path, item) in paths.filter(|(path, _)| !["/healthz", "/readyz"].contains(&path.as_str())) {
        let example = |segment| match segment {
            "{client}" => "0123456789abcdef0123456789abcdef",
            "{name}" => "room:1",
            "{peer}" => "127.0.0.1:4000",
            other if other.starts_with('{') => "0123456789abcdef",
            other => other,
        };
        // Only a name allows `PUT`.
        let target =
            path.replace("/channels/{id}", if path == "/channels/{id}" { "/channels/room:1" } else { &world.channel });
        let target = target.split('/').map(example).collect::<Vec<_>>().join("/");
        let response = world.manage("OPTIONS", &target, "");
        for method in ["get", "post", "put", "patch", "delete"].into_iter().filter(|method| item.get(method).is_some())
        {
            assert!(response.field("Allow").unwrap().contains(&method.to_uppercase()), "{method} {path}");
        }
    }
}

/// Stops compiling when Pusher's API gets a route that is not classified here.
const _: fn(PusherCall) -> &'static [Transport] = |call| match call {
    PusherCall::Connect(_) => &[PusherSocket],
    PusherCall::Receive(..) | PusherCall::Send(..) => &[PusherStreaming, PusherPolling],
    PusherCall::Backend(_, PusherOperation::Trigger | PusherOperation::TriggerAll) => &[PusherBackend],
    PusherCall::Backend(
        _,
        PusherOperation::List
        | PusherOperation::Show(_)
        | PusherOperation::ListUsers(_)
        | PusherOperation::Terminate(_),
    ) => &[],
};

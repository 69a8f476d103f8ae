//! The requests of the Pusher protocol (`WRS_PUSHER_APP`).

/// A request from an app's client or backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PusherCall {
    /// `GET /app/{key}`: the WebSocket.
    Connect(String),
    /// `POST /pusher/app/{key}/{server}/{session}/xhr_streaming` (`true`) or `…/xhr` (`false`): receives events without a
    /// WebSocket.
    Receive(String, String, bool),
    /// `POST /pusher/app/{key}/{server}/{session}/xhr_send`: sends events without a WebSocket.
    Send(String, String),
    /// A signed request from the backend of the app with this id.
    Backend(String, PusherOperation),
}

/// An operation of Pusher's HTTP API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PusherOperation {
    /// `POST /apps/{id}/events`.
    Trigger,
    /// `POST /apps/{id}/batch_events`.
    TriggerAll,
    /// `GET /apps/{id}/channels`.
    List,
    /// `GET /apps/{id}/channels/{name}`.
    Show(String),
    /// `GET /apps/{id}/channels/{name}/users`.
    ListUsers(String),
    /// `POST /apps/{id}/users/{user}/terminate_connections`.
    Terminate(String),
}

/// Whether a path is below a prefix of the Pusher protocol. `WRS_AUTH_RESOURCES` does not apply there even without a route, so
/// Pusher's libraries get 404 for an endpoint that wrs lacks.
pub(super) fn is_pusher_path(path: &str) -> bool {
    ["/app/", "/apps/", "/pusher/app/"].iter().any(|prefix| path.starts_with(prefix))
}

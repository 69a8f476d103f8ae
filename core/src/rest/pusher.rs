//! What is asked of the node as a server of Pusher's clients (`WRS_PUSHER_APP`).
//!
//! These paths are Pusher's own and stand in no table of routes: applications have keys of their own, so no rule of `WRS_AUTH_RESOURCES`
//! covers them, and their manual is Pusher's.

/// One request of an application's client, or of its backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PusherCall {
    /// `GET /app/{key}`: the WebSocket.
    Connect(String),
    /// `POST /pusher/app/{key}/{server}/{session}/xhr_streaming`: without a WebSocket, what the client is told; `true` where the answer
    /// has no end.
    Receive(String, String, bool),
    /// `POST /pusher/app/{key}/{server}/{session}/xhr_send`: likewise, what the client says.
    Send(String, String),
    /// What a backend asks about the application with this id. It is signed.
    Backend(String, Deed),
}

/// What a backend wants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Deed {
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

/// Whether a path is Pusher's.
pub(super) fn is_pushers(path: &str) -> bool {
    ["/app/", "/apps/", "/pusher/app/"].iter().any(|own| path.starts_with(own)) || health_alias(path).is_some()
}

/// The path that a health check of Laravel Reverb or Soketi stands for.
pub(super) fn health_alias(path: &str) -> Option<&'static str> {
    match path {
        "/up" => Some("/healthz"),
        "/ready" => Some("/readyz"),
        _ => None,
    }
}

/// What a path is for: the only method that it has, and what that asks for. Returns `None` if it is none of Pusher's.
pub(super) fn resource(path: &str) -> Option<(&'static str, PusherCall)> {
    if !path.starts_with("/app") && !path.starts_with("/pusher/") {
        return None;
    }
    let text = str::to_owned;
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    Some(match segments[..] {
        ["app", key] => ("GET", PusherCall::Connect(text(key))),
        // Pusher's own paths begin with another word where there is no WebSocket.
        ["pusher", "app", key, _, session, "xhr_streaming"] => {
            ("POST", PusherCall::Receive(text(key), text(session), true))
        }
        ["pusher", "app", key, _, session, "xhr"] => ("POST", PusherCall::Receive(text(key), text(session), false)),
        ["pusher", "app", key, _, session, "xhr_send"] => ("POST", PusherCall::Send(text(key), text(session))),
        ["apps", app, ref rest @ ..] => {
            let (wanted, deed) = match *rest {
                ["events"] => ("POST", Deed::Trigger),
                ["batch_events"] => ("POST", Deed::TriggerAll),
                ["channels"] => ("GET", Deed::List),
                ["channels", name] => ("GET", Deed::Show(text(name))),
                ["channels", name, "users"] => ("GET", Deed::ListUsers(text(name))),
                ["users", user, "terminate_connections"] => ("POST", Deed::Terminate(text(user))),
                _ => return None,
            };
            (wanted, PusherCall::Backend(text(app), deed))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_are_those_of_pushers_libraries() {
        let (key, session) = (|| "k".to_owned(), || "abc".to_owned());
        let backend = |deed| PusherCall::Backend("3".into(), deed);
        for (path, wanted) in [
            ("/app/k", ("GET", PusherCall::Connect(key()))),
            ("/pusher/app/k/7/abc/xhr_streaming", ("POST", PusherCall::Receive(key(), session(), true))),
            ("/pusher/app/k/7/abc/xhr", ("POST", PusherCall::Receive(key(), session(), false))),
            ("/pusher/app/k/7/abc/xhr_send", ("POST", PusherCall::Send(key(), session()))),
            ("/apps/3/events", ("POST", backend(Deed::Trigger))),
            ("/apps/3/batch_events", ("POST", backend(Deed::TriggerAll))),
            ("/apps/3/channels", ("GET", backend(Deed::List))),
            ("/apps/3/channels/a", ("GET", backend(Deed::Show("a".into())))),
            ("/apps/3/channels/a/users", ("GET", backend(Deed::ListUsers("a".into())))),
            ("/apps/3/users/7/terminate_connections", ("POST", backend(Deed::Terminate("7".into())))),
        ] {
            assert_eq!(resource(path), Some(wanted), "{path}");
        }
        for other in ["/", "/apps", "/apps/3", "/app", "/channels", "/pusher/app/k"] {
            assert_eq!(resource(other), None, "{other}");
        }
    }
}

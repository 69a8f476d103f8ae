//! Tests of the route table, including its agreement with the OpenAPI document.

use std::collections::BTreeSet;

use super::*;
use crate::api::route::ChannelCall;
use crate::api::{PusherCall, PusherOperation};
use crate::base::error_code::ErrorCode;
use crate::base::name::ChannelRef;

const PLAIN: Routes = Routes { id_length: 4, browser_only: false, hooks: false, pusher: false };
const ALL: Routes = Routes { id_length: 4, browser_only: true, hooks: true, pusher: true };

/// Routes a request on a node without channels.
fn with_route<T>(routes: Routes, request: &str, check: impl FnOnce(Result<Route<'_>, Problem>) -> T) -> T {
    let (method, path) = request.split_once(' ').unwrap();
    let method = method.parse().unwrap();
    let target = Target::parse(&method, path.as_bytes()).unwrap();
    let name = match split_channel(target.path()) {
        Some((channel, _)) if channel.contains(':') => PathName::Unresolved,
        _ => PathName::None,
    };
    let found = routes.find(&method, &target, name);
    check(found.unwrap_or_else(|| Err(routes.explain_put(&method, target.path(), name))).map(|(route, _)| route))
}

fn problem(routes: Routes, request: &str) -> Problem {
    with_route(routes, request, |route| route.unwrap_err())
}

#[test]
fn every_example_has_a_route() {
    for routes in [PLAIN, ALL] {
        for (method, path) in routes.examples() {
            assert!(!path.contains('{'), "{path} needs an example value");
            with_route(routes, &format!("{method} {path}"), |route| assert!(route.is_ok(), "{method} {path}"));
        }
    }
}

#[test]
fn no_row_hides_another() {
    for row in TABLE {
        let (_, path) = row.examples("D679-05F5").pop().unwrap();
        let target = Target::parse(&Method::GET, path.replace(['{', '}'], "").as_bytes()).unwrap();
        let name = if path == "/channels/room:42" { PathName::Unresolved } else { PathName::None };
        let matching = TABLE.iter().filter(|other| other.verb == row.verb && ALL.parse(other, &target, name).is_some());
        assert_eq!(matching.map(|other| other.path).collect::<Vec<_>>(), [row.path]);
    }
}

#[test]
fn the_openapi_document_has_the_same_routes() {
    let shape = |method: &str, path: &str| format!("{} {}", method.to_uppercase(), path.replace("{name}", "{id}"));
    let document = crate::documents::openapi();
    let mut described = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = ["get", "post", "put", "patch", "delete"].into_iter().filter(|method| item.get(method).is_some());
        described.extend(methods.map(|method| shape(method, path)));
    }
    // Pusher documents its own routes, and the files of the OpenAPI page are not part of the API.
    let rows = TABLE.iter().filter(|row| row.feature != Some(Feature::Pusher) && row.path != "/docs/{file}");
    assert_eq!(rows.map(|row| shape(row.verb.as_str(), row.path)).collect::<BTreeSet<_>>(), described);
}

#[test]
fn allow_lists_the_methods_of_all_rows_with_the_path() {
    for (request, allow) in [
        ("POST /channels/room:1", "GET, HEAD, DELETE, OPTIONS, PUT, PATCH"),
        ("PUT /channels/D679-05F5", "GET, HEAD, DELETE, OPTIONS, PATCH"),
        ("GET /channels/room:1/close", "POST, OPTIONS"),
        ("PUT /revocations", "GET, HEAD, POST, DELETE, OPTIONS"),
        ("DELETE /cluster/can-stop", "GET, HEAD, OPTIONS"),
        ("HEAD /apps/3/channels", "GET, HEAD, OPTIONS"),
    ] {
        assert_eq!(problem(ALL, request).fields, [("Allow", allow.into())], "{request}");
    }
}

#[test]
fn an_invalid_name_is_reported_after_the_preflight() {
    for request in
        ["GET /channels/room:/events", "PUT /channels/room:", "PUT /channels/room", "POST /channels/room/close"]
    {
        assert_eq!(problem(PLAIN, request).code, Some(ErrorCode::BadName), "{request}");
    }
    with_route(PLAIN, "OPTIONS /channels/room:/events", |route| assert!(matches!(route, Ok(Route::Options(_)))));
    let close = Route::Channel(ChannelRef::Name(ChannelName::parse("room:1").unwrap()), ChannelCall::Close);
    with_route(PLAIN, "POST /channels/room:1/close", |route| assert_eq!(route, Ok(close)));
}

#[test]
fn a_404_names_its_cause() {
    for (request, cause) in [
        ("GET /channels/room:1/hooks", "WRS_HOOKS"),
        ("PUT /channels/create", "WRS_BROWSER_ONLY"),
        ("GET /app/key", "WRS_PUSHER_APP"),
        ("POST /channels/D679/close", "neither an id nor a name"),
        ("GET /channels/room:1/x", "Endpoint not found"),
        ("GET /up", "Endpoint not found"),
    ] {
        let problem = problem(PLAIN, request);
        assert!(problem.status == StatusCode::NOT_FOUND && problem.detail.contains(cause), "{request}: {problem:?}");
    }
}

#[test]
fn the_pusher_routes_are_those_of_its_libraries() {
    let (key, session) = (|| "k".to_owned(), || "abc".to_owned());
    let backend = |call| PusherCall::Backend("3".into(), call);
    for (request, call) in [
        ("GET /app/k", PusherCall::Connect(key())),
        ("POST /pusher/app/k/7/abc/xhr_streaming", PusherCall::Receive(key(), session(), true)),
        ("POST /pusher/app/k/7/abc/xhr", PusherCall::Receive(key(), session(), false)),
        ("POST /pusher/app/k/7/abc/xhr_send", PusherCall::Send(key(), session())),
        ("POST /apps/3/events", backend(PusherOperation::Trigger)),
        ("POST /apps/3/batch_events", backend(PusherOperation::TriggerAll)),
        ("GET /apps/3/channels", backend(PusherOperation::List)),
        ("GET /apps/3/channels/a", backend(PusherOperation::Show("a".into()))),
        ("GET /apps/3/channels/a/users", backend(PusherOperation::ListUsers("a".into()))),
        ("POST /apps/3/users/7/terminate_connections", backend(PusherOperation::Terminate("7".into()))),
    ] {
        with_route(ALL, request, |route| assert_eq!(route, Ok(Route::Pusher(call))));
    }
    for request in ["GET /apps", "GET /apps/3", "GET /app", "GET /pusher/app/k"] {
        assert_eq!(problem(ALL, request).status, StatusCode::NOT_FOUND, "{request}");
    }
}

proptest::proptest! {
    /// A client encodes each argument as one segment. Some leave dots as they are.
    #[test]
    fn no_parameter_changes_the_route_or_another_parameter(
        text in "(/|\\.\\.|\\.|%2F|%2e|%|\\\\|\\?|#|;|room:x|messages|channel|é| ){1,6}",
        keeps_dots: bool,
    ) {
        let encoded = percent_encoding::utf8_percent_encode(&text, percent_encoding::NON_ALPHANUMERIC).to_string();
        let encoded = if keeps_dots { encoded.replace("%2E", ".") } else { encoded };
        let is_one_segment = !text.contains('/') && text != "." && text != "..";
        for row in TABLE.iter().filter(|row| row.path.contains('{')) {
            let segments = row.path.split('/').map(|segment| if segment.starts_with('{') { &encoded } else { segment });
            let target = Target::parse(&Method::GET, segments.collect::<Vec<_>>().join("/").as_bytes());
            let captured = target.as_ref().ok().map(|target| row.capture(target.path()).unwrap());
            let parameters = captured.as_ref().map(|captured| &captured[..row.path.matches('{').count()]);
            proptest::prop_assert_eq!(parameters.is_some(), is_one_segment, "{}", row.path);
            proptest::prop_assert!(parameters.into_iter().flatten().all(|parameter| *parameter == text), "{}", row.path);
        }
    }
}

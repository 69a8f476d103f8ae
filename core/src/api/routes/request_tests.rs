//! Tests of how requests are matched, and of which operations the access rules see in them.

use proptest::prelude::*;

use super::*;
use crate::api::HookCall;
use crate::api::route::ChannelCall;
use crate::auth::tokens::ScopedTokenId;
use crate::base::name::ChannelRef;
use crate::settings::NodeAddress;
use crate::web::Page;
use crate::webhook::HookId;

const PLAIN: Routes = Routes { id_length: 4, browser_only: false, hooks: false, pusher: false };
const HOOKS: Routes = Routes { hooks: true, ..PLAIN };
const BROWSER: Routes = Routes { browser_only: true, ..PLAIN };

/// Routes a request on a node without channels. It leaks the target, which the route borrows.
fn call(routes: Routes, name: &str, path: &str) -> Result<Route<'static>, Problem> {
    let target = Box::leak(Box::new(Target::parse(&method(name), path.as_bytes()).unwrap()));
    routes.resolve(&Catalogue::new(), &method(name), target).map(|(route, _)| route)
}

fn status(routes: Routes, name: &str, path: &str) -> u16 {
    call(routes, name, path).map_or_else(|problem| problem.status.as_u16(), |_| 200)
}

fn id() -> ChannelId {
    ChannelId::parse("D679-05F5", 4).unwrap()
}

fn on(call: ChannelCall) -> Route<'static> {
    Route::Channel(ChannelRef::Id(id()), call)
}

#[test]
fn every_documented_request_is_routed_to_a_call() {
    let join = |address: &str, force| Route::Join { address: NodeAddress::parse(address).unwrap(), force };
    for (name, path, wanted) in [
        ("POST", "/channels", Route::CreateChannel),
        ("POST", "/channel", Route::CreateChannel),
        ("GET", "/channels", Route::ListChannels { after: None, limit: None }),
        ("GET", "/channels/?after=D679-05F5&limit=7", Route::ListChannels { after: Some(id()), limit: Some(7) }),
        ("GET", "/channels?limit=99999999999", Route::ListChannels { after: None, limit: Some(u32::MAX) }),
        ("GET", "/channels/D679-05F5", on(ChannelCall::Get)),
        ("HEAD", "/channel/D679-05F5", on(ChannelCall::Get)),
        ("GET", "/channels/d679-05f5", on(ChannelCall::Get)),
        ("GET", "/channels/D67905f5", on(ChannelCall::Get)),
        ("DELETE", "/channel/D679-05F5", on(ChannelCall::Delete)),
        ("GET", "/channel/D679-05F5/connect?token=x", on(ChannelCall::Connect)),
        ("GET", "/channels/D679-05F5/messages?since=all", on(ChannelCall::Read)),
        ("GET", "/channels/D679-05F5/events", on(ChannelCall::Events)),
        ("GET", "/channels/D679-05F5/stream", on(ChannelCall::Stream)),
        ("POST", "/channel/D679-05F5/messages", on(ChannelCall::Publish)),
        ("POST", "/channels/D679-05F5/requests", on(ChannelCall::Request)),
        ("POST", "/channels/D679-05F5/tokens", on(ChannelCall::CreateToken)),
        ("GET", "/channel/D679-05F5/tokens", on(ChannelCall::ListTokens)),
        ("DELETE", "/channels/D679-05F5/tokens/00000000000000ff", on(ChannelCall::RevokeToken(ScopedTokenId(255)))),
        ("DELETE", "/reset", Route::Reset),
        ("GET", "/cluster", Route::Cluster),
        ("POST", "/cluster/join/a.example:4000", join("a.example:4000", false)),
        ("POST", "/cluster/join/[::1]?force=true", join("[::1]", true)),
        ("POST", "/cluster/join/[::1]?Force=Yes", join("[::1]", true)),
        ("POST", "/cluster/join/[::1]?force", join("[::1]", true)),
        ("POST", "/cluster/join/%5B::1%5D:1?force=false", join("[::1]:1", false)),
        ("POST", "/cluster/recover", Route::Recover),
        ("DELETE", "/cluster/00ff", Route::RemoveNode("00ff")),
        ("GET", "/", Route::Page(Page::Landing)),
        ("GET", "/readme", Route::Page(Page::Readme)),
        ("GET", "/client/", Route::Page(Page::Client)),
        ("GET", "/docs", Route::Page(Page::Docs)),
        ("GET", "/docs/swagger-ui.css", Route::DocsAsset("swagger-ui.css")),
        ("GET", "/openapi.json", Route::Page(Page::OpenApi)),
        ("GET", "/healthz", Route::Health),
        ("GET", "/readyz", Route::Readiness),
        ("GET", "/metrics", Route::Metrics),
        ("OPTIONS", "*", Route::Options(Allow::ALL)),
    ] {
        assert_eq!(call(PLAIN, name, path), Ok(wanted), "{name} {path}");
    }
    for (name, path, wanted) in [
        ("POST", "/channels/D679-05F5/hooks", HookCall::Create),
        ("GET", "/channel/D679-05F5/hooks/", HookCall::List),
        ("GET", "/channels/D679-05F5/hooks/0123456789abcdef", HookCall::Get(HookId(0x0123_4567_89AB_CDEF))),
        ("PUT", "/channels/D679-05F5/hooks/0000000000000001", HookCall::Replace(HookId(1))),
        ("DELETE", "/channels/D679-05F5/hooks/0000000000000001", HookCall::Delete(HookId(1))),
        ("POST", "/channels/D679-05F5/hooks/0000000000000001/replay?since=all", HookCall::Replay(HookId(1))),
    ] {
        assert_eq!(call(HOOKS, name, path), Ok(on(ChannelCall::Hooks(wanted))), "{name} {path}");
        assert_eq!(status(PLAIN, name, path), 404, "{name} {path} without WRS_HOOKS");
    }
    assert_eq!(call(BROWSER, "GET", "/channel/create?pattern=echo"), Ok(Route::CreateChannelByGet));
    assert_eq!(call(BROWSER, "GET", "/channel/D679-05F5/delete"), Ok(on(ChannelCall::DeleteByGet)));
}

#[test]
fn an_unknown_path_is_404_for_every_method() {
    for path in [
        "/channels/create",
        "/channels/D679-05F5/delete",
        "/channels/D679-05F",
        "/channels/D679-05FG",
        "/channels/D679-05F5/x",
        "/channels/D679-05F5/connect/x",
        "/channels/D679-05F5/tokens/ff",
        "/Channels",
        "/channelss",
        "/docs/a/b",
        "/cluster/xyz",
        "/cluster/join",
        "/cluster/000000000000000000000000000000000",
        "/x",
    ] {
        for name in ["GET", "POST", "DELETE", "OPTIONS", "BREW", "HEAD"] {
            assert_eq!(status(PLAIN, name, path), 404, "{name} {path}");
        }
    }
    assert_eq!(status(BROWSER, "GET", "/channels/x/delete"), 400);
}

#[test]
fn an_unsupported_method_is_405_with_allow() {
    for (name, path, allow) in [
        ("PUT", "/channels", "GET, HEAD, POST, OPTIONS"),
        ("get", "/channels", "GET, HEAD, POST, OPTIONS"),
        ("POST", "/channels/D679-05F5", "GET, HEAD, DELETE, OPTIONS, PATCH"),
        ("GET", "/reset", "DELETE, OPTIONS"),
        ("HEAD", "/cluster/recover", "POST, OPTIONS"),
        ("DELETE", "/", "GET, HEAD, OPTIONS"),
        ("CONNECT", "a:1", "GET, HEAD, POST, DELETE, OPTIONS"),
    ] {
        let problem = call(PLAIN, name, path).unwrap_err();
        assert_eq!((problem.status.as_u16(), &problem.fields[..]), (405, &[("Allow", allow.into())][..]), "{path}");
    }
    let problem = call(HOOKS, "POST", "/channels/D679-05F5/hooks/0000000000000001").unwrap_err();
    assert_eq!(problem.fields, [("Allow", "GET, HEAD, DELETE, OPTIONS, PUT".into())]);
    let Ok(Route::Options(allow)) = call(BROWSER, "OPTIONS", "/channels/create") else { panic!("no options") };
    assert_eq!(allow.to_string(), "GET, HEAD, OPTIONS");
}

#[test]
fn pusher_paths_exist_only_with_an_app() {
    let pushers = Routes { pusher: true, ..PLAIN };
    assert_eq!(call(PLAIN, "POST", "/apps/3/events").unwrap_err().status.as_u16(), 404);
    assert!(matches!(call(pushers, "POST", "/apps/3/events"), Ok(Route::Pusher(_))));
    assert_eq!(call(pushers, "GET", "/apps/3/events").unwrap_err().fields, [("Allow", "POST, OPTIONS".into())]);
    assert_eq!(call(pushers, "OPTIONS", "/apps/3/events"), Ok(Route::Options(Allow::default().with("POST"))));
}

#[test]
fn the_error_names_an_invalid_parameter() {
    for (name, path, parameter) in [
        ("GET", "/channels?after=x", "after"),
        ("GET", "/channels?limit=-1", "limit"),
        ("GET", "/channels?limit=1.5", "limit"),
        ("POST", "/cluster/join/a%20b", "address"),
        ("POST", "/cluster/join/a:0", "address"),
        ("POST", "/cluster/join/a?force=perhaps", "\"force\" is \"perhaps\""),
    ] {
        let problem = call(PLAIN, name, path).unwrap_err();
        assert!(problem.status.as_u16() == 400 && problem.detail.contains(parameter), "{path}: {problem:?}");
    }
}

#[test]
fn every_page_is_served_at_its_own_path() {
    for page in Page::ALL {
        assert_eq!(call(PLAIN, "GET", page.path()), Ok(Route::Page(page)));
    }
}

fn method(name: &str) -> Method {
    Method::from_bytes(name.as_bytes()).unwrap()
}

#[test]
fn a_request_is_checked_for_every_operation_that_it_performs() {
    let operations = |routes: Routes, name: &str, path: &str| {
        let method = method(name);
        let operations = routes.operations(&method, path);
        operations.iter().map(|(method, path)| format!("{method}:{path}")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(operations(PLAIN, "GET", "/metrics"), "GET:/metrics");
    assert_eq!(operations(PLAIN, "HEAD", "/"), "HEAD:/ GET:/");
    assert_eq!(operations(PLAIN, "POST", "/channels"), "POST:/channels POST:/channel");
    assert_eq!(operations(PLAIN, "GET", "/channelss"), "GET:/channelss");
    assert_eq!(
        operations(PLAIN, "GET", "/channels/create"),
        "GET:/channels/create GET:/channel/create",
        "it does not create anything"
    );
    assert_eq!(
        operations(BROWSER, "GET", "/channels/create"),
        "GET:/channels/create POST:/channels GET:/channel/create POST:/channel"
    );
    assert_eq!(
        operations(BROWSER, "HEAD", "/channels/A-B/delete"),
        "HEAD:/channels/A-B/delete GET:/channels/A-B/delete DELETE:/channels/A-B \
             HEAD:/channel/A-B/delete GET:/channel/A-B/delete DELETE:/channel/A-B"
    );
    assert_eq!(operations(PLAIN, "GET", "/healthz"), "");
    assert_eq!(operations(PLAIN, "DELETE", "/readyz"), "");
    assert_eq!(operations(PLAIN, "OPTIONS", "*"), "OPTIONS:*");
}

proptest! {
    #[test]
    fn no_spelling_of_a_path_bypasses_the_rules(
        path in "(/|//)(channels?|%63hannel|reset)(/|//)?(D679-05F5|d679-05f5|D67905f5|create)?(/(delete|connect))?/?",
        name in prop_oneof![Just("GET"), Just("HEAD"), Just("DELETE"), Just("POST")],
    ) {
        let method = method(name);
        let target = Target::parse(&method, path.as_bytes()).unwrap();
        let Ok((call, _)) = BROWSER.resolve(&Catalogue::new(), &method, &target) else { return Ok(()) };
        let operations = BROWSER.operations(&method, target.path());
        let has = |wanted: &str, path: &str| operations.iter().any(|(method, given)| *method == wanted && given == path);
        match call {
            Route::CreateChannel | Route::CreateChannelByGet => {
                prop_assert!(has("POST", "/channels") && has("POST", "/channel"));
            }
            Route::Channel(_, ChannelCall::Delete) | Route::Channel(_, ChannelCall::DeleteByGet) => {
                prop_assert!(has("DELETE", "/channels/D679-05F5") && has("DELETE", "/channel/D679-05F5"));
            }
            Route::Channel(_, ChannelCall::Get) => prop_assert!(has("GET", "/channels/D679-05F5")),
            Route::Channel(_, ChannelCall::Connect) => prop_assert!(has("GET", "/channel/D679-05F5/connect")),
            Route::Reset => prop_assert!(has("DELETE", "/reset")),
            Route::ListChannels { .. } => prop_assert!(has("GET", "/channels")),
            other => prop_assert!(false, "{other:?}"),
        }
    }
}

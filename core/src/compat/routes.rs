//! The released route types, converted from the internal route table. They know neither channel names nor later routes.

use std::borrow::Cow;

use http::Method;

use super::config::Config;
use super::problem::Problem;
use crate::api::route::{self, ChannelCall};
use crate::api::routes::{Guard, PathName, Routes, Row, TABLE};
use crate::api::{Allow, Cors, HookCall, PusherCall, cors_for};
use crate::auth::tokens::ScopedTokenId;
use crate::base::id::ChannelId;
use crate::base::name::ChannelRef;
use crate::codec::http::{Fields, Head, Target};
use crate::settings::{NodeAddress, Origins};
use crate::web::Page;

/// One row of [`ROUTES`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Route {
    /// `GET` (which includes `HEAD`), `POST`, `PUT` or `DELETE`.
    pub method: &'static str,
    /// The path, in which each `{parameter}` stands for one segment.
    pub path: &'static str,
    /// Whether it exists only with `WRS_BROWSER_ONLY`.
    pub browser_only: bool,
    /// Whether it exists only with `WRS_HOOKS`.
    pub hooks: bool,
}

/// The routes that [`Resources::call`] matches, apart from Pusher's.
pub const ROUTES: [Route; 36] = [
    route("GET", "/channels/{id}"),
    route("GET", "/channels/{id}/connect"),
    route("POST", "/channels/{id}/messages"),
    route("GET", "/channels/{id}/messages"),
    route("GET", "/channels/{id}/events"),
    route("GET", "/channels/{id}/stream"),
    route("POST", "/channels/{id}/requests"),
    route("POST", "/channels"),
    route("GET", "/channels"),
    route("DELETE", "/channels/{id}"),
    route("POST", "/channels/{id}/tokens"),
    route("GET", "/channels/{id}/tokens"),
    route("DELETE", "/channels/{id}/tokens/{token}"),
    Route { browser_only: true, ..route("GET", "/channels/create") },
    Route { browser_only: true, ..route("GET", "/channels/{id}/delete") },
    Route { hooks: true, ..route("POST", "/channels/{id}/hooks") },
    Route { hooks: true, ..route("GET", "/channels/{id}/hooks") },
    Route { hooks: true, ..route("GET", "/channels/{id}/hooks/{hook}") },
    Route { hooks: true, ..route("PUT", "/channels/{id}/hooks/{hook}") },
    Route { hooks: true, ..route("DELETE", "/channels/{id}/hooks/{hook}") },
    Route { hooks: true, ..route("POST", "/channels/{id}/hooks/{hook}/replay") },
    route("DELETE", "/reset"),
    route("GET", "/cluster"),
    route("POST", "/cluster/join/{peer}"),
    route("POST", "/cluster/recover"),
    route("DELETE", "/cluster/{id}"),
    route("GET", "/"),
    route("GET", "/readme"),
    route("GET", "/client"),
    route("GET", "/docs"),
    route("GET", "/docs/{file}"),
    route("GET", "/openapi.json"),
    route("GET", "/wrs.js"),
    route("GET", "/healthz"),
    route("GET", "/readyz"),
    route("GET", "/metrics"),
];

const fn route(method: &'static str, path: &'static str) -> Route {
    Route { method, path, browser_only: false, hooks: false }
}

impl Route {
    fn is(&self, row: &Row) -> bool {
        (self.method, self.path) == (row.verb.as_str(), row.path)
    }
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        (self.method, self.path) == (other.method, other.path)
    }
}

impl Eq for Route {}

fn is_released(row: &Row) -> bool {
    matches!(row.guard, Guard::AppKey | Guard::Health) || ROUTES.iter().any(|route| route.is(row))
}

/// The settings that decide which routes exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resources {
    /// The number of digits in each group of a channel id (`WRS_ID_LENGTH`).
    pub id_length: usize,
    /// Whether GET creates and deletes channels (`WRS_BROWSER_ONLY`).
    pub browser_only: bool,
    /// Whether webhooks are enabled (`WRS_HOOKS`).
    pub hooks: bool,
    /// Whether the Pusher protocol is enabled (`WRS_PUSHER_APP`).
    pub pusher: bool,
}

impl Resources {
    /// Reads them from a node's configuration.
    pub fn of(config: &Config) -> Self {
        let Routes { id_length, browser_only, hooks, pusher } = Routes::of(&config.to_internal());
        Resources { id_length, browser_only, hooks, pusher }
    }

    fn routes(self) -> Routes {
        let Resources { id_length, browser_only, hooks, pusher } = self;
        Routes { id_length, browser_only, hooks, pusher }
    }

    /// Finds what a request asks for. An unknown path is 404, and so is a malformed id in it. An unsupported method is 405
    /// with `Allow`. An invalid parameter is 400.
    pub fn call(self, method: &Method, target: &Target) -> Result<Call, Problem> {
        let found = self.routes().find(is_released, method, target, PathName::None).transpose()?;
        let call = found.and_then(|(route, _)| Call::of(route));
        // The released routes have no names, so every path without a call gets 404.
        let missing = || self.routes().explain_missing(target.path(), PathName::None).without_route();
        call.ok_or_else(|| missing().into())
    }

    /// Example requests for every route, as a method and a path in both spellings. An access rule that covers none of them
    /// is probably a mistake.
    pub fn examples(self) -> Vec<(&'static str, String)> {
        let (routes, id) = (self.routes(), self.routes().example_id());
        let rows = ROUTES.iter().filter_map(|route| TABLE.iter().find(|row| route.is(row)));
        rows.filter(|row| routes.is_enabled(row)).flat_map(|row| row.examples(&id)).collect()
    }
}

/// Lists everything that a request does, as a method and a path. An access rule that covers one entry covers the request, and
/// the list is empty if no rule applies. `path` is [`Target::path`]. No rule applies to a preflight either: see
/// [`is_preflight`](crate::api::is_preflight).
pub fn guarded_as<'r>(method: &'r Method, path: &'r str, resources: Resources) -> Vec<(&'r str, Cow<'r, str>)> {
    resources.routes().operations(|row| is_released(row) || matches!(row.guard, Guard::Extends(..)), method, path)
}

/// Checks a request's origin. Returns the CORS headers of its response, or a 403 that must be sent with [`Cors::Silent`].
pub fn check_origin(head: &Head<impl Fields>, origins: &Origins, resources: Resources) -> Result<Cors, Problem> {
    Ok(cors_for(head, origins, resources.routes())?)
}

/// What a request asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// `POST /channels`.
    CreateChannel,
    /// `GET /channels`.
    ListChannels {
        /// List the channels after this one.
        after: Option<ChannelId>,
        /// The maximum number of channels.
        limit: Option<u32>,
    },
    /// `GET /channels/{id}`.
    GetChannel(ChannelId),
    /// `DELETE /channels/{id}`.
    DeleteChannel(ChannelId),
    /// `GET /channels/{id}/connect`: the WebSocket.
    Connect(ChannelId),
    /// `GET /channels/{id}/messages`: the history, or the next message.
    Read(ChannelId),
    /// `GET /channels/{id}/events`: Server-Sent Events.
    Events(ChannelId),
    /// `GET /channels/{id}/stream`: newline-delimited JSON.
    Stream(ChannelId),
    /// `POST /channels/{id}/messages`.
    Post(ChannelId),
    /// `POST /channels/{id}/requests`: a request that a worker replies to.
    Ask(ChannelId),
    /// `/channels/{id}/hooks` and below, only with `WRS_HOOKS`.
    Hooks(ChannelId, HookCall),
    /// `POST /channels/{id}/tokens`: a scoped token.
    CreateToken(ChannelId),
    /// `GET /channels/{id}/tokens`.
    ListTokens(ChannelId),
    /// `DELETE /channels/{id}/tokens/{token}`.
    RevokeToken(ChannelId, ScopedTokenId),
    /// `GET /channels/create`, only with `WRS_BROWSER_ONLY`.
    BrowserCreate,
    /// `GET /channels/{id}/delete`, only with `WRS_BROWSER_ONLY`.
    BrowserDelete(ChannelId),
    /// A request of the Pusher protocol, only with `WRS_PUSHER_APP`.
    Pusher(PusherCall),
    /// `DELETE /reset`.
    Reset,
    /// `GET /cluster`.
    Cluster,
    /// `POST /cluster/join/{address}`.
    Join {
        /// A member of the cluster to join.
        address: NodeAddress,
        /// Even if this node loses channels or leaves another cluster.
        force: bool,
    },
    /// `DELETE /cluster/{id}`, the id as it was sent: hexadecimal digits, at most [`NODE_ID_DIGITS_MAX`](crate::api::NODE_ID_DIGITS_MAX).
    RemoveNode(String),
    /// `POST /cluster/recover`.
    Recover,
    /// A page, or the OpenAPI document.
    Page(Page),
    /// `GET /docs/{file}`: a file that the OpenAPI page or the manual loads. It may not exist.
    DocsAsset(String),
    /// `GET /healthz`.
    Healthz,
    /// `GET /readyz`.
    Readyz,
    /// `GET /metrics`.
    Metrics,
    /// `OPTIONS`: see [`options`](crate::api::options).
    Options(Allow),
}

impl Call {
    /// Returns `None` for a route that has no variant here.
    fn of(route: route::Route<'_>) -> Option<Call> {
        use route::Route;
        Some(match route {
            Route::Channel(ChannelRef::Id(id), call) => match call {
                ChannelCall::Get => Call::GetChannel(id),
                ChannelCall::Delete => Call::DeleteChannel(id),
                ChannelCall::DeleteByGet => Call::BrowserDelete(id),
                ChannelCall::Connect => Call::Connect(id),
                ChannelCall::Read => Call::Read(id),
                ChannelCall::Events => Call::Events(id),
                ChannelCall::Stream => Call::Stream(id),
                ChannelCall::Publish => Call::Post(id),
                ChannelCall::Request => Call::Ask(id),
                ChannelCall::Hooks(call) => Call::Hooks(id, call),
                ChannelCall::CreateToken => Call::CreateToken(id),
                ChannelCall::ListTokens => Call::ListTokens(id),
                ChannelCall::RevokeToken(token) => Call::RevokeToken(id, token),
                _ => return None,
            },
            Route::CreateChannel => Call::CreateChannel,
            Route::CreateChannelByGet => Call::BrowserCreate,
            Route::ListChannels { after, limit } => Call::ListChannels { after, limit },
            Route::Reset => Call::Reset,
            Route::Pusher(call) => Call::Pusher(call),
            Route::Cluster => Call::Cluster,
            Route::Join { address, force } => Call::Join { address, force },
            Route::RemoveNode(id) => Call::RemoveNode(id.to_owned()),
            Route::Recover => Call::Recover,
            Route::Page(page) => Call::Page(page),
            Route::DocsAsset(name) => Call::DocsAsset(name.to_owned()),
            Route::Health => Call::Healthz,
            Route::Readiness => Call::Readyz,
            Route::Metrics => Call::Metrics,
            Route::Options(allow) => Call::Options(allow),
            _ => return None,
        })
    }

    /// Whether the response depends on the replicated catalogue.
    pub fn is_about_channels(&self) -> bool {
        matches!(
            self,
            Call::CreateChannel
                | Call::BrowserCreate
                | Call::ListChannels { .. }
                | Call::GetChannel(_)
                | Call::DeleteChannel(_)
                | Call::BrowserDelete(_)
                | Call::Connect(_)
                | Call::Read(_)
                | Call::Events(_)
                | Call::Stream(_)
                | Call::Post(_)
                | Call::Ask(_)
                | Call::Hooks(..)
                | Call::CreateToken(_)
                | Call::ListTokens(_)
                | Call::RevokeToken(..)
                | Call::Pusher(_)
                | Call::Reset
        )
    }

    /// Whether it changes the catalogue.
    pub fn is_a_change(&self) -> bool {
        match self {
            Call::CreateChannel
            | Call::BrowserCreate
            | Call::DeleteChannel(_)
            | Call::BrowserDelete(_)
            | Call::CreateToken(_)
            | Call::RevokeToken(..)
            | Call::Reset => true,
            Call::Hooks(_, call) => !matches!(call, HookCall::List | HookCall::Get(_)),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::http::{HeadScan, Limits};
    use crate::webhook::HookId;

    const PLAIN: Resources = Resources { id_length: 4, browser_only: false, hooks: false, pusher: false };
    const HOOKS: Resources = Resources { hooks: true, ..PLAIN };
    const BROWSER: Resources = Resources { browser_only: true, ..PLAIN };

    fn call(resources: Resources, name: &str, path: &str) -> Result<Call, Problem> {
        let request = format!("{name} {path} HTTP/1.1\r\nHost: a\r\n\r\n");
        let head = HeadScan::default().parse_head(request.as_bytes(), &Limits::default()).unwrap().unwrap();
        resources.call(&head.method, &head.target)
    }

    fn status(resources: Resources, name: &str, path: &str) -> u16 {
        call(resources, name, path).map_or_else(|problem| problem.status.as_u16(), |_| 200)
    }

    fn id() -> ChannelId {
        ChannelId::parse("D679-05F5", 4).unwrap()
    }

    #[test]
    fn every_documented_request_is_routed_to_a_call() {
        let join = |address: &str, force| Call::Join { address: NodeAddress::parse(address).unwrap(), force };
        for (name, path, wanted) in [
            ("POST", "/channels", Call::CreateChannel),
            ("POST", "/channel", Call::CreateChannel),
            ("GET", "/channels", Call::ListChannels { after: None, limit: None }),
            ("GET", "/channels/?after=D679-05F5&limit=7", Call::ListChannels { after: Some(id()), limit: Some(7) }),
            ("GET", "/channels?limit=99999999999", Call::ListChannels { after: None, limit: Some(u32::MAX) }),
            ("GET", "/channels/D679-05F5", Call::GetChannel(id())),
            ("HEAD", "/channel/D679-05F5", Call::GetChannel(id())),
            ("GET", "/channels/d679-05f5", Call::GetChannel(id())),
            ("GET", "/channels/D67905f5", Call::GetChannel(id())),
            ("DELETE", "/channel/D679-05F5", Call::DeleteChannel(id())),
            ("GET", "/channel/D679-05F5/connect?token=x", Call::Connect(id())),
            ("GET", "/channels/D679-05F5/messages?since=all", Call::Read(id())),
            ("GET", "/channels/D679-05F5/events", Call::Events(id())),
            ("GET", "/channels/D679-05F5/stream", Call::Stream(id())),
            ("POST", "/channel/D679-05F5/messages", Call::Post(id())),
            ("POST", "/channels/D679-05F5/requests", Call::Ask(id())),
            ("POST", "/channels/D679-05F5/tokens", Call::CreateToken(id())),
            ("GET", "/channel/D679-05F5/tokens", Call::ListTokens(id())),
            ("DELETE", "/channels/D679-05F5/tokens/00000000000000ff", Call::RevokeToken(id(), ScopedTokenId(255))),
            ("DELETE", "/reset", Call::Reset),
            ("GET", "/cluster", Call::Cluster),
            ("POST", "/cluster/join/a.example:4000", join("a.example:4000", false)),
            ("POST", "/cluster/join/[::1]?force=true", join("[::1]", true)),
            ("POST", "/cluster/join/[::1]?Force=Yes", join("[::1]", true)),
            ("POST", "/cluster/join/[::1]?force", join("[::1]", true)),
            ("POST", "/cluster/join/%5B::1%5D:1?force=false", join("[::1]:1", false)),
            ("POST", "/cluster/recover", Call::Recover),
            ("DELETE", "/cluster/00ff", Call::RemoveNode("00ff".into())),
            ("GET", "/", Call::Page(Page::Landing)),
            ("GET", "/readme", Call::Page(Page::Readme)),
            ("GET", "/client/", Call::Page(Page::Client)),
            ("GET", "/docs", Call::Page(Page::Docs)),
            ("GET", "/docs/swagger-ui.css", Call::DocsAsset("swagger-ui.css".into())),
            ("GET", "/openapi.json", Call::Page(Page::OpenApi)),
            ("GET", "/healthz", Call::Healthz),
            ("GET", "/readyz", Call::Readyz),
            ("GET", "/metrics", Call::Metrics),
            ("OPTIONS", "*", Call::Options(Allow::ALL)),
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
            assert_eq!(call(HOOKS, name, path), Ok(Call::Hooks(id(), wanted)), "{name} {path}");
            assert_eq!(status(PLAIN, name, path), 404, "{name} {path} without WRS_HOOKS");
        }
        assert_eq!(call(BROWSER, "GET", "/channel/create?pattern=echo"), Ok(Call::BrowserCreate));
        assert_eq!(call(BROWSER, "GET", "/channel/D679-05F5/delete"), Ok(Call::BrowserDelete(id())));
    }

    #[test]
    fn an_unknown_path_is_404_for_every_method() {
        for path in [
            "/channels/create",
            "/channels/D679-05F5/delete",
            "/channels/D679-05F",
            "/channels/D679-05FG",
            "/channels/x/connect",
            "/channels/D679-05F5/x",
            "/channels/D679-05F5/connect/x",
            "/channels/D679-05F5/tokens/ff",
            "/channels/x/tokens/0123456789ABCDEF",
            "/channels/room:1",
            "/channels/D679-05F5/close",
            "/channels/D679-05F5/presence",
            "/connect",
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
        assert_eq!(status(BROWSER, "GET", "/channels/x/delete"), 404);
    }

    #[test]
    fn an_unsupported_method_is_405_with_allow() {
        for (name, path, allow) in [
            ("PUT", "/channels", "GET, HEAD, POST, OPTIONS"),
            ("get", "/channels", "GET, HEAD, POST, OPTIONS"),
            ("POST", "/channels/D679-05F5", "GET, HEAD, DELETE, OPTIONS"),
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
        let Ok(Call::Options(allow)) = call(BROWSER, "OPTIONS", "/channels/create") else { panic!("no options") };
        assert_eq!(allow.to_string(), "GET, HEAD, OPTIONS");
    }

    #[test]
    fn pusher_paths_exist_only_with_an_app() {
        let pushers = Resources { pusher: true, ..PLAIN };
        assert_eq!(call(PLAIN, "POST", "/apps/3/events").unwrap_err().status.as_u16(), 404);
        assert!(matches!(call(pushers, "POST", "/apps/3/events"), Ok(Call::Pusher(_))));
        assert_eq!(call(pushers, "GET", "/apps/3/events").unwrap_err().fields, [("Allow", "POST, OPTIONS".into())]);
        assert_eq!(call(pushers, "OPTIONS", "/apps/3/events"), Ok(Call::Options(Allow::default().with("POST"))));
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
    fn every_example_is_a_resource_and_every_route_has_one() {
        for resources in [PLAIN, BROWSER, HOOKS] {
            let examples = resources.examples();
            for (name, path) in &examples {
                assert_eq!(status(resources, name, path), 200, "{name} {path}");
            }
            for route in ROUTES.iter().filter(|route| !route.browser_only && !route.hooks) {
                let start = route.path.split('{').next().unwrap();
                assert!(
                    examples.iter().any(|(name, path)| *name == route.method && path.starts_with(start)),
                    "{route:?}"
                );
            }
        }
        assert!(!PLAIN.examples().iter().any(|(_, path)| path.contains("create")));
    }

    #[test]
    fn every_page_is_served_at_its_own_path() {
        for page in Page::ALL {
            assert_eq!(call(PLAIN, "GET", page.path()), Ok(Call::Page(page)));
        }
    }

    #[test]
    fn every_released_route_is_in_the_table() {
        for route in ROUTES {
            assert!(TABLE.iter().any(|row| route.is(row)), "{route:?}");
        }
    }

    fn method(name: &str) -> Method {
        Method::from_bytes(name.as_bytes()).unwrap()
    }

    #[test]
    fn a_request_is_checked_for_every_operation_that_it_performs() {
        let operations = |resources, name: &str, path: &str| {
            let method = method(name);
            let operations = guarded_as(&method, path, resources);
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
            let Ok(call) = BROWSER.call(&method, &target) else { return Ok(()) };
            let operations = guarded_as(&method, target.path(), BROWSER);
            let has = |wanted: &str, path: &str| operations.iter().any(|(method, given)| *method == wanted && given == path);
            match call {
                Call::CreateChannel | Call::BrowserCreate => {
                    prop_assert!(has("POST", "/channels") && has("POST", "/channel"));
                }
                Call::DeleteChannel(_) | Call::BrowserDelete(_) => {
                    prop_assert!(has("DELETE", "/channels/D679-05F5") && has("DELETE", "/channel/D679-05F5"));
                }
                Call::GetChannel(_) => prop_assert!(has("GET", "/channels/D679-05F5")),
                Call::Connect(_) => prop_assert!(has("GET", "/channel/D679-05F5/connect")),
                Call::Reset => prop_assert!(has("DELETE", "/reset")),
                Call::ListChannels { .. } => prop_assert!(has("GET", "/channels")),
                other => prop_assert!(false, "{other:?}"),
            }
        }
    }
}

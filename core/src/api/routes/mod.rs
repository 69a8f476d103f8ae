//! Matches a request's method and path against the route table.
//!
//! The same rows give the `Allow` header, the explanation of a 404, the way that `WRS_AUTH_RESOURCES` applies, and the examples
//! that its rules are checked against at startup. A test compares them with the OpenAPI document.

mod params;
#[cfg(test)]
mod request_tests;
mod row;
mod table;
#[cfg(test)]
mod tests;

use http::{Method, StatusCode};

use self::params::{Params, no_route};
pub(crate) use self::params::{PathName, split_channel};
use self::row::Feature;
pub(crate) use self::row::{Checks, Guard, Needs, Row, Verb, old_spelling};
pub(crate) use self::table::TABLE;
use super::Allow;
use super::problem::Problem;
use super::route::Route;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::codec::http::Target;
use crate::model::catalogue::Catalogue;
use crate::settings::Config;

/// The routes that a node has with its settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routes {
    /// `WRS_ID_LENGTH`.
    pub(crate) id_length: usize,
    pub(crate) browser_only: bool,
    pub(crate) hooks: bool,
    pub(crate) pusher: bool,
}

impl Routes {
    pub(crate) fn of(config: &Config) -> Self {
        let Config { id_length, browser_only, hooks, .. } = *config;
        Routes { id_length, browser_only, hooks, pusher: !config.pusher.is_empty() }
    }

    pub(crate) fn is_enabled(self, row: &Row) -> bool {
        match row.feature {
            None => true,
            Some(Feature::BrowserOnly) => self.browser_only,
            Some(Feature::Hooks) => self.hooks,
            Some(Feature::Pusher) => self.pusher,
        }
    }

    /// Finds the route of a request, and resolves a channel name in its path.
    ///
    /// An unknown path is 404, and so is a malformed id in it. An unsupported method is 405 with `Allow`. An invalid parameter
    /// or channel name is 400.
    #[inline]
    pub(crate) fn resolve<'p>(
        self,
        catalogue: &Catalogue,
        method: &Method,
        target: &'p Target,
    ) -> Result<(Route<'p>, Checks), Problem> {
        let name = PathName::of(catalogue, target.path());
        self.find(method, target, name).unwrap_or_else(|| Err(self.explain_put(method, target.path(), name)))
    }

    /// Searches the enabled rows. Returns `None` if none of them has the path.
    #[inline]
    fn find<'p>(
        self,
        method: &Method,
        target: &'p Target,
        name: PathName,
    ) -> Option<Result<(Route<'p>, Checks), Problem>> {
        if let Some(verb) = Verb::of(method) {
            for row in TABLE.iter().filter(|row| row.verb == verb) {
                // Pusher's routes do not support HEAD.
                if let Some(route) = self.parse(row, target, name)
                    && (row.guard != Guard::AppKey || method != Method::HEAD)
                {
                    return Some(route.map(|route| (route, row.checks)));
                }
            }
        }
        self.find_other_methods(method, target, name)
    }

    /// Returns `None` if the row is disabled or does not have the path.
    #[inline]
    fn parse<'p>(self, row: &Row, target: &'p Target, name: PathName) -> Option<Result<Route<'p>, Problem>> {
        let segments = self.is_enabled(row).then(|| row.capture(target.path()))??;
        match (row.parse)(&Params { segments, target, id_length: self.id_length, name }) {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => None,
            route => Some(route),
        }
    }

    /// Handles `OPTIONS`, and a method that the path does not support. An invalid parameter does not matter here, because a
    /// browser shows the error for it only if the preflight succeeds.
    #[cold]
    fn find_other_methods(
        self,
        method: &Method,
        target: &Target,
        name: PathName,
    ) -> Option<Result<(Route<'static>, Checks), Problem>> {
        // `OPTIONS *` and `CONNECT` are about the server as a whole.
        let mut found = (target.path() == Target::ASTERISK).then_some((Allow::ALL, true));
        for row in TABLE.iter().filter(|row| self.parse(row, target, name).is_some()) {
            found = Some((found.unwrap_or_default().0.with(row.verb.as_str()), row.checks.meters_body));
        }
        let (allow, meters_body) = found?;
        Some(match *method {
            Method::OPTIONS => Ok((Route::Options(allow), Checks { needs: Needs::Connection, meters_body })),
            _ => Err(Problem::method_not_allowed(allow)),
        })
    }

    /// Like [`Routes::explain_missing`], except that `PUT /channels/{name}` reports why its name is invalid.
    #[cold]
    fn explain_put(self, method: &Method, path: &str, name: PathName) -> Problem {
        match split_channel(path) {
            Some((channel, "")) if method == Method::PUT && channel != "create" => {
                ChannelName::parse(channel).map_or_else(Problem::from, |_| no_route())
            }
            _ => self.explain_missing(path, name),
        }
    }

    /// The error for a path without a route. It names the cause if that is a setting or the channel.
    #[cold]
    fn explain_missing(self, path: &str, name: PathName) -> Problem {
        let mut disabled = TABLE.iter().filter(|row| !self.is_enabled(row) && row.guard != Guard::Health);
        let is_malformed = |channel| name == PathName::None && ChannelId::parse(channel, self.id_length).is_none();
        match disabled.find(|row| row.capture(path).is_some()).and_then(|row| row.feature) {
            Some(Feature::Hooks) => Problem::not_found("Webhooks are disabled. Set WRS_HOOKS=true to enable them."),
            Some(Feature::BrowserOnly) => Problem::not_found(
                "Creating and deleting channels with GET is disabled. Set WRS_BROWSER_ONLY=true to enable it.",
            ),
            Some(Feature::Pusher) => {
                Problem::not_found("The Pusher protocol is disabled. Set WRS_PUSHER_APP to enable it.")
            }
            None => match split_channel(path) {
                Some((channel, _)) if is_malformed(channel) => Problem::not_a_channel(channel),
                _ => no_route(),
            },
        }
    }

    /// A well-formed channel id, for examples and in place of a channel that does not exist.
    pub(crate) fn example_id(self) -> String {
        let id = ChannelId::from_bits(0xD679_05F5_D679_05F5_D679_05F5_D679_05F5, self.id_length);
        id.display(self.id_length).to_string()
    }

    /// Example requests for the routes, as a method and a path. A rule of `WRS_AUTH_RESOURCES` that covers none of them is
    /// probably a mistake. Pusher's routes are left out, because no rule applies to them.
    pub(crate) fn examples(self) -> Vec<(&'static str, String)> {
        let id = self.example_id();
        let rows = TABLE.iter().filter(|row| self.is_enabled(row) && row.feature != Some(Feature::Pusher));
        let mut examples: Vec<_> =
            rows.flat_map(|row| [&id, "room:42", "jobs:mail"].map(|channel| row.examples(channel))).flatten().collect();
        examples.sort_unstable();
        examples.dedup();
        examples
    }
}

/// Whether a path is that of a health check on any node.
pub(super) fn is_health_check(path: &str) -> bool {
    TABLE.iter().any(|row| row.guard == Guard::Health && row.path == path)
}

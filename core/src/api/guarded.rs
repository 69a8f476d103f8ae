//! Decides whether `WRS_AUTH_RESOURCES` requires the API token for a request.

use std::borrow::Cow;

use http::Method;

use super::batch::BATCH_PATH;
use super::pusher::is_pusher_path;
use super::routes::{Guard, Routes, Row, TABLE, Verb, old_spelling, split_channel};
use crate::base::id::ChannelId;
use crate::base::name::{ChannelName, ChannelRef};
use crate::model::catalogue::Catalogue;
use crate::settings::{Config, Rules};

/// The paths below a channel that carry its messages. The first is also the path of a batch.
const MESSAGE_RESOURCES: [&str; 5] = ["/messages", "/connect", "/events", "/stream", "/requests"];

impl Routes {
    /// Lists everything that a request does, as a method and a path. A rule that covers one entry covers the request, and the
    /// list is empty if no rule applies. `path` must be normalized.
    pub(crate) fn operations<'r>(self, method: &'r Method, path: &'r str) -> Vec<(&'r str, Cow<'r, str>)> {
        if self.pusher && is_pusher_path(path) {
            return Vec::new();
        }
        let path = ChannelId::respell(path, self.id_length).map_or(Cow::Borrowed(path), Cow::Owned);
        let rows = TABLE.iter().filter(|row| !matches!(row.guard, Guard::Own | Guard::AppKey));
        let mut rows = rows.filter(|row| self.is_enabled(row));
        let implied = match rows.find_map(|row| Some((row, row.capture(&path)?))) {
            Some((Row { guard: Guard::Health, .. }, _)) => return Vec::new(),
            Some((&Row { guard: Guard::Performs(other, template), verb, .. }, [channel, second, ..]))
                if Verb::of(method) == Some(verb) =>
            {
                Some((other.as_str(), Cow::Owned(template.replace("{second}", second).replace("{id}", channel))))
            }
            Some((&Row { guard: Guard::Extends(verb, older), .. }, _)) => {
                Some((verb.map_or(method.as_str(), |verb| verb.as_str()), Cow::Borrowed(older)))
            }
            _ => None,
        };
        let get = (method == Method::HEAD).then(|| ("GET", path.clone()));
        let mut operations = Vec::with_capacity(6);
        operations.push((method.as_str(), path));
        operations.extend(get);
        operations.extend(implied);
        for index in 0..operations.len() {
            let old = operations.get(index).and_then(|(method, path)| Some((*method, old_spelling(path)?.into())));
            operations.extend(old);
        }
        operations
    }
}

/// Whether a request needs the API token. A rule covers a named channel by its name and by its id.
pub(crate) fn is_request_guarded(config: &Config, catalogue: &Catalogue, method: &Method, path: &str) -> bool {
    config.auth.as_ref().is_some_and(|auth| {
        let resource = split_channel(path).map(|(_, resource)| resource).or((path == BATCH_PATH).then_some(path));
        let is_open = resource.is_some_and(|resource| is_always_open(&auth.rules, resource));
        !is_open && is_covered(config, &auth.rules, catalogue, method, path)
    })
}

/// A fast path for the busiest routes. The rules of `manage` cover none of them, so only custom rules need to be matched.
fn is_always_open(rules: &Rules, resource: &str) -> bool {
    MESSAGE_RESOURCES.contains(&resource) && !rules.has_custom()
}

fn is_covered(config: &Config, rules: &Rules, catalogue: &Catalogue, method: &Method, path: &str) -> bool {
    let (routes, id_length) = (Routes::of(config), config.id_length);
    let is_guarded = |method: &Method, path: &str| {
        routes.operations(method, path).iter().any(|(method, path)| rules.guards(method, path))
    };
    if is_guarded(method, path) {
        return true;
    }
    let Some((channel, rest)) = split_channel(path) else { return false };
    // `PUT` creates a channel, unless the path has an id.
    if method == Method::PUT && rest.is_empty() && is_guarded(&Method::POST, "/channels") {
        return ChannelId::parse(channel, id_length).is_none();
    }
    // `PATCH` counts as both creating and deleting the channel.
    if method == Method::PATCH && rest.is_empty() {
        let performs = |method| is_request_guarded(config, catalogue, method, path);
        if is_guarded(&Method::POST, "/channels") || performs(&Method::PUT) || performs(&Method::DELETE) {
            return true;
        }
    }
    let alias = match ChannelId::parse(channel, id_length) {
        Some(id) => catalogue.name_of(id).map(ChannelName::to_string),
        // The response must not depend on whether the channel exists.
        None if channel.contains(':') => {
            Some(catalogue.find(channel).map_or_else(|| routes.example_id(), |id| id.display(id_length).to_string()))
        }
        None => None,
    };
    alias.is_some_and(|alias| is_guarded(method, &format!("/channels/{alias}{rest}")))
}

/// Like [`is_request_guarded`], for an operation that is equivalent to a request to `/channels/{id}` followed by `suffix`.
pub(crate) fn is_guarded(
    config: &Config,
    catalogue: &Catalogue,
    method: &Method,
    channel: &ChannelRef,
    suffix: &str,
) -> bool {
    let path = || format!("/channels/{}{suffix}", channel.label(config.id_length));
    config.auth.as_ref().is_some_and(|auth| {
        !is_always_open(&auth.rules, suffix) && is_covered(config, &auth.rules, catalogue, method, &path())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_of_manage_cover_no_resource_that_is_always_open() {
        let config = Config::default();
        let rules = Rules::parse("manage").unwrap();
        let catalogue = Catalogue::new();
        let is_covered = |method: &Method, path: String| is_covered(&config, &rules, &catalogue, method, &path);
        for channel in ["room:1", "AB12-CD34", "reset"] {
            assert!(is_covered(&Method::DELETE, format!("/channels/{channel}")));
            for method in [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
                assert!(
                    !MESSAGE_RESOURCES
                        .iter()
                        .any(|resource| is_covered(&method, format!("/channels/{channel}{resource}")))
                );
                assert!(!is_covered(&method, BATCH_PATH.to_owned()));
            }
        }
        assert!(!is_always_open(&Rules::parse("manage POST:/channels/a").unwrap(), "/messages"));
    }
}

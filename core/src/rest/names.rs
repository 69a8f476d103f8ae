//! Channel names in requests and responses.

use bytes::{BufMut, BytesMut};
use http::{Method, StatusCode};
use wrs_storage::protocol::QueueCounts;

use super::answer::{CHANNEL_BYTES, put_bound, put_channel_fields, put_json_text, put_message};
use super::{Allow, Answer, Call, ChannelView, Problem, Rendering, Resources, close, guarded_as};
use crate::base::id::ChannelId;
use crate::base::text::{position, split};
use crate::config::Config;
use crate::model::aliases::Attributes;
use crate::model::catalogue::{Catalogue, Retention};
use crate::model::extras::QueueSettings;
use crate::model::name::{BadName, ChannelName, ChannelRef};
use crate::wire::http::{Target, put_decimal};

impl From<BadName> for Problem {
    fn from(error: BadName) -> Self {
        Problem::bad_request(error.to_string()).coded("bad-name")
    }
}

/// Splits a path below `/channels/` into the channel and the rest.
#[inline]
fn split_channel(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix("/channels/")?;
    rest.split_at_checked(split(rest, b'/').next()?.len())
}

/// Stands for the id of a channel that does not exist.
fn placeholder(id_length: usize) -> ChannelId {
    ChannelId::from_bits(0xD679_05F5_D679_05F5_D679_05F5_D679_05F5, id_length)
}

/// A request whose path may have a channel name in place of an id.
#[derive(Debug)]
pub(crate) struct NamedCall {
    pub(crate) call: Call,
    /// With [`Call::CreateChannel`], the name of the new channel. Otherwise a name that is absent or unconfirmed, in which case
    /// the id in `call` must not be used.
    pub(crate) unresolved: Option<ChannelName>,
}

impl Resources {
    /// Like [`Resources::call`], and also accepts names. A request that closes a stream is a [`Call::Post`].
    #[inline]
    pub(crate) fn named_call(
        self,
        catalogue: &Catalogue,
        method: &Method,
        target: &Target,
    ) -> Result<NamedCall, Problem> {
        match self.released_call(catalogue, method, target) {
            Err(problem) => self.close_call(catalogue, method, target.path()).unwrap_or(Err(problem)),
            call => call,
        }
    }

    /// Returns `None` for the path of any other route.
    #[cold]
    fn close_call(self, catalogue: &Catalogue, method: &Method, path: &str) -> Option<Result<NamedCall, Problem>> {
        let channel = close::channel_of(path)?;
        let id = match channel.contains(':') {
            true => catalogue.find(channel).filter(|id| catalogue.is_confirmed(*id)),
            false => Some(ChannelId::parse(channel, self.id_length)?),
        };
        let allow = Allow::default().with("POST");
        Some(match (method, id) {
            (&Method::POST, Some(id)) => Ok(NamedCall { call: Call::Post(id), unresolved: None }),
            (&Method::POST, None) => ChannelName::parse(channel)
                .map(|name| NamedCall { call: Call::Post(placeholder(self.id_length)), unresolved: Some(name) })
                .map_err(Problem::from),
            (&Method::OPTIONS, _) => Ok(NamedCall { call: Call::Options(allow), unresolved: None }),
            _ => Err(Problem::method_not_allowed(allow)),
        })
    }

    #[inline]
    fn released_call(self, catalogue: &Catalogue, method: &Method, target: &Target) -> Result<NamedCall, Problem> {
        match split_channel(target.path()) {
            Some((name, rest)) if position(name.as_bytes(), b':').is_some() => {
                self.call_by_name(catalogue, method, target, name, rest)
            }
            Some((name, "")) if method == Method::PUT && name != "create" => match self.call(method, target) {
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {
                    self.call_by_name(catalogue, method, target, name, "")
                }
                call => call.map(|call| NamedCall { call, unresolved: None }),
            },
            _ => self.call(method, target).map(|call| NamedCall { call, unresolved: None }),
        }
    }

    fn call_by_name(
        self,
        catalogue: &Catalogue,
        method: &Method,
        target: &Target,
        name: &str,
        rest: &str,
    ) -> Result<NamedCall, Problem> {
        let id = catalogue.find(name).filter(|id| catalogue.is_confirmed(*id));
        if rest.is_empty() && !matches!(*method, Method::GET | Method::HEAD | Method::DELETE) {
            let allow = Allow::default().with("GET").with("DELETE").with("PUT");
            return match *method {
                Method::PUT => Ok(NamedCall { call: Call::CreateChannel, unresolved: Some(ChannelName::parse(name)?) }),
                Method::OPTIONS => Ok(NamedCall { call: Call::Options(allow), unresolved: None }),
                _ => Err(Problem::method_not_allowed(allow)),
            };
        }
        let call = self.call_for(method, target, Some(id.unwrap_or(placeholder(self.id_length))))?;
        // A browser shows the error for an invalid name only if its preflight succeeds.
        let is_resolved = id.is_some() || matches!(call, Call::Options(_));
        Ok(NamedCall { call, unresolved: if is_resolved { None } else { Some(ChannelName::parse(name)?) } })
    }
}

/// Whether `WRS_AUTH_RESOURCES` demands the API token for a request. A rule covers a named channel by its name and by its id.
pub(crate) fn is_request_guarded(config: &Config, catalogue: &Catalogue, method: &Method, path: &str) -> bool {
    let Some(auth) = &config.auth else { return false };
    let (resources, id_length) = (Resources::of(config), config.id_length);
    let is_guarded = |method: &Method, path: &str| {
        guarded_as(method, path, resources).iter().any(|(method, path)| auth.rules.guards(method, path))
    };
    let is_publish_guarded = |publish: String| is_request_guarded(config, catalogue, method, &publish);
    if is_guarded(method, path) || close::as_publish(method, path).is_some_and(is_publish_guarded) {
        return true;
    }
    let Some((channel, rest)) = split_channel(path) else { return false };
    if method == Method::PUT && rest.is_empty() && is_guarded(&Method::POST, "/channels") {
        return ChannelId::parse(channel, id_length).is_none();
    }
    let alias = match ChannelId::parse(channel, id_length) {
        Some(id) => catalogue.name_of(id).map(ChannelName::to_string),
        // The response must not depend on whether the channel exists.
        None if channel.contains(':') => {
            Some(catalogue.find(channel).unwrap_or(placeholder(id_length)).display(id_length).to_string())
        }
        None => None,
    };
    alias.is_some_and(|alias| is_guarded(method, &format!("/channels/{alias}{rest}")))
}

/// Like [`is_request_guarded`], for the request to `/channels/{id}` followed by `suffix` that an operation stands for.
pub(crate) fn is_guarded(
    config: &Config,
    catalogue: &Catalogue,
    method: &Method,
    channel: &ChannelRef,
    suffix: &str,
) -> bool {
    let path = || format!("/channels/{}{suffix}", channel.label(config.id_length));
    config.auth.is_some() && is_request_guarded(config, catalogue, method, &path())
}

/// The channel object, including the fields that the released [`ChannelView`] lacks.
#[derive(Debug)]
pub(crate) struct ChannelObject<'a> {
    pub(crate) view: ChannelView,
    pub(crate) attributes: Option<&'a Attributes>,
    /// Whether its stream has ended.
    pub(crate) is_closed: bool,
    /// `WRS_SEND_BUFFER`.
    pub(crate) send_buffer_max: usize,
    /// The tasks of a work queue, unless the store is unavailable.
    pub(crate) tasks: Option<QueueCounts>,
}

fn put_queue(out: &mut BytesMut, queue: QueueSettings, limits: Retention) {
    for (name, value) in [
        (",\"queue\":{\"lease\":", Some(queue.lease_ms)),
        (",\"attempts\":", queue.attempts.map(u64::from)),
        (",\"backoff\":", Some(queue.backoff_ms)),
        (",\"size\":", Some(limits.size)),
        (",\"bytes\":", Some(limits.bytes)),
    ] {
        out.put_slice(name.as_bytes());
        put_bound(out, value);
    }
    out.put_u8(b'}');
}

fn put_task_counts(out: &mut BytesMut, tasks: Option<QueueCounts>) {
    let Some(QueueCounts { ready, delayed, leased, dead }) = tasks else {
        return out.put_slice(br#","ready":null,"delayed":null,"leased":null,"dead":null"#);
    };
    for (name, count) in
        [(",\"ready\":", ready), (",\"delayed\":", delayed), (",\"leased\":", leased), (",\"dead\":", dead)]
    {
        out.put_slice(name.as_bytes());
        put_decimal(out, count);
    }
}

impl ChannelObject<'_> {
    pub(crate) fn put_list_item(&self, out: &mut BytesMut, is_first: bool, rendering: Rendering) {
        if !is_first {
            out.put_u8(b',');
        }
        self.put(out, rendering);
    }

    fn put(&self, out: &mut BytesMut, rendering: Rendering) {
        let extras = self.attributes.map(|attributes| attributes.extras).unwrap_or_default();
        // A work queue's limits are stored as those of a history, and are shown in `queue`.
        let view = ChannelView { history: self.view.history.filter(|_| extras.queue().is_none()), ..self.view };
        put_channel_fields(out, &view, extras.pattern_name(view.pattern), rendering);
        if let Some(Attributes { name, extras }) = self.attributes {
            if let Some(name) = name {
                out.put_slice(b",\"name\":");
                put_json_text(out, name.as_str());
            }
            out.put_slice(if extras.presence { b",\"presence\":true" } else { b",\"presence\":false" });
            out.put_slice(b",\"slow\":");
            put_json_text(out, extras.slow.as_str());
            out.put_slice(b",\"sendBuffer\":");
            put_decimal(out, extras.send_buffer_bytes(self.send_buffer_max) as u64);
        }
        if extras.closable {
            out.put_slice(b",\"closable\":true");
        }
        if self.is_closed {
            out.put_slice(b",\"closed\":true");
        }
        if extras.storage.is_some() {
            out.put_slice(b",\"durable\":true");
        }
        if let (Some(queue), Some((limits, _))) = (extras.queue(), self.view.history) {
            put_queue(out, queue, limits);
            put_task_counts(out, self.tasks);
        }
        out.put_u8(b'}');
    }

    /// 201 with the token if the channel was just created, and otherwise 200.
    pub(crate) fn response(&self, token: Option<&str>, rendering: Rendering) -> Answer {
        let mut body = BytesMut::with_capacity(CHANNEL_BYTES + token.map_or(0, str::len));
        put_message(
            &mut body,
            if token.is_some() { "Success: the channel was created." } else { "Success: the channel." },
        );
        if let Some(token) = token {
            body.put_slice(b",\"token\":");
            put_json_text(&mut body, token);
        }
        body.put_slice(b",\"data\":");
        self.put(&mut body, rendering);
        body.put_u8(b'}');
        if token.is_none() {
            return Answer::json(StatusCode::OK, body);
        }
        let location = match self.attributes.and_then(|attributes| attributes.name.as_ref()) {
            Some(name) => format!("/channels/{}", name.as_str().replace('|', "%7C")),
            None => format!("/channels/{}", self.view.id.display(rendering.id_length)),
        };
        let mut response = Answer::json(StatusCode::CREATED, body);
        response.fields.push(("Location", location.into()));
        response
    }
}

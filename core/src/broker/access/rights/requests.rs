//! On shard 0: the node's requests to backends. Queries about the same token share them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::limits::{Backend, Pace, UserRates};
use super::questions::WAIT_MAX;
use super::{cache_response, send, unavailable};
use crate::auth::backend_response::{BackendError, BackendResponse, Scope};
use crate::auth::identity::{Identity, Rights, TokenId};
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::base::timers::Timers;
use crate::broker::bus::Bus;
use crate::effect::Effect;
use crate::model::name::ChannelName;
use crate::peer_message::rights::{Query, RightsMessage};
use crate::telemetry::metrics::Counter;
use crate::users::namespaces::Namespaces;
use crate::users::rights_cache::RightsCache;
use crate::users::{NOTHING, backend};
use crate::webhook::{CallId, Url, UrlResponse};

/// The most channels in one request.
const CHANNELS_MAX: usize = 100;
/// How long a request waits for further channels, if its user has caused several just before.
const GATHER_TIME: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
struct Waiter {
    shard: ShardId,
    question: u64,
    deadline: Option<Time>,
}

impl Waiter {
    fn respond(self, bus: &mut Bus, channel: &ChannelName, response: BackendResponse, until: Time) {
        let message = RightsMessage::Response { question: self.question, channel: channel.clone(), response, until };
        send(bus, self.shard, message);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Gathering,
    Queued,
    Sent,
}

#[derive(Debug)]
struct Request {
    identity: Arc<Identity>,
    url: Url,
    timeout: Duration,
    channels: BoxedMap<ChannelName, Vec<Waiter>>,
    /// When it must have started. `None` for a recheck.
    deadline: Option<Time>,
    stage: Stage,
    /// The end of its stage.
    timer: Option<Time>,
}

impl Request {
    /// Clients and rechecks wait under different rules, so they share only requests that have started.
    fn accepts(&self, url: &Url, channel: &ChannelName, waiter: Waiter) -> bool {
        let is_alike = self.deadline.is_some() == waiter.deadline.is_some();
        match self.channels.contains_key(channel) {
            true => self.stage == Stage::Sent || is_alike,
            false => self.stage != Stage::Sent && is_alike && self.channels.len() < CHANNELS_MAX && self.url == *url,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    all: BoxedMap<u64, Request>,
    last: u64,
    by_token: BTreeSet<(TokenId, u64)>,
    /// By URL.
    backends: BoxedMap<String, Backend>,
    rates: UserRates,
    timers: Timers<u64>,
}

impl Requests {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.first()
    }

    /// Whether the node has ever made a request.
    pub(super) fn was_used(&self) -> bool {
        self.last > 0
    }

    /// Call [`Requests::start_queued`] after this and the following methods.
    pub(super) fn ask(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        cache: &RightsCache,
        from: ShardId,
        Query { question, identity, channel, deadline }: Query,
    ) {
        let waiter = Waiter { shard: from, question, deadline };
        match cache.cached(bus.now, &identity, &channel) {
            Some((permissions, until)) => waiter.respond(bus, &channel, Ok(permissions), until),
            None => self.add(bus, namespaces, (&identity, channel), waiter, deadline.is_some()),
        }
    }

    /// `is_metered`: a new request counts towards the user's rate.
    fn add(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        (identity, channel): (&Arc<Identity>, ChannelName),
        waiter: Waiter,
        is_metered: bool,
    ) {
        // The namespaces may have been reloaded since the question was asked. A token that lists its rights gets no others.
        let Some(endpoint) = namespaces.endpoint(&channel).filter(|_| matches!(identity.rights(), Rights::Rules(_)))
        else {
            return waiter.respond(bus, &channel, Ok(NOTHING), bus.now);
        };
        let token = identity.token();
        let of_token = self.by_token.range((token, 0)..=(token, u64::MAX)).map(|(_, number)| *number);
        let shared = of_token.filter_map(|number| Some((number, self.all.get(&number)?)));
        let shared = shared.filter(|(_, request)| request.accepts(&endpoint.url, &channel, waiter));
        let number = match shared.min_by_key(|(_, request)| !request.channels.contains_key(&channel)) {
            Some((number, _)) => number,
            None => match self.admit(bus, identity, waiter, is_metered) {
                Ok(pace) => self.create(bus, identity, &endpoint.url, waiter.deadline, pace),
                Err(error) => return waiter.respond(bus, &channel, Err(error), bus.now),
            },
        };
        if let Some(request) = self.all.get_mut(&number) {
            request.timeout = request.timeout.max(endpoint.timeout);
            request.channels.entry(channel).or_default().push(waiter);
        }
    }

    fn admit(
        &mut self,
        bus: &mut Bus,
        identity: &Identity,
        waiter: Waiter,
        is_metered: bool,
    ) -> Result<Pace, BackendError> {
        if bus.config.authorize.current.is_none() {
            return Err(unavailable(bus, &"WRS_AUTHORIZE_SECRET is not set".into()));
        }
        if waiter.deadline.is_some_and(|deadline| deadline <= bus.now) {
            return Err(unavailable(bus, &not_started()));
        }
        match if is_metered { self.rates.take(bus.now, identity.user()) } else { Pace::AtOnce } {
            Pace::Refused => Err(BackendError::TooOften),
            pace => Ok(pace),
        }
    }

    fn create(&mut self, bus: &Bus, identity: &Arc<Identity>, url: &Url, deadline: Option<Time>, pace: Pace) -> u64 {
        self.last += 1;
        let mut request = Request {
            identity: identity.clone(),
            url: url.clone(),
            timeout: Duration::ZERO,
            channels: BoxedMap::new(),
            deadline,
            stage: Stage::Gathering,
            timer: None,
        };
        self.timers.set(&mut request.timer, self.last, Some(bus.now + GATHER_TIME));
        self.by_token.insert((identity.token(), self.last));
        self.all.insert(self.last, request);
        if pace == Pace::AtOnce {
            self.enqueue(self.last);
        }
        self.last
    }

    fn enqueue(&mut self, number: u64) {
        let Some(request) = self.all.get_mut(&number) else { return };
        request.stage = Stage::Queued;
        self.timers.set(&mut request.timer, number, request.deadline);
        self.backends.entry(request.url.as_str().to_owned()).or_default().enqueue(number, request.deadline.is_none());
    }

    /// Sends the requests that the limits allow.
    pub(super) fn start_queued(&mut self, bus: &mut Bus) {
        for backend in self.backends.values_mut() {
            while let Some((number, request)) =
                backend.start_next().and_then(|number| Some((number, self.all.get_mut(&number)?)))
            {
                request.stage = Stage::Sent;
                self.timers.set(&mut request.timer, number, Some(bus.now + request.timeout));
                let stamp = (format!("msg_{}", bus.env.random.hex(32)), bus.millis());
                let Request { url, identity, channels, .. } = request;
                let request = backend::request(url, &bus.config.authorize, stamp, identity, channels.keys());
                bus.out.emit(Effect::CallUrl { call: CallId::authorization(number), request: Box::new(request) });
            }
        }
    }

    fn remove(&mut self, number: u64) -> Option<Request> {
        let mut request = self.all.remove(&number)?;
        self.timers.set(&mut request.timer, number, None);
        self.by_token.remove(&(request.identity.token(), number));
        if let Some(backend) = self.backends.get_mut(request.url.as_str()) {
            backend.remove(number);
        }
        Some(request)
    }

    pub(super) fn on_response(
        &mut self,
        bus: &mut Bus,
        namespaces: &Namespaces,
        cache: &mut RightsCache,
        number: u64,
        response: Result<UrlResponse, String>,
    ) {
        let Some(request) = self.remove(number) else { return };
        let rights = response.and_then(|response| backend::read_response(&response, request.channels.keys()));
        self.record_outcome(bus, &request.url, rights.as_ref().err().map(String::as_str));
        match rights {
            Ok(rights) => succeed(bus, namespaces, cache, request, rights),
            Err(reason) => fail(bus, request, &reason.into()),
        }
    }

    fn record_outcome(&mut self, bus: &mut Bus, url: &Url, failure: Option<&str>) {
        let counter = if failure.is_some() { Counter::AuthorizeFailed } else { Counter::AuthorizeAnswered };
        bus.metrics().increase(counter, 1);
        if let Some(backend) = self.backends.get_mut(url.as_str()) {
            backend.record_outcome(bus, url, failure);
        }
    }

    /// Ends the stages that are due, for a limited number of requests.
    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        for _ in 0..bus.step_size() {
            let Some(number) = self.timers.pop_due(bus.now) else { return };
            if self.all.get(&number).is_some_and(|request| request.stage == Stage::Gathering) {
                self.enqueue(number);
            } else if let Some(request) = self.remove(number) {
                let mut reason = not_started();
                if request.stage == Stage::Sent {
                    bus.out.emit(Effect::HangUp { call: CallId::authorization(number) });
                    reason = format!("no response within {} ms", request.timeout.as_millis()).into();
                    self.record_outcome(bus, &request.url, Some(&reason));
                }
                fail(bus, request, &reason);
            }
        }
    }

    /// The backend may have decided the requests in flight before its data changed. Their channels in the scope are asked again.
    pub(super) fn discard_in_flight(&mut self, bus: &mut Bus, namespaces: &Namespaces, scope: &Scope) {
        let sent: Vec<u64> = self.backends.values().flat_map(Backend::sent).collect();
        let mut discarded = Vec::new();
        for number in sent {
            if let Some(request) = self.all.get_mut(&number).filter(|request| scope.has_user(request.identity.user())) {
                let channels = request.channels.extract_if(.., |channel, _| scope.has_channel(channel));
                discarded.push((request.identity.clone(), channels.collect()));
            }
        }
        self.add_again(bus, namespaces, discarded);
    }

    /// Starts all requests over, because their URLs may have changed.
    pub(super) fn restart(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        let mut discarded = Vec::new();
        while let Some((number, request)) =
            self.all.keys().next().copied().and_then(|number| Some((number, self.remove(number)?)))
        {
            if request.stage == Stage::Sent {
                bus.out.emit(Effect::HangUp { call: CallId::authorization(number) });
            }
            discarded.push((request.identity, request.channels));
        }
        let is_in_use = |url: &str| namespaces.endpoints().any(|(_, endpoint)| endpoint.url.as_str() == url);
        self.backends.retain(|url, _| is_in_use(url));
        self.add_again(bus, namespaces, discarded);
    }

    fn add_again(&mut self, bus: &mut Bus, namespaces: &Namespaces, discarded: Vec<Discarded>) {
        for (identity, channels) in discarded {
            for (channel, waiters) in channels {
                for waiter in waiters {
                    self.add(bus, namespaces, (&identity, channel.clone()), waiter, false);
                }
            }
        }
    }
}

type Discarded = (Arc<Identity>, BoxedMap<ChannelName, Vec<Waiter>>);

fn not_started() -> Arc<str> {
    format!("the request could not start within {} s", WAIT_MAX.as_secs()).into()
}

fn succeed(
    bus: &mut Bus,
    namespaces: &Namespaces,
    cache: &mut RightsCache,
    request: Request,
    rights: Vec<Permissions>,
) {
    let token_left = Duration::from_millis(request.identity.ends_at().saturating_sub(bus.millis()));
    for ((channel, waiters), permissions) in request.channels.into_iter().zip(rights) {
        let time = namespaces.endpoint(&channel).map_or(Duration::ZERO, |endpoint| endpoint.cache_time(permissions));
        let until = bus.now + time.min(token_left);
        cache_response(bus, cache, &request.identity, &channel, (permissions, until));
        for waiter in waiters {
            waiter.respond(bus, &channel, Ok(permissions), until);
        }
    }
}

fn fail(bus: &mut Bus, request: Request, reason: &Arc<str>) {
    for (channel, waiters) in request.channels {
        for waiter in waiters {
            let error = unavailable(bus, reason);
            waiter.respond(bus, &channel, Err(error), bus.now);
        }
    }
}

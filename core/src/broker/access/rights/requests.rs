//! On shard 0: the node's HTTP requests to the application's authorization backends. Lookups for the same JWT share a request.
//!
//! Clients get an error at a request's `timeout`, but the request stays open as *overdue* if the limits in `places` allow that. Their
//! retries join it, and its late response is cached. A *recheck*, which asks again about connected clients, or a reload discards it like
//! any other request in flight.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::limits::{FailureLog, RequestStart, TimedOutUsers, UserRates};
use super::lookups::WAIT_MAX;
use super::places::{Kind, Places, Start};
use super::{cache_response, send, unavailable};
use crate::auth::backend_response::{BackendError, BackendResponse, Scope};
use crate::auth::identity::{Identity, Rights, TokenId};
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::{Time, earlier};
use crate::base::timers::Timers;
use crate::broker::bus::Bus;
use crate::effect::Effect;
use crate::model::name::ChannelName;
use crate::peer_message::rights::{ChannelLookup, RightsMessage};
use crate::telemetry::metrics::Counter;
use crate::users::backend::OPEN_TIME_MAX;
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
    lookup: u64,
    asked_at: Time,
    /// When the HTTP request for this waiter must have started. `None` for a recheck.
    deadline: Option<Time>,
}

impl Waiter {
    fn respond(self, bus: &mut Bus, channel: &ChannelName, response: BackendResponse, until: Time) {
        let message = RightsMessage::Response { lookup: self.lookup, channel: channel.clone(), response, until };
        send(bus, self.shard, message);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Gathering,
    Queued,
    Sent,
    /// Sent, and past its timeout.
    Overdue,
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
    sent_at: Option<Time>,
    /// The end of its stage, or of the wait of a client that has joined it while it was overdue.
    timer: Option<Time>,
}

impl Request {
    /// Clients and rechecks wait under different rules, so they share only requests that have started. An overdue one may hang, so a
    /// recheck does not wait for it.
    fn accepts(&self, url: &Url, channel: &ChannelName, waiter: Waiter) -> bool {
        let is_alike = self.deadline.is_some() == waiter.deadline.is_some();
        match self.channels.contains_key(channel) {
            true => self.stage == Stage::Sent || is_alike,
            false => self.sent_at.is_none() && is_alike && self.channels.len() < CHANNELS_MAX && self.url == *url,
        }
    }

    fn no_response(&self) -> Arc<str> {
        format!("no response within {} ms", self.timeout.as_millis()).into()
    }

    /// Sends an error to the waiters that `is_due` selects. The channels stay, so that a late response is cached.
    fn fail_waiters(&mut self, bus: &mut Bus, reason: &Arc<str>, is_due: impl Fn(&Waiter) -> bool) {
        for (channel, waiters) in self.channels.iter_mut() {
            for waiter in waiters.extract_if(.., |waiter| is_due(waiter)) {
                let error = unavailable(bus, reason);
                waiter.respond(bus, channel, Err(error), bus.now);
            }
        }
    }

    fn fail(&mut self, bus: &mut Bus, reason: &Arc<str>) {
        self.fail_waiters(bus, reason, |_| true);
    }

    fn is_overtaken(&self, places: &Places) -> bool {
        self.sent_at.is_some_and(|sent_at| places.is_overtaken(sent_at, self.timeout))
    }

    /// When wrs stops waiting for a late response.
    fn ends_at(&self) -> Option<Time> {
        self.sent_at.map(|sent_at| sent_at + OPEN_TIME_MAX)
    }

    /// The timer of an overdue request. Each channel's waiters are in the order of their arrival.
    fn overdue_timer(&self) -> Option<Time> {
        let first = self.channels.values().filter_map(|waiters| waiters.first()).map(|waiter| waiter.asked_at).min();
        earlier(first.map(|asked_at| asked_at + self.timeout), self.ends_at())
    }
}

#[derive(Debug, Default)]
struct Backend {
    places: Places,
    timed_out: TimedOutUsers,
    log: FailureLog,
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
        ChannelLookup { lookup, identity, channel, deadline }: ChannelLookup,
    ) {
        let waiter = Waiter { shard: from, lookup, asked_at: bus.now, deadline };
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
        // The namespaces may have been reloaded since the lookup began. A token that lists its rights gets no others.
        let Some(endpoint) = namespaces.endpoint(&channel).filter(|_| matches!(identity.rights(), Rights::Rules(_)))
        else {
            return waiter.respond(bus, &channel, Ok(NOTHING), bus.now);
        };
        let shared = self.of_token(identity.token());
        let shared = shared.filter(|(_, request)| request.accepts(&endpoint.url, &channel, waiter));
        let number = match shared.min_by_key(|(_, request)| !request.channels.contains_key(&channel)) {
            Some((number, _)) => number,
            None => match self.admit(bus, identity, waiter, is_metered) {
                Ok(start) => self.create(bus, identity, &endpoint.url, waiter.deadline, start),
                Err(error) => return waiter.respond(bus, &channel, Err(error), bus.now),
            },
        };
        if let Some(request) = self.all.get_mut(&number) {
            request.timeout = request.timeout.max(endpoint.timeout);
            request.channels.entry(channel).or_default().push(waiter);
            if request.stage == Stage::Overdue {
                let at = earlier(request.timer, Some(bus.now + request.timeout));
                self.timers.set(&mut request.timer, number, at);
            }
        }
    }

    fn of_token(&self, token: TokenId) -> impl Iterator<Item = (u64, &Request)> {
        let numbers = self.by_token.range((token, 0)..=(token, u64::MAX)).map(|(_, number)| *number);
        numbers.filter_map(|number| Some((number, self.all.get(&number)?)))
    }

    fn admit(
        &mut self,
        bus: &mut Bus,
        identity: &Identity,
        waiter: Waiter,
        is_metered: bool,
    ) -> Result<RequestStart, BackendError> {
        if bus.config.authorize.current.is_none() {
            return Err(unavailable(bus, &"WRS_AUTHORIZE_SECRET is not set".into()));
        }
        if waiter.deadline.is_some_and(|deadline| deadline <= bus.now) {
            return Err(unavailable(bus, &not_started()));
        }
        match if is_metered { self.rates.take(bus.now, identity.user()) } else { RequestStart::AtOnce } {
            RequestStart::Refused => Err(BackendError::TooOften),
            start => Ok(start),
        }
    }

    fn create(
        &mut self,
        bus: &Bus,
        identity: &Arc<Identity>,
        url: &Url,
        deadline: Option<Time>,
        start: RequestStart,
    ) -> u64 {
        self.last += 1;
        let mut request = Request {
            identity: identity.clone(),
            url: url.clone(),
            timeout: Duration::ZERO,
            channels: BoxedMap::new(),
            deadline,
            stage: Stage::Gathering,
            sent_at: None,
            timer: None,
        };
        self.timers.set(&mut request.timer, self.last, Some(bus.now + GATHER_TIME));
        self.by_token.insert((identity.token(), self.last));
        self.all.insert(self.last, request);
        if start == RequestStart::AtOnce {
            self.enqueue(bus.now, self.last);
        }
        self.last
    }

    fn enqueue(&mut self, now: Time, number: u64) {
        let Some(request) = self.all.get_mut(&number) else { return };
        request.stage = Stage::Queued;
        self.timers.set(&mut request.timer, number, request.deadline);
        let backend = self.backends.entry(request.url.as_str().to_owned()).or_default();
        let kind = match request.deadline {
            None => Kind::Recheck,
            Some(_) if backend.timed_out.contains(now, request.identity.user()) => Kind::Retry,
            Some(_) => Kind::First,
        };
        backend.places.enqueue(number, kind);
    }

    /// Sends the requests that the limits allow.
    pub(super) fn start_queued(&mut self, bus: &mut Bus) {
        while let Some(Start { number, replaces }) =
            self.backends.values_mut().find_map(|backend| backend.places.start_next())
        {
            if let Some(overdue) = replaces {
                self.give_up(bus, overdue);
            }
            let Some(request) = self.all.get_mut(&number) else { continue };
            request.stage = Stage::Sent;
            request.sent_at = Some(bus.now);
            self.timers.set(&mut request.timer, number, Some(bus.now + request.timeout));
            let stamp = (format!("msg_{}", bus.env.random.hex(32)), bus.millis());
            let Request { url, identity, channels, .. } = request;
            let request = backend::request(url, &bus.config.authorize, stamp, identity, channels.keys());
            bus.out.emit(Effect::CallUrl { call: CallId::authorization(number), request: Box::new(request) });
        }
    }

    fn remove(&mut self, number: u64) -> Option<Request> {
        let mut request = self.all.remove(&number)?;
        self.timers.set(&mut request.timer, number, None);
        self.by_token.remove(&(request.identity.token(), number));
        if let Some(backend) = self.backends.get_mut(request.url.as_str()) {
            backend.places.remove(number);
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
        let Some(mut request) = self.remove(number) else { return };
        let is_late = request.stage == Stage::Overdue;
        let rights = response.and_then(|response| backend::read_response(&response, request.channels.keys()));
        if let (Some(sent_at), Some(backend)) = (request.sent_at, self.backends.get_mut(request.url.as_str())) {
            if is_late {
                backend.places.lower_limit();
            }
            if rights.is_ok() {
                backend.places.on_valid_response(sent_at, is_late);
                if !is_late {
                    backend.timed_out.remove(request.identity.user());
                }
            }
        }
        // An overdue request was counted at its timeout.
        if !is_late {
            self.record_outcome(bus, &request.url, rights.as_ref().err().map(String::as_str));
        }
        let url = request.url.clone();
        match rights {
            Ok(rights) => {
                self.supersede_earlier(&mut request);
                succeed(bus, namespaces, cache, request, rights);
            }
            Err(reason) => request.fail(bus, &reason.into()),
        }
        self.give_up_overtaken(bus, &url);
    }

    fn give_up_overtaken(&mut self, bus: &mut Bus, url: &Url) {
        let Some(Backend { places, .. }) = self.backends.get(url.as_str()) else { return };
        let is_overtaken = |number: &u64| self.all.get(number).is_some_and(|request| request.is_overtaken(places));
        for number in places.overdue().filter(is_overtaken).collect::<Vec<_>>() {
            self.give_up(bus, number);
        }
    }

    /// Removes this request's channels from the earlier requests for the same token, and takes over their waiters. Otherwise a late
    /// response could replace what a recheck has just learned.
    fn supersede_earlier(&mut self, request: &mut Request) {
        let sent = self.of_token(request.identity.token()).filter_map(|(number, other)| Some((number, other.sent_at?)));
        let before = sent.filter(|(_, sent_at)| Some(*sent_at) <= request.sent_at);
        for number in before.map(|(number, _)| number).collect::<Vec<_>>() {
            let Some(other) = self.all.get_mut(&number) else { continue };
            for (channel, waiters) in request.channels.iter_mut() {
                waiters.extend(other.channels.remove(channel).unwrap_or_default());
            }
        }
    }

    fn record_outcome(&mut self, bus: &mut Bus, url: &Url, failure: Option<&str>) {
        let counter = if failure.is_some() { Counter::AuthorizeFailed } else { Counter::AuthorizeAnswered };
        bus.metrics().increase(counter, 1);
        if let Some(backend) = self.backends.get_mut(url.as_str()) {
            backend.log.record_outcome(bus, url, failure);
        }
    }

    /// Ends the stages that are due, for a limited number of requests.
    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        for _ in 0..bus.step_size() {
            let Some(number) = self.timers.pop_due(bus.now) else { return };
            let Some(request) = self.all.get_mut(&number) else { continue };
            if matches!(request.stage, Stage::Queued | Stage::Sent)
                && let Some(backend) = self.backends.get_mut(request.url.as_str())
            {
                backend.timed_out.insert(bus.now, request.identity.user());
            }
            match request.stage {
                Stage::Gathering => self.enqueue(bus.now, number),
                Stage::Queued => {
                    request.fail(bus, &not_started());
                    self.remove(number);
                }
                Stage::Sent => self.on_timeout(bus, number),
                Stage::Overdue if request.ends_at() <= Some(bus.now) => self.give_up(bus, number),
                Stage::Overdue => {
                    let (now, timeout, reason) = (bus.now, request.timeout, request.no_response());
                    request.fail_waiters(bus, &reason, |waiter| waiter.asked_at + timeout <= now);
                    let at = request.overdue_timer();
                    self.timers.set(&mut request.timer, number, at);
                }
            }
        }
    }

    fn on_timeout(&mut self, bus: &mut Bus, number: u64) {
        let Some(request) = self.all.get_mut(&number) else { return };
        let (url, reason) = (request.url.clone(), request.no_response());
        let places = self.backends.get_mut(url.as_str()).map(|backend| &mut backend.places);
        if places
            .is_some_and(|places| !request.is_overtaken(places) && places.keep_overdue(number, request.identity.user()))
        {
            request.stage = Stage::Overdue;
            request.fail(bus, &reason);
            let at = request.ends_at();
            self.timers.set(&mut request.timer, number, at);
        } else {
            self.give_up(bus, number);
        }
        self.record_outcome(bus, &url, Some(&reason));
    }

    /// Cancels a request that has passed its timeout.
    fn give_up(&mut self, bus: &mut Bus, number: u64) {
        let Some(mut request) = self.remove(number) else { return };
        bus.out.emit(Effect::HangUp { call: CallId::authorization(number) });
        let reason = request.no_response();
        request.fail(bus, &reason);
    }

    /// The backend may have decided the requests in flight before its data changed. Their channels in the scope are asked again.
    pub(super) fn discard_in_flight(&mut self, bus: &mut Bus, namespaces: &Namespaces, scope: &Scope) {
        let sent: Vec<u64> = self.backends.values().flat_map(|backend| backend.places.sent()).collect();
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
            if request.sent_at.is_some() {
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

//! Requests over HTTP: admission, the call, the answer.
//!
//! The checks have a fixed order: a guarded request is refused before anybody learns whether its body can be
//! read or its channel exists.

use std::net::IpAddr;

use ::http::StatusCode;

use super::Shard;
use super::backpressure::ALWAYS_ACCEPTED;
use super::carrier::{Carrier, NUMBERED};
use super::changes::Change;
use super::clients::Wishes;
use super::passes::Access;
use super::surveys::{Purpose, view};
use crate::action::Actions;
use crate::auth::admission::{Credentials, Verdict, client_address};
use crate::base::cursor::{Cursor, Since};
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::model::catalogue::{Command, Entry, Removal};
use crate::peer::Tally;
use crate::rest::{self, Answer, AskWorker, Call, Cors, CreateChannel, Posted, Problem, RETRY_AFTER, Rendering};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{CONTENT_TYPE, Counter, Limit, Metrics};
use crate::transport::session::{Request, Session, Step};
use crate::wire::handshake::{self, Outcome as Handshake, Upgrade};
use crate::wire::http::{self, Dated, FieldName, Fields, RequestHead, Terms, ascii};

impl Shard {
    /// Reads up to one request: how many bytes were used up, 0 when more are needed.
    pub(super) fn read_request(&mut self, now: Time, session: &mut Session, bytes: &[u8], out: &mut Actions) -> usize {
        let (used, step) = session.read_request(now, bytes, &self.http_limits, |head| self.body_max(head));
        match step {
            Step::More => {}
            Step::Continue => {
                session.owes_from(now);
                self.router.metrics.answered(100);
                self.send(session, bytes::Bytes::from_static(http::CONTINUE), out);
            }
            Step::Request(request) => self.request(now, session, *request, out),
            Step::Refused(fault) => {
                self.count_fault(now, session.from, fault, out);
                session.cors = Cors::Silent;
                let problem = Problem::of_fault(fault, &self.http_limits);
                self.answer_problem(now, session, Terms::UNREADABLE, problem, out);
            }
        }
        used
    }

    /// How many bytes the body of a request may have. A message may be longer than other bodies, for those who may send it.
    fn body_max(&self, head: &RequestHead) -> usize {
        let path = head.target.path();
        if !self.config.pusher.is_empty() && path.starts_with("/apps/") && self.is_signed_by_backend(head) {
            return self.config.message_bytes_max;
        }
        if !(path.ends_with("/messages") || path.ends_with("/requests")) {
            return self.config.body_bytes_max;
        }
        match self.resources.call(&head.method, &head.target) {
            Ok(Call::Post(id) | Call::Ask(id)) if self.may_send(id, head).is_ok() => self.config.message_bytes_max,
            _ => self.config.body_bytes_max,
        }
    }

    fn problem_of_body(&self, fault: http::HttpFault, call: &Call) -> Problem {
        if fault == http::HttpFault::BodyTooLong && matches!(call, Call::Post(_) | Call::Ask(_)) {
            let limit = self.config.message_bytes_max;
            let detail = format!("The message is too large. The limit is {limit} bytes (WRS_MAX_MESSAGE_SIZE).");
            return Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail);
        }
        Problem::of_fault(fault, &self.http_limits)
    }

    fn count_fault(&mut self, now: Time, from: IpAddr, fault: http::HttpFault, out: &mut Actions) {
        let status = fault.status();
        match status {
            StatusCode::PAYLOAD_TOO_LARGE => self.limit_reached(now, Limit::BodySize, out),
            StatusCode::URI_TOO_LONG | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => {
                self.limit_reached(now, Limit::HeaderSize, out);
            }
            _ => {}
        }
        self.router.metrics.add(Counter::HttpFaults, 1);
        self.report(Event::HttpFault { from, status: status.as_u16(), why: fault.detail() }, out);
    }

    fn request(&mut self, now: Time, session: &mut Session, request: Request<RequestHead>, out: &mut Actions) {
        let Request { head, body } = request;
        let mut terms = Terms::of(&head);
        if let Err(fault) = body {
            self.count_fault(now, session.from, fault, out);
        }
        if body.is_err() || self.is_draining() || session.is_visitor {
            terms = terms.closing();
        }
        match self.call(now, session, &head, &body, terms, out) {
            Ok(Some(answer)) => self.answer(now, session, terms, &answer, out),
            Ok(None) => {}
            Err(problem) if problem.is_temporary() && rest::wants_events(&head) => {
                self.count_refusal(session, problem.status, out);
                self.tell_to_come_again(now, session, terms, out);
            }
            Err(problem) => self.answer_problem(now, session, terms, problem, out),
        }
    }

    /// Checks a request and does what it asks for. `None`: the answer comes later.
    fn call(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        body: &Result<bytes::Bytes, http::HttpFault>,
        terms: Terms,
        out: &mut Actions,
    ) -> Result<Option<Answer>, Problem> {
        let call = self.admit(now, session, head, body, out)?;
        let nothing = bytes::Bytes::new();
        let body = body.as_ref().unwrap_or(&nothing);
        let conn = session.conn;
        let from = self.address_of(session.from, head);
        if call.is_a_change() && !self.is_serving(now) {
            self.refuse_change(conn, terms, out);
            return Ok(None);
        }
        if call.is_about_channels() && !self.is_serving(now) {
            let why = self.disk_trouble.map(|trouble| {
                format!("This node's disk {trouble}, so the node cannot serve channels. Retry on another node.")
            });
            let why = why.unwrap_or_else(|| {
                "This node cannot reach the cluster leader. Retry later or on another node.".to_owned()
            });
            return Err(Problem::unavailable(why, RETRY_AFTER));
        }
        if body.len() > ALWAYS_ACCEPTED && self.intake.is_congested() {
            return Err(self.memory_exhausted(now, out));
        }
        match call {
            // Link previews and crawlers send HEAD, which must change nothing.
            Call::BrowserCreate | Call::BrowserDelete(_) if terms.head_only => {
                let problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "This URL makes a change. Use GET.");
                return Err(problem.with("Allow", "GET, OPTIONS"));
            }
            Call::CreateChannel => {
                let wanted = CreateChannel::from_request(&head.headers, body)?;
                self.create(conn, terms, from, &wanted, out)?;
            }
            Call::BrowserCreate => {
                let wanted = CreateChannel::from_query(head.target.query())?;
                self.create(conn, terms, from, &wanted, out)?;
            }
            Call::ListChannels { after, limit } => self.list(now, session, terms, after, limit, out),
            Call::GetChannel(id) => {
                let has_history = self.channel(id)?.channel.history.is_some();
                self.survey(Purpose::Get { conn, terms, has_history }, vec![id], out);
            }
            Call::DeleteChannel(id) | Call::BrowserDelete(id) => {
                self.channel(id)?;
                self.check_disk()?;
                let command = Command::Delete { id, why: Removal::Deleted };
                self.propose(Change::Delete { conn, terms }, command, None, out);
            }
            Call::Connect(id) => {
                let asked = self.connect(now, session, head, id, (terms, from), out);
                if let Err(problem) = &asked {
                    self.count_refusal(session, problem.status, out);
                }
                asked?;
            }
            Call::Read(id) | Call::Events(id) | Call::Stream(id) => {
                return self.read_or_stream(now, session, head, (&call, id), (terms, from), out);
            }
            Call::Post(id) => {
                let access = self.may_send(id, head)?;
                let posted = Posted::read(&head.headers, body.clone())?;
                return self.post(now, (conn, terms), id, access, posted, out);
            }
            Call::Ask(id) => {
                let access = self.may_send(id, head)?;
                let ask = AskWorker::read(head.target.query(), body)?;
                self.ask_workers(now, (conn, terms), id, access, ask, out)?;
            }
            Call::Hooks(id, what) => {
                self.ask_about_hooks(now, (session, terms), (head, body), (id, what), out)?;
            }
            Call::CreateToken(id) => self.create_token((conn, terms), id, (head, body), out)?,
            Call::ListTokens(id) => return self.list_tokens(id, head, body).map(Some),
            Call::RevokeToken(id, pass) => self.revoke_token((conn, terms), (id, pass), (head, body), out)?,
            Call::Pusher(call) => return self.serve_pusher(now, session, (head, body), call, (terms, from), out),
            Call::Reset => {
                self.check_disk()?;
                self.propose(Change::Reset { conn, terms }, Command::Reset, None, out);
            }
            Call::Metrics => self.measure(conn, terms, out),
            Call::Cluster | Call::Readyz | Call::Join { .. } | Call::RemoveNode(_) | Call::Recover => {
                let (about, what) = self.operation(&call)?;
                self.ask_control(conn, terms, about, what, out);
            }
            Call::Page(page) => return Ok(Some(Answer::page(&self.pages, self.pages.get(page), &head.headers))),
            Call::DocsAsset(name) => {
                let asset = self.pages.docs_asset(&name).ok_or(Problem::not_found("File not found."))?;
                return Ok(Some(Answer::page(&self.pages, asset, &head.headers)));
            }
            Call::Healthz => return Ok(Some(Answer::message("Success: the node is alive."))),
            Call::Options(allow) => return Ok(Some(rest::options(allow, head, &session.cors))),
        }
        Ok(None)
    }

    /// What a request asks for, if it may be asked.
    fn admit(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        body: &Result<bytes::Bytes, http::HttpFault>,
        out: &mut Actions,
    ) -> Result<Call, Problem> {
        session.cors = Cors::Silent;
        session.cors = rest::check_origin(head, &self.config.cors_origins, self.resources)?;
        self.check_api_token(head, body.as_deref().unwrap_or_default())?;
        let call = self.resources.call(rest::effective_method(head), &head.target)?;
        if let Err(fault) = body {
            if let Call::Post(id) | Call::Ask(id) = call {
                self.may_send(id, head)?;
            }
            return Err(self.problem_of_body(*fault, &call));
        }
        if session.is_visitor {
            self.check_visitor(now, session, &call, out)?;
        }
        Ok(call)
    }

    /// The rules of `WRS_AUTH_RESOURCES`: one of them covers one of the things that the request does, so one of its
    /// tokens must be the API's.
    fn check_api_token(&self, head: &RequestHead, body: &[u8]) -> Result<(), Problem> {
        let Some(auth) = &self.config.auth else { return Ok(()) };
        if rest::is_preflight(head) {
            return Ok(());
        }
        let deeds = rest::guarded_as(&head.method, head.target.path(), self.resources);
        if !deeds.iter().any(|(method, path)| auth.rules.guards(method, path)) {
            return Ok(());
        }
        let mut credentials = Credentials::of(head.target.query(), &head.headers);
        credentials.add_body(body);
        if credentials.open_api(&auth.token) {
            return Ok(());
        }
        Err(Problem::unauthorized(match credentials.offer_api() {
            true => "The API token is invalid.",
            false => {
                "This endpoint requires the API token. Pass it as \"Authorization: Bearer TOKEN\" or as ?auth=TOKEN."
            }
        }))
    }

    fn address_of(&self, peer: IpAddr, head: &RequestHead) -> IpAddr {
        if self.config.trusted_proxies.is_empty() {
            return peer;
        }
        let forwarded = head.headers.all(FieldName::XForwardedFor);
        client_address(peer, forwarded, &self.config.trusted_proxies)
    }

    pub(super) fn channel(&self, id: ChannelId) -> Result<&Entry, Problem> {
        self.catalogue.get(id).ok_or_else(Problem::no_channel)
    }

    /// The survey for `GET /channels/{id}` is complete.
    pub(super) fn answer_get(
        &mut self,
        now: Time,
        conn: ConnId,
        terms: Terms,
        id: ChannelId,
        shown: (Tally, Option<Cursor>),
        out: &mut Actions,
    ) {
        let answer =
            self.channel(id).map(|entry| Answer::channel(&view(now, id, &entry.channel, shown), self.rendering()));
        self.answer_later(now, conn, terms, answer, out);
    }

    /// All shards have told their figures.
    pub(super) fn answer_metrics(&mut self, now: Time, conn: ConnId, terms: Terms, sum: &Metrics, out: &mut Actions) {
        let mut text = String::new();
        sum.write(&mut text);
        let answer = Answer::body(CONTENT_TYPE, text.into());
        self.answer_later(now, conn, terms, Ok(answer), out);
    }

    pub(super) fn answer_later(
        &mut self,
        now: Time,
        conn: ConnId,
        terms: Terms,
        answer: Result<Answer, Problem>,
        out: &mut Actions,
    ) {
        let Some(mut session) = self.sessions.take(conn) else { return };
        match answer {
            Ok(answer) => self.answer(now, &mut session, terms, &answer, out),
            Err(problem) => self.answer_problem(now, &mut session, terms, problem, out),
        }
        self.go_on(now, &mut session, out);
        self.put_back(session);
    }

    fn answer_problem(&mut self, now: Time, session: &mut Session, terms: Terms, problem: Problem, out: &mut Actions) {
        self.answer(now, session, terms, &problem.answer(), out);
    }

    /// Answers the request that is open. The caller goes on with what waits behind it.
    pub(super) fn answer(
        &mut self,
        now: Time,
        session: &mut Session,
        terms: Terms,
        answer: &Answer,
        out: &mut Actions,
    ) {
        self.router.metrics.answered(answer.status.as_u16());
        let terms = if self.is_draining() { terms.closing() } else { terms };
        let (bytes, shared_body) = answer.encode_shared(Dated { terms, date: &self.date }, &session.cors);
        session.owes_from(now);
        self.send(session, bytes, out);
        if let Some(body) = shared_body {
            self.send(session, body, out);
        }
        if terms.keep_alive {
            session.answered(now);
        } else {
            self.finish(now, session, out);
        }
    }

    /// A head or body took too long.
    pub(super) fn answer_late(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        session.cors = Cors::Silent;
        let problem =
            Problem::new(StatusCode::REQUEST_TIMEOUT, "The request was not received in time (WRS_HANDSHAKE_TIMEOUT).");
        self.answer_problem(now, session, session.late_terms(), problem, out);
    }

    /// Checks the handshake, in the order that the API guide gives, and then asks for a seat.
    fn connect(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        id: ChannelId,
        asker: (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        let access = self.may_connect(id, head)?;
        let upgrade = self.upgrade(head)?;
        let protocol = handshake::choose_subprotocol(&upgrade.subprotocols).map(str::to_owned);
        // Messages that begin with their cursors are not compressed: each reader would need a table of its own for nothing.
        let deflate = upgrade.deflate.filter(|_| protocol.as_deref() != Some(NUMBERED));
        let carrier = Carrier::Socket { accept: upgrade.accept, protocol, deflate };
        self.join(now, session, head, (id, carrier, access), asker, out)
    }

    /// What a request says that opens a WebSocket.
    pub(super) fn upgrade<'h>(&self, head: &'h RequestHead) -> Result<Upgrade<'h>, Problem> {
        match handshake::parse(&head.method, head.version, &head.headers, self.config.deflate) {
            Handshake::Upgrade(upgrade) => Ok(upgrade),
            Handshake::NotUpgrade => Err(Problem::upgrade_required(handshake::NO_UPGRADE)),
            Handshake::OldHttp => Err(Problem::upgrade_required(handshake::OLD_HTTP)),
            Handshake::BadVersion => Err(Problem::upgrade_required("Only WebSocket version 13 is supported.")),
            Handshake::Bad(why) => Err(Problem::bad_request(format!("Invalid WebSocket handshake: {why}."))),
        }
    }

    /// Enforces `WRS_ALLOWED_ORIGINS`.
    pub(super) fn check_client_origin(&self, head: &RequestHead) -> Result<(), Problem> {
        if let Some(origin) = head.headers.first(FieldName::Origin)
            && !ascii(origin).is_some_and(|origin| rest::is_let_in(origin, head, &self.config.allowed_origins))
        {
            return Err(Problem::forbidden("This origin is not allowed to connect. Add it to WRS_ALLOWED_ORIGINS."));
        }
        Ok(())
    }

    /// Asks for a seat, in whatever way messages are to be carried.
    pub(super) fn join(
        &mut self,
        now: Time,
        session: &mut Session,
        head: &RequestHead,
        (id, carrier, access): (ChannelId, Carrier, Access),
        (terms, from): (Terms, IpAddr),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        let query = head.target.query();
        let (echo, pull) = (rest::switch(query, "echo")?, rest::switch(query, "pull")?);
        self.check_client_origin(head)?;
        if self.is_draining() {
            return Err(Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER));
        }
        let slot = self.place(id).ok_or_else(Problem::no_channel)?;
        // Without a history there is nothing to begin with, whatever the request says. A WebSocket has never been refused there for what
        // stands in this parameter; a stream is told of a mistake.
        let has_history = self.router.roster.at(slot).is_some_and(|local| local.reading.is_some());
        let may_say = has_history || matches!(carrier, Carrier::Stream { .. });
        let since = if may_say { rest::since(query, &head.headers)? } else { None };
        let pull = pull.unwrap_or(true) && access.may.receive;
        let (echo, since) = (echo.unwrap_or(true), since.unwrap_or(Since::Now));
        self.apply_for_seat(now, session, id, slot, Wishes { from, terms, carrier, access, echo, pull, since }, out);
        Ok(())
    }

    /// A client that asked for a seat gets none. The caller puts the session back.
    pub(super) fn turn_away(
        &mut self,
        now: Time,
        session: &mut Session,
        (terms, form): (Terms, Form),
        verdict: Verdict,
        out: &mut Actions,
    ) {
        let (limit, problem) = match verdict {
            Verdict::NodeFull => (
                Some(Limit::Clients),
                Problem::unavailable(
                    "The node has reached its client limit (WRS_MAX_CLIENTS). Retry later or on another node.",
                    RETRY_AFTER,
                ),
            ),
            Verdict::ChannelFull => (
                Some(Limit::ChannelClients),
                Problem::too_many("The channel has reached its client limit (clientLimit). Retry later.", RETRY_AFTER),
            ),
            Verdict::AddressFull => (
                Some(Limit::ClientsPerAddress),
                Problem::too_many(
                    "This address has reached its client limit (WRS_MAX_CLIENTS_PER_ADDRESS). Close another connection first.",
                    RETRY_AFTER,
                ),
            ),
            Verdict::Undecided => {
                (None, Problem::unavailable("The channel is temporarily unavailable. Retry later.", RETRY_AFTER))
            }
            Verdict::Absent | Verdict::Seated => (None, Problem::no_channel()),
        };
        if let Some(limit) = limit {
            self.limit_reached(now, limit, out);
        }
        self.count_refusal(session, problem.status, out);
        if matches!(form, Form::Events { .. }) && problem.is_temporary() {
            return self.tell_to_come_again(now, session, terms, out);
        }
        self.answer_problem(now, session, terms, problem, out);
        self.go_on(now, session, out);
    }

    pub(super) fn count_refusal(&mut self, session: &Session, status: StatusCode, out: &mut Actions) {
        self.router.metrics.refused(status.as_u16());
        self.report(Event::ClientRefused { from: session.from, status: status.as_u16() }, out);
    }

    pub(super) fn rendering(&self) -> Rendering {
        Rendering { id_length: self.config.id_length, port: self.public_port }
    }
}

//! A request for a tunnel, from its checks until its target is connected.
//!
//! A tunnel uses two sockets, so it is admitted as two clients. Only then is its target dialed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::BytesMut;

use super::{ID, Tunnel, Tunnels};
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::auth::grant::{Denied, Intent};
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::access::rights::Hold;
use crate::broker::bus::interface::{Admitted, Key, Notification, Sink, Subscribing, Tag};
use crate::broker::router::Sender;
use crate::codec::handshake;
use crate::effect::Effect;
use crate::protocol::io::Io;
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, authenticate, shutting_down};
use crate::settings;
use crate::transport::{ClientInfo, ClientOptions};

/// How long admission and connecting may take together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The subprotocol that websockify's clients offer.
const SUBPROTOCOL: &str = "binary";

#[derive(Debug)]
pub(super) struct Opening {
    conn: ConnId,
    from: IpAddr,
    tunnel: settings::Tunnel,
    identity: Option<Arc<Identity>>,
    has_api_token: bool,
    is_text: bool,
    accept: [u8; 28],
    subprotocol: Option<String>,
    /// The clients that have been admitted so far, and the request for the next.
    admitted: Vec<Sender>,
    admission: Option<Key>,
}

impl Tunnels {
    /// `GET /tunnels/{name}`.
    pub(in crate::protocol) fn open(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        tunnels: &[settings::Tunnel],
        name: &str,
    ) -> Result<(), Problem> {
        let principal = authenticate(io, request.head)?;
        request.check_new_client(&io.cx)?;
        let identity = principal.identity().cloned();
        let has_api_token = principal.has_api_token();
        let mut is_allowed = has_api_token;
        let mut hold = None;
        if !has_api_token && let Some(right) = settings::Tunnel::right(name) {
            let decision = match io.broker.decide(identity.as_deref(), &right, Intent::Connect) {
                Err(Denied::Unanswered) => return parked.ask_backend(io, request, right),
                decision => decision?,
            };
            is_allowed = decision.permissions == Permissions::ALL;
            let held = identity.clone().zip(decision.backend_rights);
            hold = held.map(|(identity, backend_rights)| Hold {
                identity,
                channel: right,
                response: Some(backend_rights),
                needs: Permissions::ALL,
            });
        }
        if !is_allowed {
            return Err(match identity {
                Some(_) => Problem::forbidden("The token lacks the rights to receive and send on \"tunnel:NAME\"."),
                None if principal.has_other_token() => Problem::unauthorized(
                    "The token is neither the API token nor a JWT. In a URL, pass the API token as ?auth=.",
                )
                .because(Reason::ApiToken),
                None => Problem::unauthorized(
                    "A token is required: the API token, or a JWT with rights on \"tunnel:NAME\".",
                )
                .because(Reason::ApiToken),
            });
        }
        let tunnel = tunnels.iter().find(|tunnel| tunnel.name == name).cloned();
        let tunnel = tunnel.ok_or(Problem::not_found("Tunnel not found. It must be listed in WRS_TUNNELS."))?;
        let upgrade = request.upgrade(io.cx.config)?;
        let is_text = opt::TEXT.in_query(request.query()).switch()?;
        let offered = upgrade.subprotocols.iter().copied().find(|offered| *offered == SUBPROTOCOL);
        let subprotocol = offered.or_else(|| handshake::choose_subprotocol(&upgrade.subprotocols)).map(str::to_owned);
        let conn = request.conn();
        let key = io.broker.next_key(&mut io.cx);
        io.defer(request.stream, Tag { adapter: ID, key }, ChannelId::NONE, io.cx.now + CONNECT_TIMEOUT);
        if let Some(identity) = &identity {
            io.broker.watch_user(&mut io.cx, conn, identity);
        }
        io.broker.set_hold(conn.into(), hold);
        let opening = Opening {
            conn,
            from: request.from,
            tunnel,
            identity,
            has_api_token,
            is_text: is_text == Some(true),
            accept: upgrade.accept,
            subprotocol,
            admitted: Vec::new(),
            admission: None,
        };
        self.openings.insert(key, opening);
        self.advance(io, key, None);
        Ok(())
    }

    /// Asks for the next admission, or dials after the second.
    fn advance(&mut self, io: &mut Io, key: Key, admitted: Option<Admitted>) {
        let Some(opening) = self.openings.get_mut(&key) else { return };
        opening
            .admitted
            .extend(admitted.map(|admitted| io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(None)).0));
        if opening.admitted.len() == 2 {
            opening.admission = None;
            let address = opening.tunnel.target.clone();
            return io.cx.out.emit(Effect::Connect { attempt: key.0, address, timeout: CONNECT_TIMEOUT });
        }
        match io.broker.connect(&mut io.cx, ID, ChannelId::NONE, opening.from) {
            Subscribing::Admitted(admitted) => self.advance(io, key, Some(admitted)),
            Subscribing::Pending(admission) => {
                opening.admission = Some(admission);
                self.admissions.insert(admission, key);
            }
        }
    }

    pub(super) fn on_admission(&mut self, io: &mut Io, admission: Key, notification: Notification) {
        match (self.admissions.remove(&admission), notification) {
            (Some(key), Notification::Admitted(admitted)) => self.advance(io, key, Some(admitted)),
            (None, Notification::Admitted(admitted)) => io.broker.abandon(&mut io.cx, admitted),
            (Some(key), Notification::Rejected(rejection)) => self.refuse(io, key, rejection.into()),
            (_, other) => debug_assert!(matches!(other, Notification::Rejected(_)), "{other:?} is not about admission"),
        }
    }

    /// Releases what an opening holds, and returns its connection.
    pub(super) fn cancel(&mut self, io: &mut Io, key: Key) -> Option<ConnId> {
        let opening = self.openings.remove(&key)?;
        if let Some(admission) = opening.admission.filter(|admission| self.admissions.remove(admission).is_some()) {
            io.broker.cancel(admission);
        }
        for sender in &opening.admitted {
            io.broker.disconnect(&mut io.cx, sender, opening.from);
        }
        Some(opening.conn)
    }

    pub(super) fn refuse(&mut self, io: &mut Io, key: Key, problem: Problem) {
        if let Some(conn) = self.cancel(io, key) {
            io.count_refusal(conn, problem.status);
            io.complete(conn, Err(problem));
        }
    }

    pub(super) fn time_out(&mut self, io: &mut Io, key: Key) {
        let detail = "The tunnel's target did not accept the connection in time.";
        self.refuse(io, key, Problem::new(StatusCode::GATEWAY_TIMEOUT, detail));
    }

    pub(in crate::protocol) fn on_connected(
        &mut self,
        io: &mut Io,
        key: Key,
        result: Result<(ConnId, IpAddr), String>,
    ) {
        match (self.openings.get(&key), result) {
            (None, Ok((conn, _))) => io.cx.out.emit(Effect::Close { conn }),
            (None, Err(_)) => {}
            (Some(opening), Err(why)) => {
                // The client must not learn the target's address.
                io.record_dropped(opening.from, "tunnel-failed", &format!("{}: {why}", opening.tunnel.name));
                self.refuse(io, key, Problem::new(StatusCode::BAD_GATEWAY, "The tunnel's target cannot be reached."));
            }
            (Some(_), Ok((target, address))) => match io.conns().opened_raw(target, address) {
                true => self.start(io, key, target),
                false => self.refuse(io, key, shutting_down()),
            },
        }
    }

    fn start(&mut self, io: &mut Io, key: Key, target: ConnId) {
        let Some(Opening {
            conn, from, tunnel, identity, has_api_token, is_text, accept, subprotocol, admitted, ..
        }) = self.openings.remove(&key)
        else {
            return;
        };
        let [first, second] = admitted[..] else { return debug_assert!(false, "the target was dialed too early") };
        let [client, target] = [(first, conn), (second, target)].map(|(sender, conn)| ClientInfo {
            adapter: ID,
            sender: Sender { conn, ..sender },
            from,
        });
        // This also ends the watch of the request's token and rights.
        let hold = io.broker.hold(conn, None).cloned();
        io.remove_request(conn);
        io.broker.set_hold(conn.into(), hold);
        if let Some(identity) = &identity {
            io.broker.watch_user(&mut io.cx, conn, identity);
        }
        let mut head = BytesMut::new();
        handshake::encode_response(&mut head, &accept, subprotocol.as_deref(), None, client.sender.client);
        io.transport.date().add_to_head(&mut head);
        io.conns().send(conn, head.freeze());
        io.conns().start_client(conn, client, ClientOptions::default());
        io.conns().start_raw(target, ClientOptions::default());
        for conn in [conn, target.sender.conn] {
            // Each write is reported, because it may let the other side continue.
            io.transport.set_steady(conn, false);
            self.by_conn.insert(conn, key);
        }
        let tunnel = Tunnel {
            client,
            target,
            name: tunnel.name,
            has_api_token,
            is_text,
            has_partial_character: false,
            is_ending: false,
        };
        self.tunnels.insert(key, tunnel);
    }
}

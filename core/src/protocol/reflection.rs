//! gRPC server reflection: a bidirectional stream of questions about the services. Its caller is not a client of the broker.

use super::adapter::{Adapter, NodeEvent};
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::request::HttpRequest;
use super::streaming;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Sink};
use crate::client_memory::Charge;
use crate::codec::encoding::Encoding;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::grpc::reflection::Request;
use crate::codec::grpc::{self, Variant};
use crate::transport::{ClientInfo, ClientOptions};

pub(super) const ID: AdapterId = AdapterId(12);

const ENCODING: Encoding = Encoding::Grpc { variant: Variant::Native, in_chunks: false };
/// The memory of a call, whose number no client limit bounds.
const CALL_BYTES: usize = 2 << 10;
const REQUEST_BYTES_MAX: usize = 1 << 10;
/// The most requests of one call. A response is a hundred times larger than its request.
const REQUESTS_MAX: usize = 64;
const TOO_MANY: Fault = Fault { code: CloseCode::TOO_BIG, reason: "too many reflection requests in one call" };

#[derive(Debug)]
struct Call {
    conn: ConnId,
    requests: usize,
    /// The call ends after `WRS_KEEPALIVE_TIMEOUT`. Tools start another when they need it.
    timer: Option<Time>,
    _charge: Charge,
}

#[derive(Debug, Default)]
pub(super) struct Reflection {
    calls: BoxedMap<Key, Call>,
}

impl Reflection {
    pub(super) fn start(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        request.check_waiting_request(&io.cx)?;
        let charge = io.cx.env.memory.try_charge(CALL_BYTES).map_err(|_| io.memory_exhausted())?;
        let (conn, key) = (request.conn(), io.broker.next_key(&mut io.cx));
        let sender = Sink::Direct { conn, encoding: ENCODING }.detached(io.broker.client(key), ChannelId::NONE);
        streaming::send_head(io, request.stream, ENCODING, sender.client, None);
        io.conns().start_raw(ClientInfo { adapter: ID, sender, from: request.from }, ClientOptions::default());
        let mut call = Call { conn, requests: 0, timer: None, _charge: charge };
        io.set_timer(&mut call.timer, ID, AdapterTimer::Client(key), Some(io.cx.now + io.cx.config.keepalive_timeout));
        self.calls.insert(key, call);
        Ok(())
    }

    fn respond(&mut self, io: &mut Io, key: Key, input: &mut &[u8]) -> Result<(), Fault> {
        while let Some(call) = self.calls.get_mut(&key)
            && let Some(request) = grpc::next::<Request>(input, REQUEST_BYTES_MAX)?
        {
            call.requests += 1;
            if call.requests > REQUESTS_MAX {
                return Err(TOO_MANY);
            }
            io.conns().send(call.conn, Variant::Native.encode(&request.respond()));
        }
        Ok(())
    }
}

impl Adapter for Reflection {
    fn on_broker(&mut self, _io: &mut Io, _key: Key, notification: Notification) {
        debug_assert!(false, "{notification:?} was never requested");
    }

    fn on_node(&mut self, _io: &mut Io, _event: NodeEvent) {}

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        if let AdapterTimer::Client(key) = timer
            && let Some(client) = self.calls.get(&key).and_then(|call| io.transport.client(call.conn))
        {
            self.close(io, client, CloseCode::NORMAL, "");
        }
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let (Some(client), mut input) = (io.transport.client(conn), &*bytes) else { return bytes.len() };
        if let Err(Fault { code, reason }) = self.respond(io, Key::of(client.sender.client), &mut input) {
            io.record_close(client, code, reason);
            self.close(io, client, code, reason);
            return bytes.len();
        }
        bytes.len() - input.len()
    }

    fn on_flushed(&mut self, _io: &mut Io, _client: ClientInfo, _unsent: usize) -> bool {
        true
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        self.on_disconnected(io, client);
        streaming::end_call(io, client.sender.conn, ENCODING, code, reason);
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        let key = Key::of(client.sender.client);
        if let Some(mut call) = self.calls.remove(&key) {
            io.set_timer(&mut call.timer, ID, AdapterTimer::Client(key), None);
        }
    }

    fn details(&self, _io: &Io, _client: ClientInfo) -> Option<ClientDetails> {
        None
    }
}

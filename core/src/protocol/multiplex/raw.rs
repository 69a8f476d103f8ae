//! Reads the operations of a client whose input is a byte stream without WebSocket frames.

use super::execute::work_since;
use super::operation::{self, ChannelAction, ChannelOperation, Invalid, Operation, Reply};
use super::session::{Ending, Session};
use super::{Multiplex, parse_channel};
use crate::base::allowance::Allowance;
use crate::base::id::ConnId;
use crate::config::Config;
use crate::model::name::ChannelRef;
use crate::protocol::io::Io;
use crate::protocol::request::wall_clock;
use crate::rest::Problem;
use crate::rest::grpc::missing_data;
use crate::rest::json_message::{JsonMessage, malformed};
use crate::telemetry::metrics::Limit;
use crate::wire::frame::{CloseCode, Fault};
use crate::wire::grpc::{self, messages};
use crate::wire::lines::{Splitter, Violation};
use crate::wire::message::document_bytes_max;

type Parsed = Result<Operation, Box<Invalid>>;

#[derive(Debug)]
pub(super) enum Framing {
    /// gRPC's `Join`: each frame is a message for this channel.
    Grpc(ChannelRef),
    /// `json://`: each line is an operation.
    Lines(Splitter),
}

#[derive(Debug)]
pub(super) struct RawInput {
    framing: Framing,
    /// Whether the input so far ends inside an operation.
    is_incomplete: bool,
    /// Whether the client has ended its input.
    has_ended: bool,
}

fn publish_to(channel: &ChannelRef, mut message: messages::Message, config: &Config) -> Result<Operation, Problem> {
    if !message.channel.is_empty() && parse_channel(&message.channel, config)? != *channel {
        return Err(malformed("Leave \"channel\" empty. A Join publishes only to the channel in \"wrs-channel\"."));
    }
    if !message.user.is_empty() {
        return Err(Problem::forbidden("Use Publish to publish on behalf of a user.").coded("other-user"));
    }
    let (kind, payload) = message.take_payload().ok_or_else(missing_data)?;
    let [name, key] = [message.name, message.key].map(|text| Some(text).filter(|text| !text.is_empty()));
    let action = ChannelAction::Publish(JsonMessage::new(kind, payload, name, key, config)?);
    Ok(Operation::Channel(ChannelOperation {
        reply: Reply::Frame(None),
        channel: channel.clone(),
        token: None,
        action,
    }))
}

impl RawInput {
    pub(super) fn new(framing: Framing) -> Box<Self> {
        Box::new(RawInput { framing, is_incomplete: false, has_ended: false })
    }

    fn next(&mut self, io: &Io, input: &mut &[u8]) -> Result<Option<Parsed>, Fault> {
        let config = io.cx.config;
        let parsed = match &mut self.framing {
            Framing::Grpc(channel) => grpc::next(input, grpc::frame_bytes_max(config.message_bytes_max))?
                .map(|message| Ok(publish_to(channel, message, config)?)),
            Framing::Lines(splitter) => match splitter.next(input, document_bytes_max(config.message_bytes_max)) {
                Ok(line) => line.map(|line| operation::parse(line, config, wall_clock(io))),
                Err(Violation::TooLong) => return Err(Fault::TOO_BIG),
                Err(Violation::WrongProtocol) => return Err(Fault::protocol("this port does not speak HTTP or TLS")),
            },
        };
        self.is_incomplete = parsed.is_none() && !input.is_empty();
        Ok(parsed)
    }
}

impl Multiplex {
    /// Returns the number of bytes that were used.
    pub(super) fn read_raw(&mut self, io: &mut Io, conn: ConnId, bytes: &[u8]) -> usize {
        let (mut input, mut allowance) = (bytes, Allowance::default());
        while !input.is_empty() {
            let Some(client) = self.clients.get_mut(&conn) else { return bytes.len() };
            if let Some(resume) = client.resumes_reading_at(&io.cx, &allowance) {
                io.conns().delay_input(conn, resume);
                break;
            }
            let Some(raw) = client.raw.as_mut().filter(|_| io.conns().is_within_rate(conn)) else { break };
            match raw.next(io, &mut input) {
                Ok(None) => break,
                Ok(Some(parsed)) => {
                    let actions = io.cx.out.len();
                    io.conns().count_message(conn);
                    self.with(io, conn, |session| session.submit_parsed(parsed));
                    allowance.spend(io.cx.now, work_since(io, actions));
                }
                Err(fault) => {
                    self.with(io, conn, |session| session.close_for(fault));
                    return bytes.len();
                }
            }
        }
        io.broker.flush(&mut io.cx);
        bytes.len() - input.len()
    }
}

impl Session<'_, '_> {
    fn close_for(&mut self, Fault { code, reason }: Fault) {
        if code == CloseCode::TOO_BIG {
            self.io.limit_reached(Limit::MessageSize);
        }
        self.close_with(code, reason);
    }

    /// The client has closed its sending side.
    pub(super) fn on_end_of_input(&mut self) {
        match &mut self.client.raw {
            Some(raw) if raw.is_incomplete => self.close_for(Fault::protocol("the input ends inside a message")),
            Some(raw) => raw.has_ended = true,
            None => debug_assert!(false, "only raw input has an end"),
        }
    }

    /// Ends a connection whose input has ended once its operations are complete. A `Join` stays for as long as it receives.
    pub(super) fn end_if_finished(&mut self) {
        let client = &*self.client;
        let Some(raw) = client.raw.as_ref().filter(|raw| raw.has_ended) else { return };
        let keeps_receiving = matches!(raw.framing, Framing::Grpc(_)) && client.subscriptions.len() > 0;
        if !keeps_receiving && client.queue.as_ref().is_none_or(|queue| queue.is_empty()) {
            self.end(Ending::Close(CloseCode::NORMAL, ""));
        }
    }
}

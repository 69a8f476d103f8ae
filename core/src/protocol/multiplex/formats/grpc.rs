//! gRPC's `Subscribe` and `Join`. A `Join` has one channel, and each frame of its request is a message for that channel.

use std::time::Duration;

use bytes::BytesMut;

use crate::api::grpc::{Method, missing_data};
use crate::api::json_message::JsonMessage;
use crate::api::problem::{Problem, malformed};
use crate::base::error_code::ErrorCode;
use crate::codec::encoding::Encoding;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::grpc::{self, Variant, messages};
use crate::codec::object::{Label, Message};
use crate::model::name::{ChannelName, ChannelRef};
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::Event;
use crate::protocol::multiplex::operation::{ChannelAction, ChannelOperation, Operation, Parsed, Reply};
use crate::protocol::multiplex::parse_channel;
use crate::protocol::multiplex::query::Listed;
use crate::protocol::multiplex::raw_input::{Framing, RawInput};
use crate::protocol::multiplex::session::{Behavior, Client, Format, TransportKind};
use crate::protocol::streaming;
use crate::settings::Config;

static NATIVE: Format = Format::new(TransportKind::Response, &Grpc { variant: Variant::Native, is_join: false });
static WEB: Format = Format::new(TransportKind::Response, &Grpc { variant: Variant::Web, is_join: false });
static WEB_TEXT: Format = Format::new(TransportKind::Response, &Grpc { variant: Variant::WebText, is_join: false });
static JOIN: Format = Format {
    is_duplex: true,
    ..Format::new(TransportKind::Response, &Grpc { variant: Variant::Native, is_join: true })
};

pub(super) fn select(method: Method, variant: Variant) -> &'static Format {
    match variant {
        _ if method == Method::Join => &JOIN,
        Variant::Native => &NATIVE,
        Variant::Web => &WEB,
        Variant::WebText => &WEB_TEXT,
    }
}

#[derive(Debug)]
struct Grpc {
    variant: Variant,
    is_join: bool,
}

impl Behavior for Grpc {
    fn encoding(&self, in_chunks: bool) -> Encoding {
        Encoding::Grpc { variant: self.variant, in_chunks: in_chunks && !self.is_join }
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        self.variant.put_notice(out, event.name(), &event.to_json().object(b"").concat());
    }

    fn put_message(&self, out: &mut BytesMut, channel: &Label, message: &Message) {
        self.variant.put_message(out, channel.as_str(), message);
    }

    fn put_matched(&self, out: &mut BytesMut, name: &ChannelName, pattern: &ChannelName, message: &Message) {
        self.variant.put_matched(out, name.as_str(), pattern.as_str(), message);
    }

    fn raw_input(&self, channels: &[Listed]) -> Option<Box<RawInput>> {
        let (channel, _) = channels.first().filter(|_| self.is_join)?.subscription.as_ref().ok()?;
        Some(RawInput::new(JoinInput { channel: channel.clone() }))
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str) {
        streaming::end_call(io, client.conn(), client.info.sender.encoding, code, reason);
    }
}

#[derive(Debug)]
struct JoinInput {
    channel: ChannelRef,
}

impl Framing for JoinInput {
    fn next_operation(&mut self, input: &mut &[u8], config: &Config, _: Duration) -> Result<Option<Parsed>, Fault> {
        let message = grpc::next(input, grpc::frame_bytes_max(config.message_bytes_max))?;
        Ok(message.map(|message| Ok(publish_to(&self.channel, message, config)?)))
    }
}

fn publish_to(channel: &ChannelRef, mut message: messages::Message, config: &Config) -> Result<Operation, Problem> {
    if let Some(pattern) = channel.wildcard() {
        parse_channel(pattern.as_str(), config)?;
    }
    if !message.channel.is_empty() && parse_channel(&message.channel, config)? != *channel {
        return Err(malformed("Leave \"channel\" empty. A Join publishes only to the channel in \"wrs-channel\"."));
    }
    if !message.user.is_empty() {
        return Err(Problem::forbidden("Use Publish to publish on behalf of a user.").coded(ErrorCode::OtherUser));
    }
    let (kind, payload) = message.take_payload().ok_or_else(missing_data)?;
    let [name, key] = [message.name, message.key].map(|text| Some(text).filter(|text| !text.is_empty()));
    let action = ChannelAction::Publish(JsonMessage::new(kind, payload, name, key, config)?);
    Ok(Operation::Channel(ChannelOperation::new(Reply::Frame(None), channel.clone(), action)))
}

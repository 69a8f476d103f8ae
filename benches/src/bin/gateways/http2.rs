//! A minimal HTTP/2 client (RFC 9113) with prior knowledge. It subscribes on each stream and ignores response headers.

use std::io;

use wrs_benches::load::driver::Client;

use crate::subscription::Subscription;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_SIZE: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const SETTINGS_INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// The receive window of each stream and of the connection. Browsers use several MiB too.
const WINDOW: u32 = 4 << 20;

pub struct Http2Subscriber {
    header_block: Vec<u8>,
    body: Vec<u8>,
    window: Window,
    /// The stream with the id `2 * index + 1`.
    streams: Vec<(Subscription, Window)>,
}

impl Http2Subscriber {
    /// Sends the same request on each of `streams` streams.
    pub fn new(headers: &[(&str, &str)], body: Vec<u8>, streams: usize) -> Http2Subscriber {
        let streams = (0..streams).map(|_| Default::default()).collect();
        Http2Subscriber { header_block: encode_headers(headers), body, window: Window::default(), streams }
    }

    fn receive_data(&mut self, id: u32, data: &[u8], out: &mut Vec<u8>) -> io::Result<u64> {
        let stream = self.streams.get_mut(id as usize / 2);
        let (subscription, window) = stream.ok_or_else(|| io::Error::other(format!("DATA on unknown stream {id}")))?;
        window.consume(id, data.len(), out);
        self.window.consume(0, data.len(), out);
        subscription.receive(data)
    }
}

impl Client for Http2Subscriber {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(PREFACE);
        write_frame(SETTINGS, 0, 0, &[&SETTINGS_INITIAL_WINDOW_SIZE[..], &WINDOW.to_be_bytes()].concat(), out);
        write_frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes(), out);
        for id in (1..).step_by(2).take(self.streams.len()) {
            if self.body.is_empty() {
                write_frame(HEADERS, END_HEADERS | END_STREAM, id, &self.header_block, out);
            } else {
                write_frame(HEADERS, END_HEADERS, id, &self.header_block, out);
                write_frame(DATA, END_STREAM, id, &self.body, out);
            }
        }
    }

    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let Some((header, rest)) = input.split_first_chunk::<FRAME_HEADER_SIZE>() else { return Ok((0, 0)) };
        let [high, middle, low, kind, flags, id @ ..] = *header;
        let (length, id) = (u32::from_be_bytes([0, high, middle, low]) as usize, u32::from_be_bytes(id));
        let Some(payload) = rest.get(..length) else { return Ok((0, 0)) };
        let mut count = 0;
        match kind {
            RST_STREAM | GOAWAY => return Err(io::Error::other(format!("stream {id} failed: {payload:02x?}"))),
            DATA | HEADERS if flags & END_STREAM != 0 => {
                return Err(io::Error::other(format!("stream {id} ended: {}", payload.escape_ascii())));
            }
            DATA => count = self.receive_data(id, payload, out)?,
            SETTINGS if flags & ACK == 0 => write_frame(SETTINGS, ACK, 0, &[], out),
            PING if flags & ACK == 0 => write_frame(PING, ACK, 0, payload, out),
            _ => {}
        }
        Ok((FRAME_HEADER_SIZE + length, count))
    }
}

/// A receive window, which is refilled when half of it is used.
#[derive(Default)]
struct Window {
    used: u32,
}

impl Window {
    fn consume(&mut self, id: u32, bytes: usize, out: &mut Vec<u8>) {
        self.used += bytes as u32;
        if self.used >= WINDOW / 2 {
            write_frame(WINDOW_UPDATE, 0, id, &std::mem::take(&mut self.used).to_be_bytes(), out);
        }
    }
}

fn write_frame(kind: u8, flags: u8, id: u32, payload: &[u8], out: &mut Vec<u8>) {
    let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
    out.extend_from_slice(&[high, middle, low, kind, flags]);
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Encodes each header as an HPACK literal without indexing (RFC 7541, section 6.2.2).
fn encode_headers(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            debug_assert!(text.len() < 127, "the length must fit in one byte");
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

//! Valkey with `appendfsync always`: streams, and a consumer group as the queue.

use std::io::{self, BufRead, BufReader, Write};

use wrs_benches::load::resp::{command, value_end};
use wrs_benches::load::server::Server;

use crate::driver::{self, Client, Connection, Messages, unexpected};
use crate::setup::{Format, Layout, Retention, Scratch, Setup, System, TRIMMED_SIZE};

pub(crate) struct Valkey {
    server: Server,
    layout: Layout,
}

impl Valkey {
    pub(crate) fn start(program: &str, setup: &Setup, scratch: &Scratch, layout: Layout) -> io::Result<Valkey> {
        let rewrite = if layout.retention == Retention::Trim { 100 } else { 0 };
        let options =
            format!("--save '' --appendonly yes --appendfsync always --auto-aof-rewrite-percentage {rewrite}");
        let command = format!("{program} --bind 127.0.0.1 --port {{port}} --dir '{}' {options}", scratch.path(""));
        let server = Server::start(&command, setup.server_core, false, &setup.environment())?;
        if layout.retention == Retention::Queue {
            let (mut stream, mut response) = (driver::connect(server.address)?, String::new());
            stream.write_all(b"XGROUP CREATE s0 workers 0 MKSTREAM\r\n")?;
            BufReader::new(stream).read_line(&mut response)?;
            if !response.starts_with("+OK") {
                return Err(unexpected(response.as_bytes()));
            }
        }
        Ok(Valkey { server, layout })
    }
}

impl System for Valkey {
    fn servers(&self) -> &[Server] {
        std::slice::from_ref(&self.server)
    }

    fn publisher(&self, index: usize, format: Format) -> io::Result<Connection> {
        let size_max = (self.layout.retention == Retention::Trim).then(|| TRIMMED_SIZE.to_string());
        let publisher = Publisher { channels: self.layout.channels, size_max, format, messages: Messages::new(index) };
        Ok(Connection::new(driver::connect(self.server.address)?, publisher))
    }

    fn worker(&self, index: usize, batch: usize) -> io::Result<Connection> {
        let fetch = format!("XREADGROUP GROUP workers w{index} COUNT {batch} STREAMS s0 >\r\n");
        Ok(Connection::new(driver::connect(self.server.address)?, Worker { fetch }))
    }

    fn reader(&self) -> io::Result<Connection> {
        Ok(Connection::new(driver::connect(self.server.address)?, NewestReader))
    }

    fn stream(&self, index: usize) -> io::Result<[Connection; 2]> {
        let (key, mut reader) = (format!("s{index}"), driver::connect(self.server.address)?);
        reader.write_all(format!("SUBSCRIBE {key}\r\n").as_bytes())?;
        driver::read_until(&mut reader, Vec::new(), ":1\r\n")?;
        let writer = StreamWriter { key, messages: Messages::new(index) };
        Ok([
            Connection::new(driver::connect(self.server.address)?, writer),
            Connection::new(reader, driver::PayloadCounter),
        ])
    }
}

/// Appends the command that emulates an idempotency check, if the format has a key.
fn claim_key(format: Format, out: &mut Vec<u8>) {
    if let Some(key) = format.new_key() {
        command(&[b"SET", key.as_bytes(), b"1", b"NX", b"EX", b"300"], out);
    }
}

struct NewestReader;

impl Client for NewestReader {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"XREVRANGE s0 + - COUNT 1\r\n");
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        match value_end(input, 0, &mut Vec::new()) {
            Some(end) if input.starts_with(b"*") => Ok((end, 1)),
            Some(_) => Err(unexpected(input)),
            None => Ok((0, 0)),
        }
    }
}

/// Stores a message and notifies its subscriber in one write.
struct StreamWriter {
    key: String,
    messages: Messages,
}

impl Client for StreamWriter {
    fn request(&mut self, out: &mut Vec<u8>) {
        let (key, payload) = (self.key.as_bytes(), self.messages.payload().as_bytes());
        claim_key(Format::Package, out);
        command(&[b"XADD", key, b"*", b"d", payload], out);
        command(&[b"PUBLISH", key, payload], out);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        match (value_end(input, 0, &mut Vec::new()), input) {
            (None, _) => Ok((0, 0)),
            (Some(end), [b'+', ..] | [b'$', b'0'..=b'9', ..]) => Ok((end, 0)),
            (Some(end), [b':', b'1', ..]) => Ok((end, 1)),
            _ => Err(unexpected(input)),
        }
    }
}

struct Publisher {
    channels: usize,
    size_max: Option<String>,
    format: Format,
    messages: Messages,
}

impl Client for Publisher {
    fn request(&mut self, out: &mut Vec<u8>) {
        for _ in 0..self.format.batch() {
            claim_key(self.format, out);
            let key = format!("s{}", self.messages.channel(self.channels));
            let payload = self.messages.payload().as_bytes();
            match &self.size_max {
                Some(size) => {
                    command(&[b"XADD", key.as_bytes(), b"MAXLEN", b"~", size.as_bytes(), b"*", b"d", payload], out)
                }
                None => command(&[b"XADD", key.as_bytes(), b"*", b"d", payload], out),
            }
        }
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        match value_end(input, 0, &mut Vec::new()) {
            Some(end) if input.starts_with(b"+OK") => Ok((end, 0)),
            // A key that exists already is reported as `$-1`.
            Some(end) if input.starts_with(b"$") && !input.starts_with(b"$-") => Ok((end, 1)),
            Some(_) => Err(unexpected(input)),
            None => Ok((0, 0)),
        }
    }
}

/// Sends the acks of one batch and the next fetch in one write.
struct Worker {
    fetch: String,
}

impl Client for Worker {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.fetch.as_bytes());
    }

    fn parse(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let mut strings = Vec::new();
        let Some(end) = value_end(input, 0, &mut strings) else { return Ok((0, 0)) };
        match input {
            [b':', b'1', ..] => return Ok((end, 1)),
            // The queue is empty.
            [b'*', b'-', ..] => {}
            // The stream's name is followed by an id, a field and a value for each entry.
            [b'*', ..] => {
                for id in strings.iter().skip(1).step_by(3) {
                    command(&[b"XACK", b"s0", b"workers", id], out);
                }
                self.request(out);
            }
            _ => return Err(unexpected(input)),
        }
        Ok((end, 0))
    }
}

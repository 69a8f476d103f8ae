//! Clients that send prepared requests and count what they receive.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use wrs_benches::load::driver::{Client, Messages, unexpected};
use wrs_benches::load::{frame, http, resp};

/// Parses the start of the input, like [`Client::parse`].
pub(crate) type Parser = fn(&[u8]) -> io::Result<(usize, u64)>;

pub(crate) struct Script {
    requests: Rc<[Vec<u8>]>,
    order: Box<dyn Iterator<Item = usize>>,
    parser: Parser,
}

impl Script {
    /// Sends the requests in a random order that depends on `seed`.
    pub(crate) fn random(requests: Rc<[Vec<u8>]>, seed: usize, parser: Parser) -> Script {
        let (mut random, count) = (Messages::new(seed), requests.len());
        Script { requests, order: Box::new(std::iter::repeat_with(move || random.channel(count))), parser }
    }

    /// Sends the requests in order, again and again.
    pub(crate) fn cyclic(requests: Vec<Vec<u8>>, parser: Parser) -> Script {
        Script { order: Box::new((0..requests.len()).cycle()), requests: requests.into(), parser }
    }

    /// `count` scripts that together send each request once, in order.
    pub(crate) fn taking_turns(requests: Vec<Vec<u8>>, count: usize, parser: Parser) -> impl Iterator<Item = Script> {
        let (requests, next): (Rc<[Vec<u8>]>, _) = (requests.into(), Rc::new(Cell::new(0)));
        (0..count).map(move |_| {
            let next = Rc::clone(&next);
            let order = Box::new(std::iter::repeat_with(move || next.replace(next.get() + 1)));
            Script { requests: Rc::clone(&requests), order, parser }
        })
    }

    pub(crate) fn subscriber(parser: Parser) -> Script {
        Script::cyclic(Vec::new(), parser)
    }
}

impl Client for Script {
    fn request(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.order.next().and_then(|index| self.requests.get(index)).map_or(&[], Vec::as_slice));
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        (self.parser)(input)
    }
}

/// Each generated payload contains exactly one `#`, in every encoding.
fn payloads(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'#').count() as u64
}

/// Counts successful responses.
pub(crate) fn http_responses(input: &[u8]) -> io::Result<(usize, u64)> {
    Ok(http::response(input)?.map_or((0, 0), |(length, _)| (length, 1)))
}

/// Counts the messages in pages of a history.
pub(crate) fn http_messages(input: &[u8]) -> io::Result<(usize, u64)> {
    Ok(http::response(input)?.map_or((0, 0), |(length, body)| (length, payloads(body))))
}

pub(crate) fn websocket_messages(input: &[u8]) -> io::Result<(usize, u64)> {
    let mut count = 0;
    Ok((frame::scan(input, |_, message| count += payloads(message))?, count))
}

/// Counts the confirmations of Pusher and `/connect` subscriptions.
pub(crate) fn subscriptions(input: &[u8]) -> io::Result<(usize, u64)> {
    const CONFIRMATIONS: [&[u8]; 2] = [br#"{"event":"open""#, br#"{"event":"pusher_internal:subscription_succeeded""#];
    const GREETINGS: [&[u8]; 2] = [br#"{"event":"hello""#, br#"{"event":"pusher:connection_established""#];
    let (mut count, mut error) = (0, None);
    let used = frame::scan(input, |_, message| {
        if CONFIRMATIONS.iter().any(|start| message.starts_with(start)) {
            count += 1;
        } else if !GREETINGS.iter().any(|start| message.starts_with(start)) {
            error = Some(unexpected(message));
        }
    })?;
    error.map_or(Ok((used, count)), Err)
}

/// Counts replies that are not errors.
pub(crate) fn resp_replies(input: &[u8]) -> io::Result<(usize, u64)> {
    match resp::value_end(input, 0, &mut Vec::new()) {
        Some(_) if input.starts_with(b"-") => Err(unexpected(input)),
        end => Ok(end.map_or((0, 0), |end| (end, 1))),
    }
}

/// Counts the messages in replies and pushes.
pub(crate) fn resp_messages(input: &[u8]) -> io::Result<(usize, u64)> {
    let (length, _) = resp_replies(input)?;
    Ok((length, payloads(input.get(..length).unwrap_or_default())))
}

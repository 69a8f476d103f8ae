//! A `wrs.js` client that publishes to random channels.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use wrs_benches::load::frame;
use wrs_benches::load::shipped::{self, Keys};

use crate::driver::{Client, Messages, number, unexpected};

/// The state of a channel while it has messages in flight, as in `clients/js/src/send-queue.js`.
struct SendQueue {
    keys: Keys,
    pipeline: u64,
    in_flight: u64,
}

pub(crate) struct JsClient {
    channels: Arc<[String]>,
    messages: Messages,
    /// By the index of their channel.
    queues: HashMap<usize, SendQueue>,
    /// The publishers that no send queue has borrowed.
    idle_keys: Vec<Keys>,
    /// The channel of each operation in flight, by its id.
    pending: HashMap<usize, usize>,
    last_id: usize,
}

impl JsClient {
    pub(crate) fn new(channels: Arc<[String]>, seed: usize) -> JsClient {
        JsClient {
            channels,
            messages: Messages::new(seed),
            queues: HashMap::new(),
            idle_keys: Vec::new(),
            pending: HashMap::new(),
            last_id: 0,
        }
    }

    /// Settles the operation that a receipt names. Returns `None` for any other event.
    fn settle(&mut self, event: &[u8]) -> Option<()> {
        const ID: &[u8] = br#""id":"#;
        let fields = event.strip_prefix(br#"{"event":"ok""#)?;
        let digits = fields.get(fields.windows(ID.len()).position(|window| window == ID)? + ID.len()..)?;
        let id = number(digits.split(|byte| !byte.is_ascii_digit()).next()?)?;
        let channel = self.pending.remove(&id)?;
        let queue = self.queues.get_mut(&channel)?;
        queue.in_flight -= 1;
        if queue.in_flight == 0 {
            self.idle_keys.push(self.queues.remove(&channel)?.keys);
        }
        Some(())
    }
}

impl Client for JsClient {
    fn request(&mut self, out: &mut Vec<u8>) {
        self.last_id += 1;
        let id = self.last_id as u64;
        let channel = self.messages.channel(self.channels.len());
        self.pending.insert(self.last_id, channel);
        let queue = self.queues.entry(channel).or_insert_with(|| {
            let keys = self.idle_keys.pop().unwrap_or_else(|| Keys::new(1));
            SendQueue { keys, pipeline: id, in_flight: 0 }
        });
        let key = queue.keys.next_key_after(queue.in_flight);
        queue.in_flight += 1;
        let name = self.channels.get(channel).map_or("", String::as_str);
        frame::text(&shipped::operation(name, self.messages.payload(), Some(&key), queue.pipeline, id), out);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        let mut confirmed = 0;
        let mut error = None;
        let used = frame::scan(input, |_, event| {
            if self.settle(event).is_some() {
                confirmed += 1;
            } else if !event.starts_with(br#"{"event":"hello""#) {
                error = Some(unexpected(event));
            }
        })?;
        error.map_or(Ok((used, confirmed)), Err)
    }
}

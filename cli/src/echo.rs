//! `wrs echo`: measures round-trip times, like ping.

use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::{Bytes, Message};
use hdrhistogram::Histogram;
use serde_json::json;
use smol::Timer;
use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::bench::latency::{self, milliseconds};
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::interrupt::Interrupt;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::node::Node;
use crate::socket::{End, Part, Received, Socket, close, meanwhile, receive};
use crate::stdio::{Input, Output};

/// The grammar of `echo`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "echo [CHANNEL] [--count N] [--size BYTES] [--interval MS] [--timeout MS] [--json]",
    about: "Measures round-trip time, like ping. Uses a temporary echo channel, or CHANNEL, which must deliver a \
            client's own messages back to it. Exits with 1 if a message is lost.",
    flags: &[
        flag("--count", "N", "messages to send; 0 runs until Ctrl-C (default: 10)"),
        flag("--size", "BYTES", "message size, at least 16 bytes (default: 64)"),
        flag("--interval", "MS", "time between messages (default: 200)"),
        flag("--timeout", "MS", "time to wait for each message (default: 1000)"),
        flag("--json", "", "print only the summary, as JSON"),
    ],
    positionals: 0..=2,
    ..Grammar::PLAIN
};

/// The size of each of the two fields that start a message: the nonce and the sequence number.
const FIELD_BYTES: usize = 8;

/// The parameters of a measurement.
struct Plan {
    count: u64,
    size: usize,
    interval: Duration,
    timeout: Duration,
    json: bool,
}

/// The results so far.
struct Counts {
    sent: u64,
    round_trips: Histogram<u64>,
}

/// Measures round trips.
pub(crate) async fn run(mut arguments: Arguments, config: &Config, interrupt: &Interrupt) -> Result<(), Failure> {
    let millis =
        |flag, default| arguments.millis(flag, 0..=86_400_000).map(|ms| ms.unwrap_or(Duration::from_millis(default)));
    let plan = Plan {
        count: arguments.number("--count", 0..=u64::MAX)?.unwrap_or(10),
        size: arguments.size("--size", 2 * FIELD_BYTES..=MESSAGE_BYTES_MAX)?.unwrap_or(64),
        interval: millis("--interval", 200)?,
        timeout: millis("--timeout", 1000)?.max(Duration::from_millis(1)),
        json: arguments.has("--json"),
    };
    if arguments.remaining() == 0 {
        let node = Node::of(&arguments, config)?;
        return node.with_channel("echo", |channel| measure(&node, channel, &plan, interrupt)).await;
    }
    let (node, channel) = Channel::take(&mut arguments, &mut Input::new(), config).await?;
    arguments.done()?;
    measure(&node, channel, &plan, interrupt).await
}

async fn measure(node: &Node, channel: Channel, plan: &Plan, interrupt: &Interrupt) -> Result<(), Failure> {
    let mut output = Output::new();
    let mut socket = interrupt.unless(node.join(&channel, Part::Whole)).await?;
    let mut counts = Counts { sent: 0, round_trips: latency::histogram()? };
    let interrupted = async {
        interrupt.raised().await;
        Ok(())
    };
    let ended = smol::future::or(trips(&mut socket, &mut output, plan, &mut counts), interrupted).await;
    counts.print(&mut output, plan).await?;
    ended?;
    close(socket).await?;
    match counts.lost() {
        0 => Ok(()),
        lost => Err(Failure::refused(format!("{lost} of {} messages did not come back", counts.sent))),
    }
}

async fn trips(socket: &mut Socket, output: &mut Output, plan: &Plan, counts: &mut Counts) -> Result<(), Failure> {
    let mut message = vec![0; plan.size];
    // A random nonce distinguishes our messages from those of other clients on the channel.
    let random = message.get_mut(..FIELD_BYTES).unwrap_or_default();
    getrandom::fill(random)
        .map_err(|error| Failure::refused(format!("cannot get random bytes from the operating system: {error}")))?;
    let mut number: u64 = 0;
    loop {
        number += 1;
        if let Some(field) = message.get_mut(FIELD_BYTES..2 * FIELD_BYTES) {
            field.copy_from_slice(&number.to_be_bytes());
        }
        let ours = Bytes::copy_from_slice(&message);
        let start = Instant::now();
        socket.send(Message::Binary(ours.clone())).await.map_err(|error| Failure::from(End::from(error)))?;
        let back = trip(socket, &ours, plan.timeout).await?;
        // Count the message only now, so that one in flight at Ctrl-C is not reported as lost.
        counts.sent += 1;
        let line = match back {
            true => {
                let time = start.elapsed();
                latency::record(&mut counts.round_trips, time);
                format!("{} bytes: seq={number} time={} ms", plan.size, milliseconds(time.as_nanos()))
            }
            false => format!("seq={number} did not come back within {} ms", plan.timeout.as_millis()),
        };
        if !plan.json {
            output.line(line.as_bytes()).await?;
            output.flush().await?;
        }
        if number == plan.count {
            return Ok(());
        }
        let rest = plan.interval.saturating_sub(start.elapsed());
        let pause = async {
            Timer::after(rest).await;
            Ok(())
        };
        meanwhile(socket, pause).await?;
    }
}

/// Waits for a message to come back, and returns false on timeout. Other messages, including late echoes, are skipped.
async fn trip(socket: &mut Socket, ours: &Bytes, timeout: Duration) -> Result<bool, Failure> {
    let back = async {
        loop {
            if receive(socket).await? == Received::Binary(ours.clone()) {
                return Ok(true);
            }
        }
    };
    let late = async {
        Timer::after(timeout).await;
        Ok(false)
    };
    smol::future::or(back, late).await
}

impl Counts {
    fn lost(&self) -> u64 {
        self.sent.saturating_sub(self.round_trips.len())
    }

    async fn print(&self, output: &mut Output, plan: &Plan) -> Result<(), Failure> {
        let (sent, received) = (self.sent, self.round_trips.len());
        let text = match plan.json {
            true => {
                let rtt = latency::json(&self.round_trips, &[("p50", 0.5), ("p99", 0.99)]);
                json!({"sent": sent, "received": received, "size": plan.size, "roundTripMs": rtt}).to_string()
            }
            false => {
                let lost = 100.0 * self.lost() as f64 / sent.max(1) as f64;
                let rtt = latency::text(&self.round_trips, &[("p50", 0.5), ("p99", 0.99)]);
                format!("{sent} sent, {received} received, {lost:.1} % lost\nround trip {rtt}")
            }
        };
        output.line(text.as_bytes()).await?;
        output.flush().await
    }
}

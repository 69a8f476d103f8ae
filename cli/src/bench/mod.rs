//! `wrs bench`: measures throughput, latency and loss on a temporary channel.
//!
//! Publishers and subscribers run in one process, so a latency is the difference between two readings of the same clock. Each
//! publisher limits its messages in flight to a window, so the results show what the relay delivers rather than how much it
//! buffers. With a rate limit, latency is measured from the time at which a message was due. This avoids coordinated omission,
//! where a stalled relay hides the delay of the messages that it held up.

mod board;
pub(crate) mod latency;
mod load;
mod report;

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_tungstenite::WebSocketSender;
use futures_util::SinkExt;
use smol::channel::{Sender, bounded};
use smol::{Executor, Task, Timer};
use wrs_core::unstable::pattern::{Pattern, To, words};
use wrs_core::unstable::{duration, text};

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::interrupt::Interrupt;
use crate::limits::{CONNECT_TIMEOUT, MESSAGE_BYTES_MAX};
use crate::node::{Node, within};
use crate::socket::{Part, Socket, normal_close};
use crate::stderr::note;
use crate::stdio::Output;
use crate::stream::Stream;

use board::{Board, HEADER_BYTES};
use report::{Counts, Report};

/// The grammar of `bench`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "bench [--pattern PATTERN] [--publishers P] [--subscribers S] [FLAGS]",
    about: "Measures throughput, latency and loss on a temporary channel. In pub-sub, each message is delivered to \
            the subscribers and the other publishers, and every delivery counts. In push-pull it goes to one \
            subscriber, and in echo back to its publisher. Exits with 1 if a message is lost or a connection \
            closes.",
    flags: &[
        flag("--pattern", "PATTERN", "{{patterns without requests: or}} (default: pub-sub)")
            .one_of("{{patterns without requests: |}}"),
        flag("--publishers", "P", "publishing connections (default: 1; echo: 10)"),
        flag("--subscribers", "S", "receive-only connections (default: 10; echo: 0)"),
        flag("--size", "BYTES", "message size, at least 20 bytes (default: 64)"),
        flag("--window", "W", "messages in flight per publisher (default: 32)"),
        flag("--rate", "R", "total messages per second; 0 is unlimited (default: 0)"),
        flag("--seconds", "T", "length of the run (default: 5)"),
        flag("--json", "", "print the result as JSON"),
    ],
    ..Grammar::PLAIN
};

/// How often progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// After the run, missing messages count as lost once nothing has arrived for this long.
const QUIET: Duration = Duration::from_secs(2);
/// How often to check whether all messages have arrived after the run.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const PUBLISHERS_MAX: u32 = 256;
const SUBSCRIBERS_MAX: u32 = 20_000;

/// The parameters of a benchmark.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Plan {
    /// Never a work queue or a pattern with requests.
    pattern: Pattern,
    publishers: u32,
    subscribers: u32,
    /// The message size in bytes.
    size: usize,
    /// The maximum number of messages in flight per publisher.
    window: u64,
    /// Messages per second across all publishers, or 0 for no limit.
    rate: f64,
    seconds: u64,
    json: bool,
}

impl Plan {
    fn read(arguments: &Arguments) -> Result<Plan, Failure> {
        let pattern = arguments.text("--pattern").map_or(Some(Pattern::PubSub), Pattern::parse);
        let Some(pattern) = pattern.filter(|pattern| !pattern.has_requests() && *pattern != Pattern::WorkQueue) else {
            return Err(Failure::usage(words::fill("--pattern must be {{patterns without requests: or}}", "")));
        };
        let comes_back = reach(pattern) == To::Sender;
        let (publishers, subscribers) = if comes_back { (10, 0) } else { (1, 10) };
        // The flag's name is its unit.
        let seconds =
            |text: &str| text::whole(text).map_or_else(|| duration::millis(text), |n| Ok(n.saturating_mul(1_000)));
        let plan = Plan {
            pattern,
            publishers: arguments.number("--publishers", 1..=PUBLISHERS_MAX)?.unwrap_or(publishers),
            subscribers: arguments.number("--subscribers", 0..=SUBSCRIBERS_MAX)?.unwrap_or(subscribers),
            size: arguments.size("--size", HEADER_BYTES..=MESSAGE_BYTES_MAX)?.unwrap_or(64),
            window: arguments.number("--window", 1..=1_000_000)?.unwrap_or(32),
            rate: arguments.number("--rate", 0.0..=1e9)?.unwrap_or(0.0),
            seconds: arguments
                .parse_duration("--seconds", seconds, 1_000..=86_400_000)?
                .map_or(5, |time| time.as_secs()),
            json: arguments.has("--json"),
        };
        if comes_back && plan.subscribers > 0 {
            return Err(Failure::usage(format!(
                "the {} pattern has no subscribers: omit --subscribers",
                pattern.as_str()
            )));
        }
        if plan.receivers() == 0 {
            return Err(Failure::usage("--subscribers must be at least 1, or nothing would be received"));
        }
        Ok(plan)
    }

    /// The number of connections that receive each message. Publishers are not assigned work, and get their own messages only in echo.
    fn receivers(&self) -> u64 {
        match reach(self.pattern) {
            To::Everyone | To::Others => u64::from(self.subscribers) + u64::from(self.publishers) - 1,
            To::Next | To::NextOther => u64::from(self.subscribers.min(1)),
            To::Sender => 1,
        }
    }
}

/// The recipients of a message in this pattern.
fn reach(pattern: Pattern) -> To {
    pattern.rules().messages.to()
}

/// Runs the benchmark.
pub(crate) async fn run(arguments: Arguments, node: Node, interrupt: &Interrupt) -> Result<(), Failure> {
    let plan = Plan::read(&arguments)?;
    node.with_channel(plan.pattern.as_str(), |channel| measure(&node, channel, &plan, interrupt)).await
}

async fn measure(node: &Node, channel: Channel, plan: &Plan, interrupt: &Interrupt) -> Result<(), Failure> {
    let (publishers, subscribers) = interrupt.unless(connect(node, &channel, plan)).await?;
    note(&format!("{} publishers and {} subscribers are connected", plan.publishers, plan.subscribers));
    let threads = Threads::start()?;
    let board = Arc::new(Board::new(plan.publishers, plan.receivers(), threads.count)?);
    let mut connection_tasks = ConnectionTasks::start(&threads.executor, &board, plan, publishers, subscribers);
    let fault = watch(&board, plan, interrupt).await;
    let counts = Counts::take(&board);
    board.stop();
    let left = connection_tasks.drain(&board).await;
    let closed = connection_tasks.close().await;
    let report = Report { plan, counts, sent: board.sent(), delivered: board.delivered(), board: &board };
    report.print(Output::new()).await?;
    fault.map_or(Ok(()), Err)?;
    left?;
    closed?;
    match report.lost() + board.misplaced() {
        0 => Ok(()),
        _ => Err(Failure::refused("messages were lost or out of order")),
    }
}

/// Opens the connections, and returns the publishers and the subscribers.
async fn connect(node: &Node, channel: &Channel, plan: &Plan) -> Result<(Vec<Socket>, Vec<Socket>), Failure> {
    // In echo, publishers are also the receivers, so they need a full connection.
    let part = if reach(plan.pattern) == To::Sender { Part::Whole } else { Part::Sender };
    let (mut publishers, mut subscribers) = (Vec::new(), Vec::new());
    for _ in 0..plan.subscribers {
        subscribers.push(node.join(channel, Part::Whole).await?);
    }
    for _ in 0..plan.publishers {
        publishers.push(node.join(channel, part).await?);
    }
    Ok((publishers, subscribers))
}

/// Shows progress until the run is complete, Ctrl-C is pressed or a connection fails. Returns the failure in the last case.
async fn watch(board: &Board, plan: &Plan, interrupt: &Interrupt) -> Option<Failure> {
    let end = board.epoch + Duration::from_secs(plan.seconds);
    let mut before = Counts::take(board);
    loop {
        let look = (Instant::now() + PROGRESS_INTERVAL).min(end);
        let tick = async {
            Timer::at(look).await;
            None
        };
        let interrupted = async {
            interrupt.raised().await;
            Some(None)
        };
        let ended = smol::future::or(interrupted, async { Some(Some(board.fault().await)) });
        if let Some(ended) = smol::future::or(tick, ended).await {
            return ended;
        }
        let now = Counts::take(board);
        note(&now.progress(&before, board));
        if look == end {
            return None;
        }
        before = now;
    }
}

/// The thread pool for the connections' tasks. It uses all cores, because a relay with several shards would otherwise outrun the
/// benchmark.
struct Threads {
    executor: Arc<Executor<'static>>,
    count: usize,
    /// Dropping this stops the threads.
    _running: Sender<()>,
}

impl Threads {
    fn start() -> Result<Threads, Failure> {
        let executor = Arc::new(Executor::new());
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let (running, ended) = bounded::<()>(1);
        for index in 0..count {
            let (executor, ended) = (executor.clone(), ended.clone());
            std::thread::Builder::new()
                .name(format!("load-{index}"))
                .spawn(move || {
                    // The channel closes when `Threads` is dropped.
                    let _ = smol::block_on(executor.run(ended.recv()));
                })
                .map_err(|error| Failure::refused(format!("cannot start a thread: {error}")))?;
        }
        Ok(Threads { executor, count, _running: running })
    }
}

/// The tasks of all connections.
struct ConnectionTasks {
    publishing: Vec<Task<WebSocketSender<Stream>>>,
    receiving: Vec<Task<()>>,
    senders: Vec<WebSocketSender<Stream>>,
}

impl ConnectionTasks {
    fn start(
        executor: &Executor<'static>,
        board: &Arc<Board>,
        plan: &Plan,
        publishers: Vec<Socket>,
        subscribers: Vec<Socket>,
    ) -> ConnectionTasks {
        let mut connection_tasks =
            ConnectionTasks { publishing: Vec::new(), receiving: Vec::new(), senders: Vec::new() };
        let mut publishing = Vec::new();
        for (index, socket) in publishers.into_iter().chain(subscribers).enumerate() {
            let (sender, receiver) = socket.split();
            connection_tasks.receiving.push(executor.spawn(load::listen(board.clone(), index, receiver)));
            // Publishers come first. A subscriber's sending half is used only for its close frame.
            match index < plan.publishers as usize {
                true => publishing.push((index, sender)),
                false => connection_tasks.senders.push(sender),
            }
        }
        for (index, sender) in publishing {
            connection_tasks.publishing.push(executor.spawn(load::publish(board.clone(), index, sender, plan.clone())));
        }
        connection_tasks
    }

    /// Waits for the publishers to stop, and then until all messages have arrived or deliveries have ceased.
    async fn drain(&mut self, board: &Board) -> Result<(), Failure> {
        let publishing = std::mem::take(&mut self.publishing);
        let senders = &mut self.senders;
        let ended = async {
            for task in publishing {
                senders.push(task.await);
            }
            Ok(())
        };
        let ended = within(CONNECT_TIMEOUT, "stopping the publishers", ended).await;
        let mut seen = board.delivered();
        let mut since = Instant::now();
        while seen < board.expected() && since.elapsed() < QUIET {
            Timer::after(DRAIN_POLL_INTERVAL).await;
            let now = board.delivered();
            if now != seen {
                seen = now;
                since = Instant::now();
            }
        }
        ended
    }

    /// Performs the closing handshake on every connection.
    async fn close(self) -> Result<(), Failure> {
        let closing = async {
            for mut sender in self.senders {
                // If the connection has already ended, its receiving task has dealt with that.
                let _ = SinkExt::send(&mut sender, normal_close()).await;
            }
            for task in self.receiving {
                task.await;
            }
            Ok(())
        };
        within(CONNECT_TIMEOUT, "closing", closing).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Read;

    fn plan(line: &str) -> Result<Plan, Failure> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match GRAMMAR.read(&words)? {
            Read::Arguments(arguments) => Plan::read(&arguments),
            Read::Help(text) => panic!("{text}"),
        }
    }

    #[test]
    fn the_pattern_determines_the_number_of_recipients() {
        for (line, receivers) in [
            ("", 10),
            ("--publishers 3 --subscribers 4", 6),
            ("--publishers 2 --subscribers 0", 1),
            ("--pattern push-pull --publishers 3", 1),
            ("--pattern echo", 1),
        ] {
            assert_eq!(plan(line).unwrap().receivers(), receivers, "{line}");
        }
    }

    #[test]
    fn a_plan_that_measures_nothing_is_refused() {
        for line in [
            "--subscribers 0",
            "--pattern push-pull --subscribers 0",
            "--pattern echo --subscribers 1",
            "--pattern req-repl",
            "--size 19",
            "--window 0",
            "--rate -1",
            "--rate NaN",
            "--seconds 0",
            "--publishers 257",
        ] {
            assert!(matches!(plan(line), Err(Failure::Usage(_))), "{line}");
        }
    }
}

//! The progress lines and the final report of a benchmark.

use std::time::Duration;

use serde_json::json;
use wrs_core::unstable::pattern::To;

use super::board::Board;
use super::latency::{self, milliseconds};
use super::{Plan, reach};
use crate::failure::Failure;
use crate::stdio::Output;

/// The quantiles that are shown.
const QUANTILES: [(&str, f64); 3] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)];

/// A snapshot of the counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Counts {
    at: Duration,
    sent: u64,
    delivered: u64,
}

impl Counts {
    /// Takes a snapshot.
    pub(crate) fn take(board: &Board) -> Counts {
        Counts { at: board.epoch.elapsed(), sent: board.sent(), delivered: board.delivered() }
    }

    /// Formats a progress line with the rates since the snapshot `before`.
    pub(crate) fn progress(&self, before: &Counts, board: &Board) -> String {
        let span = self.at.saturating_sub(before.at);
        let (sent, delivered) =
            (per_second(self.sent - before.sent, span), per_second(self.delivered - before.delivered, span));
        let p99 = board.times().map_or(0, |times| times.value_at_quantile(0.99));
        format!(
            "{:>4.0} s   sent {sent:>9.0}/s   delivered {delivered:>10.0}/s   p99 {} ms",
            self.at.as_secs_f64(),
            milliseconds(p99)
        )
    }
}

/// The results of a benchmark.
#[derive(Debug)]
pub(crate) struct Report<'r> {
    /// The benchmark's parameters.
    pub(crate) plan: &'r Plan,
    /// The counters at the time when publishing stopped. Rates are computed from these.
    pub(crate) counts: Counts,
    /// The total number of messages sent.
    pub(crate) sent: u64,
    /// The total number of deliveries, including those after publishing stopped.
    pub(crate) delivered: u64,
    /// The source of the latencies and the remaining counters.
    pub(crate) board: &'r Board,
}

impl Report<'_> {
    /// The number of expected deliveries that did not occur.
    pub(crate) fn lost(&self) -> u64 {
        self.board.expected().saturating_sub(self.delivered)
    }

    /// Prints the results as a table or as JSON.
    pub(crate) async fn print(&self, output: Output) -> Result<(), Failure> {
        let text = if self.plan.json { self.json()? } else { self.table()? };
        output.last(text.as_bytes()).await
    }

    fn json(&self) -> Result<String, Failure> {
        let (plan, counts) = (self.plan, self.counts);
        let times = self.times()?;
        let result = json!({
            "pattern": plan.pattern.as_str(),
            "publishers": plan.publishers,
            "subscribers": plan.subscribers,
            "size": plan.size,
            "window": plan.window,
            "rate": plan.rate,
            "seconds": counts.at.as_secs_f64(),
            "sent": self.sent,
            "sentPerSecond": per_second(counts.sent, counts.at),
            "delivered": self.delivered,
            "deliveredPerSecond": per_second(counts.delivered, counts.at),
            "lost": self.lost(),
            "outOfOrder": self.board.misplaced(),
            "latencyMs": latency::json(&times, &QUANTILES),
        });
        Ok(result.to_string())
    }

    fn table(&self) -> Result<String, Failure> {
        let (plan, counts) = (self.plan, self.counts);
        let delivered = per_second(counts.delivered, counts.at);
        let megabytes = delivered * plan.size as f64 / 1e6;
        let lost = 100.0 * self.lost() as f64 / self.board.expected().max(1) as f64;
        let who = match reach(plan.pattern) {
            To::Sender => format!("{} clients", plan.publishers),
            _ => format!("{} publishers, {} subscribers", plan.publishers, plan.subscribers),
        };
        Ok(format!(
            "{}: {who}, {} bytes, window {}, {:.1} s\n\
             sent          {} ({:.0}/s)\n\
             delivered     {} ({delivered:.0}/s, {megabytes:.1} MB/s)\n\
             lost          {} ({lost:.3} %)\n\
             out of order  {}\n\
             latency       {}",
            plan.pattern.as_str(),
            plan.size,
            plan.window,
            counts.at.as_secs_f64(),
            self.sent,
            per_second(counts.sent, counts.at),
            self.delivered,
            self.lost(),
            self.board.misplaced(),
            latency::text(&self.times()?, &QUANTILES),
        ))
    }

    fn times(&self) -> Result<hdrhistogram::Histogram<u64>, Failure> {
        self.board.times().ok_or_else(|| Failure::refused("cannot merge the latency histograms"))
    }
}

fn per_second(count: u64, span: Duration) -> f64 {
    count as f64 / span.as_secs_f64().max(1e-9)
}

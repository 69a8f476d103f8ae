//! Formats the results of a run as Markdown, and compares them with those of another build.

use serde_json::json;

use super::time::{MILLISECOND, Nanos, seconds};
use super::{Measurement, Phase};
use crate::report::two_decimals;

/// The results of a run, in a form that another build of the benchmark can read.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    /// The main results, each with its name and unit.
    summary: Vec<(String, f64)>,
    /// A table with a row for each phase.
    phases: String,
    /// Whether no message was lost or duplicated.
    is_sound: bool,
    /// Why the run has ended early.
    error: Option<String>,
}

impl Report {
    /// Summarizes the phases of a run with this many users.
    pub fn new(users: usize, measurements: &[Measurement], error: Option<String>) -> Self {
        // The results of an unfinished phase would look better than they are.
        let complete = measurements.iter().take_while(|phase| phase.is_complete).count();
        Report {
            summary: summary(users as f64, &measurements[..complete]),
            phases: phase_table(users as f64, measurements),
            is_sound: measurements.iter().all(|phase| phase.deliveries.lost + phase.deliveries.duplicated == 0),
            error,
        }
    }

    /// Returns whether no message was lost or duplicated.
    ///
    /// # Errors
    /// Fails if the run has ended early.
    pub fn outcome(&self) -> Result<bool, String> {
        self.error.clone().map_or(Ok(self.is_sound), Err)
    }

    /// Encodes the report for [`Report::from_json`].
    pub fn to_json(&self) -> String {
        json!([self.summary, self.phases, self.is_sound, self.error]).to_string()
    }

    /// Decodes a report.
    pub fn from_json(text: &[u8]) -> Option<Self> {
        let (summary, phases, is_sound, error) = serde_json::from_slice(text).ok()?;
        Some(Report { summary, phases, is_sound, error })
    }

    /// The tables of the phases, followed by the main results and their ratios to those of the baseline.
    pub fn markdown(&self, baseline: Option<&Report>) -> String {
        let Some(baseline) = baseline else {
            let rows = self.summary.iter().map(|(name, value)| format!("| {name} | {} |\n", number(*value)));
            return format!("{}\n| Result | Value |\n|---|--:|\n{}", self.phases, rows.collect::<String>());
        };
        let mut text = format!("Baseline:\n\n{}\n", baseline.phases);
        if let Some(error) = &baseline.error {
            text += &format!("The baseline has ended early: {error}\n\n");
        }
        text +=
            &format!("This build:\n\n{}\n| Result | Baseline | This build | Ratio |\n|---|--:|--:|--:|\n", self.phases);
        for (name, value) in &self.summary {
            let old = baseline.summary.iter().find(|(other, _)| other == name).map(|(_, old)| *old);
            let ratio = old.filter(|old| *old > 0.0).map(|old| two_decimals(value / old)).unwrap_or_default();
            text += &format!("| {name} | {} | {} | {ratio} |\n", old.map(number).unwrap_or_default(), number(*value));
        }
        text
    }
}

fn summary(users: f64, measurements: &[Measurement]) -> Vec<(String, f64)> {
    let of = |phase| measurements.iter().filter(move |measurement| measurement.phase == phase);
    let delay = |phase| of(phase).map(|phase| phase.deliveries.longest_delay).max().map(millis);
    let open_delay = |phase| of(phase).map(|phase| phase.deliveries.longest_open_delay).max().map(millis);
    let beyond_eviction = of(Phase::Kill).map(|kill| kill.deliveries.longest_delay.saturating_sub(kill.eviction_time));
    let longest = |time: fn(&Measurement) -> Nanos| measurements.iter().map(time).max().map(millis);
    let total =
        |count: fn(&Measurement) -> u64| measurements.iter().map(count).reduce(u64::saturating_add).map(|n| n as f64);
    let login = of(Phase::Login).next();
    let results = [
        ("Longest delay in a stop, ms", delay(Phase::Stop)),
        ("Longest delay in a start, ms", delay(Phase::Start)),
        ("Longest delay in a kill, ms", delay(Phase::Kill)),
        ("The same without the eviction time, ms", beyond_eviction.max().map(millis)),
        ("Longest delay on an open connection in a stop, ms", open_delay(Phase::Stop)),
        ("Longest delay on an open connection in a kill, ms", open_delay(Phase::Kill)),
        ("Longest iteration, ms", longest(|phase| phase.usage.longest_iteration)),
        ("Longest wait in an inbox, ms", longest(|phase| phase.usage.longest_inbox_wait)),
        (
            "First logins per CPU-second of the busiest shard",
            login.map(|login| users / seconds(login.busiest_shard_cpu)),
        ),
        ("Memory per user on all nodes together, bytes", login.map(|login| (login.memory as f64 / users).round())),
        ("POSTs with 504", total(|phase| phase.deliveries.statuses.get(&504).copied().unwrap_or(0))),
        ("Lost messages", total(|phase| phase.deliveries.lost)),
        ("Duplicated messages", total(|phase| phase.deliveries.duplicated)),
    ];
    results.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn phase_table(users: f64, measurements: &[Measurement]) -> String {
    let mut text = "| Phase | Seconds | CPU per user, µs | CPU of each shard 0, s | Longest iteration, ms | Longest inbox wait, ms \
                    | Longest delay, ms | Memory, MB | Notes |\n|---|--:|--:|--:|--:|--:|--:|--:|---|\n"
        .to_owned();
    for measurement in measurements {
        let Measurement { usage, deliveries, .. } = measurement;
        let first_shards: Vec<_> = measurement.first_shard_cpu.iter().map(|cpu| two_decimals(seconds(*cpu))).collect();
        let cells = [
            format!("{}{}", measurement.phase, if measurement.is_complete { "" } else { ", unfinished" }),
            format!("{:.1}", seconds(measurement.duration)),
            number(seconds(usage.cpu) * 1e6 / users),
            first_shards.join(" / "),
            number(millis(usage.longest_iteration)),
            number(millis(usage.longest_inbox_wait)),
            if deliveries.statuses.is_empty() { String::new() } else { number(millis(deliveries.longest_delay)) },
            (measurement.memory / 1_000_000).to_string(),
            notes(measurement).join(", "),
        ];
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

fn notes(Measurement { deliveries, eviction_time, incidents, .. }: &Measurement) -> Vec<String> {
    let statuses = deliveries.statuses.iter().map(|(status, count)| match status {
        0 => ("POST without a response".to_owned(), *count),
        _ => (format!("POST {status}"), *count),
    });
    let messages = [
        (format!("resumed within {:.1} s", seconds(deliveries.longest_resumed_delay)), deliveries.resumed),
        ("LOST".to_owned(), deliveries.lost),
        ("DUPLICATED".to_owned(), deliveries.duplicated),
    ];
    let counts = statuses.chain(messages).chain(incidents.clone()).filter(|(_, count)| *count > 0);
    let eviction = (*eviction_time > 0).then(|| format!("eviction time {} ms", eviction_time / MILLISECOND));
    eviction.into_iter().chain(counts.map(|(what, count)| format!("{count} × {what}"))).collect()
}

fn millis(time: Nanos) -> f64 {
    time as f64 / MILLISECOND as f64
}

fn number(value: f64) -> String {
    if value < 100.0 && value.fract() != 0.0 { format!("{value:.1}") } else { format!("{value:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::million::Deliveries;

    fn kill(delay_millis: u64, lost: u64) -> Measurement {
        Measurement {
            phase: Phase::Kill,
            is_complete: true,
            duration: 0,
            usage: Default::default(),
            first_shard_cpu: Vec::new(),
            busiest_shard_cpu: 0,
            deliveries: Deliveries { longest_delay: delay_millis * MILLISECOND, lost, ..Deliveries::default() },
            eviction_time: 1_500 * MILLISECOND,
            memory: 0,
            incidents: Default::default(),
        }
    }

    #[test]
    fn a_kill_is_compared_with_the_baseline_without_its_eviction_time() {
        let baseline = Report::from_json(Report::new(1, &[kill(2_300, 0)], None).to_json().as_bytes()).unwrap();
        let text = Report::new(1, &[kill(1_700, 0)], None).markdown(Some(&baseline));
        assert!(text.contains("| The same without the eviction time, ms | 800 | 200 | 0.25 |"), "{text}");
    }

    #[test]
    fn a_lost_message_fails_the_run() {
        assert_eq!(Report::new(1, &[kill(0, 0)], None).outcome(), Ok(true));
        assert_eq!(Report::new(1, &[kill(0, 1)], None).outcome(), Ok(false));
    }
}

//! Formats the results of the socket benchmark as Markdown.

use crate::cell::Outcome;
use std::fmt::Write as _;
use std::time::Duration;

/// The results of one server in one cell.
pub struct Row {
    /// The server's name.
    pub server: String,
    /// Whether the server is a peer, and so a baseline for ratios.
    pub peer: bool,
    /// The outcome of each round, or `None` if its run failed.
    pub rounds: Vec<Option<Outcome>>,
}

/// The results of all servers in one cell.
pub struct Sheet {
    /// The cell's name.
    pub cell: String,
    /// The cell that this one is compared with in the notes.
    pub base: Option<String>,
    /// The unit of the results.
    pub unit: &'static str,
    /// One row per server.
    pub rows: Vec<Row>,
}

impl Sheet {
    /// Whether every run of wrs completed without loss. Peers are not checked.
    pub fn is_sound(&self) -> bool {
        let mut ours = self.rows.iter().filter(|row| !row.peer).flat_map(|row| &row.rounds);
        ours.all(|round| round.as_ref().is_some_and(|outcome| outcome.lost == 0))
    }
}

/// One table for all cells, with a column of ratios per peer.
pub fn markdown(sheets: &[Sheet], peers: &[String]) -> String {
    let mut text = String::from("| cell | unit | server | median (quartiles) |");
    for peer in peers {
        let _ = write!(text, " × {peer} |");
    }
    text.push_str(" per s | server's core | p50 / p99 / p99.9 µs | lost | note |\n|");
    text.push_str(&"---|".repeat(9 + peers.len()));
    text.push('\n');
    for sheet in sheets {
        for row in &sheet.rows {
            let beside = sheets.iter().find(|other| Some(&other.cell) == sheet.base.as_ref());
            line(&mut text, (sheet, beside), row, peers);
        }
    }
    text
}

fn line(text: &mut String, (sheet, beside): (&Sheet, Option<&Sheet>), row: &Row, peers: &[String]) {
    let runs: Vec<&Outcome> = row.rounds.iter().flatten().collect();
    let failed = row.rounds.len() - runs.len();
    let figures: Vec<f64> = runs.iter().map(|run| run.score).collect();
    let spread = summary(&figures, short).unwrap_or_else(|| "failed".into());
    let _ = write!(text, "| {} | {} | {} | {spread} |", sheet.cell, sheet.unit, row.server);
    for peer in peers {
        let other = sheet.rows.iter().find(|other| other.server == *peer);
        let other = other.filter(|other| other.server != row.server);
        let ratio = other.and_then(|other| summary(&ratios(row, other, |run| run.score), two_decimals));
        let _ = write!(text, " {} |", ratio.unwrap_or_default());
    }
    let middle = |value: fn(&Outcome) -> f64| {
        median(&runs.iter().map(|run| value(run)).collect::<Vec<_>>()).filter(|median| *median > 0.0)
    };
    let per_second = middle(|run| run.per_second).map_or_else(String::new, short);
    let share = middle(|run| run.server_share).map_or_else(String::new, |share| format!("{:.0} %", share * 100.0));
    let micros = |time: Duration| format!("{:.0}", time.as_secs_f64() * 1e6);
    let times = [0.5, 0.99, 0.999].map(|at| {
        let found = runs.iter().filter(|run| run.times.total() > 0).map(|run| run.times.percentile(at)).collect();
        middle_of(found).map_or_else(String::new, micros)
    });
    let lost: u64 = runs.iter().map(|run| run.lost).sum();
    let mut notes = runs.last().map(|run| run.notes.clone()).unwrap_or_default();
    if let Some((base, other)) =
        beside.and_then(|base| Some((base, base.rows.iter().find(|other| other.server == row.server)?)))
    {
        let [each, byte] = [|run: &Outcome| run.score, |run: &Outcome| run.score * run.bytes];
        if let Some(each) = summary(&ratios(row, other, each), |ratio| format!("{ratio:.3}")) {
            let byte = median(&ratios(row, other, byte)).filter(|byte| byte.is_finite());
            let byte = byte.map(|byte| format!(", by bytes {byte:.2}")).unwrap_or_default();
            notes.push(format!("{each} of {}{byte}", base.cell));
        }
    }
    if failed > 0 {
        notes.push(format!("{failed} runs failed"));
    }
    let notes = notes.join("; ");
    let _ = writeln!(text, " {per_second} | {share} | {} | {lost} | {notes} |", times.join(" / "));
}

/// The ratio in each round. Runs of the same round are adjacent in time, so they share most background noise.
fn ratios(row: &Row, other: &Row, figure: fn(&Outcome) -> f64) -> Vec<f64> {
    let pairs = row.rounds.iter().zip(&other.rounds);
    pairs.filter_map(|(one, other)| Some(figure(one.as_ref()?) / figure(other.as_ref()?))).collect()
}

/// `median (lower quartile–upper quartile)`.
pub fn summary(values: &[f64], show: fn(f64) -> String) -> Option<String> {
    let [lower, median, upper] = [0.25, 0.5, 0.75].map(|share| quantile(values, share).map(show));
    Some(format!("{} ({}–{})", median?, lower?, upper?))
}

/// Formats a ratio.
pub fn two_decimals(value: f64) -> String {
    format!("{value:.2}")
}

fn middle_of(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

fn median(values: &[f64]) -> Option<f64> {
    quantile(values, 0.5)
}

/// Interpolates linearly between the two nearest values.
fn quantile(values: &[f64], share: f64) -> Option<f64> {
    let mut values = values.to_vec();
    values.sort_unstable_by(f64::total_cmp);
    let position = values.len().checked_sub(1)? as f64 * share;
    let (lower, upper) = (values.get(position.floor() as usize)?, values.get(position.ceil() as usize)?);
    Some(lower + (upper - lower) * position.fract())
}

/// Formats a count compactly, with the suffix `k` or `M`.
pub fn short(value: f64) -> String {
    match value {
        1e6.. => format!("{:.2} M", value / 1e6),
        1e4.. => format!("{:.0} k", value / 1e3),
        1e3.. => format!("{:.1} k", value / 1e3),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::histogram::Histogram;

    fn row(server: &str, peer: bool, figures: &[f64], lost: u64) -> Row {
        let outcome = |figure: &f64| Outcome {
            score: *figure,
            bytes: 2.0,
            per_second: 0.0,
            server_share: 0.0,
            lost,
            times: Histogram::default(),
            notes: Vec::new(),
        };
        Row { server: server.into(), peer, rounds: figures.iter().map(|figure| Some(outcome(figure))).collect() }
    }

    #[test]
    fn a_ratio_is_the_median_of_the_rounds_ratios() {
        let (one, other) = (row("one", false, &[2.0, 30.0, 4.0], 0), row("other", true, &[1.0, 10.0, 4.0], 0));
        assert_eq!(ratios(&one, &other, |run| run.score), [2.0, 3.0, 1.0]);
        let rows = vec![one, other];
        let text = markdown(&[Sheet { cell: "c".into(), base: None, unit: "u", rows }], &["other".into()]);
        assert!(text.contains("| c | u | one | 4 (3–17) | 2.00 (1.50–2.50) |"), "{text}");
        assert!(text.contains("| c | u | other | 4 (2–7) |  |"), "{text}");
    }

    #[test]
    fn a_cell_is_compared_with_another() {
        let sheet = |cell: &str, base: Option<&str>, figure| Sheet {
            cell: cell.into(),
            base: base.map(str::to_owned),
            unit: "",
            rows: vec![row("s", false, &[figure], 0)],
        };
        let text = markdown(&[sheet("one", None, 4.0), sheet("other", Some("one"), 3.0)], &[]);
        assert!(text.contains("0.750 (0.750–0.750) of one, by bytes 0.75"), "{text}");
    }

    #[test]
    fn losses_and_failures_fail_the_run_only_for_a_server_and_not_for_a_peer() {
        let sheet = |rows| Sheet { cell: String::new(), base: None, unit: "", rows };
        assert!(sheet(vec![row("s", false, &[1.0], 0), row("p", true, &[1.0], 5)]).is_sound());
        assert!(!sheet(vec![row("s", false, &[1.0], 1)]).is_sound());
        assert!(!sheet(vec![Row { server: "s".into(), peer: false, rounds: vec![None] }]).is_sound());
    }

    #[test]
    fn the_median_of_an_even_count_is_between_the_middle_values() {
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[]), None);
    }
}

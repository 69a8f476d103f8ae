//! A backup of 2 GiB while clients publish: the node's peak memory, the longest publish, and what a restore brings back.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use wrs_benches::load::tokens::API_TOKEN;

use crate::app::{App, LOG};
use crate::driver::{self, Limits};
use crate::memory::{FILL_BATCH, HISTORIES, HISTORY_MESSAGES, PEAK_MAX_MIB, peak_mib};
use crate::setup::{Setup, retry};

pub(crate) const CELL: &str = "backup";
const PUBLISHERS: usize = 64;
/// Messages per second during the backup.
const RATE: f64 = 5_000.0;
const PAUSE_MAX: Duration = Duration::from_secs(1);

fn spawn(setup: &Setup, arguments: &[&str]) -> io::Result<Child> {
    Command::new(&setup.wrs).args(arguments).env("WRS_AUTH_TOKEN", API_TOKEN).stdout(Stdio::null()).spawn()
}

fn wait(mut child: Child) -> io::Result<()> {
    let status = child.wait()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("a command has ended with {status}"))) }
}

/// The cursor and the data of the messages in a page of a channel.
fn read(app: &App, channel: usize, query: &str) -> io::Result<Vec<(String, String)>> {
    let page = app.manage("GET", &format!("/channels/{LOG}:{channel}/messages?wait=0&{query}"), "")?;
    let text = |message: &Value, field| message.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let messages = page.get("data").and_then(Value::as_array).into_iter().flatten();
    Ok(messages.map(|message| (text(message, "cursor"), text(message, "data"))).collect())
}

fn newest_offset(app: &App, channel: usize) -> io::Result<usize> {
    let offset = |(cursor, _): (String, String)| cursor.split_once('-')?.1.parse().ok();
    read(app, channel, "since=-1")?.pop().and_then(offset).ok_or_else(|| io::Error::other("a channel is empty"))
}

/// Hashes the oldest messages of each channel. `counts` says how many, by channel.
fn digest(app: &App, counts: &[usize]) -> io::Result<u64> {
    let mut hasher = DefaultHasher::new();
    for (channel, &(mut left)) in counts.iter().enumerate() {
        let mut since = "all".to_owned();
        while left > 0 {
            let mut page = read(app, channel, &format!("since={since}&limit={}", left.min(1_000)))?;
            for (_, data) in &page {
                data.hash(&mut hasher);
            }
            left = left.saturating_sub(page.len());
            since = page.pop().ok_or_else(|| io::Error::other(format!("{LOG}:{channel} lacks {left} messages")))?.0;
        }
    }
    Ok(hasher.finish())
}

/// Returns whether the limits were met and the restored messages are equal.
pub(crate) fn run(setup: &Setup) -> io::Result<bool> {
    if !setup.wants(CELL) {
        return Ok(true);
    }
    let scratch = setup.scratch()?;
    let app = App::with_logs(setup, &scratch, HISTORIES)?;
    let backends = |count, batch| {
        (0..count).map(|index| app.backend(LOG, HISTORIES, index, batch)).collect::<io::Result<Vec<_>>>()
    };
    let limits = Limits { duration: Duration::MAX, messages: HISTORY_MESSAGES };
    driver::publish(&mut backends(6, FILL_BATCH)?, FILL_BATCH as u64, None, limits)?;

    let (mut publishers, limits) = (backends(PUBLISHERS, 1)?, Limits { duration: PAUSE_MAX, messages: u64::MAX });
    driver::publish(&mut publishers, 1, Some(RATE), limits)?;
    let counts = (0..HISTORIES).map(|channel| newest_offset(&app, channel)).collect::<io::Result<Vec<_>>>()?;
    let (file, url, start) = (scratch.path("wrs.backup"), format!("http://{}", app.address()), Instant::now());
    let (mut backup, mut confirmed, mut longest) =
        (spawn(setup, &["backup", &file, "--url", &url])?, 0, Duration::ZERO);
    while backup.try_wait()?.is_none() {
        let outcome = driver::publish(&mut publishers, 1, Some(RATE), limits)?;
        confirmed += outcome.confirmed;
        longest = longest.max(outcome.latency.percentile(1.0));
    }
    wait(backup)?;
    let (elapsed, mib, peak) = (start.elapsed(), std::fs::metadata(&file)?.len() >> 20, peak_mib(&app.server)?);
    writeln!(
        io::stdout(),
        "\n{CELL}:\n- {mib} MiB in {elapsed:.0?}, during {confirmed} publishes of at most {longest:.0?}"
    )?;
    writeln!(io::stdout(), "- peak MiB of the node: {peak}")?;

    let (original, directory) = (digest(&app, &counts)?, scratch.path("restored"));
    drop(app);
    let start = Instant::now();
    wait(spawn(setup, &["restore", &file, "--data-dir", &directory])?)?;
    writeln!(io::stdout(), "- restored in {:.0?}", start.elapsed())?;
    let restored = App::start(setup, &scratch, &[("WRS_DATA_DIR", &directory)])?;
    retry(|| newest_offset(&restored, 0))?;
    let (is_equal, total) = (digest(&restored, &counts)? == original, counts.iter().sum::<usize>());
    writeln!(io::stdout(), "- the {total} messages from before the backup are equal: {is_equal}")?;
    Ok(is_equal && total as u64 >= HISTORY_MESSAGES && peak < PEAK_MAX_MIB && longest < PAUSE_MAX)
}

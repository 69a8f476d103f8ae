//! Costs of wrs alone, as ratios: bytes read at a start, and the CPU time of a token.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use wrs_benches::load::tokens::{API_TOKEN, Es256};
use wrs_benches::report::{summary, two_decimals};

use crate::app::{App, LOG, PLAIN, publishers};
use crate::driver::{self, Limits, MESSAGE_SIZE};
use crate::setup::{Setup, retry};

type Cell = fn(&Setup) -> io::Result<String>;

pub const CELLS: [(&str, Cell); 2] = [("cost-start", start), ("cost-token", token)];
const PUBLISHERS: usize = 64;

fn fill(app: &App, (publishers, channels): (usize, usize), batch: usize, messages: u64) -> io::Result<()> {
    retry(|| app.manage("POST", &format!("/channels/{LOG}:0/messages"), "first"))?;
    let mut backends =
        (0..publishers).map(|index| app.backend(LOG, channels, index, batch)).collect::<io::Result<Vec<_>>>()?;
    driver::publish(&mut backends, batch as u64, None, Limits { duration: Duration::MAX, messages }).map(drop)
}

/// The megabytes that a cleanly stopped node has read when it serves its first page, and the milliseconds until then.
fn restart(setup: &Setup, megabytes: u64) -> io::Result<(f64, u128)> {
    let scratch = setup.scratch()?;
    let app = App::start(setup, &scratch, &[])?;
    fill(&app, (4, 16), 500, megabytes * 1_000_000 / MESSAGE_SIZE as u64)?;
    let node_port = app.server.node_port.to_string();
    app.server.stop()?;
    let (start, app) = (Instant::now(), App::start(setup, &scratch, &[("WRS_NODE_PORT", &node_port)])?);
    let page = retry(|| app.manage("GET", &format!("/channels/{LOG}:0/messages?since=-1"), ""))?;
    let result = (app.server.process().file_bytes("rchar")? as f64 / 1e6, start.elapsed().as_millis());
    page.pointer("/data/0").map(|_| result).ok_or_else(|| io::Error::other("the history is empty"))
}

fn start(setup: &Setup) -> io::Result<String> {
    let ((small, small_ms), (large, large_ms)) = (restart(setup, 50)?, restart(setup, 500)?);
    Ok(format!(
        "{:.2} times as much is read before the first page with 500 MB as with 50 MB \
         ({large:.1} MB in {large_ms} ms, and {small:.1} MB in {small_ms} ms)",
        large / small
    ))
}

fn token(setup: &Setup) -> io::Result<String> {
    let scratch = setup.scratch()?;
    let keys = scratch.path("keys.json");
    let jwt = Es256::generate(&keys)?.jwt("backend")?;
    let app = App::start(setup, &scratch, &[("WRS_JWT_KEYS", &keys)])?;
    retry(|| app.manage("PUT", &format!("/channels/{PLAIN}:0"), "{}"))?;
    let cpu_per_post = |token: &str| {
        let mut backends = publishers(app.address(), token, PUBLISHERS, PLAIN, 1)?;
        let (before, limits) = (app.server.process().cpu()?, Limits { duration: setup.duration, messages: u64::MAX });
        let posts = driver::publish(&mut backends, 1, None, limits)?.confirmed;
        io::Result::Ok(app.server.process().cpu()?.saturating_sub(before).as_secs_f64() / posts as f64)
    };
    let ratios = (0..setup.rounds).map(|_| Ok(cpu_per_post(&jwt)? / cpu_per_post(API_TOKEN)?));
    let ratio = summary(&ratios.collect::<io::Result<Vec<_>>>()?, two_decimals).unwrap_or_default();
    Ok(format!("a `POST /messages` with an ES256 token takes {ratio} times the CPU time of one with the API token"))
}

pub fn run(setup: &Setup) -> io::Result<()> {
    let mut cells = CELLS.into_iter().filter(|(name, _)| setup.wants(name));
    cells.try_for_each(|(name, measure)| writeln!(io::stdout(), "- {name}: {}", measure(setup)?))
}

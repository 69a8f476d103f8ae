//! The faults. Each round causes one, heals it, and waits until the servers report that they have recovered.

use super::channel::Channel;
use super::incident::{Incident, TAKEOVER_MAX};
use super::plan::{Fault, HISTORY_SIZE, Usage};
use super::timeline::Round;
use super::{App, PATIENCE, RECOVERY_MAX};
use crate::sim::shared::differential::settings;
use crate::sim::stage::Check;
use crate::sim::stage::servers::Failure;
use crate::sim::{MILLI, SECOND};

/// They lie around the times after which a node is evicted, and after which it closes its clients.
const SPANS: [u64; 6] = [10 * MILLI, SECOND, 3 * SECOND, 6 * SECOND, 11 * SECOND, TAKEOVER_MAX + PATIENCE];
/// A node's lease, with the leader's margin.
const LEASE: u64 = 2 * SECOND;
/// Nodes whose shards stall within a shorter time can be evicted together, like two nodes that fail at once.
const STALL_INTERVAL_MIN: u64 = 3 * SECOND;
const LONG_SPAN: u64 = 11 * 60 * SECOND;

impl Round {
    pub(super) fn draw(app: &App, fault: Fault) -> Round {
        let stage = &app.stage;
        let earliest = stage.now() + SECOND;
        // Half of the faults meet the expiry of a channel.
        let expiring = app.channels.iter().filter(|channel| channel.spec.usage == Usage::Expiring);
        let expiry = expiring.map(|channel| channel.kept_until()).filter(|time| *time > earliest).min();
        let start = match expiry.filter(|_| stage.below(2) == 0) {
            Some(expiry) => stage.around(expiry) + stage.below(20 * MILLI),
            None => earliest + stage.below(2 * SECOND),
        };
        let is_long = app.plan.is_long && app.timeline.is_empty() && matches!(fault, Fault::One(_) | Fault::All(_));
        let span = if is_long { LONG_SPAN } else { stage.pick(&SPANS) };
        let victim = if fault.needs_node() { app.any_node() } else { stage.any_server() };
        Round { fault, victim, start, span: span + stage.below(span.min(SECOND)) }
    }

    /// A time at which a request meets the start of the fault, its end, or what happens in between.
    pub(super) fn racing_time(self, app: &App) -> u64 {
        let stage = &app.stage;
        match stage.below(4) {
            0 => self.start + stage.below(self.span + 3 * SECOND),
            1 => stage.around(self.start + self.span),
            _ => self.start - stage.below(stage.pick(&[MILLI / 2, 3 * MILLI, 30 * MILLI])),
        }
    }

    pub(super) fn racing_server(self, app: &App, channel: &Channel) -> usize {
        app.stage.pick(&[self.victim % app.plan.servers_with(channel.spec.store), channel.any_server(app)])
    }

    /// Whether one server of several is away for long enough that the others must have taken over.
    pub(super) fn must_survivors_serve(self, app: &App) -> bool {
        use Failure::*;
        let is_away =
            matches!(self.fault, Fault::One(Kill | Freeze | Isolate | HangShard | HangSibling) | Fault::StopInStall);
        is_away && app.plan.servers > 1 && self.span > TAKEOVER_MAX
    }

    /// Whether it affects only a follower of the cluster.
    async fn spares_leader(self, app: &App) -> bool {
        let is_of_one_node =
            matches!(self.fault, Fault::One(failure) if !matches!(failure, Failure::Partition | Failure::BreakLink));
        is_of_one_node
            && self.victim < app.plan.nodes
            && app.manage(self.victim, "GET /cluster", "", PATIENCE).await.body["data"]["role"] == "follower"
    }

    pub(super) async fn run(self, app: &App) -> Check {
        let stage = &app.stage;
        let spares_leader = self.spares_leader(app).await;
        stage.sleep_until(self.start).await;
        app.timeline.begin(self, spares_leader);
        match self.fault {
            Fault::One(failure) | Fault::OneTooMany(failure) => suffer(app, &[self.victim], failure, self.span).await?,
            Fault::All(failure) => suffer(app, &app.servers(), failure, self.span).await?,
            Fault::Each(failure) => {
                for server in app.servers() {
                    suffer(app, &[(self.victim + server) % app.plan.servers], failure, self.span).await?;
                    await_recovery(app).await?;
                    if failure != Failure::Stop {
                        await_evictions(app).await?;
                    }
                    app.timeline.record(Incident::on_recovered, stage.now());
                }
            }
            Fault::CrashLoop => {
                for _ in 0..4 {
                    suffer(app, &[self.victim], Failure::Kill, stage.below(self.span / 4)).await?;
                    stage.sleep(stage.below(4 * SECOND)).await;
                }
            }
            Fault::Storm => {
                for _ in 0..6 {
                    let failure = stage.pick(&[Failure::Kill, Failure::Freeze, Failure::Isolate, Failure::BreakLink]);
                    fail(app, stage.any_server(), failure, stage.below(self.span));
                    stage.sleep(stage.below(self.span / 2)).await;
                    if stage.below(2) == 0 {
                        heal(app);
                    }
                }
                heal(app);
            }
            Fault::Stalls => {
                let interval = STALL_INTERVAL_MIN + stage.below(self.span);
                let end = stage.now() + app.plan.nodes as u64 * interval + self.span;
                for node in 0..app.plan.nodes {
                    fail(app, (self.victim + node) % app.plan.nodes, Failure::HangSibling, end - stage.now());
                    stage.sleep(interval).await;
                }
                stage.sleep_until(end).await;
            }
            Fault::StopInStall => {
                let end = stage.now() + self.span;
                fail(app, self.victim, Failure::HangSibling, self.span);
                stage.sleep(stage.below(self.span.min(TAKEOVER_MAX))).await;
                suffer(app, &[self.victim], Failure::Stop, end - stage.now()).await?;
            }
            Fault::LossyFailover => {
                fail(app, self.victim, Failure::PauseReplication, 0);
                stage.sleep(self.span).await;
                suffer(app, &[self.victim], Failure::Failover, 0).await?;
            }
            Fault::Reload => {
                let history_size = HISTORY_SIZE - stage.below(HISTORY_SIZE / 2);
                for server in app.servers() {
                    let reload =
                        settings::reload(&app.plan.namespaces(server, history_size), app.plan.deployment.has_engine());
                    stage.servers().reload(server, &reload);
                    stage.sleep(self.span / 4).await;
                }
            }
            // The endpoint reads the timeline.
            Fault::Endpoint => stage.sleep(self.span).await,
        }
        await_recovery(app).await?;
        await_evictions(app).await?;
        app.timeline.record(Incident::on_recovered, stage.now());
        app.timeline.end(stage.now());
        Ok(())
    }
}

pub(super) fn fail(app: &App, server: usize, failure: Failure, span: u64) {
    app.stage.trace(|| format!("fault: {failure:?} of server {server} for {} ms", span / MILLI));
    let now = app.stage.now();
    app.timeline.record_failure(server, failure, now..now + span);
    app.stage.servers().fail(server, failure, span);
}

fn heal(app: &App) {
    app.stage.trace(|| "fault: healed".to_owned());
    app.timeline.record(Incident::on_healed, app.stage.now());
    let survivors = app.servers();
    if survivors.len() == app.plan.servers {
        app.stage.servers().heal();
    } else {
        // The others have failed for good, and the survivors are only restarted.
        survivors.into_iter().for_each(|server| app.stage.servers().restart(server));
    }
}

async fn suffer(app: &App, servers: &[usize], failure: Failure, span: u64) -> Check {
    for server in servers {
        fail(app, *server, failure, span);
    }
    let end = app.stage.now() + span;
    if failure == Failure::Stop {
        let have_exited = async || {
            let running = servers.iter().find(|server| !app.stage.servers().has_exited(**server));
            Ok(running.map_or(Ok(()), |server| Err(format!("server {server} has not stopped"))))
        };
        app.stage.eventually(app.stage.now() + RECOVERY_MAX, have_exited).await?;
        app.timeline.record(Incident::on_exited, app.stage.now());
    }
    app.stage.sleep_until(end).await;
    heal(app);
    Ok(())
}

/// A node whose eviction is decided still looks healthy until its lease ends. A crash in that time would be a second failure.
async fn await_evictions(app: &App) -> Check {
    // Permitted by docs/durability.md#histories-in-memory: a history is reset if a second node fails before its copy is complete.
    if app.plan.deployment.has_cluster() {
        app.stage.sleep(LEASE).await;
    }
    await_recovery(app).await
}

/// Waits as the manual tells an operator to, before the next node is restarted.
pub(super) async fn await_recovery(app: &App) -> Check {
    let lines = |server| {
        let is_node = app.plan.deployment.has_cluster() && server < app.plan.nodes;
        ["GET /readyz"].into_iter().chain(is_node.then_some("GET /cluster/can-stop"))
    };
    let are_ready = async || {
        for (server, line) in app.servers().into_iter().flat_map(|server| lines(server).map(move |line| (server, line)))
        {
            let response = app.manage(server, line, "", PATIENCE).await;
            // Permitted by docs/cluster.md#check-before-you-stop-a-node: after a loss, a majority may need every survivor.
            let mut reasons = response.body["detail"].as_str().unwrap_or_default().split("; ");
            let lacks_spare = app.has_lost_node() && reasons.all(|reason| reason.contains("and would need"));
            if response.status != 200 && !lacks_spare {
                return Ok(Err(format!("{line} on server {server} gets {response:?}")));
            }
        }
        Ok(Ok(()))
    };
    app.stage.eventually(app.stage.now() + RECOVERY_MAX, are_ready).await
}

//! The failures of the second ending, which are never healed. It follows the liveness mode of TigerBeetle's simulator.
//!
//! Invariant: what a failed server cannot do, it does not keep the others from doing. Each failed server is taken out of the load
//! balancer, but otherwise stays as it is. The survivors are then restarted, and must serve every channel.

use super::faults::{await_recovery, fail};
use super::incident::{Incident, NOTICE_MAX};
use super::plan::{Deployment, Fault, Feature, Usage};
use super::timeline::Round;
use super::{App, PATIENCE, webhooks};
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Scheduler};
use crate::sim::{MILLI, SECOND};

/// No run reaches the end of a freeze or a hang of this length.
const FOREVER: u64 = 24 * 60 * 60 * SECOND;
/// The load balancer removes a server this long after its failure. Until then, its clients see how it fails.
// Permitted by docs/spec/relays.md#when-a-node-cannot-serve: the others take over its feeds and webhooks within 20 seconds.
const REMOVAL_DELAY: u64 = 20 * SECOND;

/// Causes the failures, and returns once they excuse nothing on the survivors.
pub(super) fn fail_for_good<'a>(app: &'a App, scheduler: &mut Scheduler<'a>) -> Check {
    let stage = &app.stage;
    if app.plan.deployment == Deployment::ClusterAndRelays && stage.below(4) == 0 {
        let round = Round { victim: app.any_node(), span: REMOVAL_DELAY, ..Round::draw(app, Fault::Storm) };
        app.start_races(scheduler, round);
        scheduler.run([lose_majority(app, round)])?;
    } else {
        for _ in 0..1 + stage.below(2) {
            let victim = stage.any_server();
            let failure = draw_failure(app, victim);
            if scheduler.finish(is_tolerated(app, victim, failure))? {
                let round = Round { victim, span: REMOVAL_DELAY, ..Round::draw(app, Fault::One(failure)) };
                app.start_races(scheduler, round);
                scheduler.run([lose_server(app, round, failure)])?;
            }
        }
    }
    if stage.below(4) > 0 {
        restart_survivors(app, scheduler)?;
    }
    scheduler.finish(async {
        stage.sleep(NOTICE_MAX + MILLI).await;
        Ok(())
    })
}

/// Invariant: the survivors accept changes.
pub(super) fn check_changes<'a>(app: &'a App, scheduler: &mut Scheduler<'a>) -> Check {
    if !app.stage.available(app.plan.nodes).is_empty() {
        scheduler.run([app.names.create(app, app.stage.now())])?;
    }
    let with_webhooks = app.served_channels().filter(|channel| channel.spec.has(Feature::Webhook));
    let busy = with_webhooks.filter(|channel| channel.spec.usage == Usage::Busy);
    scheduler.run(busy.map(|channel| webhooks::add(app, channel, channel.any_server(app))))
}

fn draw_failure(app: &App, victim: usize) -> Failure {
    use Failure::*;
    let mut failures = vec![Kill, Stop, Freeze, Isolate];
    if victim < app.plan.nodes {
        // Many nodes have no second shard.
        failures.extend([HangShard, HangSibling, HangSibling, HangSibling]);
        failures.extend([Fill, HangStorage].into_iter().filter(|_| app.plan.has_data_dir));
        // It can cost the next node instead, of which `can-stop` was not asked.
        failures.extend((!app.has_lost_node()).then_some(Partition));
    }
    app.stage.pick(&failures)
}

/// Whether the manual promises that the others continue after this failure of a server.
async fn is_tolerated(app: &App, server: usize, failure: Failure) -> Check<bool> {
    let other_nodes = app.stage.available(app.plan.nodes).into_iter().filter(|node| *node != server).count();
    if server >= app.plan.nodes {
        return Ok(app.servers().len() > other_nodes + 1);
    }
    // Permitted by docs/spec/cluster.md#when-a-node-pauses: a stalled node is evicted only if the other live nodes are a majority.
    // Permitted by docs/spec/cluster.md#check-before-you-stop-a-node: without data directories, `can-stop` assumes a graceful stop.
    let needs_live_majority = failure == Failure::HangSibling || (failure != Failure::Stop && !app.plan.has_data_dir);
    let needed = if needs_live_majority { app.plan.nodes / 2 + 1 } else { 1 };
    Ok(other_nodes >= needed && app.manage(server, "GET /cluster/can-stop", "", PATIENCE).await.status == 200)
}

async fn lose_server(app: &App, round: Round, failure: Failure) -> Check {
    let stage = &app.stage;
    stage.sleep_until(round.start).await;
    app.timeline.begin(round, false);
    fail(app, round.victim, failure, FOREVER);
    if failure == Failure::Fill {
        // A full disk fails only at its next write. If that came with the next fault, two nodes would fail at once.
        app.names.create(app, stage.now()).await?;
    }
    stage.sleep_until(round.start + round.span).await;
    stage.remove(round.victim);
    if failure == Failure::Partition {
        // Permitted by docs/spec/cluster.md#when-the-network-fails: of two nodes that cannot reach each other, either can be evicted.
        stage.remove((round.victim + 1) % app.plan.nodes);
    }
    if failure == Failure::Isolate && round.victim < app.plan.nodes {
        restart_in_vain(app, round.victim);
    }
    end_round(app).await
}

/// The relays beside a cluster need none of its nodes, of which one still runs and reaches the engine.
async fn lose_majority(app: &App, round: Round) -> Check {
    let (stage, nodes) = (&app.stage, app.plan.nodes);
    stage.sleep_until(round.start).await;
    app.timeline.begin(round, false);
    for node in (0..nodes).filter(|node| *node != round.victim) {
        fail(app, node, stage.pick(&[Failure::Kill, Failure::Freeze, Failure::Isolate]), FOREVER);
    }
    stage.sleep(round.span).await;
    (0..nodes).for_each(|node| stage.remove(node));
    restart_in_vain(app, round.victim);
    end_round(app).await
}

/// Sometimes restarts a node that cannot reach a majority, so that its process has never served.
fn restart_in_vain(app: &App, node: usize) {
    if app.plan.has_data_dir && app.stage.below(2) == 0 {
        app.stage.trace(|| format!("fault: restart of server {node}"));
        app.stage.servers().fail(node, Failure::Kill, 0);
        app.stage.servers().restart(node);
    }
}

async fn end_round(app: &App) -> Check {
    await_recovery(app).await?;
    app.timeline.record(Incident::on_recovered, app.stage.now());
    app.timeline.end(app.stage.now());
    Ok(())
}

/// Gives the failed servers the chance to be elected or chosen as an owner.
fn restart_survivors<'a>(app: &'a App, scheduler: &mut Scheduler<'a>) -> Check {
    let stage = &app.stage;
    for victim in stage.available(app.plan.servers) {
        let failure = stage.pick(&[Failure::Stop, Failure::Kill]);
        let fault = if victim >= app.plan.nodes || scheduler.finish(is_tolerated(app, victim, failure))? {
            Fault::One(failure)
        } else if app.plan.has_data_dir {
            Fault::OneTooMany(failure)
        } else {
            continue;
        };
        let span = stage.pick(&[10 * MILLI, SECOND, 4 * SECOND]);
        scheduler.run([Round { fault, victim, start: stage.now(), span }.run(app)])?;
    }
    Ok(())
}

//! Requests that race to create the same name, before and during a fault.
//!
//! Invariants: at most one of them creates the channel. Once any of them has succeeded, every node has that channel.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::incident::Needs;
use super::plan::Deployment;
use super::timeline::Round;
use super::{App, PATIENCE, RECOVERY_MAX};
use crate::sim::MILLI;
use crate::sim::stage::{Check, Scheduler, ensure};

const RACERS: usize = 3;

struct Name {
    id: Value,
    creations: usize,
}

#[derive(Default)]
pub(super) struct Names(RefCell<BTreeMap<String, Name>>);

impl Names {
    pub(super) fn race<'a>(&'a self, app: &'a App, scheduler: &mut Scheduler<'a>, round: Round) {
        // A shared channel has no creation of its own.
        if app.plan.deployment == Deployment::Relays {
            return;
        }
        for time in [app.stage.now(), round.racing_time(app)] {
            for _ in 0..RACERS {
                scheduler.spawn(self.create(app, time));
            }
        }
    }

    pub(super) async fn create(&self, app: &App, time: u64) -> Check {
        let stage = &app.stage;
        stage.sleep_until(time + stage.below(stage.pick(&[MILLI, 30 * MILLI]))).await;
        let name = format!("new:{time}");
        let body = r#"{"pattern":"pub-sub","timeout":-1}"#;
        let server = app.any_node();
        let response = app.manage(server, &format!("PUT /channels/{name}"), body, RECOVERY_MAX).await;
        if app.is_excused(server, Needs::Disks, &response) {
            return Ok(());
        }
        let id = &response.body["data"]["id"];
        {
            let mut names = self.0.borrow_mut();
            let known = names.entry(name.clone()).or_insert(Name { id: id.clone(), creations: 0 });
            known.creations += usize::from(response.status == 201);
            ensure!(id.is_string() && known.id == *id && known.creations <= 1, "a creation of {name} got {response:?}");
        }
        self.look_up(app, app.any_node(), &name).await.map(drop)
    }

    async fn look_up(&self, app: &App, server: usize, name: &str) -> Check<Check> {
        let response = app.manage(server, &format!("GET /channels/{name}"), "", PATIENCE).await;
        let description = format!("{name} exists, but server {server} responds with {response:?}");
        if app.is_excused(server, Needs::Disks, &response) {
            return Ok(Err(description));
        }
        ensure!(response.body["data"]["id"] == self.0.borrow()[name].id, "{description}");
        Ok(Ok(()))
    }

    pub(super) async fn check(&self, app: &App, server: usize, deadline: u64) -> Check {
        let names: Vec<_> = self.0.borrow().keys().cloned().collect();
        for name in names {
            app.stage.eventually(deadline, async || self.look_up(app, server, &name).await).await?;
        }
        Ok(())
    }
}

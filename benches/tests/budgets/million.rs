//! The benchmark `million` at small sizes, with a fixed clock. The work for a user must not grow with the number of users.
//!
//! These counts do not see a loop inside one call that allocates and sends nothing, such as a rescan of a queue for each of its items.
//! That shows only as CPU time in a large run.

use wrs_benches::million::{self, Clock, Measurement, Phase, Plan};

/// A run with this many users shows the work that any run has, such as heartbeats. It is subtracted from that of the other two.
const BASE_USERS: usize = 20;
/// The small run has this many more, in full rooms.
const ADDED_USERS: usize = 140;
/// The large run adds this many times as many users to the base as the small one.
const FACTOR: usize = 4;
/// By how much a count per user may be higher in the large run. Linear work gives 1, and quadratic work gives [`FACTOR`].
const GROWTH_MAX: f64 = 1.5;
/// The share by which the subtracted work can vary between runs, because their timing differs.
const BASE_NOISE: f64 = 0.1;

fn plan(nodes: usize) -> Plan {
    Plan { shards: 2, post_rate: 20, clock: Clock::Fixed, ..Plan::new(BASE_USERS, nodes) }
}

fn run(plan: &Plan) -> Vec<Measurement> {
    let mut phases = Vec::new();
    million::run(plan, &mut |_| {}, &mut |phase| phases.push(phase)).unwrap();
    assert_eq!(phases.len(), plan.phases.len());
    for Measurement { phase, deliveries, .. } in &phases {
        assert_eq!((deliveries.lost, deliveries.duplicated), (0, 0), "{phase}");
        assert!(deliveries.statuses.keys().all(|status| *status == 200), "{phase}: {deliveries:?}");
    }
    phases
}

/// Runs a plan with its own users, with `added` more, and with [`FACTOR`] times as many more.
fn run_sizes(plan: &Plan, added: usize) -> [Vec<Measurement>; 3] {
    [0, added, FACTOR * added].map(|added| run(&Plan { users: plan.users + added, ..plan.clone() }))
}

/// Describes each count that grows faster than the users, in the results of [`run_sizes`].
fn excessive_growth([base, small, large]: &[Vec<Measurement>; 3], added: usize) -> Vec<String> {
    let mut found = Vec::new();
    for ((base, small), large) in base.iter().zip(small).zip(large) {
        let phase = base.phase;
        let [base, small, large] = [base, small, large].map(|run| run.usage.counts.named());
        for (((name, base), (_, small)), (_, large)) in base.into_iter().zip(small).zip(large) {
            // A count below one per user, such as the iterations for a batch, grows in steps that the small run may not reach.
            let growth = small.saturating_sub(base).max(added as u64);
            let linear = FACTOR as f64 * (growth as f64 + BASE_NOISE * base as f64);
            if large.saturating_sub(base) as f64 > GROWTH_MAX * linear {
                found.push(format!("{phase}: {name} grow from {base} to {small} and {large}"));
            }
        }
    }
    found
}

#[test]
fn logins_and_mass_expiry_take_linear_work_on_one_node() {
    let runs = run_sizes(&plan(1), ADDED_USERS);
    assert_eq!(excessive_growth(&runs, ADDED_USERS), [""; 0]);
}

#[test]
fn logins_a_kill_a_start_and_a_stop_take_linear_work_in_a_cluster() {
    let runs = run_sizes(&plan(3), ADDED_USERS);
    assert_eq!(excessive_growth(&runs, ADDED_USERS), [""; 0]);

    for kill in runs.iter().flatten().filter(|run| run.phase == Phase::Kill) {
        assert!(kill.deliveries.resumed > 0, "no user has caught up from a cursor");
        assert!(kill.deliveries.longest_delay > kill.eviction_time / 2, "no message has waited for the eviction");
    }
}

/// In one room with presence, each user's arrival is sent to all others.
#[test]
fn quadratic_work_is_noticed() {
    let plan = Plan { phases: vec![Phase::Login], room_size: u32::MAX, login_rate: 20, ..plan(1) };
    let found = excessive_growth(&run_sizes(&plan, 40), 40);
    assert!(found.iter().any(|line| line.starts_with("login: calls")), "{found:?}");
}

#[test]
fn a_run_with_a_fixed_clock_is_repeatable() {
    let plan = Plan { phases: vec![Phase::Login, Phase::Stop], ..plan(3) };
    let results = || {
        let phases = run(&plan).into_iter();
        // The first run of a process also allocates for what is initialized only once.
        phases.map(|run| (run.usage.cpu, run.usage.counts.link_bytes, run.deliveries)).collect::<Vec<_>>()
    };
    assert_eq!(results(), results());
}

//! Enables each mutant of the core in turn, and reports how many seeds its simulator needs to catch it.
//!
//! Usage: `cluster_mutants [maximum seeds] [first seed] [mutant…]`. It must be built in the copy with mutants. With `WRS_SIM_SWARM=1`,
//! the simulation of the whole application runs instead of each mutant's own, which shows whether it can replace that one.

// This command-line tool prints its results, and reports errors by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

/// A mutant, and the simulator that must catch it.
struct Mutant {
    name: String,
    description: &'static str,
    switch: Box<dyn Fn(bool)>,
    /// Runs a seed, and returns the violated invariant, if any.
    run: fn(u64) -> Option<String>,
}

fn mutants() -> Vec<Mutant> {
    use wrs_tests::mutation::{self, Mutation};
    use wrs_tests::sim::cluster::{
        self, closing, durable, evictions, presence, pusher_presence, races, rechecks, retention, version_race,
    };
    use wrs_tests::sim::shared::{accounts, application, capacity, histories, limits};
    let mut application_mutants = [
        mutation::OF_GENERATIONS,
        mutation::OF_OPENING,
        mutation::OF_RELAYS,
        mutation::OF_ROW_SETS,
        mutation::OF_SHARED_FEEDS,
        mutation::OF_SHARED_WEBHOOKS,
        mutation::OF_SHARED_WILDCARDS,
    ]
    .concat();
    // Many of these need a staged test, which `tests/in_memory/apps/shared_*.rs` has. So they run here only when they are named.
    let is_named = |mutation: &Mutation| std::env::args().any(|argument| argument == format!("{mutation:?}"));
    application_mutants.retain(|(mutation, _)| is_named(mutation));
    // So do these two.
    let mut feed_mutants = mutation::OF_FEEDS.to_vec();
    feed_mutants.retain(|(mutation, _)| {
        is_named(mutation) || !matches!(mutation, Mutation::ExpiresAwaitedSource | Mutation::PurgesAwaitedSource)
    });
    type Run = fn(u64) -> Option<String>;
    let lists: [(&[(Mutation, &str)], Run); _] = [
        (mutation::OF_CLUSTER, |seed| cluster::run(seed).err()),
        (mutation::OF_HISTORIES, |seed| cluster::histories::run(seed).err()),
        (mutation::OF_KEYED_BATCHES, |seed| cluster::histories::run(seed).err()),
        (mutation::OF_EPOCHS, |seed| cluster::run(seed).err()),
        (mutation::OF_HANDOVERS, |seed| cluster::handovers::run(seed).err()),
        (mutation::OF_PRESENCE, |seed| pusher_presence::run(seed).err()),
        (mutation::OF_DIRECTORY, |seed| cluster::run(seed).err()),
        (mutation::OF_DURABLE, |seed| durable::run(seed).err()),
        (&feed_mutants, |seed| durable::feeds::run(seed).err()),
        (mutation::OF_WILDCARDS, |seed| durable::wildcards::run(seed).err()),
        (mutation::OF_LISTS, |seed| durable::crowd::run(seed).err()),
        (mutation::OF_SHARED, |seed| histories::run(seed).err()),
        (mutation::OF_CAPACITY, |seed| capacity::run(seed).err()),
        (mutation::OF_RELAY_LIMITS, |seed| limits::run(seed).err()),
        (mutation::OF_ACCOUNTS, |seed| accounts::run(seed).err()),
        (&application_mutants, |seed| application::run(seed).err()),
        (mutation::OF_RECOVERY, |seed| {
            wrs_tests::sim::recovery::run(seed).and_then(|_| wrs_tests::sim::recovery::run_situation(seed)).err()
        }),
        (mutation::OF_CLOSING, |seed| closing::run(seed).err()),
        (mutation::OF_CONVERSIONS, |seed| wrs_tests::sim::cluster::conversions::run(seed).err()),
        (mutation::OF_WEBHOOK_EXPIRY, |seed| wrs_tests::sim::cluster::webhook_expiry::run(seed).err()),
        (mutation::OF_RETRIES, |seed| wrs_tests::sim::cluster::retries::run(seed).err()),
        (mutation::OF_PUNCTUALITY, |seed| wrs_tests::sim::cluster::punctuality::run(seed).err()),
        (mutation::OF_WAITING, |seed| wrs_tests::sim::waiting::run(seed).err()),
        (mutation::OF_MULTICASTS, |seed| wrs_tests::sim::cluster::multicasts::run(seed).err()),
        (mutation::OF_SWARM, |seed| wrs_tests::sim::swarm::run(seed).err()),
        (mutation::OF_REJOINING, |seed| wrs_tests::sim::swarm::run(seed).err()),
        (mutation::OF_LASTING, |seed| wrs_tests::sim::swarm::run_with_lasting_failures(seed).err()),
        (mutation::OF_NAMES, |seed| wrs_tests::sim::swarm::run(seed).err()),
        (mutation::OF_RECHECKS, |seed| rechecks::run(seed).err()),
        (mutation::OF_RECONNECTS, |seed| wrs_tests::sim::reconnect::run(seed).err()),
        (mutation::OF_STOPPING, |seed| wrs_tests::sim::stopping::run(seed).err()),
        (mutation::OF_ENDLESS_LOAD, |seed| wrs_tests::sim::cluster::endless_load::run(seed).err()),
        (mutation::OF_EVICTIONS, |seed| evictions::run(seed).err()),
        (mutation::OF_RETENTION, |seed| retention::run(seed).err()),
        (mutation::OF_CATALOGUE_PRESENCE, |seed| presence::run(seed).err()),
        (mutation::OF_PRESENCE_STATE, |seed| presence::run_with_states(seed).err()),
    ];
    let mut mutants = Vec::new();
    for (list, run) in lists {
        mutants.extend(list.iter().map(|&(mutation, description)| Mutant {
            name: format!("{mutation:?}"),
            description,
            switch: Box::new(move |on| mutation::switch_on(on.then_some(mutation))),
            run: match mutation {
                Mutation::AppendsUnreadable => |seed| version_race::run(seed).err(),
                Mutation::TranslatesBeyondGeneration | Mutation::TranslatesToEndOfGeneration => {
                    |seed| histories::run(seed).err()
                }
                Mutation::DelaysFirstReport
                | Mutation::DelaysPublisherReport
                | Mutation::KeepsReportInterval
                | Mutation::RefusesUntilOwnWrite
                | Mutation::RenewsAfterDrain
                | Mutation::SendsToUnreadyLeader
                | Mutation::WritesBeforeAdmission => |seed| durable::staged::run(seed).err(),
                Mutation::EvictsLastCopy => |index| wrs_tests::sim::swarm::run_with_stalls(index).err(),
                Mutation::KeepsPusherChannels => |seed| wrs_tests::sim::stopping::pusher::run(seed).err(),
                Mutation::ReadyEarly => |seed| races::a_shard_opens_late(seed).err(),
                Mutation::TakesOldSessionForNew => |seed| races::an_evicted_node_returns(seed).err(),
                Mutation::AnswersForTheDead => |seed| races::a_decision_is_for_a_failed_node(seed).err(),
                Mutation::HearsEarlierSessions => {
                    |seed| races::a_shard_reads_announcements_after_an_eviction(seed).err()
                }
                Mutation::TrustsOldMeetings => |seed| races::a_new_voter_is_cut_off(seed).err(),
                Mutation::NotesInterestEarly => |seed| races::a_publisher_hangs_during_a_subscription(seed).err(),
                Mutation::AcknowledgesBanEarly => |seed| accounts::ban_a_crowd(seed).err(),
                _ => run,
            },
        }));
    }
    mutants
}

fn main() {
    wrs_tests::mutants::exit_unless_in_copy();
    let number = |index: usize, default: u64| {
        std::env::args().nth(index).map_or(default, |n| n.parse().expect("the argument is a number"))
    };
    let (seeds_max, first) = (number(1, 300), number(2, 0));
    std::panic::set_hook(Box::new(|_| {}));
    println!("| mutant | seeds | violation |\n|---|---|---|");
    let names: Vec<String> = std::env::args().skip(3).collect();
    let (mut survivors, mut total) = (0, 0);
    for Mutant { name, description, switch, run } in mutants() {
        if !names.is_empty() && !names.contains(&name) {
            continue;
        }
        total += 1;
        let run: fn(u64) -> Option<String> = if std::env::var_os("WRS_SIM_SWARM").is_some() {
            |seed| wrs_tests::sim::swarm::run(seed).err()
        } else {
            run
        };
        let run = |seed| std::panic::catch_unwind(|| run(seed)).unwrap_or(Some("the run panicked".to_owned()));
        let mut found = None;
        for seed in first..first + seeds_max {
            switch(true);
            let failure = run(seed);
            switch(false);
            // A seed that also fails without the mutant proves nothing.
            if let Some(violation) = failure.filter(|_| run(seed).is_none()) {
                found = Some((seed - first + 1, violation));
                break;
            }
        }
        let (seeds, violation) = match found {
            Some((seeds, violation)) => (seeds.to_string(), violation),
            None => {
                survivors += 1;
                (format!("> {seeds_max}"), "survived".to_owned())
            }
        };
        let violation: String =
            violation.split_once(": ").map_or(&*violation, |(_, violation)| violation).chars().take(90).collect();
        println!("| {name}: {description} | {seeds} | {} |", violation.replace(['|', '\n'], " "));
    }
    println!("\n{total} mutants, {survivors} survived");
    std::process::exit(i32::from(survivors > 0));
}

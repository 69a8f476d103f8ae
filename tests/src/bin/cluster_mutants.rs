//! Enables each mutant of the core in turn, and reports how many seeds its simulator needs to catch it.
//!
//! Usage: `cluster_mutants [maximum seeds] [first seed] [mutant…]`. It must be built with the feature `mutants`.

// This command-line tool prints its results, and reports errors by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

/// A mutant, and the simulator that must catch it.
struct Fault {
    name: String,
    what: &'static str,
    switch: Box<dyn Fn(bool)>,
    /// Runs a seed, and returns the violated invariant, if any.
    run: fn(u64) -> Option<String>,
}

fn faults() -> Vec<Fault> {
    use wrs_core::unstable::mutation::{self, Mutation};
    use wrs_tests::cluster_sim::{
        self, attendance, closing, durable, names, present, races, rechecks, retention, straggler,
    };
    use wrs_tests::shared_sim::{accounts, application, histories};
    let mut of_application = [
        mutation::OF_GENERATIONS,
        mutation::OF_OPENING,
        mutation::OF_RELAYS,
        mutation::OF_ROW_SETS,
        mutation::OF_SHARED_FEEDS,
        mutation::OF_SHARED_WEBHOOKS,
        mutation::OF_SHARED_WILDCARDS,
    ]
    .concat();
    // Many of these need a staged test, which `tests/engine/apps/shared_*.rs` has. So they run here only when they are named.
    of_application.retain(|(fault, _)| std::env::args().any(|argument| argument == format!("{fault:?}")));
    type Run = fn(u64) -> Option<String>;
    let lists: [(&[(Mutation, &str)], Run); _] = [
        (mutation::OF_CLUSTER, |seed| cluster_sim::run(seed).err()),
        (mutation::OF_HISTORIES, |seed| cluster_sim::kept::run(seed).err()),
        (mutation::OF_KEYED_BATCHES, |seed| cluster_sim::kept::run(seed).err()),
        (mutation::OF_PRESENCE, |seed| present::run(seed).err()),
        (mutation::OF_DIRECTORY, |seed| cluster_sim::run(seed).err()),
        (mutation::OF_DURABLE, |seed| durable::run(seed).err()),
        (mutation::OF_FEEDS, |seed| durable::feeds::run(seed).err()),
        (mutation::OF_WILDCARDS, |seed| durable::wildcards::run(seed).err()),
        (mutation::OF_LISTS, |seed| durable::crowd::run(seed).err()),
        (mutation::OF_SHARED, |seed| histories::run(seed).err()),
        (mutation::OF_ACCOUNTS, |seed| accounts::run(seed).err()),
        (&of_application, |seed| application::run(seed).err()),
        (mutation::OF_CLOSING, |seed| closing::run(seed).err()),
        (mutation::OF_NAMES, |seed| names::run(seed).err()),
        (mutation::OF_RECHECKS, |seed| rechecks::run(seed).err()),
        (mutation::OF_RETENTION, |seed| retention::run(seed).err()),
        (mutation::OF_CATALOGUE_PRESENCE, |seed| attendance::run(seed).err()),
        (mutation::OF_PRESENCE_STATE, |seed| attendance::run_with_states(seed).err()),
    ];
    let mut faults = Vec::new();
    for (list, run) in lists {
        faults.extend(list.iter().map(|&(fault, what)| Fault {
            name: format!("{fault:?}"),
            what,
            switch: Box::new(move |on| mutation::switch_on(on.then_some(fault))),
            run: match fault {
                Mutation::AppendsUnreadable => |seed| straggler::run(seed).err(),
                Mutation::TranslatesBeyondGeneration | Mutation::TranslatesToEndOfGeneration => {
                    |seed| histories::run(seed).err()
                }
                Mutation::ReadyEarly => |seed| races::a_shard_opens_late(seed).err(),
                Mutation::TakesOldLifeForNew => |seed| races::an_evicted_node_returns(seed).err(),
                Mutation::AnswersForTheDead => |seed| races::a_decision_is_for_a_failed_node(seed).err(),
                Mutation::HearsEarlierLives => |seed| races::a_shard_reads_announcements_after_an_eviction(seed).err(),
                Mutation::TrustsOldMeetings => |seed| races::a_new_voter_is_cut_off(seed).err(),
                Mutation::NotesInterestEarly => |seed| races::a_publisher_hangs_during_a_subscription(seed).err(),
                Mutation::AcknowledgesBanEarly => |seed| accounts::ban_a_crowd(seed).err(),
                _ => run,
            },
        }));
    }
    faults
}

fn main() {
    let number = |at: usize, default: u64| {
        std::env::args().nth(at).map_or(default, |n| n.parse().expect("the argument is a number"))
    };
    let (most, first) = (number(1, 300), number(2, 0));
    std::panic::set_hook(Box::new(|_| {}));
    println!("| mutant | seeds | violation |\n|---|---|---|");
    let names: Vec<String> = std::env::args().skip(3).collect();
    let (mut missed, mut run_of) = (0, 0);
    for Fault { name, what, switch, run } in faults() {
        if !names.is_empty() && !names.contains(&name) {
            continue;
        }
        run_of += 1;
        let run = |seed| std::panic::catch_unwind(|| run(seed)).unwrap_or(Some("the run panicked".to_owned()));
        let mut found = None;
        for seed in first..first + most {
            switch(true);
            let noticed = run(seed);
            switch(false);
            // A seed that also fails without the mutant proves nothing.
            if let Some(why) = noticed.filter(|_| run(seed).is_none()) {
                found = Some((seed - first + 1, why));
                break;
            }
        }
        let (seeds, why) = match found {
            Some((seeds, why)) => (seeds.to_string(), why),
            None => {
                missed += 1;
                (format!("> {most}"), "survived".to_owned())
            }
        };
        let why: String = why.split_once(": ").map_or(&*why, |(_, why)| why).chars().take(90).collect();
        println!("| {name}: {what} | {seeds} | {} |", why.replace(['|', '\n'], " "));
    }
    println!("\n{run_of} mutants, {missed} survived");
    std::process::exit(i32::from(missed > 0));
}

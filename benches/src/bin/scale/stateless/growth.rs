//! The cost of a join, a feed record and an idle member with 2, 4 and 8 relays.

use std::io;

use wrs_benches::report::{summary, two_decimals};

use super::operations::{Pace, Rooms, Visit, publish};
use super::service::{Cost, Namespace, Service};
use crate::run::{Run, print_row};

const RELAYS: [usize; 3] = [2, 4, 8];
const IDLE_MEMBERS_PER_ROOM: usize = 20;

pub(crate) fn run(run: &Run, program: &str) -> io::Result<()> {
    let (channels, mut services) = (run.shared_channels(), Vec::new());
    for count in RELAYS {
        let mut service = Service::start(run, program, count)?;
        idle_members(&mut service, count, channels)?;
        service.add_feed(Namespace::Copied, &["message"])?;
        services.push(service);
    }
    let join = |service: &mut Service| Rooms::open(service, Namespace::Room, Visit::spread(channels))?.join(service);
    print("Subscription and join", &run.repeat(|| services.iter_mut().map(join).collect())?)?;
    let copy = |service: &mut Service| publish(service, Namespace::Copied, channels, Pace::Spread);
    print("Publish and feed record", &run.repeat(|| services.iter_mut().map(copy).collect())?)
}

/// Each round has one cost for each of [`RELAYS`].
fn print(name: &str, rounds: &[Vec<Cost>]) -> io::Result<()> {
    for (index, count) in RELAYS.into_iter().enumerate() {
        let column = |part: fn(&Cost, &Cost) -> f64, show: fn(f64) -> String| {
            let values = rounds.iter().filter_map(|round| Some(part(round.get(index)?, round.first()?)));
            summary(&values.collect::<Vec<_>>(), show).unwrap_or_default()
        };
        let ratio = |cost: &Cost, first: &Cost| {
            (cost.engine_micros + cost.relay_micros) / (first.engine_micros + first.relay_micros)
        };
        let measured = format!(
            "{} scripts, {} commands, engine {} µs, relays {} µs",
            column(|cost, _| cost.scripts, two_decimals),
            column(|cost, _| cost.commands, |value| format!("{value:.1}")),
            column(|cost, _| cost.engine_micros, |value| format!("{value:.0}")),
            column(|cost, _| cost.relay_micros, |value| format!("{value:.0}")),
        );
        print_row(&format!("{name}, CPU with {count} relays ÷ 2"), &column(ratio, two_decimals), "≤ 1.25", &measured)?;
    }
    Ok(())
}

/// Adds members to rooms that already have one on each of their relays.
fn idle_members(service: &mut Service, relays: usize, channels: usize) -> io::Result<()> {
    let rooms = Rooms::open(service, Namespace::Room, Visit::spread(channels).with_visitors(IDLE_MEMBERS_PER_ROOM))?;
    let memory = |service: &Service| io::Result::Ok((service.relays.memory()?, service.engine.info("used_memory:")?));
    let before = memory(service)?;
    rooms.join(service)?;
    let (after, members) = (memory(service)?, (channels * IDLE_MEMBERS_PER_ROOM) as u64);
    let added = service.measure_idle_second()?.minus(service.idle_second()).per(members as f64);
    let measured = format!(
        "per second: engine {:.2} µs, relays {:.2} µs; memory: engine {} B, relays {} B",
        added.engine_micros,
        added.relay_micros,
        after.1.saturating_sub(before.1) / members,
        after.0.saturating_sub(before.0) / members,
    );
    let result = format!("{:.4} scripts per second", added.scripts);
    print_row(&format!("Idle member, {relays} relays"), &result, "0", &measured)
}

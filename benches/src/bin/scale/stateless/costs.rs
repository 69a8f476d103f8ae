//! The scripts, commands and CPU time that each operation costs the engine, compared with the design's bounds.

use std::io;

use wrs_benches::report::{summary, two_decimals};

use super::operations::{Pace, Rooms, Visit, occupy, publish};
use super::service::{Cost, Namespace, Service};
use crate::run::{Run, print_row};

/// A result may exceed the design's value by this factor.
const TOLERANCE: f64 = 1.25;
/// Operations that are sent one at a time take longer, so there are fewer of them.
const SINGLE_DIVISOR: usize = 4;

/// An operation, and the design's scripts, commands, and CPU time relative to a publish. `None` stands for a share of a batch.
struct Bound<'a>(&'a str, Option<f64>, f64, f64);

/// In the order of the results of [`round`].
const BOUNDS: [Bound<'static>; 10] = [
    Bound("Publish without a feed", Some(1.0), 10.0, 1.0),
    Bound("Publish and copy, one message per source at a time", Some(3.0), 22.0, 2.6),
    Bound("Join", Some(1.0), 6.0, 0.5),
    Bound("State", Some(1.0), 6.0, 0.5),
    Bound("Leave", Some(1.0), 6.0, 0.5),
    Bound("Join, in a batch", None, 2.0, 0.15),
    Bound("State, in a batch", None, 2.0, 0.15),
    Bound("Leave, in a batch", None, 2.0, 0.15),
    Bound("Occupancy change, one at a time", Some(1.0), 15.0, 1.5),
    Bound("Occupancy change, in a batch", None, 5.0, 0.5),
];

/// The cost of an operation, and that of a publish at the same pace.
type Comparison = (Cost, Cost);

pub(crate) fn run(run: &Run, program: &str) -> io::Result<()> {
    let mut service = Service::start(run, program, 2)?;
    service.add_feed(Namespace::Copied, &["message"])?;
    service.add_feed(Namespace::Watched, &["occupancy"])?;
    let rounds = run.repeat(|| round(&mut service, run.shared_channels()))?;
    for (index, bound) in BOUNDS.iter().enumerate() {
        print(bound, &rounds.iter().filter_map(|round| round.get(index).copied()).collect::<Vec<_>>())?;
    }
    // A renewal arrives alone, so it is compared with such a publish.
    let single = publish(&mut service, Namespace::Plain, run.shared_channels(), Pace::Single)?;
    drop(service);
    for (count, cpu) in [(8, 0.5), (run.idle_relays(), 6.5)] {
        let second = Service::start(run, program, count)?.idle_second().per(count as f64);
        // Each second, a relay also probes its connections with a script and two commands. That gets the CPU time of a small renewal.
        let name = format!("Renewal and probe, {count} relays");
        print(&Bound(&name, Some(2.0), 5.0, cpu + 0.5), &[(second, single)])?;
    }
    Ok(())
}

/// Joins and occupancy changes are measured as the difference from the same subscriptions without that feature.
fn round(service: &mut Service, channels: usize) -> io::Result<Vec<Comparison>> {
    let few = channels.div_ceil(SINGLE_DIVISOR);
    let spread = publish(service, Namespace::Plain, channels, Pace::Spread)?;
    let single = publish(service, Namespace::Plain, few, Pace::Single)?;
    let mut results = vec![(spread, spread), (publish(service, Namespace::Copied, channels, Pace::Spread)?, spread)];
    for visit in [Visit::spread(channels), Visit::batched(channels)] {
        let subscription = Rooms::open(service, Namespace::Plain, visit)?.join(service)?;
        let rooms = Rooms::open(service, Namespace::Room, visit)?;
        let costs = [rooms.join(service)?.minus(subscription), rooms.set_state(service)?, rooms.leave(service)?];
        results.extend(costs.map(|cost| (cost, spread)));
    }
    for (count, pace, publish) in [(few, Pace::Single, single), (channels, Pace::Spread, spread)] {
        let subscription = occupy(service, Namespace::Plain, count, pace)?;
        results.push((occupy(service, Namespace::Watched, count, pace)?.minus(subscription), publish));
    }
    Ok(results)
}

fn print(Bound(name, scripts, commands, cpu): &Bound<'_>, rounds: &[Comparison]) -> io::Result<()> {
    let column = |part: fn(&Comparison) -> f64, show: fn(f64) -> String| {
        summary(&rounds.iter().map(part).collect::<Vec<_>>(), show).unwrap_or_default()
    };
    let whole = |value: f64| format!("{value:.0}");
    let result = format!(
        "{} scripts, {} commands, CPU {}",
        column(|(cost, _)| cost.scripts, two_decimals),
        column(|(cost, _)| cost.commands, |value| format!("{value:.1}")),
        column(|(cost, publish)| cost.engine_micros / publish.engine_micros, two_decimals),
    );
    let scripts = scripts.map_or("< 1".to_owned(), |scripts| format!("≤ {}", scripts * TOLERANCE));
    let target = format!("{scripts}, ≤ {}, ≤ {:.2}", commands * TOLERANCE, cpu * TOLERANCE);
    let measured = format!(
        "engine {} µs, a publish {} µs, relays {} µs",
        column(|(cost, _)| cost.engine_micros, whole),
        column(|(_, publish)| publish.engine_micros, whole),
        column(|(cost, _)| cost.relay_micros, whole),
    );
    print_row(name, &result, &target, &measured)
}

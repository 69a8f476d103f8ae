//! Measures each pattern's throughput on real clusters of one, three and five nodes, per second and per CPU-second.
//!
//! Other modes give each node a fixed share of a core, measure the latency that a hop between nodes adds, or compare a
//! bridge with a cluster. The options are documented in `benches/src/lib.rs`.
#![allow(clippy::print_stdout, reason = "the table is the program's output")]

#[cfg(not(target_os = "linux"))]
fn main() {
    eprintln!("crossing needs Linux: it lives on epoll and /proc");
    std::process::exit(2);
}

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    linux::main()
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io;
    use std::process::ExitCode;
    use std::time::Duration;
    use wrs_benches::arguments::{Arguments, end};
    use wrs_benches::cell::crossing::{Crossed, Crossing};
    use wrs_benches::cell::hop::{Hop, Hopped};
    use wrs_benches::load::bridge::Carrier;
    use wrs_benches::load::cluster::Cluster;
    use wrs_benches::load::server::{lift_file_limit, pin};
    use wrs_core::unstable::pattern::{Pattern, To};

    const OPTIONS: &[&str] = &[
        "server",
        "nodes",
        "patterns",
        "channels",
        "senders",
        "receivers",
        "size",
        "window",
        "batch",
        "seconds",
        "warm-up",
        "rounds",
        "share",
        "rate",
        "history",
        "bridge",
        "node-core",
        "load-core",
    ];

    pub(super) fn main() -> ExitCode {
        end(run())
    }

    /// Returns whether the run lost no message.
    fn run() -> Result<bool, String> {
        let arguments = Arguments::parse(std::env::args().skip(1), OPTIONS)?;
        let seconds = |name: &str, default: f64| arguments.get_or(name, default).map(Duration::from_secs_f64);
        let list = |name: &str, default: &str| {
            let text = arguments.get_or(name, default.to_owned());
            text.map(|text| text.split(',').map(str::to_owned).collect::<Vec<_>>())
        };
        let server: String = arguments.get_or("server", "target/release/wrs".to_owned())?;
        let brokers: Option<String> = arguments.get("bridge")?;
        let nodes = list("nodes", if brokers.is_some() { "2" } else { "1,3,5" })?;
        let nodes: Vec<usize> = nodes.iter().map(|n| n.parse()).collect::<Result<_, _>>().map_err(|_| "--nodes 1,3")?;
        let (node_core, load_core) = (arguments.get_or("node-core", 0)?, arguments.get_or("load-core", 1)?);
        let (warm_up, length) = (seconds("warm-up", 0.5)?, seconds("seconds", 2.0)?);
        let rounds: usize = arguments.get_or("rounds", 3)?;
        let share: Option<f64> = arguments.get("share")?;
        if let Some(crowd) = nodes.iter().find(|nodes| **nodes as f64 * share.unwrap_or_default() > 1.0) {
            return Err(format!("--share: {crowd} nodes on one core cannot have so much each"));
        }
        lift_file_limit().and_then(|()| pin(Some(load_core))).map_err(|error| error.to_string())?;
        if let Some(brokers) = brokers {
            let brokers = brokers.split(',').map(|name| Carrier::parse(name).ok_or("--bridge nats,redis"));
            let carriers: Vec<Carrier> = [Ok(Carrier::Cluster)].into_iter().chain(brokers).collect::<Result<_, _>>()?;
            let (channels, receivers) = (arguments.get_or("channels", 20)?, arguments.get_or("receivers", 60)?);
            let (pattern, size, mut loads) = (Pattern::PubSub, arguments.get_or("size", 64)?, Vec::new());
            for window in list("window", "1,16,128")? {
                let window = window.parse::<usize>().map_err(|_| "--window 1,16")?.max(1);
                let (senders, batch, share) = (1, window, None);
                loads.push(Crossing {
                    pattern,
                    channels,
                    senders,
                    receivers,
                    size,
                    window,
                    batch,
                    share,
                    is_shared: true,
                });
            }
            return bridges(&nodes, &loads, &carriers, rounds, |load, carrier, count| {
                load.run(carrier.start(&server, node_core, count)?, warm_up, length)
            });
        }
        let patterns = list("patterns", "pub-sub,push-pull,fan-in-out,req-repl")?;
        let unknown = |name: &String| format!("--patterns: there is no {name}");
        let patterns = patterns.iter().map(|name| Pattern::parse(name).ok_or_else(|| unknown(name)));
        let patterns: Vec<Pattern> = patterns.collect::<Result<_, _>>()?;
        if let Some(rate) = arguments.get("rate")? {
            let (channels, size) = (arguments.get_or("channels", 5)?, arguments.get_or("size", 64)?);
            let start = |count| Cluster::start(&server, Some(node_core), count, true, |_| Vec::new());
            let kept: &[bool] = if arguments.get_or("history", false)? { &[false, true] } else { &[false] };
            let load = |pattern| kept.iter().map(move |&history| Hop { pattern, channels, size, rate, history });
            let loads: Vec<Hop> = patterns.into_iter().flat_map(load).collect();
            return hops(&nodes, &loads, rounds, |load, count| load.run(&start(count)?, warm_up, length));
        }
        println!(
            "| pattern | nodes | per CPU-s of all nodes | of one node's | per second | of one node's | {} | load | lost |",
            if share.is_some() { "share used" } else { "core of the nodes" },
        );
        println!("|---|---|---|---|---|---|---|---|---|");
        let mut sound = true;
        for pattern in patterns {
            let to = pattern.rules().messages.to();
            let (channels, senders, receivers, window) = match to {
                To::Everyone => (20, 1, 60, 128),
                To::Others => (6, 1, 10, 512),
                To::Next | To::NextOther | To::Sender => (6, 5, 15, 512),
            };
            let window: usize = arguments.get_or("window", window)?;
            let batch = if to == To::Everyone { window } else { window.div_ceil(2) };
            let load = Crossing {
                channels: arguments.get_or("channels", channels)?,
                senders: if to == To::Others { 1 } else { arguments.get_or("senders", senders)? },
                receivers: arguments.get_or("receivers", receivers)?,
                size: arguments.get_or("size", 64)?,
                window,
                batch: arguments.get_or("batch", batch)?.clamp(1, window.max(1)),
                share,
                pattern,
                is_shared: false,
            };
            let cells: Vec<Cell> = nodes.iter().flat_map(|&nodes| Cell::of(nodes, share.is_some())).collect();
            let mut table: Vec<Vec<Crossed>> = vec![Vec::new(); cells.len()];
            for round in 0..rounds {
                for turn in 0..cells.len() {
                    let at = (round + turn) % cells.len();
                    let (Some(row), Some(cell)) = (table.get_mut(at), cells.get(at)) else { continue };
                    let started = cell.start(&server, node_core, &load);
                    let crossed = started.and_then(|(cluster, load)| load.run(cluster, warm_up, length));
                    row.push(crossed.map_err(|error| error.to_string())?);
                }
            }
            sound &= print_rows(load.pattern.as_str(), &cells, &table, share);
        }
        Ok(sound)
    }

    /// Compares independent nodes that share a broker with a cluster, which is the first carrier. Returns whether no
    /// message was lost.
    fn bridges(
        nodes: &[usize],
        loads: &[Crossing],
        carriers: &[Carrier],
        rounds: usize,
        run: impl Fn(&Crossing, Carrier, usize) -> io::Result<Crossed>,
    ) -> Result<bool, String> {
        println!(
            "| nodes | window | over | per CPU-s | ÷ cluster | per second | ÷ cluster | core of the nodes | load | lost |"
        );
        println!("|---|---|---|---|---|---|---|---|---|---|");
        let mut sound = true;
        for (count, load) in nodes.iter().flat_map(|count| loads.iter().map(move |load| (*count, load))) {
            let mut table: Vec<(Carrier, Vec<Crossed>)> =
                carriers.iter().map(|carrier| (*carrier, Vec::new())).collect();
            for _ in 0..rounds {
                for (carrier, row) in &mut table {
                    row.push(run(load, *carrier, count).map_err(|error| format!("{}: {error}", carrier.name()))?);
                }
            }
            let cluster = table.first().map_or(&[][..], |(_, row)| row);
            for (carrier, row) in &table {
                let lost: u64 = row.iter().map(|crossed| crossed.lost).sum();
                let middle = |metric: fn(&Crossed) -> f64| median(row.iter().map(metric));
                println!(
                    "| {count} | {} | {} | {:.0} | {} | {:.0} | {} | {:.0} % | {:.0} % | {lost} |",
                    load.window,
                    carrier.name(),
                    middle(|run| run.per_cpu),
                    ratios(row, cluster, |run| run.per_cpu),
                    middle(|run| run.per_second),
                    ratios(row, cluster, |run| run.per_second),
                    middle(|run| run.nodes * 100.0),
                    middle(|run| run.load * 100.0),
                );
                sound &= lost == 0;
            }
        }
        Ok(sound)
    }

    /// Prints the latency that a hop adds, as the median of the rounds in microseconds. Returns whether no message was
    /// lost.
    fn hops(
        nodes: &[usize],
        loads: &[Hop],
        rounds: usize,
        run: impl Fn(&Hop, usize) -> io::Result<Hopped>,
    ) -> Result<bool, String> {
        println!("| pattern | nodes | p50 near | far | added | p99 near | far | added | lost |");
        println!("|---|---|---|---|---|---|---|---|---|");
        let mut sound = true;
        for count in nodes.iter().copied().filter(|count| *count > 1) {
            // Interleave the loads, so that background noise affects them equally.
            let mut rows: Vec<Vec<Hopped>> = vec![Vec::new(); loads.len()];
            for _ in 0..rounds {
                for (load, row) in loads.iter().zip(&mut rows) {
                    row.push(run(load, count).map_err(|error| error.to_string())?);
                }
            }
            for (load, row) in loads.iter().zip(&rows) {
                let lost: u64 = row.iter().map(|hopped| hopped.lost).sum();
                let columns = |share: f64| {
                    let micros = |time: Duration| time.as_secs_f64() * 1e6;
                    let each = row.iter().map(|hopped| hopped.percentiles(share));
                    let each: Vec<_> = each.map(|(near, far)| (micros(near), micros(far))).collect();
                    let middle = |metric: fn(&(f64, f64)) -> f64| median(each.iter().map(metric));
                    let added = each.iter().map(|(near, far)| far - near);
                    format!(
                        "{:.0} | {:.0} | {:.0} ({:.0}–{:.0})",
                        middle(|(near, _)| *near),
                        middle(|(_, far)| *far),
                        median(added.clone()),
                        added.clone().fold(f64::INFINITY, f64::min),
                        added.fold(f64::NEG_INFINITY, f64::max),
                    )
                };
                let name = format!("{}{}", load.pattern.as_str(), if load.history { ", kept" } else { "" });
                println!("| {name} | {count} | {} | {} | {lost} |", columns(0.5), columns(0.99));
                sound &= lost == 0;
            }
        }
        Ok(sound)
    }

    /// One row of the table: the clients for `nodes` nodes, and the deployment that serves them.
    #[derive(Clone, Copy)]
    struct Cell {
        nodes: usize,
        by: By,
    }

    #[derive(Clone, Copy, PartialEq)]
    enum By {
        Cluster,
        /// Independent nodes, which show the cost of sharing a core.
        Apart,
        /// A single node, which shows the cost of the additional sockets.
        One,
    }

    impl Cell {
        /// Returns a cluster and its controls. The single-node control is omitted under CPU quotas, because it would
        /// get only one share.
        fn of(nodes: usize, has_shares: bool) -> impl Iterator<Item = Cell> {
            let wanted = move |by: &By| *by == By::Cluster || nodes > 1 && (*by == By::Apart || !has_shares);
            [By::Cluster, By::Apart, By::One].into_iter().filter(wanted).map(move |by| Cell { nodes, by })
        }

        /// Starts its nodes, and returns them with their load.
        fn start(self, server: &str, core: usize, load: &Crossing) -> io::Result<(Cluster, Crossing)> {
            let (nodes, times) = if self.by == By::One { (1, self.nodes) } else { (self.nodes, 1) };
            let cluster = Cluster::start(server, Some(core), nodes, self.by != By::Apart, |_| Vec::new())?;
            Ok((cluster, Crossing { channels: load.channels * times, ..load.clone() }))
        }

        fn name(self) -> String {
            match self.by {
                By::Cluster => self.nodes.to_string(),
                By::Apart => format!("{} apart", self.nodes),
                By::One => format!("1 with the clients of {}", self.nodes),
            }
        }
    }

    /// Prints a row for each cell, with its medians and its ratios to the first cell. Returns whether no message was
    /// lost.
    fn print_rows(pattern: &str, cells: &[Cell], table: &[Vec<Crossed>], share: Option<f64>) -> bool {
        let one = table.first().map_or(&[][..], Vec::as_slice);
        let mut sound = true;
        for (cell, row) in cells.iter().zip(table) {
            let lost: u64 = row.iter().map(|crossed| crossed.lost).sum();
            let middle = |metric: fn(&Crossed) -> f64| median(row.iter().map(metric));
            let percent = |metric: fn(&Crossed) -> f64, whole: f64| format!("{:.0}", middle(metric) / whole * 100.0);
            let used = match share {
                Some(share) => format!("{}–{}", percent(|run| run.least, share), percent(|run| run.most, share)),
                None => percent(|run| run.nodes, 1.0),
            };
            println!(
                "| {pattern} | {} | {:.0} | {} | {:.0} | {} | {used} % | {} % | {lost} |",
                cell.name(),
                middle(|run| run.per_cpu),
                ratios(row, one, |run| run.per_cpu),
                middle(|run| run.per_second),
                ratios(row, one, |run| run.per_second),
                percent(|run| run.load, 1.0),
            );
            sound &= lost == 0;
        }
        sound
    }

    /// Formats the median of the per-round ratios, with their minimum and maximum.
    fn ratios(row: &[Crossed], one: &[Crossed], metric: fn(&Crossed) -> f64) -> String {
        let ratios: Vec<f64> = row.iter().zip(one).map(|(run, one)| metric(run) / metric(one)).collect();
        let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
        let most = ratios.iter().copied().fold(0.0, f64::max);
        format!("{:.2} ({least:.2}–{most:.2})", median(ratios.iter().copied()))
    }

    fn median(values: impl Iterator<Item = f64>) -> f64 {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        let [upper, lower] =
            [values.len(), values.len().saturating_sub(1)].map(|double| values.get(double / 2).copied());
        upper.zip(lower).map_or(f64::NAN, |(upper, lower)| f64::midpoint(upper, lower))
    }
}

//! Compares wrs with other WebSocket servers (peers), in alternating rounds. The options are documented in
//! `benches/src/lib.rs`.
#![allow(clippy::print_stdout, reason = "the table is the program's output")]

#[cfg(not(target_os = "linux"))]
fn main() {
    eprintln!("socket_bench needs Linux: it lives on epoll and /proc");
    std::process::exit(2);
}

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    linux::main()
}

#[cfg(target_os = "linux")]
mod linux {
    use std::net::SocketAddr;
    use std::path::{Path, PathBuf};
    use std::process::ExitCode;
    use std::time::Duration;
    use wrs_benches::arguments::{Arguments, end};
    use wrs_benches::cell::list::{base, cells};
    use wrs_benches::cell::{Outcome, Timing, Work};
    use wrs_benches::load::server::{Server, lift_file_limit, pin};
    use wrs_benches::load::service::Service;
    use wrs_benches::load::wire::Wire;
    use wrs_benches::report::{Row, Sheet, markdown, short};

    const OPTIONS: &[&str] =
        &["server", "peer", "cells", "rounds", "seconds", "warm-up", "server-core", "load-core", "cert", "key"];
    /// The default path of the wrs binary.
    const RELAY: &str = "target/release/wrs";

    /// A server to measure.
    struct Entrant {
        name: String,
        command: String,
        kind: Kind,
    }

    /// The `Service` variant for a server, which determines how clients use it.
    type Kind = fn(SocketAddr) -> Service;

    impl Entrant {
        fn service(&self, address: SocketAddr) -> Service {
            (self.kind)(address)
        }

        fn is_relay(&self) -> bool {
            matches!(self.service(SocketAddr::from(([0; 4], 0))), Service::Relay(_))
        }
    }

    /// The options of a run.
    struct Plan {
        rounds: usize,
        timing: Timing,
        server_core: Option<usize>,
        load_core: Option<usize>,
        certificate: Option<(PathBuf, PathBuf)>,
    }

    pub(super) fn main() -> ExitCode {
        end(run())
    }

    /// Returns whether every run of wrs completed without loss.
    fn run() -> Result<bool, String> {
        let arguments = Arguments::parse(std::env::args().skip(1), OPTIONS)?;
        let wanted: String = arguments.get_or("cells", "fanout,echo".to_owned())?;
        let cells = cells();
        if wanted == "list" {
            for (name, _) in &cells {
                println!("{name}");
            }
            return Ok(true);
        }
        let wanted: Vec<&str> = wanted.split(',').filter(|name| !name.is_empty()).collect();
        let cells: Vec<_> = cells.into_iter().filter(|(name, _)| wanted.iter().any(|w| name.starts_with(w))).collect();
        if cells.is_empty() {
            return Err("no such cell; --cells list shows all".into());
        }
        let entrants = entrants(&arguments)?;
        let plan = plan(&arguments, cells.iter().any(|(_, work)| work.wire() == Wire::Tls))?;
        lift_file_limit().and_then(|()| pin(plan.load_core)).map_err(|error| error.to_string())?;
        let mut sheets: Vec<Sheet> = cells.iter().map(|(name, work)| sheet(name, work, &entrants)).collect();
        for round in 0..plan.rounds {
            for ((_, work), sheet) in cells.iter().zip(&mut sheets) {
                measure(round, work, &entrants, &plan, sheet);
            }
        }
        let peers: Vec<String> =
            entrants.iter().filter(|entrant| !entrant.is_relay()).map(|peer| peer.name.clone()).collect();
        print!("{}\n\n{}", machine(&plan), markdown(&sheets, &peers));
        Ok(sheets.iter().all(Sheet::is_sound))
    }

    fn entrants(arguments: &Arguments) -> Result<Vec<Entrant>, String> {
        let mut entrants = named(arguments, "server", Service::Relay)?;
        if entrants.is_empty() && Path::new(RELAY).exists() {
            entrants.push(Entrant { name: "wrs".into(), command: RELAY.into(), kind: Service::Relay });
        }
        entrants.extend(named(arguments, "peer", Service::Peer)?);
        if entrants.is_empty() { Err("no server to measure: build one, or name one".into()) } else { Ok(entrants) }
    }

    fn named(arguments: &Arguments, option: &str, kind: Kind) -> Result<Vec<Entrant>, String> {
        let split = |pair: &str| {
            let (name, command) = pair.split_once('=').ok_or_else(|| format!("--{option} {pair}: not NAME=COMMAND"))?;
            Ok(Entrant { name: name.into(), command: command.into(), kind })
        };
        arguments.all(option).map(split).collect()
    }

    fn plan(arguments: &Arguments, tls: bool) -> Result<Plan, String> {
        let core = |name, default: usize| match arguments.get::<String>(name)?.as_deref() {
            Some("none") => Ok(None),
            _ => arguments.get_or(name, default).map(Some),
        };
        let given = arguments.get::<PathBuf>("cert")?.zip(arguments.get::<PathBuf>("key")?);
        Ok(Plan {
            rounds: arguments.get_or("rounds", 5)?,
            timing: Timing {
                warm_up: Duration::from_secs_f64(arguments.get_or("warm-up", 0.3)?),
                length: Duration::from_secs_f64(arguments.get_or("seconds", 1.0)?),
            },
            server_core: core("server-core", 0)?,
            load_core: core("load-core", 1)?,
            certificate: if tls && given.is_none() { Some(make_certificate()?) } else { given },
        })
    }

    fn make_certificate() -> Result<(PathBuf, PathBuf), String> {
        let file = |name: &str| std::env::temp_dir().join(format!("wrs-bench-{}-{name}.pem", std::process::id()));
        let (certificate, key) = (file("cert"), file("key"));
        let written = wrs_benches::load::wire::write_certificate(&certificate, &key);
        written.map(|()| (certificate, key)).map_err(|error| format!("{error}: give --cert and --key"))
    }

    fn takes_part(entrant: &Entrant, work: &Work) -> bool {
        work.is_for(entrant.service(SocketAddr::from(([0; 4], 0))))
    }

    /// Creates a cell's empty results, with a row for each server that supports its workload.
    fn sheet(name: &str, work: &Work, entrants: &[Entrant]) -> Sheet {
        let able = entrants.iter().filter(|entrant| takes_part(entrant, work));
        let row =
            |entrant: &Entrant| Row { server: entrant.name.clone(), peer: !entrant.is_relay(), rounds: Vec::new() };
        Sheet { cell: name.to_owned(), base: base(name), unit: work.unit(), rows: able.map(row).collect() }
    }

    /// Runs one round of one cell. The order rotates with each round, so that no server always runs first.
    fn measure(round: usize, work: &Work, entrants: &[Entrant], plan: &Plan, sheet: &mut Sheet) {
        let able: Vec<&Entrant> = entrants.iter().filter(|entrant| takes_part(entrant, work)).collect();
        for turn in 0..able.len() {
            let index = (turn + round) % able.len();
            let (Some(entrant), Some(row)) = (able.get(index), sheet.rows.get_mut(index)) else { continue };
            let outcome = run_once(work, entrant, plan);
            let shown = match &outcome {
                Ok(outcome) => short(outcome.score),
                Err(error) => format!("FAILED: {error}"),
            };
            eprintln!("round {} {} {}: {shown}", round + 1, sheet.cell, entrant.name);
            row.rounds.push(outcome.ok());
        }
    }

    fn run_once(work: &Work, entrant: &Entrant, plan: &Plan) -> std::io::Result<Outcome> {
        let mut environment = vec![("WRS_DEFLATE".to_owned(), (work.wire() == Wire::Deflate).to_string())];
        if let (Wire::Tls, Some((certificate, key))) = (work.wire(), &plan.certificate) {
            environment.push(("WRS_SSL".to_owned(), "true".to_owned()));
            environment.push(("WRS_SSL_CERT_PATH".to_owned(), certificate.display().to_string()));
            environment.push(("WRS_SSL_KEY_PATH".to_owned(), key.display().to_string()));
        }
        let server = Server::start(&entrant.command, plan.server_core, entrant.is_relay(), &environment)?;
        work.run(entrant.service(server.address), Some(server.process()), plan.timing)
    }

    /// Describes the run's timing and the machine, for the head of the report.
    fn machine(plan: &Plan) -> String {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let (processor, kernel) = (read("/proc/cpuinfo"), read("/proc/sys/kernel/osrelease"));
        let model = processor.lines().find(|line| line.starts_with("model name"));
        let model = model.and_then(|line| line.split(':').nth(1)).unwrap_or("unknown processor").trim();
        let cores = processor.lines().filter(|line| line.starts_with("processor")).count();
        let load = read("/proc/loadavg");
        let load: Vec<&str> = load.split_whitespace().take(3).collect();
        let Timing { warm_up, length } = plan.timing;
        format!(
            "{} rounds of {length:?} after {warm_up:?}; Linux {}, {cores} cores, {model}; load average at the end {}",
            plan.rounds,
            kernel.trim(),
            load.join(" "),
        )
    }
}

//! Simulates up to a million users on one node or a cluster. Linux only.
//!
//! The phases and options are documented in `benches/src/lib.rs`.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    return wrs_benches::arguments::end(linux::measure());
    #[cfg(not(target_os = "linux"))]
    return wrs_benches::arguments::end(Err("This benchmark needs Linux.".to_owned()));
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io::{self, Write};
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use wrs_benches::arguments::Arguments;
    use wrs_benches::million::report::Report;
    use wrs_benches::million::{self, Charges, Plan};

    /// The options that a baseline gets too.
    const SHARED: [&str; 12] = [
        "users",
        "nodes",
        "shards",
        "room-size",
        "phases",
        "login-rate",
        "post-rate",
        "backoff-ms",
        "set",
        "charges",
        "cpu-seconds",
        "memory-mb",
    ];

    pub(crate) fn measure() -> Result<bool, String> {
        let arguments = Arguments::parse(std::env::args().skip(1), &[&SHARED[..], &["baseline", "json"]].concat())?;
        let (plan, is_json) = (plan(&arguments)?, arguments.get_or("json", false)?);
        // The baseline runs first, because this process does not return all of its memory after its own run.
        let baseline =
            arguments.get::<String>("baseline")?.map(|program| run_baseline(&program, &arguments)).transpose()?;
        let mut measurements = Vec::new();
        let outcome = million::run(&plan, &mut |line| eprintln!("{line}"), &mut |phase| measurements.push(phase));
        if measurements.is_empty() {
            outcome.clone()?;
        }
        let report = Report::new(plan.users, &measurements, outcome.err());
        let text = if is_json { report.to_json() } else { report.markdown(baseline.as_ref()) };
        io::stdout().write_all(text.as_bytes()).map_err(|error| error.to_string())?;
        report.outcome()
    }

    fn plan(arguments: &Arguments) -> Result<Plan, String> {
        let default = Plan::new(arguments.get_or("users", 10_000)?, arguments.get_or("nodes", 3)?);
        let phases = arguments.get::<String>("phases")?.map(|names| names.split(',').map(str::parse).collect());
        let setting = |pair: &str| match pair.split_once('=') {
            Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
            None => Err(format!("--set {pair}: expected NAME=VALUE")),
        };
        Ok(Plan {
            shards: arguments.get_or("shards", default.shards)?,
            room_size: arguments.get_or("room-size", default.room_size)?,
            phases: phases.transpose()?.unwrap_or(default.phases),
            login_rate: arguments.get_or("login-rate", default.login_rate)?,
            post_rate: arguments.get_or("post-rate", default.post_rate)?,
            backoff: arguments.get("backoff-ms")?.map_or(default.backoff, Duration::from_millis),
            settings: arguments.all("set").map(setting).collect::<Result<_, _>>()?,
            charges: if arguments.get_or("charges", true)? { Charges::MEASURED } else { Charges::NONE },
            cpu_max: arguments.get("cpu-seconds")?.map_or(default.cpu_max, Duration::from_secs),
            memory_max: arguments
                .get("memory-mb")?
                .map_or(default.memory_max, |size: u64| size.saturating_mul(1_000_000)),
            ..default
        })
    }

    /// Runs another build of this program with the same options.
    fn run_baseline(program: &str, arguments: &Arguments) -> Result<Report, String> {
        let mut command = Command::new(program);
        for name in SHARED {
            command.args(arguments.all(name).flat_map(|value| [format!("--{name}"), value.to_owned()]));
        }
        eprintln!("Running the baseline.");
        let output = command.args(["--json", "true"]).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("{program}: {error}"))?;
        let report =
            Report::from_json(&output.stdout).ok_or_else(|| format!("{program}: no results ({})", output.status))?;
        eprintln!("Running this build.");
        Ok(report)
    }
}

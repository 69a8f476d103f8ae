//! Counts instructions with valgrind.
//!
//! The program runs itself under valgrind twice, with N and with 3 N iterations of a case. The difference excludes
//! setup and warm-up.

use std::path::Path;
use std::process::{Command, Stdio};

use super::Case;
use super::node::Failure;

/// Whether valgrind is installed.
pub fn are_countable() -> bool {
    let version = Command::new("valgrind").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    version.is_ok_and(|status| status.success())
}

/// Returns the instructions per unit of a case. `program` is the `micro` binary, which is run with `--only NAME --turns
/// N`.
///
/// # Errors
/// Returns the error output of a run that failed.
pub fn per_unit(program: &Path, case: &Case) -> Result<f64, Failure> {
    let few = in_run(program, case, case.turns)?;
    let many = in_run(program, case, 3 * case.turns)?;
    Ok(many.saturating_sub(few) as f64 / (2 * case.turns * case.units) as f64)
}

fn in_run(program: &Path, case: &Case, turns: u64) -> Result<u64, Failure> {
    let mut command = Command::new("valgrind");
    command.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    command.arg(program).args(["--only", case.name, "--turns", &turns.to_string()]);
    let output = command.output().map_err(|error| format!("valgrind: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let count = stderr.lines().find_map(|line| {
        let (name, value) = line.rsplit_once(':')?;
        let value: String = value.chars().filter(char::is_ascii_digit).collect();
        name.trim_end().ends_with("refs").then_some(value)?.parse().ok()
    });
    match count {
        Some(count) if output.status.success() => Ok(count),
        _ => Err(format!("{}: {stderr}", case.name)),
    }
}

//! Names of a scenario's own: a server that finds another `/etc/hosts` than this machine has, in a mount namespace of its own. No
//! resolver is asked for what stands there.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::Certificate;

/// What stands before the program: it puts the file in place and becomes the program.
const SCRIPT: &str = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";

/// A file of names and addresses.
pub struct Hosts {
    path: PathBuf,
    _directory: Certificate,
}

impl Hosts {
    /// One with these lines, `ADDRESS NAME`.
    ///
    /// # Errors
    /// This machine lets nobody have names of his own: why.
    pub fn new(lines: &[String]) -> Result<Hosts, String> {
        let directory = Certificate::new();
        let path = directory.directory().join("hosts");
        std::fs::write(&path, lines.join("\n") + "\n").map_err(|error| error.to_string())?;
        match super::process::output(&mut before(&path, Path::new("true"))) {
            Ok(output) if output.status.success() => Ok(Hosts { path, _directory: directory }),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => Err(format!("unshare: {error}")),
        }
    }

    /// What a server is started with to find them.
    pub fn setting(&self) -> String {
        format!("hosts:{}", self.path.display())
    }
}

/// A program that finds these names.
pub(super) fn before(hosts: &Path, program: &Path) -> Command {
    let mut command = Command::new("unshare");
    // Whoever may not mount by himself may in a user namespace of his own, where the system allows those.
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--mount", "sh", "-c", SCRIPT]).arg(hosts).arg(program);
    command
}

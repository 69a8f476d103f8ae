//! Limits a process to a fraction of a core, with a cgroup of its own.
//!
//! It tries cgroup v2 (`cpu.max`) first, and then v1 (`cpu.cfs_quota_us`). If neither is available it fails, so that a
//! benchmark never runs without its limit. See `admin-guide/cgroup-v2.rst` and `scheduler/sched-bwc.rst` in the Linux
//! documentation.

use super::server::Process;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// The period of a quota. It is short, so that a throttled node resumes soon.
pub const PERIOD: Duration = Duration::from_millis(10);
/// The smallest quota that the kernel accepts.
pub const QUOTA_MIN: Duration = Duration::from_millis(1);
/// The number of attempts to remove a busy cgroup. A process stays in its cgroup briefly after it has exited.
const REMOVALS: usize = 50;
/// The interval between those attempts.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);

/// A counter that gives each cgroup of this process a unique name.
static GROUPS: AtomicU64 = AtomicU64::new(0);

/// A cgroup with a CPU quota. Dropping it removes the cgroup, so its process must have exited by then.
#[derive(Debug)]
pub struct Quota {
    group: PathBuf,
}

impl Quota {
    /// Creates a cgroup whose threads together get the fraction `share` of a core in each [`PERIOD`].
    ///
    /// # Errors
    /// Fails if the share amounts to less than [`QUOTA_MIN`] per period, or if this process may not create a cgroup
    /// with a CPU quota.
    pub fn new(share: f64) -> io::Result<Self> {
        let quota = share * PERIOD.as_secs_f64();
        if !quota.is_finite() || quota < QUOTA_MIN.as_secs_f64() {
            let least = QUOTA_MIN.as_secs_f64() / PERIOD.as_secs_f64();
            return Err(io::Error::other(format!("a share of {share}: the least is {least}")));
        }
        let (quota, period) = ((quota * 1e6).round() as u64, PERIOD.as_micros());
        let (mounts, own) = (fs::read_to_string("/proc/self/mounts")?, fs::read_to_string("/proc/self/cgroup")?);
        let name = format!("wrs-benches-{}-{}", std::process::id(), GROUPS.fetch_add(1, Ordering::Relaxed));
        let mut refusals = Vec::new();
        for place in places(&mounts, &own) {
            match Self::make(place.join(&name), quota, period) {
                Ok(made) => return Ok(made),
                Err(error) => refusals.push(format!("{}: {error}", place.display())),
            }
        }
        Err(io::Error::other(format!("no control group with a quota of CPU time can be had ({})", refusals.join("; "))))
    }

    fn make(group: PathBuf, quota: u64, period: u128) -> io::Result<Self> {
        fs::create_dir(&group)?;
        // Construct the guard now, so that an error below removes the cgroup.
        let made = Self { group };
        if made.group.join("cpu.max").exists() {
            fs::write(made.group.join("cpu.max"), format!("{quota} {period}"))?;
        } else {
            // Write the period first, because the kernel validates the quota against it.
            fs::write(existing(&made.group, "cpu.cfs_period_us")?, period.to_string())?;
            fs::write(existing(&made.group, "cpu.cfs_quota_us")?, quota.to_string())?;
        }
        Ok(made)
    }

    /// Puts a process, with all its threads, under this quota.
    ///
    /// # Errors
    /// Fails if the process has exited, or the system does not allow the move.
    pub fn limit(&self, process: Process) -> io::Result<()> {
        fs::write(self.group.join("cgroup.procs"), process.0.to_string())
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        for _ in 0..REMOVALS {
            match fs::remove_dir(&self.group) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => thread::sleep(REMOVAL_INTERVAL),
                _ => return,
            }
        }
        eprintln!("{} is still in use and was not removed", self.group.display());
    }
}

fn existing(group: &Path, file: &str) -> io::Result<PathBuf> {
    Some(group.join(file)).filter(|path| path.exists()).ok_or_else(|| io::Error::other(format!("it has no {file}")))
}

/// Returns the candidate parents for a new cgroup: this process's cgroup and its ancestors, in v2 and then in v1.
///
/// In v2, a cgroup that contains processes cannot distribute CPU time among children, so an ancestor is often needed.
fn places(mounts: &str, own: &str) -> Vec<PathBuf> {
    let mounted = |kind: &str, option: &str| {
        let mut lines = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        lines.find_map(|fields| match fields.as_slice() {
            [_, at, found, options, ..] if *found == kind && options.split(',').any(|one| one == option) => {
                Some(PathBuf::from(*at))
            }
            _ => None,
        })
    };
    let group = |names: fn(&str) -> bool| {
        let mut lines = own.lines().map(|line| line.splitn(3, ':').collect::<Vec<_>>());
        lines.find_map(|fields| match fields.as_slice() {
            [_, controllers, path] if names(controllers) => Some(path.trim_start_matches('/').to_owned()),
            _ => None,
        })
    };
    let unified = mounted("cgroup2", "rw").zip(group(str::is_empty));
    let split = mounted("cgroup", "cpu").zip(group(|controllers| controllers.split(',').any(|one| one == "cpu")));
    let versions = [unified, split].into_iter().flatten();
    versions
        .flat_map(|(root, path)| {
            let own = root.join(path);
            own.ancestors().take_while(|place| place.starts_with(&root)).map(Path::to_path_buf).collect::<Vec<_>>()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};
    use std::time::Instant;

    #[test]
    fn the_current_cgroup_and_its_ancestors_are_searched_in_v1_and_v2() {
        let mounts = "tmpfs /sys tmpfs rw 0 0\ncgroup /c/set cgroup rw,cpuset 0 0\ncgroup /c/cpu cgroup rw,relatime,cpu,cpuacct 0 0\n\
                      cgroup2 /c/u cgroup2 rw,relatime 0 0\n";
        let own = "3:cpuset:/other\n2:cpu,cpuacct:/a/b\n0::/x.slice\n";
        let found: Vec<_> = places(mounts, own).iter().map(|place| place.display().to_string()).collect();
        assert_eq!(
            found,
            ["/c/u/x.slice", "/c/u", "/c/cpu/a/b", "/c/cpu/a", "/c/cpu"].map(|path| path.trim_end_matches('/'))
        );
        assert!(places("tmpfs /sys tmpfs rw 0 0\n", own).is_empty());
    }

    #[test]
    fn a_share_below_the_kernels_minimum_is_refused() {
        for share in [0.0, -1.0, 0.05, f64::NAN, f64::INFINITY] {
            assert!(Quota::new(share).unwrap_err().to_string().contains("the least is 0.1"), "{share}");
        }
    }

    /// Where cgroups are unavailable, this only checks the error of [`Quota::new`].
    #[test]
    fn a_busy_process_is_limited_to_its_share_and_its_cgroup_is_removed() {
        let quota = match Quota::new(0.1) {
            Ok(quota) => quota,
            Err(error) => return assert!(error.to_string().starts_with("no control group"), "{error}"),
        };
        let mut child = Command::new("sh").args(["-c", "while :; do :; done"]).stdin(Stdio::null()).spawn().unwrap();
        let busy = Process(child.id());
        let limited = quota.limit(busy);
        let (start, before) = (Instant::now(), busy.cpu().unwrap());
        thread::sleep(Duration::from_millis(500));
        let used = (busy.cpu().unwrap() - before).as_secs_f64() / start.elapsed().as_secs_f64();
        child.kill().unwrap();
        child.wait().unwrap();
        limited.unwrap();
        assert!(used < 0.2, "{used}");
        let group = quota.group.clone();
        drop(quota);
        assert!(!group.exists());
    }
}

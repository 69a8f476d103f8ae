//! The resource usage of the process, as far as the operating system reports it.
//!
//! The metrics have the names that Prometheus' client libraries use, so that existing dashboards and alerts work.

use std::time::Duration;

use super::{Exposition, Metrics};

/// The resource usage of the process. A field is `None` if the operating system does not report it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// Resident memory in bytes.
    pub memory: Option<u64>,
    /// User and system CPU time.
    pub cpu: Option<Duration>,
    /// Open file descriptors, including sockets.
    pub open_files: Option<u64>,
    /// The limit for `open_files`.
    pub open_files_max: Option<u64>,
    /// Log lines that were dropped because the output was not read.
    pub log_lines_dropped: u64,
}

impl From<Usage> for Metrics {
    /// Returns metrics that have only the usage, for merging with those of the shards.
    fn from(usage: Usage) -> Self {
        Metrics { usage: Some(usage), ..Metrics::default() }
    }
}

impl Usage {
    pub(super) fn write(&self, text: &mut Exposition<'_>) {
        for (name, help, value) in [
            ("process_resident_memory_bytes", "Resident memory size in bytes.", self.memory),
            ("process_open_fds", "Number of open file descriptors.", self.open_files),
            ("process_max_fds", "Maximum number of open file descriptors.", self.open_files_max),
        ] {
            if let Some(value) = value {
                text.family(name, "gauge", help);
                text.sample(name, "", value);
            }
        }
        if let Some(cpu) = self.cpu {
            let name = "process_cpu_seconds_total";
            text.family(name, "counter", "Total user and system CPU time spent in seconds.");
            text.sample(name, "", format_args!("{}.{:03}", cpu.as_secs(), cpu.subsec_millis()));
        }
        let name = "wrs_log_lines_dropped_total";
        text.family(name, "counter", "Log lines dropped because the output was not read fast enough.");
        text.sample(name, "", self.log_lines_dropped);
    }

    #[cfg(test)]
    pub(super) fn for_tests() -> Self {
        let cpu = Some(Duration::from_millis(61_007));
        Usage { memory: Some(1), cpu, open_files: Some(2), open_files_max: Some(3), log_lines_dropped: 4 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(metrics: &Metrics) -> String {
        let mut out = String::new();
        metrics.write(&mut out);
        out
    }

    #[test]
    fn process_metrics_are_listed_with_shard_metrics() {
        let mut sum = Metrics::default();
        sum.merge(&Usage::for_tests().into());
        sum.merge(&Metrics::default());
        let text = text(&sum);
        for line in [
            "process_resident_memory_bytes 1",
            "process_open_fds 2",
            "process_max_fds 3",
            "process_cpu_seconds_total 61.007",
            "wrs_log_lines_dropped_total 4",
            "wrs_clients 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }

    #[test]
    fn metrics_that_the_system_does_not_report_are_omitted() {
        assert!(!text(&Usage::default().into()).contains("process_"));
        assert!(!text(&Metrics::default()).contains("log_lines"));
    }
}

//! The metrics of single work queues.

use wrs_storage::protocol::{QueueCounts, QueueStats};

use super::Exposition;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueueMetrics {
    /// A channel name, whose characters need no escaping.
    pub(crate) name: String,
    pub(crate) stats: QueueStats,
}

pub(super) fn write(queues: &[QueueMetrics], text: &mut Exposition) {
    const TASKS: &str = "wrs_queue_tasks";
    const AGE: &str = "wrs_queue_oldest_ready_seconds";
    text.family(TASKS, "gauge", "The tasks of each of the largest named queues, by state.");
    for QueueMetrics { name, stats } in queues {
        let QueueCounts { ready, delayed, leased, dead } = stats.counts;
        for (state, count) in
            [("ready", ready), ("delayed", delayed), ("leased", leased), ("blocked", stats.blocked), ("dead", dead)]
        {
            text.sample(TASKS, &format!("queue=\"{name}\",state=\"{state}\""), count);
        }
    }
    text.family(AGE, "gauge", "How long the next task of each of these queues has waited for a worker.");
    for QueueMetrics { name, stats } in queues {
        text.sample(AGE, &format!("queue=\"{name}\""), stats.oldest_ready_ms.unwrap_or(0) as f64 / 1_000.0);
    }
}

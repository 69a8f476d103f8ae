//! The metrics of single work queues.

use wrs_storage::protocol::{QueueActivity, QueueCounts, QueueStats};

use super::Exposition;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueueMetrics {
    /// A channel name, whose characters need no escaping.
    pub(crate) name: String,
    pub(crate) stats: QueueStats,
}

/// The name, the type, the help text and the value of a metric.
type Family = (&'static str, &'static str, &'static str, fn(QueueActivity) -> u64);

#[rustfmt::skip]
const ACTIVITY: [Family; 6] = [
    ("wrs_queue_paused", "gauge", "1 if the queue is paused.", |queue| queue.is_paused.into()),
    ("wrs_queue_waiting_workers", "gauge", "The workers on all nodes that wait for a task.", |queue| queue.waiting_workers),
    ("wrs_queue_added_total", "counter", "Tasks that were added to the queue.", |queue| queue.totals.added),
    ("wrs_queue_succeeded_total", "counter", "Tasks that were acknowledged.", |queue| queue.totals.succeeded),
    ("wrs_queue_failed_total", "counter", "Attempts that have failed.", |queue| queue.totals.failed),
    ("wrs_queue_dead_total", "counter", "Tasks that have become dead letters.", |queue| queue.totals.dead),
];

pub(super) fn write(queues: &[QueueMetrics], text: &mut Exposition) {
    const TASKS: &str = "wrs_queue_tasks";
    const AGE: &str = "wrs_queue_oldest_ready_seconds";
    const STALL: &str = "wrs_queue_stalled_seconds";
    const FAILING: &str = "wrs_queue_failing_seconds";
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
    text.family(STALL, "gauge", "How long a task has waited while its unpaused queue has leased and finished none.");
    for (name, millis) in queues.iter().filter_map(|queue| Some((&queue.name, queue.stats.activity?.stalled_ms?))) {
        text.sample(STALL, &format!("queue=\"{name}\""), millis as f64 / 1_000.0);
    }
    text.family(FAILING, "gauge", "For how long every attempt in an unpaused queue has failed.");
    for (name, millis) in queues.iter().filter_map(|queue| Some((&queue.name, queue.stats.activity?.failing_ms?))) {
        text.sample(FAILING, &format!("queue=\"{name}\""), millis as f64 / 1_000.0);
    }
    for (family, kind, help, value) in ACTIVITY {
        text.family(family, kind, help);
        for (name, activity) in queues.iter().filter_map(|queue| Some((&queue.name, queue.stats.activity?))) {
            text.sample(family, &format!("queue=\"{name}\""), value(activity));
        }
    }
}

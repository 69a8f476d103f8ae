# Cases for `promtool test rules`. Each series has one sample per minute.
rule_files:
  - ../../deploy/monitoring/alerts.yml

tests:
  - name: only a queue with old tasks, no workers and no pause alerts
    interval: 1m
    input_series:
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:mail"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:mail"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:mail"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:mail",state="leased"}', values: 0x7 1x2}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:paused"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:paused"}', values: 1x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:paused"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:paused",state="leased"}', values: 0x10}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:rate-limited"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:rate-limited"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:rate-limited"}', values: 3x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:rate-limited",state="leased"}', values: 0x10}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:busy"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:busy"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:busy"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:busy",state="leased"}', values: 2x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:busy",state="dead"}', values: 0x10}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:fresh"}', values: 30x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:fresh"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:fresh"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:fresh",state="leased"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 3m, alertname: WrsQueueWithoutWorkers, exp_alerts: []}
      - eval_time: 4m
        alertname: WrsQueueWithoutWorkers
        exp_alerts: &without-workers
          - exp_labels: {queue: "jobs:mail"}
            exp_annotations:
              summary: "Tasks are waiting in jobs:mail, which has no workers"
              action: "Start the workers, or check their logs and tokens. If they are stopped on purpose, pause the queue."
      - {eval_time: 8m, alertname: WrsQueueWithoutWorkers, exp_alerts: []}

  - name: a gap of a webhook alerts, but not an old one or a restart
    interval: 1m
    input_series:
      - {series: 'wrs_hook_gaps_total{instance="a"}', values: 0x4 1x20}
      - {series: 'wrs_hook_gaps_total{instance="b"}', values: 7x4 0x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: WrsWebhookGaps, exp_alerts: []}
      - eval_time: 7m
        alertname: WrsWebhookGaps
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "Messages expired before a webhook on a delivered them"
              action: "The event webhook-gap in that node's log names it. Repair its endpoint, give it a batch, or give its channel a longer history."
      - {eval_time: 20m, alertname: WrsWebhookGaps, exp_alerts: []}

  - name: a growing lag of webhooks alerts, but not one that is steady, drains or moves
    interval: 1m
    input_series:
      - {series: 'wrs_hook_lag_messages{job="growing",instance="a"}', values: 0x15 10+10x14 0x10}
      - {series: 'wrs_hook_lag_messages{job="steady",instance="a"}', values: 30 50 40 30 50 40 30 50 40 30 50 40 30 50 40 30 50 40 30 50 40 30 50 40 30 50 40 30}
      - {series: 'wrs_hook_lag_messages{job="draining",instance="a"}', values: 0x15 900-150x6 0x15}
      - {series: 'wrs_hook_lag_messages{job="moving",instance="a"}', values: 50x15 0x20}
      - {series: 'wrs_hook_lag_messages{job="moving",instance="b"}', values: 0x15 50x20}
    alert_rule_test:
      - {eval_time: 24m, alertname: WrsWebhookLagGrows, exp_alerts: []}
      - eval_time: 27m
        alertname: WrsWebhookLagGrows
        exp_alerts:
          - exp_labels: {job: growing}
            exp_annotations:
              summary: "Webhooks keep falling behind, and 70 messages wait"
              action: "The console's Webhooks view shows each lag and last error. Repair the endpoint, or give the webhook a batch. Waiting messages are lost when the history evicts them."
      - {eval_time: 32m, alertname: WrsWebhookLagGrows, exp_alerts: []}

  - name: the alert continues on a new storage leader
    interval: 1m
    input_series:
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:mail"}', values: 90x3 stale}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:mail"}', values: 0x3 stale}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:mail"}', values: 0x3 stale}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:mail",state="leased"}', values: 0x3 stale}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="b",queue="jobs:mail"}', values: _x4 90x3}
      - {series: 'wrs_queue_paused{instance="b",queue="jobs:mail"}', values: _x4 0x3}
      - {series: 'wrs_queue_waiting_workers{instance="b",queue="jobs:mail"}', values: _x4 0x3}
      - {series: 'wrs_queue_tasks{instance="b",queue="jobs:mail",state="leased"}', values: _x4 0x3}
    alert_rule_test:
      - {eval_time: 4m, alertname: WrsQueueWithoutWorkers, exp_alerts: *without-workers}

  - name: a hung queue alerts until it moves, but neither a slow one nor one that already alerts for its lack of workers
    interval: 1m
    input_series:
      - {series: 'wrs_queue_stalled_seconds{instance="a",queue="jobs:hung"}', values: 0+60x8 0 0}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:hung"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:hung"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:hung"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:hung",state="leased"}', values: 1x10}
      - {series: 'wrs_queue_stalled_seconds{instance="a",queue="jobs:slow"}', values: 0+60x4 0+60x5}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:slow"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:slow"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:slow"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:slow",state="leased"}', values: 1x10}
      - {series: 'wrs_queue_stalled_seconds{instance="a",queue="jobs:unattended"}', values: 0+60x10}
      - {series: 'wrs_queue_oldest_ready_seconds{instance="a",queue="jobs:unattended"}', values: 0+60x10}
      - {series: 'wrs_queue_paused{instance="a",queue="jobs:unattended"}', values: 0x10}
      - {series: 'wrs_queue_waiting_workers{instance="a",queue="jobs:unattended"}', values: 0x10}
      - {series: 'wrs_queue_tasks{instance="a",queue="jobs:unattended",state="leased"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 6m, alertname: WrsQueueStalled, exp_alerts: []}
      - eval_time: 7m
        alertname: WrsQueueStalled
        exp_alerts: &stalled
          - exp_labels: {queue: "jobs:hung"}
            exp_annotations:
              summary: "Tasks are ready in jobs:hung, but none has started or succeeded for 7m 0s"
              action: "A task may have hung. The console lists the leased tasks with their workers and running times. Restart that worker, or add workers if the tasks are just slow."
      - {eval_time: 9m, alertname: WrsQueueStalled, exp_alerts: []}

  - name: the alert for a hung queue continues on a new storage leader
    interval: 1m
    input_series:
      - {series: 'wrs_queue_stalled_seconds{instance="a",queue="jobs:hung"}', values: 0+60x6 stale}
      - {series: 'wrs_queue_stalled_seconds{instance="b",queue="jobs:hung"}', values: _x7 420}
    alert_rule_test:
      - {eval_time: 7m, alertname: WrsQueueStalled, exp_alerts: *stalled}

  - name: a queue that fails every task alerts until one succeeds, also on a new storage leader, but a short outage does not
    interval: 1m
    input_series:
      - {series: 'wrs_queue_failing_seconds{instance="a",queue="jobs:broken"}', values: 0+60x6 stale}
      - {series: 'wrs_queue_failing_seconds{instance="b",queue="jobs:broken"}', values: _x7 420 0}
      - {series: 'wrs_queue_failing_seconds{instance="a",queue="jobs:outage"}', values: 0x2 0+60x4 0}
    alert_rule_test:
      - {eval_time: 5m, alertname: WrsQueueFailing, exp_alerts: []}
      - eval_time: 7m
        alertname: WrsQueueFailing
        exp_alerts:
          - exp_labels: {queue: "jobs:broken"}
            exp_annotations:
              summary: "Every attempt in jobs:broken has failed for 7m 0s"
              action: "The console shows the errors of the delayed tasks. Pause the queue so that they keep their attempts, fix the worker or what it depends on, and resume it."
      - {eval_time: 8m, alertname: WrsQueueFailing, exp_alerts: []}

  - name: a namespace alerts while it is nearly full
    interval: 1m
    input_series:
      - {series: 'wrs_fullest_namespace_percent{instance="a"}', values: 79x4 80x4 10}
    alert_rule_test:
      - {eval_time: 4m, alertname: WrsNamespaceFillingUp, exp_alerts: []}
      - eval_time: 6m
        alertname: WrsNamespaceFillingUp
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "A namespace on a has 80% of its maxChannels"
              action: "The console's Namespaces view shows which. Raise its maxChannels, or shorten its timeout. A full namespace refuses new channels unless it has empty, unused ones."
      - {eval_time: 10m, alertname: WrsNamespaceFillingUp, exp_alerts: []}

  - name: evicted and skipped records each alert for ten minutes, once for all replicas
    interval: 1m
    input_series:
      - {series: 'wrs_task_records_evicted_total{instance="a"}', values: 0x19 7x40}
      - {series: 'wrs_task_records_evicted_total{instance="b"}', values: 0x19 7x40}
      - {series: 'wrs_task_records_skipped_total{instance="a"}', values: 0x39 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: WrsResultsLostEarly, exp_alerts: []}
      - eval_time: 21m
        alertname: WrsResultsLostEarly
        exp_alerts: &lost-early
          - exp_annotations:
              summary: "Records and results of finished tasks are lost before their `keep` ends, for lack of room"
              action: "Raise WRS_MAX_STORAGE, free disk space, or shorten the `keep` of the busiest queue."
      - {eval_time: 31m, alertname: WrsResultsLostEarly, exp_alerts: []}
      - {eval_time: 41m, alertname: WrsResultsLostEarly, exp_alerts: *lost-early}
      - {eval_time: 51m, alertname: WrsResultsLostEarly, exp_alerts: []}

  - name: earlier losses of records do not alert again after a restart or on a new replica
    interval: 1m
    input_series:
      - {series: 'wrs_task_records_evicted_total{instance="a"}', values: 7x19 stale 0x2 7x20}
      - {series: 'wrs_task_records_skipped_total{instance="a"}', values: 1x40}
      - {series: 'wrs_task_records_skipped_total{instance="b"}', values: _x20 0x3 1x16}
    alert_rule_test:
      - {eval_time: 26m, alertname: WrsResultsLostEarly, exp_alerts: []}
      - {eval_time: 33m, alertname: WrsResultsLostEarly, exp_alerts: []}

  - name: a missed run alerts for ten minutes
    interval: 1m
    input_series:
      - {series: 'wrs_schedule_missed_total{instance="a"}', values: 0x19 1x20}
      - {series: 'process_cpu_seconds_total{instance="a"}', values: 1+1x40}
    alert_rule_test:
      - {eval_time: 19m, alertname: WrsScheduleMissed, exp_alerts: []}
      - eval_time: 21m
        alertname: WrsScheduleMissed
        exp_alerts: &missed
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "A schedule has missed a run on a"
              action: "The event schedule-missed in that node's log names it. Check for an outage, and whether its queue is paused, full or short of workers."
      - {eval_time: 31m, alertname: WrsScheduleMissed, exp_alerts: []}

  - name: a run that was missed during a short outage alerts, although the count is the same as before
    interval: 1m
    input_series:
      - {series: 'wrs_schedule_missed_total{instance="a"}', values: 1x19 stale 1x20}
      - {series: 'process_cpu_seconds_total{instance="a"}', values: 100x19 stale 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: WrsScheduleMissed, exp_alerts: []}
      - {eval_time: 22m, alertname: WrsScheduleMissed, exp_alerts: *missed}
      - {eval_time: 32m, alertname: WrsScheduleMissed, exp_alerts: []}

  - name: runs that were missed during a long outage alert
    interval: 1m
    input_series:
      - {series: 'wrs_schedule_missed_total{instance="a"}', values: 0x4 stale _x24 3x20}
      - {series: 'process_cpu_seconds_total{instance="a"}', values: 100x4 stale _x24 1x20}
    alert_rule_test:
      - {eval_time: 31m, alertname: WrsScheduleMissed, exp_alerts: *missed}
      - {eval_time: 41m, alertname: WrsScheduleMissed, exp_alerts: []}

  - name: a restart without a missed run does not alert
    interval: 1m
    input_series:
      - {series: 'wrs_schedule_missed_total{instance="a"}', values: 1x19 stale 0x20}
      - {series: 'process_cpu_seconds_total{instance="a"}', values: 100x19 stale 1x20}
    alert_rule_test:
      - {eval_time: 22m, alertname: WrsScheduleMissed, exp_alerts: []}

  - name: failed scrapes do not repeat an old alert
    interval: 1m
    input_series:
      - {series: 'wrs_schedule_missed_total{instance="a"}', values: 1x19 stale _ 1x20}
      - {series: 'process_cpu_seconds_total{instance="a"}', values: 100x19 stale _ 100x20}
    alert_rule_test:
      - {eval_time: 23m, alertname: WrsScheduleMissed, exp_alerts: []}
      - {eval_time: 26m, alertname: WrsScheduleMissed, exp_alerts: []}

  - name: dead letters alert when they grow, and not when another node starts to report them
    interval: 1m
    input_series:
      - {series: 'wrs_tasks_dead{instance="a"}', values: 5x14 0x40}
      - {series: 'wrs_tasks_dead{instance="b"}', values: 0x15 5x14 6x24}
    alert_rule_test:
      - {eval_time: 18m, alertname: WrsDeadLetters, exp_alerts: []}
      - {eval_time: 25m, alertname: WrsDeadLetters, exp_alerts: []}
      - {eval_time: 26m, alertname: WrsDeadLetters, exp_alerts: []}
      - eval_time: 32m
        alertname: WrsDeadLetters
        exp_alerts:
          - exp_annotations:
              summary: "Tasks are becoming dead letters"
              action: "The console's Overview names the queue. Pause it, fix the worker, retry the dead letters, and resume it."
      - {eval_time: 43m, alertname: WrsDeadLetters, exp_alerts: []}

  - name: an engine that is stopped, full or read-only alerts, but not one that fails over
    interval: 1m
    input_series:
      - {series: 'wrs_engine_unavailable{instance="stopped"}', values: 0x4 1x10}
      - {series: 'wrs_engine_unavailable{instance="failover"}', values: 0x9 1 0x4}
      - {series: 'wrs_engine_memory_percent{instance="full"}', values: 50x4 100x10}
      - {series: 'wrs_engine_memory_percent{instance="failover"}', values: 70x15}
      - {series: 'wrs_engine_refusals_total{instance="alone",reason="read_only"}', values: 0x4 60+60x10}
      - {series: 'wrs_engine_refusals_total{instance="failover",reason="read_only"}', values: 0x8 500x6}
    alert_rule_test:
      - eval_time: 10m
        alertname: WrsEngineUnavailable
        exp_alerts:
          - exp_labels: {instance: stopped}
            exp_annotations:
              summary: "The engine is unavailable on stopped"
              action: "Publishes to shared channels fail. The events engine-disconnected and engine-connect-failed in that node's log name the server and the reason."
      - eval_time: 10m
        alertname: WrsEngineFillingUp
        exp_alerts:
          - exp_labels: {instance: full}
            exp_annotations:
              summary: "A primary of the engine uses 100% of its maxmemory, as seen by full"
              action: "Raise maxmemory, add primaries, or lower the history limits of namespaces and feeds. A full primary refuses all publishes."
      - eval_time: 10m
        alertname: WrsEngineRefusesWrites
        exp_alerts:
          - exp_labels: {instance: alone, reason: read_only}
            exp_annotations:
              summary: "The engine keeps refusing the writes of alone (read_only)"
              action: "The event engine-error in that node's log has the engine's reply. Free its memory, start its missing replicas, or repair its snapshots."

  - name: deleted data alerts only beyond a limit that is on
    interval: 1m
    input_series:
      - {series: 'wrs_unerased_seconds{instance="late"}', values: 90000x10}
      - {series: 'wrs_unerased_limit_seconds{instance="late"}', values: 86400x10}
      - {series: 'wrs_unerased_seconds{instance="in-time"}', values: 50000x10}
      - {series: 'wrs_unerased_limit_seconds{instance="in-time"}', values: 86400x10}
      - {series: 'wrs_unerased_seconds{instance="off"}', values: 90000x10}
      - {series: 'wrs_unerased_limit_seconds{instance="off"}', values: 0x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="WrsDeletedDataRemains",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{instance="late"}', value: 1}

  - name: rows that nobody forwards alert, but a takeover does not
    interval: 1m
    input_series:
      - {series: 'wrs_outbox_stranded{job="wrs",instance="a"}', values: 0 1 0 0 1x5}
      - {series: 'wrs_outbox_stranded{job="wrs",instance="b"}', values: 0 1 0 0 1x5}
    promql_expr_test:
      - expr: count(ALERTS{alertname="WrsOutboxStranded",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count(ALERTS{alertname="WrsOutboxStranded",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: the outbox alerts once for all nodes, and ignores the last counts of one that has lost the database
    interval: 1m
    input_series:
      - {series: 'wrs_outbox_connected{job="wrs",instance="a"}', values: 1x10}
      - {series: 'wrs_outbox_oldest_seconds{job="wrs",instance="a"}', values: 0+60x5 0x4}
      - {series: 'wrs_outbox_refused_rows{job="wrs",instance="a"}', values: 2x5 0x4}
      - {series: 'wrs_outbox_connected{job="wrs",instance="b"}', values: 1x4 0x5}
      - {series: 'wrs_outbox_oldest_seconds{job="wrs",instance="b"}', values: 0+60x4 240x5}
      - {series: 'wrs_outbox_refused_rows{job="wrs",instance="b"}', values: 2x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"WrsOutbox.*",alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="WrsOutboxLags"}', value: 1}
          - {labels: '{alertname="WrsOutboxRefusesRows"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertname=~"WrsOutbox.*",alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="WrsOutboxUnavailable"}', value: 1}

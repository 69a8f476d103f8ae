# Prometheus alerts for wrs, each with a suggested action.
groups:
  - name: wrs
    rules:
      - alert: WrsDown
        expr: up{job="wrs"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          action: "Check the process and its log."
      - alert: WrsNotReady
        expr: wrs_ready == 0 and wrs_draining == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          action: "GET /readyz on that node gives the reason."
      - alert: WrsWithoutLeader
        expr: wrs_has_leader == 0
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} has no leader: channels cannot be created or deleted"
          action: "Restart the other nodes. If the majority is permanently lost, run `wrs cluster recover` on a survivor."
      - alert: WrsMemberAway
        expr: wrs_has_leader == 1 and wrs_live_members < wrs_members
        for: 10m
        annotations:
          summary: "Only {{ $value }} of the cluster's members are live"
          action: "Start the missing node, or run `wrs cluster remove ID` if it will not come back."
      - alert: WrsClustersApart
        expr: wrs_clusters_apart == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} has discovered a second cluster"
          action: "GET /cluster identifies it. With durable channels, follow \"Two clusters instead of one\" in the manual. Otherwise choose one to keep, and run `wrs cluster join HOST:PORT --force` on the nodes of the other."
      - alert: WrsSettingsDiffer
        expr: wrs_nodes_with_other_settings > 0
        for: 30m
        annotations:
          summary: "Other nodes have different namespaces or JWT settings than {{ $labels.instance }}"
          action: "`wrs cluster` shows which. Give all nodes the same settings, and reload or restart them."
      - alert: WrsDiskPaused
        expr: wrs_disk_paused == 1
        for: 1m
        annotations:
          summary: "The data directory of {{ $labels.instance }} is not accepting writes"
          action: "Free disk space, or find out why the disk is unresponsive. Messages are still relayed, but channel changes can fail."
      - alert: WrsLimitReached
        expr: sum by (instance, limit) (rate(wrs_limits_reached_total{limit!="WRS_KEEPALIVE_TIMEOUT"}[5m])) > 0.1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is reaching the limit {{ $labels.limit }}"
          action: "Raise the limit if the traffic is legitimate."
      # One message to many users can fill a namespace for only a few minutes, so this alert does not wait long.
      - alert: WrsNamespaceFillingUp
        expr: wrs_fullest_namespace_percent >= 80
        for: 1m
        annotations:
          summary: "A namespace on {{ $labels.instance }} has {{ $value }}% of its maxChannels"
          action: "The console's Namespaces view shows which. Raise its maxChannels, or shorten its timeout. A full namespace refuses new channels unless it has empty, unused ones."
      - alert: WrsSlowClients
        expr: rate(wrs_slow_clients_total[5m]) > 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is disconnecting {{ $value }} slow clients per second"
          action: "Reduce their traffic, or raise WRS_SEND_BUFFER."
      - alert: WrsHistoriesCutShort
        expr: rate(wrs_history_evicted_total[5m]) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is evicting messages early because its history memory is full"
          action: "Raise WRS_HISTORY_MEMORY, or reduce the channels' retention."
      - alert: WrsHistoriesSingleCopy
        expr: wrs_histories_single_copy > 0
        for: 1m
        annotations:
          summary: "{{ $value }} histories on {{ $labels.instance }} have no replica"
          action: "Do not stop another node. Start the missing nodes, or check the bandwidth between nodes."
      - alert: WrsHistoryHeadroomLow
        expr: wrs_history_headroom_low == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} would have to evict messages if another node failed or stopped"
          action: "Raise WRS_HISTORY_MEMORY, add a node, or reduce the channels' retention."
      - alert: WrsStorageUnavailable
        expr: wrs_storage_unavailable == 1
        for: 1m
        annotations:
          summary: "Durable channels are unavailable on {{ $labels.instance }}"
          action: "Start the missing nodes. If a majority of the replicas is permanently lost, run `wrs cluster recover-storage`."
      - alert: WrsStorageFaulty
        expr: wrs_storage_faulty == 1
        for: 1m
        annotations:
          summary: "The replica of the durable channels on {{ $labels.instance }} is damaged, inaccessible, stalled or out of disk space"
          action: "The node's log gives the reason. Free disk space, or replace the disk."
      - alert: WrsStorageDiskLow
        expr: wrs_storage_disk_low == 1
        for: 1m
        annotations:
          summary: "The disk of the durable channels on {{ $labels.instance }} has less than 256 MiB free"
          action: "Enlarge the disk, or delete channels. New messages are refused when the disks run out of room."
      - alert: WrsStorageSyncsSlow
        expr: rate(wrs_storage_sync_microseconds_total[5m]) / rate(wrs_storage_syncs_total[5m]) > 100000
        for: 5m
        annotations:
          summary: "Syncs of the durable channels take more than 100 ms on {{ $labels.instance }}"
          action: "Every durable publish waits for one. Check the disk and what else uses it."
      - alert: WrsStorageUnusedStores
        expr: wrs_storage_unused_stores > 0
        for: 1h
        annotations:
          summary: "{{ $labels.instance }} keeps files that are not part of the storage"
          action: "The node's log names them. Delete them if no data is missing."
      - alert: WrsDeletedDataRemains
        expr: wrs_unerased_seconds > wrs_unerased_limit_seconds and wrs_unerased_limit_seconds > 0
        for: 5m
        annotations:
          summary: "Deleted data has been on the disk of {{ $labels.instance }} for longer than WRS_ERASE_WITHIN"
          action: "Run `wrs erase`, which shows what the node waits for: a leader, a replica, a backup or disk space."
      - alert: WrsStorageFillingUp
        expr: wrs_storage_bytes > 0.8 * wrs_storage_limit_bytes
        for: 5m
        annotations:
          summary: "Durable channels use more than 80% of WRS_MAX_STORAGE on {{ $labels.instance }}"
          action: "Raise WRS_MAX_STORAGE if the disk has room, reduce the channels' retention, or discard dead letters."
      - alert: WrsStorageReplicaMissing
        expr: wrs_storage_limit_bytes > 0 and (wrs_storage_voters < clamp_max(wrs_members, 3) or wrs_storage_lag_entries > 10000)
        for: 10m
        annotations:
          summary: "A replica of the durable channels is missing or far behind"
          action: "Do not stop another node. `wrs cluster` shows the replicas."
      - alert: WrsEngineUnavailable
        expr: wrs_engine_unavailable == 1
        for: 1m
        annotations:
          summary: "The engine is unavailable on {{ $labels.instance }}"
          action: "Publishes to shared channels fail. The events engine-disconnected and engine-connect-failed in that node's log name the server and the reason."
      - alert: WrsEngineFillingUp
        expr: wrs_engine_memory_percent >= 80
        for: 1m
        annotations:
          summary: "A primary of the engine uses {{ $value }}% of its maxmemory, as seen by {{ $labels.instance }}"
          action: "Raise maxmemory, add primaries, or lower the history limits of namespaces and feeds. A full primary refuses all publishes."
      # The wait is longer than the range, so the refusals during one failover do not alert.
      - alert: WrsEngineRefusesWrites
        expr: increase(wrs_engine_refusals_total[2m]) > 0
        for: 3m
        annotations:
          summary: "The engine keeps refusing the writes of {{ $labels.instance }} ({{ $labels.reason }})"
          action: "The event engine-error in that node's log has the engine's reply. Free its memory, start its missing replicas, or repair its snapshots."
      - alert: WrsOutboxUnavailable
        expr: wrs_outbox_connected == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot use the outbox"
          action: "The event outbox-unavailable in that node's log has the reason. Committed rows stay in the table until a node can forward them."
      - alert: WrsOutboxStranded
        expr: max by (job) (wrs_outbox_stranded) == 1
        for: 1m
        annotations:
          summary: "Rows wait in the outbox, and no server forwards them"
          action: "Start a node of the table's owner. If the log has outbox-foreign, as after a restore, run `wrs outbox adopt` on the installation that should get the rows."
      # Every node reports the same counts.
      - alert: WrsOutboxLags
        expr: max by (job) (wrs_outbox_oldest_seconds and wrs_outbox_connected == 1) > 60
        for: 1m
        annotations:
          summary: "A row has waited in the outbox for over a minute"
          action: "The table's column `lane` names the channels and groups that wait, and the event outbox-rows-waiting says why. Add the missing namespace, or make room in the queue."
      - alert: WrsOutboxRefusesRows
        expr: max by (job) (wrs_outbox_refused_rows and wrs_outbox_connected == 1) > 0
        for: 1m
        annotations:
          summary: "Rows of the outbox were refused, and will not be published"
          action: "Read the table's column `error`. Delete those rows, or correct them and set `error` to NULL."
      - alert: WrsFeedLags
        expr: min_over_time(wrs_feed_lag_messages[5m]) > 1000
        for: 1m
        annotations:
          summary: "Messages keep waiting for a feed"
          action: "If the feed is a full queue, add workers, raise its concurrency or rate, or resume it if it is paused. Otherwise check the storage. Waiting messages are lost when their source evicts them."
      - alert: WrsFeedLosesMessages
        expr: increase(wrs_feed_lost_total[10m]) > 0
        for: 1m
        annotations:
          summary: "Messages were evicted or deleted before a feed copied them"
          action: "Give the sources a longer history, or make the feed keep up."
      - alert: WrsWebhookGaps
        expr: increase(wrs_hook_gaps_total[10m]) > 0
        for: 1m
        annotations:
          summary: "Messages expired before a webhook on {{ $labels.instance }} delivered them"
          action: "The event webhook-gap in that node's log names it. Repair its endpoint, give it a batch, or give its channel a longer history."
      # The sum over the nodes does not grow when a webhook moves. A burst that drains does not raise the minimum for long enough.
      - alert: WrsWebhookLagGrows
        expr: sum by (job) (min_over_time(wrs_hook_lag_messages[5m])) > sum by (job) (max_over_time(wrs_hook_lag_messages[5m] offset 10m))
        for: 5m
        annotations:
          summary: "Webhooks keep falling behind, and {{ $value }} messages wait"
          action: "The console's Webhooks view shows each lag and last error. Repair the endpoint, or give the webhook a batch. Waiting messages are lost when the history evicts them."
      # Only the storage leader reports dead letters, so a change of leaders must not look like growth.
      - alert: WrsDeadLetters
        expr: max by (job) (wrs_tasks_dead) > max by (job) (max_over_time(wrs_tasks_dead[2m] offset 10m))
        for: 1m
        annotations:
          summary: "Tasks are becoming dead letters"
          action: "The console's Overview names the queue. Pause it, fix the worker, retry the dead letters, and resume it."
      # A busy worker does not wait, but holds a lease. The result has no `instance`, so a new storage leader continues the same alert.
      - alert: WrsQueueWithoutWorkers
        expr: |
          max by (job, queue) (
            wrs_queue_oldest_ready_seconds > 60
            and wrs_queue_paused == 0
            and wrs_queue_waiting_workers == 0
            and ignoring (state) wrs_queue_tasks{state="leased"} == 0
          )
        for: 2m
        annotations:
          summary: "Tasks are waiting in {{ $labels.queue }}, which has no workers"
          action: "Start the workers, or check their logs and tokens. If they are stopped on purpose, pause the queue."
      # A hung handler keeps its lease, so its queue still has a worker. The metric is 0 during a pause, and while `rate` holds tasks back.
      - alert: WrsQueueStalled
        expr: |
          max by (job, queue) (wrs_queue_stalled_seconds) > 300
          unless on (job, queue) ALERTS{alertname="WrsQueueWithoutWorkers", alertstate="firing"}
        for: 1m
        annotations:
          summary: "Tasks are ready in {{ $labels.queue }}, but none has started or succeeded for {{ $value | humanizeDuration }}"
          action: "A task may have hung. The console lists the leased tasks with their workers and running times. Restart that worker, or add workers if the tasks are just slow."
      # With many attempts, the first dead letter comes hours later. The metric is 0 during a pause.
      - alert: WrsQueueFailing
        expr: max by (job, queue) (wrs_queue_failing_seconds) > 240
        for: 1m
        annotations:
          summary: "Every attempt in {{ $labels.queue }} has failed for {{ $value | humanizeDuration }}"
          action: "The console shows the errors of the delayed tasks. Pause the queue so that they keep their attempts, fix the worker or what it depends on, and resume it."
      # Every replica stores these counts, and reports 0 until it has opened its store. `increase` would take that for a new loss.
      - alert: WrsResultsLostEarly
        expr: |
          max by (job) (wrs_task_records_evicted_total) > max by (job) (max_over_time(wrs_task_records_evicted_total[1h] offset 10m))
          or max by (job) (wrs_task_records_skipped_total) > max by (job) (max_over_time(wrs_task_records_skipped_total[1h] offset 10m))
        for: 1m
        annotations:
          summary: "Records and results of finished tasks are lost before their `keep` ends, for lack of room"
          action: "Raise WRS_MAX_STORAGE, free disk space, or shorten the `keep` of the busiest queue."
      # A node counts the runs of an outage before its first scrape, where `increase` cannot see them.
      # So any count alerts on a node that has just restarted or appeared.
      - alert: WrsScheduleMissed
        expr: |
          increase(wrs_schedule_missed_total[10m]) > 0
          or (wrs_schedule_missed_total > 0 and resets(process_cpu_seconds_total[10m]) > 0)
          or (wrs_schedule_missed_total > 0 unless last_over_time(wrs_schedule_missed_total[5m] offset 5m))
        for: 1m
        annotations:
          summary: "A schedule has missed a run on {{ $labels.instance }}"
          action: "The event schedule-missed in that node's log names it. Check for an outage, and whether its queue is paused, full or short of workers."
      - alert: WrsFilesRunOut
        expr: process_open_fds / process_max_fds > 0.9
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is using more than 90% of its file descriptors"
          action: "Raise `ulimit -n` (LimitNOFILE), or start another node."

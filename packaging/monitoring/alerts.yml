# Prometheus rules for one TinyKV cluster, whose stores, schedulers and gateways are the targets of the job "tinykv".
# docs/operate/alarms.md says what to do about each alert.
groups:
  - name: tinykv
    rules:
      - alert: TinyKVServerDown
        expr: up{job="tinykv"} == 0
        for: 30s
        labels: {severity: warning}
        annotations: {summary: "A server does not respond to Prometheus."}

      - alert: TinyKVStoreDown
        expr: tinyscheduler_stores_down > 0
        labels: {severity: critical}
        annotations: {summary: "A store sends no heartbeats to the scheduler."}

      - alert: TinyKVNoScheduler
        expr: absent(tinyscheduler_leader == 1)
        for: 15s
        labels: {severity: critical}
        annotations: {summary: "No scheduler leads, so no transaction can start."}

      - alert: TinyKVSchedulerDown
        expr: tinyscheduler_members_down * tinyscheduler_leader > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "A scheduler or a member of its etcd is down."}

      - alert: TinyKVGatewayDown
        expr: tinyscheduler_gateways_down > 0
        for: 20s
        labels: {severity: critical}
        annotations: {summary: "A gateway sends no heartbeats to the scheduler."}

      # No gateway reaches a store that is down.
      - alert: TinyKVGatewayImpaired
        expr: tinyscheduler_gateways_impaired > 0 and tinyscheduler_stores_down == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A gateway cannot reach a store, or needs a new certificate."}

      - alert: TinyKVRegionsWithoutLeader
        expr: (sum(tinykv_raftstore_leaders) or vector(0)) < max(tinyscheduler_regions)
          or max(tinyscheduler_regions_incomplete) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Regions have no leader."}

      - alert: TinyKVReplicasMissing
        expr: tinyscheduler_replicas_missing > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A region has too few replicas."}

      - alert: TinyKVDiskAlmostFull
        expr: tinyscheduler_stores_full > 0
        labels: {severity: critical}
        annotations: {summary: "The disk of a store is almost full."}

      - alert: TinyKVGarbageCollectionStuck
        expr: tinyscheduler_gc_stuck > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Garbage collection makes no progress, so old versions fill the disks."}

      - alert: TinyKVReplicasDamaged
        expr: max_over_time(tinykv_problem_replicas_damaged[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "A store has corrupt or unreadable files, so its disk may be failing."}

      - alert: TinyKVRepairBlocked
        expr: tinyscheduler_stores_stranded > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The replicas of a damaged store cannot move, and its disk fills up. The cluster needs another store."}

      - alert: TinyKVRaftViolated
        expr: increase(tinykv_raftstore_protocol_violations_total[1h]) > 0
        labels: {severity: critical}
        annotations: {summary: "A store has received Raft messages that no correct peer sends. A directory may be cloned, or a disk may lose synced writes."}

      - alert: TinyKVReplicasDiffer
        expr: tinyscheduler_problem_replicas_differ > 0
        labels: {severity: critical}
        annotations: {summary: "The replicas of a region have different data."}

      - alert: TinyKVMetadataDamaged
        expr: tinyscheduler_problem_metadata_damaged > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The etcd of a scheduler has corrupt metadata."}

      - alert: TinyKVMetadataStalled
        expr: tinyscheduler_problem_metadata_stalled > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A scheduler cannot read or write its metadata."}

      - alert: TinyKVLinkCut
        expr: tinyscheduler_problem_link_cut > 0 or tinykv_problem_link_cut > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A server cannot open a connection to another one."}

      - alert: TinyKVClockOffset
        expr: tinyscheduler_problem_clock_offset > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The clock of a machine is wrong."}

      - alert: TinyKVRestartLoop
        expr: max_over_time(tinykv_problem_restart_loop[5m]) > 0
          or max_over_time(tinyscheduler_problem_restart_loop[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "A server crashes soon after each start."}

      - alert: TinyKVUnfit
        expr: avg_over_time(tinykv_problem_unfit[5m]) > 0.5
          or avg_over_time(tinyscheduler_problem_unfit[5m]) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A server is unfit to lead, because its probes fail."}

      - alert: TinyKVWritesStalled
        expr: tinykv_engine_kv_stalled + tinykv_engine_raft_stalled > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Writes wait for compactions."}

      - alert: TinyKVRaftThreadBusy
        expr: tinykv_raftstore_raft_loop_share_ratio{activity="working"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The Raft thread of a store is almost always busy."}

      - alert: TinyKVLimitReached
        expr: rate(tinykv_limit_rejected_total[1m]) > 0 or rate(tinyscheduler_limit_rejected_total[1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Clients reach a limit, and retry their requests."}

      - alert: TinyKVRequestsSlow
        expr: rate(tinykv_calls_slow_total[5m]) > 0.01 * sum without (call) (rate(tinykv_call_seconds_count[5m]))
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "More than one in a hundred requests to a store is slow."}

      - alert: TinyKVRequestsFail
        expr: rate(tinykv_calls_failed_total[5m]) > 0.01 * sum without (call) (rate(tinykv_call_seconds_count[5m]))
        for: 10m
        labels: {severity: critical}
        annotations: {summary: "More than one in a hundred requests to a store fails."}

      # A scheduler forgets the time when it restarts, so this looks back.
      - alert: TinyKVBackupOld
        expr: time() - max(max_over_time(tinyscheduler_last_backup_timestamp_seconds[15d]) > 0) > 36 * 3600
        labels: {severity: warning}
        annotations: {summary: "The last backup is more than 36 hours old."}

      - alert: TinyKVCertificateExpires
        expr: (tinykv_certificate_expiry_timestamp_seconds > 0) - time() < 30 * 86400
          or (tinyscheduler_certificate_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations: {summary: "A certificate expires in less than 30 days."}

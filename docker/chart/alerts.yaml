# Alert rules for Prometheus. docs/operate/monitoring.md says what to do about each alert, and alerts_test.yaml has their tests.
groups:
  - name: checkback
    rules:
      - alert: CheckbackServerDown
        expr: up == 0 and on (job, instance) last_over_time(checkback_ready[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes."
      - alert: CheckbackMetricsMissing
        expr: absent(checkback_ready{node_type="broker"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no metrics of any broker."
      - alert: CheckbackNotReady
        expr: max by (instance) (checkback_ready) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
      - alert: CheckbackNoMaster
        expr: >-
          max by (cluster, node_id) (checkback_ready{node_type="broker"})
          unless max by (cluster, node_id) (checkback_ready{broker_role="master"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has no master and accepts no messages."
      - alert: CheckbackTooFewReplicas
        expr: max by (cluster, node_id) (checkback_connected_slaves{broker_role="master"} + 1 < checkback_min_in_sync_replicas)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has too few replicas to acknowledge a send."
      - alert: CheckbackReplicaOutOfSync
        expr: max by (cluster, node_id) (checkback_in_sync_replicas{broker_role="master"} < checkback_group_replicas)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A replica of {{ $labels.node_id }} is not in the in-sync set."
      - alert: CheckbackFrequentFailovers
        expr: >-
          max by (cluster, node_id) (max_over_time(checkback_group_epoch[30m]))
          - min by (cluster, node_id) (min_over_time(checkback_group_epoch{broker_role="master"}[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} has changed its master more than five times in 30 minutes."
      - alert: CheckbackControllerHasNoLeader
        expr: max by (job, namespace) (checkback_controller_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The controller has no leader, so no replica can take over."
      - alert: CheckbackDiskLow
        expr: min by (cluster, node_id, instance) (checkback_disk_free_bytes / checkback_disk_size_bytes) < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than 15% of the disk of {{ $labels.instance }} is free."
      - alert: CheckbackDiskFull
        expr: max by (cluster, node_id, instance) (checkback_disk_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for more messages."
      - alert: CheckbackDiskSlow
        expr: >-
          sum by (cluster, node_id, instance) (rate(checkback_log_sync_latency_milliseconds_sum[5m]))
          / sum by (cluster, node_id, instance) (rate(checkback_log_sync_latency_milliseconds_count[5m])) > 100
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A sync of the log on {{ $labels.instance }} takes more than 100 ms on average."
      - alert: CheckbackLogDamaged
        expr: max by (cluster, node_id, instance) (checkback_damaged_log_ranges) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read damaged bytes from its log."
      - alert: CheckbackTierUploadLate
        expr: max by (cluster, node_id) (checkback_tier_pending_seconds{broker_role="master"}) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} has messages that are older than 5 minutes and not archived."
      - alert: CheckbackTierConflict
        expr: max by (cluster, node_id) (checkback_tier_conflict) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The bucket of {{ $labels.node_id }} conflicts with its log."
      - alert: CheckbackTierDamaged
        expr: sum by (cluster, node_id) (increase(checkback_tier_damaged_reads_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} has read a missing or damaged object of its archive."
      - alert: CheckbackTierRequestsFail
        expr: sum by (cluster, node_id, instance) (increase(checkback_tier_request_failures_total[5m])) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Requests of {{ $labels.instance }} to its bucket keep failing."
      - alert: CheckbackTierGap
        expr: >-
          max by (cluster, node_id) (checkback_tier_gaps)
          > max by (cluster, node_id) (max_over_time(checkback_tier_gaps[1h] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} has removed messages before they were archived."
      - alert: CheckbackConsumerStalled
        expr: max by (cluster, node_id, consumer_group) (checkback_oldest_unconsumed_message_age_seconds{broker_role="master"}) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} has not consumed a message of {{ $labels.node_id }} that is older than 15 minutes."
      - alert: CheckbackDeadLetters
        expr: max by (cluster, node_id, consumer_group) (checkback_open_dead_letters{broker_role="master"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} has dead letters on {{ $labels.node_id }}."
      - alert: CheckbackParkedTransactions
        expr: max by (cluster, node_id) (checkback_parked_waiting{broker_role="master"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} has parked half messages."
      # The last term finds relays that are gone. It ignores the group, because a group that a relay does not serve has a series
      # only while it has rows.
      - alert: CheckbackNoRelay
        expr: >-
          max by (namespace, job, database, group) (outbox_has_relay) == 0
          or max by (namespace, job, database) (txn_relay_database_up) == 0
          or max by (namespace, job, database) (txn_relay_unserved_outboxes) > 0
          or (
            max by (namespace, job, database) (last_over_time(outbox_has_relay[1d]))
            unless max by (namespace, job, database) (outbox_has_relay)
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No relay publishes an outbox of {{ $labels.job }}."
      - alert: CheckbackOutboxStalled
        expr: max by (namespace, job, database, group) (outbox_oldest_row_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has a row that is older than a minute in an outbox of {{ $labels.job }}."
      - alert: CheckbackOutboxRejectedRows
        expr: max by (namespace, job, database, group) (outbox_rejected_rows) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has rejected rows in an outbox of {{ $labels.job }}."
      - alert: CheckbackGroupHoldsMessages
        expr: max by (cluster, node_id, consumer_group) (checkback_held_messages{broker_role="master"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} holds messages of {{ $labels.node_id }} beyond the retention."
      - alert: CheckbackMessagesExpireUnread
        expr: max by (cluster, node_id) (checkback_expiring_messages{broker_role="master"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node_id }} will soon delete messages that are not consumed."
      - alert: CheckbackCertificateExpires
        expr: min by (cluster, node_id, instance) (checkback_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days."

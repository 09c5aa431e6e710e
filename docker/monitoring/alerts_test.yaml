# Tests of alerts.yaml for `promtool test rules`. Each alert fires in a test, and none fires on a healthy group.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: CheckbackServerDown fires
    interval: 1m
    input_series:
      - series: 'up{job="mq", instance="a"}'
        values: 1 0x30
      - series: 'checkback_ready{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1 stale
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackServerDown
        exp_alerts:
          - exp_labels: {job: mq, instance: a, severity: critical}
            exp_annotations: {summary: "a does not respond to scrapes."}

  - name: CheckbackMetricsMissing fires
    interval: 1m
    input_series:
      - series: 'checkback_ready{job="mq", instance="n", node_type="namesrv"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackMetricsMissing
        exp_alerts:
          - exp_labels: {node_type: broker, severity: critical}
            exp_annotations: {summary: "Prometheus has no metrics of any broker."}

  - name: CheckbackNotReady fires
    interval: 1m
    input_series:
      - series: 'checkback_ready{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNotReady
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: "a is not ready."}

  - name: CheckbackNoMaster fires
    interval: 1m
    input_series:
      - series: 'checkback_ready{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNoMaster
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: critical}
            exp_annotations: {summary: "b has no master and accepts no messages."}

  - name: CheckbackTooFewReplicas fires
    interval: 1m
    input_series:
      - series: 'checkback_connected_slaves{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_min_in_sync_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 2x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackTooFewReplicas
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: critical}
            exp_annotations: {summary: "b has too few replicas to acknowledge a send."}

  - name: CheckbackReplicaOutOfSync fires
    interval: 1m
    input_series:
      - series: 'checkback_in_sync_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 2x30
      - series: 'checkback_group_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 3x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackReplicaOutOfSync
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: warning}
            exp_annotations: {summary: "A replica of b is not in the in-sync set."}

  - name: CheckbackFrequentFailovers fires
    interval: 1m
    input_series:
      - series: 'checkback_group_epoch{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1+1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackFrequentFailovers
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: warning}
            exp_annotations: {summary: "b has changed its master more than five times in 30 minutes."}

  - name: CheckbackControllerHasNoLeader fires
    interval: 1m
    input_series:
      - series: 'checkback_controller_has_leader{job="mq", instance="n", node_type="namesrv"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackControllerHasNoLeader
        exp_alerts:
          - exp_labels: {job: mq, severity: critical}
            exp_annotations: {summary: "The controller has no leader, so no replica can take over."}

  - name: CheckbackDiskLow fires
    interval: 1m
    input_series:
      - series: 'checkback_disk_free_bytes{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 10x30
      - series: 'checkback_disk_size_bytes{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 100x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackDiskLow
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: warning}
            exp_annotations: {summary: "Less than 15% of the disk of a is free."}

  - name: CheckbackDiskFull fires
    interval: 1m
    input_series:
      - series: 'checkback_disk_full{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackDiskFull
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: critical}
            exp_annotations: {summary: "a has no room for more messages."}

  - name: CheckbackDiskSlow fires
    interval: 1m
    input_series:
      - series: 'checkback_log_sync_latency_milliseconds_sum{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+2000x30
      - series: 'checkback_log_sync_latency_milliseconds_count{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+10x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackDiskSlow
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: warning}
            exp_annotations: {summary: "A sync of the log on a takes more than 100 ms on average."}

  - name: CheckbackLogDamaged fires
    interval: 1m
    input_series:
      - series: 'checkback_damaged_log_ranges{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackLogDamaged
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: critical}
            exp_annotations: {summary: "a has read damaged bytes from its log."}

  - name: CheckbackTierUploadLate fires
    interval: 1m
    input_series:
      - series: 'checkback_tier_pending_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+60x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackTierUploadLate
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: warning}
            exp_annotations: {summary: "b has messages that are older than 5 minutes and not archived."}

  - name: CheckbackTierConflict fires
    interval: 1m
    input_series:
      - series: 'checkback_tier_conflict{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackTierConflict
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: critical}
            exp_annotations: {summary: "The bucket of b conflicts with its log."}

  - name: CheckbackTierDamaged fires
    interval: 1m
    input_series:
      - series: 'checkback_tier_damaged_reads_total{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x10 1x20
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackTierDamaged
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: critical}
            exp_annotations: {summary: "b has read a missing or damaged object of its archive."}

  - name: CheckbackTierRequestsFail fires
    interval: 1m
    input_series:
      - series: 'checkback_tier_request_failures_total{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+3x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackTierRequestsFail
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: warning}
            exp_annotations: {summary: "Requests of a to its bucket keep failing."}

  - name: CheckbackTierGap fires
    interval: 1m
    input_series:
      - series: 'checkback_tier_gaps{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x90 1x30
    alert_rule_test:
      - eval_time: 100m
        alertname: CheckbackTierGap
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: warning}
            exp_annotations: {summary: "b has removed messages before they were archived."}

  - name: CheckbackConsumerStalled fires
    interval: 1m
    input_series:
      - series: 'checkback_oldest_unconsumed_message_age_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 1000x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackConsumerStalled
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, consumer_group: g, severity: warning}
            exp_annotations: {summary: "g has not consumed a message of b that is older than 15 minutes."}

  - name: CheckbackDeadLetters fires
    interval: 1m
    input_series:
      - series: 'checkback_open_dead_letters{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 2x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackDeadLetters
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, consumer_group: g, severity: warning}
            exp_annotations: {summary: "g has dead letters on b."}

  - name: CheckbackParkedTransactions fires
    interval: 1m
    input_series:
      - series: 'checkback_parked_waiting{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackParkedTransactions
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: warning}
            exp_annotations: {summary: "b has parked half messages."}

  - name: CheckbackNoRelay fires
    interval: 1m
    input_series:
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="g"}'
        values: 1x30
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="misspelt"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNoRelay
        exp_alerts:
          - exp_labels: {job: orders, database: d, group: misspelt, severity: critical}
            exp_annotations: {summary: "No relay publishes an outbox of orders."}

  - name: CheckbackNoRelay fires when all relays of a job are gone
    interval: 1m
    input_series:
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="g"}'
        values: 1x5 stale
      - series: 'outbox_has_relay{job="billing", instance="b", database="d", group="g"}'
        values: 1x30
      - series: 'outbox_has_relay{job="rust", instance="s", group="g"}'
        values: 1x5 stale
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNoRelay
        exp_alerts:
          - exp_labels: {job: orders, database: d, severity: critical}
            exp_annotations: {summary: "No relay publishes an outbox of orders."}
          - exp_labels: {job: rust, severity: critical}
            exp_annotations: {summary: "No relay publishes an outbox of rust."}

  - name: CheckbackNoRelay fires when the outbox of another schema has no relay
    interval: 1m
    input_series:
      - series: 'txn_relay_unserved_outboxes{job="orders", instance="r", database="d"}'
        values: 0x5 1x25
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNoRelay
        exp_alerts:
          - exp_labels: {job: orders, database: d, severity: critical}
            exp_annotations: {summary: "No relay publishes an outbox of orders."}

  - name: CheckbackNoRelay fires when no relay can use a database
    interval: 1m
    input_series:
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="g"}'
        values: 1x30
      - series: 'txn_relay_database_up{job="orders", instance="r", database="d"}'
        values: 1x5 0x25
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackNoRelay
        exp_alerts:
          - exp_labels: {job: orders, database: d, severity: critical}
            exp_annotations: {summary: "No relay publishes an outbox of orders."}

  - name: CheckbackOutboxStalled fires
    interval: 1m
    input_series:
      - series: 'outbox_oldest_row_seconds{job="orders", instance="r", database="d", group="g"}'
        values: 0+60x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackOutboxStalled
        exp_alerts:
          - exp_labels: {job: orders, database: d, group: g, severity: warning}
            exp_annotations: {summary: "g has a row that is older than a minute in an outbox of orders."}

  - name: CheckbackOutboxRejectedRows fires
    interval: 1m
    input_series:
      - series: 'outbox_rejected_rows{job="orders", instance="r", database="d", group="g"}'
        values: 1x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackOutboxRejectedRows
        exp_alerts:
          - exp_labels: {job: orders, database: d, group: g, severity: warning}
            exp_annotations: {summary: "g has rejected rows in an outbox of orders."}

  - name: CheckbackGroupHoldsMessages fires
    interval: 1m
    input_series:
      - series: 'checkback_held_messages{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 7x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackGroupHoldsMessages
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, consumer_group: g, severity: warning}
            exp_annotations: {summary: "g holds messages of b beyond the retention."}

  - name: CheckbackMessagesExpireUnread fires
    interval: 1m
    input_series:
      - series: 'checkback_expiring_messages{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 7x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackMessagesExpireUnread
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, severity: critical}
            exp_annotations: {summary: "b will soon delete messages that are not consumed."}

  - name: CheckbackCertificateExpires fires
    interval: 1m
    input_series:
      - series: 'checkback_certificate_expiry_timestamp_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 86400x30
    alert_rule_test:
      - eval_time: 20m
        alertname: CheckbackCertificateExpires
        exp_alerts:
          - exp_labels: {cluster: c, node_id: b, instance: a, severity: warning}
            exp_annotations: {summary: "The certificate of a expires within 14 days."}

  # The slave's view of consumers and transactions is stale here, and it has no TLS. One relay is replaced by one that cannot use
  # the database, and the rows of another relay's group come and go.
  - name: no alert is pending or fires on a healthy group
    interval: 1m
    input_series:
      - series: 'up{job="mq", instance="a"}'
        values: 1x30
      - series: 'up{job="other", instance="x"}'
        values: 0x30
      - series: 'checkback_ready{job="mq", instance="n", node_type="namesrv"}'
        values: 1x30
      - series: 'checkback_controller_has_leader{job="mq", instance="n", node_type="namesrv"}'
        values: 1x30
      - series: 'checkback_ready{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1x30
      - series: 'checkback_ready{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 1x30
      - series: 'checkback_connected_slaves{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 2x30
      - series: 'checkback_connected_slaves{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 0x30
      - series: 'checkback_in_sync_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 3x30
      - series: 'checkback_in_sync_replicas{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 0x30
      - series: 'checkback_min_in_sync_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 2x30
      - series: 'checkback_min_in_sync_replicas{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 2x30
      - series: 'checkback_group_replicas{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 3x30
      - series: 'checkback_group_replicas{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 3x30
      - series: 'checkback_group_epoch{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 4x30
      - series: 'checkback_group_epoch{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 4x30
      - series: 'checkback_disk_free_bytes{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 50x30
      - series: 'checkback_disk_size_bytes{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 100x30
      - series: 'checkback_disk_full{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_damaged_log_ranges{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_log_sync_latency_milliseconds_sum{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+20x30
      - series: 'checkback_log_sync_latency_milliseconds_count{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0+10x30
      - series: 'checkback_oldest_unconsumed_message_age_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 3x30
      - series: 'checkback_oldest_unconsumed_message_age_seconds{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave", consumer_group="g"}'
        values: 1000x30
      - series: 'checkback_open_dead_letters{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 0x30
      - series: 'checkback_open_dead_letters{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave", consumer_group="g"}'
        values: 1x30
      - series: 'checkback_parked_waiting{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_parked_waiting{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 1x30
      - series: 'checkback_held_messages{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master", consumer_group="g"}'
        values: 0x30
      - series: 'checkback_expiring_messages{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_certificate_expiry_timestamp_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 31536000x30
      - series: 'checkback_certificate_expiry_timestamp_seconds{job="mq", instance="s", cluster="c", node_id="b", node_type="broker", broker_role="slave"}'
        values: 0x30
      - series: 'checkback_tier_pending_seconds{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 29x30
      - series: 'checkback_tier_conflict{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_tier_damaged_reads_total{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x30
      - series: 'checkback_tier_request_failures_total{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 0x5 2x25
      - series: 'checkback_tier_gaps{job="mq", instance="a", cluster="c", node_id="b", node_type="broker", broker_role="master"}'
        values: 1x30
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="g"}'
        values: 1x30
      - series: 'outbox_has_relay{job="orders", instance="r", database="d", group="other"}'
        values: 1x5 stale
      - series: 'outbox_has_relay{job="orders", instance="old", database="d", group="g"}'
        values: 1x5 stale
      - series: 'txn_relay_database_up{job="orders", instance="r", database="d"}'
        values: 1x30
      - series: 'txn_relay_database_up{job="orders", instance="new", database="d"}'
        values: _x6 0x24
      - series: 'outbox_oldest_row_seconds{job="orders", instance="r", database="d", group="g"}'
        values: 1x30
      - series: 'outbox_rejected_rows{job="orders", instance="r", database="d", group="g"}'
        values: 0x30
    promql_expr_test:
      - expr: count_over_time(ALERTS[30m])
        eval_time: 30m
        exp_samples: []

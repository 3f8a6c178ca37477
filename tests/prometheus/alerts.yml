# When the alerts of conf/prometheus/alerts.yml fire: promtool test rules tests/prometheus/alerts.yml
# Series of one line are `first+step×times`, one value a minute; `_` is a scrape that did not bring the series.
rule_files: [../../conf/prometheus/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="minimq-broker",instance="b:5557"}', values: '1x60'}
      - {series: 'minimq_nameserver_broker{broker_name="a",instance="n:5558"}', values: '1x60'}
      - {series: 'minimq_nameserver_leaderless', values: '0x60'}
      # Waited a minute for the others at its start.
      - {series: 'minimq_healthy{instance="b:5557"}', values: '0 0 1x58'}
      - {series: 'minimq_storage_writable{node_id="a"}', values: '1x60'}
      - {series: 'minimq_replication_slaves{node_id="a"}', values: '2x60'}
      # Restarted.
      - {series: 'minimq_replication_slaves{node_id="b"}', values: '1x10 0 1x49'}
      - {series: 'minimq_replication_missing_bytes{node_id="a",slave="s"}', values: '4096x60'}
      # Newly added; it says the same of itself.
      - {series: 'minimq_replication_missing_bytes{node_id="b",slave="s"}', values: '900000000 600000000 300000000 0x57'}
      - {series: 'minimq_replication_missing_bytes{node_id="b"}', values: '900000000 600000000 300000000 0x57'}
      - {series: 'minimq_storage_free_bytes{node_id="a"}', values: '50x60'}
      - {series: 'rocketmq_storage_size_bytes{node_id="a"}', values: '50x60'}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{is_system="false"}', values: '900x60'}
      # Behind, but consuming.
      - {series: 'minimq_consumer_queue_lag_messages{queue_id="0"}', values: '500+10x60'}
      - {series: 'minimq_consumer_queue_offset{queue_id="0"}', values: '1000+50x60'}
      # A group that consumed everything and waits.
      - {series: 'minimq_consumer_queue_lag_messages{queue_id="1"}', values: '0x60'}
      - {series: 'minimq_consumer_queue_offset{queue_id="1"}', values: '1000x60'}
      - {series: 'rocketmq_send_to_dlq_messages_total{topic="T"}', values: '7x60'}
      - {series: 'rocketmq_rpc_latency_milliseconds_bucket{request_code="send_message_v2",le="1"}', values: '0+600x60'}
      - {series: 'rocketmq_rpc_latency_milliseconds_bucket{request_code="send_message_v2",le="+Inf"}', values: '0+600x60'}
      - {series: 'rocketmq_storage_dispatch_behind_bytes', values: '4096x60'}
      - {series: 'minimq_filter_failures_total', values: '3x60'}
      - {series: 'minimq_damaged_parts', values: '0x60'}
      - {series: 'minimq_disk_hung', values: '0x60'}
      - {series: 'minimq_disk_slow', values: '0x60'}
      - {series: 'minimq_replication_unreachable', values: '0x60'}
      - {series: 'minimq_archive_failing', values: '0x60'}
      - {series: 'minimq_archive_lost_messages', values: '4x60'}
      - {series: 'minimq_consumer_lost_messages_total', values: '4x60'}
      - {series: 'process_open_fds{job="minimq-broker"}', values: '100x60'}
      - {series: 'process_max_fds{job="minimq-broker"}', values: '1000x60'}
    promql_expr_test:
      - expr: count(ALERTS) or vector(0)
        eval_time: 1h
        exp_samples: [{value: 0}]

  - name: everything is wrong
    interval: 1m
    input_series:
      - {series: 'up{job="minimq-broker",instance="b:5557"}', values: '1x10 0x50'}
      - {series: 'up{job="minimq-namesrv",instance="n:5558"}', values: '1x60'}
      - {series: 'minimq_nameserver_broker{broker_name="a",broker_id="0",instance="n:5558"}', values: '1x10 _x50'}
      - {series: 'minimq_healthy{instance="f:5559"}', values: '0x60'}
      # These have alerts of their own.
      - {series: 'minimq_healthy{instance="h:5557"}', values: '0x60'}
      - {series: 'minimq_healthy{instance="s:5557"}', values: '0x60'}
      - {series: 'minimq_healthy{instance="a:5557"}', values: '0x60'}
      - {series: 'minimq_healthy{instance="n:5558"}', values: '0x60'}
      - {series: 'minimq_storage_writable{node_id="a",instance="a:5557"}', values: '0x60'}
      - {series: 'minimq_replication_slaves{node_id="a"}', values: '2x30 1x30'}
      - {series: 'minimq_replication_missing_bytes{node_id="a",slave="s"}', values: '0+100000000x60'}
      - {series: 'minimq_replication_missing_bytes{node_id="a"}', values: '0+100000000x60'}
      - {series: 'minimq_storage_free_bytes{node_id="a"}', values: '18x60'}
      - {series: 'rocketmq_storage_size_bytes{node_id="a"}', values: '82x60'}
      - {series: 'minimq_problems{problem_impact="warning",problem_kind="disk"}', values: '1x60'}
      - {series: 'minimq_consumer_lost_messages_total', values: '0x30 9x30'}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{is_system="false"}', values: '0+60000x60'}
      - {series: 'minimq_consumer_queue_lag_messages{queue_id="0"}', values: '1+10x60'}
      - {series: 'minimq_consumer_queue_offset{queue_id="0"}', values: '1000x60'}
      - {series: 'rocketmq_send_to_dlq_messages_total{topic="T"}', values: '0x55 1x5'}
      - {series: 'rocketmq_rpc_latency_milliseconds_bucket{request_code="send_message_v2",le="100"}', values: '0+300x60'}
      - {series: 'rocketmq_rpc_latency_milliseconds_bucket{request_code="send_message_v2",le="1000"}', values: '0+600x60'}
      - {series: 'rocketmq_rpc_latency_milliseconds_bucket{request_code="send_message_v2",le="+Inf"}', values: '0+600x60'}
      - {series: 'rocketmq_storage_dispatch_behind_bytes', values: '99999999x60'}
      - {series: 'minimq_filter_failures_total', values: '0+3x60'}
      - {series: 'minimq_damaged_parts', values: '1x60'}
      - {series: 'minimq_disk_hung{instance="h:5557"}', values: '1x60'}
      - {series: 'minimq_disk_slow{instance="s:5557"}', values: '1x60'}
      - {series: 'minimq_replication_unreachable', values: '0x50 1 0x9'}
      - {series: 'minimq_nameserver_leaderless{instance="n:5558"}', values: '1x60'}
      - {series: 'process_open_fds{job="minimq-broker"}', values: '900x60'}
      - {series: 'process_max_fds{job="minimq-broker"}', values: '1000x60'}
      - {series: 'minimq_archive_failing', values: '0x58 1 1'}
      - {series: 'minimq_archive_lost_messages', values: '0x30 9x30'}
      - {series: 'minimq_metrics_series_left_out', values: '5x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="MinimqDown"}', value: 1}
          - {labels: '{alertname="MinimqBrokerGone"}', value: 1}
          - {labels: '{alertname="MinimqBrokerTakesNoMessages"}', value: 1}
          - {labels: '{alertname="MinimqUnhealthy"}', value: 1}
          - {labels: '{alertname="MinimqDiskHangs"}', value: 1}
          - {labels: '{alertname="MinimqDiskSlow"}', value: 1}
          - {labels: '{alertname="MinimqMasterUnreachable"}', value: 1}
          - {labels: '{alertname="MinimqSlaveMissing"}', value: 1}
          - {labels: '{alertname="MinimqSlaveFarBehind"}', value: 1}
          - {labels: '{alertname="MinimqDiskAlmostFull"}', value: 1}
          - {labels: '{alertname="MinimqAtRisk"}', value: 1}
          - {labels: '{alertname="MinimqMessagesLost"}', value: 1}
          - {labels: '{alertname="MinimqConsumerBehind"}', value: 1}
          - {labels: '{alertname="MinimqQueueStuck"}', value: 1}
          - {labels: '{alertname="MinimqDeadLetters"}', value: 1}
          - {labels: '{alertname="MinimqSendsSlow"}', value: 1}
          - {labels: '{alertname="MinimqDispatchBehind"}', value: 1}
          - {labels: '{alertname="MinimqFilterFails"}', value: 1}
          - {labels: '{alertname="MinimqArchiveFails"}', value: 1}
          - {labels: '{alertname="MinimqArchiveLosesMessages"}', value: 1}
          - {labels: '{alertname="MinimqDamagedRecords"}', value: 1}
          - {labels: '{alertname="MinimqNameServerLeaderless"}', value: 1}
          - {labels: '{alertname="MinimqFewFilesLeft"}', value: 1}
          - {labels: '{alertname="MinimqSeriesLeftOut"}', value: 1}

  # What the name server said before it stopped answering counts on; it is down, its brokers need not be.
  - name: a name server is down
    interval: 1m
    input_series:
      - {series: 'up{job="minimq-namesrv",instance="n:5558"}', values: '1x10 0x20'}
      - {series: 'minimq_nameserver_broker{broker_name="a",instance="n:5558"}', values: '1x10 _x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MinimqDown"}', value: 1}]

  # Each pod is away for 100 s, and its successor has a new address. Between two restarts all are there for 40 s.
  - name: an update of three pods
    interval: 20s
    input_series:
      - {series: 'up{job="minimq-namesrv",instance="first"}', values: '1x14 stale'}
      - {series: 'minimq_nameserver_broker{broker_name="a",broker_id="0",instance="first"}', values: '1x14 stale'}
      # This one waits for DNS.
      - {series: 'up{job="minimq-namesrv",instance="new"}', values: '_x15 0x4 1x70'}
      - {series: 'up{job="minimq-namesrv",instance="last"}', values: '1x90'}
      - {series: 'minimq_nameserver_broker{broker_name="a",broker_id="0",instance="last"}', values: '1x90'}
      - {series: 'minimq_nameserver_broker{broker_name="a",broker_id="2",instance="last"}', values: '1x14 stale _x4 1x70'}
      - {series: 'minimq_nameserver_broker{broker_name="a",broker_id="3",instance="last"}', values: '1x21 stale _x4 1x63'}
      - {series: 'minimq_replication_slaves{node_id="a"}', values: '2x14 1x3 2 2 1x4 2x64'}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  # The member that is elected trades its id for 0, and the former master returns with its own.
  - name: a set has a new master, and another one loses a member
    interval: 1m
    input_series:
      - {series: 'up{job="minimq-namesrv",instance="n"}', values: '1x30'}
      - {series: 'minimq_nameserver_broker{broker_name="whole",broker_id="0",instance="n"}', values: '1x30'}
      - {series: 'minimq_nameserver_broker{broker_name="whole",broker_id="1",instance="n"}', values: '_x12 1x18'}
      - {series: 'minimq_nameserver_broker{broker_name="whole",broker_id="2",instance="n"}', values: '1x10 stale'}
      - {series: 'minimq_nameserver_broker{broker_name="short",broker_id="0",instance="n"}', values: '1x30'}
      - {series: 'minimq_nameserver_broker{broker_name="short",broker_id="2",instance="n"}', values: '1x10 stale'}
    promql_expr_test:
      - expr: count by (alertname, broker_name) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MinimqBrokerGone",broker_name="short"}', value: 1}]

  - name: a standby stops
    interval: 1m
    input_series:
      - {series: 'minimq_standby_lag_seconds{node_id="follows"}', values: '2 2 40 2x7'}
      - {series: 'minimq_standby_lag_seconds{node_id="stopped"}', values: '2+60x10'}
    promql_expr_test:
      - expr: count by (node_id) (count_over_time(ALERTS{alertname="MinimqStandbyBehind",alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: [{labels: '{node_id="stopped"}', value: 1}]

  - name: backups stop
    interval: 1h
    input_series:
      # The first member restarts, and the second one serves the later runs. One run fails.
      - {series: 'minimq_backup_last_success_timestamp_seconds{node_id="goes-on",instance="a"}', values: '0 3600 7200 0x6'}
      - {series: 'minimq_backup_last_success_timestamp_seconds{node_id="goes-on",instance="b"}', values: '0x3 14400+3600x5'}
      - {series: 'minimq_backup_last_success_timestamp_seconds{node_id="stopped"}', values: '0 3600x8'}
      - {series: 'minimq_backup_last_success_timestamp_seconds{node_id="never"}', values: '0x9'}
    promql_expr_test:
      - expr: count by (node_id) (count_over_time(ALERTS{alertname="MinimqBackupMissing",alertstate="firing"}[6h]))
        eval_time: 6h
        exp_samples: [{labels: '{node_id="stopped"}', value: 1}, {labels: '{node_id="never"}', value: 1}]

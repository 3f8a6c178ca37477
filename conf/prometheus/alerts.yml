# Alerts for a cluster that conf/prometheus/prometheus.yml scrapes. Adjust the thresholds to the normal load of your
# cluster. tests/prometheus/alerts.yml shows when each alert fires.
groups:
  - name: minimq
    rules:
      # A new pod listens only when DNS has its name, which can take a minute.
      - alert: MinimqDown
        expr: up{job=~"minimq-.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) does not answer"

      # It counts, because an election changes the ids. It looks back a minute, so that no evaluation misses the short time between
      # two restarts of an update. A name server that has moved to another address is no longer up under the old one.
      - alert: MinimqBrokerGone
        expr: max_over_time(count without (broker_id) (minimq_nameserver_broker)[1h:15s]) unless max_over_time(count without (broker_id) (minimq_nameserver_broker)[1m:15s]) >= max_over_time(count without (broker_id) (minimq_nameserver_broker)[1h:15s]) and on (instance) up == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The name server {{ $labels.instance }} no longer knows all {{ $value }} members of {{ $labels.broker_name }}"

      - alert: MinimqBrokerTakesNoMessages
        expr: minimq_storage_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.node_id }} takes no messages; its /readyz says why"

      - alert: MinimqUnhealthy
        expr: minimq_healthy == 0 unless on (instance) (minimq_storage_writable == 0 or minimq_nameserver_leaderless > 0 or minimq_disk_hung > 0 or minimq_disk_slow > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) cannot do its job; its /readyz says why"

      - alert: MinimqDiskHangs
        expr: minimq_disk_hung > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not finish its writes; check the volume"

      - alert: MinimqDiskSlow
        expr: minimq_disk_slow > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is much slower than those of the other members of {{ $labels.node_id }}; check the volume and its other users"

      - alert: MinimqMasterUnreachable
        expr: max_over_time(minimq_replication_unreachable[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was replaced as master, because the other members could not reach it; check its firewall"

      - alert: MinimqNameServerLeaderless
        expr: minimq_nameserver_leaderless > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The name server {{ $labels.instance }} takes no part in elections of masters; mqadmin cluster health says what to do"

      # It looks back a minute for the same reason as MinimqBrokerGone.
      - alert: MinimqSlaveMissing
        expr: max_over_time(minimq_replication_slaves[1m]) - max_over_time(minimq_replication_slaves[3d]) < 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Fewer slaves copy the master {{ $labels.node_id }} than in the last three days; mqadmin broker replicas shows which are there"

      - alert: MinimqSlaveFarBehind
        expr: minimq_replication_missing_bytes{slave!=""} > 268435456
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The slave at {{ $labels.slave }} lacks {{ $value | humanize1024 }}B of messages, which would be lost with the disk of its master {{ $labels.node_id }}"

      - alert: MinimqDiskAlmostFull
        expr: minimq_storage_free_bytes / (minimq_storage_free_bytes + rocketmq_storage_size_bytes) < 0.20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.node_id }} has {{ $value | humanizePercentage }} of its disk left; at 15 % it may delete unread messages, and at 10 % it takes none"

      - alert: MinimqAtRisk
        expr: minimq_problems{problem_impact="warning"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} warns about its {{ $labels.problem_kind }}; its /readyz says what to do"

      - alert: MinimqMessagesLost
        expr: increase(minimq_consumer_lost_messages_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.node_id }} has deleted messages that a group had not read; mqadmin cluster health names the group"

      - alert: MinimqConsumerBehind
        expr: rocketmq_consumer_lag_latency_milliseconds{is_system="false"} > 300000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.topic }} have been waiting for group {{ $labels.consumer_group }} for more than 5 minutes"

      - alert: MinimqQueueStuck
        expr: minimq_consumer_queue_lag_messages > 0 and changes(minimq_consumer_queue_offset[10m]) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumer_group }} consumes nothing of queue {{ $labels.queue_id }} of {{ $labels.topic }} on {{ $labels.node_id }}, where {{ $value }} messages wait"

      - alert: MinimqDeadLetters
        expr: increase(rocketmq_send_to_dlq_messages_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumer_group }} gave up on messages of {{ $labels.topic }}"

      - alert: MinimqSendsSlow
        expr: histogram_quantile(0.99, sum by (le, node_id) (rate(rocketmq_rpc_latency_milliseconds_bucket{request_code=~"send_.*"}[5m]))) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One send in a hundred to {{ $labels.node_id }} takes {{ $value | humanize }} ms or longer"

      - alert: MinimqDispatchBehind
        expr: rocketmq_storage_dispatch_behind_bytes > 67108864
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumers of {{ $labels.node_id }} do not see {{ $value | humanize1024 }}B of messages yet"

      - alert: MinimqFilterFails
        expr: rate(minimq_filter_failures_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The filter {{ $labels.class_name }} of group {{ $labels.consumer_group }} fails on messages of {{ $labels.topic }}"

      - alert: MinimqArchiveFails
        expr: minimq_archive_failing > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.node_id }} cannot use its archive, so its disk may fill up; mqadmin archive describe says why"

      - alert: MinimqArchiveLosesMessages
        expr: delta(minimq_archive_lost_messages[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages have left the log of {{ $labels.node_id }} without reaching its archive; mqadmin archive describe names the topics"

      # For hourly backups. Any member of a set may have served the last one, and forgets that when it restarts.
      - alert: MinimqBackupMissing
        expr: time() - max by (cluster, node_id) (max_over_time(minimq_backup_last_success_timestamp_seconds[2h])) > 7200
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "No backup of {{ $labels.node_id }} has succeeded for hours; read the log of the job that runs mqadmin backup"

      # The lag keeps growing if the standby has stopped.
      - alert: MinimqStandbyBehind
        expr: max by (cluster, node_id) (minimq_standby_lag_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The standby of {{ $labels.node_id }} is behind or has stopped; read the log of mqadmin standby follow"

      - alert: MinimqDamagedRecords
        expr: minimq_damaged_parts > 0
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.node_id }} has {{ $value }} damaged parts in its log that are not served"

      - alert: MinimqFewFilesLeft
        expr: process_open_fds{job=~"minimq-.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) uses {{ $value | humanizePercentage }} of the files and connections it may open"

      - alert: MinimqSeriesLeftOut
        expr: minimq_metrics_series_left_out > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} series of {{ $labels.metric }} are omitted by {{ $labels.instance }}; see metricsOtelCardinalityLimit"

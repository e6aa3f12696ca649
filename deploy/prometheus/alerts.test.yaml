# SPDX-License-Identifier: Apache-2.0
# `promtool test rules` checks that each rule fires for one object, and for no healthy object beside that object.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    external_labels: { polylog_url: "https://mq" }
    input_series:
      - { series: 'polylog_group_lag_seconds{group="a"}', values: 0+60x30 }
      - { series: 'polylog_group_lag_seconds{group="b"}', values: 9000-60x30 }
      - { series: 'polylog_queue_unattended_backlog{name="a"}', values: 1+5x30 }
      - { series: 'polylog_queue_unattended_backlog{name="b"}', values: 7+0x30 }
      - { series: 'polylog_recent_dead_letters{name="a"}', values: 2+0x30 }
      - { series: 'polylog_recent_queue_drops{name="a"}', values: 2+0x30 }
      - { series: 'polylog_recent_node_drops{instance="a"}', values: 2+0x30 }
      - { series: 'polylog_traffic_of_yesterday_percent{name="a"}', values: 400+0x30 }
      - { series: 'polylog_traffic_of_yesterday_percent{name="b"}', values: 300+0x30 }
      - { series: 'polylog_user_throttled{user="a"}', values: 1+0x30 }
      - { series: 'polylog_user_throttled{user="b"}', values: _x18 1+0x9 }
      - { series: 'polylog_sql_job_state{kind="sink",name="a",state="failed"}', values: 1+0x30 }
      - { series: 'polylog_sql_job_state{kind="sink",name="b",state="running"}', values: 1+0x30 }
      - { series: 'polylog_sql_job_state{kind="table",name="c",state="waiting"}', values: 1+0x30 }
      - { series: 'polylog_trigger_state{name="a",state="stopped"}', values: 1+0x30 }
      - { series: 'polylog_trigger_state{name="b",state="paused"}', values: 1+0x30 }
      - { series: 'polylog_trigger_lost_records_total{name="a"}', values: 0+1x30 }
      - { series: 'polylog_trigger_lost_records_total{name="b"}', values: 5+0x30 }
      - { series: 'polylog_webhook_state{name="a",state="stopped"}', values: 1+0x30 }
      - { series: 'polylog_webhook_state{name="b",state="running"}', values: 1+0x30 }
      - { series: 'polylog_webhook_state{name="c",state="failing"}', values: 1+0x30 }
      - { series: 'polylog_site_link_lag_seconds{name="a"}', values: 61+0x30 }
      - { series: 'polylog_site_link_lag_seconds{name="b"}', values: 1+0x30 }
      - { series: 'polylog_site_link_state{name="a",state="broken"}', values: 1+0x30 }
      - { series: 'polylog_site_link_state{name="b",state="split"}', values: 1+0x30 }
      - { series: 'polylog_site_link_missed_records_total{name="a"}', values: 0+1x30 }
      - { series: 'polylog_site_link_missed_records_total{name="b"}', values: 5+0x30 }
      - { series: 'polylog_site_link_incidents{name="a"}', values: 1+0x30 }
      - { series: 'polylog_site_link_incidents{name="b"}', values: 0+0x30 }
      - { series: 'polylog_site_orphans{vhost="a"}', values: 2+0x30 }
      - { series: 'polylog_site_orphans{vhost="b"}', values: 0+0x30 }
      - { series: 'polylog_cluster_shards{job="a",served="nowhere"}', values: 1+0x30 }
      - { series: 'polylog_cluster_shards{job="b",served="here"}', values: 1+0x30 }
      - { series: 'polylog_cluster_nodes{job="a",state="dead"}', values: 1+0x30 }
      - { series: 'polylog_cluster_nodes{job="b",state="draining"}', values: 1+0x30 }
      - { series: 'polylog_recent_take_overs{shard="a"}', values: 3+0x30 }
      - { series: 'polylog_recent_take_overs{shard="b"}', values: 2+0x30 }
      - { series: 'polylog_shard_0_unreachable{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_disk_bytes{instance="a"}', values: 1000+0x30 }
      - { series: 'polylog_disk_free_bytes{instance="a"}', values: 100+0x30 }
      - { series: 'polylog_disk_bytes{instance="b"}', values: 1000+0x30 }
      - { series: 'polylog_disk_free_bytes{instance="b"}', values: 900-5x30 }
      - { series: 'polylog_disk_free_bytes{instance="c"}', values: 900-1x30 }
      - { series: 'polylog_disk_free_bytes{instance="d"}', values: 100+5x30 }
      - { series: 'polylog_reserve_in_use{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_reserve_in_use{instance="b"}', values: 0+0x30 }
      - { series: 'polylog_logins_failing{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_bucket_failing{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_peer_healthy{peer="a"}', values: 0+0x30 }
      - { series: 'polylog_peer_healthy{peer="b"}', values: 1+0x30 }
      - { series: 'polylog_peer_unavailable_bytes{peer="a"}', values: 9+0x30 }
      - { series: 'polylog_peer_unavailable_bytes{peer="b"}', values: 0+0x30 }
      - { series: 'polylog_peers_failure_tolerance{instance="a"}', values: 0+0x30 }
      - { series: 'polylog_peers_failure_tolerance{instance="b"}', values: 1+0x30 }
      - { series: 'polylog_log_store_up{instance="a", store="1"}', values: 0+0x30 }
      - { series: 'polylog_log_store_up{instance="b", store="1"}', values: 1+0x30 }
      - { series: 'polylog_expiry_held{instance="a", shard="0"}', values: 1+0x30 }
      - { series: 'polylog_backup_age_seconds{instance="a"}', values: 172000+60x30 }
      - { series: 'polylog_backup_age_seconds{instance="b"}', values: 86400+60x30 }
      - { series: 'polylog_tier_backup_age_seconds{instance="a"}', values: 0+60x30 }
      - { series: 'polylog_tier_backup_age_seconds{instance="b"}', values: 300+0x30 }
      - { series: 'polylog_certificate_left_days{instance="a"}', values: 13+0x30 }
      - { series: 'polylog_certificate_left_days{instance="b"}', values: 14+0x30 }
      - { series: 'polylog_node_degraded{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_peer_damaged_files_total{peer="a"}', values: 1+0x30 }
      - { series: 'polylog_log_stores_unused{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_pool_empty{shard="a"}', values: 1+0x30 }
      - { series: 'polylog_alerts_unread_vhosts{instance="a"}', values: 1+0x30 }
      - { series: 'polylog_peer_damaged_files_total{peer="b"}', values: 0+0x30 }
    alert_rule_test:
      - alertname: PolylogGroupLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: group-lagging, severity: warning, group: a }
            exp_annotations: { summary: "Group a is 1200 s behind",
              runbook_url: "https://mq/docs/user/troubleshooting.html#group-lagging" }
      - alertname: PolylogQueueUnattended
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: queue-unattended, severity: warning, name: a }
            exp_annotations: { summary: "Queue a grows and has no consumer",
              runbook_url: "https://mq/docs/user/troubleshooting.html#queue-unattended" }
      - alertname: PolylogDeadLetters
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: dead-letters, severity: warning, name: a }
            exp_annotations: { summary: "a got new dead letters",
              runbook_url: "https://mq/docs/user/troubleshooting.html#dead-letters" }
      - alertname: PolylogQueueDropping
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: queue-dropping, severity: warning, name: a }
            exp_annotations: { summary: "Queue a drops or refuses messages",
              runbook_url: "https://mq/docs/user/troubleshooting.html#queue-dropping" }
      - alertname: PolylogNodeDropping
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: node-dropping, severity: warning, instance: a }
            exp_annotations: { summary: "a drops messages",
              runbook_url: "https://mq/docs/user/troubleshooting.html#node-dropping" }
      - alertname: PolylogTrafficSurge
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: traffic-surge, severity: warning, name: a }
            exp_annotations: { summary: "a has 400 % of the traffic of yesterday",
              runbook_url: "https://mq/docs/user/troubleshooting.html#traffic-surge" }
      - alertname: PolylogUserThrottled
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: user-throttled, severity: warning, user: a }
            exp_annotations: { summary: "User a is throttled",
              runbook_url: "https://mq/docs/user/troubleshooting.html#user-throttled" }
      - alertname: PolylogSqlJobFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: sql-job-failed, severity: warning, kind: sink, name: a, state: failed }
            exp_annotations: { summary: "The sink a has failed",
              runbook_url: "https://mq/docs/user/troubleshooting.html#sql-job-failed" }
      - alertname: PolylogSqlJobWaiting
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: sql-job-waiting, severity: warning, kind: table, name: c }
            exp_annotations: { summary: "The table c does not run",
              runbook_url: "https://mq/docs/user/troubleshooting.html#sql-job-waiting" }
      - alertname: PolylogTriggerStopped
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: trigger-stopped, severity: warning, name: a, state: stopped }
            exp_annotations: { summary: "The broker has stopped the trigger a",
              runbook_url: "https://mq/docs/user/troubleshooting.html#trigger-stopped" }
      - alertname: PolylogTriggerOvertaken
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: trigger-overtaken, severity: warning, name: a }
            exp_annotations: { summary: "The trigger a lost records to retention",
              runbook_url: "https://mq/docs/user/troubleshooting.html#trigger-overtaken" }
      - alertname: PolylogWebhookStopped
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: webhook-stopped, severity: warning, name: a, state: stopped }
            exp_annotations: { summary: "The broker has stopped the webhook a",
              runbook_url: "https://mq/docs/user/troubleshooting.html#webhook-stopped" }
      - alertname: PolylogWebhookFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: webhook-failing, severity: warning, name: c, state: failing }
            exp_annotations: { summary: "The endpoint of the webhook c fails",
              runbook_url: "https://mq/docs/user/troubleshooting.html#webhook-failing" }
      - alertname: PolylogLinkLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: link-lagging, severity: warning, name: a }
            exp_annotations: { summary: "The link a is more than a minute behind",
              runbook_url: "https://mq/docs/user/troubleshooting.html#link-lagging" }
      - alertname: PolylogLinkBroken
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: link-broken, severity: warning, name: a, state: broken }
            exp_annotations: { summary: "The link a does not work",
              runbook_url: "https://mq/docs/user/troubleshooting.html#link-broken" }
      - alertname: PolylogLinkOvertaken
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: link-overtaken, severity: critical, name: a }
            exp_annotations: { summary: "The link a lost records to retention",
              runbook_url: "https://mq/docs/user/troubleshooting.html#link-overtaken" }
      - alertname: PolylogLinkIncident
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: link-incident, severity: critical, name: a }
            exp_annotations: { summary: "The link a has a loss or a divergence on record",
              runbook_url: "https://mq/docs/user/troubleshooting.html#link-incident" }
      - alertname: PolylogLinkSplit
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: link-split, severity: critical, name: b, state: split }
            exp_annotations: { summary: "Both sites of the link b are home",
              runbook_url: "https://mq/docs/user/troubleshooting.html#link-split" }
      - alertname: PolylogSiteOrphans
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: site-orphans, severity: warning, vhost: a }
            exp_annotations: { summary: "The vhost a has records that its home site lacks",
              runbook_url: "https://mq/docs/user/troubleshooting.html#site-orphans" }
      - alertname: PolylogShardUnserved
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: shard-unserved, severity: critical, job: a }
            exp_annotations: { summary: "A shard has no serving node",
              runbook_url: "https://mq/docs/user/troubleshooting.html#shard-unserved" }
      - alertname: PolylogNodeLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: node-lost, severity: critical, job: a }
            exp_annotations: { summary: "A node is lost",
              runbook_url: "https://mq/docs/user/troubleshooting.html#node-lost" }
      - alertname: PolylogShardFlapping
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: shard-flapping, severity: warning, shard: a }
            exp_annotations: { summary: "Shard a keeps changing its owner",
              runbook_url: "https://mq/docs/user/troubleshooting.html#shard-flapping" }
      - alertname: PolylogShard0Unreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: shard-0-unreachable, severity: critical, instance: a }
            exp_annotations: { summary: "a cannot reach shard 0",
              runbook_url: "https://mq/docs/user/troubleshooting.html#shard-0-unreachable" }
      - alertname: PolylogDiskHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: disk-high, severity: warning, instance: a }
            exp_annotations: { summary: "The disk of a is nearly full",
              runbook_url: "https://mq/docs/user/troubleshooting.html#disk-high" }
      - alertname: PolylogDiskFilling
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: disk-filling, severity: warning, instance: b }
            exp_annotations: { summary: "The disk of b fills within six hours",
              runbook_url: "https://mq/docs/user/troubleshooting.html#disk-filling" }
      - alertname: PolylogDiskFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: disk-full, severity: critical, instance: a }
            exp_annotations: { summary: "a has a full disk",
              runbook_url: "https://mq/docs/user/troubleshooting.html#disk-full" }
      - alertname: PolylogBucketFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: bucket-failing, severity: critical, instance: a }
            exp_annotations: { summary: "a cannot use the bucket",
              runbook_url: "https://mq/docs/user/troubleshooting.html#bucket-failing" }
      - alertname: PolylogLogStoreFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: log-store-failing, severity: warning, instance: a }
            exp_annotations: { summary: "a cannot use a log store",
              runbook_url: "https://mq/docs/user/troubleshooting.html#log-store-failing" }
      - alertname: PolylogPeerUnhealthy
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: peer-unhealthy, severity: warning, peer: a }
            exp_annotations: { summary: "a is away, lags or has a full disk",
              runbook_url: "https://mq/docs/user/troubleshooting.html#peer-unhealthy" }
      - alertname: PolylogFilesUnavailable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: files-unavailable, severity: critical, peer: a }
            exp_annotations: { summary: "a lacks files that no reachable peer has",
              runbook_url: "https://mq/docs/user/troubleshooting.html#files-unavailable" }
      - alertname: PolylogNoSpareMachine
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: no-spare-machine, severity: critical, instance: a }
            exp_annotations: { summary: "a finds that no further machine may fail",
              runbook_url: "https://mq/docs/user/troubleshooting.html#no-spare-machine" }
      - alertname: PolylogClockAhead
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: clock-ahead, severity: warning, instance: a }
            exp_annotations: { summary: "a has a clock far ahead of its data; expiry resumes within an hour",
              runbook_url: "https://mq/docs/user/troubleshooting.html#clock-ahead" }
      - alertname: PolylogBackupStale
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: backup-stale, severity: warning, instance: a }
            exp_annotations: { summary: "The backup of a is stale",
              runbook_url: "https://mq/docs/user/troubleshooting.html#backup-stale" }
      - alertname: PolylogBackupOverdue
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: backup-overdue, severity: warning, instance: a }
            exp_annotations: { summary: "The cluster of a has no backup of the last two days",
              runbook_url: "https://mq/docs/user/troubleshooting.html#backup-overdue" }
      - alertname: PolylogCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: certificate-expiring, severity: warning, instance: a }
            exp_annotations: { summary: "A certificate of a has 13 days left",
              runbook_url: "https://mq/docs/user/troubleshooting.html#certificate-expiring" }
      - alertname: PolylogLoginsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: logins-failing, severity: warning, instance: a }
            exp_annotations: { summary: "a cannot verify some logins",
              runbook_url: "https://mq/docs/user/troubleshooting.html#logins-failing" }
      - alertname: PolylogNodeDegraded
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: node-degraded, severity: critical, instance: a }
            exp_annotations: { summary: "a has a shard that is damaged, stalled or out of reach",
              runbook_url: "https://mq/docs/user/troubleshooting.html#node-degraded" }
      - alertname: PolylogFilesDamaged
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: files-damaged, severity: warning, peer: a }
            exp_annotations: { summary: "a has found damaged files",
              runbook_url: "https://mq/docs/user/troubleshooting.html#files-damaged" }
      - alertname: PolylogLogStoresUnused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: log-stores-unused, severity: warning, instance: a }
            exp_annotations: { summary: "a does not use all its log stores",
              runbook_url: "https://mq/docs/user/troubleshooting.html#log-stores-unused" }
      - alertname: PolylogPoolEmpty
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: pool-empty, severity: warning, shard: a }
            exp_annotations: { summary: "The pool of shard a has no active node",
              runbook_url: "https://mq/docs/user/troubleshooting.html#pool-empty" }
      - alertname: PolylogObjectsUnread
        eval_time: 20m
        exp_alerts:
          - exp_labels: { rule: objects-unread, severity: warning, instance: a }
            exp_annotations: { summary: "a gets no figures for the alert rules of some vhosts",
              runbook_url: "https://mq/docs/user/troubleshooting.html#objects-unread" }

# SPDX-License-Identifier: Apache-2.0
# The broker's built-in alert rules, for Prometheus. Name this file in `rule_files`, and scrape every node.
# Set the external label `polylog_url`, such as https://mq.example.com, and each alert links to its remedy.
# /docs/user/alerts.html there explains the rules. Add your own rule on `up`, because a dead broker has no metrics.
groups:
  - name: polylog
    rules:
      - alert: PolylogGroupLagging
        expr: polylog_group_lag_seconds > 300 and polylog_group_lag_seconds > polylog_group_lag_seconds offset 1m
        for: 60s
        labels: { rule: group-lagging, severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value }} s behind"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#group-lagging"
      - alert: PolylogQueueUnattended
        expr: polylog_queue_unattended_backlog > 0 and deriv(polylog_queue_unattended_backlog[5m]) > 0
        for: 300s
        labels: { rule: queue-unattended, severity: warning }
        annotations:
          summary: "Queue {{ $labels.name }} grows and has no consumer"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#queue-unattended"
      - alert: PolylogDeadLetters
        expr: polylog_recent_dead_letters > 0
        for: 0s
        labels: { rule: dead-letters, severity: warning }
        annotations:
          summary: "{{ $labels.name }} got new dead letters"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#dead-letters"
      - alert: PolylogQueueDropping
        expr: polylog_recent_queue_drops > 0
        for: 0s
        labels: { rule: queue-dropping, severity: warning }
        annotations:
          summary: "Queue {{ $labels.name }} drops or refuses messages"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#queue-dropping"
      - alert: PolylogNodeDropping
        expr: polylog_recent_node_drops > 0
        for: 0s
        labels: { rule: node-dropping, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops messages"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#node-dropping"
      - alert: PolylogTrafficSurge
        expr: polylog_traffic_of_yesterday_percent > 300
        for: 300s
        labels: { rule: traffic-surge, severity: warning }
        annotations:
          summary: "{{ $labels.name }} has {{ $value }} % of the traffic of yesterday"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#traffic-surge"
      - alert: PolylogUserThrottled
        expr: polylog_user_throttled > 0
        for: 300s
        labels: { rule: user-throttled, severity: warning }
        annotations:
          summary: "User {{ $labels.user }} is throttled"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#user-throttled"
      - alert: PolylogSqlJobFailed
        expr: polylog_sql_job_state{state="failed"} > 0
        for: 0s
        labels: { rule: sql-job-failed, severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} has failed"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#sql-job-failed"
      - alert: PolylogSqlJobWaiting
        expr: max by (job, vhost, kind, name) (polylog_sql_job_state{state=~"waiting|starting"}) > 0
        for: 300s
        labels: { rule: sql-job-waiting, severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} does not run"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#sql-job-waiting"
      - alert: PolylogTriggerStopped
        expr: polylog_trigger_state{state="stopped"} > 0
        for: 0s
        labels: { rule: trigger-stopped, severity: warning }
        annotations:
          summary: "The broker has stopped the trigger {{ $labels.name }}"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#trigger-stopped"
      - alert: PolylogTriggerOvertaken
        expr: rate(polylog_trigger_lost_records_total[1h]) > 0
        for: 0s
        labels: { rule: trigger-overtaken, severity: warning }
        annotations:
          summary: "The trigger {{ $labels.name }} lost records to retention"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#trigger-overtaken"
      - alert: PolylogWebhookStopped
        expr: polylog_webhook_state{state="stopped"} > 0
        for: 0s
        labels: { rule: webhook-stopped, severity: warning }
        annotations:
          summary: "The broker has stopped the webhook {{ $labels.name }}"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#webhook-stopped"
      - alert: PolylogWebhookFailing
        expr: polylog_webhook_state{state="failing"} > 0
        for: 300s
        labels: { rule: webhook-failing, severity: warning }
        annotations:
          summary: "The endpoint of the webhook {{ $labels.name }} fails"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#webhook-failing"
      - alert: PolylogLinkLagging
        expr: polylog_site_link_lag_seconds > 60 or polylog_site_link_waiting_seconds > 60
        for: 60s
        labels: { rule: link-lagging, severity: warning }
        annotations:
          summary: "The link {{ $labels.name }} is more than a minute behind"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#link-lagging"
      - alert: PolylogLinkBroken
        expr: polylog_site_link_state{state="broken"} > 0
        for: 60s
        labels: { rule: link-broken, severity: warning }
        annotations:
          summary: "The link {{ $labels.name }} does not work"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#link-broken"
      - alert: PolylogLinkOvertaken
        expr: rate(polylog_site_link_missed_records_total[1h]) > 0
        for: 0s
        labels: { rule: link-overtaken, severity: critical }
        annotations:
          summary: "The link {{ $labels.name }} lost records to retention"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#link-overtaken"
      - alert: PolylogLinkIncident
        expr: polylog_site_link_incidents > 0
        for: 0s
        labels: { rule: link-incident, severity: critical }
        annotations:
          summary: "The link {{ $labels.name }} has a loss or a divergence on record"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#link-incident"
      - alert: PolylogLinkSplit
        expr: polylog_site_link_state{state="split"} > 0
        for: 0s
        labels: { rule: link-split, severity: critical }
        annotations:
          summary: "Both sites of the link {{ $labels.name }} are home"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#link-split"
      - alert: PolylogSiteOrphans
        expr: polylog_site_orphans > 0
        for: 0s
        labels: { rule: site-orphans, severity: warning }
        annotations:
          summary: "The vhost {{ $labels.vhost }} has records that its home site lacks"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#site-orphans"
      - alert: PolylogShardUnserved
        expr: min by (job) (polylog_cluster_shards{served="nowhere"}) > 0
        for: 30s
        labels: { rule: shard-unserved, severity: critical }
        annotations:
          summary: "A shard has no serving node"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#shard-unserved"
      - alert: PolylogNodeLost
        expr: max by (job) (polylog_cluster_nodes{state=~"dead|cut_off|unreachable"}) > 0
        for: 30s
        labels: { rule: node-lost, severity: critical }
        annotations:
          summary: "A node is lost"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#node-lost"
      - alert: PolylogShardFlapping
        expr: polylog_recent_take_overs > 2
        for: 0s
        labels: { rule: shard-flapping, severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} keeps changing its owner"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#shard-flapping"
      - alert: PolylogShard0Unreachable
        expr: polylog_shard_0_unreachable > 0
        for: 60s
        labels: { rule: shard-0-unreachable, severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach shard 0"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#shard-0-unreachable"
      - alert: PolylogDiskHigh
        expr: 100 - 100 * polylog_disk_free_bytes / polylog_disk_bytes > 85
        for: 300s
        labels: { rule: disk-high, severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#disk-high"
      - alert: PolylogDiskFilling
        expr: polylog_disk_free_bytes / (-3600 * deriv(polylog_disk_free_bytes[1h]) > 0) < 6
        for: 600s
        labels: { rule: disk-filling, severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} fills within six hours"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#disk-filling"
      - alert: PolylogDiskFull
        expr: max by (job, instance) (polylog_reserve_in_use) > 0
        for: 0s
        labels: { rule: disk-full, severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a full disk"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#disk-full"
      - alert: PolylogBucketFailing
        expr: polylog_bucket_failing > 0
        for: 30s
        labels: { rule: bucket-failing, severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot use the bucket"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#bucket-failing"
      - alert: PolylogLogStoreFailing
        expr: sum by (job, instance) (1 - polylog_log_store_up) > 0
        for: 30s
        labels: { rule: log-store-failing, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use a log store"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#log-store-failing"
      - alert: PolylogPeerUnhealthy
        expr: max by (job, peer) (1 - polylog_peer_healthy) > 0
        for: 60s
        labels: { rule: peer-unhealthy, severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is away, lags or has a full disk"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#peer-unhealthy"
      - alert: PolylogFilesUnavailable
        expr: max by (job, peer) (polylog_peer_unavailable_bytes) > 0
        for: 30s
        labels: { rule: files-unavailable, severity: critical }
        annotations:
          summary: "{{ $labels.peer }} lacks files that no reachable peer has"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#files-unavailable"
      - alert: PolylogNoSpareMachine
        expr: polylog_peers_failure_tolerance < 1
        for: 60s
        labels: { rule: no-spare-machine, severity: critical }
        annotations:
          summary: "{{ $labels.instance }} finds that no further machine may fail"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#no-spare-machine"
      - alert: PolylogClockAhead
        expr: max by (job, instance) (polylog_expiry_held) > 0
        for: 0s
        labels: { rule: clock-ahead, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a clock far ahead of its data; expiry resumes within an hour"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#clock-ahead"
      - alert: PolylogBackupStale
        expr: polylog_tier_backup_age_seconds > 900
        for: 0s
        labels: { rule: backup-stale, severity: warning }
        annotations:
          summary: "The backup of {{ $labels.instance }} is stale"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#backup-stale"
      - alert: PolylogBackupOverdue
        expr: polylog_backup_age_seconds > 172800
        for: 0s
        labels: { rule: backup-overdue, severity: warning }
        annotations:
          summary: "The cluster of {{ $labels.instance }} has no backup of the last two days"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#backup-overdue"
      - alert: PolylogCertificateExpiring
        expr: polylog_certificate_left_days < 14
        for: 60s
        labels: { rule: certificate-expiring, severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} has {{ $value }} days left"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#certificate-expiring"
      - alert: PolylogLoginsFailing
        expr: polylog_logins_failing > 0
        for: 30s
        labels: { rule: logins-failing, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot verify some logins"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#logins-failing"
      - alert: PolylogNodeDegraded
        expr: polylog_node_degraded > 0
        for: 30s
        labels: { rule: node-degraded, severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a shard that is damaged, stalled or out of reach"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#node-degraded"
      - alert: PolylogFilesDamaged
        expr: max by (peer) (polylog_peer_damaged_files_total) > 0
        for: 0s
        labels: { rule: files-damaged, severity: warning }
        annotations:
          summary: "{{ $labels.peer }} has found damaged files"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#files-damaged"
      - alert: PolylogLogStoresUnused
        expr: polylog_log_stores_unused > 0
        for: 600s
        labels: { rule: log-stores-unused, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not use all its log stores"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#log-stores-unused"
      - alert: PolylogPoolEmpty
        expr: polylog_pool_empty > 0
        for: 60s
        labels: { rule: pool-empty, severity: warning }
        annotations:
          summary: "The pool of shard {{ $labels.shard }} has no active node"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#pool-empty"
      - alert: PolylogObjectsUnread
        expr: polylog_alerts_unread_vhosts > 0
        for: 30s
        labels: { rule: objects-unread, severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets no figures for the alert rules of some vhosts"
          runbook_url: "{{ $externalLabels.polylog_url }}/docs/user/troubleshooting.html#objects-unread"

# Alerts of unibus, for Prometheus and vmalert. Every series needs the labels
# cluster and node (see prometheus.yml).
#
# critical: nobody can get in, or what unibus promises is in doubt. Now.
# warning:  it works, and a reserve is gone or soon will be. Today.
#
# What to do stands in docs/operate, where runbook_url points.
#
# A gauge counts only with a sample of the last 65 s (present_over_time). When a
# machine dies with its agent, nobody marks its series as stale, and Prometheus
# would go on using their last values for five minutes. So scrape at least once
# a minute, and through an agent at least every 30 s.
#
# increase() misses what a process has counted before its first scrape. So the
# whole value counts too while the process is younger than the rule's period.
groups:
  # 65 s until the samples of dead nodes are old, 5 s until the next evaluation and
  # 15 s of patience: a lost quorum is known within 85 s.
  - name: unibus-quorum
    interval: 5s
    rules:
      - alert: UnibusQuorumLost
        expr: max by (cluster) (unibus_lease_remaining_seconds and present_over_time(unibus_lease_remaining_seconds[65s])) == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "no node of {{ $labels.cluster }} has a quorum: new logins and all changes are refused"
          runbook_url: docs/operate/when-something-is-wrong.md#no-quorum

      - alert: UnibusNoNodeReady
        expr: sum by (cluster) (unibus_ready and present_over_time(unibus_ready[65s])) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "no node of {{ $labels.cluster }} is ready to serve the API"
          runbook_url: docs/operate/when-something-is-wrong.md#no-quorum

  - name: unibus-nodes
    rules:
      # An auth service with the same instance as membership is scraped through it.
      # Nothing is known about it while membership is down.
      - alert: UnibusServiceDown
        expr: >-
          (up{job=~"unibus-(membership|authcallout)"} and present_over_time(up{job=~"unibus-(membership|authcallout)"}[65s])) == 0
          unless (up{job="unibus-authcallout"} and on (cluster, node, instance) up{job="unibus-membership"} == 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} on {{ $labels.node }} is not responding to scrapes"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      # If all nodes are gone, their series may be gone too: an alert about a value
      # cannot fire then. The last line spares auth services that are only hidden.
      - alert: UnibusAllDown
        expr: >-
          count by (cluster, job) (max_over_time(up{job=~"unibus-(membership|authcallout)"}[1d]))
          unless count by (cluster, job) ((up{job=~"unibus-(membership|authcallout)"} and present_over_time(up{job=~"unibus-(membership|authcallout)"}[65s])) == 1)
          unless count by (cluster, job) (up{job="unibus-authcallout"} and on (cluster, node, instance) up{job="unibus-membership"} unless on (cluster) up{job="unibus-membership"} == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "all {{ $labels.job }} targets in {{ $labels.cluster }} are down or missing from Prometheus"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      # An agent that pushes takes its node's series with it: they do not turn 0,
      # they end.
      - alert: UnibusTargetMissing
        expr: >-
          count by (cluster, job) (up{job=~"unibus-(membership|authcallout)"} and present_over_time(up{job=~"unibus-(membership|authcallout)"}[65s]))
          < max_over_time(count by (cluster, job) (up{job=~"unibus-(membership|authcallout)"})[6h:1m])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} has fewer {{ $labels.job }} targets than it had within the last six hours"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      - alert: UnibusNotReady
        expr: (unibus_ready and present_over_time(unibus_ready[65s])) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} is not ready, so load balancers send it no requests"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      # By the word of any node that hears it: a faulty one may not be scraped.
      - alert: UnibusNodeFaulty
        expr: >-
          max by (cluster, peer, condition) (unibus_node_condition{alert="UnibusNodeFaulty"} and present_over_time(unibus_node_condition[65s])) > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.peer $labels.cluster }} reports {{ $labels.condition }}: run unibusctl status for details"
          runbook_url: docs/operate/conditions.md#{{ $labels.condition }}

      # No delay: the node has confirmed the finding, and keeps it until an operator has repaired it.
      - alert: UnibusReplicaDamaged
        expr: max by (cluster, peer) (unibus_node_damaged_replicas and present_over_time(unibus_node_damaged_replicas[65s])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.peer }} are corrupt or differ from the others. Run unibusctl cluster status for the repair command"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-damaged

      # The nodes stay ready, because they serve all other rooms.
      - alert: UnibusStreamUnavailable
        expr: max by (cluster) (unibus_unavailable_streams and present_over_time(unibus_unavailable_streams[65s])) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} room or file streams in {{ $labels.cluster }} are unavailable. Run unibusctl cluster status to list them"
          runbook_url: docs/operate/when-something-is-wrong.md#a-stream-does-not-work

      # A node reports a stream after 30 s, and not if another node says that it leads it.
      - alert: UnibusAppStreamLeaderless
        expr: max by (cluster, app_account) (unibus_app_account_leaderless_streams and present_over_time(unibus_app_account_leaderless_streams[65s])) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} streams in account {{ $labels.app_account }} have no leader. Run unibusctl cluster status to list them"
          runbook_url: docs/operate/when-something-is-wrong.md#a-stream-does-not-work

      # One alert per condition, so that silencing one hides no other. The label "alert" leaves out the
      # conditions that another rule covers.
      - alert: UnibusNodeAtRisk
        expr: >-
          max by (cluster, peer, condition) (unibus_node_condition{alert="UnibusNodeAtRisk", severity="warning"} and present_over_time(unibus_node_condition[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.peer $labels.cluster }} reports {{ $labels.condition }}: run unibusctl status for details"
          runbook_url: docs/operate/conditions.md#{{ $labels.condition }}

      - alert: UnibusNodeAtRisk
        expr: >-
          max by (cluster, peer, condition) (unibus_node_condition{alert="UnibusNodeAtRisk", severity="critical"} and present_over_time(unibus_node_condition[65s])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.peer $labels.cluster }} reports {{ $labels.condition }}: run unibusctl status for details"
          runbook_url: docs/operate/conditions.md#{{ $labels.condition }}

      # No "for": such a listener is never harmless, and appears only with a restart.
      - alert: UnibusForeignListener
        expr: (unibus_nats_foreign_listener and present_over_time(unibus_nats_foreign_listener[65s])) > 0
        labels:
          severity: critical
        annotations:
          summary: "nats-server of {{ $labels.node }} has a {{ $labels.kind }} listener, which bypasses access control"
          runbook_url: docs/operate/when-something-is-wrong.md#a-listener-bypasses-access-control

      - alert: UnibusNATSDown
        expr: (unibus_nats_up and present_over_time(unibus_nats_up[65s])) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "nats-server on {{ $labels.node }} is not responding on its monitoring port"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      # When the whole cluster starts, there is nobody to catch up with.
      - alert: UnibusStartUnprotected
        expr: >-
          (unibus_server_start_protected{result!~"no_peers|turned_off"} and present_over_time(unibus_server_start_protected[65s])) == 0
          and on (cluster, node, job)
          (unibus_nats_start_timestamp_seconds and present_over_time(unibus_nats_start_timestamp_seconds[65s])) > time() - 3600
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "nats-server on {{ $labels.node }} started without catching up ({{ $labels.result }}), so its replicas of recently changed streams may be missing messages"
          runbook_url: docs/programs/stream-failures.md#check-whether-a-start-was-protected

      - alert: UnibusRouteMissing
        expr: >-
          (unibus_nats_routes and present_over_time(unibus_nats_routes[65s]))
          < (unibus_nats_routes_wanted and present_over_time(unibus_nats_routes_wanted[65s]))
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "nats-server on {{ $labels.node }} is missing a route, and is connected to only {{ $value }} of the other servers"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      # An import may fill a link for some minutes, and a full link recovers for moments.
      - alert: UnibusLinkCongested
        expr: max by (cluster, from, to) (max_over_time(unibus_link_congested[65s])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "the link from {{ $labels.from }} to {{ $labels.to }} has been congested for ten minutes, which delays logins and changes of access"
          runbook_url: docs/operate/when-something-is-wrong.md#a-link-is-congested

      - alert: UnibusReplicaBehind
        expr: >-
          (unibus_kv_followers_current and present_over_time(unibus_kv_followers_current[65s]))
          < (unibus_kv_replicas_configured and present_over_time(unibus_kv_replicas_configured[65s])) - 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "stream {{ $labels.stream }} has only {{ $value }} up-to-date followers, according to {{ $labels.node }}. It may become unavailable if another node fails"
          runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down

      - alert: UnibusUnderReplicated
        expr: (unibus_kv_replicas_configured and present_over_time(unibus_kv_replicas_configured[65s])) > 0 < 3
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.stream }} is configured with {{ $value }} replicas: it does not survive the loss of a node"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # Each bucket has its own limit. From 0.8 on, members can change nothing in it.
      - alert: UnibusBucketNearLimit
        expr: max by (cluster, stream) (unibus_kv_filled_ratio and present_over_time(unibus_kv_filled_ratio[65s])) > 0.6
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "internal bucket {{ $labels.stream }} is over 60% full. At 80%, it rejects changes by non-admin users"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # At a limit, the account's programs get errors. The rooms and other accounts go on.
      # Streams that discard their old messages are meant to be full, and never reach the limit.
      - alert: UnibusAppAccountNearLimit
        expr: >-
          max by (cluster, app_account, resource) ((unibus_app_account_usage and present_over_time(unibus_app_account_usage[65s]))
          / (unibus_app_account_limit and present_over_time(unibus_app_account_limit[65s]))) > 0.8
          unless min by (cluster, app_account, resource) (unibus_app_account_bounded and present_over_time(unibus_app_account_bounded[65s])) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Account {{ $labels.app_account }} is using more than 80% of its {{ $labels.resource }} limit"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # The nodes judge streams and consumers, so that status and these alerts agree.
      # An account has series for 200 consumers, the faulty ones first. Beyond them, an alert names only the stream.
      - alert: UnibusAppConsumerStalled
        expr: >-
          max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition=~"stalled|ahead"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
          or on (cluster, app_account, stream)
          max by (cluster, app_account, stream) (unibus_app_stream_faulty_consumers{condition="stalled"} and present_over_time(unibus_app_stream_faulty_consumers[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }}{{ else }}A consumer{{ end }} of {{ $labels.app_account }}/{{ $labels.stream }} has messages waiting but is not making progress"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppConsumerLosing
        expr: >-
          max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition="losing"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
          or on (cluster, app_account, stream)
          max by (cluster, app_account, stream) (unibus_app_stream_faulty_consumers{condition="losing"} and present_over_time(unibus_app_stream_faulty_consumers[65s])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }}{{ else }}A consumer{{ end }} of {{ $labels.app_account }}/{{ $labels.stream }} is losing messages: they reach the delivery limit, or are removed before they are acknowledged"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppConsumerBehind
        expr: >-
          max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition="behind"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
          or on (cluster, app_account, stream)
          max by (cluster, app_account, stream) (unibus_app_stream_faulty_consumers{condition="behind"} and present_over_time(unibus_app_stream_faulty_consumers[65s])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }}{{ else }}A consumer{{ end }} of {{ $labels.app_account }}/{{ $labels.stream }} is falling behind: messages arrive faster than it processes them"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      # The condition lasts for 15 minutes, so a single burst of repeats raises no alert.
      - alert: UnibusAppConsumerRepeating
        expr: max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition="repeating"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "Consumer {{ $labels.consumer }} of {{ $labels.app_account }}/{{ $labels.stream }} keeps redelivering the same messages"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppConsumerVanished
        expr: >-
          max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition="vanished"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
          or on (cluster, app_account, stream)
          max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="consumer_vanished"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }}{{ else }}A consumer{{ end }} of {{ $labels.app_account }}/{{ $labels.stream }} was removed while it still had unprocessed messages"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppConsumerUnavailable
        expr: >-
          max by (cluster, app_account, stream, consumer) (unibus_app_consumer_condition{condition="unavailable"} and present_over_time(unibus_app_consumer_condition[65s])) > 0
          unless on (cluster, app_account, stream)
          max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="unavailable"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.consumer }}Consumer {{ . }}{{ else }}A consumer{{ end }} of {{ $labels.app_account }}/{{ $labels.stream }} has no leader, or its only node is down"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppStreamUnavailable
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="unavailable"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 90s
        labels:
          severity: critical
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} has no leader, or its only node is down"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppStreamLosing
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="losing"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} is discarding unprocessed jobs that match no consumer's filter"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppStreamOverloaded
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="overloaded"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} gets messages faster than it stores them, and drops them when its queue is full"
          runbook_url: docs/programs/stream-failures.md#a-stream-is-overloaded

      - alert: UnibusAppStreamUnmatched
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="unmatched"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} has jobs that no consumer matches"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      # A stream that only waits for remote sites is left to UnibusSiteAway, which can be silenced for one site.
      - alert: UnibusAppStreamNotCopying
        expr: >-
          max by (cluster, app_account, stream, condition) (
          (unibus_app_stream_condition{condition=~"diverged|behind"} and present_over_time(unibus_app_stream_condition[65s]))
          or ((unibus_app_stream_condition{condition="silent"} and present_over_time(unibus_app_stream_condition[65s]))
          unless ignoring (condition)
          (unibus_app_stream_condition{condition="sites_away"} and present_over_time(unibus_app_stream_condition[65s])))) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} does not keep up with a stream that it mirrors or sources: {{ $labels.condition }}"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusSiteAway
        expr: max by (cluster, app_account, site) (unibus_site_linked and present_over_time(unibus_site_linked[65s])) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Site {{ $labels.site }} of account {{ $labels.app_account }} is not connected to the cluster"
          runbook_url: docs/programs/site-problems.md#a-site-is-away

      - alert: UnibusSiteFlapping
        expr: max by (cluster, app_account, site) (unibus_site_problem{problem="flapping"} and present_over_time(unibus_site_problem[65s])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The link of site {{ $labels.site }} keeps failing. Run unibusctl user show {{ $labels.site }} for the reason"
          runbook_url: docs/programs/site-problems.md#a-link-keeps-failing

      - alert: UnibusSiteAtRisk
        expr: max by (cluster, app_account, site, problem) (unibus_site_problem{problem!="flapping"} and present_over_time(unibus_site_problem[65s])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Messages to or from site {{ $labels.site }} can be skipped or repeated: {{ $labels.problem }}. Run unibusctl status for details"
          runbook_url: docs/programs/site-problems.md#monitor-and-repair-sites

      - alert: UnibusAppStreamRestoring
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="restoring"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} is not accepting messages, because its restore has not finished"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppStreamNearLimit
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition=~"full|nearly_full"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} is over 80% full. At its limit, it rejects new messages or discards unconsumed ones"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppStreamFull
        expr: max by (cluster, app_account, stream) (unibus_app_stream_condition{condition="full"} and present_over_time(unibus_app_stream_condition[65s])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Stream {{ $labels.app_account }}/{{ $labels.stream }} is full, and refuses new messages"
          runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert

      - alert: UnibusAppAccountReserved
        expr: >-
          max by (cluster, app_account, resource) ((unibus_app_account_reserved_bytes and present_over_time(unibus_app_account_reserved_bytes[65s]))
          / (unibus_app_account_limit and present_over_time(unibus_app_account_limit[65s]))) > 0.8
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The streams of account {{ $labels.app_account }} reserve more than 80 % of its {{ $labels.resource }}"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # An hour, because a restore or migration gives some streams one replica while it fills them.
      - alert: UnibusAppSingleReplica
        expr: >-
          max by (cluster, app_account) (unibus_app_account_single_replica_streams and present_over_time(unibus_app_account_single_replica_streams[65s])) > 0
          unless max by (cluster, app_account) (unibus_app_account_accepts_single_replicas and present_over_time(unibus_app_account_accepts_single_replicas[65s])) == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Account {{ $labels.app_account }} has streams with one replica, which one disk failure would lose"
          runbook_url: docs/programs/stream-failures.md#a-stream-has-only-one-replica

      - alert: UnibusAppAccountUnwatched
        expr: min by (cluster, app_account) (unibus_app_account_figures_incomplete and present_over_time(unibus_app_account_figures_incomplete[65s])) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Statistics are missing for some streams or consumers in account {{ $labels.app_account }}, so their alerts may not fire"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # What is reserved counts, not what is used: empty rooms leave no space for others.
      - alert: UnibusRoomsNearLimit
        expr: >-
          max by (cluster) (unibus_recorder_reserved_bytes and present_over_time(unibus_recorder_reserved_bytes[65s]))
          > 0.7 * max by (cluster) (unibus_recorder_reserved_limit_bytes and present_over_time(unibus_recorder_reserved_limit_bytes[65s]))
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "Over 70% of the space for durable rooms and files is reserved. At 80%, only admins can create durable rooms"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # Six weeks: enough to order a disk, or to ask whose rooms are over.
      - alert: UnibusFullSoon
        expr: min by (cluster, limit) (unibus_full_timestamp_seconds and present_over_time(unibus_full_timestamp_seconds[65s])) - time() < 42 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} is expected to reach a capacity limit ({{ $labels.limit }}) in {{ $value | humanizeDuration }}. Run unibusctl cluster status for details"
          runbook_url: docs/operate/when-something-is-wrong.md#what-will-be-full

      - alert: UnibusStorageNearLimit
        expr: >-
          sum by (cluster, node) (unibus_nats_storage_bytes and present_over_time(unibus_nats_storage_bytes[65s]))
          > 0.8 * sum by (cluster, node) (unibus_nats_storage_limit_bytes and present_over_time(unibus_nats_storage_limit_bytes[65s]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "JetStream storage on {{ $labels.node }} is over 80% full"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      - alert: UnibusSlowConsumers
        expr: >-
          increase(unibus_nats_slow_consumers_total[15m]) > 0
          or (unibus_nats_slow_consumers_total > 0 and on (cluster, node, job) unibus_nats_start_timestamp_seconds > time() - 900)
        labels:
          severity: warning
        annotations:
          summary: "nats-server on {{ $labels.node }} disconnected clients that read too slowly"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      - alert: UnibusCertificateExpiring
        expr: >-
          (unibus_tls_certificate_not_after_timestamp_seconds and present_over_time(unibus_tls_certificate_not_after_timestamp_seconds[65s])) - time() < 30 * 86400
          or (unibus_nats_certificate_not_after_timestamp_seconds and present_over_time(unibus_nats_certificate_not_after_timestamp_seconds[65s])) - time() < 30 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "the {{ $labels.role }} certificate of {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/operate/certificates-and-keys.md#renew-certificates

      - alert: UnibusCertificateExpiresSoon
        expr: >-
          (unibus_tls_certificate_not_after_timestamp_seconds and present_over_time(unibus_tls_certificate_not_after_timestamp_seconds[65s])) - time() < 7 * 86400
          or (unibus_nats_certificate_not_after_timestamp_seconds and present_over_time(unibus_nats_certificate_not_after_timestamp_seconds[65s])) - time() < 7 * 86400
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the {{ $labels.role }} certificate of {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/operate/certificates-and-keys.md#renew-certificates

  - name: unibus-access
    rules:
      - alert: UnibusCalloutWithoutLease
        expr: (unibus_lease_held and present_over_time(unibus_lease_held[65s])) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the auth service on {{ $labels.node }} cannot confirm that its access data is current, so it is leaving logins to the other nodes"
          runbook_url: docs/operate/when-something-is-wrong.md#no-quorum

      # A reconnect storm is often over within a minute, so this has no "for" and looks back instead.
      # One storm usually overloads two nodes, but pages once.
      - alert: UnibusLoginOverload
        expr: max by (cluster) (max_over_time(unibus_auth_overloaded[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "within the last ten minutes, clients have connected to {{ $labels.cluster }} faster than it could log them in"
          runbook_url: docs/operate/when-something-is-wrong.md#too-many-clients-are-connecting-at-once

      # A service without a lease takes no request, and counts only the logins that it closes.
      # An overload also leaves logins unanswered, but UnibusLoginOverload already fires for that.
      - alert: UnibusConnectsUnanswered
        expr: >-
          (sum by (cluster, node) (increase(unibus_auth_shed_total[10m]))
          + sum by (cluster, node) (increase(unibus_auth_requests_total{result="error", reason!~"account_full|grant_full|no_leaves|pace|workload_.*"}[10m])) > 10
          or sum by (cluster, node) (unibus_auth_shed_total and on (cluster, node, job) process_start_time_seconds > time() - 600)
          + sum by (cluster, node) (unibus_auth_requests_total{result="error", reason!~"account_full|grant_full|no_leaves|pace|workload_.*"} and on (cluster, node, job) process_start_time_seconds > time() - 600) > 10
          or sum by (cluster, node) (increase(unibus_auth_closed_total{reason="no_lease"}[10m])) > 10
          or sum by (cluster, node) (unibus_auth_closed_total{reason="no_lease"} and on (cluster, node, job) process_start_time_seconds > time() - 600) > 10)
          unless on (cluster) max_over_time(unibus_auth_overloaded[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "the auth service on {{ $labels.node }} left {{ $value | humanize }} logins unanswered in the last ten minutes"
          runbook_url: docs/operate/when-something-is-wrong.md#a-login-is-closed

      # A program that is kept out tries again every few seconds. A burst, as after a crash, ends by itself.
      - alert: UnibusLoginsOverLimit
        expr: sum by (cluster, reason) (increase(unibus_auth_closed_total{reason=~"account_full|grant_full|pace"}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A connection or rate limit has been blocking application logins for five minutes: {{ $labels.reason }}"
          runbook_url: docs/operate/when-something-is-wrong.md#a-login-is-closed

      # A program has kept trying for a minute, or a machine has given up and has not been back for a minute.
      - alert: UnibusMachineLoginsRefused
        expr: >-
          max by (cluster, user, app_account, reason) (unibus_machine_refused_seconds and present_over_time(unibus_machine_refused_seconds[65s])) >= 60
          or
          max by (cluster, user, app_account, reason) (unibus_machine_locked_out_seconds and present_over_time(unibus_machine_locked_out_seconds[65s])) >= 60
        labels:
          severity: warning
        annotations:
          summary: "The logins of {{ $labels.user }} are refused: {{ $labels.reason }}. See unibusctl user show {{ $labels.user }}"
          runbook_url: docs/operate/when-something-is-wrong.md#a-user-is-refused

      - alert: UnibusServerSilent
        expr: (unibus_enforce_servers_silent and present_over_time(unibus_enforce_servers_silent[65s])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "the auth service on {{ $labels.node }} cannot list the connections on {{ $value }} servers, so revoked users may still be connected there"
          runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed

      - alert: UnibusClosingUnproven
        expr: (unibus_enforce_connections_closing and present_over_time(unibus_enforce_connections_closing[65s])) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} connections that have lost access may still be open, according to the auth service on {{ $labels.node }}"
          runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed

      - alert: UnibusChangeUnproven
        expr: >-
          increase(unibus_unproven_total[15m]) > 0
          or (unibus_unproven_total > 0 and on (cluster, node, job) process_start_time_seconds > time() - 900)
        labels:
          severity: warning
        annotations:
          summary: "changes of access through {{ $labels.node }} were saved, but not confirmed on every node ({{ $labels.why }})"
          runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed

      - alert: UnibusSweepFindings
        expr: >-
          increase(unibus_enforce_sweep_findings_total[1h]) > 0
          or (unibus_enforce_sweep_findings_total > 0 and on (cluster, node, job) process_start_time_seconds > time() - 3600)
        labels:
          severity: critical
        annotations:
          summary: "a periodic check on {{ $labels.node }} found connections that should already have been closed"
          runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed

      - alert: UnibusAuditIncomplete
        expr: >-
          increase(unibus_audit_dropped_total[1h]) > 0
          or (unibus_audit_dropped_total > 0 and on (cluster, node, job) process_start_time_seconds > time() - 3600)
          or increase(unibus_audit_failed_total[1h]) > 0
          or (unibus_audit_failed_total > 0 and on (cluster, node, job) process_start_time_seconds > time() - 3600)
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} on {{ $labels.node }} failed to write some audit log entries"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # Somebody has filled it in less time than its entries are kept.
      - alert: UnibusAuditPushedOut
        expr: max by (cluster, stream) (unibus_audit_missing_seconds and present_over_time(unibus_audit_missing_seconds[65s])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "audit stream {{ $labels.stream }} has dropped entries before the end of their retention period"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      - alert: UnibusBrokenRecords
        expr: (unibus_kv_broken_records and present_over_time(unibus_kv_broken_records[65s])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} access records cannot be read by {{ $labels.job }} on {{ $labels.node }}, so the access they grant is denied"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # A client that connects again after it was pushed out pushes out the next one.
      - alert: UnibusUserCrowded
        expr: >-
          max by (cluster) (increase(unibus_enforce_kicks_total{why="cap"}[10m])) > 100
          or max by (cluster) (unibus_enforce_kicks_total{why="cap"} and on (cluster, node, job) process_start_time_seconds > time() - 600) > 100
        labels:
          severity: warning
        annotations:
          summary: "a user is over the connection limit, so their clients keep disconnecting each other. To find the user, run unibusctl audit list --action connect.crowded"
          runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed

      - alert: UnibusKeysReplaced
        expr: >-
          sum by (cluster) (increase(unibus_self_rotations_total[1h])) > 0
          or sum by (cluster) (unibus_self_rotations_total and on (cluster, node, job) process_start_time_seconds > time() - 3600) > 0
        labels:
          severity: warning
        annotations:
          summary: "users in {{ $labels.cluster }} have replaced their own keys. Confirm this with them, because someone with a stolen key could do the same"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      - alert: UnibusLoginTokenExpiring
        expr: >-
          max by (cluster) (unibus_login_tokens_expiring and present_over_time(unibus_login_tokens_expiring[65s])) > 0
          or max by (cluster) (unibus_machines_expiring and present_over_time(unibus_machines_expiring[65s])) > 0
          or max by (cluster) (unibus_expiring{holder="program"} and present_over_time(unibus_expiring[65s])) > 0
        labels:
          severity: warning
        annotations:
          summary: "an application's login token or other access in {{ $labels.cluster }} expires soon. Run unibusctl status for details"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # The delay gives an admin who has just revoked someone time to end or keep the secrets.
      - alert: UnibusDepartedUserKnowsSecrets
        expr: max by (cluster) (unibus_departed_users_with_secrets and present_over_time(unibus_departed_users_with_secrets[65s])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "a revoked, suspended or expired user of {{ $labels.cluster }} knows a secret that still works. Run unibusctl user secrets for details"
          runbook_url: docs/operate/when-something-is-wrong.md#someone-who-has-left-knows-a-working-secret

      # A failed fetch is repeated each minute. The former keys stay, so logins fail only once the issuer signs with a new one.
      - alert: UnibusIssuerUnreachable
        expr: max by (cluster) (unibus_issuers_failing and present_over_time(unibus_issuers_failing[65s])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} cannot download the signing keys of a workload token issuer. Run unibusctl issuer list for details"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # Clients prolong access after a third of its time. At three thirds people are out.
      - alert: UnibusAccountsNotProlonged
        expr: >-
          time() - max by (cluster) (unibus_account_newest_timestamp_seconds and present_over_time(unibus_account_newest_timestamp_seconds[65s]))
          > 2 * max by (cluster) (unibus_account_renewal_seconds and present_over_time(unibus_account_renewal_seconds[65s]))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "No user has refreshed their access through single sign-on for {{ $value | humanizeDuration }}. All single sign-on users will soon lose access"
          runbook_url: docs/operate/single-sign-on.md#when-people-are-out

      - alert: UnibusReplayedRequests
        expr: >-
          sum by (cluster) (increase(unibus_nonce_rejected_total{reason="replay"}[10m])) > 5
          or sum by (cluster) (unibus_nonce_rejected_total{reason="replay"} and on (cluster, node, job) process_start_time_seconds > time() - 600) > 5
        labels:
          severity: warning
        annotations:
          summary: "signed API requests to {{ $labels.cluster }} are being replayed, either by a faulty proxy or by an attacker"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

  - name: unibus-rooms
    rules:
      # Not one that fails beside many that are stored: senders repeat what was not
      # stored, and an election is over in seconds. Messages to a lost room don't count if
      # UnibusNodeAtRisk has reported that room.
      - alert: UnibusMessagesNotStored
        expr: >-
          sum by (cluster, node) (increase(unibus_recorder_refused_total{why=~"unavailable|not_sent|no_leader|not_stored|unknown"}[5m])
          or (increase(unibus_recorder_refused_total{why="lost"}[5m])
          unless on (cluster) max_over_time(unibus_node_condition{condition="room_lost"}[5m]) > 0))
          > sum by (cluster, node) (increase(unibus_recorder_messages_total[5m]))
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} is failing to store more than half of the messages it receives for durable rooms"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

      # The others record what this node does not: what is lost is their redundancy.
      # The count includes lost rooms, for which UnibusNodeAtRisk already fires.
      - alert: UnibusRoomsUnrecorded
        expr: >-
          max by (cluster, node) (unibus_recorder_unrecorded_rooms and present_over_time(unibus_recorder_unrecorded_rooms[65s])) > 0
          unless on (cluster) (max by (cluster) (unibus_node_condition{condition="room_lost"} and present_over_time(unibus_node_condition[65s])) > 0
          unless max by (cluster) (unibus_node_condition{condition="rooms_unrecorded"} and present_over_time(unibus_node_condition[65s])) > 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} cannot store messages for {{ $value }} durable rooms"
          runbook_url: docs/operate/when-something-is-wrong.md#alerts

  # Send these also to a receiver that needs no forward, such as mail: if nobody works on the
  # forward that calls people, an alert in its room calls nobody.
  - name: unibus-forwards
    rules:
      - alert: UnibusForwardUnheld
        expr: max by (cluster) (unibus_forwards{is="unheld"} and present_over_time(unibus_forwards[65s])) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} forwarders in {{ $labels.cluster }} have no running worker. Run unibusctl room forwarders to list them"
          runbook_url: docs/rooms/forwarders.md#when-a-forward-stands-still

      - alert: UnibusForwardStuck
        expr: max by (cluster) (unibus_forwards{is="stuck"} and present_over_time(unibus_forwards[65s])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} forwarders in {{ $labels.cluster }} are stuck because their target rejects messages. Run unibusctl room forwarders to list them"
          runbook_url: docs/rooms/forwarders.md#when-a-forward-stands-still

  - name: unibus-queues
    rules:
      - alert: UnibusQueueBacklog
        expr: max by (cluster) (unibus_queue_oldest_job_seconds and present_over_time(unibus_queue_oldest_job_seconds[65s])) > 900
        labels:
          severity: warning
        annotations:
          summary: "a job in {{ $labels.cluster }} has waited for a worker for more than 15 minutes: unibusctl queue list"
          runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind

      - alert: UnibusQueueWithoutWorkers
        expr: max by (cluster) (unibus_queue_unserved_queues and present_over_time(unibus_queue_unserved_queues[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} queues in {{ $labels.cluster }} have waiting jobs that no worker is taking. Run unibusctl queue list for details"
          runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind

      - alert: UnibusQueueDeadLetters
        expr: max by (cluster) (unibus_queue_open_dead_letters and present_over_time(unibus_queue_open_dead_letters[65s])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} jobs in {{ $labels.cluster }} have failed permanently, and wait for a retry or a discard: unibusctl queue list"
          runbook_url: docs/rooms/queues.md#dead-letters

      - alert: UnibusQueueJobsLost
        expr: >-
          sum by (cluster) (increase(unibus_queue_lost_jobs_total[1h])) > 0
          or sum by (cluster) (unibus_queue_lost_jobs_total and on (cluster, node, job) process_start_time_seconds > time() - 3600) > 0
        labels:
          severity: critical
        annotations:
          summary: "unfinished jobs in {{ $labels.cluster }} were deleted by a room's retention limit. Run unibusctl queue list for details"
          runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind

  # The metrics exist only where backups are set up.
  - name: unibus-backups
    rules:
      - alert: UnibusStateBackupLate
        expr: max by (cluster) (unibus_backup_uncopied_change_age_seconds and present_over_time(unibus_backup_uncopied_change_age_seconds[65s])) > 300
        labels:
          severity: warning
        annotations:
          summary: "an access change in {{ $labels.cluster }} has not been backed up off-site after five minutes. Recovering from the off-site backups would undo it"
          runbook_url: docs/operate/backups.md#copy-access-changes-off-the-site
      # The nodes judge one record. With min, one that is cut off and has an old reading raises nothing.
      - alert: UnibusBackupLate
        expr: min by (cluster) (unibus_backup_problem{kind="late"} and present_over_time(unibus_backup_problem[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a complete backup of {{ $labels.cluster }} is overdue"
          runbook_url: docs/operate/backups.md#when-a-backup-is-missing
      - alert: UnibusBackupFailed
        expr: min by (cluster) (unibus_backup_problem{kind="failed"} and present_over_time(unibus_backup_problem[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a backup on a node of {{ $labels.cluster }} failed or is incomplete. Run unibusctl status for the cause"
          runbook_url: docs/operate/backups.md#when-a-backup-is-missing
      - alert: UnibusBackupNotCopied
        expr: min by (cluster) (unibus_backup_problem{kind="not_copied"} and present_over_time(unibus_backup_problem[65s])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a full backup of {{ $labels.cluster }} has not been uploaded off-site. Run unibusctl status for the cause"
          runbook_url: docs/operate/backups.md#when-a-backup-is-missing

# Tests of unibus.rules.yml: promtool test rules unibus.rules.test.yml (make check).
# Each alert is seen to fire and seen not to fire.
rule_files:
  - unibus.rules.yml
evaluation_interval: 15s
tests:
  # All leases are gone: not for a moment, then quorum lost; not while one is held.
  - interval: 15s
    input_series:
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n1"}'
        values: '9 9 0x20'
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n2"}'
        values: '9 9 0x20'
      - series: 'unibus_ready{cluster="c1",node="n1"}'
        values: '1 1 0x20'
      - series: 'unibus_ready{cluster="c1",node="n2"}'
        values: '1 1 0x20'
    alert_rule_test:
      - {eval_time: 30s, alertname: UnibusQuorumLost, exp_alerts: []}
      - {eval_time: 40s, alertname: UnibusQuorumLost, exp_alerts: []}
      - eval_time: 1m
        alertname: UnibusQuorumLost
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "no node of c1 has a quorum: new logins and all changes are refused"
              runbook_url: docs/operate/when-something-is-wrong.md#no-quorum
      - {eval_time: 55s, alertname: UnibusNoNodeReady, exp_alerts: []}
      - eval_time: 75s
        alertname: UnibusNoNodeReady
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "no node of c1 is ready to serve the API"
              runbook_url: docs/operate/when-something-is-wrong.md#no-quorum
  # Two machines die with their agents after two minutes, so their series end without a stale marker.
  - interval: 15s
    input_series:
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n1"}'
        values: '9x8'
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n2"}'
        values: '9x8'
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n3"}'
        values: '9x8 0x40'
      - series: 'unibus_ready{cluster="c1",node="n1"}'
        values: '1x8'
      - series: 'unibus_ready{cluster="c1",node="n2"}'
        values: '1x8'
      - series: 'unibus_ready{cluster="c1",node="n3"}'
        values: '1x8 0x40'
    promql_expr_test:
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 3m
        exp_samples: []
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 3m30s
        exp_samples:
          - {labels: '{alertname="UnibusQuorumLost"}', value: 1}
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 3m45s
        exp_samples:
          - {labels: '{alertname="UnibusQuorumLost"}', value: 1}
          - {labels: '{alertname="UnibusNoNodeReady"}', value: 1}
  # All agents die. The last word of one, that it is not ready, does not last.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",node="n1",job="unibus-membership"}'
        values: '1x8'
      - series: 'unibus_ready{cluster="c1",node="n1"}'
        values: '1x7 0'
      - series: 'unibus_ready{cluster="c1",node="n2"}'
        values: '1x8'
    promql_expr_test:
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m15s
        exp_samples:
          - {labels: '{alertname="UnibusAllDown"}', value: 1}
  # One scrape a minute is enough for an alert that waits.
  - interval: 1m
    input_series:
      - series: 'unibus_nats_up{cluster="c1",node="n1"}'
        values: '0x5'
    promql_expr_test:
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="UnibusNATSDown"}', value: 1}
  # The auth service is scraped through membership in c1 and c2, and by an agent in c3. It is blamed only if it is known to be down.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",node="n1",job="unibus-membership",instance="n1:8470"}'
        values: '0x40'
      - series: 'up{cluster="c1",node="n1",job="unibus-authcallout",instance="n1:8470"}'
        values: '0x40'
      - series: 'up{cluster="c2",node="n1",job="unibus-membership",instance="n1:8470"}'
        values: '1x40'
      - series: 'up{cluster="c2",node="n1",job="unibus-authcallout",instance="n1:8470"}'
        values: '0x40'
      - series: 'up{cluster="c3",node="n1",job="unibus-membership",instance="127.0.0.1:9470"}'
        values: '0x40'
      - series: 'up{cluster="c3",node="n1",job="unibus-authcallout",instance="127.0.0.1:9480"}'
        values: '0x40'
    promql_expr_test:
      - expr: group by (alertname, cluster, job) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="UnibusServiceDown",cluster="c1",job="unibus-membership"}', value: 1}
          - {labels: '{alertname="UnibusServiceDown",cluster="c2",job="unibus-authcallout"}', value: 1}
          - {labels: '{alertname="UnibusServiceDown",cluster="c3",job="unibus-membership"}', value: 1}
          - {labels: '{alertname="UnibusServiceDown",cluster="c3",job="unibus-authcallout"}', value: 1}
          - {labels: '{alertname="UnibusAllDown",cluster="c1",job="unibus-membership"}', value: 1}
          - {labels: '{alertname="UnibusAllDown",cluster="c2",job="unibus-authcallout"}', value: 1}
          - {labels: '{alertname="UnibusAllDown",cluster="c3",job="unibus-membership"}', value: 1}
          - {labels: '{alertname="UnibusAllDown",cluster="c3",job="unibus-authcallout"}', value: 1}
  # What a new process has counted before its first scrape is an increase.
  - interval: 15s
    input_series:
      - series: 'process_start_time_seconds{cluster="c1",node="n1"}'
        values: '0x8'
      - series: 'unibus_nats_start_timestamp_seconds{cluster="c1",node="n1"}'
        values: '0x8'
      - series: 'unibus_nats_slow_consumers_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_auth_shed_total{cluster="c1",node="n1"}'
        values: '0x8'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n1",result="error",reason="unswept"}'
        values: '200x8'
      - series: 'unibus_unproven_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_enforce_sweep_findings_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_audit_failed_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_enforce_kicks_total{cluster="c1",node="n1",why="cap"}'
        values: '200x8'
      - series: 'unibus_self_rotations_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_nonce_rejected_total{cluster="c1",node="n1",reason="replay"}'
        values: '200x8'
      - series: 'unibus_queue_lost_jobs_total{cluster="c1",node="n1"}'
        values: '200x8'
    promql_expr_test:
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="UnibusSlowConsumers"}', value: 1}
          - {labels: '{alertname="UnibusConnectsUnanswered"}', value: 1}
          - {labels: '{alertname="UnibusChangeUnproven"}', value: 1}
          - {labels: '{alertname="UnibusSweepFindings"}', value: 1}
          - {labels: '{alertname="UnibusAuditIncomplete"}', value: 1}
          - {labels: '{alertname="UnibusUserCrowded"}', value: 1}
          - {labels: '{alertname="UnibusKeysReplaced"}', value: 1}
          - {labels: '{alertname="UnibusReplayedRequests"}', value: 1}
          - {labels: '{alertname="UnibusQueueJobsLost"}', value: 1}
  # What an old process shows to a new Prometheus is none.
  - interval: 15s
    input_series:
      - series: 'process_start_time_seconds{cluster="c1",node="n1"}'
        values: '-86400x8'
      - series: 'unibus_nats_start_timestamp_seconds{cluster="c1",node="n1"}'
        values: '-86400x8'
      - series: 'unibus_nats_slow_consumers_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_auth_shed_total{cluster="c1",node="n1"}'
        values: '0x8'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n1",result="error",reason="unswept"}'
        values: '200x8'
      - series: 'unibus_unproven_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_enforce_sweep_findings_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_audit_failed_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_enforce_kicks_total{cluster="c1",node="n1",why="cap"}'
        values: '200x8'
      - series: 'unibus_self_rotations_total{cluster="c1",node="n1"}'
        values: '200x8'
      - series: 'unibus_nonce_rejected_total{cluster="c1",node="n1",reason="replay"}'
        values: '200x8'
      - series: 'unibus_queue_lost_jobs_total{cluster="c1",node="n1"}'
        values: '200x8'
    promql_expr_test:
      - expr: group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 1m
        exp_samples: []
  # A link that stays congested, apart from a moment, and one that is so for five minutes.
  - interval: 15s
    input_series:
      - series: 'unibus_link_congested{cluster="c1",node="n1",from="n1",to="n2"}'
        values: '1x20 0 1x30'
      - series: 'unibus_link_congested{cluster="c1",node="n1",from="n1",to="n3"}'
        values: '1x20 0x30'
    alert_rule_test:
      - {eval_time: 9m, alertname: UnibusLinkCongested, exp_alerts: []}
      - eval_time: 11m
        alertname: UnibusLinkCongested
        exp_alerts:
          - exp_labels: {cluster: c1, from: n1, to: n2, severity: warning}
            exp_annotations:
              summary: "the link from n1 to n2 has been congested for ten minutes, which delays logins and changes of access"
              runbook_url: docs/operate/when-something-is-wrong.md#a-link-is-congested
  # One node of two without a lease is no lost quorum.
  - interval: 15s
    input_series:
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n1"}'
        values: '9x40'
      - series: 'unibus_lease_remaining_seconds{cluster="c1",node="n2"}'
        values: '0x40'
      - series: 'unibus_ready{cluster="c1",node="n1"}'
        values: '1x40'
      - series: 'unibus_ready{cluster="c1",node="n2"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusQuorumLost, exp_alerts: []}
      - {eval_time: 5m, alertname: UnibusNoNodeReady, exp_alerts: []}
      - {eval_time: 1m, alertname: UnibusNotReady, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusNotReady
        exp_alerts:
          - exp_labels: {cluster: c1, node: n2, severity: warning}
            exp_annotations:
              summary: "n2 is not ready, so load balancers send it no requests"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
  # A service that does not answer, and another job that is none of ours.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",job="unibus-authcallout",node="n1"}'
        values: '1 0x40'
      - series: 'up{cluster="c1",job="unibus-membership",node="n1"}'
        values: '1x40'
      - series: 'up{cluster="c1",job="other",node="n1"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusServiceDown, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusServiceDown
        exp_alerts:
          - exp_labels: {cluster: c1, job: unibus-authcallout, node: n1, severity: warning}
            exp_annotations:
              summary: "unibus-authcallout on n1 is not responding to scrapes"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
      - {eval_time: 9m, alertname: UnibusTargetMissing, exp_alerts: []}
  # A node whose agent is gone.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",job="unibus-membership",node="n1"}'
        values: '1x100'
      - series: 'up{cluster="c1",job="unibus-membership",node="n2"}'
        values: '1x100'
      - series: 'up{cluster="c1",job="unibus-membership",node="n3"}'
        values: '1x10 stale'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusTargetMissing, exp_alerts: []}
      - {eval_time: 5m, alertname: UnibusServiceDown, exp_alerts: []}
      - eval_time: 10m
        alertname: UnibusTargetMissing
        exp_alerts:
          - exp_labels: {cluster: c1, job: unibus-membership, severity: warning}
            exp_annotations:
              summary: "c1 has fewer unibus-membership targets than it had within the last six hours"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
  # All nodes are gone, with their series. One of two is not all.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",job="unibus-membership",node="n1"}'
        values: '1x40 stale'
      - series: 'up{cluster="c1",job="unibus-membership",node="n2"}'
        values: '1x10 stale'
      - series: 'up{cluster="c1",job="unibus-authcallout",node="n1"}'
        values: '1x40 stale'
    alert_rule_test:
      - {eval_time: 9m, alertname: UnibusAllDown, exp_alerts: []}
      - eval_time: 3h
        alertname: UnibusAllDown
        exp_alerts:
          - exp_labels: {cluster: c1, job: unibus-authcallout, severity: critical}
            exp_annotations:
              summary: "all unibus-authcallout targets in c1 are down or missing from Prometheus"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
          - exp_labels: {cluster: c1, job: unibus-membership, severity: critical}
            exp_annotations:
              summary: "all unibus-membership targets in c1 are down or missing from Prometheus"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
  # All auth services are dead, and are still scraped.
  - interval: 15s
    input_series:
      - series: 'up{cluster="c1",job="unibus-authcallout",node="n1"}'
        values: '1 0x40'
      - series: 'up{cluster="c1",job="unibus-authcallout",node="n2"}'
        values: '1 1 0x40'
      - series: 'up{cluster="c1",job="unibus-membership",node="n1"}'
        values: '1x40'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusAllDown, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusAllDown
        exp_alerts:
          - exp_labels: {cluster: c1, job: unibus-authcallout, severity: critical}
            exp_annotations:
              summary: "all unibus-authcallout targets in c1 are down or missing from Prometheus"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
  # A server that is dead: seen by its own membership, and by the others.
  - interval: 15s
    input_series:
      - series: 'unibus_nats_up{cluster="c1",node="n3"}'
        values: '1 0x40'
      - series: 'unibus_nats_up{cluster="c1",node="n1"}'
        values: '1x40'
      - series: 'unibus_nats_routes{cluster="c1",node="n1"}'
        values: '2 1x40'
      - series: 'unibus_nats_routes_wanted{cluster="c1",node="n1"}'
        values: '2x40'
      - series: 'unibus_nats_routes{cluster="c1",node="n2"}'
        values: '2x40'
      - series: 'unibus_nats_routes_wanted{cluster="c1",node="n2"}'
        values: '2x40'
      - series: 'unibus_kv_followers_current{cluster="c1",node="n1",stream="KV_UNIBUS_users"}'
        values: '2 1x40'
      - series: 'unibus_kv_replicas_configured{cluster="c1",node="n1",stream="KV_UNIBUS_users"}'
        values: '3x40'
      - series: 'unibus_kv_followers_current{cluster="c1",node="n1",stream="KV_UNIBUS_handles"}'
        values: '2x40'
      - series: 'unibus_kv_replicas_configured{cluster="c1",node="n1",stream="KV_UNIBUS_handles"}'
        values: '3x40'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusNATSDown, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusNATSDown
        exp_alerts:
          - exp_labels: {cluster: c1, node: n3, severity: warning}
            exp_annotations:
              summary: "nats-server on n3 is not responding on its monitoring port"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
      - {eval_time: 1m, alertname: UnibusRouteMissing, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusRouteMissing
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: warning}
            exp_annotations:
              summary: "nats-server on n1 is missing a route, and is connected to only 1 of the other servers"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
      - {eval_time: 1m, alertname: UnibusReplicaBehind, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusReplicaBehind
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, stream: KV_UNIBUS_users, severity: warning}
            exp_annotations:
              summary: "stream KV_UNIBUS_users has only 1 up-to-date followers, according to n1. It may become unavailable if another node fails"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-down
      - {eval_time: 3m, alertname: UnibusUnderReplicated, exp_alerts: []}
  # A stream with one replica; one that has not answered yet says 0.
  - interval: 15s
    input_series:
      - series: 'unibus_kv_replicas_configured{cluster="c1",node="n1",stream="KV_UNIBUS_users"}'
        values: '1x40'
      - series: 'unibus_kv_replicas_configured{cluster="c1",node="n2",stream="KV_UNIBUS_users"}'
        values: '0x40'
      - series: 'unibus_kv_replicas_configured{cluster="c1",node="n3",stream="KV_UNIBUS_users"}'
        values: '3x40'
    alert_rule_test:
      - {eval_time: 30s, alertname: UnibusUnderReplicated, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusUnderReplicated
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, stream: KV_UNIBUS_users, severity: critical}
            exp_annotations:
              summary: "KV_UNIBUS_users is configured with 1 replicas: it does not survive the loss of a node"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # A bucket that fills up.
  - interval: 15s
    input_series:
      - series: 'unibus_kv_filled_ratio{cluster="c1",node="n1",stream="KV_UNIBUS_room_keys"}'
        values: '0.59+0.001x60'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusBucketNearLimit, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusBucketNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, stream: KV_UNIBUS_room_keys, severity: warning}
            exp_annotations:
              summary: "internal bucket KV_UNIBUS_room_keys is over 60% full. At 80%, it rejects changes by non-admin users"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # An application account that fills its disk, and has connections to spare.
  - interval: 15s
    input_series:
      - series: 'unibus_app_account_usage{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '79+0.1x60'
      - series: 'unibus_app_account_limit{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '100x60'
      - series: 'unibus_app_account_usage{cluster="c1",node="n1",app_account="shop",resource="connections"}'
        values: '400x60'
      - series: 'unibus_app_account_limit{cluster="c1",node="n1",app_account="shop",resource="connections"}'
        values: '500x60'
    alert_rule_test:
      - {eval_time: 3m, alertname: UnibusAppAccountNearLimit, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusAppAccountNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, resource: disk, severity: warning}
            exp_annotations:
              summary: "Account shop is using more than 80% of its disk limit"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # An account whose full streams discard their old messages, until another stream takes the space that they need for that.
  - interval: 15s
    input_series:
      - series: 'unibus_app_account_usage{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '90x60'
      - series: 'unibus_app_account_limit{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '100x60'
      - series: 'unibus_app_account_bounded{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '1x30 0x30'
      - series: 'unibus_app_account_bounded{cluster="c1",node="n1",app_account="shop",resource="memory"}'
        values: '1x60'
    alert_rule_test:
      - {eval_time: 7m, alertname: UnibusAppAccountNearLimit, exp_alerts: []}
      - eval_time: 12m
        alertname: UnibusAppAccountNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, resource: disk, severity: warning}
            exp_annotations:
              summary: "Account shop is using more than 80% of its disk limit"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # Streams and consumers of an account. All nodes report the same, which makes one alert. A short stall and a backlog make none.
  - interval: 15s
    input_series:
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n1",app_account="shop",stream="ORDERS",condition="stalled"}'
        values: '0x8 2x100'
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n2",app_account="shop",stream="ORDERS",condition="stalled"}'
        values: '0x8 2x100'
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n1",app_account="shop",stream="MAIL",condition="stalled"}'
        values: '0x8 1x16 0x84'
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n1",app_account="shop",stream="MAIL",condition="behind"}'
        values: '1x108'
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n1",app_account="shop",stream="ORDERS",condition="losing"}'
        values: '0x40 1x68'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",condition="nearly_full"}'
        values: '0x8 1x31 0x68'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",condition="full"}'
        values: '0x40 1x68'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="MAIL",condition="unavailable"}'
        values: '1x108'
      - series: 'unibus_app_account_reserved_bytes{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '80x20 88x88'
      - series: 'unibus_app_account_limit{cluster="c1",node="n1",app_account="shop",resource="disk"}'
        values: '100x108'
      - series: 'unibus_app_account_figures_incomplete{cluster="c1",node="n1",app_account="shop"}'
        values: '1x108'
      - series: 'unibus_app_account_figures_incomplete{cluster="c1",node="n2",app_account="shop"}'
        values: '0x8 1x100'
    alert_rule_test:
      - {eval_time: 6m, alertname: UnibusAppConsumerStalled, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusAppConsumerStalled
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, severity: warning}
            exp_annotations:
              summary: "A consumer of shop/ORDERS has messages waiting but is not making progress"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 9m, alertname: UnibusAppConsumerLosing, exp_alerts: []}
      - eval_time: 11m
        alertname: UnibusAppConsumerLosing
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, severity: critical}
            exp_annotations:
              summary: "A consumer of shop/ORDERS is losing messages: they reach the delivery limit, or are removed before they are acknowledged"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 3m, alertname: UnibusAppStreamNearLimit, exp_alerts: []}
      - eval_time: 11m
        alertname: UnibusAppStreamNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, severity: warning}
            exp_annotations:
              summary: "Stream shop/ORDERS is over 80% full. At its limit, it rejects new messages or discards unconsumed ones"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 10m, alertname: UnibusAppStreamFull, exp_alerts: []}
      - eval_time: 13m
        alertname: UnibusAppStreamFull
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, severity: critical}
            exp_annotations:
              summary: "Stream shop/ORDERS is full, and refuses new messages"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 6m, alertname: UnibusAppAccountReserved, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusAppAccountReserved
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, resource: disk, severity: warning}
            exp_annotations:
              summary: "The streams of account shop reserve more than 80 % of its disk"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 16m, alertname: UnibusAppAccountUnwatched, exp_alerts: []}
      - eval_time: 19m
        alertname: UnibusAppAccountUnwatched
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, severity: warning}
            exp_annotations:
              summary: "Statistics are missing for some streams or consumers in account shop, so their alerts may not fire"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # shop and cache have streams with one replica, which cache accepts. bank has none.
  - interval: 1m
    input_series:
      - series: 'unibus_app_account_single_replica_streams{cluster="c1",node="n1",app_account="shop"}'
        values: '2x70'
      - series: 'unibus_app_account_accepts_single_replicas{cluster="c1",node="n1",app_account="shop"}'
        values: '0x70'
      - series: 'unibus_app_account_single_replica_streams{cluster="c1",node="n1",app_account="cache"}'
        values: '2x70'
      - series: 'unibus_app_account_accepts_single_replicas{cluster="c1",node="n1",app_account="cache"}'
        values: '1x70'
      - series: 'unibus_app_account_single_replica_streams{cluster="c1",node="n1",app_account="bank"}'
        values: '0x70'
    alert_rule_test:
      - {eval_time: 59m, alertname: UnibusAppSingleReplica, exp_alerts: []}
      - eval_time: 62m
        alertname: UnibusAppSingleReplica
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, severity: warning}
            exp_annotations:
              summary: "Account shop has streams with one replica, which one disk failure would lose"
              runbook_url: docs/programs/stream-failures.md#a-stream-has-only-one-replica
  # Each condition of a stream or consumer begins after a minute. A consumer with series is named, and raises one alert.
  - interval: 1m
    input_series:
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",consumer="billing",condition="stalled"}'
        values: '_ 1x32'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",consumer="billing",condition="losing"}'
        values: '_ 1x32'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",consumer="billing",condition="behind"}'
        values: '_ 1x32'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",consumer="billing",condition="vanished"}'
        values: '_ 1x32'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="ORDERS",consumer="billing",condition="unavailable"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",condition="unavailable"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",condition="losing"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",condition="unmatched"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",condition="silent"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",condition="restoring"}'
        values: '_ 1x32'
      - series: 'unibus_app_stream_faulty_consumers{cluster="c1",node="n1",app_account="shop",stream="ORDERS",condition="stalled"}'
        values: '0 1x32'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",consumer="worker",condition="unavailable"}'
        values: '_ 1x32'
      - series: 'unibus_machine_locked_out_seconds{cluster="c1",node="n1",user="jobs",app_account="shop",reason="token_ended"}'
        values: '0+60x33'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusAppConsumerStalled, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusAppConsumerStalled
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, consumer: billing, severity: warning}
            exp_annotations:
              summary: "Consumer billing of shop/ORDERS has messages waiting but is not making progress"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 0m, alertname: UnibusAppConsumerLosing, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusAppConsumerLosing
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, consumer: billing, severity: critical}
            exp_annotations:
              summary: "Consumer billing of shop/ORDERS is losing messages: they reach the delivery limit, or are removed before they are acknowledged"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 15m, alertname: UnibusAppConsumerBehind, exp_alerts: []}
      - eval_time: 17m
        alertname: UnibusAppConsumerBehind
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, consumer: billing, severity: warning}
            exp_annotations:
              summary: "Consumer billing of shop/ORDERS is falling behind: messages arrive faster than it processes them"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 1m, alertname: UnibusAppConsumerVanished, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusAppConsumerVanished
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, consumer: billing, severity: warning}
            exp_annotations:
              summary: "Consumer billing of shop/ORDERS was removed while it still had unprocessed messages"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 2m, alertname: UnibusAppConsumerUnavailable, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusAppConsumerUnavailable
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: ORDERS, consumer: billing, severity: warning}
            exp_annotations:
              summary: "Consumer billing of shop/ORDERS has no leader, or its only node is down"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 2m, alertname: UnibusAppStreamUnavailable, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusAppStreamUnavailable
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, severity: critical}
            exp_annotations:
              summary: "Stream shop/JOBS has no leader, or its only node is down"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 0m, alertname: UnibusAppStreamLosing, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusAppStreamLosing
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, severity: critical}
            exp_annotations:
              summary: "Stream shop/JOBS is discarding unprocessed jobs that match no consumer's filter"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 5m, alertname: UnibusAppStreamUnmatched, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusAppStreamUnmatched
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, severity: warning}
            exp_annotations:
              summary: "Stream shop/JOBS has jobs that no consumer matches"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 5m, alertname: UnibusAppStreamNotCopying, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusAppStreamNotCopying
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, condition: silent, severity: warning}
            exp_annotations:
              summary: "Stream shop/JOBS does not keep up with a stream that it mirrors or sources: silent"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 30m, alertname: UnibusAppStreamRestoring, exp_alerts: []}
      - eval_time: 32m
        alertname: UnibusAppStreamRestoring
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, severity: warning}
            exp_annotations:
              summary: "Stream shop/JOBS is not accepting messages, because its restore has not finished"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 0m, alertname: UnibusMachineLoginsRefused, exp_alerts: []}
      - eval_time: 18m
        alertname: UnibusMachineLoginsRefused
        exp_alerts:
          - exp_labels: {cluster: c1, user: jobs, app_account: shop, reason: token_ended, severity: warning}
            exp_annotations:
              summary: "The logins of jobs are refused: token_ended. See unibusctl user show jobs"
              runbook_url: docs/operate/when-something-is-wrong.md#a-user-is-refused

  # Durable rooms that reserve the space of others.
  - interval: 15s
    input_series:
      - series: 'unibus_recorder_reserved_bytes{cluster="c1",node="n1"}'
        values: '69+0.1x60'
      - series: 'unibus_recorder_reserved_limit_bytes{cluster="c1",node="n1"}'
        values: '100x60'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusRoomsNearLimit, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusRoomsNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "Over 70% of the space for durable rooms and files is reserved. At 80%, only admins can create durable rooms"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # Rooms whose space ends in 42 days and half an hour. Files never end.
  - interval: 1m
    input_series:
      - series: 'unibus_full_timestamp_seconds{cluster="c1",node="n1",limit="rooms"}'
        values: '3630600x180'
      - series: 'unibus_full_timestamp_seconds{cluster="c1",node="n1",limit="files"}'
        values: '1e15x180'
    alert_rule_test:
      - {eval_time: 20m, alertname: UnibusFullSoon, exp_alerts: []}
      - eval_time: 2h
        alertname: UnibusFullSoon
        exp_alerts:
          - exp_labels: {cluster: c1, limit: rooms, severity: warning}
            exp_annotations:
              summary: "c1 is expected to reach a capacity limit (rooms) in 41d 22h 30m 0s. Run unibusctl cluster status for details"
              runbook_url: docs/operate/when-something-is-wrong.md#what-will-be-full
  # Company accounts that nobody prolongs.
  - interval: 1m
    input_series:
      - series: 'unibus_account_newest_timestamp_seconds{cluster="c1",node="n1"}'
        values: '0x120'
      - series: 'unibus_account_renewal_seconds{cluster="c1",node="n1"}'
        values: '1800x120'
    alert_rule_test:
      - {eval_time: 50m, alertname: UnibusAccountsNotProlonged, exp_alerts: []}
      - eval_time: 70m
        alertname: UnibusAccountsNotProlonged
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "No user has refreshed their access through single sign-on for 1h 10m 0s. All single sign-on users will soon lose access"
              runbook_url: docs/operate/single-sign-on.md#when-people-are-out
  # A store that fills up, all accounts together.
  - interval: 15s
    input_series:
      - series: 'unibus_nats_storage_bytes{cluster="c1",node="n1",account="BUS"}'
        values: '70x60'
      - series: 'unibus_nats_storage_bytes{cluster="c1",node="n1",account="CTRL"}'
        values: '9+0.1x60'
      - series: 'unibus_nats_storage_limit_bytes{cluster="c1",node="n1"}'
        values: '100x60'
      - series: 'unibus_nats_storage_bytes{cluster="c1",node="n2",account="BUS"}'
        values: '79x60'
      - series: 'unibus_nats_storage_limit_bytes{cluster="c1",node="n2"}'
        values: '100x60'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusStorageNearLimit, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusStorageNearLimit
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: warning}
            exp_annotations:
              summary: "JetStream storage on n1 is over 80% full"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # A client that was cut off, once: over after a quarter of an hour.
  - interval: 15s
    input_series:
      - series: 'unibus_nats_slow_consumers_total{cluster="c1",node="n1"}'
        values: '3 3 3 3 3 4x200'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusSlowConsumers, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusSlowConsumers
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: warning}
            exp_annotations:
              summary: "nats-server on n1 disconnected clients that read too slowly"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 30m, alertname: UnibusSlowConsumers, exp_alerts: []}
  # One machine keeps trying a revoked token, which two nodes export, until it is mended. Another has given up after 4 s.
  - interval: 15s
    input_series:
      - series: 'unibus_machine_refused_seconds{cluster="c1",node="n1",user="billing",app_account="shop",reason="token_ended"}'
        values: '0+15x20 stale'
      - series: 'unibus_machine_refused_seconds{cluster="c1",node="n2",user="billing",app_account="shop",reason="token_ended"}'
        values: '0+15x20 stale'
      - series: 'unibus_machine_refused_seconds{cluster="c1",node="n1",user="gone",app_account="shop",reason="revoked"}'
        values: '4x60'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusMachineLoginsRefused, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusMachineLoginsRefused
        exp_alerts:
          - exp_labels: {cluster: c1, user: billing, app_account: shop, reason: token_ended, severity: warning}
            exp_annotations:
              summary: "The logins of billing are refused: token_ended. See unibusctl user show billing"
              runbook_url: docs/operate/when-something-is-wrong.md#a-user-is-refused
      - {eval_time: 7m, alertname: UnibusMachineLoginsRefused, exp_alerts: []}
  # Certificates with 31, 29 and 6 days left.
  - interval: 15s
    input_series:
      - series: 'unibus_tls_certificate_not_after_timestamp_seconds{cluster="c1",node="n1",role="api"}'
        values: '2678400x80'
      - series: 'unibus_nats_certificate_not_after_timestamp_seconds{cluster="c1",node="n1",role="server"}'
        values: '2506500x80'
      - series: 'unibus_nats_certificate_not_after_timestamp_seconds{cluster="c1",node="n1",role="route"}'
        values: '519300x80'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusCertificateExpiring, exp_alerts: []}
      - eval_time: 15m
        alertname: UnibusCertificateExpiring
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, role: server, severity: warning}
            exp_annotations:
              summary: "the server certificate of n1 expires in 29d 0h 0m 0s"
              runbook_url: docs/operate/certificates-and-keys.md#renew-certificates
          - exp_labels: {cluster: c1, node: n1, role: route, severity: warning}
            exp_annotations:
              summary: "the route certificate of n1 expires in 6d 0h 0m 0s"
              runbook_url: docs/operate/certificates-and-keys.md#renew-certificates
      - {eval_time: 15s, alertname: UnibusCertificateExpiresSoon, exp_alerts: []}
      - eval_time: 15m
        alertname: UnibusCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, role: route, severity: critical}
            exp_annotations:
              summary: "the route certificate of n1 expires in 6d 0h 0m 0s"
              runbook_url: docs/operate/certificates-and-keys.md#renew-certificates
  # A callout without a lease; an election is shorter than a minute.
  - interval: 15s
    input_series:
      - series: 'unibus_lease_held{cluster="c1",node="n1"}'
        values: '1 0 0 1x40'
      - series: 'unibus_lease_held{cluster="c1",node="n2"}'
        values: '1 0x40'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusCalloutWithoutLease, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusCalloutWithoutLease
        exp_alerts:
          - exp_labels: {cluster: c1, node: n2, severity: warning}
            exp_annotations:
              summary: "the auth service on n2 cannot confirm that its access data is current, so it is leaving logins to the other nodes"
              runbook_url: docs/operate/when-something-is-wrong.md#no-quorum
  # A storm pages once, whether it lasts 30 seconds (c1) or two minutes on two nodes (c2). The second storm also
  # interrupts the scrapes and leaves logins unanswered. Without a storm (c3), unanswered logins still page.
  - interval: 15s
    input_series:
      - series: 'unibus_auth_overloaded{cluster="c1",node="n1"}'
        values: '0x3 1 1 0x80'
      - series: 'unibus_auth_overloaded{cluster="c2",node="n1"}'
        values: '0x3 1 stale _ 1x4 0x80'
      - series: 'unibus_auth_overloaded{cluster="c2",node="n2"}'
        values: '0x3 1x7 0x80'
      - series: 'unibus_auth_closed_total{cluster="c2",node="n1",reason="no_lease"}'
        values: '0x3 100+100x7 800x80'
      - series: 'unibus_node_condition{cluster="c2",node="n1",peer="n2",condition="login_overload",severity="warning",alert="UnibusLoginOverload"}'
        values: '_x4 1x7 stale'
      - series: 'unibus_auth_overloaded{cluster="c3",node="n1"}'
        values: '0x90'
      - series: 'unibus_auth_closed_total{cluster="c3",node="n1",reason="no_lease"}'
        values: '0x3 100x80'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusLoginOverload, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusLoginOverload
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "within the last ten minutes, clients have connected to c1 faster than it could log them in"
              runbook_url: docs/operate/when-something-is-wrong.md#too-many-clients-are-connecting-at-once
          - exp_labels: {cluster: c2, severity: warning}
            exp_annotations:
              summary: "within the last ten minutes, clients have connected to c2 faster than it could log them in"
              runbook_url: docs/operate/when-something-is-wrong.md#too-many-clients-are-connecting-at-once
      - {eval_time: 14m, alertname: UnibusLoginOverload, exp_alerts: []}
    promql_expr_test:
      - expr: count by (cluster, alertname) (max_over_time(ALERTS{alertstate="firing",alertname=~"Unibus(LoginOverload|ConnectsUnanswered|NodeAtRisk)"}[1h]))
        eval_time: 20m
        exp_samples:
          - {labels: '{cluster="c1",alertname="UnibusLoginOverload"}', value: 1}
          - {labels: '{cluster="c2",alertname="UnibusLoginOverload"}', value: 1}
          - {labels: '{cluster="c3",alertname="UnibusConnectsUnanswered"}', value: 1}
  # Connects that nobody answers: some are no alert, and neither are those over a limit.
  - interval: 15s
    input_series:
      - series: 'unibus_auth_shed_total{cluster="c1",node="n1"}'
        values: '0 0 0 0 6x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n1",result="error",reason="no_lease"}'
        values: '0 0 0 0 6x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n1",result="deny",reason="unknown"}'
        values: '0+100x60'
      - series: 'unibus_auth_shed_total{cluster="c1",node="n2"}'
        values: '0 0 0 0 6x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n2",result="error",reason="no_lease"}'
        values: '0x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n2",result="error",reason="account_full"}'
        values: '0+100x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n2",result="error",reason="grant_full"}'
        values: '0+100x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n2",result="error",reason="pace"}'
        values: '0+100x60'
      - series: 'unibus_auth_requests_total{cluster="c1",node="n2",result="error",reason="no_leaves"}'
        values: '0+100x60'
      - series: 'unibus_auth_closed_total{cluster="c1",node="n2",reason="account_full"}'
        values: '0+100x60'
      - series: 'unibus_auth_closed_total{cluster="c1",node="n3",reason="no_lease"}'
        values: '0 0 0 0 40x60'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusConnectsUnanswered, exp_alerts: []}
      - eval_time: 9m
        alertname: UnibusConnectsUnanswered
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: warning}
            exp_annotations:
              summary: "the auth service on n1 left 12 logins unanswered in the last ten minutes"
              runbook_url: docs/operate/when-something-is-wrong.md#a-login-is-closed
          - exp_labels: {cluster: c1, node: n3, severity: warning}
            exp_annotations:
              summary: "the auth service on n3 left 40 logins unanswered in the last ten minutes"
              runbook_url: docs/operate/when-something-is-wrong.md#a-login-is-closed
  # A program that its grant keeps out, at one node after the other. A burst at a full account and a lost quorum are not this alert.
  - interval: 15s
    input_series:
      - series: 'unibus_auth_closed_total{cluster="c1",node="n1",reason="grant_full"}'
        values: '0+1x12 12x50'
      - series: 'unibus_auth_closed_total{cluster="c1",node="n2",reason="grant_full"}'
        values: '0x12 1+1x20 21x30'
      - series: 'unibus_auth_closed_total{cluster="c1",node="n1",reason="account_full"}'
        values: '0 0 82x60'
      - series: 'unibus_auth_closed_total{cluster="c1",node="n1",reason="no_lease"}'
        values: '0+5x60'
    alert_rule_test:
      - {eval_time: 4m, alertname: UnibusLoginsOverLimit, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusLoginsOverLimit
        exp_alerts:
          - exp_labels: {cluster: c1, reason: grant_full, severity: warning}
            exp_annotations:
              summary: "A connection or rate limit has been blocking application logins for five minutes: grant_full"
              runbook_url: docs/operate/when-something-is-wrong.md#a-login-is-closed
      - {eval_time: 12m, alertname: UnibusLoginsOverLimit, exp_alerts: []}
  # A server that lists no connections, one that keeps one, a change that is not proven.
  - interval: 15s
    input_series:
      - series: 'unibus_enforce_servers_silent{cluster="c1",node="n1",job="unibus-authcallout"}'
        values: '0 1x40'
      - series: 'unibus_enforce_connections_closing{cluster="c1",node="n1",job="unibus-authcallout"}'
        values: '0 2x40'
      - series: 'unibus_enforce_connections_closing{cluster="c1",node="n2",job="unibus-authcallout"}'
        values: '0 2 0x40'
      - series: 'unibus_unproven_total{cluster="c1",node="n2",job="unibus-membership",why="server"}'
        values: '0 0 1x100'
      - series: 'unibus_unproven_total{cluster="c1",node="n2",job="unibus-membership",why="lease"}'
        values: '0x100'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusServerSilent, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusServerSilent
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, job: unibus-authcallout, severity: warning}
            exp_annotations:
              summary: "the auth service on n1 cannot list the connections on 1 servers, so revoked users may still be connected there"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
      - {eval_time: 30s, alertname: UnibusClosingUnproven, exp_alerts: []}
      - eval_time: 1m
        alertname: UnibusClosingUnproven
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, job: unibus-authcallout, severity: critical}
            exp_annotations:
              summary: "2 connections that have lost access may still be open, according to the auth service on n1"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
      - {eval_time: 15s, alertname: UnibusChangeUnproven, exp_alerts: []}
      - eval_time: 1m
        alertname: UnibusChangeUnproven
        exp_alerts:
          - exp_labels: {cluster: c1, node: n2, job: unibus-membership, why: server, severity: warning}
            exp_annotations:
              summary: "changes of access through n2 were saved, but not confirmed on every node (server)"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
      - {eval_time: 24m, alertname: UnibusChangeUnproven, exp_alerts: []}
  # A user, or a thief, replaces a key.
  - interval: 15s
    input_series:
      - series: 'unibus_self_rotations_total{cluster="c1",node="n1"}'
        values: '0x4 1x600'
      - series: 'unibus_self_rotations_total{cluster="c1",node="n2"}'
        values: '0x600'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusKeysReplaced, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusKeysReplaced
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "users in c1 have replaced their own keys. Confirm this with them, because someone with a stolen key could do the same"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 70m, alertname: UnibusKeysReplaced, exp_alerts: []}
  # A machine's login token is in its last week, and is then replaced.
  - interval: 15s
    input_series:
      - series: 'unibus_login_tokens_expiring{cluster="c1",node="n1"}'
        values: '0x4 1x40 0x40'
      - series: 'unibus_login_tokens_expiring{cluster="c1",node="n2"}'
        values: '0x4 1x40 0x40'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusLoginTokenExpiring
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "an application's login token or other access in c1 expires soon. Run unibusctl status for details"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 15m, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
  # A machine or its grant is in its last week, and is then extended.
  - interval: 15s
    input_series:
      - series: 'unibus_login_tokens_expiring{cluster="c1",node="n1"}'
        values: '0x86'
      - series: 'unibus_machines_expiring{cluster="c1",node="n1"}'
        values: '0x4 1x40 0x40'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusLoginTokenExpiring
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "an application's login token or other access in c1 expires soon. Run unibusctl status for details"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 15m, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
  # A hook expires soon, and is then renewed. The expiry of a person raises no alert.
  - interval: 15s
    input_series:
      - series: 'unibus_expiring{cluster="c1",node="n1",kind="user",holder="person"}'
        values: '1x86'
      - series: 'unibus_expiring{cluster="c1",node="n1",kind="hook",holder="program"}'
        values: '0x4 1x40 0x40'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusLoginTokenExpiring
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "an application's login token or other access in c1 expires soon. Run unibusctl status for details"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 15m, alertname: UnibusLoginTokenExpiring, exp_alerts: []}
  # A revoked user knows a working secret, which is then replaced.
  - interval: 15s
    input_series:
      - series: 'unibus_departed_users_with_secrets{cluster="c1",node="n1"}'
        values: '0x4 1x60 0x40'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusDepartedUserKnowsSecrets, exp_alerts: []}
      - eval_time: 15m
        alertname: UnibusDepartedUserKnowsSecrets
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a revoked, suspended or expired user of c1 knows a secret that still works. Run unibusctl user secrets for details"
              runbook_url: docs/operate/when-something-is-wrong.md#someone-who-has-left-knows-a-working-secret
      - {eval_time: 20m, alertname: UnibusDepartedUserKnowsSecrets, exp_alerts: []}
  # A consumer is positioned beyond the end of its stream.
  - interval: 1m
    input_series:
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",consumer="beyond",condition="ahead"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 20m
        alertname: UnibusAppConsumerStalled
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, consumer: beyond, severity: warning}
            exp_annotations:
              summary: "Consumer beyond of shop/JOBS has messages waiting but is not making progress"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
  # One consumer repeats its work once, and another keeps doing so.
  - interval: 1m
    input_series:
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",consumer="once",condition="repeating"}'
        values: '1x15'
      - series: 'unibus_app_consumer_condition{cluster="c1",node="n1",app_account="shop",stream="JOBS",consumer="greedy",condition="repeating"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 15m, alertname: UnibusAppConsumerRepeating, exp_alerts: []}
      - eval_time: 21m
        alertname: UnibusAppConsumerRepeating
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: JOBS, consumer: greedy, severity: warning}
            exp_annotations:
              summary: "Consumer greedy of shop/JOBS keeps redelivering the same messages"
              runbook_url: docs/programs/stream-failures.md#look-up-a-status-or-alert
      - {eval_time: 35m, alertname: UnibusAppConsumerRepeating, exp_alerts: []}
  # The queue of a stream fills once.
  - interval: 1m
    input_series:
      - series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="EVENTS",condition="overloaded"}'
        values: '_ _ 1x15'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusAppStreamOverloaded, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusAppStreamOverloaded
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, stream: EVENTS, severity: warning}
            exp_annotations:
              summary: "Stream shop/EVENTS gets messages faster than it stores them, and drops them when its queue is full"
              runbook_url: docs/programs/stream-failures.md#a-stream-is-overloaded
      - {eval_time: 20m, alertname: UnibusAppStreamOverloaded, exp_alerts: []}
  # An issuer is away for five minutes, and later for twenty.
  - interval: 1m
    input_series:
      - series: 'unibus_issuers_failing{cluster="c1",node="n1"}'
        values: '1x4 0x4 1x19 0x10'
    alert_rule_test:
      - {eval_time: 4m, alertname: UnibusIssuerUnreachable, exp_alerts: []}
      - eval_time: 25m
        alertname: UnibusIssuerUnreachable
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "c1 cannot download the signing keys of a workload token issuer. Run unibusctl issuer list for details"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 35m, alertname: UnibusIssuerUnreachable, exp_alerts: []}
  # Clients that push each other out; not a program that was started again beside itself.
  - interval: 15s
    input_series:
      - series: 'unibus_enforce_kicks_total{cluster="c1",node="n1",why="cap"}'
        values: '0 50x40 65+15x40'
      - series: 'unibus_enforce_kicks_total{cluster="c1",node="n1",why="narrowed"}'
        values: '0+50x80'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusUserCrowded, exp_alerts: []}
      - eval_time: 15m
        alertname: UnibusUserCrowded
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a user is over the connection limit, so their clients keep disconnecting each other. To find the user, run unibusctl audit list --action connect.crowded"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
  # A sweep that finds something: as a rise, in a process that begins with it, and never again for what is old.
  - interval: 15s
    input_series:
      - series: 'unibus_enforce_sweep_findings_total{cluster="c1",node="n1"}'
        values: '0 0 0 1x600'
      - series: 'unibus_enforce_sweep_findings_total{cluster="c1",node="n2"}'
        values: '_x10 1x600'
      - series: 'process_start_time_seconds{cluster="c1",node="n2"}'
        values: '_x10 140x600'
      - series: 'unibus_enforce_sweep_findings_total{cluster="c1",node="n3"}'
        values: '0x600'
    alert_rule_test:
      - {eval_time: 30s, alertname: UnibusSweepFindings, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusSweepFindings
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: critical}
            exp_annotations:
              summary: "a periodic check on n1 found connections that should already have been closed"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
          - exp_labels: {cluster: c1, node: n2, severity: critical}
            exp_annotations:
              summary: "a periodic check on n2 found connections that should already have been closed"
              runbook_url: docs/operate/when-something-is-wrong.md#a-connection-was-not-closed
      - {eval_time: 80m, alertname: UnibusSweepFindings, exp_alerts: []}
  # An audit with holes.
  - interval: 15s
    input_series:
      - series: 'unibus_audit_dropped_total{cluster="c1",node="n1",job="unibus-authcallout"}'
        values: '0 0 5x600'
      - series: 'unibus_audit_dropped_total{cluster="c1",node="n2",job="unibus-authcallout"}'
        values: '_x4 2x600'
      - series: 'process_start_time_seconds{cluster="c1",node="n2",job="unibus-authcallout"}'
        values: '_x4 50x600'
      - series: 'unibus_audit_dropped_total{cluster="c1",node="n1",job="unibus-membership"}'
        values: '0x600'
      - series: 'unibus_audit_failed_total{cluster="c1",node="n1",job="unibus-membership"}'
        values: '0 0 1x600'
    alert_rule_test:
      - {eval_time: 15s, alertname: UnibusAuditIncomplete, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusAuditIncomplete
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, job: unibus-authcallout, severity: critical}
            exp_annotations:
              summary: "unibus-authcallout on n1 failed to write some audit log entries"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
          - exp_labels: {cluster: c1, node: n1, job: unibus-membership, severity: critical}
            exp_annotations:
              summary: "unibus-membership on n1 failed to write some audit log entries"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
          - exp_labels: {cluster: c1, node: n2, job: unibus-authcallout, severity: critical}
            exp_annotations:
              summary: "unibus-authcallout on n2 failed to write some audit log entries"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 80m, alertname: UnibusAuditIncomplete, exp_alerts: []}
  # An audit that was filled too fast.
  - interval: 15s
    input_series:
      - series: 'unibus_audit_missing_seconds{cluster="c1",node="n1",stream="UNIBUS_AUDIT"}'
        values: '0x40'
      - series: 'unibus_audit_missing_seconds{cluster="c1",node="n1",stream="UNIBUS_ACCESS"}'
        values: '0 3600x40'
      - series: 'unibus_audit_missing_seconds{cluster="c1",node="n2",stream="UNIBUS_ACCESS"}'
        values: '0 3600x40'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusAuditPushedOut, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusAuditPushedOut
        exp_alerts:
          - exp_labels: {cluster: c1, stream: UNIBUS_ACCESS, severity: critical}
            exp_annotations:
              summary: "audit stream UNIBUS_ACCESS has dropped entries before the end of their retention period"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # A record that cannot be read.
  - interval: 15s
    input_series:
      - series: 'unibus_kv_broken_records{cluster="c1",node="n1",job="unibus-authcallout"}'
        values: '0 1x40'
      - series: 'unibus_kv_broken_records{cluster="c1",node="n1",job="unibus-membership"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusBrokenRecords, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusBrokenRecords
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, job: unibus-authcallout, severity: warning}
            exp_annotations:
              summary: "1 access records cannot be read by unibus-authcallout on n1, so the access they grant is denied"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # Requests that come twice, over all nodes; five are no alert.
  - interval: 15s
    input_series:
      - series: 'unibus_nonce_rejected_total{cluster="c1",node="n1",reason="replay"}'
        values: '0 0 0 0 3x100'
      - series: 'unibus_nonce_rejected_total{cluster="c1",node="n2",reason="replay"}'
        values: '0 0 0 0 0 0 0 0 3x100'
      - series: 'unibus_nonce_rejected_total{cluster="c1",node="n1",reason="unavailable"}'
        values: '0+1x100'
    alert_rule_test:
      - {eval_time: 1m15s, alertname: UnibusReplayedRequests, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusReplayedRequests
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "signed API requests to c1 are being replayed, either by a faulty proxy or by an attacker"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
      - {eval_time: 20m, alertname: UnibusReplayedRequests, exp_alerts: []}
  # A room that is not stored; one message that fails among many is no alert.
  - interval: 15s
    input_series:
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n1",why="unknown"}'
        values: '0+2x200'
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n1",why="not_sent"}'
        values: '0+2x200'
      - series: 'unibus_recorder_messages_total{cluster="c1",node="n1"}'
        values: '0+3x200'
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n2",why="unknown"}'
        values: '0+1x200'
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n2",why="forbidden"}'
        values: '0+100x200'
      - series: 'unibus_recorder_messages_total{cluster="c1",node="n2"}'
        values: '0+3x200'
    alert_rule_test:
      - {eval_time: 45s, alertname: UnibusMessagesNotStored, exp_alerts: []}
      - eval_time: 10m
        alertname: UnibusMessagesNotStored
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: critical}
            exp_annotations:
              summary: "n1 is failing to store more than half of the messages it receives for durable rooms"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # A lost room with a publisher pages once, also after its repair (c1). It hides no other failure (c2).
  # If no condition reports the room, its rejected messages still page (c3).
  - interval: 15s
    input_series:
      - series: 'unibus_node_condition{cluster="c1",node="n1",condition="room_lost",severity="critical",alert="UnibusNodeAtRisk"}'
        values: '1x40 stale'
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n1",why="lost"}'
        values: '0+10x40 405x40'
      - series: 'unibus_recorder_refused_total{cluster="c1",node="n1",why="unknown"}'
        values: '0x80'
      - series: 'unibus_recorder_messages_total{cluster="c1",node="n1"}'
        values: '1x80'
      - series: 'unibus_node_condition{cluster="c2",node="n1",condition="room_lost",severity="critical",alert="UnibusNodeAtRisk"}'
        values: '1x80'
      - series: 'unibus_recorder_refused_total{cluster="c2",node="n1",why="unknown"}'
        values: '0+10x80'
      - series: 'unibus_recorder_messages_total{cluster="c2",node="n1"}'
        values: '1x80'
      - series: 'unibus_recorder_refused_total{cluster="c3",node="n1",why="lost"}'
        values: '0+10x80'
      - series: 'unibus_recorder_messages_total{cluster="c3",node="n1"}'
        values: '1x80'
    promql_expr_test:
      - expr: count by (cluster, alertname) (max_over_time(ALERTS{alertstate="firing",alertname=~"Unibus(MessagesNotStored|NodeAtRisk)"}[1h]))
        eval_time: 20m
        exp_samples:
          - {labels: '{cluster="c1",alertname="UnibusNodeAtRisk"}', value: 1}
          - {labels: '{cluster="c2",alertname="UnibusNodeAtRisk"}', value: 1}
          - {labels: '{cluster="c2",alertname="UnibusMessagesNotStored"}', value: 1}
          - {labels: '{cluster="c3",alertname="UnibusMessagesNotStored"}', value: 1}
  # Rooms whose stream a node does not get; an election is no alert.
  - interval: 15s
    input_series:
      - series: 'unibus_recorder_unrecorded_rooms{cluster="c1",node="n1"}'
        values: '0x4 2x200'
      - series: 'unibus_recorder_unrecorded_rooms{cluster="c1",node="n2"}'
        values: '0 3 3 0x200'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusRoomsUnrecorded, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusRoomsUnrecorded
        exp_alerts:
          - exp_labels: {cluster: c1, node: n1, severity: warning}
            exp_annotations:
              summary: "n1 cannot store messages for 2 durable rooms"
              runbook_url: docs/operate/when-something-is-wrong.md#alerts
  # A faulty node, as the others hear it, and one that will be.
  - interval: 15s
    input_series:
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n3",condition="write_failed",severity="critical",alert="UnibusNodeFaulty"}'
        values: '0x8 1x20 0x100'
      - series: 'unibus_node_condition{cluster="c1",node="n2",peer="n3",condition="write_failed",severity="critical",alert="UnibusNodeFaulty"}'
        values: '0x8 1x20 0x100'
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n2",condition="unclassified",severity="warning",alert="UnibusNodeAtRisk"}'
        values: '0x4 1x200'
    alert_rule_test:
      - {eval_time: 2m, alertname: UnibusNodeFaulty, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusNodeFaulty
        exp_alerts:
          - exp_labels: {cluster: c1, peer: n3, condition: write_failed, severity: critical}
            exp_annotations:
              summary: "n3 reports write_failed: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#write_failed
      - {eval_time: 20m, alertname: UnibusNodeFaulty, exp_alerts: []}
      - {eval_time: 5m, alertname: UnibusNodeAtRisk, exp_alerts: []}
      - eval_time: 10m
        alertname: UnibusNodeAtRisk
        exp_alerts:
          - exp_labels: {cluster: c1, peer: n2, condition: unclassified, severity: warning}
            exp_annotations:
              summary: "n2 reports unclassified: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#unclassified
  # Each condition fires once, although two nodes report it, or another rule covers it.
  - interval: 15s
    input_series:
      - series: 'unibus_node_condition{cluster="c1",node="n1",condition="room_lost",severity="critical",alert="UnibusNodeAtRisk"}'
        values: '1x80'
      - series: 'unibus_node_condition{cluster="c1",node="n2",condition="room_lost",severity="critical",alert="UnibusNodeAtRisk"}'
        values: '1x80'
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n2",condition="disk_overcommitted",severity="warning",alert="UnibusNodeAtRisk"}'
        values: '1x80'
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n2",condition="disk_low",severity="warning",alert="UnibusNodeAtRisk"}'
        values: '_x40 1x40'
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n3",condition="write_failed",severity="critical",alert="UnibusNodeFaulty"}'
        values: '1x80'
      - series: 'unibus_node_condition{cluster="c1",node="n1",peer="n1",condition="certificate_expiring",severity="warning",alert="UnibusCertificateExpiring"}'
        values: '1x80'
      - series: 'unibus_recorder_unrecorded_rooms{cluster="c1",node="n1"}'
        values: '1x80'
    alert_rule_test:
      - eval_time: 2m
        alertname: UnibusNodeAtRisk
        exp_alerts:
          - exp_labels: {cluster: c1, condition: room_lost, severity: critical}
            exp_annotations:
              summary: "c1 reports room_lost: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#room_lost
      - eval_time: 17m
        alertname: UnibusNodeAtRisk
        exp_alerts:
          - exp_labels: {cluster: c1, condition: room_lost, severity: critical}
            exp_annotations:
              summary: "c1 reports room_lost: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#room_lost
          - exp_labels: {cluster: c1, peer: n2, condition: disk_overcommitted, severity: warning}
            exp_annotations:
              summary: "n2 reports disk_overcommitted: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#disk_overcommitted
          - exp_labels: {cluster: c1, peer: n2, condition: disk_low, severity: warning}
            exp_annotations:
              summary: "n2 reports disk_low: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#disk_low
      - eval_time: 2m
        alertname: UnibusNodeFaulty
        exp_alerts:
          - exp_labels: {cluster: c1, peer: n3, condition: write_failed, severity: critical}
            exp_annotations:
              summary: "n3 reports write_failed: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#write_failed
      - {eval_time: 17m, alertname: UnibusRoomsUnrecorded, exp_alerts: []}
  # A node whose server the clock guard has stopped is the only one to report the reason.
  - interval: 15s
    input_series:
      - series: 'unibus_node_condition{cluster="c1",node="n3",peer="n3",condition="clock",severity="critical",alert="UnibusNodeFaulty"}'
        values: '1x8 stale'
    alert_rule_test:
      - eval_time: 1m
        alertname: UnibusNodeFaulty
        exp_alerts:
          - exp_labels: {cluster: c1, peer: n3, condition: clock, severity: critical}
            exp_annotations:
              summary: "n3 reports clock: run unibusctl status for details"
              runbook_url: docs/operate/conditions.md#clock
      - {eval_time: 4m, alertname: UnibusNodeFaulty, exp_alerts: []}
  # Two nodes with damaged replicas, of which one is repaired.
  - interval: 15s
    input_series:
      - series: 'unibus_node_damaged_replicas{cluster="c1",node="n1",peer="n1"}'
        values: '0x60'
      - series: 'unibus_node_damaged_replicas{cluster="c1",node="n1",peer="n2"}'
        values: '0x7 1x52'
      - series: 'unibus_node_damaged_replicas{cluster="c1",node="n3",peer="n3"}'
        values: '0x7 2x12 0x40'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusReplicaDamaged, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusReplicaDamaged
        exp_alerts:
          - &damaged
            exp_labels: {cluster: c1, peer: n2, severity: critical}
            exp_annotations:
              summary: "1 replicas on n2 are corrupt or differ from the others. Run unibusctl cluster status for the repair command"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-damaged
          - exp_labels: {cluster: c1, peer: n3, severity: critical}
            exp_annotations:
              summary: "2 replicas on n3 are corrupt or differ from the others. Run unibusctl cluster status for the repair command"
              runbook_url: docs/operate/when-something-is-wrong.md#a-node-is-damaged
      - {eval_time: 10m, alertname: UnibusReplicaDamaged, exp_alerts: [*damaged]}
  # A stream that works on no node, for five minutes.
  - interval: 15s
    input_series:
      - series: 'unibus_unavailable_streams{cluster="c1",node="n1"}'
        values: '0x7 1x20 0x40'
      - series: 'unibus_unavailable_streams{cluster="c1",node="n2"}'
        values: '0x8 1x20 0x39'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusStreamUnavailable, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusStreamUnavailable
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "1 room or file streams in c1 are unavailable. Run unibusctl cluster status to list them"
              runbook_url: docs/operate/when-something-is-wrong.md#a-stream-does-not-work
      - {eval_time: 10m, alertname: UnibusStreamUnavailable, exp_alerts: []}
  # A stream of one account has no leader for five minutes. One of another account has none for a moment.
  - interval: 15s
    input_series:
      - series: 'unibus_app_account_leaderless_streams{cluster="c1",node="n1",app_account="shop"}'
        values: '0x7 2x20 0x40'
      - series: 'unibus_app_account_leaderless_streams{cluster="c1",node="n2",app_account="shop"}'
        values: '0x8 1x19 0x40'
      - series: 'unibus_app_account_leaderless_streams{cluster="c1",node="n1",app_account="ci"}'
        values: '0x15 1 0x52'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusAppStreamLeaderless, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusAppStreamLeaderless
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, severity: critical}
            exp_annotations:
              summary: "2 streams in account shop have no leader. Run unibusctl cluster status to list them"
              runbook_url: docs/operate/when-something-is-wrong.md#a-stream-does-not-work
      - {eval_time: 10m, alertname: UnibusAppStreamLeaderless, exp_alerts: []}
  # Forwards without a machine, and with a target that refuses.
  - interval: 15s
    input_series:
      - series: 'unibus_forwards{cluster="c1",node="n1",is="unheld"}'
        values: '0 1 0x6 2x200'
      - series: 'unibus_forwards{cluster="c1",node="n2",is="unheld"}'
        values: '0 1 0x6 2x200'
      - series: 'unibus_forwards{cluster="c1",node="n1",is="stuck"}'
        values: '0x8 1x200'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusForwardUnheld, exp_alerts: []}
      - eval_time: 3m
        alertname: UnibusForwardUnheld
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "2 forwarders in c1 have no running worker. Run unibusctl room forwarders to list them"
              runbook_url: docs/rooms/forwarders.md#when-a-forward-stands-still
      - {eval_time: 3m, alertname: UnibusForwardStuck, exp_alerts: []}
      - eval_time: 5m
        alertname: UnibusForwardStuck
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "1 forwarders in c1 are stuck because their target rejects messages. Run unibusctl room forwarders to list them"
              runbook_url: docs/rooms/forwarders.md#when-a-forward-stands-still
  # A job waits for 20 minutes, while n2 is down. Then retention removes it.
  - interval: 1m
    input_series:
      - series: 'unibus_queue_oldest_job_seconds{cluster="c1",node="n1"}'
        values: '0+60x20 0x80'
      - series: 'unibus_queue_oldest_job_seconds{cluster="c1",node="n2"}'
        values: '0 60 stale'
      - series: 'unibus_queue_lost_jobs_total{cluster="c1",node="n1"}'
        values: '0x20 1x80'
    alert_rule_test:
      - {eval_time: 15m, alertname: UnibusQueueBacklog, exp_alerts: []}
      - eval_time: 16m
        alertname: UnibusQueueBacklog
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a job in c1 has waited for a worker for more than 15 minutes: unibusctl queue list"
              runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind
      - {eval_time: 20m, alertname: UnibusQueueJobsLost, exp_alerts: []}
      - {eval_time: 22m, alertname: UnibusQueueBacklog, exp_alerts: []}
      - eval_time: 22m
        alertname: UnibusQueueJobsLost
        exp_alerts:
          - exp_labels: {cluster: c1, severity: critical}
            exp_annotations:
              summary: "unfinished jobs in c1 were deleted by a room's retention limit. Run unibusctl queue list for details"
              runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind
      - {eval_time: 90m, alertname: UnibusQueueJobsLost, exp_alerts: []}
  # A deploy leaves a queue without workers for 3 minutes, and later they stay away. Two jobs fail, and are retried.
  - interval: 1m
    input_series:
      - series: 'unibus_queue_unserved_queues{cluster="c1",node="n1"}'
        values: '0 1x2 0 1x10'
      - series: 'unibus_queue_open_dead_letters{cluster="c1",node="n1"}'
        values: '0 2x5 0x8'
      - series: 'unibus_queue_open_dead_letters{cluster="c1",node="n2"}'
        values: '0 2x5 0x8'
    alert_rule_test:
      - {eval_time: 8m, alertname: UnibusQueueWithoutWorkers, exp_alerts: []}
      - eval_time: 11m
        alertname: UnibusQueueWithoutWorkers
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "1 queues in c1 have waiting jobs that no worker is taking. Run unibusctl queue list for details"
              runbook_url: docs/rooms/queues.md#when-a-queue-falls-behind
      - eval_time: 2m
        alertname: UnibusQueueDeadLetters
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "2 jobs in c1 have failed permanently, and wait for a retry or a discard: unibusctl queue list"
              runbook_url: docs/rooms/queues.md#dead-letters
      - {eval_time: 8m, alertname: UnibusQueueDeadLetters, exp_alerts: []}
  # c1 copies one change in time, and the next one late, while n2 is down. c2 has no state backups.
  - interval: 1m
    input_series:
      - series: 'unibus_backup_uncopied_change_age_seconds{cluster="c1",node="n1"}'
        values: '0 60 0 60+60x7 0x10'
      - series: 'unibus_backup_uncopied_change_age_seconds{cluster="c1",node="n2"}'
        values: '0 60 0 stale'
      - series: 'unibus_ready{cluster="c2",node="n1"}'
        values: '1x20'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusStateBackupLate, exp_alerts: []}
      - {eval_time: 7m, alertname: UnibusStateBackupLate, exp_alerts: []}
      - eval_time: 8m
        alertname: UnibusStateBackupLate
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "an access change in c1 has not been backed up off-site after five minutes. Recovering from the off-site backups would undo it"
              runbook_url: docs/operate/backups.md#copy-access-changes-off-the-site
      - {eval_time: 12m, alertname: UnibusStateBackupLate, exp_alerts: []}
  # The backups of c1 have each problem for eight minutes. In c2 only a node that is cut off thinks so, and c3 has no backups.
  - interval: 1m
    input_series:
      - series: 'unibus_backup_problem{cluster="c1",node="n1",kind="late"}'
        values: '0 1x7 0x3'
      - series: 'unibus_backup_problem{cluster="c2",node="n1",kind="late"}'
        values: '1x12'
      - series: 'unibus_backup_problem{cluster="c2",node="n2",kind="late"}'
        values: '0x12'
      - series: 'unibus_backup_problem{cluster="c1",node="n1",kind="failed"}'
        values: '0 1x7 0x3'
      - series: 'unibus_backup_problem{cluster="c2",node="n1",kind="failed"}'
        values: '1x12'
      - series: 'unibus_backup_problem{cluster="c2",node="n2",kind="failed"}'
        values: '0x12'
      - series: 'unibus_backup_problem{cluster="c1",node="n1",kind="not_copied"}'
        values: '0 1x7 0x3'
      - series: 'unibus_backup_problem{cluster="c2",node="n1",kind="not_copied"}'
        values: '1x12'
      - series: 'unibus_backup_problem{cluster="c2",node="n2",kind="not_copied"}'
        values: '0x12'
      - series: 'unibus_backup_age_seconds{cluster="c3",node="n1"}'
        values: '9000000x12'
    alert_rule_test:
      - {eval_time: 5m, alertname: UnibusBackupLate, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusBackupLate
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a complete backup of c1 is overdue"
              runbook_url: docs/operate/backups.md#when-a-backup-is-missing
      - {eval_time: 10m, alertname: UnibusBackupLate, exp_alerts: []}
      - {eval_time: 5m, alertname: UnibusBackupFailed, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusBackupFailed
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a backup on a node of c1 failed or is incomplete. Run unibusctl status for the cause"
              runbook_url: docs/operate/backups.md#when-a-backup-is-missing
      - {eval_time: 10m, alertname: UnibusBackupFailed, exp_alerts: []}
      - {eval_time: 5m, alertname: UnibusBackupNotCopied, exp_alerts: []}
      - eval_time: 7m
        alertname: UnibusBackupNotCopied
        exp_alerts:
          - exp_labels: {cluster: c1, severity: warning}
            exp_annotations:
              summary: "a full backup of c1 has not been uploaded off-site. Run unibusctl status for the cause"
              runbook_url: docs/operate/backups.md#when-a-backup-is-missing
      - {eval_time: 10m, alertname: UnibusBackupNotCopied, exp_alerts: []}
  - name: an unprotected start is reported for an hour, unless the whole cluster started
    interval: 1m
    input_series:
      - {series: 'unibus_server_start_protected{cluster="c1",node="n1",result="current"}', values: 1x70}
      - {series: 'unibus_server_start_protected{cluster="c1",node="n2",result="timed_out"}', values: 0x70}
      - {series: 'unibus_server_start_protected{cluster="c1",node="n3",result="no_peers"}', values: 0x70}
      - {series: 'unibus_nats_start_timestamp_seconds{cluster="c1",node="n1"}', values: 0x70}
      - {series: 'unibus_nats_start_timestamp_seconds{cluster="c1",node="n2"}', values: 0x70}
      - {series: 'unibus_nats_start_timestamp_seconds{cluster="c1",node="n3"}', values: 0x70}
    alert_rule_test:
      - eval_time: 5m
        alertname: UnibusStartUnprotected
        exp_alerts:
          - exp_labels: {cluster: c1, node: n2, result: timed_out, severity: warning}
            exp_annotations:
              summary: "nats-server on n2 started without catching up (timed_out), so its replicas of recently changed streams may be missing messages"
              runbook_url: docs/programs/stream-failures.md#check-whether-a-start-was-protected
      - {eval_time: 65m, alertname: UnibusStartUnprotected, exp_alerts: []}
  # n2 runs with a leaf node listener for two minutes.
  - interval: 1m
    input_series:
      - series: 'unibus_nats_foreign_listener{cluster="c1",node="n2",kind="leafnode"}'
        values: '0 0 1 1 0 0'
      - series: 'unibus_nats_foreign_listener{cluster="c1",node="n2",kind="mqtt"}'
        values: '0x5'
    alert_rule_test:
      - {eval_time: 1m, alertname: UnibusForeignListener, exp_alerts: []}
      - eval_time: 2m
        alertname: UnibusForeignListener
        exp_alerts:
          - exp_labels: {cluster: c1, node: n2, kind: leafnode, severity: critical}
            exp_annotations:
              summary: "nats-server of n2 has a leafnode listener, which bypasses access control"
              runbook_url: docs/operate/when-something-is-wrong.md#a-listener-bypasses-access-control
      - {eval_time: 4m, alertname: UnibusForeignListener, exp_alerts: []}

  - name: each site has its own alerts, and one that is away raises no alert for its stream
    interval: 30s
    input_series:
      - {series: 'unibus_site_linked{cluster="c1",node="n1",app_account="shop",site="ship"}', values: 0x40}
      - {series: 'unibus_site_linked{cluster="c1",node="n1",app_account="shop",site="store"}', values: 1x40}
      - {series: 'unibus_site_problem{cluster="c1",node="n1",app_account="shop",site="store",problem="flapping"}', values: 1x40}
      - {series: 'unibus_site_problem{cluster="c1",node="n1",app_account="shop",site="twin",problem="cloned"}', values: 1x40}
      - {series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="SALES",condition="silent"}', values: 1x40}
      - {series: 'unibus_app_stream_condition{cluster="c1",node="n1",app_account="shop",stream="SALES",condition="sites_away"}', values: 1x40}
    alert_rule_test:
      - {eval_time: 16m, alertname: UnibusAppStreamNotCopying, exp_alerts: []}
      - {eval_time: 14m, alertname: UnibusSiteAway, exp_alerts: []}
      - eval_time: 16m
        alertname: UnibusSiteAway
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, site: ship, severity: warning}
            exp_annotations:
              summary: "Site ship of account shop is not connected to the cluster"
              runbook_url: docs/programs/site-problems.md#a-site-is-away
      - {eval_time: 1m, alertname: UnibusSiteFlapping, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusSiteFlapping
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, site: store, severity: warning}
            exp_annotations:
              summary: "The link of site store keeps failing. Run unibusctl user show store for the reason"
              runbook_url: docs/programs/site-problems.md#a-link-keeps-failing
      - {eval_time: 0m, alertname: UnibusSiteAtRisk, exp_alerts: []}
      - eval_time: 4m
        alertname: UnibusSiteAtRisk
        exp_alerts:
          - exp_labels: {cluster: c1, app_account: shop, site: twin, problem: cloned, severity: warning}
            exp_annotations:
              summary: "Messages to or from site twin can be skipped or repeated: cloned. Run unibusctl status for details"
              runbook_url: docs/programs/site-problems.md#monitor-and-repair-sites

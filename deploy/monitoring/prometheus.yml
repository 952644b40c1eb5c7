# Prometheus on a node, for that node: the listeners are on loopback and stay
# there. It evaluates nothing itself but sends on to where alerts and dashboards
# are (remote_write); a Prometheus of 2.40 or later does that as an agent:
#   prometheus --agent --config.file=prometheus.yml                   # from 3.0 on
#   prometheus --enable-feature=agent --config.file=prometheus.yml    # before
# A central one that reaches the nodes needs no agents: unibusctl monitoring config.
global:
  scrape_interval: 15s
  # Membership asks its nats-server at every scrape, and waits a second for it.
  scrape_timeout: 5s

scrape_configs:
  - job_name: unibus-membership
    static_configs:
      - targets: [127.0.0.1:9470]
        labels: &here
          cluster: unibus # as UNIBUS_CLUSTER in nodes.env
          node: n1
  - job_name: unibus-authcallout
    static_configs:
      - targets: [127.0.0.1:9480]
        labels: *here
  # What unibus_nats_* does not show: prometheus-nats-exporter, if it runs here.
  #   prometheus-nats-exporter -a 127.0.0.1 -p 7777 -varz -jsz=all http://127.0.0.1:8222
  # - job_name: nats
  #   static_configs:
  #     - targets: [127.0.0.1:7777]
  #       labels: *here

remote_write:
  - url: https://metrics.example.org/api/v1/write

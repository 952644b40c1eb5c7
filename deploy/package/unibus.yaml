# The package for nodes, for admins who deploy them, and for unibusctl local. build.sh appends
# common.yaml. Users, owners and modes of /etc/unibus come from sysusers.d and tmpfiles.d.
name: unibus
description: |-
  secure message bus of three nodes on stock nats-server
  unibusctl, unibus-membership, unibus-authcallout, a nats-server of the version
  that they were tested with, and their units. Installing it starts nothing and
  restarts no node: unibusctl cluster apply --programs restarts them one by one.
depends:
  - systemd
# Both packages contain unibusctl, so that each is a single file to install.
conflicts:
  - unibusctl
overrides:
  deb:
    # For rpm this would mean Obsoletes, with which dnf turns every client into a server.
    replaces: [unibusctl]
    recommends: [ca-certificates, nftables, openssh-client]
  rpm:
    recommends: [ca-certificates, nftables, openssh-clients]
# Only nodes need an SSH server, and apt would install and start a recommended one.
suggests:
  - openssh-server
scripts:
  preinstall: deploy/package/preinstall.sh
  postinstall: ${STAGE}/postinstall.sh
  preremove: ${STAGE}/preremove.sh
  postremove: ${STAGE}/postremove.sh
contents:
  - {src: "${STAGE}/bin/unibus-membership", dst: /usr/sbin/unibus-membership, file_info: {mode: 0755}}
  - {src: "${STAGE}/bin/unibus-authcallout", dst: /usr/sbin/unibus-authcallout, file_info: {mode: 0755}}
  # Not /usr/sbin: the distribution's own is there, and too old.
  - {src: "${STAGE}/bin/nats-server", dst: /usr/lib/unibus/nats-server, file_info: {mode: 0755}}
  - {src: "deploy/systemd/unibus-*.service", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-authcallout.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-authcallout.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-membership.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-membership.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-backup.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-backup.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-backup-state.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-backup-state.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-backup@.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-backup@.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: "deploy/systemd/unibus-*.timer", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: "deploy/systemd/unibus-*.path", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: "deploy/systemd/unibus-*.socket", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus.target, dst: /usr/lib/systemd/system/unibus.target, file_info: {mode: 0644}}
  - {src: deploy/systemd/sysusers.d/unibus.conf, dst: /usr/lib/sysusers.d/unibus.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/tmpfiles.d/unibus.conf, dst: /usr/lib/tmpfiles.d/unibus.conf, file_info: {mode: 0644}}
  - {src: "deploy/systemd/dropins/*.conf", dst: /usr/share/unibus/dropins/, file_info: {mode: 0644}}
  # The operator's, and empty. The rest of /etc/unibus is rendered per node.
  - {src: deploy/nats/conf.d/local.conf, dst: /etc/unibus/nats/conf.d/local.conf, type: config|noreplace, file_info: {mode: 0640}}
  - {src: "deploy/monitoring/*.yml", dst: /usr/share/unibus/monitoring/, file_info: {mode: 0644}}
  - {src: "deploy/monitoring/grafana/*.json", dst: /usr/share/unibus/monitoring/grafana/, file_info: {mode: 0644}}
  - {src: deploy/monitoring/link-runbooks.sh, dst: /usr/share/unibus/monitoring/link-runbooks.sh, file_info: {mode: 0755}}
  - {src: "deploy/hooks/*.tmpl", dst: /usr/share/unibus/hooks/, file_info: {mode: 0644}}
  - {src: deploy/haproxy/haproxy.cfg, dst: /usr/share/unibus/haproxy/haproxy.cfg, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibus-membership.8.gz", dst: /usr/share/man/man8/unibus-membership.8.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibus-authcallout.8.gz", dst: /usr/share/man/man8/unibus-authcallout.8.gz, file_info: {mode: 0644}}
  - {src: deploy/nats/nodes.env.example, dst: /usr/share/doc/unibus/examples/nodes.env, file_info: {mode: 0644}}

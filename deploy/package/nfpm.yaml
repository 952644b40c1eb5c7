# A .deb and a .rpm of what a node runs, by nfpm (make package). STAGE is what
# build.sh has put together. Users, owners and modes of /etc/unibus come from
# sysusers.d and tmpfiles.d.
name: unibus
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
release: "1"
section: net
priority: optional
maintainer: unibus <unibus@unibus.internal>
description: |-
  secure message bus of three nodes on stock nats-server
  unibusctl, unibus-membership, unibus-authcallout, a nats-server of the version
  that they were tested with, and their units. Installing it starts and restarts
  nothing: unibusctl cluster rollout goes through the nodes one by one.
depends:
  - systemd
recommends:
  - rsync
  - openssh-server
contents:
  - {src: "${STAGE}/bin/unibusctl", dst: /usr/bin/unibusctl, file_info: {mode: 0755}}
  - {src: "${STAGE}/bin/unibus-membership", dst: /usr/sbin/unibus-membership, file_info: {mode: 0755}}
  - {src: "${STAGE}/bin/unibus-authcallout", dst: /usr/sbin/unibus-authcallout, file_info: {mode: 0755}}
  # Not /usr/sbin: the distribution's own is there, and too old.
  - {src: "${STAGE}/bin/nats-server", dst: /usr/lib/unibus/nats-server, file_info: {mode: 0755}}
  - {src: "deploy/systemd/unibus-*.service", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-authcallout.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-authcallout.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-membership.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-membership.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-backup.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-backup.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-backup-state.service.d/zzzz-keys.conf, dst: /usr/lib/systemd/system/unibus-backup-state.service.d/zzzz-keys.conf, file_info: {mode: 0644}}
  - {src: "deploy/systemd/unibus-*.timer", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: "deploy/systemd/unibus-*.path", dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus.target, dst: /usr/lib/systemd/system/unibus.target, file_info: {mode: 0644}}
  - {src: deploy/systemd/sysusers.d/unibus.conf, dst: /usr/lib/sysusers.d/unibus.conf, file_info: {mode: 0644}}
  - {src: deploy/systemd/tmpfiles.d/unibus.conf, dst: /usr/lib/tmpfiles.d/unibus.conf, file_info: {mode: 0644}}
  - {src: "deploy/systemd/dropins/*.conf", dst: /usr/share/unibus/dropins/, file_info: {mode: 0644}}
  # The operator's, and empty. The rest of /etc/unibus is rendered per node.
  - {src: deploy/nats/conf.d/local.conf, dst: /etc/unibus/nats/conf.d/local.conf, type: config|noreplace, file_info: {mode: 0640}}
  - {src: "deploy/monitoring/*.yml", dst: /usr/share/unibus/monitoring/, file_info: {mode: 0644}}
  - {src: "deploy/monitoring/grafana/*.json", dst: /usr/share/unibus/monitoring/grafana/, file_info: {mode: 0644}}
  - {src: "deploy/hooks/*.tmpl", dst: /usr/share/unibus/hooks/, file_info: {mode: 0644}}
  - {src: deploy/haproxy/haproxy.cfg, dst: /usr/share/unibus/haproxy/haproxy.cfg, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibusctl.bash", dst: /usr/share/bash-completion/completions/unibusctl, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibusctl.zsh", dst: /usr/share/zsh/vendor-completions/_unibusctl, file_info: {mode: 0644}, packager: deb}
  - {src: "${STAGE}/unibusctl.zsh", dst: /usr/share/zsh/site-functions/_unibusctl, file_info: {mode: 0644}, packager: rpm}
  - {src: "${STAGE}/unibusctl.fish", dst: /usr/share/fish/vendor_completions.d/unibusctl.fish, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibusctl.1.gz", dst: /usr/share/man/man1/unibusctl.1.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibus-membership.8.gz", dst: /usr/share/man/man8/unibus-membership.8.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibus-authcallout.8.gz", dst: /usr/share/man/man8/unibus-authcallout.8.gz, file_info: {mode: 0644}}
  - {src: "docs/use/*.md", dst: /usr/share/doc/unibus/use/, file_info: {mode: 0644}}
  - {src: "docs/operate/*.md", dst: /usr/share/doc/unibus/operate/, file_info: {mode: 0644}}
  - {src: "docs/reference/*.md", dst: /usr/share/doc/unibus/reference/, file_info: {mode: 0644}}
  - {src: "docs/security/*.md", dst: /usr/share/doc/unibus/security/, file_info: {mode: 0644}}
  - {src: "docs/security/decisions/*.md", dst: /usr/share/doc/unibus/security/decisions/, file_info: {mode: 0644}}
  - {src: NEWS.md, dst: /usr/share/doc/unibus/NEWS.md, file_info: {mode: 0644}}
  - {src: "${STAGE}/copyright", dst: /usr/share/doc/unibus/copyright, file_info: {mode: 0644}}
  - {src: deploy/nats/nodes.env.example, dst: /usr/share/doc/unibus/examples/nodes.env, file_info: {mode: 0644}}
scripts:
  preinstall: deploy/package/preinstall.sh
  postinstall: deploy/package/postinstall.sh
  preremove: deploy/package/preremove.sh
  postremove: deploy/package/postremove.sh

# The package for clients. build.sh appends common.yaml.
name: unibusctl
description: |-
  client of the unibus message bus
  unibusctl with its guides, and units for its pager, forwarder and proxy. It
  contains no server. Nodes and unibusctl local need the package unibus instead.
recommends:
  - ca-certificates
conflicts:
  - unibus
overrides:
  deb:
    replaces: [unibus]
scripts:
  postinstall: ${STAGE}/postinstall.sh
  preremove: ${STAGE}/preremove.sh
  postremove: ${STAGE}/postremove.sh
contents:
  - {src: deploy/systemd/unibus-call@.service, dst: /usr/lib/systemd/system/unibus-call@.service, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-forward@.service, dst: /usr/lib/systemd/system/unibus-forward@.service, file_info: {mode: 0644}}
  - {src: deploy/systemd/unibus-proxy@.service, dst: /usr/lib/systemd/system/unibus-proxy@.service, file_info: {mode: 0644}}
  - {src: "${STAGE}/sysusers.conf", dst: /usr/lib/sysusers.d/unibusctl.conf, file_info: {mode: 0644}}
  - {src: "${STAGE}/tmpfiles.conf", dst: /usr/lib/tmpfiles.d/unibusctl.conf, file_info: {mode: 0644}}

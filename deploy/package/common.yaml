  # This continues the contents of unibus.yaml and unibusctl.yaml. STAGE is what build.sh has put together.
  - {src: "${STAGE}/bin/unibusctl", dst: /usr/bin/unibusctl, file_info: {mode: 0755}}
  - {src: "${STAGE}/unibusctl.bash", dst: /usr/share/bash-completion/completions/unibusctl, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibusctl.zsh", dst: /usr/share/zsh/vendor-completions/_unibusctl, file_info: {mode: 0644}, packager: deb}
  - {src: "${STAGE}/unibusctl.zsh", dst: /usr/share/zsh/site-functions/_unibusctl, file_info: {mode: 0644}, packager: rpm}
  - {src: "${STAGE}/unibusctl.fish", dst: /usr/share/fish/vendor_completions.d/unibusctl.fish, file_info: {mode: 0644}}
  - {src: "${STAGE}/unibusctl.1.gz", dst: /usr/share/man/man1/unibusctl.1.gz, file_info: {mode: 0644}}
  - {src: "${STAGE}/docs", dst: /usr/share/doc/unibus, type: tree}
  - {src: "${STAGE}/copyright", dst: "/usr/share/doc/${PACKAGE}/copyright", file_info: {mode: 0644}, packager: deb}
  # rpm installs a licence even where it leaves out documentation.
  - {src: "${STAGE}/copyright", dst: "/usr/share/doc/${PACKAGE}/copyright", type: license, file_info: {mode: 0644}, packager: rpm}
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
release: "1"
section: net
priority: optional
maintainer: unibus <unibus@unibus.internal>
rpm:
  buildhost: unibus.internal # the default is the machine's name, so two machines would make different files

# The version of every program that is not ours, in this place only. GO_VERSION builds releases,
# and everything else takes the Go of the machine.
GO_VERSION            := go1.27.5
# unibusctl reads configurations with this server's parser, so make check compares the version with its go.mod.
NATS_SERVER_VERSION   := v2.15.4
NATSCLI_VERSION       := v0.5.1
GOLANGCI_LINT_VERSION := v2.16.0
GOFUMPT_VERSION       := v0.12.0
GOVULNCHECK_VERSION   := v1.11.0
NATS_EXPORTER_VERSION := v0.20.2
CYCLONEDX_VERSION     := v1.10.0
NFPM_VERSION          := v2.48.0
# Real proxies and a real ntfy, for tests.
FORGE                 := caddy=2.11.2 ntfy=2.17.0 traefik=3.6.12
ETCD_VERSION          := 3.4.16
KUBERNETES_VERSION    := 1.34.3
GITEA_VERSION         := 1.25.4
MINIO_VERSION         := 2025.01.20.14.49.07
RABBITMQ_VERSION      := 4.2.5
RCLONE_VERSION        := 1.73.3
SEAWEEDFS_VERSION     := 4.18
AXE                   := axe-core@4.14.2
NATS_BROWSER          := @nats-io/nats-core@3.5.0 esbuild@0.28.2
NATS_JS               := @nats-io/transport-node@3.5.0 @nats-io/jetstream@3.5.0 nats@2.29.3

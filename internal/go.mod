module unibus.internal/internal

go 1.27.0

require (
	github.com/go-jose/go-jose/v4 v4.1.9
	github.com/nats-io/nats.go v1.56.0
	github.com/nats-io/nkeys v1.0.0
	unibus.internal/bus v0.0.0
)

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/coder/websocket v1.8.17 // indirect
	github.com/coreos/go-oidc/v3 v3.22.0 // indirect
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/nats-io/nuid v1.0.1 // indirect
	github.com/tidwall/btree v1.8.2 // indirect
	golang.org/x/crypto v0.62.0 // indirect
	golang.org/x/oauth2 v0.38.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)

replace unibus.internal/bus => ../bus

# Run by `make check` in every module. The rules behind the bans are in ARCHITECTURE.md.
# test/style checks the rules of style that these linters cannot.
version: "2"

# There is no timeout: .ci/run gives the linter only the processor time that the tests leave.

linters:
  default: none
  enable:
    - bodyclose
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - govet
    - misspell
    - nolintlint
    - sloglint
    - staticcheck
  settings:
    misspell:
      ignore-rules:
        - noteable # GitLab's word
    govet:
      enable:
        - lostcancel
        - nilness
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*unibus.internal/cli/unibusctl/internal/term.Console).Printf
        - (*unibus.internal/cli/unibusctl/internal/term.Console).PrintText
        - (*unibus.internal/cli/unibusctl/internal/term.Console).Reportf
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for a condition, with a deadline
        - pattern: ^fmt\.Print(f|ln)?$
          msg: write to an injected writer, or log with slog
        - pattern: ^context\.(Background|TODO)$
          msg: take the context from the caller
    depguard:
      rules:
        nats-server:
          files: ["!**/test/**"]
          list-mode: lax
          allow:
            - github.com/nats-io/nats-server/v2/conf$
          deny:
            - pkg: github.com/nats-io/nats-server
              desc: the server is never embedded; tests run the stock binary
        nats-server-conf:
          files: ["!**/cli/unibusctl/internal/ops/lint/*.go", "!**/test/**"]
          deny:
            - pkg: github.com/nats-io/nats-server/v2/conf
              desc: only cli/unibusctl/internal/ops/lint parses the configuration of nats-server (docs/security/decisions/api.md)
        jwt:
          files: ["!**/services/authcallout/**", "!**/test/**"]
          deny:
            - pkg: github.com/nats-io/jwt
              desc: only the auth service issues JWTs
        sys:
          files: ["**/bus/sys/**"]
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/sys imports only the root package bus
        http:
          files: ["!**/services/membership/**"]
          deny:
            - pkg: github.com/go-chi/chi
              desc: the HTTP API lives in services/membership
            - pkg: github.com/danielgtaylor/huma
              desc: the HTTP API lives in services/membership
        cli:
          files: ["!**/cli/unibusctl/*.go", "!**/cli/unibusctl/internal/term/*.go"]
          deny:
            - pkg: github.com/urfave/cli
              desc: only package main and term parse command lines; the other packages take options
        term:
          files: ["**/cli/unibusctl/internal/term/*.go"]
          deny:
            - pkg: unibus.internal/cli
              desc: term imports no other package of unibusctl
            - pkg: unibus.internal/bus/
              desc: term imports only the root package bus, for its errors
        # Access, audit and files build on bus/stream. If it imported them,
        # each would depend on all the others.
        stream:
          files: ["**/bus/stream/*.go"]
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/stream imports only the root package bus; pass in what it needs
        # bus/change builds on bus/lease, and bus/lease on bus/access.
        access:
          files: ["**/bus/access/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/stream
            - unibus.internal/bus/internal/probes
            - unibus.internal/bus/internal/transition
            - unibus.internal/bus/access/accesstest
            - unibus.internal/bus/access$
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/access decides from the records that it is given
            - pkg: github.com/nats-io/nats.go
              desc: bus/access makes no requests
            - pkg: sync
              desc: bus/access has no locks; a Table that others read never changes
        lease:
          files: ["**/bus/lease/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/access
            - unibus.internal/bus/internal/quorum
            - unibus.internal/bus/stream
            - unibus.internal/bus/sys
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/lease imports only access, quorum, stream and sys, and nothing that changes records
        change:
          files: ["**/bus/change/*.go", "**/bus/roomkeys/*.go"]
          deny:
            - pkg: unibus.internal/bus/files
              desc: files of rooms build on bus/change, not the other way round
            - pkg: unibus.internal/bus/history
              desc: access never depends on the messages of a room
            - pkg: unibus.internal/bus/rescue
              desc: bus/rescue builds on bus/change, not the other way round
        # A wrong setting, sequence or timeout of JetStream gives stale results,
        # so only few packages use it directly.
        jetstream:
          files: ["!**/bus/{stream,replica,lease,change,rescue,audit,files,history}/*.go", "!**/services/membership/recorder/*.go", "!**/cli/unibusctl/internal/data/convert/*.go", "!**/test/**",
            # These keep records that no decision depends on.
            "!**/services/membership/internal/shareaudit/bucket.go",
            "!**/internal/backups/record.go",
            # These manage the consumers of users, and define no stream.
            "!**/services/membership/internal/queues/*.go", "!**/cli/unibusctl/internal/data/backup/*cursors.go", "!**/bus/client/{queue,jetstream_api,last_value}.go"]
          deny:
            - pkg: github.com/nats-io/nats.go/jetstream
              desc: use bus/stream, or a package that builds on it
        admin:
          files: ["!**/bus/admin/**", "!**/services/membership/**", "!**/cli/unibusctl/**", "!**/test/**"]
          deny:
            - pkg: unibus.internal/bus/admin
              desc: only the membership service and unibusctl use bus/admin
        client:
          files: ["**/bus/client/**"]
          deny:
            - pkg: unibus.internal/bus/access
              desc: the SDK uses the API and rooms, and never reads the records
            - pkg: unibus.internal/bus/lease
              desc: the SDK uses the API and rooms, and never reads the records
        # The audit log records what the other packages do, so it must not call them
        # or wait for them.
        audit:
          files: ["**/bus/audit/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/stream
            - unibus.internal/bus/replica
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/audit imports only bus, bus/stream and bus/replica
        # The packages of unibusctl are layers, and each may import only those before it:
        # term, nodes, pki, nodeconf, lint, deploy and doctor, rollout.
        nodes:
          files: ["**/cli/unibusctl/internal/ops/nodes/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
          deny:
            - pkg: unibus.internal/cli
              desc: nodes imports only term
        pki:
          files: ["**/cli/unibusctl/internal/ops/pki/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/ops/nodes
          deny:
            - pkg: unibus.internal/cli
              desc: pki imports only term and nodes; deploy installs its files
            - pkg: net/http
              desc: pki opens no connections
            - pkg: crypto/tls
              desc: pki opens no connections
        deploy:
          files: ["**/cli/unibusctl/internal/ops/deploy/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/ops/rollout
              desc: deploy installs files and restarts nothing
            - pkg: unibus.internal/cli/unibusctl/internal/ops/doctor
              desc: deploy must work while the cluster is down
            - pkg: github.com/nats-io/nats.go
              desc: deploy must work while the cluster is down
        rollout:
          files: ["**/cli/unibusctl/internal/ops/rollout/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/data/backup
              desc: a rollout changes nodes, never records
            - pkg: unibus.internal/bus/admin
              desc: a rollout changes nodes, never records
        nodeconf:
          files: ["**/cli/unibusctl/internal/ops/nodeconf/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/ops/nodes
            - unibus.internal/cli/unibusctl/internal/ops/pki
          deny:
            - pkg: unibus.internal/cli
              desc: nodeconf imports only term, nodes and pki; deploy installs its files
        lint:
          files: ["**/cli/unibusctl/internal/ops/lint/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/ops/nodes
            - unibus.internal/cli/unibusctl/internal/ops/pki
            - unibus.internal/cli/unibusctl/internal/ops/nodeconf
          deny:
            - pkg: unibus.internal/cli
              desc: lint checks files only, and imports only term, nodes, pki and nodeconf
        doctor:
          files: ["**/cli/unibusctl/internal/ops/doctor/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/ops/deploy
              desc: doctor changes no node
            - pkg: unibus.internal/cli/unibusctl/internal/ops/rollout
              desc: rollout may use doctor, not the other way round
        streamio:
          files: ["**/cli/unibusctl/internal/data/streamio/*.go"]
          deny:
            - pkg: unibus.internal/cli
              desc: backup and migrate build on streamio, which knows neither's files
        backup:
          files: ["**/cli/unibusctl/internal/data/backup/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/ops/nodes
              desc: a backup reads records and rooms, and needs no access to nodes
            - pkg: unibus.internal/cli/unibusctl/internal/ops/pki
              desc: a backup reads records and rooms, and needs no access to nodes
        ui:
          files: ["**/cli/unibusctl/internal/ui/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/consequence
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/rooms/alerts
            - unibus.internal/cli/unibusctl/internal/rooms/messaging
            - unibus.internal/cli/unibusctl/internal/ops/nodes
            - unibus.internal/cli/unibusctl/internal/selftest
          deny:
            - pkg: unibus.internal/cli
              desc: the web UI only reads the health of nodes, and imports only term, consequence, alerts, messaging, nodes and selftest
            - pkg: unibus.internal/bus/lease
              desc: the web UI acts as a user, through the API and the SDK
            - pkg: unibus.internal/bus/stream
              desc: the web UI acts as a user, through the API and the SDK
        unibusctl:
          files: ["**/cli/unibusctl/*.go", "!**/*_test.go"]
          deny:
            - pkg: crypto/tls
              desc: package main opens backends and no other connection
            - pkg: crypto/x509
              desc: package main reads no certificate; pki and join do
            - pkg: os/exec
              desc: package main runs no program; supervisor, lint and nodes do
        messaging:
          files: ["**/cli/unibusctl/internal/rooms/messaging/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/rooms/alerts
            - unibus.internal/cli/unibusctl/internal/rooms/forward
            - unibus.internal/cli/unibusctl/internal/supervisor
            - unibus.internal/bus/client$
          deny:
            - pkg: unibus.internal/cli
              desc: messaging imports no package that administers nodes
            - pkg: unibus.internal/bus/
              desc: messaging acts as a user, through the SDK
        pager:
          files: ["**/cli/unibusctl/internal/rooms/pager/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/rooms/alerts
            - unibus.internal/cli/unibusctl/internal/rooms/forward
            - unibus.internal/cli/unibusctl/internal/rooms/messaging
            - unibus.internal/cli/unibusctl/internal/rooms/ntfy
            - unibus.internal/bus/client$
          deny:
            - pkg: unibus.internal/cli
              desc: pager imports no package that administers nodes
            - pkg: unibus.internal/bus/
              desc: pager acts as a user, through the SDK
        as-a-user:
          files: ["**/cli/unibusctl/{alerts,join,messaging,pager,term,ui}/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/internal/jsapi
            - unibus.internal/internal/wildcard
          deny:
            - pkg: unibus.internal/internal
              desc: these packages act as a user, and never ask nats-server with the keys of a node
        join:
          files: ["**/cli/unibusctl/internal/join/*.go"]
          deny:
            - pkg: unibus.internal/bus/admin
              desc: a new user has only an invite, and uses the API
            - pkg: unibus.internal/bus/stream
              desc: a new user has only an invite, and uses the API
        access-file:
          files: ["**/cli/unibusctl/internal/access/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
            - unibus.internal/cli/unibusctl/internal/consequence
          deny:
            - pkg: unibus.internal/cli
              desc: an access file is applied through admin.Admin, with or without --direct
            - pkg: unibus.internal/bus/change
              desc: an access file is applied through admin.Admin, with or without --direct
        alerts:
          files: ["**/cli/unibusctl/internal/rooms/alerts/*.go", "!**/*_test.go"]
          deny:
            - pkg: context
              desc: alerts are computed from a room's messages alone, without I/O
            - pkg: os
              desc: alerts are computed from a room's messages alone, without I/O
            - pkg: unibus.internal/cli
              desc: alerts are computed from a room's messages alone, without I/O
        migrate:
          files: ["**/cli/unibusctl/internal/data/migrate/{oldconf,plan}/*.go"]
          deny:
            - pkg: github.com/nats-io/nats.go
              desc: a plan is made from files and from the usage that it is given, and connects to nothing that they name
            - pkg: net/http
              desc: a plan is made from files and from the usage that it is given, and connects to nothing that they name
        importer:
          files: ["**/cli/unibusctl/internal/data/importer/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/term
          deny:
            - pkg: unibus.internal/cli
              desc: importer imports only term and the module bus
    nolintlint:
      require-explanation: true
      require-specific: true
    sloglint:
      no-global: all
      static-msg: true
      kv-only: true
  exclusions:
    rules:
      - path: (^|/)main\.go$
        text: context\.Background
        linters: [forbidigo]
      - path: _test\.go$
        text: context\.Background
        linters: [forbidigo]
      # Building the programs under test belongs to no single test's context;
      # namespaces are removed when it has ended, and a nats.CustomDialer has none.
      - path: cluster/(binaries|network|stock)\.go$
        text: context\.Background
        linters: [forbidigo]
      - path: cmd/.*\.go$
        text: fmt\.Print
        linters: [forbidigo]
      # Released backups have blocks in S2, and their operators may have X25519 keys of age.
      - path: (backup\.go|backup/.*\.go|bench/growth_test\.go)$
        text: SA1019.*(s2\.Encode|age\.ParseRecipients|age\.GenerateX25519Identity)
        linters: [staticcheck]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

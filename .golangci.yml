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
    - ineffassign
    - misspell
    - nolintlint
    - sloglint
    - staticcheck
    - unused
  settings:
    misspell:
      ignore-rules:
        - noteable # GitLab's word
        - mosquitto # the MQTT clients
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
        - (unibus.internal/cli/unibusctl/internal/dialog.Printer).Printf
        - (unibus.internal/cli/unibusctl/internal/dialog.Printer).PrintText
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for a condition, with a deadline
        - pattern: ^fmt\.Print(f|ln)?$
          msg: write to an injected writer, or log with slog
        - pattern: ^context\.(Background|TODO)$
          msg: take the context from the caller
        - pattern: ^remote\.TakeLock$
          msg: nodes change only through operation.Run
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
              desc: only cli/unibusctl/internal/ops/lint parses the configuration of nats-server (docs/design/decisions/api.md)
        jwt:
          files: ["!**/services/authcallout/**", "!**/test/**"]
          deny:
            - pkg: github.com/nats-io/jwt
              desc: only the auth service issues JWTs
        sys:
          files: ["**/bus/sys/**"]
          list-mode: lax
          allow:
            - unibus.internal/bus/internal/nkey/nkeytest
          deny:
            - pkg: unibus.internal/bus/
              desc: internal/natsd/sys imports only the root package bus
        http:
          files: ["!**/services/membership/**"]
          deny:
            - pkg: github.com/go-chi/chi
              desc: the HTTP API lives in services/membership
            - pkg: github.com/danielgtaylor/huma
              desc: the HTTP API lives in services/membership
        cli:
          files: ["!**/cli/unibusctl/*.go", "!**/cli/unibusctl/internal/cmd/**", "!**/cli/unibusctl/internal/term/*.go"]
          deny:
            - pkg: github.com/urfave/cli
              desc: only the commands and term parse command lines; the other packages take options
        # Access, audit and files build on internal/natsd/stream. If it imported them,
        # each would depend on all the others.
        stream:
          files: ["**/bus/stream/*.go"]
          deny:
            - pkg: unibus.internal/bus/
              desc: internal/natsd/stream imports only the root package bus; pass in what it needs
        # internal/control/change builds on internal/control/lease, and internal/control/lease on internal/control/access.
        access:
          files: ["**/bus/access/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/internal/natsd/stream
            - unibus.internal/internal/control/probes
            - unibus.internal/internal/control/transition
            - unibus.internal/internal/control/access/accesstest
            - unibus.internal/internal/control/access$
          deny:
            - pkg: unibus.internal/bus/
              desc: internal/control/access decides from the records that it is given
            - pkg: github.com/nats-io/nats.go
              desc: internal/control/access makes no requests
            - pkg: sync
              desc: internal/control/access has no locks; a Table that others read never changes
        lease:
          files: ["**/bus/lease/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/internal/control/access
            - unibus.internal/internal/control/quorum
            - unibus.internal/internal/natsd/stream
            - unibus.internal/internal/natsd/sys
          deny:
            - pkg: unibus.internal/bus/
              desc: internal/control/lease imports only access, quorum, stream and sys, and nothing that changes records
        change:
          files: ["**/bus/change/*.go", "**/bus/roomkeys/*.go"]
          deny:
            - pkg: unibus.internal/internal/room/files
              desc: files of rooms build on internal/control/change, not the other way round
            - pkg: unibus.internal/internal/room/history
              desc: access never depends on the messages of a room
            - pkg: unibus.internal/internal/control/rescue
              desc: internal/control/rescue builds on internal/control/change, not the other way round
        # A wrong setting, sequence or timeout of JetStream gives stale results,
        # so only few packages use it directly.
        jetstream:
          files: ["!**/bus/{stream,replica,lease,change,rescue,audit,files,history}/*.go", "!**/services/membership/recorder/*.go", "!**/cli/unibusctl/internal/data/convert/*.go", "!**/test/**",
            # These keep records that no decision depends on.
            "!**/services/membership/internal/shareaudit/bucket.go",
            "!**/internal/backups/record.go",
            # These only read the settings and state of streams.
            "!**/services/membership/internal/gateway/stream_info.go", "!**/services/membership/internal/streamaudit/settings.go",
            # These manage the consumers of users, and define no stream.
            "!**/services/membership/internal/queues/*.go", "!**/cli/unibusctl/internal/data/backup/*cursors.go", "!**/bus/client/{queue,queue_quorum,jetstream_api,last_value}.go"]
          deny:
            - pkg: github.com/nats-io/nats.go/jetstream
              desc: use internal/natsd/stream, or a package that builds on it
        # internal/control/rescue, which only those two use, reads the actions that internal/control/admin logs.
        admin:
          files: ["!**/bus/{admin,rescue}/**", "!**/services/membership/**", "!**/cli/unibusctl/**", "!**/test/**"]
          deny:
            - pkg: unibus.internal/internal/control/admin
              desc: only the membership service and unibusctl use internal/control/admin
        client:
          files: ["**/bus/client/**"]
          deny:
            - pkg: unibus.internal/internal/control/access
              desc: the SDK uses the API and rooms, and never reads the records
            - pkg: unibus.internal/internal/control/lease
              desc: the SDK uses the API and rooms, and never reads the records
        # The audit log records what the other packages do, so it must not call them
        # or wait for them.
        audit:
          files: ["**/bus/audit/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/internal/natsd/stream
            - unibus.internal/internal/natsd/replica
            - unibus.internal/bus/internal/nkey # for the keys of its tests
          deny:
            - pkg: unibus.internal/bus/
              desc: internal/control/audit imports only bus, internal/natsd/stream and internal/natsd/replica
        # The folders of unibusctl are layers: cmd, then ops and data, then the rest.
        commands:
          files: ["**/cli/unibusctl/internal/**", "!**/cli/unibusctl/internal/cmd/**"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/cmd
              desc: the packages below the commands take options, and know no flags or settings
        command-groups:
          files: ["**/cli/unibusctl/internal/cmd/**"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/cmd/cmdutil
            - unibus.internal/cli/unibusctl/internal/cmd/cmdtest
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/cmd/
              desc: only package main imports groups of commands; what two of them share belongs in cmdutil
        thin-commands:
          files: ["**/cli/unibusctl/*.go", "**/cli/unibusctl/internal/cmd/**", "!**/*_test.go"]
          deny:
            - pkg: crypto/tls
              desc: commands open backends and no other connection
            - pkg: crypto/x509
              desc: commands read no certificate; pki and join do
            - pkg: os/exec
              desc: commands run no program; supervisor, lint and remote do
        as-a-user:
          files: ["**/cli/unibusctl/internal/{rooms,join,streamclient,term,ui}/**"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/internal/ops/nodes # the web UI shows their health
            - unibus.internal/cli/unibusctl/internal/ops/inventory # for addresses
            - unibus.internal/cli/unibusctl/internal/ops/pki # join checks the CA
            - unibus.internal/internal/account/applimit
            - unibus.internal/internal/health/condition # only a table of codes
            - unibus.internal/internal/health/healthz # only the types of a public response
            - unibus.internal/internal/natsd/jsapi
            - unibus.internal/bus/wire/wildcard
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/ops
              desc: these packages act as a user, through the API and the SDK
            - pkg: unibus.internal/cli/unibusctl/internal/data
              desc: these packages act as a user, through the API and the SDK
            - pkg: unibus.internal/internal
              desc: these packages never ask nats-server with the keys of a node
            - pkg: unibus.internal/internal/control/lease
              desc: these packages never read the records
        offline:
          files: ["**/cli/unibusctl/internal/ops/{inventory,pki,nodeconf,deploy}/*.go", "**/cli/unibusctl/internal/data/migrate/{oldconf,plan}/*.go"]
          deny:
            - pkg: github.com/nats-io/nats.go
              desc: these packages work from files, also while the cluster is down
            - pkg: net/http
              desc: these packages work from files, also while the cluster is down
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
        text: context\.Background|TakeLock
        linters: [forbidigo]
      # Building the programs under test belongs to no single test's context;
      # namespaces are removed when it has ended, and a nats.CustomDialer has none.
      - path: cluster/(binaries|network|stock)\.go$
        text: context\.Background
        linters: [forbidigo]
      - path: (^|test/)cmd/.*\.go$
        text: fmt\.Print
        linters: [forbidigo]
      # Released backups have blocks in S2, and their operators may have X25519 keys of age.
      - path: (backup\.go|backup/.*\.go|bench/growth_test\.go)$
        text: SA1019.*(s2\.Encode|age\.ParseRecipients|age\.GenerateX25519Identity)
        linters: [staticcheck]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

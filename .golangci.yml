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
        # The modules keep the SDK apart from the product, and Go's rule for internal directories keeps the programs apart.
        sdk:
          files: ["**/bus/internal/**", "**/bus/wire/**", "!$test"]
          deny:
            - pkg: unibus.internal/bus/client
              desc: bus/client builds on these packages
        natsd:
          files: ["**/internal/natsd/**", "!$test"]
          list-mode: lax
          allow:
            - unibus.internal/internal/natsd/
            - unibus.internal/internal/atomicfile
            - unibus.internal/internal/tick
            - unibus.internal/internal/wording
          deny:
            - pkg: unibus.internal/internal/
              desc: internal/natsd knows nats-server, and nothing about users or rooms
        control:
          files: ["**/internal/control/**", "!$test"]
          list-mode: lax
          allow:
            - unibus.internal/internal/control/
            - unibus.internal/internal/natsd/
            - unibus.internal/internal/hook
            - unibus.internal/internal/atomicfile
            - unibus.internal/internal/tick
            - unibus.internal/internal/wording
          deny:
            - pkg: unibus.internal/internal/
              desc: the other packages build on internal/control
        rules:
          files: ["**/internal/control/{natsperm,record,ssorule,impact,transition,access}/*.go", "!$test"]
          list-mode: lax
          allow:
            - unibus.internal/internal/control/doctoruser
            - unibus.internal/internal/control/natsperm
            - unibus.internal/internal/control/record
            - unibus.internal/internal/control/ssorule
            - unibus.internal/internal/control/transition
            - unibus.internal/internal/natsd/stream
          deny:
            - pkg: unibus.internal/internal/
              desc: these packages decide from the records that they are given
            - pkg: github.com/nats-io/nats.go
              desc: these packages make no requests
            - pkg: sync
              desc: these packages have no locks; a Table that others read never changes
        lease:
          files: ["**/internal/control/lease/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/internal/control/access
            - unibus.internal/internal/control/quorum
            - unibus.internal/internal/control/record
          deny:
            - pkg: unibus.internal/internal/control/
              desc: package lease imports nothing that changes records
        audit:
          files: ["**/internal/control/audit/*.go"]
          deny:
            - pkg: unibus.internal/internal/control/
              desc: the audit log records what the other packages do, so it must not call them or wait for them
        admin:
          files: ["**/internal/{control,room,account,backup,health}/**", "**/services/authcallout/**"]
          deny:
            - pkg: unibus.internal/internal/control/admin
              desc: only the membership service and unibusctl use package admin
        # A wrong setting, sequence or timeout of JetStream gives stale results,
        # so only few packages use it directly.
        jetstream:
          files: ["!**/internal/natsd/**", "!**/internal/room/**", "!**/internal/control/{lease,change,rescue,audit}/*.go", "!**/test/**",
            "!**/services/membership/internal/rooms/recorder/*.go", "!**/cli/unibusctl/internal/data/convert/*.go",
            # These keep records that no decision depends on.
            "!**/shareaudit/bucket.go", "!**/backups/record.go",
            # These only read the settings and state of streams.
            "!**/gateway/stream_info.go", "!**/streamaudit/settings.go",
            # These manage the consumers of users, and define no stream.
            "!**/rooms/queues/*.go", "!**/data/backup/*cursors.go", "!**/bus/client/{queue,queue_quorum,jetstream_api,last_value}.go"]
          deny:
            - pkg: github.com/nats-io/nats.go/jetstream
              desc: use internal/natsd/stream, or a package that builds on it
        # The folders of unibusctl are layers: cmd, then ops and data, then the rest.
        commands:
          files: ["**/cli/unibusctl/internal/**", "!**/cli/unibusctl/internal/cmd/**"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/cmd
              desc: the packages below the commands take options, and know no flags or settings
        terminal:
          files: ["**/cli/unibusctl/internal/**", "!**/cli/unibusctl/internal/cmd/**", "!$test", "!**/localtest/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/term
              desc: the packages below the commands report through package dialog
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
            - unibus.internal/internal/natsd/jsapi # only types
          deny:
            - pkg: unibus.internal/cli/unibusctl/internal/ops
              desc: these packages act as a user, through the API and the SDK
            - pkg: unibus.internal/cli/unibusctl/internal/data
              desc: these packages act as a user, through the API and the SDK
            - pkg: unibus.internal/internal/natsd
              desc: these packages never ask nats-server with the keys of a node
            - pkg: unibus.internal/internal/backup
              desc: these packages never ask nats-server with the keys of a node
            - pkg: unibus.internal/internal/control/access
              desc: these packages never read the records
            - pkg: unibus.internal/internal/control/admin
              desc: these packages never read the records
            - pkg: unibus.internal/internal/control/change
              desc: these packages never read the records
            - pkg: unibus.internal/internal/control/lease
              desc: these packages never read the records
            - pkg: unibus.internal/internal/control/rescue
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
      # These groups run the steps of cluster commands (apply, fetch, open a cluster) as part of their own.
      - path: internal/cmd/(backupcmd|keycmd|setupcmd)/
        text: cmd/clustercmd' is not allowed from list 'command-groups'
        linters: [depguard]
      # Setting up or recovering a cluster runs the backup and restore commands, with their flags.
      - path: internal/cmd/setupcmd/
        text: cmd/backupcmd' is not allowed from list 'command-groups'
        linters: [depguard]
      # Copying a B-tree also writes to the original, in a field that no reader uses, so Table.Clone takes a lock.
      - path: internal/control/access/(fork|table)\.go$
        text: import 'sync' is not allowed from list 'rules'
        linters: [depguard]
      # Released backups have blocks in S2, and their operators may have X25519 keys of age.
      - path: (backup\.go|backup/.*\.go|bench/growth_test\.go)$
        text: SA1019.*(s2\.Encode|age\.ParseRecipients|age\.GenerateX25519Identity)
        linters: [staticcheck]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

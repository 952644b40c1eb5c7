# Run by `make check` in every module. The rules behind the bans are in CONTRIBUTING.md.
version: "2"

run:
  timeout: 5m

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
        - (*unibus.internal/cli/unibusctl/term.Console).Printf
        - (*unibus.internal/cli/unibusctl/term.Console).PrintText
        - (*unibus.internal/cli/unibusctl/term.Console).Reportf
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
          files: ["!**/cli/unibusctl/lint/*.go", "!**/test/**"]
          deny:
            - pkg: github.com/nats-io/nats-server/v2/conf
              desc: only the linter of configurations reads them (docs/security/decisions/api.md)
        jwt:
          files: ["!**/services/authcallout/**", "!**/test/**"]
          deny:
            - pkg: github.com/nats-io/jwt
              desc: only authcallout mints credentials
        sys:
          files: ["**/bus/sys/**"]
          deny:
            - pkg: unibus.internal/bus/
              desc: the wire forms of nats-server stand on the ground floor; bus/sys imports bus only
        http:
          files: ["!**/services/membership/**"]
          deny:
            - pkg: github.com/go-chi/chi
              desc: the HTTP API lives in services/membership
            - pkg: github.com/danielgtaylor/huma
              desc: the HTTP API lives in services/membership
        cli:
          files: ["!**/cli/unibusctl/*.go", "!**/cli/unibusctl/term/*.go"]
          deny:
            - pkg: github.com/urfave/cli
              desc: package main of unibusctl reads flags, and its crafts take options
        term:
          files: ["**/cli/unibusctl/term/*.go"]
          deny:
            - pkg: unibus.internal/cli
              desc: the console knows no command
            - pkg: unibus.internal/bus/
              desc: of unibus the console knows the errors only
        # Access, audit and files stand on the streams: if these knew their records,
        # all of them would hang together.
        stream:
          files: ["**/bus/stream/*.go"]
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/stream imports bus alone; pass in what it has to know
        # Who may do what, the proof that it is current, and changes stand on each other in
        # this order.
        access:
          files: ["**/bus/access/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/stream
            - unibus.internal/bus/internal/transition
            - unibus.internal/bus/access/accesstest
            - unibus.internal/bus/access$
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/access answers from records that it is given
            - pkg: github.com/nats-io/nats.go
              desc: bus/access asks nobody
            - pkg: sync
              desc: bus/access has no locks; a Table that others read never changes
        lease:
          files: ["**/bus/lease/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/access
            - unibus.internal/bus/stream
            - unibus.internal/bus/sys
          deny:
            - pkg: unibus.internal/bus/
              desc: a proof knows records and servers, and nobody who changes them
        change:
          files: ["**/bus/change/*.go", "**/bus/roomkeys/*.go"]
          deny:
            - pkg: unibus.internal/bus/files
              desc: files of rooms build on bus/change, not the other way round
            - pkg: unibus.internal/bus/history
              desc: what rooms say decides nothing about access
            - pkg: unibus.internal/bus/rescue
              desc: a rescue makes changes, not the other way round
        # Settings, sequences and timeouts of JetStream decide whether an answer is
        # true. Few places may get them wrong.
        jetstream:
          files: ["!**/bus/{stream,replica,lease,change,rescue,audit,files,history}/*.go", "!**/services/membership/recorder/*.go", "!**/cli/unibusctl/convert/*.go", "!**/test/**",
            # These manage the consumers of users, and define no stream.
            "!**/services/membership/internal/queues/*.go", "!**/cli/unibusctl/backup/*cursors.go", "!**/bus/client/{queue,jetstream_api,last_value}.go"]
          deny:
            - pkg: github.com/nats-io/nats.go/jetstream
              desc: ask bus/stream, or a package that builds on it
        admin:
          files: ["!**/bus/admin/**", "!**/services/membership/**", "!**/cli/unibusctl/**", "!**/test/**"]
          deny:
            - pkg: unibus.internal/bus/admin
              desc: only the API and unibusctl administer; what is below does not know them
        client:
          files: ["**/bus/client/**"]
          deny:
            - pkg: unibus.internal/bus/access
              desc: the SDK speaks to the API and to rooms, never to the records
            - pkg: unibus.internal/bus/lease
              desc: the SDK speaks to the API and to rooms, never to the records
        # The audit records what the rest does: it must not be able to ask the rest,
        # nor wait for it.
        audit:
          files: ["**/bus/audit/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/bus/stream
            - unibus.internal/bus/replica
          deny:
            - pkg: unibus.internal/bus/
              desc: bus/audit imports bus, bus/stream and bus/replica alone
        # The crafts of unibusctl stand in a row, and each may import those before it:
        # term, nodes, pki, nodeconf, lint, deploy and doctor, rollout.
        nodes:
          files: ["**/cli/unibusctl/nodes/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
          deny:
            - pkg: unibus.internal/cli
              desc: a node is reached, whatever it is reached for
        pki:
          files: ["**/cli/unibusctl/pki/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/nodes
          deny:
            - pkg: unibus.internal/cli
              desc: certificates are files; how they get to a node is another matter
            - pkg: net/http
              desc: pki speaks with nobody
            - pkg: crypto/tls
              desc: pki speaks with nobody
        deploy:
          files: ["**/cli/unibusctl/deploy/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/rollout
              desc: a deployment brings files and restarts nothing
            - pkg: unibus.internal/cli/unibusctl/doctor
              desc: a deployment brings files to a cluster that need not run
            - pkg: github.com/nats-io/nats.go
              desc: a deployment brings files to a cluster that need not run
        rollout:
          files: ["**/cli/unibusctl/rollout/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/backup
              desc: a rollout changes nodes, never records
            - pkg: unibus.internal/bus/admin
              desc: a rollout changes nodes, never records
        nodeconf:
          files: ["**/cli/unibusctl/nodeconf/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/nodes
            - unibus.internal/cli/unibusctl/pki
          deny:
            - pkg: unibus.internal/cli
              desc: a configuration is rendered without knowing how it gets to its node
        lint:
          files: ["**/cli/unibusctl/lint/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/nodes
            - unibus.internal/cli/unibusctl/pki
            - unibus.internal/cli/unibusctl/nodeconf
          deny:
            - pkg: unibus.internal/cli
              desc: a configuration is judged by its files, before any server has it
        doctor:
          files: ["**/cli/unibusctl/doctor/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/deploy
              desc: an examination changes no node
            - pkg: unibus.internal/cli/unibusctl/rollout
              desc: the gate of a rollout may ask doctor, never the other way round
        backup:
          files: ["**/cli/unibusctl/backup/*.go"]
          deny:
            - pkg: unibus.internal/cli/unibusctl/nodes
              desc: a backup knows records and rooms, and no node
            - pkg: unibus.internal/cli/unibusctl/pki
              desc: a backup knows records and rooms, and no node
        ui:
          files: ["**/cli/unibusctl/ui/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/alerts
            - unibus.internal/cli/unibusctl/messaging
            - unibus.internal/cli/unibusctl/nodes
          deny:
            - pkg: unibus.internal/cli
              desc: the page asks nodes for their health and changes none
            - pkg: unibus.internal/bus/lease
              desc: the page is a person, who has the API and the SDK
            - pkg: unibus.internal/bus/stream
              desc: the page is a person, who has the API and the SDK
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
          files: ["**/cli/unibusctl/messaging/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/alerts
            - unibus.internal/cli/unibusctl/forward
            - unibus.internal/cli/unibusctl/supervisor
            - unibus.internal/bus/client$
          deny:
            - pkg: unibus.internal/cli
              desc: who talks in rooms knows no node
            - pkg: unibus.internal/bus/
              desc: who talks in rooms is a user, who has the SDK
        pager:
          files: ["**/cli/unibusctl/pager/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
            - unibus.internal/cli/unibusctl/alerts
            - unibus.internal/cli/unibusctl/forward
            - unibus.internal/cli/unibusctl/messaging
            - unibus.internal/cli/unibusctl/ntfy
            - unibus.internal/bus/client$
          deny:
            - pkg: unibus.internal/cli
              desc: the pager knows no node
            - pkg: unibus.internal/bus/
              desc: the pager is a user, who has the SDK
        join:
          files: ["**/cli/unibusctl/join/*.go"]
          deny:
            - pkg: unibus.internal/bus/admin
              desc: a newcomer has no rights yet, and an invite
            - pkg: unibus.internal/bus/stream
              desc: a newcomer has no rights yet, and an invite
        access-file:
          files: ["**/cli/unibusctl/access/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
          deny:
            - pkg: unibus.internal/cli
              desc: a file about access is applied through admin.Admin, whatever is behind it
            - pkg: unibus.internal/bus/change
              desc: a file about access is applied through admin.Admin, whatever is behind it
        alerts:
          files: ["**/cli/unibusctl/alerts/*.go", "!**/*_test.go"]
          deny:
            - pkg: context
              desc: the messages of a room are the only source of its alerts
            - pkg: os
              desc: the messages of a room are the only source of its alerts
            - pkg: unibus.internal/cli
              desc: the messages of a room are the only source of its alerts
        # A craft of unibusctl works for any program that hands it a console.
        importer:
          files: ["**/cli/unibusctl/importer/*.go"]
          list-mode: lax
          allow:
            - unibus.internal/cli/unibusctl/term
          deny:
            - pkg: unibus.internal/cli
              desc: an import knows the console and the bus only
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
      - path: cluster/(binaries|network)\.go$
        text: context\.Background
        linters: [forbidigo]
      - path: cmd/.*\.go$
        text: fmt\.Print
        linters: [forbidigo]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

# The manual as a static site: make site. hooks.py adapts the repository's Markdown files, and checks the result.
site_name: unibus
docs_dir: ../../bin/site-source
site_dir: ../../bin/site
use_directory_urls: false # so that links work without a web server
strict: true
hooks: [hooks.py]
extra_css: [site.css]
extra:
  generator: false
  homepage: index.html
  # The search puts these first: the guide before the reference of the same name, and words that a title lacks.
  keywords:
    use/users.html#audit-log: [audit, SIEM]
    operate/backups.html: [backup, disaster]
    operate/single-sign-on.html: [SSO, OIDC]
    start/concepts.html#high-availability-and-failover: [failover]
    operate/upgrade.html#go-back: [rollback, downgrade]
    use/users.html#take-access-away: [offboarding]

theme:
  name: material
  font: false # the default fonts come from Google
  features: [navigation.sections, navigation.top]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

plugins:
  - search: {separator: '[\s\-/.,:()]+'}

markdown_extensions:
  - tables
  - pymdownx.superfences
  - pymdownx.highlight: {guess_lang: false}
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/name:pymdownx.slugs.gfm # the anchors of a repository browser, which alert rules link to

nav:
  - Overview: index.md
  - Run a cluster:
      - operate/install.md
      - operate/connect.md
      - operate/change.md
      - operate/watch.md
      - operate/recover.md
  - Get started:
      - start/tutorial.md
      - Concepts: start/concepts.md
      - FAQ: start/faq.md
      - start/glossary.md
      - contents.md
  - Run existing NATS programs:
      - use/accounts.md
      - use/watching.md
      - use/account-logins.md
      - use/workload-logins.md
      - use/sharing.md
      - use/account-rights.md
      - use/differences.md
      - use/moving-an-application.md
      - use/proxy.md
  - Manage access:
      - use/users.md
      - use/rooms.md
      - use/topic-permissions.md
      - use/encrypted-rooms.md
      - use/sign-in.md
      - use/fleets.md
      - use/access-as-a-file.md
      - use/ci.md
      - use/web-ui.md
  - Write programs:
      - use/programs.md
      - use/clients.md
      - use/clients-javascript.md
      - use/clients-go.md
      - use/go-sdk.md
      - use/queues.md
      - use/requests.md
      - use/networks.md
  - Handle alerts:
      - use/hooks.md
      - use/alerts.md
      - use/paging.md
  - Set up:
      - operate/requirements.md
      - operate/one-machine.md
      - operate/containers.md
      - operate/single-sign-on.md
      - operate/accounts.md
      - operate/account-streams.md
      - operate/load-balancer.md
      - operate/database-import.md
  - Operate:
      - Troubleshooting: operate/when-something-is-wrong.md
      - operate/monitoring.md
      - operate/backups.md
      - operate/team.md
      - operate/certificates-and-keys.md
      - operate/maintenance.md
      - operate/settings.md
      - operate/upgrade.md
      - NEWS.md
      - operate/uninstall.md
  - Reference:
      - reference/known-limits.md
      - reference/commands.md
      - reference/installation.md
      - reference/install-by-hand.md
      - reference/rollouts.md
      - reference/recovery.md
      - reference/api.md
      - reference/protocol.md
      - reference/jetstream.md
      - reference/jetstream-calls.md
      - reference/core-clients.md
      - reference/message-loss.md
      - reference/account-limits.md
      - reference/metrics.md
      - reference/performance.md
      - reference/storage.md
      - reference/backup.md
      - reference/audit.md
      - reference/encryption.md
      - Deployment files:
          - deploy/systemd/README.md
          - deploy/nats/README.md
          - deploy/haproxy/README.md
          - deploy/monitoring/README.md
          - deploy/package/README.md
  - Security and design:
      - security/threat-model.md
      - security/leases.md
      - Decisions:
          - security/decisions/README.md
          - security/decisions/access.md
          - security/decisions/changes.md
          - security/decisions/connections.md
          - security/decisions/rooms.md
          - security/decisions/gateway.md
          - security/decisions/api.md
          - security/decisions/limits.md
          - security/decisions/nodes.md
      - CONTRIBUTING.md
      - ARCHITECTURE.md

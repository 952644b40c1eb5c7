# Targets for people. The test targets are in test/tests.mk, and the versions of third-party tools in tools.mk.
include tools.mk

SHELL         := bash
.SHELLFLAGS   := -euo pipefail -c
.DEFAULT_GOAL := help

MODULES := bus . test
BIN     := $(CURDIR)/bin
TOOLS   := $(CURDIR)/bin/tools
VERSION := $(shell git describe --tags --match 'v[0-9]*' --always --dirty 2>/dev/null || echo unversioned)

# Every module stands on its own go.mod; go.work is for editors.
export GOWORK := off
# Without the paths of this checkout another one finds here what it has to compile.
# Nor does git decide about the programs: it refuses the checkout of another user, and a new
# file anywhere in the tree would change them all.
# unibusctl has manual pages and suggestions of its own.
export GOFLAGS += -trimpath -buildvcs=false -tags=urfave_cli_no_docs,urfave_cli_no_suggest
# What is built, checked and linted is compiled once; only the race detector needs cgo.
export CGO_ENABLED := 0

# The compiler spends about a tenth of its time collecting garbage. This setting trades that for memory: up to 2 GiB for nats-server.
# Keep it away from clusters, which should run as they do in production.
LESS_GC := GOGC=400
# -w leaves out what only a debugger reads, a quarter of each program. Stack traces
# and profiles need none of it.
GO_BUILD := $(LESS_GC) go build -ldflags "-w -X main.version=$(VERSION)"
# Tests neither need nor see a local cluster or an operator's settings.
CLEAN_ENV = env $$(env | sed -n 's/^\(UNIBUS_[A-Z0-9_]*\)=.*/-u \1/p')
IN_TEST   = cd test && $(CLEAN_ENV) UNIBUS_FULL=1 UNIBUS_TIER=long
# $(call pinned,BINARY,MODULE,VERSION): true if it is there at that version.
pinned  = go version -m $(1) 2>/dev/null | grep -qE '^[[:space:]]+mod[[:space:]]+$(2)[[:space:]]+$(3)[[:space:]]'
# $(call install,DIR,BINARY,PACKAGE,MODULE,VERSION)
install = @$(call pinned,$(1)/$(2),$(4),$(5)) || { echo "install $(2) $(5)"; GOBIN=$(1) $(LESS_GC) go install $(3)@$(5); }
# $(call need,PROGRAM...): install what is missing from Debian, or fail.
need = @test/tools.sh install $(1)
# $(call want,PROGRAM...): the same, but go on without: what needs it says SKIP.
want = $(call need,$(1)) || true

# $(call group,TAG,HEADING): lists the targets whose description begins with [TAG].
group = @printf '\n%s\n' '$(2)'; sed -nE 's/^([a-z-]+):.*\#\# \[$(1)\] (.*)/\1|\2/p' $(MAKEFILE_LIST) | \
	awk -F'|' '{ printf "  make %-15s %s\n", $$1, $$2 }'

.PHONY: help
help: ## [run] Show this list
	$(call group,run,Build and run)
	$(call group,commit,Test a change)
	$(call group,long,Long tests)
	$(call group,area,Long tests of one area)
	$(call group,measure,Measure)
	$(call group,manual,The manual)
	$(call group,release,Release)

.PHONY: build certificates binaries ours
build: certificates binaries ## [run] Build our programs, the pinned nats-server and nats into bin/

certificates:
	$(call want,certificates)

binaries: ours
ifdef WITH_SERVER
	install -C '$(WITH_SERVER)' $(BIN)/nats-server
else
	$(call install,$(BIN),nats-server,github.com/nats-io/nats-server/v2,github.com/nats-io/nats-server/v2,$(NATS_SERVER_VERSION))
endif
	@$(call pinned,$(BIN)/nats,github.com/nats-io/natscli,$(NATSCLI_VERSION)) || { echo "install nats $(NATSCLI_VERSION)"; $(BUILD_NATS); }

# The nats CLI contains nats-server as a library. go install would compile that again, at another patch version, so this builds
# the CLI in a temporary module that requires our version. Releases contain the CLI as go install builds it.
BUILD_NATS = tmp=$$(mktemp -d); trap 'rm -rf $$tmp' EXIT; cd $$tmp; \
	go mod init nats 2>/dev/null; \
	go mod edit -require github.com/nats-io/natscli@$(NATSCLI_VERSION) -require github.com/nats-io/nats-server/v2@$(NATS_SERVER_VERSION); \
	$(LESS_GC) go build -mod=mod -o $(BIN)/nats github.com/nats-io/natscli/nats

ours:
	@mkdir -p $(BIN)
	$(GO_BUILD) -o $(BIN)/unibusctl ./cli/unibusctl
	$(GO_BUILD) -o $(BIN)/unibus-membership ./services/membership
	$(GO_BUILD) -o $(BIN)/unibus-authcallout ./services/authcallout
	cd test && $(GO_BUILD) -o $(BIN)/ ./cmd/unibus-local ./cmd/unibus-load

.PHONY: up down status demo
up: offset build ## [run] Start the local three-node cluster in .run/ (does nothing if it runs)
	@$(BIN)/unibus-local up

# What unibus-local would refuse after the build.
.PHONY: offset
offset:
	@[[ $${UNIBUS_PORT_OFFSET:-0} =~ ^0*([1-9]00)?$$ ]] || { echo "UNIBUS_PORT_OFFSET=$$UNIBUS_PORT_OFFSET is not one of 0, 100, 200, ... 900" >&2; exit 2; }

down: ## [run] Stop the local cluster; its data stays in .run/
	@[[ ! -x $(BIN)/unibus-local ]] || $(BIN)/unibus-local down

status: ## [run] Show the processes of the local cluster; fails unless all are healthy
	@[[ -x $(BIN)/unibus-local ]] || { echo "nothing is built: make up" >&2; exit 3; }
	@$(BIN)/unibus-local status

demo: up ## [run] Walk through the system on the local cluster
	@test/demo.sh

include test/tests.mk

# The build that make bench measures beside this one, by its own benchmarks.
OLDER ?= 2d9b0ef5f
ROUNDS ?= 3
SMALL ?=
bench: ## [measure] Measure a real cluster beside bare servers, RabbitMQ and an older build (SMALL=1 ROUNDS=1: only try it)
	@mkdir -p $(BIN)
	@test/tools.sh conda $(TOOLS) rabbitmq-server $(RABBITMQ_VERSION)
	$(CLEAN_ENV) UNIBUS_BENCH_SMALL=$(SMALL) test/bench/run.sh $(BIN) $(OLDER) $(ROUNDS)

# Programs of an earlier commit live through the same year: make year OF=a62de10
DAYS ?= 250
OF ?=
.PHONY: year
year: ## [measure] A year of a team of 50 in half an hour, and what follows for five years (DAYS=20, OF=COMMIT)
	$(IN_TEST) UNIBUS_YEAR_DAYS=$(DAYS) UNIBUS_YEAR_OF=$(OF) go test -count=1 -v -timeout 90m -run 'TestYear$$' ./bench

# Every fleet scenario needs the packages, so they are built again only if something in them has changed.
PACKAGE_INPUTS = { echo $(VERSION) $(NFPM_VERSION) $${SOURCE_DATE_EPOCH:-}; \
	find $(BIN)/{unibusctl,unibus-membership,unibus-authcallout,nats-server} deploy docs NEWS.md -type f -exec sha256sum {} + | sort; }

.PHONY: package
package: build ## [release] The packages for nodes and for clients, as .deb and .rpm, in bin/package/
	$(call need,git)
	$(call install,$(TOOLS),nfpm,github.com/goreleaser/nfpm/v2/cmd/nfpm,github.com/goreleaser/nfpm/v2,$(NFPM_VERSION))
	@inputs=$$($(PACKAGE_INPUTS) | sha256sum); [[ $$inputs == "$$(cat $(BIN)/package/.inputs 2>/dev/null)" ]] || { \
		rm -rf $(BIN)/package; \
		deploy/package/build.sh $(BIN) $(BIN)/package $(VERSION) $(TOOLS)/nfpm; \
		echo "$$inputs" >$(BIN)/package/.inputs; }

KEY ?= FILE
PARTS ?=
.PHONY: release
release: ## [release] All files of a release in bin/release/, signed: VERSION=v1.0.0 KEY=FILE RPM_KEY=ID
	$(call need,gpg rpmsign ssh mkdocs-material jq)
	$(call install,$(TOOLS),nfpm,github.com/goreleaser/nfpm/v2/cmd/nfpm,github.com/goreleaser/nfpm/v2,$(NFPM_VERSION))
	$(call install,$(TOOLS),cyclonedx-gomod,github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod,github.com/CycloneDX/cyclonedx-gomod,$(CYCLONEDX_VERSION))
	@deploy/package/release.sh $(VERSION) $(KEY) $(BIN)/release $(TOOLS)

.PHONY: elsewhere
elsewhere: build fleet-base ## [release] Install bin/release as its users do, with no checkout, and use it (after make release; root)
	$(call need,python3 curl jq openssl ssh)
	$(call want,rpm podman runc iptables)
	$(call install,$(TOOLS),nfpm,github.com/goreleaser/nfpm/v2/cmd/nfpm,github.com/goreleaser/nfpm/v2,$(NFPM_VERSION))
	@test/elsewhere.sh $(BIN)/release $(BIN) $(PARTS)

.PHONY: tools
tools: ## [commit] Install what tests need, and put prometheus, the proxies and ntfy into bin/tools/
	$(call need,gcc)
	$(call want,git certificates ip mkfs.ext4 ssh rsync sqlite3 jq curl tinyproxy aiosmtpd)
	@test/tools.sh unpack $(TOOLS)
	@test/tools.sh forge $(TOOLS) $(FORGE)

.PHONY: docs reference site
reference: ours ## [manual] Regenerate the pages on commands, JSON output, settings and metrics, and the table of contents
	cd test && go run ./cmd/reference -bin $(BIN)

docs: tools needs-manual ## [manual] Run the manual's commands on live clusters, and compare their output (UPDATE=1 rewrites it); try the site
	$(IN_TEST) $(TOOLS_ENV) go test -count=1 -v -parallel 4 -timeout 30m ./manual

site: ## [manual] The manual with navigation and search in bin/site/; it needs no web server and no network
	$(call need,mkdocs-material)
	@mkdir -p $(BIN)/site-source
	PYTHONDONTWRITEBYTECODE=1 mkdocs build --quiet --config-file docs/site/mkdocs.yml

.PHONY: check check-needs check-tools check-format check-style check-lint check-modules check-config check-shell check-units check-monitoring check-package check-tree check-docs check-javascript check-echo
check: check-tree check-docs check-format check-style check-lint check-modules check-shell check-javascript check-echo check-units check-monitoring check-package check-config ## [commit] Everything that must be clean before a commit, except the tests
	@echo "check: all clean"

# .ci/run gives make check only the processor time that the clusters leave, so Go's ten minutes can pass before its tests get any.
UNHURRIED := -timeout 60m

check-needs:
	$(call need,git shellcheck)
	$(call want,rpm systemd-analyze)

check-tools: check-needs
	$(call want,certificates)
	$(call install,$(TOOLS),gofumpt,mvdan.cc/gofumpt,mvdan.cc/gofumpt,$(GOFUMPT_VERSION))
	$(call install,$(TOOLS),golangci-lint,github.com/golangci/golangci-lint/v2/cmd/golangci-lint,github.com/golangci/golangci-lint/v2,$(GOLANGCI_LINT_VERSION))

check-format: check-tools
	@bad=$$($(TOOLS)/gofumpt -l bus cli deploy docs internal services test test/programs/testdata/go); [[ -z $$bad ]] || { echo "not formatted (bin/tools/gofumpt -w .):"; echo "$$bad"; exit 1; }

check-style:
	@cd test && $(LESS_GC) go test -count=1 -vet=off $(UNHURRIED) ./style ./cmd/...

check-lint: check-tools
	@bad=; for m in $(MODULES); do echo "lint $$m"; (cd $$m && $(TOOLS)/golangci-lint run --config $(CURDIR)/.golangci.yml ./...) || bad+=" $$m"; done; [[ -z $$bad ]] || { echo "not clean:$$bad"; exit 1; }

# `go work sync` also raises the SDK's nkeys to v1, so a second command takes it back. The version is the committed one,
# because bus/go.mod may already have been raised.
check-modules: SDK_NKEYS = $(shell git show HEAD:bus/go.mod | grep -o 'github.com/nats-io/nkeys v0\.[^ ]*' | tr ' ' @)
check-modules: RESET_NKEYS = GOWORK=off go -C bus get $(or $(SDK_NKEYS),github.com/nats-io/nkeys@v0)
check-modules:
	@for m in $(MODULES); do echo "build $$m"; (cd $$m && go build ./... && go mod tidy -diff) || exit; done
	@grep -q 'nats-io/nats-server/v2 $(NATS_SERVER_VERSION)' go.mod || { echo "go.mod: nats-server is not at $(NATS_SERVER_VERSION) (tools.mk)"; exit 1; }
	@grep -q 'nats-io/nkeys v0\.' bus/go.mod || { echo "bus/go.mod: keep nkeys at v0 (see bus/internal/nkey): $(RESET_NKEYS)"; exit 1; }
	@tmp=$$(mktemp -d); trap 'rm -rf $$tmp' EXIT; \
		git ls-files -z '*go.mod' '*go.sum' go.work '*.go' | xargs -0 cp --parents -t $$tmp; cd $$tmp; \
		GOWORK=$$tmp/go.work go work sync; \
		go -C bus mod edit -require="$$(go -C $(CURDIR)/bus list -m github.com/nats-io/nkeys | tr ' ' @)"; \
		for m in $(MODULES); do diff -u $(CURDIR)/$$m/go.mod $$m/go.mod || { echo "versions differ between modules: GOWORK= go work sync && $(RESET_NKEYS)"; exit 1; }; done

check-config: build
	@tmp=$$(mktemp -d); trap 'rm -rf $$tmp' EXIT; UNIBUS_RUN_DIR=$$tmp $(BIN)/unibus-local render; \
		for n in n1 n2 n3; do $(BIN)/nats-server -t -c $$tmp/$$n/etc/nats/nats-server.conf; \
			$(BIN)/unibusctl config check --dir $$tmp/$$n/etc --nats-server $(BIN)/nats-server; done

check-shell: check-needs
	@git grep -lzIE '^#!.*\b(ba)?sh$$' -- ':!*.md' | xargs -0 -r shellcheck

check-javascript: check-needs
	$(call want,node npm)
	@test/javascript/check.sh $(TOOLS)/javascript

check-echo: check-needs
	$(call want,gcc libnats mypy ruby checkstyle)
	@test/programs/testdata/echo/check.sh

check-units: check-needs
	@deploy/systemd/check.sh

check-monitoring: tools
	@deploy/monitoring/check.sh $(TOOLS)

check-package: check-needs package
	@deploy/package/check.sh $(BIN)/package

check-docs: build
	@cd test && go run ./cmd/reference -bin $(BIN) -check
	@cd cli/unibusctl && go test -count=1 -vet=off $(UNHURRIED) -run 'TestLinksLeadSomewhere|TestDocumentedCommandsAreUnderstood' .

check-tree: check-needs
	@! git grep -nIE '(^|[^[:alnum:]_.<>-])/(work|root|home/[a-z]+|Users)/' -- ':!Makefile' || { echo "paths of a machine in the tree"; exit 1; }

.PHONY: vulnerabilities
vulnerabilities: ## [release] Look up the known vulnerabilities of the programs, built as for a release; it needs the internet
	@rm -rf $(BIN)/scanned
	GOTOOLCHAIN=$(GO_VERSION) $(MAKE) --no-print-directory build BIN=$(BIN)/scanned
	$(call install,$(TOOLS),govulncheck,golang.org/x/vuln/cmd/govulncheck,golang.org/x/vuln,$(GOVULNCHECK_VERSION))
	@bad=; for program in unibusctl unibus-membership unibus-authcallout nats-server nats; do \
		echo "scan $$program"; $(TOOLS)/govulncheck -mode binary $(BIN)/scanned/$$program || bad+=" $$program"; done; \
		[[ -z $$bad ]] || { echo "vulnerable, or not scanned:$$bad"; exit 1; }

.PHONY: clean
clean: down ## [run] Stop the local cluster and remove it with everything built
	rm -rf $(BIN) .run

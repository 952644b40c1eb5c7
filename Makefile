# Targets for people. Versions of everything that is not ours: tools.mk.
include tools.mk

SHELL         := bash
.SHELLFLAGS   := -euo pipefail -c
.DEFAULT_GOAL := help

MODULES := bus cli/unibusctl deploy/monitoring deploy/systemd docs internal services/authcallout services/membership test
UNITS   := $(filter-out test,$(MODULES))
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
# To be used behind env. The race detector watches everything but the arithmetic
# of cryptography, which shares nothing and takes twenty times as long under its
# eyes. make check vets. Test binaries have no debug information, so none is compiled.
RACE_FLAGS := -race -gcflags=all=-dwarf=false -gcflags=crypto/internal/...=-race=false
# Nor does each of them wait a second before it exits.
RACE     := CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 go test $(RACE_FLAGS) -vet=off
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
	install '$(WITH_SERVER)' $(BIN)/nats-server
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

# The nats-server of a release. Go fetches the toolchain that it needs, for this one program.
SHIPPED := $(TOOLS)/shipped/nats-server
.PHONY: shipped-server
shipped-server:
	GOTOOLCHAIN=$(SHIPPED_NATS_GO) GOBIN=$(dir $(SHIPPED)) go install github.com/nats-io/nats-server/v2@$(SHIPPED_NATS_VERSION)

ours:
	@mkdir -p $(BIN)
	cd cli/unibusctl && $(GO_BUILD) -o $(BIN)/unibusctl .
	cd services/membership && $(GO_BUILD) -o $(BIN)/unibus-membership .
	cd services/authcallout && $(GO_BUILD) -o $(BIN)/unibus-authcallout .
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

# Behind go test -json: prints failures, and one line for each reason to skip.
REPORT := $(BIN)/testreport

.PHONY: test test-slow test-race test-clusters test-units race-units race-clusters report slow-programs fresh upgrade convert bench fuzz
# The clusters mostly wait, and that is time for the unit tests. These yield, because a server that gets no
# processor for a second loses its lease. For the same reason no cluster starts before its test is compiled.
test: binaries report ## [commit] Unit tests whose code has changed, and the main paths on real clusters; needs only Go (ALL=1: more, and no cache)
	@rm -f $(BIN)/test-{units,clusters,short}.log; $(MAKE) --no-print-directory -kj2 -o binaries -o report test-clusters test-units || \
		{ echo "failed:"; grep -hE '^ *--- FAIL|^FAIL[[:space:]]+[^[:space:]]|^panic:|^\| ' -s $(BIN)/test-{units,clusters,short}.log; exit 1; }

report:
	@cd test && go build -o $(REPORT) ./cmd/testreport

# The .json beside each log has the time of each test. A test that hangs is named last, below the goroutines.
REPORTED = 2>&1 | tee $(BIN)/$@.json | $(REPORT) $(LOGGED)
LOGGED = | tee $(BIN)/$@.log || { sed -n '/^	running tests:/,/^$$/p' $(BIN)/$@.log; exit 1; }

# $(call units,GO_TEST): many unit tests wait, so more packages run than there are processors. Two modules run at
# a time, or the processors would idle while the last test of each one waits.
units = @printf '%s\n' $(UNITS) | xargs -P 2 -I {} $(IN_MODULE) {} $(CLEAN_ENV) $(1) -json -p 3 -timeout 30m ./... $(LOGGED)
IN_MODULE = bash -o pipefail -c 'cd $$0 && "$$@" 2>&1 | tee $(BIN)/$@.$${0\#\#*/}.json | $(REPORT)'

# $(call clusters,GO_TEST,ARGUMENTS): each test declares its tier in its source, see test/tier.
# These tests wait: for a new cluster that is too young to confirm a change, for elections,
# leases and expiries. So all directories are tested at the same time. How many tests have
# a cluster at once follows from the use of the processors: test/cluster/scheduler.go.
clusters = @cd test && $(CLEAN_ENV) $(1) -json -count=1 -p 8 -parallel 32 -timeout 60m $(2) $(REPORTED)
# $(call declaring,REGEXP): the packages in test/ that have such a declaration.
declaring = $$(grep -rlE --include='*_test.go' '^\s$(1)' . | xargs dirname | sort -u)

# These unit tests try thousands of inputs in one goroutine, and take longer than all the others together. The race detector
# could find nothing in them. make test ALL=1 runs them, and so does .ci/run.
EXHAUSTIVE := AccessModel AppAccountRules AtMostOneNodeLeavesService BytesKeepEveryCharacter CommandNamesAreValidArguments \
	CommandsPickTheSameCluster ComparisonsFollowDeliveries ConsequencesAgreeWithTheStore CredentialDeliversWhatIsNamed \
	CredentialStaysSmall DocumentedCommandsAreUnderstood EveryByteOfARequestIsSigned EveryFileToReadMayBeStdin \
	EveryFiringAlertIsHandledOrDue EverydayHelpNamesTheNewestCommand ExtendedRightsKeepTheRules FileDetectsEveryChange GrantModel \
	GrantSequences HandMadeSharing HelpOfEveryCommand HelpUsesTheGlossary HintsCanBeFollowed HintsNameTheNewestCommand \
	IncludesFollowsDelivery LinksLeadSomewhere LookupsAgreeWithScans MessagesNameRealFlags NoArgumentPrintsASecret \
	NoFlagPrintsASecret NotificationFitsAfterEscaping PlanChecksLimits ReportsEachInjectedFault RostersAreStoredAsDeltas \
	SchemaAcceptsManualAndExport SharesAreOnlyAsRendered SyntaxMatchesTheCommands WarnsOfDisruptiveReloads WorkloadModel \
	WrappedExamplesCanBePasted
# $(call skip,TESTS)
skip = -skip "^Test($$(tr ' ' '|' <<<'$(1)'))$$"

test-units: report
	$(call units,$(LESS_GC) nice -n 5 go test -vet=off $(if $(ALL),-count=1,$(call skip,$(EXHAUSTIVE))))

QUICK = $(call declaring,tier\.Quick)
test-clusters: binaries report
	@cd test && $(LESS_GC) go list -export -test $(QUICK) >/dev/null
	$(call clusters,$(QUICK_TEST),$(QUICK))
	$(if $(ALL),@$(MAKE) --no-print-directory -o binaries -o report test-short)
QUICK_TEST = UNIBUS_TIER=quick UNIBUS_TEST_PROGRAMS=$(BIN) go test -vet=off

# The packages without a quick cluster take long to compile for their few short tests. Those start servers and compilers without
# asking the scheduler, so they come after the clusters, and few at a time. make check runs the tests of the source, and those of
# the programs that run tests.
.PHONY: test-short
test-short: binaries report
	$(call clusters,$(QUICK_TEST),-p 2 -parallel 4 $$(go list ./... | grep -vE '/test/(style$$|cmd/)' | grep -vxFf <(go list $(QUICK))))

test-slow: tools report slow-programs ## [commit] What make test leaves to .ci/run: earlier releases, failing nodes, backups and long scenarios
	$(call clusters,UNIBUS_TIER=slow go test -vet=off,-run "$$(go run ./cmd/verify -pattern slow)" $(call declaring,tier\.Slow))

# Three releases, and the programs with controls.Points.
slow-programs: binaries
	@cd test && $(CLEAN_ENV) UNIBUS_TEST_SERVER='$(TESTED_SERVER)' go test -count=1 -vet=off -timeout 30m -run '^TestProgramsOfSlowTestsBuild$$' ./cluster

test-race: race-units race-clusters ## [commit] The race detector: in the unit tests, and in the services and unibusctl of some clusters

# Only compiles, so that .ci/run can do that while other tests wait.
.PHONY: race-compile
race-compile:
	@for m in $(UNITS); do (cd $$m && CGO_ENABLED=1 go list $(RACE_FLAGS) -export -test ./... >/dev/null) || exit; done
	@cd test && CGO_ENABLED=1 go list $(RACE_FLAGS) -export -test $(RACING) >/dev/null

race-units: tools report
	$(call units,$(RACE) -count=1 $(call skip,$(EXHAUSTIVE)))

# A service that has a race goes on, and so its test can pass. Each report is a file in RACES.
RACES := $(BIN)/races
RACING = $(call declaring,tier\..*tier\.Race)
RACE_CLUSTERS = UNIBUS_TIER=slow UNIBUS_RACE=1 CGO_ENABLED=1 GORACE='atexit_sleep_ms=0 log_path=$(RACES)/report' go test $(RACE_FLAGS) -vet=off
race-clusters: tools binaries report
	@rm -rf $(RACES); mkdir $(RACES); bad=; $(MAKE) --no-print-directory race-run || bad=1; \
		for found in $(RACES)/report.*; do [[ ! -e $$found ]] || { echo "FAIL $$found:"; cat $$found; bad=1; }; done; [[ -z $$bad ]]

.PHONY: race-run
race-run:
	@cd test && $(CLEAN_ENV) $(RACE_CLUSTERS) -count=1 -timeout 30m -run '^TestProgramsHaveTheRaceDetector$$' ./cluster
	$(call clusters,$(RACE_CLUSTERS),$(RACING))

fresh: ## [commit] make up, the README's example and make test in a new clone with an empty home (AS=nobody, FROM=archive)
	@test/fresh.sh

TESTS ?= .
upgrade: tools ## [long] All tests of the releases, with the programs of today (TESTS=TestCLI for one)
	cd test && $(CLEAN_ENV) UNIBUS_FORMER='$(TESTS)' go test -count=1 -v -timeout 140m -parallel 1 -run 'TestFormer' ./promises

convert: build tools ## [long] The data and the backup of the build before the first release, opened by today's programs
	@test/convert.sh $(BIN)

# Debian and conda-forge have no Dex, nats.py, nats-pure or jnats. DEX is the path of a dex binary. NATS_PY lists
# directories with the packages nats and nkeys, as PYTHONPATH does. NATS_RB lists those with the gems nats-pure and
# nkeys and what they need, as RUBYLIB does. NATS_JAVA is a class path with jnats and what it needs.
DEX ?=
NATS_PY ?=
NATS_RB ?=
NATS_JAVA ?=
# Where tests find what the targets needs-AREA install.
TOOLS_ENV = UNIBUS_CLIENTS=$(TOOLS)/clients UNIBUS_BROWSER_MODULES=$(TOOLS)/browser/node_modules UNIBUS_SITE=$(BIN)/site \
	UNIBUS_PICTURES=$(BIN)/pictures UNIBUS_DEX='$(abspath $(DEX))' UNIBUS_NATS_PY='$(NATS_PY)' UNIBUS_NATS_RB='$(NATS_RB)' \
	UNIBUS_NATS_JAVA='$(NATS_JAVA)' UNIBUS_UPDATE=$(UPDATE)

RESULTS ?= $(BIN)/verify
FOR ?= 8h
RUNNER = $(BIN)/verify-runner -results '$(abspath $(RESULTS))' -area '$(AREA)' -only '$(value ONLY)' -server '$(abspath $(SERVER))' \
	$(if $(JOBS),-jobs $(JOBS)) $(if $(LIST),-list) $(if $(TIMES),-times) $(if $(filter soak,$@),-soak '$(FOR)')
# Otherwise the first jobs would all wait for one compiler, and count that as their own time.
BEFORE_JOBS = $(if $(SERVER),,shipped-server) $(if $(AREA)$(value ONLY),binaries,slow-programs) TESTED_SERVER='$(or $(abspath $(SERVER)),$(SHIPPED))'

.PHONY: verify soak clients controls monitoring programs sso ui upstream
verify: ## [release] The release gate: the jobs of test/gate.txt, within 90 minutes; it resumes (AREA=FOLDER, ONLY=REGEXP, LIST=1, SERVER=FILE)
soak: ## [long] Every test on clusters and every control, the least recently passed first, with a new seed (FOR=8h, and the options of verify)
soak: SEED ?= $$(date +%s)
verify soak:
	@cd test && go build -o $(BIN)/verify-runner ./cmd/verify
	@$(if $(LIST),,areas=$$(cd test && $(RUNNER) -areas); $(MAKE) --no-print-directory tools $(BEFORE_JOBS) $$(printf 'needs-%s ' $$areas))
	@cd test && exec $(CLEAN_ENV) $(TOOLS_ENV) $(RUNNER) $(if $(SEED),-seed $(SEED))

clients: ## [area] The manual's examples and every JetStream call of stock clients, through failures (NATS_PY=DIR:DIR adds nats.py)
controls: ## [area] Prove that the tests notice: take one protection away at a time
monitoring: ## [area] Each fault of deploy/monitoring on a live cluster, the alert that a real Prometheus raises, and a night of paging
programs: ## [area] Programs that were written for plain NATS, unmodified, in an account and beside bare servers (NATS_PY, NATS_RB, NATS_JAVA add libraries)
sso: ## [area] Single sign-on at two real providers, in a real Chromium (DEX=FILE adds Dex)
upstream: ## [area] What unibus relies on in nats-server, on bare servers; run it for each new version
clients controls monitoring programs sso upstream:
	@$(MAKE) --no-print-directory soak AREA=$@

ui: ## [area] The page of unibusctl ui in a real Chromium and Firefox on live clusters; pictures in bin/pictures/ and docs/
	@$(MAKE) --no-print-directory soak AREA=$@
	cp $(BIN)/pictures/ui-{rooms,cluster,queue}{,-dark}.png docs/images/

# Most areas need only make tools.
needs-%:
	@:

needs-clients:
	$(call want,node npm libnats script $(if $(NATS_PY),pynacl))
	@test/tools.sh modules $(TOOLS)/clients $(NATS_JS)

needs-leaves:
	$(call want,mosquitto_pub)

needs-manual: site
	$(call need,chromium mosquitto_pub)
	@mkdir -p $(BIN)/pictures

needs-fleet:
	$(call want,sshfs)
	@test/tools.sh conda $(TOOLS) minio $(MINIO_VERSION) minio-server

needs-backup:
	@test/tools.sh conda $(TOOLS) rclone $(RCLONE_VERSION)
	@test/tools.sh conda $(TOOLS) weed $(SEAWEEDFS_VERSION) seaweedfs

# test/programs/testdata pins the libraries, which the tests install.
needs-programs:
	$(call want,node npm gcc libnats $(if $(NATS_PY),pynacl) $(if $(NATS_RB),ruby) $(if $(NATS_JAVA),javac))
	@test/tools.sh conda $(TOOLS) minio $(MINIO_VERSION) minio-server
	$(call install,$(TOOLS),prometheus-nats-exporter,github.com/nats-io/prometheus-nats-exporter,github.com/nats-io/prometheus-nats-exporter,$(NATS_EXPORTER_VERSION))

needs-sso:
	$(call want,chromium node npm)
	@test/tools.sh conda $(TOOLS) gitea $(GITEA_VERSION)

needs-accounts:
	$(call want,node npm curl jq)
	@test/tools.sh conda $(TOOLS) etcd $(ETCD_VERSION)
	@test/tools.sh conda $(TOOLS) kube-apiserver $(KUBERNETES_VERSION) kubernetes-server

needs-ui needs-network:
	$(call need,chromium firefox-esr node npm)
	@test/tools.sh modules $(TOOLS)/axe $(AXE)
	@test/tools.sh modules $(TOOLS)/browser $(NATS_BROWSER)
	@mkdir -p $(BIN)/pictures

# The build that make bench measures beside this one, by its own benchmarks.
OLDER ?= 77463b4c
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

.PHONY: package
package: build ## [release] The packages for nodes and for clients, as .deb and .rpm, in bin/package/
	$(call need,git)
	$(call install,$(TOOLS),nfpm,github.com/goreleaser/nfpm/v2/cmd/nfpm,github.com/goreleaser/nfpm/v2,$(NFPM_VERSION))
	@rm -rf $(BIN)/package
	@deploy/package/build.sh $(BIN) $(BIN)/package $(VERSION) $(TOOLS)/nfpm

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
reference: ours ## [manual] Regenerate the pages on commands, settings and metrics, and the table of contents
	cd test && go run ./cmd/reference -bin $(BIN)

docs: tools needs-manual ## [manual] Run the manual's commands on live clusters, and compare their output (UPDATE=1 rewrites it); try the site
	$(IN_TEST) $(TOOLS_ENV) go test -count=1 -v -parallel 4 -timeout 30m ./manual

site: ## [manual] The manual with navigation and search in bin/site/; it needs no web server and no network
	$(call need,mkdocs-material)
	@mkdir -p $(BIN)/site-source
	PYTHONDONTWRITEBYTECODE=1 mkdocs build --quiet --config-file docs/site/mkdocs.yml

FLEET_FULL ?= 1
.PHONY: fleet fleet-base
fleet-base:
	$(call want,systemd-nspawn mmdebstrap ip nft mkfs.ext4 git ssh rsync rclone age jq script)
	@test/fleet/fleet.sh --base

fleet: package fleet-base ## [long] The operator guides on booted Debian systems, from cluster init to the loss of all (root; FLEET_SCENARIO=NAME)
	@FLEET_BIN=$(BIN) FLEET_FULL=$(FLEET_FULL) test/fleet/fleet.sh

.PHONY: grow
grow: package fleet-base ## [long] A cluster on one booted system grows to three while users send, and the first one dies (root)
	@FLEET_BIN=$(BIN) FLEET_GROW=1 test/fleet/fleet.sh

FUZZTIME ?= 20s
fuzz: ## [long] Fuzz every fuzz target for FUZZTIME, then a cluster by its own OpenAPI document
	@for m in $(UNITS); do (cd $$m && for p in $$(go list ./...); do \
		for f in $$(go test -list '^Fuzz' $$p | grep '^Fuzz' || true); do \
			go test -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x $$p; done; done) || exit; done
	$(IN_TEST) UNIBUS_SEED=$(or $(SEED),$$(date +%s)) $(RACE) -count=1 -v -timeout 30m -run 'SchemaFuzz' ./api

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
	@bad=$$($(TOOLS)/gofumpt -l $(MODULES) deploy/package/image test/programs/testdata/go); [[ -z $$bad ]] || { echo "not formatted (bin/tools/gofumpt -w .):"; echo "$$bad"; exit 1; }

check-style:
	@cd test && go test -count=1 -vet=off $(UNHURRIED) ./style ./cmd/...

check-lint: check-tools
	@bad=; for m in $(MODULES); do echo "lint $$m"; (cd $$m && $(TOOLS)/golangci-lint run --config $(CURDIR)/.golangci.yml ./...) || bad+=" $$m"; done; [[ -z $$bad ]] || { echo "not clean:$$bad"; exit 1; }

check-modules:
	@for m in $(MODULES); do echo "build $$m"; (cd $$m && go build ./... && go mod tidy -diff) || exit; done
	@grep -q 'nats-io/nats-server/v2 $(NATS_SERVER_VERSION)' cli/unibusctl/go.mod || { echo "cli/unibusctl/go.mod: nats-server is not at $(NATS_SERVER_VERSION) (tools.mk)"; exit 1; }
	@[[ $(basename $(NATS_SERVER_VERSION)) == $(basename $(SHIPPED_NATS_VERSION)) ]] || { echo "tools.mk: the two versions of nats-server differ in more than their patch"; exit 1; }
	@tmp=$$(mktemp -d); trap 'rm -rf $$tmp' EXIT; \
		git ls-files -z '*go.mod' '*go.sum' go.work '*.go' | xargs -0 cp --parents -t $$tmp; cd $$tmp; \
		GOWORK=$$tmp/go.work go work sync; \
		for m in $(MODULES); do diff -u $(CURDIR)/$$m/go.mod $$m/go.mod || { echo "versions differ between modules: GOWORK= go work sync"; exit 1; }; done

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
vulnerabilities: shipped-server ## [release] Look up the known vulnerabilities of the programs, built as for a release; it needs the internet
	@rm -rf $(BIN)/scanned
	GOTOOLCHAIN=$(GO_VERSION) $(MAKE) --no-print-directory build BIN=$(BIN)/scanned WITH_SERVER=$(SHIPPED)
	$(call install,$(TOOLS),govulncheck,golang.org/x/vuln/cmd/govulncheck,golang.org/x/vuln,$(GOVULNCHECK_VERSION))
	@bad=; for program in unibusctl unibus-membership unibus-authcallout nats-server nats; do \
		echo "scan $$program"; $(TOOLS)/govulncheck -mode binary $(BIN)/scanned/$$program || bad+=" $$program"; done; \
		[[ -z $$bad ]] || { echo "vulnerable, or not scanned:$$bad"; exit 1; }

.PHONY: clean
clean: down ## [run] Stop the local cluster and remove it with everything built
	rm -rf $(BIN) .run

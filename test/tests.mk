# The targets that run tests. The Makefile includes this file, so paths are relative to the repository root.

# To be used behind env. The race detector watches everything but the arithmetic
# of cryptography, which shares nothing and takes twenty times as long under its
# eyes. make check vets. Test binaries have no debug information, so none is compiled.
RACE_FLAGS := -race -gcflags=all=-dwarf=false -gcflags=crypto/internal/...=-race=false
# Code that the detector doesn't watch would use the size-specialized allocators. Those don't tell it when memory is reused, so it
# would report false races.
RACE_ENV := CGO_ENABLED=1 GOEXPERIMENT=nosizespecializedmalloc
# Test binaries needn't wait a second before they exit.
RACE     := $(RACE_ENV) GORACE=atexit_sleep_ms=0 go test $(RACE_FLAGS) -vet=off

# Behind go test -json: prints failures, and one line for each reason to skip.
REPORT := $(BIN)/testreport

.PHONY: test test-slow test-race test-clusters test-units race-units race-clusters report slow-programs fresh bench fuzz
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

# $(call units,GO_TEST): many unit tests wait, so more packages run than there are processors.
# The product's module requires the SDK, so one command can test both.
UNITS ?= ./... unibus.internal/bus/...
units = @$(CLEAN_ENV) $(1) -json -p 8 -timeout 30m $(UNITS) $(REPORTED)

# $(call clusters,GO_TEST,ARGUMENTS): each test declares its tier in its source, see test/tier.
# These tests wait: for a new cluster that is too young to confirm a change, for elections,
# leases and expiries. So all directories are tested at the same time. How many tests have
# a cluster at once follows from the use of the processors: test/cluster/scheduler.go.
clusters = @cd test && $(CLEAN_ENV) $(1) -json -count=1 -p 8 -parallel 32 -timeout 60m $(2) $(REPORTED)
# $(call declaring,REGEXP): the packages in test/ that have such a declaration.
declaring = $$(grep -rlE --include='*_test.go' '^\s$(1)' . | xargs dirname | sort -u)

# -short skips the exhaustive tests. make test ALL=1 runs them, and so does .ci/run.
test-units: report
	$(call units,$(LESS_GC) nice -n 5 go test -vet=off $(if $(ALL),-count=1,-short))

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
	@cd test && $(CLEAN_ENV) UNIBUS_TEST_SERVER='$(abspath $(SERVER))' go test -count=1 -vet=off -timeout 30m -run '^TestProgramsOfSlowTestsBuild$$' ./cluster

test-race: race-units race-clusters ## [commit] The race detector: in the unit tests, and in the services and unibusctl of some clusters

# Only compiles, so that .ci/run can do that while other tests wait.
.PHONY: race-compile
race-compile:
	@$(RACE_ENV) $(LESS_GC) go list $(RACE_FLAGS) -export -test $(UNITS) >/dev/null
	@cd test && $(RACE_ENV) $(LESS_GC) go list $(RACE_FLAGS) -export -test $(RACING) >/dev/null

# The exhaustive tests run in one goroutine, so the race detector could find nothing in them.
race-units: tools report
	$(call units,$(RACE) -count=1 -short)

# A service that has a race goes on, and so its test can pass. Each report is a file in RACES.
RACES := $(BIN)/races
RACING = $(call declaring,tier\..*tier\.Race)
RACE_CLUSTERS = UNIBUS_TIER=slow UNIBUS_RACE=1 $(RACE_ENV) GORACE='atexit_sleep_ms=0 log_path=$(RACES)/report' go test $(RACE_FLAGS) -vet=off
race-clusters: tools binaries report
	@rm -rf $(RACES); mkdir $(RACES); bad=; $(MAKE) --no-print-directory race-run || bad=1; \
		for found in $(RACES)/report.*; do [[ ! -e $$found ]] || { echo "FAIL $$found:"; cat $$found; bad=1; }; done; [[ -z $$bad ]]

.PHONY: race-run
race-run:
	@cd test && $(CLEAN_ENV) $(RACE_CLUSTERS) -count=1 -timeout 30m -run '^TestProgramsHaveTheRaceDetector$$' ./cluster
	$(call clusters,$(RACE_CLUSTERS),$(RACING))

fresh: ## [commit] make up, the README's example and make test in a new clone with an empty home (AS=nobody, FROM=archive)
	@test/fresh.sh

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
	$(if $(JOBS),-jobs $(JOBS)) $(if $(LIST),-list) $(if $(TIMES),-times) $(if $(filter test-full,$@),-full) \
	$(if $(filter soak,$@),-soak '$(FOR)')
# Otherwise the first jobs would all wait for one compiler, and count that as their own time.
BEFORE_JOBS = $(if $(AREA)$(value ONLY),binaries,slow-programs)

.PHONY: verify test-full soak clients controls monitoring programs sso ui upstream
verify: ## [release] The release gate: the jobs of test/gate.txt, within 60 minutes; it resumes (AREA=FOLDER, ONLY=REGEXP, LIST=1, SERVER=FILE)
test-full: ## [release] Every distinct test at full size, in one night; it resumes (the options of verify)
soak: ## [long] Every test on clusters and every control, the least recently passed first, with a new seed (FOR=8h, and the options of verify)
soak: SEED ?= $$(date +%s)
verify test-full soak:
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

ui: ## [area] The page of unibusctl ui in a real Chromium and Firefox on live clusters; pictures in bin/pictures/
	@$(MAKE) --no-print-directory soak AREA=$@

# Each picture in docs/images is taken by one of these tests, under the same name.
SCREENSHOT_TESTS = TestUIAdminTasks|TestUIStreams
.PHONY: screenshots
screenshots: needs-ui ## [area] Retake every screenshot in docs/images, including the README's
	cd docs/images && for name in *.png; do rm -f "$(BIN)/pictures/$$name"; done
	cd test && $(CLEAN_ENV) $(TOOLS_ENV) UNIBUS_TIER=long go test -count=1 -v -parallel 1 -timeout 1h -run '^($(SCREENSHOT_TESTS))$$' ./ui
	cd docs/images && for name in *.png; do cp "$(BIN)/pictures/$$name" . || exit; done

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

# The long targets run two scenarios at once, so build their packages first, in the directory that cluster.Make uses.
needs-fleet: fleet-base
	$(call want,sshfs)
	@$(MAKE) --no-print-directory package $(if $(SERVER),BIN=$(BIN)/scripts WITH_SERVER='$(abspath $(SERVER))')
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
	@for p in $$(go list $(UNITS)); do \
		for f in $$(go test -list '^Fuzz' $$p | grep '^Fuzz' || true); do \
			go test -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x $$p; done; done
	$(IN_TEST) UNIBUS_SEED=$(or $(SEED),$$(date +%s)) $(RACE) -count=1 -v -timeout 30m -run 'SchemaFuzz' ./api

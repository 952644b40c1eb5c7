package lint

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/deploy/systemd"
)

// renderWith returns a node that has the operator's two files.
func (f *fixture) renderWith(t *testing.T, natsConf, localConf string) *fixture {
	t.Helper()
	writeFile(t, f.file(nodeconf.CommonFile), natsConf, 0o644)
	node := f.render(t)
	node.appendToFile(nodeconf.LocalConf, localConf+"\n")
	return node
}

func TestOperatorSettings(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	t.Setenv("SIZE", "2MB")
	for _, c := range []struct {
		natsConf, localConf string
		wantSeverity        diag.Severity
		wantText            string
	}{
		// Spellings.
		{"max_subs: 100000", "", diag.OK, ""},
		{"MAX_PAYLOAD: 4MB\nmax_payload: $MAX_PAYLOAD", "", diag.OK, ""},
		{"max_conn: 20000", "max_conn: 30000", diag.OK, ""},
		{"", "MAX_PAYLOAD: 1048576", diag.OK, ""},
		{"port: 4250", "", diag.OK, ""},
		{"", "max_subs: 100000", diag.Critical, "write max_subscriptions instead of max_subs"},
		{"max_conn: 20000", "max_connections: 30000", diag.Critical, "as max_conn in nats.conf"},
		{"max_conn: 20000\nmax_connections: 30000", "", diag.Critical, "remove one of them"},
		{"logfile: /a", "log_file: /b", diag.Critical, "write logfile instead of log_file"},
		{"port: 4222", "", diag.Critical, "port sets the same as listen"},
		{"NET: 10.1.2.3", "", diag.Critical, "NET sets the same as listen"},
		{"AUTHORIZATION { timeout: 30 }", "", diag.Critical, "there is no auth_callout"},
		{"Server_Metadata { region: eu }", "", diag.Critical, "replaces the generated block"},
		{"", "jetstream { store_dir: /x, sync: \"2m\"\nsync_interval: always, strict: true, max_file: 16GB }", diag.Critical, "sync_interval sets the same as sync"},
		{"", "jetstream { store_dir: /x, sync_interval: always, strict: true, Meta_Compact_Sync: true }", diag.Critical, "forget consumers"},
		{"", "jetstream { store_dir: /x, sync_interval: always, strict: true, meta_compact_size: 4KB }", diag.Critical, "forget consumers"},
		{"", "jetstream { store_dir: /x, sync_interval: always, strict: true, meta_compact: 1000 }", diag.Critical, "delays the snapshots"},
		{`server_tags: ["region:eu", "jetstream"]`, "", diag.OK, ""},
		{"", `server_tags: ["region:eu", "!jetstream"]`, diag.Critical, "keeps new streams off"},
		{`Server_Tags: " !JetStream"`, "", diag.Critical, "keeps new streams off"},
		{"feature_flags { js_ack_fc_v2: false, JS_SNAPSHOT_SOURCES: true }", "", diag.Warning, "add js_snapshot_sources: true"},

		// Limits.
		{"max_payload: 512KB\nmax_pending: 8MB\nmax_subs: 1000\nmax_conn: 50\nmax_sub_tokens: 20", "", diag.OK, ""},
		{"max_payload: 0\nmax_subs: -1", "", diag.OK, ""},
		{"max_payload: 65536", "", diag.Critical, "at least max_payload: 512KB"},
		{"max_payload: -1", "", diag.Critical, "at least max_payload: 512KB"},
		{"max_payload: 65MB\nmax_pending: 128MB", "", diag.Critical, "could not be backed up"},
		{"max_pending: 2MB", "", diag.Critical, "slow consumers"},
		{"max_conn: 0", "", diag.Critical, "locked out"},
		{"max_connections: -1", "", diag.Critical, "locked out"},
		{"", "max_subscriptions: 100", diag.Critical, "each durable room"},
		{"max_subscription_tokens: 4", "", diag.Critical, "subscriptions to rooms"},
		{"max_control_line: 512", "", diag.Warning, "long token"},
		{"max_control_line: 64KB\nmax_connect_line: 4KB", "", diag.OK, ""},
		{"max_control_line: 128KB", "", diag.Warning, "store it corrupted"},
		{"", "max_connect_line: 1024", diag.Warning, "at least max_connect_line: 4KB"},
		{"max_connect_line: 0", "", diag.OK, ""},
		{`lame_duck_duration: "50s"`, "", diag.OK, ""},
		{`Lame_Duck_Duration: "2m"`, "", diag.Critical, "systemd kills"},

		// Includes and variables.
		{`include "limits.conf"`, "", diag.Critical, "Only nats.conf itself is copied"},
		{"SIZE: 4MB\nmax_payload: $SIZE", "", diag.OK, ""},
		{"# max_payload: $SIZE", "", diag.OK, ""},
		{"max_payload: $SIZE", "", diag.Critical, "$SIZE comes from your shell's environment"},
		{"SIZE: 4MB", "max_payload: $SIZE", diag.Critical, "$SIZE comes from your shell's environment"},
		{"max_payload: $NOWHERE", "", diag.Critical, "does not see those of your shell"},
	} {
		t.Run(c.natsConf+"/"+c.localConf, func(t *testing.T) {
			got := base.renderWith(t, c.natsConf, c.localConf).check(true /* withInventory */)
			if got.findings.Worst() != c.wantSeverity || !strings.Contains(formatFindings(got), c.wantText) {
				t.Errorf("want %s with %q, got:\n%s", c.wantSeverity, c.wantText, formatFindings(got))
			}
		})
	}
}

func TestAliasOfMaxConnectionsMustFitAccounts(t *testing.T) {
	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+shopRows, 0o644)
	if got := formatFindings(base.renderWith(t, "max_conn: 100", "").check(true)); !strings.Contains(got, "could lock out the rooms") {
		t.Errorf("findings:\n%s", got)
	}
}

// Earlier releases generated the usual spelling beside the operator's, so a server may be running with either value.
func TestSettlingRivalKeysNeedsRestart(t *testing.T) {
	base := newFixture(t)
	for natsConf, want := range map[string]string{"max_subs: 100000": "max_subscriptions", "max_conn: 20000": ""} {
		earlier := base.renderWith(t, "", "")
		earlier.appendToFile(nodeconf.CommonConf, natsConf+"\n")
		current := base.renderWith(t, natsConf, "")

		if got := EffectsOf(earlier.dir, current.dir).ReloadRisk; (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: the risk is %q, want %q", natsConf, got, want)
		}
		if got := EffectsOf(earlier.dir, earlier.dir).ReloadRisk; got != "" {
			t.Errorf("%s: an unchanged configuration has the risk %q", natsConf, got)
		}
	}
}

func TestRemovingProxiesNeedsRestart(t *testing.T) {
	base := newFixture(t)
	if EffectsOf(base.renderWith(t, "proxies: placeholder", "").dir, base.renderWith(t, "", "").dir).ReloadRisk == "" {
		t.Error("the server would be reloaded")
	}
}

func TestChangedMaxPayloadWarnsOfSites(t *testing.T) {
	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+`ACCOUNT_1="shop leaves=on"`+"\n", 0o644)
	running := base.renderWith(t, "", "")

	l := &linter{dir: base.renderWith(t, "max_payload: 4MB", "").dir, now: base.now}
	l.check(running.dir)
	if got := formatFindings(l); l.findings.Worst() != diag.Warning || !strings.Contains(got, "link.conf") {
		t.Errorf("findings:\n%s", got)
	}
}

func TestStopTimeoutMatchesUnit(t *testing.T) {
	unit := string(must(systemd.Units.ReadFile("unibus-nats.service"))(t))
	if want := fmt.Sprintf("\nTimeoutStopSec=%.0f\n", natsStopTimeout.Seconds()); !strings.Contains(unit, want) {
		t.Errorf("the unit lacks %q", want)
	}
}

package lint

import (
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// review reviews the node's configuration against the one in loadedDir, without nats-server.
func (f *fixture) review(loadedDir string) Verdict {
	return Review(f.t.Context(), Change{
		Dir: f.dir, Inventory: f.inventory(), Now: f.now,
		LoadedDir: loadedDir, SkipsServer: true, NATSConf: filepath.Join(f.root, "nats.conf"), Etc: "/etc/unibus", Node: "n1",
	})
}

// Only a critical finding that the server doesn't already run with rejects a change.
func TestReviewComparesWithTheLoadedFiles(t *testing.T) {
	const (
		authorization = "authorization { timeout: 30 }\n"
		profiler      = "prof_port: 6060\n"
		movedStore    = "jetstream { store_dir: /big, include jetstream.conf }\n"
		encrypted     = "jetstream { store_dir: /var/lib/unibus/jetstream, key: x, include jetstream.conf }\n"
	)
	base := newFixture(t)
	for name, c := range map[string]struct {
		loaded, next       string
		rejection, warning string
		isRepair           bool
	}{
		"nothing":               {},
		"tracing":               {next: "trace: true\n", warning: "trace writes"},
		"a new block":           {next: authorization, rejection: "remove the authorization block"},
		"JetStream turned on":   {next: "jetstream: enabled\n", rejection: "already turns JetStream on"},
		"a monitor port":        {next: "http_port: 8222\n", rejection: hintRemoveAddress},
		"other accounts":        {next: "accounts { A: {} }\n", rejection: "remove the accounts block"},
		"a block in use":        {loaded: authorization, next: "debug: true\n" + authorization, warning: "already runs with it"},
		"a second mistake":      {loaded: authorization, next: authorization + profiler, rejection: "prof_port"},
		"its removal":           {loaded: authorization, isRepair: true},
		"one of two is removed": {loaded: authorization + profiler, next: profiler, warning: "prof_port", isRepair: true},
		"a moved store":         {next: movedStore, rejection: "remove the jetstream block"},
		"a store moved again":   {loaded: movedStore, next: strings.Replace(movedStore, "big", "bigger", 1), rejection: "/bigger", isRepair: true},
		"a store moved back":    {loaded: movedStore, warning: "including revocations", isRepair: true},
		"a new key":             {next: encrypted, rejection: "encryption key"},
		"a key in use":          {loaded: encrypted, next: encrypted, warning: "keep it while a store is encrypted"},
		"a key is removed":      {loaded: encrypted}, // the server may fail without it, so a rollback must remain possible
	} {
		loaded, next := base.render(t), base.render(t)
		loaded.appendToFile(nodeconf.CommonConf, c.loaded)
		next.appendToFile(nodeconf.CommonConf, c.next)
		v := next.review(loaded.dir)

		rejection, warnings := "", strings.Join(v.Warnings, "\n")
		if v.Rejection != nil {
			rejection = v.Rejection.Error() + v.Rejection.Hint
		}
		if (rejection == "") != (c.rejection == "") || !strings.Contains(rejection, c.rejection) ||
			!strings.Contains(warnings, c.warning) || v.IsRepair != c.isRepair {
			t.Errorf("%s: rejection %q, warnings %q, repair %t", name, rejection, warnings, v.IsRepair)
		}
	}
}

// Only some critical findings mean that a cluster which looks healthy doesn't work.
func TestReviewRecognizesABrokenConfiguration(t *testing.T) {
	base := newFixture(t)
	for text, want := range map[string]bool{
		"authorization { timeout: 30 }\n":                         true,
		"jetstream { store_dir: /big, include jetstream.conf }\n": true,
		"max_payload: 256KB\n":                                    false,
	} {
		loaded := base.render(t)
		loaded.appendToFile(nodeconf.CommonConf, text)
		if v := base.render(t).review(loaded.dir); !v.IsRepair || v.WasBroken != want {
			t.Errorf("removing %q: repair %t, broken %t", text, v.IsRepair, v.WasBroken)
		}
	}
}

// The server can't read its store without the key, so no advice may be to remove the block that has it.
func TestReviewKeepsTheBlockWithAnEncryptionKey(t *testing.T) {
	const block = "jetstream { store_dir: /var/lib/unibus/jetstream, key: x, include jetstream.conf\n"
	base := newFixture(t)
	loaded, next := base.render(t), base.render(t)
	loaded.appendToFile(nodeconf.CommonConf, block+"}\n")
	next.appendToFile(nodeconf.CommonConf, block+"meta_compact_sync: true\n}\n")

	err := next.review(loaded.dir).Rejection
	if err == nil || !strings.Contains(err.Error(), "meta_compact_sync") || strings.Contains(err.Hint, "block") {
		t.Errorf("got %+v, want advice to remove only the setting", err)
	}
}

// A block with another spelling competes with the generated one. The advice keeps its key, and following it is accepted.
func TestReviewKeepsTheEncryptionKeyOfARivalBlock(t *testing.T) {
	const settings = " { store_dir: /var/lib/unibus/jetstream, key: x, include jetstream.conf }\n"
	base := newFixture(t)
	loaded, corrected := base.render(t), base.render(t)
	loaded.appendToFile(nodeconf.CommonConf, "JetStream"+settings)
	corrected.appendToFile(nodeconf.CommonConf, "jetstream"+settings)

	warnings := strings.Join(loaded.review(loaded.dir).Warnings, "\n")
	if !strings.Contains(warnings, "including the encryption key") || strings.Contains(warnings, "remove") {
		t.Errorf("got %q, want advice to keep the key in one block", warnings)
	}
	if err := corrected.review(loaded.dir).Rejection; err != nil {
		t.Errorf("after following the advice: %v", err)
	}
}

// A rejection points to the operator's file, not to the copy that was checked.
func TestReviewLocatesTheEdit(t *testing.T) {
	base := newFixture(t)
	node := base.render(t)
	writeFile(t, filepath.Join(node.dir, nodeconf.LocalConf), "debug: true\nprof_port: 6060\n", 0o644)
	if err := node.review("").Rejection; err == nil || !strings.Contains(err.Error(), "(/etc/unibus/nats/conf.d/local.conf:2 on n1)") {
		t.Errorf("local.conf: %v", err)
	}

	writeFile(t, base.file("nats.conf"), "\n\n# profiling\nprof_port: 6060\n", 0o644)
	if err := base.render(t).review("").Rejection; err == nil || !strings.Contains(err.Error(), "("+base.file("nats.conf")+":4)") {
		t.Errorf("nats.conf: %v", err)
	}
}

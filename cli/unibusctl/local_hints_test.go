package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/local"
)

// No command that the nodes, status, check, refill or doctor suggest needs systemd or the directories of a deployed node
// when the cluster is a local one. If this fails for a new hint, add it to RewriteHint in package local.
func TestHintsFitALocalCluster(t *testing.T) {
	a, _, _ := testApp()
	cluster := emptyLocalCluster(t, a)
	sources := regexp.MustCompile(`^(\.\./\.\./services/membership/internal/(node/(repair/|reporting/)?|rooms/recorder/|api/)\w+\.go|` +
		`internal/ops/(doctor/|resync/|gate/(catchup|suspect)|nodes/health|compare/replicas)|internal/cmd/clustercmd/cluster_repair)`)
	deployed := regexp.MustCompile(`systemctl|journalctl|runuser|/var/lib/unibus|/etc/unibus|--inventory nodes\.env|--context unibus-`)
	checked := 0
	forEachMessage(t, func(where, text string) {
		if !sources.MatchString(where) || !deployed.MatchString(text) || strings.Contains(text, "unibus-backup-state") { // it has no local form
			return
		}
		checked++
		if got := cluster.RewriteHint("n1", placeholderPattern.ReplaceAllString(text, "n1")); deployed.MatchString(got) {
			t.Errorf("%s: %s", where, got)
		}
	})
	if checked < 25 {
		t.Errorf("only %d hints were checked", checked)
	}
}

// emptyLocalCluster returns a local cluster that has only an inventory.
func emptyLocalCluster(t *testing.T, a *cmdutil.App) *local.Cluster {
	t.Helper()
	dir := t.TempDir()
	inventory := "# Local cluster\nUNIBUS_CLUSTER=unibus\nROUTE_NETWORK=public\n" +
		"NODE_1=\"n1 public=10.0.0.1\"\nNODE_2=\"n2 public=10.0.0.2\"\nNODE_3=\"n3 public=10.0.0.3\"\n"
	for name, text := range map[string]string{"nodes.env": inventory, "processes.json": "{}"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cluster := local.Find(&a.Console, dir)
	if cluster == nil {
		t.Fatal("the directory is not taken for a local cluster")
	}
	return cluster
}

// The hints of a command that works on an inventory stay as they are, even if the profile is that of a local cluster. A command that
// could mean either cluster refuses.
func TestInventoryCommandsKeepTheirHints(t *testing.T) {
	l := newLaptop(t, "exit 255")
	a, _, _ := testApp()
	env := map[string]string{"UNIBUS_LOCAL": emptyLocalCluster(t, a).Dir, "UNIBUS_API_URL": "https://127.0.0.1:1"}
	t.Chdir(l.path("staging"))
	for command, want := range map[string]bool{
		"cluster init": false, "cluster apply": false, "account add ci --inventory nodes.env": false, "backup now": false,
		"recovery restore none.age --handle ann --backups none --yes": false,
		"cluster status": true, "cluster rollout finish": true, "account grant shop ann": true, "backup create --out none": true,
	} {
		const hint = "systemctl restart unibus-nats"
		a, _, stderr := l.run(env, command+" --timeout 20ms")
		if isRewritten := cmdutil.NewHintRewriter(a)("n1", hint) != hint; isRewritten != want {
			t.Errorf("%s: %v: %s", command, isRewritten, stderr)
		}
	}
	for _, command := range []string{"account add ci", "cluster refill n1", "cluster gate", "pki renew"} {
		if _, code, stderr := l.run(env, command); code != clierr.ExitUsage || !strings.Contains(stderr, "is for another") {
			t.Errorf("%s: exit %d: %s", command, code, stderr)
		}
	}
}

package deploy

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
)

func TestStartRejectsTwoEmptyNodesBesideASurvivor(t *testing.T) {
	for _, tt := range []struct {
		name                         string
		withData, withOwnRoute, only []string
		withCheckpoint, unreachable  []string
		hasCopy, isRejected          bool
	}{
		{name: "a new cluster"},
		{name: "two nodes of a new cluster", only: []string{"n1", "n2"}},
		{name: "one empty node", withData: []string{"n2", "n3"}},
		{name: "only the survivor", withData: []string{"n3"}, only: []string{"n3"}},
		{name: "third routes and a copy", withData: []string{"n3"}, withOwnRoute: []string{"n1", "n2"}, hasCopy: true},
		{name: "third routes, but no copy", withData: []string{"n3"}, withOwnRoute: []string{"n1", "n2"}, isRejected: true},
		{name: "two empty nodes", withData: []string{"n3"}, isRejected: true},
		{name: "one after the other", withData: []string{"n3"}, only: []string{"n1"}, isRejected: true},
		{name: "one lacks its third route", withData: []string{"n3"}, withOwnRoute: []string{"n1"}, hasCopy: true, isRejected: true},
		{name: "a new cluster whose third host is off", unreachable: []string{"n3"}, only: []string{"n1", "n2"}},
		{name: "two lost disks, and the survivor is off", unreachable: []string{"n3"}, withCheckpoint: []string{"n2"}, isRejected: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o, dir := setupThreeNodes(t)
			o.Only = tt.only
			for _, node := range []string{"n1", "n2", "n3"} {
				routes := 2
				if slices.Contains(tt.withOwnRoute, node) {
					routes = 3
				}
				confDir := filepath.Join(dir, node, "nats", "conf.d")
				conf := strings.Repeat("  \"nats-route://user:password@host:6250\"\n", routes)
				if err := errors.Join(os.MkdirAll(confDir, 0o700), os.WriteFile(filepath.Join(confDir, "secrets.conf"), []byte(conf), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			for _, node := range tt.withData {
				if err := os.MkdirAll(filepath.Join(dir, node, "data/jetstream/jetstream/CTRL/streams/KV_UNIBUS_users"), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			for _, node := range tt.withCheckpoint {
				stateDir := filepath.Join(dir, node, "data-membership")
				if err := errors.Join(os.MkdirAll(stateDir, 0o700), os.WriteFile(filepath.Join(stateDir, "newest.json"), nil, 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			if tt.hasCopy {
				if err := os.Mkdir(filepath.Join(dir, "n3", "copy"), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			for _, node := range tt.unreachable {
				if err := os.WriteFile(filepath.Join(dir, node, "off"), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}

			// A dry run makes the same check, and needs no installed units.
			console := quietConsole()
			console.Invoked().Yes = false
			var stderr strings.Builder
			console.Err = term.NewScreen(&stderr)
			err := Start(t.Context(), console, o, Sources{})

			wantsWarning := len(tt.unreachable) > 0 && !tt.isRejected
			if strings.Contains(stderr.String(), "can't be reached") != wantsWarning {
				t.Errorf("want a warning: %t, got %q", wantsWarning, &stderr)
			}

			const wantHint = "unibusctl cluster replace n1 root@n1 n2 root@n2"
			busErr, isBusErr := errors.AsType[*bus.Error](err)
			if (err != nil) != tt.isRejected || (tt.isRejected && (!isBusErr || busErr.Hint != wantHint)) {
				t.Errorf("got %v, want a rejection: %t", err, tt.isRejected)
			}
		})
	}
}

func TestStageSuggestsReplacingTwoEmptyNodes(t *testing.T) {
	o, _ := setupThreeNodes(t)
	d, err := newDeployment(quietConsole(), o)
	if err != nil {
		t.Fatal(err)
	}
	if empty := d.emptyBesideSurvivor(); empty != nil {
		t.Errorf("a new cluster has %d lost nodes", len(empty))
	}

	d.level = stream.NewestLevel
	d.allNodes[1].level = d.level
	if got := d.nextCommand(); got != "unibusctl cluster replace n1 root@n1 n3 root@n3" {
		t.Errorf("beside a survivor, the next command is %s", got)
	}

	d.allNodes[0].level = d.level
	if empty := d.emptyBesideSurvivor(); empty != nil {
		t.Errorf("with one empty node, %d count as lost", len(empty))
	}
}

package ui

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/nodes/nodestest"
)

// The cluster page gives the verdicts of the table, as status and cluster check do.
func TestOneVerdict(t *testing.T) {
	nodestest.Run(t, func(t *testing.T, c nodestest.Case) {
		prefs, err := openPrefs(filepath.Join(t.TempDir(), "prefs"))
		if err != nil {
			t.Fatal(err)
		}
		s := &server{Reach: c.Reach, authenticator: &authenticator{now: time.Now}, dataChanged: new(notifier), prefs: prefs}
		s.manager = newRoomManager(s)
		if c.SeedFile != "" {
			s.API.Client = adminClient(t, c)
			s.manager.me = new(bus.UserDetail)
			s.manager.me.Role = bus.Admin
		}
		monitor := newClusterMonitor(s)
		monitor.pollHealth(t.Context())
		view := monitor.currentView()
		shown := fmt.Sprint(view.Summary, view.Problems)
		isHealthy := c.State == nodes.Healthy
		if view.State != c.State || !strings.Contains(shown, c.Words) {
			t.Errorf("%s: %s; want %s and %q", view.State, shown, c.State, c.Words)
		}
		if strings.Contains(view.Summary, "healthy") != isHealthy || (view.ShortSummary == "") != isHealthy {
			t.Errorf("%s has the headline %q, and %q in the header", c.State, view.Summary, view.ShortSummary)
		}
	})
}

func adminClient(t *testing.T, c nodestest.Case) *client.Client {
	t.Helper()
	seed, err := os.ReadFile(c.SeedFile)
	if err != nil {
		t.Fatal(err)
	}
	identity, err := sig.ParseIdentity(seed)
	if err != nil {
		t.Fatal(err)
	}
	api, err := client.New(client.Config{URLs: c.Reach.API, CAFile: c.Reach.CA, Identity: identity})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(api.Close)
	return api
}

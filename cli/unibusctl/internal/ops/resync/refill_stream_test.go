package resync

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/health/storefault"
)

// newTestRefill returns a refill of n3's replica of ROOM_ops, and the buffer that receives its result.
func newTestRefill() (*streamRefill, *bytes.Buffer) {
	stdout := new(bytes.Buffer)
	console := &term.Console{
		Out: term.NewScreen(stdout), Err: term.NewScreen(io.Discard),
		Env: func(string) string { return "" }, Clock: time.Now,
	}

	inv := &inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3", SSH: "root@n3"}}}
	repair := &nodeRepair{
		Gate: &gate.Gate{Console: console, Cluster: inv}, host: &remote.Host{Node: inv.Nodes[2]},
	}
	return &streamRefill{nodeRepair: repair, name: "ROOM_ops"}, stdout
}

// serveHealth simulates the /healthz of n1, n2 and n3. It calls onSecondPoll when a node is asked again, which is after
// one complete round of responses.
func serveHealth(t *testing.T, unready []string, onSecondPoll func()) nodes.Reach {
	t.Helper()
	reach := nodes.Reach{CA: filepath.Join(t.TempDir(), "ca.pem"), Timeout: time.Minute}

	for _, name := range []string{"n1", "n2", "n3"} {
		var polls atomic.Int32
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if polls.Add(1) > 1 {
				onSecondPoll()
			}

			health := nodes.Health{Node: name, Ready: true}
			if slices.Contains(unready, name) {
				health = nodes.Health{Node: name, Error: "no lease"}
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			_ = json.NewEncoder(w).Encode(health)
		}))
		server.Config.ErrorLog = log.New(io.Discard, "", 0) // canceled polls abort their handshakes
		server.StartTLS()
		t.Cleanup(server.Close)
		reach.API = append(reach.API, server.URL)

		// All httptest servers use the same certificate.
		certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		if err := os.WriteFile(reach.CA, certificate, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return reach
}

// If the time runs out after n3's restart, the error names the nodes that were seen not to be ready.
func TestTimeoutNamesTheUnreadyNodes(t *testing.T) {
	for want, unready := range map[string][]string{
		"node n3 was restarted, but n1 is not ready: no lease":                            {"n1"},
		"node n3 was restarted, but n3 is not ready: no lease":                            {"n3"},
		"node n3 was restarted, but n2 is not ready: no lease; n3 is not ready: no lease": {"n2", "n3"},
	} {
		t.Run(strings.Join(unready, ","), func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			s, _ := newTestRefill()
			s.Reach = serveHealth(t, unready, cancel)

			_, err := s.verifyReplaced(ctx, nil)
			if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// If the time runs out before the peers have responded, the error doesn't blame one of them.
func TestTimeoutBlamesNoHealthyPeer(t *testing.T) {
	s, _ := newTestRefill()
	s.Reach = serveHealth(t, nil /* all nodes are ready */, func() {})
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()

	err := s.requirePeersReady(ctx, "n3")
	if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "the time limit ran out") {
		t.Errorf("got %v", err)
	}
}

// lockWithScriptOutput returns a lock for a simulated node, whose script prints output in response to every call.
func lockWithScriptOutput(t *testing.T, output string) remote.Lock {
	t.Helper()
	dir := t.TempDir()
	script := "#!/bin/sh\ncat >/dev/null\necho '" + output + "'\n"
	if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))

	_, lock, unlock, err := remote.TakeLock(t.Context(), &term.Console{Clock: time.Now}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(unlock)
	return lock
}

// The files of a deleted stream are reported as gone only if the node has deleted them.
func TestClearingADeletedStream(t *testing.T) {
	for name, c := range map[string]struct {
		scriptOutput string
		code         bus.Code
		stdout       string
	}{
		"deleted": {"end", "", "there is no stream ROOM_ops, and n3 keeps nothing of it\n"},
		"in use":  {"fault " + storefault.InUse.Errorf("files of ROOM_ops").Error(), bus.Conflict, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s, stdout := newTestRefill()
			plan := s.planClearDeleted(refillResult{Node: "n3", Stream: s.name})

			err := plan.Act(t.Context(), lockWithScriptOutput(t, c.scriptOutput))
			if bus.CodeOf(err) != c.code || stdout.String() != c.stdout {
				t.Errorf("printed %q and returned %v, want %q and code %q", stdout, err, c.stdout, c.code)
			}
		})
	}
}

package network

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// HAProxy's default probe sees healthy nodes as up, and a node without the auth callout as down. Neither a login storm,
// frozen auth services nor a lost quorum is mistaken for a missing callout or wrong keys.
func TestLoadBalancerProbes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	external.Find(t, "haproxy", "haproxy")
	w := team.Start(t, cluster.Options{Env: map[cluster.Service]map[string]string{
		cluster.Authcallout: {"UNIBUS_USER_CONNECTIONS": "1000", "UNIBUS_USER_CONNECTS": "1000:1000"}, // one user makes all logins
	}})
	w.WriteAdminSeed(w.Admin)
	user := w.AddUser("crowd")
	socket := external.HAProxyWithDefaultProbe(t, w.Cluster)

	waitForStates(t, socket, "HAProxy to mark all nodes as up", "UP", "UP", "UP")
	checkProbeMethods(w, 1, http.StatusOK)

	// The other nodes are busy with logins, whose requests also pass through the server of n2.
	stopLogins := startLogins(w, user, 2, 1, 3)
	restartWithLocalConf(w, 2, "authorization { timeout: 30 }\n")
	waitForStates(t, socket, "HAProxy to mark only n2 as down", "UP", "DOWN", "UP")
	cluster.WaitFor(t, time.Minute, "n2 to report the condition", func() error {
		if health, err := w.Healthz(t.Context(), 2); err != nil || !condition.Has(health.Conditions, condition.AuthCalloutMissing) {
			return fmt.Errorf("%+v: %w", health, err)
		}
		return nil
	})
	cluster.Hold(t, 15*time.Second, "n2 to stay down", func() error {
		state, _, err := external.HAProxyState(socket, "n2")
		if err == nil && state != "DOWN" {
			return fmt.Errorf("n2 is %s", state)
		}
		return err
	})
	stopLogins()

	if result, err := w.TryLogin(2, user); result == team.LoginAccepted {
		t.Fatalf("n2 accepts users, so it still has its auth callout: %v", err)
	}
	checkProbeMethods(w, 2, http.StatusServiceUnavailable)
	r := w.CLI("status", "--json")
	if r.Code != 3 || !strings.Contains(r.Stdout, string(condition.AuthCalloutMissing)) {
		t.Errorf("status doesn't report the condition: %+v", r)
	}

	restartWithLocalConf(w, 2, "")
	waitForStates(t, socket, "HAProxy to take n2 back", "UP", "UP", "UP")
	w.WaitForLogin(user, 2)

	stopLogins = startLogins(w, user, 64, w.Nodes()...)
	checkCalloutIsNotBlamed(w, "a login storm")
	t.Logf("the storm made %d login attempts", stopLogins())

	for _, i := range w.Nodes() {
		w.Pause(i, cluster.Authcallout)
	}
	checkCalloutIsNotBlamed(w, "frozen auth services")
	for _, i := range w.Nodes() {
		w.Resume(i, cluster.Authcallout)
	}

	w.Kill(2)
	w.Kill(3)
	checkCalloutIsNotBlamed(w, "a lost quorum")

	// The log also covers the moments between two polls.
	for _, i := range []int{1, 3} {
		if log := readMembershipLog(w, i); strings.Contains(log, "without asking the auth service") {
			t.Errorf("n%d has left service for a missing auth callout", i)
		}
	}
}

// checkProbeMethods checks that node i responds with status to each method of /healthz and /readyz, and with 200 to
// each method of /livez, and that it logs none of the requests.
func checkProbeMethods(w *team.World, i, status int) {
	w.T.Helper()
	client, err := w.Client()
	if err != nil {
		w.T.Fatal(err)
	}

	for path, want := range map[string]int{"/healthz": status, "/readyz": status, "/livez": http.StatusOK} {
		for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
			request, err := http.NewRequestWithContext(w.T.Context(), method, w.APIURL(i)+path, nil)
			if err != nil {
				w.T.Fatal(err)
			}
			response, err := client.Do(request)
			if err != nil {
				w.T.Fatal(err)
			}
			_ = response.Body.Close()
			if response.StatusCode != want {
				w.T.Errorf("%s %s on n%d: %d, want %d", method, path, i, response.StatusCode, want)
			}
		}
	}

	if log := readMembershipLog(w, i); strings.Contains(log, http.MethodOptions) || strings.Contains(log, http.MethodHead) {
		w.T.Errorf("n%d has logged probes:\n%s", i, log)
	}
}

// checkCalloutIsNotBlamed checks that n1 doesn't report a missing auth callout or wrong keys. It keeps reloading the
// server, because the node repeats its test login only after a reload.
func checkCalloutIsNotBlamed(w *team.World, situation string) {
	w.T.Helper()
	for range 2 {
		w.Reload(1, cluster.NATS)
		cluster.Hold(w.T, 12*time.Second, "n1 to trust its auth callout during "+situation, func() error {
			// An overloaded node may not respond in time, which is not what this checks.
			health, _ := w.Healthz(w.T.Context(), 1)
			if condition.Has(health.Conditions, condition.AuthCalloutMissing) || condition.Has(health.Conditions, condition.AuthCalloutKeys) {
				return fmt.Errorf("%+v", health)
			}
			return nil
		})
	}
}

// startLogins starts clients that keep logging in to the nodes. stop ends them, and returns the number of attempts.
func startLogins(w *team.World, user *team.Person, clients int, nodes ...int) (stop func() int64) {
	ctx, cancel := context.WithCancel(w.T.Context())
	var running sync.WaitGroup
	var attempts atomic.Int64
	for client := range clients {
		running.Go(func() {
			for ctx.Err() == nil {
				_, _ = w.TryLogin(nodes[client%len(nodes)], user) // under overload, any result is possible
				attempts.Add(1)
			}
		})
	}

	w.T.Cleanup(running.Wait)
	return func() int64 {
		cancel()
		running.Wait()
		return attempts.Load()
	}
}

// restartWithLocalConf replaces the local.conf of node i, and restarts its server.
func restartWithLocalConf(w *team.World, i int, text string) {
	w.T.Helper()
	if err := os.WriteFile(filepath.Join(w.Etc(i), "nats", "conf.d", "local.conf"), []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
	w.Term(i, cluster.NATS)
	w.StartNode(i, cluster.NATS)
}

func readMembershipLog(w *team.World, i int) string {
	w.T.Helper()
	log, err := os.ReadFile(w.LogFile(i, cluster.Membership))
	if err != nil {
		w.T.Fatal(err)
	}
	return string(log)
}

func waitForStates(t *testing.T, socket, what string, want ...string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, what, func() error { return wantStates(socket, want...) })
}

// wantStates returns an error unless HAProxy has the wanted state for each node, as the result of an HTTP response.
func wantStates(socket string, want ...string) error {
	for i, wantState := range want {
		node := fmt.Sprintf("n%d", i+1)
		state, probeStatus, err := external.HAProxyState(socket, node)
		if err != nil {
			return err
		}
		if wantStatus := map[string]string{"UP": "200", "DOWN": "503"}[wantState]; state != wantState || probeStatus != wantStatus {
			return fmt.Errorf("%s is %s, and its last probe got %q", node, state, probeStatus)
		}
	}
	return nil
}

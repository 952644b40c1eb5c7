package doctor

import (
	"crypto/rand"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// A date in whole seconds shows no offset for a correct clock, and some offset
// for every clock that is wrong by 2 s or more.
func TestClockOffset(t *testing.T) {
	began := time.Date(2026, 11, 25, 12, 0, 0, 900e6, time.UTC)
	ended := began.Add(200 * time.Millisecond)
	for _, c := range []struct {
		clock, want time.Duration
	}{
		{0, 0},
		{time.Second, 0},
		{-time.Second, -900 * time.Millisecond},
		{3 * time.Second, 1900 * time.Millisecond},
		{-6 * time.Second, -5900 * time.Millisecond},
		{7 * time.Second, 5900 * time.Millisecond},
	} {
		if got := offsetOf(began.Truncate(time.Second).Add(c.clock), began, ended).minOffset(); got != c.want {
			t.Errorf("a clock at %s: %s, want %s", c.clock, got, c.want)
		}
	}
}

// A warning of a node that serves must not stop a rollout. A faulty node that only
// stays in service because the others need it must.
func TestMembershipSeverity(t *testing.T) {
	answer := ""
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, answer) }))
	t.Cleanup(api.Close)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		answer string
		want   diag.Severity
	}{
		{`{"status":"ok","node":"n1","error":""}`, diag.OK},
		{`{"status":"ok","node":"n1","error":"stream KV_UNIBUS_users is filled to 60 %"}`, diag.Warning},
		{`{"status":"faulty","node":"n1","error":"its store takes no writes; it stays in service: n2 does not serve"}`, diag.Critical},
	} {
		answer = c.answer
		v := &checker{Reach: nodes.Reach{CA: ca}, Now: time.Now}
		v.checkMembership(t.Context(), &targetNode{name: "n1", apiURL: api.URL})
		if got := v.checks[0]; got.Name != "membership" || got.Status != c.want {
			t.Errorf("%s: %+v, want %s", c.answer, got, c.want)
		}
	}
}

// Every run derives the same probe users, and each purpose has its own.
func TestProbesAreDerived(t *testing.T) {
	secrets := filepath.Join(t.TempDir(), "secrets")
	if _, err := nodeconf.Init(secrets, rand.Reader, false); err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for _, purpose := range []string{"in", "out", "gone", "in"} {
		p, err := deriveProbe(filepath.Join(secrets, "ops.nk"), purpose)
		if err != nil {
			t.Fatal(err)
		}
		seen[p.key.Hex()] = true
	}
	if len(seen) != 3 {
		t.Errorf("%d keys for 3 purposes", len(seen))
	}
}

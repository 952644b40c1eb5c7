package clockguard

import (
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestVerdicts(t *testing.T) {
	const s, h = time.Second, time.Hour
	serving := func(d time.Duration) peerClock { return peerClock{ahead: d, isServing: true} }
	for name, c := range map[string]struct {
		readings []peerClock
		isWrong  bool
	}{
		"no peer":                          {nil, false},
		"one peer":                         {[]peerClock{serving(h)}, false},
		"one agrees":                       {[]peerClock{serving(h), serving(2 * s)}, false},
		"small skew":                       {[]peerClock{serving(-4 * s), serving(-5 * s)}, true},
		"small skew, needed for a quorum":  {[]peerClock{serving(5 * s), {ahead: 5 * s}}, false},
		"large skew, needed for a quorum":  {[]peerClock{{ahead: h}, {ahead: h}}, true},
		"the peers are a little apart":     {[]peerClock{serving(h), serving(h + 9*s)}, true},
		"three different times":            {[]peerClock{serving(h), serving(2 * h)}, false},
		"between the peers":                {[]peerClock{serving(h), serving(-h)}, false},
		"two against two among four nodes": {[]peerClock{serving(h), serving(h), serving(0)}, false},
	} {
		if got := evaluateClock(c.readings); got.isWrong != c.isWrong {
			t.Errorf("%s: wrong = %t", name, got.isWrong)
		}
	}
}

// newGuard returns a guard whose clock is ahead of two peers. It reaches them under the name host.
func newGuard(t *testing.T, ahead *time.Duration, host string) (g Guard, peers []*httptest.Server) {
	dir := t.TempDir()
	g = Guard{Dir: dir, EnvFile: filepath.Join(dir, "node.env"), Now: func() time.Time { return time.Now().Add(*ahead) }}
	for range 2 {
		peer := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		t.Cleanup(peer.Close)
		peers = append(peers, peer)
	}
	ca := filepath.Join(dir, "ca.crt")
	env := fmt.Sprintf("UNIBUS_API_URL=self,%s,%s\nUNIBUS_CA=%s\n", peers[0].URL, peers[1].URL, ca)
	if err := errors.Join(
		os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: peers[0].Certificate().Raw}), 0o600),
		os.WriteFile(g.EnvFile, []byte(strings.ReplaceAll(env, "127.0.0.1", host)), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	return g, peers
}

func wantAdmitted(t *testing.T, g Guard, want bool) {
	t.Helper()
	if skew, err := g.Admit(t.Context()); err != nil || (skew == nil) != want || (g.LastHold() == nil) != want {
		t.Fatalf("skew %v, error %v; want admitted = %t", skew, err, want)
	}
}

func TestRefusalOutlastsOnlyABriefOutageOfAPeer(t *testing.T) {
	ahead := time.Hour
	g, peers := newGuard(t, &ahead, "127.0.0.1")
	wantAdmitted(t, g, false)
	if got := g.Hold().String(); got != "1h ahead of the other nodes" || time.Since(g.CorrectedNow()).Abs() > time.Minute {
		t.Errorf("%s, corrected to %s", got, g.CorrectedNow())
	}
	peers[0].Close()
	wantAdmitted(t, g, false)
	peers[1].Close()
	wantAdmitted(t, g, false)
	ahead += holdTimeout
	wantAdmitted(t, g, true)
}

func TestOverrideEndsARefusal(t *testing.T) {
	g, _ := newGuard(t, new(-time.Hour), "127.0.0.1")
	wantAdmitted(t, g, false)
	if err := os.WriteFile(g.OverridePath(), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wantAdmitted(t, g, true)
}

func TestPeerNeedsACertificateForItsName(t *testing.T) {
	g, _ := newGuard(t, new(time.Hour), "localhost")
	wantAdmitted(t, g, true)
}

func TestProbeFindsAGuardThatCannotWork(t *testing.T) {
	g, _ := newGuard(t, new(time.Duration), "127.0.0.1")
	want := func(when string, setupErr, want error) {
		t.Helper()
		if got := g.Probe(); setupErr != nil || !errors.Is(got, want) {
			t.Fatalf("%s: %v, want %v (setup: %v)", when, got, want, setupErr)
		}
	}
	want("before the first guard", nil, nil)
	lock, err := g.markRunning()
	want("while it runs", err, nil)
	want("without node.env", os.Remove(g.EnvFile), os.ErrNotExist)
	want("after it has exited", lock.Close(), ErrNotRunning)
}

package clockguard

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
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

// newGuard returns a guard whose clock is ahead of two peers. It reaches them under the name host. The peers present
// certs, or else the certificate of httptest.
func newGuard(t *testing.T, ahead *time.Duration, host string, certs ...tls.Certificate) (g Guard, peers []*httptest.Server) {
	dir := t.TempDir()
	g = Guard{Dir: dir, EnvFile: filepath.Join(dir, "node.env"), Now: func() time.Time { return time.Now().Add(*ahead) }}
	for range 2 {
		peer := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		peer.TLS = &tls.Config{Certificates: certs}
		peer.StartTLS()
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

// A CA that was renewed with the same key is newer than the certificates that it signed, and must still verify them.
func TestGuardWorksAfterTheCAIsRenewed(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	const day = 24 * time.Hour
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "client CA"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-day), NotAfter: time.Now().Add(day),
	}
	node := &x509.Certificate{
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotBefore: time.Now().Add(-100 * day), NotAfter: time.Now().Add(day),
	}
	caDER, caErr := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	nodeDER, nodeErr := x509.CreateCertificate(rand.Reader, node, ca, key.Public(), key)
	if err := errors.Join(caErr, nodeErr); err != nil {
		t.Fatal(err)
	}

	g, _ := newGuard(t, new(time.Hour), "127.0.0.1", tls.Certificate{Certificate: [][]byte{nodeDER}, PrivateKey: key})
	writeCA := func(der []byte) {
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		if err := os.WriteFile(filepath.Join(g.Dir, "ca.crt"), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	// Peers that another CA has signed can't stop the server.
	_, strangers := newGuard(t, new(time.Hour), "127.0.0.1")
	writeCA(strangers[0].Certificate().Raw)
	wantAdmitted(t, g, true)

	writeCA(caDER)
	wantAdmitted(t, g, false)
}

func TestGuardRecordsPeersThatDoNotAnswer(t *testing.T) {
	var ahead time.Duration
	g, peers := newGuard(t, &ahead, "127.0.0.1")
	test := func() *Reach {
		t.Helper()
		if err := g.recordReach(t.Context()); err != nil {
			t.Fatal(err)
		}
		return g.FailedReach()
	}

	if err := os.Rename(g.EnvFile, g.EnvFile+".away"); err != nil {
		t.Fatal(err)
	}
	if got := test(); got == nil || got.Answered != 0 {
		t.Errorf("without node.env: %+v", got)
	}

	if err := os.Rename(g.EnvFile+".away", g.EnvFile); err != nil {
		t.Fatal(err)
	}
	if got := test(); got != nil {
		t.Errorf("with both peers: %+v", got)
	}

	peers[1].Close()
	if got := test(); got == nil || got.Answered != 1 || !strings.HasPrefix(got.Errors[0], peers[1].URL) {
		t.Errorf("with one peer: %+v", got)
	}

	ahead = 5 * time.Minute
	if got := g.FailedReach(); got != nil {
		t.Errorf("an outdated result is still reported: %+v", got)
	}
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

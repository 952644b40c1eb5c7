package node

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// A fault counts as long as the server reports it. A busy or a starting server is not faulty.
func TestServerFaultDetection(t *testing.T) {
	write := []sys.StoreFault{{
		Kind: sys.FaultWriteFailed, Stream: "KV_UNIBUS_users",
		Detail: "node write error: write /var/lib/x/1.blk: input/output error",
	}}
	missing := []sys.StoreFault{{Kind: sys.FaultMissingStream, Stream: "KV_UNIBUS_users", Detail: "stream not found"}}
	behind := []sys.StoreFault{{Kind: sys.FaultBehind, Detail: "JetStream is still recovering meta layer"}}
	hangs, refused := context.DeadlineExceeded, errors.New("connection refused")
	type answer struct {
		at     int // s
		faults []sys.StoreFault
		err    error
	}
	for _, c := range []struct {
		name    string
		answers []answer
		at      int
		says    string // "" if nothing is wrong
		stop    bool
	}{
		{"well", []answer{{0, nil, nil}}, 0, "", false},
		{"a write has failed", []answer{{0, write, nil}}, 0, "takes no writes: input/output error", true},
		{"one failed, and the replica was made anew", []answer{{0, write, nil}, {2, nil, nil}}, 3, "takes no writes", true},
		{"mended", []answer{{0, write, nil}, {6, nil, nil}}, 6, "", false},
		{"it catches up", []answer{{0, behind, nil}, {600, behind, nil}}, 600, "", false},
		{"busy for a moment", []answer{{0, nil, hangs}, {4, nil, hangs}}, 5, "", false},
		{"hangs", []answer{{0, nil, hangs}, {4, nil, hangs}, {6, nil, hangs}}, 6, "has not answered", true},
		{"hung", []answer{{0, nil, hangs}, {60, nil, hangs}, {62, nil, nil}}, 62, "", false},
		{"starts", []answer{{0, missing, nil}, {20, missing, nil}}, 20, "", false},
		{"lacks a stream", []answer{{0, missing, nil}, {30, missing, nil}}, 30, "lacks KV_UNIBUS_users", false},
		{"does not run", []answer{{0, nil, refused}, {60, nil, refused}}, 60, "", false},
	} {
		e := serverHealth{node: "n3"}
		for _, a := range c.answers {
			e.observe(testStart.Add(time.Duration(a.at)*time.Second), a.faults, a.err)
		}
		got := e.faults(testStart.Add(time.Duration(c.at) * time.Second))
		if (len(got) == 0) != (c.says == "") ||
			(len(got) > 0 && (!strings.Contains(got[0].What, c.says) || got[0].mustStop != c.stop || got[0].Next == "" ||
				strings.Contains(got[0].What, "/var/lib"))) {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}

// A server that does harm is stopped when its node may leave service. The node reports that until the
// server answers again.
func TestSupervisorStopsAndStartsServer(t *testing.T) {
	now := testStart
	k := newSupervisor(Config{Node: "n3", ServerCommand: []string{"true"}, Now: func() time.Time { return now }})
	harm := []fault{{mustStop: true}}
	harm[0].What = "disk"
	e := &serverHealth{}
	wants := func(action string) {
		t.Helper()
		got := ""
		select {
		case got = <-k.actions:
		default:
		}
		if got != action {
			t.Errorf("after %s: %q, want %q", now.Sub(testStart), got, action)
		}
	}
	step := func(seconds int, v decision, says, action string) {
		t.Helper()
		now = now.Add(time.Duration(seconds) * time.Second)
		if got := k.requestStopOrStart(v, e); !strings.Contains(got, says) || (says == "" && got != "") {
			t.Errorf("after %s: %q, want %q", now.Sub(testStart), got, says)
		}
		wants(action)
	}
	step(1, decision{faults: harm, stayReason: "n1 has not agreed"}, "", "")
	step(1, decision{faults: harm, outOfService: true}, "stopped: disk", "stop")
	step(2, decision{faults: harm, outOfService: true}, "stopped: disk", "")
	linked := true
	k.isConnected = func() bool { return linked }
	e.hangingSince = now // the server waits for its disk
	step(40, decision{faults: harm, stayReason: "n1 does not report"}, "stopped: disk", "")
	e.hangingSince, e.unreachableSince = time.Time{}, now
	step(1, decision{}, "stopped: disk", "")
	step(5, decision{}, "stopped: disk", "start")
	step(5, decision{}, "stopped: disk", "")
	step(5, decision{}, "stopped: disk", "start")
	e.unreachableSince = time.Time{}
	step(1, decision{}, "", "")
	e.hangingSince = now
	step(60, decision{faults: harm, stayReason: "n1 has not agreed"}, "", "") // it still answers clients
	linked = false
	step(1, decision{faults: harm, stayReason: "nothing is heard of n1"}, "", "") // the other nodes may have the same fault
	e.peersServing = true
	step(1, decision{faults: harm, stayReason: "nothing is heard of n1"}, "it was frozen", "stop")
	for range 5 { // it is unknown whether the server runs, so it is started; that does not affect a running one
		step(10, decision{faults: harm, stayReason: "nothing is heard of n1"}, "it was frozen", "start")
	}
	e.hangingSince = now // it was started, and hangs again
	step(30, decision{faults: harm, stayReason: "nothing is heard of n1"}, "it was frozen", "stop")
	e.hangingSince = time.Time{}
	step(1, decision{}, "", "")
	lacks := []fault{{}}
	step(60, decision{faults: lacks, outOfService: true}, "", "") // this fault does no harm
	e.jetStreamDisabled = true                                    // all disks were full, so no node agrees
	step(60, decision{faults: harm, stayReason: "n1 has not agreed"}, "", "")
	e.storeDir = t.TempDir() // there is space again
	step(1, decision{faults: harm, stayReason: "n1 has not agreed"}, "restarts", "stop")
}

// A node without its server asks the APIs of the other nodes whether they serve. A frozen server is stopped only if two do.
func TestSupervisorQueriesPeers(t *testing.T) {
	roots := x509.NewCertPool()
	k := newSupervisor(Config{Now: time.Now, Roots: func() (*x509.CertPool, error) { return roots, nil }})
	status := [2]int{http.StatusOK, http.StatusOK}
	for i := range status {
		s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status[i])
		}))
		defer s.Close()
		roots.AddCert(s.Certificate())
		k.setAPI(fmt.Sprint("n", i+1), s.Listener.Addr().String())
	}
	if !k.peersAreServing(t.Context()) {
		t.Error("two that serve do not count")
	}
	status[0] = http.StatusServiceUnavailable
	if k.peersAreServing(t.Context()) {
		t.Error("one that does not serve counts")
	}
	status[0] = http.StatusOK
	k.setAPI("n2", "127.0.0.1:1") // does not answer
	if k.peersAreServing(t.Context()) {
		t.Error("one that does not answer counts")
	}
}

package callout

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

// slowServers are the servers of n1 and n2. That of n1 answers nothing until a given time.
type slowServers struct {
	mu          sync.Mutex
	silentUntil time.Time
	rows        []sys.Connection // of n1
	listed      []string
	listTime    time.Duration // of each list
	restarts    string        // appended to the ID of n2's server
}

func (s *slowServers) ping(ctx context.Context, node string) bool {
	s.mu.Lock()
	wait := time.Until(s.silentUntil)
	s.mu.Unlock()
	if node != "n1" {
		return true
	}
	select {
	case <-time.After(wait):
		return true
	case <-ctx.Done():
		return false
	}
}

func (s *slowServers) isSameServer(_ context.Context, node, serverID string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return serverID == map[string]string{"n1": "NA", "n2": "NB" + s.restarts}[node]
}

func (s *slowServers) list(ctx context.Context, node string) sys.ConnectionLists {
	s.mu.Lock()
	wait := s.listTime
	s.mu.Unlock()
	select {
	case <-time.After(wait):
	case <-ctx.Done():
		return sys.ConnectionLists{Missing: []string{node}}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listed = append(s.listed, node)
	l := &sys.Listing{Server: "NB" + s.restarts, Node: node}
	if node == "n1" {
		l = &sys.Listing{Server: "NA", Node: node, Rows: s.rows}
	}
	return sys.ConnectionLists{Began: time.Now(), Whole: map[string]*sys.Listing{l.Server: l}}
}

func (s *slowServers) wantListed(t *testing.T, want ...string) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.listed, want) {
		t.Errorf("the servers %q were asked for lists, want %q", s.listed, want)
	}
}

// runWithSilence runs an Enforcer whose user has one connection on n1. After the first sweeps, that server falls silent for a time.
func runWithSilence(t *testing.T, silence time.Duration) (*enforcerFixture, *slowServers) {
	f := newEnforcerFixture(t)
	servers := &slowServers{rows: []sys.Connection{{CID: 1, User: []byte(f.keys.client.pub), Tags: sessionTags(f.access[f.user])}}}
	f.lister = servers
	f.cfg.Peers = func(context.Context) ([]string, error) { return []string{"n1", "n2"}, nil }
	f.connect(1)
	var running sync.WaitGroup
	running.Go(func() { f.Run(t.Context()) })
	t.Cleanup(running.Wait)
	pass(2 * time.Second)
	servers.mu.Lock()
	defer servers.mu.Unlock()
	servers.silentUntil = time.Now().Add(silence)
	servers.listed = nil
	return f, servers
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (f *enforcerFixture) wantSwept(t *testing.T, when string, want bool) {
	t.Helper()
	synctest.Wait()
	if got := f.IsSwept("n1"); got != want || !f.IsSwept("n2") {
		t.Errorf("%s, n1 admits clients: %t, and n2: %t", when, got, f.IsSwept("n2"))
	}
}

func TestSlowListStopsNoLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, servers := runWithSilence(t, 8*time.Second)
		f.Resync()
		for range 10 {
			pass(time.Second)
			f.wantSwept(t, "beside a slow server", true)
		}
		servers.wantListed(t, "n2", "n1")
	})
}

// After a gap in its lease, an instance admits clients although a storm of logins keeps its server from finishing a list.
func TestBusyServerIsJoinedWithoutItsList(t *testing.T) {
	for name, c := range map[string]struct {
		silence         time.Duration
		isRevoked, want bool
	}{
		"busy":                      {want: true},
		"silent":                    {silence: time.Minute},
		"with a revoked connection": {isRevoked: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, servers := runWithSilence(t, c.silence)
				servers.mu.Lock()
				servers.listTime = 40 * time.Second
				servers.mu.Unlock()
				if c.isRevoked {
					f.applyChange(f.userChange(""), nil)
				}
				began := time.Now()
				if got := f.SweepLocalServer(t.Context()); got != c.want || time.Since(began) > 15*time.Second {
					t.Errorf("admits clients: %t, after %s", got, time.Since(began))
				}
				if c.want {
					pass(41 * time.Second)
					servers.wantListed(t, "n1")
				}
			})
		})
	}
}

func TestSilentServerIsNamedUntilItAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := runWithSilence(t, 15*time.Second)
		f.Resync()
		pass(10 * time.Second)
		if got := f.SilentServers(); !slices.Equal(got, []string{"n1"}) {
			t.Errorf("during the silence: %q, want n1", got)
		}
		pass(10 * time.Second)
		if got := f.SilentServers(); len(got) > 0 {
			t.Errorf("after the silence: %q, want none", got)
		}
	})
}

func TestSlowKickStopsNoLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, servers := runWithSilence(t, 2*time.Second)
		f.applyChange(f.userChange(""), nil)
		for range 5 {
			pass(500 * time.Millisecond)
			f.wantSwept(t, "beside a slow kick", true)
		}
		f.wantSent(t, kickRequest(1), kickRequest(1))
		servers.wantListed(t, "n1")
	})
}

// The logins at a server that is cut off cause no lists, neither there nor on the others.
func TestUnsweptLoginsCauseFewSweeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, servers := runWithSilence(t, 15*time.Second)
		f.Resync()
		pass(10 * time.Second)
		for range 5 {
			f.wantSwept(t, "after 10 s of silence", false)
			pass(time.Second)
		}
		f.wantSwept(t, "after its list", true)
		servers.wantListed(t, "n2", "n1")
	})
}

// A silent server did not confirm that a forbidden connection is closed. Nobody is admitted there until
// all its connections are checked, and that one is closed. The list of another user is not enough.
func TestSingleUserListDoesNotMarkServerSwept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := runWithSilence(t, 5*time.Second)
		f.applyChange(f.userChange(""), nil)
		pass(2500 * time.Millisecond)
		f.wantSwept(t, "before the revoke returns", false)
		f.beginListing()
		f.mu.Lock()
		f.applyLists(sys.ConnectionLists{Began: time.Now(), Whole: map[string]*sys.Listing{"NA": {Server: "NA", Node: "n1"}}}, "UOTHER")
		f.unlock()
		f.wantSwept(t, "after the list of another user", false)
		pass(3 * time.Second)
		f.wantSwept(t, "while the kick is repeated", false)
		f.finishKickByID(2, sys.Closed)
		f.wantSwept(t, "after the kick", true)
	})
}

func TestNoLoginWaitsForASweep(t *testing.T) {
	f := newEnforcerFixture(t)
	f.mu.Lock()
	defer f.mu.Unlock()
	answer := make(chan bool, 1)
	go func() { answer <- f.IsSwept("n1") }()
	select {
	case <-answer:
	case <-time.After(time.Minute):
		t.Error("a login waits for the lock of the sweeps")
	}
}

// A server that keeps confirming kicks is not given up. Another node's server gets them in a window.
func TestManyKicksTakeTheirTime(t *testing.T) {
	const replicas = 300
	for node, wantSent := range map[string]int{"n1": replicas, "n2": maxRemoteKicksInFlight} {
		synctest.Test(t, func(t *testing.T) {
			f := newEnforcerFixture(t)
			f.cfg.Node = node
			f.connectReplicas(t, replicas)
			f.setAccess(nil)
			done := make(chan lease.EnforcementResult, 1)
			f.HandleChange(access.Change{User: f.user}, func(r lease.EnforcementResult) { done <- r })
			if len(f.sent) != wantSent {
				t.Errorf("%s has sent %d kicks at once, want %d", node, len(f.sent), wantSent)
			}
			for id := range uint64(replicas) {
				pass(20 * time.Millisecond)
				f.finishKickByID(id+1, sys.Closed)
			}
			if r := <-done; r.Unproven || r.Closed["n1"] != replicas || len(f.sent) != replicas {
				t.Errorf("%s: %+v after %d kicks", node, r, len(f.sent))
			}
		})
	}
}

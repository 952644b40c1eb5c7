package callout

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// scriptedView is a stub View whose results come from functions set by the test. It records the calls.
type scriptedView struct {
	lease   func() (time.Time, bool)
	lookup  func() (*access.Access, error)
	barrier func() error
	isEmpty bool // no user is stored

	mu    sync.Mutex
	calls []string // the calls, in order
	hold  releaseCounter
}

func (s *scriptedView) recordCall(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls = append(s.calls, what)
}

func (s *scriptedView) Lease() (time.Time, bool) { s.recordCall("lease"); return s.lease() }

func (s *scriptedView) Access(bus.UserKey) (*access.Access, error) {
	s.recordCall("access")
	return s.lookup()
}

func (s *scriptedView) Barrier(context.Context) error { s.recordCall("barrier"); return s.barrier() }

func (s *scriptedView) Hold(bus.UserKey) func() { s.recordCall("hold"); return s.hold.release }

// serviceFixture is a Service with a scriptedView, and the replies that it has sent.
type serviceFixture struct {
	*keyFixture
	*scriptedView
	service *Service
	log     *bytes.Buffer
	metrics *prometheus.Registry
	mu      sync.Mutex
	replies [][]byte
	onReply func() error // error of the reply; nil: none
}

func newServiceFixture(t testing.TB) *serviceFixture {
	t.Helper()
	g := &serviceFixture{keyFixture: newKeyFixture(t), log: &bytes.Buffer{}, metrics: prometheus.NewRegistry()}
	a := g.access(t, access.Grant{Room: "ops", Role: bus.Writer})
	g.scriptedView = &scriptedView{
		lease:   func() (time.Time, bool) { return testTime.Add(10 * time.Second), true },
		lookup:  func() (*access.Access, error) { return a, nil },
		barrier: func() error { return errors.New("a barrier nobody needs") },
	}
	var err error
	g.service, err = New(Config{
		Keys: []Keys{g.keys}, TTL: 12 * time.Hour, Now: fixedClock(testTime),
		Log: slog.New(slog.NewTextHandler(g.log, nil)), Metrics: NewMetrics(g.metrics),
	})
	must(t, err)
	g.service.view = g.scriptedView
	return g
}

func (s *serviceFixture) newJob(m *nats.Msg) authJob {
	return authJob{msg: m, respond: s.respond, received: testTime}
}

func (s *serviceFixture) respond(b []byte) error {
	if s.onReply != nil {
		if err := s.onReply(); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replies = append(s.replies, b)
	return nil
}

// handleAndWait lets the Service handle one request, and waits until that is finished,
// even if the request needs a barrier.
func (s *serviceFixture) handleAndWait(t testing.TB, j authJob) {
	t.Helper()
	s.service.handleJob(t.Context(), j)
	for range cap(s.service.barrierSlots) {
		s.service.barrierSlots <- struct{}{}
	}
	for range cap(s.service.barrierSlots) {
		<-s.service.barrierSlots
	}
}

func (s *serviceFixture) connect(t testing.TB) {
	t.Helper()
	s.handleAndWait(t, s.newJob(s.requestParts(t).message(t)))
}

func (s *serviceFixture) wantNoResponse(t *testing.T, reason string) {
	t.Helper()
	if len(s.replies) > 0 {
		t.Errorf("answered %d times, want silence", len(s.replies))
	}
	s.wantCounted(t, "error", reason)
}

func (s *serviceFixture) wantCounted(t *testing.T, result, reason string) {
	t.Helper()
	if n := s.counterValue(t, "unibus_auth_requests_total", reason, result); n != 1 {
		t.Errorf("%v requests counted as %s, %s; log:\n%s", n, result, reason, s.log)
	}
}

// counterValue reads a counter. labels are the values, sorted by the names of the
// labels.
func (s *serviceFixture) counterValue(t *testing.T, name string, labels ...string) float64 {
	t.Helper()
	families, err := s.metrics.Gather()
	must(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			var values []string
			for _, l := range m.GetLabel() {
				values = append(values, l.GetValue())
			}
			if f.GetName() == name && slices.Equal(values, labels) {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

// wantDenied checks that the client was refused once, for this reason, and that
// the answer does not contain the reason.
func (s *serviceFixture) wantDenied(t *testing.T, reason string) {
	t.Helper()
	if len(s.replies) != 1 {
		t.Fatalf("answered %d times, want one denial; log:\n%s", len(s.replies), s.log)
	}
	if answer, user := s.decodeResponse(t, s.replies[0]); user != nil || answer.Error != DeniedMessage {
		t.Errorf("answer %+v, want a denial", answer)
	}
	s.wantCounted(t, "deny", reason)
}

func (s *serviceFixture) wantAdmitted(t *testing.T) (*jwt.AuthorizationResponseClaims, *jwt.UserClaims) {
	t.Helper()
	if len(s.replies) != 1 {
		t.Fatalf("answered %d times, want one admission; log:\n%s", len(s.replies), s.log)
	}
	answer, user := s.decodeResponse(t, s.replies[0])
	if user == nil {
		t.Fatalf("refused: %s; log:\n%s", answer.Error, s.log)
	}
	s.wantCounted(t, "allow", "active")
	return answer, user
}

func (s *serviceFixture) wantViewCalls(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(s.calls, " "); got != want {
		t.Errorf("asked %q, want %q", got, want)
	}
}

func TestLeaseCheckedBeforeAndAfterMinting(t *testing.T) {
	g := newServiceFixture(t)
	g.connect(t)
	answer, user := g.wantAdmitted(t)
	g.wantViewCalls(t, "hold lease access lease")
	if user.Name != g.client.pub || answer.Expires != testTime.Add(8*time.Second).Unix() {
		t.Errorf("admitted %s until %d", user.Name, answer.Expires)
	}
	if line := g.log.String(); !strings.Contains(line, "result=allow reason=active") || !strings.Contains(line, "handle=alice rooms=1") {
		t.Errorf("logged %s", line)
	}
}

// A response never expires later than the lease on which it is based.
func TestResponseExpiresWithLease(t *testing.T) {
	g := newServiceFixture(t)
	g.lease = func() (time.Time, bool) { return testTime.Add(900 * time.Millisecond), true }
	g.connect(t)
	if answer, _ := g.wantAdmitted(t); answer.Expires != testTime.Add(900*time.Millisecond).Unix() {
		t.Errorf("the answer lives until %d, longer than the lease", answer.Expires)
	}
}

func TestResponseLastsAsLongAsTheLeaseAllows(t *testing.T) {
	for _, c := range []struct {
		leaseLeft  time.Duration
		isAdmitted bool
		want       time.Duration
	}{{10, false, 8}, {5, false, 3}, {3, false, 2}, {1, false, 1}, {10, true, 2}, {1, true, 1}} {
		if got := responseExpiry(testTime, testTime.Add(c.leaseLeft*time.Second), c.isAdmitted).Sub(testTime); got != c.want*time.Second {
			t.Errorf("%d s of the lease are left, admitted %t: the response lasts %s, want %d s", c.leaseLeft, c.isAdmitted, got, c.want)
		}
	}
}

// The hold lasts until no server can use the response. Only then is a response without a connection reported.
func TestUnusedResponseIsHeldAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newServiceFixture(t)
		g.connect(t)
		for ended, wait := range []time.Duration{11*time.Second - 1, 1} {
			pass(wait)
			if n := g.counterValue(t, "unibus_auth_unused_total"); int(n) != ended {
				t.Errorf("%v unused responses, want %d", n, ended)
			}
			g.hold.want(t, int32(ended))
		}
	})
}

func TestNoResponseWithoutLease(t *testing.T) {
	for name, held := range map[string][]bool{
		"never held":                   {false},
		"lost while it was minted":     {true, false},
		"lost at the barrier":          {true, false},
		"lost after a barrier's grant": {true, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newServiceFixture(t)
			asked := 0
			g.lease = func() (time.Time, bool) {
				asked++
				return testTime.Add(10 * time.Second), held[min(asked, len(held))-1]
			}
			reason := "no_lease"
			switch grant := g.lookup; name {
			case "lost while it was minted":
				reason = "lease_lost"
			case "lost at the barrier":
				g.lookup = func() (*access.Access, error) { return nil, nil }
				g.barrier = func() error { return nil }
			case "lost after a barrier's grant":
				reason = "lease_lost"
				granted := false
				g.barrier = func() error { granted = true; return nil }
				g.lookup = func() (*access.Access, error) {
					if granted {
						return grant()
					}
					return nil, nil
				}
			}
			g.connect(t)
			g.wantNoResponse(t, reason)
			g.hold.want(t, 1)
		})
	}
}

// TestDenialRecheckedAfterBarrier: a View may lag behind a completed grant. So every denial of a proven key needs a
// barrier first, unless the user is revoked.
func TestDenialRecheckedAfterBarrier(t *testing.T) {
	past := testTime.Add(-time.Hour)
	crowd := make([]access.Grant, record.MaxRoomsPerUser+1)
	for name, before := range map[string]func(*access.Access) (*access.Access, error){
		"too_many_rooms": func(a *access.Access) (*access.Access, error) { a.Rooms = crowd; return a, nil },
		"unknown":        func(*access.Access) (*access.Access, error) { return nil, nil },
		"suspended":      func(a *access.Access) (*access.Access, error) { a.User.Status = bus.Suspended; return a, nil },
		"expired":        func(a *access.Access) (*access.Access, error) { a.User.ExpiresAt = &past; return a, nil },
		"broken_record":  func(*access.Access) (*access.Access, error) { return nil, errors.New("bad JSON") },
	} {
		stale := func(g *serviceFixture) (*access.Access, error) { return before(g.access(t)) }
		t.Run(name+", then granted", func(t *testing.T) {
			g := newServiceFixture(t)
			grant, current := g.lookup, false
			g.barrier = func() error { current = true; return nil }
			g.lookup = func() (*access.Access, error) {
				if current {
					return grant()
				}
				return stale(g)
			}
			g.connect(t)
			g.wantAdmitted(t)
			g.wantViewCalls(t, "hold lease access barrier lease access lease")
		})
		t.Run(name+", for good", func(t *testing.T) {
			g := newServiceFixture(t)
			g.lookup = func() (*access.Access, error) { return stale(g) }
			g.barrier = func() error { return nil }
			g.connect(t)
			if name == "suspended" { // TestMintSuspendedUser
				g.wantCounted(t, "deny", name)
				return
			}
			g.wantDenied(t, name)
			g.hold.want(t, 1)
		})
		t.Run(name+", without a quorum", func(t *testing.T) {
			g := newServiceFixture(t)
			g.lookup = func() (*access.Access, error) { return stale(g) }
			g.connect(t)
			g.wantNoResponse(t, "no_barrier")
			g.hold.want(t, 1)
		})
	}
}

func TestARecordedRevokeNeedsNoBarrier(t *testing.T) {
	g := newServiceFixture(t)
	a := g.access(t)
	a.User.Status = bus.Revoked
	g.lookup = func() (*access.Access, error) { return a, nil }
	g.connect(t)
	g.wantDenied(t, "revoked")
	g.wantViewCalls(t, "hold lease access")
	g.hold.want(t, 1)
}

// A client that proves no key causes neither a lookup nor a barrier.
func TestBadSignatureSkipsLookup(t *testing.T) {
	g := newServiceFixture(t)
	p := g.requestParts(t)
	p.natsClaim("connect_opts")["sig"] = strings.Repeat("x", 86)
	g.handleAndWait(t, g.newJob(p.message(t)))
	g.wantDenied(t, "signature")
	g.wantViewCalls(t, "")
}

func TestForgedRequestGetsNoResponse(t *testing.T) {
	g := newServiceFixture(t)
	p := g.requestParts(t)
	p.signer = g.client
	g.handleAndWait(t, g.newJob(p.message(t)))
	g.wantNoResponse(t, "malformed")
	g.wantViewCalls(t, "")
}

func TestOldRequestCountsAsLate(t *testing.T) {
	for _, claim := range []string{"iat", "exp"} {
		g := newServiceFixture(t)
		p := g.requestParts(t)
		p.claims[claim] = testTime.Unix() - 5
		g.handleAndWait(t, g.newJob(p.message(t)))
		g.wantNoResponse(t, "late")
	}
}

// TestHoldKeptUntilConnectEvent: a revoke of a user is not acknowledged
// until the server has acted on the answer for that user.
func TestHoldKeptUntilConnectEvent(t *testing.T) {
	g := newServiceFixture(t)
	g.connect(t)
	g.wantAdmitted(t)
	g.hold.want(t, 0)
	g.service.inflight.release(responseKey{g.server.pub, 7}, nil)
	g.hold.want(t, 1)
}

func TestEarlyConnectEventReleasesHold(t *testing.T) {
	g := newServiceFixture(t)
	g.onReply = func() error { g.service.inflight.release(responseKey{g.server.pub, 7}, nil); return nil }
	g.connect(t)
	g.wantAdmitted(t)
	g.hold.want(t, 1)
}

func TestUnsentResponseReleasesHold(t *testing.T) {
	g := newServiceFixture(t)
	g.onReply = func() error { return nats.ErrConnectionClosed }
	g.connect(t)
	g.wantNoResponse(t, "reply")
	g.hold.want(t, 1)
}

// If a user's rights do not fit into a message, the client is refused and not
// left without an answer, because a retry would fail too.
func TestOversizedPermissionsAreDenied(t *testing.T) {
	g := newServiceFixture(t)
	first := true
	g.onReply = func() error {
		if first {
			first = false
			return nats.ErrMaxPayload
		}
		return nil
	}
	g.connect(t)
	g.wantDenied(t, "too_large")
	g.hold.want(t, 1)
}

func TestStaleRequestsAreDropped(t *testing.T) {
	for age, dropped := range map[time.Duration]float64{Deadline: 0, Deadline + 1: 1} {
		g := newServiceFixture(t)
		j := g.newJob(g.requestParts(t).message(t))
		j.received = testTime.Add(-age)
		g.handleAndWait(t, j)
		if n := g.counterValue(t, "unibus_auth_shed_total"); n != dropped || len(g.replies) != 1-int(dropped) {
			t.Errorf("after %s: %v shed, %d answered", age, n, len(g.replies))
		}
	}
}

func TestFullQueueDropsRequests(t *testing.T) {
	g := newServiceFixture(t)
	m := g.requestParts(t).message(t)
	for range maxQueuedRequests + 3 {
		g.service.enqueue(g.newJob(m))
	}
	if n := g.counterValue(t, "unibus_auth_shed_total"); n != 3 {
		t.Errorf("%v shed, want 3", n)
	}
}

// TestUnknownKeysDoNotBlockWorkers: requests that need a barrier
// wait outside the workers. Their number is limited, and further ones are
// dropped.
func TestUnknownKeysDoNotBlockWorkers(t *testing.T) {
	const slots = 4
	g := newServiceFixture(t)
	g.service.barrierSlots = make(chan struct{}, slots)
	grant, known := g.lookup, false
	g.lookup = func() (*access.Access, error) {
		if known {
			return grant()
		}
		return nil, nil
	}
	quorum := make(chan struct{})
	g.barrier = func() error { <-quorum; return errors.New("no quorum") }
	m := g.requestParts(t).message(t)
	for range slots + 3 {
		g.service.handleJob(t.Context(), g.newJob(m)) // returns before the barrier does
	}
	if n := g.counterValue(t, "unibus_auth_shed_total"); n != 3 {
		t.Errorf("%v shed, want 3", n)
	}
	g.hold.want(t, 3)
	known = true
	g.service.handleJob(t.Context(), g.newJob(m))
	g.wantAdmitted(t)
	close(quorum)
	for range slots {
		g.service.barrierSlots <- struct{}{}
	}
	g.hold.want(t, 3+slots)
}

// TestRunDrainsQueueOnStop: when the service stops, every queued request
// still gets its answer. Run returns only when these answers have no effect any
// more, so the lease is not released earlier.
func TestRunDrainsQueueOnStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newServiceFixture(t)
		m := g.requestParts(t).message(t)
		for range 10 {
			g.service.enqueue(g.newJob(m))
		}
		stopped, stop := context.WithCancel(t.Context())
		stop()
		began := time.Now()
		g.service.Run(stopped)
		if len(g.replies) != 10 {
			t.Errorf("%d of 10 answered", len(g.replies))
		}
		if waited := time.Since(began); waited < responseTTL {
			t.Errorf("Run ends %s after the last answer, which lives %s", waited, responseTTL)
		}
		synctest.Wait() // the answers expire at the moment at which Run gives up waiting
		g.hold.want(t, 10)
	})
}

func TestRunWaitsForBarriers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newServiceFixture(t)
		g.lookup = func() (*access.Access, error) { return nil, nil }
		g.barrier = func() error { <-time.After(time.Second); return nil }
		g.service.enqueue(g.newJob(g.requestParts(t).message(t)))
		stopped, stop := context.WithCancel(t.Context())
		stop()
		g.service.Run(stopped)
		g.wantDenied(t, "unknown")
		g.hold.want(t, 1)
	})
}

func TestExpectSeesAProvenRequest(t *testing.T) {
	g := newServiceFixture(t)
	k := mustParseKey(t, g.client.pub)
	seen, forget := g.service.Expect(k)
	defer forget()
	p := g.requestParts(t)
	p.natsClaim("connect_opts")["sig"] = strings.Repeat("x", 86)
	g.handleAndWait(t, g.newJob(p.message(t)))
	select {
	case <-seen:
		t.Error("an unproven request counts as seen")
	default:
	}
	g.connect(t)
	select {
	case <-seen:
	default:
		t.Error("a proven request was not seen")
	}
	g.connect(t) // the second connection must not close the channel again
}

// TestLogEscapesUntrustedText: text from an unauthenticated client can neither inject a log line nor fill the disk.
func TestLogEscapesUntrustedText(t *testing.T) {
	g := newServiceFixture(t)
	p := g.requestParts(t)
	p.natsClaim("connect_opts")["nkey"] = "U\ntime=2026 level=INFO msg=connect result=allow\x1b[2J" + strings.Repeat("y", 10_000)
	p.natsClaim("client_info")["host"] = "h\nresult=allow"
	g.handleAndWait(t, g.newJob(p.message(t)))
	g.wantDenied(t, "key")
	if text := g.log.String(); strings.Count(text, "\n") != 1 || len(text) > 600 || strings.Contains(text, "\x1b") {
		t.Errorf("logged %q", text)
	}
}

// FuzzOpen: open never panics, and accepts only an encrypted request of a genuine
// server.
func FuzzOpen(f *testing.F) {
	s := newKeyFixture(f)
	genuine := s.requestParts(f).message(f)
	f.Add(genuine.Data[:len(genuine.Data)-1], s.serverCurve.pub)
	f.Add(genuine.Data, s.curve.pub)
	f.Add([]byte(sealVersion), s.serverCurve.pub)
	f.Add([]byte{}, "")
	o := s.newDecoder()
	f.Fuzz(func(t *testing.T, data []byte, header string) {
		m := nats.NewMsg(Subject)
		m.Data = data
		m.Header.Set(serverKeyHeader, header)
		if _, err := o.open(m); err == nil && (!bytes.Equal(data, genuine.Data) || header != s.serverCurve.pub) {
			t.Error("opened what no server made")
		}
	})
}

// BenchmarkHandleJob measures the Service's work for one accepted connection,
// including log and metrics.
func BenchmarkHandleJob(b *testing.B) {
	g := newServiceFixture(b)
	a := g.access(b, benchRooms...)
	g.lookup = func() (*access.Access, error) { return a, nil }
	j := g.newJob(g.requestParts(b).message(b))
	j.respond = func([]byte) error { g.service.inflight.release(responseKey{g.server.pub, 7}, nil); return nil }
	b.ReportAllocs()
	defer reportCPU(b)()
	for b.Loop() {
		g.calls = g.calls[:0]
		g.log.Reset()
		g.service.handleJob(b.Context(), j)
	}
}

// State has one user, who is not the client of the tests, unless isEmpty is set.
func (s *scriptedView) State() access.State {
	all := accesstest.New(nil)
	if !s.isEmpty {
		other := record.User{V: record.UserVersion, Key: bus.UserKey{1}, Handle: "other", Role: bus.Admin, Status: bus.Active}
		value, _ := json.Marshal(other)
		all.Put(1, other.Key.Hex(), value)
	}
	return all.State()
}

package pager

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Without the cluster, the notice goes to whoever is on call by the expiries that are known. It rings once, and has no button.
func TestOutageNoticeHonoursExpiries(t *testing.T) {
	lapses := func(m *bus.MemberInfo) { m.UserExpiresAt = new(testStart.Add(2 * time.Hour)) }
	s := newSimulation(t, newRoster(writer("ann", until(time.Hour)), writer("bob", lapses), writer("cat")))
	s.Session.(*term.Console).Clock = func() time.Time { return s.clock }
	p := newPager(s.Session, nil, s.opts)
	p.persistent.Roster = s.members
	p.status.setActive(func(error) {})
	var o outage
	fail := func(after time.Duration) {
		s.clock, o.nextAttemptAt = testStart.Add(after), time.Time{}
		p.reportOutage(t.Context(), &o, errors.New("no quorum"))
	}
	fail(0)
	if len(s.received) > 0 || !p.status.isWorking() {
		t.Error("the first failed request counts as an outage")
	}
	o.since = o.since.Add(-outageTimeout)
	fail(time.Minute)
	fail(2 * time.Minute)
	fail(3 * time.Hour)
	s.wantRings("ann", "1")
	s.wantRings("bob", "")
	s.wantRings("cat", "180")
	if n := s.last("cat"); len(n.Actions) > 0 || !strings.Contains(n.Message, "has not reached the cluster") || p.status.isWorking() {
		t.Errorf("%+v", n)
	}
	p.reportRecovery(t.Context(), &o)
	if n := s.last("cat"); n.sounds || !strings.Contains(n.Message, "reaches the cluster again") || !p.status.isWorking() {
		t.Errorf("%+v", n)
	}
}

// If the server refuses the subscription to buttons, that is a problem, and the pager backs off. All requests of a
// machine share one rate limit, so retries would otherwise block pages.
func TestButtonListenerBacksOff(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusForbidden)
	}))
	defer server.Close()
	u, err := ntfy.ParseURL(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	p := newPager(newConsole(io.Discard), nil, Options{Ntfy: &ntfy.Server{URL: u}})
	ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
	defer cancel()
	p.listen(ctx, []bus.Handle{"ann"})
	if n := requests.Load(); n < 1 || n > 3 || p.status.get(checkButtons) == nil { // at once, after 1 s, and after 2 s more
		t.Errorf("%d requests in 3.5 s, and the problem %v", n, p.status.get(checkButtons))
	}
}

package callout

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/control/lease"
	"unibus.internal/services/authcallout/internal/connlimit"
)

func (f *enforcerFixture) setHolders(holders ...lease.Holder) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.holders = holders
}

func (s *slowServers) wantListCount(t *testing.T, node string, want int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := strings.Count(strings.Join(s.listed, " "), node); got != want {
		t.Errorf("%s was listed %d times, want %d", node, got, want)
	}
}

func TestHealthyNodeIsRarelyListedByOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, servers := runWithSilence(t, 0)
		f.setHolders(calloutHolder("n1"), calloutHolder("n2"))
		pass(10 * time.Minute)
		servers.wantListCount(t, "n1", 20)
		servers.wantListCount(t, "n2", 2)
	})
}

// Each event happens just after n1 has left a sweep to n2. The counts are n1's lists of n2 after 3 and 63 seconds.
func TestDelegatedSweepIsTakenOver(t *testing.T) {
	for name, c := range map[string]struct {
		event       func(context.Context, *enforcerFixture, *slowServers)
		soon, later int
	}{
		"lease lost": {func(_ context.Context, f *enforcerFixture, _ *slowServers) {
			membership := calloutHolder("n2")
			membership.Service = "membership"
			f.setHolders(calloutHolder("n1"), membership)
		}, 1, 3},
		"events lost": {func(_ context.Context, f *enforcerFixture, _ *slowServers) { f.Resync() }, 1, 1},
		"server silent": {func(_ context.Context, f *enforcerFixture, _ *slowServers) {
			f.mu.Lock()
			defer f.unlock()
			f.setFaults("n2", func(d *serverFaults) { d.isSilent = true })
		}, 1, 1},
		"server restarted": {func(_ context.Context, _ *enforcerFixture, s *slowServers) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.restarts = "2"
		}, 0, 1},
		"connection limit reached": {func(ctx context.Context, f *enforcerFixture, _ *slowServers) {
			places := connlimit.New()
			holder := connlimit.Holder{Account: "shop", User: f.user}
			places.NoteOpened(connlimit.Client{Server: "NA", ID: 7}, holder)
			places.Admit(ctx, connlimit.Login{Server: "NA", ID: 8, Holder: holder, UserLimit: 1})
			f.mu.Lock()
			defer f.mu.Unlock()
			f.table.connLimiter = places
		}, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, servers := runWithSilence(t, 0)
				f.setHolders(calloutHolder("n1"), calloutHolder("n2"))
				pass(30 * time.Second)
				servers.wantListed(t, "n1")
				c.event(t.Context(), f, servers)
				pass(3 * time.Second)
				servers.wantListCount(t, "n2", c.soon)
				pass(time.Minute)
				servers.wantListCount(t, "n2", c.later)
			})
		})
	}
}

package connlimit

import (
	"fmt"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
)

var (
	web     = Holder{"shop", bus.UserKey{1}}
	worker  = Holder{"shop", bus.UserKey{2}}
	billing = Holder{"billing", bus.UserKey{1}}
)

// fixture is a Limiter whose servers respond to a ping after a millisecond.
type fixture struct {
	*Limiter
	t *testing.T

	world    sync.Mutex
	limits   map[string]int // the connections of each account, by the ID of a server that is alive
	pings    int
	clientID uint64
}

// withServers runs a test with the servers A, B and C, and this limit for each account.
func withServers(t *testing.T, limit int, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{Limiter: New(), t: t, limits: map[string]int{"A": limit, "B": limit, "C": limit}}
		f.ping = func() {
			f.world.Lock()
			f.pings++
			limits := maps.Clone(f.limits)
			f.world.Unlock()
			<-time.After(time.Millisecond)
			for id, limit := range limits {
				f.respond(id, limit)
			}
		}
		test(f)
		<-time.After(time.Second) // for the last ping
	})
}

func (f *fixture) respond(server string, limit int) {
	f.handleResponse(fmt.Appendf(nil, `{"server":{"id":%q,"metadata":{"unibus_accounts":"billing:1:1:1:1:%d shop:1:1:1:1:%[2]d"}}}`, server, limit))
}

// setLimit starts or reloads a server. 0 stops it.
func (f *fixture) setLimit(server string, limit int) {
	f.world.Lock()
	defer f.world.Unlock()
	f.limits[server] = limit
	if limit == 0 {
		delete(f.limits, server)
	}
}

func (f *fixture) newClient(server string) Client {
	f.world.Lock()
	defer f.world.Unlock()
	f.clientID++
	return Client{server, f.clientID}
}

func (f *fixture) open(server string, h Holder, number int) (last Client) {
	for range number {
		last = f.newClient(server)
		f.NoteOpened(last, h)
	}
	return last
}

// admit does what the auth service does with a login.
func (f *fixture) admit(login Login) Verdict {
	if f.TryAdmit(login) {
		return Fits
	}
	return f.Admit(f.t.Context(), login)
}

// want tries a login, which opens its connection if it fits, and returns how long that took.
func (f *fixture) want(want Verdict, server string, h Holder, userLimit int) time.Duration {
	f.t.Helper()
	began := time.Now()
	c := f.newClient(server)
	got := f.admit(Login{Client: c, Holder: h, UserLimit: userLimit})
	if got != want {
		f.t.Errorf("a login at %s: %q, want %q", server, got, want)
	}
	if got == Fits {
		f.NoteOpened(c, h)
	}
	return time.Since(began)
}

func TestFullAccountAdmitsNobodyUntilAPlaceIsFree(t *testing.T) {
	withServers(t, 3, func(f *fixture) {
		f.open("A", web, 1)
		onB := f.open("B", worker, 1)
		f.want(Fits, "C", web, 0)
		f.want(AccountFull, "A", web, 0)
		f.want(Fits, "A", billing, 0)
		f.NoteClosed(onB)
		f.NoteClosed(onB) // reported twice: by an event, and then by a list
		f.want(Fits, "A", web, 0)
		f.want(AccountFull, "B", worker, 0)
	})
}

func TestGrantLimitsOneUserInOneAccount(t *testing.T) {
	withServers(t, 10, func(f *fixture) {
		f.want(Fits, "A", web, 2)
		f.want(Fits, "B", web, 2)
		f.want(GrantFull, "C", web, 2)
		f.want(Fits, "C", worker, 2)
		f.want(Fits, "C", billing, 2)
	})
}

// The first login after a crash waits for the dead server and gets in. The next ones do not wait for it again.
func TestDeadServerKeepsNobodyOut(t *testing.T) {
	withServers(t, 4, func(f *fixture) {
		f.open("A", worker, 1)
		f.open("B", web, 2)
		f.want(Fits, "B", web, 3)
		f.setLimit("B", 0)
		if took := f.want(Fits, "A", web, 3); took != 500*time.Millisecond {
			t.Errorf("the first login took %s", took)
		}
		if took := f.want(Fits, "C", web, 3) + f.want(Fits, "C", web, 3); took != 0 {
			t.Errorf("the next logins took %s", took)
		}
		if took := f.want(AccountFull, "A", worker, 0); took > 60*time.Millisecond {
			t.Errorf("a login to the full account took %s", took)
		}
	})
}

func TestServerThatReturnsCountsAgain(t *testing.T) {
	withServers(t, 2, func(f *fixture) {
		f.want(Fits, "B", web, 0)
		f.want(Fits, "B", web, 0)
		f.setLimit("B", 0)
		f.want(Fits, "A", web, 0)
		f.want(AccountFull, "B", web, 0) // B asks about this login, so B is alive
		f.respond("B", 2)
		f.setLimit("B", 2)
		f.want(AccountFull, "A", web, 0)
	})
}

// No server has reported any connection of a burst yet. Its logins share few pings, and those that never connect free their places.
func TestBurstTakesOnlyTheFreePlaces(t *testing.T) {
	withServers(t, 5, func(f *fixture) {
		f.want(Fits, "A", web, 0)
		verdicts := make(chan Verdict)
		for range 100 {
			go func() { verdicts <- f.admit(Login{Client: f.newClient("A"), Holder: web}) }()
		}
		got := map[Verdict]int{}
		for range 100 {
			got[<-verdicts]++
		}
		if !maps.Equal(got, map[Verdict]int{Fits: 4, AccountFull: 96}) || f.pings != 2 {
			t.Errorf("%v, with %d pings", got, f.pings)
		}
		<-time.After(3 * time.Second)
		for range 4 {
			f.want(Fits, "A", web, 0)
		}
		f.want(AccountFull, "A", web, 0)
	})
}

// Two auth services may decide about one login. The slower service finds that this very login has taken the last place.
func TestLoginDoesNotCountAgainstItself(t *testing.T) {
	withServers(t, 1, func(f *fixture) {
		c := f.open("A", web, 1)
		if got := f.admit(Login{Client: c, Holder: web, UserLimit: 1}); got != Fits {
			t.Errorf("the login of an open connection: %q", got)
		}
		<-time.After(time.Minute)
		f.want(AccountFull, "A", worker, 0)
	})
}

// A raised limit holds at once, and a lowered one within two seconds.
func TestReloadChangesTheLimit(t *testing.T) {
	withServers(t, 1, func(f *fixture) {
		f.want(Fits, "A", web, 0)
		f.setLimit("A", 9)
		f.want(Fits, "A", web, 0)
		f.setLimit("A", 2)
		<-time.After(2*time.Second + time.Millisecond)
		f.want(AccountFull, "A", web, 0)
	})
}

func TestSteadyLoginsDoNotWait(t *testing.T) {
	withServers(t, 500, func(f *fixture) {
		f.want(Fits, "A", web, 0)
		for range 100 {
			<-time.After(100 * time.Millisecond)
			if took := f.want(Fits, "A", web, 0); took != 0 {
				t.Fatalf("a login took %s", took)
			}
		}
	})
}

func TestUnknownLimitKeepsNobodyOut(t *testing.T) {
	withServers(t, 1, func(f *fixture) {
		for _, unreadable := range []string{"", "{", `{"server":{}}`} {
			f.handleResponse([]byte(unreadable))
		}
		f.open("D", web, 5)
		f.want(Fits, "D", web, 0)
		f.want(GrantFull, "D", web, 6)
	})
}

func TestEndedServersAreForgotten(t *testing.T) {
	withServers(t, 5, func(f *fixture) {
		f.want(Fits, "A", web, 0)
		f.NoteClosed(f.open("B", web, 1))
		f.setLimit("B", 0)
		<-time.After(2 * time.Minute)
		f.want(Fits, "A", web, 0)
		synctest.Wait()
		if f.servers["B"] != nil || len(f.servers) != 2 {
			t.Errorf("servers %v", f.servers)
		}
	})
}

package callout

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// connectSuspended opens a connection of the suspended user in the account WAIT.
func (f *enforcerFixture) connectSuspended(cid int) {
	f.handleConnEvent(&nats.Msg{Subject: "$SYS.ACCOUNT.WAIT.CONNECT", Data: fmt.Appendf(nil,
		`{"server":{"name":"n1","id":"NA"},"client":{"start":%q,"id":%d,"user":%q,"acc":"WAIT"}}`,
		time.Now().UTC().Format(time.RFC3339Nano), cid, f.keys.client.pub)})
}

// A connection of a suspended user stays open until the user is resumed, revoked or
// expired. After a resume the client connects again and gets its rights back.
func TestSuspendedConnStaysOpenUntilStatusChanges(t *testing.T) {
	for name, end := range map[string]func(*record.User){
		"resumed": func(u *record.User) { u.Status = bus.Active },
		"revoked": func(u *record.User) { u.Status = bus.Revoked },
		"expired": nil,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				a := w.newAccess(t, opsGrant)
				a.User.Status = bus.Suspended
				if end == nil {
					soon := time.Now().Add(time.Minute)
					a.User.ExpiresAt = &soon
				}
				w.access[w.user] = a
				w.connectSuspended(1)
				<-time.After(50 * time.Second)
				w.Resync()
				w.applyChange(w.userChange("dev"), a)
				w.wantSent(t)
				if end == nil {
					<-time.After(11 * time.Second)
				} else {
					now := *a
					end(&now.User)
					w.applyChange(w.userChange(""), &now)
					synctest.Wait()
				}
				w.wantSent(t, `NA KICK {"cid":1}`)
			})
		})
	}
}

// A client that ignores the hint to connect again is closed once, after five seconds.
// A client that follows the hint gets the time to empty its old connection.
func TestIgnoredHintClosesConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.connect(2)
		w.sendEvent("DISCONNECT", 2, w.keys.client.pub)
		w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		w.wantSent(t, `NA LDM {"cid":1}`)
		<-time.After(reconnectTimeout - time.Millisecond)
		w.wantSent(t)
		<-time.After(2 * time.Millisecond)
		w.wantSent(t, `NA KICK {"cid":1}`)
		w.sendEvent("DISCONNECT", 1, w.keys.client.pub)
		w.connect(3)
		<-time.After(time.Minute)
		w.wantSent(t)

		w.applyChange(w.userChange("zoo"), w.newAccess(t, devGrant, opsGrant, access.Grant{Room: "zoo", Role: bus.Reader}))
		w.wantSent(t, `NA LDM {"cid":3}`)
		<-time.After(time.Second)
		w.connect(4)
		<-time.After(drainTimeout - 2*time.Second)
		w.wantSent(t)
		<-time.After(2 * time.Second)
		w.wantSent(t, `NA KICK {"cid":3}`)
	})
}

// Without a lease nobody is admitted. So a connection that is closed only to make its
// client connect again must stay open until there is a lease.
func TestNoForcedReconnectWithoutLease(t *testing.T) {
	for name, begin := range map[string]func(t *testing.T, w *enforcerFixture, lease func(bool)){
		"session": func(_ *testing.T, w *enforcerFixture, lease func(bool)) {
			w.cfg.TTL = 12 * time.Hour
			w.connect(1)
			lease(false)
			<-time.After(11 * time.Hour)
		},
		"widened": func(t *testing.T, w *enforcerFixture, lease func(bool)) {
			w.connect(1)
			w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
			w.wantSent(t, `NA LDM {"cid":1}`)
			lease(false)
		},
		"resumed": func(t *testing.T, w *enforcerFixture, lease func(bool)) {
			a := w.newAccess(t, opsGrant)
			a.User.Status = bus.Suspended
			w.access[w.user] = a
			w.connectSuspended(1)
			lease(false)
			w.applyChange(w.userChange(""), w.newAccess(t, opsGrant))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				lease := func(held bool) {
					w.mu.Lock()
					defer w.mu.Unlock()
					w.hasLease = held
				}
				begin(t, w, lease)
				<-time.After(time.Minute)
				w.wantSent(t)
				lease(true)
				w.Resync()
				<-time.After(10 * time.Minute)
				w.sendMu.Lock()
				defer w.sendMu.Unlock()
				if !slices.Contains(w.sent, kickRequest(1)) {
					t.Errorf("with a lease again, asked of servers: %q", w.sent)
				}
			})
		})
	}
}

// A connection is closed after 80 to 90 % of its session, which is before its
// credential expires. The times are spread, so that not all clients reconnect at once.
func TestSessionsEndBeforeTheirCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.TTL, w.cfg.Limit = 12*time.Hour, 1000
		for cid := range 100 {
			w.connect(cid + 1)
		}
		closed := func() (n int) {
			w.sendMu.Lock()
			defer w.sendMu.Unlock()
			for _, s := range w.sent {
				if len(s) > 7 && s[:7] == "NA KICK" {
					n++
				}
			}
			return n
		}
		<-time.After(8*72*time.Minute - time.Second)
		if n := closed(); n > 0 {
			t.Errorf("%d of 100 are closed before 80 %% of their session", n)
		}
		<-time.After(36 * time.Minute)
		if n := closed(); n < 20 || n > 80 {
			t.Errorf("%d of 100 are closed after 85 %%, want about half", n)
		}
		<-time.After(37 * time.Minute)
		if n := closed(); n < 100 {
			t.Errorf("%d of 100 are closed after 90 %%", n)
		}
	})
}

// If a user may stay longer than their credential is valid, the client must connect
// again before the credential expires. Otherwise some clients would stop reconnecting.
func TestExtendedExpiryForcesReconnect(t *testing.T) {
	hint, kick := `NA LDM {"cid":1}`, `NA KICK {"cid":1}`
	expires := func(d time.Duration) func(*access.Access) {
		at := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).Add(d) // the time at which a synctest bubble begins
		return func(a *access.Access) { a.User.ExpiresAt = &at }
	}
	shift := func(d time.Duration) func(*access.Access) {
		return func(a *access.Access) { expires(d)(a); a.ShiftEnd, a.User.ExpiresAt = *a.User.ExpiresAt, nil }
	}
	suspended := func(a *access.Access) { expires(time.Hour)(a); a.User.Status = bus.Suspended }
	forGood := func(*access.Access) {}
	for name, c := range map[string]struct {
		before, after func(*access.Access)
		at            time.Duration // of the change
		want          []string
	}{
		"a longer shift":             {shift(time.Hour), shift(2 * time.Hour), time.Minute, []string{hint, kick}},
		"a role for good":            {shift(time.Hour), forGood, time.Minute, []string{hint, kick}},
		"a shorter one":              {shift(time.Hour), shift(30 * time.Minute), time.Minute, nil},
		"a shift that takes nothing": {shift(time.Hour), forGood, time.Hour + time.Millisecond, []string{kick}},
		"a later expiry":             {expires(time.Hour), expires(48 * time.Hour), time.Minute, []string{hint, kick}},
		"at the last moment":         {expires(time.Hour), forGood, time.Hour - time.Second, []string{kick}},
		"behind the session":         {expires(24 * time.Hour), expires(48 * time.Hour), time.Minute, nil},
		"of who waits":               {suspended, func(a *access.Access) { a.User.Status = bus.Suspended }, time.Minute, []string{kick}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				w.cfg.TTL = 12 * time.Hour
				before, after := w.newAccess(t, opsGrant), w.newAccess(t, opsGrant)
				c.before(before)
				c.after(after)
				w.access[w.user] = before
				if before.User.Status == bus.Suspended {
					w.connectSuspended(1)
				} else {
					w.connect(1)
				}
				<-time.After(c.at)
				synctest.Wait() // for a timer that has just fired
				w.applyChange(w.userChange("ops"), after)
				<-time.After(reconnectTimeout + time.Second)
				synctest.Wait()
				w.wantSent(t, c.want...)
			})
		})
	}
}

// Without a lease a connection stays for as long as its credential allows, and is closed before the server would end it with an error.
func TestSessionWithoutLeaseIsClosedInItsLastSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.TTL = 12 * time.Hour
		c, req := w.keys.validRequest(t)
		c.serverID = "NA"
		reply, err := newTestMinter(t, w.keys.keys).admit(c, req, w.access[w.user], testTime.Add(responseTTL))
		must(t, err)
		var answer jwt.AuthorizationResponseClaims
		var user jwt.UserClaims
		opened, err := w.keys.serverCurve.Open(reply, w.keys.curve.pub)
		must(t, err)
		must(t, decodePart(bytes.Split(opened, []byte("."))[1], &answer))
		must(t, decodePart(bytes.Split([]byte(answer.Jwt), []byte("."))[1], &user))

		w.hasLease = false
		w.connect(int(c.clientID))
		<-time.After(time.Unix(user.Expires, 0).Sub(testTime) - 4*time.Second)
		w.wantSent(t)
		<-time.After(3 * time.Second)
		w.wantSent(t, kickRequest(7))
	})
}

// The credential ends with the user's expiry. The client has a reason to reconnect only if that expiry was extended.
func TestExtendedExpiryWithoutLeaseClosesInTheLastSeconds(t *testing.T) {
	for isExtended, want := range map[bool][]string{true: {kickRequest(1)}, false: nil} {
		synctest.Test(t, func(t *testing.T) {
			w := newEnforcerFixture(t)
			w.cfg.TTL = 12 * time.Hour
			w.hasLease = false
			w.access[w.user].User.ExpiresAt = new(time.Now().Add(time.Hour))
			w.connect(1)
			if isExtended {
				w.setAccess(w.newAccess(t, opsGrant))
			}
			<-time.After(time.Hour - 4*time.Second)
			w.wantSent(t)
			<-time.After(3 * time.Second)
			w.wantSent(t, want...)
		})
	}
}

// After UNIBUS_USER_TTL was lowered, older connections have longer credentials.
func TestOlderSessionStaysWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.TTL = time.Minute
		w.hasLease = false
		w.sendList(1)
		<-time.After(time.Minute)
		w.wantSent(t)
	})
}

// Libraries report a hint as the shutdown of a server.
func TestAccountSessionEndsWithoutHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.TTL = 12 * time.Hour
		a := w.access[w.user]
		a.User = a.User.WithAccountGrants([]record.AccountGrant{{
			Account: "shop", Mode: bus.AccountFull,
			GrantedAt: a.User.CreatedAt, GrantedBy: "direct",
		}})
		inShop, _ := a.ForLogin(access.Login{Account: "shop"}, time.Now())
		w.connectWithAccess(1, inShop)
		<-time.After(8*72*time.Minute - time.Second)
		w.wantSent(t)
		<-time.After(72*time.Minute + 2*time.Second)
		w.wantSent(t, kickRequest(1))
	})
}

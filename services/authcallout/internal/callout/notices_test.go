package callout

import (
	"encoding/json"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

func TestDiffNotices(t *testing.T) {
	in := func(rooms ...access.Grant) *access.Access { return &access.Access{Rooms: rooms} }
	g := func(room bus.RoomID, role bus.RoomRole, durable bool) access.Grant {
		return access.Grant{Room: room, Role: role, Durable: durable}
	}
	now := accesstest.New(t)
	now.Put(1, access.RoomKey("old"), accesstest.Encode(t, bus.Room{V: 1, ID: "old", Status: bus.RoomArchived, Creator: accesstest.Key(t)}))
	for _, tt := range []struct {
		name          string
		before, after *access.Access
		want          []string
	}{
		{"nothing", in(g("ops", bus.Writer, false)), in(g("ops", bus.Writer, false)), nil},
		{
			"added", in(g("ops", bus.Writer, false)), in(g("log", bus.Reader, true), g("ops", bus.Writer, false)),
			[]string{`added {"v":1,"room":"log","role":"reader","durable":true}`},
		},
		{
			"role", in(g("ops", bus.Writer, false)), in(g("ops", bus.Reader, false)),
			[]string{`role {"v":1,"room":"ops","role":"reader","durable":false}`},
		},
		{
			"removed", in(g("dev", bus.Owner, false), g("ops", bus.Writer, false)), in(g("ops", bus.Writer, false)),
			[]string{`removed {"v":1,"room":"dev","durable":false}`},
		},
		{"archived", in(g("old", bus.Owner, true)), in(), []string{`archived {"v":1,"room":"old","durable":false}`}},
		{
			"all at once", in(g("old", bus.Owner, false), g("ops", bus.Reader, false)),
			in(g("new", bus.Owner, false), g("ops", bus.Owner, false)),
			[]string{
				`added {"v":1,"room":"new","role":"owner","durable":false}`,
				`role {"v":1,"room":"ops","role":"owner","durable":false}`, `archived {"v":1,"room":"old","durable":false}`,
			},
		},
	} {
		var got []string
		for _, n := range diffNotices(tt.before, tt.after, now.State()) {
			body, err := json.Marshal(n.body)
			must(t, err)
			got = append(got, string(n.kind)+" "+string(body))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// A connection that was admitted just before its user got more rights, and is seen only
// afterwards, gets one hint then.
func TestConnOpenedDuringGrantGetsHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		before := w.access[w.user]
		w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		w.wantSent(t)
		w.connectWithAccess(1, before)
		w.wantSent(t, `NA LDM {"cid":1}`)
		w.connectWithAccess(2, before) // the user was compared with the new access already
		w.wantSent(t, `NA LDM {"cid":2}`)
		w.Resync()
		w.connect(3) // admitted with the new access
		w.wantSent(t)
	})
}

// One instance sends the hints for a node: the one on that node, or else the first by name.
func TestOneNotifierPerNode(t *testing.T) {
	all := []lease.Holder{calloutHolder("n3"), calloutHolder("n2"), {Service: "membership", Node: "n1"}}
	w := newEnforcerFixture(t)
	for node, want := range map[string]string{"n3": "n3", "n2": "n2", "n1": "n2", "n0": "n2", "": "n2"} {
		for _, n := range []string{"n0", "n1", "n2", "n3"} {
			w.holders, w.cfg.Node = all, n
			if got := w.isNotifierFor(node); got != (n == want) {
				t.Errorf("%s speaks for %q: %v, want only %s", n, node, got, want)
			}
		}
	}
	if w.holders = all[2:]; w.isNotifierFor("n3") {
		t.Error("speaks without a lease")
	}
}

// If the instance that sends the hints for a node may be gone, the next one sends them. It
// does so at the latest at the first sweep after the lease of the lost instance has ended.
// A client that has connected since then gets no second hint.
func TestHintsFailOverToNextInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.Node = "n2" // the connections are on the server of n1
		w.holders = []lease.Holder{calloutHolder("n1"), calloutHolder("n2"), {Service: "membership", Node: "n2", Boot: "3"}}
		w.connect(1)
		w.nextSweep = time.Now().Add(sweepInterval)
		w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		w.wantSent(t)
		if left := time.Until(w.nextSweep); left > lease.MaxLease+2*maxClockSkew {
			t.Errorf("nobody looks for %s whether the other instance lives", left)
		}
		w.Resync()
		w.wantSent(t)
		w.holders = w.holders[1:]
		<-time.After(time.Second)
		w.Resync()
		w.wantSent(t, `NA LDM {"cid":1}`)
		<-time.After(time.Second)
		w.connect(2)
		<-time.After(time.Minute)
		w.wantSent(t, `NA KICK {"cid":1}`) // the client has not followed the hint
	})
}

// A newly started auth service detects from the first connection list which connections lack permissions.
func TestNewInstanceHintsOutdatedConns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		before := w.access[w.user]
		w.setAccess(w.newAccess(t, devGrant, opsGrant))
		w.sendListWithAccess(before, 1)
		w.wantSent(t, `NA LDM {"cid":1}`)
		<-time.After(time.Minute)
		w.wantSent(t, kickRequest(1))
		w.sendEvent("DISCONNECT", 1, "")
		w.sendList(2)
		w.wantSent(t)
	})
}

// A hint that could not be sent is sent when the servers can be reached again.
func TestFailedHintIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.sendErr = nats.ErrConnectionClosed
		w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		w.sendErr = nil
		w.Resync()
		w.Resync()
		w.wantSent(t, `NA LDM {"cid":1}`, `NA LDM {"cid":1}`)
	})
}

// While a server is unreachable, its clients get no hint, and their connections cannot
// be closed. The hint is repeated when the server answers again, and not before.
func TestAHintToAnUnreachableServerIsRepeated(t *testing.T) {
	for name, begin := range map[string]func(t *testing.T, w *enforcerFixture){
		"a new room": func(t *testing.T, w *enforcerFixture) {
			w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		},
		"the end of a session": func(*testing.T, *enforcerFixture) { <-time.After(9 * 72 * time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				w.cfg.TTL = 12 * time.Hour
				w.connect(1)
				begin(t, w)
				<-time.After(reconnectTimeout + 2*kickTimeout)
				w.wantSent(t, `NA LDM {"cid":1}`, kickRequest(1))
				w.Resync()
				<-time.After(10 * time.Minute)
				w.wantSent(t)
				w.sendList(1)
				<-time.After(10 * time.Minute)
				w.wantSent(t, `NA LDM {"cid":1}`, kickRequest(1))
			})
		})
	}
}

// Every instance sends a revoked user one notice before it closes anything, even
// if another instance has admitted the user, because nobody can tell the user
// later. A suspended user gets no such notice.
func TestRevokedUserNotifiedBeforeKick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.cfg.Node = "n9"
		w.connect(1)
		w.connect(2)
		with := func(s bus.Status) *access.Access {
			a := w.newAccess(t)
			a.User.Status = s
			return a
		}
		w.applyChange(w.userChange(""), with(bus.Suspended))
		w.wantSent(t, kickRequest(1), kickRequest(2))
		if len(w.notices) > 0 {
			t.Errorf("the suspended are told %q", w.notices)
		}
		var left atomic.Bool
		w.flush = func() {
			<-time.After(time.Millisecond)
			left.Store(len(w.notices) > 0)
		}
		send := w.send
		w.send = func(subject, reply string, data []byte) error {
			if !left.Load() {
				t.Error("closed before they are told")
			}
			return send(subject, reply, data)
		}
		w.finishKickByID(1, sys.Closed) // the server of the other connection does not answer
		<-time.After(kickTimeout)
		synctest.Wait()
		w.applyChange(w.userChange(""), with(bus.Revoked))
		w.wantSent(t)
		<-time.After(time.Millisecond)
		synctest.Wait()
		w.wantSent(t, kickRequest(2))
		w.Resync()
		if !slices.Equal(w.notices, []string{`revoked {"v":1,"durable":false}`}) {
			t.Errorf("told: %q", w.notices)
		}
	})
}

// When a member of an encrypted room may have left, one of the instances with a
// lease notifies the owners, whether or not that member is connected.
func TestOwnersGetRekeyNotice(t *testing.T) {
	w := newEnforcerFixture(t)
	w.owners = map[bus.RoomID][]bus.UserKey{"vault": {mustParseKey(t, newTestKeyPair(t, nkeys.PrefixByteUser, 9).pub)}}
	for _, c := range []struct {
		holders []lease.Holder
		want    int
	}{
		{nil, 0},
		{[]lease.Holder{calloutHolder("n1"), calloutHolder("n2")}, 1},
		{[]lease.Holder{calloutHolder("n0"), calloutHolder("n1")}, 0},
		{[]lease.Holder{{Service: "membership", Node: "n0"}, calloutHolder("n1")}, 1},
	} {
		w.holders, w.notices = c.holders, nil
		w.HandleChange(w.userChange("vault"), func(lease.EnforcementResult) {})
		if len(w.notices) != c.want {
			t.Errorf("with %v: told %q", c.holders, w.notices)
		}
		if c.want == 1 && w.notices[0] != `rekey {"v":1,"room":"vault","durable":false}` {
			t.Errorf("told %q", w.notices)
		}
	}
}

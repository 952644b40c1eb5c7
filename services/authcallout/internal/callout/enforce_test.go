package callout

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

// fakeView is a stub View with results set by the test.
type fakeView struct {
	access               map[bus.UserKey]*access.Access
	broken               map[bus.UserKey]bool
	narrowed             bool
	hasLease, incomplete bool
	holders              []lease.Holder
	owners               map[bus.RoomID][]bus.UserKey // users who are notified when a member leaves
}

func (v *fakeView) Access(k bus.UserKey) (*access.Access, error) {
	if v.broken[k] {
		return nil, errors.New("broken")
	}
	return v.access[k], nil
}

// State returns a state with the room owners and, if narrowed is set, a removed membership for each user.
func (v *fakeView) State() access.State {
	all := accesstest.New(nil)
	all.T = time.Now()
	put := func(key string, record any) {
		value, _ := json.Marshal(record)
		all.Put(1, key, value)
	}
	if v.narrowed {
		for k := range v.access {
			put(access.MemberKey("left", k), record.Membership{V: 1, Room: "left", User: k, Role: bus.Writer, Status: bus.Removed})
		}
	}
	for id, owners := range v.owners {
		put(access.RoomKey(id), bus.Room{V: 1, ID: id, Status: bus.RoomActive, Encrypted: true, Creator: owners[0]})
		for _, k := range owners {
			put(access.MemberKey(id, k), record.Membership{V: 1, Room: id, User: k, Role: bus.Owner, Status: bus.Present})
		}
	}
	return all.State()
}

func (v *fakeView) Lease() (time.Time, bool) { return time.Time{}, v.hasLease }
func (v *fakeView) IsLoaded() bool           { return !v.incomplete }
func (v *fakeView) Holders() []lease.Holder  { return v.holders }

// enforcerFixture is an Enforcer with a fakeView. It has one user, who is in room ops, and records the requests to servers and
// the notices.
type enforcerFixture struct {
	*Enforcer
	*fakeView
	keys    *keyFixture
	user    bus.UserKey
	sendErr error // error of send

	sendMu  sync.Mutex
	sent    []string // kicks and hints: server, verb, body
	notices []string // notices: kind, body
}

func newEnforcerFixture(t *testing.T) *enforcerFixture {
	t.Helper()
	w := &enforcerFixture{
		keys: newKeyFixture(t),
		fakeView: &fakeView{
			access: map[bus.UserKey]*access.Access{}, broken: map[bus.UserKey]bool{}, hasLease: true,
			holders: []lease.Holder{calloutHolder("n1")},
		},
	}
	w.user = mustParseKey(t, w.keys.client.pub)
	w.access[w.user] = w.newAccess(t, access.Grant{Room: "ops", Role: bus.Writer})
	w.Enforcer = NewEnforcer(EnforcerConfig{
		Service: &Service{inflight: newInflightResponses()}, Services: []string{"USERVICE"}, Node: "n1", Limit: 3,
		Log: slog.New(slog.DiscardHandler), Metrics: NewEnforceMetrics(prometheus.NewRegistry()), Now: time.Now,
	})
	w.view = w.fakeView
	w.send = func(subject, _ string, data []byte) error {
		w.sendMu.Lock()
		defer w.sendMu.Unlock()
		tokens := strings.Split(subject, ".")
		w.sent = append(w.sent, tokens[len(tokens)-2]+" "+tokens[len(tokens)-1]+" "+string(data))
		return w.sendErr
	}
	w.publish = func(subject string, data []byte) error {
		w.sendMu.Lock()
		defer w.sendMu.Unlock()
		w.notices = append(w.notices, subject[strings.LastIndexByte(subject, '.')+1:]+" "+string(data))
		return nil
	}
	return w
}

// calloutHolder returns a lease holder for the auth service on that node.
func calloutHolder(node string) lease.Holder {
	return lease.Holder{Service: "authcallout", Node: node}
}

func (f *enforcerFixture) newAccess(t *testing.T, rooms ...access.Grant) *access.Access {
	a := f.keys.access(t, rooms...)
	a.User.ExpiresAt = nil
	return a
}

// sendEvent delivers a connect or disconnect event to the Enforcer, for a user without rooms.
func (f *enforcerFixture) sendEvent(verb string, cid int, user string) {
	f.sendEventWithAccess(verb, cid, user, &access.Access{Newest: 1})
}

// sendEventWithAccess delivers a connection event for a session that began with this access. With nil the session has no tags.
func (f *enforcerFixture) sendEventWithAccess(verb string, cid int, user string, a *access.Access) {
	f.handleConnEvent(&nats.Msg{Subject: "$SYS.ACCOUNT.BUS." + verb, Data: fmt.Appendf(nil,
		`{"server":{"name":"n1","id":"NA"},"client":{"start":%q,"id":%d,"user":%q,"tags":%s}}`,
		time.Now().UTC().Format(time.RFC3339Nano), cid, user, sessionTags(a))})
}

// sessionTags returns the tags of a session with this access, as servers show them.
func sessionTags(a *access.Access) []byte {
	if a == nil {
		return []byte("null")
	}
	raw, _ := json.Marshal(a.Tags())
	return raw
}

// connect opens a connection of the user, whom an instance has admitted with the current
// access.
func (f *enforcerFixture) connect(cid int) { f.connectWithAccess(cid, f.access[f.user]) }

// connectWithAccess opens a connection of the user that was admitted with this access.
func (f *enforcerFixture) connectWithAccess(cid int, a *access.Access) {
	f.sendEventWithAccess("CONNECT", cid, f.keys.client.pub, a)
}

// addHold sets a hold for a connection that this instance has admitted.
func (f *enforcerFixture) addHold(cid uint64, h *releaseCounter, life time.Duration) {
	f.cfg.Service.inflight.add(responseKey{"NA", cid}, h.release, life, func() {})
}

// sendList delivers a server's connection list to the Enforcer. It contains these connections of the user, an hour old and
// with the current access.
func (f *enforcerFixture) sendList(cids ...uint64) { f.sendListWithAccess(f.access[f.user], cids...) }

func (f *enforcerFixture) sendListWithAccess(a *access.Access, cids ...uint64) {
	f.beginListing()
	l := &sys.Listing{Server: "NA", Node: "n1"}
	for _, cid := range cids {
		l.Rows = append(l.Rows, sys.Connection{
			CID: cid, User: []byte(f.keys.client.pub),
			Start: time.Now().Add(-time.Hour), Tags: sessionTags(a),
		})
	}
	f.mu.Lock()
	defer f.unlock()
	f.applyLists(sys.ConnectionLists{Began: time.Now(), Whole: map[string]*sys.Listing{"NA": l}}, "")
}

// setAccess sets the user's access in the View. It locks mu, because timers may read it.
func (f *enforcerFixture) setAccess(a *access.Access) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.access[f.user] = a
}

// applyChange applies a change to the View. done becomes true when it is enforced.
func (f *enforcerFixture) applyChange(c access.Change, a *access.Access) (done *atomic.Bool) {
	f.setAccess(a)
	done = &atomic.Bool{}
	f.HandleChange(c, func(lease.EnforcementResult) { done.Store(true) })
	return done
}

func (f *enforcerFixture) userChange(room bus.RoomID) access.Change {
	return access.Change{User: f.user, Room: room}
}

func counterValue(t *testing.T, m prometheus.Metric) float64 {
	t.Helper()
	var d dto.Metric
	must(t, m.Write(&d))
	return d.GetCounter().GetValue()
}

func (f *enforcerFixture) wantSent(t *testing.T, want ...string) {
	t.Helper()
	f.sendMu.Lock()
	defer f.sendMu.Unlock()
	if !slices.Equal(f.sent, want) {
		t.Errorf("asked of servers: %q, want %q", f.sent, want)
	}
	f.sent = nil
}

func (f *enforcerFixture) wantConns(t *testing.T, want ...uint64) {
	t.Helper()
	var got []uint64
	for id := range f.table.byID {
		got = append(got, id.cid)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("known are %v, want %v", got, want)
	}
}

func kickRequest(cid int) string { return fmt.Sprintf(`NA KICK {"cid":%d}`, cid) }

var opsGrant, devGrant = access.Grant{Room: "ops", Role: bus.Writer}, access.Grant{Room: "dev", Role: bus.Reader}

// A change is acknowledged only when every connection that it ends is closed, no
// matter how the Enforcer learns that. It also waits for connections that an earlier
// change of the same user ends, because the newer revision covers both changes.
func TestChangeAckedAfterConnsClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.connect(2)
		w.sendEvent("CONNECT", 3, newTestKeyPair(t, 0xa0, 9).pub) // an unknown user
		w.wantSent(t, kickRequest(3))
		w.finishKickByID(1, sys.Closed)
		first := w.applyChange(w.userChange(""), nil)
		second := w.applyChange(w.userChange(""), nil)
		w.wantSent(t, kickRequest(1), kickRequest(2))
		w.finishKickByID(2, sys.Gone)
		if first.Load() || second.Load() {
			t.Fatal("enforced while a connection lives")
		}
		w.sendEvent("DISCONNECT", 2, "")
		if !first.Load() || !second.Load() {
			t.Error("not enforced when all are gone")
		}
		w.wantConns(t)
		if third := w.applyChange(w.userChange(""), nil); !third.Load() {
			t.Error("a change that ends nothing waits")
		}
		w.wantSent(t)
	})
}

// A server that does not answer delays an acknowledgement by one second. Its
// connections stay in the table and count as unproven.
func TestUnresponsiveServerLeavesKickUnconfirmed(t *testing.T) {
	for name, silence := range map[string]func(w *enforcerFixture){
		"no answer":     func(*enforcerFixture) { <-time.After(kickTimeout); synctest.Wait() },
		"no responders": func(w *enforcerFixture) { w.handleKickResponse(&nats.Msg{Subject: w.inbox + ".1"}) },
		"refused": func(w *enforcerFixture) {
			w.handleKickResponse(&nats.Msg{Subject: w.inbox + ".1", Data: []byte(`{"error":{"code":500}}`)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				w.connect(1)
				done := w.applyChange(w.userChange(""), nil)
				if done.Load() {
					t.Fatal("enforced at once")
				}
				silence(w)
				if !done.Load() {
					t.Error("waits for ever")
				}
				w.wantConns(t, 1)
				sum := 0.0
				for _, result := range []sys.Outcome{sys.Silent, sys.Unreachable, sys.Refused} {
					sum += counterValue(t, w.cfg.Metrics.unconfirmed.WithLabelValues(string(result)))
				}
				if sum != 1 {
					t.Errorf("%v unproven closings, want 1", sum)
				}
				if n := w.NumConnections(); n != 0 {
					t.Errorf("%d connections on servers that answer", n)
				}
				w.wantSent(t, kickRequest(1))
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.sendErr = nats.ErrConnectionClosed
		if done := w.applyChange(w.userChange(""), nil); !done.Load() {
			t.Error("waits for a kick that was never sent")
		}
	})
}

// If a server does not answer, Closing counts its connections that have a right which
// their user has lost. It does not count those that need not close.
func TestNumClosingCountsForbiddenConns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		with := func(s bus.Status) *access.Access {
			a := w.newAccess(t, devGrant, opsGrant)
			a.User.Status = s
			return a
		}
		w.connect(1)
		w.connectSuspended(2)
		for _, c := range []struct {
			change string
			access *access.Access
			want   int
		}{
			{"a new room", with(bus.Active), 0},
			{"a lost room", w.newAccess(t, devGrant), 1},
			{"the room again", with(bus.Active), 0},
			{"suspended", with(bus.Suspended), 1},
			{"resumed", with(bus.Active), 0},
			{"revoked", with(bus.Revoked), 2},
		} {
			w.applyChange(w.userChange(""), c.access)
			if n := w.NumClosing(); n != c.want {
				t.Errorf("%s: %d connections must close, want %d", c.change, n, c.want)
			}
			<-time.After(reconnectTimeout + 2*kickTimeout)
			if n := w.NumClosing(); n != c.want {
				t.Errorf("%s, without an answer: %d connections must close, want %d", c.change, n, c.want)
			}
		}
	})
}

// A change closes a connection only if it takes away a right of that connection. A
// change of a room affects all its members.
func TestChangeClosesOnlyAffectedConns(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(w *enforcerFixture) access.Change
		after  func(t *testing.T, w *enforcerFixture) *access.Access
		want   []string
	}{
		"added to a room": {func(w *enforcerFixture) access.Change {
			return w.userChange("dev")
		}, func(t *testing.T, w *enforcerFixture) *access.Access {
			return w.newAccess(t, devGrant, opsGrant)
		}, []string{`NA LDM {"cid":1}`}},
		"removed": {func(w *enforcerFixture) access.Change {
			return w.userChange("ops")
		}, func(t *testing.T, w *enforcerFixture) *access.Access { return w.newAccess(t) }, []string{kickRequest(1)}},
		"the room archived": {func(*enforcerFixture) access.Change {
			return access.Change{Room: "ops"}
		}, func(t *testing.T, w *enforcerFixture) *access.Access { return w.newAccess(t) }, []string{kickRequest(1)}},
		"another room": {func(*enforcerFixture) access.Change {
			return access.Change{Room: "zoo"}
		}, func(_ *testing.T, w *enforcerFixture) *access.Access { return w.access[w.user] }, nil},
		"another bus role": {func(w *enforcerFixture) access.Change {
			return w.userChange("")
		}, func(t *testing.T, w *enforcerFixture) *access.Access {
			a := w.newAccess(t, opsGrant)
			a.User.Role = bus.Admin
			return a
		}, nil},
		"an unreadable user": {func(w *enforcerFixture) access.Change {
			w.broken[w.user] = true
			return w.userChange("")
		}, func(*testing.T, *enforcerFixture) *access.Access { return nil }, []string{kickRequest(1)}},
		"somebody else's key": {func(*enforcerFixture) access.Change {
			return access.Change{User: bus.UserKey{7}}
		}, func(_ *testing.T, w *enforcerFixture) *access.Access { return w.access[w.user] }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				w.connect(1)
				w.sendEvent("CONNECT", 2, "USERVICE")
				a := tt.after(t, w)
				w.applyChange(tt.change(w), a)
				w.wantSent(t, tt.want...)
			})
		})
	}
}

// Another instance with a newer View may have admitted a connection with a permission that this instance learns of a
// moment later. The connection stays open until then. If the user loses that permission, this instance must close the
// connection too, because the other may have died.
func TestConnAdmittedWithNewerRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		newer := func(revision uint64, rooms ...access.Grant) *access.Access {
			a := w.newAccess(t, rooms...)
			a.Newest = revision
			return a
		}
		w.connectWithAccess(1, newer(6, devGrant, opsGrant))
		w.connectWithAccess(2, newer(7, opsGrant))
		w.wantSent(t)
		w.applyChange(w.userChange("dev"), newer(6, devGrant, opsGrant))
		w.wantSent(t)
		w.applyChange(w.userChange("dev"), newer(7, opsGrant))
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(1, sys.Closed)
		// A record that never arrives was in a stream that is lost.
		w.connectWithAccess(3, newer(8, devGrant, opsGrant))
		w.Resync()
		w.wantSent(t)
		<-time.After(lease.MaxLease + maxClockSkew)
		w.Resync()
		w.wantSent(t, kickRequest(3))
	})
}

// A connection keeps the rights of its admission. It stays open when its user loses a
// right that was granted after the admission.
func TestLosingLaterGrantKeepsConnOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		<-time.After(time.Minute)
		w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
		w.wantSent(t, `NA LDM {"cid":1}`)
		w.connect(2)
		w.applyChange(w.userChange("dev"), w.newAccess(t, opsGrant))
		w.wantSent(t, kickRequest(2))
	})
}

// A connection that this instance has admitted with an old access is closed when it
// opens. The acknowledgement of the change waits until it is closed.
func TestConnRecheckedOnConnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		h := &releaseCounter{}
		old := w.newAccess(t, devGrant, opsGrant)
		w.addHold(1, h, time.Hour)
		w.addHold(2, h, time.Hour)
		w.connectWithAccess(1, old)
		w.wantSent(t, kickRequest(1))
		h.want(t, 0)
		w.finishKickByID(1, sys.Closed)
		h.want(t, 1)
		w.connect(2)
		w.wantSent(t)
		h.want(t, 2)
		// If the event comes late, the hold has ended.
		w.addHold(3, h, time.Second)
		<-time.After(30 * time.Second)
		synctest.Wait()
		h.want(t, 3)
		w.connectWithAccess(3, old)
		w.wantSent(t, kickRequest(3))
	})
}

// A connection that this instance admitted is checked against the View even without a lease, whether its event or a
// list arrives first. While the View is incomplete, the check is deferred.
func TestOwnLoginsCheckedWithoutLease(t *testing.T) {
	for first, appears := range map[string]func(w *enforcerFixture, cid int, a *access.Access){
		"event": (*enforcerFixture).connectWithAccess,
		"list":  func(w *enforcerFixture, cid int, a *access.Access) { w.sendListWithAccess(a, uint64(cid)) },
	} {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				w.hasLease = false
				h := &releaseCounter{}
				old := w.newAccess(t, devGrant, opsGrant)
				w.addHold(1, h, time.Hour)
				w.addHold(2, h, time.Hour)
				appears(w, 1, old)
				w.wantSent(t, kickRequest(1))
				h.want(t, 0)
				w.finishKickByID(1, sys.Closed)
				h.want(t, 1)
				w.incomplete = true
				appears(w, 2, old)
				h.want(t, 1)
				w.wantSent(t)
				w.incomplete, w.hasLease = false, true
				w.Resync()
				w.wantSent(t, kickRequest(2))
				h.want(t, 1)
				w.finishKickByID(2, sys.Closed)
				h.want(t, 2)
			})
		})
	}
}

// Without a lease no connection is compared with the View. When there is a lease
// again, all are, including those that opened in the meantime.
func TestChecksDeferredWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.hasLease, w.incomplete, w.access[w.user] = false, true, nil
		w.connectWithAccess(1, w.newAccess(t, opsGrant))
		w.Resync()
		done := w.applyChange(w.userChange(""), nil)
		w.wantSent(t)
		<-time.After(kickTimeout / 2)
		synctest.Wait()
		if done.Load() {
			t.Error("a change is enforced by a View that is not whole")
		}
		w.hasLease, w.incomplete, w.access[w.user] = true, false, w.newAccess(t, opsGrant)
		w.Resync()
		w.wantSent(t)
		if !done.Load() {
			t.Error("not enforced when the View is whole")
		}
		w.incomplete, w.hasLease = true, false
		w.connectWithAccess(2, w.newAccess(t, devGrant, opsGrant))
		late := w.applyChange(w.userChange(""), nil)
		<-time.After(kickTimeout)
		synctest.Wait()
		if !late.Load() {
			t.Error("waits for ever")
		}
		w.incomplete, w.hasLease, w.access[w.user] = false, true, w.newAccess(t, opsGrant)
		w.Resync()
		w.wantSent(t, kickRequest(2)) // it opened without a lease, and the user has lost a right since
	})
}

// Connections close at the moment at which their user expires, also if the expiry was
// changed.
func TestUserExpiryClosesConnsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		until := func(d time.Duration) *access.Access {
			a, e := w.newAccess(t, opsGrant), time.Now().Add(d)
			a.User.ExpiresAt = &e
			return a
		}
		w.access[w.user] = until(3 * time.Hour)
		w.connect(1)
		w.applyChange(w.userChange(""), until(2*time.Hour))
		<-time.After(2*time.Hour - time.Nanosecond)
		synctest.Wait()
		w.wantSent(t)
		<-time.After(time.Nanosecond)
		synctest.Wait()
		w.wantSent(t, kickRequest(1))
		if n := counterValue(t, w.cfg.Metrics.kicks.WithLabelValues("expired")); n != 1 {
			t.Errorf("%v closed as expired, want 1", n)
		}
		w.finishKickByID(1, sys.Closed)
		w.access[w.user] = until(time.Hour)
		w.connect(2)
		w.sendEvent("DISCONNECT", 2, "")
		<-time.After(2 * time.Hour)
		synctest.Wait()
		w.wantSent(t)
	})
}

// An expiry closes no connection because of an emptied View. It does so as soon as the
// View is complete again, also without a lease.
func TestExpiryWaitsForCompleteView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		a, end := w.newAccess(t, opsGrant), time.Now().Add(time.Hour)
		a.User.ExpiresAt = &end
		w.access[w.user] = a
		w.connect(1)
		for _, tt := range []struct {
			empty bool
			after time.Duration
			want  []string
		}{{true, time.Hour, nil}, {false, time.Second, []string{kickRequest(1)}}} {
			w.mu.Lock()
			w.hasLease, w.incomplete, w.access[w.user] = false, tt.empty, a
			if tt.empty {
				w.access[w.user] = nil
			}
			w.mu.Unlock()
			<-time.After(tt.after)
			synctest.Wait()
			w.wantSent(t, tt.want...)
		}
	})
}

// A connection is closed when a temporary membership expires, if that removes one of its permissions.
func TestMembershipExpiryClosesConnsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.access[w.user] = w.newAccess(t, devGrant, opsGrant)
		w.access[w.user].ShiftEnd = time.Now().Add(8 * time.Hour)
		w.connect(1)
		<-time.After(8*time.Hour - time.Nanosecond)
		synctest.Wait()
		w.wantSent(t)
		w.setAccess(w.newAccess(t, opsGrant)) // the access without the shift
		<-time.After(time.Nanosecond)
		synctest.Wait()
		w.wantSent(t, kickRequest(1))
	})
}

// A server's list closes forbidden connections, adds those without an event, and
// removes those that have ended. It does not affect connections that open or close
// while it is read.
func TestConnListReconcilesTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.connect(2)
		<-time.After(time.Millisecond)
		w.beginListing()
		began := time.Now()
		<-time.After(time.Millisecond)
		w.connect(3)
		w.sendEvent("DISCONNECT", 2, "")
		row := func(cid uint64, user string, age time.Duration) sys.Connection {
			return sys.Connection{CID: cid, User: []byte(user), Start: time.Now().Add(-age), Tags: sessionTags(w.access[w.user])}
		}
		stranger := newTestKeyPair(t, 0xa0, 9).pub
		l := &sys.Listing{Server: "NA", Node: "n1", Rows: []sys.Connection{
			row(2, w.keys.client.pub, time.Minute), row(4, w.keys.client.pub, time.Minute), row(5, w.keys.client.pub, time.Second),
			row(6, stranger, time.Minute), row(7, stranger, 20*time.Second), row(8, "USERVICE", time.Minute),
		}}
		w.mu.Lock()
		w.applyLists(sys.ConnectionLists{Began: began, Whole: map[string]*sys.Listing{"NA": l}}, "")
		w.unlock()
		w.wantConns(t, 3, 4, 5, 6, 7) // 1 has ended
		w.wantSent(t, kickRequest(6), kickRequest(7))
		w.sendEvent("CONNECT", 7, stranger) // it has waited long for its login
		<-time.After(connEventTimeout + time.Second)
		if n := counterValue(t, w.cfg.Metrics.sweepFindings); n != 1 {
			t.Errorf("%v findings, want only what events have missed", n)
		}
		w.mu.Lock()
		w.pendingLists = 1
		w.applyLists(sys.ConnectionLists{Began: time.Now(), Whole: map[string]*sys.Listing{"NB": {Server: "NB", Node: "n1"}}}, "")
		w.unlock()
		w.wantConns(t) // the server was restarted
	})
}

// If a list has a connection before its event arrives, the event changes nothing: the
// connection still has to close.
func TestConnListBeforeConnectEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		before := w.access[w.user]
		w.sendList(1)
		w.applyChange(w.userChange("ops"), w.newAccess(t))
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(1, sys.Silent)
		w.connectWithAccess(1, before)
		if n := w.NumClosing(); n != 1 {
			t.Errorf("%d connections have to close, want 1", n)
		}
		w.sendListWithAccess(before, 1)
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(2, sys.Closed)
	})
}

// A kick that its server has missed is repeated when the server is back, also while there is no lease. Nothing else is
// closed then.
func TestMissedKickIsRepeatedWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		before := w.access[w.user]
		w.connect(1)
		w.applyChange(w.userChange("ops"), w.newAccess(t))
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(1, sys.Silent)

		w.hasLease, w.incomplete = false, true
		w.connectWithAccess(2, before)
		w.sendListWithAccess(before, 1, 2)
		w.wantSent(t)
		w.incomplete = false
		w.sendListWithAccess(before, 1, 2)
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(2, sys.Closed)
	})
}

// A list that began before a connection was closed does not bring it back.
func TestStaleListDoesNotRestoreClosedConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		w.connect(1)
		w.beginListing()
		w.applyChange(w.userChange(""), nil)
		w.wantSent(t, kickRequest(1))
		w.finishKickByID(1, sys.Closed)
		w.sendList(1)
		w.wantSent(t)
		w.wantConns(t)
	})
}

// The permissions of a session without tags are unknown. It is closed if its user has lost a permission since it began.
// That is not a sweep finding, because it may never have had the permission. If the user has gained one, the client
// gets a reconnect hint.
func TestASessionWithoutTags(t *testing.T) {
	for first, appears := range map[string]func(w *enforcerFixture){
		"event": func(w *enforcerFixture) { w.connectWithAccess(1, nil) },
		"list":  func(w *enforcerFixture) { w.sendListWithAccess(nil, 1) },
	} {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newEnforcerFixture(t)
				appears(w)
				w.Resync()
				w.wantSent(t)
				w.applyChange(w.userChange("dev"), w.newAccess(t, devGrant, opsGrant))
				w.wantSent(t, `NA LDM {"cid":1}`)
				w.narrowed = true
				w.applyChange(w.userChange("left"), w.newAccess(t, devGrant, opsGrant))
				w.wantSent(t, kickRequest(1))
				w.finishKickByID(1, sys.Closed)
				appears(w)
				w.wantSent(t, kickRequest(1))
				<-time.After(connEventTimeout + time.Second)
				synctest.Wait()
				if n := counterValue(t, w.cfg.Metrics.sweepFindings); n != 0 {
					t.Errorf("%v findings, want none", n)
				}
			})
		})
	}
}

// An instance that was cut off, and cannot read the list of its own server yet, goes on
// admitting nobody.
func TestSweepLocalServerFailsWithoutList(t *testing.T) {
	nc, err := nats.Connect(nats.DefaultURL, nats.RetryOnFailedConnect(true), nats.SetCustomDialer(failingDialer{}))
	if err != nil {
		t.Fatal(err)
	}
	nc.Close()
	w := newEnforcerFixture(t)
	w.lister = controlServers{nc}
	if w.SweepLocalServer(t.Context()) {
		t.Error("a server without a list counts as checked")
	}
}

// failingDialer is a dialer that always fails.
type failingDialer struct{}

func (failingDialer) Dial(string, string) (net.Conn, error) { return nil, net.ErrClosed }

// Stale connections of a killed server do not count toward the limit, so they displace no live ones.
func TestConnLimitIgnoresKilledServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newEnforcerFixture(t)
		user := w.keys.client.pub
		for n := range 3 {
			addTestConn(w.table, "NA", uint64(n), user, time.Duration(n)*time.Second)
			addTestConn(w.table, "NKILLED", uint64(n), user, time.Hour)
		}
		for _, want := range [][]string{nil, {kickRequest(0)}} {
			w.mu.Lock()
			w.closeExcess(w.table.users[user], sys.ConnectionLists{Whole: map[string]*sys.Listing{"NA": {}}})
			w.unlock()
			w.wantSent(t, want...)
			addTestConn(w.table, "NA", 3, user, time.Hour)
		}
	})
}

// BenchmarkConnection measures the Enforcer's work for the two events of one
// connection, without the NATS library. There are 5000 users with 20 rooms each.
func BenchmarkConnection(b *testing.B) {
	r := &fakeView{access: map[bus.UserKey]*access.Access{}, hasLease: true}
	e := NewEnforcer(EnforcerConfig{
		Service: &Service{inflight: newInflightResponses()}, Limit: 50, Log: slog.New(slog.DiscardHandler),
		Metrics: NewEnforceMetrics(prometheus.NewRegistry()), Now: time.Now,
	})
	e.view = r
	var msgs []*nats.Msg
	for n := range 5000 {
		k := bus.UserKey{byte(n), byte(n >> 8), 1}
		a := &access.Access{User: record.User{V: record.UserVersion, Key: k, Handle: "u", Role: bus.Member, Status: bus.Active}, Newest: 1}
		for i := range 20 {
			a.Rooms = append(a.Rooms, access.Grant{Room: bus.RoomID(fmt.Sprintf("room-%02d", i)), Role: bus.Writer})
		}
		r.access[k] = a
		msgs = append(msgs, &nats.Msg{Subject: "$SYS.ACCOUNT.BUS.CONNECT", Data: fmt.Appendf(nil, // as long as a real one
			`{"type":"io.nats.server.advisory.v1.client_connect","id":"UkEgUuaHJ2o1Y2OB8Vultw","timestamp":"2026-11-25T03:32:39.948762557Z",`+
				`"server":{"name":"n1","host":"127.0.0.1","id":"NA","cluster":"unibus","ver":"2.15.2","metadata":{"unibus_config":"82a63d55"},`+
				`"feature_flags":{"js_ack_fc_v2":false},"jetstream":true,"flags":7,"seq":128,"time":"2026-11-25T03:32:39.94881842Z"},`+
				`"client":{"start":"2026-11-25T03:32:39.943701439Z","host":"127.0.0.1","id":%d,"acc":"BUS","user":%q,"name":"x","lang":"go",`+
				`"ver":"1.55.0","issuer_key":"BUS","tags":%s,"name_tag":"BUS","kind":"Client","client_type":"nats"}}`,
			n+1, k.NKey(), sessionTags(a))})
	}
	b.ReportAllocs()
	n := 0
	for b.Loop() {
		m := msgs[n%len(msgs)]
		m.Subject = "$SYS.ACCOUNT.BUS.CONNECT"
		e.handleConnEvent(m)
		m.Subject = "$SYS.ACCOUNT.BUS.DISCONNECT"
		e.handleConnEvent(m)
		n++
	}
}

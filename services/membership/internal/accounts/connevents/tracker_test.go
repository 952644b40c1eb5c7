package connevents

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

// fixture is a Tracker with records and a clock that the test sets.
type fixture struct {
	*Tracker
	t       *testing.T
	records *accesstest.Records
}

func newFixture(t *testing.T) fixture {
	records := accesstest.New(t)
	now := func() time.Time { return records.T }
	return fixture{&Tracker{cfg: Config{Now: now}, state: records.State, events: newEventLog(now()), kicks: newKickMatcher()}, t, records}
}

func (f fixture) pass(d time.Duration) { f.records.T = f.records.T.Add(d) }

func (f fixture) addUser(handle bus.Handle, isMachine bool) (nkey string) {
	u := accesstest.User(accesstest.Key(f.t), handle)
	u.Machine = isMachine
	f.records.Put(1, u.Key.Hex(), accesstest.Encode(f.t, u))
	return u.Key.NKey()
}

func (f fixture) report(batch connreport.Batch) {
	f.handleReport(&nats.Msg{Data: accesstest.Encode(f.t, batch)})
}

func (f fixture) refuse(login connreport.Login) {
	f.report(connreport.Batch{Refusals: []connreport.Refusal{{Login: login, Count: 1, At: f.records.T, Address: "192.0.2.7"}}})
}

// serverEvent passes on a CONNECT, or with a reason a DISCONNECT, in account shop.
func (f fixture) serverEvent(nkey string, cid int, reason string) {
	subject := "sys.app.shop.DISCONNECT"
	if reason == "" {
		subject = "sys.app.shop.CONNECT"
	}
	data := fmt.Appendf(nil, `{"server":{"id":"N1","name":"n1"},"client":{"id":%d,"acc":"APP_shop","user":%q},"reason":%q}`, cid, nkey, reason)
	e, _ := sys.ParseEvent(data)
	f.HandleServerEvent(&nats.Msg{Subject: subject, Data: data}, e)
}

func (f fixture) wantTroubles(when, want string) {
	f.t.Helper()
	got := ""
	for _, t := range f.Troubles(f.state(), Scope{IsAll: true}) {
		got += fmt.Sprintf("%s %s %d;", t.Handle, t.Reason, t.RunCount)
	}
	if got != want {
		f.t.Errorf("%s: troubles %q, want %q", when, got, want)
	}
}

func TestRefusalNeedsAttentionUntilItIsMended(t *testing.T) {
	f := newFixture(t)
	login := connreport.Login{User: f.addUser("billing", true), Account: "shop", Reason: "no_grant"}
	for range 3 {
		f.pass(5 * time.Minute)
		f.refuse(login)
	}
	f.pass(14 * time.Minute)
	f.wantTroubles("a pod that restarts rarely", "billing no_grant 3;")
	f.pass(time.Minute)
	f.wantTroubles("it has given up", "billing no_grant 3;")
	f.pass(24*time.Hour - 15*time.Minute)
	f.wantTroubles("a day later", "")

	f.refuse(login)
	f.pass(time.Second)
	f.serverEvent(login.User, 1, "")
	f.wantTroubles("one program connects, and another may not", "billing no_grant 1;")
	f.pass(time.Minute)
	f.wantTroubles("the program has connected, and stays", "")
	if e := f.Find(f.state(), Scope{IsAll: true}, Query{}, 10).Events; len(e) != 1 || e[0].Count != 4 || !e[0].Recovered {
		t.Errorf("the events are %+v", e)
	}
}

func TestWhatNeedsNoAttention(t *testing.T) {
	f := newFixture(t)
	machine := f.addUser("billing", true)
	for range 5 {
		f.refuse(connreport.Login{User: machine, Reason: "no_barrier"})
		f.refuse(connreport.Login{User: machine, Reason: "suspended"})
		f.refuse(connreport.Login{User: machine, Reason: "signature", Unverified: true})
		f.refuse(connreport.Login{Reason: "anonymous"})
		f.serverEvent(machine, 1, "Client Closed")
	}
	f.refuse(connreport.Login{User: f.addUser("alice", false), Reason: "expired"})
	f.refuse(connreport.Login{Reason: "token"})
	f.wantTroubles("outages, suspensions, strangers and people", "")
	f.serverEvent(machine, 2, "Slow Consumer (Write Deadline)")
	f.wantTroubles("a slow consumer", "billing slow_consumer 1;")
}

func TestKicksGetTheirReason(t *testing.T) {
	f := newFixture(t)
	user := f.addUser("billing", true)
	closing := func(cid uint64, reason string) {
		f.report(connreport.Batch{Closings: []connreport.Closing{{Server: "N1", CID: cid, Reason: reason}}})
	}
	closing(1, "session")
	for cid := 1; cid <= 3; cid++ {
		f.serverEvent(user, cid, "Kicked")
		f.pass(time.Millisecond)
	}
	reasons := ""
	settle := func() {
		for _, e := range f.kicks.takeResolved(f.records.T) {
			reasons += e.Reason + ";"
		}
	}
	settle()
	closing(2, "token_ended")
	settle()
	f.pass(3 * time.Second)
	settle()
	if reasons != "session;token_ended;kicked;" {
		t.Errorf("the reasons are %s", reasons)
	}
}

// Neither a stranger nor a busy program pushes a user's real refusal out, and memory and series are bounded.
func TestFloodsAreBounded(t *testing.T) {
	f := newFixture(t)
	victim := f.addUser("victim", true)
	f.refuse(connreport.Login{User: victim, Reason: "revoked"})
	for i := range 100 {
		f.pass(time.Millisecond)
		f.refuse(connreport.Login{User: victim, Token: fmt.Sprint(i), Reason: "token", Unverified: true})
	}
	for i := range 2 * maxUsers {
		f.events.recordLogin(fmt.Sprint("U", i), "shop", f.records.T)
	}
	events := f.Find(f.state(), Scope{IsAll: true}, Query{}, 100).Events
	if len(f.events.users) > maxUsers || len(events) != 8 || events[7].Reason != "revoked" {
		t.Errorf("%d users, and the events %+v", len(f.events.users), events)
	}

	for i := range 80 {
		machine := f.addUser(bus.Handle(fmt.Sprint("host-", i)), true)
		for _, token := range []string{"a", "a", "a", "b", "b", "b"} {
			f.refuse(connreport.Login{User: machine, Token: token, Reason: "token_ended"})
		}
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(f.Collector())
	families, err := registry.Gather()
	if err != nil || len(families) != 3 {
		t.Fatalf("%d metrics: %v", len(families), err)
	}
	if series := len(families[0].GetMetric()); series != 50 {
		t.Errorf("%d series of machines that are locked out", series)
	}
	if series, machines := len(families[1].GetMetric()), families[2].GetMetric()[0].GetGauge().GetValue(); series != 50 || machines != 80 {
		t.Errorf("%d series for %v machines", series, machines)
	}
}

// A node that catches up twice, and has seen some of it itself, counts nothing twice.
func TestCatchingUp(t *testing.T) {
	old := newFixture(t)
	began := old.records.T
	login := connreport.Login{User: old.addUser("billing", true), Reason: "revoked"}
	for range 5 {
		old.pass(time.Minute)
		old.refuse(login)
	}
	restarted := newFixture(t)
	restarted.records.T = old.records.T
	restarted.events = newEventLog(old.records.T)
	restarted.refuse(login)
	events, knownSince := old.events.find(old.records.T, func(event) bool { return true })
	body, _ := json.Marshal(newPage(events, knownSince))
	for range 2 {
		restarted.handlePage(&nats.Msg{Data: body})
	}
	got, since := restarted.events.find(old.records.T, func(event) bool { return true })
	if len(got) != 1 || got[0].Count != 5 || got[0].RunCount != 5 || got[0].Last.Sub(got[0].RunStart) != 4*time.Minute || !since.Equal(began) {
		t.Errorf("%+v since %s", got, since)
	}
}

// A machine whose library has given up stays on the list, unless an admin has meant that.
func TestLockedOutMachine(t *testing.T) {
	revokeToken := func(u *record.User) { (*u.Tokens)[0].Ended = bus.TokenRevoked }
	for _, tt := range []struct {
		name     string
		change   func(u *record.User, now time.Time)
		isListed bool
	}{
		{"its token has expired", func(*record.User, time.Time) {}, true},
		{"its token is revoked", func(u *record.User, _ time.Time) { revokeToken(u) }, false},
		{"it is suspended", func(u *record.User, _ time.Time) { u.Status = bus.Suspended }, false},
		{"it is revoked", func(u *record.User, now time.Time) { u.Status, u.RevokedAt = bus.Revoked, &now }, false},
		{"it is a person", func(u *record.User, _ time.Time) { u.Machine = false }, false},
		{"its grant has expired", func(u *record.User, now time.Time) { (*u.Grants)[0].EndedAt = &now }, true},
		{"its grant is revoked", func(u *record.User, now time.Time) { (*u.Grants)[0].EndedAt, (*u.Grants)[0].RevokedBy = &now, "direct" }, false},
		{"it has logged in since it got a new token", func(u *record.User, now time.Time) { revokeToken(u); addToken(u, now.Add(-time.Minute), "") }, false},
		{"it has not used its new token", func(u *record.User, now time.Time) { revokeToken(u); addToken(u, now.Add(time.Minute), "") }, true},
	} {
		f := newFixture(t)
		u := accesstest.User(accesstest.Key(t), "billing")
		u.Machine = true
		full := bus.AccountAccess{Account: "shop", Mode: bus.AccountFull}
		u.Grants = &[]record.AccountGrant{{AccountAccess: full, GrantedAt: f.records.T, GrantedBy: "direct"}}
		ended := addToken(&u, f.records.T.Add(-time.Hour), bus.TokenExpired)
		tt.change(&u, f.records.T)
		f.records.Put(1, u.Key.Hex(), accesstest.Encode(t, u))
		f.serverEvent(u.Key.NKey(), 1, "")
		f.pass(time.Second)
		f.refuse(connreport.Login{User: u.Key.NKey(), Account: "shop", Token: ended, Reason: "token_ended"})
		f.wantTroubles(tt.name, "billing token_ended 1;")
		f.pass(18 * time.Minute)
		events, since := f.events.find(f.records.T, func(event) bool { return true })
		f.events = newEventLog(f.records.T) // the node restarts, and catches up
		f.events.merge(events, since)
		if troubles := f.Troubles(f.state(), Scope{IsAll: true}); (len(troubles) == 1) != tt.isListed {
			t.Errorf("%s: %+v", tt.name, troubles)
		}
		f.serverEvent(u.Key.NKey(), 2, "")
		f.wantTroubles(tt.name+", and it is back", "")
	}
}

func addToken(u *record.User, createdAt time.Time, ended bus.TokenEnd) (id string) {
	_, token := record.GenerateLoginToken()
	token.Account, token.CreatedAt, token.CreatedBy, token.Ended = "shop", createdAt, "direct", ended
	u.Tokens = new(append(u.LoginTokens(), token))
	return token.ID
}

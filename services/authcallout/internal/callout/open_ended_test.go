package callout

import (
	"encoding/json"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

const day = 24 * time.Hour

// asShopMachine makes a's user a machine with a grant for shop. until may be nil.
func asShopMachine(a *access.Access, until *time.Time) *access.Access {
	a.User.Machine = true
	a.User.ExpiresAt = until
	a.User = a.User.WithAccountGrants([]record.AccountGrant{{
		Account: "shop", Mode: bus.AccountFull,
	}})
	return a
}

// Only the credential of an active machine in an account outlasts the TTL, and never its user.
func TestOnlyMachinesInAccountsAreOpenEnded(t *testing.T) {
	type login struct {
		*minter
		*record.User
		client *authRequest
		req    *Request
		mint   func(*authRequest, Request, *access.Access, time.Time) ([]byte, error)
	}
	const session = 12 * time.Hour
	moving := func(change func(*login)) func(*login) {
		return func(l *login) {
			l.Machine = false
			l.Role = bus.Admin
			l.client.clientName = "unibusctl migrate"
			change(l)
		}
	}
	for name, c := range map[string]struct {
		change func(*login)
		want   time.Duration
	}{
		"a machine":      {func(*login) {}, 36500 * day},
		"with an expiry": {func(l *login) { l.ExpiresAt = new(testTime.Add(90 * day)) }, 90 * day},
		"with a far one": {func(l *login) { l.ExpiresAt = new(testTime.AddDate(5000, 0, 0)) }, 36500 * day},
		"a person":       {func(l *login) { l.Machine = false }, session},
		"single sign-on": {func(l *login) { l.Account = &bus.Account{} }, session},
		"a workload":     {func(l *login) { l.req.workload.ID = "w" }, session},
		"the setting":    {func(l *login) { l.limitMachineSessions = true }, session},
		"in the rooms":   {func(l *login) { l.mint = l.admit }, session},
		"suspended":      {func(l *login) { l.mint = l.admitSuspendedFromApp }, session},

		"an admin's move":          {moving(func(*login) {}), 7 * day},
		"a move with an expiry":    {moving(func(l *login) { l.ExpiresAt = new(testTime.Add(2 * day)) }), 2 * day},
		"a member's move":          {moving(func(l *login) { l.Role = bus.Member }), session},
		"an admin's other program": {moving(func(l *login) { l.client.clientName = "nats" }), session},
		"a move by single sign-on": {moving(func(l *login) { l.Account = &bus.Account{} }), session},
		"a move and the setting":   {moving(func(l *login) { l.limitMachineSessions = true }), session},
		"a move in the rooms":      {moving(func(l *login) { l.mint = l.admit }), session},
	} {
		keys := newKeyFixture(t)
		client, req := keys.validRequest(t)
		part, _ := asShopMachine(keys.access(t), nil).ForKey("shop", testTime)
		m := newTestMinter(t, keys.keys)
		l := login{m, &part.User, client, &req, m.admitToApp}
		c.change(&l)
		reply, err := l.mint(client, req, part, testTime.Add(time.Second))
		must(t, err)
		_, user := keys.decodeResponse(t, reply)
		if got := time.Unix(user.Expires, 0).Sub(testTime); got > c.want || got < c.want/10*9-time.Second {
			t.Errorf("%s: the credential lasts %s, want %s", name, got, c.want)
		}
		tags, _ := json.Marshal(user.Tags)
		if isMarkedOpenEnded(tags) != (c.want > session) {
			t.Errorf("%s: the tags are %s", name, tags)
		}
		read := access.ReadSession(tags, testTime, false)
		if read.Revision == 0 || !reflect.DeepEqual(read, access.ReadSession(sessionTags(part), testTime, false)) {
			t.Errorf("%s: the tags %s are read as %+v", name, tags, read)
		}
	}
}

func newMachineFixture(t *testing.T, until *time.Time) *enforcerFixture {
	w := newEnforcerFixture(t)
	w.cfg.TTL = 12 * time.Hour
	asShopMachine(w.access[w.user], until)
	return w
}

// connectOpenEnded opens a connection to shop on a node. sweep delivers a list that has only this connection.
func (f *enforcerFixture) connectOpenEnded(node string) (sweep func()) {
	part, _ := f.access[f.user].ForKey("shop", time.Now())
	tags := part.Tags()
	markOpenEnded(tags)
	row := sys.Connection{CID: 1, User: []byte(f.keys.client.pub), Start: time.Now()}
	row.Tags, _ = json.Marshal(tags)
	sweep = func() {
		f.mu.Lock()
		defer f.unlock()
		f.applyServerList(&sys.Listing{Server: node, Node: node, Rows: []sys.Connection{row}}, time.Now(), "")
	}
	sweep()
	return sweep
}

const kickOnN1 = `n1 KICK {"cid":1}`

// An open-ended session stays, also over a restart of the service, until its user is a person.
func TestOpenEndedSessionStays(t *testing.T) {
	for _, isViewLoaded := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := newMachineFixture(t, nil)
			sweep := w.connectOpenEnded("n1")
			<-time.After(30 * day)
			if machine := w.access[w.user]; !isViewLoaded {
				w.table = newConnTable()
				w.hasLease = false
				w.setAccess(nil)
				sweep()
				w.hasLease = true
				w.setAccess(machine)
			}
			sweep()
			<-time.After(30 * day)
			w.wantSent(t)

			person := asShopMachine(w.newAccess(t), nil)
			person.User.Machine = false
			w.applyChange(w.userChange(""), person)
			<-time.After(10 * time.Minute)
			w.wantSent(t, kickOnN1)
		})
	}
}

// A machine is renewed if this instance has the setting, or if the one that has admitted it has limited its credential.
func TestMachineIsRenewedUnlessBothInstancesAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		strict := newMachineFixture(t, nil)
		strict.cfg.MachineSessions = true
		strict.connectOpenEnded("n1")
		upgraded := newMachineFixture(t, nil)
		part, _ := upgraded.access[upgraded.user].ForKey("shop", time.Now())
		upgraded.connectWithAccess(1, part)
		<-time.After(9*72*time.Minute + time.Second)
		strict.wantSent(t, kickOnN1)
		upgraded.wantSent(t, kickRequest(1))
	})
}

// All extensions of an expiry cause one reconnect, before the credential ends, however old the connection is.
func TestOpenEndedSessionIsRenewedBeforeItsOldExpiry(t *testing.T) {
	for hasLease, wait := range map[bool]time.Duration{true: 6 * time.Second, false: 11*time.Hour - time.Second} {
		synctest.Test(t, func(t *testing.T) {
			w := newMachineFixture(t, new(time.Now().Add(10*day)))
			sweep := w.connectOpenEnded("n1")
			for range 9 {
				w.applyChange(w.userChange(""), asShopMachine(w.newAccess(t), new(time.Now().Add(20*day))))
				<-time.After(day)
			}
			<-time.After(13 * time.Hour)
			w.mu.Lock() // timers have read it
			w.hasLease = hasLease
			w.mu.Unlock()
			sweep()
			<-time.After(wait - 3*time.Second)
			w.wantSent(t)
			<-time.After(3 * time.Second)
			w.wantSent(t, kickOnN1)
		})
	}
}

func TestOnlyOldLocalConnectionsAreOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newMachineFixture(t, nil)
		w.connectOpenEnded("n1")
		w.connectOpenEnded("n2")
		<-time.After(12*time.Hour - time.Second)
		w.CloseOverdue()
		w.wantSent(t)
		<-time.After(time.Second)
		w.CloseOverdue()
		w.wantSent(t, kickOnN1)
	})
}

// The connection of a move is not renewed, for as long as its user is an admin.
func TestMoveIsNotRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newMachineFixture(t, nil)
		w.connectOpenEnded("n1")
		w.mu.Lock()
		for _, c := range w.table.byID {
			c.name = "unibusctl migrate"
		}
		w.mu.Unlock()
		become := func(role bus.Role) {
			person := asShopMachine(w.newAccess(t), nil)
			person.User.Machine = false
			person.User.Role = role
			w.applyChange(w.userChange(""), person)
		}
		become(bus.Admin)
		<-time.After(6 * day)
		w.wantSent(t)
		become(bus.Member)
		<-time.After(10 * time.Minute)
		w.wantSent(t, kickOnN1)
	})
}

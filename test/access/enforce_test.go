package access

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// TestEnforce changes the access of connected users in every way. The connections that
// have lost a right must close, and no others.
func TestEnforce(t *testing.T) {
	tier.Quick(t, tier.Race, tier.Timed)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	e := &enforceWorld{world: w, sys: w.Sys(), owner: w.AddUser("speaker")}
	w.AddRoom("ops", e.owner, bus.RoomOptions{})
	w.AddRoom("dev", e.owner, bus.RoomOptions{})
	e.bystanders = w.ConnectRawToAllNodes(e.owner)
	for _, c := range e.bystanders {
		c.KeepAlive()
	}
	t.Run("revoke closes connections", e.testRevokeClosesConnections)
	t.Run("revoke right after login is fast", e.testRevokeRightAfterLoginIsFast)
	t.Run("removal closes connections", e.testRemovalClosesConnections)
	t.Run("demotion closes connections", e.testDemotionClosesConnections)
	t.Run("suspend closes connections", e.testSuspendClosesConnections)
	t.Run("archive closes connections", e.testArchiveClosesConnections)
	t.Run("expiry closes connections", e.testExpiryClosesConnections)
	t.Run("temporary membership expires", e.testTemporaryMembershipExpires)
	t.Run("join keeps connection", e.testJoinKeepsConnection)
	team.WantOpen(t, e.bystanders...)
	w.WantNoSweepFindings()
	if n := w.Metric(cluster.Authcallout, "unibus_enforce_unproven_total"); n != 0 {
		t.Errorf("%v closings were not proven", n)
	}
	t.Run("connection limit closes oldest", e.testConnectionLimitClosesOldest)
}

type enforceWorld struct {
	*world
	sys        *nats.Conn
	owner      *team.Person // owner of every room
	bystanders []*wire.Conn
}

// cli runs a command with --direct, which must succeed.
func (e *enforceWorld) cli(t *testing.T, args ...string) {
	t.Helper()
	if r := e.In(t).CLI(append([]string{"--direct"}, args...)...); r.Code != 0 {
		t.Fatalf("unibusctl %v: exit %d: %s", args, r.Code, r.Stderr)
	}
}

// listener is a nats.go client of one user, with the messages, errors and hints that
// it got.
type listener struct {
	*nats.Conn
	messages chan *nats.Msg
	errs     chan error
	hints    chan struct{}
}

func (e *enforceWorld) listen(t *testing.T, node int, p *team.Person, subjects ...string) *listener {
	t.Helper()
	l := &listener{messages: make(chan *nats.Msg, 1000), errs: make(chan error, 100), hints: make(chan struct{}, 100)}
	opts := append(p.Options(e.CA()), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { l.errs <- err }),
		nats.LameDuckModeHandler(func(*nats.Conn) { l.hints <- struct{}{} }))
	nc, err := e.In(t).Dial(node, opts...)
	if err != nil {
		t.Fatal(err)
	}
	l.Conn = nc
	for _, s := range subjects {
		if _, err := nc.ChanSubscribe(s, l.messages); err != nil {
			t.Fatal(err)
		}
	}
	if err := nc.Flush(); err != nil {
		t.Fatal(err)
	}
	return l
}

// publish publishes to a room as its owner.
func (e *enforceWorld) publish(t *testing.T, room, text string) {
	t.Helper()
	if err := e.bystanders[0].Pub("room."+room+"."+e.owner.Key().NKey()+".x", "", text); err != nil {
		t.Fatal(err)
	}
}

// waitForDelivery waits until a listener receives the messages of a room. A new subscription
// takes a moment to reach the other nodes.
func (e *enforceWorld) waitForDelivery(t *testing.T, l *listener, room string) {
	t.Helper()
	cluster.WaitReady(t, 5*time.Second, "interest to reach the other node", func() error {
		e.publish(t, room, "hello")
		select {
		case m := <-l.messages:
			if strings.HasPrefix(m.Subject, "room."+room+".") {
				return nil
			}
		case <-time.After(50 * time.Millisecond):
		}
		return fmt.Errorf("nothing heard in %s", room)
	})
}

// await returns the next message for which want is true. It fails the test after d.
func (l *listener) await(t *testing.T, d time.Duration, what string, want func(*nats.Msg) bool) *nats.Msg {
	t.Helper()
	late := time.After(d)
	for {
		select {
		case m := <-l.messages:
			if want(m) {
				return m
			}
		case <-late:
			t.Fatalf("%s: nothing heard in %s", what, d)
		}
	}
}

// testRevokeClosesConnections checks that all connections of a revoked user are closed when the command has
// returned, and that no node admits the user again.
func (e *enforceWorld) testRevokeClosesConnections(t *testing.T) {
	p := e.AddUser("revoked")
	raw := e.ConnectRawToAllNodes(p)
	var clients []*listener
	for _, i := range e.Nodes() {
		clients = append(clients, e.listen(t, i, p))
	}
	if got := e.OpenConnections(e.sys, p); len(got) != 6 {
		t.Fatalf("open are %v", got)
	}
	e.cli(t, "user", "revoke", "revoked", "--yes")
	team.WantClosed(t, raw...)
	cluster.Hold(t, 3*time.Second, "nothing of theirs is open", func() error {
		if got := e.OpenConnections(e.sys, p); len(got) > 0 {
			return fmt.Errorf("open are %v", got)
		}
		for i, v := range e.TryLoginOnAllNodes(p) {
			if v == team.LoginAccepted {
				return fmt.Errorf("n%d admits", i+1)
			}
		}
		return nil
	})
	for _, c := range clients {
		if c.IsConnected() {
			t.Error("a client believes that it is connected")
		}
	}
}

// testRevokeRightAfterLoginIsFast revokes users right after they have connected. The auth service may
// delay such a revoke only until a server reports the connection as open, not until the
// answer to the connect would expire.
func (e *enforceWorld) testRevokeRightAfterLoginIsFast(t *testing.T) {
	for _, i := range e.Nodes() {
		p := e.AddUser(fmt.Sprintf("at-once-%d", i))
		e.ConnectRaw(i, p)
		started := time.Now()
		res, err := e.Store.RevokeUser(t.Context(), p.Key())
		took := time.Since(started)
		if err != nil || len(res.Expired) > 0 || took > tier.Limit(2*time.Second, 3500*time.Millisecond) { // the answer lasts 4 to 5 s
			t.Errorf("n%d: a revoke right after the connect took %s, waited for %+v: %v", i, took, res.Expired, err)
		}
		t.Logf("n%d: %s", i, took.Round(time.Millisecond))
	}
}

// testRemovalClosesConnections removes a user from one of two rooms. The connections must close. The client
// must reconnect by itself, still receive the other room, and get an error for the
// lost one.
func (e *enforceWorld) testRemovalClosesConnections(t *testing.T) {
	p := e.AddUser("removed")
	e.Join("ops", p, bus.Writer)
	e.Join("dev", p, bus.Writer)
	raw := e.ConnectRawToAllNodes(p)
	l := e.listen(t, 2, p, "room.ops.>", "room.dev.>")
	say := func(room, text string) { e.publish(t, room, text) }
	e.waitForDelivery(t, l, "dev")
	e.waitForDelivery(t, l, "ops")
	e.cli(t, "room", "remove", "dev", "removed")
	team.WantClosed(t, raw...)
	select {
	case err := <-l.errs:
		if !strings.Contains(err.Error(), `"room.dev.>"`) {
			t.Errorf("refused: %v", err)
		}
	case <-time.After(cluster.Patience):
		t.Fatal("the subscription to the room is not refused again")
	}
	cluster.WaitFor(t, 5*time.Second, "the other room to be heard", func() error {
		say("dev", "after")
		say("ops", "after")
		select {
		case m := <-l.messages:
			if string(m.Data) != "after" {
				return fmt.Errorf("heard %q", m.Data)
			}
			if !strings.HasPrefix(m.Subject, "room.ops.") {
				t.Fatalf("heard %s after the removal", m.Subject)
			}
			return nil
		case <-time.After(100 * time.Millisecond):
			return fmt.Errorf("nothing heard")
		}
	})
	if n := l.Stats().Reconnects; n < 1 || n > 3 {
		t.Errorf("reconnected %d times", n)
	}
}

// testDemotionClosesConnections checks that losing the right to publish closes a connection, and that a
// higher role closes none.
func (e *enforceWorld) testDemotionClosesConnections(t *testing.T) {
	p := e.AddUser("demoted")
	e.Join("ops", p, bus.Reader)
	reader := e.ConnectRaw(1, p)
	e.Join("ops", p, bus.Writer)
	team.WantOpen(t, reader)
	writer := e.ConnectRaw(3, p)
	e.cli(t, "room", "add", "ops", "demoted", "--role", "owner")
	team.WantOpen(t, reader, writer)
	e.cli(t, "room", "add", "ops", "demoted", "--role", "reader")
	team.WantClosed(t, writer)
}

// testSuspendClosesConnections checks that a suspended user loses all connections, and that new ones only
// wait. A resume or a revoke must close the waiting connections.
func (e *enforceWorld) testSuspendClosesConnections(t *testing.T) {
	p := e.AddUser("suspended")
	raw := e.ConnectRawToAllNodes(p)
	if _, err := e.Store.SuspendUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	team.WantClosed(t, raw...)
	for i, v := range e.TryLoginOnAllNodes(p) {
		if v == team.LoginAccepted {
			t.Errorf("n%d admits", i+1)
		}
	}
	waiting := e.ConnectRawToAllNodes(p)
	e.wantNoTraffic(t, p, waiting[0])
	if r := e.In(t).CLI("--direct", "conn", "list", "--user", "suspended"); strings.Count(r.Stdout, "suspended (suspended)") != 3 {
		t.Errorf("conn list: %s%s", r.Stdout, r.Stderr)
	}
	if _, err := e.Store.ResumeUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	team.WantClosed(t, waiting...) // so that their clients connect again with their rights
	team.WantOpen(t, e.ConnectRawToAllNodes(p)...)

	if _, err := e.Store.SuspendUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	waiting = e.ConnectRawToAllNodes(p)
	for _, c := range waiting {
		if err := c.Sub(protocol.NoticeSubscribe(p.Key()), "", "1"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := e.Store.RevokeUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	for i, c := range waiting {
		if _, err := c.Await(func(m wire.Message) bool { return m.Subject == protocol.NoticeSubject(p.Key(), protocol.NoticeRevoked) }); err != nil {
			t.Errorf("n%d: who waits does not hear of the revoke: %v", i+1, err)
		}
	}
	team.WantClosed(t, waiting...)
	for _, i := range e.Nodes() {
		if v, err := e.TryLogin(i, p); v != team.LoginDenied || errors.Is(err, team.ErrSuspended) {
			t.Errorf("n%d, revoked: %s: %v", i, v, err)
		}
	}
}

// wantNoTraffic checks that a suspended user can subscribe as before, but neither send nor
// receive a message.
func (e *enforceWorld) wantNoTraffic(t *testing.T, p *team.Person, c *wire.Conn) {
	me := p.Key().NKey()
	for _, s := range []string{"room.ops.>", "feed.ops.>", "notice." + me + ".>", "_INBOX_" + me + ".>"} {
		if err := c.Sub(s, "", "1"); err != nil {
			t.Errorf("who waits cannot subscribe to %s, which some libraries never repeat: %v", s, err)
		}
	}
	for _, s := range []string{">", "$SYS.>", "_INBOX.>", "store.ops.>", "notice.*.>"} {
		if err := c.Sub(s, "", "2"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("who waits subscribes to %s: %v", s, err)
		}
	}
	for _, s := range []string{"room.ops." + me + ".x", "x", "_INBOX_" + me + ".x", "$SYS.REQ.USER.INFO", "$JS.API.INFO"} {
		if err := c.Pub(s, "room.ops."+me+".x", "hello"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("who waits publishes to %s: %v", s, err)
		}
	}
	e.publish(t, "ops", "to members only")
	if err := c.Flush(); err != nil || len(c.Messages) > 0 {
		t.Errorf("who waits hears %v, %v", c.Messages, err)
	}
}

// testArchiveClosesConnections checks that the connections of all members close when their room is
// archived.
func (e *enforceWorld) testArchiveClosesConnections(t *testing.T) {
	owner := e.AddUser("archivist")
	e.AddRoom("old", owner, bus.RoomOptions{})
	var members []*wire.Conn
	for n := range 6 {
		p := e.AddUser(fmt.Sprintf("old%d", n))
		e.Join("old", p, bus.Reader)
		members = append(members, e.ConnectRaw(n%3+1, p))
	}
	if _, err := e.Store.ArchiveRoom(t.Context(), "old", false); err != nil {
		t.Fatal(err)
	}
	team.WantClosed(t, members...)
	if err := e.ConnectRaw(1, owner).Sub("room.old.>", "", "1"); !errors.Is(err, wire.ErrDenied) {
		t.Errorf("the owner subscribes to an archived room: %v", err)
	}
}

// testExpiryClosesConnections gives a connected user an expiry. The connections must close at that time,
// and not before.
func (e *enforceWorld) testExpiryClosesConnections(t *testing.T) {
	p := e.AddUser("expiring")
	raw := e.ConnectRawToAllNodes(p)
	at := time.Now().Add(4 * time.Second).Truncate(time.Millisecond)
	if _, err := e.Store.PatchUser(t.Context(), p.Key(), bus.UserPatch{Expires: true, ExpiresAt: &at}); err != nil {
		t.Fatal(err)
	}
	for time.Until(at) > 200*time.Millisecond {
		closed := team.ClosedIndexes(raw)
		if left := time.Until(at); len(closed) > 0 && left > 0 { // the check itself may last until after the expiry
			t.Fatalf("closed are %v, %s before the expiry", closed, left)
		}
		cluster.Wait(t.Context(), 20*time.Millisecond)
	}
	cluster.Wait(t.Context(), time.Until(at))
	team.WantClosedSoon(t, raw...)
}

// testTemporaryMembershipExpires gives users a role in a room for a few seconds. At the end every node must
// restore the earlier role, or none, and the audit log must record it. In full mode an auth service dies just
// before the end.
//
// Adding a user again must not move the end. A later end must close the user's
// connections, so that the clients connect again in time.
func (e *enforceWorld) testTemporaryMembershipExpires(t *testing.T) {
	fresh := e.AddUser("shift-new")
	reader := e.AddUser("shift-reader")
	back := e.AddUser("shift-back")
	owner := e.AddUser("shift-owner")
	longer := e.AddUser("shift-longer")
	e.Join("ops", reader, bus.Reader)
	e.Join("ops", owner, bus.Owner)
	e.Join("ops", back, bus.Owner)
	e.cli(t, "room", "remove", "ops", "shift-back")
	admit := func(p *team.Person, end time.Time) {
		if _, err := e.Store.AdmitMember(t.Context(), "ops", p.Key(), bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end}); err != nil {
			t.Fatal(err)
		}
	}
	admit(longer, time.Now().Add(4*time.Second)) // with more time left, its clients would only be asked to reconnect
	moved := e.ConnectRawToAllNodes(longer)
	admit(longer, time.Now().Add(time.Hour))
	team.WantClosedSoon(t, moved...)
	kept := e.ConnectRawToAllNodes(longer)

	end := time.Now().Add(12 * time.Second).UTC().Truncate(time.Millisecond) // a slow machine must be ready before it
	for _, p := range []*team.Person{fresh, reader, back} {
		admit(p, end)
	}
	if _, err := e.Store.AdmitMember(t.Context(), "ops", owner.Key(), bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("an expiry that can't end a permanent owner's access gives %v", err)
	}
	e.cli(t, "room", "add", "ops", "shift-new")
	kept = append(kept, e.ConnectRawToAllNodes(owner)...)
	var raw []*wire.Conn
	for _, p := range []*team.Person{fresh, reader, back} {
		for _, c := range e.ConnectRawToAllNodes(p) {
			if err := c.Pub("room.ops."+p.Key().NKey()+".x", "", "on shift"); err != nil || c.Flush() != nil {
				t.Fatalf("%s may not speak: %v", p.Name, err)
			}
			raw = append(raw, c)
		}
	}
	cluster.Wait(t.Context(), time.Until(end)-100*time.Millisecond)
	if closed := team.ClosedIndexes(raw); len(closed) > 0 && time.Now().Before(end) {
		t.Fatalf("closed are %v before the end", closed)
	}
	if cluster.Full { // the end is proven only after the lease of this service has expired
		e.Kill(2, cluster.Authcallout)
		defer e.WaitHealthy(30 * time.Second)
		defer e.StartNode(2, cluster.Authcallout)
	}
	cluster.Wait(t.Context(), time.Until(end))
	team.WantClosedSoon(t, raw...)
	team.WantOpen(t, kept...)
	for p, want := range map[*team.Person]string{fresh: "", reader: "reader", back: "", owner: "owner"} {
		u, err := access.UserDetail(e.View.State(), p.Key())
		if err != nil || len(u.Rooms) > 1 || (len(u.Rooms) == 0 && want != "") || (len(u.Rooms) == 1 && string(u.Rooms[0].Role) != want) {
			t.Errorf("%s has %+v afterwards, want %q: %v", p.Name, u.Rooms, want, err)
		}
	}
	cluster.WaitFor(t, 30*time.Second, "the ends to be on record", func() error {
		r := e.In(t).CLI("--direct", "audit", "list", "--action", "room.member.shift_end", "--json")
		if n := strings.Count(r.Stdout, `"outcome"`); n < 3 {
			return fmt.Errorf("%d are: %s%s", n, r.Stdout, r.Stderr)
		}
		if left := e.View.State().ExpiredMemberships(); len(left) > 0 { // several nodes may have recorded the same end
			return fmt.Errorf("not written down: %+v", left)
		}
		return nil
	})
	if res, err := e.Store.ExpireMembership(t.Context(), access.ExpiredMembership{Room: "ops", User: fresh.Key(), At: end}); err != nil ||
		!res.Already || res.Swept == nil {
		t.Errorf("a repeated end is not proven again: %+v %v", res, err)
	}
}

// testConnectionLimitClosesOldest opens 60 connections of one user. The newest 50 must stay open, whichever
// nodes they are on, and nobody else may lose a connection.
func (e *enforceWorld) testConnectionLimitClosesOldest(t *testing.T) {
	w := &world{e.In(t)}
	greedy, other := w.AddUser("greedy"), w.AddUser("other")
	var mine, theirs []*wire.Conn
	for n := range 6 {
		theirs = append(theirs, w.ConnectRaw(n%3+1, other))
	}
	for n := range 60 {
		mine = append(mine, w.ConnectRaw(n%3+1, greedy))
	}
	cluster.WaitReady(t, 10*time.Second, "fifty connections", func() error {
		if n := len(w.OpenConnections(e.sys, greedy)); n != 50 {
			return fmt.Errorf("%d are open", n)
		}
		return nil
	})
	if got := team.ClosedIndexes(mine); !slices.Equal(got, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}) {
		t.Errorf("closed are %v, want the ten oldest", got)
	}
	cluster.Hold(t, 2*time.Second, "the rest stays", func() error {
		if n := len(team.ClosedIndexes(mine)); n != 10 {
			return fmt.Errorf("%d are closed", n)
		}
		return nil
	})
	if got := team.ClosedIndexes(theirs); len(got) > 0 {
		t.Errorf("another user lost %v", got)
	}
	w.WantNoSweepFindings()
	t.Run("everybody concerned is told", func(t *testing.T) {
		told := make(chan int, 1)
		w.Connect(t, greedy, func(cfg *sdk.DialConfig) { cfg.API, cfg.OnCrowded = nil, func(maxFaults int) { told <- maxFaults } })
		cluster.WaitFor(t, 15*time.Second, "the client to be told", func() error {
			select {
			case maxFaults := <-told:
				if maxFaults != 50 {
					t.Errorf("the client is told of %d connections", maxFaults)
				}
				return nil
			case <-time.After(2 * time.Second): // the notice may have come before the client subscribed to it
				w.Connect(t, greedy, nil)
				return errors.New("nothing yet")
			}
		})
		for _, command := range []string{"conn list --user greedy", "conn list", "doctor"} {
			cluster.WaitFor(t, 15*time.Second, command+" to name the user", func() error {
				r := w.CLI(append([]string{"--direct"}, strings.Fields(command)...)...)
				if !strings.Contains(r.Stdout+r.Stderr, "greedy has more than 50 connections") {
					return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
				}
				return nil
			})
		}
		if r := w.CLI("--direct", "conn", "list", "--user", "other"); strings.Contains(r.Stderr, "more than") {
			t.Errorf("of somebody else: %s", r.Stderr)
		}
	})
}

// waitUntilConnectionsAreKnown waits until every auth service has seen the open connections of all users. A service that first sees a
// connection after a change cannot tell which room is new, and only asks the client to reconnect.
func (e *enforceWorld) waitUntilConnectionsAreKnown(t *testing.T) {
	t.Helper()
	cluster.WaitReady(t, cluster.Patience, "the auth services to know all connections", func() error {
		open := 0
		for _, i := range e.Nodes() {
			var list struct {
				Connections []struct {
					User string `json:"authorized_user"`
				}
			}
			body, err := e.Monitor(t.Context(), i, "/connz?auth=1&acc=BUS")
			if err := errors.Join(err, json.Unmarshal(body, &list)); err != nil {
				return err
			}
			for _, c := range list.Connections {
				key, _ := bus.ParseUserKey(c.User) // the services' own connections are not those of a user
				if _, _, isUser := e.View.State().User(key); isUser {
					open++
				}
			}
		}
		if known := int(e.Metric(cluster.Authcallout, "unibus_enforce_connections")); known != open*len(e.Nodes()) {
			return fmt.Errorf("%d are open, and the services together know %d", open, known)
		}
		return nil
	})
}

// testJoinKeepsConnection adds a connected user to a room. The connection must stay open without losing a
// message, and the user must be notified once.
func (e *enforceWorld) testJoinKeepsConnection(t *testing.T) {
	p := e.AddUser("added")
	e.Join("ops", p, bus.Writer)
	l := e.listen(t, 3, p, "room.ops.>", protocol.NoticeSubscribe(p.Key()))
	before := e.OpenConnections(e.sys, p)
	e.waitUntilConnectionsAreKnown(t)
	e.waitForDelivery(t, l, "ops")
	messages := 0
	publishNext := func() {
		if err := e.bystanders[0].Pub("room.ops."+e.owner.Key().NKey()+".n", "", fmt.Sprint(messages)); err != nil {
			t.Fatal(err)
		}
		messages++
	}
	for messages < 100 {
		publishNext()
	}
	began := time.Now()
	go e.Join("dev", p, bus.Reader)
	// The listener ignores the hint to reconnect, so it is disconnected five seconds later. A slow machine must not publish that long.
	for messages < 300 && time.Since(began) < time.Second {
		publishNext()
	}
	next, told, hinted := 0, 0, 0
	for next < messages || told == 0 || hinted == 0 {
		what := fmt.Sprintf("after %d messages, %d notices of the room and %d of new rights", next, told, hinted)
		m := l.await(t, cluster.Patience, what, func(m *nats.Msg) bool { return !strings.HasSuffix(m.Subject, ".x") })
		if m.Subject == protocol.NoticeSubject(p.Key(), protocol.NoticeAdded) {
			if told++; string(m.Data) != `{"v":1,"room":"dev","role":"reader","durable":false}` {
				t.Errorf("the notice says %s", m.Data)
			}
			continue
		}
		if m.Subject == protocol.NoticeSubject(p.Key(), protocol.NoticeReauthenticate) {
			if hinted++; string(m.Data) != `{"v":1,"durable":false}` {
				t.Errorf("the notice says %s", m.Data)
			}
			continue
		}
		if string(m.Data) != fmt.Sprint(next) {
			t.Fatalf("heard %s, want %d: a message was lost", m.Data, next)
		}
		next++
	}
	select {
	case <-l.hints:
	case <-time.After(cluster.Patience):
		t.Error("no hint to connect again")
	}
	cluster.Hold(t, 1500*time.Millisecond, "the same connection goes on", func() error {
		after := e.OpenConnections(e.sys, p)
		// The service closes a connection that ignores the hint to reconnect for this long. A slow machine
		// may need longer than that to get here.
		const reconnectTimeout = 5 * time.Second
		if took := time.Since(began); took >= reconnectTimeout && !tier.IsTimed() {
			t.Logf("the connection is not judged any more after %s", took)
			return nil
		}
		if !slices.Equal(after, before) {
			return fmt.Errorf("open are %v, were %v", after, before)
		}
		if len(l.hints) > 0 || len(l.messages) > 0 {
			return fmt.Errorf("told %d times more, hinted %d", len(l.messages), len(l.hints))
		}
		return nil
	})
	if err := l.ForceReconnect(); err != nil { // as a client does after the hint
		t.Fatal(err)
	}
	cluster.WaitFor(t, 5*time.Second, "the new room to be usable", func() error {
		if !l.IsConnected() {
			return fmt.Errorf("not connected")
		}
		sub, err := l.SubscribeSync("room.dev.>")
		if err != nil {
			return err
		}
		defer func() { _ = sub.Unsubscribe() }()
		if err := l.Flush(); err != nil {
			return err
		}
		if len(l.errs) > 0 {
			return <-l.errs
		}
		return nil
	})
}

// TestEnforceMany revokes 300 users and removes 300 others from a room, while auth
// services are killed and started again. All connections of these users must close
// within 5 s, and no others.
func TestEnforceMany(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone)
	t.Parallel()
	const users, revokes, removals, kills = 1000, 300, 300, 20
	w := newWorld(t, cluster.Options{Lease: 2 * time.Second})
	w.AddRoom("all", w.Admin, bus.RoomOptions{})
	people, conns := make([]*team.Person, users), make([][]*wire.Conn, users)
	for n := range people {
		people[n] = w.AddUser(fmt.Sprintf("p%d", n))
		w.Join("all", people[n], bus.Writer)
		conns[n] = w.ConnectRawToAllNodes(people[n])
		for _, c := range conns[n] {
			c.KeepAlive()
		}
	}
	stop, killed := make(chan struct{}), make(chan int)
	go func() { killed <- w.killCallouts(stop, kills) }()
	var took []time.Duration
	done := func(n int, f func(context.Context) (change.Result, error)) {
		began := time.Now()
		w.RetryChange(people[n].Name, f)
		took = append(took, time.Since(began))
		for began = time.Now(); ; {
			if len(team.ClosedIndexes(conns[n])) == len(conns[n]) {
				return
			}
			if time.Since(began) > 5*time.Second {
				t.Fatalf("%s has connections 5 s after the change returned", people[n].Name)
			}
		}
	}
	for n := range revokes {
		done(n, func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, people[n].Key()) })
	}
	for n := revokes; n < revokes+removals; n++ {
		done(n, func(ctx context.Context) (change.Result, error) {
			return w.Store.RemoveMember(ctx, "all", people[n].Key())
		})
	}
	close(stop)
	times := <-killed
	untouched := 0
	for _, cs := range conns[revokes+removals:] {
		if closed := team.ClosedIndexes(cs); len(closed) > 0 {
			t.Errorf("somebody else lost %d connections", len(closed))
		}
		untouched += len(cs)
	}
	slices.Sort(took)
	t.Logf("%d connections closed by %d changes, %d others untouched, %d callouts killed; a change took %s, at most %s",
		3*(revokes+removals), len(took),
		untouched, times, took[len(took)/2].Round(time.Millisecond), took[len(took)-1].Round(time.Millisecond))
}

// killCallouts kills one auth service after another and starts it again. It ends when
// stop is closed, or after maxFaults kills. Then all services run again. It returns the number of kills.
func (w *world) killCallouts(stop <-chan struct{}, maxFaults int) int {
	for n := range maxFaults {
		node := n%3 + 1
		w.Kill(node, cluster.Authcallout)
		select {
		case <-stop:
		case <-time.After(time.Second):
		}
		w.StartNode(node, cluster.Authcallout)
		w.mustBeReady(node)
		select {
		case <-stop:
			return n + 1
		default:
		}
	}
	return maxFaults
}

// handshakes limits the TLS handshakes of dialInTurn. Hundreds at once can outlast the servers' timeout on a busy machine.
var handshakes = make(chan struct{}, 32)

// dialInTurn opens one of many connections to a node, without a login.
func dialInTurn(w *team.World, node int) (*wire.Conn, error) {
	handshakes <- struct{}{}
	defer func() { <-handshakes }()
	return wire.Dial(w.NATSURL(node), w.TLSConfig, 15*time.Second)
}

// TestEnforceRace revokes a user while 300 connections of that user open and the auth
// services answer slowly. One second after the revoke has returned, no connection may
// be open, and a sweep must not have been necessary for that.
func TestEnforceRace(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const racers = 300
	w := newWorld(t, cluster.Options{Points: true, Env: map[cluster.Service]map[string]string{
		cluster.Authcallout: {
			// With two workers on each node the logins last five seconds, so that even a slow revoke comes in their midst.
			"UNIBUS_DELAY_REPLY": "100ms", "GOMAXPROCS": "2",
			"UNIBUS_USER_CONNECTIONS": "1000", "UNIBUS_USER_CONNECTS": "1000:1000",
		},
	}})
	p := w.AddUser("racer")
	conns := make([]*wire.Conn, racers)
	var dialled sync.WaitGroup
	for n := range conns {
		dialled.Go(func() {
			c, err := dialInTurn(w.World, n%3+1)
			if err != nil {
				t.Errorf("dial: %v", err)
				return
			}
			t.Cleanup(c.Close)
			conns[n] = c
		})
	}
	dialled.Wait()
	if t.Failed() {
		return
	}
	var racing sync.WaitGroup
	var in atomic.Int32
	some := make(chan struct{})
	for _, c := range conns {
		racing.Go(func() {
			if c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce)) == nil && in.Add(1) == 5 {
				close(some)
			}
		})
	}
	select {
	case <-some:
	case <-time.After(30 * time.Second):
		t.Fatal("nobody is admitted")
	}
	w.RetryChange("revoke racer", func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, p.Key()) })
	returned := time.Now()
	inAtReturn := in.Load()
	sys := w.Sys()
	for {
		isLate := time.Since(returned) > team.CloseTimeout // taken before the request, whose response may be slow
		open := w.OpenConnections(sys, p)
		if len(open) == 0 {
			break
		}
		if isLate {
			t.Fatalf("%d connections live %s after the revoke returned", len(open), team.CloseTimeout)
		}
	}
	t.Logf("%d of %d were in when the revoke returned; none lived %s later", inAtReturn, racers,
		time.Since(returned).Round(time.Millisecond))
	racing.Wait()
	cluster.Hold(t, 3*time.Second, "none comes back", func() error {
		if open := w.OpenConnections(sys, p); len(open) > 0 {
			return fmt.Errorf("open are %v", open)
		}
		return nil
	})
	w.WantNoSweepFindings()
}

// TestEnforceAcrossRestarts ends the access of connected users while no auth service
// runs. After the restart the services must close these connections, and no others.
// They must also enforce an expiry from before the restart. Suspended users must wait
// until a resume or a revoke closes their connections.
func TestEnforceAcrossRestarts(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Lease: 2 * time.Second})
	expired, expiring := w.AddUser("expired"), w.AddUser("expiring")
	kept := append(w.ConnectRawToAllNodes(w.AddUser("other")), w.ConnectRawToAllNodes(w.Admin)...)
	lost, timed := w.ConnectRawToAllNodes(expired), w.ConnectRawToAllNodes(expiring)
	shifted := w.AddUser("shifted")
	w.AddRoom("night", w.AddUser("owner"), bus.RoomOptions{})
	end := time.Now().Add(10 * time.Second)
	w.Must(change.RequestAccess(t.Context(), w.Store, shifted.Key(), bus.AccessRequest{Room: "night", Role: bus.Writer, Seconds: 3600}))
	if _, err := w.Store.AdmitMember(t.Context(), "night", shifted.Key(),
		bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end, Asked: true}); err != nil {
		t.Fatal(err)
	}
	night := w.ConnectRawToAllNodes(shifted)
	resumed, revoked := w.AddUser("resumed"), w.AddUser("revoked")
	for _, p := range []*team.Person{resumed, revoked} {
		if _, err := w.Store.SuspendUser(t.Context(), p.Key()); err != nil {
			t.Fatal(err)
		}
	}
	waiting, doomed := w.ConnectRawToAllNodes(resumed), w.ConnectRawToAllNodes(revoked)
	for _, i := range w.Nodes() {
		w.Kill(i, cluster.Authcallout, cluster.Membership)
	}
	soon, expiry := time.Now().Add(15*time.Second), time.Now().Add(45*time.Second)
	for p, at := range map[*team.Person]*time.Time{expired: &soon, expiring: &expiry} {
		if _, err := w.Store.PatchUser(t.Context(), p.Key(), bus.UserPatch{Expires: true, ExpiresAt: at}); err != nil {
			t.Fatal(err)
		}
	}
	cluster.Wait(t.Context(), time.Until(end.Add(5*time.Second)))
	team.WantClosedSoon(t, night...) // the servers close them, because the credential ends with the shift
	cluster.Wait(t.Context(), time.Until(soon))
	team.WantOpen(t, lost...) // no service runs that could close them; the threat model states this limit
	team.WantOpen(t, kept...) // also answers the pings, without which the servers close them after a minute
	for _, i := range w.Nodes() {
		w.StartNode(i, cluster.Authcallout, cluster.Membership)
	}
	w.WaitHealthy(30 * time.Second)
	team.WantClosedSoon(t, lost...)
	team.WantOpen(t, append(waiting, doomed...)...)
	if _, err := w.Store.ResumeUser(t.Context(), resumed.Key()); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Store.RevokeUser(t.Context(), revoked.Key()); err != nil {
		t.Fatal(err)
	}
	team.WantClosedSoon(t, append(waiting, doomed...)...) // closed by services that did not admit them
	if time.Now().After(expiry.Add(-time.Second)) {
		t.Fatal("the restart took longer than the expiry")
	}
	cluster.Hold(t, time.Until(expiry)-500*time.Millisecond, "the connections live until they expire", func() error {
		if closed := team.ClosedIndexes(timed); len(closed) > 0 && time.Now().Before(expiry) { // the check itself may last that long
			return fmt.Errorf("closed are %v, %s before", closed, time.Until(expiry))
		}
		return nil
	})
	cluster.Wait(t.Context(), time.Until(expiry))
	team.WantClosedSoon(t, timed...)
	team.WantOpen(t, kept...)
}

// TestEnforceSilentServer revokes connected users while one server is paused or dead.
// The connections to the other servers must close at once, the rest when the server is
// back. Nobody else may lose a connection.
func TestEnforceSilentServer(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Lease: 2 * time.Second})
	first := w.AddUser("first")
	second := w.AddUser("second")
	third := w.AddUser("third")
	other := w.AddUser("other")
	one := w.ConnectRawToAllNodes(first)
	two := w.ConnectRawToAllNodes(second)
	three := w.ConnectRawToAllNodes(third)
	kept := w.ConnectRawToAllNodes(other)

	// Here the stream leader pauses right after it has committed the revoke. The
	// revoke must return without waiting for this leader.
	leader, err := team.UsersLeader(t.Context(), w.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	returned := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := w.Store.RevokeUser(ctx, third.Key())
		returned <- err
	}()
	for three[leader-1].Flush() == nil { // a closed connection shows that the revoke is committed
	}
	w.Pause(leader, cluster.NATS)
	select {
	case err := <-returned:
		// The pause can also come between the commit and the leader's acknowledgement of the write.
		isAckLost := err != nil && strings.Contains(err.Error(), "may or may not be stored")
		if u := new(change.Unproven); err != nil && !errors.As(err, &u) && !isAckLost {
			t.Errorf("revoke, with its leader paused: %v", err)
		}
	case <-time.After(cluster.Patience):
		t.Error("a revoke hangs on a leader that was paused after the commit")
	}
	w.Resume(leader, cluster.NATS)
	team.WantClosedSoon(t, three...)
	w.WaitHealthy(30 * time.Second)
	team.WantOpen(t, kept...)

	w.Pause(3, cluster.NATS)
	w.RetryChange("revoke", func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, first.Key()) })
	team.WantClosedSoon(t, one[:2]...)
	if n := w.Metric(cluster.Authcallout, `unibus_enforce_unproven_total`); n == 0 {
		t.Error("closing a connection of a paused server counts as proven")
	}
	w.Resume(3, cluster.NATS)
	resumed := time.Now()
	for { // the server must admit nobody before it has closed the old connections
		v, _ := w.TryLogin(3, other)
		if v == team.LoginAccepted {
			break
		}
		if time.Since(resumed) > cluster.Patience {
			t.Fatal("the server admits nobody")
		}
	}
	if one[2].Flush() == nil {
		t.Error("somebody was let in while a connection of a revoked user is alive")
	}
	t.Logf("the first one was let in %s after the server came back", time.Since(resumed).Round(time.Millisecond))
	for one[2].Flush() == nil {
		if time.Since(resumed) > 3*time.Second {
			t.Fatal("a connection of a revoked user lives 3 s after its server came back")
		}
	}
	w.WaitHealthy(30 * time.Second)
	team.WantOpen(t, kept...)

	w.Kill(3)
	w.RetryChange("revoke", func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, second.Key()) })
	team.WantClosedSoon(t, two[:2]...)
	w.StartNode(3)
	w.WaitHealthy(30 * time.Second)
	kept = append(kept[:2], w.ConnectRaw(3, other))
	sys := w.Sys()
	cluster.WaitFor(t, 10*time.Second, "the table to be that of the servers", func() error {
		want := float64(len(w.OpenConnections(sys, other)) * len(w.Nodes())) // each auth service knows every connection
		if got := w.Metric(cluster.Authcallout, "unibus_enforce_connections"); got != want {
			return fmt.Errorf("known are %v, want %v", got, want)
		}
		return nil
	})
	for _, p := range []*team.Person{first, second, third} {
		if open := w.OpenConnections(sys, p); len(open) > 0 {
			t.Errorf("%s has %v open", p.Name, open)
		}
	}
	team.WantOpen(t, kept...)
	w.WantNoSweepFindings()
}

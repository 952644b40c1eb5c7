package access

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// TestRevokeConfirmation checks the responses to changes that remove access. A response must report how many
// connections were closed and how many servers confirmed that none is left, and must name the servers that did
// not.
func TestRevokeConfirmation(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Lease: confirmationLease})
	w.WriteAdminSeed(w.Admin)
	pr := &confirmationWorld{world: w, owner: w.AddUser("owner")}
	pr.kept = w.ConnectRawToAllNodes(w.AddUser("bystander"))
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"every revocation is confirmed", pr.testEveryRevocationIsConfirmed},
		{"grant needs no confirmation", pr.testGrantNeedsNoConfirmation},
		{"closed connections are counted", pr.testClosedConnectionsAreCounted},
		{"reconnect during removal stays open", pr.testReconnectDuringRemovalStaysOpen},
		{"direct closes without auth services", pr.testDirectClosesWithoutAuthServices},
		{"paused server is named", pr.testPausedServerIsNamed},
		{"dead node is named", pr.testDeadNodeIsNamed},
		{"logins work after server returns", pr.testLoginsWorkAfterServerReturns},
		{"removed node is not awaited", pr.testRemovedNodeIsNotAwaited},
	} {
		t.Run(s.name, s.test)
	}
	w.WantNoSweepFindings()
}

const confirmationLease = 2 * time.Second

type confirmationWorld struct {
	*world
	owner *team.Person
	kept  []*wire.Conn // no change may close these
}

// room creates a room with p as a member.
func (cw *confirmationWorld) room(id bus.RoomID, p *team.Person, role bus.RoomRole) {
	cw.AddRoom(id, cw.owner, bus.RoomOptions{})
	cw.Join(id, p, role)
}

// testEveryRevocationIsConfirmed makes every kind of change that takes access away, over the API.
func (cw *confirmationWorld) testEveryRevocationIsConfirmed(t *testing.T) {
	admin := cw.API(1, cw.Admin)
	for n, c := range []struct {
		what, method, path string
		body               any
		closed             int
	}{
		{"revoke", "POST", "/v1/users/%[1]s/revoke", nil, 3},
		{"suspend", "POST", "/v1/users/%[1]s/suspend", nil, 3},
		{"removal", "DELETE", "/v1/rooms/%[2]s/members/%[1]s", nil, 3},
		{"role down", "PUT", "/v1/rooms/%[2]s/members/%[1]s", jsonObject{"role": "reader"}, 3},
		{"archive", "DELETE", "/v1/rooms/%[2]s", nil, 3},
	} {
		p := cw.AddUser(fmt.Sprintf("whole-%d", n))
		room := bus.RoomID(p.Name)
		cw.room(room, p, bus.Writer)
		cs := cw.ConnectRawToAllNodes(p)
		path := fmt.Sprintf(c.path, p.Key().NKey(), room)
		got := admin.Want(t, http.StatusOK, c.method, path, c.body).Change(t)
		if got.Closed != c.closed || got.Servers != "3/3" || got.Callouts != "3/3" || !got.Verified || got.Unproven != nil || got.Already {
			t.Errorf("%s: %+v", c.what, got)
		}
		team.WantClosed(t, cs...)
		t.Logf("%s: proven in %d ms", c.what, got.ElapsedMS)
		if again := admin.Want(t, http.StatusOK, c.method, path, c.body).Change(t); again.Closed != 0 ||
			again.Servers != "3/3" || !again.Verified || !again.Already {
			t.Errorf("%s, once more: %+v", c.what, again)
		}
	}
	r := cw.In(t).CLI("user", "add", "--handle", "said", "--sign-pub", team.NewPerson(t, "said").Key().NKey())
	if r.Code != 0 {
		t.Fatal(r.Stdout, r.Stderr)
	}
	if r = cw.In(t).CLI("user", "revoke", "said", "--yes"); r.Code != 0 || !strings.Contains(r.Stdout, "closed 0, servers 3/3") {
		t.Errorf("the command says: %s%s", r.Stdout, r.Stderr)
	}
	team.WantOpen(t, cw.kept...)
}

// testGrantNeedsNoConfirmation grants a role. No connection has to close, so the response must not mention
// servers.
func (cw *confirmationWorld) testGrantNeedsNoConfirmation(t *testing.T) {
	p := cw.AddUser("wider")
	cs := cw.ConnectRawToAllNodes(p)
	cw.AddRoom("wider", cw.owner, bus.RoomOptions{})
	got := cw.API(2, cw.Admin).Want(t, http.StatusOK, "PUT", "/v1/rooms/wider/members/wider", jsonObject{"role": "writer"}).Change(t)
	if got.Servers != "" || got.Closed != 0 || !got.Verified {
		t.Errorf("a grant: %+v", got)
	}
	team.WantOpen(t, cs...)
}

// testClosedConnectionsAreCounted makes 24 changes among 108 connections. Each change must close and count the
// connections of its user, and no others. The metrics of the nodes must add up to the
// same number.
func (cw *confirmationWorld) testClosedConnectionsAreCounted(t *testing.T) {
	users, revokes, removals := 36, 12, 12
	if cluster.Full {
		users, revokes, removals = 100, 30, 30
	}
	cw.AddRoom("many", cw.owner, bus.RoomOptions{})
	people, conns := cw.AddUsers(users, "many", "many"), make([][]*wire.Conn, users)
	for n, p := range people { // last, because they answer no ping while the test does something else
		conns[n] = cw.ConnectRawToAllNodes(p)
	}
	closedBefore := cw.metricSum("unibus_connections_closed_total")
	provenBefore := cw.metricSum(`unibus_proof_duration_seconds_count{change="narrows"}`)
	for n, p := range people[:revokes+removals] {
		method, path := "POST", "/v1/users/"+p.Name+"/revoke"
		if n >= revokes {
			method, path = "DELETE", "/v1/rooms/many/members/"+p.Name
		}
		got := cw.API(n%3+1, cw.Admin).Want(t, http.StatusOK, method, path, nil).Change(t)
		if got.Closed != 3 || got.Servers != "3/3" || got.Callouts != "3/3" || !got.Verified {
			t.Errorf("%s %s: %+v", method, path, got)
		}
		team.WantClosed(t, conns[n]...)
	}
	for n, cs := range conns[revokes+removals:] {
		if lost := team.ClosedIndexes(cs); len(lost) > 0 {
			t.Errorf("%s, of whom nothing was asked, lost %v", people[revokes+removals+n].Name, lost)
		}
	}
	team.WantOpen(t, cw.kept...)
	if n := cw.metricSum("unibus_connections_closed_total") - closedBefore; n != float64(3*(revokes+removals)) {
		t.Errorf("the nodes count %v connections closed, want %d", n, 3*(revokes+removals))
	}
	if n := cw.metricSum(`unibus_proof_duration_seconds_count{change="narrows"}`) - provenBefore; n != float64(revokes+removals) {
		t.Errorf("the nodes count %v proofs, want %d", n, revokes+removals)
	}
}

// testReconnectDuringRemovalStaysOpen removes a user from a room while one auth service is paused, so the change waits for
// its lease. Meanwhile the user connects again, without the room. That connection must stay.
func (cw *confirmationWorld) testReconnectDuringRemovalStaysOpen(t *testing.T) {
	p := cw.AddUser("returns")
	cw.room("returns", p, bus.Writer)
	cs := cw.ConnectRawToAllNodes(p)
	cw.Pause(3, cluster.Authcallout)
	removed := make(chan change.Result, 1)
	go func() {
		res, err := cw.Store.RemoveMember(t.Context(), "returns", p.Key())
		if err != nil {
			t.Error(err)
		}
		removed <- res
	}()
	cluster.WaitFor(t, 10*time.Second, "the connections to the room to be closed", func() error {
		if n := len(team.ClosedIndexes(cs)); n < len(cs) {
			return fmt.Errorf("%d are", n)
		}
		return nil
	})
	again := []*wire.Conn{cw.ConnectRaw(1, p), cw.ConnectRaw(2, p)}
	var res change.Result
	select {
	case res = <-removed:
		t.Log("the machine is slow: the lease of the paused service ended before the user was back")
	default:
		res = <-removed
	}
	if len(res.Expired) != 1 {
		t.Errorf("the removal has waited for %+v", res.Expired)
	}
	team.WantOpen(t, again...)
	cw.Resume(3, cluster.Authcallout)
	cw.WaitHealthy(30 * time.Second)
	team.WantOpen(t, again...)
	team.WantOpen(t, cw.kept...)
}

// metricSum returns the sum of a metric, or of one of its series, over all nodes.
func (cw *confirmationWorld) metricSum(name string) (sum float64) {
	return cw.Metric(cluster.Membership, name)
}

// testDirectClosesWithoutAuthServices makes changes with --direct while all auth services are dead. The command
// must close the connections itself, but not those that never had the right.
func (cw *confirmationWorld) testDirectClosesWithoutAuthServices(t *testing.T) {
	gone, removed, before := cw.AddUser("gone"), cw.AddUser("removed"), cw.AddUser("before")
	cw.room("left", removed, bus.Writer)
	g := cw.ConnectRawToAllNodes(gone)
	r := cw.ConnectRawToAllNodes(removed)
	b := cw.ConnectRawToAllNodes(before)
	for _, i := range cw.Nodes() {
		cw.Kill(i, cluster.Authcallout)
	}
	cw.Join("left", before, bus.Writer) // without an auth service these connections do not get the new right
	for _, args := range [][]string{
		{"--direct", "user", "revoke", "gone", "--yes"},
		{"--direct", "room", "remove", "left", "removed", "--yes"},
		{"--direct", "room", "remove", "left", "before", "--yes"},
	} {
		out := cw.In(t).CLI(args...)
		want := "closed 3, servers 3/3"
		if args[len(args)-2] == "before" {
			want = "closed 0, servers 3/3"
		}
		if out.Code != 0 || !strings.Contains(out.Stdout, want) {
			t.Errorf("%s: exit %d: %s%s", strings.Join(args, " "), out.Code, out.Stdout, out.Stderr)
		}
	}
	team.WantClosed(t, g...)
	team.WantClosed(t, r...)
	team.WantOpen(t, b...)
	team.WantOpen(t, cw.kept...)
	for _, i := range cw.Nodes() {
		cw.StartNode(i, cluster.Authcallout)
	}
	cw.WaitHealthy(30 * time.Second)
	cw.WaitForLogin(cw.owner, 1, 2, 3)
}

// testPausedServerIsNamed revokes a user while one server is paused. The response must name this server. When
// the server is back, it must close the connection, and a repeated revoke must be confirmed.
func (cw *confirmationWorld) testPausedServerIsNamed(t *testing.T) {
	p := cw.AddUser("paused")
	cs := cw.ConnectRawToAllNodes(p)
	// A server that is paused before it has sent its connect event loses that event, and then only a sweep can find the
	// connection. So ask for the server's list of connections, which follows the event on the same route.
	for _, i := range []int{1, 2} {
		cw.API(i, cw.Admin).Want(t, http.StatusOK, "GET", "/v1/users/paused/connections", nil)
	}
	cw.Pause(3, cluster.NATS)
	cluster.WaitFor(t, 30*time.Second, "a revoke beside a paused server", func() error { // the paused server may be the stream leader
		r := cw.In(t).CLI("user", "revoke", "paused", "--yes")
		for _, words := range []string{"saved, but not confirmed on n3", "cluster forget n3", "servers 2/3"} {
			if r.Code != 3 || !strings.Contains(r.Stderr, words) {
				return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		}
		return nil
	})
	team.WantClosedSoon(t, cs[:2]...)
	cw.Resume(3, cluster.NATS)
	cw.WaitHealthy(30 * time.Second)
	team.WantClosedSoon(t, cs[2]) // the auth services have kept trying
	if r := cw.In(t).CLI("user", "revoke", "paused", "--yes"); r.Code != 0 ||
		!strings.Contains(r.Stdout, "already_revoked") || !strings.Contains(r.Stdout, "servers 3/3") {
		t.Errorf("after n3 is back: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	team.WantOpen(t, cw.kept...)
}

// testDeadNodeIsNamed revokes a user over the API while one node is dead. The response must name this node.
func (cw *confirmationWorld) testDeadNodeIsNamed(t *testing.T) {
	p := cw.AddUser("dead")
	cs := cw.ConnectRawToAllNodes(p)
	cw.Kill(3)
	var got bus.Change
	cluster.WaitFor(t, 30*time.Second, "a revoke beside a dead node", func() error { // the dead node may have been the stream leader
		r, err := cw.API(1, cw.Admin).Send(t.Context(), team.Request{Method: "POST", Path: "/v1/users/" + p.Key().NKey() + "/revoke"})
		if err != nil || r.Status != http.StatusAccepted {
			return fmt.Errorf("%v %w", r, err)
		}
		r.Decode(t, &got)
		return nil
	})
	if got.Servers != "2/3" || !slices.Equal(got.Unproven, []string{"n3"}) || got.Verified {
		t.Errorf("with n3 dead: %+v", got)
	}
	team.WantClosedSoon(t, cs[:2]...)
	cw.StartNode(3)
	cw.WaitHealthy(time.Minute)
	again := cw.RetryChange("revoke", func(ctx context.Context) (change.Result, error) { return cw.Store.RevokeUser(ctx, p.Key()) })
	if c, err := change.ToChange(again, nil); err != nil || c.Servers != "3/3" || !c.Verified {
		t.Errorf("after n3 is back: %+v %v", c, err)
	}
	team.WantOpen(t, cw.kept[:2]...)
}

// testLoginsWorkAfterServerReturns kills a server until the auth service of its node has lost its lease. When the
// server is back, every connect must get a response. If the service came back with an
// old subscription that it does not serve, that subscription would take a share of all
// requests for good.
func (cw *confirmationWorld) testLoginsWorkAfterServerReturns(t *testing.T) {
	w := cw.In(t)
	w.Kill(3, cluster.NATS)
	cluster.WaitFor(t, 20*time.Second, "the callout of n3 to lose its lease", func() error {
		if err := w.CalloutReady(t.Context(), 3); err == nil {
			return errors.New("it still answers")
		}
		return nil
	})
	cluster.Wait(t.Context(), 2*confirmationLease)
	w.StartNode(3, cluster.NATS)
	w.WaitHealthy(time.Minute)
	const tries = 30
	for _, i := range w.Nodes() {
		lost := 0
		for range tries {
			if v, _ := w.TryLogin(i, w.Admin); v != team.LoginAccepted {
				lost++
			}
			if lost > 2 {
				break
			}
		}
		// One attempt may fail because the machine is busy. An old subscription would
		// get at least a sixth of the requests.
		if lost > 1 {
			t.Errorf("n%d: %d and more of %d admissions are not answered", i, lost, tries)
		}
	}
}

// testRemovedNodeIsNotAwaited removes a dead node from the cluster. Changes must then be confirmed without it.
// A node with the same name and an empty disk must be able to take its place.
func (cw *confirmationWorld) testRemovedNodeIsNotAwaited(t *testing.T) {
	p, q := cw.AddUser("given-up"), cw.AddUser("after")
	cw.ConnectRawToAllNodes(p)
	for node, words := range map[string]string{"n3": "n3 is running", "N3": "not a valid name of a node"} {
		if r := cw.In(t).CLI("cluster", "forget", node, "--yes"); r.Code != 1 || !strings.Contains(r.Stderr, words) {
			t.Errorf("forget %s of three that run: exit %d: %s%s", node, r.Code, r.Stdout, r.Stderr)
		}
	}
	cw.Kill(3)
	if cluster.Full { // the restarted servers do not know the name of the dead one
		cw.Kill(1, cluster.NATS)
		cw.Kill(2, cluster.NATS)
		cw.StartNode(1, cluster.NATS)
		cw.StartNode(2, cluster.NATS)
		cw.WaitHealthy(time.Minute, 1, 2)
	}
	if r := cw.In(t).CLI("cluster", "forget", "n3"); r.Code != 2 || !strings.Contains(r.Stderr, "needs --yes") {
		t.Errorf("unasked: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := cw.In(t).CLI("cluster", "forget", "n3", "--yes"); r.Code != 0 || !strings.Contains(r.Stdout, "forgot n3: left are n1, n2") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := cw.In(t).CLI("cluster", "forget", "n3", "--yes"); r.Code != 1 || !strings.Contains(r.Stderr, "it was removed") {
		t.Errorf("once more: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	cluster.WaitFor(t, 30*time.Second, "a revoke that two nodes prove", func() error {
		r := cw.In(t).CLI("user", "revoke", "given-up", "--yes")
		if r.Code != 0 || !strings.Contains(r.Stdout, "servers 2/2") {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	cw.WaitHealthy(30*time.Second, 1, 2)
	cluster.WaitFor(t, 40*time.Second, "n1 to drop the last report of n3", func() error {
		if r := cw.In(t).CLI("cluster", "status"); strings.Contains(r.Stdout, "n3") {
			return errors.New(r.Stdout)
		}
		return nil
	})
	if err := os.RemoveAll(filepath.Join(cw.Dir, "n3", "state")); err != nil {
		t.Fatal(err)
	}
	cw.StartNode(3)
	cw.WaitHealthy(time.Minute)
	cw.WaitForLogin(q, 1, 2, 3)
	cs := cw.ConnectRawToAllNodes(q)
	cluster.WaitFor(t, time.Minute, "three nodes to prove again", func() error {
		r := cw.In(t).CLI("user", "suspend", "after")
		if r.Code != 0 || !strings.Contains(r.Stdout, "servers 3/3") {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	team.WantClosed(t, cs...)
}

package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// closeTimeout is the time within which a connection must close after its user has lost
// the access. It counts from the return of the change, or from the return of the
// connection's server. A slow machine gets half of the time between two sweeps.
var closeTimeout = tier.Limit(5*time.Second, 15*time.Second)

// fault is a failure of one node while changes are made. inject causes it, and repair ends it.
type fault struct {
	name              string
	inject, repair    func(w *world, node int)
	serverUnreachable bool // the server does not answer during the fault
	dropsConnections  bool // the connections of the server end
	cut               bool // the node is cut off; the test's own changes must not go through it
}

var faults = []fault{
	{name: "none"},
	{name: "callout killed", inject: func(w *world, i int) { w.Kill(i, cluster.Authcallout) }, repair: func(w *world, i int) { w.StartNode(i) }},
	{name: "node paused", inject: func(w *world, i int) { w.Pause(i) }, repair: func(w *world, i int) { w.Resume(i) }, serverUnreachable: true},
	{name: "node killed", inject: func(w *world, i int) { w.Kill(i) }, repair: func(w *world, i int) { w.StartNode(i) }, serverUnreachable: true, dropsConnections: true},
}

// partitionFault is a further fault. It needs a cluster with Options.Networks.
var partitionFault = fault{
	name: "node cut off", inject: func(w *world, i int) { w.Cut(i, cluster.CutBoth) },
	repair:            func(w *world, i int) { w.Heal(i, cluster.CutBoth) },
	serverUnreachable: true, cut: true,
}

// TestEnforceFaults takes access away from random users, several at once, during each
// fault. Every connection that a change ends must close within 5 s, or within 5 s
// after the return of its server. No other connection may close.
func TestEnforceFaults(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	users, each, writers := 36, 6, 3 // each: changes during one fault, half of them revokes and half removals
	if cluster.Full {
		users, each, writers = 1000, 150, 8 // 5 faults with 150 changes each, if the network can be cut
	}
	list, networks := faults, cluster.Full && os.Geteuid() == 0
	if networks {
		list = append(slices.Clip(list), partitionFault)
	}
	w := newWorld(t, cluster.Options{Lease: 2 * time.Second, Networks: networks})
	e := &revocationWorld{world: w, writers: writers}
	w.AddRoom("all", w.Admin, bus.RoomOptions{})
	e.seed(users)
	order := rand.New(rand.NewPCG(5, 300)).Perm(users)
	gone := make(map[int]bool)
	for n, f := range list {
		victims, node := order[n*each:(n+1)*each], n%3+1
		if f.cut {
			node = w.pickNodeToIsolate(n)
		}
		e.revokeDuringFault(t, f, node, victims)
		for _, u := range victims {
			gone[u] = true
		}
	}
	untouched := 0
	for u := range e.conns {
		if !gone[u] {
			untouched++
		}
	}
	t.Logf("%d connections of %d users: %d changes closed %d, the slowest %s after it returned; the others, of %d users, were looked at %d times and none was touched",
		3*users, users, len(gone), e.closed.Load(), time.Duration(e.slowest.Load()).Round(time.Millisecond), untouched, e.checked)
	if want := int64(3 * len(gone)); e.closed.Load() != want {
		t.Errorf("%d connections were closed, want %d", e.closed.Load(), want)
	}
}

// revocationWorld is a cluster with connected users who lose their access.
type revocationWorld struct {
	*world
	writers int
	people  []*team.Person
	conns   [][]*wire.Conn // for each person, one connection to each node

	closed, slowest atomic.Int64
	checked         int
}

// seed registers users and connects each of them to every node.
func (w *revocationWorld) seed(users int) {
	w.people, w.conns = w.AddUsers(users, "p", "all"), make([][]*wire.Conn, users)
	for n, p := range w.people {
		w.conns[n] = w.ConnectRawToAllNodes(p)
		for _, c := range w.conns[n] {
			c.KeepAlive()
		}
	}
}

// revokeDuringFault causes a fault of one node, revokes half of the victims, removes the others
// from their room, and repairs the fault. Then it checks the connections of all users.
func (w *revocationWorld) revokeDuringFault(t *testing.T, f fault, node int, victims []int) {
	began := time.Now()
	if f.inject != nil {
		f.inject(w.world, node)
	}
	next := make(chan int)
	var writing sync.WaitGroup
	for range w.writers {
		writing.Go(func() {
			for k := range next {
				w.removeAccess(t, victims[k], k%2 == 0, f, node)
			}
		})
	}
	random := rand.New(rand.NewPCG(tier.Seed(t), uint64(node)))
	for k := range victims {
		cluster.Wait(t.Context(), time.Duration(random.IntN(50))*time.Millisecond)
		next <- k
	}
	close(next)
	writing.Wait()
	changed := time.Since(began)
	if f.repair != nil {
		f.repair(w.world, node)
	}
	if f.serverUnreachable {
		w.checkAfterRecovery(t, f, node, victims)
	}
	w.WaitHealthy(time.Minute)
	if f.dropsConnections { // the users who kept their access lost connections too, and connect again
		for u, cs := range w.conns {
			if !slices.Contains(victims, u) && cs[0] != nil {
				cs[node-1] = w.ConnectRaw(node, w.people[u])
				cs[node-1].KeepAlive()
			}
		}
	}
	for _, u := range victims {
		w.conns[u] = make([]*wire.Conn, 3)
	}
	touched := 0
	for _, cs := range w.conns {
		for _, c := range cs {
			if c == nil {
				continue
			}
			if w.checked++; isClosed(c) {
				touched++
			}
		}
	}
	t.Logf("%s: %d changes in %s, mended after %s", f.name, len(victims), changed.Round(time.Millisecond),
		time.Since(began).Round(time.Millisecond))
	if touched > 0 {
		t.Errorf("%s: %d connections of somebody else were closed", f.name, touched)
	}
}

// removeAccess takes the access of one user away. The connections must close on every server
// that answers.
func (w *revocationWorld) removeAccess(t *testing.T, victim int, revoke bool, f fault, node int) {
	p := w.people[victim]
	err := retryUntilCommitted(t.Context(), func(ctx context.Context) (change.Result, error) {
		if revoke {
			return w.Store.RevokeUser(ctx, p.Key())
		}
		return w.Store.RemoveMember(ctx, "all", p.Key())
	})
	returned := time.Now()
	if err != nil {
		t.Errorf("%s: %s: %v", f.name, p.Name, err)
		return
	}
	for i, c := range w.conns[victim] {
		if f.serverUnreachable && i == node-1 {
			continue
		}
		w.wantEnded(t, f, c, returned)
	}
}

// checkAfterRecovery waits until the server is back after a fault. The server must then close
// the victims' connections that it still has.
func (w *revocationWorld) checkAfterRecovery(t *testing.T, f fault, node int, victims []int) {
	if f.cut {
		w.waitRejoined(t, node)
	} else {
		cluster.WaitReady(t, time.Minute, w.Node(node)+" to be back", func() error { return w.NATSHealthy(t.Context(), node) })
	}
	back := time.Now()
	for _, u := range victims {
		w.wantEnded(t, f, w.conns[u][node-1], back)
	}
}

// waitRejoined waits until a server that was cut off answers the others again.
func (w *revocationWorld) waitRejoined(t *testing.T, node int) {
	sys := w.connectSys(node%3 + 1)
	cluster.WaitReady(t, time.Minute, w.Node(node)+" to join the others", func() error {
		m, err := sys.Request("$SYS.REQ.SERVER.PING.VARZ",
			[]byte(fmt.Sprintf(`{"server_name":%q,"exact_match":true}`, w.Node(node))), 100*time.Millisecond)
		if err == nil && len(m.Data) == 0 {
			err = errors.New("nobody")
		}
		return err
	})
}

func (w *revocationWorld) wantEnded(t *testing.T, f fault, c *wire.Conn, since time.Time) {
	for !isClosed(c) {
		if time.Since(since) > closeTimeout {
			t.Errorf("%s: a connection lives %s after its user lost the access", f.name, closeTimeout)
			return
		}
		cluster.Wait(t.Context(), time.Millisecond)
	}
	took := time.Since(since).Nanoseconds()
	for now := w.slowest.Load(); took > now && !w.slowest.CompareAndSwap(now, took); now = w.slowest.Load() {
	}
	w.closed.Add(1)
}

// isClosed reports whether the server has closed a connection. A timeout does not
// count.
func isClosed(c *wire.Conn) bool {
	err := c.Flush()
	return errors.Is(err, wire.ErrDenied) || errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, io.ErrUnexpectedEOF)
}

// retryUntilCommitted repeats a change until it is committed, whether or not all nodes confirm it. One node
// may be down.
func retryUntilCommitted(ctx context.Context, do func(context.Context) (change.Result, error)) error {
	ctx, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	for {
		_, err := do(ctx)
		var u *change.Unproven
		switch {
		case err == nil, errors.As(err, &u):
			return nil
		case ctx.Err() != nil || bus.CodeOf(err) != bus.Unavailable: // there may be an election
			return err
		}
	}
}

// TestEnforceRaceMany revokes a user while 10,000 connections of that user open on
// three nodes. One second after the revoke has returned, none may be open. A connect
// that began later must fail.
func TestEnforceRaceMany(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone)
	const racers, wide = 10_000, 64
	w := newWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{
		cluster.Authcallout: {"UNIBUS_USER_CONNECTIONS": "20000", "UNIBUS_USER_CONNECTS": "20000:20000"},
	}})
	p, sys := w.AddUser("racer"), w.Sys()
	var next, in, late atomic.Int64
	var revoked atomic.Pointer[time.Time]
	conns := make([]*wire.Conn, racers)
	half := make(chan struct{})
	var racing sync.WaitGroup
	for range wide {
		racing.Go(func() {
			for n := next.Add(1) - 1; n < racers; n = next.Add(1) - 1 {
				after := revoked.Load()
				c, err := w.DialRaw(int(n)%3+1, 15*time.Second)
				if err != nil {
					t.Errorf("dial: %v", err)
					return
				}
				conns[n] = c
				if c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce)) != nil {
					continue
				}
				if after != nil {
					late.Add(1)
				}
				if in.Add(1) == racers/3 {
					close(half)
				}
			}
		})
	}
	t.Cleanup(func() {
		for _, c := range conns {
			if c != nil {
				c.Close()
			}
		}
	})
	select {
	case <-half:
	case <-time.After(2 * time.Minute):
		t.Fatal("a third is not admitted in two minutes")
	}
	began := time.Now()
	if _, err := w.Store.RevokeUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	returned := time.Now()
	revoked.Store(&returned)
	atReturn := in.Load()
	for open := w.OpenConnections(sys, p); len(open) > 0; open = w.OpenConnections(sys, p) {
		if time.Since(returned) > team.CloseTimeout {
			t.Fatalf("%d or more connections live %s after the revoke returned", len(open), team.CloseTimeout)
		}
	}
	gone := time.Since(returned)
	racing.Wait()
	cluster.Hold(t, 3*time.Second, "none comes back", func() error {
		if open := w.OpenConnections(sys, p); len(open) > 0 {
			return fmt.Errorf("open are %v", open)
		}
		return nil
	})
	t.Logf("%d connects, %d wide; %d were in when the revoke returned after %s, none lived %s later; %d were admitted in all",
		racers, wide, atReturn, returned.Sub(began).Round(time.Millisecond), gone.Round(time.Millisecond), in.Load())
	if late.Load() > 0 {
		t.Errorf("%d that began after the revoke had returned were admitted", late.Load())
	}
	w.WantNoSweepFindings()
}

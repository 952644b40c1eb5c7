package clocks

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// startWithUnguardedLeader returns a cluster in which n3 leads the users stream, and nothing stops its server.
func startWithUnguardedLeader(t *testing.T) *world {
	w := startWorld(t, skewedPrograms(t))
	w.unsupervise[3]()
	w.Kill(3, cluster.StoreGuard)
	w.moveLeader(stream.JetStream(w.Ops()), stream.Name(stream.Users), 3)
	return w
}

// revokeWithNewWriter revokes a user as --direct does, on a host whose clock is ahead. It reports whether it waited for a clock.
func (w *world) revokeWithNewWriter(p *team.Person, ahead time.Duration) (hasWaited bool) {
	view, err := lease.New(lease.Config{
		Conn: w.StoreConn, Service: "unibusctl", Node: w.newName("new"), Keep: access.Keep{EncryptionKeys: true},
		Now: func() time.Time { return time.Now().Add(ahead) },
	})
	team.NoError(w.t, err)
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	stopped := make(chan struct{})
	go func() { view.Run(ctx); close(stopped) }()
	defer func() { cancel(); <-stopped }()
	store, err := change.New(change.Config{View: view, Actor: "test", OnWait: func(h lease.Holder, _ time.Duration) {
		hasWaited = hasWaited || strings.Contains(h.Instance, "clock")
	}})
	team.NoError(w.t, errors.Join(err, view.Barrier(ctx)))
	if result, err := change.ToChange(store.RevokeUser(ctx, p.Key())); err != nil || !result.Verified {
		w.t.Fatalf("not confirmed: %+v, %v", result, err)
	}
	return hasWaited
}

// To a writer that starts after the leader's clock has jumped ahead, the lease of a silent auth service looks expired.
func TestNewWriterWaitsAfterAJump(t *testing.T) {
	tier.Long(t)
	w := startWithUnguardedLeader(t)
	victim := w.AddUser("victim")
	if w.revokeWithNewWriter(w.AddUser("other"), 0) {
		t.Error("a writer waits although all clocks agree")
	}
	w.WaitForLogin(victim, w.Nodes()...)
	for _, i := range w.Nodes() { // a running service could repeat the lease in a barrier with the new time
		w.Pause(i, cluster.Authcallout, cluster.Membership)
	}
	paused := time.Now()
	w.setClock(time.Hour, 3)
	w.revokeWithNewWriter(victim, time.Hour)
	if took := time.Since(paused); took < lease.MaxLease {
		t.Fatalf("confirmed after %s, while a silent service has its lease", took)
	}
	w.Resume(1, cluster.Authcallout)
	w.wantNoLogin(victim)
}

// One fast clock deletes no consumer of a temporary member. A real expiry does, even if only one membership service runs.
func TestFastClockKeepsConsumers(t *testing.T) {
	tier.Long(t)
	w := startWithUnguardedLeader(t)
	temp := w.AddUser("temp")
	w.run("room create log --durable")
	w.run("room add log temp --role reader --expires 30m")
	session := w.ConnectRaw(3, temp)
	member, err := jetstream.NewWithAPIPrefix(w.ConnectNATS(t, 1, temp), protocol.JetStreamPrefix(temp.Key()))
	team.NoError(t, err)
	w.retry("create a consumer", func(ctx context.Context) error {
		_, err := member.CreateOrUpdateConsumer(ctx, protocol.RoomStream("log"), jetstream.ConsumerConfig{Durable: "mine"})
		return err
	})
	rooms := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster))
	hasConsumer := func() bool {
		var names []string
		w.retry("list the consumers", func(ctx context.Context) error {
			s, err := rooms.Stream(ctx, protocol.RoomStream("log"))
			if err != nil {
				return err
			}
			list := s.ConsumerNames(ctx)
			for name := range list.Name() {
				names = append(names, name)
			}
			return list.Err()
		})
		return slices.Contains(names, temp.Key().NKey()+"~mine")
	}

	w.Kill(1, cluster.Membership) // without peers, n3 stays in service
	w.Kill(2, cluster.Membership)
	w.setClock(time.Hour, 3)
	w.retry("n3 to postpone the deletion several times", func(context.Context) error {
		if !hasConsumer() {
			t.Fatal("one fast clock has deleted the consumer")
		}
		if n := w.Metric(cluster.Membership, "unibus_gateway_fence_failures_total"); n < 6 {
			return fmt.Errorf("only %v times", n)
		}
		return nil
	})
	team.WantClosedSoon(t, session)

	w.setClock(time.Hour, 1, 2)
	w.retry("the deletion, now that the other servers agree", func(context.Context) error {
		if hasConsumer() {
			return errors.New("the consumer exists")
		}
		return nil
	})
}

// A change to a machine records which of its tokens have expired, so a node with a fast clock must leave changes to the others.
func TestFastClockEndsNoToken(t *testing.T) {
	tier.Long(t)
	const ahead = 100 * day // certificates stay valid
	w := startWithUnguardedLeader(t)
	token := w.AddOldMachine("billing", "shop", 30*day)
	w.run("token create billing --account shop")
	api := w.API(3, w.Admin)

	w.setClock(ahead, 3)
	// The jump costs n3 its lease for a moment, and its health check ends the window a few seconds later.
	cluster.WaitReady(t, lease.MaxLease, "n3 to reject a change because of its clock", func() error {
		r, err := api.Send(t.Context(), team.Request{
			Method: http.MethodPost, Path: "/v1/users/billing/tokens", Body: []byte(`{"app_account":"shop"}`), Created: time.Now().Add(ahead),
		})
		switch {
		case err != nil:
			return err
		case r.Status != http.StatusServiceUnavailable:
			t.Fatalf("n3 has handled a change on the wrong clock: %s", r)
		case !strings.Contains(r.String(), "its clock differs from both other nodes"):
			return errors.New(r.String())
		}
		return nil
	})
	w.setClock(0, 3)
	w.retry("the token to work", func(context.Context) error {
		_, err := w.Dial(1, nats.Token(token))
		return err
	})
}

// The node that runs the background tasks ends no grant and purges no room by a clock that no other node confirms.
func TestFastClockPurgesNothing(t *testing.T) {
	tier.Long(t)
	w := startWithUnguardedLeader(t)
	w.addUserAndRooms()
	w.run("account grant shop temp --full --expires 30m")
	w.run("room add ops temp --role reader --expires 30m")
	rooms := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster))

	for _, i := range []int{1, 2} { // n3 takes over the tasks, and without peers it stays in service
		w.unsupervise[i]()
		w.Kill(i, cluster.Membership)
	}
	w.setClock(100*day, 3)
	cluster.Hold(t, 3*lease.MaxLease, "the archived room", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		s, err := rooms.Stream(ctx, protocol.RoomStream("old"))
		if errors.Is(err, jetstream.ErrStreamNotFound) || (err == nil && s.CachedInfo().State.Msgs == 0) {
			return errors.New("one fast clock has purged it")
		}
		return nil
	})
	w.setClock(0, 3)
	w.StartNode(1, cluster.Membership)
	w.StartNode(2, cluster.Membership)
	w.waitForRecovery(w.Nodes()...)
	w.wantTemporaryAccess()
}

package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// listener is a writer who keeps every way to receive a room's messages open, and reconnects at once when the
// connection is closed.
type listener struct {
	*client
	room bus.RoomID

	mu       sync.Mutex
	received []string // "<way> <text>"
}

// ways are the consumers of a listener, by name.
var ways = []string{"push", "durable-push", "pull", "shared-jobs"}

// listen gives a member an ephemeral and a durable push consumer, and waiting pulls at a consumer of their own and at the
// shared one. It returns when each of these has delivered a message.
func (w *world) listen(t *testing.T, node int, p *team.Person, room bus.RoomID, publisher *client) *listener {
	t.Helper()
	l := &listener{client: w.connect(t, node, p), room: room}
	for _, way := range ways {
		must(l.nc.Subscribe(l.inbox(way), func(m *nats.Msg) {
			l.mu.Lock()
			defer l.mu.Unlock()
			if len(m.Data) > 0 {
				l.received = append(l.received, way+" "+string(m.Data))
			}
		}))(t)
	}
	publisher.create(t, room, queueConfig(room))
	l.create(t, room, jetstream.ConsumerConfig{Durable: "pull", DeliverPolicy: jetstream.DeliverNewPolicy})
	for _, config := range []string{
		fmt.Sprintf(`"name":"push","inactive_threshold":%d,"deliver_subject":%q`, 5*time.Minute, l.inbox("push")),
		fmt.Sprintf(`"durable_name":"durable-push","ack_policy":"explicit","deliver_subject":%q`, l.inbox("durable-push")),
	} {
		cluster.WaitReady(t, patience, "a push consumer", func() error {
			if r := l.call(t, "CONSUMER.CREATE."+protocol.RoomStream(room), `{"config":{"deliver_policy":"new",`+config+`}}`); r.Error != nil {
				return r.Error
			}
			return nil
		})
	}
	publisher.publish(t, room, "jobs", "before")
	cluster.WaitFor(t, patience, "a message in every way", func() error {
		if got := l.messages("before"); len(got) < len(ways) {
			l.pull()
			return fmt.Errorf("only %q", got)
		}
		return nil
	})
	return l
}

func (l *listener) inbox(way string) string { return protocol.InboxPrefix(l.Key()) + "." + way }

// pull sends pulls that wait for a minute.
func (l *listener) pull() {
	for _, way := range []string{"pull", "shared-jobs"} {
		_ = l.nc.PublishRequest(l.apiSubject("CONSUMER.MSG.NEXT."+protocol.RoomStream(l.room)+"."+way), l.inbox(way), []byte("100"))
	}
}

// keepPulling pulls until stop is called, so that pulls race with whatever happens meanwhile.
func (l *listener) keepPulling(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var pulling sync.WaitGroup
	pulling.Go(func() {
		for ctx.Err() == nil {
			l.pull()
			cluster.Wait(ctx, 50*time.Millisecond)
		}
	})
	return func() { cancel(); pulling.Wait() }
}

// messages returns the ways in which texts with a prefix have arrived, each with the text.
func (l *listener) messages(prefix string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Compact(slices.Sorted(slices.Values(slices.DeleteFunc(slices.Clone(l.received), func(m string) bool {
		return !strings.Contains(m, " "+prefix)
	}))))
}

// waitConnected waits until the listener has a connection with all its subscriptions again.
func (l *listener) waitConnected(t *testing.T) {
	t.Helper()
	cluster.WaitFor(t, patience, "the listener to reconnect", func() error { return l.nc.FlushTimeout(time.Second) })
}

// secrets is the number of messages that a test publishes after a removal.
const secrets = 5

// wantNoSecrets publishes messages, waits until a worker has them all, and fails the test if the listener has got one.
func (l *listener) wantNoSecrets(t *testing.T, publisher *client) {
	t.Helper()
	l.pull()
	for i := range secrets {
		publisher.publish(t, l.room, "jobs", fmt.Sprint("secret", i))
	}
	l.wantNothing(t, "secret")
	queue, seen := publisher.create(t, l.room, queueConfig(l.room)), map[string]bool{}
	for len(seen) < secrets {
		if m := fetch(t, queue, 1)[0]; strings.HasPrefix(string(m.Data()), "secret") {
			seen[string(m.Data())] = true
		}
	}
	l.wantNothing(t, "secret")
}

func (l *listener) wantNothing(t *testing.T, prefix string) {
	t.Helper()
	cluster.Hold(t, quietPeriod, "silence after the removal", func() error {
		if got := l.messages(prefix); len(got) > 0 {
			return fmt.Errorf("a removed user still receives: %q", got)
		}
		return nil
	})
}

// setUpListener makes a room, the admin's connection, and a writer who listens.
func (w *world) setUpListener(t *testing.T, room bus.RoomID, node int) (*listener, *client) {
	t.Helper()
	w.addJobRoom(t, room)
	admin := w.connect(t, 1, w.Admin)
	return w.listen(t, node, w.addMember(string(room)+"-user", room, bus.Writer), room, admin), admin
}

// After room remove, nothing reaches the user, and their consumers are gone.
func testRemove(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "remove", 2)
	stop := l.keepPulling(t)
	defer stop()
	w.mustRun(t, "room", "remove", "remove", l.Name, "--yes")
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
	wantEqual(t, "the consumers", w.serverConsumers(t, "remove"), "remove~shared-jobs")
	l.wantRefusal(t, 404, "stream not found", "CONSUMER.CREATE.ROOM_remove.again", "")
	w.mustRun(t, "room", "archive", "remove", "--yes")
	wantEqual(t, "the consumers of an archived room", w.serverConsumers(t, "remove"))
}

// A writer who becomes a reader goes on reading, and takes no more jobs.
func testDemote(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "demote", 3)
	w.mustRun(t, "room", "add", "demote", l.Name, "--role", "reader")
	l.waitConnected(t)
	admin.publish(t, "demote", "jobs", "after")
	cluster.WaitFor(t, patience, "the reader's own consumers", func() error {
		if l.pull(); !slices.Contains(l.messages("after"), "pull after") {
			return errors.New("nothing yet")
		}
		return nil
	})
	// The shared consumer can have another leader, and deliver later than the reader's own.
	cluster.Hold(t, quietPeriod, "silence of the shared consumer", func() error {
		if slices.Contains(l.messages("after"), "shared-jobs after") {
			return errors.New("a former writer still takes jobs")
		}
		return nil
	})
	wantEqual(t, "the next job", texts(fetch(t, admin.create(t, "demote", queueConfig("demote")), 1)), "after")
}

// A membership that was granted through another room ends with the one there, although no record of its room changes.
func testRemoveFromGrantingRoom(t *testing.T, w *world) {
	w.addJobRoom(t, "through")
	w.AddRoom("oncall", w.Admin, bus.RoomOptions{})
	p, admin := w.addMember("through-user", "oncall", bus.Reader), w.connect(t, 1, w.Admin)
	w.mustRun(t, "room", "set", "through", "--grant-to", "oncall", "--yes")
	w.mustRun(t, "room", "request", "through", "--for", "1h", "--why", "a test", "--role", "writer", "--identity", p.SeedFile(t))
	l := w.listen(t, 2, p, "through", admin)
	w.mustRun(t, "room", "remove", "oncall", l.Name, "--yes")
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
}

// Nothing that is published after a temporary membership has expired reaches the user, also before the expiry is recorded.
func testExpire(t *testing.T, w *world) {
	w.addJobRoom(t, "expire")
	p, admin := w.AddUser("expire-user"), w.connect(t, 1, w.Admin)
	grant := func(d time.Duration) (end time.Time) {
		w.MustSetUp("a temporary membership", func(ctx context.Context) error {
			// The services record an expiry at the next full second, so this one leaves the longest time before that.
			end = time.Now().Add(d).Truncate(time.Second).Add(100 * time.Millisecond)
			_, err := w.Store.AdmitMember(ctx, "expire", p.Key(), bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end})
			return err
		})
		return end
	}
	grant(time.Hour)
	l := w.listen(t, 2, p, "expire", admin)
	end := grant(5 * time.Second)
	cluster.Wait(t.Context(), time.Until(end))
	for i := 0; time.Since(end) < time.Second; i++ {
		admin.publish(t, "expire", "news", fmt.Sprint("expired", i))
		cluster.Wait(t.Context(), 20*time.Millisecond)
	}
	l.wantNothing(t, "expired")
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
}

// A suspended user receives nothing, and afterwards goes on where they have stopped.
func testSuspend(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "suspend", 2)
	durable := l.create(t, "suspend", jetstream.ConsumerConfig{Durable: "position", Description: "kept"})
	ackAll(t, fetch(t, durable, 1)...)
	w.mustRun(t, "user", "suspend", l.Name, "--yes")
	l.waitConnected(t)
	l.wantNoSecrets(t, admin)
	w.mustRun(t, "user", "resume", l.Name)
	resumed := must(w.connect(t, 3, l.Person).Consumer(t.Context(), "ROOM_suspend", "position"))(t)
	if got := texts(fetch(t, resumed, 1)); got[0] != "secret0" || resumed.CachedInfo().Config.Description != "kept" {
		t.Errorf("after the suspension: %q from %+v", got, resumed.CachedInfo().Config)
	}
}

// After a key rotation the old key receives nothing, and the new one has its durable consumers at their positions.
func testRotate(t *testing.T, w *world) {
	l, admin := w.setUpListener(t, "rotate", 2)
	config := jetstream.ConsumerConfig{Durable: "position", Description: "kept", FilterSubject: "store.rotate.*.log"}
	unused := jetstream.ConsumerConfig{Durable: "unused", DeliverPolicy: jetstream.DeliverNewPolicy, FilterSubject: "store.rotate.*.log"}
	admin.publish(t, "rotate", "log", "acknowledged")
	l.create(t, "rotate", unused)
	admin.publish(t, "rotate", "log", "unfinished")
	ackAll(t, fetch(t, l.create(t, "rotate", config), 2)[0])
	next := team.NewPerson(t, l.Name)
	w.mustRun(t, "user", "rotate", l.Name, "--sign-pub", next.Key().NKey(), "--yes")
	l.wantNoSecrets(t, admin)
	admin.publish(t, "rotate", "log", "later")

	c := w.connect(t, 3, next)
	for _, config := range []jetstream.ConsumerConfig{config, unused} {
		moved := c.create(t, "rotate", config) // as the program does at each start
		if got := moved.CachedInfo().Config; got.DeliverPolicy != config.DeliverPolicy || got.OptStartSeq != 0 ||
			got.Description != config.Description {
			t.Errorf("the moved consumer: %+v", got)
		}
		wantEqual(t, config.Durable, texts(fetch(t, moved, 2)), "unfinished", "later")
	}
	cluster.WaitFor(t, patience, "the consumers of the new key", func() error {
		key := next.Key().NKey()
		want := []string{key + "~durable-push", key + "~position", key + "~pull", key + "~unused", "rotate~shared-jobs"}
		if got := w.serverConsumers(t, "rotate"); !slices.Equal(got, want) {
			return fmt.Errorf("%q", got)
		}
		return nil
	})
	pushed := must(c.nc.SubscribeSync(protocol.InboxPrefix(next.Key()) + ".durable-push"))(t)
	if m := must(pushed.NextMsg(patience))(t); string(m.Data) != "before" {
		t.Errorf("the push consumer goes on with %q, want the unacknowledged message", m.Data)
	}
}

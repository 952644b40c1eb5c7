package rooms

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// flooder sends numbers to a room as fast as it may, mostly over a publish stream.
type flooder struct {
	*team.Person
	stored atomic.Uint64 // the number of confirmed messages
	failed sync.Map      // the numbers of the others
}

func (f *flooder) publishLoop(t *testing.T, ctx context.Context, room *sdk.Room) {
	under := make(chan *sdk.PublishFuture, 16)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		n := uint64(0)
		for s := range under {
			n++
			if _, err := s.Wait(context.WithoutCancel(ctx)); err != nil {
				if ctx.Err() == nil && bus.CodeOf(err) != bus.Forbidden {
					t.Errorf("%s: %v", f.Name, err)
				}
				f.failed.Store(n, true)
				continue
			}
			f.stored.Add(1)
		}
	})
	for n := uint64(1); ctx.Err() == nil; n++ {
		under <- room.PublishAsync(context.WithoutCancel(ctx), sdk.OutgoingMessage{Topic: "n", Data: binary.BigEndian.AppendUint64(nil, n)})
	}
	close(under)
	waiting.Wait()
}

// publishStreamID returns the number of the line over which most messages of a flooder go.
func (r *roomsWorld) publishStreamID(t *testing.T, f *flooder) (cid uint64, err error) {
	list, err := r.Store.Connections(t.Context(), bus.ConnectionQuery{User: f.Name})
	if err != nil || len(list.Missing) > 0 {
		return 0, fmt.Errorf("%v do not answer: %w", list.Missing, err)
	}
	i := slices.IndexFunc(list.Connections, func(c bus.ConnectionInfo) bool { return c.Line && c.InMsgs > 100 })
	if i < 0 {
		return 0, fmt.Errorf("%s has no line, with %d messages stored", f.Name, f.stored.Load())
	}
	return list.Connections[i].CID, nil
}

// A change that takes a right away returns when the lines of the user are closed.
func (r *roomsWorld) testRemovalClosesPublishStream(t *testing.T) {
	r.AdminClient.Want(t, 201, "POST", "/v1/rooms",
		jsonObject{
			"room": "ended", "durable": true,
			"retention": jsonObject{"max_bytes": 256 << 20, "max_age_seconds": 0, "max_messages": 0},
		})
	f := &flooder{Person: r.AddUser("turned")}
	r.Join("ended", f.Person, bus.Writer)
	flooding, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()
	room := r.OpenRoom(t, f.Person, "ended")
	all.Go(func() { f.publishLoop(t, flooding, room) })
	cluster.WaitFor(t, 30*time.Second, "a line", func() error { _, err := r.publishStreamID(t, f); return err })
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/ended/members/turned", jsonObject{"role": "reader"})
	if cid, err := r.publishStreamID(t, f); err == nil {
		t.Errorf("line %d is still open after the change", cid)
	}
}

// Fast publishers get a publish stream to the node that leads their room. An admin can list and close publish
// streams like connections, without any message being lost, duplicated or reordered. After a removal has
// returned during a flood over publish streams, nothing more is stored.
func (r *roomsWorld) testPublishStreamsKeepOrderAndAccess(t *testing.T) {
	r.AdminClient.Want(t, 201, "POST", "/v1/rooms",
		jsonObject{
			"room": "lined", "durable": true,
			"retention": jsonObject{"max_bytes": 256 << 20, "max_age_seconds": 0, "max_messages": 0},
		})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/lined/members/bob", jsonObject{"role": "reader"})
	l := &roomSubscriber{received: map[bus.UserKey][]uint64{}}
	var err error
	l.sub, err = r.OpenRoom(t, r.Bob, "lined").Subscribe(t.Context(), sdk.SubscribeOptions{}, l.handleMessage)
	noError(t, err)
	flooding, stop := context.WithCancel(t.Context())
	defer stop()
	leaving, left := context.WithCancel(flooding)
	defer left()
	var all sync.WaitGroup
	var people []*flooder
	for n := range 4 {
		f := &flooder{Person: r.AddUser("flooder-" + strconv.Itoa(n))}
		r.Join("lined", f.Person, bus.Writer)
		people = append(people, f)
		room, until := r.OpenRoom(t, f.Person, "lined"), flooding
		if n == 0 {
			until = leaving
		}
		all.Go(func() { f.publishLoop(t, until, room) })
	}
	for _, f := range people {
		cluster.WaitFor(t, 30*time.Second, "a line of "+f.Name, func() error { _, err := r.publishStreamID(t, f); return err })
	}
	kicked := people[1]
	before, err := r.publishStreamID(t, kicked)
	noError(t, err)
	if r := r.CLI("--direct", "conn", "kick", kicked.Name, "--yes"); r.Code != 0 {
		t.Errorf("kick: %+v", r)
	}
	cluster.WaitFor(t, 30*time.Second, "another line of "+kicked.Name, func() error {
		now, err := r.publishStreamID(t, kicked)
		if err == nil && now == before {
			err = errors.New("it is the same")
		}
		return err
	})

	gone := people[0]
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: r.URLs(r.NATSURL), SeedFile: r.Seed("membership-bus"), CAFile: r.CA(), Name: "test-lines",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	noError(t, err)
	defer nc.Close()
	js := stream.JetStream(nc)
	count := func() (n uint64) {
		t.Helper()
		cluster.WaitFor(t, 10*time.Second, "the room to be counted", func() error {
			subject := protocol.StoreSubject("lined", gone.Key(), "n")
			s, err := js.Stream(t.Context(), protocol.RoomStream("lined"))
			if err != nil {
				return err
			}
			info, err := s.Info(t.Context(), jetstream.WithSubjectFilter(subject))
			if err == nil {
				n = info.State.Subjects[subject]
			}
			return err
		})
		return n
	}
	cluster.WaitFor(t, time.Minute, "100 messages before the removal", func() error {
		if n := count(); n < 100 {
			return fmt.Errorf("%d are stored", n)
		}
		return nil
	})
	r.AdminClient.MustChange(t, "DELETE", "/v1/rooms/lined/members/"+gone.Name, nil)
	returned, then := time.Now(), count()
	cluster.Hold(t, 3*time.Second, "nothing more of who was removed, also over lines", func() error {
		if now := count(); now != then {
			return fmt.Errorf("%d messages were stored when the removal returned, and then %d", then, now)
		}
		return nil
	})
	left()
	stop()
	all.Wait()
	for _, f := range people {
		// A removal can refuse a message while later ones are stored already. A subscriber waits 90 s for the refused one.
		cluster.WaitFor(t, 2*time.Minute, "all of "+f.Name, func() error {
			l.mu.Lock()
			defer l.mu.Unlock()
			got := l.received[f.Key()]
			if n := f.stored.Load(); uint64(len(got)) < n {
				return fmt.Errorf("%d of %d, %+v", len(got), n, l.sub.Stats())
			}
			next := uint64(1)
			for i, n := range got {
				for ; f == gone && next < n; next++ {
					if _, hasFailed := f.failed.Load(next); !hasFailed {
						break
					}
				}
				if n != next {
					t.Fatalf("message %d of %s is its number %d", i+1, f.Name, n)
				}
				next++
			}
			return nil
		})
	}
	if cut := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t)}, nil, "room", "history",
		"lined"); !strings.Contains(cut.Stderr, "--limit 0 prints all") {
		t.Errorf("the history does not say that it is cut: %s", cut.Stderr)
	}
	t.Logf("%d, %d, %d and %d messages; the removal returned after %d, and nothing came within %s", people[0].stored.Load(),
		people[1].stored.Load(),
		people[2].stored.Load(), people[3].stored.Load(), then, time.Since(returned).Round(time.Second))
}

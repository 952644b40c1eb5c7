package team

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Put stores a record in a bucket of account CTRL.
type Put = func(bucket, key string, record any)

// BulkLoad stores records directly, bypassing the Store, which confirms each change and needs milliseconds for
// it. It returns when all of them are stored.
func (w *World) BulkLoad(fill func(put Put)) {
	w.T.Helper()
	js, err := jetstream.New(w.Ops(), jetstream.WithPublishAsyncMaxPending(1000), jetstream.WithPublishAsyncTimeout(30*time.Second))
	if err != nil {
		w.T.Fatal(err)
	}
	var written []jetstream.PubAckFuture
	fill(func(bucket, key string, record any) {
		value, err := json.Marshal(record)
		if err != nil {
			w.T.Fatal(err)
		}
		f, err := js.PublishAsync(stream.Subject(bucket, key), value, jetstream.WithStallWait(30*time.Second))
		if err != nil {
			w.T.Fatal(err)
		}
		written = append(written, f)
	})
	for _, f := range written {
		select {
		case <-f.Ok():
		case err := <-f.Err():
			w.T.Fatal(err)
		}
	}
}

// AddUsers registers n members, called prefix-0 and so on. Each may write in the room,
// unless it is "". Only the last one is added by the Store: its changes return when
// every service has all records before them, because the stream is ordered.
func (w *World) AddUsers(n int, prefix string, room bus.RoomID) []*Person {
	w.T.Helper()
	people := make([]*Person, n)
	now := time.Now().UTC().Truncate(time.Millisecond)
	w.BulkLoad(func(put Put) {
		for i := range people[:n-1] {
			p := NewPerson(w.T, fmt.Sprintf("%s-%d", prefix, i))
			people[i] = p
			put(stream.Handles, p.Name, map[string]any{"v": 1, "user": p.key.Hex(), "handle": p.Name})
			put(stream.Users, p.key.Hex(), bus.User{
				V: bus.UserVersion, Key: p.key, Handle: bus.Handle(p.Name),
				Role: bus.Member, Status: bus.Active, CreatedAt: now,
			})
			if room != "" {
				putMembership(put, room, p, bus.Writer, now)
			}
		}
	})
	people[n-1] = w.AddUser(fmt.Sprintf("%s-%d", prefix, n-1))
	if room != "" {
		w.Join(room, people[n-1], bus.Writer)
	}
	return people
}

// AddRooms creates n rooms of one owner, called prefix0 and so on, in the same way as
// AddUsers.
func (w *World) AddRooms(n int, prefix string, owner *Person) {
	w.T.Helper()
	id := func(i int) bus.RoomID { return bus.RoomID(fmt.Sprintf("%s%d", prefix, i)) }
	now := time.Now().UTC().Truncate(time.Millisecond)
	w.BulkLoad(func(put Put) {
		for i := range n - 1 {
			put(stream.Rooms, string(id(i)), bus.Room{
				V: bus.RoomVersion, ID: id(i), Status: bus.RoomActive,
				Creator: owner.key, CreatedAt: now,
			})
			putMembership(put, id(i), owner, bus.Owner, now)
		}
	})
	w.AddRoom(id(n-1), owner, bus.RoomOptions{})
}

// putMembership stores a membership.
func putMembership(put Put, room bus.RoomID, p *Person, role bus.RoomRole, at time.Time) {
	put(stream.Members, string(room)+"."+p.key.Hex(),
		bus.Membership{V: bus.MembershipVersion, Room: room, User: p.key, Role: role, Status: bus.Present, AddedAt: at})
}

package team

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Put stores a record in a bucket of account CTRL.
type Put = func(bucket, key string, record any)

// BulkLoad quickly stores many records. It calls fill with a put function that writes one record directly into its
// bucket, and then waits until all are stored. It bypasses w.Store, which takes milliseconds to confirm each change.
func (w *World) BulkLoad(fill func(put Put)) {
	w.T.Helper()
	js, err := jetstream.New(w.Ops(), jetstream.WithPublishAsyncMaxPending(1000), jetstream.WithPublishAsyncTimeout(30*time.Second))
	if err != nil {
		w.T.Fatal(err)
	}

	var acks []jetstream.PubAckFuture
	fill(func(bucket, key string, record any) {
		value, err := json.Marshal(record)
		if err != nil {
			w.T.Fatal(err)
		}
		ack, err := js.PublishAsync(stream.Subject(bucket, key), value, jetstream.WithStallWait(30*time.Second))
		if err != nil {
			w.T.Fatal(err)
		}
		acks = append(acks, ack)
	})

	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			w.T.Fatal(err)
		}
	}
}

// AddUsers registers n users named prefix-0, prefix-1 and so on. Unless room is "", it also makes each of them a writer
// in that room.
func (w *World) AddUsers(n int, prefix string, room bus.RoomID) []*Person {
	w.T.Helper()
	people := make([]*Person, n)
	now := time.Now().UTC().Truncate(time.Millisecond)

	// For speed, write all but the last user's records directly.
	w.BulkLoad(func(put Put) {
		for i := range people[:n-1] {
			p := NewPerson(w.T, fmt.Sprintf("%s-%d", prefix, i))
			people[i] = p
			put(stream.Handles, p.Name, map[string]any{"v": 1, "user": p.key.Hex(), "handle": p.Name})
			put(stream.Users, p.key.Hex(), record.User{
				V: record.UserVersion, Key: p.key, Handle: bus.Handle(p.Name),
				Role: bus.Member, Status: bus.Active, CreatedAt: now,
			})
			if room != "" {
				putMembership(put, room, p, bus.Writer, now)
			}
		}
	})

	// Add the last user through the Store, which waits until every service has seen the change. The stream is ordered,
	// so the services then have all earlier records too.
	people[n-1] = w.AddUser(fmt.Sprintf("%s-%d", prefix, n-1))
	if room != "" {
		w.Join(room, people[n-1], bus.Writer)
	}
	return people
}

// AddRooms creates n rooms with the same owner, named prefix0, prefix1 and so on.
func (w *World) AddRooms(n int, prefix string, owner *Person) {
	w.T.Helper()
	id := func(i int) bus.RoomID { return bus.RoomID(fmt.Sprintf("%s%d", prefix, i)) }
	now := time.Now().UTC().Truncate(time.Millisecond)

	// For speed, write all but the last room's records directly.
	w.BulkLoad(func(put Put) {
		for i := range n - 1 {
			put(stream.Rooms, string(id(i)), bus.Room{
				V: bus.RoomVersion, ID: id(i), Status: bus.RoomActive,
				Creator: owner.key, CreatedAt: now,
			})
			putMembership(put, id(i), owner, bus.Owner, now)
		}
	})

	// Create the last room through the Store, which waits until every service has seen it, and so all earlier records
	// too.
	w.AddRoom(id(n-1), owner, bus.RoomOptions{})
}

// putMembership stores the record that gives p a role in a room.
func putMembership(put Put, room bus.RoomID, p *Person, role bus.RoomRole, at time.Time) {
	put(stream.Members, string(room)+"."+p.key.Hex(),
		record.Membership{V: record.MembershipVersion, Room: room, User: p.key, Role: role, Status: bus.Present, AddedAt: at})
}

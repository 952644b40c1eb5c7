package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

func benchRoom(n int) bus.RoomID { return bus.RoomID(fmt.Sprintf("bench-%d", n%benchRooms)) }

// roomsOf returns the rooms of the n-th user.
func roomsOf(n, count int) []bus.RoomID {
	rooms := make([]bus.RoomID, count)
	for i := range rooms {
		rooms[i] = benchRoom(n + i)
	}
	return rooms
}

// seededBench starts a cluster with so many users, each in roomsPerUser rooms.
func seededBench(t testing.TB, o cluster.Options, users int) *bench {
	b := &bench{world: newWorld(t, o)}
	b.seedRooms()
	b.users = b.seedUsers(0, users, roomsPerUser)
	return b
}

func (b *bench) seedRooms() {
	now := time.Now().UTC()
	b.BulkLoad(func(put team.Put) {
		for n := range benchRooms {
			id := benchRoom(n)
			put(stream.Rooms, string(id),
				bus.Room{V: bus.RoomVersion, ID: id, Status: bus.RoomActive, Creator: b.Admin.Key(), CreatedAt: now})
		}
	})
}

// seedUsers registers n users, numbered from first, with so many rooms each. It
// returns when every service knows them.
func (b *bench) seedUsers(first, n, rooms int) []*team.Person {
	b.T.Helper()
	people, now := make([]*team.Person, n), time.Now().UTC()
	for i := range people {
		people[i] = team.NewPerson(b.T, fmt.Sprintf("bench-%d", first+i))
	}
	b.BulkLoad(func(put team.Put) {
		for i, p := range people {
			put(stream.Users, p.Key().Hex(),
				record.User{V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active, CreatedAt: now})
			for _, id := range roomsOf(first+i, rooms) {
				put(stream.Members, string(id)+"."+p.Key().Hex(), record.Membership{
					V: record.MembershipVersion, Room: id, User: p.Key(), Role: bus.Writer, Status: bus.Present, AddedAt: now,
				})
			}
		}
	})
	// The stream is ordered. So a service that acknowledges this change has applied
	// all records before it. The change may have to be repeated, because 20,000
	// records may take longer than a change waits for its barrier.
	res := b.RetryChange("load the users", func(ctx context.Context) (change.Result, error) {
		return b.Store.SetMember(ctx, benchRoom(0), b.Admin.Key(), bus.Writer)
	})
	if len(res.Expired) > 0 {
		b.T.Fatalf("not everybody has loaded the users: waited for %v", res.Expired)
	}
	b.WaitForLogin(people[n-1], b.Nodes()...)
	return people
}

// startBaseline starts three stock nats-servers without an auth service. Their
// configuration is the same, except that it lists the users with their keys and
// permissions.
func startBaseline(t testing.TB, users []*team.Person) *world {
	t.Helper()
	c := cluster.Start(t, cluster.Options{Edit: editAccounts(func(text []byte) ([]byte, error) { return withStaticUsers(text, users) })})
	trust, err := wire.LoadTLSConfig(c.CA())
	if err != nil {
		t.Fatal(err)
	}
	w := &world{&team.World{Cluster: c, T: t, TLSConfig: trust}}
	w.mustAuthenticate(users[0])
	return w
}

// editAccounts returns an Edit of cluster.Options that changes accounts.conf on every node.
func editAccounts(edit func([]byte) ([]byte, error)) func(*cluster.Layout) error {
	return editConfig("accounts.conf", edit)
}

// editConfig is editAccounts for any file of conf.d.
func editConfig(name string, edit func([]byte) ([]byte, error)) func(*cluster.Layout) error {
	return func(l *cluster.Layout) error {
		for i := range l.Ports {
			file := filepath.Join(l.Etc(i+1), "nats", "conf.d", name)
			text, err := os.ReadFile(file)
			if err != nil {
				return err
			}
			if text, err = edit(text); err != nil {
				return err
			}
			if err := os.WriteFile(file, text, 0o600); err != nil {
				return err
			}
		}
		return nil
	}
}

// withStaticUsers removes the auth callout from a rendered accounts.conf, and adds
// users to account BUS.
func withStaticUsers(text []byte, users []*team.Person) ([]byte, error) {
	head, rest, found := bytes.Cut(text, []byte("  auth_callout {\n"))
	_, tail, ended := bytes.Cut(rest, []byte("\n  }\n"))
	accounts, bus_, inBus := bytes.Cut(tail, []byte("\n  BUS {"))
	limits, others, listed := bytes.Cut(bus_, []byte("    users: [\n"))
	if !found || !ended || !inBus || !listed {
		return nil, errors.New("accounts.conf has another form than this benchmark knows")
	}
	out := bytes.NewBuffer(bytes.Clone(head)) // a copy, because writing to head would overwrite the rest of text
	fmt.Fprintf(out, "%s\n  BUS {%s    users: [\n", accounts, limits)
	for n, p := range users {
		hears, says := []string{protocol.InboxSubscribe(p.Key()), protocol.NoticeSubscribe(p.Key())}, []string{}
		for _, id := range roomsOf(n, roomsPerUser) {
			says, hears = append(says, protocol.RoomPublish(id, p.Key())), append(hears, protocol.RoomSubscribe(id))
		}
		fmt.Fprintf(out, "      { nkey: %s, permissions: { publish: %s, subscribe: %s } }\n",
			p.Key().NKey(), jsonList(says), jsonList(hears))
	}
	out.Write(others)
	return out.Bytes(), nil
}

func jsonList(subjects []string) []byte {
	raw, _ := json.Marshal(subjects) // strings always encode
	return bytes.ReplaceAll(raw, []byte(`\u003e`), []byte(">"))
}

// mustAuthenticate checks that the baseline authenticates users and limits them to their rooms,
// because that is the work being compared.
func (w *world) mustAuthenticate(p *team.Person) {
	w.T.Helper()
	if v, err := w.TryLogin(1, team.NewPerson(w.T, "stranger")); v == team.LoginAccepted {
		w.T.Fatalf("a stranger to the static cluster is %s: %v", v, err)
	}
	c := w.ConnectRaw(1, p)
	if err := c.Pub(protocol.RoomSubject(benchRoom(0), p.Key(), "t"), "", ""); err != nil {
		w.T.Fatalf("publish in an own room: %v", err)
	}
	if err := c.Pub(protocol.RoomSubject(benchRoom(roomsPerUser), p.Key(), "t"), "", ""); !errors.Is(err, wire.ErrDenied) {
		w.T.Fatalf("publish in a foreign room: %v", err)
	}
}

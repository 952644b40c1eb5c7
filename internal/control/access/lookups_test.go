package access_test

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// After any sequence of writes, deletions and damage, the indexes give what a scan of all records gives, a membership reads
// as it was written, and an earlier State is unchanged.
func TestLookupsAgreeWithScans(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	random, v := rand.New(rand.NewPCG(1, 2)), accesstest.New(t)
	rooms, keys, revision := []bus.RoomID{"ops", "ops-2"}, make([]bus.UserKey, 6), uint64(0)
	write := func(key string, value []byte) { revision++; v.Put(revision, key, value) }
	for i := range keys {
		keys[i] = newKey(t)
		write(keys[i].Hex(), encode(t, goodUser(keys[i], bus.Handle(fmt.Sprint("user", i/2)))))
	}
	for _, id := range rooms {
		write(access.RoomKey(id), encode(t, bus.Room{V: bus.RoomVersion, ID: id, Status: bus.RoomActive, Creator: keys[0]}))
	}
	for range 400 {
		before := v.State()
		m := record.Membership{
			V: record.MembershipVersion, Room: rooms[random.IntN(2)], User: keys[random.IntN(len(keys))], Status: bus.Present,
			Role: []bus.RoomRole{bus.Writer, bus.Owner}[random.IntN(2)], AddedAt: v.T,
		}
		switch random.IntN(6) {
		case 0:
			m.Status, m.RemovedAt = bus.Removed, new(v.T)
		case 3:
			m.AddedAt = time.Time{}
		case 1:
			m.Status = bus.Invited
		case 2:
			m.ExpiresAt = new(v.T.Add(5 * time.Second))
			m.Afterwards = []bus.RoomRole{"", bus.Reader}[random.IntN(2)]
		}
		if key := access.MemberKey(m.Room, m.User); random.IntN(8) == 0 {
			write(key, [][]byte{nil, []byte("{")}[random.IntN(2)])
		} else {
			write(key, encode(t, m))
			if got, _, _ := v.State().Membership(m.Room, m.User); !reflect.DeepEqual(got, m) {
				t.Fatalf("read %+v, wrote %+v", got, m)
			}
		}
		v.T = v.T.Add(time.Second)
		for _, s := range []access.State{before, v.State()} {
			checkRoomLookups(t, s, m.Room, m.User)
		}
	}
}

func checkRoomLookups(t *testing.T, s access.State, id bus.RoomID, k bus.UserKey) {
	t.Helper()
	if info, _ := access.RoomInfo(s, id); info.Members != len(access.MemberInfos(s, id, false)) {
		t.Fatalf("%d members are counted, and these are present: %+v", info.Members, access.MemberInfos(s, id, false))
	}
	invited := slices.DeleteFunc(s.Members(id), func(m access.MembershipRevision) bool { return m.Status != bus.Invited })
	if got := access.InvitationsTo(s, id); len(got)+len(invited) > 0 && !reflect.DeepEqual(got, invited) {
		t.Fatalf("invitations: got %+v, want %+v", got, invited)
	}
	for _, user := range []string{"", k.Hex(), k.NKey(), s.NameOf(k), "user"} {
		for _, owners := range []bool{false, true} {
			want := slices.DeleteFunc(access.MemberInfos(s, id, true), func(m bus.MemberInfo) bool {
				named := slices.Contains([]string{string(m.Handle), m.NKey, m.SignPub.Hex()}, user)
				return !named && (!owners || m.Status != bus.Present || m.Role != bus.Owner)
			})
			if got := access.SelectMembers(s, id, true, user, owners); !reflect.DeepEqual(got, want) {
				t.Fatalf("user %q, owners %v: got %+v, want %+v", user, owners, got, want)
			}
		}
	}
}

// fleet returns a table in which each of n users is in four rooms.
func fleet(t *testing.T, n int) (*access.Table, []bus.UserKey) {
	t.Helper()
	table, keys, admin := access.NewTable(access.Keep{}), make([]bus.UserKey, n), newKey(t)
	write := func(key string, record any) {
		table.Put(stream.Record{Key: key, Revision: uint64(table.Len() + 1), At: time.Now(), Value: encode(t, record)})
	}
	rooms := []bus.RoomID{"fleet", "alerts", "deployments", "logs"}
	for _, id := range rooms {
		write(access.RoomKey(id), bus.Room{V: bus.RoomVersion, ID: id, Status: bus.RoomActive, Creator: admin})
	}
	for i := range keys {
		keys[i] = newKey(t)
		u := goodUser(keys[i], bus.Handle(fmt.Sprint("host-", i)))
		u.CreatedBy = admin.NKey()
		write(u.Key.Hex(), u)
		for _, id := range rooms {
			write(access.MemberKey(id, u.Key), record.Membership{
				V: record.MembershipVersion, Room: id, User: u.Key, Role: bus.Writer, Status: bus.Present, AddedAt: time.Now().UTC(),
				AddedBy: admin.NKey(),
			})
		}
	}
	return table, keys
}

// A record takes at most 400 bytes of heap, and UsersAfter continues behind any key.
func TestLargeTable(t *testing.T) {
	heap := func() int {
		runtime.GC()
		runtime.GC() // the first one only ages the pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	table, keys := fleet(t, 1000)
	s := table.At(time.Now(), stream.NewestLevel)
	slices.SortFunc(keys, func(a, b bus.UserKey) int { return slices.Compare(a[:], b[:]) })
	for from, after := range map[int]string{0: "", 1: keys[0].Hex(), 500: keys[499].Hex(), 1000: keys[999].Hex()} {
		var got []bus.UserKey
		for u := range access.UsersAfter(s, after) {
			got = append(got, u.Key)
		}
		if !slices.Equal(got, keys[from:]) {
			t.Errorf("after %q: got %d users, want the last %d in order", after, len(got), len(keys)-from)
		}
	}
	with := heap()
	records := table.Len() // its last use
	limit := 400
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		limit += 23 // the race detector gives each small string a block of its own
	}
	if each := (with - heap()) / records; each > limit || each < 100 {
		t.Errorf("a record takes %d bytes, want at most %d", each, limit)
	} else {
		t.Logf("a record takes %d bytes", each)
	}
}

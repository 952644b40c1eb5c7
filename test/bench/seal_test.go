package bench

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"runtime"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// BenchmarkRekey measures on a live cluster how long another key takes in rooms of 100
// and of 1,000 members. It runs once,
// regardless of b.N.
func BenchmarkRekey(b *testing.B) {
	w, out := newWorld(b, cluster.Options{}), table{os.Stdout}
	few, many := 100, 1000
	out.head("Rooms of %d and %d members.", few, many)
	first, another := w.measureRekey(b, out, few)
	first2, another2 := w.measureRekey(b, out, many)
	each := func(less, more time.Duration) float64 { return (more - less).Seconds() * 1000 / float64(many-few) }
	out.row("each further member: first key, another key", "", "%.2f / %.2f ms", each(first, first2), each(another, another2))
	out.row("  of that, to seal the key to them, on one processor", "", "%.2f ms", sealCPU(b))
}

// sealCPU returns the processor time, in ms, of encrypting a room's key for one
// member.
func sealCPU(t testing.TB) float64 {
	owner, member := team.NewPerson(t, "owner"), team.NewPerson(t, "member")
	_, mine := owner.SealKey(t, 1)
	_, theirs := member.SealKey(t, 1)
	key, err := seal.NewKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	r, err := seal.Roster{
		Room: "sealing", Epoch: 1, CreatedAt: time.Now(), Commitment: key.Commitment("sealing", 1),
		Members: []seal.Member{{User: owner.Key(), Role: bus.Owner, N: 1, Key: seal.HashOf(mine.Public)}, {User: member.Key(), Role: bus.Writer, N: 1, Key: seal.HashOf(theirs.Public)}},
	}.Sign(owner.Identity(t))
	if err != nil {
		t.Fatal(err)
	}
	const n = 300
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before := threadCPU()
	for range n {
		if _, err := seal.SealEnvelope(owner.Identity(t), r, key, member.Key(), theirs); err != nil {
			t.Fatal(err)
		}
	}
	return (threadCPU() - before) / n
}

// measureRekey gives a room of n members its first key, removes a member, and gives
// the room another key. It returns how long each key took.
func (w *world) measureRekey(t testing.TB, out table, n int) (first, another time.Duration) {
	t.Helper()
	room := bus.RoomID(fmt.Sprintf("rekey-%d", n))
	owner := w.AddUser(fmt.Sprintf("rekeyer-%d", n))
	api := w.SDK(t, owner)
	keys, err := sdk.NewKeys(sdk.KeysConfig{API: api, Identity: owner.Identity(t), Trust: sdk.MemoryTrust()})
	if err == nil {
		_, err = keys.PublishEncryptionKey(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	w.AddRoom(room, owner, bus.RoomOptions{Encrypted: true})
	var admit []sdk.Admission
	var last *team.Person
	now := time.Now().UTC().Truncate(time.Millisecond)
	w.BulkLoad(func(put team.Put) {
		for i := range n - 1 {
			last = team.NewPerson(t, fmt.Sprintf("rekeyed-%d-%d", n, i))
			_, public := last.SealKey(t, 1)
			put(stream.Users, last.Key().Hex(), record.User{
				V: record.UserVersion, Key: last.Key(), Handle: bus.Handle(last.Name), Role: bus.Member, Status: bus.Active, CreatedAt: now, EncryptionKey: &public,
			})
			put(stream.Members, string(room)+"."+last.Key().Hex(), record.Membership{
				V: record.MembershipVersion, Room: room, User: last.Key(), Role: bus.Writer, Status: bus.Present, AddedAt: now,
			})
			admit = append(admit, sdk.Admission{User: last.Key(), Role: bus.Writer})
		}
	})
	w.RetryChange("load the members", func(ctx context.Context) (change.Result, error) {
		return w.Store.SetMember(ctx, room, owner.Key(), bus.Owner)
	})
	timed := func(what string, o sdk.RekeyOptions, members int) time.Duration {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		done, err := keys.Rekey(ctx, room, o)
		took := time.Since(began)
		if err != nil || done.Members != members || done.Already {
			t.Fatalf("%s: %+v %v", what, done, err)
		}
		out.row(fmt.Sprintf("%s, %d members", what, members), "", "%s", ms(took))
		return took
	}
	first = timed("first key", sdk.RekeyOptions{Admit: admit}, n)
	w.RetryChange("remove one", func(ctx context.Context) (change.Result, error) { return w.Store.RemoveMember(ctx, room, last.Key()) })
	return first, timed("another key after a removal", sdk.RekeyOptions{}, n-1)
}

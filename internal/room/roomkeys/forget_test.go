package roomkeys

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// memBucket is an in-memory store with the key records of one room.
type memBucket map[string]stream.Message

func (memBucket) State() access.State { return access.State{} }

func (b memBucket) Last(_ context.Context, _, key string) (*stream.Message, error) {
	if m, ok := b[key]; ok {
		return &m, nil
	}
	var out *stream.Message
	for k, m := range b {
		if prefix, wild := strings.CutSuffix(key, "*"); wild && strings.HasPrefix(k, prefix) && (out == nil || m.Sequence > out.Sequence) {
			out = &m
		}
	}
	return out, nil
}

type testSigner ed25519.PrivateKey

func (s testSigner) Key() bus.UserKey { return bus.UserKey(s[32:]) }

func (s testSigner) Sign(b []byte) ([]byte, error) {
	return ed25519.Sign(ed25519.PrivateKey(s), b), nil
}

// newEpochRecords returns the records of room vault with n epochs. The last one is not complete.
func newEpochRecords(t *testing.T, n uint64, begin func(epoch uint64) time.Time) memBucket {
	t.Helper()
	owner := testSigner(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	vault, previous := memBucket{}, seal.Hash{}
	for epoch := uint64(1); epoch <= n; epoch++ {
		r, err := seal.Roster{
			Room: "vault", Epoch: epoch, Previous: previous, CreatedAt: begin(1),
			Members: []seal.Member{{User: owner.Key(), Role: bus.Owner, N: 1}},
		}.Sign(owner)
		if err != nil {
			t.Fatal(err)
		}
		previous = r.Hash()
		raw, err := json.Marshal(epochRecord{
			V: 1, Room: "vault", Epoch: epoch, Roster: r.Bytes(),
			CreatedAt: begin(epoch), Complete: epoch < n,
		})
		if err != nil {
			t.Fatal(err)
		}
		key := epochKey("vault", epoch)
		vault[key] = stream.Message{Subject: stream.Subject(stream.RoomKeys, key), Sequence: epoch, Data: raw}
	}
	return vault
}

// Keys are kept as long as a stored message or file may need them, and a week longer. Neither an epoch claimed by a
// member nor a late storage time gets a needed key deleted.
func TestFirstNeededEpoch(t *testing.T) {
	began := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	day := func(n int) time.Time { return began.Add(time.Duration(n) * 24 * time.Hour) }
	vault := newEpochRecords(t, 100, func(n uint64) time.Time { return day(int(n)) })
	for name, x := range map[string]struct {
		stored OldestContent
		want   uint64
	}{
		"nothing stored":                  {OldestContent{}, 92}, // 99 is the newest whole one; 91 ended a week before it began
		"all stored":                      {OldestContent{day(2), 1}, 1},
		"some stored":                     {OldestContent{day(50).Add(time.Hour), 50}, 43},
		"a file":                          {OldestContent{At: day(50).Add(time.Hour)}, 43},
		"a member names a later epoch":    {OldestContent{day(50).Add(time.Hour), 1 << 60}, 43},
		"a member names an earlier one":   {OldestContent{day(50).Add(time.Hour), 3}, 1},
		"messages that were written anew": {OldestContent{day(99), 50}, 43},
	} {
		if got, err := firstNeededEpoch(t.Context(), vault, "vault", x.stored); got != x.want || err != nil {
			t.Errorf("%s: the keys from epoch %d on stay, want %d: %v", name, got, x.want, err)
		}
	}
	vault[epochKey("vault", 50)] = stream.Message{Header: nats.Header{"KV-Operation": {"PURGE"}}}
	if _, err := firstNeededEpoch(t.Context(), vault, "vault", OldestContent{day(50), 50}); bus.CodeOf(err) != bus.Internal {
		t.Errorf("an epoch is missing: %v", err)
	}
	if got := epochFromKey("vault.17.user"); got != 17 || epochFromKey("vault.x") < 1<<60 {
		t.Errorf("epoch %d", got)
	}
}

// fakeRecords combines the key records of room vault with an access state.
type fakeRecords struct {
	memBucket
	state access.State
}

func (r fakeRecords) State() access.State { return r.state }

// An epoch that is being made is hidden from members who are no owners. One who has seen it,
// as an owner at that time, still gets it: otherwise their client would raise a false alarm.
func TestReadWhileAnEpochIsMade(t *testing.T) {
	v, k := accesstest.New(t), accesstest.Key(t)
	v.Put(101, k.Hex(), accesstest.Encode(t, accesstest.User(k, "u")))
	v.Put(102, access.RoomKey("vault"), accesstest.Encode(t,
		bus.Room{V: 1, ID: "vault", Status: bus.RoomActive, Encrypted: true, Creator: k}))
	v.Put(103, access.MemberKey("vault", k),
		accesstest.Encode(t, record.Membership{V: 1, Room: "vault", User: k, Role: bus.Writer, Status: bus.Present}))
	m := fakeRecords{newEpochRecords(t, 5, func(uint64) time.Time { return v.T }), v.State()}
	for after, want := range map[uint64]uint64{0: 4, 2: 4, 3: 4, 4: 5} {
		if got, err := Read(t.Context(), m, "vault", k, k, after, 32); err != nil || got.Epoch != want {
			t.Errorf("after %d there is epoch %d, want %d: %v", after, got.Epoch, want, err)
		}
	}
}

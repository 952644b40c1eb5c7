package roomkeys

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/natsd/stream"
)

// epochBuilder builds the epochs of room vault one after the other, as NewEpoch stores them.
type epochBuilder struct {
	fakeRecords
	t       *testing.T
	owner   testSigner
	members []seal.Member
	rosters []*seal.Roster

	storesPlain bool // store epochs in the format of storage level 6
}

func newEpochBuilder(t *testing.T, members int) *epochBuilder {
	p := &epochBuilder{
		fakeRecords: fakeRecords{memBucket{}, access.State{Now: time.Now()}}, t: t,
		owner: testSigner(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))),
	}
	p.members = []seal.Member{{User: p.owner.Key(), Role: bus.Owner, N: 1}}
	for len(p.members) < members {
		p.members = append(p.members, p.randomMember())
	}
	return p
}

func (b *epochBuilder) randomMember() seal.Member {
	k := accesstest.Key(b.t)
	return seal.Member{User: k, Role: bus.Writer, N: 1, Key: seal.HashOf(k[:])}
}

func (b *epochBuilder) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *epochBuilder) put(e kvEntry) {
	b.memBucket[e.key] = stream.Message{
		Subject:  stream.Subject(stream.RoomKeys, e.key),
		Sequence: uint64(len(b.memBucket) + 1), Data: e.value,
	}
}

// addEpoch stores an epoch without envelopes.
func (b *epochBuilder) addEpoch(appointed bool) *epochRecord {
	b.t.Helper()
	r := seal.Roster{Room: "vault", Epoch: uint64(len(b.rosters) + 1), CreatedAt: b.state.Now, Members: b.members}
	stored := newEpochStore(b, "vault")
	newest, err := stored.getEpoch(b.t.Context(), r.Epoch-1)
	b.must(err)
	if newest != nil {
		r.Previous = newest.roster.Hash()
	}
	if appointed {
		r.Appointed, err = seal.Appoint(b.owner, r.Room, r.Epoch, r.Previous, b.owner.Key())
		b.must(err)
	}
	roster, err := r.Sign(b.owner)
	b.must(err)
	e, err := stored.newEpochRecord(b.t.Context(), roster, newest)
	b.must(err)
	if b.storesPlain {
		e.V, e.Roster, e.Delta, e.Ordinary = versionPlain, roster.Bytes(), nil, 0
	}
	value, err := json.Marshal(e)
	b.must(err)
	b.put(kvEntry{epochKey("vault", e.Epoch), value})
	b.rosters = append(b.rosters, roster)
	return e
}

// Rosters round-trip byte for byte, also after some in the plain format, and are stored in a fraction of their size.
func TestRostersAreStoredAsDeltas(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	p, random := newEpochBuilder(t, 100), rand.New(rand.NewPCG(1, 2))
	const early = 5
	var stored, whole int
	for epoch := 1; epoch <= fullRosterInterval+early; epoch++ {
		p.storesPlain = epoch <= early
		p.members[1+random.IntN(len(p.members)-1)] = p.randomMember()
		e := p.addEpoch(false)
		stored, whole = stored+len(e.Roster)+len(e.Delta), whole+len(e.roster.Bytes())
	}
	if stored > whole/8 {
		t.Errorf("%d bytes of rosters take %d", whole, stored)
	}
	all := newEpochStore(p, "vault")
	for _, want := range slices.Backward(p.rosters) {
		e, err := all.requireEpoch(t.Context(), want.Epoch)
		if err != nil || !bytes.Equal(e.roster.Bytes(), want.Bytes()) {
			t.Fatalf("epoch %d is another one: %v", want.Epoch, err)
		}
	}
	delete(p.memBucket, epochKey("vault", 9))
	if _, err := newEpochStore(p, "vault").getEpoch(t.Context(), 11); bus.CodeOf(err) != bus.Internal {
		t.Errorf("epoch 11 without its base: %v", err)
	}
}

// countingReader counts the reads of records.
type countingReader struct {
	fakeRecords
	reads int
}

func (c *countingReader) Last(ctx context.Context, bucket, key string) (*stream.Message, error) {
	c.reads++
	return c.fakeRecords.Last(ctx, bucket, key)
}

// A restore writes epochs in any order. The newest one is found in a few steps from each.
func TestNewestAfterARestore(t *testing.T) {
	p := newEpochBuilder(t, 1)
	for range 100 {
		p.addEpoch(false)
	}
	for last := uint64(1); last <= 100; last++ {
		m := p.memBucket[epochKey("vault", last)]
		m.Sequence = 1000 + last
		p.memBucket[epochKey("vault", last)] = m
		from := &countingReader{fakeRecords: p.fakeRecords}
		if e, err := newEpochStore(from, "vault").newestEpoch(t.Context()); err != nil || e.Epoch != 100 || from.reads > 20 {
			t.Fatalf("from epoch %d, %d reads find %+v: %v", last, from.reads, e, err)
		}
	}
}

// A new member's first epoch is never later than an appointment, even one in an epoch of the plain format.
func TestNewcomersBeginBeforeEveryAppointment(t *testing.T) {
	for appointed, want := range map[int][]uint64{0: {64, 72, 73}, 30: {29, 29, 29}, 68: {64, 67, 67}, 72: {64, 71, 71}} {
		p := newEpochBuilder(t, 1)
		var got []uint64
		for epoch := 1; epoch <= 73; epoch++ {
			p.storesPlain = epoch <= 70
			if e := p.addEpoch(epoch == appointed); epoch > 70 {
				got = append(got, e.Ordinary)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("with an appointment in epoch %d newcomers begin at %v, want %v", appointed, got, want)
		}
	}
}

// Everybody gets their own envelope and no other, in each format, and also as a grant.
func TestEachMemberGetsOwnEnvelope(t *testing.T) {
	envelope := func(k bus.UserKey) []byte { return bytes.Repeat(k[:], seal.EnvelopeSize)[:seal.EnvelopeSize] }
	for version, records := range map[int]int{versionPlain: 35, versionCompact: 3} {
		p := newEpochBuilder(t, 35)
		p.storesPlain = version == versionPlain
		e := p.addEpoch(false)
		has := func(k bus.UserKey, want []byte) {
			t.Helper()
			if got, err := newEpochStore(p, "vault").getEnvelope(t.Context(), e, k); err != nil || !bytes.Equal(got, want) {
				t.Errorf("version %d: %s gets %d bytes that are not the right %d: %v", version, k, len(got), len(want), err)
			}
		}
		var envelopes [][]byte
		for _, m := range e.roster.Members {
			envelopes = append(envelopes, envelope(m.User))
			has(m.User, nil)
		}
		for _, k := range []bus.UserKey{p.randomMember().User, p.owner.Key()} { // the epoch was interrupted
			p.put(e.singleEnvelopeEntry(k, envelope(k)))
			has(k, envelope(k))
		}
		entries := e.envelopeEntries(envelopes)
		if len(entries) != records {
			t.Errorf("version %d: %d records, want %d", version, len(entries), records)
		}
		for _, stored := range entries {
			p.put(stored)
		}
		for _, m := range e.roster.Members {
			has(m.User, envelope(m.User))
		}
		has(p.randomMember().User, nil)
		p.put(kvEntry{entries[0].key, entries[0].value[:9]})
		if _, err := newEpochStore(p, "vault").getEnvelope(t.Context(), e, e.roster.Members[0].User); bus.CodeOf(err) != bus.Internal {
			t.Errorf("version %d: a record that is cut off: %v", version, err)
		}
	}
}

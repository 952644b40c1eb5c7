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
	"unibus.internal/bus/access"
	"unibus.internal/bus/access/accesstest"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

// past makes the epochs of room vault one after the other, as NewEpoch stores them.
type past struct {
	member
	t       *testing.T
	owner   signer
	lines   []seal.Member
	rosters []*seal.Roster
}

func newPast(t *testing.T, members int) *past {
	p := &past{member: member{bucket{}, access.State{Now: time.Now(), Level: 7}}, t: t, owner: signer(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))}
	p.lines = []seal.Member{{User: p.owner.Key(), Role: bus.Owner, N: 1}}
	for len(p.lines) < members {
		p.lines = append(p.lines, p.stranger())
	}
	return p
}

func (p *past) stranger() seal.Member {
	k := accesstest.Key(p.t)
	return seal.Member{User: k, Role: bus.Writer, N: 1, Key: seal.HashOf(k[:])}
}

func (p *past) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *past) put(e entry) {
	p.bucket[e.key] = stream.Message{Subject: stream.Subject(stream.RoomKeys, e.key), Sequence: uint64(len(p.bucket) + 1), Data: e.value}
}

// next stores an epoch without envelopes.
func (p *past) next(appointed bool) *epochRecord {
	p.t.Helper()
	r := seal.Roster{Room: "vault", Epoch: uint64(len(p.rosters) + 1), CreatedAt: p.now.Now, Members: p.lines}
	stored := shelfOf(p, "vault")
	newest, err := stored.epoch(p.t.Context(), r.Epoch-1)
	p.must(err)
	if newest != nil {
		r.Previous = newest.roster.Hash()
	}
	if appointed {
		r.Appointed, err = seal.Appoint(p.owner, r.Room, r.Epoch, r.Previous, p.owner.Key())
		p.must(err)
	}
	roster, err := r.Sign(p.owner)
	p.must(err)
	e, err := stored.record(p.t.Context(), roster, newest)
	p.must(err)
	value, err := json.Marshal(e)
	p.must(err)
	p.put(entry{epochKey("vault", e.Epoch), value})
	p.rosters = append(p.rosters, roster)
	return e
}

// Rosters come back byte for byte, also across the raise of the level, and take a fraction of
// their size.
func TestRostersAreStoredAsDifferences(t *testing.T) {
	p, random := newPast(t, 100), rand.New(rand.NewPCG(1, 2))
	const early = 5
	var stored, whole int
	for epoch := 1; epoch <= wholeEvery+early; epoch++ {
		if p.now.Level = 7; epoch <= early {
			p.now.Level = stream.FirstLevel
		}
		p.lines[1+random.IntN(len(p.lines)-1)] = p.stranger()
		e := p.next(false)
		if epoch <= early && (e.V != 1 || e.Delta != nil || e.Ordinary != 0) {
			t.Fatalf("the first level cannot read %+v", e)
		}
		stored, whole = stored+len(e.Roster)+len(e.Delta), whole+len(e.roster.Bytes())
	}
	if stored > whole/8 {
		t.Errorf("%d bytes of rosters take %d", whole, stored)
	}
	all := shelfOf(p, "vault")
	for _, want := range slices.Backward(p.rosters) {
		e, err := all.earlier(t.Context(), want.Epoch)
		if err != nil || !bytes.Equal(e.roster.Bytes(), want.Bytes()) {
			t.Fatalf("epoch %d is another one: %v", want.Epoch, err)
		}
	}
	delete(p.bucket, epochKey("vault", 9))
	if _, err := shelfOf(p, "vault").epoch(t.Context(), 11); bus.CodeOf(err) != bus.Internal {
		t.Errorf("epoch 11 without its base: %v", err)
	}
}

// counted counts the reads of records.
type counted struct {
	member
	reads int
}

func (c *counted) Last(ctx context.Context, bucket, key string) (*stream.Message, error) {
	c.reads++
	return c.member.Last(ctx, bucket, key)
}

// A restore writes epochs in any order. The newest one is found in a few steps from each.
func TestNewestAfterARestore(t *testing.T) {
	p := newPast(t, 1)
	for range 100 {
		p.next(false)
	}
	for last := uint64(1); last <= 100; last++ {
		m := p.bucket[epochKey("vault", last)]
		m.Sequence = 1000 + last
		p.bucket[epochKey("vault", last)] = m
		from := &counted{member: p.member}
		if e, err := shelfOf(from, "vault").newest(t.Context()); err != nil || e.Epoch != 100 || from.reads > 20 {
			t.Fatalf("from epoch %d, %d reads find %+v: %v", last, from.reads, e, err)
		}
	}
}

// A newcomer never begins after an appointment, not even one from before the level was raised.
func TestNewcomersBeginBeforeEveryAppointment(t *testing.T) {
	for appointed, want := range map[int][]uint64{0: {64, 72, 73}, 30: {29, 29, 29}, 68: {64, 67, 67}, 72: {64, 71, 71}} {
		p := newPast(t, 1)
		var got []uint64
		for epoch := 1; epoch <= 73; epoch++ {
			if p.now.Level = 7; epoch <= 70 {
				p.now.Level = stream.FirstLevel
			}
			if e := p.next(epoch == appointed); epoch > 70 {
				got = append(got, e.Ordinary)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("with an appointment in epoch %d newcomers begin at %v, want %v", appointed, got, want)
		}
	}
}

// Everybody gets their own envelope and no other, at each level, and also as a grant.
func TestEnvelopesFindTheirMembers(t *testing.T) {
	envelope := func(k bus.UserKey) []byte { return bytes.Repeat(k[:], seal.EnvelopeSize)[:seal.EnvelopeSize] }
	for level, records := range map[stream.Level]int{stream.FirstLevel: 35, 7: 3} {
		p := newPast(t, 35)
		p.now.Level = level
		e := p.next(false)
		has := func(k bus.UserKey, want []byte) {
			t.Helper()
			if got, err := shelfOf(p, "vault").envelope(t.Context(), e, k); err != nil || !bytes.Equal(got, want) {
				t.Errorf("level %d: %s gets %d bytes that are not the right %d: %v", level, k, len(got), len(want), err)
			}
		}
		var envelopes [][]byte
		for _, m := range e.roster.Members {
			envelopes = append(envelopes, envelope(m.User))
			has(m.User, nil)
		}
		for _, k := range []bus.UserKey{p.stranger().User, p.owner.Key()} { // the epoch was interrupted
			p.put(e.single(k, envelope(k)))
			has(k, envelope(k))
		}
		entries := e.entries(envelopes)
		if len(entries) != records {
			t.Errorf("level %d: %d records, want %d", level, len(entries), records)
		}
		for _, stored := range entries {
			p.put(stored)
		}
		for _, m := range e.roster.Members {
			has(m.User, envelope(m.User))
		}
		has(p.stranger().User, nil)
		p.put(entry{entries[0].key, entries[0].value[:9]})
		if _, err := shelfOf(p, "vault").envelope(t.Context(), e, e.roster.Members[0].User); bus.CodeOf(err) != bus.Internal {
			t.Errorf("level %d: a record that is cut off: %v", level, err)
		}
	}
}

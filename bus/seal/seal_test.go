package seal

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"golang.org/x/crypto/chacha20poly1305"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/sig"
)

var testTime = time.Date(2026, 11, 25, 10, 0, 0, 0, time.UTC)

// testUser is a test user whose keys are derived from a name, so that the vectors stay
// the same.
type testUser struct {
	*sig.Identity
	seed    string
	private *PrivateKey
	public  bus.EncryptionKey
}

func newTestUser(t testing.TB, name string) testUser {
	t.Helper()
	raw := sha256.Sum256([]byte("unibus test identity " + name))
	seed := nkey.EncodeSeed(nkeys.PrefixByteUser, raw[:])
	id, err := sig.ParseIdentity(seed)
	must(t, err)
	p := testUser{Identity: id, seed: string(seed)}
	p.private, err = NewPrivateKey(id, 1)
	must(t, err)
	p.public, err = p.private.Bind(id, testTime)
	must(t, err)
	return p
}

func (u testUser) asMember(role bus.RoomRole) Member {
	return Member{User: u.Key(), Role: role, N: u.public.N, Key: HashOf(u.public.Public)}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCode(t testing.TB, err error, want bus.Code, what string) {
	t.Helper()
	if got := bus.CodeOf(err); got != want {
		t.Fatalf("%s: %v (%q), want %q", what, err, got, want)
	}
}

func keyFrom(text string) Key { return sha256.Sum256([]byte(text)) }

// newTestEpoch returns a signed roster that follows before, with its key.
func newTestEpoch(t testing.TB, signer testUser, before *Roster, members ...Member) Epoch {
	t.Helper()
	r := Roster{Room: "ops", Epoch: 1, CreatedAt: testTime, Members: members}
	if before != nil {
		r.Room, r.Epoch, r.Previous = before.Room, before.Epoch+1, before.Hash()
	}
	k := keyFrom(fmt.Sprintf("key %s %d", r.Room, r.Epoch))
	r.Commitment = k.Commitment(r.Room, r.Epoch)
	signed, err := r.Sign(signer)
	must(t, err)
	return Epoch{signed, k}
}

func newTestSender(t testing.TB, p testUser) *Sender {
	t.Helper()
	s, err := NewSender(p, rand.Reader, func() time.Time { return testTime })
	must(t, err)
	return s
}

func sealOne(s *Sender, e Epoch, topic string, payload []byte) ([]byte, error) {
	raw, err := s.Seal(e, Plaintext{topic, payload})
	if err != nil {
		return nil, err
	}
	return raw[0], nil
}

// A roster is valid only if an owner in the previous roster has signed it. Members who
// are not owners, removed members and outsiders must not get in by a roster that names
// them as owners.
func TestFollows(t *testing.T) {
	alice := newTestUser(t, "alice")
	bob := newTestUser(t, "bob")
	carol := newTestUser(t, "carol")
	mallory := newTestUser(t, "mallory")
	first := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer), carol.asMember(bus.Owner)).Roster
	second := newTestEpoch(t, carol, first, alice.asMember(bus.Owner), carol.asMember(bus.Owner)).Roster
	follows := func(r, before *Roster) error { return r.VerifySuccessor(before, "ops", alice.Key(), nil) }
	must(t, follows(first, nil))
	must(t, follows(second, first))

	for what, c := range map[string]struct{ r, before *Roster }{
		"a first roster by another than the creator": {newTestEpoch(t, mallory, nil, mallory.asMember(bus.Owner)).Roster, nil},
		"a ghost who makes himself owner": {newTestEpoch(t, mallory, first, alice.asMember(bus.Owner),
			mallory.asMember(bus.Owner)).Roster, first},
		"a member who makes himself owner": {newTestEpoch(t, bob, first, alice.asMember(bus.Owner),
			bob.asMember(bus.Owner)).Roster, first},
		"a roll back to the first": {first, second},
		"the same once more":       {second, second},
		"an epoch left out":        {newTestEpoch(t, carol, second, carol.asMember(bus.Owner)).Roster, first},
		"a second beginning":       {first, first},
		"no beginning":             {second, nil},
	} {
		wantCode(t, follows(c.r, c.before), bus.Forbidden, what)
	}

	rival := newTestEpoch(t, alice, first, alice.asMember(bus.Owner)).Roster
	must(t, follows(rival, first)) // a fork is valid by itself; a reader who knows second notices it
	wantCode(t, follows(newTestEpoch(t, alice, rival, alice.asMember(bus.Owner)).Roster, second), bus.Forbidden,
		"a successor of the other branch")

	wantCode(t, first.VerifySuccessor(nil, "dev", alice.Key(), nil), bus.Forbidden, "the roster of another room")
}

// If all owners are lost, an admin whom the reader trusts can appoint an owner. The
// appointment must be valid for one roster only.
func TestAppointment(t *testing.T) {
	alice, bob, root := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "root")
	first := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer)).Roster
	trusted := func(k bus.UserKey) bool { return k == root.Key() }
	a, err := Appoint(root, "ops", 2, first.Hash(), bob.Key())
	must(t, err)
	k := keyFrom("2")
	next := Roster{
		Room: "ops", Epoch: 2, Previous: first.Hash(), CreatedAt: testTime, Commitment: k.Commitment("ops", 2),
		Appointed: a, Members: []Member{bob.asMember(bus.Owner)},
	}
	signed, err := next.Sign(bob)
	must(t, err)
	must(t, signed.VerifySuccessor(first, "ops", alice.Key(), trusted))
	wantCode(t, signed.VerifySuccessor(first, "ops", alice.Key(), nil), bus.Forbidden, "nobody trusted")
	wantCode(t, signed.VerifySuccessor(first, "ops", alice.Key(), func(k bus.UserKey) bool { return k == bob.Key() }),
		bus.Forbidden, "another admin trusted")

	for what, change := range map[string]func(*Roster){
		"another epoch":  func(r *Roster) { r.Epoch = 3 },
		"another before": func(r *Roster) { r.Previous = keyHash("x") },
		"another room":   func(r *Roster) { r.Room = "dev" },
	} {
		r := next
		change(&r)
		_, err := r.Sign(bob)
		wantCode(t, err, bus.Unauthenticated, what)
	}
	other := next
	other.Members = []Member{alice.asMember(bus.Owner)}
	_, err = other.Sign(alice)
	wantCode(t, err, bus.Unauthenticated, "another owner than the one appointed")
}

// An owner can sign in advance that a user may get the key of a room. This admission
// must be valid for that user and room only, for a limited time, once, and while its
// signer is an owner. A user who was removed since then needs a new one.
func TestAdmission(t *testing.T) {
	alice, bob, carol := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "carol")
	first := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), carol.asMember(bus.Owner)).Roster
	with := newTestEpoch(t, alice, first, alice.asMember(bus.Owner), carol.asMember(bus.Owner), bob.asMember(bus.Writer)).Roster
	without := newTestEpoch(t, alice, with, alice.asMember(bus.Owner), carol.asMember(bus.Owner)).Roster
	alone := newTestEpoch(t, alice, first, alice.asMember(bus.Owner)).Roster
	given := func(by testUser, edit func(*Admission)) Admission {
		a := Admission{Room: "ops", User: bob.Key(), Role: bus.Writer, Epoch: 1, Roster: first.Hash(), At: testTime}
		if edit != nil {
			edit(&a)
		}
		raw, err := a.Sign(by)
		must(t, err)
		for i := range raw {
			bad := bytes.Clone(raw)
			bad[i] ^= 1
			if _, err := ParseAdmission(bad); err == nil {
				t.Fatalf("byte %d of %d may be changed", i, len(raw))
			}
		}
		got, err := ParseAdmission(raw)
		must(t, err)
		if a.Owner = by.Key(); got != a {
			t.Fatalf("%+v came back as %+v", a, got)
		}
		return got
	}
	for what, c := range map[string]struct {
		word  Admission
		chain []*Roster
		after time.Duration
		want  bool
	}{
		"as it was given":           {given(alice, nil), []*Roster{first}, 0, true},
		"by another owner":          {given(carol, nil), []*Roster{first}, time.Hour, true},
		"after another epoch":       {given(alice, nil), []*Roster{first, alone}, 0, true},
		"by one who is no owner":    {given(bob, nil), []*Roster{first}, 0, false},
		"by one who was an owner":   {given(carol, nil), []*Roster{first, alone}, 0, false},
		"for another room":          {given(alice, func(a *Admission) { a.Room = "dev" }), []*Roster{first}, 0, false},
		"for another user":          {given(alice, func(a *Admission) { a.User = carol.Key() }), []*Roster{first}, 0, false},
		"on another history":        {given(alice, func(a *Admission) { a.Roster = with.Hash() }), []*Roster{first}, 0, false},
		"before there is an epoch":  {given(alice, func(a *Admission) { a.Epoch = 0 }), nil, 0, false},
		"late":                      {given(alice, nil), []*Roster{first}, AdmissionTTL + time.Hour, false},
		"who is in already":         {given(alice, nil), []*Roster{first, with}, 0, false},
		"who was removed meanwhile": {given(alice, nil), []*Roster{first, with, without}, 0, false},
	} {
		if got := c.word.IsValid("ops", bob.Key(), c.chain, testTime.Add(c.after)); got != c.want {
			t.Errorf("%s: %v", what, got)
		}
	}
}

func keyHash(s string) Hash { return sha256.Sum256([]byte(s)) }

// A roster with any changed bit is refused.
func TestRosterRejectsAnyFlippedBit(t *testing.T) {
	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	r := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Reader)).Roster
	raw := r.Bytes()
	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 1
		if _, err := ParseRoster(bad); err == nil {
			t.Fatalf("byte %d of %d may be changed", i, len(raw))
		}
	}
	for _, bad := range [][]byte{nil, raw[:len(raw)-1], append(bytes.Clone(raw), 0)} {
		_, err := ParseRoster(bad)
		if err == nil {
			t.Fatal("a roster of another length is accepted")
		}
	}
	if _, err := (Roster{
		Room: "ops", Epoch: 1,
		Members: []Member{alice.asMember(bus.Owner), alice.asMember(bus.Reader)},
	}).Sign(alice); err == nil {
		t.Fatal("somebody may be in a roster twice")
	}
	if _, err := (Roster{Room: "ops", Epoch: 1, Members: []Member{alice.asMember(bus.Writer)}}).Sign(alice); err == nil {
		t.Fatal("a roster may be without an owner")
	}
}

// An envelope must open only for its recipient, in its room, epoch and roster, and
// from its sender.
func TestEnvelopeIsBoundToItsContext(t *testing.T) {
	alice, bob, carol := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "carol")
	e1 := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer), carol.asMember(bus.Owner))
	e2 := newTestEpoch(t, alice, e1.Roster, alice.asMember(bus.Owner), bob.asMember(bus.Writer), carol.asMember(bus.Owner))
	raw, err := SealEnvelope(alice, e1.Roster, e1.Key, bob.Key(), bob.public)
	must(t, err)
	if len(raw) != EnvelopeSize {
		t.Fatalf("an envelope has %d bytes", len(raw))
	}
	must(t, CheckEnvelope(raw, e1.Roster, alice.Key(), bob.Key(), bob.public))
	k, err := OpenEnvelope(raw, bob.private, e1.Roster, e2.Roster)
	must(t, err)
	if k != e1.Key {
		t.Fatal("another key came out")
	}

	elsewhere := Roster{Room: "dev", Epoch: 1, CreatedAt: testTime, Commitment: e1.Roster.Commitment, Members: e1.Roster.Members}
	dev, err := elsewhere.Sign(alice)
	must(t, err)
	bob2, err := NewPrivateKey(bob, 2)
	must(t, err)
	for what, c := range map[string]struct {
		p *PrivateKey
		r *Roster
	}{
		"to another epoch":           {bob.private, e2.Roster},
		"to another room":            {bob.private, dev},
		"to another member":          {carol.private, e1.Roster},
		"to a key of another number": {bob2, e1.Roster},
		"to another roster of epoch1": {
			bob.private,
			newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Owner)).Roster,
		},
	} {
		_, err := OpenEnvelope(raw, c.p, c.r, e2.Roster)
		if code := bus.CodeOf(err); code != bus.Unauthenticated && code != bus.Forbidden {
			t.Errorf("%s: %v", what, err)
		}
	}
	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 1
		if _, err := OpenEnvelope(bad, bob.private, e1.Roster, e2.Roster); err == nil {
			t.Fatalf("byte %d of an envelope may be changed", i)
		}
	}

	// A member who is not an owner must not be able to give keys to others.
	forged, err := SealEnvelope(bob, e1.Roster, e1.Key, carol.Key(), carol.public)
	must(t, err)
	_, err = OpenEnvelope(forged, carol.private, e1.Roster, e1.Roster)
	wantCode(t, err, bus.Forbidden, "an envelope of a writer")

	// A current owner may give older keys to a new member.
	dave := newTestUser(t, "dave")
	e3 := newTestEpoch(t, alice, e2.Roster, alice.asMember(bus.Owner), bob.asMember(bus.Owner), dave.asMember(bus.Reader))
	grant, err := SealEnvelope(bob, e1.Roster, e1.Key, dave.Key(), dave.public)
	must(t, err)
	_, err = OpenEnvelope(grant, dave.private, e1.Roster, e3.Roster)
	must(t, err)
	_, err = OpenEnvelope(grant, dave.private, e1.Roster, e2.Roster)
	wantCode(t, err, bus.Forbidden, "a grant of who is no owner yet")
}

// A member must notice if an owner sends a key that does not match the commitment in
// the roster.
func TestCommitment(t *testing.T) {
	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	_, err := SealEnvelope(alice, e.Roster, keyFrom("another"), bob.Key(), bob.public)
	wantCode(t, err, bus.Internal, "sealing another key")

	lying := *e.Roster // a sender that does not check the commitment
	other := keyFrom("another")
	lying.Commitment = other.Commitment("ops", 1)
	raw, err := SealEnvelope(alice, &lying, other, bob.Key(), bob.public)
	must(t, err)
	_, err = OpenEnvelope(raw, bob.private, e.Roster, e.Roster)
	wantCode(t, err, bus.Unauthenticated, "another commitment signed")
	// The check covers the commitment itself, and not only the signature over it.
	if got := other.Commitment("ops", 1); got == e.Roster.Commitment {
		t.Fatal("two keys have one commitment")
	}
}

// A message must open only in its room, epoch and topic, and from its sender.
func TestMessageIsBoundToItsContext(t *testing.T) {
	alice, bob, carol := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "carol")
	members := []Member{alice.asMember(bus.Owner), bob.asMember(bus.Writer), carol.asMember(bus.Reader)}
	e1 := newTestEpoch(t, alice, nil, members...)
	e2 := newTestEpoch(t, alice, e1.Roster, members...)
	raw, err := sealOne(newTestSender(t, bob), e1, "disk", []byte("full"))
	must(t, err)
	if len(raw) != MessageOverhead+4 {
		t.Fatalf("the message has %d bytes", len(raw))
	}
	m, err := e1.Open(bob.Key(), "disk", raw, nil)
	must(t, err)
	if string(m.Payload) != "full" || m.Counter != 1 || m.Epoch != 1 || !m.SentAt.Equal(testTime) {
		t.Fatalf("%+v came out", m)
	}

	open := func(e Epoch, from testUser, topic string, raw []byte) error {
		_, err := e.Open(from.Key(), topic, raw, nil)
		return err
	}
	wantCode(t, open(e1, alice, "disk", raw), bus.Unauthenticated, "as another's")
	wantCode(t, open(e1, bob, "disk.sda", raw), bus.Unauthenticated, "under another topic")
	wantCode(t, open(e2, bob, "disk", raw), bus.Invalid, "in another epoch")
	moved := bytes.Clone(raw)
	moved[8] = 2
	wantCode(t, open(e2, bob, "disk", moved), bus.Unauthenticated, "as of another epoch")
	wantCode(t, open(Epoch{e1.Roster, e2.Key}, bob, "disk", raw), bus.Unauthenticated, "with another key")
	fork := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	wantCode(t, open(Epoch{fork.Roster, e1.Key}, bob, "disk", raw), bus.Unauthenticated, "under another roster with the same key")
	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 1
		if open(e1, bob, "disk", bad) == nil {
			t.Fatalf("byte %d of a message may be changed", i)
		}
	}
	for n := range len(raw) {
		if open(e1, bob, "disk", raw[:n]) == nil {
			t.Fatalf("a message may be cut to %d bytes", n)
		}
	}
	_, err = sealOne(newTestSender(t, carol), e1, "disk", nil)
	wantCode(t, err, bus.Forbidden, "a reader who sends")
}

// All members have the key. It must not let them send messages in each other's names.
func TestMemberForgesMember(t *testing.T) {
	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	// Bob signs the message and claims that alice sent it.
	forger, err := NewSender(impersonator{bob, alice.Key()}, rand.Reader, func() time.Time { return testTime })
	must(t, err)
	raw, err := sealOne(forger, e, "x", []byte("I resign"))
	must(t, err)
	_, err = e.Open(alice.Key(), "x", raw, nil)
	wantCode(t, err, bus.Unauthenticated, "a message in another's name")
	if err != nil && !strings.Contains(err.Error(), "by another member") {
		t.Errorf("it was refused for another reason: %v", err)
	}
}

// Messages that are sealed together can be opened alone and in any order. Another member
// can neither change one nor take the place of one, even for a reader who has already
// verified their common signature.
func TestSealedTogether(t *testing.T) {
	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	s := newTestSender(t, alice)
	counted := uint64(0)
	for n := 1; n <= MaxBatchSize; n++ {
		var messages []Plaintext
		for i := range n {
			messages = append(messages, Plaintext{fmt.Sprint("t", i), fmt.Append(nil, "message ", i)})
		}
		sealed, err := s.Seal(e, messages...)
		must(t, err)
		known := new(SignatureCache)
		for i := range slices.Backward(messages) {
			for _, k := range []*SignatureCache{nil, known} {
				m, err := e.Open(alice.Key(), messages[i].Topic, sealed[i], k)
				must(t, err)
				if !bytes.Equal(m.Payload, messages[i].Payload) || m.Counter != counted+uint64(i)+1 {
					t.Fatalf("message %d of %d opens as %+v", i, n, m)
				}
			}
			other := sealed[(i+1)%n]
			for what, change := range map[string]func(plain []byte) []byte{
				"another payload": func(p []byte) []byte { return append(p, '!') },
				"no path":         func(p []byte) []byte { return append(p[:64:64], 1) },
				"a cut path":      func(p []byte) []byte { return append(p[:64:64], 31) },
				"no node":         func(p []byte) []byte { return append(p[:64:64], 0) },
				"a deep node":     func(p []byte) []byte { return append(append(p[:64:64], 32), make([]byte, 160)...) },
				"another place":   func(p []byte) []byte { p[64] ^= 1; return p },
				"another one's path": func([]byte) []byte {
					return reencrypt(t, e, alice.Key(), messages[(i+1)%n].Topic, other, nil)
				},
			} {
				if n == 1 && what == "another one's path" {
					continue
				}
				raw := reencrypt(t, e, alice.Key(), messages[i].Topic, sealed[i], change)
				if _, err := e.Open(alice.Key(), messages[i].Topic, raw, known); err == nil {
					t.Errorf("message %d of %d opens with %s", i, n, what)
				}
			}
		}
		counted += uint64(n)
	}
	_, err := s.Seal(e, make([]Plaintext, MaxBatchSize+1)...)
	wantCode(t, err, bus.Internal, "too many together")
}

// reencrypt decrypts a message as a member can, and encrypts it again after a change.
// Without a change it returns the plaintext.
func reencrypt(t *testing.T, e Epoch, from bus.UserKey, topic string, raw []byte, change func([]byte) []byte) []byte {
	t.Helper()
	key := e.Key.Derive("message-key", e.Roster.Room, e.Roster.Epoch)
	aead, err := chacha20poly1305.NewX(key[:])
	must(t, err)
	header := raw[:headerSize:headerSize]
	nonce := header[headerSize-chacha20poly1305.NonceSizeX:]
	data := messageAssociatedData(e.Roster, from, topic, header)
	plain, err := aead.Open(nil, nonce, raw[headerSize:], data)
	must(t, err)
	if change == nil {
		return plain
	}
	return aead.Seal(header, nonce, change(plain), data)
}

type impersonator struct {
	testUser
	name bus.UserKey
}

func (i impersonator) Key() bus.UserKey { return i.name }

// The tracker must refuse a repeated message, and report missing and late ones.
func TestTracker(t *testing.T) {
	alice, bob := newTestUser(t, "alice").Key(), newTestUser(t, "bob").Key()
	tr := NewTracker()
	see := func(who bus.UserKey, session byte, n uint64) (Order, error) {
		return tr.Observe(who, Message{Session: Session{session}, Counter: n, SentAt: testTime.Add(time.Duration(n) * time.Second)})
	}
	steps := []struct {
		n    uint64
		want Order
		code bus.Code
	}{
		{7, Order{}, ""}, // joined late: nothing is missing
		{8, Order{}, ""},
		{8, Order{}, bus.Conflict},
		{7, Order{}, bus.Conflict},
		{11, Order{Missing: 2}, ""},
		{10, Order{Late: true}, ""},
		{10, Order{}, bus.Conflict},
		{9, Order{Late: true}, ""},
		{11, Order{}, bus.Conflict},
		{12, Order{}, ""},
		{12 + windowSize, Order{Missing: windowSize - 1}, ""},
		{12, Order{}, bus.Conflict}, // outside the window: cannot be told from a replay
		{13, Order{Late: true}, ""},
		{12 + 10*windowSize, Order{Missing: 9*windowSize - 1}, ""},
		{13 + 9*windowSize, Order{Late: true}, ""},
		{13 + 9*windowSize, Order{}, bus.Conflict},
		{5, Order{}, bus.Conflict},
	}
	for _, s := range steps {
		got, err := see(alice, 1, s.n)
		if bus.CodeOf(err) != s.code || got != s.want {
			t.Fatalf("message %d: %+v, %v, want %+v, %q", s.n, got, err, s.want, s.code)
		}
	}
	if _, err := see(alice, 2, 8); err != nil {
		t.Error("another session counts by itself:", err)
	}
	if _, err := see(bob, 1, 8); err != nil {
		t.Error("another sender counts by themselves:", err)
	}
}

// The tracker forgets old sessions of a sender with many sessions. It must still
// refuse their messages.
func TestTrackerRejectsEvictedSessions(t *testing.T) {
	alice := newTestUser(t, "alice").Key()
	tr := NewTracker()
	at := func(i int) Message {
		return Message{Session: Session{byte(i), byte(i >> 8)}, Counter: 1, SentAt: testTime.Add(time.Duration(i) * time.Second)}
	}
	for i := range 3 * maxSessions {
		_, err := tr.Observe(alice, at(i))
		must(t, err)
	}
	if n := len(tr.senders[alice].windows); n > maxSessions {
		t.Errorf("%d sessions are remembered", n)
	}
	for i := range 3 * maxSessions {
		_, err := tr.Observe(alice, at(i))
		wantCode(t, err, bus.Conflict, fmt.Sprintf("session %d once more", i))
	}
}

// Two users must see the same number. With another user they must see another number.
func TestFingerprints(t *testing.T) {
	a := newTestUser(t, "alice").Key()
	b := newTestUser(t, "bob").Key()
	c := newTestUser(t, "mallory").Key()
	if UserFingerprint(a, b) != UserFingerprint(b, a) || UserFingerprint(a, b) == UserFingerprint(a, c) {
		t.Error("the numbers of users are wrong")
	}
	if n := UserFingerprint(a, b); len(strings.Fields(n)) != 8 || len(n) != 47 {
		t.Errorf("the number is %q", n)
	}
}

// Formatting a key must not reveal it.
func TestKeyIsNotPrinted(t *testing.T) {
	k := keyFrom("secret")
	e := Epoch{Key: k}
	for _, verb := range []string{"%v", "%+v", "%#v", "%x", "%s", "%d"} {
		if s := fmt.Sprintf(verb, k) + fmt.Sprintf(verb, e); strings.Contains(s, fmt.Sprintf("%x", k[:4])) ||
			strings.Contains(s, fmt.Sprint(k[0], " ", k[1])) {
			t.Errorf("%s prints the key: %s", verb, s)
		}
	}
}

// recordingSigner is a person who records all bytes that they sign.
type recordingSigner struct {
	testUser
	all *[][]byte
}

func (s recordingSigner) Sign(b []byte) ([]byte, error) {
	*s.all = append(*s.all, bytes.Clone(b))
	return s.testUser.Sign(b)
}

// The bytes of each kind of signature must begin differently, and never look like the
// nonce of a server. Otherwise a server could send a roster as a nonce and get it
// signed.
func TestNothingSignedIsANonce(t *testing.T) {
	var all [][]byte
	alice := recordingSigner{newTestUser(t, "alice"), &all}
	_, err := alice.private.Bind(alice, testTime)
	must(t, err)
	k := keyFrom("k")
	r, err := Roster{
		Room: "ops", Epoch: 1, CreatedAt: testTime, Commitment: k.Commitment("ops", 1),
		Members: []Member{alice.asMember(bus.Owner)},
	}.Sign(alice)
	must(t, err)
	_, err = SealEnvelope(alice, r, k, alice.Key(), alice.public)
	must(t, err)
	_, err = Appoint(alice, "ops", 2, r.Hash(), alice.Key())
	must(t, err)
	s, err := NewSender(alice, rand.Reader, func() time.Time { return testTime })
	must(t, err)
	_, err = sealOne(s, Epoch{r, k}, "x", nil)
	must(t, err)
	if len(all) != 5 {
		t.Fatalf("%d signatures, want one of each kind", len(all))
	}
	for i, b := range all {
		begin, _, ended := bytes.Cut(b, []byte{0})
		if bus.IsServerNonce(b) || !ended || !strings.HasPrefix(string(begin), "unibus/v1/") {
			t.Errorf("signature %d is over %q", i, b[:min(len(b), 40)])
		}
		for j, other := range all {
			if i != j && bytes.HasPrefix(other, append(begin, 0)) {
				t.Errorf("signatures %d and %d begin alike", i, j)
			}
		}
	}
}

// vectors contains an example of every byte format, for authors of other
// implementations.
type vectors struct {
	Note  string                `json:"note"`
	Users map[string]vectorUser `json:"users"`

	RoomKeys    []vectorKey      `json:"room_keys"`
	Rosters     []vectorRoster   `json:"rosters"`
	Appointment vectorSigned     `json:"appointment"`
	Envelopes   []vectorEnvelope `json:"envelopes"`
	Messages    []vectorMessage  `json:"messages"`
	Files       []vectorOfFile   `json:"files"`
	UserNumber  string           `json:"user_number_alice_bob"`
	RoomNumber  string           `json:"room_number_epoch_2"`
}

type vectorUser struct {
	Seed           string            `json:"seed"`
	SignPub        string            `json:"sign_pub"`
	EncryptionSeed []byte            `json:"encryption_seed"` // derived for n = 1
	EncryptionKey  bus.EncryptionKey `json:"encryption_key"`
	SignedBytes    []byte            `json:"signed_bytes"`
	KeyHash        Hash              `json:"key_hash"`
}

type vectorKey struct {
	Room       bus.RoomID `json:"room"`
	Epoch      uint64     `json:"epoch"`
	Key        []byte     `json:"key"`
	Commitment Hash       `json:"commitment"`
	MessageKey []byte     `json:"message_key"`
}

type vectorRoster struct {
	What   string `json:"what"`
	Roster []byte `json:"roster"`
	Hash   Hash   `json:"hash"`
}

type vectorSigned struct {
	SignedBytes []byte `json:"signed_bytes"`
	Signature   []byte `json:"signature"`
}

type vectorEnvelope struct {
	Epoch    uint64 `json:"epoch"`
	From     string `json:"from"`
	To       string `json:"to"`
	Context  []byte `json:"context"`
	Envelope []byte `json:"envelope"`
	Opens    []byte `json:"opens_to"`
}

type vectorMessage struct {
	Epoch   uint64 `json:"epoch"`
	Sender  string `json:"sender"`
	Topic   string `json:"topic"`
	Payload []byte `json:"payload"`
	Session []byte `json:"session"`
	Counter uint64 `json:"counter"`
	SentAt  int64  `json:"sent_at"` // Unix milliseconds
	Nonce   []byte `json:"nonce"`
	AD      []byte `json:"associated_data"`
	Message []byte `json:"message"`
}

type vectorOfFile struct {
	Epoch     uint64 `json:"epoch"`
	Sender    string `json:"sender"`
	Name      string `json:"name"`
	Content   []byte `json:"content"`
	Salt      []byte `json:"salt"`
	CreatedAt int64  `json:"created_at"` // Unix milliseconds
	FileKey   []byte `json:"file_key"`   // of the epoch
	Data      []byte `json:"data"`
	File      []byte `json:"file"`
}

const vectorFile = "testdata/vectors.json"

// The formats must not change: the recorded examples must still be read, and written
// byte for byte. UNIBUS_UPDATE=1 records new ones.
func TestVectors(t *testing.T) {
	made := makeVectors(t)
	if os.Getenv("UNIBUS_UPDATE") != "" {
		out, err := json.MarshalIndent(made, "", " ")
		must(t, err)
		must(t, os.MkdirAll("testdata", 0o755))
		must(t, os.WriteFile(vectorFile, append(out, '\n'), 0o644))
	}
	raw, err := os.ReadFile(vectorFile)
	must(t, err)
	var have vectors
	must(t, json.Unmarshal(raw, &have))

	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	people := map[string]testUser{"alice": alice, "bob": bob}
	var rosters []*Roster
	for _, v := range have.Rosters {
		r, err := ParseRoster(v.Roster)
		must(t, err)
		if r.Hash() != v.Hash || !bytes.Equal(r.Bytes(), v.Roster) {
			t.Errorf("roster %q has changed", v.What)
		}
		rosters = append(rosters, r)
	}
	for _, v := range have.Envelopes {
		r := rosters[v.Epoch-1]
		k, err := OpenEnvelope(v.Envelope, people[v.To].private, r, r)
		must(t, err)
		if !bytes.Equal(k[:], v.Opens) {
			t.Errorf("the envelope for %s opens to another key", v.To)
		}
	}
	for _, v := range have.Messages {
		e := Epoch{rosters[v.Epoch-1], Key(have.RoomKeys[v.Epoch-1].Key)}
		m, err := e.Open(people[v.Sender].Key(), v.Topic, v.Message, nil)
		must(t, err)
		if !bytes.Equal(m.Payload, v.Payload) || m.Counter != v.Counter || m.SentAt.UnixMilli() != v.SentAt ||
			!bytes.Equal(m.Session[:], v.Session) {
			t.Errorf("%+v was read where %+v was written", m, v)
		}
	}
	for _, v := range have.Files {
		e := Epoch{rosters[v.Epoch-1], Key(have.RoomKeys[v.Epoch-1].Key)}
		got, f, err := decryptFile(e, bus.BlobName(v.Name), v.File, 1000)
		must(t, err)
		if !bytes.Equal(got, v.Content) || f.Sender != people[v.Sender].Key() || f.CreatedAt.UnixMilli() != v.CreatedAt {
			t.Errorf("%+v was read where %+v was written", f, v)
		}
	}
	// HPKE uses its own randomness, so each envelope is different.
	for i := range made.Envelopes {
		made.Envelopes[i].Envelope = have.Envelopes[i].Envelope
	}
	a, _ := json.Marshal(made)
	b, _ := json.Marshal(have)
	if !bytes.Equal(a, b) {
		t.Errorf("the formats have changed:\n%s\nwant\n%s", a, b)
	}
}

// Messages of a build before the first release, whose signature covers one message alone, open
// as they did. A member who signs one cannot name another as its sender.
func TestBeforeFirstRelease(t *testing.T) {
	var now, before vectors
	for file, to := range map[string]*vectors{vectorFile: &now, "testdata/before.json": &before} {
		raw, err := os.ReadFile(file)
		must(t, err)
		must(t, json.Unmarshal(raw, to))
	}
	if len(before.Messages) != 3 {
		t.Fatalf("%d messages", len(before.Messages))
	}
	for _, v := range before.Messages {
		r, err := ParseRoster(now.Rosters[v.Epoch-1].Roster)
		must(t, err)
		e := Epoch{r, Key(now.RoomKeys[v.Epoch-1].Key)}
		m, err := e.Open(newTestUser(t, v.Sender).Key(), v.Topic, v.Message, nil)
		must(t, err)
		if !bytes.Equal(m.Payload, v.Payload) || m.Counter != v.Counter {
			t.Errorf("%+v was read where %+v was written", m, v)
		}
	}

	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	header := append([]byte{messageVersion}, make([]byte, headerSize-1)...)
	header[8], header[32] = 1, 1 // epoch and counter
	data := messageAssociatedData(e.Roster, alice.Key(), "disk", header)
	forged, err := bob.Sign(append(bytes.Clone(data), "full"...))
	must(t, err)
	key := e.Key.Derive("message-key", "ops", 1)
	aead, err := chacha20poly1305.NewX(key[:])
	must(t, err)
	raw := aead.Seal(header, header[headerSize-chacha20poly1305.NonceSizeX:], append(forged, "full"...), data)
	_, err = e.Open(alice.Key(), "disk", raw, nil)
	wantCode(t, err, bus.Invalid, "in the name of another member")
}

func makeVectors(t *testing.T) vectors {
	alice, bob, root := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "root")
	v := vectors{Note: "See docs/design/encryption.md. Bytes are base64, hashes and sign_pub hex.", Users: map[string]vectorUser{}}
	for name, p := range map[string]testUser{"alice": alice, "bob": bob, "root": root} {
		seed, err := p.Derive(appendU64([]byte(domainIdentity), 1))
		must(t, err)
		v.Users[name] = vectorUser{
			Seed: p.seed, SignPub: p.Key().Hex(), EncryptionSeed: seed[:], EncryptionKey: p.public,
			SignedBytes: p.public.SignedBytes(p.Key()), KeyHash: HashOf(p.public.Public),
		}
	}
	e1 := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	e2 := newTestEpoch(t, alice, e1.Roster, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	a, err := Appoint(root, "ops", 3, e2.Roster.Hash(), bob.Key())
	must(t, err)
	k3 := keyFrom("key ops 3")
	next := Roster{
		Room: "ops", Epoch: 3, Previous: e2.Roster.Hash(), CreatedAt: testTime,
		Commitment: k3.Commitment("ops", 3), Appointed: a, Members: []Member{bob.asMember(bus.Owner)},
	}
	r3, err := next.Sign(bob)
	must(t, err)
	v.Appointment = vectorSigned{appointmentBytes("ops", 3, e2.Roster.Hash(), bob.Key()), a.Signature}
	epochs := []Epoch{e1, e2, {r3, k3}}
	for i, what := range []string{"the first, by the creator alice", "the second", "the third: bob, whom root appointed"} {
		e := epochs[i]
		mk := e.Key.Derive("message-key", "ops", e.Roster.Epoch)
		v.Rosters = append(v.Rosters, vectorRoster{what, e.Roster.Bytes(), e.Roster.Hash()})
		v.RoomKeys = append(v.RoomKeys, vectorKey{"ops", e.Roster.Epoch, e.Key[:], e.Roster.Commitment, mk[:]})
	}
	for _, c := range []struct {
		e        Epoch
		from, to testUser
		names    [2]string
	}{
		{e1, alice, bob, [2]string{"alice", "bob"}},
		{e2, alice, alice, [2]string{"alice", "alice"}},
		{Epoch{r3, k3}, bob, bob, [2]string{"bob", "bob"}},
	} {
		raw, err := SealEnvelope(c.from, c.e.Roster, c.e.Key, c.to.Key(), c.to.public)
		must(t, err)
		m, _ := c.e.Roster.Member(c.to.Key())
		v.Envelopes = append(v.Envelopes,
			vectorEnvelope{
				c.e.Roster.Epoch, c.names[0], c.names[1], envelopeContext(c.e.Roster, m, c.from.Key()), raw,
				c.e.Key[:],
			})
	}
	random := bytes.NewReader(bytes.Repeat([]byte("0123456789abcdef"), 64))
	s, err := NewSender(bob, random, func() time.Time { return testTime })
	must(t, err)
	for i, payload := range []string{"full", "", "disk sda is full \u2014 90 %"} {
		e, topic := epochs[i%2], []string{"disk", "a", "disk.sda"}[i]
		raw, err := sealOne(s, e, topic, []byte(payload))
		must(t, err)
		v.Messages = append(v.Messages, vectorMessage{
			Epoch: e.Roster.Epoch, Sender: "bob", Topic: topic, Payload: []byte(payload), Session: s.session[:], Counter: uint64(i + 1),
			SentAt: testTime.UnixMilli(), Nonce: slices.Clone(raw[41:65]),
			AD: messageAssociatedData(e.Roster, bob.Key(), topic, raw[:headerSize]), Message: raw,
		})
	}
	plain := []Plaintext{{"disk", []byte("first of three")}, {"disk.sda", []byte("second")}, {"disk", nil}}
	together, err := s.Seal(e2, plain...)
	must(t, err)
	for i, raw := range together {
		v.Messages = append(v.Messages, vectorMessage{
			Epoch: 2, Sender: "bob", Topic: plain[i].Topic, Payload: plain[i].Payload, Session: s.session[:], Counter: uint64(i + 4),
			SentAt: testTime.UnixMilli(), Nonce: slices.Clone(raw[41:65]),
			AD: messageAssociatedData(e2.Roster, bob.Key(), plain[i].Topic, raw[:headerSize]), Message: raw,
		})
	}
	for i, content := range [][]byte{[]byte("in case of fire"), nil} {
		e, name := epochs[i], []bus.BlobName{"runbook.txt", "empty"}[i]
		f, err := NewFile(e, bob, name, random, testTime)
		must(t, err)
		raw, err := io.ReadAll(f.Encrypt(bytes.NewReader(content)))
		must(t, err)
		key := e.Key.Derive("file-key", "ops", e.Roster.Epoch)
		v.Files = append(v.Files, vectorOfFile{
			Epoch: e.Roster.Epoch, Sender: "bob", Name: string(name), Content: content, Salt: slices.Clone(raw[41:73]),
			CreatedAt: testTime.UnixMilli(), FileKey: key[:], Data: f.associatedData, File: raw,
		})
	}
	v.UserNumber, v.RoomNumber = UserFingerprint(alice.Key(), bob.Key()), RoomFingerprint(e2.Roster)
	return v
}

func addFuzzSeeds(f *testing.F, pick func(vectors) [][]byte) {
	raw, err := os.ReadFile(vectorFile)
	must(f, err)
	var v vectors
	must(f, json.Unmarshal(raw, &v))
	for _, b := range pick(v) {
		f.Add(b)
	}
}

// An accepted roster must have only one encoding.
func FuzzRoster(f *testing.F) {
	addFuzzSeeds(f, func(v vectors) (out [][]byte) {
		for _, r := range v.Rosters {
			out = append(out, r.Roster)
		}
		return out
	})
	f.Fuzz(func(t *testing.T, raw []byte) {
		r, err := ParseRoster(raw)
		if err != nil {
			return
		}
		if again := r.signedBytes(); !bytes.Equal(again, raw[:len(raw)-64]) {
			t.Errorf("%s is spelt in two ways", base64.StdEncoding.EncodeToString(raw))
		}
	})
}

// Only the original envelope may open.
func FuzzEnvelope(f *testing.F) {
	alice, bob := newTestUser(f, "alice"), newTestUser(f, "bob")
	e := newTestEpoch(f, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	var good []byte
	addFuzzSeeds(f, func(v vectors) [][]byte { good = v.Envelopes[0].Envelope; return [][]byte{good} })
	f.Fuzz(func(t *testing.T, raw []byte) {
		if _, err := OpenEnvelope(raw, bob.private, e.Roster, e.Roster); (err == nil) != bytes.Equal(raw, good) {
			t.Errorf("%x opens: %v", raw, err)
		}
	})
}

// Only the original message may open.
func FuzzMessage(f *testing.F) {
	alice, bob := newTestUser(f, "alice"), newTestUser(f, "bob")
	e := newTestEpoch(f, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	var good []byte
	addFuzzSeeds(f, func(v vectors) [][]byte { good = v.Messages[0].Message; return [][]byte{good} })
	f.Fuzz(func(t *testing.T, raw []byte) {
		if _, err := e.Open(bob.Key(), "disk", raw, nil); (err == nil) != bytes.Equal(raw, good) {
			t.Errorf("%x opens: %v", raw, err)
		}
	})
}

func BenchmarkSealEnvelope(b *testing.B) {
	alice, bob := newTestUser(b, "alice"), newTestUser(b, "bob")
	e := newTestEpoch(b, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	for b.Loop() {
		if _, err := SealEnvelope(alice, e.Roster, e.Key, bob.Key(), bob.public); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkMessage(b *testing.B) {
	alice, bob := newTestUser(b, "alice"), newTestUser(b, "bob")
	e := newTestEpoch(b, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	s, payload := newTestSender(b, bob), make([]byte, 256)
	raw, err := sealOne(s, e, "disk", payload)
	must(b, err)
	b.Run("seal", func(b *testing.B) {
		for b.Loop() {
			_, _ = sealOne(s, e, "disk", payload)
		}
	})
	b.Run("open", func(b *testing.B) {
		for b.Loop() {
			_, _ = e.Open(bob.Key(), "disk", raw, nil)
		}
	})
}

// Data from a later release is reported as newer, not as forged or damaged. Unencrypted text is not mistaken for such
// data.
func TestNewerVersions(t *testing.T) {
	for what, read := range map[string]func(version byte) error{
		"message":  func(v byte) error { _, err := MessageEpoch(bytes.Repeat([]byte{v}, 400)); return err },
		"envelope": func(v byte) error { _, err := EnvelopeKeyNumber(bytes.Repeat([]byte{v}, EnvelopeSize+1)); return err },
		"file": func(v byte) error {
			_, err := NewOpener("x", io.Discard, nil).Write(bytes.Repeat([]byte{v}, 400))
			return err
		},
		"roster": func(v byte) error {
			_, err := ParseRoster(fmt.Appendf(nil, "unibus/v%d/roster\x00%0200d", v, 0))
			return err
		},
	} {
		if err := read(2); bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), "newer release") {
			t.Errorf("%s of version 2: %v", what, err)
		}
		if err := read('h'); bus.CodeOf(err) == bus.Conflict || err == nil {
			t.Errorf("%s that begins with a letter: %v", what, err)
		}
	}
}

package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
)

// villain plays servers that an attacker controls. It has everything that clients
// send, and can answer anything. By default it answers like real servers.
type villain struct {
	*httptest.Server

	mu        sync.Mutex
	creator   bus.UserKey
	users     map[bus.UserKey]*bus.MemberKey // all users, also those in no room, as the servers describe them
	members   map[bus.UserKey]bus.RoomRole
	rosters   []*seal.Roster
	raw       [][]byte
	envelopes map[string][]byte
	required  bool
	files     map[string][]byte // by path

	lie    func(caller bus.UserKey, k *bus.RoomKeys) // changes the keys of the room in an answer; may be nil
	swap   func([]bus.MemberKey) []bus.MemberKey     // changes the members in an answer; may be nil
	before func(r *http.Request)                     // called before each request is processed; may be nil
	after  func(r *http.Request)                     // called when the answer is decided, and before it is sent; may be nil
	asked  atomic.Int64                              // number of requests
}

func newVillain(t testing.TB) *villain {
	v := &villain{users: map[bus.UserKey]*bus.MemberKey{}, members: map[bus.UserKey]bus.RoomRole{}, envelopes: map[string][]byte{}, files: map[string][]byte{}}
	v.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil { // the client has given up
			return
		}
		who, digest, err := sig.VerifyStream(r, []string{r.Host}, time.Now())
		if err != nil || digest != sig.DigestOf(body) {
			t.Errorf("%s %s is not what was signed: %v", r.Method, r.URL, err)
		}
		v.asked.Add(1)
		if v.before != nil {
			v.before(r)
		}
		v.set(func() { v.answer(w, r, who.Key, body) })
		if v.after != nil {
			v.after(r)
		}
	}))
	t.Cleanup(v.Close)
	return v
}

func (v *villain) answer(w http.ResponseWriter, r *http.Request, caller bus.UserKey, body []byte) {
	say := func(doc any) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(doc)
	}
	me := v.users[caller]
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	switch {
	case strings.Contains(path, "/blobs/") && r.Method == http.MethodPut:
		v.files[path] = body
		say(bus.BlobChange{})
	case strings.Contains(path, "/blobs/"):
		w.Header().Set("ETag", `"1"`)
		w.Header().Set("Content-Length", strconv.Itoa(len(v.files[path])))
		w.Header().Set("Repr-Digest", sig.DigestOf(v.files[path]).Field())
		_, _ = w.Write(v.files[path])
	case path == "rooms":
		say(map[string]any{"rooms": []map[string]any{{"room": "ops", "encrypted": true, "status": bus.RoomActive}}})
	case path == "rooms/ops", path == "rooms/open":
		say(map[string]any{"room": map[string]any{"room": path[6:], "encrypted": path == "rooms/ops"}})
	case path == "me":
		say(map[string]any{"user": bus.UserDetail{UserInfo: bus.UserInfo{SignPub: caller, Handle: me.Handle}, EncryptionKey: me.EncryptionKey, Rooms: []bus.RoomGrant{{Room: "ops", Encrypted: true}}}})
	case path == "me/encryption-key":
		me.EncryptionKey = &bus.EncryptionKey{}
		_ = json.Unmarshal(body, me.EncryptionKey)
		proven(w, r)
	case strings.HasPrefix(path, "users/"):
		for k, u := range v.users {
			if string(u.Handle) == strings.TrimPrefix(path, "users/") {
				say(map[string]any{"user": bus.UserDetail{UserInfo: bus.UserInfo{SignPub: k, Handle: u.Handle}, EncryptionKey: u.EncryptionKey}})
				return
			}
		}
		writeProblem(w, http.StatusNotFound, bus.NotFound, "no user", "")
	case strings.HasPrefix(path, "rooms/ops/members/"):
		k, _ := bus.ParseUserKey(strings.TrimPrefix(path, "rooms/ops/members/"))
		var in struct{ Role bus.RoomRole }
		_ = json.Unmarshal(body, &in)
		v.members[k] = in.Role
		proven(w, r)
	case path == "rooms/ops/encryption-keys":
		list := []bus.MemberKey{}
		for k, role := range v.members {
			u := *v.users[k]
			u.Role = role
			list = append(list, u)
		}
		if v.swap != nil {
			list = v.swap(list)
		}
		say(map[string]any{"room": "ops", "members": list})
	case path == "rooms/ops/keys":
		after, _ := strconv.Atoi(r.URL.Query().Get("after"))
		if former, err := bus.ParseUserKey(r.URL.Query().Get("former")); err == nil {
			caller = former
		}
		k := bus.RoomKeys{Room: "ops", Creator: v.creator, Epoch: uint64(len(v.raw)), RekeyRequired: v.required || len(v.raw) == 0}
		for i := after; i < len(v.raw); i++ {
			k.Epochs = append(k.Epochs, bus.RoomEpoch{Epoch: uint64(i + 1), Roster: v.raw[i], Envelope: v.envelopes[slot(uint64(i+1), caller)]})
		}
		if v.lie != nil {
			v.lie(caller, &k)
		}
		say(map[string]any{"keys": k})
	case path == "rooms/ops/epochs":
		var in struct {
			Roster    []byte
			Envelopes [][]byte
		}
		_ = json.Unmarshal(body, &in)
		roster, err := seal.ParseRoster(in.Roster)
		if err != nil || roster.Epoch != uint64(len(v.raw)+1) {
			writeProblem(w, http.StatusConflict, bus.Conflict, "somebody else was faster", "")
			return
		}
		v.take(roster, in.Envelopes)
		proven(w, r)
	case strings.HasPrefix(path, "rooms/ops/keys/"):
		k, _ := bus.ParseUserKey(strings.TrimPrefix(path, "rooms/ops/keys/"))
		var in struct{ Envelopes []bus.GrantedKey }
		_ = json.Unmarshal(body, &in)
		for _, g := range in.Envelopes {
			v.envelopes[slot(g.Epoch, k)] = g.Envelope
		}
		proven(w, r)
	default:
		writeProblem(w, http.StatusNotFound, bus.NotFound, "no such route "+path, "")
	}
}

func slot(epoch uint64, k bus.UserKey) string { return fmt.Sprint(epoch, " ", k) }

func (v *villain) take(r *seal.Roster, envelopes [][]byte) {
	v.rosters, v.raw, v.required = append(v.rosters, r), append(v.raw, r.Bytes()), false
	for i, m := range r.Members {
		v.envelopes[slot(r.Epoch, m.User)] = envelopes[i]
	}
}

// set changes the state of the servers, or how they answer.
func (v *villain) set(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f()
}

// sealed is a user of encrypted rooms.
type sealed struct {
	*sig.Identity
	keys   *Keys
	trust  TrustStore
	name   string
	now    func() time.Time
	mu     sync.Mutex
	alerts []Alert
}

func (v *villain) user(t testing.TB, name string) *sealed {
	t.Helper()
	s := &sealed{Identity: newIdentity(t), name: name, trust: MemoryTrust()}
	v.set(func() { v.users[s.Key()] = &bus.MemberKey{SignPub: s.Key(), Handle: bus.Handle(name)} })
	s.start(t, v)
	if _, err := s.keys.Announce(t.Context()); err != nil {
		t.Fatal(err)
	}
	return s
}

// start starts a new program of the user, which has only the stored Trust of the one
// before.
func (s *sealed) start(t testing.TB, v *villain) {
	t.Helper()
	pool := x509.NewCertPool()
	pool.AddCert(v.Certificate())
	api, err := New(Config{URLs: []string{v.URL}, TLS: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, Identity: s.Identity})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(api.Close)
	s.now = func() time.Time { return time.Now() }
	s.keys, err = NewKeys(KeysConfig{
		API: api, Identity: s.Identity, Trust: s.trust, Now: func() time.Time { return s.now() },
		OnAlert: func(a Alert) { s.mu.Lock(); defer s.mu.Unlock(); s.alerts = append(s.alerts, a) },
	})
	if err != nil {
		t.Fatal(err)
	}
}

// later moves the user's clock forward.
func (s *sealed) later(d time.Duration) {
	was := s.now()
	s.now = func() time.Time { return was.Add(d) }
}

func (s *sealed) alarms() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.alerts)
}

func (s *sealed) seal(t testing.TB, text string) ([]byte, error) {
	t.Helper()
	raw, err := s.keys.of("ops").seal(t.Context(), seal.Plain{Topic: "disk", Payload: []byte(text)})
	if err != nil {
		return nil, err
	}
	return raw[0], nil
}

// company returns a room with the owners alice and carol, and the writer bob.
func company(t testing.TB) (v *villain, alice, bob, carol *sealed) {
	t.Helper()
	v = newVillain(t)
	alice, bob, carol = v.user(t, "alice"), v.user(t, "bob"), v.user(t, "carol")
	v.set(func() { v.creator, v.members[alice.Key()] = alice.Key(), bus.Owner })
	fine(t, alice.rekey(t, RekeyOptions{}))
	for who, role := range map[string]bus.RoomRole{"bob": bus.Writer, "carol": bus.Owner} {
		if _, _, err := alice.keys.AddMember(t.Context(), "ops", who, role); err != nil {
			t.Fatal(err)
		}
	}
	return v, alice, bob, carol
}

func (s *sealed) rekey(t testing.TB, o RekeyOptions) error {
	_, err := s.keys.Rekey(t.Context(), "ops", o)
	return err
}

func fine(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func refused(t *testing.T, err error, code bus.Code, words string) {
	t.Helper()
	if bus.CodeOf(err) != code || !strings.Contains(err.Error(), words) {
		t.Fatalf("%v (%q), want %q with %q", err, bus.CodeOf(err), code, words)
	}
}

// An owner admits a user who is not yet a member. Another owner who is online then
// gives that user the key, with the role that the admission names. The admission works
// once, so a server cannot use it to bring back a removed user.
func TestKeysPromised(t *testing.T) {
	v, alice, _, carol := company(t)
	dave := v.user(t, "dave")
	word, err := alice.keys.Admission(t.Context(), "ops", dave.Key(), bus.Reader)
	fine(t, err)
	if _, err := dave.keys.Admission(t.Context(), "ops", dave.Key(), bus.Owner); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a stranger admits himself: %v", err)
	}
	v.set(func() {
		v.lie = func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Waiting = []bus.WaitingMember{{User: dave.Key(), Role: bus.Owner, Key: true, Admission: word}}
		}
	})
	line := func(present bool) bus.RoomRole {
		t.Helper()
		v.set(func() {
			delete(v.members, dave.Key())
			if v.required = !present; present {
				v.members[dave.Key()] = bus.Owner
			}
		})
		fine(t, carol.keys.Duty(t.Context(), "ops"))
		m, _ := v.rosters[len(v.rosters)-1].Member(dave.Key())
		return m.Role
	}
	for _, step := range []struct {
		present bool
		want    bus.RoomRole
	}{{true, bus.Reader}, {false, ""}, {true, ""}} {
		if got := line(step.present); got != step.want {
			t.Fatalf("with dave present %v he is %q in the roster, want %q", step.present, got, step.want)
		}
	}
}

// Whoever is no owner can make a member, and hears why that member gets no key. If the keys
// cannot be read, nobody becomes a member.
func TestKeysAdmit(t *testing.T) {
	v, alice, bob, _ := company(t)
	dave := v.user(t, "dave")
	done, err := bob.keys.Admit(t.Context(), "ops", "dave", bus.MemberGrant{Role: bus.Reader})
	fine(t, err)
	refused(t, done.Keyless, bus.Forbidden, "only an owner")
	v.set(func() {
		if v.members[dave.Key()] != bus.Reader {
			t.Errorf("dave is %q", v.members[dave.Key()])
		}
		delete(v.members, dave.Key())
		v.lie = func(bus.UserKey, *bus.RoomKeys) { panic(http.ErrAbortHandler) }
	})
	alice.later(2 * keysFresh)
	_, err = alice.keys.Admit(t.Context(), "ops", "dave", bus.MemberGrant{Role: bus.Reader})
	refused(t, err, bus.Unavailable, "")
	v.set(func() {
		if role, in := v.members[dave.Key()]; in {
			t.Errorf("dave is %q without an admission", role)
		}
	})
}

// Members of an encrypted room can read each other's messages. A new member can read
// messages from then on, and earlier ones if an owner grants it.
func TestKeys(t *testing.T) {
	v, alice, bob, carol := company(t)
	listen := bob.keys.of("ops").listen(true)
	for i := range 3 {
		raw, err := alice.seal(t, fmt.Sprint("message ", i))
		fine(t, err)
		if bytes.Contains(raw, []byte("message")) {
			t.Fatal("the message is not encrypted")
		}
		got, err := listen.open(t.Context(), alice.Key(), "disk", raw)
		fine(t, err)
		if string(got) != fmt.Sprint("message ", i) {
			t.Fatalf("%q was heard", got)
		}
	}
	if n := bob.alarms(); n != 0 {
		t.Fatalf("%d alarms without a cause: %+v", n, bob.alerts)
	}
	raw, err := alice.seal(t, "before dave")
	fine(t, err)
	dave := v.user(t, "dave")
	_, done, err := carol.keys.AddMember(t.Context(), "ops", "dave", bus.Reader)
	fine(t, err)
	if len(done.Changes) != 1 || done.Changes[0].User != dave.Key() || done.Members != 4 {
		t.Fatalf("%+v", done)
	}
	read := func() error {
		_, err := dave.keys.of("ops").listen(false).open(t.Context(), alice.Key(), "disk", raw)
		return err
	}
	refused(t, read(), bus.NotFound, "no key")
	if _, err := dave.keys.Grant(t.Context(), "ops", bob.Key(), 1); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a reader grants: %v", err)
	}
	n, err := carol.keys.Grant(t.Context(), "ops", dave.Key(), 1)
	fine(t, err)
	if n == 0 {
		t.Fatal("nothing was granted")
	}
	dave.later(2 * askAgain)
	fine(t, read())
	if _, err := dave.seal(t, "x"); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a reader writes: %v", err)
	}

	// Bob leaves. The next owner who is online makes a new key. Bob cannot open it
	// with his keys, whatever the servers give him.
	v.set(func() { delete(v.members, bob.Key()); v.required = true })
	fine(t, bob.keys.Duty(t.Context(), "ops")) // a writer must not make a key
	if v.required != true {
		t.Fatal("a writer made a key")
	}
	fine(t, carol.keys.Duty(t.Context(), "ops"))
	alice.later(2 * keysFresh)
	raw, err = alice.seal(t, "after bob")
	fine(t, err)
	v.set(func() {
		v.lie = func(caller bus.UserKey, k *bus.RoomKeys) {
			for i := range k.Epochs { // give bob the envelope of each other member
				for _, e := range v.envelopes {
					if caller == bob.Key() && k.Epochs[i].Envelope == nil {
						k.Epochs[i].Envelope = e
					}
				}
			}
		}
	})
	bob.later(2 * keysFresh)
	if _, err := listen.open(t.Context(), alice.Key(), "disk", raw); bus.CodeOf(err) != bus.NotFound {
		t.Fatalf("bob reads on: %v", err)
	}
	if _, err := bob.seal(t, "still there"); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("bob writes on: %v", err)
	}
}

// While no node has the key of a message in a durable room, the message waits, even
// for hours. It is not skipped, and OnMissed is called.
func TestKeysAreWaitedFor(t *testing.T) {
	_, alice, bob, _ := company(t)
	raw, err := alice.seal(t, "x")
	fine(t, err)
	synctest.Test(t, func(t *testing.T) {
		api, err := New(Config{URLs: []string{"https://127.0.0.1:1"}, Identity: bob.Identity})
		fine(t, err)
		keys, err := NewKeys(KeysConfig{API: api, Identity: bob.Identity, Trust: MemoryTrust()})
		fine(t, err)
		conn := &Conn{cfg: DialConfig{OnMissed: func(bus.RoomID, error) {}}, tell: make(chan func(), 9)}
		h := &Hearing{room: &Room{conn: conn, id: "ops", durable: true}, ears: keys.of("ops").listen(false)}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := h.opened(ctx, Message{Room: "ops", Sender: alice.Key(), Topic: "disk", Data: raw}); ctx.Err() == nil || len(conn.tell) != 1 {
			t.Errorf("given up: %v; told %d times", err, len(conn.tell))
		}
		// An owner who cannot make the next key tries again soon.
		conn.cfg.Keys, conn.log, conn.rekey = keys, keys.cfg.Log, make(chan struct{}, 1)
		conn.duty(t.Context(), "ops")
		<-conn.rekey
	})
}

// While no node answers, a sender continues with the newest key, and asks the servers only
// once per keysAgain. After keysStale it sends nothing.
func TestSendersGoOnWithoutAnAnswer(t *testing.T) {
	v, alice, _, _ := company(t)
	v.before = func(*http.Request) { panic(http.ErrAbortHandler) }
	for _, d := range []time.Duration{2 * keysFresh, 2 * keysAgain} {
		alice.later(d)
		before := v.asked.Load()
		_, err := alice.seal(t, "x")
		fine(t, err)
		asked := v.asked.Load()
		for range 5 {
			_, err := alice.seal(t, "x")
			fine(t, err)
		}
		if n := v.asked.Load(); asked == before || n != asked {
			t.Errorf("asked %d times for the first message, and %d times for the others", asked-before, n-asked)
		}
	}
	alice.later(keysStale)
	_, err := alice.seal(t, "x")
	refused(t, err, bus.Unavailable, "no node answers")
}

// If an epoch was interrupted, an owner does not take it for a good one, and tries again
// until the room may have the next one.
func TestKeysInterrupted(t *testing.T) {
	v, alice, bob, _ := company(t)
	fine(t, bob.rekey(t, RekeyOptions{})) // it is good, so there is nothing to do
	alice.start(t, v)
	v.set(func() {
		v.lie = func(_ bus.UserKey, k *bus.RoomKeys) { k.Epochs[len(k.Epochs)-1].Envelope = nil }
	})
	refused(t, alice.keys.Duty(t.Context(), "ops"), bus.Unavailable, "is not there yet")
	v.set(func() { v.required = true })
	epochs := len(v.raw)
	v.before = func(r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/epochs") {
			v.set(func() { v.lie = nil })
		}
	}
	fine(t, alice.keys.Duty(t.Context(), "ops"))
	if len(v.raw) != epochs+1 {
		t.Error("no next epoch was made")
	}
}

// If two owners make the same epoch at the same time, one succeeds. The other one
// discards their own and continues with it, also if its keys arrive a moment later.
func TestKeysRace(t *testing.T) {
	v, alice, bob, carol := company(t)
	v.set(func() { delete(v.members, bob.Key()); v.required = true })
	before := len(v.raw)
	var both sync.WaitGroup
	arrived := make(chan struct{}, 2)
	ready := make(chan struct{})
	once := sync.OnceFunc(func() { close(ready) })
	v.before = func(r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/epochs") {
			if arrived <- struct{}{}; len(arrived) == 2 {
				once()
			}
			<-ready
		}
	}
	early := map[bus.UserKey]bool{}
	v.set(func() {
		v.lie = func(caller bus.UserKey, k *bus.RoomKeys) {
			if n := len(k.Epochs); len(v.raw) > before && n > 0 && !early[caller] {
				early[caller], k.Epochs[n-1].Envelope = true, nil
			}
		}
	})
	for _, s := range []*sealed{alice, carol} {
		both.Go(func() {
			if err := s.keys.Duty(context.Background(), "ops"); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
	if n := len(v.raw) - before; n != 1 {
		t.Fatalf("%d epochs were made", n)
	}
	raw, err := alice.seal(t, "x")
	fine(t, err)
	_, err = carol.keys.of("ops").listen(true).open(t.Context(), alice.Key(), "disk", raw)
	fine(t, err)
}

// The servers can neither add a member to an encrypted room nor make anybody its
// owner. Owners give no key to a user whom only the servers call a member.
func TestKeysNoGhost(t *testing.T) {
	v, alice, bob, carol := company(t)
	ghost := v.user(t, "ghost")
	v.set(func() {
		v.members[ghost.Key()], v.members[bob.Key()] = bus.Owner, bus.Owner
		v.required = true
	})
	fine(t, carol.keys.Duty(t.Context(), "ops"))
	fine(t, alice.rekey(t, RekeyOptions{Force: true}))
	newest := v.rosters[len(v.rosters)-1]
	if _, in := newest.Member(ghost.Key()); in {
		t.Fatal("a ghost is in the roster")
	}
	if m, _ := newest.Member(bob.Key()); m.Role != bus.Writer {
		t.Fatalf("bob was made %s", m.Role)
	}
	if v.envelopes[slot(newest.Epoch, ghost.Key())] != nil {
		t.Fatal("a ghost has an envelope")
	}

	// Every member refuses a member list that the ghost has signed, and raises an
	// alert.
	k, err := seal.NewKey(rand.Reader)
	fine(t, err)
	own := v.users[ghost.Key()].EncryptionKey
	forged := seal.Roster{
		Room: "ops", Epoch: newest.Epoch + 1, Previous: newest.Hash(), CreatedAt: time.Now(), Commitment: k.Commitment("ops", newest.Epoch+1),
		Members: append(slices.Clone(newest.Members), seal.Member{User: ghost.Key(), Role: bus.Owner, N: 1, Key: seal.HashOf(own.Public)}),
	}
	signed, err := forged.Sign(ghost)
	fine(t, err)
	var envelopes [][]byte
	for _, m := range signed.Members {
		e, err := seal.SealEnvelope(ghost, signed, k, m.User, *v.users[m.User].EncryptionKey)
		fine(t, err)
		envelopes = append(envelopes, e)
	}
	v.set(func() { v.take(signed, envelopes) })
	for _, s := range []*sealed{alice, bob, carol} {
		alarms := s.alarms()
		s.later(2 * keysFresh)
		_, err := s.seal(t, "x")
		refused(t, err, bus.Forbidden, "who was not an owner")
		if s.alarms() == alarms {
			t.Errorf("%s was silent", s.name)
		}
	}
}

// If the servers change the history of a room, a client that has seen the true one
// refuses it and sends nothing. This also holds after a restart.
func TestKeysServerForgets(t *testing.T) {
	v, alice, bob, carol := company(t)
	mallory := v.user(t, "mallory")
	fine(t, alice.rekey(t, RekeyOptions{Force: true}))
	for _, s := range []*sealed{alice, bob, carol} {
		if _, err := s.seal(t, "x"); err != nil {
			t.Fatal(err)
		}
	}
	n := len(v.raw)
	fork := func() [][]byte { // a second successor of epoch n-2, signed by a real owner
		before := v.rosters[n-2]
		k, err := seal.NewKey(rand.Reader)
		fine(t, err)
		r, err := seal.Roster{Room: "ops", Epoch: before.Epoch + 1, Previous: before.Hash(), CreatedAt: time.Now(), Commitment: k.Commitment("ops", before.Epoch+1), Members: before.Members}.Sign(carol)
		fine(t, err)
		return [][]byte{r.Bytes()}
	}()
	for name, c := range map[string]struct {
		lie   func(bus.UserKey, *bus.RoomKeys)
		words string
	}{
		"rolled back": {func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Epoch = uint64(n - 1)
			k.Epochs = slices.DeleteFunc(k.Epochs, func(e bus.RoomEpoch) bool { return e.Epoch >= uint64(n) })
		}, "an old state"},
		"gone": {func(_ bus.UserKey, k *bus.RoomKeys) { k.Epoch, k.Epochs = 0, nil }, "an old state"},
		"another branch": {func(_ bus.UserKey, k *bus.RoomKeys) {
			for i := range k.Epochs {
				if k.Epochs[i].Epoch == uint64(n) {
					k.Epochs[i].Roster = fork[0]
				}
			}
		}, "than before"},
		"another beginning": {func(_ bus.UserKey, k *bus.RoomKeys) {
			key, _ := seal.NewKey(rand.Reader)
			r, err := seal.Roster{
				Room: "ops", Epoch: 1, CreatedAt: time.Now(), Commitment: key.Commitment("ops", 1),
				Members: []seal.Member{{User: mallory.Key(), Role: bus.Owner, N: 1, Key: seal.HashOf(v.users[mallory.Key()].EncryptionKey.Public)}},
			}.Sign(mallory)
			fine(t, err)
			k.Creator, k.Epoch, k.Epochs, k.Next = mallory.Key(), 1, []bus.RoomEpoch{{Epoch: 1, Roster: r.Bytes()}}, 0
		}, ""},
		"epochs left out": {func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Epochs = slices.DeleteFunc(k.Epochs, func(e bus.RoomEpoch) bool { return e.Epoch == uint64(n) })
		}, "there are 0"},
		"epochs renamed": {func(_ bus.UserKey, k *bus.RoomKeys) {
			for i := range k.Epochs {
				k.Epochs[i].Epoch += 1000
			}
		}, "as that of epoch"},
	} {
		t.Run(name, func(t *testing.T) {
			v.set(func() { v.lie = c.lie })
			defer v.set(func() { v.lie = nil })
			s := bob
			s.start(t, v) // a new program, which has only its stored Trust
			alarms := s.alarms()
			_, err := s.seal(t, "secret")
			refused(t, err, bus.Forbidden, c.words)
			if s.alarms() == alarms {
				t.Error("it was silent")
			}
		})
	}
	bob.start(t, v)
	if _, err := bob.seal(t, "x"); err != nil {
		t.Fatalf("and when the servers are honest again: %v", err)
	}
	// A running program, which also has its own state, refuses as well.
	v.set(func() { v.lie = func(_ bus.UserKey, k *bus.RoomKeys) { k.Epoch, k.Epochs = uint64(n-1), nil } })
	alice.later(2 * keysFresh)
	_, err := alice.seal(t, "secret")
	refused(t, err, bus.Forbidden, "an old state")

	// After the restore of a backup, a user can accept the old state, and the room goes on
	// from there. It stays encrypted.
	v.set(func() { v.lie, v.raw, v.rosters = nil, v.raw[:n-1], v.rosters[:n-1] })
	for _, s := range []*sealed{alice, bob} {
		_, err := s.keys.Room(t.Context(), "ops")
		refused(t, err, bus.Forbidden, "an old state")
		fine(t, s.keys.ForgetRoom(t.Context(), "ops"))
		_, err = s.keys.encrypted("ops", false)
		refused(t, err, bus.Forbidden, "not encrypted, and it is")
		now, err := s.keys.Room(t.Context(), "ops")
		if fine(t, err); now.Epoch != uint64(n-1) || !now.HasKey {
			t.Errorf("%+v", now)
		}
	}
	fine(t, alice.rekey(t, RekeyOptions{Force: true}))
	bob.start(t, v)
	_, err = bob.seal(t, "x")
	fine(t, err)
	carol.later(2 * keysFresh)
	_, err = carol.seal(t, "x") // her program has another epoch n, whose messages nobody can read
	refused(t, err, bus.Forbidden, "than before")
	carol.start(t, v)
	_, err = carol.seal(t, "x") // she remembers another epoch n
	refused(t, err, bus.Forbidden, "history was changed")
}

// If the servers call a room unencrypted that the client remembers as encrypted, the
// client sends nothing in plaintext. This also holds after a restart.
func TestKeysServerCallsItPlain(t *testing.T) {
	v, alice, _, _ := company(t)
	alice.start(t, v)
	if is, err := alice.keys.encrypted("ops", true); err != nil || !is {
		t.Fatalf("an encrypted room: %t, %v", is, err)
	}
	_, err := alice.keys.encrypted("ops", false)
	refused(t, err, bus.Forbidden, "not encrypted, and it is")
	refused(t, (&Conn{cfg: DialConfig{Keys: alice.keys}}).inTheClear("ops"), bus.Forbidden, "not encrypted, and it is")
	if alice.alarms() != 2 {
		t.Errorf("%d alarms, want one for each attempt", alice.alarms())
	}
	for room, keys := range map[bus.RoomID]*Keys{"other": alice.keys, "ops": nil} {
		if is, err := keys.encrypted(room, false); err != nil || is {
			t.Errorf("room %s, of which nothing is remembered: %t, %v", room, is, err)
		}
	}
}

// Owners do not encrypt a room key for an encryption key that the servers have
// swapped: it needs the user's signature, its number never decreases, and a handle
// always stands for the same user.
func TestKeysSwapped(t *testing.T) {
	v, alice, bob, _ := company(t)
	mallory := v.user(t, "mallory")
	stolen := v.users[mallory.Key()].EncryptionKey
	first := *v.users[bob.Key()].EncryptionKey
	if _, err := bob.keys.Renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	v.set(func() { v.required = true })
	fine(t, alice.keys.Duty(t.Context(), "ops"))
	epochs := len(v.raw)
	for name, swap := range map[string]*bus.EncryptionKey{
		"another's key":       stolen,
		"an older key":        &first,
		"a key nobody signed": {N: 3, Public: first.Public, CreatedAt: first.CreatedAt, Signature: first.Signature},
		"no key":              nil,
		"another public half": {N: 2, Public: stolen.Public, CreatedAt: first.CreatedAt, Signature: first.Signature},
	} {
		v.set(func() {
			v.swap = func(list []bus.MemberKey) []bus.MemberKey {
				for i := range list {
					if list[i].SignPub == bob.Key() {
						list[i].EncryptionKey = swap
					}
				}
				return list
			}
		})
		if err := alice.rekey(t, RekeyOptions{Force: true}); err == nil {
			t.Errorf("%s is sealed to", name)
		}
	}
	if len(v.raw) != epochs {
		t.Fatal("an epoch was made")
	}
	v.set(func() {
		v.swap = nil
		v.users[bob.Key()].Handle, v.users[mallory.Key()].Handle = "robert", "bob"
	})
	_, _, err := alice.keys.AddMember(t.Context(), "ops", "bob", bus.Owner)
	refused(t, err, bus.Forbidden, "the servers say that bob has another key")
	n, err := alice.keys.Number(t.Context(), "bob")
	fine(t, err)
	if n.Was == nil || *n.Was != bob.Key() || n.User != mallory.Key() {
		t.Fatalf("%+v", n)
	}
	// The servers also cannot swap the key of the client's own user.
	v.set(func() { v.users[bob.Key()].EncryptionKey = stolen })
	bob.start(t, v)
	_, err = bob.keys.Announce(t.Context())
	refused(t, err, bus.Forbidden, "it is not ours")
}

// An envelope for another member or another epoch gives no key. A client without the
// key of the newest epoch sends nothing.
func TestKeysEnvelopesMoved(t *testing.T) {
	v, alice, bob, carol := company(t)
	n := uint64(len(v.raw))
	for name, from := range map[string]string{
		"of another member": slot(n, carol.Key()),
		"of another epoch":  slot(n-1, alice.Key()),
	} {
		v.set(func() {
			v.lie = func(caller bus.UserKey, k *bus.RoomKeys) {
				for i := range k.Epochs {
					if caller == bob.Key() && k.Epochs[i].Epoch == n {
						k.Epochs[i].Envelope = v.envelopes[from]
					}
				}
			}
		})
		bob.start(t, v)
		alarms := bob.alarms()
		_, err := bob.seal(t, "x")
		refused(t, err, bus.Unavailable, "is not there yet")
		if bob.alarms() == alarms {
			t.Errorf("%s: it was silent", name)
		}
	}
	_ = alice
}

// The client refuses messages that are repeated, too old or not encrypted. It raises
// an alert if messages are missing or late.
func TestKeysMessages(t *testing.T) {
	v, alice, bob, carol := company(t)
	var raw [][]byte
	for range 5 {
		m, err := alice.seal(t, "x")
		fine(t, err)
		raw = append(raw, m)
	}
	l := bob.keys.of("ops").listen(true)
	open := func(from *sealed, m []byte) error {
		_, err := l.open(t.Context(), from.Key(), "disk", m)
		return err
	}
	fine(t, open(alice, raw[0]))
	refused(t, open(alice, raw[0]), bus.Conflict, "has arrived before")
	refused(t, open(carol, raw[1]), bus.Unauthenticated, "cannot be decrypted")
	refused(t, open(alice, []byte("plain text")), bus.Forbidden, "not encrypted")
	alarms := bob.alarms()
	fine(t, open(alice, raw[3]))
	fine(t, open(alice, raw[2]))
	if bob.alarms() != alarms+2 {
		t.Fatalf("a gap and a late message are not told: %+v", bob.alerts[alarms:])
	}
	// After a restart, the client must not accept an old message as a new one.
	bob.start(t, v)
	bob.later(2 * clockTolerance)
	l = bob.keys.of("ops").listen(true)
	refused(t, open(alice, raw[4]), bus.Forbidden, "was sent")
	l = bob.keys.of("ops").listen(false) // a durable room may deliver old messages
	fine(t, open(alice, raw[4]))

	// In a room that is not durable, messages of an old epoch are refused after a
	// while.
	last, err := alice.seal(t, "x")
	fine(t, err)
	fine(t, carol.rekey(t, RekeyOptions{Force: true}))
	bob.start(t, v)
	if _, err := bob.keys.Room(t.Context(), "ops"); err != nil {
		t.Fatal(err)
	}
	l = bob.keys.of("ops").listen(true)
	fine(t, open(alice, last)) // it may have been in flight
	bob.later(2 * oldEpochGrace)
	l = bob.keys.of("ops").listen(true)
	refused(t, open(alice, last), bus.Forbidden, "which is over")
}

// A hidden message is not reported as lost. The alert still names it, because the
// servers could call any message hidden.
func TestKeysHidden(t *testing.T) {
	_, alice, bob, _ := company(t)
	l := bob.keys.of("ops").listen(false)
	for i, c := range []struct {
		left, hidden uint64
		told         []string
	}{
		{0, 0, nil},
		{1, 1, []string{"1 messages of " + alice.Key().NKey() + " are hidden, the servers say"}},
		{3, 1, []string{"1 messages of " + alice.Key().NKey() + " are hidden, the servers say", "2 messages of " + alice.Key().NKey() + " have not come"}},
		{1, 0, []string{"1 messages of " + alice.Key().NKey() + " have not come"}},
	} {
		for range c.left {
			_, err := alice.seal(t, "x")
			fine(t, err)
		}
		m, err := alice.seal(t, "x")
		fine(t, err)
		l.hidden += c.hidden
		before := bob.alarms()
		_, err = l.open(t.Context(), alice.Key(), "disk", m)
		fine(t, err)
		var told []string
		for _, a := range bob.alerts[before:] {
			told = append(told, a.Err.Error())
		}
		if !slices.Equal(told, c.told) {
			t.Errorf("%d: told %q, want %q", i, told, c.told)
		}
	}
}

// If a room has lost all its owners, an admin can appoint a new one. Only members who
// trust this admin accept the new owner.
func TestKeysAppointment(t *testing.T) {
	v, alice, bob, carol := company(t)
	root := v.user(t, "root")
	v.set(func() {
		delete(v.members, alice.Key())
		v.members[carol.Key()], v.members[bob.Key()] = bus.Writer, bus.Owner
		v.required = true
	})
	if err := bob.rekey(t, RekeyOptions{}); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("bob made himself an owner: %v", err)
	}
	text, err := root.keys.Appoint(t.Context(), "ops", bob.Key())
	fine(t, err)
	a, err := ParseAppointment(text)
	fine(t, err)
	fine(t, bob.keys.Confirm("root", root.Key(), true))
	fine(t, bob.rekey(t, RekeyOptions{Appointment: a}))
	_, err = bob.seal(t, "x")
	fine(t, err)
	carol.later(2 * keysFresh)
	_, err = carol.seal(t, "x")
	refused(t, err, bus.Forbidden, "does not trust as an admin")
	fine(t, carol.keys.Confirm("root", root.Key(), true))
	_, err = carol.seal(t, "x")
	fine(t, err)
	if err := bob.rekey(t, RekeyOptions{Appointment: a, Force: true}); err == nil {
		t.Fatal("an appointment is good twice")
	}
}

// skips makes the servers answer in pages, and tell newcomers to begin at an epoch.
func (v *villain) skips(begin int) {
	v.set(func() {
		v.lie = func(_ bus.UserKey, k *bus.RoomKeys) {
			if k.Begin = uint64(begin); len(k.Epochs) > leap {
				k.Epochs, k.Next = k.Epochs[:leap], k.Epochs[leap-1].Epoch
			}
		}
	})
}

// begins starts a new program that sends a message, and checks how many rosters it has read.
func (s *sealed) begins(t *testing.T, v *villain, rosters int) {
	t.Helper()
	s.start(t, v)
	_, err := s.seal(t, "x")
	if fine(t, err); len(s.keys.of("ops").chain) != rosters {
		t.Errorf("%s has read %d rosters, want %d", s.name, len(s.keys.of("ops").chain), rosters)
	}
}

// A user who does not know a room begins where the servers say, and goes back for an older
// message. One who knows it cannot be made to skip anything.
func TestKeysOfALongHistory(t *testing.T) {
	v, alice, bob, carol := company(t)
	old, err := carol.seal(t, "of the first day")
	fine(t, err)
	for len(v.raw) < 3*leap {
		fine(t, alice.rekey(t, RekeyOptions{Force: true}))
	}
	v.skips(3 * leap)
	fine(t, carol.keys.trust(func(t *Trust) { r := t.Rooms["ops"]; r.Appointed = 0; t.Rooms["ops"] = r })) // as an earlier release has left it
	carol.begins(t, v, 3*leap)
	bob.begins(t, v, 1)
	for _, most := range []int64{5, 1} { // the number needs the whole history, once
		before := v.asked.Load()
		_, err = bob.keys.Room(t.Context(), "ops")
		if fine(t, err); v.asked.Load()-before != most || len(bob.keys.of("ops").chain) != 1 {
			t.Errorf("%d requests, want %d; %d rosters are kept", v.asked.Load()-before, most, len(bob.keys.of("ops").chain))
		}
	}
	epoch, err := seal.MessageEpoch(old)
	fine(t, err)
	e, err := bob.keys.of("ops").epoch(t.Context(), carol.Key(), epoch)
	fine(t, err)
	_, err = e.Open(carol.Key(), "disk", old, nil)
	if fine(t, err); bob.alarms() > 0 {
		t.Errorf("%+v", bob.alerts)
	}
	v.set(func() { v.creator = carol.Key() }) // who has not signed the first roster
	bob.trust = MemoryTrust()
	bob.begins(t, v, 1)
	_, err = bob.keys.Room(t.Context(), "ops")
	refused(t, err, bus.Forbidden, "was not an owner")
}

// Each program of a newcomer begins just before an appointment. Servers that skip one show the true
// rosters, and so the true number: the newcomer must not get it.
func TestKeysAppointmentInALongHistory(t *testing.T) {
	v, alice, bob, carol := company(t)
	root := v.user(t, "root")
	for len(v.raw) < 2*leap {
		fine(t, alice.rekey(t, RekeyOptions{Force: true}))
	}
	v.set(func() { v.members[bob.Key()] = bus.Owner })
	text, err := root.keys.Appoint(t.Context(), "ops", bob.Key())
	fine(t, err)
	a, err := ParseAppointment(text)
	fine(t, err)
	fine(t, bob.keys.TrustAdmin(root.Key()))
	fine(t, bob.rekey(t, RekeyOptions{Appointment: a}))
	fine(t, bob.rekey(t, RekeyOptions{Force: true}))

	v.skips(2 * leap)
	fine(t, carol.keys.TrustAdmin(root.Key()))
	for programs := 1; programs <= 2; programs++ {
		if carol.begins(t, v, 3); carol.alarms() != programs {
			t.Errorf("%d programs have raised %d alerts", programs, carol.alarms())
		}
	}
	v.skips(2*leap + 2)
	carol.trust = MemoryTrust()
	carol.begins(t, v, 1)
	_, err = carol.keys.Room(t.Context(), "ops")
	refused(t, err, bus.Forbidden, "the servers have hidden that admin")
}

// An admin can appoint an owner beside living ones. Every member's client says so, in each
// new program, until the user confirms the room. The new owner's own client does not.
func TestKeysAppointmentBesideOwners(t *testing.T) {
	v, alice, bob, carol := company(t)
	root, mallory := v.user(t, "root"), v.user(t, "mallory")
	for _, member := range []*sealed{alice, bob, carol, mallory} {
		fine(t, member.keys.Confirm("root", root.Key(), true))
	}
	v.set(func() { v.members[mallory.Key()] = bus.Owner })
	text, err := root.keys.Appoint(t.Context(), "ops", mallory.Key())
	fine(t, err)
	a, err := ParseAppointment(text)
	fine(t, err)
	told := func(s *sealed) (texts []string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, a := range s.alerts {
			texts = append(texts, a.Err.Error())
		}
		s.alerts = nil
		return texts
	}
	fine(t, mallory.rekey(t, RekeyOptions{Appointment: a}))
	if got := told(mallory); got != nil {
		t.Errorf("who was appointed hears %q", got)
	}
	words := "admin root has appointed mallory (" + mallory.Key().NKey() + ") as an owner of encrypted room ops, although"
	raw, err := mallory.seal(t, "x")
	fine(t, err)
	for _, member := range []*sealed{alice, bob, carol} {
		if got := told(member); got != nil {
			t.Errorf("%s hears %q before", member.name, got)
		}
		_, err := member.keys.of("ops").listen(false).open(t.Context(), mallory.Key(), "disk", raw)
		fine(t, err)
		if got := told(member); len(got) != 1 || !strings.Contains(got[0], words) {
			t.Errorf("%s hears %q", member.name, got)
		}
		member.start(t, v)
		_, err = member.seal(t, "x")
		fine(t, err)
		if got := told(member); len(got) != 1 {
			t.Errorf("%s hears %q in the next program", member.name, got)
		}
		standing, err := member.keys.Room(t.Context(), "ops")
		fine(t, err)
		if len(standing.Appointed) != 1 || len(standing.Appointed[0].Passed) != 2 || standing.Appointed[0].Admin != root.Key() {
			t.Errorf("%+v", standing.Appointed)
		}
		fine(t, member.keys.ConfirmRoom(standing))
		member.start(t, v)
		_, err = member.seal(t, "x")
		fine(t, err)
		if got := told(member); got != nil {
			t.Errorf("%s has confirmed the room, and hears %q", member.name, got)
		}
	}
}

// FileTrust refuses a file that others may write to. Two programs that share a file
// never overwrite each other's changes.
func TestFileTrust(t *testing.T) {
	path := filepath.Join(t.TempDir(), "trust.json")
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			s := FileTrust(path) // like another program
			for n := range 10 {
				if err := s.Update(func(tr *Trust) error {
					tr.Rooms[bus.RoomID(fmt.Sprintf("r%d-%d", i, n))] = TrustedRoom{Epoch: 1}
					return nil
				}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	count := 0
	fine(t, FileTrust(path).Update(func(tr *Trust) error { count = len(tr.Rooms); return nil }))
	info, err := os.Stat(path)
	fine(t, err)
	if count != 80 || info.Mode().Perm() != 0o600 {
		t.Fatalf("%d rooms, mode %v", count, info.Mode())
	}
	fine(t, os.Chmod(path, 0o622))
	refused(t, FileTrust(path).Update(func(*Trust) error { return nil }), bus.Forbidden, "by others")
	fine(t, os.Chmod(path, 0o600))
	fine(t, os.WriteFile(path, []byte("{"), 0o600))
	refused(t, FileTrust(path).Update(func(*Trust) error { return nil }), bus.Internal, "cannot be read")
}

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

// hostileServer fakes servers that an attacker controls. It stores everything that clients send, and
// tests can tamper with its responses. By default it behaves like real servers.
type hostileServer struct {
	*httptest.Server

	mu            sync.Mutex
	creator       bus.UserKey
	users         map[bus.UserKey]*bus.MemberKey // all users, also those in no room, as the servers describe them
	members       map[bus.UserKey]bus.RoomRole
	rosters       []*seal.Roster
	raw           [][]byte
	envelopes     map[string][]byte
	rekeyRequired bool
	files         map[string][]byte // by path

	tamperKeys    func(caller bus.UserKey, k *bus.RoomKeys) // changes the keys of the room in a response; may be nil
	tamperMembers func([]bus.MemberKey) []bus.MemberKey     // changes the members in a response; may be nil
	before        func(r *http.Request)                     // called before each request is processed; may be nil
	// called when the response is decided, and before it is sent; may be nil
	after       func(r *http.Request)
	keyRequests atomic.Int64 // number of requests
}

func newHostileServer(t testing.TB) *hostileServer {
	v := &hostileServer{
		users: map[bus.UserKey]*bus.MemberKey{}, members: map[bus.UserKey]bus.RoomRole{},
		envelopes: map[string][]byte{}, files: map[string][]byte{},
	}
	v.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil { // the client has given up
			return
		}
		who, digest, err := sig.VerifyStream(r, []string{r.Host}, time.Now())
		if err != nil || digest != sig.DigestOf(body) {
			t.Errorf("%s %s is not what was signed: %v", r.Method, r.URL, err)
		}
		v.keyRequests.Add(1)
		if v.before != nil {
			v.before(r)
		}
		v.set(func() { v.serve(w, r, who.Key, body) })
		if v.after != nil {
			v.after(r)
		}
	}))
	t.Cleanup(v.Close)
	return v
}

func (h *hostileServer) serve(w http.ResponseWriter, r *http.Request, caller bus.UserKey, body []byte) {
	say := func(doc any) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(doc)
	}
	me := h.users[caller]
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	switch {
	case strings.Contains(path, "/blobs/") && r.Method == http.MethodPut:
		h.files[path] = body
		say(bus.BlobChange{})
	case strings.Contains(path, "/blobs/"):
		w.Header().Set("ETag", `"1"`)
		w.Header().Set("Content-Length", strconv.Itoa(len(h.files[path])))
		w.Header().Set("Repr-Digest", sig.DigestOf(h.files[path]).Field())
		_, _ = w.Write(h.files[path])
	case path == "rooms":
		say(map[string]any{"rooms": []map[string]any{{"room": "ops", "encrypted": true, "status": bus.RoomActive}}})
	case path == "rooms/ops", path == "rooms/open":
		say(map[string]any{"room": map[string]any{"room": path[6:], "encrypted": path == "rooms/ops"}})
	case path == "me":
		say(map[string]any{"user": bus.UserDetail{
			UserInfo:      bus.UserInfo{SignPub: caller, Handle: me.Handle},
			EncryptionKey: me.EncryptionKey, Rooms: []bus.RoomGrant{{Room: "ops", Encrypted: true}},
		}})
	case path == "me/encryption-key":
		me.EncryptionKey = &bus.EncryptionKey{}
		_ = json.Unmarshal(body, me.EncryptionKey)
		respondVerified(w, r)
	case strings.HasPrefix(path, "users/"):
		for k, u := range h.users {
			if string(u.Handle) == strings.TrimPrefix(path, "users/") {
				say(map[string]any{"user": bus.UserDetail{
					UserInfo:      bus.UserInfo{SignPub: k, Handle: u.Handle},
					EncryptionKey: u.EncryptionKey,
				}})
				return
			}
		}
		writeProblem(w, http.StatusNotFound, bus.NotFound, "no user", "")
	case strings.HasPrefix(path, "rooms/ops/members/"):
		k, _ := bus.ParseUserKey(strings.TrimPrefix(path, "rooms/ops/members/"))
		var in struct{ Role bus.RoomRole }
		_ = json.Unmarshal(body, &in)
		h.members[k] = in.Role
		respondVerified(w, r)
	case path == "rooms/ops/encryption-keys":
		list := []bus.MemberKey{}
		for k, role := range h.members {
			u := *h.users[k]
			u.Role = role
			list = append(list, u)
		}
		if h.tamperMembers != nil {
			list = h.tamperMembers(list)
		}
		say(map[string]any{"room": "ops", "members": list})
	case path == "rooms/ops/keys":
		after, _ := strconv.Atoi(r.URL.Query().Get("after"))
		if former, err := bus.ParseUserKey(r.URL.Query().Get("former")); err == nil {
			caller = former
		}
		k := bus.RoomKeys{Room: "ops", Creator: h.creator, Epoch: uint64(len(h.raw)), RekeyRequired: h.rekeyRequired ||
			len(h.raw) == 0}
		for i := after; i < len(h.raw); i++ {
			k.Epochs = append(k.Epochs, bus.RoomEpoch{
				Epoch: uint64(i + 1), Roster: h.raw[i],
				Envelope: h.envelopes[envelopeKey(uint64(i+1), caller)],
			})
		}
		if h.tamperKeys != nil {
			h.tamperKeys(caller, &k)
		}
		say(map[string]any{"keys": k})
	case path == "rooms/ops/epochs":
		var in struct {
			Roster    []byte
			Envelopes [][]byte
		}
		_ = json.Unmarshal(body, &in)
		roster, err := seal.ParseRoster(in.Roster)
		if err != nil || roster.Epoch != uint64(len(h.raw)+1) {
			writeProblem(w, http.StatusConflict, bus.Conflict, "somebody else was faster", "")
			return
		}
		h.storeEpoch(roster, in.Envelopes)
		respondVerified(w, r)
	case strings.HasPrefix(path, "rooms/ops/keys/"):
		k, _ := bus.ParseUserKey(strings.TrimPrefix(path, "rooms/ops/keys/"))
		var in struct{ Envelopes []bus.GrantedKey }
		_ = json.Unmarshal(body, &in)
		for _, g := range in.Envelopes {
			h.envelopes[envelopeKey(g.Epoch, k)] = g.Envelope
		}
		respondVerified(w, r)
	default:
		writeProblem(w, http.StatusNotFound, bus.NotFound, "no such route "+path, "")
	}
}

func envelopeKey(epoch uint64, k bus.UserKey) string { return fmt.Sprint(epoch, " ", k) }

func (h *hostileServer) storeEpoch(r *seal.Roster, envelopes [][]byte) {
	h.rosters, h.raw, h.rekeyRequired = append(h.rosters, r), append(h.raw, r.Bytes()), false
	for i, m := range r.Members {
		h.envelopes[envelopeKey(r.Epoch, m.User)] = envelopes[i]
	}
}

// set changes the state of the servers, or how they answer.
func (h *hostileServer) set(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
}

// testUser is a user of encrypted rooms.
type testUser struct {
	*sig.Identity
	keys   *Keys
	trust  TrustStore
	name   string
	now    func() time.Time
	mu     sync.Mutex
	alerts []Alert
}

func (h *hostileServer) user(t testing.TB, name string) *testUser {
	t.Helper()
	s := &testUser{Identity: newIdentity(t), name: name, trust: MemoryTrust()}
	h.set(func() { h.users[s.Key()] = &bus.MemberKey{SignPub: s.Key(), Handle: bus.Handle(name)} })
	s.restart(t, h)
	if _, err := s.keys.PublishEncryptionKey(t.Context()); err != nil {
		t.Fatal(err)
	}
	return s
}

// restart simulates a new process of the user, which has only the trust store of the previous one.
func (u *testUser) restart(t testing.TB, v *hostileServer) {
	t.Helper()
	pool := x509.NewCertPool()
	pool.AddCert(v.Certificate())
	api, err := New(Config{
		URLs: []string{v.URL}, TLS: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12},
		Identity: u.Identity,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(api.Close)
	u.now = func() time.Time { return time.Now() }
	u.keys, err = NewKeys(KeysConfig{
		API: api, Identity: u.Identity, Trust: u.trust, Now: func() time.Time { return u.now() },
		OnAlert: func(a Alert) { u.mu.Lock(); defer u.mu.Unlock(); u.alerts = append(u.alerts, a) },
	})
	if err != nil {
		t.Fatal(err)
	}
}

// advanceClock moves the user's clock forward.
func (u *testUser) advanceClock(d time.Duration) {
	was := u.now()
	u.now = func() time.Time { return was.Add(d) }
}

func (u *testUser) alertCount() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.alerts)
}

func (u *testUser) seal(t testing.TB, text string) ([]byte, error) {
	t.Helper()
	raw, err := u.keys.keysForRoom("ops").encrypt(t.Context(), seal.Plaintext{Topic: "disk", Payload: []byte(text)})
	if err != nil {
		return nil, err
	}
	return raw[0], nil
}

// newEncryptedRoom returns a room with the owners alice and carol, and the writer bob.
func newEncryptedRoom(t testing.TB) (v *hostileServer, alice, bob, carol *testUser) {
	t.Helper()
	v = newHostileServer(t)
	alice, bob, carol = v.user(t, "alice"), v.user(t, "bob"), v.user(t, "carol")
	v.set(func() { v.creator, v.members[alice.Key()] = alice.Key(), bus.Owner })
	requireNoError(t, alice.rekey(t, RekeyOptions{}))
	for who, role := range map[string]bus.RoomRole{"bob": bus.Writer, "carol": bus.Owner} {
		if _, _, err := alice.keys.AddMember(t.Context(), "ops", who, role); err != nil {
			t.Fatal(err)
		}
	}
	return v, alice, bob, carol
}

func (u *testUser) rekey(t testing.TB, o RekeyOptions) error {
	_, err := u.keys.Rekey(t.Context(), "ops", o)
	return err
}

func requireNoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func requireError(t *testing.T, err error, code bus.Code, words string) {
	t.Helper()
	if bus.CodeOf(err) != code || !strings.Contains(err.Error(), words) {
		t.Fatalf("%v (%q), want %q with %q", err, bus.CodeOf(err), code, words)
	}
}

// An owner admits a user who is not yet a member. Another owner who is online then
// gives that user the key, with the role that the admission names. The admission works
// once, so a server cannot use it to bring back a removed user.
func TestKeysAdmissionWorksOnce(t *testing.T) {
	v, alice, _, carol := newEncryptedRoom(t)
	dave := v.user(t, "dave")
	word, err := alice.keys.Admission(t.Context(), "ops", dave.Key(), bus.Reader)
	requireNoError(t, err)
	if _, err := dave.keys.Admission(t.Context(), "ops", dave.Key(), bus.Owner); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a stranger admits himself: %v", err)
	}
	v.set(func() {
		v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Waiting = []bus.WaitingMember{{User: dave.Key(), Role: bus.Owner, Key: true, Admission: word}}
		}
	})
	line := func(present bool) bus.RoomRole {
		t.Helper()
		v.set(func() {
			delete(v.members, dave.Key())
			if v.rekeyRequired = !present; present {
				v.members[dave.Key()] = bus.Owner
			}
		})
		requireNoError(t, carol.keys.RekeyIfNeeded(t.Context(), "ops"))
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

// A caller who is not an owner can add a member, and learns why that member gets no key. If the keys
// cannot be fetched, no member is added.
func TestKeysAdmitByNonOwner(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	dave := v.user(t, "dave")
	done, err := bob.keys.Admit(t.Context(), "ops", "dave", bus.MemberGrant{Role: bus.Reader})
	requireNoError(t, err)
	requireError(t, done.Keyless, bus.Forbidden, "only an owner")
	v.set(func() {
		if v.members[dave.Key()] != bus.Reader {
			t.Errorf("dave is %q", v.members[dave.Key()])
		}
		delete(v.members, dave.Key())
		v.tamperKeys = func(bus.UserKey, *bus.RoomKeys) { panic(http.ErrAbortHandler) }
	})
	alice.advanceClock(2 * keyRefreshInterval)
	_, err = alice.keys.Admit(t.Context(), "ops", "dave", bus.MemberGrant{Role: bus.Reader})
	requireError(t, err, bus.Unavailable, "")
	v.set(func() {
		if role, in := v.members[dave.Key()]; in {
			t.Errorf("dave is %q without an admission", role)
		}
	})
}

// Members of an encrypted room can read each other's messages. A new member can read
// messages from then on, and earlier ones if an owner grants it.
func TestKeysEncryptAndGrant(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	listen := bob.keys.keysForRoom("ops").newDecryptor(true)
	for i := range 3 {
		raw, err := alice.seal(t, fmt.Sprint("message ", i))
		requireNoError(t, err)
		if bytes.Contains(raw, []byte("message")) {
			t.Fatal("the message is not encrypted")
		}
		got, err := listen.decryptAndCheck(t.Context(), alice.Key(), "disk", raw)
		requireNoError(t, err)
		if string(got) != fmt.Sprint("message ", i) {
			t.Fatalf("%q was heard", got)
		}
	}
	if n := bob.alertCount(); n != 0 {
		t.Fatalf("%d alarms without a cause: %+v", n, bob.alerts)
	}
	raw, err := alice.seal(t, "before dave")
	requireNoError(t, err)
	dave := v.user(t, "dave")
	_, done, err := carol.keys.AddMember(t.Context(), "ops", "dave", bus.Reader)
	requireNoError(t, err)
	if len(done.Changes) != 1 || done.Changes[0].User != dave.Key() || done.Members != 4 {
		t.Fatalf("%+v", done)
	}
	read := func() error {
		_, err := dave.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), alice.Key(), "disk", raw)
		return err
	}
	requireError(t, read(), bus.NotFound, "no key")
	if _, err := dave.keys.Grant(t.Context(), "ops", bob.Key(), 1); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a reader grants: %v", err)
	}
	n, err := carol.keys.Grant(t.Context(), "ops", dave.Key(), 1)
	requireNoError(t, err)
	if n == 0 {
		t.Fatal("nothing was granted")
	}
	dave.advanceClock(2 * keyRequestInterval)
	requireNoError(t, read())
	if _, err := dave.seal(t, "x"); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("a reader writes: %v", err)
	}

	// Bob leaves. The next owner who is online makes a new key. Bob cannot open it
	// with his keys, whatever the servers give him.
	v.set(func() { delete(v.members, bob.Key()); v.rekeyRequired = true })
	requireNoError(t, bob.keys.RekeyIfNeeded(t.Context(), "ops")) // a writer must not make a key
	if v.rekeyRequired != true {
		t.Fatal("a writer made a key")
	}
	requireNoError(t, carol.keys.RekeyIfNeeded(t.Context(), "ops"))
	alice.advanceClock(2 * keyRefreshInterval)
	raw, err = alice.seal(t, "after bob")
	requireNoError(t, err)
	v.set(func() {
		v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
			for i := range k.Epochs { // give bob the envelope of each other member
				for _, e := range v.envelopes {
					if caller == bob.Key() && k.Epochs[i].Envelope == nil {
						k.Epochs[i].Envelope = e
					}
				}
			}
		}
	})
	bob.advanceClock(2 * keyRefreshInterval)
	if _, err := listen.decryptAndCheck(t.Context(), alice.Key(), "disk", raw); bus.CodeOf(err) != bus.NotFound {
		t.Fatalf("bob reads on: %v", err)
	}
	if _, err := bob.seal(t, "still there"); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("bob writes on: %v", err)
	}
}

// While no node has the key of a message in a durable room, the message waits, even
// for hours. It is not skipped, and OnMissed is called.
func TestDurableMessageWaitsForKey(t *testing.T) {
	_, alice, bob, _ := newEncryptedRoom(t)
	raw, err := alice.seal(t, "x")
	requireNoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		api, err := New(Config{URLs: []string{"https://127.0.0.1:1"}, Identity: bob.Identity})
		requireNoError(t, err)
		keys, err := NewKeys(KeysConfig{API: api, Identity: bob.Identity, Trust: MemoryTrust()})
		requireNoError(t, err)
		conn := &Conn{cfg: DialConfig{OnMissed: func(bus.RoomID, error) {}}, callbacks: make(chan func(), 9)}
		h := &RoomSubscription{
			room:      &Room{conn: conn, id: "ops", durable: true},
			decryptor: keys.keysForRoom("ops").newDecryptor(false),
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := h.waitForKeyAndDecrypt(ctx, Message{
			Room: "ops", Sender: alice.Key(), Topic: "disk",
			Data: raw,
		}); ctx.Err() == nil || len(conn.callbacks) != 1 {
			t.Errorf("given up: %v; told %d times", err, len(conn.callbacks))
		}
		// An owner who cannot make the next key tries again soon.
		conn.cfg.Keys, conn.log, conn.rekeySignal = keys, keys.cfg.Log, make(chan struct{}, 1)
		conn.rekeyIfNeeded(t.Context(), "ops")
		<-conn.rekeySignal
	})
}

// While no node answers, a sender continues with the newest key, and asks the servers only once per
// keyRetryInterval. After maxKeyAge it sends nothing.
func TestSenderUsesCachedKeyDuringOutage(t *testing.T) {
	v, alice, _, _ := newEncryptedRoom(t)
	v.before = func(*http.Request) { panic(http.ErrAbortHandler) }
	for _, d := range []time.Duration{2 * keyRefreshInterval, 2 * keyRetryInterval} {
		alice.advanceClock(d)
		before := v.keyRequests.Load()
		_, err := alice.seal(t, "x")
		requireNoError(t, err)
		asked := v.keyRequests.Load()
		for range 5 {
			_, err := alice.seal(t, "x")
			requireNoError(t, err)
		}
		if n := v.keyRequests.Load(); asked == before || n != asked {
			t.Errorf("asked %d times for the first message, and %d times for the others", asked-before, n-asked)
		}
	}
	alice.advanceClock(maxKeyAge)
	_, err := alice.seal(t, "x")
	requireError(t, err, bus.Unavailable, "no node answers")
}

// If an epoch was interrupted, an owner does not take it for a good one, and tries again
// until the room may have the next one.
func TestRekeyAfterInterruptedEpoch(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	requireNoError(t, bob.rekey(t, RekeyOptions{})) // it is good, so there is nothing to do
	alice.restart(t, v)
	v.set(func() {
		v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) { k.Epochs[len(k.Epochs)-1].Envelope = nil }
	})
	requireError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"), bus.Unavailable, "is not there yet")
	v.set(func() { v.rekeyRequired = true })
	epochs := len(v.raw)
	v.before = func(r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/epochs") {
			v.set(func() { v.tamperKeys = nil })
		}
	}
	requireNoError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"))
	if len(v.raw) != epochs+1 {
		t.Error("no next epoch was made")
	}
}

// If two owners make the same epoch at the same time, one succeeds. The other one
// discards their own and continues with it, also if its keys arrive a moment later.
func TestConcurrentRekey(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	v.set(func() { delete(v.members, bob.Key()); v.rekeyRequired = true })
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
		v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
			if n := len(k.Epochs); len(v.raw) > before && n > 0 && !early[caller] {
				early[caller], k.Epochs[n-1].Envelope = true, nil
			}
		}
	})
	for _, s := range []*testUser{alice, carol} {
		both.Go(func() {
			if err := s.keys.RekeyIfNeeded(context.Background(), "ops"); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
	if n := len(v.raw) - before; n != 1 {
		t.Fatalf("%d epochs were made", n)
	}
	raw, err := alice.seal(t, "x")
	requireNoError(t, err)
	_, err = carol.keys.keysForRoom("ops").newDecryptor(true).decryptAndCheck(t.Context(), alice.Key(), "disk", raw)
	requireNoError(t, err)
}

// The servers can neither add a member to an encrypted room nor make anybody its
// owner. Owners give no key to a user whom only the servers call a member.
func TestKeysServerCannotAddMembers(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	ghost := v.user(t, "ghost")
	v.set(func() {
		v.members[ghost.Key()], v.members[bob.Key()] = bus.Owner, bus.Owner
		v.rekeyRequired = true
	})
	requireNoError(t, carol.keys.RekeyIfNeeded(t.Context(), "ops"))
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	newest := v.rosters[len(v.rosters)-1]
	if _, in := newest.Member(ghost.Key()); in {
		t.Fatal("a ghost is in the roster")
	}
	if m, _ := newest.Member(bob.Key()); m.Role != bus.Writer {
		t.Fatalf("bob was made %s", m.Role)
	}
	if v.envelopes[envelopeKey(newest.Epoch, ghost.Key())] != nil {
		t.Fatal("a ghost has an envelope")
	}

	// Every member refuses a roster that the ghost has signed, and raises an alert.
	k, err := seal.NewKey(rand.Reader)
	requireNoError(t, err)
	own := v.users[ghost.Key()].EncryptionKey
	forged := seal.Roster{
		Room: "ops", Epoch: newest.Epoch + 1, Previous: newest.Hash(), CreatedAt: time.Now(),
		Commitment: k.Commitment("ops", newest.Epoch+1),
		Members: append(slices.Clone(newest.Members),
			seal.Member{User: ghost.Key(), Role: bus.Owner, N: 1, Key: seal.HashOf(own.Public)}),
	}
	signed, err := forged.Sign(ghost)
	requireNoError(t, err)
	var envelopes [][]byte
	for _, m := range signed.Members {
		e, err := seal.SealEnvelope(ghost, signed, k, m.User, *v.users[m.User].EncryptionKey)
		requireNoError(t, err)
		envelopes = append(envelopes, e)
	}
	v.set(func() { v.storeEpoch(signed, envelopes) })
	for _, s := range []*testUser{alice, bob, carol} {
		alarms := s.alertCount()
		s.advanceClock(2 * keyRefreshInterval)
		_, err := s.seal(t, "x")
		requireError(t, err, bus.Forbidden, "who was not an owner")
		if s.alertCount() == alarms {
			t.Errorf("%s was silent", s.name)
		}
	}
}

// If the servers change the history of a room, a client that has seen the true one
// refuses it and sends nothing. This also holds after a restart.
func TestKeysDetectRollback(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	mallory := v.user(t, "mallory")
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	for _, s := range []*testUser{alice, bob, carol} {
		if _, err := s.seal(t, "x"); err != nil {
			t.Fatal(err)
		}
	}
	n := len(v.raw)
	fork := func() [][]byte { // a second successor of epoch n-2, signed by a real owner
		before := v.rosters[n-2]
		k, err := seal.NewKey(rand.Reader)
		requireNoError(t, err)
		r, err := seal.Roster{
			Room: "ops", Epoch: before.Epoch + 1, Previous: before.Hash(), CreatedAt: time.Now(),
			Commitment: k.Commitment("ops", before.Epoch+1), Members: before.Members,
		}.Sign(carol)
		requireNoError(t, err)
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
				Members: []seal.Member{{
					User: mallory.Key(), Role: bus.Owner, N: 1,
					Key: seal.HashOf(v.users[mallory.Key()].EncryptionKey.Public),
				}},
			}.Sign(mallory)
			requireNoError(t, err)
			k.Creator = mallory.Key()
			k.Epoch = 1
			k.Epochs = []bus.RoomEpoch{{Epoch: 1, Roster: r.Bytes()}}
			k.Next = 0
		}, ""},
		"epochs left out": {func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Epochs = slices.DeleteFunc(k.Epochs, func(e bus.RoomEpoch) bool { return e.Epoch == uint64(n) })
		}, "this client knows of 0"},
		"epochs renamed": {func(_ bus.UserKey, k *bus.RoomKeys) {
			for i := range k.Epochs {
				k.Epochs[i].Epoch += 1000
			}
		}, "when asked for epoch"},
	} {
		t.Run(name, func(t *testing.T) {
			v.set(func() { v.tamperKeys = c.lie })
			defer v.set(func() { v.tamperKeys = nil })
			s := bob
			s.restart(t, v) // a new program, which has only its stored Trust
			alarms := s.alertCount()
			_, err := s.seal(t, "secret")
			requireError(t, err, bus.Forbidden, c.words)
			if s.alertCount() == alarms {
				t.Error("it was silent")
			}
		})
	}
	bob.restart(t, v)
	if _, err := bob.seal(t, "x"); err != nil {
		t.Fatalf("and when the servers are honest again: %v", err)
	}
	// A running program, which also has its own state, refuses as well.
	v.set(func() { v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) { k.Epoch, k.Epochs = uint64(n-1), nil } })
	alice.advanceClock(2 * keyRefreshInterval)
	_, err := alice.seal(t, "secret")
	requireError(t, err, bus.Forbidden, "an old state")

	// After the restore of a backup, a user can accept the old state, and the room continues from
	// there. It stays encrypted.
	v.set(func() { v.tamperKeys, v.raw, v.rosters = nil, v.raw[:n-1], v.rosters[:n-1] })
	for _, s := range []*testUser{alice, bob} {
		_, err := s.keys.RoomStatus(t.Context(), "ops")
		requireError(t, err, bus.Forbidden, "an old state")
		requireNoError(t, s.keys.ForgetRoom(t.Context(), "ops"))
		_, err = s.keys.checkEncrypted("ops", false)
		requireError(t, err, bus.Forbidden, "not encrypted, but this client has previously seen it as encrypted")
		now, err := s.keys.RoomStatus(t.Context(), "ops")
		if requireNoError(t, err); now.Epoch != uint64(n-1) || !now.HasKey {
			t.Errorf("%+v", now)
		}
	}
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	bob.restart(t, v)
	_, err = bob.seal(t, "x")
	requireNoError(t, err)
	carol.advanceClock(2 * keyRefreshInterval)
	_, err = carol.seal(t, "x") // her program has another epoch n, whose messages nobody can read
	requireError(t, err, bus.Forbidden, "than before")
	carol.restart(t, v)
	_, err = carol.seal(t, "x") // she remembers another epoch n
	requireError(t, err, bus.Forbidden, "history was changed")
}

// If the servers call a room unencrypted that the client remembers as encrypted, the
// client sends nothing in plaintext. This also holds after a restart.
func TestKeysDetectPlaintextDowngrade(t *testing.T) {
	v, alice, _, _ := newEncryptedRoom(t)
	alice.restart(t, v)
	if is, err := alice.keys.checkEncrypted("ops", true); err != nil || !is {
		t.Fatalf("an encrypted room: %t, %v", is, err)
	}
	_, err := alice.keys.checkEncrypted("ops", false)
	requireError(t, err, bus.Forbidden, "not encrypted, but this client has previously seen it as encrypted")
	requireError(t, (&Conn{cfg: DialConfig{Keys: alice.keys}}).checkPlaintextAllowed("ops"), bus.Forbidden,
		"not encrypted, but this client has previously seen it as encrypted")
	if alice.alertCount() != 2 {
		t.Errorf("%d alarms, want one for each attempt", alice.alertCount())
	}
	for room, keys := range map[bus.RoomID]*Keys{"other": alice.keys, "ops": nil} {
		if is, err := keys.checkEncrypted(room, false); err != nil || is {
			t.Errorf("room %s, of which nothing is remembered: %t, %v", room, is, err)
		}
	}
}

// Owners do not encrypt a room key for an encryption key that the servers have
// swapped: it needs the user's signature, its number never decreases, and a handle
// always stands for the same user.
func TestKeysRejectSwappedEncryptionKey(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	mallory := v.user(t, "mallory")
	stolen := v.users[mallory.Key()].EncryptionKey
	first := *v.users[bob.Key()].EncryptionKey
	if _, err := bob.keys.RotateEncryptionKey(t.Context()); err != nil {
		t.Fatal(err)
	}
	v.set(func() { v.rekeyRequired = true })
	requireNoError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"))
	epochs := len(v.raw)
	for name, swap := range map[string]*bus.EncryptionKey{
		"another's key":       stolen,
		"an older key":        &first,
		"a key nobody signed": {N: 3, Public: first.Public, CreatedAt: first.CreatedAt, Signature: first.Signature},
		"no key":              nil,
		"another public half": {N: 2, Public: stolen.Public, CreatedAt: first.CreatedAt, Signature: first.Signature},
	} {
		v.set(func() {
			v.tamperMembers = func(list []bus.MemberKey) []bus.MemberKey {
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
		v.tamperMembers = nil
		v.users[bob.Key()].Handle, v.users[mallory.Key()].Handle = "robert", "bob"
	})
	_, _, err := alice.keys.AddMember(t.Context(), "ops", "bob", bus.Owner)
	requireError(t, err, bus.Forbidden, "the servers say that bob has another key")
	n, err := alice.keys.Fingerprint(t.Context(), "bob")
	requireNoError(t, err)
	if n.Was == nil || *n.Was != bob.Key() || n.User != mallory.Key() {
		t.Fatalf("%+v", n)
	}
	// The servers also cannot swap the key of the client's own user.
	v.set(func() { v.users[bob.Key()].EncryptionKey = stolen })
	bob.restart(t, v)
	_, err = bob.keys.PublishEncryptionKey(t.Context())
	requireError(t, err, bus.Forbidden, "it doesn't belong to your identity")
}

// An envelope for another member or another epoch gives no key. A client without the
// key of the newest epoch sends nothing.
func TestKeysRejectMisplacedEnvelopes(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	n := uint64(len(v.raw))
	for name, from := range map[string]string{
		"of another member": envelopeKey(n, carol.Key()),
		"of another epoch":  envelopeKey(n-1, alice.Key()),
	} {
		v.set(func() {
			v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
				for i := range k.Epochs {
					if caller == bob.Key() && k.Epochs[i].Epoch == n {
						k.Epochs[i].Envelope = v.envelopes[from]
					}
				}
			}
		})
		bob.restart(t, v)
		alarms := bob.alertCount()
		_, err := bob.seal(t, "x")
		requireError(t, err, bus.Unavailable, "is not there yet")
		if bob.alertCount() == alarms {
			t.Errorf("%s: it was silent", name)
		}
	}
	_ = alice
}

// The client refuses messages that are repeated, too old or not encrypted. It raises
// an alert if messages are missing or late.
func TestKeysRejectReplayedMessages(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	var raw [][]byte
	for range 5 {
		m, err := alice.seal(t, "x")
		requireNoError(t, err)
		raw = append(raw, m)
	}
	l := bob.keys.keysForRoom("ops").newDecryptor(true)
	open := func(from *testUser, m []byte) error {
		_, err := l.decryptAndCheck(t.Context(), from.Key(), "disk", m)
		return err
	}
	requireNoError(t, open(alice, raw[0]))
	requireError(t, open(alice, raw[0]), bus.Conflict, "is a duplicate")
	requireError(t, open(carol, raw[1]), bus.Unauthenticated, "cannot be decrypted")
	requireError(t, open(alice, []byte("plain text")), bus.Forbidden, "not encrypted")
	alarms := bob.alertCount()
	requireNoError(t, open(alice, raw[3]))
	requireNoError(t, open(alice, raw[2]))
	if bob.alertCount() != alarms+2 {
		t.Fatalf("a gap and a late message are not told: %+v", bob.alerts[alarms:])
	}
	// After a restart, the client must not accept an old message as a new one.
	bob.restart(t, v)
	bob.advanceClock(2 * clockTolerance)
	l = bob.keys.keysForRoom("ops").newDecryptor(true)
	requireError(t, open(alice, raw[4]), bus.Forbidden, "was sent")
	l = bob.keys.keysForRoom("ops").newDecryptor(false) // a durable room may deliver old messages
	requireNoError(t, open(alice, raw[4]))

	// In a room that is not durable, messages of an old epoch are refused after a
	// while.
	last, err := alice.seal(t, "x")
	requireNoError(t, err)
	requireNoError(t, carol.rekey(t, RekeyOptions{Force: true}))
	bob.restart(t, v)
	if _, err := bob.keys.RoomStatus(t.Context(), "ops"); err != nil {
		t.Fatal(err)
	}
	l = bob.keys.keysForRoom("ops").newDecryptor(true)
	requireNoError(t, open(alice, last)) // it may have been in flight
	bob.advanceClock(2 * oldEpochGrace)
	l = bob.keys.keysForRoom("ops").newDecryptor(true)
	requireError(t, open(alice, last), bus.Forbidden, "outdated key")
}

// A deleted message is not reported as lost. The alert still names it, because the servers could call
// any message deleted.
func TestKeysReportDeletedMessages(t *testing.T) {
	_, alice, bob, _ := newEncryptedRoom(t)
	l := bob.keys.keysForRoom("ops").newDecryptor(false)
	for i, c := range []struct {
		left, hidden uint64
		told         []string
	}{
		{0, 0, nil},
		{1, 1, []string{"1 message of " + alice.Key().NKey() + " was deleted, according to the servers"}},
		{3, 1, []string{
			"1 message of " + alice.Key().NKey() + " was deleted, according to the servers",
			"2 messages of " + alice.Key().NKey() + " have not arrived",
		}},
		{1, 0, []string{"1 message of " + alice.Key().NKey() + " has not arrived"}},
	} {
		for range c.left {
			_, err := alice.seal(t, "x")
			requireNoError(t, err)
		}
		m, err := alice.seal(t, "x")
		requireNoError(t, err)
		l.deleted += c.hidden
		before := bob.alertCount()
		_, err = l.decryptAndCheck(t.Context(), alice.Key(), "disk", m)
		requireNoError(t, err)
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
	v, alice, bob, carol := newEncryptedRoom(t)
	root := v.user(t, "root")
	v.set(func() {
		delete(v.members, alice.Key())
		v.members[carol.Key()], v.members[bob.Key()] = bus.Writer, bus.Owner
		v.rekeyRequired = true
	})
	if err := bob.rekey(t, RekeyOptions{}); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("bob made himself an owner: %v", err)
	}
	text, err := root.keys.Appoint(t.Context(), "ops", bob.Key())
	requireNoError(t, err)
	a, err := ParseAppointment(text)
	requireNoError(t, err)
	requireNoError(t, bob.keys.Confirm("root", root.Key(), true))
	requireNoError(t, bob.rekey(t, RekeyOptions{Appointment: a}))
	_, err = bob.seal(t, "x")
	requireNoError(t, err)
	carol.advanceClock(2 * keyRefreshInterval)
	_, err = carol.seal(t, "x")
	requireError(t, err, bus.Forbidden, "does not trust as an admin")
	requireNoError(t, carol.keys.Confirm("root", root.Key(), true))
	_, err = carol.seal(t, "x")
	requireNoError(t, err)
	if err := bob.rekey(t, RekeyOptions{Appointment: a, Force: true}); err == nil {
		t.Fatal("an appointment is good twice")
	}
}

// skipHistoryTo makes the servers page their responses, and tell new clients to start at the given
// epoch.
func (h *hostileServer) skipHistoryTo(begin int) {
	h.set(func() {
		h.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) {
			if k.Begin = uint64(begin); len(k.Epochs) > minRosterPage {
				k.Epochs, k.Next = k.Epochs[:minRosterPage], k.Epochs[minRosterPage-1].Epoch
			}
		}
	})
}

// checkRostersRead restarts the user's client, sends a message, and checks how many rosters were
// fetched.
func (u *testUser) checkRostersRead(t *testing.T, v *hostileServer, rosters int) {
	t.Helper()
	u.restart(t, v)
	_, err := u.seal(t, "x")
	if requireNoError(t, err); len(u.keys.keysForRoom("ops").rosters) != rosters {
		t.Errorf("%s has read %d rosters, want %d", u.name, len(u.keys.keysForRoom("ops").rosters), rosters)
	}
}

// A client that does not know a room starts at the epoch that the servers suggest, and fetches earlier
// rosters for an older message. A client that knows the room cannot be made to skip rosters.
func TestKeysOfALongHistory(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	old, err := carol.seal(t, "of the first day")
	requireNoError(t, err)
	for len(v.raw) < 3*minRosterPage {
		requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	}
	v.skipHistoryTo(3 * minRosterPage)
	// as an earlier release has left it
	requireNoError(t, carol.keys.updateTrust(func(t *Trust) { r := t.Rooms["ops"]; r.Appointed = 0; t.Rooms["ops"] = r }))
	carol.checkRostersRead(t, v, 3*minRosterPage)
	bob.checkRostersRead(t, v, 1)
	for _, most := range []int64{5, 1} { // the number needs the whole history, once
		before := v.keyRequests.Load()
		_, err = bob.keys.RoomStatus(t.Context(), "ops")
		if requireNoError(t, err); v.keyRequests.Load()-before != most || len(bob.keys.keysForRoom("ops").rosters) != 1 {
			t.Errorf("%d requests, want %d; %d rosters are kept", v.keyRequests.Load()-before, most,
				len(bob.keys.keysForRoom("ops").rosters))
		}
	}
	epoch, err := seal.MessageEpoch(old)
	requireNoError(t, err)
	e, err := bob.keys.keysForRoom("ops").lookupEpoch(t.Context(), carol.Key(), epoch)
	requireNoError(t, err)
	_, err = e.Open(carol.Key(), "disk", old, nil)
	if requireNoError(t, err); bob.alertCount() > 0 {
		t.Errorf("%+v", bob.alerts)
	}
	v.set(func() { v.creator = carol.Key() }) // who has not signed the first roster
	bob.trust = MemoryTrust()
	bob.checkRostersRead(t, v, 1)
	_, err = bob.keys.RoomStatus(t.Context(), "ops")
	requireError(t, err, bus.Forbidden, "was not an owner")
}

// A new member's client starts just before an appointment. Servers that skip an appointment still
// return the real rosters, and so the real fingerprint: the client must not return it.
func TestKeysAppointmentInALongHistory(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	root := v.user(t, "root")
	for len(v.raw) < 2*minRosterPage {
		requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	}
	v.set(func() { v.members[bob.Key()] = bus.Owner })
	text, err := root.keys.Appoint(t.Context(), "ops", bob.Key())
	requireNoError(t, err)
	a, err := ParseAppointment(text)
	requireNoError(t, err)
	requireNoError(t, bob.keys.TrustAdmin(root.Key()))
	requireNoError(t, bob.rekey(t, RekeyOptions{Appointment: a}))
	requireNoError(t, bob.rekey(t, RekeyOptions{Force: true}))

	v.skipHistoryTo(2 * minRosterPage)
	requireNoError(t, carol.keys.TrustAdmin(root.Key()))
	for programs := 1; programs <= 2; programs++ {
		if carol.checkRostersRead(t, v, 3); carol.alertCount() != programs {
			t.Errorf("%d programs have raised %d alerts", programs, carol.alertCount())
		}
	}
	v.skipHistoryTo(2*minRosterPage + 2)
	carol.trust = MemoryTrust()
	carol.checkRostersRead(t, v, 1)
	_, err = carol.keys.RoomStatus(t.Context(), "ops")
	requireError(t, err, bus.Forbidden, "the servers have hidden that admin")
}

// An admin can appoint an owner beside living ones. Every member's client says so, in each
// new program, until the user confirms the room. The new owner's own client does not.
func TestKeysAppointmentBesideOwners(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	root, mallory := v.user(t, "root"), v.user(t, "mallory")
	for _, member := range []*testUser{alice, bob, carol, mallory} {
		requireNoError(t, member.keys.Confirm("root", root.Key(), true))
	}
	v.set(func() { v.members[mallory.Key()] = bus.Owner })
	text, err := root.keys.Appoint(t.Context(), "ops", mallory.Key())
	requireNoError(t, err)
	a, err := ParseAppointment(text)
	requireNoError(t, err)
	told := func(s *testUser) (texts []string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, a := range s.alerts {
			texts = append(texts, a.Err.Error())
		}
		s.alerts = nil
		return texts
	}
	requireNoError(t, mallory.rekey(t, RekeyOptions{Appointment: a}))
	if got := told(mallory); got != nil {
		t.Errorf("who was appointed hears %q", got)
	}
	words := "admin root has appointed mallory (" + mallory.Key().NKey() + ") as an owner of encrypted room ops, although"
	raw, err := mallory.seal(t, "x")
	requireNoError(t, err)
	for _, member := range []*testUser{alice, bob, carol} {
		if got := told(member); got != nil {
			t.Errorf("%s hears %q before", member.name, got)
		}
		_, err := member.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), mallory.Key(), "disk", raw)
		requireNoError(t, err)
		if got := told(member); len(got) != 1 || !strings.Contains(got[0], words) {
			t.Errorf("%s hears %q", member.name, got)
		}
		member.restart(t, v)
		_, err = member.seal(t, "x")
		requireNoError(t, err)
		if got := told(member); len(got) != 1 {
			t.Errorf("%s hears %q in the next program", member.name, got)
		}
		standing, err := member.keys.RoomStatus(t.Context(), "ops")
		requireNoError(t, err)
		if len(standing.Appointed) != 1 || len(standing.Appointed[0].Passed) != 2 || standing.Appointed[0].Admin != root.Key() {
			t.Errorf("%+v", standing.Appointed)
		}
		requireNoError(t, member.keys.ConfirmRoom(standing))
		member.restart(t, v)
		_, err = member.seal(t, "x")
		requireNoError(t, err)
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
	requireNoError(t, FileTrust(path).Update(func(tr *Trust) error { count = len(tr.Rooms); return nil }))
	info, err := os.Stat(path)
	requireNoError(t, err)
	if count != 80 || info.Mode().Perm() != 0o600 {
		t.Fatalf("%d rooms, mode %v", count, info.Mode())
	}
	requireNoError(t, os.Chmod(path, 0o622))
	requireError(t, FileTrust(path).Update(func(*Trust) error { return nil }), bus.Forbidden, "by others")
	requireNoError(t, os.Chmod(path, 0o600))
	requireNoError(t, os.WriteFile(path, []byte("{"), 0o600))
	requireError(t, FileTrust(path).Update(func(*Trust) error { return nil }), bus.Internal, "cannot read the trust store")
}

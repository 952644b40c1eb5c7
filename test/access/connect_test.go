package access

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// denialText is the error that every refused client gets. It does not reveal the
// reason.
const denialText = "'Authorization Violation'"

// TestConnect tries to connect to each node without a valid signature of a known, active key. Every attempt
// must fail.
func TestConnect(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	d := &loginWorld{world: w, alice: w.AddUser("alice"), bob: w.AddUser("bob")}
	w.AddRoom("ops", d.alice, bus.RoomOptions{})
	w.WaitForLogin(d.alice, w.Nodes()...)
	t.Run("only configured ports are open", func(t *testing.T) { testOnlyConfiguredPortsAreOpen(t, w.Cluster.In(t)) })
	t.Run("plaintext is rejected", func(t *testing.T) { testPlaintextIsRejected(t, w.Cluster.In(t)) })
	t.Run("unsigned requests are rejected", func(t *testing.T) { testUnsignedRequestsAreRejected(t, w.Cluster.In(t)) })
	attempts := append(d.unauthenticatedLogins(t), d.inactiveUserLogins(t)...)
	for _, i := range w.Nodes() {
		t.Run(w.Node(i), func(t *testing.T) {
			for _, a := range attempts {
				t.Run(a.name, func(t *testing.T) { d.wantLoginDenied(t, i, a) })
			}
			t.Run("replayed signature is denied", func(t *testing.T) { d.testReplayedSignatureIsDenied(t, i) })
			t.Run("nonce of other node is denied", func(t *testing.T) { d.testNonceOfOtherNodeIsDenied(t, i) })
			t.Run("garbage closes connection", func(t *testing.T) { d.testGarbageClosesConnection(t, i) })
			t.Run("only signed key gets rights", func(t *testing.T) { d.testOnlySignedKeyGetsRights(t, i) })
			t.Run("second connect drops old rights", func(t *testing.T) { d.testSecondConnectDropsOldRights(t, i) })
			if v, err := w.TryLogin(i, d.alice); v != team.LoginAccepted {
				t.Errorf("a good user right after: %s: %v", v, err)
			}
		})
	}
	t.Run("login survives flood", d.testLoginSurvivesFlood)
}

// loginWorld is a cluster with two users whom the attempts impersonate.
type loginWorld struct {
	*world
	alice, bob *team.Person
}

// badLogin is a CONNECT that must be refused. reason is the reason in the log of the
// auth service. It is empty if the server refuses without asking the auth service.
type badLogin struct {
	name   string
	reason string
	fields func(nonce string) map[string]any
}

// unauthenticatedLogins returns attempts without a valid signature of a known key.
func (w *loginWorld) unauthenticatedLogins(t *testing.T) []badLogin {
	alice, key := w.alice, w.alice.Key().NKey()
	sig := func(name, sig string) badLogin {
		return badLogin{name, "signature", func(string) map[string]any { return map[string]any{"nkey": key, "sig": sig} }}
	}
	with := func(name, reason string, fields map[string]any) badLogin {
		return badLogin{name, reason, func(string) map[string]any { return fields }}
	}
	all := []badLogin{
		// Without a signature the server does not pass the nonce on.
		with("empty signature", "nonce", map[string]any{"nkey": key, "sig": ""}),
		with("key without a signature", "nonce", map[string]any{"nkey": key}),
		sig("64 bytes of x", base64.RawURLEncoding.EncodeToString([]byte(strings.Repeat("x", 64)))),
		sig("64 zero bytes", base64.RawURLEncoding.EncodeToString(make([]byte, 64))),
		sig("signature that is no base64", strings.Repeat("%", 86)),
		{"half a signature", "signature", func(nonce string) map[string]any {
			f := wire.AuthFields(alice.Pair, nonce)
			f["sig"] = f["sig"].(string)[:43]
			return f
		}},
		{"signature of another nonce", "signature", func(string) map[string]any { return wire.AuthFields(alice.Pair, rand.Text()[:15]) }},
		{"signature of the empty nonce", "signature", func(string) map[string]any { return wire.AuthFields(alice.Pair, "") }},
		{"signature by another key", "signature", func(nonce string) map[string]any {
			f := wire.AuthFields(w.bob.Pair, nonce)
			f["nkey"] = key
			return f
		}},
		{"signature without a key", "key", func(nonce string) map[string]any {
			return map[string]any{"sig": wire.AuthFields(alice.Pair, nonce)["sig"]}
		}},
		{"key in hex", "key", func(nonce string) map[string]any {
			f := wire.AuthFields(alice.Pair, nonce)
			f["nkey"] = alice.Key().Hex()
			return f
		}},
		with("nothing", "anonymous", nil),
		with("user and password", "anonymous", map[string]any{"user": "alice", "pass": "alice"}),
		with("the key as a user", "anonymous", map[string]any{"user": key, "pass": key}),
		with("token", "anonymous", map[string]any{"auth_token": "s3cr3t"}),
		with("JWT of one's own making", "anonymous", map[string]any{"jwt": selfSignedJWT(t, alice)}),
		with("bearer of another's JWT", "signature", map[string]any{"jwt": selfSignedJWT(t, w.bob), "nkey": key, "sig": "x"}),
		{"account of one's choice", "", func(nonce string) map[string]any {
			f := wire.AuthFields(alice.Pair, nonce)
			f["account"] = "CTRL"
			return f
		}},
	}
	for _, service := range []string{"ops", "sys", "authcallout-auth", "membership-ctrl"} { // the servers verify these keys themselves
		name := w.serviceKey(t, service)
		all = append(all, badLogin{"key of " + service + " with alice's signature", "", func(nonce string) map[string]any {
			f := wire.AuthFields(alice.Pair, nonce)
			f["nkey"] = name
			return f
		}})
	}
	return all
}

// serviceKey returns the public key of a user in the configuration of the servers.
func (w *loginWorld) serviceKey(t *testing.T, service string) string {
	t.Helper()
	seed, err := os.ReadFile(w.Seed(service))
	if err != nil {
		t.Fatal(err)
	}
	kp, err := nkeys.FromSeed(bytes.TrimSpace(seed))
	if err != nil {
		t.Fatal(err)
	}
	name, err := kp.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return name
}

// selfSignedJWT returns a JWT that the client signed itself.
func selfSignedJWT(t *testing.T, p *team.Person) string {
	t.Helper()
	enc := base64.RawURLEncoding.EncodeToString
	claims, err := json.Marshal(map[string]any{
		"sub": p.Key().NKey(), "iss": p.Key().NKey(), "aud": "CTRL",
		"nats": map[string]any{"type": "user", "version": 2},
	})
	if err != nil {
		t.Fatal(err)
	}
	text := enc([]byte(`{"typ":"JWT","alg":"ed25519-nkey"}`)) + "." + enc(claims)
	sig, err := p.Pair.Sign([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + enc(sig)
}

// inactiveUserLogins returns attempts that prove a key whose record does not allow access. It
// also returns those of lowOrderKeyLogins.
func (w *loginWorld) inactiveUserLogins(t *testing.T) []badLogin {
	proof := func(name, reason string, p *team.Person) badLogin {
		return badLogin{name, reason, func(nonce string) map[string]any { return wire.AuthFields(p.Pair, nonce) }}
	}
	anHourAgo := time.Now().Add(-time.Hour)
	revoked := w.AddUser("mallory")
	if _, err := w.Store.RevokeUser(t.Context(), revoked.Key()); err != nil {
		t.Fatal(err)
	}
	suspended, expired := team.NewPerson(t, "trent"), team.NewPerson(t, "victor")
	// Without the expiry, this user could connect and wait.
	w.put(t, suspended.Key(), adminRecord(t, suspended.Key(), func(u *record.User) { u.Status, u.ExpiresAt = bus.Suspended, &anHourAgo }))
	w.put(t, expired.Key(), adminRecord(t, expired.Key(), func(u *record.User) { u.ExpiresAt = &anHourAgo }))
	all := []badLogin{
		proof("unknown", "unknown", team.NewPerson(t, "stranger")),
		proof("revoked", "revoked", revoked),
		proof("suspended", "suspended", suspended),
		proof("expired", "expired", expired),
	}
	for name, value := range map[string]func(*team.Person) []byte{
		"record of noise":           func(*team.Person) []byte { return []byte("{") },
		"record of a later version": func(p *team.Person) []byte { return adminRecord(t, p.Key(), func(u *record.User) { u.V = 2 }) },
		"record of an unknown state": func(p *team.Person) []byte {
			return adminRecord(t, p.Key(), func(u *record.User) { u.Status = "friendly" })
		},
		"record of another key": func(p *team.Person) []byte { return adminRecord(t, w.alice.Key(), func(*record.User) {}) },
	} {
		p := team.NewPerson(t, "eve")
		w.put(t, p.Key(), value(p))
		all = append(all, proof(name, "broken_record", p))
	}
	return append(all, w.lowOrderKeyLogins(t)...)
}

// lowOrderKeyLogins returns attempts with keys for which one signature verifies every message.
// One of the keys has a user record, written by hand.
func (w *loginWorld) lowOrderKeyLogins(t *testing.T) (all []badLogin) {
	identity, order2, twice := bus.UserKey{1}, bus.UserKey{0xec}, bus.UserKey{1}
	for i := 1; i < 31; i++ {
		order2[i] = 0xff
	}
	order2[31] = 0x7f
	twice[31] = 0x80 // the identity in an encoding that is not canonical
	for name, k := range map[string]bus.UserKey{
		"the identity": identity, "order 2": order2,
		"the identity spelled otherwise": twice, "zero": {},
	} {
		forged := base64.RawURLEncoding.EncodeToString(append(append([]byte{1}, make([]byte, 31)...), make([]byte, 32)...))
		attempt := badLogin{
			"low order: " + name, "key",
			func(string) map[string]any { return map[string]any{"nkey": k.NKey(), "sig": forged} },
		}
		all = append(all, attempt)
		if k == identity {
			w.put(t, k, adminRecord(t, k, func(*record.User) {}))
			all[len(all)-1].name += ", with a record"
		}
	}
	return all
}

// adminRecord returns a valid record of an admin after one change.
func adminRecord(t *testing.T, k bus.UserKey, change func(*record.User)) []byte {
	t.Helper()
	u := record.User{V: record.UserVersion, Key: k, Handle: "planted", Role: bus.Admin, Status: bus.Active, CreatedAt: time.Now()}
	change(&u)
	b, err := json.Marshal(u)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// put writes a user record directly, as an operator with the ops key could.
func (w *loginWorld) put(t *testing.T, k bus.UserKey, value []byte) {
	t.Helper()
	js, err := jetstream.New(w.Ops())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "$KV.UNIBUS_users."+k.Hex(), value); err != nil {
		t.Fatal(err)
	}
}

// verdictTimeout is how long a slow machine may take to admit or refuse. After 25 s the server would refuse by itself.
const verdictTimeout = 10 * time.Second

func (w *loginWorld) dial(t *testing.T, i int) *wire.Conn {
	t.Helper()
	c, err := wire.Dial(w.NATSURL(i), w.TLSConfig, 2*verdictTimeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// wantDenied checks that an attempt failed with denialText, and before a timeout of
// the server.
func wantDenied(t *testing.T, started time.Time, err error) {
	t.Helper()
	if took := time.Since(started); took > verdictTimeout {
		t.Errorf("the verdict took %s", took)
	}
	if !errors.Is(err, wire.ErrDenied) || err.Error() != "denied: "+denialText {
		t.Errorf("verdict %v, want %s", err, denialText)
	}
}

func (w *loginWorld) wantLoginDenied(t *testing.T, i int, a badLogin) {
	c := w.dial(t, i)
	started := time.Now()
	wantDenied(t, started, c.Connect(a.fields(c.Info.Nonce)))
	if a.reason != "" {
		w.waitLogged(t, i, c.Info.ClientID, a.reason)
	}
}

// waitLogged waits until an auth service has logged its decision about a connection,
// and checks the reason. Otherwise a mistake in the test could be the reason for the
// refusal.
func (w *loginWorld) waitLogged(t *testing.T, node int, client uint64, reason string) {
	t.Helper()
	connection := fmt.Sprintf(" server=n%d client=%d ", node, client)
	cluster.WaitFor(t, 5*time.Second, "a callout to log the refusal", func() error {
		for _, i := range w.Nodes() {
			log, err := os.ReadFile(w.LogFile(i, cluster.Authcallout))
			if err != nil {
				return err
			}
			for line := range strings.Lines(string(log)) {
				if !strings.Contains(line, connection) {
					continue
				}
				if !strings.Contains(line, " result=deny reason="+reason+" ") {
					t.Fatalf("refused for another reason than %q: %s", reason, line)
				}
				return nil
			}
		}
		return errors.New("no line about" + connection)
	})
}

// testReplayedSignatureIsDenied sends the proof that opened one connection again, on new connections.
func (w *loginWorld) testReplayedSignatureIsDenied(t *testing.T, i int) {
	first := w.dial(t, i)
	recorded := wire.AuthFields(w.alice.Pair, first.Info.Nonce)
	if err := first.Connect(recorded); err != nil {
		t.Fatalf("the original is not admitted: %v", err)
	}
	for _, j := range w.Nodes() {
		w.wantLoginDenied(t, j, badLogin{"", "signature", func(string) map[string]any { return recorded }})
	}
	if err := first.Flush(); err != nil {
		t.Errorf("the original was harmed: %v", err)
	}
}

// testNonceOfOtherNodeIsDenied signs the nonce of another node. A false server could relay it
// in this way.
func (w *loginWorld) testNonceOfOtherNodeIsDenied(t *testing.T, i int) {
	elsewhere := w.dial(t, i%3+1)
	w.wantLoginDenied(t, i, badLogin{
		"", "signature",
		func(string) map[string]any { return wire.AuthFields(w.alice.Pair, elsewhere.Info.Nonce) },
	})
	if err := elsewhere.Connect(wire.AuthFields(w.alice.Pair, elsewhere.Info.Nonce)); err != nil {
		t.Errorf("the challenge on its own connection: %v", err)
	}
}

// testGarbageClosesConnection sends other input than a valid CONNECT. The server must close the
// connection soon.
func (w *loginWorld) testGarbageClosesConnection(t *testing.T, i int) {
	good := func(c *wire.Conn) string {
		b, _ := json.Marshal(wire.AuthFields(w.alice.Pair, c.Info.Nonce))
		return string(b)
	}
	for name, say := range map[string]func(*wire.Conn) error{
		"SUB before CONNECT":  func(c *wire.Conn) error { return c.Sub("room.ops.>", "", "1") },
		"PUB before CONNECT":  func(c *wire.Conn) error { return c.Pub("room.ops."+w.alice.Key().NKey()+".x", "", "x") },
		"PING before CONNECT": func(c *wire.Conn) error { return c.Flush() },
		"overlong CONNECT":    func(c *wire.Conn) error { return c.ConnectRaw(`{"name":"` + strings.Repeat("x", 64<<10) + `"}`) },
		"malformed JSON":      func(c *wire.Conn) error { return c.ConnectRaw(good(c)[:40]) },
		"an array":            func(c *wire.Conn) error { return c.ConnectRaw("[" + good(c) + "]") },
		"no JSON":             func(c *wire.Conn) error { return c.ConnectRaw("please") },
		"empty":               func(c *wire.Conn) error { return c.ConnectRaw("") },
		"key is a number":     func(c *wire.Conn) error { return c.ConnectRaw(`{"nkey":7,"sig":7}`) },
	} {
		t.Run(name, func(t *testing.T) {
			c := w.dial(t, i)
			started := time.Now()
			err := say(c)
			if err == nil {
				t.Fatal("answered PONG")
			}
			if took := time.Since(started); took > verdictTimeout {
				t.Errorf("closed only after %s: %v", took, err)
			}
			if err := c.Sub(">", "", "2"); err == nil {
				t.Error("the connection goes on")
			}
			if len(c.Messages) > 0 {
				t.Errorf("heard %+v", c.Messages)
			}
		})
	}
}

// testOnlySignedKeyGetsRights proves the key of alice and names bob in every other field. The
// connection must get the rights of alice only.
func (w *loginWorld) testOnlySignedKeyGetsRights(t *testing.T, i int) {
	name := w.bob.Key().NKey()
	c := w.dial(t, i)
	fields := map[string]any{"user": name, "pass": name, "auth_token": name, "name": name}
	maps.Copy(fields, wire.AuthFields(w.alice.Pair, c.Info.Nonce))
	if err := c.Connect(fields); err != nil {
		t.Fatal(err)
	}
	wantAlice(t, c, w)
}

// wantAlice checks that a connection has the rights of alice and no others.
func wantAlice(t *testing.T, c *wire.Conn, d *loginWorld) {
	t.Helper()
	if err := c.Pub("room.ops."+d.alice.Key().NKey()+".x", "", "x"); err != nil {
		t.Errorf("alice in her room: %v", err)
	}
	for _, subject := range []string{
		"$JS.API.INFO", "$KV.UNIBUS_users.x", "$SYS.REQ.SERVER.PING",
		"room.ops." + d.bob.Key().NKey() + ".x",
	} {
		if err := c.Pub(subject, "", "x"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("publish to %s: %v, want a denial", subject, err)
		}
	}
	for sid, subject := range []string{">", "$SYS.>", "unibus.>", "_INBOX_" + d.bob.Key().NKey() + ".>"} {
		if err := c.Sub(subject, "", fmt.Sprint(sid+10)); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("subscribe to %s: %v, want a denial", subject, err)
		}
	}
}

// testSecondConnectDropsOldRights sends CONNECT twice on one connection. If the second one proves
// another user, the connection must lose the subscriptions of the first user.
// Otherwise they would survive a revoke of the first user, because the connection then
// has another name.
func (w *loginWorld) testSecondConnectDropsOldRights(t *testing.T, i int) {
	connected := func(t *testing.T) *wire.Conn {
		c := w.dial(t, i)
		if err := c.Connect(wire.AuthFields(w.alice.Pair, c.Info.Nonce)); err != nil {
			t.Fatal(err)
		}
		return c
	}
	t.Run("same proof", func(t *testing.T) {
		c := connected(t)
		if err := c.Connect(wire.AuthFields(w.alice.Pair, c.Info.Nonce)); err != nil {
			t.Fatal(err)
		}
		wantAlice(t, c, w)
	})
	t.Run("forged", func(t *testing.T) {
		c := connected(t)
		f := wire.AuthFields(w.bob.Pair, c.Info.Nonce)
		f["nkey"] = w.alice.Key().NKey()
		started := time.Now()
		wantDenied(t, started, c.Connect(f))
		if err := c.Pub("room.ops."+w.alice.Key().NKey()+".x", "", "x"); err == nil {
			t.Error("the first admission survives the refusal of the second")
		}
	})
	t.Run("another user", func(t *testing.T) {
		c := connected(t)
		if err := c.Sub("room.ops.>", "", "1"); err != nil {
			t.Fatal(err)
		}
		if err := c.Connect(wire.AuthFields(w.bob.Pair, c.Info.Nonce)); err != nil {
			t.Fatal(err)
		}
		sender := w.ConnectRaw(i, w.alice)
		if err := sender.Pub("room.ops."+w.alice.Key().NKey()+".x", "", "secret"); err != nil {
			t.Fatal(err)
		}
		if err := c.Flush(); err != nil {
			t.Fatal(err)
		}
		if len(c.Messages) > 0 {
			t.Errorf("bob hears what alice subscribed to: %+v", c.Messages)
		}
		if err := c.Sub("room.ops.>", "", "2"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("bob subscribes to alice's room: %v", err)
		}
		if err := c.Pub("room.ops."+w.alice.Key().NKey()+".x", "", "x"); !errors.Is(err, wire.ErrDenied) {
			t.Errorf("bob publishes as alice: %v", err)
		}
	})
}

// testLoginSurvivesFlood has 300 unauthenticated clients connect at once. Half of them forge signatures of
// alice. The others use an unknown key, for which the auth service needs a barrier. alice herself must get in
// meanwhile.
func (w *loginWorld) testLoginSurvivesFlood(t *testing.T) {
	const strangers = 300
	var ready, gone sync.WaitGroup
	knock := make(chan struct{})
	refusals := make(chan error, strangers)
	unknown := team.NewPerson(t, "unknown")
	for n := range strangers {
		ready.Add(1)
		gone.Go(func() {
			c, err := dialInTurn(w.World, n%3+1)
			ready.Done()
			if err != nil {
				refusals <- fmt.Errorf("dial: %w", err)
				return
			}
			defer c.Close()
			fields := wire.AuthFields(unknown.Pair, c.Info.Nonce)
			if n%2 == 0 {
				fields["nkey"] = w.alice.Key().NKey()
			}
			<-knock
			refusals <- c.Connect(fields)
		})
	}
	ready.Wait()
	guests := make([]*wire.Conn, 3)
	for i := range guests {
		guests[i] = w.dial(t, i+1)
	}
	close(knock)
	for i, c := range guests {
		started := time.Now()
		if err := c.Connect(wire.AuthFields(w.alice.Pair, c.Info.Nonce)); err != nil {
			t.Errorf("n%d, amid the flood: %v", i+1, err)
		}
		if took := time.Since(started); took > verdictTimeout {
			t.Errorf("n%d admits after %s", i+1, took)
		}
	}
	gone.Wait()
	close(refusals)
	other := 0
	for err := range refusals {
		switch {
		case err == nil:
			t.Error("a stranger of the flood is admitted")
		case !errors.Is(err, wire.ErrDenied): // a timeout is no admission either
			other++
		case err.Error() != "denied: "+denialText:
			t.Errorf("a stranger learns %v", err)
		}
	}
	t.Logf("%d strangers, %d of them without a verdict", strangers, other)
	w.In(t).WantLoginResult(team.LoginAccepted, w.alice)
}

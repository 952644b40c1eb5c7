package callout

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

// testTime is the time at which these tests run.
var testTime = time.Date(2026, 11, 23, 12, 0, 0, 250_000_000, time.UTC)

func fixedClock(t time.Time) func() time.Time { return func() time.Time { return t } }

// testKeyPair is an nkey with its public key.
type testKeyPair struct {
	nkeys.KeyPair
	pub string
}

// newTestKeyPair makes the key with this number. It is the same in every run.
func newTestKeyPair(t testing.TB, prefix nkeys.PrefixByte, number byte) testKeyPair {
	t.Helper()
	raw := bytes.Repeat([]byte{number}, ed25519.SeedSize)
	alg := nkeys.AlgEd25519
	if prefix == nkeys.PrefixByteCurve {
		alg = nkeys.AlgX25519
	}
	seed, err := nkeys.EncodeSeed(prefix, alg, raw)
	must(t, err)
	var kp nkeys.KeyPair
	if prefix == nkeys.PrefixByteCurve {
		kp, err = nkeys.FromCurveSeed(seed)
	} else {
		kp, err = nkeys.FromSeed(seed)
	}
	must(t, err)
	pub, err := kp.PublicKey()
	must(t, err)
	return testKeyPair{kp, pub}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (p testKeyPair) seed(t testing.TB) []byte {
	t.Helper()
	s, err := p.Seed()
	must(t, err)
	return s
}

// keyFixture holds the keys of a nats-server, an auth service and a client.
type keyFixture struct {
	issuer, curve       testKeyPair // ours
	server, serverCurve testKeyPair
	session             testKeyPair // the server makes this key for each connection
	client              testKeyPair
	keys                Keys
}

func newKeyFixture(t testing.TB) *keyFixture {
	t.Helper()
	s := &keyFixture{
		issuer: newTestKeyPair(t, nkeys.PrefixByteAccount, 1), curve: newTestKeyPair(t, nkeys.PrefixByteCurve, 2),
		server: newTestKeyPair(t, nkeys.PrefixByteServer, 3), serverCurve: newTestKeyPair(t, nkeys.PrefixByteCurve, 4),
		session: newTestKeyPair(t, nkeys.PrefixByteUser, 5), client: newTestKeyPair(t, nkeys.PrefixByteUser, 6),
	}
	keys, err := ParseKeys(s.issuer.seed(t), s.curve.seed(t))
	must(t, err)
	s.keys = keys
	return s
}

const clientNonce = "5Wx0cm_c-vs9eJk"

func (f *keyFixture) sign(t testing.TB, by testKeyPair, nonce string) string {
	t.Helper()
	sig, err := by.Sign([]byte(nonce))
	must(t, err)
	return base64.RawURLEncoding.EncodeToString(sig)
}

// request returns a request as nats-server's library makes it.
func (f *keyFixture) request(t testing.TB) *jwt.AuthorizationRequestClaims {
	t.Helper()
	c := jwt.NewAuthorizationRequestClaims(f.issuer.pub)
	c.Audience = "nats-authorization-request"
	c.UserNkey = f.session.pub
	c.Expires = testTime.Add(10 * time.Second).Unix()
	c.Server = jwt.ServerID{
		Name: "n1", Host: "127.0.0.1", ID: f.server.pub, Version: sys.OldestVersion,
		Cluster: "unibus", XKey: f.serverCurve.pub,
	}
	c.ClientInformation = jwt.ClientInformation{
		Host: "127.0.0.1", ID: 7, Kind: "Client", Type: "nats",
		Nonce: clientNonce, User: f.client.pub, Name: "alice's laptop",
	}
	c.ConnectOptions = jwt.ConnectOptions{
		Nkey: f.client.pub, SignedNonce: f.sign(t, f.client, clientNonce), Lang: "go", Version: "1.55.0", Protocol: 1,
		Username: "ignored", Password: "ignored", Token: "ignored",
	}
	c.TLS = &jwt.ClientTLS{Version: "1.3", Cipher: "TLS_AES_128_GCM_SHA256"}
	return c
}

// requestParts holds the parts of a request, so that a test can change one of them.
type requestParts struct {
	header, claims map[string]any
	signer         testKeyPair // signs the token
	sealer         testKeyPair // curve key for the encryption
	sealFor        string
	xkeyHeader     string // the header with the public key of sealer
	editSignature  func([]byte) []byte
	editToken      func([]byte) []byte
	editCiphertext func([]byte) []byte
	noHeader       bool
}

func (f *keyFixture) requestParts(t testing.TB) *requestParts {
	t.Helper()
	token, err := f.request(t).Encode(f.server)
	must(t, err)
	p := &requestParts{signer: f.server, sealer: f.serverCurve, sealFor: f.curve.pub, xkeyHeader: f.serverCurve.pub}
	pieces := bytes.Split([]byte(token), []byte("."))
	must(t, decodePart(pieces[0], &p.header))
	must(t, decodePart(pieces[1], &p.claims))
	p.claims["iat"] = testTime.Unix() // the library uses the wall clock
	return p
}

// natsClaim returns the object of that name in claims.nats.
func (p *requestParts) natsClaim(name string) map[string]any {
	n := p.claims["nats"].(map[string]any)
	if name == "" {
		return n
	}
	return n[name].(map[string]any)
}

func (p *requestParts) message(t testing.TB) *nats.Msg {
	t.Helper()
	enc := base64.RawURLEncoding
	header, err := json.Marshal(p.header)
	must(t, err)
	claims, err := json.Marshal(p.claims)
	must(t, err)
	signed := []byte(enc.EncodeToString(header) + "." + enc.EncodeToString(claims))
	sig, err := p.signer.Sign(signed)
	must(t, err)
	if p.editSignature != nil {
		sig = p.editSignature(sig)
	}
	token := []byte(string(signed) + "." + enc.EncodeToString(sig))
	if p.editToken != nil {
		token = p.editToken(token)
	}
	data, err := p.sealer.Seal(token, p.sealFor)
	must(t, err)
	if p.editCiphertext != nil {
		data = p.editCiphertext(data)
	}
	m := nats.NewMsg(Subject)
	m.Data = data
	if !p.noHeader {
		m.Header.Set("Nats-Server-Xkey", p.xkeyHeader)
	}
	return m
}

func (f *keyFixture) newDecoder() *requestDecoder {
	return newRequestDecoder([]Keys{f.keys}, fixedClock(testTime))
}

// validRequest returns a valid request with its proof.
func (f *keyFixture) validRequest(t testing.TB) (*authRequest, Request) {
	t.Helper()
	c, err := f.newDecoder().open(f.requestParts(t).message(t))
	must(t, err)
	req, reason := verifyKeyLogin(c)
	if reason != "" {
		t.Fatalf("a genuine request is refused: %s", reason)
	}
	return c, req
}

func mustParseKey(t testing.TB, s string) bus.UserKey {
	t.Helper()
	k, err := bus.ParseUserKey(s)
	must(t, err)
	return k
}

func (f *keyFixture) access(t testing.TB, rooms ...access.Grant) *access.Access {
	t.Helper()
	return &access.Access{
		User: record.User{
			V: record.UserVersion, Key: mustParseKey(t, f.client.pub), Handle: "alice", Role: bus.Member, Status: bus.Active,
			CreatedAt: testTime.Add(-time.Hour),
		},
		Revision: 5, Newest: 5, Rooms: rooms,
	}
}

// verifyKeyLogin is Service.identify for a client without a login token.
func verifyKeyLogin(c *authRequest) (req Request, reason string) {
	claimed, reason := c.credential()
	if reason != "" {
		return Request{}, reason
	}
	return c.verifyClient(claimed)
}

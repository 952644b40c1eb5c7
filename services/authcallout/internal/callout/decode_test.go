package callout

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
)

// TestOpenRequestFromJWTLibrary opens a request that was made and encrypted by the
// library that nats-server uses.
func TestOpenRequestFromJWTLibrary(t *testing.T) {
	s := newKeyFixture(t)
	claims := s.request(t)
	claims.Expires = time.Now().Add(10 * time.Second).Unix()
	token, err := claims.Encode(s.server)
	must(t, err)
	sealed, err := s.serverCurve.Seal([]byte(token), s.curve.pub)
	must(t, err)
	m := nats.NewMsg(Subject)
	m.Data = sealed
	m.Header.Set("Nats-Server-Xkey", s.serverCurve.pub)
	c, err := newRequestDecoder([]Keys{s.keys}, time.Now).open(m)
	must(t, err)
	req, reason := verifyKeyLogin(c)
	if reason != "" || req.User.NKey() != s.client.pub {
		t.Fatalf("prove = %s, %q; want %s", req.User, reason, s.client.pub)
	}
	if c.serverID != s.server.pub || c.serverName != "n1" || c.clientID != 7 || c.userNKey != s.session.pub || c.host != "127.0.0.1" {
		t.Errorf("opened %+v", c)
	}
}

// TestOpenRejectsInvalidRequests changes one thing at a time in a genuine request.
func TestOpenRejectsInvalidRequests(t *testing.T) {
	s := newKeyFixture(t)
	otherServer := newTestKeyPair(t, nkeys.PrefixByteServer, 33)
	otherCurve := newTestKeyPair(t, nkeys.PrefixByteCurve, 34)
	for name, corrupt := range map[string]func(*requestParts){
		"no header that names the seal": func(p *requestParts) { p.noHeader = true },
		"not sealed": func(p *requestParts) {
			p.editCiphertext = func([]byte) []byte { return []byte("eyJ0eXAiOiJKV1QifQ.e30.x") }
		},
		"empty":                      func(p *requestParts) { p.editCiphertext = func([]byte) []byte { return nil } },
		"only the seal's head":       func(p *requestParts) { p.editCiphertext = func(b []byte) []byte { return b[:28] } },
		"too large":                  func(p *requestParts) { p.natsClaim("client_info")["name"] = strings.Repeat("x", maxRequestSize) },
		"unknown seal version":       func(p *requestParts) { p.editCiphertext = func(b []byte) []byte { b[3] = '2'; return b } },
		"sealed for somebody else":   func(p *requestParts) { p.sealFor = otherCurve.pub },
		"a bit of the seal flipped":  func(p *requestParts) { p.editCiphertext = func(b []byte) []byte { b[len(b)-1] ^= 1; return b } },
		"header names no curve key":  func(p *requestParts) { p.xkeyHeader = s.server.pub },
		"header is noise":            func(p *requestParts) { p.xkeyHeader = "xkey" },
		"header names another's key": func(p *requestParts) { p.xkeyHeader = otherCurve.pub },
		"sealed by another server than signed": func(p *requestParts) {
			p.sealer, p.xkeyHeader = otherCurve, otherCurve.pub
		},
		"not a JWT":                      func(p *requestParts) { p.editToken = func([]byte) []byte { return []byte("hello") } },
		"four parts":                     func(p *requestParts) { p.editToken = func(b []byte) []byte { return append(b, ".x"...) } },
		"no signature":                   func(p *requestParts) { p.editSignature = func([]byte) []byte { return nil } },
		"short signature":                func(p *requestParts) { p.editSignature = func(b []byte) []byte { return b[:63] } },
		"a bit of the signature flipped": func(p *requestParts) { p.editSignature = func(b []byte) []byte { b[0] ^= 1; return b } },
		"signed by another than it says": func(p *requestParts) { p.signer = otherServer },
		"claims changed after signing": func(p *requestParts) {
			p.editToken = func(b []byte) []byte {
				parts := bytes.Split(b, []byte("."))
				claims, _ := base64.RawURLEncoding.DecodeString(string(parts[1]))
				claims = bytes.Replace(claims, []byte(`"id":7`), []byte(`"id":8`), 1)
				return bytes.Join([][]byte{parts[0], []byte(base64.RawURLEncoding.EncodeToString(claims)), parts[2]}, []byte("."))
			}
		},
		"no algorithm":          func(p *requestParts) { p.header["alg"] = "none" },
		"another algorithm":     func(p *requestParts) { p.header["alg"] = "HS256" },
		"another type of token": func(p *requestParts) { p.header["typ"] = "JWE" },
		"issuer is an account": func(p *requestParts) {
			p.signer = s.issuer
			p.claims["iss"] = s.issuer.pub
			p.natsClaim("server_id")["id"] = s.issuer.pub
		},
		"issuer is a user": func(p *requestParts) {
			p.signer = s.client
			p.claims["iss"] = s.client.pub
			p.natsClaim("server_id")["id"] = s.client.pub
		},
		"issuer is not the server": func(p *requestParts) { p.natsClaim("server_id")["id"] = otherServer.pub },
		"no issuer":                func(p *requestParts) { p.claims["iss"] = "" },
		"another audience":         func(p *requestParts) { p.claims["aud"] = "somewhere" },
		"no audience":              func(p *requestParts) { delete(p.claims, "aud") },
		"another callout's issuer": func(p *requestParts) { p.claims["sub"] = newTestKeyPair(t, nkeys.PrefixByteAccount, 35).pub },
		"no subject":               func(p *requestParts) { p.claims["sub"] = "" },
		"expired this second":      func(p *requestParts) { p.claims["exp"] = testTime.Unix() },
		"without expiry":           func(p *requestParts) { delete(p.claims, "exp") },
		"five seconds old":         func(p *requestParts) { p.claims["iat"] = testTime.Add(-5 * time.Second).Unix() },
		"a user's token":           func(p *requestParts) { p.natsClaim("")["type"] = "user" },
		"a response":               func(p *requestParts) { p.natsClaim("")["type"] = "authorization_response" },
		"version 1":                func(p *requestParts) { p.natsClaim("")["version"] = 1 },
		"an old server":            func(p *requestParts) { p.natsClaim("server_id")["version"] = "2.15.2" },
		"no version of the server": func(p *requestParts) { delete(p.natsClaim("server_id"), "version") },
		"xkey of the claims differs from the header's": func(p *requestParts) {
			p.natsClaim("server_id")["xkey"] = otherCurve.pub
		},
		"no xkey in the claims":   func(p *requestParts) { delete(p.natsClaim("server_id"), "xkey") },
		"no session key":          func(p *requestParts) { delete(p.natsClaim(""), "user_nkey") },
		"session key of no user":  func(p *requestParts) { p.natsClaim("")["user_nkey"] = s.issuer.pub },
		"claims of another shape": func(p *requestParts) { p.claims["nats"] = []any{} },
	} {
		t.Run(name, func(t *testing.T) {
			p := s.requestParts(t)
			corrupt(p)
			if c, err := s.newDecoder().open(p.message(t)); err == nil {
				t.Errorf("opened: %+v", c)
			}
		})
	}
	if _, err := s.newDecoder().open(s.requestParts(t).message(t)); err != nil {
		t.Errorf("the unspoiled request is refused: %v", err)
	}
}

// TestVerifyTokenRejectsAnyChangedByte leaves out the last byte, because base64 ignores
// most of its bits.
func TestVerifyTokenRejectsAnyChangedByte(t *testing.T) {
	s := newKeyFixture(t)
	token, err := s.request(t).Encode(s.server)
	must(t, err)
	if _, err := verifyToken([]byte(token)); err != nil {
		t.Fatal(err)
	}
	for i := range len(token) - 1 {
		changed := []byte(token)
		changed[i] = otherChar(token[i])[0]
		if _, err := verifyToken(changed); err == nil {
			t.Errorf("byte %d changed from %c to %c: taken for genuine", i, token[i], changed[i])
		}
	}
}

// TestVerifyClientRejectsInvalidProof changes one thing at a time in the client's data. The request
// itself is valid, because a server creates one for every client.
func TestVerifyClientRejectsInvalidProof(t *testing.T) {
	s := newKeyFixture(t)
	other := newTestKeyPair(t, nkeys.PrefixByteUser, 66)
	lowOrder := func(p *requestParts) { // S = 0 and R = the key: verifies for any message
		var k bus.UserKey
		k[0] = 1
		p.natsClaim("connect_opts")["nkey"] = k.NKey()
		p.natsClaim("connect_opts")["sig"] = base64.RawURLEncoding.EncodeToString(append(k[:], make([]byte, 32)...))
	}
	forged := s.requestParts(t)
	lowOrder(forged)
	_, low, err := nkeys.Decode(nkeys.PrefixByteUser, []byte(forged.natsClaim("connect_opts")["nkey"].(string)))
	must(t, err)
	if !ed25519.Verify(low, []byte(clientNonce), rawSignature(t, forged.natsClaim("connect_opts")["sig"].(string))) {
		t.Fatal("the forgery with a key of low order does not verify, so it tests nothing")
	}
	sig := func(v string) func(*requestParts) {
		return func(p *requestParts) { p.natsClaim("connect_opts")["sig"] = v }
	}
	nonce := func(v string) func(*requestParts) { // with a valid signature of it
		return func(p *requestParts) {
			p.natsClaim("client_info")["nonce"] = v
			p.natsClaim("connect_opts")["sig"] = s.sign(t, s.client, v)
		}
	}
	nkey := func(v string) func(*requestParts) {
		return func(p *requestParts) { p.natsClaim("connect_opts")["nkey"] = v }
	}
	good := s.sign(t, s.client, clientNonce)
	for name, tt := range map[string]struct {
		spoil func(*requestParts)
		why   string
	}{
		"a leafnode":  {func(p *requestParts) { p.natsClaim("client_info")["kind"] = "Leafnode" }, "not_a_leaf"},
		"a router":    {func(p *requestParts) { p.natsClaim("client_info")["kind"] = "Router" }, "kind"},
		"a websocket": {func(p *requestParts) { p.natsClaim("client_info")["type"] = "websocket" }, "kind"},
		"mqtt":        {func(p *requestParts) { p.natsClaim("client_info")["type"] = "mqtt" }, "kind"},
		"no kind":     {func(p *requestParts) { delete(p.natsClaim("client_info"), "kind") }, "kind"},
		"anonymous": {func(p *requestParts) {
			p.natsClaim("connect_opts")["nkey"], p.natsClaim("connect_opts")["sig"] = "", ""
		}, "anonymous"},
		"a JWT beside the key":         {func(p *requestParts) { p.natsClaim("connect_opts")["jwt"] = "eyJ0" }, "jwt"},
		"no key":                       {nkey(""), "key"},
		"hex key":                      {nkey(mustParseKey(t, s.client.pub).Hex()), "key"},
		"lower-case key":               {nkey(strings.ToLower(s.client.pub)), "key"},
		"key with a wrong checksum":    {nkey(s.client.pub[:55] + otherChar(s.client.pub[55])), "key"},
		"an account's key":             {nkey(s.issuer.pub), "key"},
		"key and a newline":            {nkey(s.client.pub + "\n"), "key"},
		"a key of low order":           {lowOrder, "key"},
		"no nonce":                     {nonce(""), "nonce"},
		"short nonce":                  {nonce("abcdefghij"), "nonce"},
		"long nonce":                   {nonce(strings.Repeat("a", 65)), "nonce"},
		"a nonce that is an HTTP base": {nonce(`"@method": POST`), "nonce"},
		"a nonce of two lines":         {nonce("abcdefghijk\n"), "nonce"},
		"no signature":                 {sig(""), "signature"},
		"noise":                        {sig(strings.Repeat("x", 86)), "signature"},
		"64 zero bytes":                {sig(base64.RawURLEncoding.EncodeToString(make([]byte, 64))), "signature"},
		"half a signature":             {sig(good[:43]), "signature"},
		"a signature and a byte":       {sig(base64.RawURLEncoding.EncodeToString(append(rawSignature(t, good), 0))), "signature"},
		"a bit flipped":                {sig(base64.RawURLEncoding.EncodeToString(flipBit(rawSignature(t, good)))), "signature"},
		"malleable: S + L":             {sig(base64.RawURLEncoding.EncodeToString(addGroupOrder(rawSignature(t, good)))), "signature"},
		"signed by somebody else":      {sig(s.sign(t, other, clientNonce)), "signature"},
		"another connection's nonce":   {sig(s.sign(t, s.client, "5Wx0cm_c-vs9eJl")), "signature"},
		"the empty nonce's signature":  {sig(s.sign(t, s.client, "")), "signature"},
		"another's key, own signature": {nkey(other.pub), "signature"},
	} {
		t.Run(name, func(t *testing.T) {
			p := s.requestParts(t)
			tt.spoil(p)
			c, err := s.newDecoder().open(p.message(t))
			must(t, err)
			if req, reason := verifyKeyLogin(c); reason != tt.why || req != (Request{}) {
				t.Errorf("prove = %+v, %q; want %q", req, reason, tt.why)
			}
		})
	}
}

func otherChar(c byte) string {
	if c == 'A' {
		return "B"
	}
	return "A"
}

func rawSignature(t *testing.T, s string) []byte {
	t.Helper()
	b, err := base64.RawURLEncoding.DecodeString(s)
	must(t, err)
	return b
}

func flipBit(b []byte) []byte { b[40] ^= 1; return b }

// addGroupOrder adds the order of the group to S. The result satisfies the same
// equation, so it is another form of the same signature.
func addGroupOrder(sig []byte) []byte {
	order := []byte{
		0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde, 0x14,
		0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
	}
	carry := 0
	for i := range order {
		carry += int(sig[32+i]) + int(order[i])
		sig[32+i] = byte(carry)
		carry >>= 8
	}
	return sig
}

// TestVerifyClientIgnoresNamesAndPasswords: names and passwords prove nothing, because a
// client can choose them.
func TestVerifyClientIgnoresNamesAndPasswords(t *testing.T) {
	s := newKeyFixture(t)
	other := newTestKeyPair(t, nkeys.PrefixByteUser, 66).pub
	p := s.requestParts(t)
	for _, field := range []string{"user", "pass", "auth_token", "name"} {
		p.natsClaim("connect_opts")[field] = other
	}
	p.natsClaim("client_info")["user"] = other
	p.natsClaim("client_info")["name"] = other
	c, err := s.newDecoder().open(p.message(t))
	must(t, err)
	if req, reason := verifyKeyLogin(c); reason != "" || req.User.NKey() != s.client.pub {
		t.Errorf("prove = %s, %q; want the key that signed", req.User, reason)
	}
}

func TestVerifyClientAcceptsBothBase64Forms(t *testing.T) {
	s := newKeyFixture(t)
	raw := rawSignature(t, s.sign(t, s.client, clientNonce))
	for name, form := range map[string]string{
		"RawURL": base64.RawURLEncoding.EncodeToString(raw), "Std": base64.StdEncoding.EncodeToString(raw),
	} {
		p := s.requestParts(t)
		p.natsClaim("connect_opts")["sig"] = form
		c, err := s.newDecoder().open(p.message(t))
		must(t, err)
		if _, reason := verifyKeyLogin(c); reason != "" {
			t.Errorf("%s: %s", name, reason)
		}
	}
}

// TestTwoGenerationsOfKeys: an answer uses the same generation of keys as the
// request.
func TestTwoGenerationsOfKeys(t *testing.T) {
	old, next := newKeyFixture(t), newKeyFixture(t)
	next.issuer = newTestKeyPair(t, nkeys.PrefixByteAccount, 11)
	next.curve = newTestKeyPair(t, nkeys.PrefixByteCurve, 12)
	var err error
	next.keys, err = ParseKeys(next.issuer.seed(t), next.curve.seed(t))
	must(t, err)
	both := newRequestDecoder([]Keys{old.keys, next.keys}, fixedClock(testTime))
	m := newTestMinter(t, old.keys, next.keys)
	for name, s := range map[string]*keyFixture{"old": old, "next": next} {
		c, err := both.open(s.requestParts(t).message(t))
		must(t, err)
		reply, err := m.deny(c, testTime.Add(responseTTL))
		must(t, err)
		token, err := s.serverCurve.Open(reply, s.curve.pub)
		if err != nil {
			t.Fatalf("%s: the server cannot open the answer: %v", name, err)
		}
		claims, err := jwt.DecodeAuthorizationResponseClaims(string(token))
		must(t, err)
		if claims.Issuer != s.issuer.pub {
			t.Errorf("%s: answered as %s, want %s", name, claims.Issuer, s.issuer.pub)
		}
	}
}

// TestSharedKeysAreBounded: many restarts of servers do not fill the memory.
func TestSharedKeysAreBounded(t *testing.T) {
	s := newKeyFixture(t)
	o := s.newDecoder()
	for i := range 200 {
		if _, err := o.sharedKey(&s.keys, newTestKeyPair(t, nkeys.PrefixByteCurve, byte(i)).pub); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(o.sharedKeys); n > 64 {
		t.Errorf("%d shared keys are kept", n)
	}
}

// FuzzVerifyToken: jwt/v2, which the servers use, accepts every token that
// verifyToken accepts.
func FuzzVerifyToken(f *testing.F) {
	s := newKeyFixture(f)
	claims := s.request(f)
	token, err := claims.Encode(s.server)
	must(f, err)
	f.Add([]byte(token))
	user, err := jwt.NewUserClaims(s.client.pub).Encode(s.issuer)
	must(f, err)
	f.Add([]byte(user))
	f.Add([]byte("a.b.c"))
	f.Add([]byte(".."))
	f.Fuzz(func(t *testing.T, token []byte) {
		claims, err := verifyToken(token)
		if err != nil {
			return
		}
		oracle, err := jwt.DecodeGeneric(string(token))
		if err != nil {
			t.Fatalf("we took a token that the library refuses: %v", err)
		}
		if oracle.Issuer != claims.Issuer || oracle.Subject != claims.Subject || oracle.Expires != claims.Expires ||
			oracle.Audience != claims.Audience {
			t.Errorf("read %+v, the library %+v", claims, oracle.ClaimsData)
		}
	})
}

// FuzzProve: verifyClient accepts only a valid signature.
func FuzzProve(f *testing.F) {
	s := newKeyFixture(f)
	good := s.sign(f, s.client, clientNonce)
	f.Add("Client", "nats", s.client.pub, clientNonce, good, "")
	f.Add("Client", "nats", s.client.pub, "", good, "")
	f.Add("Client", "nats", s.client.pub, clientNonce, "", "")
	f.Add("Client", "nats", s.client.pub, clientNonce, good, "eyJ")
	f.Fuzz(func(t *testing.T, kind, typ, nkey, nonce, sig, token string) {
		c := &authRequest{clientKind: kind, clientType: typ, nkey: nkey, nonce: nonce, sig: sig, jwt: token}
		req, reason := verifyKeyLogin(c)
		if reason != "" {
			return
		}
		raw, err := base64.RawURLEncoding.DecodeString(sig)
		if err != nil {
			raw, err = base64.StdEncoding.DecodeString(sig)
		}
		if err != nil || len(nonce) < 11 || token != "" || kind != "Client" || typ != "nats" || req.User.NKey() != nkey ||
			!ed25519.Verify(req.User[:], []byte(nonce), raw) {
			t.Errorf("proven: %q", []string{kind, typ, nkey, nonce, sig, token})
		}
	})
}

package callout

import (
	"bytes"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
)

// A post-quantum seed has the size of a classical one, and would be taken for the seed of a different key.
func TestPostQuantumSeedsAreRejected(t *testing.T) {
	s := newKeyFixture(t)
	issuer, err := nkeys.EncodeSeed(nkeys.PrefixByteAccount, nkeys.AlgMLDSA44, bytes.Repeat([]byte{1}, 32))
	must(t, err)
	curve, err := nkeys.EncodeSeed(nkeys.PrefixByteCurve, nkeys.AlgXWingMLDSA44, bytes.Repeat([]byte{2}, 32))
	must(t, err)

	for name, seeds := range map[string][2][]byte{"issuer": {issuer, s.curve.seed(t)}, "xkey": {s.issuer.seed(t), curve}} {
		if _, err := ParseKeys(seeds[0], seeds[1]); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("a post-quantum %s: got %v, want invalid", name, err)
		}
	}
}

// Each key here is a valid classical one under a post-quantum header, so only the check of the algorithm can reject it.
func TestPostQuantumPublicKeysAreRejected(t *testing.T) {
	s := newKeyFixture(t)
	relabel := func(prefix nkeys.PrefixByte, alg nkeys.Alg, key testKeyPair) string {
		t.Helper()
		_, raw, err := nkeys.Decode(prefix, []byte(key.pub))
		must(t, err)
		text, err := nkeys.Encode(prefix, alg, raw)
		must(t, err)
		return string(text)
	}

	if key := decodeUserKey([]byte(relabel(nkeys.PrefixByteUser, nkeys.AlgMLDSA44, s.client))); key != (bus.UserKey{}) {
		t.Errorf("a post-quantum user is taken for %s", key.NKey())
	}
	if _, err := s.newDecoder().sharedKey(&s.keys, relabel(nkeys.PrefixByteCurve, nkeys.AlgXWingMLDSA44, s.serverCurve)); err == nil {
		t.Error("a server's post-quantum curve key is accepted")
	}

	request := s.requestParts(t)
	request.claims["iss"] = relabel(nkeys.PrefixByteServer, nkeys.AlgMLDSA44, s.server)
	request.editToken = func(token []byte) []byte {
		if _, err := verifyToken(token); err == nil {
			t.Error("a request with a post-quantum issuer is accepted")
		}
		return token
	}
	request.message(t)
}

package record

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func testJWK(id, more string) string {
	public := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	return fmt.Sprintf(`{"kty":"OKP","crv":"Ed25519","kid":%q,"x":%q%s}`, id, base64.RawURLEncoding.EncodeToString(public), more)
}

func testKeySet(keys ...string) []byte { return []byte(`{"keys":[` + strings.Join(keys, ",") + `]}`) }

func TestIssuerKeys(t *testing.T) {
	modulus := func(bytes int) string {
		return fmt.Sprintf(`{"kty":"RSA","kid":"rsa","e":"AQAB","n":%q}`, base64.RawURLEncoding.EncodeToString([]byte(strings.Repeat("\xff", bytes))))
	}
	private := fmt.Sprintf(`,"d":%q`, base64.RawURLEncoding.EncodeToString(make([]byte, ed25519.SeedSize)))
	for _, c := range []struct {
		set  []byte
		want string
	}{
		{testKeySet(testJWK("b", ""), modulus(256), testJWK("a", `,"use":"sig"`), testJWK("b", "")), "[a b rsa]"},
		{testKeySet(testJWK("a", ""), testJWK("enc", `,"use":"enc"`), `{"kty":"new"}`, modulus(128), modulus(1024), testJWK("\n", "")), "[a]"},
		{testKeySet(testJWK("a", private)), "private"},
		{testKeySet(`{"kty":"oct","k":"c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0"}`), "shared"},
		{testKeySet(testJWK("rsa", ""), modulus(256)), "same kid"},
		{testKeySet(testJWK("a", `,"use":"jwt-svid"`), testJWK("", `,"use":"x509-svid"`)), "[a]"},
		{testKeySet(), "no signing key"},
		{[]byte("SUAsecret"), "no JSON Web Key Set"},
	} {
		keys, err := bus.ParseIssuerKeys(c.set)
		if got := fmt.Sprint(IssuerKeyIDs(keys), err); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.set, got, c.want)
		}
	}
}

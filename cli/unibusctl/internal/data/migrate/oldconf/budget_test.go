package oldconf

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"
)

func TestJWTsAreLimited(t *testing.T) {
	key, _ := nkeys.CreateAccount(nkeys.AlgEd25519)
	public, _ := key.PublicKey()
	template := fmt.Sprintf(`,"signing_keys":[{"key":%q,"template":{"pub":{"allow":[%s"a"]}}}]`,
		public, strings.Repeat(`"`+strings.Repeat("x", 1000)+`.{{tag(a)}}.{{tag(a)}}",`, 30))

	for name, jwts := range map[string][]string{
		"many objects": {selfSigned(t, key, "account", `,"a":[`+strings.Repeat("{},", maxValuesRead/valuesPerObject)+"0]")},
		"templates":    {selfSigned(t, key, "account", template), selfSigned(t, key, "user", `,"tags":[`+strings.Repeat(`"a:b",`, 60)+`"c"]`)},
	} {
		if err := readJWTs(jwts...).err; !strings.Contains(fmt.Sprint(err), "limit of 5000000 values") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

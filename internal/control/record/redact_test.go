package record

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
)

func TestRedactSecrets(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n-----END PRIVATE KEY-----"
	secrets := []string{
		key, "ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567", NewHookSecret(), HookSigningKey(NewHookSecret()),
		"ubc_" + strings.Repeat("abc234", 170), "SUPQ2" + strings.Repeat("B", 56),
		"AGE-SECRET-KEY-1" + strings.Repeat("Q", 58), "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbm4ifQ.c2lnbmF0dXJl",
	}
	for kind, algorithm := range map[nkeys.PrefixByte]nkeys.Alg{
		nkeys.PrefixByteUser: nkeys.AlgEd25519, nkeys.PrefixByteAccount: nkeys.AlgEd25519, nkeys.PrefixByteCurve: nkeys.AlgX25519,
	} {
		pair, err := nkeys.CreatePair(kind, algorithm)
		if err != nil {
			t.Fatal(err)
		}
		seed, err := pair.Seed()
		if err != nil {
			t.Fatal(err)
		}
		secrets = append(secrets, string(seed))
	}
	for _, secret := range secrets {
		for format, want := range map[string]string{
			"%s": "[a secret]", "open /etc/%s: no": "open /etc/[a secret]: no", "(%q)": `("[a secret]")`, "%.40q": `"[a secret]"`,
		} {
			text := fmt.Sprintf(format, secret)
			if got := bus.RedactSecrets(text); got != want || !bus.ContainsSecret(text) {
				t.Errorf("%s: %s", text, got)
			}
		}
	}
	if got := bus.RedactSecrets("tls://ann:p@ss@n1:4250,tls://token@n2"); got != "tls://xxxxx@n1:4250,tls://xxxxx@n2" {
		t.Error(got)
	}
}

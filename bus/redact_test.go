package bus

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/internal/nkey/nkeytest"
)

func TestRedactSecrets(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n-----END PRIVATE KEY-----"
	secrets := []string{
		key, "ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567", NewHookSecret(), HookSigningKey(NewHookSecret()),
		"ubc_" + strings.Repeat("abc234", 170), "SUPQ2" + strings.Repeat("B", 56),
		"AGE-SECRET-KEY-1" + strings.Repeat("Q", 58), "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbm4ifQ.c2lnbmF0dXJl",
	}
	for _, kind := range []nkeys.PrefixByte{nkeys.PrefixByteUser, nkeys.PrefixByteAccount, nkeys.PrefixByteCurve} {
		pair, err := nkeytest.NewPair(kind)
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
			if got := RedactSecrets(text); got != want || !ContainsSecret(text) {
				t.Errorf("%s: %s", text, got)
			}
		}
	}
	if got := RedactSecrets("tls://ann:p@ss@n1:4250,tls://token@n2"); got != "tls://xxxxx@n1:4250,tls://xxxxx@n2" {
		t.Error(got)
	}
}

func TestPublicTextIsNoSecret(t *testing.T) {
	texts := []string{
		"ubi_...", "clubs_internationalization", "ubi_0123456789abcdef", "ssh=root@host1", "https://n1/a@b", "tls://n1,root@n2",
		"-----BEGIN CERTIFICATE-----\nMC4C",
		"UAASUA" + strings.Repeat("A", 50), "state=SUA" + rand.Text()[3:], SystemKey().NKey(),
	}
	for _, text := range texts {
		if got := RedactSecrets(text); got != text || ContainsSecret(text) {
			t.Errorf("%s: %s", text, got)
		}
	}
}

// A program logs the errors of the SDK, also if a variable has the key in place of the name of its file.
func TestErrorsHaveNoSecret(t *testing.T) {
	seed := "SUA" + strings.Repeat("SECRET", 9) + "S"
	_, readErr := ReadSecret(seed)
	_, caErr := LoadRootCAs(seed)
	_, nameErr := ParseHandle("AGE-SECRET-KEY-1" + strings.Repeat("SECRET", 9))
	for _, err := range []error{readErr, caErr, nameErr, E(Invalid, "no %s", seed)} {
		if err == nil || !strings.Contains(err.Error(), "[a secret]") || strings.Contains(strings.ToUpper(err.Error()), "SECRETSECRET") {
			t.Error(err)
		}
	}
	if !errors.Is(readErr, fs.ErrNotExist) {
		t.Errorf("%v has lost its cause", readErr)
	}
}

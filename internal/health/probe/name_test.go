package probe

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"
)

func newKey(t testing.TB) (key nkeys.KeyPair, public string) {
	t.Helper()
	key, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	if public, err = key.PublicKey(); err != nil {
		t.Fatal(err)
	}
	return key, public
}

// Only a recent signature of a trusted key marks a probe.
func TestOnlyTrustedKeysMarkProbes(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	trusted, public := newKey(t)
	other, otherPublic := newKey(t)
	_, unused := newKey(t)
	genuine := Name("unibus doctor", trusted, now)
	for name, c := range map[string]struct {
		clientName string
		want       bool
	}{
		"genuine":             {genuine, true},
		"from a slow clock":   {Name("unibus doctor", trusted, now.Add(-4*time.Minute)), true},
		"the name alone":      {"unibus doctor", false},
		"another key":         {Name("unibus doctor", other, now), false},
		"a borrowed hint":     {strings.Replace(Name("unibus doctor", other, now), otherPublic[:12], public[:12], 1), false},
		"old":                 {Name("unibus doctor", trusted, now.Add(-6*time.Minute)), false},
		"from the future":     {Name("unibus doctor", trusted, now.Add(6*time.Minute)), false},
		"with a renewed time": {strings.Replace(genuine, ":1800000000:", ":1800000001:", 1), false},
	} {
		if base, isProbe := Verify(c.clientName, []string{unused, public}, now); isProbe != c.want || base != "unibus doctor" {
			t.Errorf("%s: %q is a probe: %t, want %t", name, base, isProbe, c.want)
		}
	}
}

func FuzzVerify(f *testing.F) {
	now := time.Unix(1_800_000_000, 0)
	other, _ := newKey(f)
	_, public := newKey(f)
	f.Add(Name("probe", other, now))
	f.Add(" proof:" + public[:12] + ":1800000000:")
	f.Fuzz(func(t *testing.T, clientName string) {
		if _, isProbe := Verify(clientName, []string{public}, now); isProbe {
			t.Errorf("%q is a probe", clientName)
		}
	})
}

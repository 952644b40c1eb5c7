package sys

import (
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// TestNKeyOptionSignsOnlyNonces: a service signs only a nonce for a server. The same key
// signs the checkpoints of the audit, and a hostile server could send one as its
// nonce.
func TestNKeyOptionSignsOnlyNonces(t *testing.T) {
	kp, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := kp.Seed()
	if err != nil {
		t.Fatal(err)
	}
	file := t.TempDir() + "/x.nk"
	if err := os.WriteFile(file, seed, 0o600); err != nil {
		t.Fatal(err)
	}
	option, err := nkeyOption(file)
	if err != nil {
		t.Fatal(err)
	}
	var o nats.Options
	if err := option(&o); err != nil {
		t.Fatal(err)
	}
	if _, err := o.SignatureCB([]byte("dGVzdCBub25jZQ_-")); err != nil {
		t.Errorf("a nonce: %v", err)
	}
	for _, crafted := range []string{"unibus/v1/audit-checkpoint\x00{\"v\":1}", "", "short", "\"@method\": GET", strings.Repeat("a", 65)} {
		if sig, err := o.SignatureCB([]byte(crafted)); err == nil {
			t.Errorf("signed %q: %x", crafted, sig)
		}
	}
}

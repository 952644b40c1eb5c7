package nodeconf

import (
	"testing"

	"github.com/nats-io/nkeys"
)

func TestPublicRejectsPostQuantumSeeds(t *testing.T) {
	for _, key := range Keys() {
		classical, postQuantum := nkeys.AlgEd25519, nkeys.AlgMLDSA44
		if key.Prefix == nkeys.PrefixByteCurve {
			classical, postQuantum = nkeys.AlgX25519, nkeys.AlgXWingMLDSA44
		}

		if _, err := key.Public(must(nkeys.EncodeSeed(key.Prefix, classical, make([]byte, 32)))(t)); err != nil {
			t.Errorf("%s: %v", key.Name, err)
		}
		if _, err := key.Public(must(nkeys.EncodeSeed(key.Prefix, postQuantum, make([]byte, 32)))(t)); err == nil {
			t.Errorf("%s: a post-quantum seed is accepted", key.Name)
		}
	}
}

// Package nkeytest creates keys for tests, with any version of package nkeys. Package nkey explains why.
package nkeytest

import (
	"crypto/ed25519"
	"crypto/rand"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/internal/nkey"
)

// NewPair returns a random key pair of the given kind.
func NewPair(kind nkeys.PrefixByte) (nkeys.KeyPair, error) {
	seed := make([]byte, ed25519.SeedSize)
	_, _ = rand.Read(seed) // never fails
	return nkeys.FromSeed(nkey.EncodeSeed(kind, seed))
}

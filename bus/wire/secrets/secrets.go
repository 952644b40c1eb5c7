// Package secrets generates the random values used in invites, webhooks and login tokens. Don't change their formats:
// they are documented, and existing clusters have stored them.
package secrets

import (
	"crypto/rand"
	"encoding/base32"
	"encoding/hex"
)

// Encoding is lower-case base32. It has only characters that need no quotes in a shell and no escaping in a URL, and that CI
// systems can mask.
var Encoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// New returns a secret of 160 random bits, as 32 characters from a-z and 2-7.
func New() string { return Encoding.EncodeToString(randomBytes(20)) }

// NewID returns the public ID under which a secret is looked up: 16 random hex digits.
func NewID() string { return hex.EncodeToString(randomBytes(8)) }

func randomBytes(n int) []byte {
	raw := make([]byte, n)
	_, _ = rand.Read(raw) // never fails
	return raw
}

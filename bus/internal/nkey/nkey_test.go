package nkey

import (
	"bytes"
	"crypto/ed25519"
	"math/rand/v2"
	"testing"

	"github.com/nats-io/nkeys"
)

// Package nkeys accepts our seeds, and derives public keys from them that we write and read in the same way.
func TestAgreesWithNKeys(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	for range 100 {
		for _, kind := range []nkeys.PrefixByte{nkeys.PrefixByteUser, nkeys.PrefixByteAccount, nkeys.PrefixByteServer} {
			seed := make([]byte, ed25519.SeedSize)
			_, _ = random.Read(seed)
			key := ed25519.NewKeyFromSeed(seed)[ed25519.SeedSize:]

			pair, err := nkeys.FromSeed(EncodeSeed(kind, seed))
			if err != nil {
				t.Fatal(err)
			}
			public, _ := pair.PublicKey()
			if got := EncodePublic(kind, key); got != public {
				t.Fatalf("the public key is %s, want %s", got, public)
			}

			got, err := DecodeUser(public)
			if isUser := kind == nkeys.PrefixByteUser; isUser != (err == nil) || (isUser && !bytes.Equal(got, key)) {
				t.Fatalf("%s is read as the user %x, %v", public, got, err)
			}
			if gotKind, got, err := DecodeSeed(EncodeSeed(kind, seed)); err != nil || gotKind != kind || !bytes.Equal(got, seed) {
				t.Fatalf("a seed of kind %s is read as one of kind %s, %v", kind, gotKind, err)
			}
		}
	}
}

func TestRejectsOtherText(t *testing.T) {
	user := EncodePublic(nkeys.PrefixByteUser, bytes.Repeat([]byte{7}, 32))
	seed := string(EncodeSeed(nkeys.PrefixByteUser, bytes.Repeat([]byte{7}, 32)))
	withTypo := func(text string) string { return text[:20] + "Z" + text[21:] }

	const postQuantumID = "UPQ2RSQ2A4EXFRD4A5SX6TABRQH7HDU5QEANGPMO5VNKNLFGAX64RPJW2JBQ"
	for _, text := range []string{"", "U", user[:55], user + "A", withTypo(user), seed, postQuantumID} {
		if _, err := DecodeUser(text); err == nil {
			t.Errorf("%q is accepted as a user", text)
		}
	}

	postQuantumSeed := string(encode([]byte{0x95, 0x1f, 0x0d, 0x00}, make([]byte, 32)))
	for _, text := range []string{"", "SU", seed[:57], seed + "A", withTypo(seed), user, postQuantumSeed} {
		if _, _, err := DecodeSeed([]byte(text)); err == nil {
			t.Errorf("%q is accepted as a seed", text)
		}
	}
}

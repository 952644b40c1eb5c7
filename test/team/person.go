package team

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// Person is a test user with a key pair. It is a sig.Signer.
type Person struct {
	Name string
	Pair nkeys.KeyPair
	key  bus.UserKey
}

// NewPerson returns a person with a new key, who is not registered.
func NewPerson(t testing.TB, name string) *Person {
	t.Helper()
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	p, err := PersonFromKeyPair(name, pair)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// PersonFromKeyPair returns the Person who owns pair, which must be a user nkey.
func PersonFromKeyPair(name string, pair nkeys.KeyPair) (*Person, error) {
	public, err := pair.PublicKey()
	if err != nil {
		return nil, err
	}
	key, err := bus.ParseUserKey(public)
	return &Person{Name: name, Pair: pair, key: key}, err
}

// Key returns the public key.
func (p *Person) Key() bus.UserKey { return p.key }

// Sign signs with the person's key.
func (p *Person) Sign(input []byte) ([]byte, error) { return p.Pair.Sign(input) }

// SeedFile writes the person's seed to a file that unibusctl can read.
func (p *Person) SeedFile(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), p.Name+".nk")
	p.writeSeed(t, path)
	return path
}

// writeSeed writes the person's private nkey seed to path.
func (p *Person) writeSeed(t testing.TB, path string) {
	t.Helper()
	seed, err := p.Pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, append(seed, '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Options returns the options with which a nats.go client connects as this person. ca
// is the path of the CA certificate.
func (p *Person) Options(ca string) []nats.Option {
	return []nats.Option{
		nats.RootCAs(ca), nats.Nkey(p.key.NKey(), p.Pair.Sign), nats.CustomInboxPrefix(protocol.InboxPrefix(p.key)), nats.Name(p.Name),
	}
}

// Identity returns the person's key in the form that the SDK and package seal need.
func (p *Person) Identity(t testing.TB) *sig.Identity {
	t.Helper()
	seed, err := p.Pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	id, err := sig.ParseIdentity(seed)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// SealKey returns the person's n-th key for encrypted rooms: the private key, and the public key bound to their
// identity.
func (p *Person) SealKey(t testing.TB, n uint64) (*seal.PrivateKey, bus.EncryptionKey) {
	t.Helper()
	private, err := seal.NewPrivateKey(p.Identity(t), n)
	if err != nil {
		t.Fatal(err)
	}
	public, err := private.Bind(p.Identity(t), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return private, public
}

// ReadKeyPair reads the key pair from an nkey seed file of any kind.
func ReadKeyPair(t testing.TB, file string) nkeys.KeyPair {
	t.Helper()
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	text := bytes.TrimSpace(raw)
	pair, err := nkeys.FromSeed(text)
	if bytes.HasPrefix(text, []byte("SX")) { // a curve (encryption) key
		pair, err = nkeys.FromCurveSeed(text)
	}
	if err != nil {
		t.Fatal(err)
	}
	return pair
}

// PublicKey returns the public key of a seed file.
func PublicKey(t testing.TB, file string) string {
	t.Helper()
	public, err := ReadKeyPair(t, file).PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return public
}

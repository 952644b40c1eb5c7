package bus

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"slices"

	"github.com/go-jose/go-jose/v4"
)

// The limits of an issuer's keys. Anybody can make a node verify a signature, so keys that are slow to verify are
// rejected.
const (
	MaxIssuerKeys  = 32
	maxKeyIDLength = 200
	minRSABits     = 2048
	maxRSABits     = 4096
)

// IssuerKey is a public key with which an issuer signs tokens.
type IssuerKey struct {
	ID        string `json:"kid" doc:"The key ID, which tokens refer to in their header."`
	Algorithm string `json:"alg,omitempty" doc:"If present, the only signature algorithm that is accepted for this key."`
	Public    []byte `json:"public" doc:"The public key in DER-encoded PKIX format."`
}

func (k IssuerKey) equal(other IssuerKey) bool {
	return k.ID == other.ID && k.Algorithm == other.Algorithm && bytes.Equal(k.Public, other.Public)
}

// ParseIssuerKeys returns the signing keys of a JSON Web Key Set, sorted by ID. It skips keys that it can't parse or
// use, as section 5 of RFC 7517 recommends, and fails if none remain. It also rejects private keys and duplicate IDs.
// Its errors never quote the input.
func ParseIssuerKeys(keySet []byte) ([]IssuerKey, error) {
	var doc struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(keySet, &doc); err != nil || doc.Keys == nil {
		return nil, E(Invalid, `the keys are no JSON Web Key Set, which begins with {"keys":[`)
	}

	var keys []IssuerKey
	for _, raw := range doc.Keys {
		var jwk jose.JSONWebKey
		if jwk.UnmarshalJSON(raw) != nil {
			continue
		}
		if !jwk.IsPublic() {
			return nil, E(Invalid, "the key set contains a private or shared key: give only public keys")
		}

		if key, isUsable := toSigningKey(jwk); isUsable && !slices.ContainsFunc(keys, key.equal) {
			keys = append(keys, key)
		}
		if len(keys) > MaxIssuerKeys {
			return nil, E(Invalid, "the key set has more than %d keys", MaxIssuerKeys)
		}
	}
	if len(keys) == 0 {
		return nil, E(Invalid, "the key set has no signing key: RSA of %d to %d bits, ECDSA or Ed25519, whose use is sig, jwt-svid or absent",
			minRSABits, maxRSABits)
	}

	slices.SortFunc(keys, func(a, b IssuerKey) int { return cmp.Compare(a.ID, b.ID) })
	for i := 1; i < len(keys); i++ {
		if keys[i].ID == keys[i-1].ID {
			return nil, E(Invalid, "the key set has two keys with the same kid")
		}
	}
	return keys, nil
}

// toSigningKey converts a JSON Web Key to an IssuerKey. isUsable is false unless it is an RSA key of an accepted size,
// or an ECDSA or Ed25519 key, that is meant for signing and has a short, printable ID and algorithm.
func toSigningKey(jwk jose.JSONWebKey) (_ IssuerKey, isUsable bool) {
	switch public := jwk.Key.(type) {
	case *rsa.PublicKey:
		isUsable = minRSABits <= public.N.BitLen() && public.N.BitLen() <= maxRSABits
	case *ecdsa.PublicKey, ed25519.PublicKey:
		isUsable = true
	}

	isForSigning := jwk.Use == "" || jwk.Use == "sig" || jwk.Use == "jwt-svid" // SPIFFE bundles use jwt-svid
	hasValidLabels := len(jwk.KeyID) <= maxKeyIDLength && len(jwk.Algorithm) <= maxNameLength &&
		isPrintableLine(jwk.KeyID+jwk.Algorithm)

	der, err := x509.MarshalPKIXPublicKey(jwk.Key)
	return IssuerKey{ID: jwk.KeyID, Algorithm: jwk.Algorithm, Public: der}, isUsable && isForSigning && hasValidLabels && err == nil
}

// FormatIssuerKeys encodes keys as a JSON Web Key Set on one line, skipping any that are malformed. It is the inverse
// of ParseIssuerKeys.
func FormatIssuerKeys(keys []IssuerKey) string {
	set := jose.JSONWebKeySet{Keys: []jose.JSONWebKey{}}
	for _, k := range keys {
		if public, err := x509.ParsePKIXPublicKey(k.Public); err == nil {
			set.Keys = append(set.Keys, jose.JSONWebKey{Key: public, KeyID: k.ID, Algorithm: k.Algorithm})
		}
	}
	text, _ := json.Marshal(set) // cannot fail for the keys that ParseIssuerKeys returns
	return string(text)
}

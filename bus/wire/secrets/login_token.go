package secrets

import (
	"crypto/sha256"
	"encoding/hex"
)

// A login token is ubt_<id>_<secret>, and needs no escaping in a URL. The ID is public.
const LoginTokenPrefix = "ubt_"

// HashLoginToken returns the SHA-256 of secret. It needs no salt or stretching, because the secret is random.
func HashLoginToken(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// SuccessorPrefixLength is the number of hex digits of a successor's ID that come from its predecessor's ID.
const SuccessorPrefixLength = 8

func SuccessorPrefix(id string) string { return HashLoginToken(id)[:SuccessorPrefixLength] }

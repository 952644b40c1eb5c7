package protocol

import (
	"crypto/sha256"
	"encoding/base64"

	"unibus.internal/bus"
)

// SSOClaim is the claim that holds a user's groups, unless the settings name another.
const SSOClaim = "groups"

// SSONonce returns the nonce of a sign-in. It binds the provider's token to one key and one
// challenge: whoever gets hold of the token cannot use it for another key.
//
// The key alone wouldn't be enough. Gitea repeats the nonce in refreshed tokens, even for a disabled account, so only a
// new challenge shows that the user has signed in again.
func SSONonce(k bus.UserKey, challenge string) string {
	sum := sha256.Sum256([]byte("unibus/v1/sso\x00" + k.Hex() + "\x00" + challenge))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

package accessfile

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file has generate_key, for machines that log in only with login tokens.

// GenerateKey returns a new public key that begins with prefix, and whose private key nobody can find. It is for users
// who log in only with tokens.
//
// The key's second half is a digest of its first half, which IsGeneratedKey recognizes. A later run can thus
// distinguish the user that generate_key created from another user with the same username.
func GenerateKey(prefix ...byte) (key bus.UserKey) {
	// Not every byte string is a valid public key, so try until one is.
	for {
		_, _ = rand.Read(key[:keyHalf]) // never fails
		copy(key[:], prefix)
		copy(key[keyHalf:], digestOfFirstHalf(key))
		if bus.CheckUserKey(key) == nil {
			return key
		}
	}
}

const keyHalf = len(bus.UserKey{}) / 2

func digestOfFirstHalf(key bus.UserKey) []byte {
	digest := sha256.Sum256(append([]byte("unibus generate_key "), key[:keyHalf]...))
	return digest[:keyHalf]
}

// IsGeneratedKey reports whether generate_key has made a key, so that nobody holds it.
func IsGeneratedKey(key bus.UserKey) bool { return bytes.Equal(key[keyHalf:], digestOfFirstHalf(key)) }

// checkGeneratedKeys validates each user's generate_key and key_disabled settings. It rejects generate_key together
// with a setting that needs somebody to hold the key, and key_disabled without a key.
func (f File) checkGeneratedKeys() error {
	for _, username := range slices.Sorted(maps.Keys(f.Users)) {
		switch u := f.Users[username]; {
		case u.KeyDisabled != nil && *u.KeyDisabled && u.Key == "" && !u.GenerateKey:
			return fmt.Errorf("user %.40s: key_disabled needs `key` or `generate_key`, because an invited user chooses their own key", username)
		case !u.GenerateKey: // the remaining checks are about generate_key
		case u.Key != "":
			return fmt.Errorf("user %.40s: set either `key` or `generate_key`, not both", username)
		case u.Machine == nil || !*u.Machine:
			return fmt.Errorf("%.40s: generate_key needs machine: true, because a user with a generated key logs in with a token, and "+
				"admins can create tokens only for machine users (applications and hosts)", username)
		case u.Role != "" && u.Role != bus.Member:
			return fmt.Errorf("%.40s: generate_key is only for the role member, not for admins or auditors. A user with a generated key "+
				"logs in with a token, and tokens can't be used for administration", username)
		}
	}
	return nil
}

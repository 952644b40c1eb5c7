package access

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

// generateKey returns a public key whose second half is a digest of the first. Nobody can find the private
// key of such a point, and IsGeneratedKey recognizes it. A later run can thus tell the user that the entry
// has created from another user with the same handle. The key begins with prefix.
func generateKey(prefix ...byte) (key bus.UserKey) {
	for {
		_, _ = rand.Read(key[:keyHalf]) // never fails
		copy(key[:], prefix)
		copy(key[keyHalf:], keyMark(key))
		if bus.CheckUserKey(key) == nil {
			return key
		}
	}
}

const keyHalf = len(bus.UserKey{}) / 2

func keyMark(key bus.UserKey) []byte {
	digest := sha256.Sum256(append([]byte("unibus generate_key "), key[:keyHalf]...))
	return digest[:keyHalf]
}

// IsGeneratedKey reports whether generate_key has made a key, so that nobody holds it.
func IsGeneratedKey(key bus.UserKey) bool { return bytes.Equal(key[keyHalf:], keyMark(key)) }

// checkGeneratedKeys refuses generate_key beside a setting that needs somebody to hold the key, and key_disabled without a key.
func (f File) checkGeneratedKeys() error {
	for _, h := range slices.Sorted(maps.Keys(f.Users)) {
		switch u := f.Users[h]; {
		case u.KeyDisabled != nil && *u.KeyDisabled && u.Key == "" && !u.GenerateKey:
			return fmt.Errorf("user %.40s: key_disabled needs `key` or `generate_key`, because an invited user chooses their own key", h)
		case !u.GenerateKey:
		case u.Key != "":
			return fmt.Errorf("user %.40s: set either `key` or `generate_key`, not both", h)
		case u.Machine == nil || !*u.Machine:
			return fmt.Errorf("%.40s: generate_key needs machine: true, because the user would log in with a token, and admins can "+
				"create those only for machine users", h)
		case u.Role != "" && u.Role != bus.Member:
			return fmt.Errorf("%.40s: generate_key is only for the role member. A user with a generated key logs in with a token, and "+
				"tokens can't be used for administration", h)
		}
	}
	return nil
}

// withGeneratedKeys returns f with a key in each entry that has generate_key: the existing user's
// key, or else a new key.
func (f File) withGeneratedKeys(s State) File {
	present := map[bus.Handle]bus.UserKey{}
	for _, u := range s.Users {
		if u.Status != bus.Revoked {
			present[u.Handle] = u.SignPub
		}
	}
	f.Users = maps.Clone(f.Users)
	for h, u := range f.Users {
		if !u.GenerateKey || u.Status == bus.Revoked {
			continue
		}
		key, exists := present[h]
		if !exists {
			key = generateKey(f.keyPrefixFor(h)...)
		}
		u.Key = key.NKey()
		f.Users[h] = u
	}
	return f
}

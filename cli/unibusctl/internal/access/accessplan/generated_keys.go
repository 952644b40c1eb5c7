package accessplan

import (
	"maps"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// withGeneratedKeys returns a copy of f with a key in each entry that has generate_key: the existing user's key, or
// else a new one.
func withGeneratedKeys(f accessfile.File, s State) accessfile.File {
	existingKeys := map[bus.Handle]bus.UserKey{}
	for _, u := range s.Users {
		if u.Status != bus.Revoked {
			existingKeys[u.Handle] = u.SignPub
		}
	}

	f.Users = maps.Clone(f.Users)
	for username, u := range f.Users {
		if !u.GenerateKey || u.Status == bus.Revoked {
			continue
		}
		key, exists := existingKeys[username]
		if !exists {
			key = accessfile.GenerateKey(f.KeyPrefixFor(username)...)
		}
		u.Key = key.NKey()
		f.Users[username] = u
	}
	return f
}

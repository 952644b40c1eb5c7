package accessfile

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// Installation is a plain NATS installation from which accounts in the file were migrated.
//
// Usernames such as app and worker are common, so they don't show whether a migration plan is for the same installation
// as an earlier one. The machine users' keys do: each was either kept, or generated with a prefix that is derived from
// the installation's ID.
type Installation struct {
	Sources  []string         `yaml:"sources,omitempty" json:"sources,omitempty"` // only for migrate plan
	Accounts []bus.AppAccount `yaml:"accounts,omitempty" json:"accounts,omitempty"`
	Merge    []bus.AppAccount `yaml:"merge,omitempty" json:"merge,omitempty"`       // those of Accounts that others may use too
	LeftOut  []string         `yaml:"left_out,omitempty" json:"left_out,omitempty"` // public keys that an earlier plan may have kept
}

// KeyPrefixOf returns how the generated keys of an installation begin. It leaves 80 random bits to each key.
func KeyPrefixOf(installation string) []byte {
	const length = 6
	digest := sha256.Sum256([]byte("unibus installation " + installation))
	return digest[:length]
}

// IsGeneratedFor reports whether key was generated for a user of the named installation.
func IsGeneratedFor(installation string, key bus.UserKey) bool {
	return IsGeneratedKey(key) && bytes.HasPrefix(key[:], KeyPrefixOf(installation))
}

// HasGrant reports whether f lists a user in an account.
func (f File) HasGrant(account bus.AppAccount, username bus.Handle) bool {
	_, isListed := f.Accounts[account].Users[username]
	return isListed
}

// InstallationsOf returns the sorted IDs of the installations that have an account which the file grants to the user.
func (f File) InstallationsOf(username bus.Handle) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.Installations)), func(id string) bool {
		return !slices.ContainsFunc(f.Installations[id].Accounts, func(a bus.AppAccount) bool { return f.HasGrant(a, username) })
	})
}

// KeyPrefixFor returns the bytes with which a user's generated key begins.
func (f File) KeyPrefixFor(username bus.Handle) []byte {
	if ids := f.InstallationsOf(username); len(ids) > 0 {
		return KeyPrefixOf(ids[0])
	}
	return nil
}

// IsNamesake reports whether u is a different user with the same username as a machine user that the file generates for
// a migrated installation.
func (f File) IsNamesake(u bus.UserInfo) bool {
	ids := f.InstallationsOf(u.Handle)
	isTheirs := slices.ContainsFunc(ids, func(id string) bool { return IsGeneratedFor(id, u.SignPub) })
	return f.Users[u.Handle].GenerateKey && len(ids) > 0 && !isTheirs
}

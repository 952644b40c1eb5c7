package nodeconf

import (
	"bytes"
	"slices"

	"unibus.internal/internal/backup/backuplogin"
)

// deriveBackupLogins fills in s.backupLogins with the public keys that unibus uses to log in to application accounts
// for backups. Each is derived from a parent key (see [backuplogin.Derive]), so there are two while the parent is being
// rotated.
func (s *secrets) deriveBackupLogins() error {
	s.backupLogins = map[string][]string{}

	// The parents are the membership service's key and the operator's key. alternateSeeds has the other generation of a
	// key that is being rotated.
	for _, parent := range []string{"membership-ctrl", "ops"} {
		var keys []string
		for _, seed := range [][]byte{s.seeds[parent], s.alternateSeeds[parent]} {
			login, err := backuplogin.Derive(bytes.TrimSpace(seed))
			if err != nil {
				return err
			}
			public, err := login.PublicKey()
			if err != nil {
				return err
			}
			keys = append(keys, public)
		}

		// Outside a rotation both seeds are the same, which leaves one key.
		slices.Sort(keys)
		s.backupLogins[parent] = slices.Compact(keys)
	}
	return nil
}

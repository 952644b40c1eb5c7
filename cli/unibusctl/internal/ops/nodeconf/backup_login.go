package nodeconf

import (
	"bytes"
	"slices"

	"unibus.internal/internal/backuplogin"
)

// deriveBackupLogins finds the public keys of the backup logins: see [backuplogin.Derive]. There are two for a key that is being
// replaced.
func (s *secrets) deriveBackupLogins() error {
	s.backupLogins = map[string][]string{}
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
		slices.Sort(keys)
		s.backupLogins[parent] = slices.Compact(keys)
	}
	return nil
}

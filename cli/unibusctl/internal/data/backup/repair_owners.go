package backup

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// withDemotedOwners filters a saved copy of the users stream so that nobody is a personal owner of an account, as after
// a restore. It also lists the copy's owners.
func withDemotedOwners(saved rescue.Copy, now time.Time) (rescue.Copy, []rescue.SavedOwner, error) {
	byKey := map[string][]rescue.SavedOwner{} // later records overwrite earlier ones
	demoted := func(each func(stream.Record) error) error {
		return saved(func(r stream.Record) error {
			if user, isUser := asUserRecord(r); isUser {
				user, byKey[user.Key] = rescue.DemoteOwners(user, now)
				r.Value = user.Value
			}
			return each(r)
		})
	}
	if err := demoted(func(stream.Record) error { return nil }); err != nil {
		return nil, nil, err
	}

	var owners []rescue.SavedOwner
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		owners = append(owners, byKey[key]...)
	}
	return demoted, owners, nil
}

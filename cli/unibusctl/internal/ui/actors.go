package ui

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// nameActors returns the names of those who made some changes, by actor. An actor is a user's nkey, or record.DirectActor.
// Unknown actors are left out.
func (s *server) nameActors(ctx context.Context, actors ...string) (map[string]string, error) {
	var keys []bus.UserKey
	isListed := map[bus.UserKey]bool{}
	for _, actor := range actors {
		if key, err := bus.ParseUserKey(actor); err == nil && !isListed[key] {
			keys = append(keys, key)
			isListed[key] = true
		}
	}

	users, err := s.API.UsersByKey(ctx, keys)
	names := map[string]string{record.DirectActor: "an operator"}
	for _, u := range users {
		names[u.NKey] = string(u.Handle)
	}
	return names, err
}

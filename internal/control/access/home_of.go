package access

import "unibus.internal/bus"

// HomeOf returns the home account of the user with this public nkey. It returns "" for a user without one, and for a
// text that isn't a user's nkey, such as the actor of an automatic change.
func HomeOf(s State, nkey string) bus.AppAccount {
	key, _ := bus.ParseUserKey(nkey) // no user has the zero key
	u, _, _ := s.User(key)
	return u.Home
}

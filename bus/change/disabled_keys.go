package change

import (
	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// checkDisabledKey returns an error if changing the record was to u would disable a key that its user can't do without.
func checkDisabledKey(state access.State, was, u bus.User) error {
	switch {
	case !u.KeyDisabled:
		return nil
	case was.KeyDisabled && u.Role == bus.Admin:
		return bus.E(bus.Conflict, "%s can't become an admin, because its key is disabled and tokens can't be used for administration", u.Handle).
			WithHint("to give it a new key, which also revokes its tokens: unibusctl credential create %s --replace --role admin", u.Handle)
	case was.KeyDisabled:
		return nil
	case u.Role == bus.Admin:
		return bus.E(bus.Conflict, "can't disable the key of %s, because an admin needs a key to use the API", u.Handle).
			WithHint("if it no longer needs to be an admin: unibusctl user set %s --role member --no-key", u.Handle)
	case !u.Kind().IsMachine():
		return bus.E(bus.Conflict, "can't disable the key of %s, who is not a machine user", u.Handle).
			WithHint("if this user is an application: unibusctl user set %s --machine --no-key", u.Handle)
	case u.Kind().UsesSSO():
		return bus.E(bus.Conflict, "can't disable the key of %s, because single sign-on needs it to renew their access", u.Handle).
			WithHint("unibusctl user set %s --no-sso --no-key", u.Handle)
	}
	return requireLevel(state, stream.Level12, "disabling a key needs")
}

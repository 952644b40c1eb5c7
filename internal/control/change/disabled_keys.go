package change

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// checkDisabledKey returns an error if changing oldUser to newUser would leave the user with a disabled key that they
// can't do without. Only a machine user who isn't an admin and doesn't use single sign-on may have their key disabled.
func checkDisabledKey(oldUser, newUser record.User) error {
	switch {
	case !newUser.KeyDisabled:
		return nil
	case oldUser.KeyDisabled && newUser.Role == bus.Admin:
		return bus.E(bus.Conflict, "%s can't become an admin, because its key is disabled and tokens can't be used for administration", newUser.Handle).
			WithHint("to give it a new key, which also revokes its tokens: unibusctl credential create %s --replace --role admin", newUser.Handle)
	case oldUser.KeyDisabled: // the key was disabled before this change
		return nil
	case newUser.Role == bus.Admin:
		return bus.E(bus.Conflict, "can't disable the key of %s, because an admin needs a key to use the API", newUser.Handle).
			WithHint("if it no longer needs to be an admin: unibusctl user set %s --role member --no-key", newUser.Handle)
	case !newUser.Kind().IsMachine():
		return bus.E(bus.Conflict, "can't disable the key of %s, who is not a machine user", newUser.Handle).
			WithHint("if this user is an application: unibusctl user set %s --machine --no-key", newUser.Handle)
	case newUser.Kind().UsesSSO():
		return bus.E(bus.Conflict, "can't disable the key of %s, because single sign-on needs it to renew their access", newUser.Handle).
			WithHint("unibusctl user set %s --no-sso --no-key", newUser.Handle)
	}
	return nil
}

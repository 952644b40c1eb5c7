package accesscmd

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// This file has the preview of user set --no-key.

// confirmDisablingKey asks whether to disable a user's key. If a person will be asked, it first shows what would stop
// working and what would stay valid.
func confirmDisablingKey(ctx context.Context, a *cmdutil.App, o userSetOptions) error {
	if !a.Yes && a.CanConfirm() {
		err := a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error {
			u, err := b.User(ctx, o.user)
			if err != nil {
				return err
			}
			if err := validateDisabledKey(u.UserInfo, o.patch); err != nil {
				return err
			}
			previewChange(ctx, a, b, u.NKey, consequence.Patch(o.patch), nil)
			printKeyConnections(ctx, a, b, u.UserInfo)
			return nil
		})
		if err != nil {
			return err
		}
	}

	return a.Confirm(fmt.Sprintf("disable the key of %s permanently?", o.user))
}

// validateDisabledKey returns an error if the cluster would reject the patch p for a reason to do with a disabled key:
// p disables the key of a user who needs it, or makes an admin of a user whose key is disabled.
func validateDisabledKey(u bus.UserInfo, p bus.UserPatch) error {
	isMachine := u.Machine
	if p.Machine != nil {
		isMachine = *p.Machine
	}

	switch {
	case !p.DisableKey && !u.KeyDisabled:
		return nil
	case applyUserPatch(u, p).Role == bus.Admin:
		return bus.E(bus.Conflict, "%s can't be an admin and have a disabled key, because an admin needs a key to use the API", u.Handle)
	case u.KeyDisabled:
		return nil
	case !isMachine:
		return bus.E(bus.Conflict, "can't disable the key of %s, who is not a machine user", u.Handle).
			WithHint("if this user is an application: unibusctl user set %s --machine --no-key", u.Handle)
	case u.Kind().UsesSSO() && !p.NoAccount: // NoAccount unlinks single sign-on
		return bus.E(bus.Conflict, "can't disable the key of %s, because single sign-on needs it to renew their access", u.Handle).
			WithHint("unibusctl user set %s --no-sso --no-key", u.Handle)
	}
	return nil
}

// printKeyConnections lists the open connections that logged in with u's key.
func printKeyConnections(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, u bus.UserInfo) {
	connections, err := b.Connections(ctx, bus.ConnectionQuery{User: u.NKey})
	if err != nil {
		a.Infof("Couldn't check whether this key is in use: %v", err)
		return
	}

	usingKey := lists.Filter(connections.Connections, usesKey)
	a.Infof("The key of %s has %s. Applications that only use it from time to time aren't shown.",
		u.Handle, wording.Pluralize(len(usingKey), "open connection"))
	printConnectionsToClose(a, usingKey)
	noteUnknownConnections(a, connections)
}

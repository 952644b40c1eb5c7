package cmdutil

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/rescue"
)

// PrintSavedOwners prints what a restore does with each account owner in a backup, and how to reappoint the users.
func PrintSavedOwners(a *App, owners []rescue.SavedOwner) {
	for _, owner := range owners {
		if owner.Group != "" {
			a.Printf("the members of group %q own account %s again; if that was ended since the backup, apply your access file",
				owner.Group, owner.Account)
			continue
		}

		command := bus.Command("unibusctl account grant %s %s --owner", owner.Account, owner.Handle)
		if owner.ExpiresAt != nil {
			command += bus.Command(" --expires %s", owner.ExpiresAt.UTC().Format(time.RFC3339))
		}
		var when string
		if owner.From != nil {
			when = " after " + owner.From.UTC().Format(time.RFC3339)
		}
		a.Printf("%s is restored with full access to account %s%s, but not as its owner; unless they were demoted since the backup, "+
			"run%s: %s", owner.Handle, owner.Account, when, when, command)
	}
}

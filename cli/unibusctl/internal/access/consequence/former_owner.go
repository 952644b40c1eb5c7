package consequence

import (
	"fmt"
	"strings"

	"unibus.internal/bus"
)

// This file warns about the users whom a former owner of an account has invited. An owner can redeem their own invite, and
// would then still have access under the other name.

// describeOwnersInvitees returns a warning for each account whose ownership the grant changes take away, about those of
// invitees who are named like its home users. It returns the other invitees as rest.
func describeOwnersInvitees(diffs []bus.GrantDiff, invitees []bus.Handle) (notes []Note, rest []bus.Handle) {
	rest = invitees
	for _, d := range diffs {
		if d.Before == nil || !d.Before.Owner || !d.Narrows {
			continue
		}

		var names []string
		var others []bus.Handle
		for _, name := range rest {
			if strings.HasPrefix(string(name), string(d.Account)+"-") {
				names = append(names, string(name))
			} else {
				others = append(others, name)
			}
		}
		rest = others
		if len(names) > 0 {
			notes = append(notes, describeInvitees(d.Account, names))
		}
	}
	return notes, rest
}

func describeInvitees(account bus.AppAccount, names []string) Note {
	return Note{
		Text: fmt.Sprintf("this user invited %s, and could have used the invite themselves. If you don't know who has the key, revoke its access",
			strings.Join(names, ", ")),
		Command:   bus.Command("unibusctl account revoke %s USER", account),
		IsWarning: true,
	}
}

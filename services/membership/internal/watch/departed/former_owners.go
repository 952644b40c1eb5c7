package departed

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/wording"
)

// maxNamedCredentials is how many of a former owner's credentials an item names.
const maxNamedCredentials = 5

// FormerOwnerItems returns an item for each recent owner of account, or of any account if it is empty, who may still be able to
// get in. The items contain only what that account's owners may see.
func FormerOwnerItems(state access.State, account bus.AppAccount) (items []bus.AttentionItem) {
	for _, d := range change.FormerOwners(state, account) {
		names := credentialNames(d)
		if len(names) == 0 {
			continue
		}

		status := "is no longer an owner of account"
		if d.User.Status != bus.Active || d.User.Expired {
			status = "has no access, but was an owner of account"
		}
		items = append(items, bus.AttentionItem{
			Kind: bus.AttentionFormerOwner, Account: d.Account, User: d.User.Handle, Next: nextStep(d),
			What: fmt.Sprintf("%s %s %s, and may still be able to use %s.",
				d.User.Handle, status, d.Account, wording.JoinFirst(names, maxNamedCredentials, len(names))),
		})
	}
	return items
}

func credentialNames(d bus.DepartedUser) (names []string) {
	for _, t := range d.Undecided.Tokens {
		names = append(names, fmt.Sprintf("token %s of %s", t.ID, t.Handle))
	}
	for _, w := range d.Left.Workloads {
		names = append(names, fmt.Sprintf("workload login %s of %s", w.Name, w.Handle))
	}
	for _, u := range d.Undecided.Keys {
		names = append(names, fmt.Sprintf("the key of %s", u.Handle))
	}
	for _, username := range d.Left.UnmarkedUsers {
		names = append(names, fmt.Sprintf("the key of %s (whom they invited)", username))
	}
	return names
}

// nextStep returns a command that owners, admins and auditors can all run.
func nextStep(d bus.DepartedUser) string {
	switch {
	case len(d.Undecided.Tokens) > 0:
		return bus.Command("unibusctl token list --account %s", d.Account)
	case len(d.Left.Workloads) > 0:
		return bus.Command("unibusctl workload list --account %s", d.Account)
	}
	return bus.Command("unibusctl account show %s", d.Account)
}

package access

import (
	"fmt"
	"maps"
	"slices"
)

// warnOfLeaks notes each pattern of the file that delivers more than it names, and each preset that a deny breaks. It also notes
// the grants that the cluster has already. These notes never make a check fail.
func (p *planner) warnOfLeaks() {
	warn := func(g Grant, holder string) {
		rights, err := g.rights()
		if err != nil { // the step that plans this entry reports the error
			return
		}
		for _, warning := range rights.Warnings() {
			p.addNote("WARNING: %s: %s", holder, warning)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		account := p.file.Accounts[name]
		for _, h := range slices.Sorted(maps.Keys(account.Users)) {
			warn(account.Users[h], fmt.Sprintf("account %s, user %s", name, h))
		}
		for _, group := range slices.Sorted(maps.Keys(account.Groups)) {
			warn(account.Groups[group], fmt.Sprintf("account %s, group %s", name, group))
		}
	}
	for _, invite := range p.file.Invites {
		for _, name := range slices.Sorted(maps.Keys(invite.Accounts)) {
			warn(invite.Accounts[name], fmt.Sprintf("account %s, invite for %s", name, invite.Handles))
		}
	}
}

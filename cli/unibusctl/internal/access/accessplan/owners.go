package accessplan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/wording"
)

// This file keeps a file for the whole cluster apart from what the owners of accounts control: home users, home invites
// and delegated grants. Owners change those without editing that file, so exports omit them and pruning spares them.

// ownedCount counts what the owners of one account control.
type ownedCount struct{ users, invites, grants int }

func (c ownedCount) String() string {
	var parts []string
	add := func(n int, noun string) {
		if n > 0 {
			parts = append(parts, wording.Pluralize(n, noun))
		}
	}
	add(c.users, "user")
	add(c.invites, "invite")
	add(c.grants, "grant")
	return strings.Join(parts, ", ")
}

// DescribeOwned counts what owners control and f doesn't list, as in "account shop (2 users, 3 grants)". It returns ""
// if there is nothing.
func (s State) DescribeOwned(f accessfile.File) string {
	counts := map[bus.AppAccount]*ownedCount{}
	countOf := func(account bus.AppAccount) *ownedCount {
		if counts[account] == nil {
			counts[account] = &ownedCount{}
		}
		return counts[account]
	}

	for _, u := range s.Users {
		if _, isListed := f.Users[u.Handle]; u.Home != "" && u.Status != bus.Revoked && !isListed {
			countOf(u.Home).users++
		}
	}
	for _, i := range s.Invites {
		if _, isListed := f.Users[i.Handle]; i.Home != "" && s.isUsable(i) && !isListed {
			countOf(i.Home).invites++
		}
	}
	for _, g := range s.Grants {
		if g.Delegated && !f.HasGrant(g.Account, g.Handle) {
			countOf(g.Account).grants++
		}
	}

	var accounts []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		accounts = append(accounts, fmt.Sprintf("account %s (%s)", name, counts[name]))
	}
	if len(accounts) == 0 {
		return ""
	}
	return FormatNameList(accounts)
}

// isUsable reports whether somebody can still join with an invite.
func (s State) isUsable(i bus.InviteInfo) bool {
	return i.Status == bus.InviteOpen && i.ExpiresAt.After(s.Now) && i.Dead == ""
}

// noteSparedForOwners adds a note that counts what pruning has left to the owners.
func (p *planner) noteSparedForOwners() {
	if spared := p.DescribeOwned(p.file); spared != "" {
		p.addNote("--prune spares what account owners control: %s", spared)
	}
}

// lastGrant returns a user's current grant, or else the one that has ended, or else zero.
func (p *planner) lastGrant(key grantKey) bus.GrantInfo {
	if current, exists := p.currentGrants[key]; exists {
		return current
	}
	return p.endedGrants[key]
}

// describeTakeBack adds a line to the last step if that step, by which an admin changes or revokes a grant, takes the
// grant back from the account's owners.
func (p *planner) describeTakeBack(key grantKey) {
	isByOwner := p.Account != "" && !p.isCallerAdmin()
	if p.lastGrant(key).Delegated && !isByOwner {
		p.addDetails(fmt.Sprintf("takes the grant back from the owners of %s, who can then only restrict or revoke it", key.account))
	}
}

func (p *planner) isCallerAdmin() bool { return p.existingUsers[p.Caller].Role == bus.Admin }

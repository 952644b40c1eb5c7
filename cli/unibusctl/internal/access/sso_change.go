package access

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// PreviousProvider records an earlier OIDC issuer and client, and whether it is the same provider as the current one.
type PreviousProvider struct {
	Issuer string `yaml:"issuer" json:"issuer"`
	Client string `yaml:"client" json:"client"`
	Same   *bool  `yaml:"same_provider" json:"same_provider"` // required, because neither value is a safe default
}

// checkProviderChange adds notes about the users affected by a change of the OIDC issuer or client. It rejects the plan if the
// known state shows that the cluster would reject the change. The cluster's own check, MayChangeProvider in package
// bus/access, also knows who was removed from a room.
func (p *planner) checkProviderChange(have, want bus.SSOSettings) {
	if have.Issuer == want.Issuer && have.Client == want.Client && slices.Equal(have.Previous, want.Previous) {
		return
	}
	byProvider := map[[2]string][]bus.UserInfo{}
	for _, h := range slices.Sorted(maps.Keys(p.users)) {
		u := p.users[h]
		renamed := slices.ContainsFunc(p.FormerNames, func(f bus.FormerName) bool { return f.Handle == h }) // a replaced key
		if u.Account == nil || renamed {
			continue
		}
		if a := u.Account; a.Issuer != want.Issuer || a.Client != want.Client {
			key := [2]string{a.Issuer, a.Client}
			byProvider[key] = append(byProvider[key], u)
		}
	}
	for _, key := range slices.SortedFunc(maps.Keys(byProvider), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		p.noteAffectedUsers(byProvider[key], have, want)
	}
}

// noteAffectedUsers adds a note to the plan that explains how a change of OIDC provider affects users. All of them must have
// signed in with the same earlier issuer and client.
func (p *planner) noteAffectedUsers(users []bus.UserInfo, have, want bus.SSOSettings) {
	var active, restricted []string
	for _, u := range users {
		status := cmp.Or(p.file.Users[u.Handle].Status, u.Status)
		switch {
		case u.Status == bus.Revoked:
			restricted = append(restricted, fmt.Sprintf("%s (revoked)", u.Handle))
		case status != bus.Active:
			restricted = append(restricted, fmt.Sprintf("%s (%s)", u.Handle, status))
		case u.Account.Until != nil:
			restricted = append(restricted, fmt.Sprintf("%s (limited by an end date)", u.Handle))
		default:
			active = append(active, string(u.Handle))
		}
	}
	account := *users[0].Account
	at := fmt.Sprintf("issuer %s, client %s", account.Issuer, account.Client)
	_, listed := want.PreviousOf(account)
	switch {
	case want.Issuer == "":
		if len(active) > 0 && account.BelongsTo(have) {
			p.addNote("these people keep their access until it ends, and cannot renew it: %s", formatNameList(active))
		}
		return
	case account.BelongsTo(want):
		p.addNote("same provider as %s: these people keep their accounts, and whoever is out stays out: %s", at,
			formatNameList(append(restricted, active...)))
		return
	}
	if len(active) > 0 {
		p.addNote("the accounts of %s no longer count. The access of these people runs out unless they run %s on their machine: %s",
			at, "unibusctl join", formatNameList(active))
	}
	if len(restricted) > 0 {
		p.addNote("WARNING: these people of %s could sign in under a new name, unless the provider refuses them: %s", at,
			formatNameList(restricted))
	}
	if listed {
		return
	}
	p.addNote("if it is the same provider, and people keep their subjects, add this to the section sso; for another one, write false:")
	p.addNote("  previous: [{issuer: %q, client: %q, same_provider: true}]", account.Issuer, account.Client)
	if len(restricted) > 0 {
		p.refusal = bus.E(bus.Invalid,
			"nothing was changed: the file changes the identity provider's issuer or client, but does not say whether the provider is "+
				"the same. Without that information, users %s could sign in as new users, and so bypass their restrictions",
			formatNameList(restricted)).
			WithHint("add the `previous` line shown above to the file's sso section")
	}
}

// formatNameList joins names, and abbreviates a long list.
func formatNameList(names []string) string {
	const maxNames = 50
	return term.JoinFirst(names, maxNames, len(names))
}

package accessplan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// checkEffectOfProviderChange adds notes about the users affected by a change of the OIDC issuer or client. It rejects the plan
// if the known state shows that the cluster would reject the change. The cluster's own check, MayChangeProvider in
// package internal/control/access, also knows who was removed from a room.
func (p *planner) checkEffectOfProviderChange(current, want bus.SSOSettings) {
	if current.Issuer == want.Issuer && current.Client == want.Client && slices.Equal(current.Previous, want.Previous) {
		return
	}

	// Group the users of other providers by their issuer and client.
	byProvider := map[[2]string][]bus.UserInfo{}
	for _, username := range slices.Sorted(maps.Keys(p.users)) {
		u := p.users[username]
		isFormerName := slices.ContainsFunc(p.FormerNames, func(f bus.FormerName) bool { return f.Handle == username }) // a replaced key
		if u.Account == nil || isFormerName {                                                                           // Account is the user's single sign-on identity
			continue
		}
		if identity := u.Account; identity.Issuer != want.Issuer || identity.Client != want.Client {
			key := [2]string{identity.Issuer, identity.Client}
			byProvider[key] = append(byProvider[key], u)
		}
	}

	for _, key := range slices.SortedFunc(maps.Keys(byProvider), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		p.noteAffectedUsers(byProvider[key], current, want)
	}
}

// noteAffectedUsers explains in the plan what a change of the single sign-on provider means for existing users. users
// is a non-empty list of users who signed in with one and the same earlier issuer and client. current and want are the
// settings before and after the plan.
//
// The new settings may be the same provider at a new address, whose users stay the same, or another provider, where
// everyone counts as new. The file says which in its `previous` list. In the second case, a revoked or suspended user
// could sign in again under a new name. So if there are such users and the file doesn't say, the plan is rejected.
func (p *planner) noteAffectedUsers(users []bus.UserInfo, current, want bus.SSOSettings) {
	// Separate the users with full access from those whom an admin has restricted.
	var active, restricted []string
	for _, u := range users {
		status := cmp.Or(p.file.Users[u.Handle].Status, u.Status) // the status that the user will have once the file is applied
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

	oldIdentity := *users[0].Account // any user's identity will do, since all have the same issuer and client
	oldProvider := fmt.Sprintf("issuer %s, client %s", oldIdentity.Issuer, oldIdentity.Client)
	_, fileSaysIfSame := want.PreviousOf(oldIdentity) // whether `previous` has an entry for the old provider
	switch {
	case want.Issuer == "": // single sign-on is being turned off
		if len(active) > 0 && oldIdentity.BelongsTo(current) { // only the users of the current provider are newly affected
			p.addNote("these people keep their access until it ends, and cannot renew it: %s", FormatNameList(active))
		}
		return
	case oldIdentity.BelongsTo(want): // `previous` says that it is the same provider, so users and their restrictions carry over
		p.addNote("same provider as %s: these people keep their accounts, and whoever is out stays out: %s", oldProvider,
			FormatNameList(append(restricted, active...)))
		return
	}

	// Otherwise the new provider doesn't recognize these users.
	if len(active) > 0 {
		p.addNote("the accounts of %s no longer count. The access of these people runs out unless they run %s on their machine: %s",
			oldProvider, "unibusctl join", FormatNameList(active))
	}
	if len(restricted) > 0 {
		p.addNote("WARNING: these people of %s could sign in under a new name, unless the provider refuses them: %s", oldProvider,
			FormatNameList(restricted))
	}

	// If the file says that it is another provider, that is intended. If it says nothing, ask.
	if fileSaysIfSame {
		return
	}
	p.addNote("if it is the same provider, and people keep their subjects, add this to the section sso; for another one, write false:")
	p.addNote("  previous: [{issuer: %q, client: %q, same_provider: true}]", oldIdentity.Issuer, oldIdentity.Client)
	if len(restricted) > 0 {
		p.refusal = bus.E(bus.Invalid,
			"nothing was changed: the file changes the identity provider's issuer or client, but does not say whether the provider is "+
				"the same. Without that information, users %s could sign in as new users, and so bypass their restrictions",
			FormatNameList(restricted)).
			WithHint("add the `previous` line shown above to the file's sso section")
	}
}

// FormatNameList joins names, and abbreviates a long list.
func FormatNameList(names []string) string {
	const maxNames = 50
	return wording.JoinFirst(names, maxNames, len(names))
}

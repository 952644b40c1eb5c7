package accessplan

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// describeSSOGains returns a line for each way in which changing the single sign-on settings from current to want may
// give somebody more access.
func describeSSOGains(current, want bus.SSOSettings) (gains []string) {
	if want.Issuer == "" {
		return nil
	}

	isSameProvider := current.Issuer == want.Issuer && current.Client == want.Client
	if !isSameProvider {
		current = bus.SSOSettings{} // with a new provider, everything is a gain
	}
	for _, g := range want.Groups {
		gains = append(gains, describeGroupGains(current, g)...)
	}
	if !isSameProvider {
		return gains
	}

	// Lasts is how long access lasts after the provider's newest token, and SignIn how long after the last sign-in.
	if want.Lasts > current.Lasts || want.SignIn > current.SignIn {
		gains = append(gains, "access lasts longer")
	}
	if current.NoReplace && !want.NoReplace {
		gains = append(gains, "people may replace their key by signing in")
	}
	readsUserinfo := func(s bus.SSOSettings) bool { return s.Userinfo != nil && *s.Userinfo }

	// Claim, Scopes, Params and Userinfo determine which groups the provider reports.
	if current.Claim != want.Claim || current.Scopes != want.Scopes || current.Params != want.Params ||
		readsUserinfo(current) != readsUserinfo(want) {
		gains = append(gains, "groups are found in another way")
	}

	// These settings affect whom unibus trusts. Previous lists the earlier issuers and clients.
	if current.CA != want.CA || current.Redirect != want.Redirect || !slices.Equal(current.Previous, want.Previous) {
		gains = append(gains, "ca, redirect or previous changes")
	}
	return gains
}

// describeGroupGains returns a line for each role, room or account that a single sign-on group gains compared with the
// current settings. For a new group, it also says that the group may sign in.
func describeGroupGains(current bus.SSOSettings, want bus.SSOGroup) (gains []string) {
	var before bus.SSOGroup
	if n := slices.IndexFunc(current.Groups, func(g bus.SSOGroup) bool { return g.Group == want.Group }); n >= 0 {
		before = current.Groups[n]
	} else {
		gains = append(gains, fmt.Sprintf("group %s may sign in", want.Group))
	}

	if want.Role == bus.Auditor && before.Role != bus.Auditor {
		gains = append(gains, fmt.Sprintf("group %s gets the role auditor", want.Group))
	}

	for _, r := range want.Rooms {
		if !slices.ContainsFunc(before.Rooms, func(old bus.InvitedRoom) bool { return old.Room == r.Room && old.Role.Rank() >= r.Role.Rank() }) {
			gains = append(gains, fmt.Sprintf("group %s gets room %s: %s", want.Group, r.Room, r.Role))
		}
	}

	for _, a := range want.Accounts {
		if !slices.ContainsFunc(before.Accounts, func(old bus.AccountAccess) bool {
			return old.Account == a.Account && natsperm.Includes(old.AccountRights, a.AccountRights)
		}) {
			gains = append(gains, fmt.Sprintf("group %s gets account %s: %s", want.Group, a.Account, a.AccountRights))
		}
	}
	return gains
}

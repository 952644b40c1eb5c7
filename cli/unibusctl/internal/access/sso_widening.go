package access

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
)

// describeSSOGains returns a line for each way in which the settings want may give somebody more than have does.
func describeSSOGains(have, want bus.SSOSettings) (gains []string) {
	if want.Issuer == "" {
		return nil
	}
	isSameProvider := have.Issuer == want.Issuer && have.Client == want.Client
	if !isSameProvider {
		have = bus.SSOSettings{}
	}
	for _, g := range want.Groups {
		gains = append(gains, describeGroupGains(have, g)...)
	}
	if !isSameProvider {
		return gains
	}
	if want.Lasts > have.Lasts || want.SignIn > have.SignIn {
		gains = append(gains, "access lasts longer")
	}
	if have.NoReplace && !want.NoReplace {
		gains = append(gains, "people may replace their key by signing in")
	}
	readsUserinfo := func(s bus.SSOSettings) bool { return s.Userinfo != nil && *s.Userinfo }
	if have.Claim != want.Claim || have.Scopes != want.Scopes || have.Params != want.Params || readsUserinfo(have) != readsUserinfo(want) {
		gains = append(gains, "groups are found in another way")
	}
	if have.CA != want.CA || have.Redirect != want.Redirect || !slices.Equal(have.Previous, want.Previous) {
		gains = append(gains, "ca, redirect or previous changes")
	}
	return gains
}

func describeGroupGains(have bus.SSOSettings, want bus.SSOGroup) (gains []string) {
	var before bus.SSOGroup
	if n := slices.IndexFunc(have.Groups, func(g bus.SSOGroup) bool { return g.Group == want.Group }); n >= 0 {
		before = have.Groups[n]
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
		if !slices.ContainsFunc(before.Accounts, func(old bus.AccountAccess) bool { return old.Account == a.Account && old.Includes(a.AccountRights) }) {
			gains = append(gains, fmt.Sprintf("group %s gets account %s: %s", want.Group, a.Account, a.AccountRights))
		}
	}
	return gains
}

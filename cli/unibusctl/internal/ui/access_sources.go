package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
)

// accessSource is a single sign-on group or an open invite, through which people get access to an account.
type accessSource struct {
	Kind      string     `json:"kind"` // group or invite
	Name      string     `json:"name"`
	Rights    rightsView `json:"rights"`
	State     string     `json:"state,omitempty"`      // of an invite: see describeInvite
	ExpiresAt *time.Time `json:"expires_at,omitempty"` // of an invite
	ID        string     `json:"id,omitempty"`         // of a single-use invite that grants nothing but this account
	HasHome   bool       `json:"home,omitempty"`       // the invite creates a home user, so the owners may withdraw it

	Withdrawal string `json:"withdrawal,omitempty"` // what withdrawing the invite does
}

// loadAccessSources returns the groups and open invites that grant an account. An owner sees only the invites whose
// users get the account as their home, and other members see neither.
func (s *server) loadAccessSources(ctx context.Context, account bus.AppAccount, user standing) ([]accessSource, error) {
	if !user.isInspector && !user.isOwner {
		return nil, nil
	}
	if !user.isInspector {
		invites, err := s.API.AccountInvites(ctx, account)
		return inviteSources(invites, account, s.now()), err
	}

	groups, err := s.loadGroups(ctx)
	if err != nil {
		return nil, err
	}
	invites, err := s.API.Invites(ctx)
	return append(groupSources(groups, account), inviteSources(invites, account, s.now())...), err
}

// groupSources returns the groups that grant an account, sorted by name.
func groupSources(groups []bus.SSOGroup, account bus.AppAccount) (sources []accessSource) {
	for _, group := range groups {
		for _, granted := range group.Accounts {
			if granted.Account == account {
				sources = append(sources, accessSource{Kind: "group", Name: group.Group, Rights: describePermissions(granted.AccountRights)})
			}
		}
	}
	slices.SortFunc(sources, func(a, b accessSource) int { return cmp.Compare(a.Name, b.Name) })
	return sources
}

// inviteSources returns the open invites that grant an account.
func inviteSources(invites []bus.InviteInfo, account bus.AppAccount, now time.Time) (sources []accessSource) {
	for _, invite := range invites {
		i := slices.IndexFunc(invite.Accounts, func(a bus.AccountAccess) bool { return a.Account == account })
		if i < 0 || !isInviteOpen(invite, now) {
			continue
		}

		source := accessSource{
			Kind: "invite", Name: inviteeName(invite), Rights: describePermissions(invite.Accounts[i].AccountRights),
			State: describeInvite(invite, now).State, ExpiresAt: &invite.ExpiresAt, HasHome: invite.Home != "",
		}
		if len(invite.Accounts) == 1 && len(invite.Rooms) == 0 && invite.Role == bus.Member && invite.Reusable == nil {
			source.ID = invite.ID
			source.Withdrawal = consequence.DescribeWithdrawal(invite)
		}
		sources = append(sources, source)
	}
	return sources
}

// loadGroups returns the single sign-on groups, or none if single sign-on is off.
func (s *server) loadGroups(ctx context.Context) ([]bus.SSOGroup, error) {
	return reuseList(ctx, listKey{name: "groups"}, onAccess, func() ([]bus.SSOGroup, error) {
		sso, err := s.API.SSO(ctx)
		if err != nil && bus.CodeOf(err) != bus.NotFound { // NotFound: it has never been set up
			return nil, err
		}
		if sso.Issuer == "" {
			return nil, nil
		}
		return sso.Groups, nil
	})
}

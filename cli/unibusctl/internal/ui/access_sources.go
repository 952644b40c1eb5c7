package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// accessSource is a single sign-on group or an open invite, through which people get access to an account.
type accessSource struct {
	Kind      string     `json:"kind"` // group or invite
	Name      string     `json:"name"`
	Rights    rightsView `json:"rights"`
	State     string     `json:"state,omitempty"`      // of an invite: see describeInvite
	ExpiresAt *time.Time `json:"expires_at,omitempty"` // of an invite
}

// loadAccessSources returns the groups and open invites that grant an account. The user must be an admin or auditor.
func (s *server) loadAccessSources(ctx context.Context, account bus.AppAccount) (sources []accessSource, err error) {
	groups, err := s.loadGroups(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(groups, func(a, b bus.SSOGroup) int { return cmp.Compare(a.Group, b.Group) })
	for _, group := range groups {
		for _, granted := range group.Accounts {
			if granted.Account == account {
				sources = append(sources, accessSource{Kind: "group", Name: group.Group, Rights: describePermissions(granted.AccountRights)})
			}
		}
	}

	invites, err := s.API.Invites(ctx)
	if err != nil {
		return nil, err
	}
	for _, invite := range invites {
		if !isInviteOpen(invite, s.now()) {
			continue
		}
		row := describeInvite(invite, s.now())
		for _, granted := range row.Grants {
			if granted.Account == account {
				sources = append(sources, accessSource{
					Kind: "invite", Name: inviteeName(invite), Rights: granted.Rights, State: row.State, ExpiresAt: &invite.ExpiresAt,
				})
			}
		}
	}
	return sources, nil
}

// loadGroups returns the single sign-on groups, or none if single sign-on is off.
func (s *server) loadGroups(ctx context.Context) ([]bus.SSOGroup, error) {
	sso, err := s.API.SSO(ctx)
	if err != nil && bus.CodeOf(err) != bus.NotFound { // NotFound: it has never been set up
		return nil, err
	}
	if sso.Issuer == "" {
		return nil, nil
	}
	return sso.Groups, nil
}

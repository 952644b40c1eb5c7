package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/clierr"
)

// periodView is a span of time in which a user's access stays the same, with its account permissions described.
type periodView struct {
	bus.AccessPeriod
	Described *rightsView `json:"described,omitempty"` // nil for a room
}

// accessComparison is a user's present and future access to an account or room, before and after a change.
type accessComparison struct {
	Before []periodView `json:"before"`
	After  []periodView `json:"after"`

	// ChangesLaterFrom is set if the change also alters the permissions that follow a temporary grant.
	ChangesLaterFrom *time.Time `json:"changes_later_from,omitempty"`

	// EndsEarlierAt is set if the change makes all of the user's access end sooner than it would have.
	EndsEarlierAt *time.Time `json:"ends_earlier_at,omitempty"`

	Warnings []string `json:"warnings"` // about permissions that the change adds
}

// previewGrant returns what grantAccount would do with the same request. It changes nothing.
func previewGrant(ctx context.Context, s *server, in grantRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	change, err := s.requestedGrant(ctx, in)
	if err != nil {
		return nil, err
	}
	preview, err := s.API.PreviewGrant(ctx, in.Account, in.User, change)
	comparison, err := compareAccess(preview, err)
	if err != nil || change.Rights == nil {
		return comparison, err
	}

	comparison.Warnings = append(comparison.Warnings, s.checkPresetTargets(ctx, *change.Rights, in.Account)...)
	switch wasOwner, isOwner := consequence.IsEverOwner(preview.Before), consequence.IsEverOwner(preview.After); {
	case isOwner && !wasOwner:
		comparison.Warnings = append(comparison.Warnings, "an owner can give anyone access to the account, including what "+
			"other accounts share with it, and can create services whose tokens outlast their ownership.")
	case wasOwner && !isOwner:
		comparison.Warnings = append(comparison.Warnings, "this user stops being an owner, which permanently cancels their "+
			"open invites. Any service's token that they have copied keeps working until you rotate it.")
	}
	return comparison, nil
}

// compareAccess converts the result of one of the API's previews for display.
func compareAccess(preview bus.AccessPreview, err error) (accessComparison, error) {
	if clierr.IsUnknownRoute(err) {
		err = bus.E(bus.Conflict, "this node's release is too old to show the resulting access in advance, so check it afterwards")
	}
	if err != nil {
		return accessComparison{}, err
	}

	before, after := describePeriods(preview.Before), describePeriods(preview.After)
	return accessComparison{
		Before: before, After: after, Warnings: newWarnings(before, after),
		ChangesLaterFrom: firstChangedLaterPeriod(preview), EndsEarlierAt: consequence.EarlierEnd(preview),
	}, nil
}

// newWarnings returns the warnings about the permissions in after that don't already apply to those in before.
func newWarnings(before, after []periodView) []string {
	warningsOf := func(periods []periodView) (warnings []string) {
		for _, period := range periods {
			if period.Described != nil {
				warnings = append(warnings, period.Described.Warnings...)
			}
		}
		return warnings
	}

	known, added := warningsOf(before), []string{}
	for _, warning := range warningsOf(after) {
		if !slices.Contains(known, warning) && !slices.Contains(added, warning) {
			added = append(added, warning)
		}
	}
	return added
}

// firstChangedLaterPeriod returns the start of the first future period that keeps its start but gets other account
// permissions, or nil if there is none.
func firstChangedLaterPeriod(preview bus.AccessPreview) *time.Time {
	for _, before := range preview.Before {
		if before.From == nil || before.Rights == nil {
			continue
		}
		isChanged := func(after bus.AccessPeriod) bool {
			return after.From != nil && after.From.Equal(*before.From) && after.Rights != nil && !after.Rights.Equal(*before.Rights)
		}
		if slices.ContainsFunc(preview.After, isChanged) {
			return before.From
		}
	}
	return nil
}

func describePeriods(periods []bus.AccessPeriod) []periodView {
	views := []periodView{}
	for _, period := range periods {
		view := periodView{AccessPeriod: period}
		if period.Rights != nil {
			view.Described = new(describePermissions(*period.Rights))
		}
		views = append(views, view)
	}
	return views
}

// periodsOf returns a grant and the grants that follow it, in the form that a preview uses.
func periodsOf(g bus.GrantInfo) []bus.AccessPeriod {
	periods := []bus.AccessPeriod{{
		ExpiresAt: g.ExpiresAt, ByGroup: g.GrantedBy == bus.SSOActor, Rights: &g.AccountRights, MaxConnections: g.MaxConnections,
	}}
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		periods = append(periods, bus.AccessPeriod{
			From: periods[len(periods)-1].ExpiresAt, ExpiresAt: next.ExpiresAt, ByGroup: next.ByGroup,
			Rights: &next.AccountRights, MaxConnections: next.MaxConnections,
		})
	}
	return periods
}

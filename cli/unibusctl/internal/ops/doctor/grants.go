package doctor

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
)

const (
	// maxGrants is the maximum number of grants that one run lists.
	maxGrants = 50
	// auditTimeout limits the search of the audit log for the users who set expiries and grant_to.
	auditTimeout = 5 * time.Second
	// auditPageSize is the number of audit entries that one request reads.
	auditPageSize = 500
)

// checkGrants warns about access that someone has granted beyond their own, which earlier releases allowed. An example
// is a permanent membership from an admin whose own access expires. It also warns about rooms that approve members
// automatically (grant_to), if the user who set that up has lost the permission to.
func (c *checker) checkGrants(ctx context.Context, live *admin.Live) {
	state := live.View.State()

	// The records don't always show who changed a setting, or when. So this first pass, without the history, has to
	// guess.
	violations := access.Violations(state, nil)

	// Reading the history from the audit log is slow. Do it only if the guess may be wrong, and then evaluate again.
	if len(violations) > 0 || needsHistory(state) {
		if history, err := c.readSettingHistory(ctx, live); err == nil {
			violations = access.Violations(state, history)
		} else {
			// Keep the first result, and tell the user that it is a guess.
			c.addSkipped("who has set expiries and grant_to: the audit log was not read in time, so the check grants guesses")
		}
	}

	// Report the first maxGrants violations.
	for _, violation := range violations[:min(len(violations), maxGrants)] {
		c.addCheck(diag.Warning, "cluster", "grants", violation.End /* the command that fixes it */, "%s", violation.Found /* the description */)
	}
	switch {
	case len(violations) == 0:
		c.addCheck(diag.OK, "cluster", "grants", "",
			"no grant outlasts its creator's access")
	case len(violations) > maxGrants:
		c.addCheck(diag.Warning, "cluster", "grants", "unibusctl doctor, after those above", "and %d more", len(violations)-maxGrants)
	}
}

// needsHistory reports whether the audit log must be read to find all cases in which someone has granted more than
// their own access. That is slow, and in most clusters the current records (state) are enough. They aren't in two
// cases.
func needsHistory(state access.State) bool {
	// First, an admin's access expires. What they have granted must not outlast that, but the records don't say whose
	// expiry they have changed, or when.
	isTemporaryAdmin := func(u access.UserRevision) bool { return u.Role == bus.Admin && access.FixedExpiry(u.User) != nil }

	// Second, it is unknown who told a room to approve members automatically (GrantTo), because old releases didn't
	// store that (GrantToBy). So we can't tell whether that user still may.
	hasUnattributedGrantTo := func(r access.RoomRevision) bool { return r.GrantTo != "" && r.GrantToBy == "" }

	// The setting may be gone, while the members that it approved (those with Through set) are still there.
	cameFromUnattributedGrantTo := func(m access.MembershipRevision) bool {
		if m.Through == "" {
			return false
		}
		r, _, _ := state.Room(m.Room)
		return r.GrantToBy == ""
	}

	return slices.ContainsFunc(state.Users(), isTemporaryAdmin) || slices.ContainsFunc(state.Rooms(), hasUnattributedGrantTo) ||
		slices.ContainsFunc(state.Memberships(), cameFromUnattributedGrantTo)
}

// readSettingHistory returns the audit log entries of successful changes to user and room settings.
func (c *checker) readSettingHistory(ctx context.Context, live *admin.Live) (changes []bus.AuditEntry, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(auditTimeout))
	defer cancel()

	for _, action := range []string{audit.UserSet, audit.RoomSet} {
		q := bus.AuditQuery{Action: action, Kind: bus.AuditOutcome, Limit: auditPageSize}

		// Read all pages. Audit returns the cursor for the next one, which is empty after the last.
		for {
			page, next, err := live.Audit(ctx, q)
			if err != nil {
				return nil, err
			}
			for _, r := range page {
				if r.Code == "" { // no error code, so the change succeeded
					changes = append(changes, r.AuditEntry)
				}
			}
			if next == "" {
				break
			}
			q.After = next
		}
	}
	return changes, nil
}

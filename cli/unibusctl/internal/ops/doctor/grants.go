package doctor

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/wording"
)

const (
	// maxGrants is the maximum number of grants that one run lists.
	maxGrants = 50
	// auditTimeout limits the search of the audit log for the users who set expiries and grant_to.
	auditTimeout = 5 * time.Second
	// auditPageSize is the number of audit entries that one request reads.
	auditPageSize = 500
)

// checkGrants reports grants, stored by earlier releases, that exceed or outlast their creator's own access. It also
// reports each room whose automatic approval setting (grant_to) was made by a user who has since lost the permission to
// set it.
func (c *checker) checkGrants(ctx context.Context, live *admin.Live) {
	state := live.View.State()
	violations := access.Violations(state, nil)

	// The audit log shows who made each setting, which gives a more accurate result.
	if len(violations) > 0 || needsAudit(state) {
		if changes, err := c.settingChanges(ctx, live); err == nil {
			violations = access.Violations(state, changes)
		} else {
			c.addSkipped("who has set expiries and grant_to: the audit log was not read in time, so the check grants guesses")
		}
	}

	// Each violation has a description (Found) and the command that fixes it (End).
	for _, v := range violations[:min(len(violations), maxGrants)] {
		c.addCheck(term.Warning, "cluster", "grants", v.End, "%s", v.Found)
	}
	switch {
	case len(violations) == 0:
		c.addText(term.OK, "cluster", "grants", "", wording.Reworded(
			"no grant outlasts its creator's access",
			"none outlasts the right of whoever made it"))
	case len(violations) > maxGrants:
		c.addCheck(term.Warning, "cluster", "grants", "unibusctl doctor, after those above", "and %d more", len(violations)-maxGrants)
	}
}

// needsAudit reports whether checkGrants must read the audit log to find excessive grants that state alone does not
// reveal. That is so if an admin has an expiry, or if it is unknown who set a room's automatic approval. Reading the
// log is slow, and unnecessary in most clusters.
func needsAudit(state access.State) bool {
	isTemporaryAdmin := func(u access.UserRevision) bool { return u.Role == bus.Admin && access.FixedExpiry(u.User) != nil }

	// A room's grant_to setting approves members automatically, and GrantToBy is who set it. A membership that came
	// from such a setting has Through set.
	hasUnattributedGrantTo := func(r access.RoomRevision) bool { return r.GrantTo != "" && r.GrantToBy == "" }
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

// settingChanges returns the audit log entries of successful changes to user and room settings.
func (c *checker) settingChanges(ctx context.Context, live *admin.Live) (changes []bus.AuditEntry, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(auditTimeout))
	defer cancel()

	for _, action := range []string{admin.UserSet, admin.RoomSet} {
		q := bus.AuditQuery{Action: action, Kind: bus.AuditOutcome, Limit: auditPageSize}

		// Read all pages. Audit returns the cursor for the next one, which is empty after the last.
		for hasMore := true; hasMore; hasMore = q.After != "" {
			var page []bus.AuditRecord
			if page, q.After, err = live.Audit(ctx, q); err != nil {
				return nil, err
			}
			for _, r := range page {
				if r.Code == "" { // no error code, so the change succeeded
					changes = append(changes, r.AuditEntry)
				}
			}
		}
	}
	return changes, nil
}

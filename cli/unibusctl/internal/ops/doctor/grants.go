package doctor

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// maxGrants is the maximum number of grants that one run lists.
	maxGrants = 50
	// auditTimeout limits the search of the audit log for the users who set expiries and grant_to.
	auditTimeout = 5 * time.Second
	// auditPageSize is the number of audit entries that one request reads.
	auditPageSize = 500
)

// checkGrants reports grants, stored by earlier releases, that exceed or outlast their creator's own access. It also reports
// each room whose automatic approval setting (grant_to) was made by a user who has since lost the right to set it.
func (c *checker) checkGrants(ctx context.Context, live *admin.Live) {
	state := live.View.State()
	found := access.Violations(state, nil)
	if len(found) > 0 || needsAudit(state) {
		if changes, err := c.settingChanges(ctx, live); err == nil {
			found = access.Violations(state, changes)
		} else {
			c.addSkipped("who has set expiries and grant_to: the audit log was not read in time, so the check grants guesses")
		}
	}
	for _, f := range found[:min(len(found), maxGrants)] {
		c.addCheck(term.Warning, "cluster", "grants", f.End, "%s", f.Found)
	}
	switch {
	case len(found) == 0:
		c.addText(term.OK, "cluster", "grants", "", term.Reworded(
			"no grant outlasts its creator's access",
			"none outlasts the right of whoever made it"))
	case len(found) > maxGrants:
		c.addCheck(term.Warning, "cluster", "grants", "unibusctl doctor, after those above", "and %d more", len(found)-maxGrants)
	}
}

// needsAudit reports whether checkGrants must read the audit log to find excessive grants that state alone does not reveal.
// Reading the log is slow, and unnecessary in most clusters.
func needsAudit(state access.State) bool {
	temporaryAdmin := func(u access.UserRevision) bool { return u.Role == bus.Admin && access.FixedExpiry(u.User) != nil }
	unsigned := func(r access.RoomRevision) bool { return r.GrantTo != "" && r.GrantToBy == "" }
	through := func(m access.MembershipRevision) bool {
		if m.Through == "" {
			return false
		}
		r, _, _ := state.Room(m.Room)
		return r.GrantToBy == ""
	}
	return slices.ContainsFunc(state.Users(), temporaryAdmin) || slices.ContainsFunc(state.Rooms(), unsigned) ||
		slices.ContainsFunc(state.Memberships(), through)
}

// settingChanges returns the audit log entries of successful changes to user and room settings.
func (c *checker) settingChanges(ctx context.Context, live *admin.Live) (changes []bus.AuditEntry, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(auditTimeout))
	defer cancel()
	for _, action := range []string{admin.UserSet, admin.RoomSet} {
		q := bus.AuditQuery{Action: action, Kind: bus.AuditOutcome, Limit: auditPageSize}
		for more := true; more; more = q.After != "" {
			var page []bus.AuditRecord
			if page, q.After, err = live.Audit(ctx, q); err != nil {
				return nil, err
			}
			for _, r := range page {
				if r.Code == "" {
					changes = append(changes, r.AuditEntry)
				}
			}
		}
	}
	return changes, nil
}

package ui

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/internal/wording"
)

// rightsView describes what a grant allows, with one preset or pattern per line.
type rightsView struct {
	Name     string        `json:"name"`    // owner, full, read-only, subscribe-only or custom
	Summary  string        `json:"summary"` // all of it in one line, as the command line prints it
	Groups   []rightsGroup `json:"groups"`  // empty if the mode alone describes the permissions
	Warnings []string      `json:"warnings"`

	Effective grantcheck.Description `json:"effective"`
}

type rightsGroup struct {
	Label  string   `json:"label"`
	Values []string `json:"values"`
}

// describePermissions lists an account grant's permissions by kind for display, with warnings about risky ones.
func describePermissions(r bus.AccountRights) rightsView {
	view := rightsView{Name: permissionsName(r), Summary: r.String(), Warnings: grantcheck.Warnings(r), Effective: describeEffect(r)}
	if _, warning := grantcheck.OpenDirection(r); warning != "" {
		view.Warnings = append(view.Warnings, warning)
	}

	if r.IsSubscribeOnlyWithQueueGroups() {
		view.Warnings = append(view.Warnings, "this user can join queue groups, and take messages away from their workers")
	}
	if r.IsSubscribeOnly() {
		return view
	}

	add := func(label string, values ...string) {
		if len(values) > 0 {
			view.Groups = append(view.Groups, rightsGroup{label, values})
		}
	}

	// Show the standard read-only permissions as one entry, and list only what goes beyond them.
	if extra, isReadOnly := r.CutReadOnly(); isReadOnly {
		add("access", readOnlyMode)
		extra.Inbox = r.Inbox
		r = extra
	}

	var presets []string
	for _, p := range r.Presets {
		presets = append(presets, string(p))
	}
	add("presets", presets...)
	add("allow publish", r.Publish.Allow...)
	add("deny publish", r.Publish.Deny...)
	add("allow subscribe", nameQueueGroups(r.Subscribe.Allow)...)
	add("deny subscribe", nameQueueGroups(r.Subscribe.Deny)...)

	if !r.Responses.IsZero() {
		add("may send", describeResponseLimit(r.Responses))
		view.Warnings = append(view.Warnings, "a response may go to any subject that the caller names, even a denied one")
	}
	if r.Inbox != "" {
		add("private inbox", r.Inbox)
	}
	if r.UsesDefaultInbox() {
		view.Warnings = append(view.Warnings, "with the default inbox, this user can read everybody's replies")
	}
	return view
}

// permissionsName returns the choice in the permissions form that r corresponds to.
func permissionsName(r bus.AccountRights) string {
	switch {
	case r.Owner:
		return bus.OwnerTerm
	case r.IsReadOnly():
		return readOnlyMode
	case r.IsSubscribeOnly():
		return string(bus.AccountSubscribeOnly)
	case r.Mode == bus.AccountPatterns:
		return "custom"
	}
	return string(r.Mode)
}

// describeEffect says what permissions allow. Reading a stream means publishing a request to JetStream, so it rewords
// that part, which would otherwise sound like write access.
func describeEffect(r bus.AccountRights) grantcheck.Description {
	effect := grantcheck.Describe(r)
	extra, isReadOnly := r.CutReadOnly()
	if !isReadOnly {
		effect.Publish = strings.Replace(effect.Publish, "JetStream subjects", "requests to JetStream", 1)
		return effect
	}

	effect.Publish = "no messages, only requests to read"
	if isEmpty(extra) {
		effect.Subscribe = "only the replies to those requests"
	}
	return effect
}

// describeResponseLimit returns words such as "1 response within 2m".
func describeResponseLimit(r bus.Responses) string {
	text := "unlimited responses"
	if r.Max != bus.UnlimitedResponses {
		text = wording.Pluralize(r.Max, "response")
	}
	if r.TTLMillis > 0 {
		text += " within " + bus.BriefDuration(r.TTL())
	}
	return text
}

// nameQueueGroups spells out the queue group of a pattern, which would otherwise look like a second subject.
func nameQueueGroups(patterns []string) (lines []string) {
	for _, pattern := range patterns {
		lines = append(lines, strings.Replace(pattern, " ", " in queue group ", 1))
	}
	return lines
}

// grantRow is a grant with a description of its permissions.
type grantRow struct {
	bus.GrantInfo
	Rights  rightsView      `json:"rights"`
	Form    permissionsForm `json:"form"`
	Periods []periodView    `json:"periods"` // this grant, and those that apply after it expires
}

// describeGrants converts account grants for display, each with a prefilled form for editing it.
func describeGrants(grants []bus.GrantInfo) []grantRow {
	rows := []grantRow{}
	for _, g := range grants {
		rows = append(rows, grantRow{
			GrantInfo: g, Rights: describePermissions(g.AccountRights), Form: fillPermissionsForm(g.AccountRights),
			Periods: describePeriods(periodsOf(g)),
		})
	}
	return rows
}

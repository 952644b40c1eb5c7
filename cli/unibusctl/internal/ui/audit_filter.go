package ui

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

const maxAuditHours = 365 * 24

// auditView is one of the buttons that select a kind of event on the audit log page.
type auditView struct {
	title string   // empty if the view shows all denials, so that the headline can sum them up
	kinds []string // see auditEvent.Kind; nil for all

	// queries together select the view's entries, and few others. Each sets only Kind, Result, Action or Access.
	queries []bus.AuditQuery
	// actions limits the view to these actions and the requests about streams, unless it is nil.
	actions []string
}

const streamActions = "stream.*"

// auditViews has the views by their name in the page's address.
var auditViews = map[string]auditView{
	"all": {queries: []bus.AuditQuery{{}}},
	"no":  {kinds: []string{"no"}, queries: []bus.AuditQuery{{Kind: bus.AuditDenial}, {Result: "refused"}, {Result: "failed"}}},
	"change": {
		title: "Changes", kinds: []string{"change", "node", "down"},
		queries: []bus.AuditQuery{{Kind: bus.AuditOutcome}, {Kind: bus.AuditNode}, {Action: streamActions}},
	},
	"access": {title: "Access changes", queries: []bus.AuditQuery{{Access: true}}},
	"delete": {
		title: "Deletes and purges", actions: roomDeletions,
		queries: []bus.AuditQuery{{Action: streamActions}, {Kind: bus.AuditOutcome, Action: "room.*"}, {Kind: bus.AuditOutcome, Action: "queue.*"}},
	},
	"connect": {title: "Connections", kinds: []string{"connect"}, queries: []bus.AuditQuery{{Kind: bus.AuditConnect}}},
}

// includes reports whether the view shows e, the event of r.
func (v auditView) includes(r bus.AuditRecord, e auditEvent) bool {
	hasAction := v.actions == nil || slices.Contains(v.actions, r.Action) || streamRequests[r.Action] != ""
	return hasAction && (v.kinds == nil || slices.Contains(v.kinds, e.Kind))
}

// auditFilter is what the audit log page asks for.
type auditFilter struct {
	user         string // selects both what the user did and what was done to them
	room         bus.RoomID
	account      bus.AppAccount
	since, until time.Time // zero: no limit
	view         auditView
	before       string // the cursor of an older page
}

// parseAuditFilter parses the address of the audit log page, WHEN/USER/ROOM/ACCOUNT/VIEW/CURSOR. Each part may be empty.
func parseAuditFilter(address string, now time.Time) (f auditFilter, err error) {
	parts := append(strings.Split(address, "/"), "", "", "", "", "") // pad the missing parts
	f = auditFilter{user: parts[1], before: parts[5]}
	if f.since, f.until, err = parseAuditPeriod(cmp.Or(parts[0], "24"), now); err != nil {
		return f, err
	}
	if parts[2] != "" {
		if f.room, err = bus.ParseRoomID(parts[2]); err != nil {
			return f, err
		}
	}
	if parts[3] != "" {
		if f.account, err = bus.ParseAppAccount(parts[3]); err != nil {
			return f, err
		}
	}

	view, isKnown := auditViews[cmp.Or(parts[4], "all")]
	if !isKnown {
		return f, bus.E(bus.Invalid, "the audit log has no such view")
	}
	f.view = view
	return f, nil
}

// parseAuditPeriod parses "all", a number of hours until now, or BEGIN~END in Unix seconds, of which one may be empty.
func parseAuditPeriod(text string, now time.Time) (since, until time.Time, err error) {
	if text == "all" {
		return since, until, nil
	}

	begin, end, isAbsolute := strings.Cut(text, "~")
	if !isAbsolute {
		hours, err := strconv.Atoi(text)
		if err != nil || hours < 1 || hours > maxAuditHours {
			return since, until, bus.E(bus.Invalid, "the audit log's time range must be 1 to %d hours", maxAuditHours)
		}
		return now.Add(-time.Duration(hours) * time.Hour).UTC().Truncate(time.Millisecond), until, nil
	}

	since, isBeginValid := parseOptionalUnixTime(begin)
	until, isEndValid := parseOptionalUnixTime(end)
	if !isBeginValid || !isEndValid || (!until.IsZero() && !until.After(since)) {
		return since, until, bus.E(bus.Invalid, "the audit log's time range must end after it begins")
	}
	return since, until, nil
}

// parseOptionalUnixTime returns the zero time for an empty text.
func parseOptionalUnixTime(text string) (at time.Time, isValid bool) {
	if text == "" {
		return at, true
	}
	seconds, err := strconv.ParseInt(text, 10, 64)
	return time.Unix(seconds, 0).UTC(), err == nil
}

// queries returns the API queries whose results together cover the filter.
func (f auditFilter) queries() (queries []bus.AuditQuery) {
	for _, q := range f.view.queries {
		q = f.withPeriod(q)
		q.Room = f.room
		q.Account = f.account
		if f.user != "" {
			byActor := q
			byActor.Actor = f.user
			queries = append(queries, byActor)
		}
		q.User = f.user
		queries = append(queries, q)
	}
	return queries
}

// withPeriod returns q as a query for the newest entries in the filter's period.
func (f auditFilter) withPeriod(q bus.AuditQuery) bus.AuditQuery {
	q.Since = f.since
	q.Until = f.until
	q.Newest = true
	q.Limit = auditBatchSize
	return q
}

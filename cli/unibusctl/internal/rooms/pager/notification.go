package pager

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// Size limits for a notification, in bytes. JSON escaping at most doubles the size of the text, so a request stays below
// ntfy's limit of 8,192 bytes. The unescaped text stays below the 4,000 bytes at which push services truncate it.
const (
	maxBodyBytes        = 2100 // the text without its last two lines
	maxTitleBytes       = 120
	maxLineBytes        = 250
	maxDescriptionBytes = 600
	maxLinkBytes        = 400
	maxSeverityBytes    = 20
	maxHeadlineBytes    = maxLineBytes * 3 / 5 // leaves the rest of a line for the hosts or pods
	maxLeadLocations    = 3                    // hosts or pods that are named for the first group
	maxGroups           = 24                   // each group takes 11 bytes in the notification's button
)

// content is what a notification shows.
type content struct {
	title, text, link string
	shown             []alertGroup // the alerts that the text names, and that the button acknowledges
}

// alertGroup is a set of alerts with the same name and severity, shown as one line of a notification. The first alert represents
// the group.
type alertGroup []*trackedAlert

// groupAlerts groups alerts by name and severity. The groups are in order of first appearance.
func groupAlerts(all []*trackedAlert) (groups []alertGroup) {
	index := map[string]int{}
	for _, t := range all {
		i, ok := index[t.groupID]
		if !ok {
			i = len(groups)
			index[t.groupID] = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], t)
	}
	return groups
}

// sortByUrgency returns the alerts sorted with those not yet paged for first, then by descending severity, then newest first.
func sortByUrgency(all []*trackedAlert) []*trackedAlert {
	rank := func(t *trackedAlert) int {
		if t.isPaged() {
			return 1
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(all), func(a, b *trackedAlert) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.Level(), a.Level()), cmp.Compare(b.Seq, a.Seq))
	})
}

// composePage builds the notification that pages for the given unacknowledged alerts. The most urgent alert comes
// first, with all its details. skipped lists the users who cannot be paged, who are mentioned at the end.
func composePage(room bus.RoomID, due []*trackedAlert, skipped []skippedUser) content {
	groups := groupAlerts(sortByUrgency(due))
	lead := groups[0][0]

	page := content{title: clipLine(string(room)+": "+formatName(lead.Alert)+" "+lead.Where(), maxTitleBytes), shown: groups[:1]}
	if link := lead.Link(); link == clipLine(link, maxLinkBytes) { // omit a link that would be truncated, because it would lead nowhere
		page.link = link
	}

	lines := []string{clipLine(formatHeadline(lead.Alert), maxLineBytes), clipLine(groups[0].formatLocations(maxLeadLocations), maxLineBytes)}
	if lead.Description != lead.Summary {
		lines = append(lines, clipLine(lead.Description, maxDescriptionBytes))
	}
	page.text = strings.Join(lists.Filter(append(lines, page.link), func(s string) bool { return s != "" }), "\n")

	// Add one line for each further group of alerts, as long as there is room.
	hidden := len(due) - len(groups[0])
	heading := "\n\nAlso unacknowledged:"
	for i := 1; i < min(len(groups), maxGroups); i++ {
		line := heading + "\n" + clipLine(groups[i].formatLine(), maxLineBytes)
		if len(page.text)+len(line) > maxBodyBytes {
			break
		}
		page.text += line
		page.shown = groups[:i+1]
		hidden -= len(groups[i])
		heading = "" // the heading appears only once
	}

	if hidden > 0 {
		page.text += fmt.Sprintf("\nand %d more, which the button does not acknowledge: %s", hidden, bus.Command("unibusctl alert list %s", room))
	}
	if len(skipped) > 0 {
		page.text += "\n\n" + clipLine(formatSkipped(skipped), maxLineBytes)
	}
	return page
}

// composeUpdate builds a silent notification about the state of alerts, with one status line for each group of similar
// alerts, newest first. The text stays the same when only part of a group resolves, because every change of the text
// uses up a message of the ntfy push service's quota.
func composeUpdate(room bus.RoomID, all []*trackedAlert) content {
	update := content{text: "The alert was deleted."} // shown if no alerts remain
	groups := groupAlerts(slices.SortedStableFunc(slices.Values(all), func(a, b *trackedAlert) int { return cmp.Compare(b.Seq, a.Seq) }))

	var lines []string
	size := 0
	for i, g := range groups {
		line := clipLine(g.formatStatus()+g.formatLine(), maxLineBytes)
		size += len(line) + 1
		if size > maxBodyBytes || i == maxGroups {
			lines = append(lines, "and more: "+bus.Command("unibusctl alert list %s", room))
			break
		}
		lines = append(lines, line)
	}

	update.title = string(room)
	if len(groups) > 0 {
		update.text = strings.Join(lines, "\n")
		update.title = clipLine(string(room)+": "+groups[0].formatStatus()+formatName(groups[0][0].Alert), maxTitleBytes)
	}
	return update
}

// formatStatus returns the status prefix for the group's line in a notification. It is the status of the first alert that is
// still open or, if all have ended, how the first alert ended.
func (g alertGroup) formatStatus() string {
	alert := g[max(0, slices.IndexFunc(g, (*trackedAlert).isOpen))]
	switch {
	case alert.outcome != "": // such as "Resolved"
		return alert.outcome + ": "
	case alert.hasEnded && alert.Room != "": // Room marks an access request; it was approved, denied or withdrawn, or the access has ended
		return "Closed: "
	case alert.SnoozedBy != "":
		return fmt.Sprintf("Snoozed by %s until %s: ", alert.SnoozedBy, alert.SnoozedUntil.UTC().Format("Mon 15:04 UTC"))
	case alert.AckedBy != "":
		return "Acknowledged by " + alert.AckedBy + ": "
	case alert.hasEnded:
		return "Ended: "
	}
	return ""
}

// formatLine returns a one-line summary of the group: its first alert's headline and the affected hosts or pods.
func (g alertGroup) formatLine() string {
	locations := g.formatLocations(1)
	if locations == "" {
		return formatHeadline(g[0].Alert)
	}
	return clipLine(formatHeadline(g[0].Alert), maxHeadlineBytes) + " (" + locations + ")"
}

// formatLocations describes where the group's alerts are firing. It names the hosts or pods of up to limit alerts and,
// if the group has several alerts, says how many.
func (g alertGroup) formatLocations(limit int) string {
	var locations []string
	for _, t := range g[:min(len(g), limit)] {
		if where := t.Where(); where != "" && !slices.Contains(locations, where) {
			locations = append(locations, where)
		}
	}

	switch text := strings.Join(locations, "; "); {
	case len(g) == 1:
		return text
	case text == "":
		return fmt.Sprintf("%d alerts", len(g))
	case len(g) > limit:
		return fmt.Sprintf("%d alerts: %s; …", len(g), text)
	default:
		return fmt.Sprintf("%d alerts: %s", len(g), text)
	}
}

// formatName returns the alert's name, prefixed with its severity label as the sender spelled it.
func formatName(a alerts.Alert) string {
	if a.Severity == "" {
		return cmp.Or(a.Name, a.Text, "Alert")
	}
	return "[" + clipLine(a.Severity, maxSeverityBytes) + "] " + cmp.Or(a.Name, a.Text, "Alert")
}

func formatHeadline(a alerts.Alert) string {
	if a.Summary == "" || a.Summary == a.Name {
		return formatName(a)
	}
	return formatName(a) + ": " + a.Summary
}

// clipLine converts s to one line of valid UTF-8 without control characters, and cuts it to about limit bytes.
func clipLine(s string, limit int) string {
	s = strings.TrimSpace(strings.Map(func(r rune) rune { // Map replaces invalid bytes
		if unicode.IsControl(r) || r == '\u2028' || r == '\u2029' {
			return ' '
		}
		return r
	}, s))

	if short := bus.Truncate(s, limit); short != s {
		return short + "…"
	}
	return s
}

package pager

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus"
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
	maxHeadlineBytes    = maxLineBytes * 3 / 5 // leaves the rest of a line for the places
	maxLeadPlaces       = 3                    // hosts or pods that are named for the first group
	maxGroups           = 24                   // each group takes 11 bytes in the notification's button
)

// content is what a notification shows.
type content struct {
	title, text, link string
	shown             []group // the alerts that the text names, and that the button acknowledges
}

// group is a set of alerts with the same name and severity, shown as one line of a notification. The first alert represents
// the group.
type group []*trackedAlert

// foldGroups groups alerts by name and severity. The groups are in order of first appearance.
func foldGroups(all []*trackedAlert) (groups []group) {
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

// composePage builds the notification that pages for the given unacknowledged alerts. The most urgent alert comes first, with
// all its details.
func composePage(room bus.RoomID, due []*trackedAlert, skipped []skip) content {
	groups := foldGroups(sortByUrgency(due))
	lead := groups[0][0]
	c := content{title: clip(string(room)+": "+formatName(lead.Alert)+" "+lead.Where(), maxTitleBytes), shown: groups[:1]}
	if link := lead.Link(); link == clip(link, maxLinkBytes) { // a part of a link leads nowhere
		c.link = link
	}
	lines := []string{clip(formatHeadline(lead.Alert), maxLineBytes), clip(groups[0].formatPlaces(maxLeadPlaces), maxLineBytes)}
	if lead.Description != lead.Summary {
		lines = append(lines, clip(lead.Description, maxDescriptionBytes))
	}
	c.text = strings.Join(filter(append(lines, c.link), func(s string) bool { return s != "" }), "\n")

	hidden := len(due) - len(groups[0])
	heading := "\n\nAlso unacknowledged:"
	for i := 1; i < min(len(groups), maxGroups); i++ {
		line := heading + "\n" + clip(groups[i].formatLine(), maxLineBytes)
		if len(c.text)+len(line) > maxBodyBytes {
			break
		}
		c.text += line
		c.shown = groups[:i+1]
		hidden -= len(groups[i])
		heading = ""
	}
	if hidden > 0 {
		c.text += fmt.Sprintf("\nand %d more, which the button does not acknowledge: %s", hidden, bus.Command("unibusctl alert list %s", room))
	}
	if len(skipped) > 0 {
		c.text += "\n\n" + clip(formatSkipped(skipped), maxLineBytes)
	}
	return c
}

// composeUpdate builds a silent notification with one status line for each group of similar alerts. The text stays the same
// when only part of a group resolves, because every change costs an ntfy message.
func composeUpdate(room bus.RoomID, all []*trackedAlert) content {
	c := content{text: "The alert was deleted."}
	groups := foldGroups(slices.SortedStableFunc(slices.Values(all), func(a, b *trackedAlert) int { return cmp.Compare(b.Seq, a.Seq) }))
	var lines []string
	size := 0
	for i, g := range groups {
		line := clip(g.formatStatus()+g.formatLine(), maxLineBytes)
		size += len(line) + 1
		if size > maxBodyBytes || i == maxGroups {
			lines = append(lines, "and more: "+bus.Command("unibusctl alert list %s", room))
			break
		}
		lines = append(lines, line)
	}
	c.title = string(room)
	if len(groups) > 0 {
		c.text = strings.Join(lines, "\n")
		c.title = clip(string(room)+": "+groups[0].formatStatus()+formatName(groups[0][0].Alert), maxTitleBytes)
	}
	return c
}

// formatStatus returns the status prefix for the group's line in a notification. It is the status of the first alert that is
// still open or, if all have ended, how the first alert ended.
func (g group) formatStatus() string {
	t := g[max(0, slices.IndexFunc(g, (*trackedAlert).isOpen))]
	switch {
	case t.outcome != "":
		return t.outcome + ": "
	case t.hasEnded && t.Room != "": // an access request was approved, denied or withdrawn, or the access has ended
		return "Closed: "
	case t.SnoozedBy != "":
		return fmt.Sprintf("Snoozed by %s until %s: ", t.SnoozedBy, t.SnoozedUntil.UTC().Format("Mon 15:04 UTC"))
	case t.AckedBy != "":
		return "Acknowledged by " + t.AckedBy + ": "
	case t.hasEnded:
		return "Ended: "
	}
	return ""
}

// formatLine returns a one-line summary of the group: its first alert's headline and the affected hosts or pods.
func (g group) formatLine() string {
	places := g.formatPlaces(1)
	if places == "" {
		return formatHeadline(g[0].Alert)
	}
	return clip(formatHeadline(g[0].Alert), maxHeadlineBytes) + " (" + places + ")"
}

// formatPlaces names the hosts or pods of up to limit alerts, and counts the others.
func (g group) formatPlaces(limit int) string {
	var places []string
	for _, t := range g[:min(len(g), limit)] {
		if where := t.Where(); where != "" && !slices.Contains(places, where) {
			places = append(places, where)
		}
	}
	switch text := strings.Join(places, "; "); {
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
	return "[" + clip(a.Severity, maxSeverityBytes) + "] " + cmp.Or(a.Name, a.Text, "Alert")
}

func formatHeadline(a alerts.Alert) string {
	if a.Summary == "" || a.Summary == a.Name {
		return formatName(a)
	}
	return formatName(a) + ": " + a.Summary
}

// clip returns one line of valid UTF-8 without control characters, cut to about limit bytes.
func clip(s string, limit int) string {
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

package ui

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/term"
)

// maxGroupAlerts is how many alerts of a group the page lists.
const maxGroupAlerts = 100

// firingAlerts lists the firing alerts, most severe first.
type firingAlerts struct {
	Groups   []alertGroup `json:"groups"`
	Complete bool         `json:"known"` // the history of every room has been read
}

// alertGroup has the alerts of a room with the same name.
type alertGroup struct {
	Room         bus.RoomID  `json:"room,omitempty"`
	Name         string      `json:"name"`
	Text         string      `json:"says"` // text of the first alert
	Rank         int         `json:"rank"` // 0: critical or unknown; 1: warning; 2: info
	Count        int         `json:"n"`
	Resolved     bool        `json:"over,omitempty"`
	Since        *time.Time  `json:"since,omitempty"`
	Until        *time.Time  `json:"until,omitempty"`
	LastSeen     *time.Time  `json:"heard,omitempty"` // time of the latest report
	Seq          uint64      `json:"seq,omitempty"`   // of the first message
	Unacked      int         `json:"waiting"`         // number of unacknowledged alerts
	AckedBy      []string    `json:"by,omitempty"`    // users who acknowledged the others
	AckRanges    []string    `json:"take,omitempty"`  // sequence ranges that acknowledge the group; empty: not permitted
	Links        []string    `json:"links,omitempty"`
	CommonLabels string      `json:"shared,omitempty"` // labels common to all alerts
	Alerts       []alertItem `json:"alarms"`
}

// alertItem is one alert of a group.
type alertItem struct {
	ID      string `json:"id"` // stable across all messages about the alert
	Text    string `json:"says"`
	Labels  string `json:"own"` // labels that are not common to the group
	AckedBy string `json:"by,omitempty"`
}

// severityRanks maps the severity labels of monitoring tools to alertGroup.Rank.
var severityRanks = map[string]int{
	"warning": 1, "warn": 1, "medium": 1, "moderate": 1, "average": 1, "minor": 1, "ticket": 1, "p3": 1, "sev3": 1,
	"info": 2, "information": 2, "informational": 2, "notice": 2, "low": 2, "none": 2, "note": 2, "debug": 2, "p4": 2, "p5": 2, "sev4": 2,
}

// loadFiringAlerts returns the firing alerts in all of the user's rooms.
func (s *server) loadFiringAlerts(context.Context) (any, error) {
	t := s.manager
	t.mu.Lock()
	defer t.mu.Unlock()
	out := firingAlerts{Groups: []alertGroup{}}
	if t.me == nil {
		return out, nil
	}
	out.Complete = true
	for _, g := range t.me.Rooms {
		r := t.rooms[g.Room]
		if r == nil {
			out.Complete = false
			continue
		}
		r.alertState.Expire(s.now())
		for _, one := range groupByName(r.alertState.Open()) {
			one.Room = g.Room
			if one.Unacked > 0 && g.Role.MayPublish() {
				one.AckRanges = r.alertState.AckRanges(func(a alerts.Alert) bool { return a.Name == one.Name })
			}
			out.Groups = append(out.Groups, one)
		}
	}
	slices.SortStableFunc(out.Groups, func(a, b alertGroup) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(min(b.Unacked, 1), min(a.Unacked, 1)),
			a.Since.Compare(*b.Since), cmp.Compare(a.Room, b.Room))
	})
	return out, nil
}

// groupByName groups the alerts of one room by name.
func groupByName(all []alerts.Alert) (out []alertGroup) {
	sorted := map[string][]alerts.Alert{}
	var names []string
	for _, a := range all {
		if sorted[a.Name] == nil {
			names = append(names, a.Name)
		}
		sorted[a.Name] = append(sorted[a.Name], a)
	}
	for _, name := range names {
		out = append(out, newAlertGroup(sorted[name]))
	}
	return out
}

func newAlertGroup(all []alerts.Alert) alertGroup {
	first := all[0]
	g := alertGroup{
		Name: term.Printable(first.Name), Text: term.Printable(cmp.Or(first.Summary, first.Text)), Rank: 9,
		Count: len(all), Seq: first.Seq,
	}
	shared := maps.Clone(first.Labels)
	for _, a := range all {
		maps.DeleteFunc(shared, func(k, v string) bool { return a.Labels[k] != v })
		since := a.At
		if !a.Since.IsZero() {
			since = a.Since
		}
		g.Since, g.LastSeen, g.Until = earliest(g.Since, since), latest(g.LastSeen, a.LastSeen), latest(g.Until, a.Until)
		g.Rank = min(g.Rank, severityRanks[strings.ToLower(a.Severity)])
		if a.AckedBy == "" {
			g.Unacked++
		} else if !slices.Contains(g.AckedBy, a.AckedBy) {
			g.AckedBy = append(g.AckedBy, a.AckedBy)
		}
		for _, link := range a.Links {
			if link = term.Printable(link); !slices.Contains(g.Links, link) && len(g.Links) < 4 {
				g.Links = append(g.Links, link)
			}
		}
	}
	g.CommonLabels = formatLabels(shared, nil)
	for _, a := range all[:min(len(all), maxGroupAlerts)] {
		g.Alerts = append(g.Alerts, alertItem{
			ID: shortAlertID(a.ID()), Text: term.Printable(cmp.Or(a.Summary, a.Text)),
			Labels: formatLabels(a.Labels, shared), AckedBy: a.AckedBy,
		})
	}
	return g
}

func earliest(a *time.Time, b time.Time) *time.Time {
	if a != nil && !b.Before(*a) || b.IsZero() {
		return a
	}
	return &b
}

func latest(a *time.Time, b time.Time) *time.Time {
	if a != nil && !b.After(*a) || b.IsZero() {
		return a
	}
	return &b
}

// formatLabels formats labels as sorted key=value pairs, omitting the keys in without.
func formatLabels(all, without map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(all)) {
		if _, there := without[k]; !there {
			out = append(out, k+"="+all[k])
		}
	}
	return term.Printable(strings.Join(out, " "))
}

// shortAlertID shortens the ID of an alert.
func shortAlertID(id string) string {
	if id == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(id))
	return fmt.Sprintf("%x", sum[:8])
}

// alertsInMessage returns the alerts in a message, grouped. The page shows them only if the message
// is from a hook.
func alertsInMessage(m client.Message, text, document []byte) (out []alertGroup) {
	var firing, resolved []alerts.Alert
	for _, a := range alerts.Parse(m.Topic, text, document) {
		one := alerts.FromReport(m, a)
		if a.Firing {
			firing = append(firing, one)
		} else {
			resolved = append(resolved, one)
		}
	}
	out = groupByName(firing)
	for _, g := range groupByName(resolved) {
		g.Resolved = true
		out = append(out, g)
	}
	return out
}

// processPending resolves the senders of queued messages, and applies the messages to their room's alert state,
// until ctx ends.
func (t *roomManager) processPending(ctx context.Context) {
	for {
		wake := t.pendingAdded.changed()
		t.mu.Lock()
		rooms := slices.Collect(maps.Values(t.rooms))
		t.mu.Unlock()
		for _, r := range rooms {
			t.mu.Lock()
			pending := r.pending
			r.pending = nil
			t.mu.Unlock()
			if len(pending) == 0 {
				continue
			}
			for _, m := range pending {
				t.resolveSender(ctx, r, m.Sender)
			}
			t.mu.Lock()
			for _, m := range pending {
				r.applyPending(m)
			}
			t.mu.Unlock()
			t.server.dataChanged.notify()
		}
		select {
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
}

// loadBacklog reads a durable room's unread messages, and those within alerts.MaxAge. It reads at most the
// newest maxBacklog messages.
func (t *roomManager) loadBacklog(ctx context.Context, r *room) error {
	api, id := t.server.API, r.ID()
	newest, last, err := api.Messages(ctx, id, client.MessageQuery{Newest: true, Limit: 1})
	if err != nil {
		return err
	}
	var lastAt time.Time
	if len(newest) > 0 {
		lastAt = newest[0].Time
	}
	read, err := t.readCursor(ctx, id, last, lastAt)
	if err != nil {
		return err
	}
	r.readCursor, r.appliedSeq = read, last
	first := last + 1
	if day, _, err := api.Messages(ctx, id, client.MessageQuery{Since: t.server.now().Add(-alerts.MaxAge), Limit: 1}); err != nil {
		return err
	} else if len(day) > 0 {
		first = day[0].Seq
	}
	first = min(first, read+1)
	if last >= first+maxBacklog {
		first = last - maxBacklog + 1
		r.untrackedUnread = int(first - min(first, read+1)) //nolint:gosec // no room has so many
	}
	var unread []uint64
	for at := first; at <= last; {
		page, gaps, err := r.HistoryPage(ctx, client.MessageQuery{After: at - 1, Limit: 1000})
		if err != nil {
			return err
		}
		for _, g := range gaps {
			if g.Reason == client.GapLost || read > 0 && g.Last > read { // retention is no loss for a new member
				t.recordMissed(id, g.Err())
			}
		}
		if len(page) == 0 {
			break
		}
		if at == first { // acknowledgements count only if their sender is known
			members, err := api.Members(ctx, id, true)
			if err != nil {
				return err
			}
			t.cacheMembers(r, members)
		}
		t.mu.Lock()
		for _, m := range page {
			if at = m.Seq + 1; m.Seq > last {
				break
			}
			if m.Seq > read && m.Sender != api.Key() {
				unread = append(unread, m.Seq)
			}
			if !r.IsState() && alerts.IsRelevant(m.Topic, r.members[m.Sender]) {
				r.alertState.Apply(m, r.members[m.Sender])
			}
		}
		t.mu.Unlock()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.unreadPositions = append(unread, slices.DeleteFunc(r.unreadPositions, func(seq uint64) bool { return seq <= last })...)
	return nil
}

// acknowledge publishes the user's acknowledgement of the alerts in these sequence ranges.
func (s *server) acknowledge(ctx context.Context, id bus.RoomID, which []string) error {
	r, err := s.manager.findRoom(id)
	for _, one := range which {
		if err == nil {
			_, err = r.PublishAsync(ctx, alerts.AckMessage(one, "")).Wait(ctx)
		}
	}
	return err
}

package ui

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/internal/wording"
)

const (
	// maxGroupAlerts is the number of a group's alerts that the page lists.
	maxGroupAlerts = 100

	// maxGroupLinks is the number of links that a group shows.
	maxGroupLinks = 4

	// maxGroupHosts is the number of hosts or pods that a group's row lists.
	maxGroupHosts       = 2
	replayRetryInterval = 10 * time.Second
)

// firingAlerts lists the firing alerts, most severe first.
type firingAlerts struct {
	Groups   []alertGroup `json:"groups"`
	Complete bool         `json:"known"` // the history of every room has been read
}

// alertGroup is the web UI's view of a room's alerts that share a name and severity.
type alertGroup struct {
	ID           string        `json:"id"`
	Room         bus.RoomID    `json:"room,omitempty"`
	Name         string        `json:"name"`
	Text         string        `json:"says"` // text of the first alert
	Rank         int           `json:"rank"` // 0: critical or unknown; 1: warning; 2: info
	Count        int           `json:"n"`
	Resolved     bool          `json:"over,omitempty"`
	Since        *time.Time    `json:"since,omitempty"`
	Until        *time.Time    `json:"until,omitempty"`
	LastSeen     *time.Time    `json:"heard,omitempty"`       // time of the latest report
	Seq          uint64        `json:"seq,omitempty"`         // sequence number of the first message
	Where        string        `json:"where,omitempty"`       // the hosts or pods
	Description  string        `json:"description,omitempty"` // description of the first alert
	Unacked      int           `json:"waiting"`               // number of alerts that need a response
	AckedBy      []string      `json:"by,omitempty"`          // users who have acknowledged some of the alerts
	SnoozedBy    []string      `json:"snoozed,omitempty"`
	QuietUntil   *time.Time    `json:"quiet,omitempty"` // the earliest end of an acknowledgement or snooze
	Selection    string        `json:"which,omitempty"` // names the alerts of the group in an action
	Verbs        []alerts.Verb `json:"verbs,omitempty"` // the actions that the user may take
	Links        []string      `json:"links,omitempty"`
	CommonLabels string        `json:"shared,omitempty"` // labels common to all alerts
	Alerts       []alertItem   `json:"alarms"`
}

// alertItem is one alert of a group.
type alertItem struct {
	ID        string `json:"id"` // stable across all messages about the alert
	Text      string `json:"says"`
	Labels    string `json:"own"` // labels that are not common to the group
	AckedBy   string `json:"by,omitempty"`
	SnoozedBy string `json:"snoozed,omitempty"`
	Selection string `json:"which"` // names this alert in an action
}

// loadFiringAlerts returns the firing alerts in all of the user's rooms, from cached state.
func (s *server) loadFiringAlerts(context.Context) (any, error) {
	manager := s.manager
	manager.mu.Lock()
	defer manager.mu.Unlock()

	out := firingAlerts{Groups: []alertGroup{}}
	if manager.me == nil { // the user's details haven't been loaded yet
		return out, nil
	}

	out.Complete = true
	for _, grant := range manager.me.Rooms {
		r := manager.rooms[grant.Room]
		if r == nil {
			out.Complete = false // not subscribed yet
			continue
		}
		out.Complete = out.Complete && r.replay == nil // older history may still need replaying
		r.alertState.Expire(s.now())
		verbs := slices.DeleteFunc([]alerts.Verb{alerts.Ack, alerts.Unack, alerts.Snooze, alerts.Resolve},
			func(verb alerts.Verb) bool { return !mayPublish(grant, verb.Topic()) })
		for _, group := range groupByName(r.alertState.Open()) {
			group.Room = grant.Room
			group.Verbs = verbs
			out.Groups = append(out.Groups, group)
		}
	}

	// Sort by severity, then groups with any unacknowledged alert first, then by age.
	slices.SortStableFunc(out.Groups, func(a, b alertGroup) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(min(b.Unacked, 1), min(a.Unacked, 1)),
			a.Since.Compare(*b.Since), cmp.Compare(a.Room, b.Room))
	})
	return out, nil
}

// groupByName groups one room's alerts by name and severity, in order of first appearance.
func groupByName(roomAlerts []alerts.Alert) (groups []alertGroup) {
	byName := map[string][]alerts.Alert{}
	var names []string
	for _, a := range roomAlerts {
		name := a.Level().String() + " " + a.Name
		if byName[name] == nil {
			names = append(names, name)
		}
		byName[name] = append(byName[name], a)
	}

	for _, name := range names {
		groups = append(groups, newAlertGroup(byName[name]))
	}
	return groups
}

// newAlertGroup merges alerts that have the same name and severity into one entry for the web UI, such as one
// "DiskFull" for three hosts. group must not be empty.
func newAlertGroup(group []alerts.Alert) alertGroup {
	first := group[0]
	summary := alertGroup{
		ID: first.GroupID(), Name: wording.Printable(first.Name), Text: wording.Printable(cmp.Or(first.Summary, first.Text)),
		Description: wording.Printable(first.Description), Where: wording.Printable(describeHosts(group)),
		Rank:  int(alerts.SeverityCritical - first.Level()), // 0 is the most severe
		Count: len(group), Seq: first.Seq,
		Selection: alerts.Selection{IDs: []string{first.GroupID()}, AsOf: group[len(group)-1].Seq}.String(), // identifies these alerts when the user responds
	}
	if first.Summary == "" && summary.Where != "" { // without a summary, the text only repeats the labels, which Where shows
		summary.Text = summary.Name
	}

	// Combine the alerts' labels, times, responders and links.
	commonLabels := maps.Clone(first.Labels)
	for _, alert := range group {
		maps.DeleteFunc(commonLabels, func(k, v string) bool { return alert.Labels[k] != v }) // keep only the labels that all alerts share

		// An alert began when its source says (Since), or else when its first message was stored (At).
		since := alert.At
		if !alert.Since.IsZero() {
			since = alert.Since
		}
		summary.Since = earliest(summary.Since, since)
		summary.LastSeen = latest(summary.LastSeen, alert.LastSeen)
		summary.Until = latest(summary.Until, alert.Until)                                              // the end time that the source gives
		summary.QuietUntil = earliest(summary.QuietUntil, cmp.Or(alert.AckedUntil, alert.SnoozedUntil)) // when the first acknowledgement or snooze runs out

		// Count the alerts that nobody has responded to. For the others, list each responder once, under the kind of
		// their response.
		switch responder := wording.Printable(cmp.Or(alert.AckedBy, alert.SnoozedBy)); {
		case responder == "":
			summary.Unacked++
		case alert.AckedBy != "" && !slices.Contains(summary.AckedBy, responder):
			summary.AckedBy = append(summary.AckedBy, responder)
		case alert.SnoozedBy != "" && !slices.Contains(summary.SnoozedBy, responder):
			summary.SnoozedBy = append(summary.SnoozedBy, responder)
		}

		for _, link := range alert.Links {
			link = wording.Printable(link)
			if alerts.IsWebLink(link) && !slices.Contains(summary.Links, link) && len(summary.Links) < maxGroupLinks {
				summary.Links = append(summary.Links, link)
			}
		}
	}

	// List the first few alerts individually, each with only the labels that set it apart.
	summary.CommonLabels = formatLabels(commonLabels, nil)
	for _, alert := range group[:min(len(group), maxGroupAlerts)] {
		summary.Alerts = append(summary.Alerts, alertItem{
			ID: alert.ID(), Text: wording.Printable(cmp.Or(alert.Summary, alert.Text)),
			Labels: formatLabels(alert.Labels, commonLabels), AckedBy: wording.Printable(alert.AckedBy), SnoozedBy: alert.SnoozedBy,
			Selection: alerts.Selection{IDs: []string{alert.ID()}, AsOf: alert.Seq}.String(),
		})
	}
	return summary
}

// describeHosts lists the hosts or pods that the alerts are about. If there are many, it gives the first and counts the
// rest.
func describeHosts(all []alerts.Alert) string {
	var hosts []string
	seen := map[string]bool{"": true} // skip alerts without a host
	for _, a := range all {
		if where := a.Where(); !seen[where] {
			seen[where] = true
			hosts = append(hosts, where)
		}
	}

	if len(hosts) > maxGroupHosts {
		return fmt.Sprintf("%s and %d more", hosts[0], len(hosts)-1)
	}
	return strings.Join(hosts, ", ")
}

// earliest returns the earlier of two times, which are unknown if they are nil or zero.
func earliest(a *time.Time, b time.Time) *time.Time {
	isEarlier := a == nil || b.Before(*a)
	if isEarlier && !b.IsZero() {
		return &b
	}
	return a
}

// latest is like earliest, for the later time.
func latest(a *time.Time, b time.Time) *time.Time {
	isLater := a == nil || b.After(*a)
	if isLater && !b.IsZero() {
		return &b
	}
	return a
}

// formatLabels formats labels as sorted key=value pairs, omitting the keys in without.
func formatLabels(all, without map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(all)) {
		if _, isOmitted := without[k]; !isOmitted {
			out = append(out, k+"="+all[k])
		}
	}
	return wording.Printable(strings.Join(out, " "))
}

// alertsInMessage returns the alerts that m reports, grouped by name and severity. It parses every message as if it
// came from a webhook, and leaves it to the web UI to show the result only for those that did.
func alertsInMessage(m client.Message) (out []alertGroup) {
	report := alerts.ReadReport(m, true /* fromHook */)

	// A single alert that has no ID, or whose text merely looks like the resolution of an alert, is better shown as the
	// message's own text.
	if len(report.Alerts) == 1 && (report.Alerts[0].ID == "" || report.IsGuess) {
		return nil
	}

	firing, resolved := alerts.Reported(m, report)
	out = groupByName(firing)
	for _, g := range groupByName(resolved) {
		g.Resolved = true
		out = append(out, g)
	}
	return out
}

// processPending applies queued messages to their rooms' alert state and notifications, until ctx is canceled. The
// messages are queued because looking up an unknown sender takes an API request.
func (rm *roomManager) processPending(ctx context.Context) {
	for {
		wake := rm.pendingAdded.changed()
		rm.mu.Lock()
		rooms := slices.Collect(maps.Values(rm.rooms))
		rm.mu.Unlock()

		for _, r := range rooms {
			rm.mu.Lock()
			pending := r.pending
			r.pending = nil
			rm.mu.Unlock()
			if len(pending) == 0 {
				continue
			}

			for _, m := range pending {
				rm.resolveSender(ctx, r, m.Sender)
			}

			rm.mu.Lock()
			for _, m := range pending {
				r.applyPending(m)
			}
			rm.mu.Unlock()
			rm.server.dataChanged.notify()
		}

		select {
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
}

// alertReplay marks a room whose older history must still be replayed, because its alert state covers only the recent messages
// read at startup.
type alertReplay struct {
	isWorthReplaying bool             // even if the room has no webhook
	applied          []client.Message // messages after room.appliedSeq, which the new state needs too
}

// replayOlderAlerts replays each room's older history, one room at a time, to find open alerts that predate its recent
// messages. It runs until ctx is canceled.
func (rm *roomManager) replayOlderAlerts(ctx context.Context) {
	for {
		wake := rm.roomAdded.changed()
		rm.mu.Lock()
		rooms := slices.DeleteFunc(slices.Collect(maps.Values(rm.rooms)), func(r *room) bool { return r.replay == nil })
		rm.mu.Unlock()

		var retry <-chan time.Time
		for _, r := range rooms {
			if rm.replayRoom(ctx, r) != nil {
				retry = time.After(replayRetryInterval)
			}
		}

		select {
		case <-wake:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// replayRoom finds a room's open alerts that are older than the messages read at startup. To do so, it rebuilds the
// alert state from the room's whole history. That is expensive, so it skips large rooms that show no sign of having
// alerts. On success it clears r.replay, which marks the work as pending.
func (rm *roomManager) replayRoom(ctx context.Context, r *room) error {
	shouldReplay, err := rm.shouldReplay(ctx, r)
	if err != nil {
		return err
	}

	var state *alerts.State
	if shouldReplay {
		if state, _, err = messaging.ReplayAlerts(ctx, rm.server.Client, r.Room, r.appliedSeq, requestTimeout); err != nil {
			return err
		}
	}

	defer rm.server.dataChanged.notify()
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if state != nil {
		// Catch up with the messages and deletions that arrived during the replay.
		for _, m := range r.replay.applied {
			state.Apply(m, r.members[m.Sender])
		}
		for _, seq := range r.deleted {
			state.Remove(seq)
		}
		r.alertState = *state
	}
	r.replay = nil
	return nil
}

// shouldReplay reports whether a room is small enough, or likely enough to have alerts, to read its whole history.
func (rm *roomManager) shouldReplay(ctx context.Context, r *room) (bool, error) {
	// isWorthReplaying is already set if recent messages have alert topics, or if the room has so few messages that a
	// replay is cheap. Reading it needs no lock, because only this goroutine changes r.replay.
	if r.replay.isWorthReplaying {
		return true, nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	detail, err := rm.server.API.Room(ctx, r.ID())
	if err != nil {
		return false, err
	}

	// A size limit of at most the default bounds the cost. Webhooks matter because they send alerts.
	isSmall := detail.Retention == nil || detail.Retention.WithDefaults().MaxBytes <= bus.DefaultRoomBytes
	hasWebhook := slices.ContainsFunc(detail.Members, func(m bus.MemberInfo) bool { return m.Kind().IsHook() })
	return isSmall || hasWebhook, nil
}

// respondToAlerts publishes an action, such as an acknowledgement, for the selected alerts in room id. Alerts to which
// verb doesn't apply are skipped.
func (s *server) respondToAlerts(ctx context.Context, id bus.RoomID, verb alerts.Verb, encodedSelection string) error {
	selection, ok := alerts.ParseSelection(encodedSelection)
	if !ok || verb.Past() == "" { // only known verbs have a past tense
		return bus.E(bus.Invalid, "invalid alert action or selection")
	}
	r, err := s.manager.findRoom(id)
	if err != nil {
		return err
	}

	s.manager.mu.Lock()
	r.alertState.Expire(s.now()) // end the acknowledgements and snoozes that have run out
	selected := slices.DeleteFunc(r.alertState.Select(selection), func(a alerts.Alert) bool { return !verb.AppliesTo(a) })
	messages := r.alertState.Messages(alerts.Action{Verb: verb}, selected)
	s.manager.mu.Unlock()
	if len(selected) == 0 {
		return bus.E(bus.Conflict, "these alerts have changed since the page loaded them, so nothing was %s", verb.Past())
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err = messaging.PublishAll(ctx, r.Room, messages)
	return err
}

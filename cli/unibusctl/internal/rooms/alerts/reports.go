package alerts

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/hook"
)

// incomingReport holds the report of one message while it is applied to a State.
type incomingReport struct {
	hook.Report
	state   *State
	message client.Message
	source  source

	// The open alerts that the sender may resolve, by hook.Alert.ID: those that it reported, and those from earlier
	// hooks with the same name.
	senderAlerts    map[string]*Alert
	inheritedAlerts map[string][]*Alert

	added  []Alert
	events []Event
}

// applyReport applies the firing and resolved alerts that message m reports, and returns the changes. An alert keeps
// the sequence number of its first report, so a reminder does not page again. Only the webhook that reported an alert
// can resolve it, or a later webhook with the same name.
func (s *State) applyReport(m client.Message, sender bus.MemberInfo, report hook.Report) []Event {
	if len(report.Alerts)+len(report.Ends) == 0 {
		return nil
	}

	r := &incomingReport{Report: report, state: s, message: m, source: source{hook: sender.Hook, createdAt: sender.AddedAt}}
	r.indexOpenAlerts()

	// If a message has several entries for one alert, only the last firing entry counts.
	lastFiring := map[string]int{}
	for n, reported := range r.Alerts {
		if reported.Firing && reported.ID != "" {
			lastFiring[reported.ID] = n
		}
	}
	for n, reported := range r.Alerts {
		switch last, isFiring := lastFiring[reported.ID]; {
		case isFiring && n != last: // superseded by another entry
		case reported.Firing:
			r.applyFiring(n)
		default:
			r.applyResolved(reported)
		}
	}

	// The report may also list resolved alerts by their IDs alone.
	for _, id := range r.Ends {
		for _, a := range r.findOpen(id) {
			r.events = s.resolve(r.events, a, "")
		}
	}

	// Remove the alerts that were marked as ended above. There can be none unless the sender had open alerts.
	if len(r.senderAlerts)+len(r.inheritedAlerts) > 0 {
		s.dropEnded()
	}

	for _, a := range r.added {
		r.events = append(r.events, Event{Kind: Fired, Alert: a})
	}
	s.insert(r.added...)
	return r.events
}

// indexOpenAlerts finds the open alerts that the message's sender may update or resolve, and stores them in
// r.senderAlerts (those that it reported) and r.inheritedAlerts (those from earlier webhooks with the same name).
func (r *incomingReport) indexOpenAlerts() {
	// A report that has only a one-off alert, which has no ID, and no list of resolved IDs (Ends) can't refer to an
	// open alert.
	if len(r.Alerts) == 1 && r.Alerts[0].ID == "" && len(r.Ends) == 0 {
		return
	}

	r.senderAlerts = map[string]*Alert{}
	r.inheritedAlerts = map[string][]*Alert{}
	sender := r.message.Sender.Hex()
	for i := range r.state.open {
		a := &r.state.open[i]

		// fullID is "<key of the reporter> <alert ID>", or empty for a one-off alert.
		switch reporterKey, id, hasID := strings.Cut(a.fullID, " "); {
		case !hasID: // no report can refer to this alert
		case reporterKey == sender:
			r.senderAlerts[id] = a
		case a.source.isReplacedBy(r.source): // reported by an earlier webhook with the same name
			r.inheritedAlerts[id] = append(r.inheritedAlerts[id], a)
		}
	}
}

// findOpen returns the open alerts with this ID that the sender may resolve.
func (r *incomingReport) findOpen(id string) (all []*Alert) {
	if a := r.senderAlerts[id]; a != nil {
		all = append(all, a)
	}
	return append(all, r.inheritedAlerts[id]...)
}

// applyFiring applies entry n of the report, which says that an alert is firing. If the same sender already has that
// alert open, the entry is a reminder, unless it describes a new outage. Otherwise it is a new alert, which replaces
// the open alerts with its ID.
//
// An entry is never a reminder of an alert from an earlier webhook with the same name. Otherwise somebody with that
// webhook's leaked secret could plant an alert with a low severity, and the real alert would page nobody.
func (r *incomingReport) applyFiring(n int) {
	reported := r.Alerts[n]
	if a := r.senderAlerts[reported.ID]; a != nil && !a.isRestartedBy(reported) {
		r.state.recordReminder(a, r.message, reported)
		return
	}

	for _, a := range r.findOpen(reported.ID) {
		a.ended = true
	}
	fired := newAlert(r.message, r.Report, n)
	fired.source = r.source
	r.added = append(r.added, fired)
}

// applyResolved handles one entry of a webhook's report, which says that an alert is over. It closes the open alerts
// with that entry's ID.
//
// r.IsGuess means that the sender didn't say so explicitly. The text merely reads like a recovery, as "web-1 is up"
// does.
func (r *incomingReport) applyResolved(reported hook.Alert) {
	open := r.findOpen(reported.ID)

	// With nothing to close, the guess was probably wrong, as for "the error rate is up". If the topic is that of an
	// alert, open a one-off alert with the text instead.
	if len(open) == 0 && r.IsGuess && isAlertTopic(r.message.Topic) {
		event := hook.Report{Alerts: []hook.Alert{newSingleEvent(reported.Says, "" /* severity */)}}
		r.added = append(r.added, newAlert(r.message, event, 0 /* index in event.Alerts */))
	}

	for _, a := range open {
		if a.isNewerThan(reported) {
			continue // a late report about an earlier outage
		}
		if r.IsGuess {
			// After a restart, the state is rebuilt by replaying the room from a saved position. A replay that missed
			// a's first report would find nothing for this message to close, and would open an alert as above. So make
			// any replay that includes this message start at that report.
			r.state.requireReplayFromFirstReport(a, r.message.Seq)
		}
		r.events = r.state.resolve(r.events, a, "" /* resolved by no user */)
	}
}

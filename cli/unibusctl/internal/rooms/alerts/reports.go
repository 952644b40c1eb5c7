package alerts

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/hook"
)

// incomingReport is the report of one message while it is applied to a State.
type incomingReport struct {
	hook.Report
	state   *State
	message client.Message
	source  source

	// The open alerts that the sender may end, by hook.Alert.ID: its own, and those of the hooks that it has replaced.
	own       map[string]*Alert
	inherited map[string][]*Alert

	added  []Alert
	events []Event
}

// applyReport applies the alerts that a message reports. An alert keeps the sequence number of its first report,
// so a reminder does not page again. Only the hook that reported an alert can resolve it, or a later hook of the same name.
func (s *State) applyReport(m client.Message, from bus.MemberInfo, report hook.Report) []Event {
	if len(report.Alerts)+len(report.Ends) == 0 {
		return nil
	}
	r := &incomingReport{Report: report, state: s, message: m, source: source{hook: from.Hook, createdAt: from.AddedAt}}
	r.indexOpenAlerts()
	lastFiring := map[string]int{} // if a message says several things about an alert, its last firing report counts
	for n, one := range r.Alerts {
		if one.Firing && one.ID != "" {
			lastFiring[one.ID] = n
		}
	}
	for n, one := range r.Alerts {
		switch last, isFiring := lastFiring[one.ID]; {
		case isFiring && n != last:
		case one.Firing:
			r.applyFiring(n)
		default:
			r.applyResolved(one)
		}
	}
	for _, id := range r.Ends {
		for _, a := range r.findOpen(id) {
			r.events = s.resolve(r.events, a, "")
		}
	}
	if len(r.own)+len(r.inherited) > 0 {
		s.dropEnded()
	}
	for _, a := range r.added {
		r.events = append(r.events, Event{Kind: Fired, Alert: a})
	}
	s.insert(r.added...)
	return r.events
}

// indexOpenAlerts fills r.own and r.inherited, unless r is a single event, which cannot refer to an open alert.
func (r *incomingReport) indexOpenAlerts() {
	if len(r.Alerts) == 1 && r.Alerts[0].ID == "" && len(r.Ends) == 0 {
		return
	}
	r.own = map[string]*Alert{}
	r.inherited = map[string][]*Alert{}
	sender := r.message.Sender.Hex()
	for i := range r.state.open {
		a := &r.state.open[i]
		switch key, id, hasID := strings.Cut(a.id, " "); {
		case !hasID:
		case key == sender:
			r.own[id] = a
		case a.source.isReplacedBy(r.source):
			r.inherited[id] = append(r.inherited[id], a)
		}
	}
}

// findOpen returns the open alerts with this ID that the sender may end.
func (r *incomingReport) findOpen(id string) (all []*Alert) {
	if a := r.own[id]; a != nil {
		all = append(all, a)
	}
	return append(all, r.inherited[id]...)
}

// applyFiring applies alert number n of the report: it is either a reminder, or a new alert that replaces
// the open alerts with its ID.
//
// A report never counts as a reminder of an alert from a replaced hook. Otherwise somebody with that hook's leaked secret
// could plant an alert with a low severity, and the real alert would page nobody.
func (r *incomingReport) applyFiring(n int) {
	one := r.Alerts[n]
	if a := r.own[one.ID]; a != nil && !a.isRestartedBy(one) {
		r.state.noteReminder(a, r.message, one)
		return
	}
	for _, a := range r.findOpen(one.ID) {
		a.ended = true
	}
	fired := newAlert(r.message, r.Report, n)
	fired.source = r.source
	r.added = append(r.added, fired)
}

// applyResolved applies the end of an alert.
func (r *incomingReport) applyResolved(one hook.Alert) {
	open := r.findOpen(one.ID)
	if len(open) == 0 && r.IsGuess && isAlertTopic(r.message.Topic) { // such as "the error rate is up"
		event := hook.Report{Alerts: []hook.Alert{newSingleEvent(one.Says, "")}}
		r.added = append(r.added, newAlert(r.message, event, 0))
	}
	for _, a := range open {
		if a.isNewerThan(one) {
			continue
		}
		if r.IsGuess {
			r.state.keepSpan(a, r.message.Seq)
		}
		r.events = r.state.resolve(r.events, a, "")
	}
}

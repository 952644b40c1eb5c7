// Package alerts tracks whether each alert in a room is firing, acknowledged, snoozed or resolved.
//
// It does no I/O, and computes the state only from the room messages that the caller passes in. All readers of a room
// therefore reach the same result, which lets a standby pager process take over from the active one.
package alerts

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/hook"
)

// Topics of the messages about alerts. WHICH is the sequence number of the message that reported an alert, or
// FIRST-LAST for all unacknowledged alerts in that range. unibusctl writes no ack topics, but rooms may store them.
//
//	alert, alert.>       a message that triggers a page, like the alerts that a hook reports
//	alert.VERB           with the headers of an action, that action of the sender: see actions.go
//	ack.WHICH            the sender acknowledges; with those headers, they count instead of WHICH
//	ack.WHICH.HANDLE     the pager acknowledges for a user who has pressed a notification's button
//	call.LAST.STEP.NAME  the pager with this name has paged for all alerts up to LAST: see package pager
//	request.ROOM.HANDLE.TIME.STATUS
//	                     the pager announces this user's access request: see applyRequest
const (
	topicAlert   = "alert"
	topicAck     = "ack"
	topicPage    = "call"
	topicRequest = "request"
)

// MaxAge is how long an alert may go without a new report. After that time, its acknowledgement expires if its source normally
// sends reminders. An alert that was stored before storage level 8 is closed instead.
const MaxAge = 24 * time.Hour

// EventKind says how an alert has changed.
type EventKind string

// The kinds of events. An alert leaves the state only with Resolved or Closed, or when its message is deleted.
const (
	Fired       EventKind = "fired" // also for an alert that has started again
	Resolved    EventKind = "resolved"
	Acked       EventKind = "acknowledged"
	Unacked     EventKind = "unacknowledged"
	WasSnoozed  EventKind = "snoozed"
	AckExpired  EventKind = "acknowledgement expired"
	SnoozeEnded EventKind = "snooze ended"
	// Closed means that an alert ended without being resolved. It applies to a one-off alert whose acknowledgement has
	// expired, and to an alert stored before storage level 8 once MaxAge has passed.
	Closed EventKind = "closed"
)

// Event is one change of an alert.
type Event struct {
	Kind  EventKind
	Alert Alert  // after the change, or before it if the alert has ended
	By    string // the user who made the change; empty: the alert's source, or time
}

// State is the alert state of a room after the messages applied so far. It is not safe for concurrent use.
type State struct {
	// Pager is the key of the user that runs the room's pager. Only this user may acknowledge on behalf of others. If Pager is
	// zero, any member may do so, and AckedBy then also names that member.
	Pager bus.UserKey

	open        []Alert      // unresolved alerts, by sequence
	lastSeq     uint64       // sequence number of the newest message applied
	now         time.Time    // the latest time that Apply or Expire has seen
	nextChange  time.Time    // Expire has nothing to do before this time; zero: never
	replaySpans []replaySpan // see Cursor
}

// replaySpan is a range of messages about one alert. A replay must not start inside it, because the last message would
// be misread without the first.
type replaySpan struct {
	first, last uint64
	at          time.Time // time of the first message
}

// Apply updates the state with the next message of the room, and returns the resulting changes to alerts. A message
// either reports alerts, or is a control message such as an acknowledgement, or is ordinary chat. sender is empty if
// the message's sender is unknown.
func (s *State) Apply(m client.Message, sender bus.MemberInfo) []Event {
	// First end the acknowledgements and snoozes that ran out before this message.
	events := s.Expire(m.Time)
	s.lastSeq = max(s.lastSeq, m.Seq)

	// The nodes themselves send an alert when a webhook has gone silent, and use the webhook format for it. Clearing
	// sender gets their message parsed that way below.
	if m.Sender == bus.SystemKey() {
		sender = bus.MemberInfo{}
	}

	changes, isControl := s.applyControl(m, sender)
	if !isControl {
		// Parse the message in the webhook format if the sender is a webhook, or is unknown and so might be one. A
		// spurious page is better than a missed one.
		changes = s.applyReport(m, sender, ReadReport(m, sender.Kind().IsHook() || sender.Handle == ""))

		// An acknowledgement can last beyond its end time, until the source reports that the alert still fires. This
		// message may be that report, so check again.
		changes = append(changes, s.Expire(m.Time)...)
	}

	if len(s.open) == 0 {
		s.replaySpans = nil // they only serve to rebuild open alerts after a restart
	}
	return append(events, changes...)
}

// applyControl handles the messages that manage alerts rather than report them. isControl is true if m is such a
// message, in which case the caller must not look for alerts in it. events are the resulting changes.
func (s *State) applyControl(m client.Message, sender bus.MemberInfo) (events []Event, isControl bool) {
	topic := strings.Split(m.Topic, ".")

	// The pager is the program that notifies people of alerts.
	fromPager := m.Sender == s.Pager

	// A webhook may not send control messages, because anyone with its secret can choose the topic. An unknown sender
	// may be a webhook.
	if sender.Kind().IsHook() || (sender.Handle == "" && !fromPager) {
		return nil, false
	}

	// The pager announces access requests. If we don't know its key, accept them from any member.
	mayAnnounceRequests := fromPager || s.Pager == (bus.UserKey{})
	switch {
	case IsAction(m): // an acknowledgement, snooze or the like
		return s.applyAction(m, topic, sender), true
	case topic[0] == topicRequest && len(topic) == requestTopicTokens && mayAnnounceRequests:
		s.applyRequest(m, topic) // produces no events
	default:
		// Two other topics are control messages that change nothing: the pager's log of a page that it sent, and a bare
		// "ack" that names no alerts. Everything else is not a control message.
		return nil, topic[0] == topicAck || topic[0] == topicPage
	}
	return nil, true
}

// isAlertTopic reports whether topic is "alert" or a subtopic of it, such as alert.db1.
func isAlertTopic(topic string) bool {
	return topic == topicAlert || strings.HasPrefix(topic, topicAlert+".")
}

// ReadReport parses the alerts that m reports. A message that is not from a webhook reports an alert only if its topic
// is "alert" or starts with "alert.".
func ReadReport(m client.Message, fromHook bool) hook.Report {
	text, document := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	switch {
	case hasActionHeader(m) && m.Header.Get(hook.AlertsHeader) == "": // an action, such as an acknowledgement, is not an alert, even if its sender is unknown
	case fromHook:
		return hook.ReadReport(m.Topic, m.Header.Get(hook.AlertsHeader), text, document)
	case isAlertTopic(m.Topic):
		return hook.Report{Alerts: []hook.Alert{newSingleEvent(string(text), m.Header.Get(severityHeader))}}
	}
	return hook.Report{}
}

// recordReminder records that message m has reported the open alert a again, and reschedules a's next timed change.
func (s *State) recordReminder(a *Alert, m client.Message, report hook.Alert) {
	if m.Time.After(a.LastSeen) {
		a.LastSeen = m.Time
	}
	a.reminder = &reminder{m.Seq, report}
	a.isLegacy = isLegacy(m) // older alert messages expire by other rules

	// The first reminder after an acknowledgement shows that the alert is still firing, which affects DueAt.
	if a.AckedBy != "" && a.remindedAfterAckAt.IsZero() {
		a.remindedAfterAckAt = m.Time
	}
	s.schedule(a)
}

// resolve marks a as ended, so that dropEnded removes it, and appends a Resolved event to events.
func (s *State) resolve(events []Event, a *Alert, by string) []Event {
	if a.ended {
		return events
	}
	events = append(events, Event{Kind: Resolved, Alert: *a, By: by})
	a.ended = true
	return events
}

// dropEnded removes the alerts that are marked as ended from s.open.
func (s *State) dropEnded() {
	for i := range s.open {
		if s.open[i].ended {
			s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return a.ended })
			return
		}
	}
}

// requireReplayFromFirstReport records that a replay must not begin between a's first report and message lastSeq.
func (s *State) requireReplayFromFirstReport(a *Alert, lastSeq uint64) {
	if span := (replaySpan{a.Seq, lastSeq, a.At}); len(s.replaySpans) == 0 || s.replaySpans[len(s.replaySpans)-1] != span {
		s.replaySpans = append(s.replaySpans, span)
	}
}

// IsRelevant reports whether a message must be passed to Apply. from is empty if the sender is unknown.
func IsRelevant(topic string, from bus.MemberInfo) bool {
	first, _, _ := strings.Cut(topic, ".")
	return from.Kind().IsHook() || from.Handle == "" || slices.Contains([]string{topicAlert, topicAck, topicPage, topicRequest}, first)
}

// Remove updates the state after the message with sequence number seq was deleted. The alerts that it reported end, unless a
// later message has also reported them. Those continue with the later message's text and sequence number.
func (s *State) Remove(seq uint64) {
	for i := range s.open {
		a := &s.open[i]
		if a.reminder != nil && a.reminder.seq == seq {
			a.reminder = nil
		}

		// The deleted message matters further only to the alerts that it was the first to report.
		switch {
		case a.Seq != seq:
		case a.reminder == nil:
			a.ended = true // no other message reports this alert
		default:
			// The latest reminder becomes the alert's first report.
			a.Seq = a.reminder.seq
			a.Text = a.reminder.report.Says
			a.About = a.reminder.report.About
			a.reminder = nil
		}
	}

	s.dropEnded()
	slices.SortStableFunc(s.open, func(a, b Alert) int { return cmp.Compare(a.Seq, b.Seq) })
}

// insert adds the new alerts of one message to s.open, which stays sorted by sequence number although messages from
// different senders can arrive out of order. It fills in missing names and IDs.
func (s *State) insert(added ...Alert) {
	if len(added) == 0 {
		return
	}

	for i := range added {
		a := &added[i]
		a.Name = cmp.Or(a.Name, a.Text)
		a.shortID = cmp.Or(a.shortID, shortHash(a.fullID))
		s.schedule(a)
	}

	// Insert before the first alert from a later message.
	i, _ := slices.BinarySearchFunc(s.open, added[0].Seq+1, func(b Alert, seq uint64) int { return cmp.Compare(b.Seq, seq) })
	s.open = slices.Insert(s.open, i, added...)
}

// schedule moves s.nextChange earlier if necessary, so that Expire handles a's next timed change.
func (s *State) schedule(a *Alert) {
	if at, _ := a.nextEvent(); !at.IsZero() && (s.nextChange.IsZero() || at.Before(s.nextChange)) {
		s.nextChange = at
	}
}

// NextChange returns when Expire must be called next, or the zero time if nothing changes by itself.
func (s *State) NextChange() time.Time { return s.nextChange }

// Expire moves the state's clock to now, which ends the acknowledgements and snoozes that have run out. It returns an
// event for each change.
func (s *State) Expire(now time.Time) (events []Event) {
	if now.After(s.now) {
		s.now = now
	}
	if s.nextChange.IsZero() || s.now.Before(s.nextChange) {
		return nil
	}

	s.nextChange = time.Time{}
	for i := range s.open {
		a := &s.open[i]

		// Several changes of one alert may be due, such as the end of a snooze and then its closing.
		for at, kind := a.nextEvent(); !a.ended && !at.IsZero() && !s.now.Before(at); at, kind = a.nextEvent() {
			if kind != Closed {
				a.clearAckAndSnooze(at)
			}
			events = append(events, Event{Kind: kind, Alert: *a})
			a.ended = kind == Closed
		}
		if !a.ended {
			s.schedule(a)
		}
	}

	s.dropEnded()
	return events
}

// Open returns the unresolved alerts, by sequence number.
func (s *State) Open() []Alert { return slices.Clone(s.open) }

// Unacked returns the open alerts that need a response, whatever their severity: those that were neither acknowledged
// nor snoozed at the last Apply or Expire.
func (s *State) Unacked() (out []Alert) {
	for i := range s.open {
		if s.open[i].isUnacked() {
			out = append(out, s.open[i])
		}
	}
	return out
}

// LastSeq returns the sequence number of the newest message that was applied.
func (s *State) LastSeq() uint64 { return s.lastSeq }

// Cursor returns the position from which replaying the room rebuilds the same open alerts. The arguments are the
// caller's own position: the sequence number of the next message, and the time of the message before it. The result has
// the same form, and is moved back as far as necessary.
func (s *State) Cursor(next uint64, at time.Time) (uint64, time.Time) {
	// The replay must include the first report of the oldest open alert.
	if len(s.open) > 0 && s.open[0].Seq < next {
		next = s.open[0].Seq
		at = s.open[0].At.Add(-1) // one nanosecond before that message
	}

	// The replay also must not start inside a span of messages that only make sense together. Go through the spans
	// newest first, because moving back to the start of one may land inside an earlier one.
	for _, span := range slices.Backward(s.replaySpans) {
		if span.first < next && next <= span.last {
			next = span.first
			at = span.at.Add(-1)
		}
	}
	return next, at
}

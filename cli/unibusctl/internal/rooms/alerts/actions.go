package alerts

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// Verb is the kind of action that a user takes on alerts, such as acknowledging or snoozing them.
type Verb string

// The actions that a user can take on alerts.
const (
	Ack     Verb = "ack"
	Unack   Verb = "unack" // also ends a snooze
	Resolve Verb = "resolve"
	Snooze  Verb = "snooze"
)

// Default and maximum durations of acknowledgements and snoozes. DefaultAckTimeout equals Alertmanager's default interval
// between reminders.
const (
	DefaultAckTimeout = 4 * time.Hour
	DefaultSnooze     = time.Hour
	MaxActionTime     = 7 * 24 * time.Hour
)

// Headers of the room message that carries an Action.
const (
	verbHeader      = bus.HeaderPrefix + "Alert-Action"
	selectionHeader = bus.HeaderPrefix + "Alert-Ids"     // contains a Selection
	secondsHeader   = bus.HeaderPrefix + "Alert-Seconds" // contains Action.For
	byHeader        = bus.HeaderPrefix + "Alert-By"      // contains Action.By
)

// maxIDsPerMessage keeps the headers of an action within bus.MaxHeaderBytes.
const maxIDsPerMessage = 300

// maxByBytes limits Action.By if any member may have written it.
const maxByBytes = 64

// Action is a user's response to alerts, such as an acknowledgement or a snooze.
type Action struct {
	Verb Verb
	For  time.Duration // duration of an acknowledgement or snooze; 0 means the default
	By   string        // the user for whom the pager acts; empty for the sender
}

// Duration returns how long an acknowledgement or snooze lasts.
func (act Action) Duration() time.Duration {
	switch {
	case act.For > 0:
		return min(act.For, MaxActionTime)
	case act.Verb == Snooze:
		return DefaultSnooze
	}
	return DefaultAckTimeout
}

// Selection identifies the alerts that a user has seen. It matches an alert whose ID or group ID is in IDs and that was first
// reported at or before sequence number AsOf. It therefore excludes alerts that join a group later, and later outages of the
// same alert.
type Selection struct {
	IDs  []string
	AsOf uint64
}

// String encodes the selection as AsOf followed by the IDs, separated by underscores. The result contains only digits, a-f and
// underscores.
func (s Selection) String() string {
	return strings.Join(append([]string{strconv.FormatUint(s.AsOf, 10)}, s.IDs...), "_")
}

// ParseSelection parses the result of Selection.String: a sequence number and one or more hexadecimal alert IDs, joined
// by underscores. It returns false if s has another form.
func ParseSelection(s string) (Selection, bool) {
	parts := strings.Split(s, "_")
	asOf, err := strconv.ParseUint(parts[0], 10, 64)
	isInvalid := func(id string) bool { return len(id) != idLength || strings.Trim(id, "0123456789abcdef") != "" }
	if err != nil || len(parts) < 2 || slices.ContainsFunc(parts[1:], isInvalid) {
		return Selection{}, false
	}
	return Selection{IDs: parts[1:], AsOf: asOf}, true
}

// Select returns the open alerts that a selection covers.
func (s *State) Select(selection Selection) (out []Alert) {
	for _, a := range s.findBySelection(selection) {
		out = append(out, *a)
	}
	return out
}

// findBySelection returns pointers to the open alerts that selection covers, either by their own ID or by their group's
// ID.
func (s *State) findBySelection(selection Selection) (out []*Alert) {
	ids := make(map[string]bool, len(selection.IDs))
	for _, id := range selection.IDs {
		ids[id] = true
	}

	type group struct{ name, severity string }

	// Cache the result for each group, because GroupID computes a hash.
	isGroupSelected := map[group]bool{}
	for i := range s.open {
		a := &s.open[i]
		g := group{a.Name, a.Severity}
		if _, known := isGroupSelected[g]; !known {
			isGroupSelected[g] = ids[a.GroupID()]
		}

		if a.Seq <= selection.AsOf && (ids[a.shortID] || isGroupSelected[g]) { // ignore alerts that were reported after the user made the selection
			out = append(out, a)
		}
	}
	return out
}

// findOpenAlerts returns pointers to the open alerts in s that have the same ID and sequence number as one of copies.
func (s *State) findOpenAlerts(copies []Alert) (out []*Alert) {
	seqByID := make(map[string]uint64, len(copies))
	for _, a := range copies {
		seqByID[a.shortID] = a.Seq
	}

	for i := range s.open {
		if seq, ok := seqByID[s.open[i].shortID]; ok && seq == s.open[i].Seq {
			out = append(out, &s.open[i])
		}
	}
	return out
}

// Do applies act to the given alerts in s immediately, on behalf of user act.By. It does not wait for the action's messages to
// arrive from the room.
func (s *State) Do(act Action, targets []Alert, now time.Time) []Event {
	return append(s.Expire(now), s.applyTo(act, s.findOpenAlerts(targets), now)...)
}

// applyTo applies act to targets on behalf of user act.By, and returns an event for each alert whose status has
// changed. Resolved alerts are removed from s.
func (s *State) applyTo(act Action, targets []*Alert, now time.Time) (events []Event) {
	for _, a := range targets {
		if act.Verb == Resolve {
			events = s.resolve(events, a, act.By)
			continue
		}

		var kind EventKind // stays empty if there is nothing to report
		switch {
		case a.AutoGranted:
			continue // an automatically granted access request needs no response
		case act.Verb == Ack:
			// If the same user acknowledges again, only the duration is renewed.
			if a.AckedBy != act.By {
				kind = Acked
			}
			a.clearAckAndSnooze(now)
			a.AckedBy = act.By
			a.ackedAt = now
			a.AckedUntil = now.Add(act.Duration())
		case act.Verb == Snooze:
			a.clearAckAndSnooze(now)
			a.SnoozedBy = act.By
			a.SnoozedUntil = now.Add(act.Duration())
			kind = WasSnoozed
		case act.Verb == Unack && !a.isUnacked():
			a.clearAckAndSnooze(now)
			kind = Unacked
		}

		s.schedule(a) // so that the acknowledgement or snooze expires on time
		if kind != "" {
			events = append(events, Event{Kind: kind, Alert: *a, By: act.By})
		}
	}

	s.dropEnded()
	return events
}

// IsAck reports whether topic is that of an acknowledgement.
func IsAck(topic string) bool { return strings.HasPrefix(topic, topicAck+".") }

// IsAction reports whether m's topic and headers mark it as an Action on alerts, such as an acknowledgement.
func IsAction(m client.Message) bool { return IsAck(m.Topic) || hasActionHeader(m) }

// hasActionHeader reports whether m is an action under alert.VERB. Without the header, such a message is an alert.
func hasActionHeader(m client.Message) bool {
	return strings.HasPrefix(m.Topic, topicAlert+".") && m.Header.Get(verbHeader) != ""
}

// applyAction applies a message that acknowledges, snoozes or resolves alerts, or withdraws an acknowledgement.
// IsAction(m) must be true. topic is m's topic, split into tokens. A malformed message changes nothing, so its alerts
// keep paging.
//
// A message can act in another user's name. The pager, the program that notifies people of alerts, does that when
// someone presses a button in a notification.
func (s *State) applyAction(m client.Message, topic []string, sender bus.MemberInfo) []Event {
	act := Action{Verb: Verb(m.Header.Get(verbHeader)), By: m.Header.Get(byHeader)}

	// That user is named in a header, or in the topic. For example, ack.3-7.alice acknowledges the alerts of messages 3
	// to 7 for alice.
	if topic[0] == topicAck && len(topic) > 2 {
		act.By = strings.Join(topic[2:], ".")
	}

	// Decide who is shown as having acted.
	switch {
	case act.By == "": // no user is named, so it is the sender
		act.By = cmp.Or(string(sender.Handle), "the pager") // a sender without a known username only gets here if it is the pager
	case m.Sender == s.Pager: // the pager may name anyone
	case s.Pager == (bus.UserKey{}):
		// We don't know which member is the pager. So accept the name, but also show who sent the message.
		act.By = bus.Truncate(act.By, maxByBytes) + " (via " + string(sender.Handle) + ")"
	default:
		return nil // other members may not act for someone else
	}

	// Without action headers, the message is a plain acknowledgement of the sequence numbers in its topic.
	if act.Verb == "" {
		return s.applyTo(Action{Verb: Ack, By: act.By}, readableBy(sender, s.findBySeq(topic[1])), m.Time)
	}

	// An invalid duration is treated like a missing one, or clamped if too large. An invalid selection matches no
	// alerts.
	seconds, _ := strconv.ParseUint(m.Header.Get(secondsHeader), 10, 31)
	act.For = time.Duration(seconds) * time.Second
	selection, _ := ParseSelection(m.Header.Get(selectionHeader))
	targets := readableBy(sender, s.findBySelection(selection))

	if act.Verb == Resolve {
		for _, a := range targets {
			// After a restart, the state is rebuilt by replaying the room from a saved position. If that position were
			// between an alert's first report and this message, the replay could take a reminder (a repeated report)
			// for a new alert. So make any such replay start at the first report.
			if a.reminder != nil {
				s.requireReplayFromFirstReport(a, m.Seq)
			}
		}
	}
	return s.applyTo(act, targets, m.Time)
}

// readableBy removes from candidates the alerts whose topic the member may not read. A permission to publish on a topic
// such as alert.web-1.disk must not let a limited member silence the alerts of others.
func readableBy(member bus.MemberInfo, candidates []*Alert) []*Alert {
	topics := member.Topics.Expand(member.Handle)
	return slices.DeleteFunc(candidates, func(a *Alert) bool { return !topics.MaySubscribe(a.topic) })
}

// Ack acknowledges the alerts that seqRange selects (see findBySeq), and reports whether that changed anything.
func (s *State) Ack(seqRange, username string) (changed bool) {
	return len(s.applyTo(Action{Verb: Ack, By: username}, s.findBySeq(seqRange), s.now)) > 0
}

// findBySeq returns the open alerts selected by seqRange. A single sequence number selects all alerts that the message
// reported. A range FIRST-LAST selects only the unacknowledged alerts of those messages.
func (s *State) findBySeq(seqRange string) (out []*Alert) {
	// A malformed number is parsed as 0, which is no message's sequence number.
	from, to, isRange := strings.Cut(seqRange, "-")
	first, _ := strconv.ParseUint(from, 10, 64)
	last, _ := strconv.ParseUint(cmp.Or(to, from), 10, 64)

	for i := range s.open {
		a := &s.open[i]
		isSkipped := isRange && a.AckedBy != ""
		if first <= a.Seq && a.Seq <= last && !isSkipped {
			out = append(out, a)
		}
	}
	return out
}

// Messages returns the room messages that apply act to exactly the alerts in targets. Call it before Do, which changes
// the alerts' state.
//
// Each message lists up to maxIDsPerMessage alerts in a header.
func (s *State) Messages(act Action, targets []Alert) (out []client.OutgoingMessage) {
	for chunk := range slices.Chunk(s.findOpenAlerts(targets), maxIDsPerMessage) {
		selection := Selection{AsOf: s.lastSeq} // the selection excludes alerts that are reported after the newest message seen
		for _, a := range chunk {
			selection.IDs = append(selection.IDs, a.shortID)
		}

		m := client.OutgoingMessage{
			Topic: act.Verb.Topic(), Data: []byte(describeAction(act, chunk)),
			Header: nats.Header{verbHeader: {string(act.Verb)}, selectionHeader: {selection.String()}},
		}
		if act.Verb == Ack || act.Verb == Snooze {
			m.Header.Set(secondsHeader, strconv.Itoa(int(act.Duration()/time.Second)))
		}
		if act.By != "" {
			m.Header.Set(byHeader, act.By)
		}
		out = append(out, m)
	}
	return out
}

// describeAction returns the text of an action for the room's history. It has the form "[USER] VERB alert ID of #SEQ
// [for DURATION]", or says "3 alerts of #FIRST to #LAST" for several. It does not quote the alerts, whose messages may
// be deleted later.
func describeAction(act Action, targets []*Alert) string {
	subject := fmt.Sprintf("alert %s of #%d", targets[0].shortID, targets[0].Seq)
	if len(targets) > 1 {
		subject = fmt.Sprintf("%d alerts of #%d", len(targets), targets[0].Seq)
		if last := targets[len(targets)-1].Seq; last != targets[0].Seq {
			subject += fmt.Sprintf(" to #%d", last)
		}
	}

	text := act.Verb.Past() + " " + subject
	if act.Verb == Ack || act.Verb == Snooze {
		text += " for " + bus.BriefDuration(act.Duration())
	}
	return strings.TrimSpace(act.By + " " + text)
}

// Topic returns the topic on which the action is published.
func (v Verb) Topic() string { return topicAlert + "." + string(v) }

// Past returns the verb in the past tense.
func (v Verb) Past() string {
	return map[Verb]string{Ack: "acknowledged", Unack: "unacknowledged", Resolve: "resolved", Snooze: "snoozed"}[v]
}

// TestMessage returns a message that raises a test alert, for checking that paging works.
func TestMessage(from string, severity Severity) client.OutgoingMessage {
	return client.OutgoingMessage{
		Topic: topicAlert, Header: nats.Header{severityHeader: {severity.String()}},
		Data: []byte("Test alert from " + from + "\nNothing is wrong. Acknowledge it to stop the paging."),
	}
}

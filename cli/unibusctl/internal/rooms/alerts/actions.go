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

// ParseSelection reads the result of Selection.String.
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
	for _, a := range s.find(selection) {
		out = append(out, *a)
	}
	return out
}

func (s *State) find(selection Selection) (out []*Alert) {
	ids := make(map[string]bool, len(selection.IDs))
	for _, id := range selection.IDs {
		ids[id] = true
	}
	type group struct{ name, severity string }
	inGroup := map[group]bool{} // saves a hash for each alert
	for i := range s.open {
		a := &s.open[i]
		g := group{a.Name, a.Severity}
		if _, known := inGroup[g]; !known {
			inGroup[g] = ids[a.GroupID()]
		}
		if a.Seq <= selection.AsOf && (ids[a.shortID] || inGroup[g]) {
			out = append(out, a)
		}
	}
	return out
}

// findSame returns pointers to the open alerts in s that have the same ID and sequence number as an alert in all.
func (s *State) findSame(all []Alert) (out []*Alert) {
	seqs := make(map[string]uint64, len(all))
	for _, a := range all {
		seqs[a.shortID] = a.Seq
	}
	for i := range s.open {
		if seq, ok := seqs[s.open[i].shortID]; ok && seq == s.open[i].Seq {
			out = append(out, &s.open[i])
		}
	}
	return out
}

// Do applies act to the given alerts in s immediately, on behalf of user act.By. It does not wait for the action's messages to
// arrive from the room.
func (s *State) Do(act Action, all []Alert, now time.Time) []Event {
	return append(s.Expire(now), s.do(act, s.findSame(all), now)...)
}

func (s *State) do(act Action, all []*Alert, now time.Time) (events []Event) {
	for _, a := range all {
		if act.Verb == Resolve {
			events = s.resolve(events, a, act.By)
			continue
		}
		var kind EventKind
		switch {
		case a.AutoGranted:
			continue
		case act.Verb == Ack:
			if a.AckedBy != act.By {
				kind = Acked
			}
			a.reopen(now)
			a.AckedBy = act.By
			a.ackedAt = now
			a.AckedUntil = now.Add(act.Duration())
		case act.Verb == Snooze:
			a.reopen(now)
			a.SnoozedBy = act.By
			a.SnoozedUntil = now.Add(act.Duration())
			kind = WasSnoozed
		case act.Verb == Unack && !a.isUnacked():
			a.reopen(now)
			kind = Unacked
		}
		s.schedule(a)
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

// applyAction applies the Action in m, for which IsAction must be true. A malformed message changes nothing, so its alerts
// keep paging.
func (s *State) applyAction(m client.Message, topic []string, from bus.MemberInfo) []Event {
	act := Action{Verb: Verb(m.Header.Get(verbHeader)), By: m.Header.Get(byHeader)}
	if topic[0] == topicAck && len(topic) > 2 {
		act.By = strings.Join(topic[2:], ".")
	}
	switch {
	case act.By == "":
		act.By = cmp.Or(string(from.Handle), "the pager")
	case m.Sender == s.Pager:
	case s.Pager == (bus.UserKey{}):
		act.By = bus.Truncate(act.By, maxByBytes) + " (via " + string(from.Handle) + ")"
	default:
		return nil
	}
	if act.Verb == "" {
		return s.do(Action{Verb: Ack, By: act.By}, readableBy(from, s.findBySeq(topic[1])), m.Time)
	}
	seconds, _ := strconv.ParseUint(m.Header.Get(secondsHeader), 10, 31)
	act.For = time.Duration(seconds) * time.Second
	x, _ := ParseSelection(m.Header.Get(selectionHeader))
	all := readableBy(from, s.find(x))
	if act.Verb == Resolve {
		for _, a := range all {
			if a.reminder != nil { // a replay that begins at the reminder might take it for a later alert
				s.keepSpan(a, m.Seq)
			}
		}
	}
	return s.do(act, all, m.Time)
}

// readableBy removes from all the alerts whose topic the member may not read. A permission to publish on a topic such as
// alert.web-1.disk must not let a limited member silence the alerts of others.
func readableBy(member bus.MemberInfo, all []*Alert) []*Alert {
	topics := member.Topics.Expand(member.Handle)
	return slices.DeleteFunc(all, func(a *Alert) bool { return !topics.MaySubscribe(a.topic) })
}

// Ack acknowledges the alerts that which selects (see findBySeq), and reports whether that changed anything.
func (s *State) Ack(which, who string) (changed bool) {
	return len(s.do(Action{Verb: Ack, By: who}, s.findBySeq(which), s.now)) > 0
}

// findBySeq returns the open alerts selected by which. A single sequence number selects all alerts that the message reported.
// A range FIRST-LAST selects only the unacknowledged alerts of those messages.
func (s *State) findBySeq(which string) (out []*Alert) {
	from, to, isRange := strings.Cut(which, "-")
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

// Messages returns the room messages that apply act to exactly the given alerts. Call it before Do.
//
// Older pagers (storage level 7) read only the topic, and can only acknowledge all alerts of a message at once. For them, an
// acknowledgement or resolution uses an ack topic whenever that covers no other alert. They keep paging for the remaining
// alerts.
func (s *State) Messages(act Action, all []Alert) (out []client.OutgoingMessage) {
	chosen := map[*Alert]bool{}
	for _, a := range s.findSame(all) {
		chosen[a] = true
	}
	var run, rest []*Alert // run has the chosen alerts since the message first, and nothing else among them needs a response
	first := uint64(1)
	flushRun := func() {
		if len(run) > 0 {
			out = append(out, s.encodeAction(act, run, fmt.Sprintf("%d-%d", first, run[len(run)-1].Seq))...)
		}
		run = nil
	}
	for i := 0; i < len(s.open); {
		seq := s.open[i].Seq
		hasOthers := act.Verb != Ack && act.Verb != Resolve
		var these []*Alert
		for ; i < len(s.open) && s.open[i].Seq == seq; i++ {
			if a := &s.open[i]; chosen[a] {
				these = append(these, a)
			} else if a.AckedBy == "" && !a.AutoGranted {
				hasOthers = true
			}
		}
		if hasOthers {
			flushRun()
			rest = append(rest, these...)
			first = seq + 1
		} else {
			run = append(run, these...)
		}
	}
	flushRun()
	return append(out, s.encodeAction(act, rest, "")...)
}

// encodeAction encodes an action on the given alerts as one or more room messages. If which is not empty, the last message
// uses it in an ack topic (see findBySeq).
func (s *State) encodeAction(act Action, all []*Alert, which string) (out []client.OutgoingMessage) {
	for part := range slices.Chunk(all, maxIDsPerMessage) {
		selection := Selection{AsOf: s.lastSeq}
		for _, a := range part {
			selection.IDs = append(selection.IDs, a.shortID)
		}
		m := client.OutgoingMessage{
			Topic: topicAlert + "." + string(act.Verb), Data: []byte(describeAction(act, part)),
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
	if which != "" {
		out[len(out)-1].Topic = strings.TrimSuffix(topicAck+"."+which+"."+act.By, ".")
	}
	return out
}

// describeAction returns the text of an action for the room's history. It does not quote the alerts, whose messages may be
// deleted later.
func describeAction(act Action, all []*Alert) string {
	what := fmt.Sprintf("alert %s of #%d", all[0].shortID, all[0].Seq) // frozen text
	if len(all) > 1 {
		what = fmt.Sprintf("%d alerts of #%d", len(all), all[0].Seq) // frozen text
		if last := all[len(all)-1].Seq; last != all[0].Seq {
			what += fmt.Sprintf(" to #%d", last)
		}
	}
	text := act.Verb.Past() + " " + what
	if act.Verb == Ack || act.Verb == Snooze {
		text += " for " + bus.BriefDuration(act.Duration())
	}
	return strings.TrimSpace(act.By + " " + text)
}

// Past returns the verb in the past tense.
func (v Verb) Past() string {
	return map[Verb]string{Ack: "acknowledged", Unack: "unacknowledged", Resolve: "resolved", Snooze: "snoozed"}[v] // frozen text
}

// TestMessage returns a message that raises a test alert, for checking that paging works.
func TestMessage(from string, severity Severity) client.OutgoingMessage {
	return client.OutgoingMessage{
		Topic: topicAlert, Header: nats.Header{severityHeader: {severity.String()}},
		Data: []byte("Test alert from " + from + "\nNothing is wrong. Acknowledge it to stop the paging."),
	}
}

// Package alerts tracks which alerts of a room are firing, acknowledged or resolved, and which escalation step
// is due. It does no I/O: the state is derived only from the room's messages, so all readers agree, and one
// pager can take over from another.
package alerts

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/hook"
)

// Topics of the messages about alerts. WHICH is the sequence number of the message that reported an alert, or
// FIRST-LAST for all unacknowledged alerts in that range.
//
//	alert                a message that triggers a page, like the alerts that a hook reports
//	ack.WHICH            the sender acknowledges
//	ack.WHICH.HANDLE     the pager acknowledges for a user who has pressed a notification's button
//	call.LAST.STEP.NAME  the pager with this name has paged for all alerts up to LAST
//	request.ROOM.HANDLE.TIME.IS
//	                     the pager announces this user's access request: see applyRequest
const (
	topicAlert   = "alert"
	topicAck     = "ack"
	topicPage    = "call"
	topicRequest = "request"

	pagedHeader = bus.HeaderPrefix + "Called" // handles of the paged users, comma-separated
	sinceHeader = bus.HeaderPrefix + "Since"  // when the escalation step began
)

// MaxAge is how long an alert is paged for or stays acknowledged. A report after that is a new alert.
const MaxAge = 24 * time.Hour

// Limits on the lines of a notification, and on the bytes of each: ntfy accepts 4,095 bytes in total.
const maxSummaryLines, maxLineBytes = 12, 250

// Alert is a reported problem that needs attention.
type Alert struct {
	Seq      uint64 // sequence number of the first report; one message can report several alerts
	At       time.Time
	LastSeen time.Time // time of the latest report
	Text     string
	AckedBy  string // who acknowledged it; empty: unacknowledged
	hook.About

	Room        bus.RoomID // set for an access request: the requested room, whose owners are paged
	AutoGranted bool       // the access request was granted without approval, and needs no action

	id    string // the hook's key followed by hook.Alert.ID; empty: no message will resolve the alert
	paged bool   // a page was sent for this alert
}

// State is the alert state of a room after the messages applied so far. It is not safe for concurrent use.
type State struct {
	// Pager is the user who pages for the room under Name, and the only one who may acknowledge for others.
	// Readers who do not know the pager leave it zero: then any member may, and AckedBy also names that member.
	Pager bus.UserKey
	Name  bus.HookName

	open      []Alert         // unresolved alerts, by sequence; an acknowledged one stays if a message will resolve it
	lastEvent string          // the latest event, shown when no alert is open
	step      int             // current escalation step; 0 when all alerts are acknowledged
	stepStart time.Time       // when the current step began
	notified  map[string]bool // handles of the users whose notification may need an update
}

// Apply updates the state with the next message of the room. from is its sender, or empty if unknown.
func (s *State) Apply(m client.Message, from bus.MemberInfo) {
	s.Expire(m.Time)
	text, document := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	if !s.applyControl(m, from) {
		// treat an unknown sender as a hook: better a spurious page than none
		s.applyReport(m, text, document, from.Hook != "" || from.Handle == "")
	}
	if len(s.Unacked()) == 0 {
		s.step, s.stepStart = 0, time.Time{}
	}
}

// applyControl applies an acknowledgement, a page record or an access request, and returns false for other
// messages. It ignores hooks, because anyone with a hook's secret can choose its topics.
func (s *State) applyControl(m client.Message, from bus.MemberInfo) bool {
	topic, fromPager := strings.Split(m.Topic, "."), m.Sender == s.Pager
	if from.Hook != "" || from.Handle == "" && !fromPager {
		return false
	}
	switch {
	case topic[0] == topicAck && len(topic) == 2:
		s.Ack(topic[1], cmp.Or(string(from.Handle), "the caller"))
	case topic[0] == topicAck && len(topic) == 3 && fromPager:
		s.Ack(topic[1], topic[2])
	case topic[0] == topicAck && len(topic) == 3 && s.Pager == (bus.UserKey{}):
		s.Ack(topic[1], topic[2]+", says "+string(from.Handle)+",")
	case topic[0] == topicPage && len(topic) == 4 && fromPager && topic[3] == string(s.Name):
		c := Escalation{Since: m.Time}
		c.LastSeq, _ = strconv.ParseUint(topic[1], 10, 64)
		c.Step, _ = strconv.Atoi(topic[2])
		if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
			c.Since = since
		}
		s.RecordPage(c, strings.Split(m.Header.Get(pagedHeader), ","))
	case topic[0] == topicRequest && len(topic) == 5 && (fromPager || s.Pager == (bus.UserKey{})):
		s.applyRequest(m, topic)
	default:
		return topic[0] == topicAck || topic[0] == topicPage
	}
	return true
}

// Ack acknowledges the alerts that which selects (see AckMessage), and reports whether that changed anything.
func (s *State) Ack(which, who string) (changed bool) {
	a, b, isRange := strings.Cut(which, "-")
	first, _ := strconv.ParseUint(a, 10, 64)
	last, _ := strconv.ParseUint(cmp.Or(b, a), 10, 64)
	for i := range s.open {
		if a := &s.open[i]; first <= a.Seq && a.Seq <= last && !a.AutoGranted && (a.AckedBy == "" || !isRange) {
			changed = changed || a.AckedBy != who
			a.AckedBy, s.lastEvent = who, who+" has it: "+a.Text
		}
	}
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return a.AckedBy != "" && a.id == "" })
	return changed
}

// applyReport applies the alerts that a message reports. An alert keeps the sequence number of its first report,
// so a reminder does not page again. Only the hook that reported an alert can resolve it.
func (s *State) applyReport(m client.Message, text, document []byte, fromHook bool) {
	var all []hook.Alert
	if fromHook {
		all = Parse(m.Topic, text, document)
	}
	if all == nil && m.Topic == topicAlert {
		line, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
		s.insert(Alert{Seq: m.Seq, At: m.Time, LastSeen: m.Time, Text: line, About: hook.About{Name: line}})
	}
	for _, one := range all {
		id := ID(m.Sender, one)
		i := slices.IndexFunc(s.open, func(a Alert) bool { return a.id == id })
		switch {
		case i < 0 && one.Firing:
			s.insert(FromReport(m, one))
		case i >= 0 && one.Firing:
			s.open[i].LastSeen = m.Time
		case i >= 0 && !one.Firing:
			s.lastEvent = "It is over: " + s.open[i].Text
			s.open = slices.Delete(s.open, i, i+1)
		}
	}
}

// Parse returns the alerts in a hook's message. healthchecks.io sends no JSON document, only "NAME is down",
// which counts as an alert only under the topic alert, and "NAME is up".
func Parse(topic string, text, document []byte) []hook.Alert {
	if all := hook.Alerts(text, document); all != nil {
		return all
	}
	line := strings.TrimSpace(string(text))
	name, resolved := strings.CutSuffix(line, " is up")
	if !resolved {
		down := false
		if name, down = strings.CutSuffix(line, " is down"); !down || topic != topicAlert {
			return nil
		}
	}
	if strings.Contains(name, "\n") {
		return nil
	}
	return []hook.Alert{{ID: "check " + name, Says: line, Firing: !resolved, About: hook.About{Name: line}}}
}

// ID identifies an alert within a room, across all messages about it.
func ID(sender bus.UserKey, a hook.Alert) string { return sender.Hex() + " " + a.ID }

// FromReport builds an Alert from the message that reports it.
func FromReport(m client.Message, a hook.Alert) Alert {
	return Alert{Seq: m.Seq, At: m.Time, LastSeen: m.Time, Text: a.Says, About: a.About, id: ID(m.Sender, a)}
}

// ID returns the alert's ID, or "" if no message will resolve the alert.
func (a Alert) ID() string { return a.id }

// IsRelevant reports whether a message must be passed to Apply. from is empty if the sender is unknown.
func IsRelevant(topic string, from bus.MemberInfo) bool {
	first, _, _ := strings.Cut(topic, ".")
	return from.Hook != "" || from.Handle == "" || first == topicAlert || first == topicAck || first == topicPage
}

// Remove drops the alerts that a deleted message has reported.
func (s *State) Remove(seq uint64) {
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return a.Seq == seq })
}

// AckRanges returns sequence ranges, for AckMessage, that cover the matching unacknowledged alerts. They cover
// no other unacknowledged alert, unless the same message reported both.
func (s *State) AckRanges(match func(Alert) bool) (ranges []string) {
	var first, last uint64
	flushRange := func() {
		if first > 0 {
			ranges = append(ranges, fmt.Sprintf("%d-%d", first, last))
		}
		first = 0
	}
	for _, a := range s.Unacked() {
		switch {
		case !match(a) && a.Seq != last:
			flushRange()
		case match(a):
			first, last = cmp.Or(first, a.Seq), a.Seq
		}
	}
	flushRange()
	return ranges
}

// insert adds an alert in sequence order. Messages from different senders can arrive out of order.
func (s *State) insert(a Alert) {
	i, _ := slices.BinarySearchFunc(s.open, a.Seq+1, func(b Alert, seq uint64) int { return cmp.Compare(b.Seq, seq) })
	s.open = slices.Insert(s.open, i, a)
}

// Expire drops the alerts that are older than MaxAge.
func (s *State) Expire(now time.Time) {
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return now.Sub(a.At) > MaxAge })
}

// Open returns the unresolved alerts, by sequence number.
func (s *State) Open() []Alert { return slices.Clone(s.open) }

// Unacked returns the open alerts that still need an acknowledgement.
func (s *State) Unacked() []Alert {
	return slices.DeleteFunc(slices.Clone(s.open), func(a Alert) bool { return a.AckedBy != "" || a.AutoGranted })
}

// Cursor returns the position from which a replay rebuilds the same open alerts: the oldest open alert, or else
// next. at is the time of the message before next.
func (s *State) Cursor(next uint64, at time.Time) (uint64, time.Time) {
	if len(s.open) == 0 || s.open[0].Seq >= next {
		return next, at
	}
	return s.open[0].Seq, s.open[0].At.Add(-1)
}

// Summary returns the text of a user's single notification for the room.
func (s *State) Summary() string {
	var unacked, acked []string
	for _, a := range s.open {
		switch {
		case a.AutoGranted:
			acked = append(acked, a.Text)
		case a.AckedBy == "":
			unacked = append(unacked, a.Text)
		default:
			acked = append(acked, a.AckedBy+" has it: "+a.Text)
		}
	}
	lines := append(unacked, acked...)
	if len(lines) == 0 {
		lines = []string{cmp.Or(s.lastEvent, "Nothing is open.")}
	}
	more := len(lines) - maxSummaryLines
	lines = lines[:min(len(lines), maxSummaryLines)]
	for i, line := range lines {
		lines[i] = strings.ToValidUTF8(line, "\uFFFD")
		if short := bus.Beginning(lines[i], maxLineBytes); short != lines[i] {
			lines[i] = short + "…"
		}
	}
	if more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(lines, "\n")
}

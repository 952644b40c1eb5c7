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
	topicCall    = "call"
	topicRequest = "request"

	calledHeader = bus.HeaderPrefix + "Called" // handles of the paged users, comma-separated
	sinceHeader  = bus.HeaderPrefix + "Since"  // when the escalation step began
)

// MaxAge is how long an alert is paged for or stays acknowledged. A report after that is a new alert.
const Lasts = 24 * time.Hour

// Limits on the lines of a notification, and on the bytes of each: ntfy accepts 4,095 bytes in total.
const mostLines, mostBytes = 12, 250

// Alert is a reported problem that needs attention.
type Alert struct {
	Seq   uint64 // sequence number of the first report; one message can report several alerts
	At    time.Time
	Heard time.Time // time of the latest report
	Says  string
	By    string // who acknowledged it; empty: unacknowledged
	hook.About

	Room bus.RoomID // set for an access request: the requested room, whose owners are paged
	In   bool       // the access request was granted without approval, and needs no action

	id   string // the hook's key followed by hook.Alert.ID; empty: no message will resolve the alert
	rung bool   // a page was sent for this alert
}

// State is the alert state of a room after the messages applied so far. It is not safe for concurrent use.
type State struct {
	// Pager is the user who pages for the room under Name, and the only one who may acknowledge for others.
	// Readers who do not know the pager leave it zero: then any member may, and AckedBy also names that member.
	Caller bus.UserKey
	Name   bus.HookName

	open  []Alert         // unresolved alerts, by sequence; an acknowledged one stays if a message will resolve it
	news  string          // the latest event, shown when no alert is open
	step  int             // current escalation step; 0 when all alerts are acknowledged
	since time.Time       // when the current step began
	told  map[string]bool // handles of the users whose notification may need an update
}

// Apply updates the state with the next message of the room. from is its sender, or empty if unknown.
func (s *State) Hear(m client.Message, from bus.MemberInfo) {
	s.Forget(m.Time)
	text, document := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	if !s.order(m, from) {
		s.reports(m, text, document, from.Hook != "" || from.Handle == "") // treat an unknown sender as a hook: better a spurious page than none
	}
	if len(s.Waiting()) == 0 {
		s.step, s.since = 0, time.Time{}
	}
}

// applyControl applies an acknowledgement, a page record or an access request, and returns false for other
// messages. It ignores hooks, because anyone with a hook's secret can choose its topics.
func (s *State) order(m client.Message, from bus.MemberInfo) bool {
	topic, caller := strings.Split(m.Topic, "."), m.Sender == s.Caller
	if from.Hook != "" || from.Handle == "" && !caller {
		return false
	}
	switch {
	case topic[0] == topicAck && len(topic) == 2:
		s.Take(topic[1], cmp.Or(string(from.Handle), "the caller"))
	case topic[0] == topicAck && len(topic) == 3 && caller:
		s.Take(topic[1], topic[2])
	case topic[0] == topicAck && len(topic) == 3 && s.Caller == (bus.UserKey{}):
		s.Take(topic[1], topic[2]+", says "+string(from.Handle)+",")
	case topic[0] == topicCall && len(topic) == 4 && caller && topic[3] == string(s.Name):
		c := Call{Since: m.Time}
		c.Upto, _ = strconv.ParseUint(topic[1], 10, 64)
		c.Step, _ = strconv.Atoi(topic[2])
		if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
			c.Since = since
		}
		s.Called(c, strings.Split(m.Header.Get(calledHeader), ","))
	case topic[0] == topicRequest && len(topic) == 5 && (caller || s.Caller == (bus.UserKey{})):
		s.request(m, topic)
	default:
		return topic[0] == topicAck || topic[0] == topicCall
	}
	return true
}

// Ack acknowledges the alerts that which selects (see AckMessage), and reports whether that changed anything.
func (s *State) Take(which, who string) (news bool) {
	a, b, many := strings.Cut(which, "-")
	first, _ := strconv.ParseUint(a, 10, 64)
	last, _ := strconv.ParseUint(cmp.Or(b, a), 10, 64)
	for i := range s.open {
		if a := &s.open[i]; first <= a.Seq && a.Seq <= last && !a.In && (a.By == "" || !many) {
			news = news || a.By != who
			a.By, s.news = who, who+" has it: "+a.Says
		}
	}
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return a.By != "" && a.id == "" })
	return news
}

// applyReport applies the alerts that a message reports. An alert keeps the sequence number of its first report,
// so a reminder does not page again. Only the hook that reported an alert can resolve it.
func (s *State) reports(m client.Message, text, document []byte, hooks bool) {
	var all []hook.Alert
	if hooks {
		all = In(m.Topic, text, document)
	}
	if all == nil && m.Topic == topicAlert {
		line, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
		s.add(Alert{Seq: m.Seq, At: m.Time, Heard: m.Time, Says: line, About: hook.About{Name: line}})
	}
	for _, one := range all {
		id := ID(m.Sender, one)
		i := slices.IndexFunc(s.open, func(a Alert) bool { return a.id == id })
		switch {
		case i < 0 && one.Firing:
			s.add(Reported(m, one))
		case i >= 0 && one.Firing:
			s.open[i].Heard = m.Time
		case i >= 0 && !one.Firing:
			s.news = "It is over: " + s.open[i].Says
			s.open = slices.Delete(s.open, i, i+1)
		}
	}
}

// Parse returns the alerts in a hook's message. healthchecks.io sends no JSON document, only "NAME is down",
// which counts as an alert only under the topic alert, and "NAME is up".
func In(topic string, text, document []byte) []hook.Alert {
	if all := hook.Alerts(text, document); all != nil {
		return all
	}
	line := strings.TrimSpace(string(text))
	name, over := strings.CutSuffix(line, " is up")
	if !over {
		down := false
		if name, down = strings.CutSuffix(line, " is down"); !down || topic != topicAlert {
			return nil
		}
	}
	if strings.Contains(name, "\n") {
		return nil
	}
	return []hook.Alert{{ID: "check " + name, Says: line, Firing: !over, About: hook.About{Name: line}}}
}

// ID identifies an alert within a room, across all messages about it.
func ID(sender bus.UserKey, a hook.Alert) string { return sender.Hex() + " " + a.ID }

// FromReport builds an Alert from the message that reports it.
func Reported(m client.Message, a hook.Alert) Alert {
	return Alert{Seq: m.Seq, At: m.Time, Heard: m.Time, Says: a.Says, About: a.About, id: ID(m.Sender, a)}
}

// ID returns the alert's ID, or "" if no message will resolve the alert.
func (a Alert) ID() string { return a.id }

// IsRelevant reports whether a message must be passed to Apply. from is empty if the sender is unknown.
func Matters(topic string, from bus.MemberInfo) bool {
	first, _, _ := strings.Cut(topic, ".")
	return from.Hook != "" || from.Handle == "" || first == topicAlert || first == topicAck || first == topicCall
}

// Remove drops the alerts that a deleted message has reported.
func (s *State) Hide(seq uint64) {
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return a.Seq == seq })
}

// AckRanges returns sequence ranges, for AckMessage, that cover the matching unacknowledged alerts. They cover
// no other unacknowledged alert, unless the same message reported both.
func (s *State) Which(these func(Alert) bool) (all []string) {
	var first, last uint64
	end := func() {
		if first > 0 {
			all = append(all, fmt.Sprintf("%d-%d", first, last))
		}
		first = 0
	}
	for _, a := range s.Waiting() {
		switch {
		case !these(a) && a.Seq != last:
			end()
		case these(a):
			first, last = cmp.Or(first, a.Seq), a.Seq
		}
	}
	end()
	return all
}

// insert adds an alert in sequence order. Messages from different senders can arrive out of order.
func (s *State) add(a Alert) {
	i, _ := slices.BinarySearchFunc(s.open, a.Seq+1, func(b Alert, seq uint64) int { return cmp.Compare(b.Seq, seq) })
	s.open = slices.Insert(s.open, i, a)
}

// Expire drops the alerts that are older than MaxAge.
func (s *State) Forget(now time.Time) {
	s.open = slices.DeleteFunc(s.open, func(a Alert) bool { return now.Sub(a.At) > Lasts })
}

// Open returns the unresolved alerts, by sequence number.
func (s *State) Open() []Alert { return slices.Clone(s.open) }

// Unacked returns the open alerts that still need an acknowledgement.
func (s *State) Waiting() []Alert {
	return slices.DeleteFunc(slices.Clone(s.open), func(a Alert) bool { return a.By != "" || a.In })
}

// Cursor returns the position from which a replay rebuilds the same open alerts: the oldest open alert, or else
// next. at is the time of the message before next.
func (s *State) Place(next uint64, at time.Time) (uint64, time.Time) {
	if len(s.open) == 0 || s.open[0].Seq >= next {
		return next, at
	}
	return s.open[0].Seq, s.open[0].At.Add(-1)
}

// Summary returns the text of a user's single notification for the room.
func (s *State) Says() string {
	var waiting, taken []string
	for _, a := range s.open {
		switch {
		case a.In:
			taken = append(taken, a.Says)
		case a.By == "":
			waiting = append(waiting, a.Says)
		default:
			taken = append(taken, a.By+" has it: "+a.Says)
		}
	}
	lines := append(waiting, taken...)
	if len(lines) == 0 {
		lines = []string{cmp.Or(s.news, "Nothing is open.")}
	}
	more := len(lines) - mostLines
	lines = lines[:min(len(lines), mostLines)]
	for i, line := range lines {
		lines[i] = strings.ToValidUTF8(line, "\uFFFD")
		if short := bus.Beginning(lines[i], mostBytes); short != lines[i] {
			lines[i] = short + "…"
		}
	}
	if more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(lines, "\n")
}

package alerts

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// minPrefix is how many digits of an ID are enough to name it.
const minPrefix = 4

// AppliesTo reports whether the verb is meant for an alert when the user has not named that alert by itself.
func (v Verb) AppliesTo(a Alert) bool {
	switch v {
	case Ack:
		return a.AckedBy == "" && !a.AutoGranted
	case Snooze:
		return a.isUnacked()
	case Unack:
		return a.AckedBy != "" || a.SnoozedBy != ""
	default:
		return !a.AutoGranted
	}
}

// Find returns the alerts that a user's word names: an ID or its beginning, a group ID, a name, or the sequence number of a
// message, with or without #. The error is NotFound if it names none, and Invalid if it could mean different ones.
func Find(open []Alert, word string) ([]Alert, error) {
	seq, _ := strconv.ParseUint(strings.TrimPrefix(word, "#"), 10, 64)
	hasPrefix := func(id string) bool { return len(word) >= minPrefix && strings.HasPrefix(id, strings.ToLower(word)) }
	meanings := map[string][]Alert{}
	for _, a := range open {
		for meaning, matches := range map[string]bool{
			a.ID(): hasPrefix(a.ID()), a.GroupID(): hasPrefix(a.GroupID()), "name": strings.EqualFold(a.Name, word), "message": a.IsReportedBy(seq),
		} {
			if matches {
				meanings[meaning] = append(meanings[meaning], a)
			}
		}
	}
	var found []Alert
	for _, these := range meanings {
		if found != nil && !slices.EqualFunc(found, these, func(a, b Alert) bool { return a.ID() == b.ID() }) {
			return nil, bus.E(bus.Invalid, "%.40q could mean different alerts: use a complete ID", word)
		}
		found = these
	}
	if found == nil {
		return nil, bus.E(bus.NotFound, "no open alert is %.40q", word)
	}
	return found, nil
}

// IsReportedBy reports whether the message with this sequence number is the alert's first or latest report.
func (a Alert) IsReportedBy(seq uint64) bool {
	return a.Seq == seq || a.reminder != nil && a.reminder.seq == seq
}

// After returns the alert as it is after an action of the user act.By. A resolved alert is returned unchanged.
func (a Alert) After(act Action, now time.Time) Alert {
	new(State).do(act, []*Alert{&a}, now)
	return a
}

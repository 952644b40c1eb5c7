package alerts

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// minPrefix is the minimum length of an ID prefix that can select an alert.
const minPrefix = 4

// AppliesTo reports whether action v makes sense for alert a. For example, only an acknowledged or snoozed alert can be
// unacknowledged. It is used to skip alerts when the user has selected several at once instead of naming one.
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

// Find returns the open alerts that a word on the command line refers to. The word can be an alert ID, a group ID, a
// prefix of either, an alert name, or a message's sequence number such as 42 or #42.
//
// It returns a bus.NotFound error if nothing matches, and a bus.Invalid error if the word is ambiguous. For example,
// "1234" is ambiguous if it is a prefix of one alert's ID, and also the number of the message that reported another.
func Find(open []Alert, word string) ([]Alert, error) {
	seq, _ := strconv.ParseUint(strings.TrimPrefix(word, "#"), 10, 64) // 0 if word is not a number
	hasPrefix := func(id string) bool { return len(word) >= minPrefix && strings.HasPrefix(id, strings.ToLower(word)) }

	// Collect the alerts that each possible reading of word selects. The map's keys only keep the readings apart.
	alertsByReading := map[string][]Alert{}
	for _, a := range open {
		// Try the four readings on this alert. All matches by name form one reading, as do all matches by message. But
		// every ID is its own key, so a prefix of two different IDs gives two readings.
		for reading, isMatch := range map[string]bool{
			a.ID():      hasPrefix(a.ID()),
			a.GroupID(): hasPrefix(a.GroupID()),
			"name":      strings.EqualFold(a.Name, word),
			"message":   a.IsReportedBy(seq),
		} {
			if isMatch {
				alertsByReading[reading] = append(alertsByReading[reading], a)
			}
		}
	}

	// All readings must select the same alerts, or word is ambiguous.
	var found []Alert
	for _, matched := range alertsByReading {
		if found != nil && !slices.EqualFunc(found, matched, func(a, b Alert) bool { return a.ID() == b.ID() }) {
			return nil, bus.E(bus.Invalid, "%.40q matches more than one alert: use a complete ID", word)
		}
		found = matched
	}

	if found == nil {
		return nil, bus.E(bus.NotFound, "no open alert matches %.40q", word)
	}
	return found, nil
}

// IsReportedBy reports whether the message with this sequence number is the alert's first or latest report.
func (a Alert) IsReportedBy(seq uint64) bool {
	return a.Seq == seq || (a.reminder != nil && a.reminder.seq == seq)
}

// After returns a copy of the alert with act applied on behalf of user act.By. If act resolves the alert, the copy is
// unchanged.
func (a Alert) After(act Action, now time.Time) Alert {
	new(State).applyTo(act, []*Alert{&a}, now)
	return a
}

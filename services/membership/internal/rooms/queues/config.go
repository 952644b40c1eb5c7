package queues

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
)

// CheckConfig checks that a shared consumer's settings are valid for a work queue, and returns a bus.Invalid error if
// not. consumer is the name that clients use, and filters are its filter subjects.
func CheckConfig(room bus.RoomID, consumer string, filters []string, maxDeliver int) error {
	name, err := bus.ParseQueueName(strings.TrimPrefix(consumer, protocol.SharedConsumerPrefix))
	if err != nil {
		return err
	}

	// Reject a limit of 1. Besides the reason in the error, the server then doesn't report the redelivery count, which
	// is needed to find failed jobs whose advisory was missed.
	if maxDeliver == 1 {
		return bus.E(bus.Invalid, "the delivery limit of a queue must be at least 2, because a delivery can be lost in a failover; "+
			"terminate a job that must not be retried")
	}

	// Dead letters (jobs that have failed permanently) are stored in the same room, so the queue must not receive them
	// as jobs. A queue without a filter would receive everything.
	filters = slices.DeleteFunc(slices.Clone(filters), func(f string) bool { return f == "" })
	deadLetters := protocol.StoreSubject(room, bus.SystemKey(), bus.DeadLetterTopics(name))
	if len(filters) == 0 || slices.ContainsFunc(filters, func(f string) bool { return wildcard.Overlaps(f, deadLetters) }) {
		return bus.E(bus.Invalid, "a queue needs a topic that does not match its own dead letters (%s); for example, use the "+
			"topic %s, whose filter subject is store.%s.*.%s", bus.DeadLetterTopics(name), name, room, name)
	}

	// Counting the jobs that match overlapping filters takes one query for each combination of them, and their number
	// is limited.
	if _, ok := countTerms(filters); !ok {
		return bus.E(bus.Invalid, "the topics of this queue overlap too much for unibus to count lost jobs; use fewer overlapping patterns")
	}
	return nil
}

// Filters are the fields of a queue's consumer that select its jobs.
type Filters struct {
	Subject  string
	Subjects []string
	Metadata map[string]string
}

// singleFilterKey is the consumer metadata key that says that the queue's own filter was given as filter_subject.
const singleFilterKey = "unibus.single_filter"

// WithRetries returns f with an extra filter through which the queue receives its retried jobs. It returns f unchanged
// if f already selects some of the retries, because the server rejects overlapping filters.
func (f Filters) WithRetries(room bus.RoomID, queue string) Filters {
	subjects := f.Subjects
	metadata := maps.Clone(f.Metadata)
	delete(metadata, singleFilterKey)
	if f.Subject != "" { // remember the original form, for WithoutRetries
		subjects = []string{f.Subject}
		metadata = withEntry(metadata, singleFilterKey, "true")
	}

	if matchesAny(subjects, retryFilter(room, queue)) {
		return f
	}
	return Filters{Subjects: append(slices.Clip(subjects), retryFilter(room, queue)), Metadata: metadata}
}

// WithoutRetries undoes WithRetries: it returns f without the final filter, through which the queue receives retried
// jobs. Clients are shown the result, because they compare it with the configuration that they would create.
func (f Filters) WithoutRetries(room bus.RoomID, queue string) Filters {
	last := len(f.Subjects) - 1
	if last < 1 || f.Subjects[last] != retryFilter(room, queue) {
		return f
	}

	out := Filters{Subjects: f.Subjects[:last:last], Metadata: maps.Clone(f.Metadata)}
	delete(out.Metadata, singleFilterKey)
	if f.Metadata[singleFilterKey] != "" && last == 1 { // the client gave its only filter as filter_subject
		out.Subject = f.Subjects[0]
		out.Subjects = nil
	}
	return out
}

// SelectsSame reports whether both have the same filters, in any order.
func (f Filters) SelectsSame(other Filters) bool {
	sorted := func(f Filters) []string {
		return slices.DeleteFunc(slices.Sorted(slices.Values(append(slices.Clip(f.Subjects), f.Subject))), func(s string) bool { return s == "" })
	}
	return slices.Equal(sorted(f), sorted(other))
}

// Covers reports whether each filter of other is contained in one of f's filters.
func (f Filters) Covers(other Filters) bool {
	own := append(slices.Clip(f.Subjects), f.Subject)
	for _, filter := range append(slices.Clip(other.Subjects), other.Subject) {
		isCovered := slices.ContainsFunc(own, func(pattern string) bool { return pattern != "" && wildcard.Covers(pattern, filter) })
		if filter != "" && !isCovered {
			return false
		}
	}
	return true
}

// ChangedAfter returns f with metadata saying that the queue's filters were changed when the room's last sequence
// number was last.
func (f Filters) ChangedAfter(last uint64) Filters {
	f.Metadata = withEntry(maps.Clone(f.Metadata), topicsSinceKey, strconv.FormatUint(last, 10))
	return f
}

// withEntry adds an entry to a map, which may be nil.
func withEntry(m map[string]string, key, value string) map[string]string {
	if m == nil {
		m = map[string]string{}
	}
	m[key] = value
	return m
}

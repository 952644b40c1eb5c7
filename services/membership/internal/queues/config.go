package queues

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// CheckConfig checks that a shared consumer's settings are valid for a work queue, and returns a bus.Invalid error if
// not. consumer is the name that clients use, and filters are its filter subjects.
func CheckConfig(room bus.RoomID, consumer string, filters []string, maxDeliver int) error {
	name, err := bus.ParseQueueName(strings.TrimPrefix(consumer, bus.SharedConsumerPrefix))
	if err != nil {
		return err
	}
	// With a limit of 1 the server also hides the count by which a missed advisory is found.
	if maxDeliver == 1 {
		return bus.E(bus.Invalid, "the delivery limit of a queue is at least 2, because a delivery can be lost in a failover; "+
			"terminate a job that must not be retried")
	}
	filters = slices.DeleteFunc(slices.Clone(filters), func(f string) bool { return f == "" })
	deadLetters := bus.StoreSubject(room, bus.SystemKey(), bus.DeadLetterTopics(name))
	if len(filters) == 0 || slices.ContainsFunc(filters, func(f string) bool { return subjectsOverlap(f, deadLetters) }) {
		return bus.E(bus.Invalid, "a queue needs a topic that does not select its own dead letters (%s), such as %s; "+
			"as a filter subject that is store.%s.*.%s", bus.DeadLetterTopics(name), name, room, name)
	}
	return nil
}

// subjectsOverlap reports whether some subject matches both a and b. Each may contain wildcards.
func subjectsOverlap(a, b string) bool {
	for {
		tokenA, restA, moreA := strings.Cut(a, ".")
		tokenB, restB, moreB := strings.Cut(b, ".")
		switch {
		case tokenA == ">" || tokenB == ">":
			return true
		case tokenA != tokenB && tokenA != "*" && tokenB != "*":
			return false
		case !moreA || !moreB:
			return moreA == moreB
		}
		a, b = restA, restB
	}
}

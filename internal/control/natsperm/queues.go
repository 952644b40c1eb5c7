package natsperm

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// This file handles queue groups in subscribe patterns, as in "orders.> workers". nats-server doesn't treat them simply
// as narrower patterns. Once a subscription matches an allowed pattern with a queue group, it may join only the groups
// that such patterns name, regardless of what a plain pattern allows.

// reservedQueueGroup is the queue group that nats-server lets no client join.
const reservedQueueGroup = "_sys_"

// coversWithQueue is wildcard.Covers for patterns that may name a queue group. A pattern without a queue group
// stands for every group.
func coversWithQueue(pattern, other string) bool {
	subject, queue := wildcard.SplitQueue(pattern)
	otherSubject, otherQueue := wildcard.SplitQueue(other)
	return wildcard.Covers(subject, otherSubject) && (queue == "" || wildcard.Covers(queue, otherQueue))
}

// queueGroups returns the distinct queue groups that p's allow list names. The first element is always "", which stands
// for a subscription without a queue group.
func queueGroups(p bus.SubjectPatterns) []string {
	queues := []string{""}
	for _, pattern := range p.Allow {
		if _, queue := wildcard.SplitQueue(pattern); !slices.Contains(queues, queue) {
			queues = append(queues, queue)
		}
	}
	return queues
}

// forQueueGroup returns the allow and deny patterns of p that apply to a subscription in the given queue group, with
// their queue groups stripped. An empty queue means a plain subscription. The server may still reject a subscription
// that the result allows: see rejectsQueueGroup.
func forQueueGroup(p bus.SubjectPatterns, queue string) bus.SubjectPatterns {
	applicableSubjects := func(patterns []string) (subjects []string) {
		for _, pattern := range patterns {
			if subject, patternQueue := wildcard.SplitQueue(pattern); patternQueue == "" || wildcard.Covers(patternQueue, queue) {
				subjects = append(subjects, subject)
			}
		}
		return subjects
	}

	result := bus.SubjectPatterns{Allow: applicableSubjects(p.Allow), Deny: applicableSubjects(p.Deny)}
	if len(result.Allow) == 0 && len(p.Allow) > 0 {
		return bus.NoSubjects() // an empty allow list would allow everything
	}
	return result
}

// rejectsQueueGroup reports whether nats-server rejects a subscription to filter because of its queue group. An allow
// pattern may name a group, as in "orders.> workers". The server rejects the subscription if such patterns match filter
// and none of them permits this group. Otherwise it rejects only its own reserved group.
//
// match compares a pattern with a subscription. It is a parameter because server versions do that differently.
func rejectsQueueGroup(p bus.SubjectPatterns, filter, queue string, match func(pattern, subject string) bool) bool {
	namesOtherGroups := false
	for _, pattern := range p.Allow {
		subject, allowedQueue := wildcard.SplitQueue(pattern)

		// Only patterns with a queue group matter, and only for queue subscriptions.
		if queue == "" || allowedQueue == "" || !match(subject, filter) {
			continue
		}
		if wildcard.Covers(allowedQueue, queue) {
			return false
		}
		namesOtherGroups = true
	}
	return namesOtherGroups || queue == reservedQueueGroup
}

// allowIndex is an allow list that is indexed for repeated lookups.
type allowIndex struct {
	patterns      []string
	queuePatterns []string // the patterns that name a queue group
	contains      map[string]bool
}

func indexAllowed(patterns []string) allowIndex {
	index := allowIndex{patterns: patterns, queuePatterns: lists.Filter(patterns, wildcard.HasQueue), contains: make(map[string]bool, len(patterns))}
	for _, pattern := range patterns {
		index.contains[pattern] = true
	}
	return index
}

// covers reports whether a single pattern of the list covers pattern. It tries an exact match first, because presets
// produce long lists with many identical patterns.
func (index allowIndex) covers(pattern string) bool {
	return index.contains[pattern] || wildcard.AnyMatches(index.patterns, pattern, coversWithQueue)
}

// allowsAllOf reports whether the allow list in index certainly permits every subscription that entry permits. entry
// comes from a second allow list, and siblingQueueEntries are the entries of that second list that name a queue group.
//
// The siblings matter because in nats-server, an entry with a queue group restricts the rest of its list. The list
// ["orders.>", "orders.eu workers"] lets any group subscribe to orders.us, but only workers to orders.eu. So that list
// permits less than ["orders.>"] does.
func (index allowIndex) allowsAllOf(entry string, siblingQueueEntries []string) bool {
	subject, queue := wildcard.SplitQueue(entry)

	// If entry names a queue group, it is enough that index names that group for the same subjects.
	if queue != "" && wildcard.AnyMatches(index.queuePatterns, entry, coversWithQueue) {
		return true
	}

	// Check that index's queue-group restrictions reject nothing that entry permits.
	for _, restriction := range index.queuePatterns {
		restrictedSubject, _ := wildcard.SplitQueue(restriction)
		overlap, overlaps := wildcard.Intersect(restrictedSubject, subject)

		// A plain entry doesn't permit every group on the overlap if one of its siblings restricts those subjects too.
		// Whether the sibling's group is acceptable is decided when the caller checks that sibling.
		siblingRestrictsToo := queue == "" && slices.ContainsFunc(siblingQueueEntries, func(sibling string) bool {
			siblingSubject, _ := wildcard.SplitQueue(sibling)
			return overlaps && wildcard.Covers(siblingSubject, overlap)
		})
		if overlaps && !siblingRestrictsToo {
			return false
		}
	}

	// Queue groups are no obstacle, so only the subjects remain to be compared.
	return index.covers(entry)
}

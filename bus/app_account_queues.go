package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/internal/wildcard"
)

// This file has the queue groups of patterns for subscribing, as in "orders.> workers". To nats-server they are not just narrower
// patterns. Once a subscription matches an allowed pattern with a queue group, it may join only the groups that such patterns
// name, whatever a plain pattern allows.

// reservedQueueGroup is the queue group that nats-server lets no client join.
const reservedQueueGroup = "_sys_"

// splitQueue returns the parts of a pattern. queue is empty if it names no queue group.
func splitQueue(pattern string) (subject, queue string) {
	subject, queue, _ = strings.Cut(pattern, " ")
	return subject, queue
}

func hasQueue(pattern string) bool { return strings.Contains(pattern, " ") }

// coversWithQueue is wildcard.Covers for patterns that may name a queue group. A pattern without a queue group
// stands for every group.
func coversWithQueue(pattern, other string) bool {
	subject, queue := splitQueue(pattern)
	otherSubject, otherQueue := splitQueue(other)
	return wildcard.Covers(subject, otherSubject) && (queue == "" || wildcard.Covers(queue, otherQueue))
}

// queueGroups returns "", which stands for a subscription without one, and the queue groups that p allows by name.
func (p SubjectPatterns) queueGroups() []string {
	queues := []string{""}
	for _, pattern := range p.Allow {
		if _, queue := splitQueue(pattern); !slices.Contains(queues, queue) {
			queues = append(queues, queue)
		}
	}
	return queues
}

// inQueue returns the patterns that apply to subscriptions in a queue group, or in none, as plain patterns. The server may still
// refuse what they allow: see keepsOut.
func (p SubjectPatterns) inQueue(queue string) SubjectPatterns {
	applying := func(patterns []string) (subjects []string) {
		for _, pattern := range patterns {
			if subject, named := splitQueue(pattern); named == "" || wildcard.Covers(named, queue) {
				subjects = append(subjects, subject)
			}
		}
		return subjects
	}
	view := SubjectPatterns{Allow: applying(p.Allow), Deny: applying(p.Deny)}
	if len(view.Allow) == 0 && len(p.Allow) > 0 {
		return noSubjects()
	}
	return view
}

// inAnyQueue returns what p allows in at least one queue group, and what it denies in all, as plain patterns.
func (p SubjectPatterns) inAnyQueue() SubjectPatterns {
	view := SubjectPatterns{Deny: slices.DeleteFunc(slices.Clone(p.Deny), hasQueue)}
	for _, pattern := range p.Allow {
		subject, _ := splitQueue(pattern)
		view.Allow = append(view.Allow, subject)
	}
	return view
}

// keepsOut reports whether the server refuses a subscription to filter in a queue group, because p names only other groups for it.
func (p SubjectPatterns) keepsOut(filter, queue string, match func(pattern, subject string) bool) bool {
	namesOthers := false
	for _, pattern := range p.Allow {
		subject, named := splitQueue(pattern)
		if queue == "" || named == "" || !match(subject, filter) {
			continue
		}
		if wildcard.Covers(named, queue) {
			return false
		}
		namesOthers = true
	}
	return namesOthers || queue == reservedQueueGroup
}

// allowIndex is an allow list that is prepared for many questions.
type allowIndex struct {
	patterns []string
	queued   []string // the patterns that name a queue group
	has      map[string]bool
}

func indexAllowed(patterns []string) allowIndex {
	index := allowIndex{patterns: patterns, queued: selectWhere(patterns, hasQueue), has: make(map[string]bool, len(patterns))}
	for _, pattern := range patterns {
		index.has[pattern] = true
	}
	return index
}

// covers reports whether one pattern of the list covers pattern. Presets make long lists with many equal patterns.
func (index allowIndex) covers(pattern string) bool {
	return index.has[pattern] || anyPatternMatches(index.patterns, pattern, coversWithQueue)
}

// admits reports whether this list certainly allows every subscription that pattern allows. pattern belongs to another allow
// list, and queuedBeside has the patterns of that other list that name a queue group.
func (index allowIndex) admits(pattern string, queuedBeside []string) bool {
	subject, queue := splitQueue(pattern)
	if queue != "" && anyPatternMatches(index.queued, pattern, coversWithQueue) {
		return true
	}
	for _, limiting := range index.queued {
		limited, _ := splitQueue(limiting)
		both, overlaps := wildcard.Intersect(limited, subject)
		isLimitedBeside := queue == "" && slices.ContainsFunc(queuedBeside, func(beside string) bool {
			besideSubject, _ := splitQueue(beside)
			return overlaps && wildcard.Covers(besideSubject, both)
		})
		if overlaps && !isLimitedBeside {
			return false
		}
	}
	return index.covers(pattern)
}

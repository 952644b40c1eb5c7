package natsperm

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// Intersect returns permissions that allow only what both r and other allow. If two allow patterns overlap and neither
// covers the other, both are dropped. A preset keeps its name if both sides allow all of its subjects.
func Intersect(r, other bus.AccountRights) bus.AccountRights {
	return restrictStreamLookup(intersectRights(r, other), r, other)
}

// intersectRights implements Intersect, except that it doesn't restrict [StreamLookupSubject]. It returns the permissions
// that both r and other give. The result must be the same in every release: if a user's group grant has limits, the
// digest that identifies their session's permissions is computed from it.
func intersectRights(r, other bus.AccountRights) bus.AccountRights {
	switch {
	case Includes(other, r):
		return r
	case Includes(r, other):
		return other
	}

	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	result := bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: intersectPatterns(publish, otherPublish), Subscribe: intersectPatterns(subscribe, otherSubscribe),
	}
	if !r.Responses.IsZero() || !other.Responses.IsZero() {
		// Allow a response (allow_responses) only if both sides could send it.
		result.Responses = intersectResponses(possibleResponses(r), possibleResponses(other))
	}

	// On nats-server 2.15.3, a pattern that ends in * also delivers ("leaks") longer subjects. The result must not leak
	// any subject that either side denies. Deny rules for a queue group are left out.
	if mayLeak(result) {
		originalDenies := slices.Concat(ForCredential(r).Subscribe.Deny, ForCredential(other).Subscribe.Deny)
		result.Subscribe = withoutLeaksOf(result.Subscribe, slices.DeleteFunc(originalDenies, wildcard.HasQueue))
	}

	// The presets and the inbox were expanded into patterns above. Restore their names where possible.
	return collapseToPresets(result, slices.Concat(r.Presets, other.Presets), cmp.Or(r.Inbox, other.Inbox))
}

// intersectPatterns returns patterns that allow only what both p and other allow. It keeps the deny rules of both, and those
// allow patterns that both sides permit in full. For example, orders.> and orders.eu intersect to orders.eu.
func intersectPatterns(p, other bus.SubjectPatterns) bus.SubjectPatterns {
	result := bus.SubjectPatterns{Deny: lists.Unique(slices.Concat(p.Deny, other.Deny))}
	if len(p.Allow) == 0 && len(other.Allow) == 0 {
		return result // neither side has an allow list
	}

	// Start with the allow patterns of both sides. Also add each side's patterns with the queue groups that the other
	// side requires: "orders.eu" and "orders.> workers" yield "orders.eu workers".
	candidates := slices.Concat(p.Allow, other.Allow, withQueueGroupsOf(p.Allow, other.Allow), withQueueGroupsOf(other.Allow, p.Allow))
	result.Allow = lists.Unique(candidates)
	allowedByP, allowedByOther := indexAllowed(effectiveAllows(p)), indexAllowed(effectiveAllows(other))

	// Drop the patterns that permit more than one of the sides does.
	//
	// This can take several passes, because a pattern with a queue group restricts the other patterns in its list. Next
	// to "orders.eu workers", the pattern "orders.>" lets only the group workers subscribe to orders.eu. If the first
	// is dropped, "orders.>" admits every group there, and must be checked again.
	for {
		queuePatterns := lists.Filter(result.Allow, wildcard.HasQueue) // these restrict the patterns that are checked below
		result.Allow = lists.Filter(result.Allow, func(pattern string) bool {
			return allowedByP.allowsAllOf(pattern, queuePatterns) && allowedByOther.allowsAllOf(pattern, queuePatterns)
		})
		if len(lists.Filter(result.Allow, wildcard.HasQueue)) == len(queuePatterns) {
			break // no queue-group pattern was dropped, so another pass would change nothing
		}
	}

	if len(result.Allow) == 0 { // an empty list would allow everything
		return bus.NoSubjects()
	}
	return result
}

// withQueueGroupsOf adds the queue groups of others to the plain patterns that they cover. For example, the pattern
// "orders.eu" and the other pattern "orders.> workers" yield "orders.eu workers". Patterns that already have a queue
// group are skipped.
func withQueueGroupsOf(patterns, others []string) (queued []string) {
	for _, other := range lists.Filter(others, wildcard.HasQueue) {
		subject, queue := wildcard.SplitQueue(other)
		for _, pattern := range patterns {
			if !wildcard.HasQueue(pattern) && wildcard.Covers(subject, pattern) {
				queued = append(queued, pattern+" "+queue)
			}
		}
	}
	return queued
}

// withoutLeaksOf narrows the subscribe patterns p until a client can't receive any subject in denied through a leak. A
// leak is a flaw of nats-server 2.15.3: if a.* is allowed, a client can subscribe to a.> and also receive longer
// subjects, such as a.b.c.
//
// It is needed after intersecting two sets of permissions, which can lose a deny rule that unibus had added
// automatically to stop a leak.
func withoutLeaksOf(p bus.SubjectPatterns, denied []string) bus.SubjectPatterns {
	for {
		// Close one leak in each pass. Look at the permissions that a client would get at login, which include the
		// automatic deny rules.
		leak, leakedSubjects := firstLeakMatching(ForCredential(bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: p}), denied)
		if len(leakedSubjects) == 0 {
			return p
		}

		// Normally, just deny the leaked subjects. That works unless one of them is too long to be stored as a pattern
		// in a grant (bus.IsGrantPattern).
		if !slices.ContainsFunc(leakedSubjects, func(s string) bool { return !bus.IsGrantPattern(s) }) {
			p.Deny = slices.Concat(p.Deny, leakedSubjects)
			continue
		}

		// Otherwise, remove the allow pattern that leaks. If the list has queue-group patterns, keep only those. They
		// restrict the groups that plain patterns admit, so removing one could make a plain pattern allow more.
		p.Allow = lists.Filter(p.Allow, func(pattern string) bool {
			subject, queue := wildcard.SplitQueue(pattern)
			return subject != leak.Pattern && (queue != "" || !slices.ContainsFunc(p.Allow, wildcard.HasQueue))
		})
		if len(p.Allow) == 0 {
			return bus.NoSubjects() // an empty allow list would allow everything
		}
	}
}

// collapseToPresets rewrites r, which must consist only of subject patterns, in a shorter form. A preset is a named set
// of patterns. If r allows all subjects of a preset in candidates, that preset replaces them. The same goes for inbox,
// the prefix of a private inbox. If the result would be invalid, it returns r unchanged.
func collapseToPresets(r bus.AccountRights, candidates []bus.Preset, inbox string) bus.AccountRights {
	collapsed := r
	publishAllows, subscribeAllows := indexAllowed(r.Publish.Allow), indexAllowed(r.Subscribe.Allow)
	if inbox != "" && subscribeAllows.contains[inbox+".>"] {
		collapsed.Inbox = inbox
	}

	containsAll := func(allows allowIndex, subjects []string) bool {
		return !slices.ContainsFunc(subjects, func(subject string) bool { return !allows.contains[subject] })
	}
	collapsed.Presets = lists.Filter(lists.Unique(candidates), func(p bus.Preset) bool {
		publish, subscribe := p.Subjects(collapsed.Inboxes())
		return containsAll(publishAllows, publish) && containsAll(subscribeAllows, subscribe)
	})

	// Remove the patterns that the chosen presets and inbox imply.
	impliedPublish, impliedSubscribe := collapsed.ImpliedSubjects()
	without := func(patterns, implied []string) []string {
		isImplied := indexAllowed(implied).contains
		return lists.Filter(patterns, func(pattern string) bool { return !isImplied[pattern] })
	}
	collapsed.Publish.Allow = without(r.Publish.Allow, impliedPublish)
	collapsed.Subscribe.Allow = without(r.Subscribe.Allow, impliedSubscribe)

	if len(collapsed.Presets) > bus.MaxPresets || collapsed.ValidateInbox() != nil {
		return r
	}
	return collapsed
}

// intersectResponses returns the responses that both r and other allow.
func intersectResponses(r, other bus.Responses) bus.Responses {
	return bus.Responses{Max: lowerLimit(r.Max, other.Max), TTLMillis: lowerLimit(r.TTLMillis, other.TTLMillis)}
}

// lowerLimit returns the stricter of two limits, either of which may be UnlimitedResponses.
func lowerLimit[T int | int64](a, b T) T {
	if a == bus.UnlimitedResponses || b == bus.UnlimitedResponses {
		return max(a, b)
	}
	return min(a, b)
}

package bus

import (
	"cmp"
	"slices"

	"unibus.internal/bus/internal/wildcard"
)

// Intersect returns rights that allow only what both r and other allow. Two allow patterns that overlap without one covering the
// other are both left out. A preset keeps its name if both allow all of its subjects.
func (r AccountRights) Intersect(other AccountRights) AccountRights {
	return r.intersect(other).limitStreamLookup(r, other)
}

// intersect must give the same result in every release, because the digest of a limited member's session is made from it.
func (r AccountRights) intersect(other AccountRights) AccountRights {
	switch {
	case other.Includes(r):
		return r
	case r.Includes(other):
		return other
	}
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	both := AccountRights{
		Mode: AccountPatterns, Publish: publish.intersect(otherPublish), Subscribe: subscribe.intersect(otherSubscribe),
	}
	if !r.Responses.IsZero() || !other.Responses.IsZero() {
		both.Responses = r.possibleResponses().intersect(other.possibleResponses())
	}
	if both.mayLeak() {
		denied := slices.Concat(r.CredentialPermissions().Subscribe.Deny, other.CredentialPermissions().Subscribe.Deny)
		both.Subscribe = both.Subscribe.withoutLeaksOf(slices.DeleteFunc(denied, hasQueue))
	}
	return both.withPresets(slices.Concat(r.Presets, other.Presets), cmp.Or(r.Inbox, other.Inbox))
}

func (p SubjectPatterns) intersect(other SubjectPatterns) SubjectPatterns {
	both := SubjectPatterns{Deny: withoutRepetitions(slices.Concat(p.Deny, other.Deny))}
	if len(p.Allow) == 0 && len(other.Allow) == 0 {
		return both
	}
	candidates := slices.Concat(p.Allow, other.Allow, inQueuesOf(p.Allow, other.Allow), inQueuesOf(other.Allow, p.Allow))
	both.Allow = withoutRepetitions(candidates)
	ours, theirs := indexAllowed(p.allowed()), indexAllowed(other.allowed())
	for { // repeat: once a pattern with a queue group is dropped, a plain pattern allows every group again
		queued := selectWhere(both.Allow, hasQueue)
		both.Allow = selectWhere(both.Allow, func(pattern string) bool { return ours.admits(pattern, queued) && theirs.admits(pattern, queued) })
		if len(selectWhere(both.Allow, hasQueue)) == len(queued) {
			break
		}
	}
	if len(both.Allow) == 0 { // an empty list would allow everything
		return noSubjects()
	}
	return both
}

// inQueuesOf returns each plain pattern of patterns with a queue group added, once for every wider pattern in
// others that names a group.
func inQueuesOf(patterns, others []string) (queued []string) {
	for _, other := range selectWhere(others, hasQueue) {
		subject, queue := splitQueue(other)
		for _, pattern := range patterns {
			if !hasQueue(pattern) && wildcard.Covers(subject, pattern) {
				queued = append(queued, pattern+" "+queue)
			}
		}
	}
	return queued
}

// withoutLeaksOf returns p, narrowed until none of its patterns leaks a denied subject. When an intersection drops a pattern, the
// credential also loses the deny that was added for that pattern, and this deny may have held back the leak of another pattern.
func (p SubjectPatterns) withoutLeaksOf(denied []string) SubjectPatterns {
	for {
		leak, subjects := AccountRights{Mode: AccountPatterns, Subscribe: p}.CredentialPermissions().firstLeakMatching(denied)
		if len(subjects) == 0 {
			return p
		}
		if !slices.ContainsFunc(subjects, func(s string) bool { return !isGrantPattern(s) }) {
			p.Deny = slices.Concat(p.Deny, subjects)
			continue
		}
		p.Allow = selectWhere(p.Allow, func(pattern string) bool { // the deny is too long to store, so drop the pattern that leaks
			subject, queue := splitQueue(pattern)
			return subject != leak.Pattern && (queue != "" || !slices.ContainsFunc(p.Allow, hasQueue))
		})
		if len(p.Allow) == 0 {
			return noSubjects()
		}
	}
}

// withPresets is given rights r that consist only of patterns. Where these patterns include the private inbox, or all
// subjects of one of presets, it replaces them with that inbox or preset.
func (r AccountRights) withPresets(presets []Preset, inbox string) AccountRights {
	named := r
	mayPublish, maySubscribe := indexAllowed(r.Publish.Allow), indexAllowed(r.Subscribe.Allow)
	if inbox != "" && maySubscribe.has[inbox+".>"] {
		named.Inbox = inbox
	}
	hasAll := func(x allowIndex, subjects []string) bool {
		return !slices.ContainsFunc(subjects, func(subject string) bool { return !x.has[subject] })
	}
	named.Presets = selectWhere(withoutRepetitions(presets), func(p Preset) bool {
		publish, subscribe := p.Subjects(named.Inboxes())
		return hasAll(mayPublish, publish) && hasAll(maySubscribe, subscribe)
	})
	publish, subscribe := named.impliedSubjects()
	without := func(patterns, implied []string) []string {
		isImplied := indexAllowed(implied).has
		return selectWhere(patterns, func(pattern string) bool { return !isImplied[pattern] })
	}
	named.Publish.Allow = without(r.Publish.Allow, publish)
	named.Subscribe.Allow = without(r.Subscribe.Allow, subscribe)
	if len(named.Presets) > MaxPresets || named.validateInbox() != nil {
		return r
	}
	return named
}

// withoutRepetitions returns the first of each value in list, in their order.
func withoutRepetitions[T comparable](list []T) []T {
	seen := make(map[T]bool, len(list))
	return selectWhere(list, func(value T) bool {
		isNew := !seen[value]
		seen[value] = true
		return isNew
	})
}

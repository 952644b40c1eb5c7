package bus

import (
	"slices"

	"unibus.internal/bus/internal/wildcard"
)

// This file has the one subject that a preset allows beyond Preset.Subjects. Those subjects decide which group a user gets and what
// the digest of a session is, so all releases must agree on them. This one is therefore added only to the credential.

// StreamLookupSubject is the request with which older client libraries find the stream of a subject. It shows the names of all
// streams of the account.
const StreamLookupSubject = "$JS.API.STREAM.NAMES"

// ReadsStream reports whether the job reads a stream, and so may publish to [StreamLookupSubject].
func (p Preset) ReadsStream() bool {
	kind, target, isKnown := p.split()
	if !isKnown || !kind.readsStream {
		return false
	}
	_, _, isValid := kind.subjects(target)
	return isValid
}

// withStreamLookup adds the lookup to publish, the patterns of r, if a preset needs it. Denies overrule it like any allowed pattern.
func (r AccountRights) withStreamLookup(publish SubjectPatterns) SubjectPatterns {
	isNeeded := r.Mode == AccountPatterns && slices.ContainsFunc(r.Presets, Preset.ReadsStream)
	if isNeeded && !slices.Contains(publish.Allow, StreamLookupSubject) {
		publish.Allow = slices.Concat(publish.Allow, []string{StreamLookupSubject})
	}
	return publish
}

func (r AccountRights) mayLookUpStreams() bool {
	publish, _ := r.Permissions()
	return r.withStreamLookup(publish).accept(StreamLookupSubject, wildcard.Matches)
}

// limitStreamLookup is given r, the intersection of a and b. It denies the lookup if a preset of r would bring it past one of them.
func (r AccountRights) limitStreamLookup(a, b AccountRights) AccountRights {
	if len(r.Presets) == 0 || !r.mayLookUpStreams() {
		return r
	}
	if !a.mayLookUpStreams() || !b.mayLookUpStreams() {
		r.Publish.Deny = slices.Concat(r.Publish.Deny, []string{StreamLookupSubject})
	}
	return r
}

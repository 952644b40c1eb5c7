package bus

import (
	"slices"

	"unibus.internal/bus/wire/wildcard"
)

// This file handles the one subject that a preset allows in addition to Preset.Subjects. Those subjects decide which
// single sign-on group applies to a user, and are hashed into the digest of a session, so all releases must agree on
// them. The extra subject is therefore added only to a connection's permissions.

// StreamLookupSubject is the request with which older client libraries find the stream of a subject. It shows the names of all
// streams of the account.
const StreamLookupSubject = "$JS.API.STREAM.NAMES"

// ReadsStream reports whether p is a valid preset that reads a stream, and so may publish to [StreamLookupSubject].
func (p Preset) ReadsStream() bool {
	kind, target, isKnown := p.split()
	if !isKnown || !kind.readsStream {
		return false
	}
	_, _, isValid := kind.subjects(target)
	return isValid
}

// withStreamLookup adds [StreamLookupSubject] to publish, which holds r's publish patterns, if one of r's presets reads
// a stream. Deny rules override it like any other allowed pattern.
func (r AccountRights) withStreamLookup(publish SubjectPatterns) SubjectPatterns {
	isNeeded := r.Mode == AccountPatterns && slices.ContainsFunc(r.Presets, Preset.ReadsStream)
	if isNeeded && !slices.Contains(publish.Allow, StreamLookupSubject) {
		publish.Allow = slices.Concat(publish.Allow, []string{StreamLookupSubject})
	}
	return publish
}

func (r AccountRights) mayLookUpStreams() bool {
	publish, _ := r.Permissions()
	return r.withStreamLookup(publish).accepts(StreamLookupSubject, wildcard.Matches)
}

// restrictStreamLookup takes r, the computed intersection of the permissions a and b, and keeps it from allowing more
// than they do. A preset (a named set of permissions) in r may implicitly allow [StreamLookupSubject]. If a or b
// doesn't allow that subject, the result denies it.
func (r AccountRights) restrictStreamLookup(a, b AccountRights) AccountRights {
	if len(r.Presets) == 0 || !r.mayLookUpStreams() {
		return r
	}
	if !a.mayLookUpStreams() || !b.mayLookUpStreams() {
		r.Publish.Deny = slices.Concat(r.Publish.Deny, []string{StreamLookupSubject})
	}
	return r
}

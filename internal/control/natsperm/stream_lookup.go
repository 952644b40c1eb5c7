package natsperm

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// This file handles the one subject that a preset allows in addition to Preset.Subjects. Those subjects decide which
// single sign-on group applies to a user, and are hashed into the digest of a session, so all releases must agree on
// them. The extra subject is therefore added only to a connection's permissions.

// withStreamLookup adds [StreamLookupSubject] to publish, which holds r's publish patterns, if one of r's presets reads
// a stream. Deny rules override it like any other allowed pattern.
func withStreamLookup(r bus.AccountRights, publish bus.SubjectPatterns) bus.SubjectPatterns {
	isNeeded := r.Mode == bus.AccountPatterns && slices.ContainsFunc(r.Presets, bus.Preset.ReadsStream)
	if isNeeded && !slices.Contains(publish.Allow, bus.StreamLookupSubject) {
		publish.Allow = slices.Concat(publish.Allow, []string{bus.StreamLookupSubject})
	}
	return publish
}

func mayLookUpStreams(r bus.AccountRights) bool {
	publish, _ := r.Permissions()
	return accepts(withStreamLookup(r, publish), bus.StreamLookupSubject, wildcard.Matches)
}

// restrictStreamLookup takes r, the computed intersection of the permissions a and b, and keeps it from allowing more
// than they do. A preset (a named set of permissions) in r may implicitly allow [StreamLookupSubject]. If a or b
// doesn't allow that subject, the result denies it.
func restrictStreamLookup(r, a, b bus.AccountRights) bus.AccountRights {
	if len(r.Presets) == 0 || !mayLookUpStreams(r) {
		return r
	}
	if !mayLookUpStreams(a) || !mayLookUpStreams(b) {
		r.Publish.Deny = slices.Concat(r.Publish.Deny, []string{bus.StreamLookupSubject})
	}
	return r
}

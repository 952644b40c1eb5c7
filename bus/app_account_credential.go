package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/internal/wildcard"
)

// This file turns the rights of a grant into the permissions of a credential.

// The inbox prefixes that unibus itself uses in application accounts. Only a full grant may subscribe below them.
const (
	// BackupInboxPrefix gets the responses and snapshots of backups, restores and repairs.
	BackupInboxPrefix = "_INBOX.unibus-backup"

	// CheckInboxPrefix gets the stored messages with which replicas are compared. It is not below _INBOX, because the server checks a
	// deny against the stored subject of such a message. No deny could then keep the message from a subscription to _INBOX.>.
	CheckInboxPrefix = "_INBOX_unibus.check"
)

// maxAddedDenyBytes limits the total size of what lengthDenies returns, because a credential must fit into one NATS message.
const maxAddedDenyBytes = 32 << 10

// CredentialPermissions returns the permissions that the auth service gives a connection with these rights. They are those of
// [AccountRights.Permissions], with [StreamLookupSubject] if a preset reads a stream, and with two kinds of further denies:
//
//   - the subjects below a pattern for subscribing that ends in *, as far as no other pattern allows any of them. For the rest, see
//     [SubjectPermissions.Leaks];
//   - the subjects on which unibus itself moves the account's data, unless the grant is full.
func (r AccountRights) CredentialPermissions() SubjectPermissions {
	publish, subscribe := r.Permissions()
	if r.Mode != AccountFull {
		subscribe.Deny = slices.Concat(subscribe.Deny, subscribe.inAnyQueue().lengthDenies())
		subscribe.Deny = slices.Concat(subscribe.Deny, subscribe.inAnyQueue().ownTrafficDenies())
	}
	p := SubjectPermissions{Publish: r.withStreamLookup(publish), Subscribe: subscribe}
	if r.Mode == AccountPatterns {
		p.Responses = r.Responses
	}
	return p
}

// mayLeak reports whether a pattern for subscribing ends in *. Most rights have none, which spares each login the search for leaks.
func (r AccountRights) mayLeak() bool {
	endsInStar := func(p Preset) bool { return strings.HasSuffix(string(p), "*") }
	return len(r.Subscribe.inAnyQueue().allowsEndingInStar()) > 0 || slices.ContainsFunc(r.Presets, endsInStar)
}

// lengthDenies returns the denies that keep a subscription to orders.> from receiving more than the pattern orders.* names.
func (p SubjectPatterns) lengthDenies() (added []string) {
	size := 0
	for _, pattern := range p.allowsEndingInStar() {
		allow := overlapping(p.Allow, pattern+".>")
		deny := overlapping(p.Deny, pattern+".>")
		isHarmless := func(subjects string) bool {
			return !slices.ContainsFunc(allow, func(other string) bool {
				both, overlaps := wildcard.Intersect(other, subjects)
				return overlaps && !anyPatternCovers(deny, both)
			})
		}
		for _, subjects := range selectLonger(pattern, slices.Concat(allow, deny), isHarmless) {
			fits := size+len(subjects) <= maxAddedDenyBytes
			if fits && !coverTogether(deny, subjects) && !anyPatternCovers(added, subjects) {
				added = append(added, subjects)
				size += len(subjects)
			}
		}
	}
	return added
}

// ownTrafficDenies returns the subjects on which unibus itself moves an account's data, and that p would let a user read.
func (p SubjectPatterns) ownTrafficDenies() (added []string) {
	const restoreUploads = "$JS.SNAPSHOT.RESTORE.>"
	reaches := func(pattern, subjects string) bool { return wildcard.Overlaps(widestSubscription(pattern), subjects) }
	for _, subjects := range []string{BackupInboxPrefix + ".>", CheckInboxPrefix + ".>", restoreUploads} {
		if anyPatternMatches(p.allowed(), subjects, reaches) && !anyPatternCovers(p.Deny, subjects) {
			added = append(added, subjects)
		}
	}
	return added
}

// deniesLeakOf reports whether p denies a subject that a pattern of other leaks: see PatternLeak. This is how the removal of an
// allowed pattern can widen access. A credential that allows a.b.* denies a.b.*.>, and without that deny a.b.c.d leaks through a.*.
func (p SubjectPermissions) deniesLeakOf(other SubjectPermissions) bool {
	_, subjects := other.firstLeakInto(p.Subscribe.inAnyQueue().Deny)
	return len(subjects) > 0
}

// firstLeakInto returns the first leak of p that delivers subjects which match one of patterns, and these subjects. subjects is
// nil if there is no such leak.
func (p SubjectPermissions) firstLeakInto(patterns []string) (_ PatternLeak, subjects []string) {
	denied := p.Subscribe.inAnyQueue().Deny
	isDelivered := func(subjects string) bool { return !coverTogether(denied, subjects) }
	for _, leak := range p.Leaks() {
		for _, leaked := range leak.Subjects {
			if subjects = selectWhere(intersectEach(patterns, leaked), isDelivered); len(subjects) > 0 {
				return leak, subjects
			}
		}
	}
	return PatternLeak{}, nil
}

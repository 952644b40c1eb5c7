package natsperm

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
)

// This file converts the permissions stored in a grant into the NATS permissions that a connection gets at login.

// BackupInboxPrefix is the inbox for the responses and snapshots of backups, restores and repairs. Only a full
// grant may subscribe below it.
const BackupInboxPrefix = "_INBOX.unibus-backup"

// maxAddedDenyBytes limits the total size of the rules that leakDenies returns, because a credential must fit into one
// NATS message.
const maxAddedDenyBytes = 32 << 10

// ForCredential returns the NATS permissions that the auth service gives a connection at login. They are the
// result of [AccountRights.Permissions], plus [StreamLookupSubject] if a preset reads a stream. Unless r is full
// access, two kinds of subscribe deny rules are added:
//
//   - Rules that stop a pattern such as orders.* from also delivering longer subjects, as it does on nats-server
//     2.15.3. Subjects that another pattern allows can't be denied: see Leaks.
//   - Rules that hide the subjects on which unibus itself transfers the account's data.
func ForCredential(r bus.AccountRights) bus.SubjectPermissions {
	publish, subscribe := r.Permissions()
	if r.Mode != bus.AccountFull {
		subscribe.Deny = slices.Concat(subscribe.Deny, leakDenies(subscribe.IgnoringQueueGroups()))
		subscribe.Deny = slices.Concat(subscribe.Deny, internalTrafficDenies(subscribe.IgnoringQueueGroups()))
	}

	permissions := bus.SubjectPermissions{Publish: withStreamLookup(r, publish), Subscribe: subscribe}

	// Carry over NATS's allow_responses setting, which only a grant with subject patterns can have.
	if r.Mode == bus.AccountPatterns {
		permissions.Responses = r.Responses
	}
	return permissions
}

// mayLeak reports whether a subscribe pattern or a preset ends in *, which nats-server 2.15.3 lets match longer
// subjects too. Most grants have no such pattern, so this cheap test spares their logins the full search for leaks.
func mayLeak(r bus.AccountRights) bool {
	endsInStar := func(p bus.Preset) bool { return strings.HasSuffix(string(p), "*") }
	return len(allowsEndingInStar(r.Subscribe.IgnoringQueueGroups())) > 0 || slices.ContainsFunc(r.Presets, endsInStar)
}

// leakDenies returns deny rules that work around a flaw in nats-server 2.15.3: if orders.* is allowed, a client can
// subscribe to orders.> and also receive longer subjects, such as orders.a.b.
//
// The rules deny as many of those longer subjects as possible without blocking anything that p allows:
//
//   - If p allows only orders.*, the result is orders.*.>.
//   - If p also allows orders.*.created, three-token subjects must stay open, so the result is orders.*.*.>.
//
// Rules that would exceed maxAddedDenyBytes in total are omitted.
func leakDenies(p bus.SubjectPatterns) (denies []string) {
	totalBytes := 0
	for _, pattern := range allowsEndingInStar(p) {
		// Collect the existing rules that match any of the longer subjects.
		longerAllows := overlappingPatterns(p.Allow, pattern+".>")
		longerDenies := overlappingPatterns(p.Deny, pattern+".>")

		// A candidate rule is safe unless it takes access away. It does that if it overlaps an allow rule, and the
		// existing deny rules leave that overlap open.
		isSafeToDeny := func(candidate string) bool {
			return !slices.ContainsFunc(longerAllows, func(allowed string) bool {
				overlap, hasOverlap := wildcard.Intersect(allowed, candidate)
				return hasOverlap && !wildcard.AnyCovers(longerDenies, overlap)
			})
		}

		// Get the safe candidates. There is one for each subject length (orders.*.*, orders.*.*.* and so on), except
		// that a final candidate with > stands for all remaining lengths. The existing rules are passed only to show up
		// to which length they make a difference.
		for _, candidate := range filtersForLongerSubjects(pattern, slices.Concat(longerAllows, longerDenies), isSafeToDeny) {
			fits := totalBytes+len(candidate) <= maxAddedDenyBytes

			// Skip a candidate that is redundant, because p's deny rules cover it between them, or because one rule
			// added earlier covers it.
			if fits && !jointlyCover(longerDenies, candidate) && !wildcard.AnyCovers(denies, candidate) {
				denies = append(denies, candidate)
				totalBytes += len(candidate)
			}
		}
	}
	return denies
}

// internalTrafficDenies returns the deny rules that keep a user with the subscribe permissions p from reading unibus's
// own transfers of account data: backups, replica checks and restores. It omits subjects that p can't reach or already
// denies.
func internalTrafficDenies(p bus.SubjectPatterns) (denies []string) {
	const restoreUploads = "$JS.SNAPSHOT.RESTORE.>"

	// Judge an allowed pattern by the widest subscription that nats-server accepts under it: orders.* lets a client
	// subscribe to orders.>.
	canReceive := func(pattern, subjects string) bool {
		return wildcard.Overlaps(wildcard.WidestSubscription(pattern), subjects)
	}

	for _, internalSubjects := range []string{BackupInboxPrefix + ".>", protocol.CheckInboxPrefix + ".>", restoreUploads} {
		if wildcard.AnyMatches(effectiveAllows(p), internalSubjects, canReceive) && !wildcard.AnyCovers(p.Deny, internalSubjects) {
			denies = append(denies, internalSubjects)
		}
	}
	return denies
}

// deniesLeakOf reports whether p denies a subject that a connection with the permissions other can receive through a
// [bus.PatternLeak]. In this way, removing an allowed pattern can widen access: a credential that allows a.b.* denies
// a.b.*.>, and without that deny rule a.b.c.d leaks through a.*.
func deniesLeakOf(p, other bus.SubjectPermissions) bool {
	_, subjects := firstLeakMatching(other, p.Subscribe.IgnoringQueueGroups().Deny)
	return len(subjects) > 0
}

// firstLeakMatching looks for a leak through which a subscriber could receive subjects that match one of patterns. A
// leak is a flaw in nats-server 2.15.3: an allowed pattern such as a.* also delivers longer subjects, such as a.b.c.
//
// It returns the first such leak of p, and the matching subjects that p's deny rules don't block. subjects is nil if
// there is none.
func firstLeakMatching(p bus.SubjectPermissions, patterns []string) (_ bus.PatternLeak, subjects []string) {
	denied := p.Subscribe.IgnoringQueueGroups().Deny
	isDelivered := func(pattern string) bool { return !jointlyCover(denied, pattern) }

	for _, leak := range Leaks(p) {
		for _, leaked := range leak.Subjects {
			subjects = lists.Filter(wildcard.IntersectEach(patterns, leaked), isDelivered)
			if len(subjects) > 0 {
				return leak, subjects
			}
		}
	}
	return bus.PatternLeak{}, nil
}

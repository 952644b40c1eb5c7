package natsperm

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// includesPatterns reports whether p certainly allows everything that other allows. If in doubt, it returns false. For example,
// a p that allows orders.> includes an other that allows orders.eu, unless p has a deny rule that other lacks.
func includesPatterns(p, other bus.SubjectPatterns) bool {
	if slices.Contains(other.Deny, ">") {
		return true // other allows nothing
	}

	// First the deny lists: fail if p has a deny rule that no deny rule of other covers.
	if slices.ContainsFunc(p.Deny, func(pattern string) bool { return !wildcard.AnyMatches(other.Deny, pattern, coversWithQueue) }) {
		return false
	}
	if len(p.Allow) == 0 {
		return true // without an allow list, p allows all remaining subjects
	}

	// Then the allow lists: p must permit each entry of other's list. (effectiveAllows turns an empty list into ">".)
	//
	// An entry such as "orders.eu workers" also limits which queue groups the plain entries of its list admit. So each
	// entry is checked together with other's queue-group entries.
	allowedByP, otherQueuePatterns := indexAllowed(p.Allow), lists.Filter(other.Allow, wildcard.HasQueue)
	return !slices.ContainsFunc(effectiveAllows(other), func(pattern string) bool {
		return !allowedByP.allowsAllOf(pattern, otherQueuePatterns) // an entry that p doesn't permit
	})
}

// possibleResponses returns how many responses r lets a user send to a request, and for how long, whichever reply
// subject the requester chooses. A user who may publish to every subject has no such limits.
func possibleResponses(r bus.AccountRights) bus.Responses {
	// An empty allow list allows every subject, unless r has presets or a response limit.
	allowsEverySubject := slices.Contains(r.Publish.Allow, ">") || (len(r.Publish.Allow) == 0 && !r.LimitsPublishing())
	switch {
	case r.Mode == bus.AccountFull, r.Mode == bus.AccountPatterns && allowsEverySubject && len(r.Publish.Deny) == 0:
		return bus.Responses{Max: bus.UnlimitedResponses, TTLMillis: bus.UnlimitedResponses}
	case r.Mode == bus.AccountPatterns:
		return r.Responses
	}
	return bus.Responses{}
}

// Includes reports whether a connection with the permissions r can send and receive everything that one with other can,
// on any nats-server version, and r has ownership if other does. If in doubt, it returns false.
//
// One permission isn't compared: the request for stream names ([StreamLookupSubject]) that some presets add at login.
// Includes decides which of a user's single sign-on groups applies, and all releases must make the same choice, whether
// or not they add that permission.
func Includes(r, other bus.AccountRights) bool {
	// Full access includes everything, and nothing else includes it. Even the pattern ">" allows less, because unibus
	// hides the subjects of its own backups from everybody without full access. Ownership is above full access.
	if r.Mode == bus.AccountFull || other.Mode == bus.AccountFull {
		return r.Mode == bus.AccountFull && (r.Owner || !other.Owner)
	}

	// Compare the limits on replying to requests (NATS allow_responses). intersect takes the stricter count and
	// duration. If that differs from other's limits, then r is stricter somewhere.
	if intersectResponses(possibleResponses(r), other.Responses) != other.Responses {
		return false
	}

	// Compare the subject patterns. That settles it, unless other can receive more than its patterns say.
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	includesPatterns := includesPatterns(publish, otherPublish) && includesPatterns(subscribe, otherSubscribe)
	if !includesPatterns || !mayLeak(other) {
		return includesPatterns
	}

	// It can if it has a subscribe pattern that ends in *: on nats-server 2.15.3, a.* also delivers ("leaks") longer
	// subjects, such as a.b.c. So check that r denies none of the subjects that leak to other.
	return !deniesLeakOf(ForCredential(r), ForCredential(other))
}

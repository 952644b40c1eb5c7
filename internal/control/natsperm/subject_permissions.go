package natsperm

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// This file predicts how nats-server applies a connection's permissions. Tests compare it with the real server.
//
// Version 2.15.3 checks a subscription as if its wildcards were literal text, so the * of the pattern orders.* matches
// the > of the subscription orders.>. After that, it checks each message only against the deny rules. The longer
// subjects that the client receives in this way are called a leak. From 2.15.4 on, a pattern must cover the whole
// subscription.

// Decide predicts how nats-server 2.15.3, the oldest supported version, treats an attempt to publish or subscribe with
// these permissions. The prediction covers only messages that clients publish. JetStream delivers a stored message
// under its stored subject, and no permission applies to a reply subject.
func Decide(p bus.SubjectPermissions, use bus.SubjectUse) bus.SubjectDecision {
	return decide(p, use, wildcard.Matches)
}

// DecideIn is like Decide, but for the nats-server version that account reports. The zero value selects the oldest
// version.
func DecideIn(p bus.SubjectPermissions, account bus.AppAccountInfo, use bus.SubjectUse) bus.SubjectDecision {
	if account.StrictWildcards {
		return decide(p, use, wildcard.Covers)
	}
	return Decide(p, use)
}

// decide predicts whether nats-server allows an attempt to publish or subscribe, and what a subscription really
// receives. match is how the server compares a pattern with a subscription: wildcard.Matches for version 2.15.3, which
// takes the subscription's wildcards literally, and wildcard.Covers for later versions.
func decide(p bus.SubjectPermissions, use bus.SubjectUse, match func(pattern, subject string) bool) bus.SubjectDecision {
	if use.Publish {
		return decidePublish(p, use.Subject)
	}

	decision := bus.SubjectDecision{Allowed: acceptsSubscription(p.Subscribe, use.Subject, use.Queue, match)}
	allowedByNewerServers := acceptsSubscription(p.Subscribe, use.Subject, use.Queue, wildcard.Covers)
	decision.NewerServersDiffer = decision.Allowed != allowedByNewerServers

	// A rejected client may still get the messages through a wider subscription, or by joining a queue group.
	if !decision.Allowed {
		decision.ReceivedThrough = findWiderSubscription(p.Subscribe, use.Subject, use.Queue, match)
		if decision.ReceivedThrough == "" && use.Queue == "" {
			decision.ReceivedThrough, decision.ThroughQueue = findQueueSubscription(p.Subscribe, use.Subject, match)
		}
		return decision
	}

	// An accepted subscription gets no messages on denied subjects (LeftOut). Version 2.15.3 also accepts orders.>
	// under the pattern orders.*, which doesn't really cover it. Such a subscription gets longer subjects that the
	// allow list doesn't include (Unnamed).
	rules := forQueueGroup(p.Subscribe, use.Queue)
	decision.LeftOut = wildcard.IntersectEach(rules.Deny, use.Subject)
	if !accepts(rules, use.Subject, wildcard.Covers) {
		decision.Unnamed = unlistedLongerSubjects(rules, wildcard.ReplaceLastToken(use.Subject, "*"))
	}
	return decision
}

// decidePublish predicts whether nats-server lets a client publish to subject, either freely or only as the response to
// a request.
func decidePublish(p bus.SubjectPermissions, subject string) bus.SubjectDecision {
	if isReservedByServer(subject) {
		return bus.SubjectDecision{}
	}

	isAllowed := accepts(p.Publish, subject, wildcard.Matches)
	// Clients can't choose a reply subject under $JS. Only the server does, for acks and flow control.
	canBeReply := !wildcard.Matches("$JS.>", subject) ||
		wildcard.AnyMatches([]string{"$JS.ACK.>", "$JS.FC.>"}, subject, wildcard.Matches)
	mayRespond := !p.Responses.IsZero() && canBeReply // the client has NATS's permission to respond to requests
	return bus.SubjectDecision{Allowed: isAllowed, AsResponse: !isAllowed && mayRespond}
}

// Remarks returns human-readable caveats about the decision, such as subjects that a subscription misses or receives
// unexpectedly. They are worded to follow a statement of whether the attempt is allowed, as in "denied, but a
// subscription to orders.> receives such messages".
func Remarks(d bus.SubjectDecision) (clauses []string) {
	if len(d.LeftOut) > 0 {
		clauses = append(clauses, "messages on the denied subjects are left out: "+strings.Join(d.LeftOut, " "))
	}
	if len(d.Unnamed) > 0 {
		clauses = append(clauses, "it also receives subjects that no pattern names: "+strings.Join(d.Unnamed, " "))
	}

	// A rejected attempt may still have a way through: as a response, in a queue group, or by a wider subscription.
	switch {
	case d.AsResponse:
		clauses = append(clauses, "but it is accepted as the response to a request that names it")
	case d.ThroughQueue != "":
		clauses = append(clauses, fmt.Sprintf("but a subscription to %s in queue group %s receives such messages",
			d.ReceivedThrough, d.ThroughQueue))
	case d.ReceivedThrough != "":
		clauses = append(clauses, fmt.Sprintf("but a subscription to %s receives such messages", d.ReceivedThrough))
	}

	// The decision is for nats-server 2.15.3. Mention it if later versions decide the opposite.
	switch {
	case d.NewerServersDiffer && d.Allowed:
		clauses = append(clauses, "nats-server 2.15.4 and later refuse this subscription")
	case d.NewerServersDiffer:
		clauses = append(clauses, "nats-server 2.15.4 and later accept this subscription")
	}
	return clauses
}

// Leaks returns the subscribe patterns through which nats-server 2.15.3 delivers more than the allow list includes. For
// example, orders.* lets a client subscribe to orders.> and receive orders.a.b.
func Leaks(p bus.SubjectPermissions) (leaks []bus.PatternLeak) {
	// Check plain subscriptions first (queue is ""), and then each queue group for leaks that aren't listed yet.
	for _, queue := range queueGroups(p.Subscribe) {
		for _, leak := range patternLeaks(forQueueGroup(p.Subscribe, queue)) {
			isSameLeak := func(known bus.PatternLeak) bool {
				return known.Pattern == leak.Pattern && slices.Equal(known.Subjects, leak.Subjects)
			}
			if queue == "" || !slices.ContainsFunc(leaks, isSameLeak) {
				leaks = append(leaks, leak)
			}
		}
	}
	return leaks
}

// patternLeaks returns the allowed patterns through which nats-server 2.15.3 delivers more than the allow list includes. That
// version accepts a subscription to orders.> under the pattern orders.*, and then also delivers orders.a.b. p must not
// contain queue groups.
func patternLeaks(p bus.SubjectPatterns) (leaks []bus.PatternLeak) {
	for _, pattern := range allowsEndingInStar(p) {
		subscription := wildcard.WidestSubscription(pattern)
		if wildcard.AnyMatches(p.Deny, subscription, wildcard.Matches) {
			continue // the server rejects the wider subscription
		}
		if subjects := unlistedLongerSubjects(p, pattern); len(subjects) > 0 {
			leaks = append(leaks, bus.PatternLeak{Pattern: pattern, Subscription: subscription, Subjects: subjects})
		}
	}
	return leaks
}

// isReservedByServer reports whether the server keeps a subject for Raft or for its gateways, and lets no client publish on it.
func isReservedByServer(subject string) bool {
	return wildcard.AnyMatches([]string{"$NRG.>", "_GR_.>", "$GR.>"}, subject, wildcard.Matches)
}

// accepts reports whether a server that compares patterns and subjects with match accepts subject.
func accepts(p bus.SubjectPatterns, subject string, match func(pattern, subject string) bool) bool {
	isAllowed := len(p.Allow) == 0 || wildcard.AnyMatches(p.Allow, subject, match)
	return isAllowed && !wildcard.AnyMatches(p.Deny, subject, match)
}

// acceptsSubscription reports whether the server accepts a subscription to filter in the given queue group, which may
// be empty.
func acceptsSubscription(p bus.SubjectPatterns, filter, queue string, match func(pattern, subject string) bool) bool {
	return accepts(forQueueGroup(p, queue), filter, match) && !rejectsQueueGroup(p, filter, queue, match)
}

// findWiderSubscription looks for a loophole: the server rejects a subscription to the subject filter rejected, but
// might accept a wider one that delivers some of the same messages. It returns such a subscription, or "" if it finds
// none. For example, if orders.* is allowed, nats-server 2.15.3 rejects orders.a.b but accepts orders.>.
//
// queue is the subscriber's queue group, if any. serverMatches says whether the server version in question lets an
// allow pattern match a subscription.
func findWiderSubscription(p bus.SubjectPatterns, rejected, queue string, serverMatches func(pattern, subject string) bool) string {
	rules := forQueueGroup(p, queue)
	if jointlyCover(rules.Deny, rejected) {
		return "" // deny rules block these messages for every subscription
	}

	// Collect subscriptions to try. An allow pattern is itself a valid subscription, so start with those.
	candidates := effectiveAllows(rules)
	if queue != "" {
		// The rule "orders.eu workers" keeps other queue groups from subscribing to orders.eu, but doesn't apply to a
		// subscription to orders.*. So also try the rejected filter with one more wildcard.
		candidates = slices.Concat(candidates, withOneMoreWildcard(rejected))
	}

	for _, candidate := range candidates {
		// Try the candidate with its final * replaced by >, which version 2.15.3 accepts. If this server version
		// doesn't, try the candidate as it is.
		subscription := wildcard.WidestSubscription(candidate)
		if !serverMatches(candidate, subscription) {
			subscription = candidate
		}

		if wildcard.Covers(subscription, rejected) && acceptsSubscription(p, subscription, queue, serverMatches) {
			return subscription
		}
	}
	return ""
}

// withOneMoreWildcard returns the filters that result from widening filter at one token. For a.b, they are *.b, >, a.*
// and a.>.
func withOneMoreWildcard(filter string) (wider []string) {
	tokens := strings.Split(filter, ".")
	for i := range tokens {
		wider = append(wider, strings.Join(slices.Concat(tokens[:i], []string{"*"}, tokens[i+1:]), "."))
		wider = append(wider, strings.Join(slices.Concat(tokens[:i], []string{">"}), "."))
	}
	return wider
}

// findQueueSubscription looks for a queue group in which a client can receive some of filter's messages. It returns
// that group and the subject to subscribe to: filter itself if the server accepts it, or else a wider one. Both are
// empty if there is no such group. match is how the server version compares a pattern with a subscription.
func findQueueSubscription(p bus.SubjectPatterns, filter string, match func(pattern, subject string) bool) (subscription, queue string) {
	for _, queue := range queueGroups(p)[1:] { // skip the first entry, "", which means no group
		// A non-empty result shows that this group can receive some of the messages at all.
		wider := findWiderSubscription(p, filter, queue, match)
		switch {
		case wider != "" && acceptsSubscription(p, filter, queue, match):
			return filter, queue
		case wider != "":
			return wider, queue
		}
	}
	return "", ""
}

// effectiveAllows returns the allow list, or ">" if it is empty, because an empty list allows every subject.
func effectiveAllows(p bus.SubjectPatterns) []string {
	if len(p.Allow) == 0 {
		return []string{">"}
	}
	return p.Allow
}

// allowsEndingInStar returns the allowed patterns that end in *. It sorts them, so that the order of the allow list has no effect.
func allowsEndingInStar(p bus.SubjectPatterns) []string {
	return slices.DeleteFunc(lists.SortedSet(p.Allow), func(pattern string) bool { return wildcard.WidestSubscription(pattern) == pattern })
}

// unlistedLongerSubjects returns filters for the subjects that extend pattern by one or more tokens, and that no allow
// or deny rule of p covers.
func unlistedLongerSubjects(p bus.SubjectPatterns, pattern string) []string {
	relevantRules := overlappingPatterns(slices.Concat(p.Allow, p.Deny), pattern+".>")
	return filtersForLongerSubjects(pattern, relevantRules, func(subjects string) bool { return !wildcard.AnyCovers(relevantRules, subjects) })
}

// filtersForLongerSubjects goes through the subjects that extend pattern by one token, two tokens and so on, and asks
// isWanted about each length. It returns filters for the wanted lengths, shortest first.
//
// For the pattern a, the lengths are a.*, a.*.*, a.*.*.* and so on. If all but the second are wanted, the result is a.*
// and a.*.*.>, where the last filter stands for three or more extra tokens.
//
// rules are the patterns on which isWanted bases its answer. They only bound the search: isWanted must give the same
// answer for all lengths beyond that of the longest rule.
func filtersForLongerSubjects(pattern string, rules []string, isWanted func(filter string) bool) (filters []string) {
	// extra is a number of tokens added to pattern. It starts at the length of the longest rule, and the two loops
	// below count it down to zero between them.
	extra := 0
	for _, rule := range rules {
		extra = max(extra, strings.Count(rule, ".")-strings.Count(pattern, "."))
	}
	withStars := func(count int) string { return pattern + strings.Repeat(".*", count) } // a and 2 give a.*.*

	// First the filter that ends in >. Because > matches at least one token, it covers every length greater than extra.
	// Let it absorb shorter lengths for as long as those are wanted too.
	if isWanted(withStars(extra) + ".>") {
		for extra > 0 && isWanted(withStars(extra)) {
			extra--
		}
		filters = append(filters, withStars(extra)+".>")
	}

	// Each wanted length that is still left gets a filter of its own.
	for ; extra > 0; extra-- {
		if isWanted(withStars(extra)) {
			filters = append(filters, withStars(extra))
		}
	}
	slices.Reverse(filters)
	return filters
}

// jointlyCover reports whether patterns match every subject that filter matches. Unlike with wildcard.AnyCovers, subjects
// of different lengths may be covered by different patterns: a.* and a.*.> together cover a.>.
func jointlyCover(patterns []string, filter string) bool {
	for !wildcard.AnyCovers(patterns, filter) {
		// Split a.> into a.* and a.*.>. The first part needs a pattern of its own, and the next iteration checks the
		// rest.
		shortest := wildcard.ReplaceLastToken(filter, "*")
		endsInFullWildcard := filter == wildcard.ReplaceLastToken(filter, ">")
		if !endsInFullWildcard || !wildcard.AnyCovers(patterns, shortest) {
			return false
		}
		filter = shortest + ".>"
	}
	return true
}

func overlappingPatterns(patterns []string, filter string) (matches []string) {
	for _, pattern := range patterns {
		if wildcard.Overlaps(pattern, filter) {
			matches = append(matches, pattern)
		}
	}
	return matches
}

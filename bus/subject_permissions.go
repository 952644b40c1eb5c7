package bus

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus/internal/wildcard"
)

// This file says what nats-server does with the permissions of a credential. Tests compare it with the real server.
//
// Version 2.15.3 checks a subscription as if its wildcards were text, so the * of the pattern orders.* matches the > of the
// subscription orders.>. Afterwards it checks each message only against the denies. From 2.15.4 on, a pattern must cover the
// whole subscription.

// SubjectPermissions are the permissions in the credential of a connection. See [AccountRights.CredentialPermissions].
type SubjectPermissions struct {
	Publish   SubjectPatterns `json:"publish"`
	Subscribe SubjectPatterns `json:"subscribe"`
	Responses Responses       `json:"responses,omitzero"`
}

// SubjectUse is what a client wants to do.
type SubjectUse struct {
	Publish bool   // false: subscribe
	Subject string // valid; only a subscription may have wildcards
	Queue   string // the queue group of a subscription, if it has one
}

// SubjectDecision is what nats-server does with a [SubjectUse]. All fields but Allowed and AsResponse are about subscriptions.
type SubjectDecision struct {
	Allowed bool `json:"allowed"` // the server accepts the message or the subscription

	// AsResponse is set for a refused message if the server accepts it as the response to a request with this reply subject.
	AsResponse bool `json:"as_response,omitempty"`

	// LeftOut has the subjects that an accepted subscription matches, and on which it receives nothing.
	LeftOut []string `json:"left_out,omitempty"`
	// Unnamed has the subjects, except for LeftOut, on which an accepted subscription receives more than the allow list names.
	Unnamed []string `json:"unnamed,omitempty"`
	// ReceivedThrough is set for a refused subscription. It names a wider subscription, if any, that the server accepts and that
	// gets some of the same messages.
	ReceivedThrough string `json:"received_through,omitempty"`
	// ThroughQueue is the queue group that ReceivedThrough needs, if the use names none. ReceivedThrough may then be the same
	// subject as that of the use.
	ThroughQueue string `json:"through_queue,omitempty"`
	// NewerServersDiffer is set for nats-server 2.15.3 if later ones decide the opposite of Allowed.
	NewerServersDiffer bool `json:"newer_servers_differ,omitempty"`
}

// Decide returns what nats-server 2.15.3, the oldest that a node may run, does if a connection with these permissions tries use. It is
// about messages that clients publish. JetStream delivers a stored message under its stored subject, and no permission applies to a
// reply subject.
func (p SubjectPermissions) Decide(use SubjectUse) SubjectDecision {
	return p.decide(use, wildcard.Matches)
}

// DecideIn is like Decide, for the servers that account describes. The zero value stands for the oldest.
func (p SubjectPermissions) DecideIn(account AppAccountInfo, use SubjectUse) SubjectDecision {
	if account.StrictWildcards {
		return p.decide(use, wildcard.Covers)
	}
	return p.Decide(use)
}

// decide is Decide for a server that compares patterns and subscriptions with match.
func (p SubjectPermissions) decide(use SubjectUse, match func(pattern, subject string) bool) SubjectDecision {
	if use.Publish {
		return p.decideMessage(use.Subject)
	}
	d := SubjectDecision{Allowed: p.Subscribe.acceptInQueue(use.Subject, use.Queue, match)}
	isCovered := p.Subscribe.acceptInQueue(use.Subject, use.Queue, wildcard.Covers)
	d.NewerServersDiffer = d.Allowed != isCovered
	if !d.Allowed {
		d.ReceivedThrough = p.Subscribe.widerSubscription(use.Subject, use.Queue, match)
		if d.ReceivedThrough == "" && use.Queue == "" {
			d.ReceivedThrough, d.ThroughQueue = p.Subscribe.queueSubscription(use.Subject, match)
		}
		return d
	}
	applying := p.Subscribe.forQueueGroup(use.Queue)
	d.LeftOut = intersectEach(applying.Deny, use.Subject)
	if !applying.accept(use.Subject, wildcard.Covers) {
		d.Unnamed = applying.unnamedSubjects(replaceLastToken(use.Subject, "*"))
	}
	return d
}

func (p SubjectPermissions) decideMessage(subject string) SubjectDecision {
	if isReservedByServer(subject) {
		return SubjectDecision{}
	}
	isAllowed := p.Publish.accept(subject, wildcard.Matches)
	// No client may name a reply subject below $JS. The server itself does, for the acks and the flow control of what it delivers.
	canBeReply := !wildcard.Matches("$JS.>", subject) || anyPatternMatches([]string{"$JS.ACK.>", "$JS.FC.>"}, subject, wildcard.Matches)
	mayRespond := !p.Responses.IsZero() && canBeReply
	return SubjectDecision{Allowed: isAllowed, AsResponse: !isAllowed && mayRespond}
}

// Remarks returns a clause for each thing that Allowed alone does not say.
func (d SubjectDecision) Remarks() (clauses []string) {
	if len(d.LeftOut) > 0 {
		clauses = append(clauses, "messages on the denied subjects are left out: "+strings.Join(d.LeftOut, " "))
	}
	if len(d.Unnamed) > 0 {
		clauses = append(clauses, "it also receives subjects that no pattern names: "+strings.Join(d.Unnamed, " "))
	}
	switch {
	case d.AsResponse:
		clauses = append(clauses, "but it is accepted as the response to a request that names it")
	case d.ThroughQueue != "":
		clauses = append(clauses, fmt.Sprintf("but a subscription to %s in queue group %s receives such messages", d.ReceivedThrough, d.ThroughQueue))
	case d.ReceivedThrough != "":
		clauses = append(clauses, fmt.Sprintf("but a subscription to %s receives such messages", d.ReceivedThrough))
	}
	switch {
	case d.NewerServersDiffer && d.Allowed:
		clauses = append(clauses, "nats-server 2.15.4 and later refuse this subscription")
	case d.NewerServersDiffer:
		clauses = append(clauses, "nats-server 2.15.4 and later accept this subscription")
	}
	return clauses
}

// PatternLeak is a pattern for subscribing that ends in *, and through which nats-server 2.15.3 delivers longer subjects too.
type PatternLeak struct {
	Pattern      string   // such as orders.*
	Subscription string   // the one that receives them, such as orders.>
	Subjects     []string // such as orders.*.*; denies still apply
}

// String returns a warning.
func (l PatternLeak) String() string {
	return fmt.Sprintf("the pattern %s also lets a subscription to %s receive %s, until the servers have nats-server 2.15.4",
		l.Pattern, l.Subscription, strings.Join(l.Subjects, " "))
}

// Leaks returns the patterns that deliver more than the allow list names.
func (p SubjectPermissions) Leaks() (leaks []PatternLeak) {
	for _, queue := range p.Subscribe.queueGroups() {
		for _, leak := range p.Subscribe.forQueueGroup(queue).leaks() {
			isKnown := func(known PatternLeak) bool {
				return known.Pattern == leak.Pattern && slices.Equal(known.Subjects, leak.Subjects)
			}
			if queue == "" || !slices.ContainsFunc(leaks, isKnown) {
				leaks = append(leaks, leak)
			}
		}
	}
	return leaks
}

func (p SubjectPatterns) leaks() (leaks []PatternLeak) {
	for _, pattern := range p.allowsEndingInStar() {
		subscription := widestSubscription(pattern)
		if anyPatternMatches(p.Deny, subscription, wildcard.Matches) {
			continue
		}
		if subjects := p.unnamedSubjects(pattern); len(subjects) > 0 {
			leaks = append(leaks, PatternLeak{pattern, subscription, subjects})
		}
	}
	return leaks
}

// isReservedByServer reports whether the server keeps a subject for Raft or for its gateways, and lets no client publish on it.
func isReservedByServer(subject string) bool {
	return anyPatternMatches([]string{"$NRG.>", "_GR_.>", "$GR.>"}, subject, wildcard.Matches)
}

// accept reports whether a server that compares patterns and subjects with match accepts subject.
func (p SubjectPatterns) accept(subject string, match func(pattern, subject string) bool) bool {
	isAllowed := len(p.Allow) == 0 || anyPatternMatches(p.Allow, subject, match)
	return isAllowed && !anyPatternMatches(p.Deny, subject, match)
}

// acceptInQueue is accept for a subscription in a queue group, or in none.
func (p SubjectPatterns) acceptInQueue(filter, queue string, match func(pattern, subject string) bool) bool {
	return p.forQueueGroup(queue).accept(filter, match) && !p.rejectsQueueGroup(filter, queue, match)
}

// widerSubscription returns an accepted subscription in the queue group that includes filter and receives some of its messages, or "".
func (p SubjectPatterns) widerSubscription(filter, queue string, match func(pattern, subject string) bool) string {
	applying := p.forQueueGroup(queue)
	if coverTogether(applying.Deny, filter) {
		return ""
	}
	candidates := applying.allowed()
	if queue != "" { // a pattern for other groups keeps out only the subscriptions that it matches
		candidates = slices.Concat(candidates, withOneMoreWildcard(filter))
	}
	for _, pattern := range candidates {
		wider := widestSubscription(pattern)
		if !match(pattern, wider) { // this server does not take > for a final *
			wider = pattern
		}
		if wildcard.Covers(wider, filter) && p.acceptInQueue(wider, queue, match) {
			return wider
		}
	}
	return ""
}

// withOneMoreWildcard returns filter with each token in turn replaced by *, and with the tokens from there on by >.
func withOneMoreWildcard(filter string) (wider []string) {
	tokens := strings.Split(filter, ".")
	for i := range tokens {
		wider = append(wider, strings.Join(slices.Concat(tokens[:i], []string{"*"}, tokens[i+1:]), "."))
		wider = append(wider, strings.Join(slices.Concat(tokens[:i], []string{">"}), "."))
	}
	return wider
}

// queueSubscription is like widerSubscription for the queue groups that p names, and prefers filter itself.
func (p SubjectPatterns) queueSubscription(filter string, match func(pattern, subject string) bool) (subscription, queue string) {
	for _, queue := range p.queueGroups()[1:] {
		wider := p.widerSubscription(filter, queue, match)
		switch {
		case wider != "" && p.acceptInQueue(filter, queue, match):
			return filter, queue
		case wider != "":
			return wider, queue
		}
	}
	return "", ""
}

// allowed returns the allow list, in which no pattern means every subject.
func (p SubjectPatterns) allowed() []string {
	if len(p.Allow) == 0 {
		return []string{">"}
	}
	return p.Allow
}

// allowsEndingInStar returns the allowed patterns that end in *. It sorts them, so that the order of the allow list has no effect.
func (p SubjectPatterns) allowsEndingInStar() []string {
	return slices.DeleteFunc(patternSet(p.Allow), func(pattern string) bool { return widestSubscription(pattern) == pattern })
}

// unnamedSubjects returns the subjects that are longer than pattern and begin like it, and that p neither allows nor denies wholly.
func (p SubjectPatterns) unnamedSubjects(pattern string) []string {
	named := overlapping(slices.Concat(p.Allow, p.Deny), pattern+".>")
	return selectLonger(pattern, named, func(subjects string) bool { return !anyPatternCovers(named, subjects) })
}

// selectLonger splits the subjects below pattern by their length, as in a.*.*, a.*.*.* and a.*.*.*.>, and returns the parts for
// which keep is true. If the longest parts are all kept, it joins them into one pattern that ends in >. keep must give the same
// result for all lengths that no pattern in others tells apart.
func selectLonger(pattern string, others []string, keep func(subjects string) bool) (parts []string) {
	depth := 0
	for _, other := range others {
		depth = max(depth, strings.Count(other, ".")-strings.Count(pattern, "."))
	}
	below := func(tokens int) string { return pattern + strings.Repeat(".*", tokens) }
	if keep(below(depth) + ".>") {
		for depth > 0 && keep(below(depth)) {
			depth--
		}
		parts = append(parts, below(depth)+".>")
	}
	for ; depth > 0; depth-- {
		if keep(below(depth)) {
			parts = append(parts, below(depth))
		}
	}
	slices.Reverse(parts)
	return parts
}

// widestSubscription returns the widest subscription that nats-server 2.15.3 accepts because of an allowed pattern.
func widestSubscription(pattern string) string {
	if pattern == "*" || strings.HasSuffix(pattern, ".*") {
		return replaceLastToken(pattern, ">")
	}
	return pattern
}

func replaceLastToken(pattern, token string) string {
	return pattern[:strings.LastIndexByte(pattern, '.')+1] + token
}

// coverTogether is like anyPatternCovers, but each length of filter's subjects may have its own pattern: a.* and a.*.> cover a.>.
func coverTogether(patterns []string, filter string) bool {
	for !anyPatternCovers(patterns, filter) {
		shortest := replaceLastToken(filter, "*")
		isOpen := filter == replaceLastToken(filter, ">")
		if !isOpen || !anyPatternCovers(patterns, shortest) {
			return false
		}
		filter = shortest + ".>"
	}
	return true
}

func anyPatternMatches(patterns []string, subject string, match func(pattern, subject string) bool) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return match(pattern, subject) })
}

func overlapping(patterns []string, filter string) (found []string) {
	for _, pattern := range patterns {
		if wildcard.Overlaps(pattern, filter) {
			found = append(found, pattern)
		}
	}
	return found
}

// intersectEach returns filters that together match what both filter and one of patterns match.
func intersectEach(patterns []string, filter string) (parts []string) {
	for _, pattern := range patterns {
		if both, ok := wildcard.Intersect(pattern, filter); ok && !anyPatternCovers(parts, both) {
			parts = append(slices.DeleteFunc(parts, func(part string) bool { return wildcard.Covers(both, part) }), both)
		}
	}
	return parts
}

// patternSet returns a sorted copy of patterns without repetitions.
func patternSet[T ~string](patterns []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(patterns)))
}

func areSamePatterns[T ~string](a, b []T) bool { return slices.Equal(patternSet(a), patternSet(b)) }

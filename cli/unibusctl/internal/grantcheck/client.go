package grantcheck

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// anyToken stands for a subject token that no permission mentions. Permissions can't contain these braces.
const anyToken = "{any}"

// client answers questions about what a NATS client can do with the subject permissions of one grant (a user's
// permissions in an account).
type client struct {
	bus.SubjectPermissions
	ownInbox        string // the pattern of the client's own reply subjects
	strictWildcards bool   // the servers reject a subscription to a.> under the permission a.*
}

func newClient(permissions bus.AccountRights, user bus.Handle, strictWildcards bool) client {
	c := client{permissions.CredentialPermissions(), "_INBOX." + string(user) + ".>", strictWildcards}
	if permissions.Inbox != "" {
		c.ownInbox = permissions.Inboxes()
	}
	return c
}

// allowedSubjects returns the subjects in p's allow list, without their queue groups. An empty list allows everything.
func allowedSubjects(p bus.SubjectPatterns) (patterns []string) {
	if len(p.Allow) == 0 {
		return []string{">"}
	}
	for _, pattern := range p.Allow {
		subject, _, _ := strings.Cut(pattern, " ")
		patterns = append(patterns, subject)
	}
	return patterns
}

// widenFinalWildcard replaces a final * with >. Wherever the server compares a client's wildcards as text, * matches >.
func widenFinalWildcard(pattern string) string {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return prefix + ">"
	}
	return pattern
}

// sampleSubjects returns a few literal subjects that match filter and p's allow list, so that a caller can test these
// instead of every subject. If p allows any subject in filter, then it allows at least one of the samples.
func sampleSubjects(p bus.SubjectPatterns, filter string) (samples []string) {
	longestDeny := 0
	for _, pattern := range p.Deny {
		longestDeny = max(longestDeny, strings.Count(pattern, ".")+1)
	}

	for _, pattern := range allowedSubjects(p) {
		// Find the subjects that match both this allow pattern and filter. A final * counts as >, because it matches >
		// wherever the server compares a client's wildcards as text.
		overlap, ok := wildcard.Intersect(widenFinalWildcard(pattern), filter)
		if !ok {
			continue
		}

		// Replace the wildcards with a token that no permission mentions. This gives the subject that is least likely
		// to be denied: a deny rule can match that token only with a wildcard, which would match every other token too.
		tokens := strings.Split(overlap, ".")
		matchesAnyLength := tokens[len(tokens)-1] == ">"
		for i, token := range tokens {
			if token == "*" || token == ">" {
				tokens[i] = anyToken
			}
		}
		samples = append(samples, strings.Join(tokens, "."))

		// A deny rule may still match only subjects of a certain length. So for a final >, add longer samples, until
		// one has more tokens than every deny rule.
		for matchesAnyLength && len(tokens) <= longestDeny {
			tokens = append(tokens, anyToken)
			samples = append(samples, strings.Join(tokens, "."))
		}
	}
	return samples
}

// canPublish reports whether the client can publish to any subject that matches one of the filters.
func (c client) canPublish(filters ...string) Verdict {
	for _, filter := range filters {
		for _, subject := range sampleSubjects(c.Publish, filter) {
			if c.Decide(bus.SubjectUse{Publish: true, Subject: subject}).Allowed {
				return Yes
			}
		}
	}
	return No
}

// canCallAPI reports whether the client can publish to any of the JetStream API endpoints, which are given without
// apiPrefix.
func (c client) canCallAPI(endpoints ...string) (v Verdict) {
	for _, endpoint := range endpoints {
		v = max(v, c.canPublish(apiPrefix+endpoint))
	}
	return v
}

// canCallAPIWithFilter reports whether the client can call a JetStream API endpoint that ends in a subject filter, with
// a filter that covers subject.
func (c client) canCallAPIWithFilter(endpoint, subject string) Verdict {
	if c.canCallAPI(endpoint+"."+subject) == Yes {
		return Yes
	}

	// A client that may not ask for subject itself may still be able to ask for a wildcard that includes it. For
	// verdicts, min means "and", so the result is Possibly if both conditions hold, and otherwise No.
	overlapsAllowList := len(sampleSubjects(c.Publish, apiPrefix+endpoint+"."+subject)) > 0
	return min(Possibly, yesIf(overlapsAllowList), c.canCallAPI(endpoint+".>"))
}

// canReceive reports whether the client can receive messages on any subject that matches filter, either by subscribing
// to that subject or through a wider subscription.
func (c client) canReceive(filter string) (v Verdict) {
	for _, subject := range sampleSubjects(c.Subscribe, filter) {
		isDelivered := func(strictWildcards bool) bool {
			decision := c.DecideIn(bus.AppAccountInfo{StrictWildcards: strictWildcards}, bus.SubjectUse{Subject: subject})
			return decision.Allowed || decision.ReceivedThrough != ""
		}

		if isDelivered(true) {
			return Yes
		}

		// Older servers check wildcard subscriptions less strictly, so they may deliver what a strict server wouldn't.
		if !c.strictWildcards && isDelivered(false) {
			v = Possibly
		}
	}
	return v
}

// withDenied returns a copy of c that can neither publish nor subscribe to the patterns.
func (c client) withDenied(patterns ...string) client {
	c.Publish.Deny = slices.Concat(c.Publish.Deny, patterns)
	c.Subscribe.Deny = slices.Concat(c.Subscribe.Deny, patterns)
	return c
}

// onDataSubjects returns a copy of c without access to replies and API calls, which streams don't ordinarily store.
func (c client) onDataSubjects() client {
	return c.withDenied("$JS.>", "$SRV.>", "_INBOX.>", bus.ShareReplies)
}

// inboxPrefix returns an inbox prefix that the client can use, or "" if it has none. It prefers the client's own.
func (c client) inboxPrefix() string {
	for _, pattern := range slices.Concat([]string{c.ownInbox, "_INBOX.>"}, c.Subscribe.Allow) {
		prefix, hasTailWildcard := strings.CutSuffix(pattern, ".>")
		isInbox := hasTailWildcard && strings.HasPrefix(prefix, "_INBOX") && !strings.ContainsAny(prefix, "* ")

		// Try a typical reply subscription under this prefix.
		if isInbox && c.Decide(bus.SubjectUse{Subject: prefix + "." + anyToken + ".*"}).Allowed {
			return prefix
		}
	}
	return ""
}

// canGetReplies reports whether the client can receive replies. Without an inbox, it could use any subject that it can
// subscribe to.
func (c client) canGetReplies() Verdict {
	if c.inboxPrefix() != "" {
		return Yes
	}
	return min(Possibly, c.canReceive(">"))
}

// canOverhearReplies reports whether the client can receive the replies to other clients, which contain the messages
// they fetch.
func (c client) canOverhearReplies() Verdict {
	const replySuffix = "." + anyToken + "." + anyToken // the two tokens that follow the inbox prefix in a reply subject
	if c.canReceive("_INBOX"+replySuffix) == Yes {
		return Yes
	}

	// Otherwise the answer is at most Possibly. That is the case if the client can receive any _INBOX subject outside
	// its own inbox, or replies under another inbox prefix. For verdicts, max means "or", and min caps the result.
	return min(Possibly, max(c.withDenied(c.ownInbox).canReceive("_INBOX.>"), c.canReceive(anyToken+replySuffix)))
}

// canRespond reports whether the client can publish to a subject just because a request has it as its reply subject.
func (c client) canRespond() Verdict {
	return min(Possibly, yesIf(!c.Responses.IsZero()), c.canReceive(">"))
}

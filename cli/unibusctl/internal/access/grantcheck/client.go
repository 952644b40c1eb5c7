package grantcheck

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// anyToken stands for a subject token that no permission mentions. Permissions can't contain these braces.
const anyToken = "{any}"

// client answers questions about what a NATS client can do with the subject permissions of one grant (a user's
// permissions in an account).
type client struct {
	bus.SubjectPermissions
	ownInbox        string // the pattern of the client's own reply subjects
	strictWildcards bool   // the servers reject a subscription to a.> under the permission a.*
	hasOtherInbox   bool   // the user can have replies sent to a subject that is shared with another of their accounts
}

func newClient(permissions bus.AccountRights, user bus.Handle, strictWildcards bool) client {
	c := client{SubjectPermissions: natsperm.ForCredential(permissions), ownInbox: "_INBOX." + string(user) + ".>", strictWildcards: strictWildcards}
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

// sampleSubjects helps to answer "do these permissions allow any subject that matches filter?" without trying every
// subject. It returns a few literal subjects to test. If any matching subject is allowed, then so is one of these.
//
// For example, with "orders.>" allowed and "orders.*" denied, the filter ">" gives orders.{any} and orders.{any}.{any}.
// {any} is anyToken, a token that no permission mentions.
func sampleSubjects(permissions bus.SubjectPatterns, filter string) (samples []string) {
	longestDeny := 0
	for _, pattern := range permissions.Deny {
		longestDeny = max(longestDeny, strings.Count(pattern, ".")+1)
	}

	for _, pattern := range allowedSubjects(permissions) {
		// Find the subjects that match both this allow pattern and filter. Treat "a.*" as "a.>", because a client can
		// get more out of it than it seems: a server that takes the client's ">" for an ordinary token lets it use
		// "a.>".
		overlap, ok := wildcard.Intersect(widenFinalWildcard(pattern), filter)
		if !ok {
			continue
		}

		// Replace the wildcards with anyToken. That gives the subject that is least likely to be denied, because only a
		// wildcard can match anyToken, and it would match every other token too.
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
			if natsperm.Decide(c.SubjectPermissions, bus.SubjectUse{Publish: true, Subject: subject}).Allowed {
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

// canCallAPIWithFilter reports whether the client can get at the messages on subject through a JetStream API call that
// takes a subject filter at the end of its own subject, such as DIRECT.GET.ORDERS.orders.new. endpoint is the part
// before the filter.
func (c client) canCallAPIWithFilter(endpoint, subject string) Verdict {
	if c.canCallAPI(endpoint+"."+subject) == Yes {
		return Yes
	}

	// The client may not ask for orders.new itself. But it might ask for a wildcard that includes it, such as orders.*,
	// which a deny for orders.new doesn't block. That takes two things: its allow list covers the request, leaving the
	// denies aside, and it may call the endpoint with some filter at all.
	overlapsAllowList := len(sampleSubjects(c.Publish, apiPrefix+endpoint+"."+subject)) > 0

	// Verdicts are ordered No < Possibly < Yes. So this is Possibly if both conditions hold, and otherwise No.
	return min(Possibly, yesIf(overlapsAllowList), c.canCallAPI(endpoint+".>"))
}

// canReceive reports whether the client can receive messages on any subject that matches filter, either by subscribing
// to that subject or through a wider subscription.
func (c client) canReceive(filter string) (v Verdict) {
	for _, subject := range sampleSubjects(c.Subscribe, filter) {
		isDelivered := func(strictWildcards bool) bool {
			decision := natsperm.DecideIn(c.SubjectPermissions, bus.AppAccountInfo{StrictWildcards: strictWildcards}, bus.SubjectUse{Subject: subject})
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

// withoutAPIOrInboxes returns a copy of c without access to replies and API calls, which streams don't ordinarily store.
func (c client) withoutAPIOrInboxes() client {
	return c.withDenied("$JS.>", "$SRV.>", "_INBOX.>", protocol.ShareReplies)
}

// inboxPrefix returns an inbox prefix that the client can use, or "" if it has none. It prefers the client's own.
func (c client) inboxPrefix() string {
	for _, pattern := range slices.Concat([]string{c.ownInbox, "_INBOX.>"}, c.Subscribe.Allow) {
		prefix, hasTailWildcard := strings.CutSuffix(pattern, ".>")
		isInbox := hasTailWildcard && strings.HasPrefix(prefix, "_INBOX") && !strings.ContainsAny(prefix, "* ")

		// Try a typical reply subscription under this prefix.
		if isInbox && natsperm.Decide(c.SubjectPermissions, bus.SubjectUse{Subject: prefix + "." + anyToken + ".*"}).Allowed {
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
	return min(Possibly, max(c.canReceive(">"), yesIf(c.hasOtherInbox)))
}

// canOverhearReplies reports whether the client can subscribe to the replies that are sent to other clients. Those
// contain the messages that the others fetch from streams.
func (c client) canOverhearReplies() Verdict {
	// A standard reply subject is _INBOX followed by two random tokens. anyToken is a literal token that no permission
	// mentions, so it stands for a random one. A client that can receive such a subject can overhear for certain.
	const replySuffix = "." + anyToken + "." + anyToken
	if c.canReceive("_INBOX"+replySuffix) == Yes {
		return Yes
	}

	// Otherwise it depends on which inboxes the others use. The answer is Possibly if any of these holds:
	//   - The client can receive some _INBOX subject, even when its own inbox is excluded (withDenied).
	//   - The client can receive replies under an arbitrary custom prefix.
	//   - The client can receive the replies to another account, which may fetch from a shared consumer.
	//
	// Verdicts are ordered No < Possibly < Yes, so max picks the best of the three, and min caps that at Possibly.
	return min(Possibly, max(c.withDenied(c.ownInbox).canReceive("_INBOX.>"), c.canReceive(anyToken+replySuffix), c.canReceive(protocol.ShareReplies)))
}

// canRespond reports whether the client can publish to a subject just because a request has it as its reply subject.
func (c client) canRespond() Verdict {
	return min(Possibly, yesIf(!c.Responses.IsZero()), c.canReceive(">"))
}

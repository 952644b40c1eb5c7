package grantcheck

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// anyToken stands for a subject token that no permission mentions. Permissions can't contain these braces.
const anyToken = "{any}"

// client answers questions about the subject permissions of one grant.
type client struct {
	bus.SubjectPermissions
	ownInbox        string // a pattern
	strictWildcards bool   // see bus.AppAccountInfo
}

func newClient(rights bus.AccountRights, user bus.Handle, strictWildcards bool) client {
	c := client{rights.CredentialPermissions(), "_INBOX." + string(user) + ".>", strictWildcards}
	if rights.Inbox != "" {
		c.ownInbox = rights.Inboxes()
	}
	return c
}

// allowedSubjects returns the allow list without queue groups.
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

// widen replaces a final * with >. Wherever the server compares a client's wildcards as text, * matches >.
func widen(pattern string) string {
	if start, ok := strings.CutSuffix(pattern, "*"); ok {
		return start + ">"
	}
	return pattern
}

// sampleSubjects returns literal subjects that match filter. If p allows any subject in filter, it allows one of these:
// a deny rule that matches anyToken matches every other token too, so only the length has to vary.
func sampleSubjects(p bus.SubjectPatterns, filter string) (samples []string) {
	longest := 0
	for _, pattern := range p.Deny {
		longest = max(longest, strings.Count(pattern, ".")+1)
	}
	for _, pattern := range allowedSubjects(p) {
		both, ok := wildcard.Intersect(widen(pattern), filter)
		if !ok {
			continue
		}
		tokens := strings.Split(both, ".")
		isOpen := tokens[len(tokens)-1] == ">"
		for i, token := range tokens {
			if token == "*" || token == ">" {
				tokens[i] = anyToken
			}
		}
		samples = append(samples, strings.Join(tokens, "."))
		for isOpen && len(tokens) <= longest {
			tokens = append(tokens, anyToken)
			samples = append(samples, strings.Join(tokens, "."))
		}
	}
	return samples
}

// publishes tells whether the client can publish to any subject that matches one of the filters.
func (c client) publishes(filters ...string) Verdict {
	for _, filter := range filters {
		for _, subject := range sampleSubjects(c.Publish, filter) {
			if c.Decide(bus.SubjectUse{Publish: true, Subject: subject}).Allowed {
				return Yes
			}
		}
	}
	return No
}

// calls is publishes for subjects of the JetStream API.
func (c client) calls(endpoints ...string) (v Verdict) {
	for _, endpoint := range endpoints {
		v = max(v, c.publishes(apiPrefix+endpoint))
	}
	return v
}

// callsWithFilter is calls for an endpoint that is followed by a subject filter. A client that may not ask for subject itself
// may still be able to ask for a wildcard that includes it.
func (c client) callsWithFilter(endpoint, subject string) Verdict {
	if c.calls(endpoint+"."+subject) == Yes {
		return Yes
	}
	isNear := len(sampleSubjects(c.Publish, apiPrefix+endpoint+"."+subject)) > 0
	return min(Possibly, yesIf(isNear), c.calls(endpoint+".>"))
}

// receives tells whether some subscription of the client gets messages on a subject that matches filter.
func (c client) receives(filter string) (v Verdict) {
	for _, subject := range sampleSubjects(c.Subscribe, filter) {
		arrives := func(strictWildcards bool) bool {
			d := c.DecideIn(bus.AppAccountInfo{StrictWildcards: strictWildcards}, bus.SubjectUse{Subject: subject})
			return d.Allowed || d.ReceivedThrough != ""
		}
		if arrives(true) {
			return Yes
		}
		if !c.strictWildcards && arrives(false) {
			v = Possibly
		}
	}
	return v
}

// without returns a client that can't use these subjects in either direction.
func (c client) without(patterns ...string) client {
	c.Publish.Deny = slices.Concat(c.Publish.Deny, patterns)
	c.Subscribe.Deny = slices.Concat(c.Subscribe.Deny, patterns)
	return c
}

// onDataSubjects leaves out replies and API calls, which streams don't ordinarily store.
func (c client) onDataSubjects() client {
	return c.without("$JS.>", "$SRV.>", "_INBOX.>", bus.ShareReplies)
}

// inboxPrefix returns an inbox prefix that the client can use, or "" if it has none. It prefers the client's own.
func (c client) inboxPrefix() string {
	for _, pattern := range slices.Concat([]string{c.ownInbox, "_INBOX.>"}, c.Subscribe.Allow) {
		prefix, isOpen := strings.CutSuffix(pattern, ".>")
		isInbox := isOpen && strings.HasPrefix(prefix, "_INBOX") && !strings.ContainsAny(prefix, "* ")
		if isInbox && c.Decide(bus.SubjectUse{Subject: prefix + "." + anyToken + ".*"}).Allowed {
			return prefix
		}
	}
	return ""
}

// getsReplies tells whether the client can receive replies. Without an inbox, it could use any subject that it can subscribe to.
func (c client) getsReplies() Verdict {
	if c.inboxPrefix() != "" {
		return Yes
	}
	return min(Possibly, c.receives(">"))
}

// overhearsReplies tells whether the client can receive the replies to other clients, which contain the messages they fetch.
func (c client) overhearsReplies() Verdict {
	const request = "." + anyToken + "." + anyToken
	if c.receives("_INBOX"+request) == Yes {
		return Yes
	}
	return min(Possibly, max(c.without(c.ownInbox).receives("_INBOX.>"), c.receives(anyToken+request)))
}

// responds tells whether the client can publish to a subject just because a request has it as its reply subject.
func (c client) responds() Verdict {
	return min(Possibly, yesIf(!c.Responses.IsZero()), c.receives(">"))
}

package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// maxResponseTime is the longest expiry that a grant's response permission can have.
const maxResponseTime = 365 * 24 * time.Hour

// planRights converts an application's old permissions into program.Rights, the permissions of its unibus grant, and
// reports the differences. It adds a finding and returns false if no grant can express them.
func (p *planner) planRights(a *Account, program *Program) bool {
	old := program.old.Permissions
	rights := bus.AccountRights{Mode: bus.AccountPatterns}
	rights.Publish = p.convertPatterns(program, old.Publish, "publish")
	rights.Subscribe = p.convertPatterns(program, old.Subscribe, "subscribe")
	if r := old.Responses; r != nil {
		// Clamp the old limits to what a grant can store. A Max of -1 means no limit.
		rights.Responses = bus.NewResponses(int(max(min(r.Max, math.MaxInt32), -1)), min(r.Expires, maxResponseTime))
	}

	// A user without any restrictions gets full access.
	if rights.Publish.IsZero() && rights.Subscribe.IsZero() && rights.Responses.IsZero() {
		rights.Mode = bus.AccountFull
	}

	if err := bus.ValidateAccountAccess([]bus.AccountAccess{{Account: a.Name, AccountRights: rights}}); err != nil {
		p.addFinding(Finding{
			Kind: CannotMove, At: []string{program.old.At}, Who: []string{a.OldName + "/" + describeOldUser(program.old)},
			What:    fmt.Sprintf("A user is left out, because no grant can hold their permissions: %v.", err),
			Instead: "Add them to access.yaml with fewer patterns.",
		})
		return false
	}

	program.Rights = rights
	p.reportTrailingStars(a, program)
	p.reportStricterDenies(program)
	return true
}

// convertPatterns converts an application's old NATS permissions into the patterns of a unibus grant. direction is
// "publish" or "subscribe". A grant can't express every pattern, such as a very long one. The result then allows less
// than before, never more, and a finding reports that.
func (p *planner) convertPatterns(app *Program, old bus.SubjectPatterns, direction string) (converted bus.SubjectPatterns) {
	report := func(subjects, format string, args ...any) {
		p.addFinding(Finding{
			Kind: FewerRights, At: []string{app.old.At}, Who: []string{string(app.Handle)}, Subjects: []string{subjects},
			What:    fmt.Sprintf(format, args...),
			Instead: "A grant's pattern has up to 128 characters of ASCII, and * only as a whole token. Write one that fits into access.yaml.",
		})
	}

	// Drop the allowed patterns that a grant can't express.
	for _, pattern := range old.Allow {
		pattern = normalizePattern(pattern)
		subject, queue, _ := strings.Cut(pattern, " ")
		if fitsGrant(pattern, direction) {
			converted.Allow = append(converted.Allow, pattern)
			continue
		}

		report(p.widen(subject), "A grant cannot allow to %s %q, so that pattern is left out.", direction, pattern)

		// A pattern with a queue group also restricts. With the allow list "orders.>" and "orders.new workers", workers
		// is the only queue group that may subscribe to orders.new. Dropping the second pattern would admit all groups.
		// So deny them all instead, with "orders.new >", in which ">" stands for any group.
		if queue != "" && direction == "subscribe" {
			converted.Deny = append(converted.Deny, p.widen(subject)+" >")
		}
	}
	if len(old.Allow) > 0 && len(converted.Allow) == 0 { // an empty list would allow everything
		return bus.SubjectPatterns{Deny: []string{">"}}
	}

	// Widen the denied patterns that a grant can't express.
	for _, pattern := range old.Deny {
		pattern = normalizePattern(pattern)
		if !fitsGrant(pattern, direction) {
			subject, _, _ := strings.Cut(pattern, " ")
			report(p.widen(subject), "A grant cannot deny to %s %q, so it denies %s.", direction, pattern, p.widen(subject))
			pattern = p.widen(subject)
		}
		converted.Deny = append(converted.Deny, pattern)
	}

	return bus.SubjectPatterns{Allow: withoutRepeats(converted.Allow), Deny: withoutRepeats(converted.Deny)}
}

// normalizePattern puts one space between a subject and its queue group, where nats-server accepts any white space.
func normalizePattern(pattern string) string { return strings.Join(strings.Fields(pattern), " ") }

// fitsGrant reports whether a grant can express pattern with its old meaning. direction is "publish" or "subscribe".
func fitsGrant(pattern, direction string) bool {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{pattern}}}
	if direction == "publish" {
		rights.Publish, rights.Subscribe = rights.Subscribe, rights.Publish
	}
	return rights.Validate() == nil && !strings.Contains(pattern, bus.HandlePlaceholder) // the old server took {handle} as plain text
}

// widenToFit returns a pattern that is valid in a unibus grant, and that matches at least the subjects that subject
// matches. Invalid tokens become "*".
func widenToFit(subject string) string {
	// Any further tokens stay in the last one, which the second loop removes.
	const moreThanFit = 66 // a pattern has at most 128 characters
	tokens := strings.SplitN(subject, ".", moreThanFit)
	for i, token := range tokens {
		isMisplaced := token == ">" && i < len(tokens)-1
		if isMisplaced || !fitsGrant(token, "publish") {
			tokens[i] = "*"
		}
	}

	// While the pattern is too long, replace its last two tokens with ">", which shortens it by one token each time.
	for !fitsGrant(strings.Join(tokens, "."), "publish") {
		tokens = append(tokens[:len(tokens)-2], ">")
	}
	return strings.Join(tokens, ".")
}

// isOldServerAtLeast reports whether the old server is known to have this version or a later one.
func (p *planner) isOldServerAtLeast(major, minor, patch int) bool {
	var old [3]int
	_, _ = fmt.Sscanf(p.OldVersion, "%d.%d.%d", &old[0], &old[1], &old[2]) // an unknown version counts as the oldest
	return slices.Compare(old[:], []int{major, minor, patch}) >= 0
}

// reportTrailingStars adds a finding for each of the application's allowed subscribe patterns that ends in "*". Up to
// nats-server 2.15.3, a pattern such as "a.*" also allows a subscription to "a.>". The server that unibus ships rejects
// that subscription, so the application wouldn't even get the messages that match "a.*".
func (p *planner) reportTrailingStars(a *Account, program *Program) {
	if p.isOldServerAtLeast(2, 15, 4) {
		return
	}

	permissions := bus.SubjectPermissions{Subscribe: program.Rights.Subscribe}
	for _, pattern := range permissions.Subscribe.Allow {
		subject, queue, _ := strings.Cut(pattern, " ")

		// A subscription is affected if older servers allow it under this pattern, but newer ones reject it.
		isNoLongerAllowed := func(subscription string) bool {
			decision := natsperm.Decide(permissions, bus.SubjectUse{Subject: subscription, Queue: queue})
			return wildcard.Matches(subject, subscription) && decision.Allowed && decision.NewerServersDiffer
		}

		prefix, endsInStar := strings.CutSuffix(subject, "*")
		fullWildcard := prefix + ">"
		if !endsInStar || !isNoLongerAllowed(fullWildcard) {
			continue
		}

		// Give more specific advice if the application has such a subscription at the moment.
		advice := fmt.Sprintf("If a program has it, subscribe to %s, or allow %s in access.yaml.", subject, fullWildcard)
		for _, c := range a.connectionsOf(program.old) {
			if i := slices.IndexFunc(c.Subscriptions, isNoLongerAllowed); i >= 0 {
				advice = fmt.Sprintf("The program has this subscription now: allow %s in access.yaml.", c.Subscriptions[i])
			}
		}

		p.addFinding(Finding{
			Kind: FewerRights, At: []string{program.old.At}, Who: []string{string(program.Handle)}, Subjects: []string{fullWildcard},
			What: fmt.Sprintf("With the pattern %s, older servers also accept a subscription to %s. "+
				"nats-server 2.15.4, which unibus ships, refuses it, so it gets no message at all.", pattern, fullWildcard),
			Instead: advice,
		})
	}
}

// reportStricterDenies warns that an application may stop receiving messages that it was never meant to get. Old
// servers didn't fully enforce denied subscribe patterns. For example, with "a.*" denied, nats-server 2.9 still
// delivers a.b to a subscription to "*.b". It also delivers to a wildcard subscription in a denied queue group. unibus
// does neither.
func (p *planner) reportStricterDenies(program *Program) {
	if p.isOldServerAtLeast(2, 15, 0) {
		return
	}

	// allowOnly is the application's permissions without the denies.
	allowOnly := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: program.Rights.Subscribe.Allow}}
	for _, deny := range program.old.Permissions.Subscribe.Deny {
		subject, _, _ := strings.Cut(normalizePattern(deny), " ")

		// Report a deny if all of these hold:
		//   - It isn't ">", which leaves no subscription that could get around it.
		//   - It has a wildcard (* or >), or a queue group, which follows a space or tab.
		//   - The allow list covers some of its subjects, so that the deny makes a difference.
		if deny != ">" && strings.ContainsAny(deny, "*> \t") && maySubscribe(allowOnly, subject) {
			p.addFinding(Finding{
				Kind: FewerRights, At: []string{program.old.At}, Who: []string{string(program.Handle)}, Subjects: []string{subject},
				What: "Older servers, such as 2.9, deliver some subjects that a pattern with wildcards or a queue group denies. " +
					"unibus delivers none of them.",
				Instead: "If a program has lived on such messages, narrow its denies in access.yaml.",
			})
		}
	}
}

// mayPublish reports whether rights allow publishing to at least some of the subjects that pattern matches.
func mayPublish(rights bus.AccountRights, pattern string) bool {
	publish, _ := rights.Permissions()
	return allowsSome(publish.Allow, publish.Deny, pattern)
}

// maySubscribe reports whether rights allow subscribing to at least some of the subjects that pattern matches.
func maySubscribe(rights bus.AccountRights, pattern string) bool {
	_, subscribe := rights.Permissions()
	return allowsSome(subscribe.Allow, subscribe.Deny, pattern)
}

// allowsSome reports whether some of the subjects that pattern matches are allowed and not denied.
func allowsSome(allowed, denied []string, pattern string) bool {
	if len(allowed) == 0 {
		allowed = []string{">"} // an empty list allows everything
	}
	return slices.ContainsFunc(allowed, func(allow string) bool {
		subject, _, _ := strings.Cut(allow, " ") // drop the queue group
		overlap, overlaps := wildcard.Intersect(subject, pattern)
		return overlaps && !slices.ContainsFunc(denied, func(deny string) bool { return wildcard.Covers(deny, overlap) })
	})
}

// streamsStoring returns labels for the account's streams that store any of the subjects that pattern matches.
func (a *Account) streamsStoring(pattern string) (names []string) {
	for _, s := range a.streams {
		if slices.ContainsFunc(s.Config.Subjects, func(subject string) bool { return wildcard.Overlaps(subject, pattern) }) {
			names = append(names, a.streamLabel(s))
		}
	}
	return names
}

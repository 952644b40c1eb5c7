package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// maxResponseTime is the longest that a grant can name.
const maxResponseTime = 365 * 24 * time.Hour

// planRights gives a program its old permissions as a grant. It returns false if no grant can hold them.
func (p *planner) planRights(a *Account, program *Program) bool {
	old := program.old.Permissions
	rights := bus.AccountRights{Mode: bus.AccountPatterns}
	rights.Publish = p.carryPatterns(program, old.Publish, "publish")
	rights.Subscribe = p.carryPatterns(program, old.Subscribe, "subscribe")
	if r := old.Responses; r != nil {
		rights.Responses = bus.NewResponses(int(max(min(r.Max, math.MaxInt32), -1)), min(r.Expires, maxResponseTime))
	}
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
	p.explainStars(a, program)
	p.explainStricterDenies(program)
	return true
}

// carryPatterns returns the patterns of one direction for a grant. Where a grant cannot have a pattern, it allows less.
func (p *planner) carryPatterns(program *Program, old bus.SubjectPatterns, direction string) (carried bus.SubjectPatterns) {
	explain := func(subjects, format string, args ...any) {
		p.addFinding(Finding{
			Kind: FewerRights, At: []string{program.old.At}, Who: []string{string(program.Handle)}, Subjects: []string{subjects},
			What:    fmt.Sprintf(format, args...),
			Instead: "A grant's pattern has up to 128 characters of ASCII, and * only as a whole token. Write one that fits into access.yaml.",
		})
	}
	for _, pattern := range old.Allow {
		pattern = normalizePattern(pattern)
		subject, queue, _ := strings.Cut(pattern, " ")
		if fitsGrant(pattern, direction) {
			carried.Allow = append(carried.Allow, pattern)
			continue
		}
		explain(widenToFit(subject), "A grant cannot allow to %s %q, so that pattern is left out.", direction, pattern)
		if queue != "" && direction == "subscribe" { // the dropped pattern kept other queue groups out, so deny them
			carried.Deny = append(carried.Deny, widenToFit(subject)+" >")
		}
	}
	if len(old.Allow) > 0 && len(carried.Allow) == 0 { // an empty list would allow everything
		return bus.SubjectPatterns{Deny: []string{">"}}
	}
	for _, pattern := range old.Deny {
		pattern = normalizePattern(pattern)
		if !fitsGrant(pattern, direction) {
			subject, _, _ := strings.Cut(pattern, " ")
			explain(widenToFit(subject), "A grant cannot deny to %s %q, so it denies %s.", direction, pattern, widenToFit(subject))
			pattern = widenToFit(subject)
		}
		carried.Deny = append(carried.Deny, pattern)
	}
	return bus.SubjectPatterns{Allow: withoutRepeats(carried.Allow), Deny: withoutRepeats(carried.Deny)}
}

// normalizePattern puts one space between a subject and its queue group, where nats-server accepts any white space.
func normalizePattern(pattern string) string { return strings.Join(strings.Fields(pattern), " ") }

func fitsGrant(pattern, direction string) bool {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{pattern}}}
	if direction == "publish" {
		rights.Publish, rights.Subscribe = rights.Subscribe, rights.Publish
	}
	return rights.Validate() == nil && !strings.Contains(pattern, bus.HandlePlaceholder) // the old server took {handle} as plain text
}

// widenToFit returns a pattern that a grant can have, and that matches all that subject does.
func widenToFit(subject string) string {
	tokens := strings.Split(subject, ".")
	for i, token := range tokens {
		isMisplaced := token == ">" && i < len(tokens)-1
		if isMisplaced || !fitsGrant(token, "publish") {
			tokens[i] = "*"
		}
	}
	for !fitsGrant(strings.Join(tokens, "."), "publish") { // it is too long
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

// explainStars names the patterns that end in *. Up to nats-server 2.15.3 they also allow a subscription that ends in >. The server
// of a release refuses it, so the program then lacks even the subjects that its pattern names.
func (p *planner) explainStars(a *Account, program *Program) {
	if p.isOldServerAtLeast(2, 15, 4) {
		return
	}
	permissions := bus.SubjectPermissions{Subscribe: program.Rights.Subscribe}
	for _, pattern := range permissions.Subscribe.Allow {
		subject, queue, _ := strings.Cut(pattern, " ")
		isLost := func(subscription string) bool {
			d := permissions.Decide(bus.SubjectUse{Subject: subscription, Queue: queue})
			return wildcard.Matches(subject, subscription) && d.Allowed && d.NewerServersDiffer
		}
		prefix, endsInStar := strings.CutSuffix(subject, "*")
		widest := prefix + ">"
		if !endsInStar || !isLost(widest) {
			continue
		}
		instead := fmt.Sprintf("If a program has it, subscribe to %s, or allow %s in access.yaml.", subject, widest)
		for _, c := range a.connectionsOf(program.old) {
			if i := slices.IndexFunc(c.Subscriptions, isLost); i >= 0 {
				instead = fmt.Sprintf("The program has this subscription now: allow %s in access.yaml.", c.Subscriptions[i])
			}
		}
		p.addFinding(Finding{
			Kind: FewerRights, At: []string{program.old.At}, Who: []string{string(program.Handle)}, Subjects: []string{widest},
			What: fmt.Sprintf("With the pattern %s, older servers also accept a subscription to %s. "+
				"nats-server 2.15.4, which unibus ships, refuses it, so it gets no message at all.", pattern, widest),
			Instead: instead,
		})
	}
}

// explainStricterDenies names the denies that an older server has not always enforced: nats-server 2.9 delivers their subjects to a
// subscription that overlaps the pattern only in part, and to a subscription with wildcards in a denied queue group.
func (p *planner) explainStricterDenies(program *Program) {
	if p.isOldServerAtLeast(2, 15, 0) {
		return
	}
	allowed := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: program.Rights.Subscribe.Allow}}
	for _, deny := range program.old.Permissions.Subscribe.Deny {
		subject, _, _ := strings.Cut(normalizePattern(deny), " ")
		if deny != ">" && strings.ContainsAny(deny, "*> \t") && mayUse(allowed, false, subject) {
			p.addFinding(Finding{
				Kind: FewerRights, At: []string{program.old.At}, Who: []string{string(program.Handle)}, Subjects: []string{subject},
				What: "Older servers, such as 2.9, deliver some subjects that a pattern with wildcards or a queue group denies. " +
					"unibus delivers none of them.",
				Instead: "If a program has lived on such messages, narrow its denies in access.yaml.",
			})
		}
	}
}

// mayUse reports whether rights allow to publish, or to subscribe, on some of the subjects that pattern matches.
func mayUse(rights bus.AccountRights, isPublishing bool, pattern string) bool {
	publish, patterns := rights.Permissions()
	if isPublishing {
		patterns = publish
	}
	allowed := patterns.Allow
	if len(allowed) == 0 {
		allowed = []string{">"}
	}
	return slices.ContainsFunc(allowed, func(allow string) bool {
		subject, _, _ := strings.Cut(allow, " ")
		both, overlaps := wildcard.Intersect(subject, pattern)
		return overlaps && !slices.ContainsFunc(patterns.Deny, func(deny string) bool { return wildcard.Covers(deny, both) })
	})
}

// storing returns the account's streams that store some of the subjects that pattern matches.
func (a *Account) storing(pattern string) (names []string) {
	for _, s := range a.streams {
		if slices.ContainsFunc(s.Config.Subjects, func(subject string) bool { return wildcard.Overlaps(subject, pattern) }) {
			names = append(names, a.nameStream(s))
		}
	}
	return names
}

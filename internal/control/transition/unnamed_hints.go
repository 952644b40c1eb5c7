package transition

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file works out what an admin may have meant by a grant request that gives unnamed access. Each guess is tried on
// the user's record, and only those that would be accepted are suggested.

// suggestedDuration is how long a suggested temporary grant lasts.
const (
	suggestedDuration     = 8 * time.Hour
	suggestedDurationFlag = "8h"
)

// An alternative is one thing that an admin may have meant.
type alternative struct {
	purpose string          // such as "to allow nothing else"
	request bus.GrantChange // as "unibusctl account grant" would send it

	lastsSuggestedDuration bool             // the request's expiry is shown as a duration
	revokesFirst           bool             // the account must be revoked before the request
	grantsFirst            *bus.GrantChange // a request that must be made before it
}

// alternatives returns the acceptable requests that an admin may have meant by request, the narrowest first. u is the
// user's record, and unnamed is what request would give.
func (c Change) alternatives(u record.User, account bus.AppAccount, request bus.GrantChange, unnamed unnamedAccess) (accepted []alternative) {
	guesses := c.guessAlternatives(c.grantsOf(u, account), request, unnamed)
	for _, guess := range guesses {
		isListed := slices.ContainsFunc(accepted, func(a alternative) bool { return a.purpose == guess.purpose })
		if isListed {
			continue
		}

		// Permissions beyond the user's single sign-on groups also need to say how long they last.
		variants := []alternative{guess}
		if !c.accepts(u, account, guess) && !guess.request.Expires {
			variants = c.withOwnExpiry(guess)
		}
		for _, variant := range variants {
			if c.accepts(u, account, variant) {
				accepted = append(accepted, variant)
			}
		}
	}
	return accepted
}

// guessAlternatives returns what request may have been meant to do. Of several guesses with the same purpose, the first
// acceptable one is the simplest.
func (c Change) guessAlternatives(s grantState, request bus.GrantChange, unnamed unnamedAccess) []alternative {
	if unnamed.period == nil { // the permissions are fine, but not how long they last
		return []alternative{{purpose: "to give this access", request: request}}
	}
	if unnamed.period.From.After(c.At) && s.effective != nil && request.ExpiresAt != nil {
		return guessAfterExpiry(*s.effective, request, unnamed.period.AccountGrant)
	}

	var guesses []alternative
	guess := func(purpose string, permissions bus.GrantChange) {
		changed := request
		changed.Rights = permissions.Rights
		changed.Amend = permissions.Amend
		changed.Replace = permissions.Replace
		guesses = append(guesses, alternative{purpose: purpose, request: changed})
	}
	amendOrReplace := func(purpose string, rights bus.AccountRights) {
		guess(purpose, bus.GrantChange{Rights: &rights, Amend: true})
		guess(purpose, bus.GrantChange{Rights: &rights})
	}

	requested := *cmp.Or(request.Rights, &bus.AccountRights{Mode: bus.AccountPatterns})
	switch {
	case isNamedMode(requested):
		if requested.IsSubscribeOnly() && s.effective != nil {
			noPublishing := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{">"}}}
			guess("to only stop them from publishing", bus.GrantChange{Rights: &noPublishing, Amend: true})
		}
		former := cmp.Or(s.effective, s.lastDirect, new(fullGrant(s.account)))
		if withDenies := withDeniesOf(explicitDenies(former.AccountRights), asPatterns(requested)); !withDenies.Equal(asPatterns(requested)) {
			withDenies.Publish.Deny = slices.Compact(slices.Sorted(slices.Values(withDenies.Publish.Deny)))
			withDenies.Subscribe.Deny = slices.Compact(slices.Sorted(slices.Values(withDenies.Subscribe.Deny)))
			guess("to keep their deny rules", record.GrantExactly(withDenies))
		}
	case len(requested.Presets)+len(requested.Publish.Allow)+len(requested.Subscribe.Allow) > 0:
		amendOrReplace("to allow nothing else", onlyAllowed(requested, "" /* inbox */))
		if len(requested.Presets)+len(requested.Subscribe.Allow) == 0 && requested.Inbox == "" {
			requested.Inbox = bus.PrivateInbox
			amendOrReplace("to also allow replies", requested)
		}
	case slices.Contains(requested.Publish.Deny, ">"):
		if requested.Subscribe.IsZero() {
			guess("to only allow live messages", bus.GrantChange{Rights: new(bus.SubscribeOnlyRights())})
		}
	case !slices.Contains(requested.Subscribe.Deny, ">"): // that rule would block a read-only user's replies
		if readOnly, err := bus.ReadOnlyRightsWith(requested); err == nil {
			guess("for read-only access", bus.GrantChange{Rights: &readOnly})
		}
	}

	guess("to allow that", record.GrantExactly(unnamed.period.AccountRights))
	return guesses
}

// guessAfterExpiry returns the alternatives to request, whose expiry would make the grant later follow the current one
// sooner than planned.
func guessAfterExpiry(current record.AccountGrant, request bus.GrantChange, later record.AccountGrant) []alternative {
	if keepsRights(request) {
		rights := current.AccountRights
		if request.Rights != nil {
			rights = amendRights(rights, *request.Rights)
		}
		request.Rights = &rights
	}
	exact := record.GrantExactly(*request.Rights)
	request.Rights = exact.Rights
	request.Replace = exact.Replace
	request.Amend = false
	request.MaxConnections = cmp.Or(request.MaxConnections, &current.MaxConnections)

	laterRequest := record.GrantExactly(later.AccountRights)
	laterRequest.Expires = true
	laterRequest.ExpiresAt = later.ExpiresAt
	laterRequest.MaxConnections = &later.MaxConnections
	return []alternative{
		{purpose: "to end all their access then, which also ends their tokens now", request: request, revokesFirst: true},
		{purpose: "to allow that", request: request, grantsFirst: &laterRequest},
	}
}

// withOwnExpiry returns a temporary and a permanent variant of a.
func (c Change) withOwnExpiry(a alternative) []alternative {
	a.request.Expires = true
	temporary, permanent := a, a

	temporary.purpose += " temporarily"
	temporary.request.ExpiresAt = new(c.At.Add(suggestedDuration))
	temporary.lastsSuggestedDuration = true

	permanent.purpose += " permanently"
	return []alternative{temporary, permanent}
}

// accepts reports whether the commands of a would succeed for u.
func (c Change) accepts(u record.User, account bus.AppAccount, a alternative) bool {
	requests := []bus.GrantChange{a.request}
	if a.grantsFirst != nil {
		requests = []bus.GrantChange{*a.grantsFirst, a.request}
	}
	if a.revokesFirst {
		u = c.RevokeGrant(u, account)
	}

	for _, request := range requests {
		request.Temporary = request.ExpiresAt != nil && setsRightsOrLimit(request) // as the command sets it
		next, unnamed, err := c.tryGrant(u, account, request)
		if err != nil || unnamed != nil || request.Validate(c.At) != nil {
			return false
		}
		if direct, hasDirect := next.OwnGrant(account, c.At); hasDirect && direct.Validate() != nil {
			return false
		}
		u = next
	}
	return true
}

// commands returns the shell commands that carry out a.
func (a alternative) commands(username bus.Handle, account bus.AppAccount) string {
	var commands []string
	if a.revokesFirst {
		commands = append(commands, bus.Command("unibusctl account revoke %s %s", account, username))
	}
	if a.grantsFirst != nil {
		commands = append(commands, alternative{request: *a.grantsFirst}.commands(username, account))
	}
	commands = append(commands, bus.Command("unibusctl account grant %s %s %s", account, username, a.flags()))
	return strings.Join(commands, " && ")
}

// flags returns the flags with which "unibusctl account grant" sends a's request.
func (a alternative) flags() (flags []string) {
	request := a.request
	if request.Rights != nil {
		flags = permissionFlags(request)
	}
	if limit := request.MaxConnections; limit != nil {
		flags = append(flags, "--max-connections", formatConnectionLimit(*limit))
	}

	switch {
	case a.lastsSuggestedDuration:
		flags = append(flags, "--expires", suggestedDurationFlag)
	case request.ExpiresAt != nil || request.Expires:
		flags = append(flags, "--expires", formatExpiryFlag(request.ExpiresAt))
	}

	if request.Default {
		flags = append(flags, "--default")
	}
	if request.Delegate {
		flags = append(flags, "--delegate")
	}
	return flags
}

func formatConnectionLimit(limit bus.ConnectionLimit) string {
	if limit == 0 {
		return "unlimited"
	}
	return strconv.Itoa(int(limit))
}

// formatExpiryFlag returns the value of --expires for a grant that ends at expiresAt, or never if that is nil.
func formatExpiryFlag(expiresAt *time.Time) string {
	if expiresAt == nil {
		return "never"
	}
	return expiresAt.UTC().Format(time.RFC3339)
}

// permissionFlags returns the flags that specify request's permissions, which must be set.
func permissionFlags(request bus.GrantChange) []string {
	rights := *request.Rights
	if !isAmendment(request) {
		rights = rights.WithImplicitAllowAll() // --full stands for those patterns
	}

	flags := slices.DeleteFunc(GrantFlags(record.AccountGrant{AccountRights: rights}), func(flag string) bool { return flag == "--full" })
	if request.Replace || (!isAmendment(request) && !isNamedMode(rights) && !rights.Owner) {
		return append([]string{"--full"}, flags...)
	}
	return flags
}

// joinAlternatives returns a hint that lists each alternative's purpose, followed by the result of describe.
func joinAlternatives(alternatives []alternative, describe func(alternative) string) bus.ShellLiteral {
	var clauses []string
	for _, a := range alternatives {
		clauses = append(clauses, a.purpose+": "+describe(a))
	}
	return bus.ShellLiteral(strings.Join(clauses, "; "))
}

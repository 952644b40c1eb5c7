package bus

import (
	"slices"
	"strings"
	"time"
)

// The limits of reusable invites. MinAbsence and MaxAbsence bound InviteReuse.ReclaimAfter and InviteReuse.ExpireAbsent.
const (
	MaxReusableInviteTTL = 365 * 24 * time.Hour
	MaxInviteUses        = 100_000
	MinAbsence           = 10 * time.Second
	MaxAbsence           = 365 * 24 * time.Hour

	// maxHandlePrefix leaves room for the 8 digits of a generated handle.
	maxHandlePrefix = 24
)

// InviteReuse holds the settings of a reusable invite, with which many hosts enrol themselves.
type InviteReuse struct {
	// MaxUses is how many handles the invite creates at most. Revoking a host frees no use, and reclaiming a handle takes none.
	MaxUses int `json:"max_uses" doc:"The most hosts that can register with the invite, counted by distinct username. Revoked hosts still count. A host that takes over an existing username doesn't add to the count."`
	// Handles is the pattern of those handles: a prefix and a star, such as "web-*".
	Handles string `json:"handles" doc:"The pattern that the hosts' usernames must match: a prefix followed by a star, such as web-*."`
	// ReclaimAfter is the number of seconds that a host must have been absent before a new key can have its handle. 0 means never.
	ReclaimAfter int64 `json:"reclaim_after_seconds,omitempty" doc:"How long a host must be offline before a new host can take over its username. 0 means never."`
	// ExpireAbsent is the number of seconds of absence after which a host expires. 0 means never.
	ExpireAbsent int64 `json:"expire_absent_seconds,omitempty" doc:"How long a host can be offline before its access expires. 0 means never."`
}

// Validate checks the settings of a reusable invite: the number of uses, the username pattern, and the periods after
// which an offline host expires or can be replaced.
func (r InviteReuse) Validate() error {
	isValidPeriod := func(seconds int64) bool {
		return seconds == 0 || (int64(MinAbsence/time.Second) <= seconds && seconds <= int64(MaxAbsence/time.Second))
	}
	prefix, hasStar := strings.CutSuffix(r.Handles, "*") // Handles is the username pattern

	switch {
	case r.MaxUses < 1 || r.MaxUses > MaxInviteUses:
		return E(Invalid, "a reusable invite must have 1 to %d uses, not %d", MaxInviteUses, r.MaxUses)
	case !hasStar || !isHandle(prefix) || len(prefix) > maxHandlePrefix:
		return E(Invalid, "invalid username pattern %s: it must be a prefix of 1 to %d characters followed by *, such as web-*",
			QuoteInput(r.Handles), maxHandlePrefix)
	// Test the prefix by checking a sample username that matches the pattern.
	case CheckReservedHandle(Handle(prefix+"0"), false /* byOps */) != nil:
		return E(Invalid, "invalid username pattern %s: it matches names that are reserved for unibus itself", r.Handles)
	case !isValidPeriod(r.ReclaimAfter) || !isValidPeriod(r.ExpireAbsent):
		return E(Invalid, "the period after which an offline host expires or gives up its username must be 10s to 365d")
	case r.ExpireAbsent != 0 && r.ReclaimAfter > r.ExpireAbsent:
		return E(Invalid,
			"the wait before an offline host's username can be reclaimed must not be longer than the wait before that host expires")
	}
	return nil
}

// Matches reports whether h is a valid handle that matches the pattern r.Handles.
func (r InviteReuse) Matches(h Handle) bool {
	prefix := strings.TrimSuffix(r.Handles, "*")
	return isHandle(string(h)) && len(h) > len(prefix) && strings.HasPrefix(string(h), prefix)
}

// validateReusable checks the additional rules for an invite that many hosts can use. Every such host holds the
// invite's token, so the invite must grant no power over other users.
func (i NewInvite) validateReusable() error {
	switch {
	case i.Role != Member:
		return E(Invalid, "a reusable invite can only create users with the member role")
	case i.Handle != "":
		return E(Invalid, "a reusable invite needs a pattern for usernames, such as web-*, instead of a single username")
	case i.TTL != 0 && (i.TTL < MinInviteTTL || i.TTL > MaxReusableInviteTTL):
		return E(Invalid, "a reusable invite must be valid for 1m to 365d, not %s", BriefDuration(i.TTL))
	}

	for _, r := range i.Rooms {
		if r.Role == Owner {
			return E(Invalid, "a reusable invite cannot make owners of room %s: each host could remove the others", r.Room)
		}
	}
	for _, a := range i.Accounts {
		if a.Owner {
			return E(Invalid, "a reusable invite cannot make owners of account %s: each host could remove the others", a.Account)
		}
	}
	return i.Reusable.Validate()
}

// validateAccounts checks the application accounts that the invite grants. A default account must be one of them, and
// can't be combined with rooms.
func (i NewInvite) validateAccounts() error {
	isDefault := func(a AccountAccess) bool { return a.Account == i.DefaultAccount }
	switch {
	case i.DefaultAccount != "" && !slices.ContainsFunc(i.Accounts, isDefault):
		return E(Invalid, "an invite's default account must be one of the accounts that it gives access to")
	case i.DefaultAccount != "" && len(i.Rooms) > 0:
		return E(Invalid, "a user cannot have both rooms and a default account")
	}
	return ValidateAccountAccess(i.Accounts)
}

// InviteRenewal says what changes when a reusable invite gets a new token.
type InviteRenewal struct {
	TTL     time.Duration // how long the new token is valid; 0 means DefaultInviteTTL
	MaxUses int           // the new InviteReuse.MaxUses, which includes the uses so far; 0 keeps it
}

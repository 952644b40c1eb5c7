package expiry

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// describe returns a sentence that says when subject expires or has expired.
func describe(subject string, expiresAt, now time.Time) string {
	when := expiresAt.UTC().Format("2006-01-02 at 15:04 UTC")
	if !expiresAt.After(now) {
		return fmt.Sprintf("%s expired on %s.", subject, when)
	}
	return fmt.Sprintf("%s expires in %s, on %s.", subject, formatTimeLeft(expiresAt.Sub(now)), when)
}

// formatTimeLeft formats d in one unit. It rounds down, so that it never promises more time than there is.
func formatTimeLeft(d time.Duration) string {
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	}
	return fmt.Sprintf("%d s", d/time.Second)
}

func describeToken(u record.User, t record.LoginToken) string {
	name := t.ID
	if t.Name != "" {
		name += " (" + t.Name + ")"
	}
	if t.Account == "" {
		return fmt.Sprintf("Token %s of %s for the rooms", name, u.Handle)
	}
	return fmt.Sprintf("Token %s of %s for account %s", name, u.Handle, t.Account)
}

// replaceTokenCommand returns the command that the operator should run next to replace u's expiring token t, which must
// have an expiry.
func replaceTokenCommand(u record.User, t record.LoginToken, now time.Time) string {
	// If a replacement exists, which is a newer, valid token of the same kind that lasts clearly longer, suggest
	// revoking t. Only that clears the warning, because having a replacement doesn't show that every instance of the
	// application uses it.
	for _, other := range u.LoginTokens() {
		lastsLonger := other.ExpiresAt == nil || other.ExpiresAt.Sub(*t.ExpiresAt) > minNotice
		isNewer := other.Account == t.Account && other.Leaf == t.Leaf && other.CreatedAt.After(t.CreatedAt)
		if isNewer && lastsLonger && u.TokenEnd(other, now) == "" {
			return bus.Command("unibusctl token revoke %s, once its program has a newer token", t.ID)
		}
	}

	switch {
	case t.Leaf:
		return bus.Command("unibusctl token rotate %s --expires never --out DIR", t.ID)
	case !u.Kind().IsMachine(): // a person must rotate their own token
		return bus.Command("unibusctl token rotate %s, as %s", t.ID, u.Handle)
	}
	return bus.Command("unibusctl token rotate %s --expires never", t.ID)
}

package backup

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/rescue"
)

// This file finds the login tokens that a restore would revive although someone who has left may know them. They may
// have been replaced and revoked since the backup, for exactly that reason.

// KnownTokens returns the login tokens that a restore with o would revive, and that are known to a user who has left. A
// user has left if they are in o.Revoked, or have no access according to the backup or to current. current holds the
// running cluster's records, if they are available.
func (r *Restorable) KnownTokens(o Options, now time.Time, current ...access.State) (known []rescue.RestoredToken) {
	if !o.ReviveTokens.All && len(o.ReviveTokens.IDs) == 0 {
		return nil
	}

	saved := r.snap.Users()
	revokedKeys, _ := resolveRevokedKeys(r.snap, o.Revoked) // CheckUsersExist reports unknown names
	knownToRevoked := whoKnowsTokens(saved, func(p access.Person) bool { return slices.ContainsFunc(revokedKeys, p.HasKey) })
	knownToInactive := whoKnowsTokens(saved, func(p access.Person) bool {
		return !p.ActiveAt(saved.Now) || slices.ContainsFunc(current, func(s access.State) bool { return hasLeft(s, p.Key, now) })
	})

	for _, t := range r.LoginTokens(o.Revoked, now) {
		// Reviving all tokens leaves out those that the users in o.Revoked know.
		t.Revived = slices.Contains(o.ReviveTokens.IDs, t.ID) || (o.ReviveTokens.All && knownToRevoked[t.ID] == "")
		t.KnownTo = cmp.Or(knownToRevoked[t.ID], knownToInactive[t.ID])
		if t.Revived && t.KnownTo != "" {
			known = append(known, t)
		}
	}
	return known
}

// DescribeKnownToken returns the warning about reviving a token that t.KnownTo, who has left, may know.
func DescribeKnownToken(t rescue.RestoredToken) string {
	return fmt.Sprintf("--revive-tokens selects login token %s of %s. It is known to %s, who has lost access. If you have replaced that "+
		"token, select only the others by ID, or revoke it afterwards: %s", t.ID, t.Handle, t.KnownTo, bus.Command("unibusctl token revoke %s", t.ID))
}

// hasLeft reports whether the records have the user with key k, and that user has no access with any key.
func hasLeft(records access.State, k bus.UserKey, now time.Time) bool {
	_, _, exists := records.User(k)
	return exists && !records.Person(k).ActiveAt(now)
}

// whoKnowsTokens returns, by token ID, a user who may know that login token and for whom isSelected returns true.
func whoKnowsTokens(records access.State, isSelected func(access.Person) bool) map[string]bus.Handle {
	// Only someone who has created a token or a user can know another user's token.
	creators := map[string]bool{}
	for _, u := range records.Users() {
		creators[u.CreatedBy] = true
		for _, t := range u.LoginTokens() {
			if t.CreatedBy != u.Key.NKey() {
				creators[t.CreatedBy] = true
			}
		}
	}

	knownTo := map[string]bus.Handle{}
	for _, u := range records.Users() {
		if !creators[u.Key.NKey()] {
			continue
		}
		if person := records.Person(u.Key); isSelected(person) {
			for _, t := range access.SeenBy(records, person.Key).Tokens {
				knownTo[t.ID] = person.Handle
			}
		}
	}
	return knownTo
}

// markKnownTokens sets KnownTo in each of tokens that is among known.
func markKnownTokens(tokens, known []rescue.RestoredToken) {
	knownTo := map[string]bus.Handle{}
	for _, k := range known {
		knownTo[k.ID] = k.KnownTo
	}
	for i, t := range tokens {
		tokens[i].KnownTo = cmp.Or(knownTo[t.ID], t.KnownTo)
	}
}

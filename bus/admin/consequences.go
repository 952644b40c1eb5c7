package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// This file uses bus.ConsequencesOf to describe the changes that Live makes, for their results and for the audit log.

// UserAccess returns a user's current access, and the credentials of others that they have created or seen.
func (l *Live) UserAccess(ctx context.Context, user string) (bus.UserAccess, error) {
	state := l.View.State()
	u, _, err := state.Find(user)
	if err != nil {
		return bus.UserAccess{}, err
	}

	userAccess := access.UserAccess(state, u)
	userAccess.Seen = access.SeenBy(state, u.Key)
	userAccess.Seen.Invites, err = l.Store.InvitesSeenBy(ctx, state, u.Key)
	return userAccess, err
}

// actionsWithConsequences lists the actions whose result has bus.Change.Consequences.
var actionsWithConsequences = []string{UserSet, UserSuspend, UserRevoke, UserRotate, AccountGrant, AccountRevoke, TokenRevoke}

// recordChange calls do to make a change, and writes audit entries before and after it. For one of
// actionsWithConsequences, it also works out what the user has gained and lost, and adds that to the result and to the
// second audit entry. account is empty unless the change concerns one application account.
func (l *Live) recordChange(
	ctx context.Context, action string, entry bus.AuditEntry, account bus.AppAccount, do func() (change.Result, error),
) (bus.Change, error) {
	return l.record(ctx, action, &entry, func() (bus.Change, error) {
		stateBefore := l.View.State()
		res, err := do()
		result, err := l.toChange(res, err)
		if err != nil || !slices.Contains(actionsWithConsequences, action) {
			return result, err
		}

		// Compare the user's access before and after, at the same instant. Time spent waiting for a dead node isn't
		// part of the change.
		stateAfter := l.View.State()
		stateAfter.Now = stateBefore.Now
		oldUser, newUser, ok := changedRecords(stateBefore, stateAfter, entry, res)
		if !ok {
			return result, nil
		}

		before, after := access.UserAccess(stateBefore, oldUser), access.UserAccess(stateAfter, newUser)

		// Credentials that the user has seen may need replacing, so let the result list them.
		if l.shouldListSeenCredentials(action, oldUser, newUser, result.Already) {
			before.Seen = l.credentialsSeenBy(ctx, stateBefore, oldUser.Key, account)
		}

		// Already means that the change had been made before. In a repeated key rotation, the old key is already
		// revoked, so the new one would seem to gain everything. Give both the same status to prevent that.
		if result.Already {
			before.User.Status = after.User.Status
		}

		result.Consequences = new(bus.ConsequencesOf(before, after, stateBefore.Now))
		if action == AccountGrant {
			entry.Detail = describeGrant(after, account, *result.Consequences, stateBefore.Now)
		}
		entry.Detail = withEndedLogins(entry.Detail, result.Consequences.Ended)
		return result, nil
	})
}

// changedRecords returns the record of the audit entry's user before and after a change. ok is false if they can't be
// determined.
func changedRecords(stateBefore, stateAfter access.State, entry bus.AuditEntry, res change.Result) (oldUser, newUser bus.User, ok bool) {
	// Prefer the records in res, because the two states may also differ by another admin's change.
	if res.NewUser.Handle != "" {
		return res.OldUser, res.NewUser, true
	}

	// res has no records after a key rotation, so compare the old key's record with the new key's.
	k, _ := bus.ParseUserKey(entry.User) // no user has the zero key
	current, _, _ := stateAfter.User(k)
	if current.RotatedTo == nil {
		return oldUser, newUser, false
	}
	oldUser, _, _ = stateBefore.User(k)
	newUser, _, ok = stateAfter.User(*current.RotatedTo)
	return oldUser, newUser, ok
}

// shouldListSeenCredentials reports whether the result of a change should list the credentials of others that the
// changed user has created or seen, and that may need replacing if the user loses access. That list describes other
// users, so a member who changes their own record does not get it. isRepeated says that the change had been made
// before.
func (l *Live) shouldListSeenCredentials(action string, oldUser, newUser bus.User, isRepeated bool) bool {
	switch action {
	case UserSet: // only if the role or expiry changed; a repeat can't tell any more
		oldExpiry, newExpiry := access.FixedExpiry(oldUser), access.FixedExpiry(newUser)
		return isRepeated || oldUser.Role != newUser.Role || describeExpiry(oldExpiry) != describeExpiry(newExpiry)
	case UserRotate: // unless an ordinary member rotates their own key
		return oldUser.Key != l.caller.Key || oldUser.Role.MayInspect()
	}
	return action != AccountGrant && action != TokenRevoke // so for suspensions and revocations of a user or grant
}

// credentialsSeenBy returns the credentials whose secrets user k may know, because they created or saw them. If account
// is not empty, it returns only the credentials that give access to that application account.
func (l *Live) credentialsSeenBy(ctx context.Context, state access.State, k bus.UserKey, account bus.AppAccount) bus.Credentials {
	seen := access.SeenBy(state, k)
	// The caller has already made its change, so ignore an error here. Only single-use invites are then missing from
	// the result. Those stop working anyway when their creator loses permission.
	seen.Invites, _ = l.Store.InvitesSeenBy(ctx, state, k)
	if account == "" {
		return seen
	}

	// Keep only the credentials for the account. A machine user's key counts if that user has a grant for it or is an
	// admin.
	return bus.Credentials{
		Keys: slices.DeleteFunc(seen.Keys, func(info bus.UserInfo) bool {
			machine, _, _ := state.User(info.SignPub)
			_, isGranted := machine.GrantFor(account, state.Now)
			return !isGranted && machine.Role != bus.Admin
		}),
		Tokens:    slices.DeleteFunc(seen.Tokens, func(t bus.LoginTokenInfo) bool { return t.Account != account }),
		Workloads: slices.DeleteFunc(seen.Workloads, func(w bus.WorkloadInfo) bool { return w.Account != account }),
		Invites: slices.DeleteFunc(seen.Invites, func(i bus.InviteInfo) bool {
			return !slices.ContainsFunc(i.Accounts, func(a bus.AccountAccess) bool { return a.Account == account })
		}),
	}
}

// describeGrant returns the audit detail for a changed grant, as in "account shop, full, until TIME; wider". after is
// the user's access after the change, and consequences says how it differs from before.
func describeGrant(after bus.UserAccess, account bus.AppAccount, consequences bus.Consequences, now time.Time) string {
	words := []string{"account " + string(account), "no access"} // frozen text
	for _, grant := range after.Grants {
		if grant.Account != account {
			continue
		}
		words[1] = grant.String()
		// Add the grant's other terms, such as its expiry. ConsequencesOf lists them as what the grant adds to having
		// no access at all. Its list would also repeat each pattern, so the patterns are removed first.
		grant.AccountRights = bus.AccountRights{Mode: bus.AccountPatterns}
		for _, diff := range bus.ConsequencesOf(bus.UserAccess{}, bus.UserAccess{Grants: []bus.GrantInfo{grant}}, now).Grants {
			words = append(words, diff.Added...)
		}
	}

	// Say how the grant compares with the previous one. A first grant doesn't count as wider.
	text := strings.Join(words, ", ")
	for _, diff := range consequences.Grants {
		if diff.Before != nil && diff.Widens {
			text += "; wider"
		}
		if diff.Narrows {
			text += "; narrower"
		}
	}
	return text
}

// withEndedLogins returns the detail of an audit entry with the login tokens and workload logins that the change has
// invalidated appended.
func withEndedLogins(detail string, ended bus.Credentials) string {
	detail = withEndedTokens(detail, ended.Tokens)
	for _, w := range ended.Workloads {
		detail = strings.TrimPrefix(detail+"; ended workload login "+w.Name, "; ")
	}
	return detail
}

// withEndedTokens returns the detail of an audit entry with the IDs of the tokens that the change has invalidated
// appended. It skips the IDs that the detail contains already.
func withEndedTokens(detail string, tokens []bus.LoginTokenInfo) string {
	var ids []string
	for _, t := range tokens {
		if !strings.Contains(detail, t.ID) {
			ids = append(ids, t.ID)
		}
	}
	if len(ids) == 0 {
		return detail
	}
	return strings.TrimPrefix(detail+"; ended tokens "+strings.Join(ids, " "), "; ")
}

// describeExpiredGrants returns the audit detail for the expiry of u's grants for these application accounts. It says
// what access u still has there at now, and which login tokens and workload logins the expiry has invalidated.
func describeExpiredGrants(u bus.User, accounts []bus.AppAccount, now time.Time) string {
	text := "account " + strings.Trim(fmt.Sprint(accounts), "[]") // frozen text, such as "account shop stats"
	var ended bus.Credentials

	for _, account := range accounts {
		if g, ok := u.GrantFor(account, now); ok {
			text += fmt.Sprintf("; now in %s: %s", account, g.AccountRights)
			continue
		}

		// No access is left, so the user's logins for this account have stopped working.
		for _, t := range u.LoginTokens() {
			if wasValid := t.Ended == "" && (t.ExpiresAt == nil || t.ExpiresAt.After(now)); wasValid && t.Account == account {
				ended.Tokens = append(ended.Tokens, bus.LoginTokenInfo{ID: t.ID})
			}
		}
		for _, w := range u.WorkloadLogins() {
			if w.Ended == "" && w.Account == account {
				ended.Workloads = append(ended.Workloads, u.WorkloadInfo(w, now))
			}
		}
	}
	return withEndedLogins(text, ended)
}

package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
)

// This file uses impact.ConsequencesOf to describe the changes that Live makes, for their results and for the audit log.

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
var actionsWithConsequences = []string{audit.UserSet, audit.UserSuspend, audit.UserRevoke, audit.UserRotate, audit.AccountGrant, audit.AccountRevoke, audit.TokenRevoke}

// recordChange calls do to make a change, and writes audit entries before and after it.
//
// If the action changes a user's access, recordChange also works out what the user has gained and lost, and adds that
// to the result and to the second audit entry.
func (l *Live) recordChange(
	ctx context.Context, action string, entry bus.AuditEntry, do func() (change.Result, error),
) (bus.Change, error) {
	// l.record writes the two audit entries around this callback. The second one picks up changes to entry.Detail.
	return l.record(ctx, action, &entry, func() (bus.Change, error) {
		stateBefore := l.View.State()
		storeResult, err := do()
		result, err := l.toChange(storeResult, err) // the API's form of the result
		if err != nil || !slices.Contains(actionsWithConsequences, action) {
			return result, err
		}

		// Evaluate both states at the same instant. do can take a while if a node is down, and whatever expires in the
		// meantime isn't a consequence of this change.
		stateAfter := l.View.State()
		stateAfter.Now = stateBefore.Now
		oldUser, newUser, ok := userBeforeAndAfter(stateBefore, stateAfter, entry, storeResult)
		if !ok {
			return result, nil
		}

		before, after := access.UserAccess(stateBefore, oldUser), access.UserAccess(stateAfter, newUser)

		isForOwner := oldUser.Key != l.caller.Key && (l.isLimitedCaller(stateBefore) || l.isLimitedCaller(stateAfter))
		if isForOwner {
			before, after = access.UserAccessIn(stateBefore, oldUser, entry.Account), access.UserAccessIn(stateAfter, newUser, entry.Account)
		}

		// Credentials that the user has seen may need replacing, so let the result list them.
		isDemotion := action == audit.AccountGrant && endsOwnership(oldUser, newUser, entry.Account, stateBefore.Now)
		if isDemotion || l.shouldListSeenCredentials(action, oldUser, newUser, result.Already) {
			before.Seen = l.credentialsSeenBy(ctx, stateBefore, oldUser.Key, entry.Account)
		}
		if isForOwner {
			before.Seen = access.CredentialsIn(stateBefore, before.Seen, entry.Account)
		}

		// Already means that the same change had been made before, so the user's status can't really have changed. It
		// can seem to have, in a repeated key rotation: the old key is revoked by now, so the new one would appear to
		// gain everything.
		if result.Already {
			before.User.Status = after.User.Status
		}

		result.Consequences = new(impact.ConsequencesOf(before, after, stateBefore.Now))
		if isForOwner && newUser.Home != entry.Account {
			result.Consequences.LosesAccess = false // they may have other accounts, or rooms
		}
		if action == audit.AccountGrant {
			entry.Detail = describeGrant(after, entry.Account, *result.Consequences, stateBefore.Now)
		}
		entry.Detail = withEndedLogins(entry.Detail, result.Consequences.Ended)
		return result, nil
	})
}

// userBeforeAndAfter returns the record of the audit entry's user before and after a change. ok is false if they can't
// be determined.
func userBeforeAndAfter(stateBefore, stateAfter access.State, entry bus.AuditEntry, res change.Result) (oldUser, newUser record.User, ok bool) {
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

// endsOwnership reports whether a user who is or recently was an owner of account won't stay one with the record newUser.
// A repeated demotion counts too.
func endsOwnership(oldUser, newUser record.User, account bus.AppAccount, now time.Time) bool {
	_, wasOwner := oldUser.OwnedUntil(account, now)
	staysOwner := newUser.Owns(account, now) && newUser.OwnerUntil(account, now) == nil
	return (wasOwner || oldUser.Owns(account, now)) && !staysOwner
}

// shouldListSeenCredentials reports whether the result of a change should list the secrets of others that the changed
// user has created or seen. An admin needs that list when the user may have lost access, because those secrets may have
// to be replaced. isRepeated says that the same change had been made before.
func (l *Live) shouldListSeenCredentials(action string, oldUser, newUser record.User, isRepeated bool) bool {
	switch action {
	// An edit matters only if it changed the role or the expiry. For a repeated edit, the two records are equal and
	// don't show what it changed the first time, so assume that it mattered.
	case audit.UserSet:
		oldExpiry, newExpiry := access.FixedExpiry(oldUser), access.FixedExpiry(newUser)
		return isRepeated || oldUser.Role != newUser.Role || describeExpiry(oldExpiry) != describeExpiry(newExpiry)
	// The list describes other users, so an ordinary member who replaces their own key doesn't get it.
	case audit.UserRotate:
		return oldUser.Key != l.caller.Key || oldUser.Role.MayInspect()
	}

	// The other possible actions are UserSuspend, UserRevoke and AccountRevoke, which get the list, and these two,
	// which don't.
	return action != audit.AccountGrant && action != audit.TokenRevoke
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
	// admin. Of the other users, only those whose home it is count.
	return bus.Credentials{
		UnmarkedUsers: access.CredentialsIn(state, bus.Credentials{UnmarkedUsers: seen.UnmarkedUsers}, account).UnmarkedUsers,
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

// describeGrant returns the audit log's description of a changed account grant, such as "account shop, full, until
// TIME; wider". Its parts are the account, the permissions, any other terms, and a comparison with the previous grant.
// after is the user's access after the change, and consequences says how it differs from before.
func describeGrant(after bus.UserAccess, account bus.AppAccount, consequences bus.Consequences, now time.Time) string {
	// The permissions are "no access", unless the loop finds a grant.
	parts := []string{"account " + string(account), "no access"} // AuditEntry.IsAboutAccount parses this text
	for _, grant := range after.Grants {
		if grant.Account != account {
			continue
		}
		parts[1] = grant.String()
		// Add the other terms, such as the expiry. To get their wording, compare the grant with no access at all: each
		// term then appears in the diff as an addition. So would each subject pattern, which parts[1] already
		// describes, so remove the patterns from this copy first.
		grant.AccountRights = bus.AccountRights{Mode: bus.AccountPatterns}
		for _, diff := range impact.ConsequencesOf(bus.UserAccess{}, bus.UserAccess{Grants: []bus.GrantInfo{grant}}, now).Grants {
			parts = append(parts, diff.Added...)
		}
		if grant.Delegated {
			parts = append(parts, "delegated")
		}
	}

	// Say how the grant compares with the previous one. A first grant doesn't count as wider.
	text := strings.Join(parts, ", ")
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

// describeExpiredGrants returns the audit log's description of the expiry of u's grants for these application accounts.
// It says what access u still has there at now, and which login tokens and workload logins the expiry has invalidated.
func describeExpiredGrants(u record.User, accounts []bus.AppAccount, now time.Time) string {
	// Start with the names, as in "account shop stats". Sprint gives "[shop stats]", and Trim removes the brackets.
	text := "account " + strings.Trim(fmt.Sprint(accounts), "[]") // AuditEntry.IsAboutAccount parses this text
	var endedLogins bus.Credentials

	for _, account := range accounts {
		// Another grant may have taken over.
		if g, ok := u.GrantFor(account, now); ok {
			text += fmt.Sprintf("; now in %s: %s", account, g.AccountRights)
			continue
		}

		// No access is left, so the user's logins for this account stop working. List them, except for those that had
		// already ended or expired for a reason of their own.
		for _, t := range u.LoginTokens() {
			if wouldStillWork := t.Ended == "" && (t.ExpiresAt == nil || t.ExpiresAt.After(now)); wouldStillWork && t.Account == account {
				endedLogins.Tokens = append(endedLogins.Tokens, bus.LoginTokenInfo{ID: t.ID})
			}
		}
		for _, w := range u.WorkloadLogins() {
			if w.Ended == "" && w.Account == account {
				endedLogins.Workloads = append(endedLogins.Workloads, u.WorkloadInfo(w, now))
			}
		}
	}
	return withEndedLogins(text, endedLogins)
}

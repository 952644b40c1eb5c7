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

// This file asks bus.ConsequencesOf about the changes that Live makes, for their results and for the audit log.

// UserAccess returns what a user has now, and the credentials of others that they have made or seen.
func (l *Live) UserAccess(ctx context.Context, user string) (bus.UserAccess, error) {
	state := l.View.State()
	u, _, err := state.Find(user)
	if err != nil {
		return bus.UserAccess{}, err
	}
	a := access.UserAccess(state, u)
	a.Seen = access.SeenBy(state, u.Key)
	a.Seen.Invites, err = l.Store.InvitesSeenBy(ctx, state, u.Key)
	return a, err
}

// explainedActions lists the actions whose result has bus.Change.Consequences.
var explainedActions = []string{UserSet, UserSuspend, UserRevoke, UserRotate, AccountGrant, AccountRevoke, TokenRevoke}

// recordChange makes and audits a change like Record. For one of explainedActions it adds the consequences to the result and to the
// outcome. account is empty unless the change concerns one application account.
func (l *Live) recordChange(
	ctx context.Context, action string, entry bus.AuditEntry, account bus.AppAccount, do func() (change.Result, error),
) (bus.Change, error) {
	return l.record(ctx, action, &entry, func() (bus.Change, error) {
		was := l.View.State()
		res, err := do()
		c, err := l.toChange(res, err)
		if err != nil || !slices.Contains(explainedActions, action) {
			return c, err
		}
		is := l.View.State()
		is.Now = was.Now // the wait for a dead node is no part of the change
		oldUser, newUser, ok := changedRecords(was, is, entry, res)
		if !ok {
			return c, nil
		}
		before, after := access.UserAccess(was, oldUser), access.UserAccess(is, newUser)
		if l.listsSeen(action, oldUser, newUser, c.Already) {
			before.Seen = l.seenBy(ctx, was, oldUser.Key, account)
		}
		if c.Already { // the old key of a repeated rotation is revoked, so the new one would seem to gain everything
			before.User.Status = after.User.Status
		}
		c.Consequences = new(bus.ConsequencesOf(before, after, was.Now))
		if action == AccountGrant {
			entry.Detail = describeGrant(after, account, *c.Consequences, was.Now)
		}
		entry.Detail = withEndedLogins(entry.Detail, c.Consequences.Ended)
		return c, nil
	})
}

// changedRecords returns the user's record before and after a change. It prefers the records in res, because the states was and
// is may also differ by another admin's change.
func changedRecords(was, is access.State, entry bus.AuditEntry, res change.Result) (oldUser, newUser bus.User, ok bool) {
	if res.NewUser.Handle != "" {
		return res.OldUser, res.NewUser, true
	}
	k, _ := bus.ParseUserKey(entry.User) // no user has the zero key
	replaced, _, _ := is.User(k)
	if replaced.RotatedTo == nil {
		return oldUser, newUser, false
	}
	oldUser, _, _ = was.User(k)
	newUser, _, ok = is.User(*replaced.RotatedTo)
	return oldUser, newUser, ok
}

// listsSeen reports whether the result of a change names what the user has made or seen. That list describes other users, so a
// member who changes their own record does not get it.
func (l *Live) listsSeen(action string, oldUser, newUser bus.User, already bool) bool {
	switch action {
	case UserSet:
		oldEnd, newEnd := access.FixedExpiry(oldUser), access.FixedExpiry(newUser)
		return already || oldUser.Role != newUser.Role || describeExpiry(oldEnd) != describeExpiry(newEnd)
	case UserRotate:
		return oldUser.Key != l.caller.Key || oldUser.Role.MayInspect()
	}
	return action != AccountGrant && action != TokenRevoke
}

// seenBy returns what user k has made or seen in state. If account is not empty, it returns only the credentials for that account.
func (l *Live) seenBy(ctx context.Context, state access.State, k bus.UserKey, account bus.AppAccount) bus.Credentials {
	seen := access.SeenBy(state, k)
	// The change is already made, so an error here must not fail it. After an error only single-use invites are missing.
	// These end with their creator's rights, and so are never left behind.
	seen.Invites, _ = l.Store.InvitesSeenBy(ctx, state, k)
	if account == "" {
		return seen
	}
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

// describeGrant returns what the user's grant for an account has become, as in "account shop, full, until TIME; wider".
func describeGrant(after bus.UserAccess, account bus.AppAccount, c bus.Consequences, now time.Time) string {
	words := []string{"account " + string(account), "no access"} // frozen text
	for _, g := range after.Grants {
		if g.Account != account {
			continue
		}
		words[1] = g.String()
		// The list of terms would name each pattern a second time, so the patterns are taken out of g first.
		g.AccountRights = bus.AccountRights{Mode: bus.AccountPatterns}
		for _, d := range bus.ConsequencesOf(bus.UserAccess{}, bus.UserAccess{Grants: []bus.GrantInfo{g}}, now).Grants {
			words = append(words, d.Added...)
		}
	}
	text := strings.Join(words, ", ")
	for _, d := range c.Grants {
		if d.Before != nil && d.Widens {
			text += "; wider"
		}
		if d.Narrows {
			text += "; narrower"
		}
	}
	return text
}

// withEndedLogins returns the detail of an audit entry with the login tokens and workload logins that the change has ended.
func withEndedLogins(detail string, ended bus.Credentials) string {
	detail = withEndedTokens(detail, ended.Tokens)
	for _, w := range ended.Workloads {
		detail = strings.TrimPrefix(detail+"; ended workload login "+w.Name, "; ")
	}
	return detail
}

// withEndedTokens returns the detail of an audit entry with the IDs of the tokens that the change has ended, unless the
// detail names them already.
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

// describeExpiredGrants returns the audit detail for the expiry of u's grants for these accounts: what u still has there at now, and
// which logins the expiry has ended.
func describeExpiredGrants(u bus.User, accounts []bus.AppAccount, now time.Time) string {
	text := "account " + strings.Trim(fmt.Sprint(accounts), "[]") // frozen text
	var ended bus.Credentials
	for _, account := range accounts {
		if g, ok := u.GrantFor(account, now); ok {
			text += fmt.Sprintf("; now in %s: %s", account, g.AccountRights)
			continue
		}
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

package admin

import (
	"errors"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// This file keeps the errors that an account's owner gets from revealing anything outside the account, and from
// suggesting commands that only admins can run.

// isLimitedCaller reports whether the caller is a user but not an admin, and so can change others only as an owner.
func (l *Live) isLimitedCaller(state access.State) bool {
	caller, _, isUser := state.User(l.caller.Key)
	return isUser && caller.Role != bus.Admin
}

// mayKnowOfAccount reports whether the caller may learn if account exists. A member may only if they have or had access to it.
func (l *Live) mayKnowOfAccount(state access.State, account bus.AppAccount) bool {
	caller, _, isUser := state.User(l.caller.Key)
	return !isUser || caller.Role.MayInspect() || access.HasOrHadGrant(caller, account)
}

// findUser resolves a username or key. A user whom an owner may not know of gives the same error as one who doesn't exist.
func (l *Live) findUser(name string) (record.User, error) {
	state := l.View.State()
	u, _, err := state.Find(name)
	if err == nil && u.Key != l.caller.Key && l.isLimitedCaller(state) && !access.IsKnownToOwner(state, l.caller.Key, u) {
		err = state.UserNotFoundError(u.Key)
		if _, handleErr := bus.ParseHandle(name); handleErr == nil {
			err = access.NoUserError(name)
		}
	}
	if err != nil {
		return record.User{}, l.withHintForCaller(err, "" /* no account */)
	}
	return u, nil
}

// findToken returns a login token and its user. A token that isn't the caller's business gives the same error as one that
// doesn't exist.
func (l *Live) findToken(id string) (holder record.User, token record.LoginToken, err error) {
	state := l.View.State()
	holder, exists := state.TokenHolder(id)
	token, _ = holder.LoginToken(id)

	isForeign := l.isLimitedCaller(state) && holder.Key != l.caller.Key && !access.Owns(state, l.caller.Key, token.Account)
	if !exists || isForeign {
		return record.User{}, record.LoginToken{}, change.TokenNotFoundError(id)
	}
	return holder, token, nil
}

// withHintForCaller returns err with a hint that the caller can follow. account is the one that the request is about.
func (l *Live) withHintForCaller(err error, account bus.AppAccount) error {
	state := l.View.State()
	original, hasHint := errors.AsType[*bus.Error](err)
	if !hasHint || original.Hint == "" || !l.isLimitedCaller(state) {
		return err
	}

	if !access.Owns(state, l.caller.Key, account) {
		account = "" // the hint must not name it
	}
	fitted := *original
	fitted.Hint = hintForOwner(original.Hint, account)
	return &fitted
}

// The commands that an owner can run. Those in ownersQueries need --account.
var (
	ownersCommands = []string{"account grant", "account revoke", "account list", "token", "workload", "issuer list", "identity", "help"}
	ownersQueries  = []string{"token list", "workload list", "invite list", "user show"}
)

// hintForOwner returns hint as it applies to an owner of account, or "" if it needs an admin and doesn't say so.
func hintForOwner(hint string, account bus.AppAccount) string {
	const program = "unibusctl "
	startsWithAny := func(command string, names []string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(command, name) })
	}

	if command, isCommand := strings.CutPrefix(hint, program); isCommand && account != "" && startsWithAny(command, ownersQueries) {
		return hint + bus.Command(" --account %s", account)
	}
	needsAdmin := func(command string) bool { return !startsWithAny(command, ownersCommands) }
	if !strings.Contains(hint, "an admin") && slices.ContainsFunc(strings.Split(hint, program)[1:], needsAdmin) {
		return ""
	}
	return hint
}

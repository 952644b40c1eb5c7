package admin

import (
	"cmp"
	"context"
	"iter"
	"math"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// This file lists users, and their grants, login tokens and workload logins.

// Users returns one page of users, sorted by key. next is the cursor for the next page, and is empty at the end.
func (l *Live) Users(_ context.Context, q bus.UserQuery) (users []bus.UserInfo, next string, err error) {
	state := l.View.State()
	return pageOfUsers(state, access.CandidateUsers(state, q), q)
}

// AllUsers returns all users that q selects, without pages.
func (l *Live) AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error) {
	q.Limit = math.MaxInt
	users, _, err := l.Users(ctx, q)
	return users, err
}

// UsersByKey returns the users who have the given keys, and any other keys with the same usernames, sorted by key.
func (l *Live) UsersByKey(_ context.Context, keys []bus.UserKey) ([]bus.UserInfo, error) {
	users, _, err := l.UsersAmong(keys, bus.UserQuery{Limit: math.MaxInt})
	return users, err
}

// UsersAmong is like Users, but considers only the users that UsersByKey returns.
func (l *Live) UsersAmong(keys []bus.UserKey, q bus.UserQuery) (users []bus.UserInfo, next string, err error) {
	state := l.View.State()
	return pageOfUsers(state, access.UsersWithKeys(state, keys, q.After), q)
}

// pageOfUsers returns the first q.Limit candidates that pass the filters of q, and the next cursor.
func pageOfUsers(state access.State, candidates iter.Seq[access.UserRevision], q bus.UserQuery) (users []bus.UserInfo, next string, err error) {
	if q.After != "" {
		if _, err := bus.ParseUserKey(q.After); err != nil {
			return nil, "", errInvalidCursor
		}
	}

	users = []bus.UserInfo{}
	limit := cmp.Or(q.Limit, defaultPageSize)
	for u := range candidates {
		if !access.MatchesNameAndInvite(&u.User, q) {
			continue
		}
		info := state.UserInfo(u)
		if (q.Status != "" && info.Status != q.Status) || (q.Role != "" && info.Role != q.Role) {
			continue
		}
		if len(users) == limit {
			return users, users[limit-1].SignPub.Hex(), nil
		}
		users = append(users, info)
	}
	return users, "", nil
}

// Grants returns all grants that q selects: see access.ListGrants.
func (l *Live) Grants(_ context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error) {
	grants, _, err := access.ListGrants(l.View.State(), q, access.Page{})
	return grants, err
}

// LoginTokens returns the login tokens of a user, or of all users if user is empty.
func (l *Live) LoginTokens(ctx context.Context, user string) ([]bus.LoginTokenInfo, error) {
	return l.FindLoginTokens(ctx, bus.LoginTokenQuery{User: user})
}

// FindLoginTokens returns all login tokens that q selects: see access.ListLoginTokens. It doesn't report when a token
// was last used, which only the membership services know.
func (l *Live) FindLoginTokens(_ context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error) {
	tokens, _, err := access.ListLoginTokens(l.View.State(), q, access.Page{})
	return tokens, err
}

// WorkloadLogins returns the workload logins of a machine user, or of all users if user is empty.
func (l *Live) WorkloadLogins(ctx context.Context, user string) ([]bus.WorkloadInfo, error) {
	return l.FindWorkloadLogins(ctx, bus.WorkloadQuery{User: user})
}

// FindWorkloadLogins returns all workload logins that q selects: see access.ListWorkloadLogins.
func (l *Live) FindWorkloadLogins(_ context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error) {
	logins, _, err := access.ListWorkloadLogins(l.View.State(), q, access.Page{})
	return logins, err
}

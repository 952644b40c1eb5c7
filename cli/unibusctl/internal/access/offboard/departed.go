// Package offboard finds the working secrets that people who have left still know, and ends or keeps them. The CLI and
// the web UI share it. The cluster decides which secrets count: see bus.DepartedUser.
package offboard

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/control/record"
)

// UserSource reads users, and the credentials that they have created or seen.
type UserSource interface {
	DepartedUsers(ctx context.Context, user string) ([]bus.DepartedUser, error)
	AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error)
	User(ctx context.Context, user string) (bus.UserDetail, error)
	UserAccess(ctx context.Context, user string) (bus.UserAccess, error)
}

// FindDeparted returns the revoked, suspended and expired users who may still know a working credential, sorted by
// username. If user is not empty, it returns at most that person. The caller must be an admin or auditor.
func FindDeparted(ctx context.Context, source UserSource, user string, now time.Time) ([]bus.DepartedUser, error) {
	departed, err := source.DepartedUsers(ctx, user)
	if !clierr.IsUnknownRoute(err) {
		return departed, err
	}

	// The node hasn't been upgraded yet, so ask it about each user. No secret can have been kept on such a cluster.
	users, err := listCandidates(ctx, source, user)
	if err != nil {
		return nil, err
	}
	departed = []bus.DepartedUser{}
	for _, u := range users {
		isActive := u.Status == bus.Active && (u.ExpiresAt == nil || u.ExpiresAt.After(now))
		if isActive || u.Kind().IsHook() {
			continue
		}

		left, err := readLeft(ctx, source, u, now)
		if err != nil {
			return nil, err
		}
		if user != "" || len(consequence.Describe(bus.Consequences{Left: left})) > 0 {
			departed = append(departed, bus.DepartedUser{User: u, Left: left, Undecided: record.SecretsIn(left)})
		}
	}

	slices.SortFunc(departed, func(a, b bus.DepartedUser) int { return cmp.Compare(a.User.Handle, b.User.Handle) })
	return departed, nil
}

// listCandidates returns the newest record of user, or all users if user is empty.
func listCandidates(ctx context.Context, source UserSource, user string) ([]bus.UserInfo, error) {
	if user == "" {
		users, err := source.AllUsers(ctx, bus.UserQuery{})
		return slices.DeleteFunc(users, func(u bus.UserInfo) bool { return u.Kind().IsHost() }), err // a fleet retires hosts by the thousand
	}

	detail, err := source.User(ctx, user)
	for err == nil && detail.RotatedTo != nil {
		detail, err = source.User(ctx, detail.RotatedTo.NKey())
	}
	return []bus.UserInfo{detail.UserInfo}, err
}

// readLeft returns the working credentials that u may know. A replaced key has none, because the newest key's list
// includes them.
func readLeft(ctx context.Context, source UserSource, u bus.UserInfo, now time.Time) (bus.Credentials, error) {
	detail, err := source.User(ctx, u.NKey)
	if err != nil || detail.RotatedTo != nil {
		return bus.Credentials{}, err
	}
	userAccess, err := source.UserAccess(ctx, u.NKey)
	return consequence.Predict(userAccess, consequence.Revoke, now).Left, err
}

// UndecidedAfter returns the secrets that keep a revocation or suspension, whose result is c, from being complete.
func UndecidedAfter(c bus.Change) bus.Credentials {
	switch {
	case c.KnownSecrets != nil:
		return *c.KnownSecrets
	case c.Consequences != nil && c.Kept == nil: // from a node that hasn't been upgraded yet
		return record.SecretsIn(c.Consequences.Left)
	}
	return bus.Credentials{}
}

package consequence

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// UserSource reads users, and the credentials that they have created or seen.
type UserSource interface {
	AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error)
	User(ctx context.Context, user string) (bus.UserDetail, error)
	UserAccess(ctx context.Context, user string) (bus.UserAccess, error)
}

// DepartedUser is a revoked, suspended or expired user, with the credentials that they may know and that still work.
type DepartedUser struct {
	User bus.UserInfo    `json:"user"`
	Left bus.Credentials `json:"left"`
}

// FindDepartedUsers returns the users without access who may still know a working credential, sorted by username.
// Suspended and expired users count, because that is how access files and single sign-on remove people. The caller must
// be an admin or auditor.
func FindDepartedUsers(ctx context.Context, source UserSource, now time.Time) ([]DepartedUser, error) {
	users, err := source.AllUsers(ctx, bus.UserQuery{})
	if err != nil {
		return nil, err
	}

	// A user who has replaced their key has an inactive record too.
	isActive := map[bus.Handle]bool{}
	for _, u := range users {
		if u.Status == bus.Active && (u.ExpiresAt == nil || u.ExpiresAt.After(now)) {
			isActive[u.Handle] = true
		}
	}

	departed := []DepartedUser{}
	for _, u := range users {
		if isActive[u.Handle] || u.Kind().IsHook() || u.Kind().IsHost() { // a fleet retires hosts by the thousand
			continue
		}

		userAccess, err := source.UserAccess(ctx, u.NKey)
		if err != nil {
			return nil, err
		}
		left := Predict(userAccess, Revoke, now).Left
		if len(describeKnownCredentials(left)) == 0 {
			continue
		}

		// Skip a replaced key, whose record may have an earlier username. The newest key's list includes its secrets.
		detail, err := source.User(ctx, u.NKey)
		if err != nil {
			return nil, err
		}
		if detail.RotatedTo == nil {
			departed = append(departed, DepartedUser{u, left})
		}
	}

	slices.SortFunc(departed, func(a, b DepartedUser) int { return cmp.Compare(a.User.Handle, b.User.Handle) })
	return departed, nil
}

package streamcopy

import (
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds the users of an account who haven't connected to unibus yet.

// maxAuditPages limits the search for the logins of users who aren't connected at the moment.
const maxAuditPages = 20

// Directory is the part of the unibus API that FindUsers needs.
type Directory interface {
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error)
	Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error)
}

// User is a user who has a grant for the account.
type User struct {
	Handle    bus.Handle `json:"handle"`
	NKey      string     `json:"nkey"`
	Connected bool       `json:"connected"`
	LastLogin *time.Time `json:"last_login"` // to the account; null if the user is connected, or the audit log shows none
}

// Users says which users have connected to an account.
type Users struct {
	Users []User `json:"users" doc:"Which applications have connected to unibus. This doesn't affect the exit code."`
	// Partial is set if a node has not answered, or the audit log was not read to its end. More users may then have connected.
	Partial bool `json:"users_partial,omitempty" doc:"True if more applications may have connected than the list shows."`
}

// FindUsers returns the users who have a grant for the account, and whether each is connected or when they last logged
// in. It leaves out the user whose nkey is selfKey.
func FindUsers(ctx context.Context, d Directory, account bus.AppAccount, selfKey string) (Users, error) {
	grants, err := d.Grants(ctx, bus.GrantQuery{Account: account})
	if err != nil {
		return Users{}, err
	}
	conns, err := d.Connections(ctx, bus.ConnectionQuery{Account: account})
	if err != nil {
		return Users{}, err
	}

	grants = slices.DeleteFunc(grants, func(g bus.GrantInfo) bool { return g.NKey == selfKey })
	result := Users{Users: make([]User, len(grants)), Partial: len(conns.Missing) > 0}
	disconnected := map[string]*User{} // by nkey
	for i, g := range grants {
		isConnected := slices.ContainsFunc(conns.Connections, func(c bus.ConnectionInfo) bool { return c.NKey == g.NKey })
		result.Users[i] = User{Handle: g.Handle, NKey: g.NKey, Connected: isConnected}
		if !isConnected {
			disconnected[g.NKey] = &result.Users[i]
		}
	}

	if !findLastLogins(ctx, d, account, disconnected) {
		result.Partial = true
	}
	return result, nil
}

// findLastLogins searches the audit log for each user's latest login to the account. It sets LastLogin on the users in
// remaining, which is keyed by nkey, and removes those that it finds. It reports whether the search was complete: it
// found them all, or read the whole log.
func findLastLogins(ctx context.Context, d Directory, account bus.AppAccount, remaining map[string]*User) bool {
	q := bus.AuditQuery{Kind: bus.AuditConnect, Result: "allow", Newest: true, Limit: 500}
	for range maxAuditPages {
		if len(remaining) == 0 {
			return true
		}

		page, next, err := d.Audit(ctx, q)
		if err != nil {
			return false
		}

		// The pages go back in time, but the entries in each page are oldest first.
		for _, entry := range slices.Backward(page) {
			// An entry's Detail is a comma-separated list, in which the account appears as "account NAME".
			if user := remaining[entry.User]; user != nil && slices.Contains(strings.Split(entry.Detail, ", "), "account "+string(account)) {
				user.LastLogin = new(entry.At.UTC())
				delete(remaining, entry.User)
			}
		}

		if next == "" {
			return true
		}
		q.After = next
	}
	return len(remaining) == 0
}

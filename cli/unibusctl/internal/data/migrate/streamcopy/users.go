package streamcopy

import (
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds the users of an account who have not come to unibus.

// maxAuditPages bounds the search for the logins of users who are not connected now.
const maxAuditPages = 20

// Directory is what unibus knows about users.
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
	Users []User `json:"users"`
	// Partial is set if a node has not answered, or the audit log was not read to its end. More users may then have connected.
	Partial bool `json:"users_partial,omitempty"`
}

// FindUsers returns the users of an account, except the user with the nkey self.
func FindUsers(ctx context.Context, d Directory, account bus.AppAccount, self string) (Users, error) {
	grants, err := d.Grants(ctx, bus.GrantQuery{Account: account})
	if err != nil {
		return Users{}, err
	}
	open, err := d.Connections(ctx, bus.ConnectionQuery{Account: account})
	if err != nil {
		return Users{}, err
	}
	grants = slices.DeleteFunc(grants, func(g bus.GrantInfo) bool { return g.NKey == self })
	found := Users{Users: make([]User, len(grants)), Partial: len(open.Missing) > 0}
	absent := map[string]*User{}
	for i, g := range grants {
		isConnected := slices.ContainsFunc(open.Connections, func(c bus.ConnectionInfo) bool { return c.NKey == g.NKey })
		found.Users[i] = User{Handle: g.Handle, NKey: g.NKey, Connected: isConnected}
		if !isConnected {
			absent[g.NKey] = &found.Users[i]
		}
	}
	if !findLastLogins(ctx, d, account, absent) {
		found.Partial = true
	}
	return found, nil
}

// findLastLogins searches the audit log for the users in absent, sets their LastLogin, and removes them from absent. It reports whether
// the search was complete: it has found them all, or has read the whole log.
func findLastLogins(ctx context.Context, d Directory, account bus.AppAccount, absent map[string]*User) bool {
	q := bus.AuditQuery{Kind: bus.AuditConnect, Result: "allow", Newest: true, Limit: 500}
	for range maxAuditPages {
		if len(absent) == 0 {
			return true
		}
		page, next, err := d.Audit(ctx, q)
		if err != nil {
			return false
		}
		for _, entry := range slices.Backward(page) {
			if user := absent[entry.User]; user != nil && slices.Contains(strings.Split(entry.Detail, ", "), "account "+string(account)) {
				user.LastLogin = new(entry.At.UTC())
				delete(absent, entry.User)
			}
		}
		if q.After = next; next == "" {
			return true
		}
	}
	return len(absent) == 0
}

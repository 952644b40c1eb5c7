package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
)

// The actions that concern issuers and workload logins.
const (
	IssuerSet      = "issuer.set"
	IssuerRemove   = "issuer.remove"
	WorkloadSet    = "workload.set"
	WorkloadRevoke = "workload.revoke"
)

// Issuers returns the issuers, sorted by name. Only the membership services know how the last fetch went.
func (l *Live) Issuers(context.Context) ([]bus.IssuerInfo, error) {
	state := l.View.State()
	logins := map[bus.IssuerName]int{}
	for _, w := range state.WorkloadLogins() {
		if w.Ended == "" {
			logins[w.Issuer]++
		}
	}
	issuers := []bus.IssuerInfo{}
	for _, i := range state.Issuers() {
		if !i.Removed {
			issuers = append(issuers, bus.IssuerInfo{Issuer: i, Logins: logins[i.Name]})
		}
	}
	return issuers, nil
}

// SetIssuer registers an issuer. If the issuer exists with other settings, they are changed only if replace is true.
func (l *Live) SetIssuer(ctx context.Context, name bus.IssuerName, s bus.IssuerSettings, replace bool) (bus.Change, error) {
	if err := s.Validate(); err != nil {
		return bus.Change{}, err
	}
	detail := fmt.Sprintf("issuer %.32s, %s, fetched keys", name, s.URL)
	if keys, err := bus.ParseIssuerKeys([]byte(s.Keys)); err == nil {
		detail = fmt.Sprintf("issuer %.32s, %s, pasted keys %s", name, s.URL, strings.Join(bus.IssuerKeyIDs(keys), " "))
	}
	if s.CA != "" {
		detail += ", with its own CA"
	}
	return l.Change(ctx, IssuerSet, bus.AuditEntry{Detail: detail}, func() (change.Result, error) {
		return l.Store.SetIssuer(ctx, name, s, replace)
	})
}

// RemoveIssuer removes an issuer whose workload logins have all ended.
func (l *Live) RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error) {
	return l.Change(ctx, IssuerRemove, bus.AuditEntry{Detail: fmt.Sprintf("issuer %.32s", name)}, func() (change.Result, error) {
		return l.Store.RemoveIssuer(ctx, name)
	})
}

// WorkloadLogins returns the workload logins of a machine, or of all if user is empty, also those that have ended. They are sorted
// by the machine's key, and then by name.
func (l *Live) WorkloadLogins(_ context.Context, user string) ([]bus.WorkloadInfo, error) {
	state := l.View.State()
	logins := append([]bus.WorkloadInfo{}, state.WorkloadLogins()...)
	if user == "" {
		return logins, nil
	}
	u, _, err := state.Find(user)
	return slices.DeleteFunc(logins, func(w bus.WorkloadInfo) bool { return w.NKey != u.Key.NKey() }), err
}

// SetWorkloadLogin gives a machine a workload login. If the login exists with another rule, the rule is changed
// only if replace is true.
func (l *Live) SetWorkloadLogin(ctx context.Context, user, name string, r bus.WorkloadRule, replace bool) (bus.Change, error) {
	if err := r.Validate(); err != nil {
		return bus.Change{}, err
	}
	var stored bus.User
	detail := fmt.Sprintf("workload login %.32s, %s", name, strings.Join(r.Terms(), ", "))
	c, err := l.changeLogins(ctx, WorkloadSet, user, detail, func(k bus.UserKey) (change.Result, error) {
		res, err := l.Store.SetWorkloadLogin(ctx, k, name, r, replace)
		stored = res.NewUser
		return res, err
	})
	for _, w := range stored.WorkloadLogins() {
		if w.Name == name && err == nil {
			c.Workload = new(stored.WorkloadInfo(w, l.Now()))
		}
	}
	return c, err
}

// RevokeWorkloadLogin ends a workload login, and closes its connections. It changes the record of the machine's newest key,
// because a rotation copies the login to that record.
func (l *Live) RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error) {
	for {
		u, _, err := l.View.State().Find(user)
		if err != nil {
			return bus.Change{}, err
		}
		user = l.View.State().Person(u.Key).Key.NKey()
		var stored bus.User
		c, err := l.changeLogins(ctx, WorkloadRevoke, user, fmt.Sprintf("workload login %.32s", name), func(k bus.UserKey) (change.Result, error) {
			res, err := l.Store.RevokeWorkloadLogin(ctx, k, name)
			stored = res.NewUser
			return res, err
		})
		if err != nil || stored.RotatedTo == nil {
			return c, err
		}
		user = stored.RotatedTo.NKey()
	}
}

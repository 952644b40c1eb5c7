package admin

import (
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// Issuers returns the registered issuers of workload tokens, sorted by name, each with its number of active workload
// logins. It doesn't report how the last fetch of their keys went, which only the membership services know.
func (l *Live) Issuers(context.Context) ([]bus.IssuerInfo, error) {
	state := l.View.State()
	loginCounts := map[bus.IssuerName]int{}
	for _, w := range state.WorkloadLogins() {
		if w.Ended == "" {
			loginCounts[w.Issuer]++
		}
	}

	issuers := []bus.IssuerInfo{}
	for _, i := range state.Issuers() {
		if !i.Removed {
			issuers = append(issuers, bus.IssuerInfo{Issuer: i, Logins: loginCounts[i.Name]})
		}
	}
	return issuers, nil
}

// SetIssuer registers an issuer, a platform that signs tokens for its pods or jobs. If the issuer exists with other
// settings, they are changed only if replace is true.
func (l *Live) SetIssuer(ctx context.Context, name bus.IssuerName, settings bus.IssuerSettings, replace bool) (bus.Change, error) {
	if err := settings.Validate(); err != nil {
		return bus.Change{}, err
	}

	// For the audit log, say whether the nodes fetch the issuer's public keys, or which keys were entered manually.
	detail := fmt.Sprintf("issuer %.32s, %s, fetched keys", name, settings.URL)
	if keys, err := bus.ParseIssuerKeys([]byte(settings.Keys)); err == nil {
		detail = fmt.Sprintf("issuer %.32s, %s, pasted keys %s", name, settings.URL, strings.Join(record.IssuerKeyIDs(keys), " "))
	}
	if settings.CA != "" {
		detail += ", with its own CA"
	}

	return l.Change(ctx, audit.IssuerSet, bus.AuditEntry{Detail: detail}, func() (change.Result, error) {
		return l.Store.SetIssuer(ctx, name, settings, replace)
	})
}

// RemoveIssuer removes an issuer whose workload logins have all ended.
func (l *Live) RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error) {
	return l.Change(ctx, audit.IssuerRemove, bus.AuditEntry{Detail: fmt.Sprintf("issuer %.32s", name)}, func() (change.Result, error) {
		return l.Store.RemoveIssuer(ctx, name)
	})
}

// SetWorkloadLogin gives a machine user a workload login, which lets pods or jobs connect as that user with their
// platform's token. If the login exists with another rule, the rule is changed only if replace is true. The result's
// Workload field describes the stored login.
func (l *Live) SetWorkloadLogin(ctx context.Context, user, name string, rule bus.WorkloadRule, replace bool) (bus.Change, error) {
	if err := rule.Validate(); err != nil {
		return bus.Change{}, err
	}

	var storedUser record.User
	detail := fmt.Sprintf("workload login %.32s, %s", name, strings.Join(rule.Terms(), ", "))
	result, err := l.changeLogins(ctx, audit.WorkloadSet, user, rule.Account, detail, func(k bus.UserKey) (change.Result, error) {
		res, err := l.Store.SetWorkloadLogin(ctx, k, name, rule, replace)
		storedUser = res.NewUser
		return res, err
	})

	for _, w := range storedUser.WorkloadLogins() {
		if w.Name == name && err == nil {
			result.Workload = new(storedUser.WorkloadInfo(w, l.Now()))
		}
	}
	return result, err
}

// RevokeWorkloadLogin revokes a user's workload login, and closes its connections.
func (l *Live) RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error) {
	for {
		// Change the record of the user's newest key, because a key rotation copies the login to that record.
		u, err := l.findUser(user)
		if err != nil {
			return bus.Change{}, err
		}
		newest := l.View.State().Person(u.Key) // Person resolves any of the user's keys to the newest
		user = newest.Key.NKey()

		var account bus.AppAccount
		for _, w := range newest.WorkloadLogins() {
			if w.Name == name {
				account = w.Account
			}
		}

		var storedUser record.User
		detail := fmt.Sprintf("workload login %.32s", name)
		result, err := l.changeLogins(ctx, audit.WorkloadRevoke, user, account, detail, func(k bus.UserKey) (change.Result, error) {
			res, err := l.Store.RevokeWorkloadLogin(ctx, k, name)
			storedUser = res.NewUser
			return res, err
		})
		if err != nil || storedUser.RotatedTo == nil {
			return result, err
		}

		// The key was rotated meanwhile, so revoke the copy too.
		user = storedUser.RotatedTo.NKey()
	}
}

package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// SetIssuer registers an issuer, a platform that signs tokens for its pods or jobs. If the issuer exists with other
// settings, they are changed only if replace is true. If the new settings withdraw a key, the connections that logged
// in with it are closed.
func (s *Store) SetIssuer(ctx context.Context, name bus.IssuerName, settings bus.IssuerSettings, replace bool) (Result, error) {
	if _, err := bus.ParseIssuerName(string(name)); err != nil {
		return Result{}, err
	}
	if err := settings.Validate(); err != nil {
		return Result{}, err
	}

	return s.updateIssuer(ctx, name, func(state access.State) (issuerChange, error) {
		old, exists := state.Issuer(name)
		switch {
		case exists && old.HasSettings(settings):
			summary := fmt.Sprintf("already_so: issuer %s already has these settings", name)
			// With replace, an earlier command may have withdrawn a key without reaching every server.
			return issuerChange{issuer: old, isAlready: true, alreadySummary: summary, disconnect: replace && old.Pasted}, nil
		case exists && !replace:
			return issuerChange{}, bus.E(bus.Conflict, "issuer %s exists already, with other settings", name).
				WithHint("unibusctl issuer set --help")
		}

		updated, err := withIssuerSettings(state, s.caller.Name, name, settings)
		if exists {
			withdrawsKey := len(old.KeysMissingFrom(updated.Keys)) > 0
			return issuerChange{issuer: updated, summary: "updated issuer " + string(name), disconnect: withdrawsKey}, err
		}
		return issuerChange{issuer: updated, summary: "added issuer " + string(name)}, err
	})
}

// withIssuerSettings returns the record to store for a token issuer with new settings. It returns an error if the admin
// changedBy may not make that change.
func withIssuerSettings(state access.State, changedBy string, name bus.IssuerName, settings bus.IssuerSettings) (bus.Issuer, error) {
	if err := checkIssuerChange(state, changedBy, name, settings); err != nil {
		return bus.Issuer{}, err
	}

	updated := bus.Issuer{
		V: bus.IssuerVersion, Name: name, URL: settings.URL, CA: settings.CA, Pasted: settings.Keys != "",
		Cluster: clusterIDFor(state, name), ChangedAt: *timestampOf(state), ChangedBy: changedBy,
	}

	// If the URL is the same, keep the signing keys, so that applications can log in until the next fetch.
	if old, _ := state.Issuer(name); old.URL == settings.URL {
		updated.Keys = old.Keys
	}

	var err error
	if updated.Pasted { // the admin has supplied the keys, so they are never fetched
		updated.Keys, err = bus.ParseIssuerKeys([]byte(settings.Keys))
	}
	return updated, err
}

// clusterIDFor returns the random ID of this unibus cluster for the record of issuer name. The ID is part of the
// audience of every issuer's tokens. The very first issuer gets a new one.
func clusterIDFor(state access.State, name bus.IssuerName) string {
	issuers := state.Issuers() // including removed ones
	if len(issuers) == 0 {
		return secrets.NewID()
	}

	// An issuer never changes its ID, even if the records disagree.
	for _, existing := range issuers {
		if existing.Name == name {
			return existing.Cluster
		}
	}
	return issuers[len(issuers)-1].Cluster
}

// checkIssuerChange returns an error if the admin changedBy may not add or change a token issuer with these settings.
func checkIssuerChange(state access.State, changedBy string, name bus.IssuerName, settings bus.IssuerSettings) error {
	// Whoever chooses the keys can sign a token for each of the issuer's logins, even after their own access has ended.
	// So the admin must be able to grant permanent access, which is what an empty Delegation means.
	if err := access.MayDelegate(state, changedBy, access.Delegation{}); err != nil {
		return err
	}

	old, exists := state.Issuer(name)
	registered := slices.DeleteFunc(state.Issuers(), func(i bus.Issuer) bool { return i.Removed })
	switch {
	case state.UserRecordCount() == 0: // Bootstrap requires that no record exists yet
		return bus.E(bus.Conflict, "this cluster has no admin yet").WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
	case !exists && len(registered) >= record.MaxIssuers:
		return bus.E(bus.Conflict, "the cluster has %d issuers, which is the limit", len(registered)).WithHint("unibusctl issuer list")
	case exists && old.URL != settings.URL: // at another platform, the workload logins' claims would identify somebody else
		return checkIssuerUnused(state, name, "get another URL")
	}
	return nil
}

// checkIssuerUnused returns an error if workload logins still use an issuer. The error lists them, and says that the
// issuer cannot do action, such as "get another URL".
func checkIssuerUnused(state access.State, name bus.IssuerName, action string) error {
	const maxListed = 5
	var names []string
	for _, login := range state.WorkloadLogins() {
		if login.Issuer == name && login.Ended == "" {
			names = append(names, fmt.Sprintf("%s of %s", login.Name, login.Handle))
		}
	}
	if len(names) == 0 {
		return nil
	}

	if len(names) > maxListed {
		names = append(names[:maxListed], fmt.Sprintf("and %d more", len(names)-maxListed))
	}
	return bus.E(bus.Conflict, "issuer %s cannot %s while it has workload logins: %s", name, action, strings.Join(names, ", ")).
		WithHint("unibusctl workload list --issuer %s", name)
}

// RemoveIssuer removes an issuer whose workload logins have all ended, so that a new issuer with the same name inherits no login.
func (s *Store) RemoveIssuer(ctx context.Context, name bus.IssuerName) (Result, error) {
	return s.updateIssuer(ctx, name, func(state access.State) (issuerChange, error) {
		issuers := state.Issuers()
		i := slices.IndexFunc(issuers, func(i bus.Issuer) bool { return i.Name == name })
		if i < 0 {
			return issuerChange{}, issuerNotFoundError(name)
		}

		decision := issuerChange{issuer: issuers[i], summary: "removed issuer " + string(name), isAlready: issuers[i].Removed}

		// Keep a record marked as removed, because the next issuer takes the cluster's ID from it.
		if !decision.isAlready {
			decision.issuer = bus.Issuer{
				V: bus.IssuerVersion, Name: name, URL: issuers[i].URL, Cluster: issuers[i].Cluster, Removed: true,
				ChangedAt: *timestampOf(state), ChangedBy: s.caller.Name,
			}
		}
		return decision, checkIssuerUnused(state, name, "be removed")
	})
}

func issuerNotFoundError(name bus.IssuerName) error {
	return bus.E(bus.NotFound, "no issuer %.32s", name).WithHint("unibusctl issuer list")
}

// issuerChange is a decision about an issuer.
type issuerChange struct {
	issuer    bus.Issuer
	summary   string // becomes Result.What
	isAlready bool   // the record is unchanged
	// alreadySummary becomes Result.What if isAlready is set. The default is summary with the prefix "already_".
	alreadySummary string
	disconnect     bool // check every server for connections that logged in with a withdrawn key
}

// updateIssuer writes the token issuer record that decide returns, and waits until the services have confirmed it. An
// unchanged record is written too, so that a repeated command confirms it again.
func (s *Store) updateIssuer(ctx context.Context, name bus.IssuerName, decide func(access.State) (issuerChange, error)) (Result, error) {
	key := access.IssuerRecordKey(name)
	return s.withRetry(ctx, key, func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if err := state.Unreadable(key); err != nil {
			return Result{}, err
		}

		decision, err := decide(state)
		if err != nil {
			return Result{}, err
		}

		res, err := a.writeAndConfirm(ctx, key, decision.issuer, cond)
		res.Already = decision.isAlready
		res.What = decision.summary
		if res.Already {
			res.What = cmp.Or(decision.alreadySummary, "already_"+decision.summary)
		}
		if decision.disconnect && err == nil {
			return a.closeWithdrawnKeyConnections(ctx, res, name)
		}
		return res, retryOnConflict(err)
	})
}

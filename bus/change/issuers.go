package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/secrets"
	"unibus.internal/bus/stream"
)

// SetIssuer registers an issuer. If the issuer exists with other settings, they are changed only if replace is true. Connections
// stay open, even if the key that signed their token is removed.
func (s *Store) SetIssuer(ctx context.Context, name bus.IssuerName, to bus.IssuerSettings, replace bool) (Result, error) {
	_, err := bus.ParseIssuerName(string(name))
	if err = cmp.Or(err, to.Validate()); err != nil {
		return Result{}, err
	}
	return s.updateIssuer(ctx, name, func(state access.State) (issuerChange, error) {
		old, exists := state.Issuer(name)
		switch {
		case exists && old.HasSettings(to):
			return issuerChange{old, "issuer " + string(name), true}, nil
		case exists && !replace:
			return issuerChange{}, bus.E(bus.Conflict, "issuer %s exists already, with other settings", name).
				WithHint("unibusctl issuer set --help")
		}
		next, err := withIssuerSettings(state, s.caller.Name, name, to)
		if exists {
			return issuerChange{issuer: next, what: "changed issuer " + string(name)}, err
		}
		return issuerChange{issuer: next, what: "added issuer " + string(name)}, err
	})
}

// withIssuerSettings returns the next record of an issuer, if the admin by may write it.
func withIssuerSettings(state access.State, by string, name bus.IssuerName, to bus.IssuerSettings) (bus.Issuer, error) {
	if err := checkIssuerChange(state, by, name, to); err != nil {
		return bus.Issuer{}, err
	}
	next := bus.Issuer{
		V: bus.IssuerVersion, Name: name, URL: to.URL, CA: to.CA, Pasted: to.Keys != "", Cluster: secrets.NewID(),
		ChangedAt: *timestampOf(state), ChangedBy: by,
	}
	for _, other := range state.Issuers() {
		if next.Cluster = other.Cluster; other.Name == name {
			break
		}
	}
	if old, _ := state.Issuer(name); old.URL == to.URL { // keep the keys, so that programs can log in until the next fetch
		next.Keys = old.Keys
	}
	var err error
	if next.Pasted {
		next.Keys, err = bus.ParseIssuerKeys([]byte(to.Keys))
	}
	return next, err
}

func checkIssuerChange(state access.State, by string, name bus.IssuerName, to bus.IssuerSettings) error {
	// Whoever chooses the keys can sign a token for each of the issuer's logins, also after their own access has ended.
	if err := access.MayDelegate(state, by, access.Delegation{}); err != nil {
		return err
	}
	old, exists := state.Issuer(name)
	registered := slices.DeleteFunc(state.Issuers(), func(i bus.Issuer) bool { return i.Removed })
	switch {
	case state.UserRecordCount() == 0: // Bootstrap requires that no record exists yet
		return bus.E(bus.Conflict, "this cluster has no admin yet").WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
	case !exists && len(registered) >= bus.MaxIssuers:
		return bus.E(bus.Conflict, "the cluster has %d issuers, which is the limit", len(registered)).WithHint("unibusctl issuer list")
	case exists && old.URL != to.URL: // at another platform, the claims of the workload logins would name somebody else
		return checkIssuerUnused(state, name, "get another URL")
	}
	return nil
}

// checkIssuerUnused returns an error if workload logins still use an issuer. The error names them, and says that
// the issuer cannot do what, such as "get another URL".
func checkIssuerUnused(state access.State, name bus.IssuerName, what string) error {
	const maxNamed = 5
	var names []string
	for _, w := range state.WorkloadLogins() {
		if w.Issuer == name && w.Ended == "" {
			names = append(names, fmt.Sprintf("%s of %s", w.Name, w.Handle))
		}
	}
	if len(names) == 0 {
		return nil
	}
	if len(names) > maxNamed {
		names = append(names[:maxNamed], fmt.Sprintf("and %d more", len(names)-maxNamed))
	}
	return bus.E(bus.Conflict, "issuer %s cannot %s while it has workload logins: %s", name, what, strings.Join(names, ", ")).
		WithHint("unibusctl workload list --issuer %s", name)
}

// RemoveIssuer removes an issuer whose workload logins have all ended, so that a new issuer with the same name inherits no login.
func (s *Store) RemoveIssuer(ctx context.Context, name bus.IssuerName) (Result, error) {
	return s.updateIssuer(ctx, name, func(state access.State) (issuerChange, error) {
		all := state.Issuers()
		i := slices.IndexFunc(all, func(i bus.Issuer) bool { return i.Name == name })
		if i < 0 {
			return issuerChange{}, issuerNotFoundError(name)
		}
		c := issuerChange{all[i], "removed issuer " + string(name), all[i].Removed}
		if !c.isAlready { // the record stays, because the next issuer takes the cluster's ID from it
			c.issuer = bus.Issuer{
				V: bus.IssuerVersion, Name: name, URL: all[i].URL, Cluster: all[i].Cluster, Removed: true,
				ChangedAt: *timestampOf(state), ChangedBy: s.caller.Name,
			}
		}
		return c, checkIssuerUnused(state, name, "be removed")
	})
}

// StoreFetchedKeys replaces the keys of an issuer. from is the record with which they were fetched. It returns a bus.Conflict error
// if an admin has changed the issuer since.
func (s *Store) StoreFetchedKeys(ctx context.Context, from bus.Issuer, keys []bus.IssuerKey) (Result, error) {
	return s.updateIssuer(ctx, from.Name, func(state access.State) (issuerChange, error) {
		i, _ := state.Issuer(from.Name)
		if !i.HasSettings(bus.IssuerSettings{URL: from.URL, CA: from.CA}) {
			return issuerChange{}, bus.E(bus.Conflict, "issuer %s was modified while its keys were being fetched", from.Name)
		}
		isAlready := i.HasKeys(keys)
		i.Keys = keys
		return issuerChange{i, "stored the keys of issuer " + string(i.Name), isAlready}, nil
	})
}

func issuerNotFoundError(name bus.IssuerName) error {
	return bus.E(bus.NotFound, "no issuer %.32s", name).WithHint("unibusctl issuer list")
}

// issuerChange is a decision about an issuer.
type issuerChange struct {
	issuer    bus.Issuer
	what      string // Result.What
	isAlready bool
}

// updateIssuer writes the record that decide returns, and confirms it. An unchanged record is written too, so that a
// repeated command confirms it again.
func (s *Store) updateIssuer(ctx context.Context, name bus.IssuerName, decide func(access.State) (issuerChange, error)) (Result, error) {
	key := access.IssuerRecordKey(name)
	return s.withRetry(ctx, key, func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if err := cmp.Or(requireLevel(state, stream.Level10, "issuers need"), state.Unreadable(key)); err != nil {
			return Result{}, err
		}
		c, err := decide(state)
		if err != nil {
			return Result{}, err
		}
		res, err := a.writeAndConfirm(ctx, key, c.issuer, cond)
		res.Already = c.isAlready
		res.What = c.what
		if res.Already {
			res.What = "already_" + res.What
		}
		return res, retryOnConflict(err)
	})
}

package change

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// FetchedKeys are the signing keys that a node has downloaded from a token issuer.
type FetchedKeys struct {
	Issuer   bus.Issuer // the issuer's record when the download began
	Revision uint64     // of that record
	Keys     []bus.IssuerKey

	// IsRequested is set if an admin is waiting to learn that no withdrawn key is in use any more. Every server is then
	// checked. Otherwise closing connections is left to the auth services.
	IsRequested bool
}

// StoreFetchedKeys replaces the signing keys of a token issuer. It returns a bus.Conflict error if the issuer has got
// other settings or keys since the download began, because a slow download must not bring back a withdrawn key.
func (s *Store) StoreFetchedKeys(ctx context.Context, fetched FetchedKeys) (Result, error) {
	name := fetched.Issuer.Name
	return s.updateIssuer(ctx, name, func(state access.State) (issuerChange, error) {
		issuer, _ := state.Issuer(name)
		isAlready := issuer.HasKeys(fetched.Keys)
		isOvertaken := state.IssuerRevision(name) != fetched.Revision && !isAlready
		if isOvertaken || !issuer.HasSettings(bus.IssuerSettings{URL: fetched.Issuer.URL, CA: fetched.Issuer.CA}) {
			return issuerChange{}, bus.E(bus.Conflict, "issuer %s was modified while its keys were being fetched", name)
		}

		summary := "fetched the keys of issuer " + string(name)
		decision := issuerChange{
			issuer: issuer, isAlready: isAlready, disconnect: fetched.IsRequested,
			summary:        fmt.Sprintf("%s (%d trusted, %d withdrawn)", summary, len(fetched.Keys), len(issuer.KeysMissingFrom(fetched.Keys))),
			alreadySummary: "already_so: " + summary + " and found no change",
		}
		decision.issuer.Keys = fetched.Keys
		return decision, nil
	})
}

// closeWithdrawnKeyConnections checks every server, and closes the connections that logged in with a key that the issuer
// no longer has. res is the result of writing the issuer's record.
//
// A connection from before stream.Level13 doesn't record its key, so it is closed in any case, and must log in again.
func (a *Attempt) closeWithdrawnKeyConnections(ctx context.Context, res Result, issuer bus.IssuerName) (Result, error) {
	var machines []bus.UserKey
	isLoginOfIssuer := map[string]bool{}
	for u := range access.CurrentUsersWith(a.State(), access.HasWorkloads) {
		usesIssuer := false
		for _, login := range u.WorkloadLogins() {
			if login.Issuer == issuer && login.Ended == "" {
				isLoginOfIssuer[login.ID] = true
				usesIssuer = true
			}
		}
		if usesIssuer {
			machines = append(machines, u.Key)
		}
	}
	if len(machines) == 0 {
		return res, nil
	}

	return a.closeStaleConnectionsAnd(ctx, res, nil /* err */, machines, func(session access.Session) bool {
		workload := session.Login.Workload
		return isLoginOfIssuer[workload.ID] && workload.Signer == (access.Signer{})
	})
}

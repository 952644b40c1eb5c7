package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/api/route"
)

const (
	maxListedEvents         = 500
	maxDiagnosedConnections = 100
)

// diagnoseUser collects what is needed to see why a user's applications can or can't connect: the user's grants, login
// tokens, workload logins, open connections, and recent rejected logins and disconnects.
func (a *api) diagnoseUser(ctx context.Context, c *caller, in *userPath) (bus.UserDiagnosis, error) {
	user := string(in.User)
	detail, err := c.admin.User(ctx, user)
	if err != nil {
		return bus.UserDiagnosis{}, err
	}

	diagnosis := bus.UserDiagnosis{
		User: c.visibleUser(detail.UserInfo), Refusals: []bus.ConnectionEvent{},
		Disconnects: []bus.ConnectionEvent{},
	}
	if diagnosis.Grants, err = c.admin.Grants(ctx, bus.GrantQuery{User: user, All: true}); err != nil {
		return diagnosis, err
	}
	if diagnosis.Tokens, err = c.admin.LoginTokens(ctx, user); err != nil {
		return diagnosis, err
	}
	a.presence.FillLastUse(ctx, diagnosis.Tokens)
	if diagnosis.Workloads, err = c.admin.WorkloadLogins(ctx, user); err != nil {
		return diagnosis, err
	}

	open, err := c.admin.Connections(ctx, bus.ConnectionQuery{User: user})
	if err != nil {
		return diagnosis, err
	}

	diagnosis.Stalls = connevents.Stalls(c.state, open.Connections)

	// The list is truncated, so put the connections with the largest backlog first.
	slices.SortStableFunc(open.Connections, func(x, y bus.ConnectionInfo) int { return cmp.Compare(y.PendingBytes, x.PendingBytes) })
	diagnosis.ConnectionCount = len(open.Connections)
	diagnosis.Connections = open.Connections[:min(len(open.Connections), maxDiagnosedConnections)]
	diagnosis.Missing = open.Missing // the servers that didn't respond

	history := a.connEvents.Find(c.state, connevents.Query{Keys: c.visibleKeysOf(detail.UserInfo), All: true}, maxListedEvents)
	diagnosis.KnownSince = history.KnownSince
	for _, e := range history.Events {
		if e.Kind == bus.Refusal {
			diagnosis.Refusals = append(diagnosis.Refusals, e)
		} else {
			diagnosis.Disconnects = append(diagnosis.Disconnects, e)
		}
	}
	return diagnosis, nil
}

// visibleKeysOf returns those of user u's current and former keys that the caller may see. Former keys matter because
// an application that was overlooked in a key rotation may still use one.
//
// Admins and auditors see them all. Any other caller sees only the key that they are using and the keys that it
// replaced. That leaves out the keys of another host that had the username before.
func (c *caller) visibleKeysOf(u bus.UserInfo) []bus.UserKey {
	keys, _ := c.state.KeysOf(string(u.Handle))
	if !slices.Contains(keys, u.SignPub) { // the username now belongs to somebody else
		return []bus.UserKey{u.SignPub}
	}

	// Drop a key if none of the three reasons to show it applies.
	return slices.DeleteFunc(keys, func(k bus.UserKey) bool {
		return !c.isAdminOrAuditor() &&
			k != c.key &&
			!c.state.Replaced(k /* former */, c.key /* current */)
	})
}

type connectionEventsQuery struct {
	User    apibody.UserName `query:"user" doc:"Only list this user's events. A username matches every key that the user has had."`
	Account bus.AppAccount   `query:"app_account"`
	Since   time.Time        `query:"since" doc:"Only list events that last occurred at or after this time."`
	All     bool             `query:"all" doc:"Also list routine events, such as a client closing its own connection."`
}

// listConnectionEvents returns the recent rejected logins and disconnects, and the stalled connections, that match the
// query.
func (a *api) listConnectionEvents(ctx context.Context, c *caller, in *connectionEventsQuery) (list bus.ConnectionEventList, err error) {
	q := connevents.Query{Account: in.Account, Since: in.Since, All: in.All}
	if in.User != "" {
		if q.Keys, err = c.state.KeysOf(string(in.User)); err != nil {
			return list, err
		}
	}

	list = a.connEvents.Find(c.state, q, maxListedEvents)
	if !connevents.HasPrivateInboxes(c.state) {
		return list, nil
	}

	// Ignore an error: the recorded events are needed most when the servers don't respond.
	open, _ := c.admin.Connections(ctx, bus.ConnectionQuery{User: string(in.User), Account: in.Account})
	stalls := connevents.Stalls(c.state, open.Connections)
	list.Total += len(stalls)
	list.Events = append(list.Events, stalls...) // last, because healthy publishers look the same and must not hide a rejected login
	list.Events = list.Events[:min(len(list.Events), maxListedEvents)]
	return list, nil
}

// diagnosisOperations returns the routes that explain why applications fail to connect.
func diagnosisOperations() []operation {
	at := exampleMember.AddedAt
	refusal := bus.ConnectionEvent{
		Kind: bus.Refusal, NKey: exampleMember.NKey, Handle: exampleMember.Handle, Account: "shop", Token: "5f2c9a1b7d3e8c40",
		Reason: "token_ended", Count: 12, First: at, Last: at, Node: "n1", Address: "192.0.2.7",
	}
	refusal.Explanation = connreport.Explain(refusal)

	errors := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		queryOperation(route.Spec{
			ID: "diagnoseUser", Method: http.MethodGet, Path: "/v1/users/{user}/diagnosis", Tag: "connections",
			Summary: "Diagnose a user's connection problems",
			Detail: "Available to admins, auditors and the user concerned. Returns the user's account access, login tokens and " +
				"connections, along with recent rejected logins and disconnects and how to fix them. Permission " +
				"violations aren't included, because they only appear in the nats-server logs.",
			Response: bus.UserDiagnosis{
				User: exampleUser, Grants: []bus.GrantInfo{}, Tokens: []bus.LoginTokenInfo{}, Connections: []bus.ConnectionInfo{exampleConnection},
				ConnectionCount: 1, Missing: []string{}, Refusals: []bus.ConnectionEvent{refusal}, Disconnects: []bus.ConnectionEvent{}, KnownSince: at,
			},
			Errors: errors,
		}, userAccess, (*api).diagnoseUser),
		queryOperation(route.Spec{
			ID: "listConnectionEvents", Method: http.MethodGet, Path: "/v1/connection-events", Tag: "connections",
			Summary: "List recent rejected logins and disconnects",
			Detail: "Requires the admin or auditor role. Events are listed newest first, and are kept in memory for up to " +
				"a week. Repeats with the same user, reason, NATS account and login token are listed once, with a count. " +
				"Open connections that receive no replies come last.",
			Response: bus.ConnectionEventList{Events: []bus.ConnectionEvent{refusal}, Total: 1, KnownSince: at}, Errors: errors,
		}, connectionList, (*api).listConnectionEvents),
	}
}

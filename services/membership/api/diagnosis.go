package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/connevents"
)

const (
	maxListedEvents         = 500
	maxDiagnosedConnections = 100
)

func (a *api) diagnoseUser(ctx context.Context, c *caller, in *userPath) (bus.UserDiagnosis, error) {
	user := string(in.User)
	detail, err := c.admin.User(ctx, user)
	if err != nil {
		return bus.UserDiagnosis{}, err
	}
	d := bus.UserDiagnosis{User: c.visibleUser(detail.UserInfo), Refusals: []bus.ConnectionEvent{}, Disconnects: []bus.ConnectionEvent{}}
	if d.Grants, err = c.admin.Grants(ctx, bus.GrantQuery{User: user, All: true}); err != nil {
		return d, err
	}
	if d.Tokens, err = c.admin.LoginTokens(ctx, user); err != nil {
		return d, err
	}
	a.presence.FillLastUse(ctx, d.Tokens)
	if d.Workloads, err = c.admin.WorkloadLogins(ctx, user); err != nil {
		return d, err
	}

	open, err := c.admin.Connections(ctx, bus.ConnectionQuery{User: user})
	if err != nil {
		return d, err
	}
	slices.SortStableFunc(open.Connections, func(x, y bus.ConnectionInfo) int { return cmp.Compare(y.PendingBytes, x.PendingBytes) })
	d.ConnectionCount = len(open.Connections)
	d.Connections = open.Connections[:min(len(open.Connections), maxDiagnosedConnections)]
	d.Missing = open.Missing

	list := a.connEvents.Find(c.state, connevents.Query{Keys: c.visibleKeysOf(detail.UserInfo), All: true}, maxListedEvents)
	d.KnownSince = list.KnownSince
	for _, e := range list.Events {
		if e.Kind == bus.Refusal {
			d.Refusals = append(d.Refusals, e)
		} else {
			d.Disconnects = append(d.Disconnects, e)
		}
	}
	return d, nil
}

// visibleKeysOf returns the key of u and the keys that it has replaced, because a program that was forgotten at a rotation may
// still use an old key. A member does not get the keys from before a reclaim, which were another host's.
func (c *caller) visibleKeysOf(u bus.UserInfo) []bus.UserKey {
	keys, _ := c.state.KeysOf(string(u.Handle))
	if !slices.Contains(keys, u.SignPub) { // the handle has gone to somebody else
		return []bus.UserKey{u.SignPub}
	}
	return slices.DeleteFunc(keys, func(k bus.UserKey) bool { return !c.isAdminOrAuditor() && k != c.key && !c.state.Replaced(k, c.key) })
}

type connectionEventsQuery struct {
	User    userName       `query:"user" doc:"a handle includes all keys that the user has had"`
	Account bus.AppAccount `query:"app_account"`
	Since   time.Time      `query:"since" doc:"only events whose last occurrence is not earlier"`
	All     bool           `query:"all" doc:"also routine ones"`
}

func (a *api) listConnectionEvents(_ context.Context, c *caller, in *connectionEventsQuery) (list bus.ConnectionEventList, err error) {
	q := connevents.Query{Account: in.Account, Since: in.Since, All: in.All}
	if in.User != "" {
		if q.Keys, err = c.state.KeysOf(string(in.User)); err != nil {
			return list, err
		}
	}
	return a.connEvents.Find(c.state, q, maxListedEvents), nil
}

// diagnosisOperations returns the routes that say why programs fail.
func diagnosisOperations() []operation {
	at := exampleMember.AddedAt
	refusal := bus.ConnectionEvent{
		Kind: bus.Refusal, NKey: exampleMember.NKey, Handle: exampleMember.Handle, Account: "shop", Token: "5f2c9a1b7d3e8c40",
		Reason: "token_ended", Count: 12, First: at, Last: at, Node: "n1", Address: "192.0.2.7",
	}
	refusal.Explanation = refusal.Explain()
	errors := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		queryOperation(operationSpec{
			id: "diagnoseUser", method: http.MethodGet, path: "/v1/users/{user}/diagnosis", tag: "connections",
			summary: "Show why a user's programs work or fail",
			detail: "Admins, auditors and the user. It has the grants, login tokens and connections, and the last refusals and " +
				"disconnects, each with its reason and what to do. Permission violations are only in the logs of the servers.",
			response: bus.UserDiagnosis{
				User: exampleUser, Grants: []bus.GrantInfo{}, Tokens: []bus.LoginTokenInfo{}, Connections: []bus.ConnectionInfo{exampleConnection},
				ConnectionCount: 1, Missing: []string{}, Refusals: []bus.ConnectionEvent{refusal}, Disconnects: []bus.ConnectionEvent{}, KnownSince: at,
			},
			errors: errors,
		}, userAccess, (*api).diagnoseUser),
		queryOperation(operationSpec{
			id: "listConnectionEvents", method: http.MethodGet, path: "/v1/connection-events", tag: "connections",
			summary: "List the last refused logins and disconnects",
			detail: "Admins and auditors only. The newest come first. The nodes keep them in memory for at most a week, " +
				"and count together those of a user with the same reason, account and token.",
			response: bus.ConnectionEventList{Events: []bus.ConnectionEvent{refusal}, Total: 1, KnownSince: at}, errors: errors,
		}, connectionList, (*api).listConnectionEvents),
	}
}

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
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/api/route"
)

const (
	maxListedEvents         = 500
	maxDiagnosedConnections = 100
)

type diagnosisQuery struct {
	User    apibody.UserName `path:"user"`
	Account bus.AppAccount   `query:"app_account" doc:"Only include what concerns this application account."`
}

func (q *diagnosisQuery) target(c *caller) target {
	// Without an account, any that the caller views will do. The response is limited to those that the user belongs to.
	account := q.Account
	if viewed := c.accountsWith(viewer); account == "" && len(viewed) > 0 {
		account = viewed[0]
	}

	t := c.accountTarget(account)
	t.user = c.lookupUserKey(q.User, "")
	return t
}

// resolve replaces the username with that user's key.
func (q *diagnosisQuery) resolve(c *caller) error {
	u, err := c.findTeammate(q.User, q.Account)
	q.User = apibody.UserName(u.Key.NKey())
	return err
}

// diagnoseUser collects what is needed to see why a user's applications can or can't connect: the user's grants, login
// tokens, workload logins, open connections, and recent connection events.
func (a *api) diagnoseUser(ctx context.Context, c *caller, in *diagnosisQuery) (bus.UserDiagnosis, error) {
	u, err := c.findTeammate(in.User, in.Account)
	if err != nil {
		return bus.UserDiagnosis{}, err
	}
	diagnosis, err := a.readLogins(ctx, c, u.Key.NKey())
	if err != nil {
		return bus.UserDiagnosis{}, err
	}

	switch {
	case !c.isAdminOrAuditor() && u.Key != c.key:
		limitToAccounts(&diagnosis, c.accountsSharedWith(u, in.Account))
		diagnosis.User = access.UserInfoIn(diagnosis.User, diagnosis.Accounts...)
	case in.Account != "":
		limitToAccounts(&diagnosis, []bus.AppAccount{in.Account})
	}

	open := diagnosis.Connections
	diagnosis.Stalls = c.withHintsFor(a.connEvents.Stalls(c.state, open))

	// The list is truncated, so put the connections with the largest backlog first.
	slices.SortStableFunc(open, func(x, y bus.ConnectionInfo) int { return cmp.Compare(y.PendingBytes, x.PendingBytes) })
	diagnosis.ConnectionCount = len(open)
	diagnosis.Connections = open[:min(len(open), maxDiagnosedConnections)]

	query := connevents.Query{Keys: c.visibleKeysOf(u.Handle, u.Key), Account: in.Account, All: true}
	history := a.connEvents.Find(c.state, c.connectionScope(), query, maxListedEvents)
	diagnosis.KnownSince = history.KnownSince
	diagnosis.ViolationCoverage = a.violationCoverage()
	for _, e := range c.withHintsFor(history.Events) {
		switch e.Kind {
		case bus.Refusal:
			diagnosis.Refusals = append(diagnosis.Refusals, e)
		case bus.Violation:
			diagnosis.Violations = append(diagnosis.Violations, e)
		default:
			diagnosis.Disconnects = append(diagnosis.Disconnects, e)
		}
	}
	return diagnosis, nil
}

// readLogins returns a diagnosis with all of a user's grants, tokens, workload logins and connections, and no events.
func (a *api) readLogins(ctx context.Context, c *caller, user string) (bus.UserDiagnosis, error) {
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
	diagnosis.Connections = open.Connections
	diagnosis.Missing = open.Missing // the servers that didn't respond
	return diagnosis, err
}

// violationCoverage says which of the cluster's nodes report permission violations.
func (a *api) violationCoverage() *bus.ViolationCoverage {
	return a.connEvents.ViolationCoverage(a.cluster())
}

type connectionEventsQuery struct {
	User    apibody.UserName `query:"user" doc:"Only list this user's events. A username matches every key that the user has had."`
	Account bus.AppAccount   `query:"app_account"`
	Since   time.Time        `query:"since" doc:"Only list events that last occurred at or after this time."`
	All     bool             `query:"all" doc:"Also list routine events, such as a client closing its own connection."`
}

func (q *connectionEventsQuery) target(c *caller) target {
	return c.connectionsTarget(q.User, q.Account)
}

// listConnectionEvents returns the recent rejected logins, disconnects and permission violations, and the stalled
// connections, that match the query and that the caller may see.
func (a *api) listConnectionEvents(ctx context.Context, c *caller, in *connectionEventsQuery) (list bus.ConnectionEventList, err error) {
	if err := c.checkUserFilter(in.User, in.Account); err != nil {
		return list, err
	}
	q := connevents.Query{Account: in.Account, Since: in.Since, All: in.All}
	if in.User != "" {
		if q.Keys, err = c.state.KeysOf(string(in.User)); err != nil {
			return list, err
		}
	}

	list = a.connEvents.Find(c.state, c.connectionScope(), q, maxListedEvents)
	list.IsPartial = c.isListPartial(in.Account)
	list.ViolationCoverage = a.violationCoverage()

	if connevents.HasPrivateInboxes(c.state, in.Account) {
		// Ignore an error: the recorded events are needed most when the servers don't respond.
		open, _ := c.admin.Connections(ctx, bus.ConnectionQuery{User: string(in.User), Account: in.Account})
		stalls := a.connEvents.Stalls(c.state, c.visibleConnections(open).Connections)
		list.Total += len(stalls)
		list.Events = append(list.Events, stalls...) // last, because healthy publishers look the same and must not hide a rejected login
	}
	list.Events = c.withHintsFor(list.Events[:min(len(list.Events), maxListedEvents)])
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
			Detail: "Returns the user's account access, login tokens and connections, along with recent rejected logins, " +
				"disconnects and permission violations and how to fix them. Admins, auditors and the user concerned get all " +
				"of it. Other users only get the accounts in which they have full or read-only access, and in which this " +
				"user has or had a grant. For them, the user's role is always given as `member`.",
			Response: bus.UserDiagnosis{
				User: exampleUser, Grants: []bus.GrantInfo{}, Tokens: []bus.LoginTokenInfo{}, Connections: []bus.ConnectionInfo{exampleConnection},
				ConnectionCount: 1, Missing: []string{}, Refusals: []bus.ConnectionEvent{refusal}, Disconnects: []bus.ConnectionEvent{}, KnownSince: at,
			},
			Errors: errors,
		}, userAccess, (*api).diagnoseUser),
		queryOperation(route.Spec{
			ID: "listConnectionEvents", Method: http.MethodGet, Path: "/v1/connection-events", Tag: "connections",
			Summary: "List recent rejected logins, disconnects and permission violations",
			Detail: connectionScopeNote + "Events are listed newest first, and are kept in memory for up to " +
				"a week. Repeats with the same user, reason, NATS account, login token and subject are listed once, with a count. " +
				"Open connections that receive no replies come last.",
			Response: bus.ConnectionEventList{Events: []bus.ConnectionEvent{refusal}, Total: 1, KnownSince: at}, Errors: errors,
		}, connectionList, (*api).listConnectionEvents),
	}
}

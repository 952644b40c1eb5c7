package connevents

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
)

// Query selects events. The zero value selects all that are not routine.
type Query struct {
	Keys    []bus.UserKey // nil selects all users, and unknown clients
	Account bus.AppAccount
	Since   time.Time
	All     bool // include routine events
}

// Find returns up to limit of the newest events that scope sees and that match q, each with an explanation.
func (t *Tracker) Find(state access.State, scope Scope, q Query, limit int) bus.ConnectionEventList {
	nkeys := make([]string, len(q.Keys))
	for i, k := range q.Keys {
		nkeys[i] = k.NKey()
	}

	events, knownSince := t.findVisible(state, scope, func(e event) bool {
		matchesUser := q.Keys == nil || slices.Contains(nkeys, e.User)
		matchesAccount := q.Account == "" || e.Account == q.Account
		return matchesUser && matchesAccount && !e.Last.Before(q.Since) && (q.All || !isRoutine(e)) // All includes the routine disconnects that healthy applications have too
	})

	list := bus.ConnectionEventList{Events: []bus.ConnectionEvent{}, Total: len(events), KnownSince: apiTime(knownSince)}
	for _, e := range events[:min(len(events), limit)] {
		list.Events = append(list.Events, describe(state, e))
	}
	return list
}

func apiTime(t time.Time) time.Time { return t.UTC().Truncate(time.Millisecond) }

// describe converts e to its API form. It adds the user's current details from state, and an explanation of the reason
// with advice on fixing it.
func describe(state access.State, e event) bus.ConnectionEvent {
	out := bus.ConnectionEvent{
		Kind: e.Kind, NKey: e.User, Account: e.Account, Token: e.Token, Reason: e.Reason, Subject: e.Subject,
		Count: e.Count, First: apiTime(e.First), Last: apiTime(e.Last), Node: e.Node, Address: e.Address, Client: e.Client,
		Unverified: e.Unverified, Routine: isRoutine(e), Recovered: e.Recovered,
	}
	u := userOf(state, e)
	out.Handle = u.Handle
	out.Machine = u.Kind().IsMachine()

	if e.Kind == bus.Violation {
		out.Recovered = false // a login says nothing about a permission
		out.Explanation = explainViolation(state, out)
		return out
	}

	// Start with the general explanation. Then adapt it to a leaf node, and to the tokens and grants that the user has.
	out.Explanation = connreport.Explain(out)
	if isLeafEvent(state, e) {
		out.Explanation = explainForLink(out)
	}
	out.Explanation = adviseOnToken(out, u, state.Now)
	if e.Reason == "no_grant" {
		out.Explanation = adviseOnGrant(out.Explanation, u, e, state.Now)
	}

	detail := e.Detail
	if token, ok := u.LoginToken(e.Token); ok && e.Reason == "token_ended" { // say why the token no longer works
		detail = string(u.TokenEnd(token, state.Now))
	}
	if detail != "" {
		out.Summary += " (" + detail + ")"
	}
	return out
}

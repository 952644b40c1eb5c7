package connevents

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// Query selects events. The zero value selects all that are not routine.
type Query struct {
	Keys    []bus.UserKey // nil: of all users, and of clients that are none
	Account bus.AppAccount
	Since   time.Time
	All     bool // also routine ones
}

// Find returns the newest events that q selects, at most limit.
func (t *Tracker) Find(state access.State, q Query, limit int) bus.ConnectionEventList {
	nkeys := make([]string, len(q.Keys))
	for i, k := range q.Keys {
		nkeys[i] = k.NKey()
	}
	events, knownSince := t.ledger.find(t.cfg.Now(), func(e event) bool {
		isOfUser := q.Keys == nil || slices.Contains(nkeys, e.User)
		isOfAccount := q.Account == "" || e.Account == q.Account
		return isOfUser && isOfAccount && !e.Last.Before(q.Since) && (q.All || !isRoutine(e))
	})
	list := bus.ConnectionEventList{Events: []bus.ConnectionEvent{}, Total: len(events), KnownSince: apiTime(knownSince)}
	for _, e := range events[:min(len(events), limit)] {
		list.Events = append(list.Events, describe(state, e))
	}
	return list
}

func apiTime(t time.Time) time.Time { return t.UTC().Truncate(time.Millisecond) }

// describe adds to e what the records say now, and the words for its reason.
func describe(state access.State, e event) bus.ConnectionEvent {
	out := bus.ConnectionEvent{
		Kind: e.Kind, NKey: e.User, Account: e.Account, Token: e.Token, Reason: e.Reason,
		Count: e.Count, First: apiTime(e.First), Last: apiTime(e.Last), Node: e.Node, Address: e.Address, Client: e.Client,
		Unverified: e.Unverified, Routine: isRoutine(e), Recovered: e.Recovered,
	}
	var u bus.User
	if key, err := bus.ParseUserKey(e.User); err == nil {
		u, _, _ = state.User(key)
		out.Handle = u.Handle
		out.Machine = u.Kind().IsMachine()
	}
	out.Explanation = out.Explain()
	if isOfLink(state, e) {
		out.Explanation = explainForLink(out)
	}
	out.Explanation = adviseOnToken(out, u, state.Now)
	detail := e.Detail
	if token, ok := u.LoginToken(e.Token); ok && e.Reason == "token_ended" {
		detail = string(u.TokenEnd(token, state.Now))
	}
	if detail != "" {
		out.Summary += " (" + detail + ")"
	}
	return out
}

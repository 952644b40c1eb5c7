package accesscmd

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// This file shows, before a change, which applications are using the logins that it would end.

// printLoginsInUse lists the open connections of each key, token and workload login in ended. q must select all of them.
// If a token has none, it says when the token was last used, because some applications connect only from time to time.
func printLoginsInUse(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, q bus.ConnectionQuery, ended bus.Credentials) {
	if len(ended.Keys)+len(ended.Tokens)+len(ended.Workloads) == 0 {
		return
	}
	list, err := b.Connections(ctx, q)
	if err != nil {
		a.Infof("Couldn't check which connections would be closed: %v", err)
		return
	}

	report := func(login string, connections []bus.ConnectionInfo) {
		if len(connections) > 0 {
			a.Infof("WARNING: %s is in use, so this closes %s:", login, wording.Pluralize(len(connections), "open connection"))
			printConnectionsToClose(a, connections)
		}
	}
	for _, u := range ended.Keys {
		report("the key of "+string(u.Handle), lists.Filter(list.Connections, usesKey))
	}
	for _, t := range ended.Tokens {
		connections := connectionsWithToken(list, t.ID)
		report("login token "+t.ID, connections)
		if len(connections) == 0 && t.LastUsed != nil {
			a.Infof("Login token %s was last used %s ago.", t.ID, cmdutil.AgeOf(a, *t.LastUsed))
		}
	}
	for _, w := range ended.Workloads {
		report("workload login "+w.Name, lists.Filter(list.Connections, func(c bus.ConnectionInfo) bool { return c.Workload == w.Name }))
	}
	noteUnknownConnections(a, list)
}

func usesKey(c bus.ConnectionInfo) bool { return c.Token == "" && c.Workload == "" }

func connectionsWithToken(list bus.ConnectionList, id string) []bus.ConnectionInfo {
	return lists.Filter(list.Connections, func(c bus.ConnectionInfo) bool { return c.Token == id })
}

// fillLastUse sets LastUsed in tokens, which belong to user. Only the list of tokens has that field. If the list can't be read,
// the times stay unknown.
func fillLastUse(ctx context.Context, b cmdutil.Backend, user string, tokens []bus.LoginTokenInfo) {
	if len(tokens) == 0 {
		return
	}
	listed, _ := b.LoginTokens(ctx, user)
	for _, l := range listed {
		if i := slices.IndexFunc(tokens, func(t bus.LoginTokenInfo) bool { return t.ID == l.ID }); i >= 0 {
			tokens[i].LastUsed = l.LastUsed
		}
	}
}

// printConnectionsToClose lists the first few connections.
func printConnectionsToClose(a *cmdutil.App, connections []bus.ConnectionInfo) {
	const maxListed = 5
	for _, c := range connections[:min(len(connections), maxListed)] {
		a.Infof("- %s from %s", wording.OneLine(cmdutil.DescribeClient(c)), c.Address)
	}
	if len(connections) > maxListed {
		a.Infof("- and %d more", len(connections)-maxListed)
	}
}

// noteUnknownConnections names the nodes whose connections are missing from list.
func noteUnknownConnections(a *cmdutil.App, list bus.ConnectionList) {
	if len(list.Missing) > 0 {
		a.Infof("There may be more connections, because %s didn't respond.", strings.Join(list.Missing, " and "))
	}
}

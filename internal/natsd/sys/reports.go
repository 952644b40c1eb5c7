package sys

import (
	"context"
	"net/url"

	"unibus.internal/bus"
)

// This file has the parts of the servers' smaller reports that unibus uses (nats-server monitor.go).

// AccountStatz is a server's report about the traffic of each account.
type AccountStatz struct {
	Accounts []struct {
		Name        string         `json:"acc"`
		Connections int            `json:"conns"`
		Sent        AccountTraffic `json:"sent"`
		Received    AccountTraffic `json:"received"`
	} `json:"account_statz"`
}

// AccountTraffic counts an account's messages in one direction.
type AccountTraffic struct {
	Messages int64 `json:"msgs"` // includes those of Routes
	Routes   *struct {
		Messages int64 `json:"msgs"`
	} `json:"routes"` // nil if the server doesn't report them
}

// WithoutRoutes returns the number of messages that didn't travel between servers.
func (t AccountTraffic) WithoutRoutes() int64 {
	if t.Routes == nil {
		return t.Messages
	}
	return t.Messages - t.Routes.Messages
}

// userConnections returns the number of connections in the accounts of users and applications.
func (s AccountStatz) userConnections() (count int) {
	for _, account := range s.Accounts {
		if _, isApp := bus.AppAccountOf(account.Name); isApp || account.Name == UserAccount {
			count += account.Connections
		}
	}
	return count
}

// Leafz is a server's list of its connections from leaf nodes.
type Leafz struct {
	ServerID string `json:"server_id"`
	Links    []struct {
		ID      uint64 `json:"id"`
		Account string `json:"account"`
	} `json:"leafs"`
}

// Leafz reads /leafz.
func (m *Monitor) Leafz(ctx context.Context) (l Leafz, err error) {
	err = m.Read(ctx, "/leafz", &l)
	return l, err
}

// RaftGroup is a server's state in one Raft group.
type RaftGroup struct {
	ID           string `json:"id"`     // the server's own peer ID
	Leader       string `json:"leader"` // a peer ID
	State        string `json:"state"`
	Size         int    `json:"size"`
	Term         uint64 `json:"term"`
	LastTerm     uint64 `json:"pterm"`  // of the last entry in the log
	LastIndex    uint64 `json:"pindex"` // of the last entry in the log
	Applied      uint64 `json:"applied"`
	Committed    uint64 `json:"committed"`
	IsPaused     bool   `json:"paused"` // the replica copies messages from the leader's store
	IsCatchingUp bool   `json:"catching_up"`
	IsObserver   bool   `json:"observer"` // the server is shutting down
	Log          struct {
		Entries uint64 `json:"messages"`
		First   uint64 `json:"first_seq"`
	} `json:"wal"`
	Peers map[string]struct {
		Name string `json:"name"`
	} `json:"peers"` // by peer ID
}

// RaftGroups reads the server's Raft groups in a NATS account from /raftz, by name: the named one, or all of them if
// name is empty.
func (m *Monitor) RaftGroups(ctx context.Context, account, name string) (map[string]RaftGroup, error) {
	var byAccount map[string]map[string]RaftGroup
	query := url.Values{"acc": {account}, "group": {name}}
	err := m.Read(ctx, "/raftz?"+query.Encode(), &byAccount)
	return byAccount[account], err
}

// MetaGroup reads the server's state in the meta group, the Raft group that lists all streams and consumers. It returns
// the zero value if the server doesn't list the group.
func (m *Monitor) MetaGroup(ctx context.Context) (RaftGroup, error) {
	const name = "_meta_"
	groups, err := m.RaftGroups(ctx, "SYS", name)
	return groups[name], err
}

// Queue is one of a server's internal queues. A stream takes all pending messages at once, and they count as in
// progress until it has stored the last one. InProgress is therefore the queue's length at that moment.
type Queue struct {
	Pending    int `json:"pending"`
	InProgress int `json:"in_progress"`
}

package suspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/monitoring"
)

// This file reads the local server's monitoring port.

// Group is a Raft group, as the local server sees it.
type Group struct {
	Name    string      `json:"raft_group"` // empty with one replica, and while the group does not run
	Leader  string      `json:"leader"`
	Peers   []groupPeer `json:"replicas"`
	Desired *struct{}   `json:"desired"` // set while the group gains or loses a node
}

type groupPeer struct {
	Name      string `json:"name"`
	IsCurrent bool   `json:"current"` // only the leader knows
}

// IsCurrent reports whether the local server, as the leader, knows another node to be current.
func (g Group) IsCurrent(node string) bool { return slices.Contains(g.Peers, groupPeer{node, true}) }

// PeerNames returns the other nodes of the group.
func (g Group) PeerNames() (names []string) {
	for _, p := range g.Peers {
		names = append(names, p.Name)
	}
	return names
}

// Stream is the local replica of a stream.
type Stream struct {
	Account bus.AppAccount `json:"-"` // empty for a stream of unibus itself
	Name    string         `json:"name"`
	Created time.Time      `json:"created"`
	Group   Group          `json:"cluster"`
	Config  struct {
		Expiry
		Retention string `json:"retention"`
		Storage   string `json:"storage"`
		Replicas  int    `json:"num_replicas"`
	} `json:"config"`
	State struct {
		Messages uint64    `json:"messages"`
		FirstSeq uint64    `json:"first_seq"`
		LastSeq  uint64    `json:"last_seq"`
		Bytes    uint64    `json:"bytes"`
		OldestAt time.Time `json:"first_ts"`
	} `json:"state"`
	Consumers []Consumer `json:"consumer_detail"`
}

// Consumer is the local replica of a consumer.
type Consumer struct {
	Name   string `json:"name"`
	Group  Group  `json:"cluster"`
	Config struct {
		Durable  string `json:"durable_name"`
		Replicas int    `json:"num_replicas"` // 0 for those of its stream
	} `json:"config"`
	Delivered struct {
		Count uint64 `json:"consumer_seq"`
		Seq   uint64 `json:"stream_seq"`
	} `json:"delivered"`
}

// isLedBy reports whether the local server, that of node, delivers the consumer's messages. A server calls itself the leader of
// every consumer whose Raft group does not run.
func (c Consumer) isLedBy(node string) bool {
	return c.Config.Replicas == 1 || (c.Group.Name != "" && c.Group.Leader == node)
}

// ID returns ACCOUNT/STREAM, or the name of a stream of unibus itself.
func (s Stream) ID() string {
	if s.Account == "" {
		return s.Name
	}
	return bus.AppStream{Account: s.Account, Name: s.Name}.FullName()
}

// Key returns the [Key] of the stream's counts.
func (s Stream) Key() string {
	if s.Account == "" {
		return Key(s.Name, "")
	}
	return Key(s.ID(), s.Group.Name)
}

// IsRoomStream reports whether a stream of unibus itself is that of a durable room. The others refuse messages when they are full,
// or change their limits only with the level.
func IsRoomStream(name string) bool { return strings.HasPrefix(name, bus.RoomStream("")) }

func (s Stream) isCompared() bool {
	return s.Group.Name != "" && (s.Account != "" || IsRoomStream(s.Name))
}

// HasInterestRetention reports whether the stream keeps a message only while a consumer wants it.
func (s Stream) HasInterestRetention() bool { return s.Config.Retention == "interest" }

// isMoving reports whether the replica may still lack consumers, which follow their stream to a new node.
func (s Stream) isMoving() bool { return s.Group.Desired != nil }

// HasLoneConsumer reports whether a durable consumer has its only replica here, and would lose its position with the messages.
func (s Stream) HasLoneConsumer() bool {
	return slices.ContainsFunc(s.Consumers, func(c Consumer) bool {
		return c.Config.Replicas == 1 && c.Config.Durable != "" && c.Delivered.Count > 0
	})
}

// natsAccountOf returns the account of the stream with this ID, as nats-server names it.
func natsAccountOf(id string) string {
	if account, _, isOfAccount := strings.Cut(id, "/"); isOfAccount {
		return bus.AppAccount(account).NATSAccount()
	}
	return sys.UserAccount
}

// readAccounts returns the application accounts of the server, and last the account of the rooms, as nats-server names them.
func readAccounts(ctx context.Context, server *sys.Monitor) (accounts []string, err error) {
	all, err := server.Jsz(ctx)
	for _, a := range all.Accounts {
		if _, isApp := bus.AppAccountOf(a.Name); isApp {
			accounts = append(accounts, a.Name)
		}
	}
	slices.Sort(accounts)
	return append(accounts, sys.UserAccount), err
}

// withDetails makes readStreams read settings and consumers too. Programs choose how large those are.
const withDetails = "&consumers=true&config=true"

func readStreams(ctx context.Context, server *sys.Monitor, natsAccount, options string) ([]Stream, error) {
	var j struct {
		Accounts []struct {
			Streams []Stream `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := monitoring.Get(ctx, server, "/jsz?streams=true&acc="+natsAccount+options, &j); err != nil {
		return nil, err
	}
	if len(j.Accounts) != 1 {
		return nil, fmt.Errorf("the server does not list the account %s", natsAccount)
	}
	streams := j.Accounts[0].Streams
	if account, isApp := bus.AppAccountOf(natsAccount); isApp {
		for i := range streams {
			streams[i].Account = account
		}
	}
	return streams, nil
}

// readDetails returns the streams of these accounts that have several replicas, with their settings and consumers, by ID.
func readDetails(ctx context.Context, server *sys.Monitor, natsAccounts []string) (map[string]Stream, error) {
	byID := map[string]Stream{}
	for _, account := range natsAccounts {
		streams, err := readStreams(ctx, server, account, withDetails)
		if err != nil {
			return nil, err
		}
		for _, s := range streams {
			if s.Config.Replicas > 1 {
				byID[s.ID()] = s
			}
		}
	}
	return byID, nil
}

// hasControlReplica reports whether the server has been given its share of the streams. The successor of a forgotten node first
// follows the list of streams without any, for up to five minutes. Then all are assigned to it in one step, and the end of any move
// comes after that step.
func hasControlReplica(ctx context.Context, server *sys.Monitor) bool {
	streams, _ := readStreams(ctx, server, "CTRL", "") // the next reading tries again
	return slices.ContainsFunc(streams, func(s Stream) bool { return !s.isMoving() })
}

// metaState is how far the server has got with the Raft log that lists all streams and consumers.
type metaState struct {
	Leader       string `json:"leader"`
	IsCatchingUp bool   `json:"catching_up"`
	IsObserver   bool   `json:"observer"` // the server is shutting down
	Size         int    `json:"size"`
	Last         uint64 `json:"pindex"`
	Applied      uint64 `json:"applied"`
	isIdle       bool   // it neither applies an entry, nor has one waiting
}

func (m metaState) isFollowing() bool {
	return m.Leader != "" && m.Last > 0 && !m.IsCatchingUp && !m.IsObserver
}

// hasMadeAll reports whether the server has made all streams and consumers that it knew at an earlier reading.
//
// Its /healthz cannot tell: during a catch-up it calls entries applied that it has only collected, and it makes them in one step at
// the end. That step is over when the queue is idle, or when a later entry has been applied.
func (m metaState) hasMadeAll(earlier metaState) bool {
	hasDrained := m.isIdle && m.Applied >= earlier.Last
	return earlier.isFollowing() && m.isFollowing() && (hasDrained || m.Applied > earlier.Last)
}

func readMeta(ctx context.Context, server *sys.Monitor) (metaState, error) {
	var groups map[string]map[string]metaState
	if err := monitoring.Get(ctx, server, "/raftz?acc=SYS&group=_meta_", &groups); err != nil {
		return metaState{}, err
	}
	var queues map[string]struct {
		Pending    int `json:"pending"`
		InProgress int `json:"in_progress"`
	}
	err := monitoring.Get(ctx, server, "/ipqueuesz?all=true&queues=_meta_", &queues)
	m := groups["SYS"]["_meta_"]
	queue, isListed := queues["[ACC:SYS] RAFT '_meta_' committedEntry"]
	m.isIdle = isListed && queue.Pending+queue.InProgress == 0
	return m, err
}

package suspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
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

// PeerNames returns the names of the other nodes in the group.
func (g Group) PeerNames() (names []string) {
	for _, p := range g.Peers {
		names = append(names, p.Name)
	}
	return names
}

// Stream is the local replica of a stream.
type Stream struct {
	Account bus.AppAccount `json:"-"` // empty for unibus's own streams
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
		Replicas int    `json:"num_replicas"` // 0 means the same as its stream
	} `json:"config"`
	Delivered struct {
		Count uint64 `json:"consumer_seq"`
		Seq   uint64 `json:"stream_seq"`
	} `json:"delivered"`
}

// isLedBy reports whether the local server, which runs on node, delivers the consumer's messages. The group name is
// checked because a server reports itself as the leader of every consumer whose Raft group isn't running.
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

// IsRoomStream reports whether one of unibus's own streams belongs to a durable room. Its other streams aren't
// compared, because they reject messages when full, or change their limits only with the storage format level.
func IsRoomStream(name string) bool { return strings.HasPrefix(name, bus.RoomStream("")) }

// shouldCompare reports whether s is a replicated room or application stream, whose counts the nodes compare.
func (s Stream) shouldCompare() bool {
	return s.Group.Name != "" && (s.Account != "" || IsRoomStream(s.Name))
}

// HasInterestRetention reports whether the stream keeps a message only while a consumer wants it.
func (s Stream) HasInterestRetention() bool { return s.Config.Retention == "interest" }

// isMoving reports whether the stream is gaining or losing a node. The replica may then still be missing consumers,
// which follow their stream to a new node.
func (s Stream) isMoving() bool { return s.Group.Desired != nil }

// HasSingleReplicaConsumer reports whether a durable consumer that has delivered messages has its only replica here. It
// would lose its position if the stream's messages were discarded.
func (s Stream) HasSingleReplicaConsumer() bool {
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

// readAccounts returns the NATS names of the server's application accounts, sorted, followed by the account that holds
// the rooms.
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

// withDetails makes readStreams fetch stream settings and consumers too. Applications control how large those are.
const withDetails = "&consumers=true&config=true"

// readStreams fetches the local replicas of one account's streams from the server's /jsz endpoint. options is appended
// to the query, and is either empty or withDetails.
func readStreams(ctx context.Context, server *sys.Monitor, natsAccount, options string) ([]Stream, error) {
	var jsz struct {
		Accounts []struct {
			Streams []Stream `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := server.Read(ctx, "/jsz?streams=true&acc="+natsAccount+options, &jsz); err != nil {
		return nil, err
	}
	if len(jsz.Accounts) != 1 {
		return nil, fmt.Errorf("the server does not list the account %s", natsAccount)
	}

	streams := jsz.Accounts[0].Streams
	if account, isApp := bus.AppAccountOf(natsAccount); isApp {
		for i := range streams {
			streams[i].Account = account
		}
	}
	return streams, nil
}

// readDetails returns the replicated streams in the given accounts by ID, including their settings and consumers.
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

// hasControlReplica reports whether the server has a settled replica of a control-plane stream, which shows that it has
// been assigned its share of the streams. A node that replaces a removed one has no replicas for up to five minutes.
// All are then assigned in one step, and no move finishes before that step.
func hasControlReplica(ctx context.Context, server *sys.Monitor) bool {
	streams, _ := readStreams(ctx, server, "CTRL", "") // on error, the next poll tries again
	return slices.ContainsFunc(streams, func(s Stream) bool { return !s.isMoving() })
}

// metaState is the server's progress in the meta group, the Raft group that lists all streams and consumers.
type metaState struct {
	Leader       string `json:"leader"`
	IsCatchingUp bool   `json:"catching_up"`
	IsObserver   bool   `json:"observer"` // the server is shutting down
	Size         int    `json:"size"`
	Last         uint64 `json:"pindex"` // index of the last entry in the log
	Applied      uint64 `json:"applied"`
	isIdle       bool   // no entry is being applied or waiting to be
}

// isActive reports whether the server is a working member of the meta group: it has a leader and a log, and is neither
// catching up nor shutting down.
func (m metaState) isActive() bool {
	return m.Leader != "" && m.Last > 0 && !m.IsCatchingUp && !m.IsObserver
}

// hasAppliedLogOf reports whether the server, now in state m, has created all the streams and consumers that its meta
// log had in the earlier state. The meta log is the Raft log that lists them. In both states the server must be active:
// it has a meta leader, and is neither catching up nor shutting down.
//
// Neither the Applied index alone nor /healthz can tell. During a catch-up, the server counts entries as applied when
// it has only collected them, and creates everything in one step at the end. Suppose that the earlier log ended at
// index 100 (earlier.Last). That final step is over in either of two cases:
//
//   - Applied is 100 or more, and no entry is being applied or waiting to be (isIdle).
//   - Applied is 101 or more, so the server has moved on to a later entry.
func (m metaState) hasAppliedLogOf(earlier metaState) bool {
	isDoneAndIdle := m.isIdle && m.Applied >= earlier.Last
	return earlier.isActive() && m.isActive() && (isDoneAndIdle || m.Applied > earlier.Last)
}

// readMeta fetches the state of the server's meta group, and whether its queue of committed entries is idle.
func readMeta(ctx context.Context, server *sys.Monitor) (metaState, error) {
	var groups map[string]map[string]metaState
	if err := server.Read(ctx, "/raftz?acc=SYS&group=_meta_", &groups); err != nil {
		return metaState{}, err
	}

	var queues map[string]struct {
		Pending    int `json:"pending"`
		InProgress int `json:"in_progress"`
	}
	err := server.Read(ctx, "/ipqueuesz?all=true&queues=_meta_", &queues)

	meta := groups["SYS"]["_meta_"]
	queue, isListed := queues["[ACC:SYS] RAFT '_meta_' committedEntry"]
	meta.isIdle = isListed && queue.Pending+queue.InProgress == 0
	return meta, err
}

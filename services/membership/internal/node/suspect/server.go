package suspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// This file reads the local server's monitoring port.

// Group is a Raft group, as the local server sees it.
type Group struct {
	Name    string // empty with one replica, and while the group does not run
	Leader  string
	Peers   []jsapi.Peer
	Desired *struct{} // set while the group gains or loses a node
}

// IsCurrent reports whether the local server, as the leader, knows another node to be current.
func (g Group) IsCurrent(node string) bool {
	return slices.ContainsFunc(g.Peers, func(p jsapi.Peer) bool { return p.Node == node && p.Current })
}

// PeerNames returns the names of the other nodes in the group.
func (g Group) PeerNames() (names []string) {
	for _, p := range g.Peers {
		names = append(names, p.Node)
	}
	return names
}

// Stream is the local replica of a stream.
type Stream struct {
	Account bus.AppAccount // empty for unibus's own streams
	Name    string
	Created time.Time
	Group   Group
	Config  struct {
		Expiry
		Retention string
		Storage   string
		Replicas  int
	}
	State     jsapi.StreamState
	Consumers []Consumer
}

// Consumer is the local replica of a consumer.
type Consumer struct {
	Name   string
	Group  Group
	Config struct {
		Durable  string
		Replicas int // 0 means the same as its stream
	}
	Delivered struct {
		Count uint64
		Seq   uint64
	}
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
func IsRoomStream(name string) bool { return strings.HasPrefix(name, protocol.RoomStream("")) }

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

// readStreams fetches the local replicas of the streams in request.Account from the server's /jsz endpoint.
func readStreams(ctx context.Context, server *sys.Monitor, request sys.JszRequest) (streams []Stream, err error) {
	request.Streams = true
	jsz, err := server.ReadJsz(ctx, request)
	if err != nil {
		return nil, err
	}
	if len(jsz.Accounts) != 1 {
		return nil, fmt.Errorf("the server does not list the account %s", request.Account)
	}

	for _, reported := range jsz.Accounts[0].Streams {
		streams = append(streams, newStream(request.Account, reported))
	}
	return streams, nil
}

// newStream keeps the needed parts of a server's report about a stream, because applications control the size of the rest.
func newStream(natsAccount string, reported sys.JszStream) Stream {
	s := Stream{Name: reported.Name, Created: reported.Created, Group: newGroup(reported.Cluster), State: reported.State}
	if account, isApp := bus.AppAccountOf(natsAccount); isApp {
		s.Account = account
	}
	s.Config.Expiry = Expiry{MaxAge: reported.Config.MaxAge, AllowTTL: reported.Config.AllowTTL}
	s.Config.Retention = reported.Config.Retention
	s.Config.Storage = reported.Config.Storage
	s.Config.Replicas = reported.Config.Replicas

	for _, info := range reported.Consumers {
		config := jsapi.ConsumerConfigOf(info.Config)
		c := Consumer{Name: info.Name, Group: newGroup(info.Cluster)}
		c.Config.Durable, c.Config.Replicas = config.Durable, config.Replicas
		c.Delivered.Count, c.Delivered.Seq = info.Delivered.Consumer, info.Delivered.Stream
		s.Consumers = append(s.Consumers, c)
	}
	return s
}

func newGroup(cluster jsapi.Cluster) Group {
	return Group{Name: cluster.Group, Leader: cluster.Leader, Peers: cluster.Replicas, Desired: cluster.Desired}
}

// readDetails returns the replicated streams in the given accounts by ID, including their settings and consumers.
func readDetails(ctx context.Context, server *sys.Monitor, natsAccounts []string) (map[string]Stream, error) {
	byID := map[string]Stream{}
	for _, account := range natsAccounts {
		streams, err := readStreams(ctx, server, sys.JszRequest{Account: account, Consumers: true, Configs: true})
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
	streams, _ := readStreams(ctx, server, sys.JszRequest{Account: "CTRL"}) // on error, the next poll tries again
	return slices.ContainsFunc(streams, func(s Stream) bool { return !s.isMoving() })
}

// metaState is the server's progress in the meta group, the Raft group that lists all streams and consumers.
type metaState struct {
	sys.RaftGroup
	isIdle bool // no entry is being applied or waiting to be
}

// isActive reports whether the server is a working member of the meta group: it has a leader and a log, and is neither
// catching up nor shutting down.
func (m metaState) isActive() bool {
	return m.Leader != "" && m.LastIndex > 0 && !m.IsCatchingUp && !m.IsObserver
}

// hasAppliedLogOf reports whether the server, now in state m, has created all the streams and consumers that its meta
// log had in the earlier state. The meta log is the Raft log that lists them. In both states the server must be active:
// it has a meta leader, and is neither catching up nor shutting down.
//
// Neither the Applied index alone nor /healthz can tell. During a catch-up, the server counts entries as applied when
// it has only collected them, and creates everything in one step at the end. Suppose that the earlier log ended at
// index 100 (earlier.LastIndex). That final step is over in either of two cases:
//
//   - Applied is 100 or more, and no entry is being applied or waiting to be (isIdle).
//   - Applied is 101 or more, so the server has moved on to a later entry.
func (m metaState) hasAppliedLogOf(earlier metaState) bool {
	isDoneAndIdle := m.isIdle && m.Applied >= earlier.LastIndex
	return earlier.isActive() && m.isActive() && (isDoneAndIdle || m.Applied > earlier.LastIndex)
}

// readMeta fetches the state of the server's meta group, and whether its queue of committed entries is idle.
func readMeta(ctx context.Context, server *sys.Monitor) (metaState, error) {
	group, err := server.MetaGroup(ctx)
	if err != nil {
		return metaState{}, err
	}

	var queues map[string]sys.Queue
	err = server.Read(ctx, "/ipqueuesz?all=true&queues=_meta_", &queues)

	meta := metaState{RaftGroup: group}
	queue, isListed := queues["[ACC:SYS] RAFT '_meta_' committedEntry"]
	meta.isIdle = isListed && queue.Pending+queue.InProgress == 0
	return meta, err
}

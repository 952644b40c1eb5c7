package node

import (
	"context"
	"encoding/json"
	"net/url"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/monitoring"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file describes this node's replica of a stream to the other nodes, while one of them has trouble with it.

// overrideTTL is how long "cluster recover" lets the nodes go on without a silent one.
const overrideTTL = 10 * time.Minute

// replicaState is the condition of a node's replica of a stream.
type replicaState string

const (
	replicaGood      replicaState = "good"      // complete, and either not suspected of damage or chosen as the source
	replicaDamaged   replicaState = "suspected" // the server runs on suspected files
	replicaUntrusted replicaState = "doubted"   // like replicaDamaged, but only an operator may replace the files
	replicaSetAside  replicaState = "set_aside" // its messages are set aside; it votes, and cannot be elected
	replicaHeld      replicaState = "held"      // its log is set aside too, and it does not run
	replicaStalled   replicaState = "stalled"   // not suspected, but it waits for messages from a leader
	replicaEmpty     replicaState = "empty"     // it has no log
	replicaFailed    replicaState = "failed"    // the server has stopped it after an error
)

// replicaStatus is one node's replica of a stream.
type replicaStatus struct {
	State    replicaState        `json:"state"`
	Position storecheck.Position `json:"position"`
	LastSeq  uint64              `json:"last_seq,omitempty"`
	Leads    bool                `json:"leads,omitempty"`

	LostBytes  int64 `json:"lost_bytes,omitempty"`
	Marked     bool  `json:"marked,omitempty"` // an operator wants it replaced, whatever its state
	Preserved  bool  `json:"preserved,omitempty"`
	Overridden bool  `json:"overridden,omitempty"`

	// Only replicas of application accounts have these.
	Replicas    int    `json:"replicas,omitempty"` // of the stream
	Messages    uint64 `json:"messages,omitempty"`
	FirstSeq    uint64 `json:"first_seq,omitempty"`
	WaitsForSeq uint64 `json:"waits_for_seq,omitempty"` // see storecheck.Report.Stalled
}

// recoveryReport is the part of a health report that is about the recovery of streams.
type recoveryReport struct {
	Recovers bool                     `json:"recovers,omitempty"` // false in the reports of earlier releases
	Troubled []string                 `json:"troubled,omitempty"` // the streams whose copies this node asks its peers to describe
	Copies   map[string]replicaStatus `json:"copies,omitempty"`

	EmptyStart  *emptyStartReport `json:"empty_start,omitempty"` // nil in the reports of earlier releases
	Doubted     []string          `json:"doubted,omitempty"`     // the streams whose replica is in doubt for another reason
	IsRepairing bool              `json:"repairing,omitempty"`   // the node expects to end those doubts by itself
}

// wireReport is a health report as it is published. Earlier releases read only its first part.
type wireReport struct {
	bus.NodeReport
	recoveryReport
	// Unrepaired says what the streams of application accounts have lost that cannot be repaired. Backups read it.
	Unrepaired map[string]string `json:"unrepaired,omitempty"`
}

// liveReplica is what the local server says about a replica.
type liveReplica struct {
	State   string `json:"state"` // of its Raft group
	Paused  bool   `json:"paused"`
	Term    uint64 `json:"pterm"`
	Index   uint64 `json:"pindex"`
	Applied uint64 `json:"applied"`
	Log     struct {
		Entries uint64 `json:"messages"`
		First   uint64 `json:"first_seq"`
	} `json:"wal"`
	lastSeq  uint64
	leader   string // name of the node
	isFailed bool
	account  appstream.Replica // the zero value for a stream of unibus itself
}

// describeReplica combines the store check's notice with the server's state. It returns false if the server does not run the
// replica and no notice explains that, because the server may still be starting, and may have the best copy.
func describeReplica(notice storecheck.DamageNotice, live *liveReplica, now time.Time) (replicaStatus, bool) {
	isRecent := func(at time.Time) bool { return now.Sub(at) < overrideTTL }
	c := replicaStatus{
		LostBytes: notice.LostBytes, Marked: notice.Forced,
		Preserved: notice.Preserved && isRecent(notice.FoundAt), Overridden: isRecent(notice.OverriddenAt),
	}
	switch {
	case notice.Held:
		c.State = replicaHeld
		c.Position = notice.Copy.Position
		return c, true
	case live == nil && notice.Forced:
		c.State = replicaFailed
		return c, true
	case live == nil:
		return c, false
	}
	c.Position = storecheck.Position{Term: live.Term, Index: live.Index}
	c.LastSeq = live.lastSeq
	c.Replicas = live.account.Replicas
	c.Messages = live.account.State.Messages
	c.FirstSeq = live.account.State.FirstSeq
	switch {
	case live.isFailed:
		c.State = replicaFailed
	case notice.AwaitsReplacement():
		c.State = replicaSetAside
	case notice.State == storecheck.StateInUse:
		c.State = replicaDamaged
	case notice.UsesDamagedFiles():
		c.State = replicaUntrusted
	case live.Index == 0:
		c.State = replicaEmpty
	case live.Paused:
		c.State = replicaStalled
	default:
		c.State = replicaGood
	}
	c.Leads = live.State == "LEADER" && !live.isFailed
	return c, true
}

// readLiveReplicas returns the replicas that the local server runs, by name of the stream.
func readLiveReplicas(ctx context.Context, monitor *sys.Monitor) (map[string]*liveReplica, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	groups, err := readRaftGroups(ctx, monitor, "SYS", "")
	if err != nil {
		return nil, err
	}
	out := map[string]*liveReplica{storecheck.MetaGroup: groups[storecheck.MetaGroup]}
	for _, account := range []string{monitoredAccount, sys.UserAccount} {
		if groups, err = readRaftGroups(ctx, monitor, account, ""); err != nil {
			return nil, err
		}
		streams, err := monitor.Streams(ctx, account)
		if err != nil {
			return nil, err
		}
		for _, data := range streams {
			var s struct {
				Name    string
				State   sys.ReplicaState
				Cluster struct {
					Group  string `json:"raft_group"`
					Leader string
				}
			}
			if json.Unmarshal(data, &s) != nil {
				continue
			}
			if live := groups[s.Cluster.Group]; live != nil {
				live.lastSeq = s.State.LastSeq
				live.leader = s.Cluster.Leader
				out[s.Name] = live
			}
		}
	}
	return out, nil
}

// readRaftGroups reads the Raft groups of an account from /raftz: the named one, or all if group is empty.
func readRaftGroups(ctx context.Context, monitor *sys.Monitor, account, group string) (map[string]*liveReplica, error) {
	query := url.Values{"acc": {account}, "group": {group}}
	var accounts map[string]map[string]*liveReplica
	err := monitoring.Get(ctx, monitor, "/raftz?"+query.Encode(), &accounts)
	return accounts[account], err
}

package repair

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file describes this node's replica of a stream to the other nodes, while any of them has trouble with that
// stream.

// overrideTTL is how long "cluster recover" lets the nodes continue without an unresponsive one.
const overrideTTL = 10 * time.Minute

// replicaState is the condition of a node's replica of a stream.
type replicaState string

const (
	replicaGood      replicaState = "good"      // complete, and either undamaged or chosen as the source
	replicaDamaged   replicaState = "suspected" // the server is running on files that were found corrupt
	replicaUntrusted replicaState = "doubted"   // like replicaDamaged, but only an operator or a resync may replace the files
	replicaSetAside  replicaState = "set_aside" // its messages are set aside; it votes, but can't be elected
	replicaHeld      replicaState = "held"      // its Raft log is set aside too, and it doesn't run
	replicaStalled   replicaState = "stalled"   // not damaged, but waiting for messages from a leader
	replicaEmpty     replicaState = "empty"     // it has no Raft log
	replicaFailed    replicaState = "failed"    // the server has stopped it after an error
)

// replicaStatus is what a node tells its peers about its replica of a stream, so that they can plan a recovery.
type replicaStatus struct {
	State    replicaState        `json:"state"`
	Position storecheck.Position `json:"position"` // where its Raft log ends
	LastSeq  uint64              `json:"last_seq,omitempty"`
	Leads    bool                `json:"leads,omitempty"`

	LostBytes  int64 `json:"lost_bytes,omitempty"` // an estimate of the damage
	Marked     bool  `json:"marked,omitempty"`     // an operator wants it replaced, whatever its state
	Preserved  bool  `json:"preserved,omitempty"`  // its files were recently backed up
	Overridden bool  `json:"overridden,omitempty"` // an operator allows a recovery without the third node

	// The remaining fields are set only for streams in application accounts.
	Replicas    int    `json:"replicas,omitempty"` // the stream's configured number of replicas
	Messages    uint64 `json:"messages,omitempty"`
	FirstSeq    uint64 `json:"first_seq,omitempty"`
	WaitsForSeq uint64 `json:"waits_for_seq,omitempty"` // see storecheck.Report.Stalled
}

// liveReplica is what the local server reports about a running replica.
type liveReplica struct {
	sys.RaftGroup
	lastSeq  uint64
	leader   string // name of the node
	isFailed bool
	account  appstream.Replica // the zero value for unibus's own streams
}

// describeReplica returns what this node tells its peers about a local replica, so that they can plan a recovery. It
// combines two sources:
//
//   - notice records any damage to the replica's files, and how far the repair has come. It is zero if there is no
//     damage.
//   - live is the server's view of the running replica, or nil if the server isn't running it.
//
// The bool result is false if the status is unknown, because the replica isn't running and notice doesn't explain why.
// The server may then still be starting, and may have the best copy.
func describeReplica(notice storecheck.DamageNotice, live *liveReplica, now time.Time) (replicaStatus, bool) {
	isRecent := func(at time.Time) bool { return now.Sub(at) < overrideTTL }

	status := replicaStatus{
		LostBytes:  notice.LostBytes,
		Marked:     notice.Forced,                                // an operator wants the replica replaced
		Preserved:  notice.Preserved && isRecent(notice.FoundAt), // its files were recently backed up
		Overridden: isRecent(notice.OverriddenAt),                // an operator has recently allowed a recovery without the third node
	}

	switch {
	case notice.Held: // its messages and Raft log were moved aside, and it is kept stopped
		status.State = replicaHeld
		status.Position = notice.Copy.Position // where that log ends
		return status, true
	case live == nil && notice.Forced: // report it anyway, so that the nodes can order the replacement that the operator wants
		status.State = replicaFailed
		return status, true
	case live == nil:
		return status, false
	}

	status.Position = storecheck.Position{Term: live.LastTerm, Index: live.LastIndex}
	status.LastSeq = live.lastSeq

	// live.account has the details of an application stream, and is zero for unibus's own streams.
	status.Replicas = live.account.Replicas
	status.Messages = live.account.State.Messages
	status.FirstSeq = live.account.State.FirstSeq

	status.State = live.classify(notice)
	status.Leads = live.State == "LEADER" && !live.isFailed
	return status, true
}

// classify returns the condition of a running replica, whose files are described by notice. The first matching problem
// wins.
func (r *liveReplica) classify(notice storecheck.DamageNotice) replicaState {
	switch {
	case r.isFailed: // the server has stopped using it after an error
		return replicaFailed
	case notice.AwaitsReplacement(): // its messages were moved aside, but it still has its Raft log
		return replicaSetAside
	case notice.State == storecheck.StateInUse: // it runs on corrupt files, which the next restart moves aside
		return replicaDamaged
	case notice.UsesDamagedFiles(): // it runs on corrupt files that were put back, and that a restart leaves in place
		return replicaUntrusted
	case r.LastIndex == 0: // it has no Raft log
		return replicaEmpty
	case r.IsPaused: // it is waiting for messages from a leader
		return replicaStalled
	}
	return replicaGood
}

// readLiveReplicas returns the Raft state of the local server's replicas of unibus's own streams and of JetStream's
// meta group, by stream name. "Live" means that the state comes from the running server rather than from its files.
func readLiveReplicas(ctx context.Context, monitor *sys.Monitor) (map[string]*liveReplica, error) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	systemGroups, err := readRaftGroups(ctx, monitor, "SYS", allGroups)
	if err != nil {
		return nil, err
	}
	byStream := map[string]*liveReplica{storecheck.MetaGroup: systemGroups[storecheck.MetaGroup]}

	for _, account := range []string{reporting.ControlAccount, sys.UserAccount} { // the accounts with the control streams and with the rooms' streams
		groups, err := readRaftGroups(ctx, monitor, account, allGroups)
		if err != nil {
			return nil, err
		}
		streams, err := monitor.Streams(ctx, account)
		if err != nil {
			return nil, err
		}

		// Match each stream with its Raft group.
		for _, s := range streams {
			if live := groups[s.Cluster.Group]; live != nil {
				live.lastSeq = s.State.LastSeq
				live.leader = s.Cluster.Leader
				byStream[s.Name] = live
			}
		}
	}
	return byStream, nil
}

// allGroups stands for every Raft group of an account, in place of a group's name.
const allGroups = ""

// readRaftGroups reads an account's Raft groups from /raftz: the named one, or allGroups.
func readRaftGroups(ctx context.Context, monitor *sys.Monitor, account, group string) (map[string]*liveReplica, error) {
	groups, err := monitor.RaftGroups(ctx, account, group)
	replicas := map[string]*liveReplica{}
	for name, g := range groups {
		replicas[name] = &liveReplica{RaftGroup: g}
	}
	return replicas, err
}

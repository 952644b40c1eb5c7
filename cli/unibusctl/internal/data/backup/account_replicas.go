package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file checks whether the backup's copy of a stream is missing messages that some replica still has.
//
// Only the leader sends snapshots, and it leaves out what it can't read. A flipped bit leaves the leader's message
// count unchanged, whereas a lost block lowers it. But a stream in use also removes messages all the time, and its
// replicas do so at different moments. So a replica's extra messages count only if the counts that it reports after the
// copy still show them after settleTimeout.

const (
	retryInterval = 250 * time.Millisecond
	// settleTimeout is how long a replica may take to remove what its leader has removed.
	settleTimeout = 15 * time.Second
	// shortSettleTimeout replaces settleTimeout once a gap has been found, because a bad disk may have corrupted
	// hundreds of streams.
	shortSettleTimeout = 3 * time.Second
	// maxUnclearObservations limits the attempts to catch the replicas of a busy stream at the same message.
	maxUnclearObservations = 12
	// maxDeletedListed limits the size of the list of deleted messages that is requested from a leader.
	maxDeletedListed = 1 << 20
)

// gap describes why a stream's copy may be missing messages. The zero value means that the copy is complete.
type gap struct {
	description      string // one line that names the nodes
	betterNode       string // the node to copy from instead, if any
	isLeaderOutvoted bool   // all followers contradict the leader, which has no more messages than they do
	needsNewCopy     bool   // the stream changed its leader or was recreated, so the copy can't be checked
}

// replicaSearch looks for a complete replica of one stream.
type replicaSearch struct {
	saver *accountSaver
	name  string

	replicas         map[string][]appstream.Replica // the servers' latest reports, by node
	abandoned        []string                       // former leaders whose replicas were incomplete
	outvoted         []string                       // those of the abandoned nodes that all other replicas contradicted
	lastFailedLeader string                         // the leader that couldn't finish the last snapshot
	differences      []replica.Difference
}

// replicaOn returns the stream's replica from node's latest report, and whether the report has it.
func (r *replicaSearch) replicaOn(node string) (appstream.Replica, bool) {
	all := r.replicas[node]
	i, found := slices.BinarySearchFunc(all, r.name,
		func(other appstream.Replica, name string) int { return cmp.Compare(other.Name, name) })
	if !found {
		return appstream.Replica{}, false
	}
	return all[i], true
}

// fetchReplicas asks the servers for their replicas of all the account's streams, and returns the reports by node.
// Nodes that don't respond are omitted.
func (s *accountSaver) fetchReplicas(ctx context.Context) map[string][]appstream.Replica {
	calledAt := time.Now()
	s.replicasMu.Lock()
	defer s.replicasMu.Unlock()

	// If another goroutine started a request while this one waited for the lock, its result is recent enough.
	if !s.replicasAt.After(calledAt) {
		s.replicasAt = time.Now()
		s.replicas, _ = s.login.Replicas(ctx, s.contents.Account)
	}
	return s.replicas
}

func (s *accountSaver) latestReplicas() map[string][]appstream.Replica {
	s.replicasMu.Lock()
	defer s.replicasMu.Unlock()
	return s.replicas
}

// isObviouslyComplete reports whether the backup's copy of a stream needs no further check, which saves a request for
// each idle stream. Two things must hold:
//
//   - The followers' latest reports match the copy. A report from before the copy is good enough, because a replica
//     never gains a message below its last sequence.
//   - The leader sent as many messages as it claimed to have.
func (r *replicaSearch) isObviouslyComplete(copied *streamCopy) bool {
	// At least one follower must confirm the copy, unless the stream has no followers.
	isConfirmed := len(copied.infoBefore.Cluster.Replicas) == 0
	for _, follower := range copied.infoBefore.Cluster.Replicas {
		replica, isKnown := r.replicaOn(follower.Node)
		if !isKnown && !follower.Current {
			continue // an unresponsive follower that is behind proves nothing
		}

		// Compare the follower with the whole copy.
		isSame := replica.State.LastSeq == copied.stateAtStart.LastSeq && replica.State.Messages == copied.messages &&
			replica.Bytes == uint64(copied.bytes)
		if !isKnown || !isSame {
			return false
		}
		isConfirmed = true
	}

	// snapshotMessages is the part of the copy that came from the leader's snapshot, without any messages fetched
	// afterwards.
	return isConfirmed && copied.snapshotMessages == copied.stateAtStart.Messages
}

// findGap checks whether a stream's copy is missing messages that a replica has. It polls the replicas until they agree
// with the copy, or have had enough time to. It returns the zero gap if the copy is complete.
func (r *replicaSearch) findGap(ctx context.Context, copied *streamCopy) gap {
	r.replicas = r.saver.latestReplicas()
	if r.isObviouslyComplete(copied) {
		return gap{}
	}

	// Wait less once another stream of the account has turned out to be incomplete.
	timeout := settleTimeout
	if r.saver.hasFoundGap.Load() {
		timeout = shortSettleTimeout
	}

	check := newCopyCheck(copied, r.outvoted) // r.outvoted lists the nodes whose replicas are known to be corrupt
	for deadline := time.Now().Add(timeout); ; {
		isLastPoll := time.Now().After(deadline)
		obs, err := r.observe(ctx, check)
		switch {
		case errors.Is(err, streamio.ErrStreamDeleted):
			return gap{}
		case err != nil:
			return gap{description: "its copy could not be compared with its replicas: " + err.Error()}
		case obs.leader.Cluster.Leader != copied.infoBefore.Cluster.Leader || !obs.leader.Created.Equal(copied.infoBefore.Created):
			return gap{description: "its leader kept changing, so its copy could not be compared with its replicas", needsNewCopy: true}
		}

		check.update(obs)
		if check.isSettled(obs) {
			return gap{}
		}
		if isLastPoll || tick.Pause(ctx, retryInterval) != nil {
			found := check.verdict(obs, r.abandoned)
			r.saver.hasFoundGap.CompareAndSwap(false, found.description != "")
			return found
		}
	}
}

// observation is what the servers report about a stream at roughly one moment.
type observation struct {
	leader      jsapi.StreamInfo
	replicas    map[string]appstream.Replica // by node, including the leader
	consumedSeq uint64                       // all messages up to this sequence are consumed, and due to be removed
}

// observe collects the stream's current state from its leader and from each replica. The caller uses it to judge
// whether the backup's copy of the stream is complete. check holds the conclusions so far, which determine how much
// detail is needed.
func (r *replicaSearch) observe(ctx context.Context, check *copyCheck) (obs observation, err error) {
	client := r.saver.client
	if obs.leader, err = client.WaitForLeader(ctx, r.name); err != nil {
		return obs, err
	}
	state := obs.leader.State

	// The leader is suspect if it counts messages that it didn't send for the copy. There may be a harmless reason: in
	// a key-value bucket, for example, a new value deletes the old one, which leaves the count unchanged. Only the list
	// of deleted messages can show that, so ask for it if that reason is possible.
	if check.isLeaderSuspect &&
		state.LastSeq > check.endSeq && // messages have arrived since the copy began
		state.NumDeleted > 0 && state.NumDeleted <= maxDeletedListed { // there is a list, and it isn't too large
		var detailed jsapi.StreamInfo
		if client.Call(ctx, "STREAM.INFO."+r.name, jsapi.Fields{"deleted_details": true}, &detailed) == nil &&
			detailed.Cluster.Leader != "" {
			obs.leader = detailed
		}
	}

	// A stream without followers has nothing more to compare.
	if len(obs.leader.Cluster.Replicas) == 0 {
		return obs, nil
	}

	r.replicas = r.saver.fetchReplicas(ctx)
	obs.replicas = map[string]appstream.Replica{}
	for node := range r.replicas {
		if replica, ok := r.replicaOn(node); ok {
			obs.replicas[node] = replica
		}
	}

	// Interest and work queue streams remove consumed messages, but replicas may do so at different times. If the first
	// observation wasn't conclusive, find out which messages are only waiting to be removed.
	if obs.leader.Config.RemovesConsumed() && check.observations > 0 {
		if list, err := client.ListOnce(ctx, "CONSUMER.LIST."+r.name); err == nil && len(list.Missing) == 0 {
			obs.consumedSeq = consumedUpTo(obs.leader.Config, list.Consumers)
		}
	}
	return obs, nil
}

// consumedUpTo returns the sequence up to which all messages of an interest or work queue stream have been consumed.
// Differences up to there don't matter: a follower that missed an acknowledgement keeps the message for minutes.
func consumedUpTo(config jsapi.StreamConfig, consumers []jsapi.ConsumerInfo) uint64 {
	isUnfiltered := func(c jsapi.ConsumerInfo) bool { return !jsapi.ConsumerConfigOf(c.Config).IsFiltered() }

	// A work queue keeps the messages that no consumer's filter selects, for future consumers. So without an unfiltered
	// consumer, the ack floors prove nothing.
	if config.Retention == "workqueue" && !slices.ContainsFunc(consumers, isUnfiltered) {
		return 0
	}

	// Without consumers, everything counts as consumed. Callers add 1 to the result, so leave room for that.
	floor := uint64(math.MaxUint64 - 1)
	for _, c := range consumers {
		floor = min(floor, c.AckFloor.Stream)
	}
	return floor
}

// copyCheck accumulates what observations say about one copy of a stream. A suspicion is dropped as soon as one
// observation contradicts it.
type copyCheck struct {
	sequences *streamio.SequenceSet // the messages in the copy
	endSeq    uint64                // the leader's last sequence when the copy began
	outvoted  []string              // nodes whose replicas are known to be corrupt

	observations    int
	isLeaderSuspect bool                      // the leader counts messages that it didn't send
	unsent          uint64                    // how many messages that is
	followerResults map[string]followerResult // by node
}

func newCopyCheck(copied *streamCopy, outvoted []string) *copyCheck {
	return &copyCheck{
		sequences: &copied.sequences, endSeq: copied.stateAtStart.LastSeq, outvoted: outvoted,
		isLeaderSuspect: copied.snapshotMessages < copied.stateAtStart.Messages, followerResults: map[string]followerResult{},
	}
}

// countNotCopied returns a lower bound for the number of messages that replica has and the backup's copy doesn't. It
// looks only at the range after consumedSeq, and up to the end of the copy (c.endSeq).
//
// Only the replica's total is known, so it assumes that every sequence outside that range has a message. For example,
// the replica has 18 messages between 11 and 30, and the range is 15 to 25. Up to 9 can be outside (11 to 14, and 26 to
// 30), so at least 9 are inside. If the copy has 7 of those, the result is 2.
func (c *copyCheck) countNotCopied(replica sys.ReplicaState, consumedSeq uint64) uint64 {
	from := max(replica.FirstSeq, consumedSeq+1)
	if replica.Messages == 0 || from > c.endSeq {
		return 0
	}

	// Count the sequences after the range, and those before it.
	mayBeOutside := subOrZero(replica.LastSeq, c.endSeq) + from - replica.FirstSeq

	// Subtract those from the total, and then subtract the copy's messages in the range.
	return subOrZero(subOrZero(replica.Messages, mayBeOutside), c.sequences.CountIn(from, c.endSeq))
}

// countUnsent returns how many messages the leader has within the range of the backup's copy, but didn't send for that
// copy. The result is exact if the leader has listed its deleted messages, and a lower bound otherwise.
//
// For example, the range is 1 to 10, and the copy lacks 3 of those. The leader lists 4 and 9 as deleted, but 9 was
// copied before its deletion. So only 4 explains a gap, and 2 messages are unsent.
func (c *copyCheck) countUnsent(leader jsapi.StreamState) uint64 {
	if len(leader.Deleted) == 0 {
		return c.countNotCopied(countsOf(leader), 0 /* consumedSeq */)
	}

	// Take the size of the range, minus the copy's messages in that range.
	notCopied := subOrZero(c.endSeq+1, leader.FirstSeq) - c.sequences.CountIn(leader.FirstSeq, c.endSeq)

	// Take the deleted messages in the range.
	deleted := slices.DeleteFunc(slices.Sorted(slices.Values(leader.Deleted)),
		func(seq uint64) bool { return seq < leader.FirstSeq || seq > c.endSeq })

	// Those that aren't in the copy explain a gap. CountOf counts the ones that are.
	return subOrZero(notCopied, uint64(len(deleted))-c.sequences.CountOf(deleted))
}

func countsOf(s jsapi.StreamState) sys.ReplicaState {
	return sys.ReplicaState{Messages: s.Messages, FirstSeq: s.FirstSeq, LastSeq: s.LastSeq}
}

// followerResult is what a follower's message counts say about a copy.
type followerResult int

const (
	followerUndecided followerResult = iota // it hasn't responded, or hasn't reached the end of the copy
	followerAgrees                          // it has nothing that the copy lacks
	followerDiffers                         // it has different messages than the leader, but may be corrupt itself
	followerAhead                           // it has messages after the leader's last; counts as followerHasMore while that lasts
	followerHasMore                         // it has more messages than the copy or the leader
)

// compareFollower judges the backup's copy of a stream, which came from the leader, by the message counts of the
// follower on node. It is called for each new observation. The result is one of these:
//
//   - followerAgrees: it has nothing that the copy lacks. This is final.
//   - followerHasMore: it has more messages than the copy or the leader.
//   - followerAhead: it has newer messages than the leader.
//   - followerDiffers: it has other messages than the leader, but may be corrupt itself.
//   - The previous result, if this observation is inconclusive.
func (c *copyCheck) compareFollower(node string, obs observation) followerResult {
	follower, isKnown := obs.replicas[node]
	state := follower.State
	previous := c.followerResults[node]

	// A follower that hasn't reported, or hasn't reached the end of the copy (c.endSeq), can't be judged yet.
	if previous == followerAgrees || !isKnown || state.LastSeq < c.endSeq {
		return previous
	}

	leader, isLeaderKnown := obs.replicas[obs.leader.Cluster.Leader]
	settings := obs.leader.Config

	// Without acknowledgements and per-message TTLs, replicas remove messages in the same order. Two with the same
	// first and last message then have the same messages in between.
	removesInStep := isLeaderKnown && !settings.RemovesConsumed() && !settings.AllowTTL

	// The leader is stuck if it has stored nothing since the copy began, while the follower has.
	isLeaderStuck := isLeaderKnown && leader.State.LastSeq == c.endSeq && state.LastSeq > c.endSeq

	// The follower's oldest message is missing from the copy, although it is within the copy's range and not yet
	// consumed.
	isOldestNotCopied := state.Messages > 0 && state.FirstSeq > obs.consumedSeq && state.FirstSeq <= c.endSeq &&
		c.sequences.CountIn(state.FirstSeq, state.FirstSeq) == 0

	// The servers are polled at slightly different moments. timingSlack is the difference in their counts that this can
	// explain, and is 0 if both have the same first and last message.
	switch {
	case c.countNotCopied(state, obs.consumedSeq) > 0: // the copy itself proves it
		return followerHasMore
	case isLeaderStuck:
		return followerAhead
	case removesInStep && subOrZero(state.Messages, leader.State.Messages) > timingSlack(state, leader.State):
		// The follower has more messages than the leader, and timing can't explain it.
		return followerHasMore
	case !isLeaderKnown: // the remaining tests need the leader's report
		return previous
	case removesInStep && state.Messages > leader.State.Messages &&
		(previous == followerHasMore || c.observations < maxUnclearObservations):
		// The follower has more messages, but timing may explain it. Wait for a clearer observation. Give up on that
		// after maxUnclearObservations, unless an earlier one has clearly shown more messages.
		return previous
	case isOldestNotCopied:
		return followerDiffers
	case removesInStep && timingSlack(state, leader.State) == 0 && follower.Bytes != leader.Bytes: // the same messages should have the same size
		return followerDiffers
	}
	return followerAgrees
}

// timingSlack returns by how many messages two healthy replicas can differ because one of them stored or expired
// messages first.
func timingSlack(a, b sys.ReplicaState) uint64 {
	return max(a.FirstSeq, b.FirstSeq) - min(a.FirstSeq, b.FirstSeq) + max(a.LastSeq, b.LastSeq) - min(a.LastSeq, b.LastSeq)
}

// update revises the check of a backup's copy with a new observation of the stream's replicas. The leader stays suspect
// only while it still counts messages that it didn't send. Each follower is compared with the copy again.
func (c *copyCheck) update(obs observation) {
	c.observations++
	if c.isLeaderSuspect {
		c.unsent = c.countUnsent(obs.leader.State)
		c.isLeaderSuspect = c.unsent > 0
	}
	for _, follower := range obs.leader.Cluster.Replicas {
		c.followerResults[follower.Node] = c.compareFollower(follower.Node, obs)
	}
}

// groupFollowers returns the names of the followers, grouped by how their replicas compare with the backup's copy of
// the stream. The groups are: agrees with the copy, has more messages, has different messages, and undecided.
func (c *copyCheck) groupFollowers(obs observation) map[followerResult][]string {
	groups := map[followerResult][]string{}
	for _, follower := range obs.leader.Cluster.Replicas {
		result := c.followerResults[follower.Node]

		// A follower that is ahead has messages after the leader's last. That is one way of having more.
		if result == followerAhead {
			result = followerHasMore
		}

		// A follower that isn't current may have missed a purge, so its disagreement doesn't count.
		if result != followerAgrees && !follower.Current {
			result = followerUndecided
		}
		groups[result] = append(groups[result], follower.Node)
	}

	if len(groups[followerAgrees]) > 0 {
		// c.outvoted lists former leaders whose copies all other replicas contradicted, and which are therefore taken
		// to be corrupt. Once a follower agrees with this copy, ignore their extra messages.
		groups[followerHasMore] = slices.DeleteFunc(groups[followerHasMore],
			func(node string) bool { return slices.Contains(c.outvoted, node) })
	}
	return groups
}

// isSettled reports whether the backup's copy of a stream can be accepted: nothing suggests that it is missing
// messages, and either a follower agrees with it or all followers are offline.
func (c *copyCheck) isSettled(obs observation) bool {
	groups := c.groupFollowers(obs)
	if c.isLeaderSuspect || len(groups[followerHasMore]) > 0 {
		return false
	}
	return len(groups[followerAgrees]) > 0 ||
		!slices.ContainsFunc(obs.leader.Cluster.Replicas, func(f jsapi.Peer) bool { return !f.Offline })
}

// verdict describes the problem with a backup's copy of a stream, once the copy and the replicas have had time to agree
// and still don't. The copy came from the stream's leader. It returns the zero gap if no problem is evident.
//
// If another replica is likely to be more complete, it proposes that node for the next attempt. abandoned lists the
// former leaders whose copies were incomplete, which aren't proposed again.
func (c *copyCheck) verdict(obs observation, abandoned []string) (found gap) {
	leader := obs.leader.Cluster.Leader
	groups := c.groupFollowers(obs)
	disagreeing := slices.Sorted(slices.Values(slices.Concat(groups[followerHasMore], groups[followerDiffers])))

	// The leader is provisionally outvoted, and so taken to be corrupt, if both followers contradict it. The last step
	// may take that back.
	found.isLeaderOutvoted = len(disagreeing) > 1 && len(groups[followerAgrees]) == 0

	// Describe the problem, and collect the nodes that might have a better replica.
	var candidates []string
	switch {
	case c.isLeaderSuspect:
		// The leader counts messages that it didn't send. Any follower with a result may do better.
		found.description = fmt.Sprintf("%s cannot read %d of the messages that it counts", leader, c.unsent)
		candidates = slices.Concat(disagreeing, groups[followerAgrees])
	case len(groups[followerHasMore]) > 0 && len(groups[followerAgrees]) > 0:
		// One follower has more, but the other agrees with the leader. Corruption can also bring deleted messages back,
		// so the one that two others contradict isn't made the leader.
		found.description = fmt.Sprintf("%s holds messages that %s and %s lack",
			groups[followerHasMore][0], leader, groups[followerAgrees][0])
	case found.isLeaderOutvoted && len(groups[followerHasMore]) == 0 &&
		c.hasFewerThanLeader(obs, disagreeing[0]) && c.hasFewerThanLeader(obs, disagreeing[1]):
		// Both followers differ, and both have fewer messages. The leader may have the only complete replica, so it
		// stays the leader and its copy is kept.
		return gap{description: fmt.Sprintf("%s holds messages that %s lack; the backup used the replica on %[1]s, but no other "+
			"replica confirms that it is complete", leader, strings.Join(disagreeing, " and "))}
	case len(groups[followerHasMore]) > 0, found.isLeaderOutvoted:
		// A follower has more and none agrees with the leader, or both followers differ. Try one of those.
		found.description = fmt.Sprintf("%s lacks messages that are on %s", leader, strings.Join(disagreeing, " and "))
		candidates = disagreeing
	case len(obs.replicas) < 2 &&
		slices.ContainsFunc(obs.leader.Cluster.Replicas, func(f jsapi.Peer) bool { return f.Current }):
		// A follower is current, but no follower's counts are available.
		found.description = fmt.Sprintf("its copy from %s could not be compared, because the other servers do not report their replicas", leader)
	}

	found.betterNode = c.chooseBetterNode(obs, candidates, disagreeing, abandoned)

	// If the leader has more messages than its replacement, it may be the only complete replica. Don't treat it as
	// corrupt, so that it still counts as evidence against the next copy, like any other follower. (If there is no
	// replacement, there is no next copy, and the flag doesn't matter.)
	if c.hasFewerThanLeader(obs, found.betterNode) {
		found.isLeaderOutvoted = false
	}
	return found
}

// chooseBetterNode returns the candidate with the most messages, or "" if none qualifies. It skips the abandoned former
// leaders, and any follower that agrees with the copy (it isn't in disagreeing) but has fewer messages than the leader.
func (c *copyCheck) chooseBetterNode(obs observation, candidates, disagreeing, abandoned []string) (best string) {
	for _, node := range candidates {
		isWorse := !slices.Contains(disagreeing, node) && c.hasFewerThanLeader(obs, node)
		isBest := best == "" || obs.replicas[node].State.Messages > obs.replicas[best].State.Messages
		if isBest && !isWorse && !slices.Contains(abandoned, node) {
			best = node
		}
	}
	return best
}

// hasFewerThanLeader reports whether node's replica has fewer messages than the leader's. It ignores the messages that
// the leader counts but didn't send, and differences that timing explains.
func (c *copyCheck) hasFewerThanLeader(obs observation, node string) bool {
	leaderCounts := countsOf(obs.leader.State)
	counts := obs.replicas[node].State
	return subOrZero(leaderCounts.Messages, counts.Messages) > c.unsent+timingSlack(leaderCounts, counts)
}

// handleSnapshotFailure moves the stream's leadership to a current follower if the same leader has twice in a row
// failed to load a message for a snapshot. A single failure may be caused by a purge.
func (r *replicaSearch) handleSnapshotFailure(ctx context.Context, info jsapi.StreamInfo, failure error) {
	leader := info.Cluster.Leader

	// Recognize the server's error for a message that it can't read, as opposed to a stream that was closed meanwhile.
	isUnreadable := strings.Contains(failure.Error(), "couldn't load next message") &&
		!strings.Contains(failure.Error(), "closed")

	isRepeated := r.lastFailedLeader == leader
	r.lastFailedLeader = ""
	if !isUnreadable {
		return
	}

	r.lastFailedLeader = leader
	i := slices.IndexFunc(info.Cluster.Replicas,
		func(f jsapi.Peer) bool { return f.Current && !slices.Contains(r.abandoned, f.Node) })
	if isRepeated && i >= 0 {
		// If leadership doesn't move, the next attempts fail and report why.
		_ = r.moveLeader(ctx, leader, gap{description: leader + " cannot read its replica", betterNode: info.Cluster.Replicas[i].Node})
	}
}

// moveLeader asks leader to step down in favor of found.betterNode, and waits until the stream has a different leader.
// It then records the old leader's replica as incomplete, so that the backup doesn't return to it, and as corrupt if
// all other replicas contradicted it.
func (r *replicaSearch) moveLeader(ctx context.Context, leader string, found gap) error {
	client := r.saver.client
	err := client.Call(ctx, "STREAM.LEADER.STEPDOWN."+r.name,
		jsapi.Fields{"placement": jsapi.Fields{"preferred": found.betterNode}}, nil)
	if err == nil {
		err = streamio.Retry(ctx, streamio.LeaderTimeout, func() error {
			var info jsapi.StreamInfo
			if client.Call(ctx, "STREAM.INFO."+r.name, nil, &info) != nil || cmp.Or(info.Cluster.Leader, leader) == leader { // no leader yet, or still the old one
				return errors.New("no other node was elected")
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("%s could not be made the leader: %w", found.betterNode, err)
	}

	r.abandoned = append(r.abandoned, leader)
	if found.isLeaderOutvoted {
		r.outvoted = append(r.outvoted, leader)
	}
	name := string(r.saver.contents.Account) + "/" + r.name
	r.differences = append(r.differences, replica.Difference{Stream: name, Node: leader, Found: found.description})
	return nil
}

// subOrZero returns a - b, or 0 if b is greater than a.
func subOrZero(a, b uint64) uint64 { return a - min(a, b) }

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

	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// This file finds out whether the copy of a stream lacks messages that a replica still holds.
//
// Only the leader sends snapshots, and it leaves out what it cannot read. A flipped bit leaves the leader's count
// of messages as it was, and a lost block lowers that count. But a stream in use also loses messages all the time,
// and its replicas do so at different moments. So a replica's additional messages count only if it still has them
// after settleTimeout, as shown by the counts that it reports after the copy.

const (
	retryInterval = 250 * time.Millisecond
	// settleTimeout is how long a replica may take to remove what its leader has removed.
	settleTimeout = 15 * time.Second
	// shortSettleTimeout replaces settleTimeout once a gap is known, because a bad disk may have damaged hundreds of streams.
	shortSettleTimeout = 3 * time.Second
	// maxUnclearObservations bounds the attempts to catch the replicas of a busy stream at the same message.
	maxUnclearObservations = 12
	// maxDeletedListed bounds the list of deleted messages that a leader is asked for.
	maxDeletedListed = 1 << 20
)

// gap is the result of a comparison. Its zero value means that the copy is whole.
type gap struct {
	what       string // one line that names the nodes
	better     string // the node to copy from instead, if any
	isOutvoted bool   // all followers contradict the leader, which holds no more than they do
	isOutdated bool   // the stream has changed its leader or was made anew, so only a new copy can tell
}

// replicaSearch looks for a whole replica of one stream.
type replicaSearch struct {
	saver *accountSaver
	name  string

	replicas    map[string][]appstream.Replica // the reports of the servers, by node
	abandoned   []string                       // nodes whose replicas were not whole
	outvoted    []string                       // the abandoned nodes that all other replicas contradicted
	failedOn    string                         // the leader that could not finish the last snapshot
	differences []replica.Difference
}

// replicaOn returns the replica in the node's latest report.
func (r *replicaSearch) replicaOn(node string) (appstream.Replica, bool) {
	all := r.replicas[node]
	i, found := slices.BinarySearchFunc(all, r.name, func(held appstream.Replica, name string) int { return cmp.Compare(held.Name, name) })
	if !found {
		return appstream.Replica{}, false
	}
	return all[i], true
}

// fetchReplicas returns new reports of the servers, in which a silent node is absent. They tell of all streams of the account, so the
// copies that wait meanwhile share the next ones.
func (s *accountSaver) fetchReplicas(ctx context.Context) map[string][]appstream.Replica {
	wanted := time.Now()
	s.replicasMu.Lock()
	defer s.replicasMu.Unlock()
	if !s.replicasAt.After(wanted) {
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

// isPlainlyWhole reports whether the leader has sent all that it counted, and each follower has reported the same
// counts. A report from before the copy is good enough, because a replica never gains a message below its last
// sequence. So idle streams need no request of their own.
func (r *replicaSearch) isPlainlyWhole(c *streamCopy) bool {
	isCompared := len(c.before.Cluster.Replicas) == 0
	for _, follower := range c.before.Cluster.Replicas {
		held, isKnown := r.replicaOn(follower.Node)
		if !isKnown && !follower.Current {
			continue
		}
		isSame := held.State.LastSeq == c.start.LastSeq && held.State.Messages == c.messages && held.Bytes == uint64(c.bytes)
		if !isKnown || !isSame {
			return false
		}
		isCompared = true
	}
	return isCompared && c.ofSnapshot == c.start.Messages
}

// findGap compares a copy with the replicas until they agree with it, or have had the time to.
func (r *replicaSearch) findGap(ctx context.Context, c *streamCopy) gap {
	r.replicas = r.saver.latestReplicas()
	if r.isPlainlyWhole(c) {
		return gap{}
	}
	timeout := settleTimeout
	if r.saver.hasFoundGap.Load() {
		timeout = shortSettleTimeout
	}
	check := newCopyCheck(c, r.outvoted)
	for deadline := time.Now().Add(timeout); ; {
		isLast := time.Now().After(deadline)
		now, err := r.observe(ctx, check)
		switch {
		case errors.Is(err, streamio.ErrStreamDeleted):
			return gap{}
		case err != nil:
			return gap{what: "its copy could not be compared with its replicas: " + err.Error()}
		case now.leader.Cluster.Leader != c.before.Cluster.Leader || !now.leader.Created.Equal(c.before.Created):
			return gap{what: "its leader kept changing, so its copy could not be compared with its replicas", isOutdated: true}
		}
		check.update(now)
		if check.isSettled(now) {
			return gap{}
		}
		if isLast || stream.Pause(ctx, retryInterval) != nil {
			found := check.verdict(now, r.abandoned)
			r.saver.hasFoundGap.CompareAndSwap(false, found.what != "")
			return found
		}
	}
}

// observation is what the servers say about a stream at about one moment.
type observation struct {
	leader   jsapi.StreamInfo
	replicas map[string]appstream.Replica // by node, with the leader's
	consumed uint64                       // the stream is to remove all messages up to this one
}

func (r *replicaSearch) observe(ctx context.Context, check *copyCheck) (now observation, err error) {
	client := r.saver.client
	if now.leader, err = client.WaitForLeader(ctx, r.name); err != nil {
		return now, err
	}
	state := now.leader.State
	// New messages may have replaced older ones, and the counts cannot tell which. So ask for the list of deleted messages.
	if check.isLeaderSuspect && state.LastSeq > check.end && state.NumDeleted > 0 && state.NumDeleted <= maxDeletedListed {
		var detailed jsapi.StreamInfo
		if client.Call(ctx, "STREAM.INFO."+r.name, jsapi.Fields{"deleted_details": true}, &detailed) == nil && detailed.Cluster.Leader != "" {
			now.leader = detailed
		}
	}
	if len(now.leader.Cluster.Replicas) == 0 {
		return now, nil
	}
	r.replicas = r.saver.fetchReplicas(ctx)
	now.replicas = map[string]appstream.Replica{}
	for node := range r.replicas {
		if held, ok := r.replicaOn(node); ok {
			now.replicas[node] = held
		}
	}
	if now.leader.Config.RemovesConsumed() && check.observations > 0 {
		if list, err := client.ListOnce(ctx, "CONSUMER.LIST."+r.name); err == nil && len(list.Missing) == 0 {
			now.consumed = consumedUpTo(now.leader.Config, list.Consumers)
		}
	}
	return now, nil
}

// consumedUpTo returns the sequence up to which nobody will get a message any more. A follower that has missed an acknowledgement
// keeps such a message for minutes.
func consumedUpTo(s jsapi.StreamConfig, consumers []jsapi.ConsumerInfo) uint64 {
	takesAll := func(c jsapi.ConsumerInfo) bool { return !jsapi.ConsumerConfigOf(c.Config).IsFiltered() }
	if s.Retention == "workqueue" && !slices.ContainsFunc(consumers, takesAll) { // it keeps jobs for consumers that are yet to come
		return 0
	}
	floor := uint64(math.MaxUint64 - 1)
	for _, c := range consumers {
		floor = min(floor, c.AckFloor.Stream)
	}
	return floor
}

// copyCheck collects what observations say about one copy. A suspicion is dropped as soon as one observation contradicts it.
type copyCheck struct {
	sequences *streamio.SequenceSet
	end       uint64   // the leader's last sequence when the copy began
	outvoted  []string // nodes that are known to be damaged

	observations    int
	isLeaderSuspect bool              // the leader counts messages that it has not sent
	unread          uint64            // the number of these unsent messages
	stances         map[string]stance // of the followers, by node
}

func newCopyCheck(c *streamCopy, outvoted []string) *copyCheck {
	return &copyCheck{
		sequences: &c.sequences, end: c.start.LastSeq, outvoted: outvoted,
		isLeaderSuspect: c.ofSnapshot < c.start.Messages, stances: map[string]stance{},
	}
}

// surplus returns a lower bound for the messages that a replica holds and the copy lacks. It counts only sequences after consumed,
// and up to the end of the copy.
func (c *copyCheck) surplus(held sys.ReplicaState, consumed uint64) uint64 {
	from := max(held.FirstSeq, consumed+1)
	if held.Messages == 0 || from > c.end {
		return 0
	}
	mayBeOutside := excess(held.LastSeq, c.end) + from - held.FirstSeq
	return excess(excess(held.Messages, mayBeOutside), c.sequences.CountIn(from, c.end))
}

// unreadOn is like surplus, for the leader. The result is exact if the leader has listed its deleted messages.
func (c *copyCheck) unreadOn(leader jsapi.StreamState) uint64 {
	if len(leader.Deleted) == 0 {
		return c.surplus(countsOf(leader), 0)
	}
	notCopied := excess(c.end+1, leader.FirstSeq) - c.sequences.CountIn(leader.FirstSeq, c.end)
	deleted := slices.DeleteFunc(slices.Sorted(slices.Values(leader.Deleted)), func(seq uint64) bool { return seq < leader.FirstSeq || seq > c.end })
	return excess(notCopied, uint64(len(deleted))-c.sequences.CountOf(deleted))
}

func countsOf(s jsapi.StreamState) sys.ReplicaState {
	return sys.ReplicaState{Messages: s.Messages, FirstSeq: s.FirstSeq, LastSeq: s.LastSeq}
}

// stance is what a follower's counts say about a copy.
type stance int

const (
	isSilent  stance = iota // it has not answered, or has not reached the end of the copy
	agrees                  // it holds nothing that the copy lacks
	differs                 // it holds other messages than the leader, but perhaps because of its own damage
	isAhead                 // it has messages after the leader's last, which counts as holdsMore while it lasts
	holdsMore               // it holds more than the copy or the leader
)

func (c *copyCheck) stanceOf(node string, now observation) stance {
	follower, isKnown := now.replicas[node]
	held := follower.State
	earlier := c.stances[node]
	if earlier == agrees || !isKnown || held.LastSeq < c.end {
		return earlier
	}
	leader, isLeaderKnown := now.replicas[now.leader.Cluster.Leader]
	settings := now.leader.Config
	// If replicas remove in step, two with the same first and last message also have the same messages in between.
	removesInStep := isLeaderKnown && !settings.RemovesConsumed() && !settings.AllowTTL
	isLeaderStuck := isLeaderKnown && leader.State.LastSeq == c.end && held.LastSeq > c.end
	isOldestLacking := held.Messages > 0 && held.FirstSeq > now.consumed && held.FirstSeq <= c.end &&
		c.sequences.CountIn(held.FirstSeq, held.FirstSeq) == 0
	switch {
	case c.surplus(held, now.consumed) > 0:
		return holdsMore
	case isLeaderStuck:
		return isAhead
	case removesInStep && excess(held.Messages, leader.State.Messages) > distance(held, leader.State): // a busy bucket
		return holdsMore
	case !isLeaderKnown:
		return earlier
	case removesInStep && held.Messages > leader.State.Messages && (earlier == holdsMore || c.observations < maxUnclearObservations):
		return earlier // the servers have answered at different moments, which hides a small difference
	case isOldestLacking:
		return differs
	case removesInStep && distance(held, leader.State) == 0 && follower.Bytes != leader.Bytes:
		return differs
	}
	return agrees
}

// distance returns by how many messages two healthy replicas can differ because one has stored or expired them first.
func distance(a, b sys.ReplicaState) uint64 {
	return max(a.FirstSeq, b.FirstSeq) - min(a.FirstSeq, b.FirstSeq) + max(a.LastSeq, b.LastSeq) - min(a.LastSeq, b.LastSeq)
}

func (c *copyCheck) update(now observation) {
	c.observations++
	if c.isLeaderSuspect {
		c.unread = c.unreadOn(now.leader.State)
		c.isLeaderSuspect = c.unread > 0
	}
	for _, follower := range now.leader.Cluster.Replicas {
		c.stances[follower.Node] = c.stanceOf(follower.Node, now)
	}
}

// followersBy returns the followers by their stance. A follower that disagrees but is not current counts as
// silent, because it may have missed a purge.
func (c *copyCheck) followersBy(now observation) map[stance][]string {
	by := map[stance][]string{}
	for _, follower := range now.leader.Cluster.Replicas {
		s := c.stances[follower.Node]
		if s == isAhead {
			s = holdsMore
		}
		if s != agrees && !follower.Current {
			s = isSilent
		}
		by[s] = append(by[s], follower.Node)
	}
	if len(by[agrees]) > 0 {
		by[holdsMore] = slices.DeleteFunc(by[holdsMore], func(node string) bool { return slices.Contains(c.outvoted, node) })
	}
	return by
}

// isSettled reports whether no suspicion about the copy is left, and there is no follower to wait for.
func (c *copyCheck) isSettled(now observation) bool {
	by := c.followersBy(now)
	if c.isLeaderSuspect || len(by[holdsMore]) > 0 {
		return false
	}
	return len(by[agrees]) > 0 || !slices.ContainsFunc(now.leader.Cluster.Replicas, func(f jsapi.Peer) bool { return !f.Offline })
}

// verdict judges the suspicions that have lasted. It proposes no node in abandoned.
func (c *copyCheck) verdict(now observation, abandoned []string) (found gap) {
	leader := now.leader.Cluster.Leader
	by := c.followersBy(now)
	opposed := slices.Sorted(slices.Values(slices.Concat(by[holdsMore], by[differs])))
	found.isOutvoted = len(opposed) > 1 && len(by[agrees]) == 0
	own := countsOf(now.leader.State)
	hasLess := func(node string) bool {
		held := now.replicas[node].State
		return excess(own.Messages, held.Messages) > c.unread+distance(own, held)
	}
	var candidates []string
	switch {
	case c.isLeaderSuspect:
		found.what = fmt.Sprintf("%s cannot read %d of the messages that it counts", leader, c.unread)
		candidates = slices.Concat(opposed, by[agrees])
	case len(by[holdsMore]) > 0 && len(by[agrees]) > 0:
		// Damage can also bring deleted messages back. So a replica that two others contradict is not made the leader.
		found.what = fmt.Sprintf("%s holds messages that %s and %s lack", by[holdsMore][0], leader, by[agrees][0])
	case found.isOutvoted && len(by[holdsMore]) == 0 && hasLess(opposed[0]) && hasLess(opposed[1]):
		// The leader may have the only complete replica, so it stays the leader and its copy is kept.
		return gap{what: fmt.Sprintf("%s holds messages that %s lack; the backup used the replica on %[1]s, but no other "+
			"replica confirms that it is complete", leader, strings.Join(opposed, " and "))}
	case len(by[holdsMore]) > 0, found.isOutvoted:
		found.what = fmt.Sprintf("%s lacks messages that are on %s", leader, strings.Join(opposed, " and "))
		candidates = opposed
	case len(now.replicas) < 2 && slices.ContainsFunc(now.leader.Cluster.Replicas, func(f jsapi.Peer) bool { return f.Current }):
		found.what = fmt.Sprintf("its copy from %s could not be compared, because the other servers do not report their replicas", leader)
	}
	for _, node := range candidates {
		isWorse := !slices.Contains(opposed, node) && hasLess(node)
		isBest := found.better == "" || now.replicas[node].State.Messages > now.replicas[found.better].State.Messages
		if isBest && !isWorse && !slices.Contains(abandoned, node) {
			found.better = node
		}
	}
	// A leader that holds more than the replica which takes over may be the only whole one. It then still counts against the next copy,
	// as it would if it had followed from the start.
	if hasLess(found.better) {
		found.isOutvoted = false
	}
	return found
}

// noteFailure moves the leader away from a replica whose server has twice failed to load a message. A single
// failure may be due to a purge.
func (r *replicaSearch) noteFailure(ctx context.Context, info jsapi.StreamInfo, failure error) {
	leader := info.Cluster.Leader
	isUnreadable := strings.Contains(failure.Error(), "couldn't load next message") && !strings.Contains(failure.Error(), "closed")
	isRepeated := r.failedOn == leader
	r.failedOn = ""
	if !isUnreadable {
		return
	}
	r.failedOn = leader
	i := slices.IndexFunc(info.Cluster.Replicas, func(f jsapi.Peer) bool { return f.Current && !slices.Contains(r.abandoned, f.Node) })
	if isRepeated && i >= 0 {
		// If the leader does not move, the next attempts fail and say why.
		_ = r.moveLeader(ctx, leader, gap{what: leader + " cannot read its replica", better: info.Cluster.Replicas[i].Node})
	}
}

// moveLeader returns nil once the stream has another leader.
func (r *replicaSearch) moveLeader(ctx context.Context, leader string, found gap) error {
	client := r.saver.client
	err := client.Call(ctx, "STREAM.LEADER.STEPDOWN."+r.name, jsapi.Fields{"placement": jsapi.Fields{"preferred": found.better}}, nil)
	if errors.Is(err, streamio.ErrNoResponse) { // a server does not respond to a forbidden request
		err = errors.New("no server responds, or the auth services are too old to allow it")
	}
	if err == nil {
		err = streamio.Retry(ctx, streamio.LeaderTimeout, func() error {
			var info jsapi.StreamInfo
			if client.Call(ctx, "STREAM.INFO."+r.name, nil, &info) != nil || cmp.Or(info.Cluster.Leader, leader) == leader {
				return errors.New("no other node was elected")
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("%s could not be made the leader: %w", found.better, err)
	}
	r.abandoned = append(r.abandoned, leader)
	if found.isOutvoted {
		r.outvoted = append(r.outvoted, leader)
	}
	name := string(r.saver.contents.Account) + "/" + r.name
	r.differences = append(r.differences, replica.Difference{Stream: name, Node: leader, Found: found.what})
	return nil
}

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }

package replica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// stallTimeout is how long a read may go without progress before it fails. It is long enough for two leader elections.
	stallTimeout  = 20 * time.Second
	retryInterval = 250 * time.Millisecond
	// reopenTimeout is how long a read keeps reopening replicas that fail again before they deliver a message.
	reopenTimeout = 3 * stallTimeout
	// thirdReplicaTimeout is how long a read waits for a third replica while two are available. On a busy host a
	// healthy replica can take longer.
	thirdReplicaTimeout = 3 * time.Second
	// confirmPeriod is how long a difference between replicas must persist before it is reported. Replicas drop expired
	// messages with a delay and by their own clocks, which may differ by stream.ClockTolerance.
	confirmPeriod = stream.ClockTolerance + 3*time.Second
	// idleTimeout is how long a replica may send only heartbeats before the reader concludes that it has no more messages.
	idleTimeout = 2 * stream.Heartbeat
	// maxSequences is the maximum number of sequence numbers recorded for each difference between replicas. In a busy stream most
	// numbers belong to messages that were removed between the reads of two replicas, and these must not crowd out a real loss.
	maxSequences = 100_000
	// maxGaps is the maximum length of Comparison.Gaps. It exceeds the number of gaps that deleting a room's messages can
	// cause.
	maxGaps = 1 << 16
	// progressMessages is the number of messages between two calls of CheckOptions.OnProgress.
	progressMessages = 10_000
)

// Comparison is the result of comparing the replicas of a stream with Read.
type Comparison struct {
	Stream string `json:"stream"`
	stream.Extent
	Nodes       []string     `json:"nodes" doc:"The nodes whose replicas were compared."`
	Missing     []string     `json:"missing" doc:"Nodes whose replica couldn't be read to the end. Those replicas aren't necessarily corrupt."`
	Differences []Difference `json:"differences" doc:"Mismatches between the replicas, ignoring expired messages."`

	// Gaps lists the sequence ranges after the first message for which no replica has a message, up to maxGaps of them.
	// Only the caller can tell whether those messages were deleted on purpose. The list includes Skipped.
	Gaps [][2]uint64 `json:"-"`
	// Lost is set by the caller: a description of the unexplained gaps, or "".
	Lost string `json:"lost,omitempty" doc:"Describes messages that have disappeared from a room without expiring or being deleted. The exit code is then 2."`

	differing seqRange // covers all Differences
}

// seqRange is an inclusive range of sequence numbers. The zero value is the whole stream.
type seqRange struct {
	from uint64
	to   uint64 // 0 means the end of the stream
}

// Read reads the named stream from all its replicas at once, and returns how they differ. It calls visit for each
// message, oldest first, up to the newest one at the time of the call. A message that one replica has lost is taken
// from another. Messages that expire meanwhile may be missing. Memory use does not depend on the size of the stream.
//
// If visit is nil, Read only compares, and no payload leaves the nodes. It compares each message's sequence, time,
// subject, headers and size. That finds corrupt payloads too, because a server omits a message with a wrong checksum.
//
// Writes, limits and expiry reach the replicas at different moments. So Read reports only differences that last for
// five seconds, and ignores expired messages. It marks a difference with Lags if a replica that is behind explains it.
//
// Read returns a bus.Unavailable error if fewer than two replicas respond, and a bus.NotFound error if the stream is
// confirmed not to exist. If visit returns an error, Read stops and returns it unchanged.
func Read(ctx context.Context, nc *nats.Conn, name string, visit func(stream.Message) error) (Comparison, error) {
	// Reading a chat room's messages is optimized. It may use pull consumers, and fetches the payloads from just one
	// replica for as long as that one has every message. The other replicas send only headers.
	readsRoomMessages := visit != nil && strings.HasPrefix(name, protocol.RoomStream(""))
	r := &replicaReader{
		nc: nc, name: name, onMessage: visit, compareAll: true, mayUsePullConsumers: readsRoomMessages, payloadsFromOneReplica: readsRoomMessages,
	}
	return r.compare(ctx, seqRange{})
}

// CheckOptions are the options of [Check].
type CheckOptions struct {
	// MayPull means that the connection may publish on $JS.API.CONSUMER.MSG.NEXT. Check then adapts to the speed of the
	// link. Otherwise it creates a consumer for every 2 MiB of each replica's headers.
	MayPull bool
	// OnProgress, if not nil, is called from time to time with the number of messages that were compared since its last call.
	OnProgress func(messages int)
}

// Check is like [Read] without a callback: it only compares the replicas. It needs no deadline, because it fails when
// it stops making progress.
func Check(ctx context.Context, nc *nats.Conn, name string, o CheckOptions) (Comparison, error) {
	return newChecker(nc, name, o).compare(ctx, seqRange{})
}

// Recheck repeats a [Check] whose result was first. To save time, it reads only the range in which the replicas
// differed, unless a node was missing from the first check.
func Recheck(ctx context.Context, nc *nats.Conn, first Comparison, o CheckOptions) (Comparison, error) {
	if len(first.Missing) > 0 {
		return Check(ctx, nc, first.Stream, o)
	}

	second, err := newChecker(nc, first.Stream, o).compare(ctx, first.differing)
	second.Extent = first.Extent // the second pass covered only a part, so keep the first one's totals
	second.Gaps = first.Gaps
	return second, err
}

func newChecker(nc *nats.Conn, name string, o CheckOptions) *replicaReader {
	return &replicaReader{nc: nc, name: name, compareAll: true, mayUsePullConsumers: o.MayPull, onProgress: o.OnProgress}
}

// compare reads the range within from all replicas, and returns how they differ. It passes the messages to r.onMessage,
// if that is set. A range whose end is 0 runs to the end of the stream.
//
// Replicas of a busy stream often differ for a moment. So the first pass only yields suspected differences, and further
// passes keep those that persist.
func (r *replicaReader) compare(ctx context.Context, within seqRange) (Comparison, error) {
	result := Comparison{Stream: r.name, Nodes: []string{}, Missing: []string{}, Differences: []Difference{}}
	if err := r.loadStreamInfo(ctx); err != nil {
		return result, err
	}

	// First pass. r collects statistics as it reads. Copy them before checking err, so that even a failed read reports
	// how far it got.
	result.LastSeq = r.lastSeq
	result.Skipped = r.skippedSeqs
	suspects, err := r.readAll(ctx, max(within.from, 1), within.to)
	result.Messages = r.messages
	result.FirstSeq = r.firstSeq
	result.LastSeq = max(result.LastSeq, r.newestSeq)
	if result.Messages == 0 {
		result.FirstSeq = result.LastSeq + 1 // as in JetStream, an empty stream starts after its last sequence
	}
	r.addGapBefore(result.LastSeq + 1) // count any sequences missing at the very end
	result.Gaps = r.gaps

	// List as Nodes those replicas that were read in full, and the others as Missing.
	result.Nodes = slices.Sorted(slices.Values(slices.Concat(r.nodes, r.offline)))
	result.keepNodes(r.endPass())
	if err != nil {
		return result, err
	}

	// Further passes: confirm the suspects. This needs no payloads.
	r.onMessage = nil
	r.payloadsFromOneReplica = false
	for len(suspects) > 0 {
		// A pass records only a limited number of differing sequences. uncheckedFrom is where it had to stop recording,
		// or 0 if it recorded them all. In that usual case, confirming them completes the job.
		uncheckedFrom := firstUnrecorded(suspects)
		if err := r.confirm(ctx, suspects, &result); err != nil || uncheckedFrom == 0 {
			return result, err
		}

		// The list was cut short, and has a lasting difference. That is enough to report. But a later recheck must also
		// cover the unchecked part, so leave the differing range open-ended.
		if len(result.Differences) > 0 {
			result.differing = seqRange{from: min(result.differing.from, uncheckedFrom)}
			return result, nil
		}

		// The list was cut short, and all of it was temporary. A lasting difference may lie beyond, so read the
		// unchecked part again.
		suspects, err = r.readPass(ctx, uncheckedFrom, cmp.Or(within.to, result.LastSeq))
		result.keepNodes(r.endPass())
		if err != nil {
			return result, err
		}
	}
	return result, nil
}

// keepNodes moves the nodes that aren't in readNodes from c.Nodes to c.Missing.
func (c *Comparison) keepNodes(readNodes []string) {
	kept := []string{}
	for _, node := range c.Nodes {
		if slices.Contains(readNodes, node) {
			kept = append(kept, node)
		} else {
			c.Missing = append(c.Missing, node)
		}
	}

	c.Nodes = kept
	slices.Sort(c.Missing)
}

// endPass closes the replicas, and returns the nodes whose replica was read without skipping any part.
func (r *replicaReader) endPass() []string {
	readNodes := slices.DeleteFunc(slices.Collect(maps.Keys(r.sources)), func(node string) bool { return r.skipped[node] })
	r.close()
	r.skipped = nil
	return readNodes
}

// confirm separates lasting differences between replicas from temporary ones. findings are the suspected differences,
// each with its sequence numbers. confirm rereads those sequences again and again, and stores in result the differences
// that show up every time.
//
// Only a full pass counts, meaning one that read all of result.Nodes. If there is none within stallTimeout, the
// unreadable nodes are moved to result.Missing.
func (r *replicaReader) confirm(ctx context.Context, findings map[finding][]uint64, result *Comparison) error {
	// notDueToLag is the set of findings that a lagging replica can't explain. It stays empty until a full pass, so
	// unconfirmed findings are reported as mere lag.
	var notDueToLag map[finding]bool
	var readNodes []string

	// Keep trying for up to stallTimeout to get a full pass. After one, the shorter confirmPeriod applies, also counted
	// from the start.
	timeLimit, hadFullPass := stallTimeout, false

	for begun := time.Now(); time.Since(begun) < timeLimit; {
		// Reread. As a side effect, readPass fills r.notDueToLag.
		from, to := findingRange(findings)
		r.refreshLagging(ctx)
		r.notDueToLag = nil
		newFindings, err := r.readPass(ctx, from, to)
		readNodes = r.endPass()
		if err != nil {
			return err
		}

		// After a full pass, keep only the findings that appeared again. With fewer replicas, a pass can't show which
		// one is wrong.
		if len(readNodes) >= len(result.Nodes) {
			findings = commonFindings(findings, newFindings)
			notDueToLag = r.notDueToLag
			timeLimit, hadFullPass = confirmPeriod, true
		}

		if len(findings) == 0 {
			break
		}
		if err := tick.Pause(ctx, 2*retryInterval); err != nil {
			return r.unavailableError(err)
		}
	}

	if !hadFullPass {
		result.keepNodes(readNodes)
	}
	result.Differences = toDifferences(r.name, findings, notDueToLag)
	result.differing.from, result.differing.to = findingRange(findings)
	return nil
}

// ReadLastPerSubject calls each with the newest message of every subject that matches filter, in
// stream order, from any replica that has it. If somebody writes meanwhile, an older
// message of the same subject may come first. It reports no differences. Its
// errors are those of Read.
func ReadLastPerSubject(ctx context.Context, nc *nats.Conn, name, filter string, each func(stream.Message) error) error {
	return deliverMessages(ctx, &replicaReader{nc: nc, name: name, filter: filter, onMessage: each}, 1, 0 /* to the end */)
}

// ReadRange calls each for the messages with sequence numbers in [from, to], oldest first. It takes each message from any
// replica that has it. It reports no differences. Its errors are those of Read.
func ReadRange(ctx context.Context, nc *nats.Conn, name string, from, to uint64, each func(stream.Message) error) error {
	return deliverMessages(ctx, &replicaReader{nc: nc, name: name, onMessage: each}, from, to)
}

// Last returns the newest message whose subject matches filter, from any replica, or nil if there is none. Use it to
// double-check a "not found" response from a single replica, even the leader. If there really is no message, this costs
// only one more request, because the leader counts each subject's messages in memory, including those lost from its disk.
// Errors have the code bus.Unavailable.
func Last(ctx context.Context, nc *nats.Conn, name, filter string) (*stream.Message, error) {
	unavailable := func(err error) error {
		return bus.E(bus.Unavailable, "stream %s cannot be read: %w", name, err).WithHint("unibusctl cluster status")
	}

	js := stream.JetStream(nc)
	s, err := js.Stream(ctx, name)
	if err != nil {
		return nil, unavailable(err)
	}

	// Ask the leader whether it counts any message on these subjects. If not, there is none.
	info, err := s.Info(ctx, jetstream.WithSubjectFilter(filter))
	if err != nil {
		return nil, unavailable(err)
	}
	if len(info.State.Subjects) == 0 {
		return nil, nil
	}

	var last *stream.Message
	err = ReadLastPerSubject(ctx, nc, name, filter, func(m stream.Message) error { last = &m; return nil })
	if err == nil && last == nil {
		return nil, unavailable(errors.New("the leader counts a message that no node can read"))
	}
	return last, err
}

// ReadLeaderless calls each for the messages of a stream that has no leader, merging the replicas. last maps each
// responding node to its newest sequence number. Differences between replicas are not reported.
func ReadLeaderless(ctx context.Context, nc *nats.Conn, name string, last map[string]uint64, each func(stream.Message) error) error {
	r := &replicaReader{nc: nc, name: name, onMessage: each, startedAt: time.Now(), leaderless: true}
	r.nodes = slices.SortedFunc(maps.Keys(last), func(a, b string) int { return cmp.Compare(last[b], last[a]) })
	r.lastSeq = last[r.nodes[0]]
	return deliverMessages(ctx, r, 1, 0 /* to the end */)
}

// deliverMessages reads the messages with sequence numbers in [from, to] from a stream's replicas, passes each to the
// callback r.onMessage, and closes r. If to is 0, it reads to the end of the stream.
func deliverMessages(ctx context.Context, r *replicaReader, from, to uint64) error {
	defer r.close()
	if err := r.loadStreamInfo(ctx); err != nil {
		return err
	}
	_, err := r.readAll(ctx, from, to) // the differences between the replicas are of no interest here
	return err
}

// replicaReader is the state of one read across all replicas of a stream: a call of Read, ReadLastPerSubject or ReadRange.
type replicaReader struct {
	nc        *nats.Conn
	name      string
	filter    string // read only the newest message of each matching subject; "": read everything
	onMessage func(stream.Message) error

	mayUsePullConsumers bool // the login may use pull consumers
	onProgress          func(messages int)

	compareAll     bool // all replicas are compared, so a failed one is reopened
	leaderless     bool
	nodes          []string      // running nodes with a replica: the leader first, or without a leader the one with the newest message
	offline        []string      // nodes with a replica that are offline
	lastSeq        uint64        // the leader's newest sequence at the start
	skippedSeqs    bus.Sequences // see stream.Skipped
	startedAt      time.Time     // time of the start, by the leader's clock
	localStartedAt time.Time     // the same, by the local clock
	maxAge         time.Duration // of the stream's messages; 0: they do not expire
	lagging        []string      // nodes that the leader has reported as not current in each of its responses

	consumerLimits         jetstream.StreamConsumerLimits
	payloadsFromOneReplica bool // only one replica sends the payloads

	notDueToLag      map[finding]bool // the findings that lag does not explain
	hasSeenUnexpired bool

	sources                       map[string]*replicaSource // open replicas by node
	skipped                       map[string]bool           // nodes whose replica was not open when a message was merged
	reopenAttempts                int                       // number of times that failed replicas were reopened since the last message
	firstReopenedAt               time.Time                 // time of the first of them
	messages, firstSeq, newestSeq uint64                    // statistics of the messages passed to the callback
	gaps                          [][2]uint64
}

func (r *replicaReader) unavailableError(err error) error {
	return bus.E(bus.Unavailable, "stream %s cannot be read: %w", r.name, err).WithHint("unibusctl cluster status")
}

// loadStreamInfo fetches the stream's last sequence number, limits and replica nodes from its leader. It retries for up
// to stallTimeout until the leader has an online, current follower, because an isolated leader can't be trusted.
func (r *replicaReader) loadStreamInfo(ctx context.Context) error {
	if r.leaderless { // the caller has set r.nodes for a stream without a leader
		return nil
	}

	for deadline := time.Now().Add(stallTimeout); ; {
		err := r.loadStreamInfoOnce(ctx)
		if err == nil {
			return nil
		}
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return bus.E(bus.NotFound, "stream %s does not exist: %w", r.name, err)
		}

		if time.Now().After(deadline) || r.nc.IsClosed() {
			return r.unavailableError(err)
		}
		if ctxErr := tick.Pause(ctx, retryInterval); ctxErr != nil {
			return r.unavailableError(fmt.Errorf("%w: %w", err, ctxErr))
		}
	}
}

// loadStreamInfoOnce stores the leader's description of the stream in r. It fails if the leader is isolated.
func (r *replicaReader) loadStreamInfoOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := stream.Find(ctx, stream.JetStream(r.nc), r.name)
	if err != nil {
		return err
	}

	info := s.CachedInfo()
	r.nodes = nil
	r.offline = nil
	r.lastSeq = info.State.LastSeq
	r.skippedSeqs = stream.Skipped(info.Config)
	r.startedAt = info.TimeStamp
	r.localStartedAt = time.Now()
	r.maxAge = info.Config.MaxAge
	r.consumerLimits = info.Config.ConsumerLimits

	errIsolated := errors.New("its leader reaches no other replica")
	cluster := info.Cluster
	if cluster == nil || cluster.Leader == "" {
		return errIsolated
	}

	r.lagging = laggingNodes(cluster)
	r.nodes = []string{cluster.Leader}
	for _, p := range cluster.Replicas {
		if p.Offline {
			r.offline = append(r.offline, p.Name)
		} else {
			r.nodes = append(r.nodes, p.Name)
		}
	}

	isCurrent := func(p *jetstream.PeerInfo) bool { return p.Current && !p.Offline }
	if len(cluster.Replicas) > 0 && !slices.ContainsFunc(cluster.Replicas, isCurrent) { // a stream with one replica needs no follower
		return errIsolated
	}
	return nil
}

// advanceSource makes sure that src, the reader of one replica, is ready for the next step of a merge. Afterwards
// either src.hasHead is true and src.head is its next message, or src.done is true. A replica is done at its end, or
// after sequence to, unless to is 0.
func (r *replicaReader) advanceSource(src *replicaSource, to uint64) error {
	if src.hasHead || src.done {
		return nil
	}

	// src.head still holds the message that was consumed last. Its Pending field says how many messages follow it on
	// this replica.
	//
	// The read aims for r.lastSeq, the stream's last sequence at the start. But that message may have been deleted: the
	// last sequence may be 100 while the newest message is 98. The leader (r.nodes[0]) reveals this by running out of
	// messages. Lower the target then, so that no replica waits for 100.
	if src.head.Pending == 0 && src.node == r.nodes[0] {
		r.lastSeq = min(r.lastSeq, src.head.Sequence)
	}

	// Stop if the last message was the final one to read.
	atEnd := src.head.Pending == 0 && src.head.Sequence >= r.lastSeq
	atLimit := to > 0 && src.head.Sequence >= to
	if atEnd || atLimit {
		src.done = true
		return nil
	}

	// Fetch the next message. A replica that has gone idle has no more.
	m, err, ok := src.next()
	switch {
	case errors.Is(err, errIdle) || !ok:
		src.done = true
		return nil
	case err != nil:
		return err
	}

	// Decide whether m belongs to this read. A sequence beyond r.lastSeq can mean two things:
	//   - m was written after the read began. Stop before it. The exception is a read of each subject's last message
	//     (r.filter), where m stands in for the message that it replaced.
	//   - m was written earlier, and the leader has lost it. Include it.
	storedLater := r.filter == "" && m.Sequence > r.lastSeq && m.At.After(r.startedAt)
	beyondLimit := to > 0 && m.Sequence > to
	src.done = storedLater || beyondLimit
	src.head = m
	src.hasHead = !src.done
	return nil
}

// finding is one kind of difference between replicas. faultyNode and lastCopyNode become Difference.Node and
// Difference.Holder.
type finding struct{ faultyNode, lastCopyNode, description string }

// maxSuccessiveRetries is how many successive failures of the leader, or of a replica that is being compared, one read
// retries.
const maxSuccessiveRetries = 3

// readAll reads the sequence numbers in [from, to] from all replicas, and returns the differences, each with the
// sequence numbers that it affects. A to of 0 means the end of the stream.
//
// Only the leader is sure to have the most recently acknowledged messages. If it fails before any replica has delivered
// the newest message, the read continues with the next leader.
func (r *replicaReader) readAll(ctx context.Context, from, to uint64) (map[finding][]uint64, error) {
	findings := map[finding][]uint64{}
	for try := 0; ; try++ {
		passFindings, err := r.readPass(ctx, from, to)
		for f, seqs := range passFindings {
			findings[f] = append(findings[f], seqs...)
		}

		last := r.lastSeq
		if to > 0 {
			last = min(last, to)
		}
		switch {
		case err != nil || r.sources[r.nodes[0]] != nil || r.newestSeq >= last: // done, unless the leader (r.nodes[0]) was dropped before the newest message was read
			return findings, err
		case try == maxSuccessiveRetries:
			return findings, r.unavailableError(fmt.Errorf("node %s has the newest message and does not answer", r.nodes[0]))
		}

		// The leader failed, so look up the new one and continue after the last message. With a filter, only each
		// subject's last message is read. That can't be resumed, so it starts over.
		r.close()
		from = max(from, r.newestSeq+1)
		if r.filter != "" {
			from = 1
		}
		if err := r.loadStreamInfo(ctx); err != nil {
			return findings, err
		}
	}
}

// readPass merges the messages with sequences in [from, to] from all replicas, and passes them to the callback. A to of 0
// means the end of the stream. It returns each difference found, with the first sequences that it affects.
func (r *replicaReader) readPass(ctx context.Context, from, to uint64) (map[finding][]uint64, error) {
	findings := map[finding][]uint64{}
	r.sources = map[string]*replicaSource{}
	if err := r.openSources(ctx, from); err != nil {
		return nil, err
	}

	for {
		seq, err := r.nextSeq(ctx, from, to)
		if err != nil || seq == 0 {
			return findings, err
		}

		// To save bandwidth, one replica may send the payloads while the others send only headers. If that replica
		// lacks this message or the headers don't match, reopen them all so that each sends its own.
		if r.payloadsFromOneReplica && !r.sharePayload(seq) {
			r.payloadsFromOneReplica = false
			r.close()
			r.sources = map[string]*replicaSource{}
			if err := r.openSources(ctx, from); err != nil {
				return findings, err
			}
			continue
		}

		// Note the nodes that have no open replica, and so miss this comparison.
		r.markSkipped(r.nodes)
		r.markSkipped(r.offline)
		m := r.mergeAt(seq, findings)
		if r.onMessage != nil {
			if err := r.onMessage(m); err != nil {
				return nil, err
			}
		}

		r.countMessage(m)
		r.reopenAttempts = 0 // progress resets the count of reopenings
		from = seq + 1
	}
}

// markSkipped records which of the nodes have no open replica at the moment. Even if it is opened later, such a replica
// hasn't been compared in full.
func (r *replicaReader) markSkipped(nodes []string) {
	for _, node := range nodes {
		if r.sources[node] != nil {
			continue
		}
		if r.skipped == nil {
			r.skipped = map[string]bool{}
		}
		r.skipped[node] = true
	}
}

// nextSeq returns the next sequence number to merge: the lowest unread one on any replica, or 0 if all are exhausted.
// from and to are the range that remains to be read.
//
// A replica that fails or stalls is dropped, and nextSeq tries again. The read needs at least two replicas, so below
// that it keeps reopening them, for up to reopenTimeout. If all replicas are to be compared, it also makes a few
// attempts to get the third back.
func (r *replicaReader) nextSeq(ctx context.Context, from, to uint64) (uint64, error) {
	for {
		lowest, replicaErr := r.peekAll(ctx, from, to)
		switch {
		case replicaErr == nil:
			return lowest, nil
		case ctx.Err() != nil:
			return 0, r.unavailableError(ctx.Err())
		case r.nc.IsClosed():
			return 0, r.unavailableError(nats.ErrConnectionClosed)
		// There are still too few replicas, although reopening began long ago.
		case r.reopenAttempts > 0 && len(r.sources) < 2 && time.Since(r.firstReopenedAt) > reopenTimeout:
			return 0, r.unavailableError(fmt.Errorf("no progress at sequence %d: %w", from, replicaErr))
		// Reopen the dropped replicas if too few remain, or if all are wanted and there are attempts left.
		case len(r.sources) < 2, r.compareAll && r.reopenAttempts < maxSuccessiveRetries:
			r.reopenAttempts++
			if r.reopenAttempts == 1 {
				r.firstReopenedAt = time.Now()
			}
			if err := r.openSources(ctx, from); err != nil {
				return 0, fmt.Errorf("%w; before that: %w", err, replicaErr)
			}
		}
		// Look again. If no case applied, the read goes on with the two remaining replicas.
	}
}

// peekAll looks at the next message of each open replica, and returns the lowest sequence number among them, or 0 if
// there is none. It removes the replicas that fail from r.sources, and returns the last such error.
func (r *replicaReader) peekAll(ctx context.Context, from, to uint64) (lowest uint64, lastErr error) {
	for _, node := range r.nodes {
		if r.sources[node] == nil {
			continue
		}
		src, err := r.peekOrDrop(ctx, node, from, to)
		if err != nil {
			lastErr = err
			continue
		}
		if src.hasHead && (lowest == 0 || src.head.Sequence < lowest) {
			lowest = src.head.Sequence
		}
	}
	return lowest, lastErr
}

// peekOrDrop loads the next message of a node's open replica, up to sequence to, and returns that replica. If its push
// consumer has used up its flow-control window, it is reopened at sequence from. On any other error, the replica is
// closed and removed from r.sources, and the error is returned.
func (r *replicaReader) peekOrDrop(ctx context.Context, node string, from, to uint64) (*replicaSource, error) {
	for {
		src := r.sources[node]
		err := r.advanceSource(src, to)
		if err == nil {
			return src, nil
		}

		src.stop()
		delete(r.sources, node)
		if errors.Is(err, stream.ErrWindowEnded) {
			err = r.openNextWindow(ctx, from, node)
		}
		if err != nil {
			return nil, err
		}
	}
}

// addGapBefore records a gap if sequence numbers are missing between the newest message read so far and seq.
func (r *replicaReader) addGapBefore(seq uint64) {
	if r.compareAll && r.hasSeenUnexpired && seq > r.newestSeq+1 && len(r.gaps) < maxGaps {
		r.gaps = append(r.gaps, [2]uint64{r.newestSeq + 1, seq - 1})
	}
}

// countMessage adds a message that has been read from the replicas to the read's statistics, and records any gap in the
// sequence numbers before it. It reports progress every progressMessages.
func (r *replicaReader) countMessage(m stream.Message) {
	r.addGapBefore(m.Sequence)
	r.hasSeenUnexpired = r.hasSeenUnexpired || !r.isPastRetention(m)
	r.messages++
	if r.messages == 1 {
		r.firstSeq = m.Sequence
	}
	r.newestSeq = max(r.newestSeq, m.Sequence)

	if r.onProgress != nil && r.messages%progressMessages == 0 {
		r.onProgress(progressMessages)
	}
}

// barrierSubjectPrefix is the subject prefix of barriers, the short-lived messages that services write to confirm that
// they are up to date. They are not data. A server that reloads its store may bring back barriers that the others have
// dropped.
var barrierSubjectPrefix = stream.Subject(stream.Users, stream.BarrierPrefix)

// mergeAt merges the replicas of a stream at one sequence number. It consumes the message seq from each replica that
// has it, of which there is at least one, and returns the version that most of them have.
//
// It adds two kinds of difference to findings: replicas that lack the message, and replicas with other content. A
// finding may name a faultyNode, which is outvoted and can be repaired from the others. Or it may name a lastCopyNode,
// which has a message that no other has, and so must not be overwritten.
func (r *replicaReader) mergeAt(seq uint64, findings map[finding][]uint64) stream.Message {
	// Sort the replicas into those that have the message and those that don't.
	var withMessage, withoutMessage []*replicaSource
	for _, node := range slices.Sorted(maps.Keys(r.sources)) {
		if src := r.sources[node]; src.isAt(seq) {
			src.hasHead = false // consumes the message, which stays readable in src.head
			withMessage = append(withMessage, src)
		} else {
			withoutMessage = append(withoutMessage, src)
		}
	}

	// addFinding notes that f applies to seq. isLag is true if a replica that is merely behind explains the difference.
	addFinding := func(f finding, isLag bool) {
		if len(findings[f]) < maxSequences {
			findings[f] = append(findings[f], seq)
		}
		if !isLag {
			r.markUnexplained(f)
		}
	}

	// First kind: some replicas lack the message.
	switch {
	// No difference: all have it, or it has expired, and replicas remove expired messages at different times.
	case len(withoutMessage) == 0 || r.isPastTTL(withMessage[0].head) || r.isPastRetention(withMessage[0].head):
	// No difference either: a leftover barrier. Barriers are short-lived synchronization messages, which a restarted
	// server may bring back.
	case len(withMessage) <= len(withoutMessage) && strings.HasPrefix(withMessage[0].head.Subject, barrierSubjectPrefix):
	case len(withMessage) > len(withoutMessage): // two have it, one doesn't
		addFinding(finding{faultyNode: withoutMessage[0].node, description: withoutMessage[0].node + " lacks messages that the others hold"},
			r.isExplainedByLag(seq, withMessage, withoutMessage))
	case len(withMessage) < len(withoutMessage): // one has it, two don't
		what := withoutMessage[0].node + " and " + withoutMessage[1].node + " lack messages that " + withMessage[0].node + " holds"
		addFinding(finding{lastCopyNode: withMessage[0].node, description: what}, r.isExplainedByLag(seq, withMessage, withoutMessage))
	default: // one has it, one doesn't, and the third isn't being read
		what := withoutMessage[0].node + " lacks messages that " + withMessage[0].node + " holds"
		addFinding(finding{lastCopyNode: withMessage[0].node, description: what}, r.isExplainedByLag(seq, withMessage, withoutMessage))
	}

	// Second kind: the content differs. Hold a vote, by counting for each replica how many have the same message.
	majority := withMessage[0]
	majoritySize := 0
	for _, src := range withMessage {
		matching := 0
		for _, other := range withMessage {
			if sameMessage(src.head, other.head) {
				matching++
			}
		}
		if matching > majoritySize {
			majority, majoritySize = src, matching
		}
	}

	// Unless the vote was unanimous, record the outvoted replica, or that there is no majority.
	if majoritySize < len(withMessage) {
		for _, src := range withMessage {
			switch {
			case majoritySize == 1:
				addFinding(finding{description: "no two nodes hold the same message"}, false /* isLag */)
			case !sameMessage(src.head, majority.head):
				addFinding(finding{faultyNode: src.node, description: src.node + " holds other messages than the others"}, false /* isLag */)
			}
		}
	}
	return majority.head
}

func sameMessage(a, b stream.Message) bool {
	return a.Subject == b.Subject && a.At.Equal(b.At) && bytes.Equal(a.Data, b.Data) &&
		maps.EqualFunc(a.Header, b.Header, func(x, y []string) bool { return slices.Equal(x, y) })
}

// findingRange returns the smallest range that contains the sequence numbers of all findings, which are differences
// between replicas. Each finding's sequence numbers are in ascending order.
func findingRange(findings map[finding][]uint64) (from, to uint64) {
	for _, seqs := range findings {
		if from == 0 || seqs[0] < from {
			from = seqs[0]
		}
		to = max(to, seqs[len(seqs)-1])
	}
	return from, to
}

// firstUnrecorded returns the first sequence number from which findings may be incomplete, because a finding has
// reached maxSequences. It returns 0 if nothing was left out.
func firstUnrecorded(findings map[finding][]uint64) (first uint64) {
	for _, seqs := range findings {
		if len(seqs) < maxSequences {
			continue
		}
		if next := seqs[maxSequences-1] + 1; first == 0 || next < first {
			first = next
		}
	}
	return first
}

// commonFindings returns the findings that are in both a and b, with only the sequence numbers that both list.
func commonFindings(a, b map[finding][]uint64) map[finding][]uint64 {
	common := map[finding][]uint64{}
	for f, seqs := range a {
		if shared := slices.DeleteFunc(slices.Clone(seqs), func(s uint64) bool {
			_, ok := slices.BinarySearch(b[f], s)
			return !ok
		}); len(shared) > 0 {
			common[f] = shared
		}
	}
	return common
}

// toDifferences converts the findings for the named stream into Differences, sorted by description. Each finding lists
// the sequence numbers that it affects. It is marked as mere lag unless it is in unexplained.
func toDifferences(name string, findings map[finding][]uint64, unexplained map[finding]bool) []Difference {
	differences := []Difference{}
	for f, seqs := range findings {
		count := fmt.Sprint(len(seqs))
		firstSeqs := fmt.Sprint(seqs[:min(len(seqs), 5)])
		if len(seqs) == maxSequences {
			count += " or more"
		}

		// For example: "n2 lacks messages that the others hold: 3 in all, the first at 7 8 9".
		differences = append(differences, Difference{
			Stream: name, Node: f.faultyNode, Holder: f.lastCopyNode, Lags: !unexplained[f],
			Found: fmt.Sprintf("%s: %s in all, the first at %s", f.description, count, strings.Trim(firstSeqs, "[]")),
		})
	}

	slices.SortFunc(differences, func(a, b Difference) int { return cmp.Compare(a.Found, b.Found) })
	return differences
}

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
	"unibus.internal/bus/stream"
)

const (
	// stallTimeout is how long a read may go without progress before it fails. It is long enough for two leader elections.
	stallTimeout  = 20 * time.Second
	retryInterval = 250 * time.Millisecond
	// reopenTimeout is how long a read reopens replicas that fail again before they deliver a message.
	reopenTimeout = 3 * stallTimeout
	// thirdReplicaTimeout is how long a read waits for a third replica while two are available. On a busy machine a healthy
	// replica can take longer.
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
	Nodes       []string     `json:"nodes"`   // nodes whose replicas were read from the start to the end
	Missing     []string     `json:"missing"` // the other nodes that should have a replica. Slow ones too, so this proves no loss
	Differences []Difference `json:"differences"`

	// Gaps lists the sequence ranges after the first message for which no replica has a message, up to maxGaps of them.
	// Only the caller can tell whether those messages were deleted on purpose.
	Gaps [][2]uint64 `json:"-"`
	// Lost is set by the caller: a description of the unexplained gaps, or "".
	Lost string `json:"lost,omitempty"`

	differing part // contains all Differences
}

// part is a range of a stream, including both ends. The zero value is the whole stream.
type part struct {
	from uint64
	to   uint64 // 0: the end
}

// Read calls each with the messages of a stream, oldest first, up to the newest one at the time of the call. It compares
// the replicas message by message, and takes a message that one replica has lost from another. Messages that expire
// meanwhile may be missing. The size of the stream does not affect the memory that Read needs.
//
// If each is nil, Read only compares, and no payload leaves the nodes. Still it finds damaged payloads, because a server
// reads every record from its disk and omits one with a wrong checksum. Sequence, time, subject, headers and size reveal
// other differences. The replicas of a room are always compared in that way, and only one of them sends payloads while that suffices.
//
// Read reports only differences that last for five seconds, because writes, limits and expiry reach the replicas at
// different moments. It does not compare expired messages, and marks a difference with Lags if a replica that is not current
// explains it. It returns a bus.Unavailable error if fewer than two replicas respond, and a bus.NotFound error if
// the stream is confirmed not to exist. If each returns an error, Read stops and returns it unchanged.
func Read(ctx context.Context, nc *nats.Conn, name string, each func(stream.Message) error) (Comparison, error) {
	isRoomCopy := each != nil && strings.HasPrefix(name, bus.RoomStream(""))
	r := &replicaReader{nc: nc, name: name, callback: each, compareAll: true, mayPull: isRoomCopy, sharesPayloads: isRoomCopy}
	return r.compare(ctx, part{})
}

// CheckOptions are the options of [Check].
type CheckOptions struct {
	// MayPull says that the connection may publish on $JS.API.CONSUMER.MSG.NEXT. Check then follows the speed of the link. Otherwise
	// it creates a consumer for every 2 MiB of each replica's headers.
	MayPull bool
	// OnProgress, if not nil, is called from time to time with the number of messages that were compared since its last call.
	OnProgress func(messages int)
}

// Check is [Read] without a callback: it only compares. It needs no deadline, because it fails when it stops advancing.
func Check(ctx context.Context, nc *nats.Conn, name string, o CheckOptions) (Comparison, error) {
	return newChecker(nc, name, o).compare(ctx, part{})
}

// Recheck returns what another [Check] of the same stream would, and saves the time for the part in which all replicas have agreed.
func Recheck(ctx context.Context, nc *nats.Conn, first Comparison, o CheckOptions) (Comparison, error) {
	if len(first.Missing) > 0 {
		return Check(ctx, nc, first.Stream, o)
	}
	second, err := newChecker(nc, first.Stream, o).compare(ctx, first.differing)
	second.Extent = first.Extent
	second.Gaps = first.Gaps
	return second, err
}

func newChecker(nc *nats.Conn, name string, o CheckOptions) *replicaReader {
	return &replicaReader{nc: nc, name: name, compareAll: true, mayPull: o.MayPull, onProgress: o.OnProgress}
}

func (r *replicaReader) compare(ctx context.Context, only part) (Comparison, error) {
	out := Comparison{Stream: r.name, Nodes: []string{}, Missing: []string{}, Differences: []Difference{}}
	if err := r.loadStreamInfo(ctx); err != nil {
		return out, err
	}
	out.LastSeq = r.lastSeq
	found, err := r.readAll(ctx, max(only.from, 1), only.to)
	out.Messages = r.messages
	out.FirstSeq = r.firstSeq
	out.LastSeq = max(out.LastSeq, r.newestSeq)
	if out.Messages == 0 {
		out.FirstSeq = out.LastSeq + 1
	}
	r.addGapBefore(out.LastSeq + 1)
	out.Gaps = r.gaps
	out.Nodes = slices.Sorted(slices.Values(slices.Concat(r.nodes, r.offline)))
	out.keepNodes(r.endPass())
	if err != nil {
		return out, err
	}
	r.callback = nil
	r.sharesPayloads = false
	for len(found) > 0 {
		unrecorded := firstUnrecorded(found)
		if err := r.confirm(ctx, found, &out); err != nil || unrecorded == 0 {
			return out, err
		}
		if len(out.Differences) > 0 {
			out.differing = part{from: min(out.differing.from, unrecorded)}
			return out, nil
		}
		// The differences that were recorded have passed. They may have crowded out one that lasts.
		found, err = r.readPass(ctx, unrecorded, cmp.Or(only.to, out.LastSeq))
		out.keepNodes(r.endPass())
		if err != nil {
			return out, err
		}
	}
	return out, nil
}

// keepNodes moves all nodes but those that were read from c.Nodes to c.Missing.
func (c *Comparison) keepNodes(read []string) {
	kept := []string{}
	for _, node := range c.Nodes {
		if slices.Contains(read, node) {
			kept = append(kept, node)
		} else {
			c.Missing = append(c.Missing, node)
		}
	}
	c.Nodes = kept
	slices.Sort(c.Missing)
}

// endPass closes the replicas, and returns the nodes of those that were read without leaving out a part.
func (r *replicaReader) endPass() []string {
	read := slices.DeleteFunc(slices.Collect(maps.Keys(r.sources)), func(node string) bool { return r.skipped[node] })
	r.close()
	r.skipped = nil
	return read
}

// confirm compares the differing part again before a node is reported, and notes in out the differences that last. A node that
// cannot be read again becomes missing.
func (r *replicaReader) confirm(ctx context.Context, found map[finding][]uint64, out *Comparison) error {
	var unexplained map[finding]bool // none without a confirmation, because healthy replicas of a busy stream differ in a single pass
	var read []string
	period, isConfirmed := stallTimeout, false
	for begun := time.Now(); time.Since(begun) < period; {
		from, to := findingRange(found)
		r.refreshLagging(ctx)
		r.unexplained = nil
		again, err := r.readPass(ctx, from, to)
		read = r.endPass()
		if err != nil {
			return err
		}
		if len(read) >= len(out.Nodes) { // fewer replicas cannot show which one is wrong
			found = commonFindings(found, again)
			unexplained = r.unexplained
			period, isConfirmed = confirmPeriod, true
		}
		if len(found) == 0 {
			break
		}
		if err := stream.Pause(ctx, 2*retryInterval); err != nil {
			return r.unavailable(err)
		}
	}
	if !isConfirmed {
		out.keepNodes(read)
	}
	out.Differences = toDifferences(r.name, found, unexplained)
	out.differing.from, out.differing.to = findingRange(found)
	return nil
}

// ReadLastPerSubject calls each with the newest message of every subject that matches filter, in
// stream order, from any replica that has it. If somebody writes meanwhile, an older
// message of the same subject may come first. It reports no differences. Its
// errors are those of Read.
func ReadLastPerSubject(ctx context.Context, nc *nats.Conn, name, filter string, each func(stream.Message) error) error {
	return collect(ctx, &replicaReader{nc: nc, name: name, filter: filter, callback: each}, 1, 0)
}

// ReadRange calls each for the messages with sequence numbers in [from, to], oldest first. It takes each message from any
// replica that has it. It reports no differences. Its errors are those of Read.
func ReadRange(ctx context.Context, nc *nats.Conn, name string, from, to uint64, each func(stream.Message) error) error {
	return collect(ctx, &replicaReader{nc: nc, name: name, callback: each}, from, to)
}

// Last returns the newest message whose subject matches filter, from any replica, or nil if there is none. Use it to
// double-check a "not found" response from a single replica, even the leader. If there really is no message, this costs
// only one more request, because the leader counts each subject's messages in memory, including those lost from its disk.
// Errors have the code bus.Unavailable.
func Last(ctx context.Context, nc *nats.Conn, name, filter string) (*stream.Message, error) {
	unread := func(err error) error {
		return bus.E(bus.Unavailable, "stream %s cannot be read: %w", name, err).WithHint("unibusctl cluster status")
	}
	js := stream.JetStream(nc)
	s, err := js.Stream(ctx, name)
	if err != nil {
		return nil, unread(err)
	}
	info, err := s.Info(ctx, jetstream.WithSubjectFilter(filter))
	if err != nil || len(info.State.Subjects) == 0 {
		if err != nil {
			err = unread(err)
		}
		return nil, err
	}
	var out *stream.Message
	err = ReadLastPerSubject(ctx, nc, name, filter, func(m stream.Message) error { out = &m; return nil })
	if err == nil && out == nil {
		err = unread(errors.New("the leader counts a message that no node can read"))
	}
	return out, err
}

// ReadLeaderless calls each for the messages of a stream that has no leader, merging the replicas. last maps each
// responding node to its newest sequence number. Differences between replicas are not reported.
func ReadLeaderless(ctx context.Context, nc *nats.Conn, name string, last map[string]uint64, each func(stream.Message) error) error {
	r := &replicaReader{nc: nc, name: name, callback: each, startedAt: time.Now(), leaderless: true}
	r.nodes = slices.SortedFunc(maps.Keys(last), func(a, b string) int { return cmp.Compare(last[b], last[a]) })
	r.lastSeq = last[r.nodes[0]]
	return collect(ctx, r, 1, 0)
}

func collect(ctx context.Context, r *replicaReader, from, to uint64) error {
	defer r.close()
	if err := r.loadStreamInfo(ctx); err != nil {
		return err
	}
	_, err := r.readAll(ctx, from, to)
	return err
}

// replicaReader is the state of one read across all replicas of a stream: a call of Read, ReadLastPerSubject or ReadRange.
type replicaReader struct {
	nc       *nats.Conn
	name     string
	filter   string // read only the newest message of each matching subject; "": read everything
	callback func(stream.Message) error

	mayPull    bool // the login may use pull consumers
	onProgress func(messages int)

	compareAll bool // all replicas are compared, so a failed one is reopened
	leaderless bool
	nodes      []string      // running nodes with a replica: the leader first, or without a leader the one with the newest message
	offline    []string      // nodes with a replica that are offline
	lastSeq    uint64        // the leader's newest sequence at the start
	startedAt  time.Time     // time of the start, by the leader's clock
	askedAt    time.Time     // the same, by the local clock
	maxAge     time.Duration // of the stream's messages; 0: they do not expire
	lagging    []string      // nodes that the leader has reported as not current in each of its responses

	consumerLimits jetstream.StreamConsumerLimits
	sharesPayloads bool // only one replica sends the payloads

	unexplained map[finding]bool // the findings that lag does not explain
	hasSeenLive bool             // a message that has not expired was read

	sources                       map[string]*replicaSource // open replicas by node
	skipped                       map[string]bool           // nodes whose replica was not open when a message was merged
	reopened                      int                       // number of times that failed replicas were reopened since the last message
	firstReopenedAt               time.Time                 // time of the first of them
	messages, firstSeq, newestSeq uint64                    // statistics of the messages passed to the callback
	gaps                          [][2]uint64
}

func (r *replicaReader) unavailable(err error) error {
	return bus.E(bus.Unavailable, "stream %s cannot be read: %w", r.name, err).WithHint("unibusctl cluster status")
}

// loadStreamInfo fetches the stream's last sequence and replica nodes from its leader. It retries until the leader has an
// online, current follower, because an isolated leader cannot be trusted.
func (r *replicaReader) loadStreamInfo(ctx context.Context) error {
	if r.leaderless {
		return nil
	}
	js := stream.JetStream(r.nc)
	for deadline := time.Now().Add(stallTimeout); ; {
		actx, cancel := context.WithTimeout(ctx, stream.APITimeout)
		s, err := stream.Find(actx, js, r.name)
		cancel()
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return bus.E(bus.NotFound, "stream %s does not exist: %w", r.name, err)
		}
		if err == nil {
			info := s.CachedInfo()
			r.nodes = nil
			r.offline = nil
			r.lastSeq = info.State.LastSeq
			r.startedAt = info.TimeStamp
			r.askedAt = time.Now()
			r.maxAge = info.Config.MaxAge
			r.consumerLimits = info.Config.ConsumerLimits
			if c := info.Cluster; c != nil && c.Leader != "" {
				r.lagging = laggingNodes(c)
				r.nodes = []string{c.Leader}
				follows := len(c.Replicas) == 0
				for _, p := range c.Replicas {
					follows = follows || (p.Current && !p.Offline)
					if p.Offline {
						r.offline = append(r.offline, p.Name)
					} else {
						r.nodes = append(r.nodes, p.Name)
					}
				}
				if follows {
					return nil
				}
			}
			err = errors.New("its leader reaches no other replica")
		}
		if time.Now().After(deadline) || r.nc.IsClosed() {
			return r.unavailable(err)
		}
		if ended := stream.Pause(ctx, retryInterval); ended != nil {
			return r.unavailable(fmt.Errorf("%w: %w", err, ended))
		}
	}
}

// peekNextMessage reads the replica's next message into src.head, unless one is already there. It sets src.done at the end of the
// replica, or beyond the sequence to if that is not 0.
func (r *replicaReader) peekNextMessage(src *replicaSource, to uint64) error {
	if src.hasHead || src.done {
		return nil
	}
	// The message with the newest sequence may have been removed. The leader knows:
	// its replica ends with the newest existing message.
	if src.head.Pending == 0 && src.node == r.nodes[0] {
		r.lastSeq = min(r.lastSeq, src.head.Sequence)
	}
	atEnd := src.head.Pending == 0 && src.head.Sequence >= r.lastSeq
	atLimit := to > 0 && src.head.Sequence >= to
	if atEnd || atLimit {
		src.done = true
		return nil
	}
	m, err, ok := src.next()
	switch {
	case errors.Is(err, errIdle) || !ok:
		src.done = true
		return nil
	case err != nil:
		return err
	}
	// Some message may be newer than the leader's newest one. If it was stored before
	// the leader was asked, the leader has lost it, so it counts. If it was stored
	// later, it does not count, except if only the newest message of each subject is
	// read: then it stands for the message that it replaced.
	storedLater := r.filter == "" && m.Sequence > r.lastSeq && m.At.After(r.startedAt)
	beyondLimit := to > 0 && m.Sequence > to
	src.done = storedLater || beyondLimit
	src.head = m
	src.hasHead = !src.done
	return nil
}

// finding is one kind of difference between replicas. node and holder are those of Difference.
type finding struct{ node, holder, description string }

// maxLeaderRetries is how many successive leader failures one read tolerates.
const maxLeaderRetries = 3

// readAll reads to the end of the stream. Only the leader is sure to have the most recently acknowledged messages. If it
// fails before any replica has delivered the newest message, the read continues with the next leader.
func (r *replicaReader) readAll(ctx context.Context, from, to uint64) (map[finding][]uint64, error) {
	found := map[finding][]uint64{}
	for try := 0; ; try++ {
		more, err := r.readPass(ctx, from, to)
		for f, seqs := range more {
			found[f] = append(found[f], seqs...)
		}
		last := r.lastSeq
		if to > 0 {
			last = min(last, to)
		}
		switch {
		case err != nil || r.sources[r.nodes[0]] != nil || r.newestSeq >= last:
			return found, err
		case try == maxLeaderRetries:
			return found, r.unavailable(fmt.Errorf("node %s has the newest message and does not answer", r.nodes[0]))
		}
		r.close()
		from = max(from, r.newestSeq+1)
		if r.filter != "" {
			from = 1
		}
		if err := r.loadStreamInfo(ctx); err != nil {
			return found, err
		}
	}
}

// readPass merges the messages with sequences in [from, to] from all replicas, and passes them to the callback. A to of 0
// means the end of the stream. It returns each difference found, with the first sequences that it affects.
func (r *replicaReader) readPass(ctx context.Context, from, to uint64) (map[finding][]uint64, error) {
	found := map[finding][]uint64{}
	r.sources = map[string]*replicaSource{}
	if err := r.openSources(ctx, from); err != nil {
		return nil, err
	}
	for {
		next, err := r.nextSeq(ctx, from, to)
		if err != nil || next == 0 {
			return found, err
		}
		if r.sharesPayloads && !r.sharePayload(next) {
			r.sharesPayloads = false
			r.close()
			r.sources = map[string]*replicaSource{}
			if err := r.openSources(ctx, from); err != nil {
				return found, err
			}
			continue
		}
		r.markSkipped(r.nodes)
		r.markSkipped(r.offline)
		m := r.mergeAt(next, found)
		if r.callback != nil {
			if err := r.callback(m); err != nil {
				return nil, err
			}
		}
		r.countMessage(m)
		r.reopened = 0
		from = next + 1
	}
}

// markSkipped notes those of nodes whose replica is not open. If it is opened later, it still has not been compared in full.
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

// nextSeq returns the lowest unread sequence number on any replica, or 0 if all are exhausted. A replica that fails or
// stalls is dropped. It is reopened if all replicas must be compared, or if fewer than two remain.
func (r *replicaReader) nextSeq(ctx context.Context, from, to uint64) (uint64, error) {
	for {
		low := uint64(0)
		broken := error(nil)
		for _, node := range r.nodes {
			if r.sources[node] == nil {
				continue
			}
			if src, err := r.peekOrDrop(ctx, node, from, to); err != nil {
				broken = err
			} else if src.hasHead && (low == 0 || src.head.Sequence < low) {
				low = src.head.Sequence
			}
		}
		switch {
		case broken == nil:
			return low, nil
		case ctx.Err() != nil:
			return 0, r.unavailable(ctx.Err())
		case r.nc.IsClosed():
			return 0, r.unavailable(nats.ErrConnectionClosed)
		case r.reopened > 0 && len(r.sources) < 2 && time.Since(r.firstReopenedAt) > reopenTimeout:
			return 0, r.unavailable(fmt.Errorf("no progress at sequence %d: %w", from, broken))
		case len(r.sources) < 2, r.compareAll && r.reopened < maxLeaderRetries:
			if r.reopened++; r.reopened == 1 {
				r.firstReopenedAt = time.Now()
			}
			if err := r.openSources(ctx, from); err != nil {
				return 0, fmt.Errorf("%w; before that: %w", err, broken)
			}
		}
	}
}

// peekOrDrop calls peekNextMessage for the open replica of a node, and closes the replica if that fails.
func (r *replicaReader) peekOrDrop(ctx context.Context, node string, from, to uint64) (*replicaSource, error) {
	for {
		src := r.sources[node]
		err := r.peekNextMessage(src, to)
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
	if r.compareAll && r.hasSeenLive && seq > r.newestSeq+1 && len(r.gaps) < maxGaps {
		r.gaps = append(r.gaps, [2]uint64{r.newestSeq + 1, seq - 1})
	}
}

func (r *replicaReader) countMessage(m stream.Message) {
	r.addGapBefore(m.Sequence)
	r.hasSeenLive = r.hasSeenLive || !r.isPastRetention(m)
	if r.messages++; r.messages == 1 {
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

// mergeAt compares the replicas' messages at sequence seq, and returns the version that most of them have. It records
// differences in found.
func (r *replicaReader) mergeAt(seq uint64, found map[finding][]uint64) stream.Message {
	var has, lacks []*replicaSource
	for _, node := range slices.Sorted(maps.Keys(r.sources)) {
		if src := r.sources[node]; src.isAt(seq) {
			src.hasHead = false
			has = append(has, src)
		} else {
			lacks = append(lacks, src)
		}
	}
	note := func(f finding, isLag bool) {
		if len(found[f]) < maxSequences {
			found[f] = append(found[f], seq)
		}
		if !isLag {
			r.markUnexplained(f)
		}
	}
	switch {
	case len(lacks) == 0 || r.isPastTTL(has[0].head) || r.isPastRetention(has[0].head):
	case len(has) <= len(lacks) && strings.HasPrefix(has[0].head.Subject, barrierSubjectPrefix):
	case len(has) > len(lacks):
		note(finding{node: lacks[0].node, description: lacks[0].node + " lacks messages that the others hold"}, r.isExplainedByLag(seq, has, lacks))
	case len(has) < len(lacks): // this may be the last copy, so its node must not be refilled
		what := lacks[0].node + " and " + lacks[1].node + " lack messages that " + has[0].node + " holds"
		note(finding{holder: has[0].node, description: what}, r.isExplainedByLag(seq, has, lacks))
	default:
		what := lacks[0].node + " lacks messages that " + has[0].node + " holds"
		note(finding{holder: has[0].node, description: what}, r.isExplainedByLag(seq, has, lacks))
	}
	best := has[0]
	most := 0
	for _, src := range has {
		agree := 0
		for _, o := range has {
			if sameMessage(src.head, o.head) {
				agree++
			}
		}
		if agree > most {
			best, most = src, agree
		}
	}
	if most < len(has) {
		for _, src := range has {
			switch {
			case most == 1:
				note(finding{description: "no two nodes hold the same message"}, false)
			case !sameMessage(src.head, best.head):
				note(finding{node: src.node, description: src.node + " holds other messages than the others"}, false)
			}
		}
	}
	return best.head
}

func sameMessage(a, b stream.Message) bool {
	return a.Subject == b.Subject && a.At.Equal(b.At) && bytes.Equal(a.Data, b.Data) &&
		maps.EqualFunc(a.Header, b.Header, func(x, y []string) bool { return slices.Equal(x, y) })
}

// findingRange returns the range that contains all differing sequences.
func findingRange(found map[finding][]uint64) (from, to uint64) {
	for _, seqs := range found {
		if from == 0 || seqs[0] < from {
			from = seqs[0]
		}
		to = max(to, seqs[len(seqs)-1])
	}
	return from, to
}

// firstUnrecorded returns the first sequence from which found may lack differences because of maxSequences, or 0 if it has all.
func firstUnrecorded(found map[finding][]uint64) (first uint64) {
	for _, seqs := range found {
		if len(seqs) < maxSequences {
			continue
		}
		if next := seqs[maxSequences-1] + 1; first == 0 || next < first {
			first = next
		}
	}
	return first
}

// commonFindings returns the differences that a and b have in common.
func commonFindings(a, b map[finding][]uint64) map[finding][]uint64 {
	out := map[finding][]uint64{}
	for f, seqs := range a {
		if left := slices.DeleteFunc(slices.Clone(seqs), func(s uint64) bool {
			_, ok := slices.BinarySearch(b[f], s)
			return !ok
		}); len(left) > 0 {
			out[f] = left
		}
	}
	return out
}

func toDifferences(name string, found map[finding][]uint64, unexplained map[finding]bool) []Difference {
	out := []Difference{}
	for f, seqs := range found {
		number := fmt.Sprint(len(seqs))
		first := fmt.Sprint(seqs[:min(len(seqs), 5)])
		if len(seqs) == maxSequences {
			number += " or more"
		}
		out = append(out, Difference{
			Stream: name, Node: f.node, Holder: f.holder, Lags: !unexplained[f],
			Found: fmt.Sprintf("%s: %s in all, the first at %s", f.description, number, strings.Trim(first, "[]")),
		})
	}
	slices.SortFunc(out, func(a, b Difference) int { return cmp.Compare(a.Found, b.Found) })
	return out
}

package rescue

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// StreamState tells whether a stream accepts writes.
type StreamState string

// The states of a stream. A frozen stream serves reads but accepts no writes. Often its leader hangs after other servers
// were killed, and a restart helps: see NodeToRestart. Otherwise a server bug has stopped all replicas at the same
// position, and only a new stream helps.
const (
	StreamWritable StreamState = "writes"
	StreamFrozen   StreamState = "frozen"
	StreamMissing  StreamState = "missing"
)

// frozenProbeAttempts is how many test writes must fail before a stream is considered frozen. Several are needed, so that
// a leader election is not mistaken for a freeze.
const frozenProbeAttempts = 6

// healthPollInterval is the pause between two looks at a stream whose replicas are catching up.
const healthPollInterval = 250 * time.Millisecond

// StreamNameOf returns the name of a stream of account CTRL. It accepts the full
// name, the name of the bucket, or the last word of that name.
func StreamNameOf(word string) (string, error) {
	names := []string{}
	for _, name := range stream.Names() {
		if word == name || "KV_"+word == name || "KV_UNIBUS_"+word == name || "UNIBUS_"+strings.ToUpper(word) == name {
			return name, nil
		}
		names = append(names, name)
	}
	return "", bus.E(bus.NotFound, "no stream %.70q: choose one of %s", word, strings.Join(names, ", "))
}

// StateOf determines whether a stream is writable, frozen or missing, by attempting writes for at most 15 s. It returns a
// bus.Unavailable error if it cannot tell, because without a quorum every stream looks frozen. It needs the operator's
// (ops) credentials.
func StateOf(ctx context.Context, nc *nats.Conn, name string) (StreamState, error) {
	js := stream.JetStream(nc)
	ictx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	switch _, err := stream.Find(ictx, js, name); {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return StreamMissing, nil
	case bus.CodeOf(err) == bus.Unavailable: // a starting server takes no writes either
		return "", err
	}
	var last error
	for range frozenProbeAttempts {
		next := time.After(stream.WriteTimeout)
		if last = stream.Probe(ctx, nc, name); last == nil {
			return StreamWritable, nil
		}
		if stream.IsFull(last) {
			return "", bus.E(bus.Conflict, "stream %s is full, not frozen: %w", name, last).WithHint("unibusctl --direct cluster check")
		}
		if errors.As(last, new(*jetstream.APIError)) {
			continue
		}
		select { // without a leader the error comes at once, so wait for an election
		case <-next:
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
	// If another stream accepts a write now, the fault is in this stream and not in
	// the cluster.
	for _, other := range stream.Names() {
		if other != name && stream.Probe(ctx, nc, other) == nil {
			return StreamFrozen, nil
		}
	}
	return "", bus.E(bus.Unavailable, "no quorum: neither %s nor any other stream takes a write: %w", name,
		last).WithHint("unibusctl cluster status")
}

// recentRestartWindow is how recently a server must have restarted to count as an attempt to fix a frozen stream.
const recentRestartWindow = time.Hour

// NodeToRestart returns the node whose nats-server must be restarted, as a first remedy, before a frozen (unwritable)
// stream may be deleted. It returns "" if a restart was already tried or cannot help. system is a connection to the system
// account.
func NodeToRestart(ctx context.Context, nc, system *nats.Conn, name string) (string, error) {
	up, err := sys.Uptimes(ctx, system, stream.Replicas)
	if err != nil {
		return "", err
	}
	ictx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := stream.JetStream(nc).Stream(ictx, name)
	if err != nil { // without a leader nobody answers
		return pickNodeToRestart("", up, recentRestartWindow), nil
	}
	info := s.CachedInfo()
	if info.Config.Sealed {
		return "", nil
	}
	leader := ""
	if info.Cluster != nil {
		leader = info.Cluster.Leader
	}
	return pickNodeToRestart(leader, up, min(recentRestartWindow, info.TimeStamp.Sub(info.State.LastTime))), nil
}

// pickNodeToRestart returns a node whose server has been up for at least since: the stream's leader, or any node if there is
// no leader. A server that was started after the last write has already been tried.
func pickNodeToRestart(leader string, up map[string]time.Duration, since time.Duration) string {
	for _, node := range slices.Sorted(maps.Keys(up)) {
		if (leader == "" || node == leader) && up[node] >= since {
			return node
		}
	}
	return ""
}

// SaveStream copies a frozen (unwritable) stream by calling each for every message, oldest first. Each record's key is the
// message's subject. A frozen stream has no leader that knows which messages are committed, and a replica may lack some.
// But every acknowledged message is on two of the three replicas, so any two together are complete. system is a connection
// to the system account.
func SaveStream(ctx context.Context, nc, system *nats.Conn, name string, each func(stream.Record) error) (out stream.Extent, err error) {
	held, err := sys.Replicas(ctx, system, "CTRL", name, stream.Replicas)
	if err != nil {
		return out, err
	}
	if len(held) < 2 {
		return out, bus.E(bus.Unavailable,
			"only %d servers reported on their replica of %s, but two are needed to be sure that the copy is complete", len(held), name).
			WithHint("unibusctl cluster status")
	}
	last := map[string]uint64{}
	for node, state := range held {
		last[node] = state.LastSeq
	}
	err = replica.ReadLeaderless(ctx, nc, name, last, func(m stream.Message) error {
		if out.Messages++; out.Messages == 1 {
			out.FirstSeq = m.Sequence
		}
		out.LastSeq = m.Sequence
		return each(m.Record(""))
	})
	return out, err
}

// DeleteStream deletes a stream after confirming that it is frozen, meaning that it accepts no writes. It refuses to
// delete a writable stream, because a revocation could be written after the stream was copied, and would be lost.
func DeleteStream(ctx context.Context, nc *nats.Conn, name string) error {
	state, err := StateOf(ctx, nc, name)
	if err == nil {
		err = state.Repairable(name)
	}
	if err != nil {
		return err
	}
	return stream.Delete(ctx, nc, name)
}

// Repairable returns nil if s is StreamFrozen. Otherwise it returns an error that explains why the named stream cannot be
// repaired.
func (s StreamState) Repairable(name string) error {
	switch s {
	case StreamFrozen:
		return nil
	case StreamMissing:
		return bus.E(bus.NotFound, "there is no stream %s", name).WithHint("unibusctl cluster repair %s --from FILE", name)
	}
	return bus.E(bus.Conflict, "stream %s is not frozen: it still takes writes, so recreating it could lose data", name).
		WithHint("unibusctl --direct cluster check")
}

// loadPrefix is the subject prefix under which a repair loads messages into a recreated stream. Only the operator (ops)
// may publish there.
const loadPrefix = "unibus.repair."

// EmptyCopy returns an empty Copy, for a lost stream that has no backup. The new stream starts above every revision that
// the old one can have had: its first sequence is the current Unix time in milliseconds, which no stream has reached.
func EmptyCopy(name string, now time.Time) Copy {
	prefix := strings.TrimSuffix(stream.Definition(name).Subjects[0], ">")
	return func(each func(stream.Record) error) error {
		return each(stream.Record{Key: prefix + stream.ProbeKey, Revision: uint64(now.UnixMilli()), At: now, Value: []byte{}})
	}
}

// Copy iterates over a saved copy of a stream, calling each for every record. Every call starts again at the first record.
type Copy func(each func(stream.Record) error) error

// RecreateStream creates a missing stream from a copy, configured for the cluster's storage level. It returns once all
// three replicas have the content, the content has been read back, and the stream accepts writes.
//
// While it is being loaded, the stream has different subjects, so services can neither write to it nor use it. It thus
// becomes visible all at once. For a bucket, RecreateStream keeps the newest record of each key, with revisions higher
// than all old ones. For the audit log, it keeps every message at its old sequence.
//
// RecreateStream replaces an empty stream that a starting service has created meanwhile, and the remains of an interrupted
// repair.
func RecreateStream(ctx context.Context, nc *nats.Conn, name string, from Copy) (stream.Extent, error) {
	keep, first, err := selectMessages(name, from)
	if err != nil {
		return stream.Extent{}, err
	}
	needed := int64(1 << 20) // headroom for new writes
	for _, size := range keep {
		needed += size
	}
	js := stream.JetStream(nc)
	if err := deleteIfEmpty(ctx, js, nc, name); err != nil {
		return stream.Extent{}, err
	}
	level, err := stream.ClusterLevel(ctx, js) // use the settings of the cluster's level, or older nodes could not open the stream
	if err != nil {
		return stream.Extent{}, err
	}
	want := level.Definition(name)
	// An operator may have enlarged this stream, or given its space to another one.
	want.FirstSeq = first
	want.MaxBytes = min(max(want.MaxBytes, needed), stream.SpaceFor(ctx, js, name))
	loading := want
	loading.Subjects = []string{loadPrefix + want.Subjects[0]}
	loading.SubjectTransform = &jetstream.SubjectTransformConfig{Source: loading.Subjects[0], Destination: want.Subjects[0]}
	// The stream begins with one replica. With several, their log keeps each message
	// under the subject to which it was sent. A node that replays this log later no
	// longer has the transform, and would store the message under the wrong subject.
	// A new replica receives the stored subjects.
	loading.Replicas = 1
	if _, err := js.CreateStream(ctx, loading); err != nil {
		return stream.Extent{}, bus.E(bus.Unavailable, "stream %s cannot be created: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}
	sum, out, err := loadMessages(ctx, nc, name, first, keep, from)
	if err != nil {
		return out, bus.E(bus.Unavailable, "can't copy the saved records into stream %s: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}
	loading.Replicas = stream.Replicas
	if _, err := js.UpdateStream(ctx, loading); err != nil {
		return out, bus.E(bus.Unavailable, "the records of stream %s were restored, but its replicas cannot be added: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}
	if err := waitForReplicas(ctx, nc, name); err != nil {
		return out, err
	}
	if _, err := js.UpdateStream(ctx, want); err != nil {
		return out, bus.E(bus.Unavailable, "the records of stream %s were restored, but it can't be reopened for writes: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}
	if err := waitUntilWritable(ctx, nc, name); err != nil {
		return out, err
	}
	return out, verifyStream(ctx, nc, name, out, sum)
}

// selectMessages selects the messages of a copy to keep. It returns their stored sizes by sequence number, and the first
// sequence number of the new stream.
func selectMessages(name string, from Copy) (keep map[uint64]int64, first uint64, err error) {
	newest := map[string]uint64{}
	last := uint64(0)
	keep = map[uint64]int64{}
	prefix := strings.TrimSuffix(stream.Definition(name).Subjects[0], ">")
	ofAudit := name == stream.Audit || name == stream.Access
	err = from(func(r stream.Record) error {
		key, ours := strings.CutPrefix(r.Key, prefix)
		if !ours || r.Revision <= last {
			return bus.E(bus.Invalid, "this is not a copy of %s: sequence %d, subject %.80q", name, r.Revision, r.Key)
		}
		if first == 0 {
			first = r.Revision
		}
		size := int64(len(r.Key) + len(r.Value) + stream.MessageOverhead)
		switch last = r.Revision; {
		case ofAudit:
			keep[r.Revision] = size
		case !strings.HasPrefix(key, stream.BarrierPrefix):
			delete(keep, newest[key])
			newest[key] = r.Revision
			keep[r.Revision] = size
		}
		return nil
	})
	if !ofAudit {
		first = last + 1
	}
	return keep, max(first, 1), err
}

// deleteIfEmpty deletes the named stream if it has no records or is left over from an interrupted repair. It returns a
// bus.Conflict error if the stream has records, and nil if it does not exist.
func deleteIfEmpty(ctx context.Context, js jetstream.JetStream, nc *nats.Conn, name string) error {
	st, err := stream.Find(ctx, js, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	if err != nil {
		return bus.E(bus.Unavailable, "stream %s: %w", name, err)
	}
	if t := st.CachedInfo().Config.SubjectTransform; t != nil && strings.HasPrefix(t.Source, loadPrefix) {
		return stream.Delete(ctx, nc, name)
	}
	subjects, err := stream.Subjects(ctx, nc, name, ">")
	if err != nil {
		return bus.E(bus.Unavailable, "stream %s: %w", name, err)
	}
	prefix := strings.TrimSuffix(stream.Definition(name).Subjects[0], ">")
	for _, subject := range subjects {
		if !strings.HasPrefix(strings.TrimPrefix(subject, prefix), stream.BarrierPrefix) {
			return bus.E(bus.Conflict, "stream %s already exists and holds records, so it won't be replaced with the saved copy", name).
				WithHint("unibusctl --direct cluster check")
		}
	}
	return stream.Delete(ctx, nc, name)
}

// maxPendingAcks is the maximum number of unacknowledged publishes while a repair loads a stream.
const maxPendingAcks = 256

// loadMessages publishes the records of from whose revisions are in keep to the recreated stream, in order. It returns
// their digest and the sequence range that they now occupy.
func loadMessages(
	ctx context.Context, nc *nats.Conn, name string, first uint64, keep map[uint64]int64, from Copy,
) (sum [sha256.Size]byte, out stream.Extent, err error) {
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(maxPendingAcks), jetstream.WithDefaultTimeout(stream.APITimeout))
	if err != nil {
		return sum, out, err
	}
	hash := sha256.New()
	var acks []jetstream.PubAckFuture
	awaitAcks := func(left int) error {
		for len(acks) > left {
			select {
			case ack := <-acks[0].Ok():
				if ack.Sequence != first+out.Messages {
					return fmt.Errorf("record %d was stored at sequence %d: something else is writing to the stream",
						first+out.Messages, ack.Sequence)
				}
				out.Messages++
				acks = acks[1:]
			case err := <-acks[0].Err():
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}
	err = from(func(r stream.Record) error {
		if _, kept := keep[r.Revision]; !kept {
			return nil
		}
		m := nats.NewMsg(loadPrefix + r.Key)
		m.Data = r.Value
		if r.Value == nil {
			m.Header.Set("KV-Operation", "DEL")
		}
		hashRecord(hash, r)
		ack, err := js.PublishMsgAsync(m)
		if err != nil {
			return err
		}
		acks = append(acks, ack)
		return awaitAcks(maxPendingAcks / 2)
	})
	if err == nil {
		err = awaitAcks(0)
	}
	out.FirstSeq = first
	if out.Messages > 0 {
		out.LastSeq = first + out.Messages - 1
	}
	return [sha256.Size]byte(hash.Sum(nil)), out, err
}

func hashRecord(w io.Writer, r stream.Record) {
	fmt.Fprintf(w, "%s %t %d ", r.Key, r.Value == nil, len(r.Value))
	_, _ = w.Write(r.Value) // a hash
}

// verifyStream compares the stored messages with the digest of the published ones.
func verifyStream(ctx context.Context, nc *nats.Conn, name string, want stream.Extent, sum [sha256.Size]byte) error {
	if want.Messages == 0 {
		return nil
	}
	wrong := func(err error) error {
		return bus.E(bus.Internal, "stream %s was created again, but differs from the copy: %w", name,
			err).WithHint("keep the copy; unibusctl --direct cluster check")
	}
	reader, err := stream.Open(ctx, nc, name, "", nats.ConsumerConfig{DeliverPolicy: nats.DeliverAllPolicy})
	if err != nil {
		return wrong(err)
	}
	defer reader.Close()
	hash := sha256.New()
	next := want.FirstSeq
	for m, err := range reader.Messages(ctx) {
		if err != nil {
			return wrong(err)
		}
		if m.Sequence != next {
			return wrong(fmt.Errorf("sequence %d is missing", next))
		}
		hashRecord(hash, m.Record(""))
		if next++; next > want.LastSeq {
			break
		}
	}
	if !bytes.Equal(hash.Sum(nil), sum[:]) {
		return wrong(errors.New("the digests differ"))
	}
	return nil
}

// waitForReplicas waits until three replicas hold the loaded messages.
func waitForReplicas(ctx context.Context, nc *nats.Conn, name string) error {
	for {
		h := stream.HealthOf(ctx, nc, name)
		if h.Replicas == stream.Replicas && h.Leader != "" && h.FollowersCurrent == stream.Replicas-1 && h.MaxLag == 0 {
			return nil
		}
		if stream.Pause(ctx, healthPollInterval) != nil {
			return bus.E(bus.Unavailable,
				"stream %s was restored, but replicating it to three nodes timed out: leader=%s followers_current=%d/%d",
				name, h.Leader, h.FollowersCurrent, stream.Replicas-1).WithHint("unibusctl cluster repair %s --from FILE", name)
		}
	}
}

// waitUntilWritable waits until a new stream has three current replicas and accepts writes.
func waitUntilWritable(ctx context.Context, nc *nats.Conn, name string) error {
	for {
		h := stream.HealthOf(ctx, nc, name)
		if h.Err == nil && h.Leader != "" && h.FollowersCurrent == stream.Replicas-1 && stream.Probe(ctx, nc, name) == nil {
			return nil
		}
		if stream.Pause(ctx, healthPollInterval) != nil {
			return bus.E(bus.Unavailable, "stream %s was created again, but has not settled in time: leader=%s followers_current=%d/%d: %v",
				name, h.Leader, h.FollowersCurrent, stream.Replicas-1, h.Err).WithHint("unibusctl --direct cluster check")
		}
	}
}

// ReplicaResult is the result of RaiseReplicas for one stream.
type ReplicaResult struct {
	Stream           string `json:"stream"`
	Was              int    `json:"was"`
	Replicas         int    `json:"replicas"`
	Leader           string `json:"leader"`
	FollowersCurrent int    `json:"followers_current"`
	Written          bool   `json:"written"` // the stream accepted a write afterwards
}

// RaiseReplicas gives every existing stream three replicas, and returns when all of
// them are current and accept writes. If a stream differs from its definition in any
// other setting, RaiseReplicas returns an error and changes no stream.
func RaiseReplicas(ctx context.Context, nc *nats.Conn, progress func(string)) ([]ReplicaResult, error) {
	js := stream.JetStream(nc)
	out := []ReplicaResult{}
	configs := map[string]jetstream.StreamConfig{}
	for _, name := range stream.Names() {
		st, err := js.Stream(ctx, name)
		if err != nil {
			return nil, bus.E(bus.Unavailable, "stream %s: %w", name, err).WithHint("unibusctl cluster status")
		}
		is := st.CachedInfo().Config
		out = append(out, ReplicaResult{Stream: name, Was: is.Replicas})
		is.Replicas = stream.Replicas
		if err := stream.Check(is); err != nil {
			return nil, err
		}
		configs[name] = is
	}
	for i := range out {
		r := &out[i]
		if r.Was != stream.Replicas {
			progress(fmt.Sprintf("%s: %d replicas become %d", r.Stream, r.Was, stream.Replicas))
			if _, err := js.UpdateStream(ctx, configs[r.Stream]); err != nil {
				return out, bus.E(bus.Unavailable, "stream %s cannot get more replicas: %w", r.Stream,
					err).WithHint("unibusctl cluster wait")
			}
		}
	}
	for i := range out {
		r := &out[i]
		for !r.Written {
			h := stream.HealthOf(ctx, nc, r.Stream)
			r.Replicas = h.Replicas
			r.Leader = h.Leader
			r.FollowersCurrent = h.FollowersCurrent
			if h.Err == nil && h.Leader != "" && h.FollowersCurrent == stream.Replicas-1 {
				r.Written = stream.Probe(ctx, nc, r.Stream) == nil
			}
			if r.Written {
				continue
			}
			if stream.Pause(ctx, healthPollInterval) != nil {
				return out, bus.E(bus.Unavailable, "stream %s: leader=%s followers_current=%d/%d: not confirmed in time",
					r.Stream, h.Leader, h.FollowersCurrent, stream.Replicas-1).
					WithHint("run the command again to confirm that they are all revoked")
			}
		}
	}
	return slices.Clip(out), nil
}

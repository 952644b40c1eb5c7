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
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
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

// healthPollInterval is the pause between two checks of a stream whose replicas are catching up.
const healthPollInterval = 250 * time.Millisecond

// StreamNameOf resolves word to the name of one of unibus's own streams, in the NATS account CTRL. word may be the
// stream's full name, the name of its bucket, or the last word of that name. For example, "users" resolves to
// KV_UNIBUS_users, and "audit" to UNIBUS_AUDIT.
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

	findCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	switch _, err := stream.Find(findCtx, js, name); {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return StreamMissing, nil
	case bus.CodeOf(err) == bus.Unavailable: // a server that is still starting accepts no writes either
		return "", err
	}

	// Try several test writes, so that a leader election isn't mistaken for a freeze.
	var lastErr error
	for range frozenProbeAttempts {
		retryAt := time.After(stream.WriteTimeout)
		if lastErr = stream.Probe(ctx, nc, name); lastErr == nil {
			return StreamWritable, nil
		}
		if stream.IsFull(lastErr) {
			return "", bus.E(bus.Conflict, "stream %s is full, not frozen: %w", name, lastErr).WithHint("unibusctl --direct cluster check")
		}
		if errors.As(lastErr, new(*jetstream.APIError)) {
			continue // the server did respond, so retry immediately
		}

		// Without a leader, the write fails immediately, so allow time for an election.
		select {
		case <-retryAt:
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
	// If another stream accepts a write now, the problem is in this stream and not in the cluster.
	for _, other := range stream.Names() {
		if other != name && stream.Probe(ctx, nc, other) == nil {
			return StreamFrozen, nil
		}
	}
	return "", bus.E(bus.Unavailable, "no quorum: neither %s nor any other stream takes a write: %w", name,
		lastErr).WithHint("unibusctl cluster status")
}

// recentRestartWindow is how recently a server must have restarted to count as an attempt to fix a frozen stream.
const recentRestartWindow = time.Hour

// NodeToRestart returns the node whose nats-server should be restarted to try to fix the named stream, which no longer
// accepts writes. A restart must be tried before such a stream may be deleted. It returns "" if a restart was already
// tried or cannot help. system is a connection to the system account.
//
// The node to restart is the stream's leader, or any node if there is no leader. Its uptime shows whether it was
// already restarted.
func NodeToRestart(ctx context.Context, nc, system *nats.Conn, name string) (string, error) {
	uptimes, err := sys.Uptimes(ctx, system, stream.Replicas)
	if err != nil {
		return "", err
	}

	infoCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := stream.JetStream(nc).Stream(infoCtx, name)
	// The stream has no leader to respond. Pick any node that hasn't been restarted recently.
	if err != nil {
		return pickNodeWithUptime("" /* leader */, uptimes, recentRestartWindow), nil
	}

	info := s.CachedInfo()
	if info.Config.Sealed {
		return "", nil // a sealed stream rejects writes even after a restart
	}

	leader := ""
	if info.Cluster != nil {
		leader = info.Cluster.Leader
	}

	// Pick the leader, unless it was restarted both recently and after the stream's last write. For example, if the
	// last write was 10 minutes ago, an uptime of 5 minutes means that a restart was tried and didn't help. An uptime
	// of 20 minutes means that the stream still worked after that restart, so the node is returned.
	return pickNodeWithUptime(leader, uptimes, min(recentRestartWindow, info.TimeStamp.Sub(info.State.LastTime))), nil
}

// pickNodeWithUptime returns a node whose server has been running for at least minUptime, or "" if there is none. If
// the stream has a leader, only that node qualifies. A server with a shorter uptime counts as already restarted.
func pickNodeWithUptime(leader string, uptimes map[string]time.Duration, minUptime time.Duration) string {
	for _, node := range slices.Sorted(maps.Keys(uptimes)) {
		if (leader == "" || node == leader) && uptimes[node] >= minUptime {
			return node
		}
	}
	return ""
}

// SaveStream copies a frozen (unwritable) stream by calling each for every message, oldest first, and returns the range
// that it copied. Each record's key is the message's subject. system is a connection to the system account.
//
// A frozen stream has no leader that knows which messages are committed, and a replica may be missing some. But every
// acknowledged message is on two of the three replicas, so SaveStream merges the replicas, and needs at least two.
func SaveStream(ctx context.Context, nc, system *nats.Conn, name string, each func(stream.Record) error) (extent stream.Extent, err error) {
	replicas, err := sys.Replicas(ctx, system, "CTRL", name, stream.Replicas)
	if err != nil {
		return extent, err
	}
	if len(replicas) < 2 {
		return extent, bus.E(bus.Unavailable,
			"only %d servers reported on their replica of %s, but two are needed to be sure that the copy is complete", len(replicas), name).
			WithHint("unibusctl cluster status")
	}

	lastSeqByNode := map[string]uint64{}
	for node, state := range replicas {
		lastSeqByNode[node] = state.LastSeq
	}

	err = replica.ReadLeaderless(ctx, nc, name, lastSeqByNode, func(m stream.Message) error {
		extent.Messages++
		if extent.Messages == 1 {
			extent.FirstSeq = m.Sequence
		}
		extent.LastSeq = m.Sequence
		return each(m.Record("" /* no prefix to strip */))
	})
	return extent, err
}

// DeleteStream deletes a stream after confirming that it is frozen, meaning that it accepts no writes. It doesn't
// delete a writable stream, because a revocation could be written after the stream was copied, and would be lost.
func DeleteStream(ctx context.Context, nc *nats.Conn, name string) error {
	state, err := StateOf(ctx, nc, name)
	if err != nil {
		return err
	}
	if err := state.Repairable(name); err != nil {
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

// EmptyCopy returns a Copy without real records, for a lost stream that has no backup. It holds one probe record, whose
// revision is the current Unix time in milliseconds. No stream has reached that sequence, so the new stream starts
// above every revision that the old one can have had.
func EmptyCopy(name string, now time.Time) Copy {
	prefix := strings.TrimSuffix(stream.Definition(name).Subjects[0], ">")
	return func(each func(stream.Record) error) error {
		return each(stream.Record{Key: prefix + stream.ProbeKey, Revision: uint64(now.UnixMilli()), At: now, Value: []byte{}})
	}
}

// Copy iterates over a saved copy of a stream, calling each for every record. Every call starts again at the first record.
type Copy func(each func(stream.Record) error) error

// RecreateStream creates a missing stream from a copy, configured for the cluster's storage format level. It returns
// once all three replicas have the content, the content has been read back, and the stream accepts writes.
//
// While it is being loaded, the stream has different subjects, so services can neither write to it nor use it. It thus
// becomes visible all at once. For a bucket, RecreateStream keeps the newest record of each key, with revisions higher
// than all old ones. For the audit log, it keeps every message at its old sequence.
//
// RecreateStream replaces an empty stream that a starting service has created meanwhile, and the remains of an
// interrupted repair.
func RecreateStream(ctx context.Context, nc *nats.Conn, name string, from Copy) (stream.Extent, error) {
	sizesToKeep, firstSeq, err := selectMessages(name, from)
	if err != nil {
		return stream.Extent{}, err
	}
	neededBytes := int64(1 << 20) // headroom for new writes
	for _, size := range sizesToKeep {
		neededBytes += size
	}

	js := stream.JetStream(nc)
	if err := deleteIfEmpty(ctx, js, nc, name); err != nil {
		return stream.Extent{}, err
	}

	// Use the settings for the cluster's level, or older nodes couldn't open the stream.
	level, err := stream.ClusterLevel(ctx, js)
	if err != nil {
		return stream.Extent{}, err
	}
	finalConfig := level.Definition(name)
	finalConfig.FirstSeq = firstSeq

	// Make room for the copy, as far as space allows. An operator may have enlarged this stream, or given its space to
	// another.
	finalConfig.MaxBytes = min(max(finalConfig.MaxBytes, neededBytes), stream.SpaceFor(ctx, js, name))

	loadConfig := configForLoading(finalConfig)
	if _, err := js.CreateStream(ctx, loadConfig); err != nil {
		return stream.Extent{}, bus.E(bus.Unavailable, "stream %s cannot be created: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}

	digest, extent, err := loadMessages(ctx, nc, name, firstSeq, sizesToKeep, from)
	if err != nil {
		return extent, bus.E(bus.Unavailable, "can't copy the saved records into stream %s: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}

	// Add the other replicas.
	loadConfig.Replicas = stream.Replicas
	if _, err := js.UpdateStream(ctx, loadConfig); err != nil {
		return extent, bus.E(bus.Unavailable, "the records of stream %s were restored, but its replicas cannot be added: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}

	if err := waitForReplicas(ctx, nc, name); err != nil {
		return extent, err
	}

	// Verification would take a later first sequence for tampering. Its other checks notice if old entries are missing.
	if isAuditStream(name) {
		finalConfig.FirstSeq = 0
	}

	// Switch to the real subjects, which makes the stream visible to the services.
	if _, err := js.UpdateStream(ctx, finalConfig); err != nil {
		return extent, bus.E(bus.Unavailable, "the records of stream %s were restored, but it can't be reopened for writes: %w", name,
			err).WithHint("unibusctl cluster repair %s --from FILE", name)
	}

	if err := waitUntilWritable(ctx, nc, name); err != nil {
		return extent, err
	}
	return extent, verifyStream(ctx, nc, name, extent, digest)
}

// configForLoading returns the variant of config with which a recreated stream is filled. It has private subjects,
// which a transform maps to the real ones.
func configForLoading(config jetstream.StreamConfig) jetstream.StreamConfig {
	subject := config.Subjects[0]
	config.Subjects = []string{loadPrefix + subject}
	config.SubjectTransform = &jetstream.SubjectTransformConfig{Source: loadPrefix + subject, Destination: subject}

	// Start with one replica. With several, the Raft log keeps each message under the subject to which it was sent. A
	// node that replays the log later no longer has the transform, and would store the message under the wrong subject.
	// A replica that is added afterwards receives the stored subjects.
	config.Replicas = 1
	return config
}

func isAuditStream(name string) bool { return name == stream.Audit || name == stream.Access }

// selectMessages decides which records of a copy to load into the recreated stream: all of them for an audit stream,
// and the newest of each key for a bucket. It returns their stored sizes by old sequence, and the new stream's first
// sequence. It fails if the copy is out of order or belongs to another stream.
func selectMessages(name string, from Copy) (sizesToKeep map[uint64]int64, firstSeq uint64, err error) {
	newestByKey := map[string]uint64{}
	lastSeq := uint64(0)
	sizesToKeep = map[uint64]int64{}
	prefix := strings.TrimSuffix(stream.Definition(name).Subjects[0], ">")

	err = from(func(r stream.Record) error {
		key, hasPrefix := strings.CutPrefix(r.Key, prefix)
		if !hasPrefix || r.Revision <= lastSeq {
			return bus.E(bus.Invalid, "this is not a copy of %s: sequence %d, subject %.80q", name, r.Revision, r.Key)
		}
		if firstSeq == 0 {
			firstSeq = r.Revision
		}

		size := int64(len(r.Key) + len(r.Value) + stream.MessageOverhead)
		switch lastSeq = r.Revision; {
		case isAuditStream(name):
			sizesToKeep[r.Revision] = size
		case !strings.HasPrefix(key, stream.BarrierPrefix): // barriers are only synchronization markers
			delete(sizesToKeep, newestByKey[key]) // drop the key's previous record
			newestByKey[key] = r.Revision
			sizesToKeep[r.Revision] = size
		}
		return nil
	})

	// A bucket's records get new revisions, above all the old ones.
	if !isAuditStream(name) {
		firstSeq = lastSeq + 1
	}
	return sizesToKeep, max(firstSeq, 1), err
}

// deleteIfEmpty deletes the named stream if it has no records or is left over from an interrupted repair. It returns a
// bus.Conflict error if the stream has records, and nil if it does not exist.
func deleteIfEmpty(ctx context.Context, js jetstream.JetStream, nc *nats.Conn, name string) error {
	existing, err := stream.Find(ctx, js, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	if err != nil {
		return bus.E(bus.Unavailable, "stream %s: %w", name, err)
	}

	// A repair loads a stream through private subjects that start with loadPrefix, and a transform maps them to the
	// real ones. A stream that still has that transform is left over from an interrupted repair.
	if transform := existing.CachedInfo().Config.SubjectTransform; transform != nil && strings.HasPrefix(transform.Source, loadPrefix) {
		return stream.Delete(ctx, nc, name)
	}

	// Barriers (synchronization markers) don't count as records.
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

// loadMessages publishes the records of from whose revisions are in keep to the recreated stream, in order, starting at
// sequence firstSeq. It returns their digest and the sequence range that they now occupy. It fails if anything else
// writes to the stream meanwhile.
func loadMessages(
	ctx context.Context, nc *nats.Conn, name string, firstSeq uint64, keep map[uint64]int64, from Copy,
) (digest [sha256.Size]byte, extent stream.Extent, err error) {
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(maxPendingAcks), jetstream.WithDefaultTimeout(stream.APITimeout))
	if err != nil {
		return digest, extent, err
	}

	hash := sha256.New()
	var pendingAcks []jetstream.PubAckFuture

	// awaitAcks waits until at most maxPending publishes are unacknowledged, and checks each one's sequence.
	awaitAcks := func(maxPending int) error {
		for len(pendingAcks) > maxPending {
			select {
			case ack := <-pendingAcks[0].Ok():
				if ack.Sequence != firstSeq+extent.Messages {
					return fmt.Errorf("record %d was stored at sequence %d: something else is writing to the stream",
						firstSeq+extent.Messages, ack.Sequence)
				}
				extent.Messages++
				pendingAcks = pendingAcks[1:]
			case err := <-pendingAcks[0].Err():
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

		m := nats.NewMsg(loadPrefix + r.Key) // the stream's subject transform removes the prefix
		m.Data = r.Value
		if r.Value == nil {
			m.Header.Set("KV-Operation", "DEL")
		}
		hashRecord(hash, r)
		ack, err := js.PublishMsgAsync(m)
		if err != nil {
			return err
		}
		pendingAcks = append(pendingAcks, ack)
		return awaitAcks(maxPendingAcks / 2)
	})
	if err == nil {
		err = awaitAcks(0)
	}

	extent.FirstSeq = firstSeq
	if extent.Messages > 0 {
		extent.LastSeq = firstSeq + extent.Messages - 1
	}
	return [sha256.Size]byte(hash.Sum(nil)), extent, err
}

// hashRecord writes r's key and value to the hash w, in an unambiguous form that ignores the revision.
func hashRecord(w io.Writer, r stream.Record) {
	fmt.Fprintf(w, "%s %t %d ", r.Key, r.Value == nil, len(r.Value))
	_, _ = w.Write(r.Value) // writing to a hash can't fail
}

// verifyStream reads the recreated stream back, and returns an error unless the messages in the range want are all
// there and have the given digest.
func verifyStream(ctx context.Context, nc *nats.Conn, name string, want stream.Extent, digest [sha256.Size]byte) error {
	if want.Messages == 0 {
		return nil
	}

	mismatchError := func(err error) error {
		return bus.E(bus.Internal, "stream %s was created again, but differs from the copy: %w", name,
			err).WithHint("keep the copy; unibusctl --direct cluster check")
	}
	reader, err := stream.Open(ctx, nc, name, "" /* any node */, nats.ConsumerConfig{DeliverPolicy: nats.DeliverAllPolicy})
	if err != nil {
		return mismatchError(err)
	}
	defer reader.Close()

	hash := sha256.New()
	nextSeq := want.FirstSeq
	for m, err := range reader.Messages(ctx) {
		if err != nil {
			return mismatchError(err)
		}
		if m.Sequence != nextSeq {
			return mismatchError(fmt.Errorf("sequence %d is missing", nextSeq))
		}
		hashRecord(hash, m.Record("" /* no prefix to strip */))
		nextSeq++
		if nextSeq > want.LastSeq {
			break
		}
	}

	if !bytes.Equal(hash.Sum(nil), digest[:]) {
		return mismatchError(errors.New("the digests differ"))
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
		if tick.Pause(ctx, healthPollInterval) != nil {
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
		if tick.Pause(ctx, healthPollInterval) != nil {
			return bus.E(bus.Unavailable, "stream %s was created again, but has not settled in time: leader=%s followers_current=%d/%d: %v",
				name, h.Leader, h.FollowersCurrent, stream.Replicas-1, h.Err).WithHint("unibusctl --direct cluster check")
		}
	}
}

// ReplicaResult is the result of RaiseReplicas for one stream.
type ReplicaResult struct {
	Stream           string `json:"stream"`
	Was              int    `json:"was" doc:"The previous replica count."`
	Replicas         int    `json:"replicas"`
	Leader           string `json:"leader"`
	FollowersCurrent int    `json:"followers_current" doc:"How many followers are up to date."`
	Written          bool   `json:"written" doc:"True if the stream accepted a test write."`
}

// RaiseReplicas gives each of the control-plane streams (those of account CTRL) three replicas. It returns when all of
// them are current and accept writes. If a stream differs from its definition in any other setting, it returns an error
// and changes no stream. It calls progress with a message for each stream that it changes.
func RaiseReplicas(ctx context.Context, nc *nats.Conn, progress func(string)) ([]ReplicaResult, error) {
	js := stream.JetStream(nc)
	results := []ReplicaResult{}
	configs := map[string]jetstream.StreamConfig{}

	// Check every stream before changing any.
	for _, name := range stream.Names() {
		st, err := js.Stream(ctx, name)
		if err != nil {
			return nil, bus.E(bus.Unavailable, "stream %s: %w", name, err).WithHint("unibusctl cluster status")
		}
		config := st.CachedInfo().Config
		results = append(results, ReplicaResult{Stream: name, Was: config.Replicas})
		config.Replicas = stream.Replicas // check the other settings as if the stream had three replicas already
		if err := stream.Check(config); err != nil {
			return nil, err
		}
		configs[name] = config
	}

	// Update the streams that had (Was) another number of replicas.
	for i := range results {
		result := &results[i]
		if result.Was != stream.Replicas {
			progress(fmt.Sprintf("%s: %d replicas become %d", result.Stream, result.Was, stream.Replicas))
			if _, err := js.UpdateStream(ctx, configs[result.Stream]); err != nil {
				return results, bus.E(bus.Unavailable, "stream %s cannot get more replicas: %w", result.Stream,
					err).WithHint("unibusctl cluster wait")
			}
		}
	}

	for i := range results {
		if err := confirmReplicas(ctx, nc, &results[i]); err != nil {
			return results, err
		}
	}
	return slices.Clip(results), nil
}

// confirmReplicas polls result.Stream until it has a leader, all followers are current, and a test write succeeds. It
// keeps the latest observation in result, and returns a bus.Unavailable error if ctx is done first.
func confirmReplicas(ctx context.Context, nc *nats.Conn, result *ReplicaResult) error {
	for {
		health := stream.HealthOf(ctx, nc, result.Stream)
		result.Replicas = health.Replicas
		result.Leader = health.Leader
		result.FollowersCurrent = health.FollowersCurrent
		if health.Err == nil && health.Leader != "" && health.FollowersCurrent == stream.Replicas-1 {
			result.Written = stream.Probe(ctx, nc, result.Stream) == nil
		}
		if result.Written {
			return nil
		}

		if err := tick.Pause(ctx, healthPollInterval); err != nil {
			return bus.E(bus.Unavailable, "stream %s: leader=%s followers_current=%d/%d: not confirmed in time",
				result.Stream, health.Leader, health.FollowersCurrent, stream.Replicas-1).
				WithHint("run the command again to confirm that the replicas are current")
		}
	}
}

package history

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// Stream returns the JetStream configuration of a durable room's stream, for the given retention and storage format
// level.
//
// It disables rollups, per-message TTLs and purges, because these could delete other messages. Only Erase and the
// cleanup of a job room (a room used as a job queue) delete single messages. It allows direct reads, which may return
// stale data. That is acceptable for messages, but would not be for access decisions.
func Stream(room bus.RoomID, retention bus.Retention, level stream.Level) jetstream.StreamConfig {
	retention = retention.WithDefaults()
	zeroAsUnlimited := func(n int64) int64 {
		if n == 0 {
			return -1
		}
		return n
	}

	config := jetstream.StreamConfig{
		Name: protocol.RoomStream(room), Subjects: []string{protocol.StoreSubscribe(room)},
		Retention: jetstream.LimitsPolicy, Discard: jetstream.DiscardOld, Storage: jetstream.FileStorage, Replicas: stream.Replicas,
		MaxMsgsPerSubject: -1, MaxConsumers: -1, MaxMsgSize: -1,
		MaxBytes: retention.MaxBytes, MaxMsgs: zeroAsUnlimited(retention.MaxMessages), MaxAge: time.Duration(retention.MaxAgeSeconds) * time.Second,
		Duplicates: bus.DuplicateWindow, DenyPurge: true, AllowDirect: true,
		RePublish: &jetstream.RePublish{Source: protocol.StoreSubscribe(room), Destination: protocol.FeedSubscribe(room)},
		Metadata:  streamMetadata(level),
	}

	if retention.State {
		// A state room keeps only the newest message on each subject, and rejects writes when it is full.
		config.MaxMsgsPerSubject = 1
		config.Discard = jetstream.DiscardNew
	}
	if retention.Jobs {
		config = withJobSettings(config)
	}
	return config
}

// Verify checks that got, the actual configuration of a room's stream, matches want. It tolerates the differences that
// Ensure goes on to correct: the retention limits, direct reads, the storage format level (kept in the metadata), and
// an unfinished conversion of the room to a job queue.
func Verify(got, want jetstream.StreamConfig) error {
	if _, err := stream.LevelOf(got); err != nil {
		return err
	}

	// Converting a room to a job queue changes its discard policy from DiscardOld to DiscardNew. During the conversion,
	// got and want disagree. Expect the policy that is right for the stream as it is now.
	switch {
	case isJobStream(got): // the stream is converted, even if want doesn't show that yet
		want.Discard = jetstream.DiscardNew
	case isJobStream(want): // a conversion is wanted, but the stream still has an ordinary room's policy
		want.Discard = jetstream.DiscardOld
	}

	// Copy the settings that may differ, so that stream.Verify ignores them.
	want.Metadata = got.Metadata
	want.MaxBytes = got.MaxBytes
	want.MaxMsgs = got.MaxMsgs
	want.MaxAge = got.MaxAge
	want.AllowDirect = got.AllowDirect
	return stream.Verify(got, want)
}

const ensureTimeout = 5 * time.Second

// ErrLost is wrapped in the error returned when a room's stream, with all its messages, no longer exists.
var ErrLost = errors.New("its stream does not exist any more")

func streamLostError(room bus.RoomID) error {
	return bus.E(bus.Conflict, "room %s has lost its stored messages, and takes no new ones: %w", room, ErrLost).
		WithHint("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty",
			protocol.RoomStream(room))
}

// newRoomGracePeriod is how long a new room may lack a stream before the stream is considered lost. It starts when the
// room is first written to the control-plane state. Rooms without a stream come from unibusctl --direct without the
// membership key, and from restoring only the control-plane state. Any running recorder (the service that stores
// messages) creates their streams within seconds.
const newRoomGracePeriod = 10 * time.Minute

// restoredRecordThreshold is used to recognize rooms restored from a backup. A room was restored if it was first stored
// in this cluster at least this long after its creation time.
const restoredRecordThreshold = 20 * time.Second

// mayCreateStream reports whether a missing stream may be created for room. It returns false if the room has had a
// stream before, because an empty one would hide the loss. firstStoredAt is when the room was first stored in this
// cluster. hasSeenStream reports whether the caller has seen the stream before.
func mayCreateStream(room bus.Room, firstStoredAt, now time.Time, hasSeenStream bool) bool {
	// Begun means that the stream existed before the room's record. That doesn't count if the record is from a backup.
	hadStream := hasSeenStream || (room.Begun && !isRestoredRecord(room, firstStoredAt))
	return !hadStream && now.Sub(firstStoredAt) < newRoomGracePeriod
}

func isRestoredRecord(room bus.Room, firstStoredAt time.Time) bool {
	return firstStoredAt.Sub(room.CreatedAt) >= restoredRecordThreshold
}

// EnsureUnlessLost creates or updates the stream that stores a room's messages, so that it has the limits in retention
// and the storage format level. A new stream's sequence numbers start after those in deleted, the room's deleted
// messages.
//
// If the room once had a stream that is now missing, an empty replacement would hide the loss. EnsureUnlessLost then
// returns an error that wraps ErrLost. hasSeenStream is true if the caller has seen the stream exist before.
func EnsureUnlessLost(
	ctx context.Context, nc *nats.Conn, state access.State, room bus.RoomID, retention bus.Retention, deleted bus.Sequences,
	level stream.Level, hasSeenStream bool,
) error {
	return ensureStream(ctx, nc, room, retention, deleted, level, optionsForRoom(state, room, retention, level, hasSeenStream))
}

// Reconcile is like EnsureUnlessLost, but for background work, which may act on an outdated room record. If the stream
// has a higher limit than retention, Reconcile calls mayLower with the stream's configuration, and lowers the limit only
// if mayLower returns true.
func Reconcile(
	ctx context.Context, nc *nats.Conn, state access.State, room bus.RoomID, retention bus.Retention, deleted bus.Sequences,
	level stream.Level, hasSeenStream bool, mayLower func(current jetstream.StreamConfig) bool,
) error {
	opts := optionsForRoom(state, room, retention, level, hasSeenStream)
	opts.mayLower = mayLower
	return ensureStream(ctx, nc, room, retention, deleted, level, opts)
}

// optionsForRoom decides from a room's record whether its stream may be created, and whether all nodes must confirm the
// limits in retention.
func optionsForRoom(state access.State, room bus.RoomID, retention bus.Retention, level stream.Level, hasSeenStream bool) ensureOptions {
	record, _, exists := state.Room(room)
	firstStoredAt := access.OldestRecordTime(state, room)

	// Find out whether retention has higher limits than the room's record. Stream only builds the two configurations to
	// compare.
	_, raisesLimits := withHigherLimits(Stream(room, record.Retention, level), Stream(room, retention, level))

	return ensureOptions{
		// A room that isn't durable yet has stored no messages, so it has no stream to lose. A durable room may get a
		// stream only if there is no sign of an earlier one, and the room is new to this cluster, judging by the age of
		// its oldest record.
		mayCreate: !record.Durable || mayCreateStream(record, firstStoredAt, state.Now, hasSeenStream),
		// Even a room that isn't durable in the backup may have stored messages since.
		isRestored: exists && isRestoredRecord(record, firstStoredAt), now: state.Now,
		// All nodes must confirm higher limits, even if the stream already has them. An earlier attempt may have set
		// them while a node was offline.
		mustConfirm: record.Durable && raisesLimits,
	}
}

// RecreateEmpty creates an empty stream for a room whose stream was lost, after an operator has accepted the loss.
// The new stream starts at a sequence number that the old one cannot have reached. now is the time by a server's clock.
// RecreateEmpty returns a bus.Conflict error if the stream exists.
func RecreateEmpty(ctx context.Context, nc *nats.Conn, room bus.Room, level stream.Level, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	switch _, err := findStream(ctx, nc, room.ID); {
	case err == nil:
		return bus.E(bus.Conflict, "room %s already has a stream, which stays as it is", room.ID).WithHint("unibusctl room history %s", room.ID)
	case !errors.Is(err, jetstream.ErrStreamNotFound):
		return wrapStreamError(room.ID, err)
	}

	want := Stream(room.ID, room.Retention, level)
	want.FirstSeq = unusedSequence(now, room.Hidden.Last())
	if _, err := stream.JetStream(nc).CreateStream(ctx, want); err != nil {
		return wrapStreamError(room.ID, err)
	}
	return nil
}

// Ensure creates or updates the stream of a durable room. It applies the retention limits, and upgrades the other
// settings if they are from a storage format older than level. If the room may have lost its stream, call
// EnsureUnlessLost instead.
//
// deleted lists the room's deleted messages. A new stream starts after them, because a new message that reused one of
// their numbers would be treated as deleted. nc must be connected to the account BUS.
//
// Ensure returns a bus.Conflict error if the account has no space left, or if the existing stream is not configured as
// a room's stream. Any other failure is a bus.Unavailable error. It wraps ErrLimitsWait if a node could miss higher
// limits.
func Ensure(ctx context.Context, nc *nats.Conn, room bus.RoomID, retention bus.Retention, deleted bus.Sequences, level stream.Level) error {
	return ensureStream(ctx, nc, room, retention, deleted, level, ensureOptions{mayCreate: true})
}

type ensureOptions struct {
	mayCreate bool // a missing stream is created, instead of being reported as lost
	// mustConfirm makes all nodes confirm the limits even if the stream already has them. An earlier attempt may have
	// set them while a node was offline.
	mustConfirm bool
	mayLower    func(current jetstream.StreamConfig) bool // see Reconcile; nil: limits are always lowered

	isRestored bool      // the room is from a backup, so it may have had another stream
	now        time.Time // needed only with isRestored
}

// ensureStream finds or creates a room's stream, and brings it up to date with retention and the storage format level.
// That takes up to two updates: one that raises limits, and one for everything else.
//
// deleted lists the room's individually deleted messages. A new stream's sequence numbers start after them, so that no
// number is reused.
func ensureStream(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, retention bus.Retention, deleted bus.Sequences, level stream.Level, opts ensureOptions,
) error {
	js := stream.JetStream(nc)
	requestCtx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	// Find or create the stream, and check that it is configured as a room's stream.
	want := Stream(room, retention, level)
	want.FirstSeq = opts.firstSequence(deleted, level)
	s, err := findOrCreateStream(requestCtx, nc, room, want, opts.mayCreate)
	if err != nil {
		return err
	}

	current := s.CachedInfo().Config
	if err := Verify(current, want); err != nil {
		return err
	}

	// The caller's information may be outdated, so correct want in three ways. First, never downgrade the stream's level.
	streamLevel, _ := stream.LevelOf(current) // Verify has already checked for an error
	if streamLevel > level {
		want = Stream(room, retention, streamLevel)
	}

	// Second, never make a job queue or a state room (the latest value of each key) drop messages. A job queue stays
	// one, and neither kind gets a lower size limit.
	want = adjustToKeepMessages(want, current)

	// Third, keep the stream's higher limits if opts.mayLower doesn't allow lowering them.
	if kept, isHigher := mergeLimits(want, current); isHigher && opts.mayLower != nil && !opts.mayLower(current) {
		want = kept
	}

	// First update: raise any limits that are too low. All nodes must confirm this, because a node that missed it would
	// drop messages by the old limits.
	if raised, isRaised := withHigherLimits(current, want); isRaised || opts.mustConfirm {
		if err := raiseLimits(ctx, js, room, s, raised); err != nil {
			return err
		}
		current = raised
	}

	// Second update: apply everything else, such as lower limits or a newer level. Skip it if nothing differs.
	limitsMatch := current.MaxBytes == want.MaxBytes && current.MaxMsgs == want.MaxMsgs && current.MaxAge == want.MaxAge && current.Discard == want.Discard
	if streamLevel >= level && limitsMatch && current.AllowDirect == want.AllowDirect {
		return nil
	}

	want.FirstSeq = current.FirstSeq // an update must not move the beginning of the stream
	if skipped := current.Metadata[stream.SkippedKey]; skipped != "" {
		want.Metadata[stream.SkippedKey] = skipped
	}

	// This metadata entry tells at which level the stream was created. An old stream has none, and an update must not
	// give it one.
	if current.Metadata[createdAtLevelKey] == "" {
		delete(want.Metadata, createdAtLevelKey)
	}

	requestCtx, cancel = context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	if _, err := js.UpdateStream(requestCtx, want); err != nil {
		return wrapStreamError(room, err)
	}
	return nil
}

// findOrCreateStream returns the stream of room. It creates a missing one from config if mayCreate is set, and otherwise
// reports it as lost.
func findOrCreateStream(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, config jetstream.StreamConfig, mayCreate bool,
) (jetstream.Stream, error) {
	js := stream.JetStream(nc)
	s, err := resendIfUnanswered(ctx, func(ctx context.Context) (jetstream.Stream, error) {
		s, err := js.Stream(ctx, config.Name)
		switch {
		case !errors.Is(err, jetstream.ErrStreamNotFound):
			return s, err
		case mayCreate:
			return js.CreateStream(ctx, config)
		default:
			// Check again with findStream, which reports a missing stream only if that is certain.
			return findStream(ctx, nc, room)
		}
	})

	if errors.Is(err, jetstream.ErrStreamNotFound) && !mayCreate {
		return nil, streamLostError(room)
	}
	if err != nil {
		return nil, wrapStreamError(room, err)
	}
	return s, nil
}

// adjustToKeepMessages returns want, adjusted so that applying it can't make a state room or a job room drop messages.
// got is the stream's current configuration. This is needed because a service with an outdated room record may still
// ask for the room's earlier limits.
func adjustToKeepMessages(want, got jetstream.StreamConfig) jetstream.StreamConfig {
	// A stream that has become a job queue stays one.
	if isJobStream(got) {
		want = withJobSettings(want)
	}

	// Only state rooms and job rooms use DiscardNew. Their size limit must not shrink.
	if want.Discard == jetstream.DiscardNew {
		want.MaxBytes = max(want.MaxBytes, got.MaxBytes)
	}
	return want
}

func findStream(ctx context.Context, nc *nats.Conn, room bus.RoomID) (jetstream.Stream, error) {
	return stream.Find(ctx, stream.JetStream(nc), protocol.RoomStream(room))
}

// InitialSequence returns the sequence number at which a room's stream started. If the stream certainly does not exist,
// the error wraps ErrLost. Any other failure is a bus.Unavailable error.
func InitialSequence(ctx context.Context, nc *nats.Conn, room bus.RoomID) (uint64, error) {
	s, err := findStream(ctx, nc, room)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return 0, streamLostError(room)
	}
	if err != nil {
		return 0, bus.E(bus.Unavailable, "the stream of room %s: %w", room, err).WithHint("unibusctl cluster status")
	}
	return max(1, s.CachedInfo().Config.FirstSeq), nil
}

// noSpaceCodes lists the error codes of nats-server for an account or a server without space.
var noSpaceCodes = []jetstream.ErrorCode{
	10002, // resource limits exceeded for account
	10023, // insufficient resources
	10026, // maximum number of streams reached
	10028, // memory of the account
	10047, // insufficient storage resources available
}

// wrapStreamError converts a JetStream error about a room's stream to a bus.Conflict error if space has run out, and to
// a bus.Unavailable error otherwise.
func wrapStreamError(room bus.RoomID, err error) error {
	var apiErr *jetstream.APIError
	if errors.As(err, &apiErr) && slices.Contains(noSpaceCodes, apiErr.ErrorCode) {
		return bus.E(bus.Conflict, "there is no space for the messages of room %s: %s", room, strings.ToLower(apiErr.Description)).
			WithHint("archive an unused durable room, reduce a room's retention, or ask an operator to raise STORAGE_GB in nodes.env")
	}
	return bus.E(bus.Unavailable, "the stream of room %s cannot be created now: %w", room, err).WithHint("unibusctl cluster status")
}

// DropEmpty deletes a room's stream if the stream is empty. It is safe to call while services are writing to the
// stream. If the stream contains a message, DropEmpty keeps it and returns a bus.Conflict error. If DropEmpty is
// interrupted, the room accepts no messages until it is called again.
func DropEmpty(ctx context.Context, nc *nats.Conn, room bus.RoomID) error {
	js := stream.JetStream(nc)
	requestCtx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	s, err := findStream(requestCtx, nc, room)
	if err != nil {
		return wrapStreamError(room, err)
	}
	// First move the stream to another subject, so that it accepts no more messages from the services.
	config := s.CachedInfo().Config
	state := s.CachedInfo().State
	closedSubject := "store." + string(room) + "._closed.x" // a subject that services may publish on, but with no user's key
	config.Subjects = []string{closedSubject}
	if _, err := js.UpdateStream(requestCtx, config); err != nil {
		return wrapStreamError(room, err)
	}

	// Send a write that must fail, because the error contains the stream's last sequence number. The leader handles
	// messages in order, so that number counts everything that services sent before.
	_, err = js.Publish(requestCtx, closedSubject, nil, jetstream.WithExpectLastSequence(math.MaxInt64))
	lastSeq, gotLastSeq := stream.LastSequence(err)
	if gotLastSeq && lastSeq == state.LastSeq && state.Msgs == 0 {
		return Drop(ctx, nc, room)
	}

	// The stream isn't empty, or its state is unknown. Move it back to its subject, even if ctx is canceled.
	config.Subjects = []string{protocol.StoreSubscribe(room)}
	reopenCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ensureTimeout)
	defer cancel()
	if _, reopenErr := js.UpdateStream(reopenCtx, config); reopenErr != nil || !gotLastSeq {
		return wrapStreamError(room, cmp.Or(reopenErr, err))
	}
	return bus.E(bus.Conflict, "room %s has received new messages in the meantime, so its stream was left unchanged",
		room).WithHint("repeat the command")
}

// Drop deletes the stream of a room with all its messages. It is safe to repeat.
func Drop(ctx context.Context, nc *nats.Conn, room bus.RoomID) error {
	if err := stream.Delete(ctx, nc, protocol.RoomStream(room)); err != nil {
		return bus.E(bus.Unavailable, "the messages of room %s are not purged yet: %w", room, err).WithHint("repeat the command")
	}
	return nil
}

// Sender returns the key of the user who sent message seq of a room. It returns a bus.NotFound error only if the room
// certainly does not store that message.
func Sender(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (bus.UserKey, error) {
	var sender bus.UserKey
	err := replica.ReadRange(ctx, nc, protocol.RoomStream(room), seq, seq, func(m stream.Message) (err error) {
		var senders bus.Senders
		_, sender, _, err = senders.ParseRoomSubject(m.Subject)
		return err
	})
	if err != nil {
		return sender, err
	}
	if sender == (bus.UserKey{}) { // the callback never ran, so there is no such message
		return sender, bus.E(bus.NotFound, "room %s keeps no message %d", room, seq).WithHint("unibusctl room history %s", room)
	}
	return sender, nil
}

// Erase deletes a message from a room's stream on every node, and makes the servers overwrite its bytes. It returns the
// nodes that have not confirmed the deletion. Those nodes delete the message when they come back, but may leave its
// bytes on disk. The servers' log files may contain the message for a few more minutes. Erase is safe to repeat.
func Erase(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (unconfirmed []string, err error) {
	s, err := deleteMessage(ctx, nc, room, seq)
	if err != nil || s == nil { // s is nil if the room has no stream
		return nil, err
	}

	unconfirmed, known := unconfirmedNodes(ctx, s, time.Now())
	if !known {
		err = bus.E(bus.Unavailable, "message %d of room %s is deleted, and it is not known which nodes have erased it",
			seq, room).WithHint("repeat the command")
	}
	return unconfirmed, err
}

// Remove deletes a message from a room's stream, like Erase, but does not wait for every node to confirm the deletion.
func Remove(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) error {
	_, err := deleteMessage(ctx, nc, room, seq)
	return err
}

// deleteMessage deletes and overwrites message seq in a room's stream, and returns the stream. It returns nil and no
// error if the room has no stream. A message that is already gone is not an error.
func deleteMessage(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (jetstream.Stream, error) {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	s, err := findStream(ctx, nc, room)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, notErasedError(room, seq, err)
	}

	// Another call may already have deleted the message. The server has several error codes for that case, so check
	// whether the message is gone.
	err = s.SecureDeleteMsg(ctx, seq)
	if err != nil && !isMessageGone(ctx, nc, room, seq) {
		return nil, notErasedError(room, seq, err)
	}
	return s, nil
}

// notErasedError returns the error for a message whose bytes couldn't be erased. The message already counts as deleted
// for readers, because the room's record hides it first.
func notErasedError(room bus.RoomID, seq uint64, cause error) error {
	return bus.E(bus.Unavailable, "message %d of room %s is deleted, but not erased yet: %w", seq, room, cause).
		WithHint("repeat the command")
}

// isMessageGone reports whether the leader of a room's stream confirms that it doesn't have message seq. It calls the
// JetStream API itself, because nats.go would use a direct get, which could reach a replica that has not deleted the
// message yet.
func isMessageGone(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) bool {
	reply, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET."+protocol.RoomStream(room), fmt.Appendf(nil, `{"seq":%d}`, seq))
	if err != nil {
		return false
	}

	var response struct {
		Error jetstream.APIError `json:"error"`
	}
	return json.Unmarshal(reply.Data, &response) == nil && response.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound
}

// replicaConfirmTimeout is how long to wait for a stream's replicas to confirm that they are up to date. It is longer
// than two replica heartbeats.
const replicaConfirmTimeout = 2500 * time.Millisecond

// unconfirmedNodes waits for the replicas of s to catch up, and returns the nodes that have not done so in time. A
// replica must also have been active after deletedAt, the time of the change to confirm, because a server that has just
// lost power still looks current for about ten seconds, and online for more than two minutes. known is false if the
// replicas' state could not be read.
func unconfirmedNodes(ctx context.Context, s jetstream.Stream, deletedAt time.Time) (nodes []string, known bool) {
	ctx, cancel := context.WithTimeout(ctx, replicaConfirmTimeout)
	defer cancel()

	for {
		if info, err := s.Info(ctx); err == nil && info.Cluster != nil {
			nodes, known = nil, true
			for _, peer := range info.Cluster.Replicas {
				// peer.Active is how long ago the leader last heard from the replica.
				if peer.Offline || !peer.Current || peer.Lag > 0 || peer.Active > time.Since(deletedAt) {
					nodes = append(nodes, peer.Name)
				}
			}
			if len(nodes) == 0 {
				return nil, true
			}
		}

		if tick.Pause(ctx, pollInterval) != nil {
			return nodes, known
		}
	}
}

// OldestSequence returns the lowest sequence number that any node may still store for a room. It returns 0 if that is
// unknown, or while a replica lags.
func OldestSequence(ctx context.Context, nc *nats.Conn, room bus.RoomID) uint64 {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	s, err := findStream(ctx, nc, room)
	if err != nil {
		return 0
	}

	info := s.CachedInfo()
	if info.Cluster == nil || slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return !p.Current }) {
		return 0
	}
	return info.State.FirstSeq
}

// pollInterval is the time between two checks while waiting for a stream operation to finish.
const pollInterval = 250 * time.Millisecond

// Read passes every message of a durable room to the function each, from the oldest to the newest at the time of the
// call. A record holds the message's stored subject, headers, sequence number and time. If one node has lost a message,
// Read takes it from another node, and the returned comparison reports the loss. Messages that retention removes during
// the call may be missing. Memory use does not depend on the size of the room.
//
// Read returns a bus.NotFound error only if the stream certainly does not exist. An error from the callback is returned
// unchanged. Any other failure is a bus.Unavailable error.
func Read(ctx context.Context, nc *nats.Conn, room bus.RoomID, each func(stream.Record) error) (replica.Comparison, error) {
	comparison, err := replica.Read(ctx, nc, protocol.RoomStream(room), func(m stream.Message) error {
		return each(toRecord(m))
	})
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return comparison, bus.E(bus.NotFound, "room %s has no stream: its messages cannot be read", room).WithHint("unibusctl room show %s", room)
	}
	return comparison, err
}

func toRecord(m stream.Message) stream.Record {
	return stream.Record{Key: m.Subject, Revision: m.Sequence, At: m.At, Value: m.Data, Header: m.Header}
}

// Digest is a hash of a series of messages. It covers their subjects, headers,
// sequence numbers, times and contents.
type Digest struct{ h hash.Hash }

// NewDigest returns the digest of an empty series.
func NewDigest() Digest { return Digest{sha256.New()} }

// Add adds the message r to the digest. The order of the calls matters.
func (d Digest) Add(r stream.Record) {
	header := encodeHeader(r.Header)
	fmt.Fprintf(d.h, "%d %d %s %d %d ", r.Revision, r.At.UnixNano(), r.Key, len(header), len(r.Value))
	_, _ = d.h.Write(header) // writing to a hash never fails
	_, _ = d.h.Write(r.Value)
}

// Sum returns the digest of all messages so far, as 64 hex digits.
func (d Digest) Sum() string { return hex.EncodeToString(d.h.Sum(nil)) }

// encodeHeader encodes h in the NATS wire format, with the names sorted.
func encodeHeader(h nats.Header) []byte {
	if len(h) == 0 {
		return nil
	}

	var b bytes.Buffer
	b.WriteString("NATS/1.0\r\n")
	for _, name := range slices.Sorted(maps.Keys(h)) {
		for _, value := range h[name] {
			b.WriteString(name + ": " + value + "\r\n")
		}
	}
	b.WriteString("\r\n")
	return b.Bytes()
}

// CheckMessage returns a bus.Invalid error if r is not a valid message of the room, or if its sequence number is not
// greater than prevSeq. Restore writes only messages that pass this check. The check is no stricter than the stream
// itself, so every message read from a stream can be restored, even one that unibus would reject.
func CheckMessage(room bus.RoomID, r stream.Record, prevSeq uint64) error {
	topic, isValidSubject := strings.CutPrefix(r.Key, strings.TrimSuffix(protocol.StoreSubscribe(room), ">"))

	// The subject must be in the room, and have no empty tokens, wildcards, spaces or control characters.
	for token := range strings.SplitSeq(topic, ".") {
		isValidSubject = isValidSubject && token != "" && token != "*" && token != ">"
	}
	if !isValidSubject || strings.ContainsFunc(topic, func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return bus.E(bus.Invalid, "%.80q is not a message of room %s", r.Key, room)
	}

	// Revision is the message's sequence number, and Value its payload.
	if r.Revision <= prevSeq || r.Value == nil {
		return bus.E(bus.Invalid, "the messages of room %s are not in order at sequence %d", room, r.Revision)
	}

	for name, values := range r.Header {
		if name == "" || strings.ContainsAny(name+strings.Join(values, ""), "\r\n") {
			return bus.E(bus.Invalid, "message %d of room %s has the invalid header %.80q", r.Revision, room, name)
		}
	}
	return nil
}

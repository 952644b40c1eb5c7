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
	"unibus.internal/bus/access"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

// Stream returns the JetStream configuration of a durable room's stream, for the given retention and storage format
// level. It disables rollups, per-message TTLs and purges, because these could delete other messages. Only Erase
// and the cleanup of a job room delete single messages. It allows direct reads, which may return stale data. That is acceptable for messages, but
// would not be for access decisions.
func Stream(room bus.RoomID, keep bus.Retention, level stream.Level) jetstream.StreamConfig {
	keep = keep.WithDefaults()
	none := func(n int64) int64 {
		if n == 0 {
			return -1
		}
		return n
	}
	config := jetstream.StreamConfig{
		Name: bus.RoomStream(room), Subjects: []string{bus.StoreSubscribe(room)},
		Retention: jetstream.LimitsPolicy, Discard: jetstream.DiscardOld, Storage: jetstream.FileStorage, Replicas: stream.Replicas,
		MaxMsgsPerSubject: -1, MaxConsumers: -1, MaxMsgSize: -1,
		MaxBytes: keep.MaxBytes, MaxMsgs: none(keep.MaxMessages), MaxAge: time.Duration(keep.MaxAgeSeconds) * time.Second,
		Duplicates: bus.DuplicateWindow, DenyPurge: true, AllowDirect: true,
		RePublish: &jetstream.RePublish{Source: bus.StoreSubscribe(room), Destination: bus.FeedSubscribe(room)},
		Metadata:  streamMetadata(level),
	}
	if keep.State {
		config.MaxMsgsPerSubject = 1
		config.Discard = jetstream.DiscardNew
	}
	if keep.Jobs {
		config = forJobs(config)
	}
	return config
}

// Verify checks that the stream configuration got matches want, as stream.Verify does. It ignores differences in the
// retention limits and the storage format level, because Ensure corrects those.
func Verify(got, want jetstream.StreamConfig) error {
	if _, err := stream.LevelOf(got); err != nil {
		return err
	}
	switch { // a room can become a job room, and its stream or its record may show that first
	case isForJobs(got):
		want.Discard = jetstream.DiscardNew
	case isForJobs(want):
		want.Discard = jetstream.DiscardOld
	}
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
			bus.RoomStream(room))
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
// stream before, because an empty one would hide the loss. known is when the room was first stored in this cluster.
// recorded reports whether the caller has seen the stream before.
func mayCreateStream(room bus.Room, known, now time.Time, recorded bool) bool {
	had := recorded || (room.Begun && known.Sub(room.CreatedAt) < restoredRecordThreshold)
	return !had && now.Sub(known) < newRoomGracePeriod
}

// EnsureUnlessLost is like Ensure, but does not recreate a lost stream. If state shows that the room had a stream that
// is now missing, it returns an error that wraps ErrLost. recorded reports whether the caller has seen the stream
// before. It works for both new and existing rooms.
func EnsureUnlessLost(
	ctx context.Context, nc *nats.Conn, state access.State, room bus.RoomID, keep bus.Retention, hidden bus.Sequences,
	level stream.Level, recorded bool,
) error {
	r, _, _ := state.Room(room)
	_, exceedsRecord := withHigherLimits(Stream(room, r.Retention, level), Stream(room, keep, level))
	return ensureStream(ctx, nc, room, keep, hidden, level, ensureOptions{
		mayCreate:   !r.Durable || mayCreateStream(r, access.OldestRecordTime(state, room), state.Now, recorded),
		mustConfirm: r.Durable && exceedsRecord,
	})
}

// RecreateEmpty creates an empty stream for a room whose stream was lost, after an operator has accepted the loss.
// Readers skip sequence numbers that they have already seen, so the new stream starts at the current Unix time in
// milliseconds, a number that the old stream cannot have reached. RecreateEmpty returns a bus.Conflict error if the
// stream exists.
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
	want.FirstSeq = max(uint64(now.UnixMilli()), room.Hidden.Last()+1)
	if _, err := stream.JetStream(nc).CreateStream(ctx, want); err != nil {
		return wrapStreamError(room.ID, err)
	}
	return nil
}

// Ensure creates or updates the stream of a durable room. It sets the retention limits to keep, and upgrades the other
// settings if they are from a storage format older than level. If the room may have lost its stream, call
// EnsureUnlessLost instead.
//
// hidden lists the room's deleted messages. A new stream starts after them, because a new message that reused one of
// their numbers would be treated as deleted. nc must be connected to the account BUS.
//
// Ensure returns a bus.Conflict error if the account has no space left, or if the existing stream is not configured as
// a room's stream. Any other failure is a bus.Unavailable error. It wraps ErrLimitsWait if a node could miss higher limits.
func Ensure(ctx context.Context, nc *nats.Conn, room bus.RoomID, keep bus.Retention, hidden bus.Sequences, level stream.Level) error {
	return ensureStream(ctx, nc, room, keep, hidden, level, ensureOptions{mayCreate: true})
}

type ensureOptions struct {
	mayCreate bool // a missing stream is created, instead of being reported as lost
	// mustConfirm makes all nodes confirm the limits even if the stream already has them. An earlier attempt may have set them while
	// a node was away.
	mustConfirm bool
}

func ensureStream(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, keep bus.Retention, hidden bus.Sequences, level stream.Level, o ensureOptions,
) error {
	js := stream.JetStream(nc)
	limited, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	want := Stream(room, keep, level)
	if hidden != "" {
		want.FirstSeq = hidden.Last() + 1
	}
	s, err := findOrCreateStream(limited, nc, room, want, o.mayCreate)
	if err != nil {
		return err
	}
	got := s.CachedInfo().Config
	if err := Verify(got, want); err != nil {
		return err
	}
	has, _ := stream.LevelOf(got) // Verify has read it
	if has > level {              // this process has not seen the new level yet
		want = Stream(room, keep, has)
	}
	want = keepSparse(want, got)
	if raised, isRaised := withHigherLimits(got, want); isRaised || o.mustConfirm {
		if err := raiseLimits(ctx, js, room, s, raised); err != nil {
			return err
		}
		got = raised
	}
	hasLimits := got.MaxBytes == want.MaxBytes && got.MaxMsgs == want.MaxMsgs && got.MaxAge == want.MaxAge && got.Discard == want.Discard
	if has >= level && hasLimits && got.AllowDirect == want.AllowDirect {
		return nil
	}
	want.FirstSeq = got.FirstSeq // an update must not move the beginning of the stream
	if got.Metadata[originKey] == "" {
		delete(want.Metadata, originKey)
	}
	limited, cancel = context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	if _, err := js.UpdateStream(limited, want); err != nil {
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

// keepSparse returns want without the limits that would make the stream of a state room or a job room drop messages. A service
// that lags may still ask for the limits that the room had before.
func keepSparse(want, got jetstream.StreamConfig) jetstream.StreamConfig {
	if isForJobs(got) {
		want = forJobs(want)
	}
	if want.Discard == jetstream.DiscardNew {
		want.MaxBytes = max(want.MaxBytes, got.MaxBytes)
	}
	return want
}

func findStream(ctx context.Context, nc *nats.Conn, room bus.RoomID) (jetstream.Stream, error) {
	return stream.Find(ctx, stream.JetStream(nc), bus.RoomStream(room))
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

func wrapStreamError(room bus.RoomID, err error) error {
	var api *jetstream.APIError
	if errors.As(err, &api) && slices.Contains(noSpaceCodes, api.ErrorCode) {
		return bus.E(bus.Conflict, "there is no space for the messages of room %s: %s", room, strings.ToLower(api.Description)).
			WithHint("archive an unused durable room, reduce a room's retention, or ask an operator to raise STORAGE_GB in nodes.env")
	}
	return bus.E(bus.Unavailable, "the stream of room %s cannot be created now: %w", room, err).WithHint("unibusctl cluster status")
}

// DropEmpty deletes a room's stream if the stream is empty. It is safe to call while services are writing to the
// stream. If the stream contains a message, DropEmpty keeps it and returns a bus.Conflict error. If DropEmpty is
// interrupted, the room accepts no messages until it is called again.
func DropEmpty(ctx context.Context, nc *nats.Conn, room bus.RoomID) error {
	js := stream.JetStream(nc)
	limited, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	s, err := findStream(limited, nc, room)
	if err != nil {
		return wrapStreamError(room, err)
	}
	// First move the stream to another subject. The leader handles messages in order, so once it has rejected a write
	// on that subject, it has counted everything that services sent before.
	config := s.CachedInfo().Config
	state := s.CachedInfo().State
	closed := "store." + string(room) + "._closed.x" // a subject that services may publish on, but with no user's key
	config.Subjects = []string{closed}
	if _, err := js.UpdateStream(limited, config); err != nil {
		return wrapStreamError(room, err)
	}
	_, err = js.Publish(limited, closed, nil, jetstream.WithExpectLastSequence(math.MaxInt64))
	last, known := stream.LastSequence(err)
	if known && last == state.LastSeq && state.Msgs == 0 {
		return Drop(ctx, nc, room)
	}
	config.Subjects = []string{bus.StoreSubscribe(room)}
	back, cancel := context.WithTimeout(context.WithoutCancel(ctx), ensureTimeout)
	defer cancel()
	if _, failed := js.UpdateStream(back, config); failed != nil || !known {
		return wrapStreamError(room, cmp.Or(failed, err))
	}
	return bus.E(bus.Conflict, "room %s has received new messages in the meantime, so its stream was left unchanged",
		room).WithHint("repeat the command")
}

// Drop deletes the stream of a room with all its messages. It is safe to repeat.
func Drop(ctx context.Context, nc *nats.Conn, room bus.RoomID) error {
	if err := stream.Delete(ctx, nc, bus.RoomStream(room)); err != nil {
		return bus.E(bus.Unavailable, "the messages of room %s are not purged yet: %w", room, err).WithHint("repeat the command")
	}
	return nil
}

// Sender returns the key of the user who sent message seq of a room. It returns a bus.NotFound error only if the room
// certainly does not store that message.
func Sender(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (bus.UserKey, error) {
	var out bus.UserKey
	err := replica.ReadRange(ctx, nc, bus.RoomStream(room), seq, seq, func(m stream.Message) (err error) {
		var senders bus.Senders
		_, out, _, err = senders.ParseRoomSubject(m.Subject)
		return err
	})
	if err == nil && out == (bus.UserKey{}) {
		err = bus.E(bus.NotFound, "room %s keeps no message %d", room, seq).WithHint("unibusctl room history %s", room)
	}
	return out, err
}

// Erase deletes a message from a room's stream on every node, and makes the servers overwrite its bytes. away lists the
// nodes that have not confirmed the deletion. Those nodes delete the message when they come back, but may leave its
// bytes on disk. The servers' log files may contain the message for a few more minutes. Erase is safe to repeat.
func Erase(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (away []string, err error) {
	s, err := deleteMessage(ctx, nc, room, seq)
	if err != nil || s == nil {
		return nil, err
	}
	away, known := unconfirmedNodes(ctx, s, time.Now())
	if !known {
		err = bus.E(bus.Unavailable, "message %d of room %s is deleted, and it is not known which nodes have erased it",
			seq, room).WithHint("repeat the command")
	}
	return away, err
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
	if err == nil {
		err = s.SecureDeleteMsg(ctx, seq)
	}
	// Another call may have deleted the message, for which the server has several codes.
	if err != nil && s != nil && isGone(ctx, nc, room, seq) {
		return s, nil
	}
	if err != nil {
		return nil, bus.E(bus.Unavailable, "message %d of room %s is deleted, but not erased yet: %w", seq, room, err).WithHint("repeat the command")
	}
	return s, nil
}

// isGone reports whether the leader of a room's stream denies having message seq. nats.go would use a direct get, which a
// replica may answer that has not deleted the message yet.
func isGone(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) bool {
	reply, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET."+bus.RoomStream(room), fmt.Appendf(nil, `{"seq":%d}`, seq))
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
// replica must also have been active after since, because a server that has just lost power still looks current for
// about ten seconds, and online for more than two minutes. known is false if the replicas' state could not be read.
func unconfirmedNodes(ctx context.Context, s jetstream.Stream, since time.Time) (nodes []string, known bool) {
	ctx, cancel := context.WithTimeout(ctx, replicaConfirmTimeout)
	defer cancel()
	for {
		if info, err := s.Info(ctx); err == nil && info.Cluster != nil {
			nodes, known = nil, true
			for _, p := range info.Cluster.Replicas {
				if p.Offline || !p.Current || p.Lag > 0 || p.Active > time.Since(since) {
					nodes = append(nodes, p.Name)
				}
			}
			if len(nodes) == 0 {
				return nil, true
			}
		}
		if stream.Pause(ctx, pollInterval) != nil {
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
	out, err := replica.Read(ctx, nc, bus.RoomStream(room), func(m stream.Message) error {
		return each(toRecord(m))
	})
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return out, bus.E(bus.NotFound, "room %s has no stream: its messages cannot be read", room).WithHint("unibusctl room show %s", room)
	}
	return out, err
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
	_, _ = d.h.Write(header) // a hash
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
// greater than after. Restore writes only messages that pass this check. The check is no stricter than the stream
// itself, so every message read from a stream can be restored, even one that unibus would refuse to store.
func CheckMessage(room bus.RoomID, r stream.Record, after uint64) error {
	topic, ok := strings.CutPrefix(r.Key, strings.TrimSuffix(bus.StoreSubscribe(room), ">"))
	for token := range strings.SplitSeq(topic, ".") {
		ok = ok && token != "" && token != "*" && token != ">"
	}
	if !ok || strings.ContainsFunc(topic, func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return bus.E(bus.Invalid, "%.80q is not a message of room %s", r.Key, room)
	}
	if r.Revision <= after || r.Value == nil {
		return bus.E(bus.Invalid, "the messages of room %s are not in order at sequence %d", room, r.Revision)
	}
	for name, values := range r.Header {
		if name == "" || strings.ContainsAny(name+strings.Join(values, ""), "\r\n") {
			return bus.E(bus.Invalid, "message %d of room %s has the invalid header %.80q", r.Revision, room, name)
		}
	}
	return nil
}

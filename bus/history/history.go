package history

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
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

// Stream returns the definition of the stream of a durable room at a level of the
// cluster. It disables rollups,
// message lifetimes and purges, because these could delete other messages. Only Erase
// deletes single messages. Direct reads may return an old state. That is acceptable
// for messages, but would not be for decisions about access.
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
		config.MaxMsgsPerSubject, config.Discard = 1, jetstream.DiscardNew
	}
	return config
}

// Verify is stream.Verify without the limits of the stream and its level, which may
// differ. Ensure corrects them.
func Verify(got, want jetstream.StreamConfig) error {
	if _, err := stream.LevelOf(got); err != nil {
		return err
	}
	want.Metadata = got.Metadata
	want.MaxBytes, want.MaxMsgs, want.MaxAge, want.AllowDirect = got.MaxBytes, got.MaxMsgs, got.MaxAge, got.AllowDirect
	return stream.Verify(got, want)
}

const ensureTimeout = 5 * time.Second

// ErrLost is in the chain of the error for a room whose stream is gone with all messages.
var ErrLost = errors.New("its stream does not exist any more")

func streamLostError(room bus.RoomID) error {
	return bus.E(bus.Conflict, "room %s has lost its stored messages, and takes no new ones: %w", room, ErrLost).
		WithHint("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty",
			bus.RoomStream(room))
}

// newRoomGracePeriod is how long after its first record a room may still lack a stream. unibusctl --direct without the membership
// key creates such rooms, and so does a restore of the records alone. Every running recorder creates their streams
// within seconds.
const newRoomGracePeriod = 10 * time.Minute

// restoredRecordThreshold is the gap between a room's creation and its first record in this cluster above which the record must
// come from a backup.
const restoredRecordThreshold = 20 * time.Second

// mayCreateStream reports whether a room without a stream may get a new one. Otherwise the room has had a stream, and an empty
// one would hide the loss. known is the time of the room's first record in this cluster, and recorded is true if the
// stream has been seen before.
func mayCreateStream(room bus.Room, known, now time.Time, recorded bool) bool {
	had := recorded || room.Begun && known.Sub(room.CreatedAt) < restoredRecordThreshold
	return !had && now.Sub(known) < newRoomGracePeriod
}

// EnsureUnlessLost is Ensure for callers that have the access state, for both new and existing rooms. It does not create a stream
// for a room that has had one, and returns ErrLost instead. recorded reports that the caller has seen the stream.
func EnsureUnlessLost(
	ctx context.Context, nc *nats.Conn, state access.State, room bus.RoomID, keep bus.Retention, hidden bus.Sequences,
	level stream.Level, recorded bool,
) error {
	r, _, _ := state.Room(room)
	return ensureStream(ctx, nc, room, keep, hidden, level, !r.Durable ||
		mayCreateStream(r, access.OldestRecordTime(state, room), state.Now, recorded))
}

// RecreateEmpty creates an empty stream for a room that has lost its own, after an operator has accepted the loss. Readers skip
// sequence numbers that they have already seen, so the stream starts at the current Unix time in milliseconds, which
// the old one cannot have reached. The error is Conflict if the stream exists.
func RecreateEmpty(ctx context.Context, nc *nats.Conn, room bus.Room, level stream.Level, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	switch _, err := findStream(ctx, nc, room.ID); {
	case err == nil:
		return bus.E(bus.Conflict, "room %s has a stream, which stays as it is", room.ID).WithHint("unibusctl room history %s", room.ID)
	case !errors.Is(err, jetstream.ErrStreamNotFound):
		return wrapStreamError(room.ID, err)
	}
	want := Stream(room.ID, room.Retention, level)
	want.FirstSeq = max(uint64(now.UnixMilli()), room.Hidden.Last()+1) //nolint:gosec // after 1970
	if _, err := stream.JetStream(nc).CreateStream(ctx, want); err != nil {
		return wrapStreamError(room.ID, err)
	}
	return nil
}

// Ensure creates the stream of a durable room, or sets its limits to keep and its other
// settings to those of the level, if it has older ones. If the room may have had a stream,
// call EnsureUnlessLost. A new stream begins after the hidden messages of the room, because a new message
// with the number of one would be hidden too. nc is a connection to the account BUS. The
// error is Conflict if the account has no space left, or if the existing stream has other
// settings than that of a room. Otherwise it is Unavailable.
func Ensure(ctx context.Context, nc *nats.Conn, room bus.RoomID, keep bus.Retention, hidden bus.Sequences, level stream.Level) error {
	return ensureStream(ctx, nc, room, keep, hidden, level, true)
}

func ensureStream(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, keep bus.Retention, hidden bus.Sequences, level stream.Level, mayCreate bool,
) error {
	js := stream.JetStream(nc)
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	want := Stream(room, keep, level)
	s, err := js.Stream(ctx, want.Name)
	if errors.Is(err, jetstream.ErrStreamNotFound) && !mayCreate {
		if s, err = findStream(ctx, nc, room); errors.Is(err, jetstream.ErrStreamNotFound) {
			return streamLostError(room)
		}
	}
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		if hidden != "" {
			want.FirstSeq = hidden.Last() + 1
		}
		s, err = js.CreateStream(ctx, want)
	}
	if err != nil {
		return wrapStreamError(room, err)
	}
	got := s.CachedInfo().Config
	if err := Verify(got, want); err != nil {
		return err
	}
	has, _ := stream.LevelOf(got) // Verify has read it
	if has > level {              // this process has not seen the new level yet
		want = Stream(room, keep, has)
	}
	if keep.State { // a lower limit, even from a service that lags, would delete the values of quiet topics
		want.MaxBytes = max(want.MaxBytes, got.MaxBytes)
	}
	if has >= level && got.MaxBytes == want.MaxBytes && got.MaxMsgs == want.MaxMsgs && got.MaxAge == want.MaxAge &&
		got.AllowDirect == want.AllowDirect {
		return nil
	}
	want.FirstSeq = got.FirstSeq // an update must not move the beginning of the stream
	if got.Metadata[originKey] == "" {
		delete(want.Metadata, originKey)
	}
	if _, err := js.UpdateStream(ctx, want); err != nil {
		return wrapStreamError(room, err)
	}
	return nil
}

func findStream(ctx context.Context, nc *nats.Conn, room bus.RoomID) (jetstream.Stream, error) {
	return stream.Find(ctx, stream.JetStream(nc), bus.RoomStream(room))
}

// InitialSequence returns the lowest number that a message of the stream of a room can have had.
// The error is ErrLost if there certainly is no stream, and else Unavailable.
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
			WithHint("archive a durable room that is over, or lower the retention of one")
	}
	return bus.E(bus.Unavailable, "the stream of room %s cannot be made now: %w", room, err).WithHint("unibusctl cluster status")
}

// DropEmpty deletes the stream of a room that stores no message, although services may write
// into it. If it has got one, it stays, and the error is Conflict. After an interruption the
// room takes no messages until the same call is repeated.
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
	config, state := s.CachedInfo().Config, s.CachedInfo().State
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
	return bus.E(bus.Conflict, "room %s has got messages meanwhile, and keeps them", room).WithHint("the same command again")
}

// Drop deletes the stream of a room with all its messages. It is safe to repeat.
func Drop(ctx context.Context, nc *nats.Conn, room bus.RoomID) error {
	if err := stream.Delete(ctx, nc, bus.RoomStream(room)); err != nil {
		return bus.E(bus.Unavailable, "the messages of room %s are not taken away yet: %w", room, err).WithHint("repeat it")
	}
	return nil
}

// Sender returns the sender of a message. The error is NotFound only if the room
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

// Erase deletes a message from the stream of a room on every node, and makes the
// servers overwrite its bytes. away has the nodes that have not confirmed it. They delete the
// message when they return, and may leave its bytes on the disk. The log files of the servers
// may contain the message for some more minutes. Erase is safe to repeat.
func Erase(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) (away []string, err error) {
	s, err := deleteMessage(ctx, nc, room, seq)
	if err != nil || s == nil {
		return nil, err
	}
	away, known := unconfirmedNodes(ctx, s, time.Now())
	if !known {
		err = bus.E(bus.Unavailable, "message %d of room %s is deleted, and it is not known which nodes have erased it",
			seq, room).WithHint("repeat it")
	}
	return away, err
}

// Remove is Erase without the wait for a confirmation of every node.
func Remove(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) error {
	_, err := deleteMessage(ctx, nc, room, seq)
	return err
}

// deleteMessage returns the stream of the room, or nil if there is none.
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
	if err != nil && s != nil { // another call may have deleted the message, for which the server has several codes
		if _, gone := s.GetMsg(ctx, seq); errors.Is(gone, jetstream.ErrMsgNotFound) {
			return s, nil
		}
	}
	if err != nil {
		return nil, bus.E(bus.Unavailable, "message %d of room %s is hidden, and not erased yet: %w", seq, room, err).WithHint("repeat it")
	}
	return s, nil
}

// replicaConfirmTimeout is how long to wait for replicas to confirm. It exceeds two replica heartbeats.
const replicaConfirmTimeout = 2500 * time.Millisecond

// unconfirmedNodes returns the nodes that have not confirmed that they hold the state of a
// stream after that moment. A server that has just lost its power looks current for about
// ten seconds, and online for more than two minutes.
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

// OldestSequence returns the lowest sequence that a message of a room can have on any node. It
// returns 0 if that is unknown, or while a replica lags.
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

// pollInterval is the time between two checks of something that is still running.
const pollInterval = 250 * time.Millisecond

// Read calls each for every message of a durable room, from the oldest to the newest
// at the time of the call. A record has the subject under which the message is stored,
// its headers, sequence number and time. If one node has lost a message, Read takes it
// from another node, and the returned comparison names the loss. Messages that the
// limits of the room delete meanwhile may be missing. Read needs the same memory for
// rooms of any size.
//
// The error is NotFound only if the stream certainly does not exist. Read returns
// errors of each unchanged. All others are Unavailable.
func Read(ctx context.Context, nc *nats.Conn, room bus.RoomID, each func(stream.Record) error) (replica.Comparison, error) {
	out, err := replica.Read(ctx, nc, bus.RoomStream(room), func(m stream.Message) error {
		return each(toRecord(m))
	})
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return out, bus.E(bus.NotFound, "room %s has no stream: what it held cannot be read", room).WithHint("unibusctl room show %s", room)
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

// Add adds the next message.
func (d Digest) Add(r stream.Record) {
	header := encodeHeader(r.Header)
	fmt.Fprintf(d.h, "%d %d %s %d %d ", r.Revision, r.At.UnixNano(), r.Key, len(header), len(r.Value))
	_, _ = d.h.Write(header) // a hash
	_, _ = d.h.Write(r.Value)
}

// Sum returns the digest of all messages so far, as 64 hex digits.
func (d Digest) Sum() string { return hex.EncodeToString(d.h.Sum(nil)) }

// encodeHeader encodes headers like the client library.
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

// CheckMessage returns Invalid if a record cannot be a message of the room, or if its
// sequence number is not higher than after. Restore puts only such messages into the
// stream. The check is not stricter than the stream itself, so that every message that
// was read can be restored, even one that no recorder would store.
func CheckMessage(room bus.RoomID, r stream.Record, after uint64) error {
	topic, ok := strings.CutPrefix(r.Key, strings.TrimSuffix(bus.StoreSubscribe(room), ">"))
	for token := range strings.SplitSeq(topic, ".") {
		ok = ok && token != "" && token != "*" && token != ">"
	}
	if !ok || strings.ContainsFunc(topic, func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return bus.E(bus.Invalid, "%.80q is no message of room %s", r.Key, room)
	}
	if r.Revision <= after || r.Value == nil {
		return bus.E(bus.Invalid, "the messages of room %s are not in order at sequence %d", room, r.Revision)
	}
	for name, values := range r.Header {
		if name == "" || strings.ContainsAny(name+strings.Join(values, ""), "\r\n") {
			return bus.E(bus.Invalid, "message %d of room %s has the header %.80q, which is none", r.Revision, room, name)
		}
	}
	return nil
}

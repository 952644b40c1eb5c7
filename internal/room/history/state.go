package history

import (
	"context"
	"crypto/sha256"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// ReadRoom passes every message of a room to each, like Read. It also handles job rooms (job queues) and state rooms,
// which keep only the newest message of each topic.
//
// In a state room, Read would miss a topic whose message is replaced during the call: the old message is gone, and the
// new one is past the end of the range being read. ReadRoom adds the newest message of each such topic, so it returns
// every topic that had a value at the time of the call. If a topic occurs twice, the later message is the current one.
func ReadRoom(ctx context.Context, nc *nats.Conn, room bus.Room, each func(stream.Record) error) (replica.Comparison, error) {
	if room.Retention.Jobs {
		return readJobRoom(ctx, nc, room.ID, each)
	}
	if !room.Retention.State {
		return Read(ctx, nc, room.ID, each)
	}

	seen := map[[sha256.Size]byte]bool{} // keyed by hash, because subjects can be a kilobyte long
	comparison, err := Read(ctx, nc, room.ID, func(m stream.Record) error {
		seen[sha256.Sum256([]byte(m.Key))] = true
		return each(m)
	})
	if err != nil || isLastSequence(ctx, nc, room.ID, comparison.LastSeq) {
		return comparison, err
	}

	// Messages were stored during the read. Add those whose subjects haven't been seen.
	err = replica.ReadLastPerSubject(ctx, nc, protocol.RoomStream(room.ID), protocol.StoreSubscribe(room.ID), func(m stream.Message) error {
		subject := sha256.Sum256([]byte(m.Subject))
		if m.Sequence <= comparison.LastSeq || seen[subject] {
			return nil
		}

		seen[subject] = true
		extendTo(&comparison.Extent, m.Sequence)
		return each(toRecord(m))
	})
	return comparison, err
}

// extendTo counts one more message in extent. Its sequence seq is after all those counted so far.
func extendTo(extent *stream.Extent, seq uint64) {
	if extent.Messages == 0 {
		extent.FirstSeq = seq
	}
	extent.Messages++
	extent.LastSeq = seq
}

// isLastSequence reports whether the leader of a room's stream has stored nothing after seq.
func isLastSequence(ctx context.Context, nc *nats.Conn, room bus.RoomID, seq uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()

	s, err := findStream(ctx, nc, room)
	if err != nil {
		return false
	}
	info := s.CachedInfo()
	return info.Cluster != nil && info.Cluster.Leader != "" && info.State.LastSeq == seq
}

// stateDigests maps the SHA-256 hash of each subject to the digest of that subject's newest message. It is used for
// state rooms, which keep one message per subject.
type stateDigests map[[sha256.Size]byte]string

func digestOf(m stream.Record) string {
	d := NewDigest()
	d.Add(m)
	return d.Sum()
}

// verifyState checks the restore of a state room, which keeps the newest message of each topic. Every topic must have
// its value from the backup, or a newer one. r.topicDigests holds the digest of each topic's backed-up message, and
// topics that pass are removed from it.
func (r *Restore) verifyState(ctx context.Context) error {
	room := bus.Room{ID: r.room, Retention: bus.Retention{State: true}}
	stored, err := ReadRoom(ctx, r.nc, room, func(m stream.Record) error {
		// Revision is the message's sequence. One beyond the backup's last sequence was written after the restore.
		if subject := sha256.Sum256([]byte(m.Key)); m.Revision > r.extent.LastSeq || r.topicDigests[subject] == digestOf(m) {
			delete(r.topicDigests, subject)
		}
		return nil
	})

	if err == nil && (len(r.topicDigests) > 0 || stored.LastSeq < r.extent.LastSeq) {
		return bus.E(bus.Internal, "state room %s was restored, but %d topics are missing their backed-up value", r.room, len(r.topicDigests)).
			WithHint("keep the backup; unibusctl status")
	}
	return err
}

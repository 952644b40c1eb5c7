package convert

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/wording"
)

// This file converts data from stream.PreReleaseLevel to stream.FirstLevel. At the former, rooms and members had their
// own key-value buckets. Also, the streams of durable rooms denied deletions, a setting that JetStream can't change on
// an existing stream.

const (
	oldRoomsBucket       = "UNIBUS_rooms"
	oldMembersBucket     = "UNIBUS_members"
	oldMemberIndexBucket = "UNIBUS_rooms_by_member" // only an index
)

// cleanUpPreRelease deletes any buckets that convertRecords has copied, and gives their space to the bucket of request
// nonces.
func cleanUpPreRelease(ctx context.Context, ctrl *nats.Conn) error {
	for _, bucket := range []string{oldMemberIndexBucket, oldMembersBucket, oldRoomsBucket} {
		if err := stream.Delete(ctx, ctrl, stream.Name(bucket)); err != nil {
			return err
		}
	}

	err := updateStreamConfig(ctx, stream.JetStream(ctrl), stream.Nonces,
		func(current, want *jetstream.StreamConfig) { current.MaxBytes = max(current.MaxBytes, want.MaxBytes) })
	if errors.Is(err, jetstream.ErrStreamNotFound) { // cluster repair recreates it afterwards
		return nil
	}
	return err
}

// convertRecords copies the rooms and members from the old buckets into the new format, recreates the streams of
// durable rooms, and adds the counts to out. nc is a connection to the NATS account BUS.
func convertRecords(ctx context.Context, js jetstream.JetStream, nc *nats.Conn, out *Report, logf func(string, ...any)) error {
	// Make space first, because both copies of the records must fit into the account.
	if err := js.DeleteStream(ctx, stream.Name(oldMemberIndexBucket)); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
		return conversionError("an old index", err)
	}
	if err := updateStreamConfig(ctx, js, stream.Users,
		func(current, want *jetstream.StreamConfig) { current.MaxBytes = max(current.MaxBytes, want.MaxBytes) }); err != nil {
		return err
	}

	err := forEachKey(ctx, js, oldRoomsBucket, func(key string, value []byte) error {
		var room bus.Room
		if err := json.Unmarshal(value, &room); err == nil && room.Durable {
			messages, err := convertRoomStream(ctx, nc, room)
			if err != nil {
				return err
			}
			logf("room %s: %s", room.ID, wording.Pluralize(messages, "message"))
			out.Messages += messages
		}
		out.Rooms++
		return createRecord(ctx, js, stream.Rooms, key, value)
	})
	if err != nil {
		return err
	}

	err = forEachKey(ctx, js, oldMembersBucket, func(key string, value []byte) error {
		out.Members++
		return createRecord(ctx, js, stream.Members, key, value)
	})
	if err != nil {
		return err
	}

	// Give the bucket of request nonces the new format's message limit.
	if err := updateStreamConfig(ctx, js, stream.Nonces,
		func(current, want *jetstream.StreamConfig) { current.MaxMsgs = want.MaxMsgs }); err != nil {
		return err
	}

	// This comes last, because the new metadata marks the records as converted.
	return updateStreamConfig(ctx, js, stream.Users, func(current, want *jetstream.StreamConfig) { current.Metadata = want.Metadata })
}

// forEachKey calls do with the newest value of every key in a bucket. It skips deleted keys, and the barrier markers
// that services write.
func forEachKey(ctx context.Context, js jetstream.JetStream, bucket string, do func(key string, value []byte) error) error {
	kv, err := js.KeyValue(ctx, bucket)
	if err != nil {
		return conversionError(bucket, err)
	}
	watcher, err := kv.WatchAll(ctx, jetstream.IgnoreDeletes())
	if err != nil {
		return conversionError(bucket, err)
	}
	defer watcher.Stop() //nolint:errcheck // everything has been read

	for {
		select {
		case <-ctx.Done():
			return conversionError(bucket, ctx.Err())
		case entry, ok := <-watcher.Updates():
			switch {
			case !ok:
				return conversionError(bucket, nats.ErrConnectionClosed)
			case entry == nil: // end of the initial values
				return nil
			case strings.HasPrefix(entry.Key(), stream.BarrierPrefix):
				continue
			}
			if err := do(entry.Key(), entry.Value()); err != nil {
				return err
			}
		}
	}
}

// createRecord creates a record. An existing one was left by an interrupted run, and is not an error.
func createRecord(ctx context.Context, js jetstream.JetStream, bucket, key string, value []byte) error {
	_, err := js.Publish(ctx, stream.Subject(bucket, key), value, jetstream.WithExpectLastSequencePerSubject(0))
	if err != nil && !stream.IsConflict(err) {
		return conversionError(key, err)
	}
	return nil
}

// updateStreamConfig updates the configuration of a bucket's stream. change edits the current configuration, and may
// take values from want, the configuration that the first release of unibus defines for the bucket, which is the target
// of the conversion.
func updateStreamConfig(
	ctx context.Context, js jetstream.JetStream, bucket string, change func(current, want *jetstream.StreamConfig),
) error {
	s, err := js.Stream(ctx, stream.Name(bucket))
	if err != nil {
		return conversionError(bucket, err)
	}

	current := s.CachedInfo().Config
	want := stream.FirstLevel.Definition(stream.Name(bucket))
	change(&current, &want)
	if _, err := js.UpdateStream(ctx, current); err != nil {
		return conversionError(bucket, err)
	}
	return nil
}

// convertRoomStream recreates a room's stream with the same messages, sequences and timestamps, and returns the message
// count. A temporary stream keeps a copy until the new one is complete.
func convertRoomStream(ctx context.Context, nc *nats.Conn, room bus.Room) (uint64, error) {
	js := stream.JetStream(nc)
	temp := tempRoomID(room.ID)
	isOldFormat := false

	// Only streams in the old format deny deletions.
	switch s, err := js.Stream(ctx, protocol.RoomStream(room.ID)); {
	case err == nil:
		isOldFormat = s.CachedInfo().Config.DenyDelete
	case !errors.Is(err, jetstream.ErrStreamNotFound):
		return 0, conversionError("room "+string(room.ID), err)
	}

	// Copy the messages to the temporary stream, replacing anything that an interrupted run left there.
	if isOldFormat {
		if err := history.Drop(ctx, nc, temp); err != nil {
			return 0, err
		}
		if _, err := copyRoom(ctx, nc, room.ID, temp, bus.Retention{MaxBytes: room.Retention.WithDefaults().MaxBytes}); err != nil {
			return 0, err
		}
	}

	// Recreate the room's stream from the temporary one. An interrupted run may resume here.
	if _, err := js.Stream(ctx, protocol.RoomStream(temp)); errors.Is(err, jetstream.ErrStreamNotFound) {
		return 0, nil // converted before, or an archived room without messages
	}
	if err := history.Drop(ctx, nc, room.ID); err != nil {
		return 0, err
	}
	messages, err := copyRoom(ctx, nc, temp, room.ID, room.Retention)
	if err != nil {
		return 0, err
	}
	return messages, history.Drop(ctx, nc, temp)
}

// tempRoomID returns the ID under which a room's messages are kept during conversion. It is a hash, so it does not
// collide with a real room.
func tempRoomID(room bus.RoomID) bus.RoomID {
	name := sha256.Sum256([]byte("unibus/convert " + room))
	return bus.RoomID(hex.EncodeToString(name[:16]))
}

// rewriteSubject replaces the room ID from with to in the subject of a stored message.
func rewriteSubject(subject string, from, to bus.RoomID) string {
	return "store." + string(to) + strings.TrimPrefix(subject, "store."+string(from))
}

// copyRoom creates the stream of room dst, and copies the messages of room src into it with their sequences and
// timestamps. It returns the number of messages.
func copyRoom(ctx context.Context, nc *nats.Conn, src, dst bus.RoomID, retention bus.Retention) (uint64, error) {
	// Read the messages once just to get their sequence range.
	source, err := history.Read(ctx, nc, src, func(stream.Record) error { return nil })
	if err != nil {
		return 0, err
	}

	restore, err := history.BeginRestore(ctx, nc, dst, retention, source.Extent, stream.FirstLevel)
	if err != nil {
		return 0, err
	}
	defer restore.Abandon()

	_, err = history.Read(ctx, nc, src, func(m stream.Record) error {
		m.Key = rewriteSubject(m.Key, src, dst)
		return restore.Write(ctx, m)
	})
	if err != nil {
		return 0, err
	}
	return source.Messages, restore.Finish(ctx)
}

package recorder

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/tick"
)

// This file detects that a room has lost its stored messages. A deleted stream must not be recreated empty
// without an alarm; in a quiet room nobody would notice.

// lossReportPeriod is how long /healthz reports a loss in a room that still accepts messages.
const lossReportPeriod = time.Hour

// unrecordedGrace is how long a room may go unrecorded, as during an election, before the node reports it.
const unrecordedGrace = 2 * time.Minute

// messageLoss describes the data loss of a room.
type messageLoss struct {
	streamLost bool      // there is no stream, and the room takes no messages until somebody restores it
	resetAt    time.Time // when a sequence reset was detected; zero: never
	probedAt   time.Time // when isStreamStillLost last looked for the stream
}

const (
	// lostRoomInterval is how often a recorder checks in the background whether a room's missing stream has been
	// restored.
	lostRoomInterval = time.Second
	// minProbeInterval is the minimum time between the checks for a restored stream that incoming messages trigger.
	minProbeInterval = 50 * time.Millisecond
)

// isStreamStillLost reports whether a room rejects messages because its stream is missing. It checks whether the stream
// has been restored, and reopens the room at once if so. Polling is necessary because a restore changes no record and
// so causes no notification.
func (r *Recorder) isStreamStillLost(room *room) bool {
	r.mu.Lock()
	lost := room.loss.streamLost
	shouldProbe := lost && r.cfg.Now().Sub(room.loss.probedAt) >= minProbeInterval
	r.mu.Unlock()
	if !shouldProbe {
		return lost
	}

	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout) //nolint:forbidigo // a message has no context
	defer cancel()
	s, err := r.js.Stream(ctx, protocol.RoomStream(room.id))

	r.mu.Lock()
	defer r.mu.Unlock()
	room.loss.probedAt = r.cfg.Now()
	if err != nil || !room.loss.streamLost {
		return room.loss.streamLost
	}

	// The stream exists again. Reopen the room if its configuration is right.
	info := s.CachedInfo()
	if history.Verify(info.Config, history.Stream(room.id, room.retention, room.level)) != nil {
		return true
	}
	r.setStreamLostLocked(room, false)
	room.needsStreamCheck = true                     // syncRooms then applies the room's limits to the stream
	if info.State.LastSeq == 0 && room.lastSeq > 0 { // the stream was recreated empty, not restored
		r.recordSequenceReset(room, 0)
	}
	return false
}

// watchLostRooms periodically checks rooms whose stream is missing, and reopens those that have been restored. This
// lets /healthz stop reporting a room even if nobody publishes to it.
func (r *Recorder) watchLostRooms(ctx context.Context) {
	for tick.Pause(ctx, lostRoomInterval) == nil {
		var lost []*room
		r.mu.Lock()
		for _, room := range r.rooms {
			if room.loss.streamLost {
				lost = append(lost, room)
			}
		}
		r.mu.Unlock()

		for _, room := range lost {
			if ctx.Err() == nil {
				r.isStreamStillLost(room) // reopens the room if its stream is back
			}
		}
	}
}

const streamLostText = "the room has lost its stored messages, and takes no new ones until an admin restores it"

// setStreamLostLocked closes a room whose stream is gone, or opens it again. The caller holds mu.
func (r *Recorder) setStreamLostLocked(room *room, lost bool) {
	switch {
	case lost && !room.loss.streamLost:
		r.cfg.Log.Error("a room has lost its stored messages, and takes no new ones", "room", room.id, "next", restoreHint(room.id))
	case !lost && room.loss.streamLost:
		r.cfg.Log.Info("a room that had lost its messages has a stream again", "room", room.id)
	}
	room.loss.streamLost = lost
	room.needsStreamCheck = lost // syncRooms keeps checking a lost stream
}

func restoreHint(id bus.RoomID) string {
	return bus.Command("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty",
		protocol.RoomStream(id))
}

// detectSequenceReset records a stream reset if seq, the sequence just assigned to p, is not above the last sequence
// known when p was sent. A reset means that a lost stream was recreated, or that the stream was rolled
// back. The caller must hold mu.
func (r *Recorder) detectSequenceReset(p *pendingMessage, seq uint64) {
	if seq <= p.lastSeqAtSend && p.room.lastSeq >= p.lastSeqAtSend { // otherwise the reset was already recorded
		r.recordSequenceReset(p.room, seq)
	}
}

// recordSequenceReset records that the stream of a room was reset, and is now at this sequence. The caller holds
// mu.
func (r *Recorder) recordSequenceReset(room *room, seq uint64) {
	r.cfg.Log.Error("a room has lost stored messages, and reuses their sequence numbers", "room", room.id, "from", seq,
		"to", room.lastSeq, "next", restoreHint(room.id))
	room.loss.resetAt = r.cfg.Now()
	room.lastSeq = seq
}

// wasRecreatedEmpty reports whether a room's lost stream has been replaced by an empty one. Operator
// commands never do that, but a service that never saw the room does.
func (r *Recorder) wasRecreatedEmpty(ctx context.Context, room *room) bool {
	r.mu.Lock()
	isLost := room.loss.streamLost
	hadMessages := room.lastSeq > 0
	r.mu.Unlock()
	if !isLost || !hadMessages {
		return false
	}

	info, err := r.streamInfo(ctx, room.id)
	return err == nil && info.State.LastSeq == 0
}

// detectMissingStreams reports whether a stream has disappeared since the last call, given the account's current number
// of streams. If so, it marks every room so that recordRoom checks its stream. Comparing counts avoids a request per
// room while nothing is lost.
func (r *Recorder) detectMissingStreams(streamCount int) (isMissing bool) {
	// Subtract the streams that rooms should have. The remainder doesn't change when rooms are created or purged, so it
	// falls only if a stream has disappeared.
	for _, room := range r.cfg.View.State().DurableRooms() {
		if !room.Purged {
			streamCount--
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	isMissing = streamCount < r.otherStreams
	if isMissing {
		for _, room := range r.rooms {
			room.needsStreamCheck = true
		}
	}
	r.otherStreams = streamCount
	return isMissing
}

// Conditions reports the rooms that have lost messages or cannot be recorded. It counts the rooms without naming them, because
// /healthz is public.
func (r *Recorder) Conditions() (out []bus.NodeFault) {
	r.mu.Lock()
	defer r.mu.Unlock()

	lostRooms, resetRooms := 0, 0
	for _, room := range r.rooms {
		if room.loss.streamLost {
			lostRooms++
		} else if r.cfg.Now().Sub(room.loss.resetAt) < lossReportPeriod { // the stream was recently reset to an earlier sequence
			resetRooms++
		}
	}

	if lostRooms > 0 {
		out = append(out, bus.NodeFault{
			Code: condition.RoomLost,
			What: fmt.Sprintf("%d durable rooms have lost their stored messages and take no new ones", lostRooms),
			Next: "unibusctl cluster check --deep",
		})
	}
	if resetRooms > 0 {
		out = append(out, bus.NodeFault{
			Code: condition.RoomReset,
			What: fmt.Sprintf("%d durable rooms have lost stored messages", resetRooms),
			Next: "journalctl -u unibus-membership | grep lost",
		})
	}

	// Warn once some rooms have been unrecorded for unrecordedGrace. Observe returns for how long its condition has
	// held. Lost rooms also count as unrecorded, but are reported above.
	if unrecordedRooms := int(r.unrecorded.Load()) - lostRooms; r.unrecordedFor.Observe(unrecordedRooms > 0, r.cfg.Now()) >= unrecordedGrace {
		out = append(out, bus.NodeFault{
			Code: condition.RoomsUnrecorded,
			What: fmt.Sprintf("it cannot store messages for %d of the durable rooms", unrecordedRooms),
			Next: "journalctl -u unibus-membership",
		})
	}
	if r.outcomes.isMostlyFailing(r.cfg.Now()) {
		out = append(out, bus.NodeFault{
			Code: condition.MessagesNotStored,
			What: "it has failed to store more than half of the messages for durable rooms in the last five minutes",
			Next: "journalctl -u unibus-membership",
		})
	}
	return out
}

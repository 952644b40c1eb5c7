package recorder

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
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
	probedAt   time.Time // when isClosedByLoss last looked for the stream
}

const (
	// lostRoomInterval is how often a recorder checks in the background whether a room's missing stream has been
	// restored.
	lostRoomInterval = time.Second
	// minProbeInterval is the minimum time between the checks for a restored stream that incoming messages trigger.
	minProbeInterval = 50 * time.Millisecond
)

// isClosedByLoss reports whether a room rejects messages because its stream is missing. It checks whether the stream
// has been restored, and reopens the room at once if so. Polling is necessary because a restore changes no record and
// so causes no notification.
func (r *Recorder) isClosedByLoss(n *room) bool {
	r.mu.Lock()
	lost := n.loss.streamLost
	probe := lost && r.cfg.Now().Sub(n.loss.probedAt) >= minProbeInterval
	r.mu.Unlock()
	if !probe {
		return lost
	}
	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout) //nolint:forbidigo // a message has no context
	defer cancel()
	s, err := r.js.Stream(ctx, bus.RoomStream(n.id))
	r.mu.Lock()
	defer r.mu.Unlock()
	n.loss.probedAt = r.cfg.Now()
	if err != nil || !n.loss.streamLost {
		return n.loss.streamLost
	}
	info := s.CachedInfo()
	if history.Verify(info.Config, history.Stream(n.id, n.retention, n.level)) != nil {
		return true
	}
	r.setStreamLostLocked(n, false)
	n.needsStreamCheck = true                     // syncRooms sets its limits
	if info.State.LastSeq == 0 && n.lastSeq > 0 { // see wasRecreatedEmpty
		r.recordSequenceReset(n, 0)
	}
	return false
}

// watchLostRooms periodically checks rooms whose stream is missing, and reopens those that have been restored. This
// lets /healthz stop reporting a room even if nobody publishes to it.
func (r *Recorder) watchLostRooms(ctx context.Context) {
	for stream.Pause(ctx, lostRoomInterval) == nil {
		var lost []*room
		r.mu.Lock()
		for _, n := range r.rooms {
			if n.loss.streamLost {
				lost = append(lost, n)
			}
		}
		r.mu.Unlock()
		for _, n := range lost {
			if ctx.Err() == nil {
				r.isClosedByLoss(n)
			}
		}
	}
}

const streamLostText = "the room has lost its stored messages, and takes no new ones until an admin restores it"

// setStreamLostLocked closes a room whose stream is gone, or opens it again. The caller holds mu.
func (r *Recorder) setStreamLostLocked(n *room, lost bool) {
	switch {
	case lost && !n.loss.streamLost:
		r.cfg.Log.Error("a room has lost its stored messages, and takes no new ones", "room", n.id, "next", restoreHint(n.id))
	case !lost && n.loss.streamLost:
		r.cfg.Log.Info("a room that had lost its messages has a stream again", "room", n.id)
	}
	n.loss.streamLost = lost
	n.needsStreamCheck = lost
}

func restoreHint(id bus.RoomID) string {
	return bus.Command("unibusctl --direct restore FILE --merge; without a backup: unibusctl --direct cluster repair %s --empty",
		bus.RoomStream(id))
}

// detectSequenceReset records a stream reset if seq, the sequence just assigned to p, is not above the last sequence
// known when p was sent. A reset means that an older release recreated a lost stream, or that the stream was rolled
// back. The caller must hold mu.
func (r *Recorder) detectSequenceReset(p *pendingMessage, seq uint64) {
	if seq <= p.lastSeqAtSend && p.room.lastSeq >= p.lastSeqAtSend { // otherwise the reset was already recorded
		r.recordSequenceReset(p.room, seq)
	}
}

// recordSequenceReset records that the stream of a room was reset, and is now at this sequence. The caller holds
// mu.
func (r *Recorder) recordSequenceReset(n *room, seq uint64) {
	r.cfg.Log.Error("a room has lost stored messages, and reuses their sequence numbers", "room", n.id, "from", seq,
		"to", n.lastSeq, "next", restoreHint(n.id))
	n.loss.resetAt = r.cfg.Now()
	n.lastSeq = seq
}

// wasRecreatedEmpty reports whether a room's lost stream has been replaced by an empty one. Operator
// commands never do that, but an older release does, and so does a service that never saw the room.
func (r *Recorder) wasRecreatedEmpty(ctx context.Context, n *room) bool {
	r.mu.Lock()
	closed := n.loss.streamLost
	had := n.lastSeq > 0
	r.mu.Unlock()
	if !closed || !had {
		return false
	}
	newest, err := r.lastSequence(ctx, n.id)
	return err == nil && newest == 0
}

// detectMissingStreams reports whether a stream has disappeared, given the account's current number of streams. It
// allows for rooms that were created or purged. If one has, it marks every room so that recordRoom checks its stream.
// As long as nothing is lost, this needs no extra request.
func (r *Recorder) detectMissingStreams(streams int) (fewer bool) {
	for _, room := range r.cfg.View.State().DurableRooms() {
		if !room.Purged {
			streams--
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	fewer = streams < r.otherStreams
	if fewer {
		for _, n := range r.rooms {
			n.needsStreamCheck = true
		}
	}
	r.otherStreams = streams
	return fewer
}

// Conditions reports the rooms that have lost messages or cannot be recorded. It counts the rooms without naming them, because
// /healthz is public.
func (r *Recorder) Conditions() (out []bus.NodeFault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	closed, reset := 0, 0
	for _, n := range r.rooms {
		if n.loss.streamLost {
			closed++
		} else if r.cfg.Now().Sub(n.loss.resetAt) < lossReportPeriod {
			reset++
		}
	}
	if closed > 0 {
		out = append(out, bus.NodeFault{
			Code: condition.RoomLost,
			What: fmt.Sprintf("%d durable rooms have lost their stored messages and take no new ones", closed),
			Next: "unibusctl cluster check --deep",
		})
	}
	if reset > 0 {
		out = append(out, bus.NodeFault{
			Code: condition.RoomReset,
			What: fmt.Sprintf("%d durable rooms have lost stored messages", reset),
			Next: "journalctl -u unibus-membership | grep lost",
		})
	}
	if others := int(r.unrecorded.Load()) - closed; r.unrecordedFor.Observe(others > 0, r.cfg.Now()) >= unrecordedGrace {
		out = append(out, bus.NodeFault{
			Code: condition.RoomsUnrecorded,
			What: fmt.Sprintf("it cannot store messages for %d of the durable rooms", others),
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

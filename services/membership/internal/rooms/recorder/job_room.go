package recorder

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file enforces the size limits of job rooms (rooms used as job queues), whose streams drop nothing. Package
// queues removes their finished jobs.

// Priority says how much of a job room a message may fill. The rest is reserved for the messages that empty a full room: a
// failed job needs space for its dead letter, and a dead letter for its retry.
type Priority int

// The priorities, lowest first.
const (
	PriorityJob Priority = iota
	PriorityDeadLetter
	PriorityRetry
)

// limit returns the size up to which a job room of roomBytes accepts a message of this priority. The rest is reserved,
// so that a full room can still be emptied: a failed job needs space for its dead letter, and a dead letter for its
// retry.
func (p Priority) limit(roomBytes int64) int64 {
	switch p {
	case PriorityJob:
		return roomBytes / 4 * 3
	case PriorityDeadLetter:
		return roomBytes / 8 * 7
	}
	return roomBytes
}

// FinishedJobsLimit returns the size above which a job room of roomBytes removes its finished jobs.
func FinishedJobsLimit(roomBytes int64) int64 { return roomBytes / 4 }

const (
	// jobSizeDivisor keeps a job so small that its dead letter and its retry fit into the space that is reserved for them.
	jobSizeDivisor = 10
	// deadLetterOverhead is what the subject and the headers of a dead letter add to its job, at most.
	deadLetterOverhead = 4 << 10
)

// jobSpace says whether a message fits into a job room.
type jobSpace int

const (
	spaceFree    jobSpace = iota
	spaceUnknown          // it depends on messages that are on their way
	spaceFull
)

// estimateJobSpace decides whether a message of the given size fits within a room's size limit. measured is the room's
// last measured size. inFlight is the bytes that this node has sent and that the measurement may not include. The
// result is spaceUnknown if the message wouldn't fit should every node have sent as many.
func estimateJobSpace(measured, inFlight, size, limit int64) jobSpace {
	switch {
	case measured+size > limit:
		return spaceFull
	case measured+clusterSize*inFlight+size > limit:
		return spaceUnknown
	}
	return spaceFree
}

// checkJobSpace checks whether a message of size bytes fits into a job room, a room that keeps each message until its
// job is finished. It returns the rejection for the sender, or nil if it fits. If the room is filling up, it also
// requests the removal of finished jobs. The caller must hold mu.
func (r *Recorder) checkJobSpace(room *room, m Message, size int64) *protocol.Recorded {
	roomBytes := room.retention.WithDefaults().MaxBytes
	maxJobSize := min(roomBytes/jobSizeDivisor, r.cfg.Conn.MaxPayload()-deadLetterOverhead)
	if size > maxJobSize && !m.fromSystem {
		return r.reject("malformed", bus.Invalid,
			fmt.Sprintf("the message is too large: this job room limits a job to %d bytes, including topic and "+
				"headers, so that its dead letter fits if it fails", maxJobSize))
	}

	// The room's last measured size (usage.bytes) may lack two overlapping groups of our messages: those sent since the
	// measurement, and those still awaiting their ack, which may be older. Use the larger.
	inFlight := max(room.usage.bytesSince, int64(room.pendingBytes))

	// Once the room exceeds the size at which cleanups start (FinishedJobsLimit), request one. RequestCleanup returns
	// false if the room is known to have no finished jobs.
	isCleanupUnderWay := room.usage.bytes+inFlight+size > FinishedJobsLimit(roomBytes) && r.cfg.RequestCleanup(room.id)

	// Decide. The limit depends on the priority, to leave space for dead letters and retries.
	switch space := estimateJobSpace(room.usage.bytes, inFlight, size, m.Priority.limit(roomBytes)); {
	case space == spaceFree:
		return nil
	case space == spaceUnknown, isCleanupUnderWay: // spaceUnknown: it depends on what the other nodes have sent
		return r.reject("unavailable", bus.Unavailable, "the job room is nearly full, but space may be freed soon; try again")
	}
	return r.rejectFullJobRoom(room.id)
}

func (r *Recorder) rejectFullJobRoom(id bus.RoomID) *protocol.Recorded {
	return r.reject("full", bus.Conflict, "the job room is full of unfinished jobs, dead letters or messages that no queue takes, "+
		"which unibusctl history "+string(id)+" shows; an owner can clear them, or add space "+
		"with: unibusctl room set "+string(id)+" --max-bytes SIZE")
}

// systemHeaders returns the headers with which unibus itself stores a dead letter or a retry in a job room: the job's
// kept headers, and an ID for deduplication. The size limit for headers does not apply, because the job's own headers
// may have used it up, and this message is all that remains of the job.
func systemHeaders(in nats.Header) nats.Header {
	out := nats.Header{}
	maps.Copy(out, in)
	maps.DeleteFunc(out, func(name string, _ []string) bool { return !protocol.IsKeptHeader(name) })
	if id := in.Get(protocol.MessageIDHeader); id != "" {
		out.Set(nats.MsgIdHdr, bus.SystemKey().NKey()+":"+id)
	}
	return out
}

// removeTimeout limits one request of RemoveMessages.
const removeTimeout = 2 * time.Second

// maxRemovals is how many deletions RemoveMessages has in flight. Each waits for the disks of a quorum.
const maxRemovals = 64

// RemoveMessages deletes messages from a job room (a room used as a job queue), without overwriting their bytes. A
// message that is already gone is not an error.
func (r *Recorder) RemoveMessages(ctx context.Context, room bus.RoomID, seqs []uint64) error {
	if rec, _, _ := r.cfg.View.State().Room(room); !rec.Retention.Jobs { // elsewhere, readers would see the gaps as data loss
		return bus.E(bus.Conflict, "room %s is not a job room", room)
	}

	for batch := range slices.Chunk(seqs, maxRemovals) {
		errs := make([]error, len(batch))
		var removals sync.WaitGroup
		for i, seq := range batch {
			removals.Go(func() { errs[i] = r.removeMessage(ctx, room, seq) })
		}
		removals.Wait()
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	return nil
}

// removeMessage deletes one message from a room's stream, without overwriting its bytes. It succeeds if the message is
// already gone.
func (r *Recorder) removeMessage(ctx context.Context, room bus.RoomID, seq uint64) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()

	request := fmt.Appendf(nil, `{"seq":%d,"no_erase":true}`, seq)
	reply, err := r.cfg.Conn.RequestWithContext(ctx, "$JS.API.STREAM.MSG.DELETE."+protocol.RoomStream(room), request)
	if err != nil {
		return fmt.Errorf("remove message %d: %w", seq, err)
	}

	var response struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(reply.Data, &response); err != nil || response.Error == nil {
		return err
	}
	// The server has several error codes for a message that is already gone, so check whether it still exists.
	remaining, err := r.getFromLeader(ctx, room, map[string]any{"seq": seq})
	if remaining != nil || err != nil {
		return fmt.Errorf("remove message %d: %w", seq, errors.Join(response.Error, err))
	}
	return nil
}

package queues

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// Copies lists the dead letters and retries of one job that a room stores.
type Copies struct {
	Job    uint64 // its sequence number
	Seqs   []uint64
	Sender bus.UserKey // of the job; zero if there are none
}

// CopiesOf returns the dead letters and retries that a room stores for a job, both of which are copies of the job's
// message. seq is the sequence number of the job, which may be gone, or of one of those copies.
func (s *Service) CopiesOf(ctx context.Context, room bus.RoomID, seq uint64) (Copies, error) {
	return withRetries(ctx, s, room, func(api serverAPI) (Copies, error) {
		return findCopies(ctx, api, room, seq)
	})
}

// findCopies searches the room once for the copies of the job that seq is, or is a copy of.
func findCopies(ctx context.Context, api serverAPI, room bus.RoomID, seq uint64) (Copies, error) {
	copies := Copies{Job: seq}

	// If seq is itself a copy, find the original job.
	msg, err := api.getMessage(ctx, room, messageQuery{Seq: seq})
	if isGone(err) { // the room has lost its stream
		return copies, nil
	}
	if err != nil {
		return copies, err
	}
	if msg != nil {
		if job, isCopy := originOfCopy(room, msg.decode()); isCopy {
			copies.Job = job.jobSeq
		}
	}

	// Copies are system messages that were stored after the job. The wildcards match any kind, queue and job.
	anyCopy := systemSubject(room, systemTopic("*", "*", "*"))
	err = api.scan(ctx, room, anyCopy, copies.Job+1, func(m stream.Message) (more bool, err error) {
		if job, isCopy := originOfCopy(room, m); isCopy && job.jobSeq == copies.Job {
			copies.Seqs = append(copies.Seqs, m.Sequence)
			copies.Sender = job.sender
		}
		return true, nil
	})
	return copies, err
}

// originOfCopy returns the original job of a dead letter or a retry. isCopy is false for any other message.
func originOfCopy(room bus.RoomID, m stream.Message) (o origin, isCopy bool) {
	kind, _, seq := parseSystemSubject(room, m.Subject)
	if !slices.Contains([]string{kindDead, kindRetry}, kind) {
		return o, false
	}
	return originInHeaders(m, seq), true
}

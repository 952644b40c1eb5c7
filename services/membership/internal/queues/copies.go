package queues

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Copies are the dead letters and retries of one job that a room stores.
type Copies struct {
	Job    uint64 // its sequence number
	Seqs   []uint64
	Sender bus.UserKey // of the job; zero if there are none
}

// CopiesOf returns the copies of a job. seq is the job, which may be gone, or one of its copies.
func (s *Service) CopiesOf(ctx context.Context, room bus.RoomID, seq uint64) (Copies, error) {
	if s.cfg.View.Level() < stream.Level8 {
		return Copies{}, nil
	}
	return withRetries(ctx, s, room, func(api serverAPI) (out Copies, err error) {
		out.Job = seq
		named, err := api.message(ctx, room, messageQuery{Seq: seq})
		if isGone(err) { // the room has lost its stream
			return out, nil
		}
		if err != nil {
			return out, err
		}
		if named != nil {
			if o, isCopy := originOfCopy(room, named.decode()); isCopy {
				out.Job = o.seq
			}
		}
		err = api.scan(ctx, room, systemSubject(room, systemTopic("*", "*", "*")), out.Job+1, func(m stream.Message) (more bool, err error) {
			if o, isCopy := originOfCopy(room, m); isCopy && o.seq == out.Job {
				out.Seqs = append(out.Seqs, m.Sequence)
				out.Sender = o.sender
			}
			return true, nil
		})
		return out, err
	})
}

func originOfCopy(room bus.RoomID, m stream.Message) (o origin, isCopy bool) {
	kind, _, seq := parseSystemSubject(room, m.Subject)
	if !slices.Contains([]string{kindDead, kindRetry}, kind) {
		return o, false
	}
	return originInHeaders(m, seq), true
}

package appwatch

import (
	"time"

	"unibus.internal/bus"
)

// A consumer whose position is beyond the end of its stream has no backlog, so it looks idle while it misses every new message.
const (
	appAhead               bus.AppCondition  = "ahead"
	attentionConsumerAhead bus.AttentionKind = "consumer_ahead"
)

// updateAheadSince tracks a consumer whose position is beyond the end of its stream, and which therefore misses new
// messages. It sets r.AheadSince to when the consumer was first seen at that position, or to zero if it isn't ahead. s
// is the local replica of the stream, and last is the consumer's record from the previous poll.
func (r *consumerRecord) updateAheadSince(s *serverStream, last *consumerRecord) {
	switch {
	case r.Position <= s.State.LastSeq:
		r.AheadSince = time.Time{}
	case r.Position == last.Position && !last.AheadSince.IsZero():
		r.AheadSince = last.AheadSince
	default:
		r.AheadSince = r.MeasuredAt
	}
}

// isAheadOf reports whether a later poll of the stream's leader confirms that the consumer's position is beyond the end
// of the stream. The consumer's own node can't decide this, because its replica of the stream may still be catching up.
func (r *consumerRecord) isAheadOf(s *streamRecord) bool {
	if r.AheadSince.IsZero() || r.Condition.NeedsAttention() || r.LossesIntended {
		return false
	}
	isConfirmed := s.Leader != "" && s.MeasuredAt.After(r.AheadSince) && r.Position > s.LastSeq
	return isConfirmed && r.MeasuredAt.Sub(r.AheadSince) >= minGracePeriod
}

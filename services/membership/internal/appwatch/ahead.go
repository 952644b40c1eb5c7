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

// followAhead records since when the consumer has stayed at one position beyond the end of this node's replica of the stream.
func (r *consumerRecord) followAhead(s *serverStream, last *consumerRecord) {
	switch {
	case r.Position <= s.State.LastSeq:
		r.AheadSince = time.Time{}
	case r.Position == last.Position && !last.AheadSince.IsZero():
		r.AheadSince = last.AheadSince
	default:
		r.AheadSince = r.MeasuredAt
	}
}

// isAheadOf reports whether a later reading from the stream's leader confirms that the consumer is ahead. The consumer's own
// node can't decide this, because its replica of the stream may still be catching up.
func (r *consumerRecord) isAheadOf(s *streamRecord) bool {
	if r.AheadSince.IsZero() || r.Condition.NeedsAttention() || r.LossesIntended {
		return false
	}
	isConfirmed := s.Leader != "" && s.MeasuredAt.After(r.AheadSince) && r.Position > s.LastSeq
	return isConfirmed && r.MeasuredAt.Sub(r.AheadSince) >= minPatience
}

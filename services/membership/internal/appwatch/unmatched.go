package appwatch

import "time"

// A work queue keeps a job until a consumer has finished it. So a job that is still there after every consumer has passed it
// matches no filter, unless it was given up. That needs no subject.

// unmatched is a time in which a work queue has had jobs that no consumer will take.
type unmatched struct {
	Since   time.Time `json:"since"`
	LastSeq uint64    `json:"last_seq"` // none of those that are counted has a higher sequence number
}

// clearedSeq returns up to which sequence number a consumer of a work queue needs no job. It returns 0 if it matches them all.
func clearedSeq(s *serverStream, c *serverConsumer) uint64 {
	switch {
	case s.Config.Retention != "workqueue" || !c.isFiltered():
		return 0
	case c.Unacked > 0:
		return c.AckFloor.StreamSeq
	case c.Pending > 0:
		return c.Delivered.StreamSeq
	}
	return s.State.LastSeq
}

// followUnmatched counts the unmatched jobs of the leader's reading, and those that retention has removed since the last one.
func (r *streamRecord) followUnmatched(s *serverStream, last *streamRecord, consumers map[consumerKey]*consumerRecord) {
	isEveryConsumerRead := len(s.Consumers) >= s.State.Consumers
	if s.Config.Retention != "workqueue" || !isEveryConsumerRead {
		return
	}
	cleared := s.State.LastSeq
	givenUp := uint64(0)
	isTaken := false // a new consumer, or one with a new filter, may have taken the jobs
	for i := range s.Consumers {
		c := &s.Consumers[i]
		// Only a consumer's leader knows what is pending. Its record is one reading old, in which time finished jobs have left.
		before := consumers[consumerKey{r.key(), c.Name}]
		if before == nil {
			return
		}
		cleared = min(cleared, before.ClearedSeq, clearedSeq(s, c))
		isTaken = isTaken || !c.isFiltered() || c.Created.After(last.MeasuredAt)
		if c.hasMaxDeliver() {
			givenUp += max(clampToUint(c.Redelivered), clampToUint(before.Redelivered))
		}
	}
	since := r.MeasuredAt
	if last.Waiting != nil && !isTaken {
		since = last.Waiting.Since
		r.countLostJobs(s, last)
	}
	if s.State.Messages == 0 || s.State.FirstSeq > cleared {
		return
	}
	passed := max(1, subOrZero(s.State.Messages, s.State.LastSeq-cleared))
	if r.Unmatched = subOrZero(passed, givenUp); r.Unmatched == 0 {
		return
	}
	if s.State.FirstTime.After(since) && r.Lost == last.Lost { // the earlier ones were taken
		since = s.State.FirstTime
	}
	r.Waiting = &unmatched{Since: since, LastSeq: cleared}
}

func (r *streamRecord) countLostJobs(s *serverStream, last *streamRecord) {
	if s.State.FirstSeq > last.FirstSeq && s.hasAppliedRetention(last.FirstAt, r.MeasuredAt) {
		r.Lost += max(1, subOrZero(last.Unmatched, s.maxStoredUpTo(last.Waiting.LastSeq)))
		r.LostAt = r.MeasuredAt
	}
}

func (r *streamRecord) hasUnmatchedJobs() bool {
	return r.Waiting != nil && !r.LossesIntended && r.MeasuredAt.Sub(r.Waiting.Since) >= gracePeriodOf(r.AppIntent)
}

package appwatch

import "time"

// A work queue keeps a job until a consumer has finished it. A job that is still there after every consumer has passed
// it therefore matches no filter, unless it reached max_deliver. Detecting this doesn't require reading any subjects.

// unmatchedPeriod is a period in which a work queue has held jobs that no consumer will take.
type unmatchedPeriod struct {
	Since   time.Time `json:"since"`
	LastSeq uint64    `json:"last_seq"` // none of the counted jobs has a higher sequence
}

// clearedSeq returns the stream sequence up to which the filtered consumer c needs no more messages from work queue s.
// Messages that remain up to there don't match its filter. It returns 0 if s isn't a work queue, or if c has no filter
// and so matches every message.
func clearedSeq(s *serverStream, c *serverConsumer) uint64 {
	switch {
	case s.Config.Retention != "workqueue" || !c.isFiltered():
		return 0
	case c.Unacked > 0:
		return c.AckFloor.StreamSeq
	case c.Pending > 0:
		return c.Delivered.StreamSeq
	}
	return s.State.LastSeq // nothing is pending
}

// updateUnmatched sets r.Unmatched to the number of jobs in work queue s that no consumer's filter matches, and which
// nobody will therefore process. It adds those that retention has removed since the previous poll to r.Lost. s must
// come from the stream's leader. last and consumers are the previous poll's records.
func (r *streamRecord) updateUnmatched(s *serverStream, last *streamRecord, consumers map[consumerKey]*consumerRecord) {
	isEveryConsumerRead := len(s.Consumers) >= s.State.Consumers
	if s.Config.Retention != "workqueue" || !isEveryConsumerRead {
		return
	}

	// Find the sequence that every consumer has passed.
	clearedByAll := s.State.LastSeq
	givenUp := uint64(0) // jobs that may have reached a consumer's max_deliver
	mayBeTaken := false  // a new consumer, or one with a new filter, may have taken the jobs
	for i := range s.Consumers {
		c := &s.Consumers[i]
		// Only a consumer's leader knows what is pending, so use its record. That is one poll old, which gives finished
		// jobs time to leave the stream.
		previous := consumers[consumerKey{r.key(), c.Name}]
		if previous == nil {
			return
		}
		clearedByAll = min(clearedByAll, previous.ClearedSeq, clearedSeq(s, c))
		mayBeTaken = mayBeTaken || !c.isFiltered() || c.Created.After(last.MeasuredAt)
		if c.hasMaxDeliver() {
			givenUp += max(clampToUint(c.Redelivered), clampToUint(previous.Redelivered))
		}
	}

	// If the previous poll found unmatched jobs too, continue that period.
	since := r.MeasuredAt
	if last.UnmatchedPeriod != nil && !mayBeTaken {
		since = last.UnmatchedPeriod.Since
		r.countLostJobs(s, last)
	}

	// Jobs that remain although every consumer has passed them are unmatched, unless they reached max_deliver.
	if s.State.Messages == 0 || s.State.FirstSeq > clearedByAll {
		return
	}
	leftBehind := max(1, subOrZero(s.State.Messages, s.State.LastSeq-clearedByAll)) // all messages, minus the most that can lie beyond clearedByAll
	if r.Unmatched = subOrZero(leftBehind, givenUp); r.Unmatched == 0 {
		return
	}

	if s.State.FirstTime.After(since) && r.Lost == last.Lost { // the earlier jobs were consumed after all
		since = s.State.FirstTime
	}
	r.UnmatchedPeriod = &unmatchedPeriod{Since: since, LastSeq: clearedByAll}
}

// countLostJobs adds to r.Lost the unmatched jobs that the stream's limits have removed since the previous poll.
func (r *streamRecord) countLostJobs(s *serverStream, last *streamRecord) {
	if s.State.FirstSeq > last.FirstSeq && s.hasAppliedRetention(last.FirstAt, r.MeasuredAt) {
		r.Lost += max(1, subOrZero(last.Unmatched, s.maxStoredUpTo(last.UnmatchedPeriod.LastSeq)))
		r.LostAt = r.MeasuredAt
	}
}

func (r *streamRecord) hasUnmatchedJobs() bool {
	return r.UnmatchedPeriod != nil && !r.LossesIntended && r.MeasuredAt.Sub(r.UnmatchedPeriod.Since) >= gracePeriodOf(r.AppIntent)
}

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
// Messages that remain up to there don't match its filter, or have reached its max_deliver. It returns 0 if s isn't a
// work queue, or if c has no filter and so matches every message.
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

// updateUnmatched finds jobs in work queue s that no consumer's filter matches, so that nobody will process them. It
// sets r.Unmatched to their number, and adds to r.Lost those that retention has removed since the previous poll. s must
// come from the stream's leader. last and consumers are the previous poll's records.
//
// A work queue removes each finished job. So if every consumer has got past sequence 90, any job still stored up to 90
// was either taken by nobody, or reached max_deliver.
func (r *streamRecord) updateUnmatched(s *serverStream, last *streamRecord, consumers map[consumerKey]*consumerRecord) {
	isEveryConsumerRead := len(s.Consumers) >= s.State.Consumers
	if s.Config.Retention != "workqueue" || !isEveryConsumerRead {
		return
	}

	// Find the sequence that every consumer has passed.
	passedByAll := s.State.LastSeq
	givenUp := uint64(0) // jobs that may have reached a consumer's max_deliver
	mayMatchNow := false // a consumer is new or has no filter, so it may match the jobs that were unmatched before
	for i := range s.Consumers {
		c := &s.Consumers[i]
		// Only a consumer's leader knows what is pending, so use its record. That is one poll old, which gives finished
		// jobs time to leave the stream.
		previous := consumers[consumerKey{r.key(), c.Name}]
		if previous == nil {
			return
		}
		passedByAll = min(passedByAll, previous.ClearedSeq, clearedSeq(s, c))
		mayMatchNow = mayMatchNow || !c.isFiltered() || c.Created.After(last.MeasuredAt)
		if c.hasMaxDeliver() {
			givenUp += max(clampToUint(c.Redelivered), clampToUint(previous.Redelivered))
		}
	}

	// If the previous poll found unmatched jobs too, keep the time since when they have been waiting, and count those
	// that retention has removed.
	since := r.MeasuredAt
	if last.UnmatchedPeriod != nil && !mayMatchNow {
		since = last.UnmatchedPeriod.Since
		r.countLostJobs(s, last)
	}

	// Count the jobs that are still stored up to passedByAll.
	if s.State.Messages == 0 || s.State.FirstSeq > passedByAll {
		return
	}

	// For example, the stream has 15 messages and ends at 100, and passedByAll is 90. At most 10 lie beyond 90, so at
	// least 5 are left behind. The first message always is.
	minLeftBehind := max(1, subOrZero(s.State.Messages, s.State.LastSeq-passedByAll))
	r.Unmatched = subOrZero(minLeftBehind, givenUp)
	if r.Unmatched == 0 {
		return
	}

	// If even the oldest job is newer than since, the jobs that were waiting then are gone. Unless they were lost, they
	// were consumed after all, so the wait starts with the oldest remaining job.
	if s.State.FirstTime.After(since) && r.Lost == last.Lost {
		since = s.State.FirstTime
	}
	r.UnmatchedPeriod = &unmatchedPeriod{Since: since, LastSeq: passedByAll}
}

// countLostJobs adds to r.Lost the unmatched jobs that the stream's limits have removed since the previous poll.
func (r *streamRecord) countLostJobs(s *serverStream, last *streamRecord) {
	if s.State.FirstSeq > last.FirstSeq && s.mayHaveHitLimit(last.FirstAt, r.MeasuredAt) {
		r.Lost += max(1, subOrZero(last.Unmatched, s.maxStoredUpTo(last.UnmatchedPeriod.LastSeq)))
		r.LostAt = r.MeasuredAt
	}
}

func (r *streamRecord) hasUnmatchedJobs() bool {
	return r.UnmatchedPeriod != nil && !r.LossesIntended && r.MeasuredAt.Sub(r.UnmatchedPeriod.Since) >= declaredGracePeriod(r.AppIntent)
}

package client

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// sequencer delivers a durable room's messages to a subscription in sequence order, and fetches missing ones from the
// API. It is not safe for concurrent use.
type sequencer struct {
	sub               *RoomSubscription
	ctx               context.Context
	reorderer         *reorderer
	nextSeq           uint64             // the sequence number to deliver next
	highestSeq        uint64             // the highest sequence number that is known to exist
	pending           map[uint64]Message // received messages that wait for earlier ones
	lastStoredAt      time.Time          // no message before nextSeq was stored after this time
	restoreChecksLeft int                // how many more times to check whether the room was restored
	stats             SubscriptionStats
	handlerTime       time.Duration // time spent in the handler

	// suspectedSeq and suspectedStoredAt are the values of nextSeq and lastStoredAt when a restore from a backup was
	// first suspected. The check uses these values, because messages delivered since then may come from the restored
	// room and would mask earlier ones.
	suspectedSeq      uint64
	suspectedStoredAt time.Time
}

// suspectRestore schedules at least the given number of checks for whether the room was restored from a backup.
func (s *sequencer) suspectRestore(checks int) {
	if s.restoreChecksLeft == 0 {
		s.suspectedSeq = s.nextSeq
		s.suspectedStoredAt = s.lastStoredAt
	}
	s.restoreChecksLeft = max(s.restoreChecksLeft, checks)
}

// now returns the current time minus the total time spent in the handler. Reordering timeouts use this clock, so that a
// slow handler does not make them expire.
func (s *sequencer) now() time.Time { return time.Now().Add(-s.handlerTime) }

// newSequencer returns a sequencer, which delivers a durable room's messages in order, positioned at the subscription's
// start. It also reads the messages just before that position, to learn which message comes next from each sender. ctx
// limits this setup, and runCtx the delivery.
func (r *RoomSubscription) newSequencer(ctx, runCtx context.Context) (*sequencer, error) {
	s := &sequencer{sub: r, ctx: runCtx, pending: map[uint64]Message{}}
	s.reorderer = newReorderer(func(m Message) {
		// Next is where a reader would resume. It must not skip held messages, and must not go beyond the message after
		// m, because FromCursor takes m's time as that of the message before Next.
		m.Next = min(s.reorderer.held.lowest(s.nextSeq), m.Seq+1)
		began := time.Now()
		r.dispatch(runCtx, m)
		s.handlerTime += time.Since(began)
	}, &s.stats)

	api := r.room.conn.cfg.API
	room := r.room.id
	from := r.opts.From
	if from.kind == fromTime {
		seq, _, err := r.room.Cursor(ctx, from)
		if err != nil {
			return nil, err
		}
		from = FromSequence(seq)
	}

	switch from.kind {
	case fromStart: // start at the oldest stored message, or at a lost range before it, so that the loss is reported
		s.nextSeq = 1
		page, err := api.fetchMessages(ctx, room, MessageQuery{Limit: 1})
		if err != nil {
			return nil, err
		}
		s.nextSeq += page.ExpiredTo // ExpiredTo is the last sequence of a room that is now empty
		if len(page.Messages) > 0 {
			s.nextSeq = page.Messages[0].Seq // earlier messages are no longer stored
			if len(page.Lost) > 0 {
				s.nextSeq = max(1, min(s.nextSeq, page.Lost[0].First))
			}
		}

	case fromSequence:
		// Read the messages just before the start, without going below sequence 1.
		fetchLookBack := func() ([]bus.StoredMessage, error) {
			page, _, err := api.Messages(ctx, room,
				MessageQuery{After: from.seq - 1 - min(from.seq-1, lookBackMessages), Limit: lookBackMessages})
			return page, err
		}
		page, err := fetchLookBack()
		s.nextSeq = from.seq
		s.lastStoredAt = from.at
		// Check whether the room was restored from a backup since the cursor was saved. If the cursor's last message
		// still exists, it wasn't. Timestamps alone do not prove a restore, because the clocks of two leaders differ.
		if err == nil && !from.at.IsZero() &&
			!slices.ContainsFunc(page, func(m bus.StoredMessage) bool { return m.Time.Equal(from.at) }) {
			s.suspectRestore(1)
			if _, err = s.checkRestored(ctx); err == nil && s.nextSeq != from.seq {
				from.seq = s.nextSeq
				page, err = fetchLookBack()
			}
		}

		// A start position without a time can't be checked that way, so just check that the room has reached it.
		if err == nil && from.at.IsZero() && endsBefore(page, from.seq-1) {
			// Large messages or a slow node can cut a page short. The time of the page's last message must not be used
			// then: the messages between it and the cursor are newer, and would look like those of a restored room.
			var newestAt time.Time
			newestAt, err = r.room.checkSeqReached(ctx, from.seq-1)
			s.lastStoredAt = cmp.Or(newestAt, time.Now())
		}
		if err != nil {
			return nil, err
		}
		s.nextSeq = from.seq
		s.recordEarlier(page)

	default: // fromNow
		limit := lookBackMessages
		if s.isTopicRestricted() { // the sender's order isn't restored for such a member, so there's no need to look back
			limit = 1
		}
		page, last, err := api.Messages(ctx, room, MessageQuery{Newest: true, Limit: limit})
		if err != nil {
			return nil, err
		}
		s.nextSeq = last + 1
		s.recordEarlier(page)
		// A lagging replica leaves out the newest messages. Record the current time instead of theirs, or they would
		// later look like messages of a restored room.
		if endsBefore(page, last) && !s.isTopicRestricted() {
			s.recordStoredAt(time.Now())
		}
	}

	s.highestSeq = s.nextSeq - 1
	if s.lastStoredAt.IsZero() && from.kind != fromStart {
		s.lastStoredAt = time.Now()
	}
	return s, nil
}

// endsBefore reports whether page has neither message seq nor a later one.
func endsBefore(page []bus.StoredMessage, seq uint64) bool {
	return len(page) == 0 || page[len(page)-1].Seq < seq
}

// checkRestored reports whether the room was restored from a backup, which makes it reuse sequence numbers. If so, it
// calls DialConfig.OnMissed and rewinds delivery to the first message since the restore. If not, it counts down
// restoreChecksLeft.
func (s *sequencer) checkRestored(ctx context.Context) (bool, error) {
	// suspectedSeq and suspectedStoredAt are the position and time at which the restore was first suspected. Without a
	// time, as with FromStart before its first message, there is nothing to compare with.
	if s.suspectedStoredAt.IsZero() {
		s.restoreChecksLeft = 0
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	room := s.sub.room

	// RewindCursor returns the same sequence if the room wasn't restored.
	resumeSeq, err := room.conn.cfg.API.RewindCursor(ctx, room.id, s.suspectedSeq, s.suspectedStoredAt)
	if err != nil {
		return false, err
	}
	if resumeSeq == s.suspectedSeq {
		s.restoreChecksLeft = max(0, s.restoreChecksLeft-1)
		return false, nil
	}

	room.conn.reportMissed(room.id, bus.E(bus.Conflict,
		"an older state of room %s was restored: newer messages are lost, and the next one has sequence number %d again", room.id, resumeSeq))

	s.nextSeq = resumeSeq
	s.highestSeq = resumeSeq
	s.restoreChecksLeft = 0
	for seq := range s.pending {
		s.dropPending(seq)
	}
	return true, nil
}

// recordEarlier shows the reorderer the messages in page that precede the subscription's start, without delivering
// them. The reorderer holds a message back until it has seen the sender's previous one, so it would otherwise wait for
// these.
func (s *sequencer) recordEarlier(page []bus.StoredMessage) {
	for _, stored := range page {
		if stored.Seq < s.nextSeq {
			s.reorderer.recordEarlier(messageFromStored(s.sub.room.id, stored))
			s.recordStoredAt(stored.Time)
		}
	}
}

const (
	// maxFetchBackoffRounds limits the delay between attempts to fetch missing messages to 1.6 s.
	maxFetchBackoffRounds = 4
	// maxRejectedBackoffRounds lets that delay grow to maxReconnectDelay after a rejection: the user may no longer be a
	// member, and the audit log records each rejected read.
	maxRejectedBackoffRounds = 10
)

// deliveryLoop delivers a durable room's messages as they arrive over NATS, and fetches any missing ones from the API.
// It runs until ctx is canceled or the subscription is drained.
func (r *RoomSubscription) deliveryLoop(ctx context.Context, s *sequencer) {
	var retryTimer <-chan time.Time // when to fetch again; nil if a fetch may be made at once
	failures := 0
	suspectedGap := uint64(0)                 // state that fetchMissing keeps between calls
	fetchToEnd := r.opts.From.kind != fromNow // catch up at once, because earlier messages may exist
	connectCount := r.room.conn.state().connectCount
	drainRequested := r.drainRequested
	isDraining := false

	for {
		// After a reconnect, read to the end of the room. The messages missed in the outage may be the newest, so that
		// no later one would reveal the gap.
		state := r.room.conn.state()
		if state.connectCount > connectCount {
			connectCount = state.connectCount
			fetchToEnd = true

			// The room may also have been restored from a backup during the outage, so schedule one check for that.
			s.suspectRestore(1)
		}

		s.processBuffered()
		needsFetch := fetchToEnd || s.hasMissing() || s.restoreChecksLeft > 0
		if needsFetch && retryTimer == nil {
			isComplete, err := s.fetchMissing(fetchToEnd, &suspectedGap)
			switch {
			case ctx.Err() != nil:
				return
			case isDraining && err != nil && bus.CodeOf(err) != bus.Unavailable:
				// The user may not read the remaining messages, so stop trying.
				fetchToEnd = false
				s.highestSeq = s.nextSeq - 1 // forget that later messages exist
			case err == nil && !isComplete && len(s.pending) == 0 && failures > maxHeadFetchFailures:
				// An announced message never appeared, so ignore the announcement.
				s.highestSeq = s.nextSeq - 1
				fetchToEnd = false
				failures = 0
			case err != nil || !isComplete: // back off and try again
				failures++
				maxRounds := maxFetchBackoffRounds
				if err != nil && bus.CodeOf(err) != bus.Unavailable {
					maxRounds = maxRejectedBackoffRounds
				}
				retryTimer = time.After(backoffAfter(min(failures, maxRounds)))
			default: // caught up
				fetchToEnd = false
				failures = 0
				if s.restoreChecksLeft > 0 {
					retryTimer = time.After(backoffAfter(maxRestoreChecks - s.restoreChecksLeft))
				}
			}
		}

		// Deliver the messages that have waited too long for their sender's earlier ones. heldTimer is nil if no
		// message is still held back.
		heldTimer := s.expireHeld()
		interval := gapCheckInterval
		if s.isTopicRestricted() { // a member who is restricted to some topics gets no announcement that would reveal a missed message
			interval /= 3
		}

		// Publish a copy of the statistics for other goroutines.
		stats := s.stats
		r.sequencerStats.Store(&stats)

		// A drain is finished once everything has been fetched and delivered.
		if isDraining && !fetchToEnd && heldTimer == nil && !s.hasMissing() {
			close(r.drained)
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-drainRequested:
			drainRequested = nil // handle it only once
			isDraining = true
			fetchToEnd = true
			retryTimer = nil
		case <-r.feed.ready:
		case <-r.inner.filtersChanged: // the NATS subscription has missed messages on the new topics
			fetchToEnd = true
		case <-state.changed:
		case <-retryTimer:
			retryTimer = nil
		case <-time.After(jitter(interval)): // the periodic check for missed messages
			fetchToEnd = true
		case <-heldTimer:
		}
	}
}

// hasMissing reports whether a message that is known to exist has not been received yet.
func (s *sequencer) hasMissing() bool { return s.highestSeq >= s.nextSeq || len(s.pending) > 0 }

// processBuffered processes everything that has arrived over NATS: messages, and announcements of the room's newest
// sequence number. It must run before each fetch from the API. Messages that are waiting in the buffer would otherwise
// look missing, and a subscription to a busy room would fetch every message from the API.
func (s *sequencer) processBuffered() {
	messages, highestSeq := s.sub.feed.takeAll()
	for _, m := range messages {
		s.processMessage(m)
	}
	s.highestSeq = max(s.highestSeq, highestSeq)
}

// processMessage handles a message received over NATS. It delivers the message if it is next in sequence, buffers it if
// it is early, and drops it if it is a duplicate. feed.release frees the message's space in the receive buffer; for a
// message in s.pending, dropPending does that later.
func (s *sequencer) processMessage(m Message) {
	switch {
	case m.Seq < s.nextSeq: // a duplicate
		s.sub.feed.release(m)
		s.stats.Duplicates++
		// An old sequence number with a newer time suggests that the room was restored from a backup.
		if m.Time.After(s.lastStoredAt) {
			s.suspectRestore(maxRestoreChecks)
		}
	case m.Seq == s.nextSeq && s.restoreChecksLeft == maxRestoreChecks:
		// A restore was just suspected, and none of the checks for it has run yet. Earlier messages probably exist, so
		// hold this one until the first check.
		s.dropPending(m.Seq)
		s.pending[m.Seq] = m
	case m.Seq == s.nextSeq:
		s.sub.feed.release(m)
		s.deliver(m)
		s.deliverPending()
	default: // early
		s.dropPending(m.Seq)
		s.pending[m.Seq] = m
		s.highestSeq = max(s.highestSeq, m.Seq)
	}
}

// dropPending discards the buffered out-of-order message with sequence number seq, if there is one.
func (s *sequencer) dropPending(seq uint64) {
	if m, ok := s.pending[seq]; ok {
		delete(s.pending, seq)
		s.sub.feed.release(m)
	}
}

// deliverPending delivers the buffered messages that have become next in sequence.
func (s *sequencer) deliverPending() {
	for {
		m, ok := s.pending[s.nextSeq]
		if !ok {
			return
		}
		s.dropPending(s.nextSeq)
		s.deliver(m)
	}
}

// recordStoredAt advances lastStoredAt to at, the storage time of a message that the sequencer has passed. It never
// moves lastStoredAt back.
func (s *sequencer) recordStoredAt(at time.Time) {
	if at.After(s.lastStoredAt) {
		s.lastStoredAt = at
	}
}

// deliver advances the sequencer past m, and passes m on to be delivered in its sender's order.
func (s *sequencer) deliver(m Message) {
	s.nextSeq = m.Seq + 1
	s.recordStoredAt(m.Time)

	// A member who is restricted to some topics may never see the sender's earlier messages, so don't wait for them.
	if s.isTopicRestricted() {
		s.reorderer.deliver(m)
		return
	}
	s.reorderer.add(m, s.now())
}

// isTopicRestricted reports whether the user may read only some topics of the room.
func (s *sequencer) isTopicRestricted() bool {
	return s.sub.room.conn.topicPermissions(s.sub.room.id) != nil
}

// expireHeld delivers the messages whose wait for their sender's earlier messages has timed out. It returns a channel
// that fires at the next such timeout, or nil if no message is waiting.
func (s *sequencer) expireHeld() <-chan time.Time {
	if at := s.reorderer.expire(s.now()); !at.IsZero() {
		return time.After(at.Sub(s.now()))
	}
	return nil
}

// fetchMissing fetches missing messages from the API and delivers them. If toEnd is true, it reads up to the room's
// newest message; otherwise it stops once no known message is missing. complete is false if some still are.
//
// *suspectedGap carries between calls a sequence number that a response omitted. Another node may still have that
// message, so it is reported as lost only when it is omitted a second time.
func (s *sequencer) fetchMissing(toEnd bool, suspectedGap *uint64) (complete bool, err error) {
	for {
		ctx, cancel := context.WithTimeout(s.ctx, fetchTimeout)
		page, err := s.sub.room.conn.cfg.API.fetchMessages(ctx, s.sub.room.id,
			MessageQuery{After: s.nextSeq - 1, Limit: fetchPageSize})
		cancel()

		// If NATS didn't deliver these messages, we may have missed a restore from a backup too. Schedule one check for
		// that before accepting them, because other messages may have to come first. The only exception is a
		// topic-restricted (Filtered) page whose first message did arrive over NATS.
		if len(page.Messages) > 0 && s.nextSeq > 1 {
			if _, wasReceived := s.pending[page.Messages[0].Seq]; !wasReceived || !page.Filtered {
				s.suspectRestore(1)
			}
		}
		if err == nil && s.restoreChecksLeft > 0 {
			var restored bool
			if restored, err = s.checkRestored(s.ctx); restored {
				continue
			}
		}
		if err != nil {
			return false, err
		}

		startSeq := s.nextSeq
		if n := len(page.Messages); n > 0 {
			s.sub.watermark.observe(page.Messages[n-1].Time)
		}

		// A page for a member who is restricted to some topics has gaps that mean nothing, so it is handled separately.
		if page.Filtered {
			if err := s.deliverFiltered(&page); err != nil {
				return false, err
			}
			hasAdvanced := s.nextSeq > startSeq
			s.processBuffered()
			if isDone := !s.hasMissing() && (!toEnd || len(page.Messages) == 0); isDone || !hasAdvanced {
				return !s.hasMissing(), nil
			}
			continue
		}

		// Deliver the page's messages, and account for the sequence numbers in between. page.Hidden lists the deleted
		// ones.
		for _, stored := range page.Messages {
			s.skipDeleted(&page.Hidden)
			if stored.Seq < s.nextSeq {
				continue
			}
			if page.State { // in a state room, the absent messages were replaced by newer ones
				s.skipSilentlyTo(stored.Seq)
			}

			// Messages are missing before this one. The first time, give up so that the caller retries. The second
			// time, report them as lost.
			if stored.Seq > s.nextSeq {
				if *suspectedGap != s.nextSeq {
					*suspectedGap = s.nextSeq
					return false, nil
				}
				s.skipAbsent(&page, stored.Seq)
				if stored.Seq < s.nextSeq { // it had also arrived over NATS, and was delivered while skipping
					continue
				}
			}
			s.dropPending(stored.Seq)
			s.stats.Fetched++
			s.deliver(messageFromStored(s.sub.room.id, stored))
			if s.ctx.Err() != nil {
				return false, s.ctx.Err()
			}
		}

		// Account for deleted and expired messages after the last one. Stop if the page brought nothing new.
		s.skipDeleted(&page.Hidden)
		s.skipAbsent(&page, page.ExpiredTo+1)
		if s.nextSeq == startSeq && len(page.Messages) == 0 {
			return !s.hasMissing(), nil
		}

		s.processBuffered()
		s.expireHeld()
		if !toEnd && !s.hasMissing() {
			return true, nil
		}
	}
}

// skipAbsent advances the sequencer to the sequence number target, past messages that the room doesn't have, and
// reports them to the application as gaps. Deleted messages, which page.Hidden lists, are skipped without a report.
func (s *sequencer) skipAbsent(page *messagePage, target uint64) {
	for s.nextSeq < target {
		// Handle the range up to the next deleted message.
		last := target - 1
		if len(page.Hidden) > 0 {
			last = min(last, page.Hidden[0]-1)
		}

		// splitGaps divides the range into expired and lost messages.
		for _, g := range page.splitGaps(s.sub.room.id, s.nextSeq, last) {
			s.skipGap(g)
		}

		s.nextSeq = last + 1
		s.skipDeleted(&page.Hidden)
	}
}

// skipDeleted advances the sequencer past deleted messages, and delivers the buffered messages that become next in
// sequence. deletedSeqs is the sorted list of deleted sequence numbers; the handled ones are removed from it. A deleted
// message is not reported as lost, and is not delivered even if it arrived before its deletion.
func (s *sequencer) skipDeleted(deletedSeqs *[]uint64) {
	for ; len(*deletedSeqs) > 0; *deletedSeqs = (*deletedSeqs)[1:] {
		// Discard any buffered copy of the deleted message, and deliver whatever precedes it.
		s.dropPending((*deletedSeqs)[0])
		s.deliverPending()
		if (*deletedSeqs)[0] > s.nextSeq { // other messages must come first
			return
		}
		if (*deletedSeqs)[0] == s.nextSeq {
			s.nextSeq++
			s.stats.Hidden++
			// In an encrypted room, each sender numbers its messages, and the decryptor checks for gaps. Tell it to
			// expect one.
			if s.sub.decryptor != nil {
				s.sub.runInOrder(s.ctx, func() { s.sub.decryptor.deleted++ })
			}
		}
	}
	s.deliverPending()
}

// skipGap counts the messages in g as lost, discards any buffered messages up to its end, and reports the gap to the
// application. The caller advances nextSeq.
func (s *sequencer) skipGap(g Gap) {
	s.stats.Lost += g.Last - g.First + 1
	for seq := range s.pending {
		if seq <= g.Last {
			s.dropPending(seq)
		}
	}
	s.sub.reportGap(s.ctx, g)
}

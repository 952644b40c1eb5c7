package client

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/internal/pace"
)

// sequencer delivers a durable room's messages to a subscription in sequence order, and fetches missing ones from the
// API. It is not safe for concurrent use.
type sequencer struct {
	sub               *RoomSubscription
	ctx               context.Context
	reorderer         *ordering.Reorderer[Message]
	nextSeq           uint64             // the sequence number to deliver next
	highestSeq        uint64             // the highest sequence number that is known to exist
	pending           map[uint64]Message // received messages that wait for earlier ones
	lastStoredAt      time.Time          // no message before nextSeq was stored after this time
	restoreChecksLeft int                // how many more times to check whether the room was restored
	stats             SubscriptionStats
	handlerTime       time.Duration // time spent in the handler
	suspectedGap      uint64        // the sequence number that a fetched page last lacked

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
// start. ctx limits this setup, and runCtx the delivery. It has to establish three things:
//
//   - nextSeq, the first sequence number to deliver.
//   - lastStoredAt, a time by which all earlier messages had been stored. It serves to detect that the room has gone
//     back and reuses sequence numbers: see Client.RewindCursor.
//   - Which message comes next from each sender. It learns that by reading the messages just before the start.
func (r *RoomSubscription) newSequencer(ctx, runCtx context.Context) (*sequencer, error) {
	s := &sequencer{sub: r, ctx: runCtx, pending: map[uint64]Message{}}

	// The reorderer holds a message back until its sender's earlier ones have been delivered, and then calls this
	// function.
	s.reorderer = ordering.NewReorderer(func(m Message) {
		// Set m.Next, the position from which an application that saves its cursor would resume. If 7 is delivered
		// while 5 is still held, that is 5. It is never beyond m.Seq+1, because a cursor pairs it with m's time.
		m.Next = min(s.reorderer.LowestHeld(s.nextSeq), m.Seq+1)
		began := time.Now()
		r.dispatch(runCtx, m)
		s.handlerTime += time.Since(began)
	})

	from := r.opts.From
	if from.kind == fromTime {
		seq, _, err := r.room.Cursor(ctx, from)
		if err != nil {
			return nil, err
		}
		from = FromSequence(seq)
	}

	var err error
	switch {
	case from.kind == fromStart:
		err = s.startAtOldest(ctx)
	case from.kind == fromSequence && from.at.IsZero():
		err = s.startAtSequence(ctx, from.seq)
	case from.kind == fromSequence:
		err = s.startAtCursor(ctx, from.seq, from.at)
	default: // fromNow
		err = s.startAfterNewest(ctx)
	}
	if err != nil {
		return nil, err
	}

	s.highestSeq = s.nextSeq - 1
	if s.lastStoredAt.IsZero() && from.kind != fromStart {
		s.lastStoredAt = time.Now()
	}
	return s, nil
}

// startAtOldest positions s at the oldest stored message, or at a lost range before it, so that the loss is reported.
func (s *sequencer) startAtOldest(ctx context.Context) error {
	room := s.sub.room
	page, err := room.conn.cfg.API.fetchMessages(ctx, room.id, MessageQuery{Limit: 1})
	if err != nil {
		return err
	}
	if len(page.Messages) == 0 {
		s.nextSeq = page.ExpiredTo + 1 // ExpiredTo is the last sequence of a room that is now empty
		return nil
	}

	s.nextSeq = page.Messages[0].Seq // earlier messages are no longer stored
	if len(page.Lost) > 0 {
		s.nextSeq = max(1, min(s.nextSeq, page.Lost[0].First))
	}
	return nil
}

// startAtCursor positions s at a saved cursor: seq, and lastReadAt, the time of the last message that was read. If the
// room has been restored since, it positions s at the first message after the restore.
func (s *sequencer) startAtCursor(ctx context.Context, seq uint64, lastReadAt time.Time) error {
	page, err := s.fetchBefore(ctx, seq)
	if err != nil {
		return err
	}
	s.nextSeq = seq
	s.lastStoredAt = lastReadAt

	// If the last message that was read is still there, the room wasn't restored. Otherwise ask the API, because
	// timestamps alone prove nothing when the clocks of two leaders differ.
	isLastReadStored := slices.ContainsFunc(page, func(m bus.StoredMessage) bool { return m.Time.Equal(lastReadAt) })
	if !isLastReadStored {
		s.suspectRestore(1 /* checks */)
		isRestored, err := s.checkRestored(ctx)
		if err != nil {
			return err
		}
		if isRestored { // s.nextSeq has moved back, so read the messages before that instead
			page, err = s.fetchBefore(ctx, s.nextSeq)
			if err != nil {
				return err
			}
		}
	}

	s.recordEarlier(page)
	return nil
}

// startAtSequence positions s at seq. Without a time, a restore can't be detected, so it only checks that the room has
// got that far.
func (s *sequencer) startAtSequence(ctx context.Context, seq uint64) error {
	page, err := s.fetchBefore(ctx, seq)
	if err != nil {
		return err
	}

	if endsBefore(page, seq-1) {
		// The page may just have been cut short by large messages or a slow node. So don't rely on the time of its last
		// message: the ones between that and the start are newer, and would look like those of a restored room.
		newestAt, err := s.sub.room.checkSeqReached(ctx, seq-1)
		if err != nil {
			return err
		}
		s.lastStoredAt = cmp.Or(newestAt, time.Now())
	}

	s.nextSeq = seq
	s.recordEarlier(page)
	return nil
}

// fetchBefore reads the lookBackMessages messages before seq, or all of them if there are fewer.
func (s *sequencer) fetchBefore(ctx context.Context, seq uint64) ([]bus.StoredMessage, error) {
	room := s.sub.room
	after := seq - 1 - min(seq-1, lookBackMessages) // the min keeps the unsigned subtraction from wrapping around
	page, _, err := room.conn.cfg.API.Messages(ctx, room.id, MessageQuery{After: after, Limit: lookBackMessages})
	return page, err
}

// startAfterNewest positions s at the next message that the room will store.
func (s *sequencer) startAfterNewest(ctx context.Context) error {
	limit := lookBackMessages
	if s.isTopicRestricted() { // the sender's order isn't restored for such a member, so there's no need to look back
		limit = 1
	}
	room := s.sub.room
	page, last, err := room.conn.cfg.API.Messages(ctx, room.id, MessageQuery{Newest: true, Limit: limit})
	if err != nil {
		return err
	}
	s.nextSeq = last + 1
	s.recordEarlier(page)

	// A lagging replica leaves out the newest messages. Record the current time instead of theirs, or they would later
	// look like messages of a restored room.
	if endsBefore(page, last) && !s.isTopicRestricted() {
		s.recordStoredAt(time.Now())
	}
	return nil
}

// endsBefore reports whether page has neither message seq nor a later one.
func endsBefore(page []bus.StoredMessage, seq uint64) bool {
	return len(page) == 0 || page[len(page)-1].Seq < seq
}

// checkRestored reports whether the room has gone back to an older state, and reuses sequence numbers. If so, it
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

// RecordEarlier shows the reorderer the messages in page that precede the subscription's start, without delivering
// them. The reorderer holds a message back until it has seen the sender's previous one, so it would otherwise wait for
// these.
func (s *sequencer) recordEarlier(page []bus.StoredMessage) {
	for _, stored := range page {
		if stored.Seq < s.nextSeq {
			s.reorderer.RecordEarlier(messageFromStored(s.sub.room.id, stored).label())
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
//
// Each round delivers what has arrived, fetches if there is a reason to, and waits for the next event. There are three
// reasons:
//
//   - A message is known to be missing, because a later one has arrived, or the room's feed has announced a higher
//     sequence number.
//   - The newest messages may have been missed, which nothing would reveal (fetchPlan.toEnd).
//   - The room may have been restored from a backup, which takes one or more checks (restoreChecksLeft).
func (r *RoomSubscription) deliveryLoop(ctx context.Context, s *sequencer) {
	plan := &fetchPlan{toEnd: r.opts.From.kind != fromNow} // catch up at once, because earlier messages may exist
	connectCount := r.room.conn.state().connectCount       // to notice reconnects
	drainRequested := r.drainRequested

	for {
		// After a reconnect, read to the end of the room. The messages missed in the outage may be the newest, so that
		// no later one would reveal the gap. The room may also have been restored from a backup meanwhile.
		state := r.room.conn.state()
		if state.connectCount > connectCount {
			connectCount = state.connectCount
			plan.toEnd = true
			s.suspectRestore(1 /* checks */)
		}

		s.processBuffered()
		needsFetch := plan.toEnd || s.hasMissing() || s.restoreChecksLeft > 0
		if needsFetch && plan.retryTimer == nil {
			isCaughtUp, err := s.fetchMissing(plan.toEnd)
			if ctx.Err() != nil {
				return
			}
			s.planNextFetch(plan, isCaughtUp, err)
		}

		// Deliver the messages that have waited too long for their sender's earlier ones. heldTimer is nil if no
		// message is still held back.
		heldTimer := s.expireHeld()
		r.sequencerStats.Store(s.copyStats()) // for other goroutines

		isAllDelivered := !plan.toEnd && heldTimer == nil && !s.hasMissing()
		if plan.isDraining && isAllDelivered {
			close(r.drained)
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-drainRequested:
			drainRequested = nil // handle it only once
			plan.isDraining = true
			plan.toEnd = true
			plan.retryTimer = nil
		case <-r.feed.ready:
		case <-r.inner.filtersChanged: // the NATS subscription has missed messages on the new topics
			plan.toEnd = true
		case <-state.changed:
		case <-plan.retryTimer:
			plan.retryTimer = nil
		case <-time.After(pace.Jitter(s.checkInterval())): // the periodic check for missed messages
			plan.toEnd = true
		case <-heldTimer:
		}
	}
}

// fetchPlan says when, and how far, a subscription next fetches messages from the API.
type fetchPlan struct {
	toEnd      bool             // read up to the room's newest message, even if none is known to be missing
	retryTimer <-chan time.Time // set while backing off; nil if a fetch may be made at once
	failures   int              // consecutive fetches that failed or left a gap
	isDraining bool
}

// planNextFetch updates plan with the results of fetchMissing. It gives up on messages that can't be fetched.
func (s *sequencer) planNextFetch(plan *fetchPlan, isCaughtUp bool, err error) {
	isRejected := err != nil && bus.CodeOf(err) != bus.Unavailable
	isOnlyAnnounced := err == nil && !isCaughtUp && len(s.pending) == 0

	switch {
	case isRejected && plan.isDraining:
		// The drain could never finish, so forget that later messages exist.
		s.highestSeq = s.nextSeq - 1
		plan.toEnd = false
	case isOnlyAnnounced && plan.failures > maxAnnouncedFetchFailures:
		// The fetches work, but a message that was only announced has never turned up, and no later one is waiting for
		// it. Stop expecting it.
		s.highestSeq = s.nextSeq - 1
		plan.toEnd = false
		plan.failures = 0
	case isRejected:
		plan.failures++
		plan.retryTimer = time.After(backoffAfter(min(plan.failures, maxRejectedBackoffRounds)))
	case err != nil || !isCaughtUp:
		plan.failures++
		plan.retryTimer = time.After(backoffAfter(min(plan.failures, maxFetchBackoffRounds)))
	default: // caught up
		plan.toEnd = false
		plan.failures = 0
		if s.restoreChecksLeft > 0 { // space out the remaining checks
			plan.retryTimer = time.After(backoffAfter(maxRestoreChecks - s.restoreChecksLeft))
		}
	}
}

// checkInterval returns how often to check for missed messages.
func (s *sequencer) checkInterval() time.Duration {
	if s.isTopicRestricted() { // such a member gets no announcements
		return gapCheckInterval / 3
	}
	return gapCheckInterval
}

// copyStats returns the counts of the sequencer and its reorderer together.
func (s *sequencer) copyStats() *SubscriptionStats {
	stats := s.stats
	stats.Duplicates += s.reorderer.Stats.Duplicates
	stats.Reordered = s.reorderer.Stats.Reordered
	stats.Late = s.reorderer.Stats.Late
	return &stats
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
		s.reorderer.Deliver(m)
		return
	}
	s.reorderer.Add(m, m.label(), s.now())
}

// isTopicRestricted reports whether the user may read only some topics of the room.
func (s *sequencer) isTopicRestricted() bool {
	return s.sub.room.conn.topicPermissions(s.sub.room.id) != nil
}

// expireHeld delivers the messages whose wait for their sender's earlier messages has timed out. It returns a channel
// that fires at the next such timeout, or nil if no message is waiting.
func (s *sequencer) expireHeld() <-chan time.Time {
	if at := s.reorderer.Expire(s.now()); !at.IsZero() {
		return time.After(at.Sub(s.now()))
	}
	return nil
}

// fetchMissing fetches messages from the API, page by page, and delivers them. If toEnd is true, it reads up to the
// room's newest message. Otherwise it stops once no known message is missing. In both cases it stops at a page that
// brings no progress. isCaughtUp is false if some message is still missing.
//
// If a page skips a sequence number, another node may still have that message. So the first time, fetchMissing only
// notes the number in s.suspectedGap and returns. If the next call finds the same gap, it reports the message as lost.
func (s *sequencer) fetchMissing(toEnd bool) (isCaughtUp bool, err error) {
	for {
		page, err := s.fetchNextPage()
		if err != nil {
			return false, err
		}

		startSeq := s.nextSeq
		s.passSkipped(&page)

		// Note the newest message that has arrived. Decryption uses that to tell whether it must ask for keys again.
		if n := len(page.Messages); n > 0 {
			s.sub.watermark.observe(page.Messages[n-1].Time)
		}

		// A topic-restricted page has gaps that mean nothing, so it is handled separately. The rules for stopping are
		// the same.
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

		if isComplete := s.deliverPage(&page); !isComplete {
			return false, s.ctx.Err() // nil if it stopped at a suspected gap
		}

		// Stop if the page brought nothing new.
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

// fetchNextPage fetches the messages from nextSeq on. If the room turns out to have been restored, it rewinds nextSeq and
// fetches again.
func (s *sequencer) fetchNextPage() (messagePage, error) {
	room := s.sub.room
	for {
		ctx, cancel := context.WithTimeout(s.ctx, fetchTimeout)
		page, err := room.conn.cfg.API.fetchMessages(ctx, room.id, MessageQuery{After: s.nextSeq - 1, Limit: fetchPageSize})
		cancel()
		if err != nil {
			return messagePage{}, err
		}

		// Having to fetch messages means that something was missed, and that could include a restore of the room from a
		// backup. The sequence numbers would then have changed meaning, so check for that before accepting the page.
		if len(page.Messages) > 0 && s.nextSeq > 1 {
			// A member who is restricted to some topics (Filtered) also fetches when nothing was missed, because other
			// topics leave gaps. For them, skip the check if the page's first message did arrive over NATS.
			if _, wasReceived := s.pending[page.Messages[0].Seq]; !wasReceived || !page.Filtered {
				s.suspectRestore(1 /* checks */)
			}
		}
		if s.restoreChecksLeft == 0 {
			return page, nil
		}

		isRestored, err := s.checkRestored(s.ctx)
		if err != nil || !isRestored {
			return page, err
		}
	}
}

// deliverPage delivers a fetched page, and accounts for the sequence numbers that it lacks. It stops early if it finds a
// gap for the first time, or if the subscription has ended.
func (s *sequencer) deliverPage(page *messagePage) (isComplete bool) {
	for _, stored := range page.Messages {
		s.skipDeleted(&page.Hidden)
		if stored.Seq < s.nextSeq {
			continue
		}
		if page.State { // in a state room, the absent messages were replaced by newer ones
			s.skipSilentlyTo(stored.Seq)
		}

		// Messages are missing before this one. Retry the first time, and report them as lost the second time.
		if stored.Seq > s.nextSeq {
			if s.suspectedGap != s.nextSeq {
				s.suspectedGap = s.nextSeq
				return false
			}
			s.skipAbsent(page, stored.Seq)
			if stored.Seq < s.nextSeq { // it had also arrived over NATS, and was delivered while skipping
				continue
			}
		}
		s.dropPending(stored.Seq)
		s.stats.Fetched++
		s.deliver(messageFromStored(s.sub.room.id, stored))
		if s.ctx.Err() != nil {
			return false
		}
	}

	// Account for deleted and expired messages after the last one.
	s.skipDeleted(&page.Hidden)
	s.skipAbsent(page, page.ExpiredTo+1)
	return true
}

// passSkipped advances the sequencer past the numbers that a restore has skipped, if it has reached them. If it had got
// further than the backup, it tells the application that the room has lost messages that were already delivered.
func (s *sequencer) passSkipped(page *messagePage) {
	skipped := page.skippedSet()
	resumeSeq := skipped.NextOutside(s.nextSeq)
	if resumeSeq == s.nextSeq {
		return
	}

	if room := s.sub.room; skipped.Has(s.nextSeq - 1) {
		room.conn.reportMissed(room.id, bus.E(bus.Conflict,
			"an older state of room %s was restored: newer messages are lost, and the next one has sequence number %d", room.id, resumeSeq))
	}

	// Messages that arrived early, before the restore, are gone from the room now. Deliver them while we have them.
	for _, seq := range page.Hidden {
		s.dropPending(seq)
	}
	for _, seq := range slices.Sorted(maps.Keys(s.pending)) {
		if m := s.pending[seq]; seq >= s.nextSeq && seq < resumeSeq {
			s.dropPending(seq)
			s.deliver(m)
		}
	}
	s.nextSeq = resumeSeq
	page.Hidden = slices.DeleteFunc(page.Hidden, func(seq uint64) bool { return seq < resumeSeq })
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

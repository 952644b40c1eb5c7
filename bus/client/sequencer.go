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
	order             *reorderer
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

// newSequencer returns a sequencer positioned at the subscription's start. It also reads the messages just before that
// position, to learn which message comes next from each sender.
func (r *RoomSubscription) newSequencer(ctx, run context.Context) (*sequencer, error) {
	s := &sequencer{sub: r, ctx: run, pending: map[uint64]Message{}}
	s.order = newReorderer(func(m Message) {
		m.Next = min(s.order.held.lowest(s.nextSeq), m.Seq+1) // FromCursor needs the time of the message before Message.Next
		began := time.Now()
		r.dispatch(run, m)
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
	case fromStart:
		s.nextSeq = 1
		page, err := api.fetchMessages(ctx, room, MessageQuery{Limit: 1})
		if err != nil {
			return nil, err
		}
		s.nextSeq += page.ExpiredTo
		if len(page.Messages) > 0 {
			s.nextSeq = page.Messages[0].Seq // earlier messages are no longer stored
			if len(page.Lost) > 0 {
				s.nextSeq = max(1, min(s.nextSeq, page.Lost[0].First))
			}
		}
	case fromSequence:
		before := func() ([]bus.StoredMessage, error) {
			page, _, err := api.Messages(ctx, room,
				MessageQuery{After: from.seq - 1 - min(from.seq-1, lookBackMessages), Limit: lookBackMessages})
			return page, err
		}
		page, err := before()
		s.nextSeq = from.seq
		s.lastStoredAt = from.at
		// If the cursor's last message still exists, nothing was restored. Timestamps alone do not
		// prove a restore, because the clocks of two leaders differ.
		if err == nil && !from.at.IsZero() &&
			!slices.ContainsFunc(page, func(m bus.StoredMessage) bool { return m.Time.Equal(from.at) }) {
			s.suspectRestore(1)
			if _, err = s.checkRestored(ctx); err == nil && s.nextSeq != from.seq {
				from.seq = s.nextSeq
				page, err = before()
			}
		}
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
	default:
		limit := lookBackMessages
		if s.isLimited() {
			limit = 1
		}
		page, last, err := api.Messages(ctx, room, MessageQuery{Newest: true, Limit: limit})
		if err != nil {
			return nil, err
		}
		s.nextSeq = last + 1
		s.recordEarlier(page)
		// A replica that lags leaves out the newest messages, which would later look like those of a restored room.
		if endsBefore(page, last) && !s.isLimited() {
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

// checkRestored reports whether the room was restored from a backup. If so, it calls DialConfig.OnMissed and
// rewinds delivery to the first message since the restore.
func (s *sequencer) checkRestored(ctx context.Context) (bool, error) {
	if s.suspectedStoredAt.IsZero() { // FromStart before its first message: there is nothing to compare with
		s.restoreChecksLeft = 0
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	room := s.sub.room
	next, err := room.conn.cfg.API.RewindCursor(ctx, room.id, s.suspectedSeq, s.suspectedStoredAt)
	if err != nil {
		return false, err
	}
	if next == s.suspectedSeq {
		s.restoreChecksLeft = max(0, s.restoreChecksLeft-1)
		return false, nil
	}
	room.conn.reportMissed(room.id, bus.E(bus.Conflict,
		"an older state of room %s was restored: newer messages are lost, and the next one has sequence number %d again", room.id, next))
	s.nextSeq = next
	s.highestSeq = next
	s.restoreChecksLeft = 0
	for seq := range s.pending {
		s.dropPending(seq)
	}
	return true, nil
}

func (s *sequencer) recordEarlier(page []bus.StoredMessage) {
	for _, stored := range page {
		if stored.Seq < s.nextSeq {
			s.order.recordEarlier(messageFromStored(s.sub.room.id, stored))
			s.recordStoredAt(stored.Time)
		}
	}
}

const (
	// maxFetchBackoffRounds limits the delay between attempts to fetch missing messages to 1.6 s.
	maxFetchBackoffRounds = 4
	// maxRefusedBackoffRounds lets that delay grow to maxReconnectDelay after a refusal: the user may no longer be a member,
	// and the audit log records each refused read.
	maxRefusedBackoffRounds = 10
)

// deliveryLoop delivers a durable room's messages as they arrive over NATS, and fetches any missing ones from the API.
// It runs until ctx ends or the subscription is drained.
func (r *RoomSubscription) deliveryLoop(ctx context.Context, s *sequencer) {
	var retry <-chan time.Time // when to try again after a failure
	failures := 0
	suspectedGap := uint64(0)
	fetchAll := r.opts.From.kind != fromNow // read at once, because earlier messages may exist
	connects := r.room.conn.state().connectCount
	last := r.drainRequested
	ending := false
	for {
		state := r.room.conn.state()
		if state.connectCount > connects { // messages of the outage may be the newest, so no later one would reveal the gap
			connects = state.connectCount
			fetchAll = true
			s.suspectRestore(1)
		}
		s.processBuffered()
		needsFetch := fetchAll || s.hasMissing() || s.restoreChecksLeft > 0
		if needsFetch && retry == nil {
			complete, err := s.fetchMissing(fetchAll, &suspectedGap)
			switch {
			case ctx.Err() != nil:
				return
			case ending && err != nil && bus.CodeOf(err) != bus.Unavailable: // the user may not read the remaining messages
				fetchAll = false
				s.highestSeq = s.nextSeq - 1
			case err == nil && !complete && len(s.pending) == 0 && failures > maxHeadFetchFailures:
				s.highestSeq = s.nextSeq - 1
				fetchAll = false
				failures = 0
			case err != nil || !complete:
				failures++
				maxRounds := maxFetchBackoffRounds
				if err != nil && bus.CodeOf(err) != bus.Unavailable {
					maxRounds = maxRefusedBackoffRounds
				}
				retry = time.After(backoffAfter(min(failures, maxRounds)))
			default:
				fetchAll = false
				failures = 0
				if s.restoreChecksLeft > 0 {
					retry = time.After(backoffAfter(maxRestoreChecks - s.restoreChecksLeft))
				}
			}
		}
		held := s.expireHeld()
		interval := gapCheckInterval
		if s.isLimited() { // a limited member gets no announcement that would reveal a missed message
			interval /= 3
		}
		stats := s.stats
		r.sequencerStats.Store(&stats)
		if ending && !fetchAll && held == nil && !s.hasMissing() {
			close(r.drained)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-last:
			last = nil
			ending = true
			fetchAll = true
			retry = nil
		case <-r.feed.ready:
		case <-r.sub.filtersChanged: // the feed has missed messages on the new topics since the change
			fetchAll = true
		case <-state.changed:
		case <-retry:
			retry = nil
		case <-time.After(jitter(interval)):
			fetchAll = true
		case <-held:
		}
	}
}

// hasMissing reports whether a message that is known to exist has not been received yet.
func (s *sequencer) hasMissing() bool { return s.highestSeq >= s.nextSeq || len(s.pending) > 0 }

// processBuffered processes all messages and sequence number announcements that have arrived over NATS. It must run
// before each fetch from the API, because an announcement can overtake its message, and because messages arrive during
// a fetch. Otherwise a subscription to a busy room would fetch every message from the API.
func (s *sequencer) processBuffered() {
	waiting, known := s.sub.feed.takeAll()
	for _, m := range waiting {
		s.processMessage(m)
	}
	s.highestSeq = max(s.highestSeq, known)
}

// processMessage handles a message received over NATS. It delivers the message if it is next in sequence, buffers it if
// it is early, and drops it if it is a duplicate.
func (s *sequencer) processMessage(m Message) {
	switch {
	case m.Seq < s.nextSeq:
		s.sub.feed.release(m)
		s.stats.Duplicates++
		if m.Time.After(s.lastStoredAt) {
			s.suspectRestore(maxRestoreChecks)
		}
	case m.Seq == s.nextSeq && s.restoreChecksLeft == maxRestoreChecks:
		// earlier messages probably exist: wait for the first restore check
		s.dropPending(m.Seq)
		s.pending[m.Seq] = m
	case m.Seq == s.nextSeq:
		s.sub.feed.release(m)
		s.deliver(m)
		s.deliverPending()
	default:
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

func (s *sequencer) deliver(m Message) {
	s.nextSeq = m.Seq + 1
	s.recordStoredAt(m.Time)
	if s.isLimited() { // a sender's earlier messages may have other topics, and would be awaited in vain
		s.order.deliver(m)
		return
	}
	s.order.add(m, s.now())
}

// isLimited reports whether the user may read only some topics of the room.
func (s *sequencer) isLimited() bool { return s.sub.room.conn.topicsOf(s.sub.room.id) != nil }

// expireHeld delivers the messages whose wait for their sender's earlier messages has timed out. It returns a channel
// that fires at the next such timeout, or nil if no message is waiting.
func (s *sequencer) expireHeld() <-chan time.Time {
	if at := s.order.expire(s.now()); !at.IsZero() {
		return time.After(at.Sub(s.now()))
	}
	return nil
}

// fetchMissing fetches missing messages from the API and delivers them. If all is true, it reads up to the room's
// newest message; otherwise it stops once no known message is missing. *suspectedGap carries between calls a sequence
// number that a response omitted. Another node may still have that message, so it is reported as lost only when it is
// omitted a second time.
func (s *sequencer) fetchMissing(all bool, suspectedGap *uint64) (complete bool, err error) {
	for {
		ctx, cancel := context.WithTimeout(s.ctx, fetchTimeout)
		page, err := s.sub.room.conn.cfg.API.fetchMessages(ctx, s.sub.room.id,
			MessageQuery{After: s.nextSeq - 1, Limit: fetchPageSize})
		cancel()
		if len(page.Messages) > 0 && s.nextSeq > 1 { // the feed missed these messages, so it may have missed a restore too
			if _, wasReceived := s.pending[page.Messages[0].Seq]; !wasReceived || !page.Filtered {
				s.suspectRestore(1)
			}
		}
		if err == nil && s.restoreChecksLeft > 0 {
			// check this before accepting messages, because others may have to come before them
			var restored bool
			if restored, err = s.checkRestored(s.ctx); restored {
				continue
			}
		}
		if err != nil {
			return false, err
		}
		before := s.nextSeq
		if n := len(page.Messages); n > 0 {
			s.sub.watermark.observe(page.Messages[n-1].Time)
		}
		if page.Filtered {
			if err := s.deliverFiltered(&page); err != nil {
				return false, err
			}
			hasAdvanced := s.nextSeq > before
			s.processBuffered()
			if isDone := !s.hasMissing() && (!all || len(page.Messages) == 0); isDone || !hasAdvanced {
				return !s.hasMissing(), nil
			}
			continue
		}
		for _, stored := range page.Messages {
			s.skipDeleted(&page.Hidden)
			if stored.Seq < s.nextSeq {
				continue
			}
			if page.State {
				s.skipSilentlyTo(stored.Seq)
			}
			if stored.Seq > s.nextSeq {
				if *suspectedGap != s.nextSeq {
					*suspectedGap = s.nextSeq
					return false, nil
				}
				s.skipAbsent(&page, stored.Seq)
				if stored.Seq < s.nextSeq { // skipDeleted has delivered it from the feed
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
		s.skipDeleted(&page.Hidden)
		s.skipAbsent(&page, page.ExpiredTo+1)
		if s.nextSeq == before && len(page.Messages) == 0 {
			return !s.hasMissing(), nil
		}
		s.processBuffered()
		s.expireHeld()
		if !all && !s.hasMissing() {
			return true, nil
		}
	}
}

// skipAbsent advances the sequencer to sequence number next, and reports the messages that it skips as gaps. Deleted
// messages are not reported.
func (s *sequencer) skipAbsent(page *messagePage, next uint64) {
	for s.nextSeq < next {
		last := next - 1
		if len(page.Hidden) > 0 {
			last = min(last, page.Hidden[0]-1)
		}
		for _, g := range page.splitGaps(s.sub.room.id, s.nextSeq, last) {
			s.skipGap(g)
		}
		s.nextSeq = last + 1
		s.skipDeleted(&page.Hidden)
	}
}

// skipDeleted advances the sequencer past deleted messages, and delivers the buffered messages that become next in
// sequence. hidden is the sorted list of deleted sequence numbers; the handled ones are removed from it. A deleted
// message is not reported as lost, and is not delivered even if it arrived before its deletion.
func (s *sequencer) skipDeleted(hidden *[]uint64) {
	for ; len(*hidden) > 0; *hidden = (*hidden)[1:] {
		s.dropPending((*hidden)[0])
		s.deliverPending()
		if (*hidden)[0] > s.nextSeq {
			return
		}
		if (*hidden)[0] == s.nextSeq {
			s.nextSeq++
			s.stats.Hidden++
			if s.sub.decryptor != nil {
				s.sub.runInOrder(s.ctx, func() { s.sub.decryptor.deleted++ })
			}
		}
	}
	s.deliverPending()
}

func (s *sequencer) skipGap(g Gap) {
	s.stats.Lost += g.Last - g.First + 1
	for seq := range s.pending {
		if seq <= g.Last {
			s.dropPending(seq)
		}
	}
	s.sub.reportGap(s.ctx, g)
}

package client

import (
	"context"
	"math/rand/v2"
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
	lastStoredAt      time.Time          // storage time of the newest message before nextSeq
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
func (a *sequencer) suspectRestore(checks int) {
	if a.restoreChecksLeft == 0 {
		a.suspectedSeq = a.nextSeq
		a.suspectedStoredAt = a.lastStoredAt
	}
	a.restoreChecksLeft = max(a.restoreChecksLeft, checks)
}

// now returns the current time minus the total time spent in the handler. Reordering timeouts use this clock, so that a
// slow handler does not make them expire.
func (a *sequencer) now() time.Time { return time.Now().Add(-a.handlerTime) }

// newSequencer returns a sequencer positioned at the subscription's start. It also reads the messages just before that
// position, to learn which message comes next from each sender.
func (r *RoomSubscription) newSequencer(ctx, run context.Context) (*sequencer, error) {
	a := &sequencer{sub: r, ctx: run, pending: map[uint64]Message{}}
	a.order = newReorderer(func(m Message) {
		m.Next = min(a.order.held.lowest(a.nextSeq), m.Seq+1) // FromCursor needs the time of the message before Message.Next
		began := time.Now()
		r.dispatch(run, m)
		a.handlerTime += time.Since(began)
	}, &a.stats)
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
		a.nextSeq = 1
		page, err := api.fetchMessages(ctx, room, MessageQuery{Limit: 1})
		if err != nil {
			return nil, err
		}
		if a.nextSeq += page.ExpiredTo; len(page.Messages) > 0 {
			a.nextSeq = page.Messages[0].Seq // earlier messages are no longer stored
			if len(page.Lost) > 0 {
				a.nextSeq = max(1, min(a.nextSeq, page.Lost[0].First))
			}
		}
	case fromSequence:
		before := func() ([]bus.StoredMessage, error) {
			page, _, err := api.Messages(ctx, room,
				MessageQuery{After: from.seq - 1 - min(from.seq-1, lookBackMessages), Limit: lookBackMessages})
			return page, err
		}
		page, err := before()
		a.nextSeq = from.seq
		a.lastStoredAt = from.at
		// If the cursor's last message still exists, nothing was restored. Timestamps alone do not
		// prove a restore, because the clocks of two leaders differ.
		if err == nil && !from.at.IsZero() &&
			!slices.ContainsFunc(page, func(m bus.StoredMessage) bool { return m.Time.Equal(from.at) }) {
			a.suspectRestore(1)
			if _, err = a.checkRestored(ctx); err == nil && a.nextSeq != from.seq {
				from.seq = a.nextSeq
				page, err = before()
			}
		}
		if err == nil && from.at.IsZero() && (len(page) == 0 || page[len(page)-1].Seq < from.seq-1) {
			err = r.room.checkSeqReached(ctx, from.seq-1)
		}
		if err != nil {
			return nil, err
		}
		a.nextSeq = from.seq
		a.recordEarlier(page)
	default:
		limit := lookBackMessages
		if a.isLimited() {
			limit = 1
		}
		page, last, err := api.Messages(ctx, room, MessageQuery{Newest: true, Limit: limit})
		if err != nil {
			return nil, err
		}
		a.nextSeq = last + 1
		a.recordEarlier(page)
	}
	a.highestSeq = a.nextSeq - 1
	if a.lastStoredAt.IsZero() && from.kind != fromStart {
		a.lastStoredAt = time.Now()
	}
	return a, nil
}

// checkRestored reports whether the room was restored from a backup. The sign of a restore is a message that is newer
// than all delivered ones but has a sequence number that was already passed. If there is one, checkRestored calls
// DialConfig.OnMissed and rewinds delivery to that message.
func (a *sequencer) checkRestored(ctx context.Context) (bool, error) {
	if a.suspectedStoredAt.IsZero() { // FromStart before its first message: there is nothing to compare with
		a.restoreChecksLeft = 0
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	room := a.sub.room
	page, _, err := room.conn.cfg.API.Messages(ctx, room.id, MessageQuery{Since: a.suspectedStoredAt.Add(1), Limit: 1})
	if err != nil {
		return false, err
	}
	if len(page) == 0 || page[0].Seq >= a.suspectedSeq {
		a.restoreChecksLeft = max(0, a.restoreChecksLeft-1)
		return false, nil
	}
	room.conn.reportMissed(room.id, bus.E(bus.Conflict,
		"an older state of room %s was restored: newer messages are lost, and the next one has number %d again", room.id, page[0].Seq))
	a.nextSeq = page[0].Seq
	a.highestSeq = page[0].Seq
	a.restoreChecksLeft = 0
	for seq := range a.pending {
		a.dropPending(seq)
	}
	return true, nil
}

func (a *sequencer) recordEarlier(page []bus.StoredMessage) {
	for _, s := range page {
		if s.Seq < a.nextSeq {
			a.order.recordEarlier(messageFromStored(a.sub.room.id, s))
			a.recordStoredAt(s.Time)
		}
	}
}

// deliveryLoop delivers a durable room's messages as they arrive over NATS, and fetches any missing ones from the API.
// It runs until ctx ends or the subscription is drained.
func (r *RoomSubscription) deliveryLoop(ctx context.Context, a *sequencer) {
	var retry <-chan time.Time // when to try again after a failure
	failures := 0
	suspectedGap := uint64(0)
	fetchAll := r.opts.From.kind != fromNow // read at once, because earlier messages may exist
	connects := r.room.conn.state().connects
	last := r.drainRequested
	ending := false
	for {
		state := r.room.conn.state()
		if state.connects > connects { // messages of the outage may be the newest, so no later one would reveal the gap
			connects = state.connects
			fetchAll = true
			a.suspectRestore(1)
		}
		a.processBuffered()
		if (fetchAll || a.hasMissing() || a.restoreChecksLeft > 0) && retry == nil {
			complete, err := a.fetchMissing(fetchAll, &suspectedGap)
			switch {
			case ctx.Err() != nil:
				return
			case ending && err != nil && bus.CodeOf(err) != bus.Unavailable: // the user may not read the remaining messages
				fetchAll = false
				a.highestSeq = a.nextSeq - 1
			case err == nil && !complete && len(a.pending) == 0 && failures > maxHeadFetchFailures:
				a.highestSeq = a.nextSeq - 1
				fetchAll = false
				failures = 0
			case err != nil || !complete:
				failures++
				maxRounds := 4
				if err != nil && bus.CodeOf(err) != bus.Unavailable {
					// perhaps the user is no longer a member; the audit log records each refused read
					maxRounds = 10
				}
				retry = time.After(backoff(min(failures, maxRounds)))
			default:
				fetchAll, failures = false, 0
				if a.restoreChecksLeft > 0 {
					retry = time.After(backoff(maxRestoreChecks - a.restoreChecksLeft))
				}
			}
		}
		held := a.expireHeld()
		interval := gapCheckInterval
		if a.isLimited() { // no announcement tells of a missed message
			interval /= 3
		}
		stats := a.stats
		r.sequencerStats.Store(&stats)
		if ending && !fetchAll && held == nil && !a.hasMissing() {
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
		case <-r.sub.filtersChanged: // the feed has lacked the new topics since the change
			fetchAll = true
		case <-state.changed:
		case <-retry:
			retry = nil
		case <-time.After(interval/2 + rand.N(interval)):
			fetchAll = true
		case <-held:
		}
	}
}

// hasMissing reports whether a message that is known to exist has not been received yet.
func (a *sequencer) hasMissing() bool { return a.highestSeq >= a.nextSeq || len(a.pending) > 0 }

// processBuffered processes all messages and sequence number announcements that have arrived over NATS. It must run
// before each fetch from the API, because an announcement can overtake its message, and because messages arrive during
// a fetch. Otherwise a subscription to a busy room would fetch every message from the API.
func (a *sequencer) processBuffered() {
	waiting, known := a.sub.feed.takeAll()
	for _, m := range waiting {
		a.processMessage(m)
	}
	a.highestSeq = max(a.highestSeq, known)
}

// processMessage handles a message received over NATS. It delivers the message if it is next in sequence, buffers it if
// it is early, and drops it if it is a duplicate.
func (a *sequencer) processMessage(m Message) {
	switch {
	case m.Seq < a.nextSeq:
		a.sub.feed.release(m)
		a.stats.Duplicates++
		if m.Time.After(a.lastStoredAt) {
			a.suspectRestore(maxRestoreChecks)
		}
	case m.Seq == a.nextSeq && a.restoreChecksLeft == maxRestoreChecks:
		// earlier messages probably exist: wait for the first restore check
		a.dropPending(m.Seq)
		a.pending[m.Seq] = m
	case m.Seq == a.nextSeq:
		a.sub.feed.release(m)
		a.deliver(m)
		a.deliverPending()
	default:
		a.dropPending(m.Seq)
		a.pending[m.Seq] = m
		a.highestSeq = max(a.highestSeq, m.Seq)
	}
}

// dropPending discards the buffered out-of-order message with sequence number seq, if there is one.
func (a *sequencer) dropPending(seq uint64) {
	if m, ok := a.pending[seq]; ok {
		delete(a.pending, seq)
		a.sub.feed.release(m)
	}
}

func (a *sequencer) deliverPending() {
	for {
		m, ok := a.pending[a.nextSeq]
		if !ok {
			return
		}
		a.dropPending(a.nextSeq)
		a.deliver(m)
	}
}

// recordStoredAt advances lastStoredAt to at, the storage time of a message that the sequencer has passed. It never
// moves lastStoredAt back.
func (a *sequencer) recordStoredAt(at time.Time) {
	if at.After(a.lastStoredAt) {
		a.lastStoredAt = at
	}
}

func (a *sequencer) deliver(m Message) {
	a.nextSeq = m.Seq + 1
	a.recordStoredAt(m.Time)
	if a.isLimited() { // a sender's earlier messages may have other topics, and would be awaited in vain
		a.order.deliver(m)
		return
	}
	a.order.add(m, a.now())
}

// isLimited reports whether the user may read only some topics of the room.
func (a *sequencer) isLimited() bool { return a.sub.room.conn.topicsOf(a.sub.room.id) != nil }

// expireHeld delivers the messages whose wait for their sender's earlier messages has timed out. It returns a channel
// that fires at the next such timeout, or nil if no message is waiting.
func (a *sequencer) expireHeld() <-chan time.Time {
	if at := a.order.expire(a.now()); !at.IsZero() {
		return time.After(at.Sub(a.now()))
	}
	return nil
}

// fetchMissing fetches missing messages from the API and delivers them. If all is true, it reads up to the room's
// newest message; otherwise it stops once no known message is missing. *suspectedGap carries between calls a sequence
// number that a response omitted. Another node may still have that message, so it is reported as lost only when it is
// omitted a second time.
func (a *sequencer) fetchMissing(all bool, suspectedGap *uint64) (complete bool, err error) {
	for {
		ctx, cancel := context.WithTimeout(a.ctx, fetchTimeout)
		page, err := a.sub.room.conn.cfg.API.fetchMessages(ctx, a.sub.room.id,
			MessageQuery{After: a.nextSeq - 1, Limit: fetchPageSize})
		cancel()
		if len(page.Messages) > 0 && a.nextSeq > 1 { // the feed missed these messages, so it may have missed a restore too
			if _, wasReceived := a.pending[page.Messages[0].Seq]; !wasReceived || !page.Filtered {
				a.suspectRestore(1)
			}
		}
		if err == nil && a.restoreChecksLeft > 0 {
			// check this before accepting messages, because others may have to come before them
			var restored bool
			if restored, err = a.checkRestored(a.ctx); restored {
				continue
			}
		}
		if err != nil {
			return false, err
		}
		before := a.nextSeq
		if n := len(page.Messages); n > 0 {
			a.sub.watermark.observe(page.Messages[n-1].Time)
		}
		if page.Filtered {
			if err := a.deliverFiltered(&page); err != nil {
				return false, err
			}
			hasAdvanced := a.nextSeq > before
			a.processBuffered()
			if isDone := !a.hasMissing() && (!all || len(page.Messages) == 0); isDone || !hasAdvanced {
				return !a.hasMissing(), nil
			}
			continue
		}
		for _, s := range page.Messages {
			if a.skipDeleted(&page.Hidden); s.Seq < a.nextSeq {
				continue
			}
			if page.State {
				a.skipSuperseded(s.Seq)
			}
			if s.Seq > a.nextSeq {
				if *suspectedGap != a.nextSeq {
					*suspectedGap = a.nextSeq
					return false, nil
				}
				if a.skipAbsent(&page, s.Seq); s.Seq < a.nextSeq { // skipDeleted has delivered it from the feed
					continue
				}
			}
			a.dropPending(s.Seq)
			a.stats.Fetched++
			a.deliver(messageFromStored(a.sub.room.id, s))
			if a.ctx.Err() != nil {
				return false, a.ctx.Err()
			}
		}
		a.skipDeleted(&page.Hidden)
		if a.skipAbsent(&page, page.ExpiredTo+1); a.nextSeq == before && len(page.Messages) == 0 {
			return !a.hasMissing(), nil
		}
		a.processBuffered()
		a.expireHeld()
		if !all && !a.hasMissing() {
			return true, nil
		}
	}
}

// skipAbsent advances the sequencer to sequence number next, and reports the messages that it skips as gaps. Deleted
// messages are not reported.
func (a *sequencer) skipAbsent(page *messagePage, next uint64) {
	for a.nextSeq < next {
		last := next - 1
		if len(page.Hidden) > 0 {
			last = min(last, page.Hidden[0]-1)
		}
		for _, g := range page.splitGaps(a.sub.room.id, a.nextSeq, last) {
			a.skipGap(g)
		}
		a.nextSeq = last + 1
		a.skipDeleted(&page.Hidden)
	}
}

// skipDeleted advances the sequencer past deleted messages, and delivers the buffered messages that become next in
// sequence. hidden is the sorted list of deleted sequence numbers; the handled ones are removed from it. A deleted
// message is not reported as lost, and is not delivered even if it arrived before its deletion.
func (a *sequencer) skipDeleted(hidden *[]uint64) {
	for ; len(*hidden) > 0; *hidden = (*hidden)[1:] {
		a.dropPending((*hidden)[0])
		if a.deliverPending(); (*hidden)[0] > a.nextSeq {
			return
		}
		if (*hidden)[0] == a.nextSeq {
			a.nextSeq++
			a.stats.Hidden++
			if a.sub.decryptor != nil {
				a.sub.runInOrder(a.ctx, func() { a.sub.decryptor.deleted++ })
			}
		}
	}
	a.deliverPending()
}

func (a *sequencer) skipGap(g Gap) {
	a.stats.Lost += g.Last - g.First + 1
	for seq := range a.pending {
		if seq <= g.Last {
			a.dropPending(seq)
		}
	}
	a.sub.reportGap(a.ctx, g)
}

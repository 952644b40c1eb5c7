package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	maxMessagesPerEvent  = 30              // new messages in one event
	messagesBeforeTarget = pageSize / 3    // shown above the message at which a room opens
	messageRetryInterval = 2 * time.Second // after a room's messages could not be read
)

// messageBatch is an event with messages of a room.
type messageBatch struct {
	Messages     []message `json:"messages"`
	Reset        bool      `json:"fresh,omitempty"`  // the messages replace all that the page has
	Read         uint64    `json:"read,omitempty"`   // with Reset: the position up to which the user has read
	HasOlder     bool      `json:"more,omitempty"`   // with Reset: there are older messages
	IsStale      bool      `json:"stale,omitempty"`  // with Reset: the history cannot be read, and these are cached messages
	Reloaded     bool      `json:"again,omitempty"`  // with Reset: the page has the room already, and has missed messages
	HasNewer     bool      `json:"later,omitempty"`  // with Reset: there are newer messages, after these
	ScrollTo     uint64    `json:"at,omitempty"`     // with Reset: the message to show first; 0: the newest
	FirstUnread  uint64    `json:"unseen,omitempty"` // with Reset: the first unread message
	Draft        string    `json:"draft,omitempty"`  // with Reset: the user's unsent draft
	MissedReason string    `json:"missed,omitempty"` // why messages before these are missing
	Deleted      []uint64  `json:"hidden,omitempty"` // sequence numbers of earlier messages that were deleted since

	Undecryptable []uint64 `json:"undecryptable,omitempty"` // sequence numbers of stored messages that the user can't decrypt
	IsUnused      bool     `json:"unused,omitempty"`        // with Reset: the room is durable, and has never had a message
}

// messageFeed tracks which of a room's messages one browser tab has received.
type messageFeed struct {
	*eventStream
	id       bus.RoomID
	position uint64 // of the message at which the room opens; 0: the first unread one

	subscription      *room  // nil: the next batch replaces all that the page has
	newestIndex       uint64 // message.Index of the newest message that the page has
	deletionsSent     int    // number of deletions already sent
	undecryptableSent int    // likewise, of messages that the subscription could not decrypt
	lastMissedReason  string
	hasMessages       bool // the page has received messages, even if only cached ones
}

// streamMessages sends a room's messages to the browser: first the existing ones around position (or the first unread
// one if it is 0), and then each new one. After an error it starts over.
func (st *eventStream) streamMessages(id bus.RoomID, position uint64) {
	feed := &messageFeed{eventStream: st, id: id, position: position}
	for {
		wake := st.dataChanged.changed() // get the channel first, so that no change is missed
		var retry <-chan time.Time
		isStreamOpen := true
		switch batch, err := feed.nextBatch(); {
		case err != nil:
			feed.subscription = nil                                                   // makes the next batch a full reload
			isStreamOpen = st.send(event{Kind: "said", Error: newErrorResponse(err)}) // "said" is the event kind for a room's messages
			retry = time.After(messageRetryInterval)
		case batch.hasNews():
			isStreamOpen = st.sendBatch(batch)
		}
		if !isStreamOpen {
			return
		}

		select {
		case <-wake:
		case <-retry:
		case <-st.ctx.Done():
			return
		}
		if !st.throttle() { // limits how often the page is updated
			return
		}
	}
}

func (b messageBatch) hasNews() bool {
	return b.Reset || len(b.Messages) > 0 || len(b.Deleted) > 0 || len(b.Undecryptable) > 0 || b.MissedReason != ""
}

// nextBatch returns the next update for a browser tab that shows a room. Usually the batch has just the messages and
// deletions that the tab hasn't received yet. If the feed can't continue from what the tab has, the batch has Reset
// set, and replaces everything.
func (f *messageFeed) nextBatch() (messageBatch, error) {
	r, err := f.manager.findRoom(f.id)
	if err != nil {
		return messageBatch{}, err
	}

	// Each subscription to a room has its own *room. So if the pointer is the same as last time, we can continue.
	var batch messageBatch
	if r == f.subscription {
		batch = f.newMessages() // sets Reset if some of the new messages were missed
	} else {
		// This is the first batch, or the last one failed, or the room was resubscribed. Request a reset, which is
		// carried out below. All that it needs is the latest reason why messages were missed, if any, to show to the
		// user.
		_, _, f.lastMissedReason = f.manager.messagesSince(r, 0)
		batch = messageBatch{Reset: true, MissedReason: f.lastMissedReason}
	}
	if batch.Reset {
		if batch, err = f.reload(r, batch.MissedReason); err != nil {
			return messageBatch{}, err
		}
		f.deletionsSent = 0                                           // send all deletions again
		f.undecryptableSent = len(f.manager.undecryptableSince(r, 0)) // the history says which of these are still so
	}
	f.subscription = r

	if len(batch.Messages) > 0 {
		f.manager.setSenderNames(f.ctx, r, batch.Messages)
		f.newestIndex = max(f.newestIndex, batch.Messages[len(batch.Messages)-1].Index)
	}

	// The room keeps an append-only list of deletions. Send the part that the tab hasn't had.
	batch.Deleted = f.manager.deletedSince(r, f.deletionsSent)
	f.deletionsSent += len(batch.Deleted)

	if !batch.Reset {
		batch.Undecryptable = f.manager.undecryptableSince(r, f.undecryptableSent)
		f.undecryptableSent += len(batch.Undecryptable)
	}
	return batch, nil
}

// newMessages returns the cached messages that the browser hasn't received. It sets Reset if some have already left the
// cache.
func (f *messageFeed) newMessages() messageBatch {
	messages, hasGap, missedReason := f.manager.messagesSince(f.subscription, f.newestIndex)
	batch := messageBatch{Messages: messages, Reset: hasGap}
	if hasGap && !f.subscription.Durable() {
		batch.MissedReason = "messages came faster than this page could show them"
	}
	if missedReason != f.lastMissedReason {
		f.lastMissedReason = missedReason
		batch.MissedReason = missedReason
	}
	return batch
}

// reload returns a batch that replaces all of the page's messages. If the cluster is unavailable and the page is still
// empty, it sends the cached messages in the meantime.
func (f *messageFeed) reload(r *room, missedReason string) (batch messageBatch, err error) {
	if !f.hasMessages && f.monitor.currentView().HasNoQuorum { // don't wait for the request to fail
		f.hasMessages = f.sendCachedHistory(r)
	}

	// If the feed is already showing r, this is a reload after missed messages, which jumps to the newest ones.
	batch, f.newestIndex, err = f.initialBatch(r, missedReason, f.position, r == f.subscription /* reloaded */)
	switch {
	case err == nil:
		f.hasMessages = true
	case !f.hasMessages && bus.CodeOf(err) == bus.Unavailable:
		f.hasMessages = f.sendCachedHistory(r)
	}
	return batch, err
}

// sendCachedHistory sends the browser the room's cached messages, as a fallback when its history cannot be read. It reports
// whether it sent any.
func (st *eventStream) sendCachedHistory(r *room) bool {
	cached := st.manager.cachedHistory(r)
	return r.Durable() && len(cached) > 0 && st.sendBatch(messageBatch{
		Messages: cached, Reset: true, IsStale: true, HasOlder: cached[0].Seq > 1, Draft: st.prefs.draft(r.ID()),
		MissedReason: "the cluster does not answer: these are the last known messages, and some may be missing",
	})
}

// sendBatch sends a batch to the browser, as events of the kind "said", and returns false if the stream has ended. New
// messages are sent in small chunks, because the browser can't paint while it processes one. A Reset batch replaces the
// whole page, and is sent in one piece.
func (st *eventStream) sendBatch(batch messageBatch) bool {
	for ; !batch.Reset && len(batch.Messages) > maxMessagesPerEvent; batch.Messages = batch.Messages[maxMessagesPerEvent:] {
		if !st.send(event{Kind: "said", Data: messageBatch{Messages: batch.Messages[:maxMessagesPerEvent]}}) {
			return false
		}
	}
	return st.send(event{Kind: "said", Data: batch})
}

// initialBatch returns the page of messages with which a browser tab opens a room. The page is placed around targetSeq
// if that is set, or else around the first unread message, or else at the newest. isReload means that the tab already
// shows the room but has missed messages, and always gets the newest.
//
// receivedCount is how many live messages this process had received in the room before the page was read. The caller
// continues with the live messages after those, so that none is missed.
func (st *eventStream) initialBatch(
	r *room, missedReason string, targetSeq uint64, isReload bool) (batch messageBatch, receivedCount uint64, err error,
) {
	ctx, cancel := context.WithTimeout(st.ctx, requestTimeout)
	defer cancel()

	receivedCount, lastReadSeq, firstUnread := st.manager.readState(r)
	batch = messageBatch{Reset: true, Reloaded: isReload, Read: lastReadSeq, MissedReason: missedReason, Draft: st.prefs.draft(r.ID())}
	if !isReload {
		batch.ScrollTo = cmp.Or(targetSeq, firstUnread)
		batch.FirstUnread = firstUnread
	}

	// A room that isn't durable has no history. Show the messages that this process has cached.
	if !r.Durable() {
		batch.Messages, _, _ = st.manager.messagesSince(r, 0)
		return batch, receivedCount, nil
	}

	var page messageBatch
	if batch.ScrollTo != 0 {
		page, err = st.manager.loadAround(ctx, r, batch.ScrollTo, messagesBeforeTarget)

		// The page starts messagesBeforeTarget sequence numbers before the target. Sequence numbers start at 1, so
		// there may be older messages only if the target is higher than that.
		page.HasOlder = batch.ScrollTo > messagesBeforeTarget
	}

	// Fall back on the newest page if there is no target, or nothing around it.
	if len(page.Messages) == 0 && err == nil {
		batch.ScrollTo = 0
		page, err = st.manager.loadHistory(ctx, r, 0 /* newest page */)
	}
	batch.Messages = page.Messages
	batch.HasOlder = page.HasOlder
	batch.HasNewer = page.HasNewer
	batch.Undecryptable = page.Undecryptable

	// Cache the page, to show while the cluster is unavailable.
	if err == nil {
		st.manager.mu.Lock()
		r.lastPage = slices.Clone(batch.Messages)
		batch.IsUnused = r.appliedSeq == 0 && r.received == 0 && len(r.undecryptable) == 0
		st.manager.mu.Unlock()
	}
	return batch, receivedCount, err
}

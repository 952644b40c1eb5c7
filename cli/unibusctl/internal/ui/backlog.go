package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

const (
	maxBacklog      = 20_000 // stored messages read at startup, per room
	backlogPageSize = 1000
	// maxQuietRoomMessages is the largest number of messages for which a room's history is searched for old alerts even though
	// nothing suggests that it has any.
	maxQuietRoomMessages = 5000
)

// backlog is the range of a durable room's stored messages that is read on subscribing, and what was found in it.
type backlog struct {
	first, last uint64 // sequence numbers; first is beyond last if there is nothing to read
	readCursor  uint64 // sequence of the newest message that the user has read
	isQuiet     bool   // the room has had at most maxQuietRoomMessages

	unread         []uint64
	newest         []client.Message // at most pageSize
	hasAlertTopics bool
}

// loadBacklog reads a durable room's unread messages and those newer than alerts.MaxAge, up to the newest maxBacklog
// messages. It uses them to set up the room's unread count, alert state and cached page.
func (rm *roomManager) loadBacklog(ctx context.Context, r *room) error {
	b, err := rm.locateBacklog(ctx, r)
	if err != nil {
		return err
	}

	// Each page has its own timeout. With one timeout for all of them, a large room on a slow link would start over
	// forever.
	for from := b.first; from <= b.last; {
		page, err := rm.readBacklogPage(ctx, r, b, from)
		if err != nil {
			return err
		}
		if len(page) == 0 {
			break
		}
		rm.applyBacklogPage(r, b, page)
		from = page[len(page)-1].Seq + 1
	}

	// Cache the newest messages for display.
	lastPage := make([]message, 0, len(b.newest))
	for _, m := range client.Ordered(b.newest) {
		lastPage = append(lastPage, rm.convertMessage(m))
	}

	rm.mu.Lock()
	defer rm.mu.Unlock()
	r.lastPage = lastPage

	// If the backlog doesn't reach back to the room's first message, older messages may have open alerts, which
	// replayOlderAlerts looks for later. A short room is searched even without any sign of alerts.
	if b.first > 1 && !r.IsState() {
		r.replay = &alertReplay{isWorthReplaying: b.hasAlertTopics || b.isQuiet}
	}

	// Add the unread messages that the subscription has delivered in the meantime.
	live := slices.DeleteFunc(r.unreadPositions, func(seq uint64) bool { return seq <= b.last })
	r.unreadPositions = slices.Concat(b.unread, live)
	return nil
}

// locateBacklog decides which of a room's stored messages the web UI reads when it subscribes. It needs the unread ones
// to count them, and the recent ones to find open alerts. The result is a range of sequence numbers that ends at the
// newest message, and has at most maxBacklog messages.
func (rm *roomManager) locateBacklog(ctx context.Context, r *room) (*backlog, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	api := rm.server.API
	id := r.ID()

	newest, newestSeq, err := api.Messages(ctx, id, client.MessageQuery{Newest: true, Limit: 1})
	if err != nil {
		return nil, err
	}
	var lastAt time.Time
	if len(newest) > 0 {
		lastAt = newest[0].Time
	}

	lastRead, err := rm.readCursor(ctx, id, newestSeq, lastAt)
	if err != nil {
		return nil, err
	}
	if newestSeq > maxQuietRoomMessages { // otherwise no restore has skipped numbers
		if r.skipped, err = r.Skipped(ctx); err != nil {
			return nil, err
		}
		lastRead = rm.passSkipped(id, lastRead, r.skipped)
	}
	r.readCursor = lastRead  // the newest message that the user has read
	r.appliedSeq = newestSeq // the backlog supplies the alerts up to here, so the live subscription skips those messages

	// Start at the first unread message, or at the first message within alerts.MaxAge if that comes earlier.
	firstRecent, _, err := api.Messages(ctx, id, client.MessageQuery{Since: rm.server.now().Add(-alerts.MaxAge), Limit: 1})
	if err != nil {
		return nil, err
	}
	firstToRead := min(newestSeq, lastRead) + 1 // if everything has been read, this is past the end and the range is empty
	if len(firstRecent) > 0 {
		firstToRead = min(firstRecent[0].Seq, lastRead+1)
	}

	// If the range is too long, keep its newest part, and just count the unread messages that are cut off. For example,
	// if the user has read up to 10 and the range now starts at 101, that is 90 messages.
	if lastCutOff := r.skipped.StepBack(newestSeq, maxBacklog); lastCutOff >= firstToRead {
		firstToRead = lastCutOff + 1
		r.untrackedUnread = int(r.skipped.CountOutside(lastRead+1, lastCutOff))
	}
	isQuiet := r.skipped.CountOutside(1, newestSeq) <= maxQuietRoomMessages
	return &backlog{first: firstToRead, last: newestSeq, readCursor: lastRead, isQuiet: isQuiet}, nil
}

// readBacklogPage reads one page of a room's stored messages, starting at sequence from. It records gaps in which the
// user has missed messages.
func (rm *roomManager) readBacklogPage(ctx context.Context, r *room, b *backlog, from uint64) ([]client.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	page, gaps, err := r.HistoryPage(ctx, client.MessageQuery{After: from - 1, Limit: backlogPageSize})
	if err != nil {
		return nil, err
	}

	for _, gap := range gaps {
		// Report lost messages, and unread messages that were removed. A cursor of 0 marks a new member, for whom
		// messages removed by retention are no loss.
		wasUnread := b.readCursor > 0 && gap.Last > b.readCursor
		if gap.Reason == client.GapLost || wasUnread {
			rm.recordMissed(r.ID(), gap.Err())
		}
	}

	// Load the members with the first page, because alert acknowledgements count only if their sender is known.
	if from == b.first && len(page) > 0 {
		members, err := rm.server.API.Members(ctx, r.ID(), true /* include former members */)
		if err != nil {
			return nil, err
		}
		rm.cacheMembers(r, members)
	}
	return page, nil
}

// applyBacklogPage adds a page of stored messages to b's unread and newest messages, and applies them to the room's
// alert state.
func (rm *roomManager) applyBacklogPage(r *room, b *backlog, page []client.Message) {
	rm.mu.Lock()
	defer rm.mu.Unlock()

	for _, m := range page {
		if m.Seq > b.last {
			return // the subscription delivers the rest
		}
		if m.Seq > b.readCursor && m.Sender != rm.server.API.Key() {
			b.unread = append(b.unread, m.Seq)
		}
		if !r.IsState() && alerts.IsRelevant(m.Topic, r.members[m.Sender]) {
			r.alertState.Apply(m, r.members[m.Sender])
			b.hasAlertTopics = true
		}
		b.newest = append(b.newest[max(0, len(b.newest)-pageSize+1):], m) // keep the last pageSize
	}
}

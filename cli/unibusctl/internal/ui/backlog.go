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

// backlog is the part of a durable room that is read when it is subscribed, and what was found in it.
type backlog struct {
	first, last uint64 // sequence numbers; first is beyond last if there is nothing to read
	read        uint64 // the user's read cursor

	unread         []uint64
	newest         []client.Message // at most pageSize
	hasAlertTopics bool
}

// loadBacklog reads a durable room's unread messages and those newer than alerts.MaxAge, up to the newest maxBacklog messages.
// replayOlderAlerts finds older alerts later. Each page has its own timeout: with one timeout for all pages, a large room on a
// slow link would start over for ever.
func (rm *roomManager) loadBacklog(ctx context.Context, r *room) error {
	b, err := rm.locateBacklog(ctx, r)
	if err != nil {
		return err
	}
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
	lastPage := make([]message, 0, len(b.newest))
	for _, m := range client.Ordered(b.newest) {
		lastPage = append(lastPage, rm.convertMessage(m))
	}
	rm.mu.Lock()
	defer rm.mu.Unlock()
	r.lastPage = lastPage
	if b.first > 1 && !r.IsState() {
		r.replay = &alertReplay{mayHaveAlerts: b.hasAlertTopics || b.last <= maxQuietRoomMessages}
	}
	live := slices.DeleteFunc(r.unreadPositions, func(seq uint64) bool { return seq <= b.last })
	r.unreadPositions = slices.Concat(b.unread, live)
	return nil
}

// locateBacklog finds where the backlog begins and ends, and sets the room's cursors.
func (rm *roomManager) locateBacklog(ctx context.Context, r *room) (*backlog, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	api := rm.server.API
	id := r.ID()
	newest, last, err := api.Messages(ctx, id, client.MessageQuery{Newest: true, Limit: 1})
	if err != nil {
		return nil, err
	}
	var lastAt time.Time
	if len(newest) > 0 {
		lastAt = newest[0].Time
	}
	read, err := rm.readCursor(ctx, id, last, lastAt)
	if err != nil {
		return nil, err
	}
	r.readCursor = read
	r.appliedSeq = last
	recent, _, err := api.Messages(ctx, id, client.MessageQuery{Since: rm.server.now().Add(-alerts.MaxAge), Limit: 1})
	if err != nil {
		return nil, err
	}
	first := min(last, read) + 1
	if len(recent) > 0 {
		first = min(recent[0].Seq, read+1)
	}
	if last >= first+maxBacklog {
		first = last - maxBacklog + 1
		r.untrackedUnread = int(first - min(first, read+1))
	}
	return &backlog{first: first, last: last, read: read}, nil
}

// readBacklogPage reads from the sequence number from on, and records the messages that the user has missed.
func (rm *roomManager) readBacklogPage(ctx context.Context, r *room, b *backlog, from uint64) ([]client.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	page, gaps, err := r.HistoryPage(ctx, client.MessageQuery{After: from - 1, Limit: backlogPageSize})
	if err != nil {
		return nil, err
	}
	for _, gap := range gaps {
		wasUnread := b.read > 0 && gap.Last > b.read // retention is no loss for a new member
		if gap.Reason == client.GapLost || wasUnread {
			rm.recordMissed(r.ID(), gap.Err())
		}
	}
	if from == b.first && len(page) > 0 { // acknowledgements count only if their sender is known
		members, err := rm.server.API.Members(ctx, r.ID(), true)
		if err != nil {
			return nil, err
		}
		rm.cacheMembers(r, members)
	}
	return page, nil
}

func (rm *roomManager) applyBacklogPage(r *room, b *backlog, page []client.Message) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	for _, m := range page {
		if m.Seq > b.last {
			return
		}
		if m.Seq > b.read && m.Sender != rm.server.API.Key() {
			b.unread = append(b.unread, m.Seq)
		}
		if !r.IsState() && alerts.IsRelevant(m.Topic, r.members[m.Sender]) {
			r.alertState.Apply(m, r.members[m.Sender])
			b.hasAlertTopics = true
		}
		b.newest = append(b.newest[max(0, len(b.newest)-pageSize+1):], m)
	}
}

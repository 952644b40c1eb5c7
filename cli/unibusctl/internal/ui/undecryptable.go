package ui

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// historyReader reads the stored messages for one page of a conversation, and notes where some can't be decrypted.
type historyReader struct {
	api  *client.Client
	room *room

	undecryptable []uint64 // sequence numbers; a long run of such messages may be listed only in part
}

// read is like client.Room.History, which leaves out what it can't decrypt without saying where.
func (h *historyReader) read(ctx context.Context, q client.MessageQuery) ([]client.Message, error) {
	if !h.room.Encrypted() {
		return h.room.History(ctx, q)
	}

	stored, _, err := h.api.Messages(ctx, h.room.ID(), q)
	if err != nil {
		return nil, err
	}
	readable, err := h.room.History(ctx, q)
	if err != nil || len(stored) == 0 {
		return readable, err
	}

	// A message that has arrived between the two requests pushes an old one off the newest page.
	if q.Newest && len(readable) > 0 && readable[len(readable)-1].Seq > stored[len(stored)-1].Seq {
		stored = slices.DeleteFunc(stored, func(s bus.StoredMessage) bool { return s.Seq < readable[0].Seq })
	}
	for _, s := range stored {
		if !slices.ContainsFunc(readable, func(m client.Message) bool { return m.Seq == s.Seq }) {
			h.undecryptable = append(h.undecryptable, s.Seq)
		}
	}
	return readable, nil
}

// recordGap notes messages that the room's subscription has skipped.
func (rm *roomManager) recordGap(r *room, gap client.Gap) {
	if gap.Reason != client.GapUndecryptable {
		rm.recordMissed(gap.Room, gap.Err())
		return
	}

	rm.mu.Lock()
	r.undecryptable = append(r.undecryptable, gap.First)
	rm.mu.Unlock()
	rm.server.dataChanged.notify()
}

// undecryptableSince returns the sequence numbers of the messages that the room's subscription couldn't decrypt, without
// the first n.
func (rm *roomManager) undecryptableSince(r *room, n int) []uint64 {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return slices.Clone(r.undecryptable[min(n, len(r.undecryptable)):])
}

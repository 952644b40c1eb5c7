package client

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
)

// History returns one page of a durable room's stored messages; see Client.Messages. It calls DialConfig.OnMissed for
// messages that the cluster has lost.
//
// In an encrypted room, History omits messages that cannot be decrypted, and reports their count to OnMissed. If a
// whole page would be omitted, it reads the next one, so an empty result always means that no message follows. If a
// missing key may still arrive, History omits nothing and returns a bus.Unavailable error. If the keys cannot be
// fetched, it returns that error.
func (r *Room) History(ctx context.Context, q MessageQuery) ([]Message, error) {
	messages, gaps, err := r.HistoryPage(ctx, q)
	for _, g := range gaps {
		if g.Reason == GapLost {
			r.conn.reportMissed(r.id, g.Err())
		}
	}
	return messages, err
}

// decryptPage converts a page of stored messages to Messages, and decrypts them if the room is encrypted. It omits
// those that can never be decrypted, and returns an error if a later attempt might succeed.
func (r *Room) decryptPage(ctx context.Context, page messagePage) ([]Message, error) {
	messages := make([]Message, 0, len(page.Messages))
	var decryptor *decryptor
	if r.encrypted {
		decryptor = r.keys.newDecryptor(false /* isNonDurable */)

		// Tell the decryptor how many messages were deleted on purpose, because they explain some gaps in the senders'
		// message counters.
		decryptor.deleted = uint64(len(page.Hidden))
	}

	for _, stored := range page.Messages {
		m := messageFromStored(r.id, stored)
		if r.encrypted {
			var err error
			m.Data, err = decryptor.decryptAndCheck(ctx, m.Sender, m.Topic, m.Data)
			if mayDecryptLater(err) {
				return nil, err
			}
			if err != nil {
				continue
			}
		}
		messages = append(messages, m)
	}
	return messages, nil
}

// Cursor converts a StartPosition into the arguments of FromCursor. An application that stores its position should call
// Cursor before it subscribes for the first time, and store the result. Otherwise a StartPosition such as "an hour ago"
// or "now" would mean another position after a restart.
func (r *Room) Cursor(ctx context.Context, from StartPosition) (next uint64, at time.Time, err error) {
	if from.kind == fromSequence {
		return from.seq, from.at, nil
	}

	api := r.conn.cfg.API
	// Find the end of the room first, so that messages that arrive meanwhile are not skipped.
	page, lastSeq, err := api.Messages(ctx, r.id, MessageQuery{Newest: true, Limit: 1})
	if len(page) > 0 {
		at = page[0].Time
	}
	if err != nil || from.kind == fromNow {
		return lastSeq + 1, at, err
	}

	// Find the first message since the start time. If there is none, start after the end.
	page, _, err = api.Messages(ctx, r.id, MessageQuery{Since: from.at, Limit: 1})
	if err != nil || len(page) == 0 || page[0].Seq > lastSeq {
		return lastSeq + 1, at, err
	}

	// The cursor's time must be just before that of the next message, so subtract one nanosecond.
	return page[0].Seq, page[0].Time.Add(-1), nil
}

// Skipped returns the sequence numbers that a durable room has passed over. A room that is restored from a backup
// continues at a much higher number, so that it never uses one twice. Use the result to count the messages between two
// sequence numbers, with [bus.Sequences.CountOutside].
func (r *Room) Skipped(ctx context.Context) (bus.Sequences, error) {
	page, err := r.conn.cfg.API.fetchMessages(ctx, r.id, MessageQuery{Newest: true, Limit: 1})
	return page.skippedSet(), err
}

// RewindCursor corrects a saved read position after a durable room has gone back to an older state and reused sequence
// numbers. That happens if the disks of the nodes are rolled back, or if a backup is restored below storage format
// version 13. You only need it if you read with Messages or Room.History, because subscriptions do this automatically.
//
// Pass the saved next and at, as for FromCursor, and continue from the returned sequence number. If new messages have
// been stored below next since a restore, that is the first of them. Otherwise it is next. The result is also next on
// error, or if at is zero.
func (c *Client) RewindCursor(ctx context.Context, id bus.RoomID, next uint64, at time.Time) (uint64, error) {
	if at.IsZero() {
		return next, nil
	}

	// A message that was stored after the cursor's time but is numbered below next must be from after a restore.
	newer, _, err := c.Messages(ctx, id, MessageQuery{Since: at.Add(time.Nanosecond), Limit: 1})
	if err != nil || len(newer) == 0 {
		return next, err
	}
	return min(next, newer[0].Seq), nil
}

// checkSeqReached checks that a durable room's sequence numbers have reached seq. If not, as after the restore of an
// older backup, it returns a bus.Conflict error, because a subscription that started after seq would mistake new
// messages for ones it had already seen. newestAt is the storage time of the room's newest message, or zero if that is
// gone.
func (r *Room) checkSeqReached(ctx context.Context, seq uint64) (newestAt time.Time, err error) {
	// Check several times, because a server whose leadership has just changed may not know the newest messages yet.
	for attempt := 0; ; attempt++ {
		nextSeq, storedAt, err := r.Cursor(ctx, FromNow())
		if err != nil || seq < nextSeq {
			return storedAt, err
		}

		if attempt == maxLastSeqChecks {
			return time.Time{}, bus.E(bus.Conflict,
				"room %s ends with message %d, but your cursor is after message %d: either that number is wrong, "+
					"or an older state of the room was restored", r.id, nextSeq-1, seq).
				WithHint("start from a time instead: unibusctl room sub %s --from 1h", r.id)
		}
		if !pace.Sleep(ctx, backoffAfter(attempt)) {
			return time.Time{}, bus.E(bus.Unavailable, "can't determine the last message in room %s: %w", r.id, ctx.Err())
		}
	}
}

// messageFromStored converts a stored message, as the API returns it, to a Message.
func messageFromStored(room bus.RoomID, s bus.StoredMessage) Message {
	m := Message{Room: room, Sender: s.Sender, Topic: s.Topic, Data: s.Data, Header: nats.Header{}, Seq: s.Seq, Time: s.Time}
	for _, h := range s.Headers {
		m.Header[h.Name] = []string{h.Value}
	}
	return m
}

// IsDeleted reports whether a message of a durable room has been deleted. An application that retries forwarding a
// message should check before each attempt.
func (r *Room) IsDeleted(ctx context.Context, seq uint64) (bool, error) {
	page, err := r.conn.cfg.API.fetchMessages(ctx, r.id, MessageQuery{After: max(seq, 1) - 1, Limit: 1})
	return slices.Contains(page.Hidden, seq), err
}

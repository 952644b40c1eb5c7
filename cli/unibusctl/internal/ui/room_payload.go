package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// roomPayloadRequest names a stored room message that a page shows.
type roomPayloadRequest struct {
	messageRequest
	At time.Time `json:"at"` // tells the message from one with the same sequence in a restored room
}

// readRoomPayload returns the unchanged payload of a stored message or dead letter, for downloading. Like the commands,
// it leaves out a webhook's original document.
func readRoomPayload(ctx context.Context, s *server, in roomPayloadRequest) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	found, err := s.readStored(ctx, in.Room, client.MessageQuery{After: max(in.Seq, 1) - 1, Limit: 1})
	if err != nil {
		return nil, err
	}
	if len(found) == 0 || found[0].Seq != in.Seq || !found[0].Time.Equal(in.At) {
		return nil, bus.E(bus.NotFound, "message %d has been removed or replaced since this page was loaded", in.Seq)
	}

	payload, _ := bus.SplitOriginal(found[0].Header.Get(bus.OriginalHeader), found[0].Data)
	return append([]byte{}, payload...), nil // an empty payload is encoded as "" instead of null
}

// readStored returns a page of a room's stored messages. Only for an encrypted room does it wait for the subscription,
// which may still be busy with thousands of unread jobs.
func (s *server) readStored(ctx context.Context, id bus.RoomID, q client.MessageQuery) (messages []client.Message, err error) {
	if !s.isUnencrypted(id) {
		r, err := s.manager.awaitRoom(ctx, id)
		if err != nil {
			return nil, err
		}
		return r.History(ctx, q)
	}

	page, _, err := s.API.Messages(ctx, id, q)
	for _, stored := range page {
		messages = append(messages, messageOf(stored))
	}
	return messages, err
}

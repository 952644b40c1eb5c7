package messaging

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// DeadLetterExtent describes the dead letters that a queue has at one moment.
type DeadLetterExtent struct {
	Count   int    `json:"count"`
	Through uint64 `json:"through"` // as DeadLetterSelection.Through, it leaves out the jobs that fail later
}

// MeasureDeadLetters returns a queue's current dead letters, so that a user can confirm an action on exactly those.
func MeasureDeadLetters(ctx context.Context, api *client.Client, room bus.RoomID, queue string) (DeadLetterExtent, error) {
	// Find the end of the room first, so that the count includes everything up to there.
	_, lastSeq, err := api.Messages(ctx, room, client.MessageQuery{Newest: true, Limit: 1})
	if err != nil {
		return DeadLetterExtent{}, err
	}
	status, err := api.QueueStatus(ctx, room, queue)
	return DeadLetterExtent{Count: status.DeadLetters, Through: max(lastSeq, 1)}, err // 0 would mean no limit
}

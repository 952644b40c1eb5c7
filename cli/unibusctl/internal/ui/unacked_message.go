package ui

import (
	"context"
	"time"

	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/wording"
)

// unackedMessage is a consumer with its oldest unacknowledged message. The complete message is included for downloading.
type unackedMessage struct {
	*streamclient.Consumer
	Preview    *storedMessage `json:"preview"`
	Warning    string         `json:"warning"`
	CannotSkip string         `json:"cannot_skip"` // the reason, or "" if the user can skip the message
}

// consumerRequest names a consumer of a stream.
type consumerRequest struct {
	streamRequest
	Consumer string `json:"consumer"`
}

// readUnackedMessage returns a consumer with its oldest unacknowledged message, and whether the user can skip that
// message.
func readUnackedMessage(ctx context.Context, r *streamReader, in consumerRequest) (unackedMessage, error) {
	consumer, err := r.Inspect(ctx, in.Consumer, 0 /* the oldest */)
	if err != nil {
		return unackedMessage{}, err
	}

	out := unackedMessage{Consumer: consumer, Warning: consumer.DeletionWarning()}
	if m := consumer.Message; m != nil {
		out.Preview = newStoredMessage(m.Seq, m.Time, m.Subject, m.Header, m.Data)
	}
	if err := r.CheckSkip(consumer); err != nil {
		out.CannotSkip = wording.Printable(err.Error())
	}
	return out, nil
}

// skipRequest names the message that a consumer should skip.
type skipRequest struct {
	consumerRequest
	CreatedAt time.Time `json:"created_at"` // of the consumer that the page shows
	Seq       uint64    `json:"seq"`
}

func skipMessage(ctx context.Context, r *streamReader, in skipRequest) (*streamclient.Consumer, error) {
	return r.Skip(ctx, in.Consumer, in.CreatedAt, in.Seq)
}

package streamclient

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
)

// ackSubject returns a subject that acknowledges one message. With explicit acks, the server needs only the stream sequence.
// TestTerminateByStreamSequence in test/upstream checks this.
func (c *Client) ackSubject(consumer string, seq uint64) string {
	return fmt.Sprintf("$JS.ACK.%s.%s.1.%d.0.0.0", c.Stream, consumer, seq)
}

// CheckSkip returns the reason why the user can't skip consumer.Message, or nil if they can.
func (c *Client) CheckSkip(consumer *Consumer) error {
	switch {
	case consumer.Message == nil:
		return bus.E(bus.Conflict, "consumer %s has no message to skip", consumer.Name)
	case consumer.AckPolicy != "explicit": // the only policy that acknowledges a single message
		return bus.E(bus.Conflict, "skipping needs explicit acks, but consumer %s has the ack policy %q, so earlier messages would be skipped too",
			consumer.Name, consumer.AckPolicy)
	}
	return c.checkPermission(c.ackSubject(consumer.Name, consumer.Message.Seq))
}

// DeletionWarning returns a warning for the user if skipping a message can delete it from the stream, and "" otherwise.
func (c *Consumer) DeletionWarning() string {
	switch c.Retention {
	case "limits":
		return ""
	case "interest":
		return "This stream has interest retention, so it will permanently delete the message once no other consumer needs it."
	}
	return "This stream is a work queue, so it will permanently delete the message."
}

// Skip stops the named consumer from delivering message seq again, and returns the consumer's state afterwards. It
// repeats all checks, because the user may have taken a long time to confirm. createdAt identifies the consumer that
// they were shown.
func (c *Client) Skip(ctx context.Context, name string, createdAt time.Time, seq uint64) (*Consumer, error) {
	if seq == 0 {
		return nil, bus.E(bus.Invalid, "the sequence number of the message is missing")
	}

	before, err := c.Inspect(ctx, name, seq)
	if err != nil {
		return nil, err
	}
	if !before.CreatedAt.Equal(createdAt) {
		return nil, bus.E(bus.Conflict, "consumer %s was recreated in the meantime, so nothing was skipped", name)
	}
	if err := c.CheckSkip(before); err != nil {
		return nil, err
	}

	ackCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := c.Request(ackCtx, c.ackSubject(name, seq), []byte("+TERM skipped with unibusctl")); err != nil {
		return nil, bus.E(bus.Unavailable, "message %d may or may not have been skipped, and it is safe to try again: %w", seq, err)
	}
	// The server also confirms an ack that it wasn't waiting for, so check that the consumer's state has changed.
	after, err := c.readConsumer(ctx, name)
	switch {
	case err != nil:
		return nil, bus.E(bus.Unavailable, "the server accepted the request to skip message %d, but the result couldn't be checked: %w", seq, err)
	case after.Unacked == before.Unacked && after.AckFloor == before.AckFloor && after.Position == before.Position:
		outcome := "was marked as done"
		if before.DeletionWarning() != "" {
			outcome += " and may have been permanently deleted"
		}
		return nil, bus.E(bus.Conflict, "message %d %s, but consumer %s wasn't waiting on it, so the consumer's "+
			"position hasn't changed", seq, outcome, name).
			WithHint("look up the sequence number of the failing message in your application's log")
	}
	return after, nil
}

package client

import (
	"context"

	"unibus.internal/bus"
)

// DeleteValue deletes a topic's value in a state room. A state room keeps the latest message from each sender on each
// topic, so there may be several messages to delete. They are deleted oldest first, so that a partial failure can't
// make an old value current again. Values published during the call are kept.
//
// You must be a member with read access to the topic. Only owners and admins can delete other senders' values. For
// anyone else, the call returns bus.Forbidden if another sender has a value, and the current value is unchanged.
//
// deleted contains a result for each deleted message, even if the call fails. It is empty if the topic had no value.
func (c *Client) DeleteValue(ctx context.Context, id bus.RoomID, topic string) (deleted []bus.Change, err error) {
	sequences, err := c.listValues(ctx, id, topic)
	if err != nil {
		return nil, err
	}

	for _, seq := range sequences {
		change, err := c.DeleteMessage(ctx, id, seq)
		switch bus.CodeOf(err) {
		case "":
			deleted = append(deleted, change)
		// Either the sender has just replaced this value, which is fine, or the caller has lost access to the room.
		case bus.NotFound:
			if _, err := c.LastMessage(ctx, id, topic); bus.CodeOf(err) == bus.NotFound {
				return deleted, err
			}
		case bus.Forbidden:
			return deleted, bus.E(bus.Forbidden, "topic %s keeps its value, because message %d cannot be deleted: %w", topic, seq, err).
				WithHint("ask an owner of room %s", id)
		default:
			return deleted, err
		}
	}
	return deleted, nil
}

// listValues returns the sequence numbers of a topic's values in a state room, in ascending order. It omits values
// published after the call began. The stream's leader selects the messages, so none that was acknowledged is missing.
func (c *Client) listValues(ctx context.Context, id bus.RoomID, topic string) (sequences []uint64, err error) {
	if topic, err = bus.ParseTopic(topic); err != nil {
		return nil, err
	}

	newest, err := c.LastMessage(ctx, id, topic)
	if err != nil {
		return nil, err
	}

	for query := (MessageQuery{Topic: topic, Limit: fetchPageSize}); ; {
		page, err := c.fetchMessages(ctx, id, query)
		switch {
		case err != nil:
			return nil, err
		case !page.State:
			return nil, bus.E(bus.Conflict, "room %s is not a state room, so its topics have no current value to delete", id).
				WithHint("unibusctl room delete-message --help")
		case newest == nil: // the topic has no value
			return nil, nil
		}

		pageStart := query.After
		for _, m := range page.Messages {
			if m.Topic == topic && m.Seq <= newest.Seq {
				sequences = append(sequences, m.Seq)
			}
			query.After = m.Seq
		}

		// Continue after everything that the page covers. Stop at the newest value, or if the page made no progress.
		query.After = max(query.After, page.Through)
		if query.After >= newest.Seq || query.After == pageStart {
			return sequences, nil
		}
	}
}

package streamclient

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

const uncertainMessageNote = "The consumer may be waiting on a %s message, because %s. Check the sequence number in your application's log."

// Consumer is the current state of a consumer, with one of the messages that it has delivered.
type Consumer struct {
	Stream         string    `json:"stream"`
	Name           string    `json:"name"`
	CreatedAt      time.Time `json:"created_at"`
	Filters        []string  `json:"filters"` // ">" if it has none
	AckPolicy      string    `json:"ack_policy"`
	AckWaitSeconds float64   `json:"ack_wait_seconds"`
	MaxUnacked     int       `json:"max_unacked" doc:"The most messages that can be unacknowledged, or 0 for no limit."`
	MaxDeliver     int       `json:"max_deliver" doc:"How often a message is delivered at most, or 0 for no limit."`

	Position    uint64 `json:"position" doc:"The stream sequence up to which the consumer has delivered messages."`
	AckFloor    uint64 `json:"ack_floor" doc:"The stream sequence up to which all messages are acknowledged."`
	Pending     uint64 `json:"pending"`
	Unacked     int    `json:"unacked"`
	Redelivered int    `json:"redelivered"`

	Retention string `json:"retention"`
	LastSeq   uint64 `json:"last_seq"`
	IsAhead   bool   `json:"ahead" doc:"True if position is beyond the stream's last sequence."`

	StreamSubjects []string   `json:"stream_subjects" doc:"The subjects that the stream captures."`
	WaitingPulls   int        `json:"waiting_pulls" doc:"How many pull requests are waiting for messages."`
	Obstacles      []Obstacle `json:"obstacles" doc:"The reasons why the consumer delivers nothing, or less than expected."`

	Message *Message `json:"message" doc:"The message that you specified or skipped, or else the oldest unacknowledged one. It is null if there is none, or you can't read it."`
	Note    string   `json:"note,omitempty" doc:"Explains why there is no message, or why it may be the wrong one."`

	config           jsapi.ConsumerConfig
	hasAckFloorMoved bool // an acknowledgement has moved the ack floor
}

// Inspect returns the state of the named consumer, along with message seq, or with its oldest unacknowledged message if
// seq is 0. The consumer's Note says if that message is missing, or may not be the one that the consumer is waiting on.
func (c *Client) Inspect(ctx context.Context, name string, seq uint64) (*Consumer, error) {
	consumer, err := c.readConsumer(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case seq != 0:
		consumer.Message, err = c.getDelivered(ctx, consumer, seq)
		if _, uncertainty := consumer.searchStart(); uncertainty != "" {
			consumer.Note = fmt.Sprintf(uncertainMessageNote, "different", uncertainty) // "The consumer may be waiting on a different message, because ..."
		}
	case consumer.Unacked == 0:
		consumer.Note = "No message is waiting for an acknowledgement."
	case !c.MayBrowse():
		consumer.Note = "To see the message, you need permission to publish to " + c.leaderSubject() + "."
	default:
		err = c.findOldestUnacked(ctx, consumer)
	}
	return consumer, err
}

// readConsumer fetches the state of the named consumer and its stream, without any message.
func (c *Client) readConsumer(ctx context.Context, name string) (*Consumer, error) {
	if !IsName(name) {
		return nil, bus.E(bus.Invalid, "%s is not the name of a consumer", wording.Quote(name))
	}

	var info consumerInfo
	if err := c.call(ctx, "$JS.API.CONSUMER.INFO."+c.Stream+"."+name, nil, &info); err != nil {
		return nil, err
	}
	var config consumerConfig
	if err := json.Unmarshal(info.Config, &config); err != nil {
		return nil, bus.E(bus.Unavailable, "cannot read the configuration of consumer %s: %w", name, err)
	}
	// Read the stream after the consumer, or a busy consumer would seem to be ahead of it.
	var stream jsapi.StreamInfo
	if err := c.call(ctx, c.infoSubject(), nil, &stream); err != nil {
		return nil, err
	}

	filters := config.Filters
	if len(filters) == 0 {
		filters = []string{cmp.Or(config.Filter, ">")}
	}
	consumer := &Consumer{
		Stream: c.Stream, Name: name, CreatedAt: info.Created, Filters: filters,
		AckPolicy: config.AckPolicy, AckWaitSeconds: config.AckWait.Seconds(), MaxUnacked: max(config.MaxAckPending, 0),
		Position: info.Delivered.Stream, AckFloor: info.AckFloor.Stream,
		Pending: info.Pending, Unacked: info.Unacknowledged, Redelivered: info.Redelivered,
		Retention: stream.Config.Retention, LastSeq: stream.State.LastSeq, IsAhead: info.Delivered.Stream > stream.State.LastSeq,
		MaxDeliver: max(config.MaxDeliver, 0), StreamSubjects: append([]string{}, stream.Config.Subjects...), WaitingPulls: info.WaitingPulls,
		config: config.ConsumerConfig, hasAckFloorMoved: info.AckFloor.Consumer > 0,
	}
	consumer.Obstacles = findObstacles(consumer, info, stream)
	return consumer, nil
}

// findOldestUnacked sets the consumer's Message and Note. The server doesn't list unacknowledged messages, so this takes the
// first message above the ack floor that matches a filter.
func (c *Client) findOldestUnacked(ctx context.Context, consumer *Consumer) error {
	query, uncertainty := consumer.searchStart()
	for _, filter := range consumer.Filters {
		query.NextOn = filter
		m, err := c.Get(ctx, query)
		if err != nil {
			return err
		}
		isDelivered := m != nil && m.Seq > consumer.AckFloor && m.Seq <= consumer.Position
		if isDelivered && (consumer.Message == nil || m.Seq < consumer.Message.Seq) {
			consumer.Message = m
		}
	}

	switch {
	case consumer.Message == nil:
		consumer.Note = "The unacknowledged message wasn't found. It may just have been acknowledged or deleted, or the consumer's filter has changed."
	// If the message is the last one delivered, no later one can be pending, so there is no doubt.
	case uncertainty != "" && consumer.Message.Seq < consumer.Position:
		consumer.Note = fmt.Sprintf(uncertainMessageNote, "later", uncertainty) // "The consumer may be waiting on a later message, because ..."
	}
	return nil
}

// searchStart returns the query from which to search for the consumer's oldest unacknowledged message. The search may
// find an earlier message, for which the consumer isn't waiting. If so, uncertainty says why, in words for the user;
// otherwise it is empty.
func (c *Consumer) searchStart() (query Query, uncertainty string) {
	query.From = c.AckFloor + 1

	const unknownStart = "the server doesn't report which messages it started with"

	// Until the first ack, the ack floor can be below the consumer's starting point, so take the deliver policy into
	// account.
	switch policy := c.config.DeliverPolicy; {
	case policy == "last_per_subject":
		uncertainty = unknownStart
	case c.hasAckFloorMoved, policy == "all": // the ack floor is accurate
	case policy == "by_start_sequence":
		query.From = max(query.From, c.config.StartSeq)
	case policy == "by_start_time" && c.AckFloor == 0:
		query = Query{Since: c.config.StartTime}
	case policy == "new" && c.AckFloor == 0:
		query, uncertainty = Query{Since: c.CreatedAt}, unknownStart
	default:
		uncertainty = unknownStart
	}

	// The ack floor stays below messages that have reached max_deliver.
	if c.config.MaxDeliver > 0 {
		uncertainty = "this one could have reached max_deliver already"
	}

	// A consumer that allows only one unacknowledged message must be waiting on the last one that it delivered, which
	// is at Position.
	if uncertainty != "" && c.MaxUnacked == 1 && c.Unacked == 1 {
		return Query{From: c.Position}, ""
	}
	return query, uncertainty
}

// getDelivered returns message seq. It returns an error if the consumer can't be waiting for that message's
// acknowledgement.
func (c *Client) getDelivered(ctx context.Context, consumer *Consumer, seq uint64) (*Message, error) {
	switch {
	case seq > consumer.Position:
		return nil, bus.E(bus.Conflict, "consumer %s hasn't delivered message %d yet", consumer.Name, seq)
	case seq <= consumer.AckFloor, consumer.Unacked == 0:
		return nil, bus.E(bus.Conflict, "consumer %s is no longer waiting on message %d to be acknowledged", consumer.Name, seq)
	}

	m, err := c.Get(ctx, Query{From: seq})
	switch {
	case err != nil:
		return nil, err
	case m == nil || m.Seq != seq:
		return nil, bus.E(bus.NotFound, "message %d is no longer in stream %s", seq, c.Stream)
	case !slices.ContainsFunc(consumer.Filters, func(filter string) bool { return wildcard.Matches(filter, m.Subject) }):
		// The server doesn't check the filter when it gets an ack. In a work queue, the message is another consumer's
		// job.
		return nil, bus.E(bus.Conflict, "message %d doesn't match the filter of consumer %s", seq, consumer.Name)
	}
	return m, nil
}

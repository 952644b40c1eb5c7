package ui

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/wording"
)

const (
	inspectInterval = time.Second
	maxInspected    = 100  // messages of a room
	maxValues       = 500  // values of a state room; a filter finds the others
	maxHeaderBytes  = 2048 // of one message
	valuesPerRead   = 1000
)

// inspectedMessage is a message with its headers, as pairs of name and value.
type inspectedMessage struct {
	message
	Headers [][2]string `json:"headers"`
}

func inspect(m message) inspectedMessage {
	return inspectedMessage{m, append([][2]string{}, m.headers...)}
}

// listHeaders returns the headers as name and value pairs, sorted by name. Beyond maxHeaderBytes, the rest is replaced
// by an ellipsis.
func listHeaders(h nats.Header) (list [][2]string) {
	size := 0
	for _, name := range slices.Sorted(maps.Keys(h)) {
		for _, value := range h[name] {
			size += len(name) + len(value) + 1
			if size > maxHeaderBytes {
				return append(list, [2]string{"…", "more headers are not shown"})
			}
			list = append(list, [2]string{wording.Printable(name), wording.Printable(value)})
		}
	}
	return list
}

// inspection is a room shown as a table: its newest messages, or the current value of each topic in a state room.
type inspection struct {
	Messages []inspectedMessage `json:"messages"` // the newest first; values by topic
	Total    int                `json:"total"`    // number of matching entries
	Position uint64             `json:"place"`    // of the newest message
}

// inspector builds the table view of one room for one tab. It reads the history only after the room has changed.
type inspector struct {
	manager *roomManager
	id      bus.RoomID
	filter  string

	room              *room
	received, deleted uint64 // the room's message and deletion counts when result was built
	result            *inspection
	values            map[string]message // by topic
	lastValueSeq      uint64             // sequence of the last message applied to values
}

// startInspector starts sending the browser a table of a room's messages (the inspector), if the page needs one. view
// is the part of the page's route after the room's name. There are two cases:
//
//   - The user has opened the table: view is "topics", or "topics/FILTER" to show only some topics.
//   - The room is a state room, which keeps the latest value per topic. It gets the table whatever the view.
func (st *eventStream) startInspector(id bus.RoomID, view string) {
	name, filter, _ := strings.Cut(view, "/")
	table := &inspector{manager: st.manager, id: id}

	// start reloads the table every inspectInterval, and sends it whenever it has changed. poll can also be woken by a
	// notifier, which isn't needed here.
	start := func() { st.poll("inspection", new(notifier) /* never fires */, inspectInterval, table.load) }

	if name == "topics" {
		table.filter = filter
		start()
		return
	}

	// The room's kind is known only once the UI has subscribed to it, so wait for that in the background. The user may
	// even become a member only later.
	st.workers.Go(func() {
		for st.ctx.Err() == nil {
			wake := st.dataChanged.changed()
			if r, err := st.manager.findRoom(id); err == nil {
				if r.IsState() {
					start()
				}
				return
			}
			select {
			case <-wake:
			case <-st.ctx.Done():
			}
		}
	})
}

// load returns the room's table: its newest messages, or for a state room the current value of each topic. The result
// is cached until the room changes.
func (in *inspector) load(ctx context.Context) (any, error) {
	if err := checkTopicFilter(in.filter); err != nil {
		return nil, err
	}
	r, err := in.manager.awaitRoom(ctx, in.id)
	if err != nil {
		return nil, err
	}

	in.manager.mu.Lock()
	received := r.received
	deleted := uint64(len(r.deleted))
	in.manager.mu.Unlock()

	// Start afresh if the room was resubscribed or a message was deleted.
	if r != in.room || deleted != in.deleted {
		*in = inspector{manager: in.manager, id: in.id, filter: in.filter, room: r, deleted: deleted, values: map[string]message{}}
	}
	if in.result != nil && received == in.received {
		return in.result, nil
	}

	read := in.readNewest
	if r.IsState() {
		read = in.readValues
	}
	messages, total, err := read(ctx)
	if err != nil {
		return nil, err
	}
	in.manager.setSenderNames(ctx, r, messages)

	in.received = received
	in.result = &inspection{Messages: []inspectedMessage{}, Total: total}
	for _, m := range messages {
		in.result.Messages = append(in.result.Messages, inspect(m))
		in.result.Position = max(in.result.Position, m.position())
	}
	return in.result, nil
}

// checkTopicFilter returns an error unless filter is empty or a valid topic pattern, with * and > as wildcards.
func checkTopicFilter(filter string) error {
	if filter != "" && !wildcard.IsTopicPattern(filter) {
		return bus.E(bus.Invalid, "invalid topic filter: use a topic such as orders.created, with * for one token and a final > for the rest")
	}
	return nil
}

func (in *inspector) matches(topic string) bool {
	return in.filter == "" || client.TopicMatches(in.filter, topic)
}

// readNewest returns up to maxInspected of the room's newest messages that match the filter, newest first, and how many
// it found. A room that isn't durable has only the messages in the cache.
func (in *inspector) readNewest(ctx context.Context) (messages []message, total int, err error) {
	if in.room.Durable() {
		stored, err := in.room.History(ctx, client.MessageQuery{Newest: true, Limit: maxInspected, Topic: in.filter})
		if err != nil {
			return nil, 0, err
		}
		for _, m := range stored {
			messages = append(messages, in.manager.convertMessage(m))
		}
	} else {
		messages, _, _ = in.manager.messagesSince(in.room, 0)
	}

	messages = slices.DeleteFunc(messages, func(m message) bool { return !in.matches(m.Topic) })
	slices.Reverse(messages)
	return messages[:min(len(messages), maxInspected)], len(messages), nil
}

// readValues returns the current values of a state room, sorted by topic and limited to maxValues, and their total
// number. It reads only the messages since its last call, because a newer message simply replaces its topic's value.
func (in *inspector) readValues(ctx context.Context) (values []message, total int, err error) {
	for more := true; more; {
		page, err := in.room.History(ctx, client.MessageQuery{After: in.lastValueSeq, Limit: valuesPerRead, Topic: in.filter})
		if err != nil {
			return nil, 0, err
		}
		for _, m := range page {
			in.lastValueSeq = m.Seq
			if in.matches(m.Topic) {
				in.values[m.Topic] = in.manager.convertMessage(m)
			}
		}
		more = len(page) > 0 && ctx.Err() == nil && !in.isCurrent()
	}

	for _, topic := range slices.Sorted(maps.Keys(in.values))[:min(len(in.values), maxValues)] {
		values = append(values, in.values[topic])
	}
	return values, len(in.values), nil
}

// isCurrent reports whether the values include the newest message that the subscription has received.
func (in *inspector) isCurrent() bool {
	in.manager.mu.Lock()
	defer in.manager.mu.Unlock()
	recent := in.room.recent
	return len(recent) > 0 && recent[len(recent)-1].Seq <= in.lastValueSeq
}

// publishRequest is a message for one topic of a room.
type publishRequest struct {
	Room  bus.RoomID `json:"room"`
	Topic string     `json:"topic"`
	Text  string     `json:"text"`
	ID    string     `json:"id"` // the same in each attempt to send the message
}

// publishOnTopic publishes the request's text on a topic in a room. It gives up after requestTimeout, because a person
// is waiting.
func publishOnTopic(ctx context.Context, s *server, in publishRequest) (any, error) {
	topic, err := bus.ParseTopic(in.Topic)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.publish(ctx, in.Room, client.OutgoingMessage{Topic: topic, Data: []byte(in.Text), ID: in.ID})
}

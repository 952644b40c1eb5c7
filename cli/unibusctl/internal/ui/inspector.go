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
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wildcard"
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

// listHeaders returns the headers sorted by name, and ends them with an ellipsis if they are too long to keep.
func listHeaders(h nats.Header) (list [][2]string) {
	size := 0
	for _, name := range slices.Sorted(maps.Keys(h)) {
		for _, value := range h[name] {
			size += len(name) + len(value) + 1
			if size > maxHeaderBytes {
				return append(list, [2]string{"…", "more headers are not shown"})
			}
			list = append(list, [2]string{term.Printable(name), term.Printable(value)})
		}
	}
	return list
}

// inspection is a room as a table: its newest messages, or the current values of a state room.
type inspection struct {
	Messages []inspectedMessage `json:"messages"` // the newest first; values by topic
	Total    int                `json:"total"`    // values that match
	Position uint64             `json:"place"`    // of the newest one
}

// inspector makes the inspection of one room for one tab. It reads the history only after the room has changed.
type inspector struct {
	manager *roomManager
	id      bus.RoomID
	filter  string

	room              *room
	received, deleted uint64 // when result was made
	result            *inspection
	values            map[string]message // by topic
	valuesThrough     uint64
}

// startInspector sends the table of a room, if the page has asked for one or the room is a state room.
func (st *eventStream) startInspector(id bus.RoomID, view string) {
	name, filter, _ := strings.Cut(view, "/")
	in := &inspector{manager: st.manager, id: id}
	start := func() { st.poll("inspection", new(notifier), inspectInterval, in.load) }
	if name == "topics" {
		in.filter = filter
		start()
		return
	}
	st.workers.Go(func() {
		if r, err := st.manager.awaitRoom(st.ctx, id); err == nil && r.IsState() {
			start()
		}
	})
}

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

// checkTopicFilter accepts a topic in which a token may be * and the last one >.
func checkTopicFilter(filter string) error {
	if filter != "" && !wildcard.IsTopicPattern(filter) {
		return bus.E(bus.Invalid, "invalid topic filter: use a topic such as orders.created, with * for one token and a final > for the rest")
	}
	return nil
}

func (in *inspector) matches(topic string) bool {
	return in.filter == "" || client.TopicMatches(in.filter, topic)
}

func (in *inspector) readNewest(ctx context.Context) (found []message, total int, err error) {
	if in.room.Durable() {
		stored, err := in.room.History(ctx, client.MessageQuery{Newest: true, Limit: maxInspected, Topic: in.filter})
		if err != nil {
			return nil, 0, err
		}
		for _, m := range stored {
			found = append(found, in.manager.convertMessage(m))
		}
	} else {
		found, _, _ = in.manager.messagesSince(in.room, 0)
	}
	found = slices.DeleteFunc(found, func(m message) bool { return !in.matches(m.Topic) })
	slices.Reverse(found)
	return found[:min(len(found), maxInspected)], len(found), nil
}

// readValues returns the current values of a state room. It reads only the messages since its last call, because a
// newer message simply replaces the value of its topic.
func (in *inspector) readValues(ctx context.Context) (found []message, total int, err error) {
	for more := true; more; {
		page, err := in.room.History(ctx, client.MessageQuery{After: in.valuesThrough, Limit: valuesPerRead, Topic: in.filter})
		if err != nil {
			return nil, 0, err
		}
		for _, m := range page {
			in.valuesThrough = m.Seq
			if in.matches(m.Topic) {
				in.values[m.Topic] = in.manager.convertMessage(m)
			}
		}
		more = len(page) > 0 && ctx.Err() == nil && !in.isCurrent()
	}
	for _, topic := range slices.Sorted(maps.Keys(in.values))[:min(len(in.values), maxValues)] {
		found = append(found, in.values[topic])
	}
	return found, len(in.values), nil
}

// isCurrent reports whether the values include the newest message that the subscription has received.
func (in *inspector) isCurrent() bool {
	in.manager.mu.Lock()
	defer in.manager.mu.Unlock()
	recent := in.room.recent
	return len(recent) > 0 && recent[len(recent)-1].Seq <= in.valuesThrough
}

// publishOnTopic gives up after requestTimeout, because a person waits at a form.
func publishOnTopic(ctx context.Context, s *server, in actionRequest) (any, error) {
	topic, err := bus.ParseTopic(in.Topic)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.publish(ctx, in.Room, topic, in.Text)
}

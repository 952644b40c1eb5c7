package power

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
)

// messages publishes in a durable room, and may delete some of its messages.
type messages struct {
	api     *sdk.Client
	room    *sdk.Room
	keep    bus.Retention
	size    int // of the largest message
	deletes bool

	last    uint64
	stored  map[uint64]message
	deleted map[uint64]bool
	heard   sync.Map // the sequences that a subscriber has received, who is connected throughout
}

type message struct {
	data   []byte
	sentAt time.Time
}

func (w *world) newMessages(id bus.RoomID, o bus.RoomOptions) *messages {
	w.t.Helper()
	m := &messages{
		api: w.api, room: w.addRoom(id, o), keep: o.Retention, size: 3000,
		stored: map[uint64]message{}, deleted: map[uint64]bool{},
	}
	if m.keepsAll() {
		hear := func(got sdk.Message) { m.heard.Store(got.Seq, true) }
		w.t.Cleanup(must(m.room.Subscribe(w.timeout(), sdk.SubscribeOptions{From: sdk.FromStart()}, hear))(w.t).Unsubscribe)
	}
	return m
}

func (m *messages) keepsAll() bool { return m.keep == bus.Retention{} }

func (m *messages) step(ctx context.Context, random *rand.Rand) error {
	if m.deletes && len(m.stored) > 0 && random.IntN(6) == 0 {
		newest := slices.Sorted(maps.Keys(m.stored))[max(0, len(m.stored)-3):]
		return m.delete(ctx, newest[random.IntN(len(newest))])
	}
	return m.publish(ctx, "text", randomBytes(random, m.size/2+random.IntN(m.size/2)))
}

func (m *messages) publish(ctx context.Context, topic string, data []byte) error {
	sentAt := time.Now()
	var seq uint64
	err := confirm(ctx, func(ctx context.Context) (err error) {
		seq, err = m.room.Publish(ctx, topic, data)
		return err
	})
	if err != nil {
		return err
	}
	if seq <= m.last {
		return fmt.Errorf("a message got the sequence %d, and %d was confirmed before", seq, m.last)
	}
	m.last = seq
	m.stored[seq] = message{data, sentAt}
	return nil
}

func (m *messages) delete(ctx context.Context, seq uint64) error {
	delete(m.stored, seq)
	m.deleted[seq] = true
	return confirm(ctx, func(ctx context.Context) error { return errorOf(m.api.DeleteMessage(ctx, m.room.ID(), seq)) })
}

func (m *messages) verify(ctx context.Context) error {
	history, err := readHistory(ctx, m.room)
	if err != nil {
		return err
	}
	for seq, got := range history {
		if m.deleted[seq] || m.isExpired(got) {
			return fmt.Errorf("message %d is back", seq)
		}
	}
	for seq, want := range m.stored {
		got, isThere := history[seq]
		_, wasHeard := m.heard.Load(seq)
		switch {
		case isThere && !bytes.Equal(got.Data, want.data):
			return fmt.Errorf("message %d has changed", seq)
		case !isThere && !m.mayBeExpired(seq, want):
			return fmt.Errorf("message %d of %d is lost", seq, m.last)
		case !isThere:
			delete(m.stored, seq)
			m.deleted[seq] = true
		case m.keepsAll() && !wasHeard:
			return fmt.Errorf("the subscriber has not received message %d", seq)
		}
	}
	return nil
}

// isExpired reports whether the retention must have removed a message.
func (m *messages) isExpired(got sdk.Message) bool {
	if m.keep.MaxAgeSeconds > 0 {
		return time.Since(got.Time) > time.Duration(m.keep.MaxAgeSeconds)*time.Second+10*time.Second
	}
	return m.keep.MaxMessages > 0 && got.Seq+uint64(m.keep.MaxMessages) <= m.last
}

// mayBeExpired reports whether the retention explains that a message is gone.
func (m *messages) mayBeExpired(seq uint64, sent message) bool {
	newer := int64(m.last - seq)
	switch {
	case m.keep.MaxAgeSeconds > 0:
		return time.Since(sent.sentAt) > time.Duration(m.keep.MaxAgeSeconds)*time.Second
	case m.keep.MaxMessages > 0:
		return newer >= m.keep.MaxMessages
	case m.keep.MaxBytes > 0:
		return (newer+1)*int64(m.size+1000) > m.keep.MaxBytes
	}
	return false
}

// readHistory returns the messages of a room, by sequence.
func readHistory(ctx context.Context, room *sdk.Room) (map[uint64]sdk.Message, error) {
	history := map[uint64]sdk.Message{}
	for query := (sdk.MessageQuery{Limit: 1000}); ; {
		page, err := room.History(ctx, query)
		if err != nil || len(page) == 0 {
			return history, err
		}
		for _, m := range page {
			history[m.Seq] = m
			query.After = m.Seq
		}
	}
}

// emptiedRoom deletes each of its messages before it publishes the next, so its stream keeps becoming empty.
type emptiedRoom struct{ *messages }

func (w *world) newEmptiedRoom() emptiedRoom {
	return emptiedRoom{w.newMessages("emptied", durable(bus.Retention{}))}
}

func (e emptiedRoom) step(ctx context.Context, random *rand.Rand) error {
	if len(e.stored) > 0 {
		return e.empty(ctx)
	}
	return e.fill(ctx, random)
}

func (e emptiedRoom) fill(ctx context.Context, random *rand.Rand) error {
	return e.publish(ctx, "text", randomBytes(random, 100))
}

// empty also deletes a copy that a repeated publish has left.
func (e emptiedRoom) empty(ctx context.Context) error {
	for seq := uint64(1); seq <= e.last; seq++ {
		if e.deleted[seq] {
			continue
		}
		if err := e.delete(ctx, seq); err != nil {
			return err
		}
	}
	return nil
}

// values overwrites the topics of a state room.
type values struct {
	room   *sdk.Room
	newest map[string][]byte // by topic
}

func (w *world) newValues() *values {
	return &values{w.addRoom("state", durable(bus.Retention{State: true})), map[string][]byte{}}
}

func (v *values) step(ctx context.Context, random *rand.Rand) error {
	topic := fmt.Sprint("key", random.IntN(1+random.IntN(6))) // some change often, and some seldom
	v.newest[topic] = randomBytes(random, 10+random.IntN(20_000))
	return confirm(ctx, func(ctx context.Context) error { return errorOf(v.room.Publish(ctx, topic, v.newest[topic])) })
}

func (v *values) verify(ctx context.Context) error {
	for topic, want := range v.newest {
		got, _, err := v.room.Last(ctx, topic)
		if err != nil {
			return err
		}
		if !bytes.Equal(got.Data, want) {
			return fmt.Errorf("%s has lost its newest value, and has that of message %d", topic, got.Seq)
		}
	}
	return nil
}

// shortTermRooms creates rooms, uses them, and purges them with their streams and files.
type shortTermRooms struct {
	w       *world
	current *messages
	purged  []bus.RoomID
}

func (s *shortTermRooms) step(ctx context.Context, random *rand.Rand) error {
	switch {
	case s.current == nil:
		keep := bus.Retention{MaxBytes: 1 << 20}
		room, err := s.w.createRoom(ctx, bus.RoomID(fmt.Sprint("short", len(s.purged))), durable(keep))
		s.current = &messages{room: room, keep: keep, size: 3000, stored: map[uint64]message{}}
		return err
	case s.current.last == 3:
		content := randomBytes(random, 5000)
		if err := putFile(ctx, s.w.api, s.current.room.ID(), "purged", content); err != nil {
			return err
		}
	case s.current.last >= 20:
		id := s.current.room.ID()
		s.current = nil
		s.purged = append(s.purged, id)
		return confirm(ctx, func(ctx context.Context) error { return errorOf(s.w.api.ArchiveRoom(ctx, id, true)) })
	}
	return s.current.step(ctx, random)
}

func (s *shortTermRooms) verify(ctx context.Context) error {
	for _, id := range s.purged {
		room, err := s.w.api.RoomInfo(ctx, id)
		if err != nil {
			return err
		}
		if room.Status != bus.RoomArchived || !room.Purged {
			return fmt.Errorf("room %s is back: %+v", id, room)
		}
		page, _, _ := s.w.api.Messages(ctx, id, sdk.MessageQuery{})
		list, _ := s.w.api.Blobs(ctx, id)
		if len(page) > 0 || len(list.Blobs) > 0 {
			return fmt.Errorf("the purged room %s has %d messages and %d files", id, len(page), len(list.Blobs))
		}
	}
	if s.current == nil {
		return nil
	}
	return s.current.verify(ctx)
}

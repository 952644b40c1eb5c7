package talk

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

// subscribeRetry is the pause before a pipe tries again to subscribe to a new room.
const subscribeRetry = 2 * time.Second

// PipeRoom is a room that Pipe subscribes to, with its start position.
type PipeRoom struct {
	Room bus.RoomID
	From From
}

// pipe is one run of Pipe.
type pipe struct {
	*Talk
	conn  *client.Conn
	named []PipeRoom // rooms to subscribe to; nil: every room of the user
	hears map[bus.RoomID]*client.Hearing
	over  map[bus.RoomID]bool // archived rooms
	told  []bus.RoomID        // the list of subscribed rooms that was printed last
}

// sentLine is the answer to line number Sent of stdin.
type sentLine struct {
	Sent  int        `json:"sent"`
	Room  bus.RoomID `json:"room,omitempty"`
	Seq   uint64     `json:"seq,omitempty"` // in a durable room
	Code  bus.Code   `json:"code,omitempty"`
	Error string     `json:"error,omitempty"`
	Hint  string     `json:"hint,omitempty"`
}

// Pipe publishes each line of stdin, and prints each line's result and every received message, until stdin ends.
// Input and output are JSON lines.
func (t *Talk) Pipe(ctx context.Context, named []PipeRoom) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := &outages{Console: t.Console, end: end}
	rooms := make(chan []bus.RoomGrant, 1)
	conn, err := t.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.OnStatus = o.status
		cfg.OnMissed = func(_ bus.RoomID, why error) { warnMissed(t.Console, why) }
		cfg.OnRooms = func(now []bus.RoomGrant) {
			select {
			case <-rooms: // only the newest list counts
			default:
			}
			rooms <- now
		}
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	p := &pipe{Talk: t, conn: conn, named: named, hears: map[bus.RoomID]*client.Hearing{}, over: map[bus.RoomID]bool{}}
	asking, cancel := t.Within(ctx, term.ReadWithin)
	me, err := t.API.Me(asking)
	cancel()
	if err != nil {
		return err
	}
	if err := p.hearAll(ctx, me.Rooms); err != nil {
		return err
	}
	return ended(ctx, p.speak(ctx, rooms))
}

// hearAll subscribes to the wanted rooms that have no subscription yet. If the list of
// rooms has changed, it prints the new one. It keeps the subscription to a room that
// the user has lost, unless the room is archived: messages arrive again as soon as the user
// is readmitted.
func (p *pipe) hearAll(ctx context.Context, mine []bus.RoomGrant) error {
	wanted, present := p.named, map[bus.RoomID]bool{}
	for _, g := range mine {
		if present[g.Room] = true; p.named == nil {
			wanted = append(wanted, PipeRoom{Room: g.Room})
		}
	}
	p.forget(ctx, present)
	hearing := []bus.RoomID{}
	for _, w := range wanted {
		if p.hears[w.Room] == nil {
			if err := p.hear(ctx, w); err != nil {
				return err
			}
		}
		if present[w.Room] {
			hearing = append(hearing, w.Room)
		}
	}
	if p.told != nil && slices.Equal(hearing, p.told) {
		return nil
	}
	p.told = hearing
	return p.Record(map[string]any{"hearing": hearing})
}

// forget ends the subscriptions to archived rooms, of which there are more each day. The
// servers would refuse all of them after each reconnect.
func (p *pipe) forget(ctx context.Context, present map[bus.RoomID]bool) {
	for id, h := range p.hears {
		if present[id] || p.over[id] || h == nil {
			continue
		}
		asking, cancel := p.Within(ctx, term.ReadWithin)
		room, err := p.API.Room(asking, id)
		cancel()
		if err == nil && room.Status == bus.RoomArchived {
			p.over[id] = true
			go func() { _ = h.Finish(ctx) }() // drains messages that are not printed yet
		}
	}
}

func (p *pipe) hear(ctx context.Context, w PipeRoom) error {
	starting, cancel := p.Within(ctx, term.ReadWithin)
	defer cancel()
	r, err := p.conn.Room(starting, w.Room)
	if err != nil {
		return err
	}
	from, err := p.orDate(ctx, r, w.From)
	if err != nil {
		return err
	}
	names := &members{Talk: p.Talk, room: r}
	onGap := func(g client.Gap) { warnGap(p.Console, g) }
	p.hears[w.Room], err = r.Subscribe(starting, client.Hear{From: from.start, OnGap: onGap}, func(m client.Message) {
		if err := p.printMessage(m, names.who(ctx, m.Sender)); err != nil {
			p.Warn(err)
		}
	})
	return err
}

// speak sends the messages in stdin. It returns when stdin has ended and every message
// is answered.
func (p *pipe) speak(ctx context.Context, rooms <-chan []bus.RoomGrant) error {
	lines, ended := p.stdinLines(ctx, maxJSONLine)
	s := speech{pipe: p, last: map[bus.RoomID]chan struct{}{}, places: make(chan struct{}, linesUnderWay)}
	defer s.answering.Wait()
	var mine []bus.RoomGrant
	var retry <-chan time.Time
	subscribe := func() {
		retry = nil
		if err := p.hearAll(ctx, mine); err != nil {
			p.Warn(err)
			if bus.CodeOf(err) == bus.Unavailable { // after other errors, subscribeAll runs again when the rooms change
				retry = time.After(subscribeRetry)
			}
		}
	}
	for n := 1; ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case mine = <-rooms:
			subscribe()
		case <-retry:
			subscribe()
		case line, more := <-lines:
			if !more {
				if err := ended(); err != nil {
					return bus.E(bus.Invalid, "stdin, after %d lines: %w", n-1, err)
				}
				return nil
			}
			s.say(ctx, n, line)
			n++
		}
	}
}

// speech sends the messages in stdin. Only one goroutine calls publishLine.
type speech struct {
	*pipe
	last      map[bus.RoomID]chan struct{} // closed when the room's latest line has been sent
	places    chan struct{}
	answering sync.WaitGroup
}

// publishLine publishes the message in line n. Messages to one room are sent in line order, and a stalled room
// does not delay other rooms. Responses can arrive in any order.
func (s *speech) say(ctx context.Context, n int, line stdinLine) {
	p := s.pipe
	out := client.Outgoing{Topic: "text"}
	id, err := bus.RoomID(""), line.err
	if err == nil {
		id, err = outgoing(line.text, &out)
	}
	if err == nil && id == "" {
		err = bus.E(bus.Invalid, "the line names no room").WithHint(`{"room":"ops","text":"disk full"}`)
	}
	before, left := s.last[id], make(chan struct{})
	s.last[id] = left
	s.places <- struct{}{} // blocks only briefly: each line has a timeout
	ctx, cancel := p.Within(ctx, term.ChangeWithin)
	s.answering.Go(func() {
		defer func() { cancel(); <-s.places }()
		if before != nil {
			<-before
		}
		answer := sentLine{Sent: n, Room: id}
		var sending *client.Sending
		if err == nil {
			var r *client.Room
			if r, err = p.conn.Room(ctx, id); err == nil {
				sending = r.Send(ctx, out)
			}
		}
		close(left)
		if err == nil {
			answer.Seq, err = sending.Wait(ctx)
		}
		if why := new(bus.Error); errors.As(err, &why) {
			answer.Code, answer.Error, answer.Hint = why.Code, why.Msg, why.Hint
		} else if err != nil {
			answer.Code, answer.Error = bus.Internal, err.Error()
		}
		if err := p.Record(answer); err != nil {
			p.Warn(err)
		}
	})
}

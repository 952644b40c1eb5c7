package messaging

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
	*Session
	conn           *client.Conn
	requestedRooms []PipeRoom // rooms to subscribe to; nil: every room of the user
	subs           map[bus.RoomID]*client.RoomSubscription
	archived       map[bus.RoomID]bool // archived rooms
	announcedRooms []bus.RoomID        // the list of subscribed rooms that was printed last
}

// pipeResponse is the answer to line number Sent of stdin.
type pipeResponse struct {
	Sent  int        `json:"sent"`
	Room  bus.RoomID `json:"room,omitempty"`
	Seq   uint64     `json:"seq,omitempty"` // in a durable room
	Code  bus.Code   `json:"code,omitempty"`
	Error string     `json:"error,omitempty"`
	Hint  string     `json:"hint,omitempty"`
}

// Pipe publishes each line of stdin, and prints each line's result and every received message, until stdin ends.
// Input and output are JSON lines.
func (t *Session) Pipe(ctx context.Context, named []PipeRoom) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := &outageReporter{Console: t.Console, cancel: end}
	rooms := make(chan []bus.RoomGrant, 1)
	conn, err := t.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.OnStatus = o.handleStatus
		cfg.OnMissed = func(_ bus.RoomID, why error) { warnMissed(t.Console, why) }
		cfg.OnRooms = func(grants []bus.RoomGrant) {
			select {
			case <-rooms: // only the newest list counts
			default:
			}
			rooms <- grants
		}
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	p := &pipe{
		Session: t, conn: conn, requestedRooms: named, subs: map[bus.RoomID]*client.RoomSubscription{},
		archived: map[bus.RoomID]bool{},
	}
	reqCtx, cancel := t.WithTimeout(ctx, term.ReadTimeout)
	me, err := t.API.Me(reqCtx)
	cancel()
	if err != nil {
		return err
	}
	if err := p.subscribeAll(ctx, me.Rooms); err != nil {
		return err
	}
	return causeOr(ctx, p.publishStdin(ctx, rooms))
}

// subscribeAll subscribes to the wanted rooms that have no subscription yet. If the list of
// rooms has changed, it prints the new one. It keeps the subscription to a room that
// the user has lost, unless the room is archived: messages arrive again as soon as the user
// is readmitted.
func (p *pipe) subscribeAll(ctx context.Context, grants []bus.RoomGrant) error {
	wanted, present := p.requestedRooms, map[bus.RoomID]bool{}
	for _, g := range grants {
		if present[g.Room] = true; p.requestedRooms == nil {
			wanted = append(wanted, PipeRoom{Room: g.Room})
		}
	}
	p.unsubscribeArchived(ctx, present)
	sub := []bus.RoomID{}
	for _, w := range wanted {
		if p.subs[w.Room] == nil {
			if err := p.subscribeRoom(ctx, w); err != nil {
				return err
			}
		}
		if present[w.Room] {
			sub = append(sub, w.Room)
		}
	}
	if p.announcedRooms != nil && slices.Equal(sub, p.announcedRooms) {
		return nil
	}
	p.announcedRooms = sub
	return p.PrintJSONLine(map[string]any{"hearing": sub})
}

// unsubscribeArchived ends the subscriptions to archived rooms, of which there are more each day. The
// servers would refuse all of them after each reconnect.
func (p *pipe) unsubscribeArchived(ctx context.Context, present map[bus.RoomID]bool) {
	for id, h := range p.subs {
		if present[id] || p.archived[id] || h == nil {
			continue
		}
		reqCtx, cancel := p.WithTimeout(ctx, term.ReadTimeout)
		room, err := p.API.Room(reqCtx, id)
		cancel()
		if err == nil && room.Status == bus.RoomArchived {
			p.archived[id] = true
			go func() { _ = h.Drain(ctx) }() // drains messages that are not printed yet
		}
	}
}

func (p *pipe) subscribeRoom(ctx context.Context, w PipeRoom) error {
	subscribeCtx, cancel := p.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	r, err := p.conn.Room(subscribeCtx, w.Room)
	if err != nil {
		return err
	}
	from, err := p.resolveFrom(ctx, r, w.From)
	if err != nil {
		return err
	}
	names := &memberCache{Session: p.Session, room: r}
	onGap := func(g client.Gap) { warnGap(p.Console, g) }
	p.subs[w.Room], err = r.Subscribe(subscribeCtx, client.SubscribeOptions{From: from.start, OnGap: onGap}, func(m client.Message) {
		if err := p.printMessage(m, names.lookupSender(ctx, m.Sender)); err != nil {
			p.Warn(err)
		}
	})
	return err
}

// publishStdin sends the messages in stdin. It returns when stdin has ended and every message
// is answered.
func (p *pipe) publishStdin(ctx context.Context, rooms <-chan []bus.RoomGrant) error {
	lines, readErr := p.readStdinLines(ctx, maxJSONLine)
	s := pipePublisher{pipe: p, lastSent: map[bus.RoomID]chan struct{}{}, semaphore: make(chan struct{}, maxInFlightLines)}
	defer s.inFlight.Wait()
	var grants []bus.RoomGrant
	var retry <-chan time.Time
	subscribe := func() {
		retry = nil
		if err := p.subscribeAll(ctx, grants); err != nil {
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
		case grants = <-rooms:
			subscribe()
		case <-retry:
			subscribe()
		case line, more := <-lines:
			if !more {
				if err := readErr(); err != nil {
					return bus.E(bus.Invalid, "stdin, after %d lines: %w", n-1, err)
				}
				return nil
			}
			s.publishLine(ctx, n, line)
			n++
		}
	}
}

// pipePublisher sends the messages in stdin. Only one goroutine calls publishLine.
type pipePublisher struct {
	*pipe
	lastSent  map[bus.RoomID]chan struct{} // closed when the room's latest line has been sent
	semaphore chan struct{}
	inFlight  sync.WaitGroup
}

// publishLine publishes the message in line n. Messages to one room are sent in line order, and a stalled room
// does not delay other rooms. Responses can arrive in any order.
func (s *pipePublisher) publishLine(ctx context.Context, n int, line stdinLine) {
	p := s.pipe
	out := client.OutgoingMessage{Topic: "text"}
	id, err := bus.RoomID(""), line.err
	if err == nil {
		id, err = parseOutgoing(line.text, &out)
	}
	if err == nil && id == "" {
		err = bus.E(bus.Invalid, "the line names no room").WithHint(`{"room":"ops","text":"disk full"}`)
	}
	before, sentDone := s.lastSent[id], make(chan struct{})
	s.lastSent[id] = sentDone
	s.semaphore <- struct{}{} // blocks only briefly: each line has a timeout
	ctx, cancel := p.WithTimeout(ctx, term.ChangeTimeout)
	s.inFlight.Go(func() {
		defer func() { cancel(); <-s.semaphore }()
		if before != nil {
			<-before
		}
		resp := pipeResponse{Sent: n, Room: id}
		var sending *client.PublishFuture
		if err == nil {
			var r *client.Room
			if r, err = p.conn.Room(ctx, id); err == nil {
				sending = r.PublishAsync(ctx, out)
			}
		}
		close(sentDone)
		if err == nil {
			resp.Seq, err = sending.Wait(ctx)
		}
		if why := new(bus.Error); errors.As(err, &why) {
			resp.Code, resp.Error, resp.Hint = why.Code, why.Msg, why.Hint
		} else if err != nil {
			resp.Code, resp.Error = bus.Internal, err.Error()
		}
		if err := p.PrintJSONLine(resp); err != nil {
			p.Warn(err)
		}
	})
}

package messaging

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// subscribeRetry is the delay before Session.Pipe retries a failed subscription to a new room.
const subscribeRetry = 2 * time.Second

// PipeRoom is a room that Pipe subscribes to, with its start position.
type PipeRoom struct {
	Room bus.RoomID
	From From
}

// pipe holds the state of one call to Session.Pipe, which bridges JSON lines on stdin and stdout to rooms.
type pipe struct {
	*Session
	conn           *client.Conn
	requestedRooms []PipeRoom // rooms to subscribe to; nil: every room of the user
	subs           map[bus.RoomID]*client.RoomSubscription
	archived       map[bus.RoomID]bool // rooms that are known to be archived
	announcedRooms []bus.RoomID        // the list of subscribed rooms that was printed last

	responder   client.ResponderOptions // the live requests to receive; none without a topic
	requestSubs map[bus.RoomID]*client.Subscription
	lastRequest atomic.Int64
	received    recent[int, client.Message] // live requests, by the number that was printed
	replyTopics recent[roomTopic, bool]     // see expectReplies
	names       sync.Map                    // *syncMemberCache by room
}

// pipeResponse is the JSON line that reports the result of an input line. Sent is the number of that line.
type pipeResponse struct {
	Sent  int        `json:"sent"`
	Room  bus.RoomID `json:"room,omitempty"`
	Seq   uint64     `json:"seq,omitempty"` // in a durable room
	Code  bus.Code   `json:"code,omitempty"`
	Error string     `json:"error,omitempty"`
	Hint  string     `json:"hint,omitempty"`

	Responses int `json:"responses,omitempty"` // number of responses to a live request
}

// Pipe publishes each line of stdin and prints its result, along with every message received, until stdin ends. Input and
// output are JSON lines. If responder.Topic is set, Pipe also receives and prints the requests sent to that topic.
func (s *Session) Pipe(ctx context.Context, named []PipeRoom, responder client.ResponderOptions) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := &outageReporter{Console: s.Console, cancel: end}
	rooms := make(chan []bus.RoomGrant, 1)
	topics := newTopicWatcher(s.Console)
	for _, r := range named {
		topics.rooms = append(topics.rooms, r.Room)
	}
	conn, err := s.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.OnStatus = o.handleStatus
		cfg.OnMissed = func(_ bus.RoomID, why error) { warnMissed(s.Console, why) }
		cfg.OnRooms = func(grants []bus.RoomGrant) {
			topics.handleRooms(grants)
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
		Session: s, conn: conn, requestedRooms: named, subs: map[bus.RoomID]*client.RoomSubscription{},
		archived: map[bus.RoomID]bool{}, responder: responder, requestSubs: map[bus.RoomID]*client.Subscription{},
	}
	reqCtx, cancel := s.WithTimeout(ctx, term.ReadTimeout)
	me, err := s.API.Me(reqCtx)
	cancel()
	if err != nil {
		return err
	}
	if err := p.subscribeAll(ctx, me.Rooms); err != nil {
		return err
	}
	return causeOr(ctx, p.publishStdin(ctx, rooms))
}

// subscribeAll subscribes to each wanted room that has no subscription yet, and prints the list of rooms if it has changed. It
// keeps the subscription to a room that the user can no longer access, so that messages resume as soon as the user is
// readmitted. Subscriptions to archived rooms are dropped.
func (p *pipe) subscribeAll(ctx context.Context, grants []bus.RoomGrant) error {
	wanted := p.requestedRooms
	present := map[bus.RoomID]bus.RoomGrant{}
	for _, g := range grants {
		present[g.Room] = g
		if p.requestedRooms == nil {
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
		if g, ok := present[w.Room]; ok {
			if err := p.subscribeRequests(ctx, g); err != nil {
				return err
			}
			sub = append(sub, w.Room)
		}
	}
	if p.announcedRooms != nil && slices.Equal(sub, p.announcedRooms) {
		return nil
	}
	p.announcedRooms = sub
	return p.PrintJSONLine(map[string]any{"hearing": sub})
}

// unsubscribeArchived ends the subscriptions to rooms that have been archived. Otherwise they would accumulate, and the
// servers would refuse each of them after every reconnect.
func (p *pipe) unsubscribeArchived(ctx context.Context, present map[bus.RoomID]bus.RoomGrant) {
	for id, h := range p.subs {
		if _, ok := present[id]; ok || p.archived[id] || h == nil {
			continue
		}
		reqCtx, cancel := p.WithTimeout(ctx, term.ReadTimeout)
		room, err := p.API.Room(reqCtx, id)
		cancel()
		if err == nil && room.Status == bus.RoomArchived {
			p.archived[id] = true
			if requests := p.requestSubs[id]; requests != nil {
				requests.Unsubscribe()
			}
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
	opts := client.SubscribeOptions{From: from.start, Topic: ">", OnGap: onGap}
	p.subs[w.Room], err = r.Subscribe(subscribeCtx, opts, func(m client.Message) {
		if !p.isPrinted(m) {
			return
		}
		if err := p.printMessage(m, names.lookupSender(ctx, m.Sender)); err != nil {
			p.Warn(err)
		}
	})
	return err
}

// publishStdin publishes the messages read from stdin. It returns when stdin has ended and the result of every message has
// been printed.
func (p *pipe) publishStdin(ctx context.Context, rooms <-chan []bus.RoomGrant) error {
	lines, readErr := p.readStdinLines(ctx, maxJSONLine)
	publisher := pipePublisher{
		pipe: p, lastSent: map[bus.RoomID]chan struct{}{},
		semaphore: make(chan struct{}, maxInFlightLines), openRequests: make(chan struct{}, maxOpenRequests),
	}
	defer publisher.inFlight.Wait()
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
					return bus.E(bus.Invalid, "cannot read stdin, after %s: %w", term.Pluralize(n-1, "line"), err)
				}
				return nil
			}
			publisher.publishLine(ctx, n, line)
			n++
		}
	}
}

// pipePublisher publishes the messages that a pipe reads from stdin. Only one goroutine may call publishLine.
type pipePublisher struct {
	*pipe
	lastSent     map[bus.RoomID]chan struct{} // closed when the room's latest line has been sent
	semaphore    chan struct{}
	openRequests chan struct{} // semaphore that limits the open live requests
	inFlight     sync.WaitGroup
}

// publishLine publishes the message in line n. Messages to one room are sent in line order, and a stalled room
// does not delay other rooms. Responses can arrive in any order.
func (pp *pipePublisher) publishLine(ctx context.Context, n int, line stdinLine) {
	p := pp.pipe
	out := client.OutgoingMessage{Topic: "text"}
	in := pipeLine{}
	err := line.err
	if err == nil {
		in, err = parsePipeLine(line.text, &out)
	}
	id := in.Room
	switch {
	case err != nil:
	case in.ReplyTo != 0:
		id, err = p.reply(ctx, in, out.Data)
		p.printResult(pipeResponse{Sent: n, Room: id}, err)
		return
	case id == "":
		err = bus.E(bus.Invalid, "the line names no room").WithHint(`{"room":"ops","text":"disk full"}`)
	case in.Responses != nil:
		pp.startRequest(ctx, n, in, out)
		return
	default:
		p.expectReplies(id, out)
	}
	before := pp.lastSent[id]
	sentDone := make(chan struct{})
	pp.lastSent[id] = sentDone
	pp.semaphore <- struct{}{} // blocks only briefly: each line has a timeout
	ctx, cancel := p.WithTimeout(ctx, term.ChangeTimeout)
	pp.inFlight.Go(func() {
		defer func() { cancel(); <-pp.semaphore }()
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
		p.printResult(resp, err)
	})
}

// printResult prints the result of one line of stdin.
func (p *pipe) printResult(resp pipeResponse, err error) {
	if why := new(bus.Error); errors.As(err, &why) {
		resp.Code = why.Code
		resp.Error = why.Msg
		resp.Hint = why.Hint
	} else if err != nil {
		resp.Code = bus.Internal
		resp.Error = err.Error()
	}
	if err := p.PrintJSONLine(resp); err != nil {
		p.Warn(err)
	}
}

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
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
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

	responder         client.ResponderOptions // selects the live requests to receive; none if its Topic is empty
	requestSubs       map[bus.RoomID]*client.Subscription
	lastRequestNumber atomic.Int64
	receivedRequests  recentMap[int, client.Message] // live requests, by the number that was printed
	replyTopics       recentMap[roomTopic, bool]     // see expectReplies
	memberCaches      sync.Map                       // *syncMemberCache by room
}

// pipeResponse is the JSON line that reports the result of an input line. Sent is the number of that line.
type pipeResponse struct {
	Sent  int        `json:"sent" doc:"The number of the input line that this result is for."`
	Room  bus.RoomID `json:"room,omitempty"`
	Seq   uint64     `json:"seq,omitempty" doc:"The message's sequence number, if the room stores messages."`
	Code  bus.Code   `json:"code,omitempty"`
	Error string     `json:"error,omitempty"`
	Hint  string     `json:"hint,omitempty"`

	Responses int `json:"responses,omitempty" doc:"For a request, the number of replies."`
}

// Pipe publishes each line of stdin and prints its result, along with every message received, until stdin ends. Input
// and output are JSON lines. It subscribes to requestedRooms, or to all of the user's rooms if that is nil. If
// responder.Topic is set, Pipe also receives and prints the requests sent to that topic.
func (s *Session) Pipe(ctx context.Context, requestedRooms []PipeRoom, responder client.ResponderOptions) error {
	ctx, cancelPipe := context.WithCancelCause(ctx)
	defer cancelPipe(nil)

	outages := &outageReporter{Console: s.Console, cancel: cancelPipe}
	roomUpdates := make(chan []bus.RoomGrant, 1)

	topics := newTopicWatcher(s.Console)
	for _, r := range requestedRooms {
		topics.rooms = append(topics.rooms, r.Room)
	}

	conn, err := s.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.OnStatus = outages.handleStatus
		cfg.OnMissed = func(_ bus.RoomID, why error) { warnMissed(s.Console, why) }
		cfg.OnRooms = func(grants []bus.RoomGrant) {
			topics.handleRooms(grants)
			select {
			case <-roomUpdates: // discard an unread list, because only the newest one counts
			default:
			}
			roomUpdates <- grants
		}
	})
	if err != nil {
		return err
	}
	defer conn.Close()

	p := &pipe{
		Session: s, conn: conn, requestedRooms: requestedRooms, subs: map[bus.RoomID]*client.RoomSubscription{},
		archived: map[bus.RoomID]bool{}, responder: responder, requestSubs: map[bus.RoomID]*client.Subscription{},
	}
	reqCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	me, err := s.API.Me(reqCtx)
	cancel()
	if err != nil {
		return err
	}
	if err := p.subscribeAll(ctx, me.Rooms); err != nil {
		return err
	}
	return preferCancelCause(ctx, p.publishStdin(ctx, roomUpdates))
}

// subscribeAll subscribes to each wanted room that has no subscription yet, and prints {"hearing": [ROOM, ...]} if the
// list of rooms has changed. The wanted rooms are p.requestedRooms, or else all of the user's rooms. grants lists the
// rooms that the user can currently access. Subscriptions to other rooms are kept, so that messages resume as soon as
// the user is readmitted, unless the room has been archived.
func (p *pipe) subscribeAll(ctx context.Context, grants []bus.RoomGrant) error {
	wanted := p.requestedRooms
	accessible := map[bus.RoomID]bus.RoomGrant{}
	for _, g := range grants {
		accessible[g.Room] = g
		if p.requestedRooms == nil {
			wanted = append(wanted, PipeRoom{Room: g.Room})
		}
	}

	p.unsubscribeArchived(ctx, accessible)
	subscribed := []bus.RoomID{}
	for _, room := range wanted {
		if p.subs[room.Room] == nil {
			if err := p.subscribeRoom(ctx, room); err != nil {
				return err
			}
		}
		if grant, ok := accessible[room.Room]; ok {
			if err := p.subscribeRequests(ctx, grant); err != nil {
				return err
			}
			subscribed = append(subscribed, room.Room)
		}
	}

	if p.announcedRooms != nil && slices.Equal(subscribed, p.announcedRooms) {
		return nil
	}
	p.announcedRooms = subscribed
	return p.PrintJSONLine(map[string]any{"hearing": subscribed})
}

// unsubscribeArchived ends the subscriptions to rooms that have been archived. Otherwise they would accumulate, and the
// servers would reject each of them after every reconnect. accessible holds the rooms that the user can access now,
// which can't be archived, so only the others are looked up.
func (p *pipe) unsubscribeArchived(ctx context.Context, accessible map[bus.RoomID]bus.RoomGrant) {
	for id, sub := range p.subs {
		if _, ok := accessible[id]; ok || p.archived[id] || sub == nil {
			continue
		}

		reqCtx, cancel := p.WithTimeout(ctx, dialog.ReadTimeout)
		room, err := p.API.Room(reqCtx, id)
		cancel()
		if err == nil && room.Status == bus.RoomArchived {
			p.archived[id] = true
			if requests := p.requestSubs[id]; requests != nil {
				requests.Unsubscribe()
			}
			go func() { _ = sub.Drain(ctx) }() // finishes printing the messages that have already arrived
		}
	}
}

// subscribeRoom subscribes to all topics of a room from its start position, and prints the messages as they arrive.
func (p *pipe) subscribeRoom(ctx context.Context, wanted PipeRoom) error {
	subscribeCtx, cancel := p.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	r, err := p.conn.Room(subscribeCtx, wanted.Room)
	if err != nil {
		return err
	}
	from, err := p.resolveFrom(ctx, r, wanted.From)
	if err != nil {
		return err
	}

	names := &memberCache{Session: p.Session, room: r}
	onGap := func(g client.Gap) { warnGap(p.Console, g) }
	opts := client.SubscribeOptions{From: from.start, Topic: ">", OnGap: onGap}
	p.subs[wanted.Room], err = r.Subscribe(subscribeCtx, opts, func(m client.Message) {
		if !p.shouldPrint(m) {
			return
		}
		if err := p.printMessage(m, names.lookupSender(ctx, m.Sender)); err != nil {
			p.Warn(err)
		}
	})
	return err
}

// publishStdin publishes the messages read from stdin, and meanwhile updates the subscriptions whenever roomUpdates
// delivers a new list of the user's rooms. It returns when stdin has ended and the result of every message has been
// printed.
func (p *pipe) publishStdin(ctx context.Context, roomUpdates <-chan []bus.RoomGrant) error {
	lines, readErr := p.readStdinLines(ctx, maxJSONLine)
	publisher := pipePublisher{
		pipe: p, lastSent: map[bus.RoomID]chan struct{}{},
		inFlightSlots: make(chan struct{}, maxInFlightLines), openRequests: make(chan struct{}, maxOpenRequests),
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

	for lineNumber := 1; ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case grants = <-roomUpdates:
			subscribe()
		case <-retry:
			subscribe()
		case line, more := <-lines:
			if !more {
				if err := readErr(); err != nil {
					return bus.E(bus.Invalid, "cannot read stdin, after %s: %w", wording.Pluralize(lineNumber-1, "line"), err)
				}
				return nil
			}
			publisher.publishLine(ctx, lineNumber, line)
			lineNumber++
		}
	}
}

// pipePublisher publishes the messages that a pipe reads from stdin. Only one goroutine may call publishLine.
type pipePublisher struct {
	*pipe
	lastSent      map[bus.RoomID]chan struct{} // closed when the room's latest line has been sent
	inFlightSlots chan struct{}                // semaphore that limits the lines awaiting their result
	openRequests  chan struct{}                // semaphore that limits the open live requests
	inFlight      sync.WaitGroup
}

// publishLine handles one JSON line on the stdin of `room pipe`, and prints a result for it. There are three kinds of
// line:
//   - a message: {"room":"ops","text":"disk full"}
//   - a request, whose "responses" field says how many responses to wait for
//   - a response, whose "reply_to" field names a request that the pipe received
//
// Messages to one room are sent in line order, and a stalled room does not delay other rooms. Results can be printed in
// any order.
func (pp *pipePublisher) publishLine(ctx context.Context, lineNumber int, line stdinLine) {
	if line.err != nil {
		pp.rejectInOrder(lineNumber, "", line.err)
		return
	}

	out := client.OutgoingMessage{Topic: "text"}
	in, err := parsePipeLine(line.text, &out)
	switch {
	case err != nil:
		pp.rejectInOrder(lineNumber, in.Room, err)
	case in.ReplyTo != 0: // a response
		roomID, err := pp.reply(ctx, in, out.Data)
		pp.printResult(pipeResponse{Sent: lineNumber, Room: roomID}, err)
	case in.Room == "":
		pp.rejectInOrder(lineNumber, "", bus.E(bus.Invalid, "the line names no room").WithHint(`{"room":"ops","text":"disk full"}`))
	case in.Responses != nil: // a request
		pp.startRequest(ctx, lineNumber, in, out)
	default: // a message; if it asks for replies, print them when they come
		pp.expectReplies(in.Room, out)
		pp.publishInOrder(ctx, lineNumber, in.Room, out)
	}
}

// publishInOrder publishes a line's message in the background, once the room's previous line has been sent. It then
// prints the result.
func (pp *pipePublisher) publishInOrder(ctx context.Context, lineNumber int, roomID bus.RoomID, out client.OutgoingMessage) {
	p := pp.pipe
	turn := pp.takeTurn(roomID)
	ctx, cancel := p.WithTimeout(ctx, dialog.ChangeTimeout)
	pp.inFlight.Go(func() {
		defer pp.releaseSlot()
		defer cancel()
		turn.wait()

		resp := pipeResponse{Sent: lineNumber, Room: roomID}
		r, err := p.conn.Room(ctx, roomID)
		if err != nil {
			turn.end()
			p.printResult(resp, err)
			return
		}
		future := r.PublishAsync(ctx, out)
		turn.end() // the next line may go now, without waiting for this one's acknowledgement

		resp.Seq, err = future.Wait(ctx)
		p.printResult(resp, err)
	})
}

// rejectInOrder prints the error of an invalid line in the background, once the room's previous line has been sent.
func (pp *pipePublisher) rejectInOrder(lineNumber int, roomID bus.RoomID, err error) {
	turn := pp.takeTurn(roomID)
	pp.inFlight.Go(func() {
		defer pp.releaseSlot()
		turn.wait()
		turn.end()
		pp.printResult(pipeResponse{Sent: lineNumber, Room: roomID}, err)
	})
}

// takeTurn puts a line behind the room's earlier ones, and takes a slot for it, which the caller must release.
func (pp *pipePublisher) takeTurn(roomID bus.RoomID) lineTurn {
	turn := lineTurn{previousSent: pp.lastSent[roomID], sent: make(chan struct{})}
	pp.lastSent[roomID] = turn.sent
	pp.inFlightSlots <- struct{}{} // blocks only briefly: each line has a timeout
	return turn
}

func (pp *pipePublisher) releaseSlot() { <-pp.inFlightSlots }

// lineTurn is a line's place in the order of its room's lines.
type lineTurn struct {
	previousSent <-chan struct{} // nil for the room's first line
	sent         chan struct{}
}

// wait returns once the room's previous line has been sent.
func (t lineTurn) wait() {
	if t.previousSent != nil {
		<-t.previousSent
	}
}

// end lets the room's next line go.
func (t lineTurn) end() { close(t.sent) }

// printResult prints the result of one line of stdin, with the details of err if it failed.
func (p *pipe) printResult(resp pipeResponse, err error) {
	if busErr := new(bus.Error); errors.As(err, &busErr) {
		resp.Code = busErr.Code
		resp.Error = busErr.Msg
		resp.Hint = busErr.Hint
	} else if err != nil {
		resp.Code = bus.Internal
		resp.Error = err.Error()
	}

	if err := p.PrintJSONLine(resp); err != nil {
		p.Warn(err)
	}
}

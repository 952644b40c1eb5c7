// Package messaging does the publishing and subscribing behind unibusctl's room commands. It reads messages from
// arguments or stdin, and delivers received messages to a terminal, a JSON pipe or a shell command. It also implements
// the check that every node delivers messages.
package messaging

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// MaxMessageSize is the largest message that a server accepts, in bytes.
const MaxMessageSize = 1 << 20

// Session holds what a command needs to publish and subscribe as one user.
type Session struct {
	*term.Console
	API  *client.Client
	Keys *client.Keys // keys of encrypted rooms
	// Dial connects to the configured servers. configure may adjust the configuration first.
	Dial func(ctx context.Context, configure func(*client.DialConfig)) (*client.Conn, error)
}

// withRoom connects to the cluster, opens room id and calls do with it. It cancels do's context if the user loses access to
// the room or the user's key is revoked.
func (s *Session) withRoom(ctx context.Context, id bus.RoomID, do roomFunc) error {
	return s.useRoom(ctx, id, (*client.Conn).Close, do)
}

type roomFunc func(ctx context.Context, r *client.Room, o *outageReporter) error

// useRoom is like withRoom, and ends the connection with disconnect.
func (s *Session) useRoom(ctx context.Context, id bus.RoomID, disconnect func(*client.Conn), do roomFunc) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := &outageReporter{Console: s.Console, cancel: end}
	conn, err := s.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.Prefetch = []bus.RoomID{id}
		cfg.OnStatus = o.handleStatus
		cfg.OnMissed = o.handleMissed
		cfg.OnRooms = newTopicWatcher(s.Console, id).handleRooms
	})
	if err != nil {
		return err
	}
	defer disconnect(conn)
	r, err := s.openRoom(ctx, conn, id)
	if err != nil {
		return err
	}
	return causeOr(ctx, do(ctx, r, o))
}

// openRoomTimeout outlasts two leader elections of up to 9 s each, because the first can end in a split vote.
const openRoomTimeout = 20 * time.Second

// roomOpener is the part of a client.Conn that openRoom needs.
type roomOpener interface {
	Room(ctx context.Context, id bus.RoomID) (*client.Room, error)
}

// openRoom opens room id, retrying until openRoomTimeout while the cluster is unavailable. A client's first request needs a
// write on the servers, so it fails for a few seconds after a node dies, which is just when alerts are sent.
func (s *Session) openRoom(ctx context.Context, conn roomOpener, id bus.RoomID) (*client.Room, error) {
	reqCtx, cancel := s.WithTimeout(ctx, openRoomTimeout)
	defer cancel()
	r, err := conn.Room(reqCtx, id)
	for why := err; bus.CodeOf(err) == bus.Unavailable; r, err = conn.Room(reqCtx, id) {
		select {
		case <-reqCtx.Done():
			return nil, why // more informative than a timeout
		case <-time.After(time.Second / 2):
		}
	}
	return r, err
}

// causeOr returns the connection error that cancelled ctx, if there is one, and otherwise err.
func causeOr(ctx context.Context, err error) error {
	if why := new(bus.Error); err != nil && errors.As(context.Cause(ctx), &why) {
		return why
	}
	return err
}

// outageWarningDelay is how long a disconnection must last before a warning is printed. It hides short ones, such as a server
// reload.
const outageWarningDelay = time.Second

// outageReporter prints warnings about connection outages that affect the user. The client package calls its methods one at a
// time.
type outageReporter struct {
	*term.Console
	cancel         context.CancelCauseFunc
	subscribedRoom atomic.Pointer[client.Room] // the subscribed room, whose messages are missed meanwhile; nil: none

	since     time.Time // start of the outage; zero: connected
	warnTimer *time.Timer
}

func (o *outageReporter) handleStatus(s client.Status) {
	switch s {
	case client.Suspended:
		o.stopWarning()
		o.Infof("WARNING: you are suspended. This command will wait, and continue once an admin lifts the suspension")
	case client.Disconnected, client.Refused:
		if o.since.IsZero() {
			o.since = o.Now()
		}
		o.stopWarning()
		why := "no server answers; trying again"
		if s == client.Refused {
			why = "the servers refused your login, for example because your access has expired; trying again"
		}
		o.warnTimer = time.AfterFunc(outageWarningDelay, func() { o.Infof("WARNING: %s", why) })
	case client.Connected:
		if o.since.IsZero() {
			return
		}
		warned := !o.warnTimer.Stop()
		downtime := o.Now().Sub(o.since).Round(time.Millisecond)
		o.since = time.Time{}
		if r := o.subscribedRoom.Load(); r != nil && !r.Durable() {
			o.Infof("connected again after %s: room %s does not store messages, so you have missed those sent meanwhile",
				downtime, r.ID())
		} else if warned {
			o.Infof("connected again after %s", downtime)
		}
	case client.Revoked:
		o.cancel(RevokedError())
	case client.Closed:
		o.stopWarning()
	}
}

// RevokedError returns the error that a command reports when the user's key has been revoked.
func RevokedError() error {
	return bus.E(bus.Unauthenticated, "your key is revoked permanently").
		WithHint("ask an admin to give you access again; after a key rotation, use the new key")
}

func (o *outageReporter) stopWarning() {
	if o.warnTimer != nil {
		o.warnTimer.Stop()
	}
}

func (o *outageReporter) handleMissed(_ bus.RoomID, why error) {
	if bus.CodeOf(why) == bus.Forbidden {
		o.cancel(why)
		return
	}
	warnMissed(o.Console, why)
}

// From is the value of --from: where to begin in a room.
type From struct {
	text  string // as it was typed
	start client.StartPosition
	query client.MessageQuery

	isCursor bool      // From is a cursor, so messages that have expired after it count as missed
	at       time.Time // time of the message before the cursor; zero: unknown
}

// ParseFrom parses the value of --from: "now", "start", a sequence number, a cursor of the form NEXT@TIME, or a time that
// parseTime accepts.
func ParseFrom(s string, parseTime func(string) (time.Time, error)) (From, error) {
	switch s {
	case "now":
		return From{text: s, start: client.FromNow()}, nil
	case "start":
		return From{text: s, start: client.FromStart()}, nil
	}
	if seq, err := strconv.ParseUint(s, 10, 62); err == nil {
		return From{
			text: s, start: client.FromSequence(seq), query: client.MessageQuery{After: max(seq, 1) - 1},
			isCursor: true,
		}, nil
	}
	if next, at, ok := strings.Cut(s, "@"); ok && next != "" {
		return parseCursor(s, next, at)
	}
	at, err := parseTime(s)
	return From{text: s, start: client.FromTime(at), query: client.MessageQuery{Since: at}}, err
}

// resolveFrom disambiguates a numeric --from. 20261224 is a sequence number if the room has had that many
// messages, and otherwise a date.
func (s *Session) resolveFrom(ctx context.Context, r *client.Room, from From) (From, error) {
	seq, err := strconv.ParseUint(from.text, 10, 62)
	if err != nil || !r.Durable() {
		return from, nil
	}
	ctx, cancel := s.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	next, _, err := r.Cursor(ctx, client.FromNow())
	if err != nil || seq <= next {
		return from, err
	}
	if day, err := bus.ParseTime(from.text); err == nil {
		s.Infof("room %s ends with message %d, so assuming that %s is a date rather than a sequence number", r.ID(), next-1, from.text)
		return From{text: from.text, start: client.FromTime(day), query: client.MessageQuery{Since: day}}, nil
	}
	s.Infof("WARNING: room %s ends with message %d, and has no message %d yet. Check the sequence number that you "+
		"asked to start from", r.ID(), next-1, seq)
	return from, nil
}

// maxInFlightLines limits how many lines of stdin may await their acknowledgement. It is below the limit of
// client.Room, so Send does not block.
const maxInFlightLines = 128

// Publish sends one message to a room.
func (s *Session) Publish(ctx context.Context, id bus.RoomID, o client.OutgoingMessage) error {
	return s.useRoom(ctx, id, (*client.Conn).CloseNow, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := s.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		err := s.awaitAck(ctx, r, r.PublishAsync(ctx, o))
		if err == nil && !r.Durable() && s.IsPretty() {
			return s.Printf("%s", Receipt(id, 0))
		}
		return err
	})
}

// PublishQuietly is like Publish, but prints nothing.
func (s *Session) PublishQuietly(ctx context.Context, id bus.RoomID, o client.OutgoingMessage) error {
	return s.useRoom(ctx, id, (*client.Conn).CloseNow, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := s.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		_, err := r.PublishAsync(ctx, o).Wait(ctx)
		return err
	})
}

// LineOptions says how the lines of stdin become messages.
type LineOptions struct {
	Topic  string // of a line that names none
	AsJSON bool
	// ReplacesExportedTopic makes Topic apply also to the lines of history --json, although each of them names a topic.
	ReplacesExportedTopic bool
}

// PublishLines publishes each line of stdin as a message. In a durable room it waits for each line to be stored before sending
// the next, so that all members and the history see the same order. In other rooms the connection preserves the order, and it
// waits only for the first line, whose result shows whether the user may publish.
func (s *Session) PublishLines(ctx context.Context, id bus.RoomID, o LineOptions) error {
	return s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		p := &linePublisher{Session: s, LineOptions: o, room: r}
		return p.run(ctx)
	})
}

// linePublisher holds the state of one call to Session.PublishLines, which publishes the lines of stdin.
type linePublisher struct {
	*Session
	LineOptions
	room     *client.Room
	inFlight []*client.PublishFuture
	sent     int

	lineNumber int // of the line of stdin that was read last
}

func (p *linePublisher) run(ctx context.Context) error {
	lines, readErr := p.readStdinLines(ctx, maxExportedLine)
	for {
		var line stdinLine
		var more bool
		var answered <-chan struct{}
		if len(p.inFlight) > 0 {
			answered = p.inFlight[0].Done()
		}
		select {
		case line, more = <-lines:
		case <-answered:
			if err := p.drain(ctx, len(p.inFlight)-1); err != nil {
				return err
			}
			continue
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			p.Infof("%s sent; %d more may have been sent", term.CountWere(p.sent, "message"), len(p.inFlight))
			return ctx.Err()
		}
		if !more {
			break
		}
		if err := p.send(ctx, line); err != nil {
			return err
		}
	}
	if err := p.drain(ctx, 0); err != nil {
		return err
	}
	if err := readErr(); err != nil {
		return bus.E(bus.Invalid, "cannot read stdin, after %s: %w", term.Pluralize(p.sent, "message"), err)
	}
	if p.sent == 0 {
		p.Infof("stdin was empty: nothing was sent")
	}
	return nil
}

// send publishes one line of stdin as a message. It skips blank lines.
func (p *linePublisher) send(ctx context.Context, line stdinLine) error {
	p.lineNumber++
	o := client.OutgoingMessage{Topic: p.Topic, Data: []byte(line.text)}
	err := line.err
	if err == nil && strings.TrimSpace(line.text) == "" {
		return nil
	}
	if err == nil && p.AsJSON {
		o, err = p.parseJSON(line.text)
	}
	if err != nil {
		err = errors.Join(p.drain(ctx, 0), err)
		p.Infof("%s sent before this line, and no message after it", term.CountWere(p.sent, "message"))
		return err
	}
	for warned := false; ; warned = true {
		p.inFlight = append(p.inFlight, p.room.PublishAsync(ctx, o))
		if !p.room.Durable() && p.sent > 0 {
			return p.drain(ctx, maxInFlightLines)
		}
		// A full room frees space as its messages expire. Failing here would lose the rest of stdin.
		err = p.awaitAck(ctx, p.room, p.inFlight[0])
		if bus.CodeOf(err) != bus.Conflict || !errors.Is(err, client.ErrRoomFull) {
			return p.completeOldest(err)
		}
		p.inFlight = nil
		if !warned {
			p.Infof("WARNING: %v; still trying", err)
		}
		select {
		case <-ctx.Done():
			return p.completeOldest(err)
		case <-time.After(fullRoomRetryInterval):
		}
	}
}

// parseJSON parses a line into a message to send. A line from history --json or sub --json is accepted
// whichever room it names.
func (p *linePublisher) parseJSON(line string) (client.OutgoingMessage, error) {
	o := client.OutgoingMessage{Topic: p.Topic}
	room, err := parseOutgoing(line, p.lineNumber, &o)
	switch {
	case err != nil && isExported(line):
		o, err = parseExported(line)
		if p.ReplacesExportedTopic || o.Topic == "" {
			o.Topic = p.Topic
		}
	case err != nil:
	case room != "" && room != p.room.ID():
		err = bus.E(bus.Invalid, "an input line is addressed to room %s, but this command publishes to room %s", room, p.room.ID()).
			WithHint("to publish to several rooms, use: unibusctl room pipe --json")
	case o.Data == nil:
		err = errNoText
	}
	return o, err
}

// fullRoomRetryInterval is the time between two attempts to send a line to a full room.
const fullRoomRetryInterval = 3 * time.Second

// completeOldest handles err, the publish result of the oldest in-flight message. On success it removes the message from
// p.inFlight and counts it as sent. Otherwise it prints how many messages were sent and returns err.
func (p *linePublisher) completeOldest(err error) error {
	if err != nil {
		if p.sent > 0 {
			p.Infof("%s sent before the error", term.CountWere(p.sent, "message"))
		}
		return err
	}
	p.sent++
	p.inFlight = p.inFlight[1:]
	return nil
}

// drain waits until at most limit messages are in flight.
func (p *linePublisher) drain(ctx context.Context, limit int) error {
	for len(p.inFlight) > limit {
		if err := p.completeOldest(p.awaitAck(ctx, p.room, p.inFlight[0])); err != nil {
			return err
		}
	}
	return nil
}

// awaitAck waits until the servers have accepted a published message, and prints a warning with the reason if that is slow. In
// a durable room it prints the message's sequence number.
func (s *Session) awaitAck(ctx context.Context, r *client.Room, future *client.PublishFuture) error {
	warnCtx, cancel := s.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	seq, err := future.Wait(warnCtx)
	if err != nil && warnCtx.Err() != nil && ctx.Err() == nil {
		s.Infof("WARNING: %v; still trying", err)
		seq, err = future.Wait(ctx)
	}
	if err != nil {
		return err
	}
	receipt := map[string]any{"room": r.ID(), "seq": seq}
	if future.WasAlreadyStored() {
		s.Infof("Already stored: message #%d of room %s has this ID, so the new message was ignored.", seq, r.ID())
		receipt["already"] = true
	}
	switch {
	case s.JSON:
		return s.PrintJSONLine(receipt)
	case future.WasAlreadyStored() && s.IsPretty():
	case r.Durable() && s.IsPretty():
		return s.Printf("%s", Receipt(r.ID(), seq))
	case r.Durable():
		return s.Printf("%d", seq)
	}
	return nil
}

// Package messaging implements the commands that publish and subscribe in rooms: for a terminal, for lines of
// stdin, for JSON pipes, for forwarders and the pager, and for the delivery check of every node.
package talk

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

// MaxMessageSize is the largest message that a server accepts, in bytes.
const MaxLine = 1 << 20

// Session holds what a command needs to publish and subscribe as one user.
type Talk struct {
	*term.Console
	API  *client.Client
	Keys *client.Keys // keys of encrypted rooms
	// Dial connects to the configured servers. configure may adjust the configuration first.
	Dial func(ctx context.Context, configure func(*client.DialConfig)) (*client.Conn, error)
}

// withRoom connects and runs do in a room. It cancels do when the user loses access to the room, or the key is
// revoked.
func (t *Talk) inRoom(ctx context.Context, id bus.RoomID, do func(ctx context.Context, r *client.Room, o *outages) error) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := &outages{Console: t.Console, end: end}
	conn, err := t.Dial(ctx, func(cfg *client.DialConfig) { cfg.OnStatus, cfg.OnMissed = o.status, o.missed })
	if err != nil {
		return err
	}
	defer conn.Close()
	r, err := t.find(ctx, conn, id)
	if err != nil {
		return err
	}
	return ended(ctx, do(ctx, r, o))
}

// openRoom looks up a room, and retries until the read timeout. A program's first request needs a write, so it
// fails for some seconds after a node has died, which is just when alerts are sent.
func (t *Talk) find(ctx context.Context, conn *client.Conn, id bus.RoomID) (*client.Room, error) {
	finding, cancel := t.Within(ctx, term.ReadWithin)
	defer cancel()
	r, err := conn.Room(finding, id)
	for why := err; bus.CodeOf(err) == bus.Unavailable; r, err = conn.Room(finding, id) {
		select {
		case <-finding.Done():
			return nil, why // more informative than a timeout
		case <-time.After(time.Second / 2):
		}
	}
	return r, err
}

// causeOr returns the connection error that cancelled ctx, if there is one, and otherwise err.
func ended(ctx context.Context, err error) error {
	if why := new(bus.Error); err != nil && errors.As(context.Cause(ctx), &why) {
		return why
	}
	return err
}

// outageWarningDelay suppresses warnings about short outages, such as the reload of a server.
const outagePatience = time.Second

// outages informs a person about interruptions of a connection, if they matter. The
// SDK calls its methods one at a time.
type outages struct {
	*term.Console
	end   context.CancelCauseFunc
	hears atomic.Pointer[client.Room] // the subscribed room, whose messages are missed meanwhile; nil: none

	since time.Time // start of the outage; zero: connected
	late  *time.Timer
}

func (o *outages) status(s client.Status) {
	switch s {
	case client.Suspended:
		o.stopWarning()
		o.Say("WARNING: you are suspended; waiting until an admin resumes you")
	case client.Disconnected, client.Refused:
		if o.since.IsZero() {
			o.since = o.Now()
		}
		o.stopWarning()
		why := "no server answers; trying again"
		if s == client.Refused {
			why = "the servers refuse you, for example because your access has expired; trying again"
		}
		o.late = time.AfterFunc(outagePatience, func() { o.Say("WARNING: %s", why) })
	case client.Connected:
		if o.since.IsZero() {
			return
		}
		told := !o.late.Stop()
		gone := o.Now().Sub(o.since).Round(time.Millisecond)
		o.since = time.Time{}
		if r := o.hears.Load(); r != nil && !r.Durable() {
			o.Say("connected again after %s: room %s does not store messages, so you have missed those sent meanwhile", gone, r.ID())
		} else if told {
			o.Say("connected again after %s", gone)
		}
	case client.Revoked:
		o.end(Revoked())
	case client.Closed:
		o.stopWarning()
	}
}

// Revoked returns the error with which a command ends whose key is revoked.
func Revoked() error {
	return bus.E(bus.Unauthenticated, "your key is revoked permanently").WithHint("use the new key, if you have replaced it. Otherwise make one for an admin, who gives it your name and rooms: unibusctl user rotate --help")
}

func (o *outages) stopWarning() {
	if o.late != nil {
		o.late.Stop()
	}
}

func (o *outages) missed(_ bus.RoomID, why error) {
	if bus.CodeOf(why) == bus.Forbidden {
		o.end(why)
		return
	}
	warnMissed(o.Console, why)
}

// From is the value of --from: where to begin in a room.
type From struct {
	text  string // as it was typed
	start client.Start
	query client.MessageQuery

	resumes bool      // From is a cursor, so messages that have expired after it count as missed
	at      time.Time // time of the message before the cursor; zero: unknown
}

// ParseFrom parses now, start, a sequence, a cursor with its time, or what parseTime takes.
func ParseFrom(s string, parseTime func(string) (time.Time, error)) (From, error) {
	switch s {
	case "now":
		return From{text: s, start: client.FromNow()}, nil
	case "start":
		return From{text: s, start: client.FromStart()}, nil
	}
	if seq, err := strconv.ParseUint(s, 10, 62); err == nil {
		return From{text: s, start: client.FromSequence(seq), query: client.MessageQuery{After: max(seq, 1) - 1}, resumes: true}, nil
	}
	if next, at, ok := strings.Cut(s, "@"); ok && next != "" {
		return parseCursor(s, next, at)
	}
	at, err := parseTime(s)
	return From{text: s, start: client.FromTime(at), query: client.MessageQuery{Since: at}}, err
}

// resolveFrom disambiguates a numeric --from. 20261224 is a sequence number if the room has had that many
// messages, and otherwise a date.
func (t *Talk) orDate(ctx context.Context, r *client.Room, from From) (From, error) {
	seq, err := strconv.ParseUint(from.text, 10, 62)
	if err != nil || !r.Durable() {
		return from, nil
	}
	ctx, cancel := t.Within(ctx, term.ReadWithin)
	defer cancel()
	next, _, err := r.Place(ctx, client.FromNow())
	if err != nil || seq <= next {
		return from, err
	}
	if day, err := bus.ParseTime(from.text); err == nil {
		t.Say("room %s has had %d messages, so %s is a date", r.ID(), next-1, from.text)
		return From{text: from.text, start: client.FromTime(day), query: client.MessageQuery{Since: day}}, nil
	}
	t.Say("WARNING: room %s ends with message %d, and has no message %d yet", r.ID(), next-1, seq)
	return from, nil
}

// maxInFlightLines limits how many lines of stdin may await their acknowledgement. It is below the limit of
// client.Room, so Send does not block.
const linesUnderWay = 128

// Publish sends one message to a room.
func (t *Talk) Publish(ctx context.Context, id bus.RoomID, o client.Outgoing) error {
	return t.inRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outages) error {
		ctx, cancel := t.Within(ctx, term.ChangeWithin)
		defer cancel()
		err := t.awaitAnswer(ctx, r, r.Send(ctx, o))
		if err == nil && !r.Durable() && t.Pretty() {
			return t.Line("%s", Receipt(id, 0))
		}
		return err
	})
}

// PublishQuietly is like Publish, but prints nothing.
func (t *Talk) Tell(ctx context.Context, id bus.RoomID, o client.Outgoing) error {
	return t.inRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outages) error {
		ctx, cancel := t.Within(ctx, term.ChangeWithin)
		defer cancel()
		_, err := r.Send(ctx, o).Wait(ctx)
		return err
	})
}

// PublishLines sends the lines of stdin. In a durable room each line waits until the
// one before it is stored, so that all members and the history have them in the same
// order. In another room the connection keeps the order. There only the first line
// waits, because its answer shows whether the user may write.
func (t *Talk) PublishLines(ctx context.Context, id bus.RoomID, topic string, asJSON bool) error {
	return t.inRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outages) error {
		p := &publishing{Talk: t, room: r, topic: topic, asJSON: asJSON}
		return p.run(ctx)
	})
}

// publishing is one run of PublishLines.
type publishing struct {
	*Talk
	room     *client.Room
	topic    string
	asJSON   bool
	underWay []*client.Sending
	sent     int
}

func (p *publishing) run(ctx context.Context) error {
	lines, ended := p.stdinLines(ctx, maxJSONLine)
	for {
		var line stdinLine
		var more bool
		var answered <-chan struct{}
		if len(p.underWay) > 0 {
			answered = p.underWay[0].Done()
		}
		select {
		case line, more = <-lines:
		case <-answered:
			if err := p.settle(ctx, len(p.underWay)-1); err != nil {
				return err
			}
			continue
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			p.Say("%d messages were sent; %d more may have been sent", p.sent, len(p.underWay))
			return ctx.Err()
		}
		if !more {
			break
		}
		if err := p.send(ctx, line); err != nil {
			return err
		}
	}
	if err := p.settle(ctx, 0); err != nil {
		return err
	}
	if err := ended(); err != nil {
		return bus.E(bus.Invalid, "stdin, after %d messages: %w", p.sent, err)
	}
	if p.sent == 0 {
		p.Say("stdin was empty: nothing was sent")
	}
	return nil
}

// send sends the message in a line. It leaves out blank lines.
func (p *publishing) send(ctx context.Context, line stdinLine) error {
	o, err := client.Outgoing{Topic: p.topic, Data: []byte(line.text)}, line.err
	if err == nil && strings.TrimSpace(line.text) == "" {
		return nil
	}
	if err == nil && p.asJSON {
		var room bus.RoomID
		if room, err = outgoing(line.text, &o); err == nil && room != "" && room != p.room.ID() {
			err = bus.E(bus.Invalid, "a line of stdin is for room %s, not for %s", room, p.room.ID()).WithHint("unibusctl room pipe --json speaks in any room")
		} else if err == nil && o.Data == nil {
			err = errNoText
		}
	}
	if err != nil {
		err = errors.Join(p.settle(ctx, 0), err)
		p.Say("%d messages before this line were sent, and nothing after it", p.sent)
		return err
	}
	for warned := false; ; warned = true {
		p.underWay = append(p.underWay, p.room.Send(ctx, o))
		if !p.room.Durable() && p.sent > 0 {
			return p.settle(ctx, linesUnderWay)
		}
		// A full room frees space as its messages expire. Failing here would lose the rest of stdin.
		if err = p.awaitAnswer(ctx, p.room, p.underWay[0]); bus.CodeOf(err) != bus.Conflict || !errors.Is(err, client.ErrRoomFull) {
			return p.answered(err)
		}
		if p.underWay = nil; !warned {
			p.Say("WARNING: %v; still trying", err)
		}
		select {
		case <-ctx.Done():
			return p.answered(err)
		case <-time.After(fullRoomPause):
		}
	}
}

// fullRoomPause is the time between two attempts to send a line to a full room.
const fullRoomPause = 3 * time.Second

// completeOldest counts the oldest in-flight message as sent, unless err is set.
func (p *publishing) answered(err error) error {
	if err != nil {
		if p.sent > 0 {
			p.Say("%d messages were sent before", p.sent)
		}
		return err
	}
	p.sent++
	p.underWay = p.underWay[1:]
	return nil
}

// drain waits until at most limit messages are in flight.
func (p *publishing) settle(ctx context.Context, most int) error {
	for len(p.underWay) > most {
		if err := p.answered(p.awaitAnswer(ctx, p.room, p.underWay[0])); err != nil {
			return err
		}
	}
	return nil
}

// awaitAnswer waits until the servers have accepted a message. If that takes long, it says
// why. In a durable room it prints the sequence.
func (t *Talk) awaitAnswer(ctx context.Context, r *client.Room, s *client.Sending) error {
	soon, cancel := t.Within(ctx, term.ReadWithin)
	defer cancel()
	seq, err := s.Wait(soon)
	if err != nil && soon.Err() != nil && ctx.Err() == nil {
		t.Say("WARNING: %v; still trying", err)
		seq, err = s.Wait(ctx)
	}
	switch {
	case err != nil:
		return err
	case t.JSON:
		return t.Record(map[string]any{"room": r.ID(), "seq": seq})
	case r.Durable() && t.Pretty():
		return t.Line("%s", Receipt(r.ID(), seq))
	case r.Durable():
		return t.Line("%d", seq)
	}
	return nil
}

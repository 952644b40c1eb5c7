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
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// MaxMessageSize is the largest message that a server accepts, in bytes.
const MaxMessageSize = 1 << 20

// Session holds what a command needs to publish and subscribe as one user.
type Session struct {
	Console
	API  *client.Client
	Keys *client.Keys // keys of encrypted rooms
	// Dial connects to the configured servers. configure may adjust the configuration first.
	Dial func(ctx context.Context, configure func(*client.DialConfig)) (*client.Conn, error)
}

// withRoom connects to the cluster, opens room id and calls do with it. It cancels do's context if the user loses access to
// the room or the user's key is revoked.
func (s *Session) withRoom(ctx context.Context, id bus.RoomID, do roomFunc) error {
	return s.withRoomAndDisconnect(ctx, id, (*client.Conn).Close, do)
}

type roomFunc func(ctx context.Context, r *client.Room, o *outageReporter) error

// withRoomAndDisconnect connects to the cluster, opens room id and calls do with it. Afterwards it closes the
// connection by calling disconnect. It cancels do's context if the user loses access to the room or the user's key is
// revoked.
func (s *Session) withRoomAndDisconnect(ctx context.Context, id bus.RoomID, disconnect func(*client.Conn), do roomFunc) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	outages := &outageReporter{Console: s.Console, cancel: cancel}
	conn, err := s.Dial(ctx, func(cfg *client.DialConfig) {
		cfg.Prefetch = []bus.RoomID{id}
		cfg.OnStatus = outages.handleStatus
		cfg.OnMissed = outages.handleMissed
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
	return preferCancelCause(ctx, do(ctx, r, outages))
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
	for firstErr := err; bus.CodeOf(err) == bus.Unavailable; r, err = conn.Room(reqCtx, id) {
		select {
		case <-reqCtx.Done():
			return nil, firstErr // more informative than a timeout
		case <-time.After(time.Second / 2):
		}
	}
	return r, err
}

// preferCancelCause returns err, unless err is not nil and ctx was canceled by a bus.Error such as a revoked key. It
// then returns that cause.
func preferCancelCause(ctx context.Context, err error) error {
	if cause := new(bus.Error); err != nil && errors.As(context.Cause(ctx), &cause) {
		return cause
	}
	return err
}

// outageWarningDelay is how long a disconnection must last before a warning is printed. It hides short ones, such as a server
// reload.
const outageWarningDelay = time.Second

// outageReporter prints warnings about connection outages that affect the user. The client package calls its methods one at a
// time.
type outageReporter struct {
	Console
	cancel         context.CancelCauseFunc
	subscribedRoom atomic.Pointer[client.Room] // the subscribed room, whose messages are missed meanwhile; nil: none

	outageStart time.Time // start of the outage; zero: connected
	warnTimer   *time.Timer
}

// handleStatus tells the user about changes in the connection's status. It reports an outage only after
// outageWarningDelay, and cancels the command if the user's key is revoked.
func (o *outageReporter) handleStatus(status client.Status) {
	switch status {
	case client.Suspended:
		o.stopWarning()
		o.Infof("WARNING: you are suspended. This command will wait, and continue once an admin lifts the suspension")

	case client.Disconnected, client.Refused:
		if o.outageStart.IsZero() {
			o.outageStart = o.Now()
		}
		o.stopWarning()
		warning := "no server answers; trying again"
		if status == client.Refused {
			warning = "the servers refused your login, for example because your access has expired; trying again"
		}
		o.warnTimer = time.AfterFunc(outageWarningDelay, func() { o.Infof("WARNING: %s", warning) })

	case client.Connected:
		if o.outageStart.IsZero() {
			return
		}
		warned := !o.warnTimer.Stop() // Stop returns false if the timer has already fired
		downtime := o.Now().Sub(o.outageStart).Round(time.Millisecond)
		o.outageStart = time.Time{}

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

// handleMissed warns that messages were missed. If that is because the user has lost access to the room, it cancels the
// command instead.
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
func ParseFrom(value string, parseTime func(string) (time.Time, error)) (From, error) {
	switch value {
	case "now":
		return From{text: value, start: client.FromNow()}, nil
	case "start":
		return From{text: value, start: client.FromStart()}, nil
	}

	if seq, err := strconv.ParseUint(value, 10, 62); err == nil {
		return From{
			text: value, start: client.FromSequence(seq), query: client.MessageQuery{After: max(seq, 1) - 1},
			isCursor: true,
		}, nil
	}

	if next, at, ok := strings.Cut(value, "@"); ok && next != "" {
		return parseCursor(value, next, at)
	}

	at, err := parseTime(value)
	return From{text: value, start: client.FromTime(at), query: client.MessageQuery{Since: at}}, err
}

// resolveFrom decides whether a numeric --from is a sequence number or a date. For example, 20261224 is a sequence
// number if the room has had that many messages, and otherwise a date. Other values are returned unchanged.
func (s *Session) resolveFrom(ctx context.Context, r *client.Room, from From) (From, error) {
	seq, err := strconv.ParseUint(from.text, 10, 62)
	if err != nil || !r.Durable() {
		return from, nil
	}

	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	next, _, err := r.Cursor(ctx, client.FromNow())
	if err != nil || seq <= next {
		return from, err
	}

	// The number is beyond the room's last message.
	if day, err := bus.ParseTime(from.text); err == nil {
		s.Infof("room %s ends with message %d, so assuming that %s is a date rather than a sequence number", r.ID(), next-1, from.text)
		return From{text: from.text, start: client.FromTime(day), query: client.MessageQuery{Since: day}}, nil
	}
	s.Infof("WARNING: room %s ends with message %d, and has no message %d yet. Check the sequence number that you "+
		"asked to start from", r.ID(), next-1, seq)
	return from, nil
}

// maxInFlightLines limits how many lines of stdin may await their acknowledgement. It is below the limit of
// client.Room, so PublishAsync does not block.
const maxInFlightLines = 128

// Publish sends one message to a room, waits until the servers have accepted it, and prints a receipt.
func (s *Session) Publish(ctx context.Context, id bus.RoomID, o client.OutgoingMessage) error {
	return s.withRoomAndDisconnect(ctx, id, (*client.Conn).CloseNow, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()

		err := s.awaitAck(ctx, r, r.PublishAsync(ctx, o))
		if err == nil && !r.Durable() && s.IsPretty() {
			return s.Printf("%s", Receipt(id, 0)) // awaitAck prints this receipt only for durable rooms
		}
		return err
	})
}

// PublishQuietly is like Publish, but prints nothing.
func (s *Session) PublishQuietly(ctx context.Context, id bus.RoomID, o client.OutgoingMessage) error {
	return s.withRoomAndDisconnect(ctx, id, (*client.Conn).CloseNow, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()
		_, err := r.PublishAsync(ctx, o).Wait(ctx)
		return err
	})
}

// LineOptions says how the lines of stdin become messages.
type LineOptions struct {
	Topic  string // topic for lines that don't specify one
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

	lineNumber int // number of the last line read from stdin
}

// run publishes the lines of stdin until the input ends, a message fails or ctx is canceled. At the end of the input,
// it waits for the remaining acknowledgements.
func (p *linePublisher) run(ctx context.Context) error {
	lines, readErr := p.readStdinLines(ctx, maxExportedLine)
	for {
		// Wait for the next line, or for the result of the oldest message in flight.
		var line stdinLine
		var more bool
		var oldestDone <-chan struct{}
		if len(p.inFlight) > 0 {
			oldestDone = p.inFlight[0].Done()
		}
		select {
		case line, more = <-lines:
		case <-oldestDone:
			if err := p.drain(ctx, len(p.inFlight)-1); err != nil { // completes only the oldest message
				return err
			}
			continue
		case <-ctx.Done():
		}

		if ctx.Err() != nil {
			p.Infof("%s sent; %d more may have been sent", wording.CountWere(p.sent, "message"), len(p.inFlight))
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
		return bus.E(bus.Invalid, "cannot read stdin, after %s: %w", wording.Pluralize(p.sent, "message"), err)
	}
	if p.sent == 0 {
		p.Infof("stdin was empty: nothing was sent")
	}
	return nil
}

// send publishes one line of stdin as a message, and skips blank lines.
func (p *linePublisher) send(ctx context.Context, line stdinLine) error {
	p.lineNumber++
	if line.err != nil {
		return p.stopAtInvalidLine(ctx, line.err)
	}
	if strings.TrimSpace(line.text) == "" {
		return nil
	}

	if !p.AsJSON {
		return p.publish(ctx, client.OutgoingMessage{Topic: p.Topic, Data: []byte(line.text)})
	}
	out, err := p.parseJSON(line.text)
	if err != nil {
		return p.stopAtInvalidLine(ctx, err)
	}
	return p.publish(ctx, out)
}

// stopAtInvalidLine says how many messages were sent before a line that failed with lineErr, and returns the error.
func (p *linePublisher) stopAtInvalidLine(ctx context.Context, lineErr error) error {
	drainErr := p.drain(ctx, 0) // finish the earlier messages first, so that the count is accurate
	p.Infof("%s sent before this line, and no message after it", wording.CountWere(p.sent, "message"))
	return errors.Join(drainErr, lineErr)
}

// publish sends a message in one of two ways:
//   - In a durable room, and for the first message in any room, it waits for the result. It retries while the room is
//     full.
//   - Otherwise it leaves the message in flight, and waits only if too many are.
func (p *linePublisher) publish(ctx context.Context, out client.OutgoingMessage) error {
	// The loop repeats only while the room is full.
	for warned := false; ; warned = true {
		p.inFlight = append(p.inFlight, p.room.PublishAsync(ctx, out))
		if !p.room.Durable() && p.sent > 0 {
			return p.drain(ctx, maxInFlightLines) // the second way: don't wait for this message
		}
		// The first way. Every earlier message was awaited too, so this one is alone in p.inFlight.
		err := p.awaitAck(ctx, p.room, p.inFlight[0])
		if bus.CodeOf(err) != bus.Conflict || !errors.Is(err, client.ErrRoomFull) {
			return p.recordResult(err) // success, or any error other than a full room
		}

		// The room is full. It frees space as its messages expire, and giving up would lose the rest of stdin. So
		// forget this attempt, and publish again after a pause.
		p.inFlight = nil
		if !warned {
			p.Infof("WARNING: %v; still trying", err)
		}
		select {
		case <-ctx.Done():
			return p.recordResult(err) // with an error, this only reports it, and doesn't need p.inFlight
		case <-time.After(fullRoomRetryInterval):
		}
	}
}

// parseJSON parses a JSON line of stdin into a message to send. A line that names another room is rejected, unless it
// is the output of history --json or sub --json.
func (p *linePublisher) parseJSON(line string) (client.OutgoingMessage, error) {
	out := client.OutgoingMessage{Topic: p.Topic}
	room, err := parseOutgoing(line, p.lineNumber, &out)
	switch {
	case err != nil && isExported(line):
		// Exported messages have extra fields, which parseOutgoing rejects.
		out, err = parseExported(line)
		if p.ReplacesExportedTopic || out.Topic == "" {
			out.Topic = p.Topic
		}
	case err != nil: // returned below
	case room != "" && room != p.room.ID():
		err = bus.E(bus.Invalid, "an input line is addressed to room %s, but this command publishes to room %s", room, p.room.ID()).
			WithHint("to publish to several rooms, use: unibusctl room pipe --json")
	case out.Data == nil:
		err = errNoText
	}
	return out, err
}

// fullRoomRetryInterval is the time between two attempts to send a line to a full room.
const fullRoomRetryInterval = 3 * time.Second

// recordResult handles err, the publish result of the oldest in-flight message. On success it removes the message from
// p.inFlight and counts it as sent. Otherwise it prints how many messages were sent and returns err.
func (p *linePublisher) recordResult(err error) error {
	if err != nil {
		if p.sent > 0 {
			p.Infof("%s sent before the error", wording.CountWere(p.sent, "message"))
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
		if err := p.recordResult(p.awaitAck(ctx, p.room, p.inFlight[0])); err != nil {
			return err
		}
	}
	return nil
}

// awaitAck waits until the servers have accepted a published message, and prints a warning with the reason if that is
// slow. It then prints a receipt: as JSON with --json, and otherwise only for a durable room.
func (s *Session) awaitAck(ctx context.Context, r *client.Room, future *client.PublishFuture) error {
	warnCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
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
	case s.Invoked().JSON:
		return s.PrintJSONLine(receipt)
	case future.WasAlreadyStored() && s.IsPretty(): // the notice above is enough
	case r.Durable() && s.IsPretty():
		return s.Printf("%s", Receipt(r.ID(), seq))
	case r.Durable():
		return s.Printf("%d", seq)
	}
	return nil
}

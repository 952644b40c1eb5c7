package client

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
)

// errDenied means that a server denied the user permission to publish on a subject. The denial may be temporary, if a new
// write permission has not reached the server yet; see Conn.checkWriteDenied.
var errDenied = errors.New("the server refuses the message")

// isReadOnlyError reports whether a publish failed because c is a read-only connection. A user who may publish in no
// room gets a connection with a small payload limit, so the error is nats.ErrMaxPayload. If the user has since gained
// write permission, the next connection accepts larger messages.
func (c *serverConn) isReadOnlyError(err error) bool {
	return errors.Is(err, nats.ErrMaxPayload) && c.nc.MaxPayload() == protocol.MaxReaderPayload
}

// maxDeniedSubjects is the most denials that a connection remembers, because an application can use any number of
// topics.
const maxDeniedSubjects = 4096

// errDenialsForgotten means that the server's denial of a message, if there was one, is no longer known.
var errDenialsForgotten = errors.New("the server has refused too many topics at once")

// publishDenials records the subjects on which one connection may not publish. The server reports a permission violation
// before it answers the next ping, and nats.go passes it on in another goroutine. A connection's permissions never change,
// so one denial applies to all messages with that subject. It says nothing about other topics of the same room.
type publishDenials struct {
	overflows atomic.Uint64 // how many times subjects was full and was replaced

	mu       sync.Mutex
	subjects map[string]bool // replaced and never cleared, because a confirmation may still need it
	requests chan struct{}   // closed when a live request was denied; one permission covers those of all rooms
	last     error           // the newest permission violation that nats.go has reported
	changed  chan struct{}   // closed when last changes
}

// isDenied reports whether the server has denied a message with this subject. changed is closed when that may have
// changed.
func (d *publishDenials) isDenied(subject string) (denied bool, changed <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.subjects[subject], d.changed
}

// requestsDenied returns a channel that is closed when the server has denied a live request.
func (d *publishDenials) requestsDenied() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requests
}

// recordError records an asynchronous nats.go error if it is a permission violation, and marks the subject that it names
// as denied.
func (d *publishDenials) recordError(err error) {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	subject := parseDeniedSubject(err.Error())
	switch kind, _, _ := strings.Cut(subject, "."); kind {
	case "ask", "asking": // request/reply subjects, before and after the server's subject mapping
		// One permission covers the requests to all rooms, so closing d.requests marks them all as denied. Don't close
		// it twice.
		select { // close the channel unless it is already closed
		case <-d.requests:
		default:
			close(d.requests)
		}
	case "room":
		// If the map is full, start a new one, and let waiting publishers know that denials were forgotten.
		if len(d.subjects) >= maxDeniedSubjects && !d.subjects[subject] {
			d.subjects = nil
			d.overflows.Add(1)
		}
		if d.subjects == nil {
			d.subjects = map[string]bool{}
		}
		d.subjects[subject] = true
	}

	d.setLast(err) // wakes awaitDeniedSubjects
}

// setLast records err as the most recent permission violation, and wakes the goroutines that wait for a change. The
// caller holds mu.
func (d *publishDenials) setLast(err error) {
	d.last = err
	close(d.changed)
	d.changed = make(chan struct{})
}

// reset forgets all recorded denials. It is called on disconnect, because the next connection may have other
// permissions.
func (d *publishDenials) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.subjects = nil
	d.requests = make(chan struct{})
	d.setLast(nil)
}

// awaitDeniedSubjects returns the subjects on which the server has denied nc permission to publish, or nil if there are
// none. nats.go passes such denials to an error handler in another goroutine, which adds them to d. So the function
// first waits for that handler to catch up.
//
// Call it without holding d.mu, but lock d.mu to read the returned map, which the handler keeps writing to.
//
// The set has a size limit. When it is full, d starts a new one and increments d.overflows. overflowsBefore is that
// counter from before the caller's messages were sent. If it has changed, their denials may be gone, and the error is
// errDenialsForgotten. With any error, the subjects may be incomplete.
func (d *publishDenials) awaitDeniedSubjects(ctx context.Context, nc *nats.Conn, overflowsBefore uint64) (map[string]bool, error) {
	for {
		lastOnConn := nc.LastError()
		d.mu.Lock()
		subjects := d.subjects
		lastSeenByHandler := d.last
		handlerRan := d.changed
		d.mu.Unlock()

		// The handler has caught up if the connection's last error isn't a denial, or is the one that the handler saw
		// last.
		if !errors.Is(lastOnConn, nats.ErrPermissionViolation) || errors.Is(lastSeenByHandler, lastOnConn) {
			if d.overflows.Load() != overflowsBefore {
				return subjects, errDenialsForgotten
			}
			return subjects, nil
		}

		select {
		case <-handlerRan:
		case <-ctx.Done():
			return subjects, ctx.Err()
		}
	}
}

// confirmation holds the results of a group of messages to a room that is not durable, which were confirmed by the same
// flush.
type confirmation struct {
	denials *publishDenials
	denied  map[string]bool // nil if nothing was denied
	err     error           // the result for all subjects that weren't denied
}

// resultOf returns the result of one of the messages that a flush has confirmed together, given its subject. The result
// is errDenied if the server denied publishing on that subject. Otherwise it is the shared result c.err: nil if the
// server accepted the messages, or an error if the outcome is unknown.
func (c confirmation) resultOf(subject string) error {
	if c.denied == nil {
		return c.err
	}

	c.denials.mu.Lock() // c.denied is the map that c.denials may still be adding to
	defer c.denials.mu.Unlock()
	if c.denied[subject] {
		return errDenied
	}
	return c.err
}

// parseDeniedSubject returns the subject in an error text such as: Permissions Violation for Publish to
// "room.ops.U....text".
func parseDeniedSubject(text string) string {
	_, quoted, _ := strings.Cut(text, `Publish to "`)
	subject, _, _ := strings.Cut(quoted, `"`)
	return subject
}

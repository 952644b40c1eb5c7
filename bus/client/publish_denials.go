package client

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// errDenied means that a server denied the user permission to publish to a room. The denial may be temporary, if a new
// write permission has not reached the server yet; see Conn.checkWriteDenied.
var errDenied = errors.New("the server refuses the message")

// isReadOnlyError reports whether a publish failed because l is a read-only connection. A user who may publish in no
// room gets a connection with a small payload limit, so the error is nats.ErrMaxPayload. If the user has since gained
// write permission, the next connection accepts larger messages.
func (l *serverConn) isReadOnlyError(err error) bool {
	return errors.Is(err, nats.ErrMaxPayload) && l.nc.MaxPayload() == bus.MaxReaderPayload
}

// liveRequests is the pseudo room id under which publishDenials records denied live requests. One entry suffices,
// because one permission covers the live requests of all rooms.
const liveRequests bus.RoomID = "_requests"

// publishDenials records the rooms in which one connection may not publish. The server reports a
// permission violation before it answers the next ping, and nats.go passes it on in another goroutine.
// A connection's permissions never change, so one denial applies to all messages to that room.
type publishDenials struct {
	mu      sync.Mutex
	rooms   map[bus.RoomID]chan struct{} // closed when a message was refused
	last    error                        // the newest refusal that nats.go has reported
	changed chan struct{}                // closed when last changes
}

// deniedChan returns a channel that is closed when the server has refused a message to that
// room.
func (r *publishDenials) deniedChan(id bus.RoomID) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.deniedChanLocked(id)
}

// deniedChanLocked returns the channel that is closed when a publish to room id is denied, and creates it if needed.
// The caller holds mu.
func (r *publishDenials) deniedChanLocked(id bus.RoomID) chan struct{} {
	if r.rooms[id] == nil {
		r.rooms[id] = make(chan struct{})
	}
	return r.rooms[id]
}

// recordError records an asynchronous nats.go error if it is a permission violation, and marks the room that it names
// as denied.
func (r *publishDenials) recordError(err error) {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if id, ok := parseDeniedRoom(err.Error()); ok {
		refused := r.deniedChanLocked(id)
		select {
		case <-refused:
		default:
			close(refused)
		}
	}
	r.setLast(err)
}

// setLast records err as the most recent permission violation, and wakes the goroutines that wait for a change. The
// caller holds mu.
func (r *publishDenials) setLast(err error) {
	r.last = err
	close(r.changed)
	r.changed = make(chan struct{})
}

// reset forgets all recorded denials. It is called on disconnect, because the next connection may have other
// permissions.
func (r *publishDenials) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.rooms)
	r.setLast(nil)
}

// waitForReports reports whether the server has denied a publish to room id. nats.go delivers permission errors
// asynchronously, so it first waits for all errors that arrived before the last answered ping.
func (r *publishDenials) waitForReports(ctx context.Context, nc *nats.Conn, id bus.RoomID) (refused bool) {
	for {
		newest := nc.LastError()
		r.mu.Lock()
		room, last, moved := r.deniedChanLocked(id), r.last, r.changed
		r.mu.Unlock()
		select {
		case <-room:
			return true
		default:
		}
		if !errors.Is(newest, nats.ErrPermissionViolation) || errors.Is(last, newest) {
			return false
		}
		select {
		case <-room:
			return true
		case <-moved:
		case <-ctx.Done():
			return false
		}
	}
}

// parseDeniedRoom returns the room in an error text such as: Permissions Violation for Publish to
// "room.ops.U....text".
func parseDeniedRoom(text string) (bus.RoomID, bool) {
	_, quoted, _ := strings.Cut(text, `Publish to "`)
	subject, _, _ := strings.Cut(quoted, `"`)
	switch kind, _, _ := strings.Cut(subject, "."); kind {
	case "ask", "asking": // before and after the server's mapping
		return liveRequests, true
	case "room":
		id, _, _, err := bus.ParseRoomSubject(subject)
		return id, err == nil
	}
	return "", false
}

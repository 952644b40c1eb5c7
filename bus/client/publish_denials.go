package client

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// errDenied means that a server denies the user's messages to a room. A new write permission may just
// not have reached it yet: see Conn.checkWriteDenied.
var errDenied = errors.New("the server refuses the message")

// isReadOnlyError reports whether a message was not sent because the user could publish in no room
// when the connection was made. The right to write may have come since, and then the next connection
// accepts larger messages.
func (l *serverConn) isReadOnlyError(err error) bool {
	return errors.Is(err, nats.ErrMaxPayload) && l.nc.MaxPayload() == bus.MaxReaderPayload
}

// liveRequests takes the place of a room in publishDenials. One permission covers the live requests of all rooms.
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

// deniedChanLocked returns the channel of a room. The caller holds mu.
func (r *publishDenials) deniedChanLocked(id bus.RoomID) chan struct{} {
	if r.rooms[id] == nil {
		r.rooms[id] = make(chan struct{})
	}
	return r.rooms[id]
}

// recordError records an error that nats.go reports, if it is a refusal.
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

// setLast sets the newest refusal. The caller holds mu.
func (r *publishDenials) setLast(err error) {
	r.last = err
	close(r.changed)
	r.changed = make(chan struct{})
}

// reset removes all refusals, because the next connection may have other permissions.
func (r *publishDenials) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.rooms)
	r.setLast(nil)
}

// waitForReports waits until nats.go has reported all refusals from before the last answered ping. It
// returns whether messages to that room were refused.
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

package gateway

import (
	"errors"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// The actions of the gateway in the audit log. Ephemeral consumers, reads and pulls are not recorded.
const (
	actionCreate = "consumer.create"
	actionUpdate = "consumer.update"
	actionDelete = "consumer.delete"
	actionMove   = "consumer.move"
	actionCall   = "jetstream" // of a denial

	// auditActor is the actor recorded in the audit log for actions that the gateway takes on its own.
	auditActor = "gateway"
)

func (g *Gateway) audit(e bus.AuditEntry) {
	e.At = g.cfg.Now().UTC().Truncate(time.Millisecond)
	g.cfg.Audit(e)
}

// auditChange records that a user has changed a durable consumer, and counts it against their rate limit.
func (g *Gateway) auditChange(user bus.UserKey, action string, room bus.RoomID, name consumerName) {
	g.limits.changes.allow(user, g.cfg.Now())
	g.audit(bus.AuditEntry{Kind: bus.AuditOutcome, Result: "ok", Action: action, Actor: user.NKey(), Room: room, Detail: name.name})
}

// auditCleanup records that the gateway has deleted or moved a consumer.
func (g *Gateway) auditCleanup(action string, room bus.RoomID, name consumerName) {
	e := bus.AuditEntry{Kind: bus.AuditOutcome, Result: "ok", Action: action, Actor: auditActor, Room: room, Detail: name.name}
	if !name.isShared() {
		e.User = name.owner
	}
	g.audit(e)
}

// auditDenial writes an audit entry for a call that was rejected for lack of permission, subject to a rate limit. It
// ignores other errors, except "stream not found" in a room, which is how non-members are rejected.
func (g *Gateway) auditDenial(user bus.UserKey, call *apiCall, err error) {
	code := bus.Forbidden
	switch apiErr, ok := errors.AsType[*jsapi.Error](err); {
	case apiErr == errNoStream && call.room != "":
		code = bus.NotFound
	case !ok || apiErr.Code != http.StatusForbidden:
		return
	}

	if g.limits.denials.allow(user, g.cfg.Now()) {
		g.audit(bus.AuditEntry{
			Kind: bus.AuditDenial, Result: "refused", Action: actionCall, Actor: user.NKey(), Room: call.room,
			Code: code, Detail: call.op.String(),
		})
	}
}

package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
)

type forwardsAnswer struct {
	Forwards []bus.ForwardInfo `json:"forwards"`
}

type listForwardersQuery struct {
	Room bus.RoomID `query:"room" doc:"Only include this room."`
}

// listForwarders returns the forwarders that the caller may see, optionally only those of one room. A forwarder is a
// worker that delivers a room's messages to another system.
func (a *api) listForwarders(ctx context.Context, c *caller, in *listForwardersQuery) (forwardsAnswer, error) {
	if in.Room != "" {
		if err := a.authorize(c, forwardList, c.roomTarget(in.Room, bus.UserKey{})); err != nil {
			return forwardsAnswer{}, err
		}
	}

	forwarders, err := change.ListForwarders(ctx, c.admin.Store)
	if err != nil {
		return forwardsAnswer{}, err
	}
	// The caller may have lost access to a room during the read, so filter the list against the latest state.
	release, err := a.view.Decide(c.key, func(state access.State) error {
		// Check only that the caller is still an active user, which is all that meShow requires. The permission to list
		// forwarders is checked below, for each forwarder's room.
		c, err := a.reauthorize(state, c, meShow, in)
		if err != nil {
			return err
		}

		forwarders = c.visibleForwarders(forwarders, in.Room)
		return nil
	})
	release()
	return forwardsAnswer{forwarders}, err
}

// visibleForwarders removes from forwarders what the caller may not see, and, unless room is empty, those of other rooms.
func (c *caller) visibleForwarders(forwarders []bus.ForwardInfo, room bus.RoomID) []bus.ForwardInfo {
	forwarders = slices.DeleteFunc(forwarders, func(f bus.ForwardInfo) bool {
		t := c.roomTarget(f.Room, bus.UserKey{})

		// A member who is limited to some topics sees only their own forwarders. maySeeLastError serves as the test
		// for "their own": it is true for a forwarder's user, and otherwise only for admins and for members without
		// such limits.
		isOthersForwarder := !c.isAdminOrAuditor() && !c.maySeeLastError(f) && t.topicLimits != nil
		isOtherRoom := room != "" && f.Room != room
		return isOtherRoom || isOthersForwarder || checkPermission(c.principal(), forwardList, t) != nil
	})

	for i, f := range forwarders {
		if !c.maySeeLastError(f) {
			forwarders[i].Why = "" // the last error, which may quote a message
		}
	}
	return forwarders
}

// maySeeLastError reports whether the caller may see the last error of a forwarder, which may quote a message.
func (c *caller) maySeeLastError(f bus.ForwardInfo) bool {
	t := c.roomTarget(f.Room, bus.UserKey{})
	readsWholeRoom := t.callerRole.Rank() > 0 && t.topicLimits == nil
	return readsWholeRoom || f.User == c.key || c.isAdmin()
}

type forwarderPath struct {
	roomPath
	Name bus.HookName `path:"forward" json:"-"`
}

// target allows members who are limited to some topics, because a forwarder's state is only a cursor. Its worker reads
// the messages like any other client.
func (p *forwarderPath) target(c *caller) target { return c.topicTarget(p.Room) }

type forwardAnswer struct {
	Forward bus.ForwardInfo `json:"forward"`
	Now     time.Time       `json:"now" doc:"The current time on the responding node. Compare the other timestamps in the response with this, rather than with your own clock, which may differ."`
}

// getForwarder returns the stored state of one of the caller's forwarders, the workers that deliver a room's messages
// elsewhere. It succeeds even if the forwarder does not exist, so that a client can't mistake another 404, such as
// that of a missing room, for a new forwarder.
func (a *api) getForwarder(ctx context.Context, c *caller, in *forwarderPath) (forwardAnswer, error) {
	f, err := change.LoadForwarder(ctx, c.admin.Store, in.Room, c.key, in.Name)
	return forwardAnswer{f, c.state.Now.UTC()}, err
}

type saveForwarderRequest struct {
	forwarderPath
	apibody.SaveForwarder
}

// saveForwarder stores the cursor and worker status of one of the caller's forwarders, which deliver a room's messages
// to another system. It writes no audit log entry, because it changes no access and is called every few seconds.
func (a *api) saveForwarder(ctx context.Context, c *caller, in *saveForwarderRequest) (forwardAnswer, error) {
	// Next is the next sequence to deliver, and At the time of the message before it. Holder is the active worker,
	// which took over at Since. Stuck and Why say since when and why delivery has been failing. Ended removes the
	// forwarder.
	f := bus.Forward{
		V: 1, Room: in.Room, User: c.key, Name: in.Name, Next: in.Next, Holder: in.Holder, Since: in.Since,
		Stuck: in.Stuck, Why: in.Why, Ended: in.Ended,
	}
	if in.At != nil {
		f.At = *in.At
	}

	switch room, _, _ := c.state.Room(in.Room); {
	case !room.Durable:
		return forwardAnswer{}, bus.E(bus.Conflict, "room %s stores no messages, so it cannot have a forwarder", in.Room)
	case room.Status != bus.RoomActive && !in.Ended: // a forwarder can still be removed from an archived room
		return forwardAnswer{}, bus.E(bus.Conflict, "room %s is archived", in.Room)
	case room.Encrypted:
		f.Why = "" // the last error may quote a decrypted message
	}

	info, err := change.SaveForwarder(ctx, c.admin.Store, f, in.Revision)
	return forwardAnswer{info, info.Seen}, err
}

// UpdateForwarderMetrics exports the number of forwarders in each state. A node that can't read them exports no series.
func (s *Server) UpdateForwarderMetrics(ctx context.Context) {
	all, err := change.ListForwarders(ctx, s.auth.cfg.Store)
	if err != nil {
		s.auth.metrics.forwards.Reset()
		return
	}

	count := map[string]int{bus.ForwarderActive: 0, bus.ForwarderStalled: 0, bus.ForwarderNoWorker: 0}
	for _, f := range all {
		count[f.Is]++ // Is holds the state
	}

	// Set each gauge without a reset: a scrape in between must not see 0, which would clear an alert.
	for state, n := range count {
		s.auth.metrics.forwards.WithLabelValues(state).Set(float64(n))
	}
}

// forwarderOperations returns the routes through which a user's workers share the cursor of a forwarder.
// The workers coordinate everything else themselves.
func forwarderOperations() []operation {
	example := bus.ForwardInfo{
		V: 1, Room: "alerts", User: exampleAlice, Name: "call", Next: 4712, At: exampleTime,
		Holder: "mon1/3f9c", Since: exampleTime,
		Handle: "alice", Seen: exampleTime, Is: bus.ForwarderActive, Revision: 15,
	}

	const path = "/v1/rooms/{room}/forwards/{forward}"
	errors := []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
	return []operation{
		queryOperation(route.Spec{
			ID: "listForwards", Method: http.MethodGet, Path: "/v1/forwards", Tag: "forwards", Summary: "List forwarders",
			Detail: "A forwarder is a client process that delivers a room's messages to another system. Admins and " +
				"auditors see the forwarders of all rooms, and other users see those of their own rooms. " + roomFilterNote,
			Response: forwardsAnswer{[]bus.ForwardInfo{example}}, Errors: errors,
		}, meShow, (*api).listForwarders),
		queryOperation(route.Spec{
			// A stale response is harmless here, because the next change is a compare-and-set.
			ID: "showForward", Method: http.MethodGet, Path: path, Tag: "forwards",
			Summary: "Show one of your forwarders", LeaseOnly: true,
			Detail: "A forwarder is a client process that delivers a room's messages to another system. Returns the next " +
				"message that it has to deliver, and which process is running it. If it has never saved its state, you get " +
				"an empty record with `revision` 0. " + notFoundNote,
			Response: forwardAnswer{example, exampleTime},
			Errors:   errors,
		}, forwardSave, (*api).getForwarder),
		queryOperation(route.Spec{
			ID: "keepForward", Method: http.MethodPut, Path: path, Tag: "forwards",
			Summary: "Save the state of one of your forwarders", LeaseOnly: true,
			Detail: "A forwarder is a client process that delivers a room's messages to another system. This records how " +
				"far it has got and which process is running it, so that another can take over. Send the `revision` that you " +
				"last read. You get status 409 if another process has saved since. " + notFoundNote,
			Body:     saveForwarderRequest{Next: 4712, At: &exampleTime, Holder: "mon1/3f9c", Since: exampleTime},
			Response: forwardAnswer{example, exampleTime}, Errors: errors,
		}, forwardSave, (*api).saveForwarder),
	}
}

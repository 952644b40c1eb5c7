package callout

import (
	"cmp"
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// notifyGainedAccess asks a user's clients to reconnect if their connections have fewer permissions, or expire earlier,
// than the user's current access a allows. It also sends the user a notice about the new permissions.
func (e *Enforcer) notifyGainedAccess(u *userConns, conns []*connection, before, a *access.Access) {
	now := e.cfg.Now()
	if !decide(a, nil, now).allow {
		return
	}
	notified := false
	for _, c := range conns {
		s := c.WithAssumedRights(cmp.Or(before, a))
		part, _ := a.ForLogin(s.Login, now)
		if c.kick != nil || c.hintedAccess == a || part == nil {
			continue
		}
		endsTooEarly := expiresTooEarly(s, a, c.renewalHorizon(e.cfg.TTL, now), now)
		if !s.Lacks(part, now) && !endsTooEarly {
			continue
		}
		if !e.isNotifierFor(c.id.server.node) {
			if before != a { // check again when the lease of the responsible instance would have expired
				e.scheduleSweep(now.Add(lease.MaxLease + 2*maxClockSkew))
			}
			continue
		}
		c.hintedAccess = a
		if !notified && s.Login.Account == "" { // no notice reaches an application account
			notified = true
			var what []notice
			if before != nil && before != a {
				what = diffNotices(before, a, e.view.State())
			}
			e.notify(u.key, append(what, notice{bus.NoticeReauthenticate, bus.Notice{V: 1}}))
		}
		if s.Suffices(part) && !endsTooEarly { // only the Go SDK acts on the notice; other clients lose nothing
			continue
		}
		e.requestReconnect(c, "widened", func() bool { return c.hintedAccess == a })
	}
}

// isNotifierFor reports whether this instance is responsible for sending reconnect requests and notices to the clients
// on node. All instances see the same state, so one sender is enough: the instance on that node, or else the first by
// name. If instances disagree, two may send. A duplicate costs one more reconnect, whereas a missing one would leave
// the user without access to a room. Instances of the first release are never chosen, because they notify only the
// users they admitted.
func (e *Enforcer) isNotifierFor(node string) bool {
	notifier := ""
	for _, h := range e.view.Holders() {
		if h.Service != "authcallout" || h.MaxLevel() == stream.FirstLevel {
			continue
		}
		if h.Node == node {
			return node == e.cfg.Node
		}
		if notifier == "" || h.Node < notifier {
			notifier = h.Node
		}
	}
	return notifier == e.cfg.Node
}

// notifyLostAccess sends a user a notice about lost permissions. The notice may arrive too late, because the connection
// is about to be closed. A revoked user cannot be notified later, so every instance sends the notice of a revocation.
// In that case flushFirst is true, and the caller must flush the notice before closing any connection.
func (e *Enforcer) notifyLostAccess(u *userConns, before, a *access.Access) (flushFirst bool) {
	isRevoked := a != nil && a.User.Status == bus.Revoked
	wasRevoked := before != nil && before.User.Status == bus.Revoked
	if isRevoked && !wasRevoked {
		if to := a.User.RotatedTo; to != nil { // if a thief has rotated the key, this notice tells the owner
			e.notify(u.key, []notice{{bus.NoticeRotated, bus.Notice{V: 1, Key: to}}})
		}
		e.notify(u.key, []notice{{bus.NoticeRevoked, bus.Notice{V: 1}}})
		return e.flush != nil
	}
	if a == nil || before == nil || before == a || !access.HasExtraRights(a.Rooms, before.Rooms) || !decide(a, nil, e.cfg.Now()).allow {
		return false
	}
	for _, c := range u.conns {
		if e.isNotifierFor(c.id.server.node) {
			e.notify(u.key, diffNotices(before, a, e.view.State()))
			return false
		}
	}
	return false
}

// notifyOtherUsers sends the notices about change c that go to invitees and room owners. An invited user is told of the
// invitation. The owners of an encrypted room are told if the room may need a new key.
func (e *Enforcer) notifyOtherUsers(c access.Change) {
	if !e.isNotifierFor("") {
		return
	}
	if m, ok := e.view.State().Invited(c); ok {
		e.notify(m.User, []notice{{bus.NoticeInvited, bus.Notice{V: 1, Room: m.Room, Role: m.Role}}})
	}
	for room, owners := range e.view.State().OwnersToNotify(c) {
		for _, k := range owners {
			e.notify(k, []notice{{bus.NoticeRekey, bus.Notice{V: 1, Room: room}}})
		}
	}
}

type notice struct {
	kind bus.NoticeKind
	body bus.Notice
}

// diffNotices returns one notice for each room that a user joined, left or changed role in between before and after.
// The rooms of both must be sorted. It is a pure function.
func diffNotices(before, after *access.Access, state access.State) (out []notice) {
	was := map[bus.RoomID]access.Grant{}
	for _, g := range before.Rooms {
		was[g.Room] = g
	}
	for _, g := range after.Rooms {
		old, wasMember := was[g.Room]
		delete(was, g.Room)
		kind := bus.NoticeRole
		switch {
		case !wasMember:
			kind = bus.NoticeAdded
		case old.Role == g.Role:
			continue
		}
		out = append(out, notice{kind, bus.Notice{V: 1, Room: g.Room, Role: g.Role, Durable: g.Durable}})
	}
	for _, g := range before.Rooms {
		if _, lost := was[g.Room]; !lost {
			continue
		}
		kind := bus.NoticeRemoved
		if room, _, _ := state.Room(g.Room); room.Status == bus.RoomArchived {
			kind = bus.NoticeArchived
		}
		out = append(out, notice{kind, bus.Notice{V: 1, Room: g.Room}})
	}
	return out
}

func (e *Enforcer) notify(k bus.UserKey, notices []notice) {
	if e.publish == nil {
		return
	}
	for _, n := range notices {
		body, _ := json.Marshal(n.body)
		e.afterUnlock = append(e.afterUnlock, func() {
			if err := e.publish(bus.NoticeSubject(k, n.kind), body); err != nil {
				e.cfg.Log.Warn("a notice was not sent", "err", err)
			}
		})
	}
}

package callout

import (
	"cmp"
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
)

// notifyGainedAccess asks clients to reconnect if a new login would give them more permissions or a later expiry, for
// example after their user has joined a room. It also sends the user a notice about what has changed from previous to
// current access. conns are the connections to check, which may be only some of the user's.
func (e *Enforcer) notifyGainedAccess(user *userConns, conns []*connection, previous, current *access.Access) {
	now := e.cfg.Now()
	if !decideUser(current, now).allow { // the user couldn't log in again
		return
	}

	notified := false
	for _, conn := range conns {
		// Compare what the connection may do (session) with what the same credential would get at a new login
		// (newAccess). If the connection's permissions are unknown, assume the previous access.
		session := conn.WithAssumedRights(cmp.Or(previous, current))
		newAccess, _ := current.ForLogin(session.Login, now)

		// Skip a connection that is being closed, was already asked to reconnect for this access (hintedAccess), or is
		// no longer allowed.
		if conn.kick != nil || conn.hintedAccess == current || newAccess == nil {
			continue
		}

		// Skip one that has nothing to gain. An expiry after renewalHorizon is no reason to reconnect yet.
		endsTooEarly := expiresTooEarly(session, current, conn.renewalHorizon(e.cfg.TTL, now), now)
		if !session.Lacks(newAccess, now) && !endsTooEarly {
			continue
		}

		// Only one instance notifies each node's clients.
		if !e.isNotifierFor(conn.id.server.node) {
			if previous != current { // in case that instance has died, check again once its lease would have expired
				e.scheduleSweep(now.Add(lease.MaxLease + 2*maxClockSkew))
			}
			continue
		}

		conn.hintedAccess = current                   // don't ask again for this access
		if !notified && session.Login.Account == "" { // no notice reaches an application account
			notified = true
			e.notifyToReauthenticate(user.key, previous, current)
		}

		// The session lacks something, but may still suffice. That is so if the only change is that a room has become
		// durable, because the session still receives its messages. Don't force a reconnect then: the Go SDK reconnects
		// on the notice anyway, and other clients lose nothing.
		if session.Suffices(newAccess) && !endsTooEarly {
			continue
		}

		// Ask the client to reconnect, and close the connection after a grace period unless a newer request has
		// replaced this one.
		e.requestReconnect(conn, "widened", func() bool { return conn.hintedAccess == current })
	}
}

// notifyToReauthenticate tells user what has changed from previous to current access, if previous is known, and that
// they should log in again.
func (e *Enforcer) notifyToReauthenticate(user bus.UserKey, previous, current *access.Access) {
	var notices []notice
	if previous != nil && previous != current {
		notices = diffNotices(previous, current, e.view.State())
	}
	e.notify(user, append(notices, notice{protocol.NoticeReauthenticate, protocol.Notice{V: 1}}))
}

// isNotifierFor reports whether this instance is responsible for sending reconnect requests and notices to the clients
// on node. All instances see the same state, so one sender is enough: the instance on that node, or else the first by
// name. If instances disagree, two may send. A duplicate costs one more reconnect, whereas a missing one would leave
// the user without access to a room.
func (e *Enforcer) isNotifierFor(node string) bool {
	notifier := ""

	// Holders lists the running service processes, which are those that hold a lease.
	for _, holder := range e.view.Holders() {
		if holder.Service != "authcallout" {
			continue
		}
		if holder.Node == node {
			return node == e.cfg.Node
		}
		if notifier == "" || holder.Node < notifier {
			notifier = holder.Node
		}
	}
	return notifier == e.cfg.Node
}

// notifyLostAccess sends a user a notice about the permissions that they have lost between their previous and current
// access. The notice may arrive too late, because the connection is about to be closed. If flushFirst is true, the
// caller must flush the notice before closing any connection.
func (e *Enforcer) notifyLostAccess(user *userConns, previous, current *access.Access) (flushFirst bool) {
	isRevoked := current != nil && current.User.Status == bus.Revoked
	wasRevoked := previous != nil && previous.User.Status == bus.Revoked

	// A revoked user cannot be notified later, so every instance sends this notice, and has it flushed first.
	if isRevoked && !wasRevoked {
		if newKey := current.User.RotatedTo; newKey != nil { // if a thief has rotated the key, this notice tells the owner
			e.notify(user.key, []notice{{protocol.NoticeRotated, protocol.Notice{V: 1, Key: newKey}}})
		}
		e.notify(user.key, []notice{{protocol.NoticeRevoked, protocol.Notice{V: 1}}})
		return e.flush != nil
	}

	// Otherwise notify only a user who has lost a room permission and may still connect.
	if current == nil || previous == nil || previous == current {
		return false
	}
	hasLostRights := access.HasExtraRights(current.Rooms, previous.Rooms) // true if the second list has a right that the first lacks
	if !hasLostRights || !decideUser(current, e.cfg.Now()).allow {
		return false
	}

	// Send the notices once, and only if this instance is responsible for a node on which the user is connected.
	for _, conn := range user.conns {
		if e.isNotifierFor(conn.id.server.node) {
			e.notify(user.key, diffNotices(previous, current, e.view.State()))
			break
		}
	}
	return false
}

// notifyOtherUsers sends the notices about a change that go to invitees and room owners. An invited user is told of the
// invitation. The owners of an encrypted room are told if the room may need a new key.
func (e *Enforcer) notifyOtherUsers(change access.Change) {
	// Only one auth service instance must send these notices. They concern no particular node (""), so it is the first
	// instance by name.
	if !e.isNotifierFor("") {
		return
	}

	if invitation, ok := e.view.State().Invited(change); ok {
		e.notify(invitation.User, []notice{{protocol.NoticeInvited, protocol.Notice{V: 1, Room: invitation.Room, Role: invitation.Role}}})
	}
	for room, owners := range e.view.State().OwnersToNotify(change) {
		for _, owner := range owners {
			e.notify(owner, []notice{{protocol.NoticeRekey, protocol.Notice{V: 1, Room: room}}})
		}
	}
}

type notice struct {
	kind protocol.NoticeKind
	body protocol.Notice
}

// diffNotices returns one notice for each room that a user joined, left or changed role in between before and after.
// The rooms of both must be sorted. It is a pure function.
func diffNotices(before, after *access.Access, state access.State) (notices []notice) {
	remaining := map[bus.RoomID]access.Grant{}
	for _, grant := range before.Rooms {
		remaining[grant.Room] = grant
	}

	for _, grant := range after.Rooms {
		oldGrant, wasMember := remaining[grant.Room]
		delete(remaining, grant.Room)
		kind := protocol.NoticeRole
		switch {
		case !wasMember:
			kind = protocol.NoticeAdded
		case oldGrant.Role == grant.Role:
			continue
		}
		notices = append(notices, notice{kind, protocol.Notice{V: 1, Room: grant.Room, Role: grant.Role, Durable: grant.Durable}})
	}

	// The rooms that remain in the map are those that the user has lost.
	for _, grant := range before.Rooms {
		if _, lost := remaining[grant.Room]; !lost {
			continue
		}
		kind := protocol.NoticeRemoved
		if room, _, _ := state.Room(grant.Room); room.Status == bus.RoomArchived {
			kind = protocol.NoticeArchived
		}
		notices = append(notices, notice{kind, protocol.Notice{V: 1, Room: grant.Room}})
	}
	return notices
}

// notify queues notices for the user with the given key. The caller holds mu, and the notices are published when it
// unlocks. A failure is only logged.
func (e *Enforcer) notify(key bus.UserKey, notices []notice) {
	if e.publish == nil {
		return
	}

	for _, n := range notices {
		body, _ := json.Marshal(n.body)
		e.afterUnlock = append(e.afterUnlock, func() {
			if err := e.publish(protocol.NoticeSubject(key, n.kind), body); err != nil {
				e.cfg.Log.Warn("a notice was not sent", "err", err)
			}
		})
	}
}

package change

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// This file enrolls hosts (machine users) with reusable invites. enroll_rules.go makes the decisions. If the invite
// allows it, a rebuilt host can reclaim the username of an absent host, and so replace that host's key.

const (
	// certainlyConfirmedAfter is the age at which a record needs no confirmation, because every earlier lease has expired.
	certainlyConfirmedAfter = lease.MaxLease + lease.ProofMargin + 2*stream.ClockTolerance
	// abandonedReclaimAge is the age at which a key is revoked if it began to reclaim a username but never finished.
	abandonedReclaimAge = time.Hour
)

// AbsenceCheck reports whether a user is confirmed to have been absent for at least d, counted at the earliest from the
// last write of their record. If that is unknown, it returns false or an error.
type AbsenceCheck func(ctx context.Context, user bus.UserKey, d time.Duration) (bool, error)

// ErrNotAbsent is wrapped by the bus.Unavailable error for a username that can be reclaimed once its holder has been
// absent for long enough.
var ErrNotAbsent = errors.New("has not been absent")

// EnrollmentPlan is the verified permission for one key to enroll with a reusable invite. Only PlanEnrollment makes
// one.
type EnrollmentPlan struct {
	invite access.ReusableInvite
	key    bus.UserKey
	enrollment
}

// Describe returns the invite's ID, the host's username, and the key from which the host reclaims that username, which
// may be zero.
func (p *EnrollmentPlan) Describe() (invite string, handle bus.Handle, replaces bus.UserKey) {
	return p.invite.ID, p.handle, p.replaces.Key
}

// PlanEnrollment checks whether the host with this key may enroll with the reusable invite token, and writes nothing.
// If handle is empty, it makes a username from the invite's pattern. If the username belongs to an earlier host,
// isAbsent decides whether that host has been offline for long enough to be replaced.
//
// It returns nil, nil if token is not that of a reusable invite. A bus.Unauthenticated error is meant for the log. Any
// other error may be shown to the caller, who has the right token.
func (s *Store) PlanEnrollment(
	ctx context.Context, token string, key bus.UserKey, handle bus.Handle, isAbsent AbsenceCheck,
) (*EnrollmentPlan, error) {
	parsed, _ := parseInviteToken(token) // no invite has the ID of a malformed token
	state := s.State()
	invite, _, found := access.InviteByID(state, parsed.id)
	user, _, _ := state.User(key)
	hasToken := subtle.ConstantTimeCompare([]byte(invite.Secret), []byte(parsed.hash())) == 1
	// A host that is enrolled already has authenticated with its key. So it may repeat its enrollment even if a restore
	// or a renewal has invalidated the invite's token.
	isEnrolled := isEnrolledBy(user, invite.ID) && !hasUnfinishedReclaim(state, user)
	if !found || (!hasToken && !isEnrolled) {
		return nil, nil
	}

	decision, err := decideEnrollment(state, invite, key, handle)
	if err != nil {
		return nil, err
	}

	// A nonzero requiredAbsence means that the username belongs to an earlier host, which must have been offline for
	// that long.
	if decision.requiredAbsence != 0 {
		absent, err := isAbsent(ctx, decision.replaces.Key, decision.requiredAbsence)
		if err != nil {
			return nil, bus.E(bus.Unavailable,
				"handle %s is taken, and the cluster can't tell whether the host that uses it is offline: %w",
				decision.handle, err).
				WithHint("run the command again when all nodes are healthy")
		}
		if !absent {
			return nil, bus.E(bus.Unavailable, "handle %s is taken: its host %w for %s",
				decision.handle, ErrNotAbsent, bus.BriefDuration(decision.requiredAbsence)).
				WithHint("try again later, or choose a different username with --handle")
		}
	}

	return &EnrollmentPlan{invite: invite, key: key, enrollment: decision}, nil
}

// Enroll registers a host (a machine user) that is joining with a reusable invite, and adds it to the invite's rooms.
// plan says whether it gets a new username or takes over that of an absent host.
//
// The write of the user record also consumes one use of the invite, so an interruption can't separate the two. Planning
// and calling Enroll again finishes the work. For a host that has finished, it changes nothing and sets Result.Already.
func (s *Store) Enroll(ctx context.Context, plan *EnrollmentPlan) (Result, error) {
	unlock, err := s.core.lockKey(ctx, plan.key.Hex())
	if err != nil {
		return Result{}, err
	}
	defer unlock()

	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}

	// Write the host's user record, and then its memberships.
	writes := s.As(inviteAsCaller(plan.invite)).newBatch()
	defer writes.end()
	switch {
	case plan.isEnrolled: // only the final steps can be missing
	case plan.replaces.Handle == "": // the username is new
		err = writes.registerHost(ctx, plan)
	default: // the host reclaims the username of an absent host
		err = writes.replaceHost(ctx, plan)
	}
	if err != nil {
		return Result{}, err
	}
	if err := writes.finishEnrollment(ctx, plan); err != nil {
		return Result{}, err
	}

	// Before Enroll succeeds, all services must have confirmed that they know the host. If nothing needed writing, this
	// is a repeat, and the first attempt may have been interrupted before that confirmation. Only a write can be
	// confirmed, so write the unchanged record again if it is recent.
	nothingWritten := len(writes.unconfirmed) == 0
	if nothingWritten {
		if err := writes.rewriteIfUnconfirmed(ctx, plan); err != nil {
			return Result{}, err
		}
	}

	// Wait for the confirmation. The result is filled in even if that fails, and err is returned with it below.
	res, err := writes.confirm(ctx)
	user, revision, _ := s.State().User(plan.key)
	res.Revision = revision
	res.Already = nothingWritten
	res.What = fmt.Sprintf("registered %s as %s, %s", plan.key, user.Handle, user.Role)

	// The summary of a change that had no effect begins with "already_".
	if nothingWritten {
		res.What = "already_" + res.What // unibusctl join strips this prefix
	}

	if plan.replaces.Handle == "" {
		return res, err
	}

	// The host has replaced another key, whose connections must be closed. If err is set, closeStaleConnections only
	// returns it.
	res.Ended = plan.replaces.Key                                                     // the key that was revoked
	res.What = fmt.Sprintf("%s, in place of the key %s", res.What, plan.replaces.Key) // unibusctl join matches this wording
	return writes.closeStaleConnections(ctx, res, err, plan.replaces.Key)
}

// inviteAsCaller returns the Caller on whose behalf a reusable invite enrolls hosts. The Store runs its Check before
// each write, to verify that the invite is still valid. During the write, the Store also delays access changes for the
// admin who is responsible for the invite. So once a revocation of that admin returns, no host can join.
func inviteAsCaller(invite access.ReusableInvite) Caller {
	admin, _ := bus.ParseUserKey(invite.CreatedBy) // the zero key for an operator
	return Caller{Name: record.InviteActor, Key: admin, Check: func(state access.State) error {
		current, _, _ := access.InviteByID(state, invite.ID)
		if reason := invalidatedReason(state, current); reason != "" {
			return invalidInviteError(reason)
		}
		if current.Secret != invite.Secret {
			return invalidInviteError("it has a new token")
		}
		if current.CreatedBy != invite.CreatedBy {
			return changedMeanwhileError("the invite")
		}
		return nil
	}}
}

func changedMeanwhileError(what string) error {
	return bus.E(bus.Unavailable, "%s was changed at the same moment", what).WithHint("repeat the command")
}

// recheck repeats the decision of whether and how the key may enroll, using the latest state just before a write.
// Unless the key has been enrolled meanwhile, it returns an error if the record of the host to be replaced has changed,
// because that host's absence was confirmed for only one revision of its record.
func (p *EnrollmentPlan) recheck(state access.State) (enrollment, error) {
	invite, _, _ := access.InviteByID(state, p.invite.ID)
	decision, err := decideEnrollment(state, invite, p.key, p.handle)
	if err != nil {
		return decision, err
	}
	if !decision.isEnrolled && decision.replaces.Revision != p.replaces.Revision {
		return decision, changedMeanwhileError("the user " + string(p.handle))
	}
	return decision, nil
}

// registerHost reserves a new username, which grants nothing, and then writes the host's user record. If the record is
// rejected with a conflict, it releases the username again.
func (b *batch) registerHost(ctx context.Context, plan *EnrollmentPlan) error {
	reserved, err := b.reserveHandle(ctx, plan.handle, plan.key, false /* invited */)
	if errors.Is(err, errRaced) {
		return changedMeanwhileError("the handle " + string(plan.handle))
	}
	if busErr := new(bus.Error); errors.As(err, &busErr) && busErr.Code == bus.Conflict {
		return busErr.WithHint("choose a different username with --handle")
	}
	if err != nil {
		return err
	}

	// Decide again on the latest state. If the key has been enrolled meanwhile, the nil record means that nothing is
	// written.
	err = b.commitUser(ctx, enrollmentQueue, func(state access.State) (*record.User, error) {
		decision, err := plan.recheck(state)
		if err != nil || decision.isEnrolled {
			return nil, err
		}
		return new(newHostRecord(state, plan.invite, plan.key, decision)), nil
	})
	if bus.CodeOf(err) == bus.Conflict {
		b.releaseHandle(ctx, reserved)
	}
	return err
}

// replaceHost gives the username of an absent host to a new key. It registers the new key as suspended, and then
// revokes the old key, as a key rotation does. Unlike a rotation, it copies no memberships. finishEnrollment later
// activates the new key.
func (b *batch) replaceHost(ctx context.Context, plan *EnrollmentPlan) error {
	// Register the new key. Its record starts as suspended. In both steps, a nil record means that nothing is written,
	// which is the case if the key has got the username meanwhile (isEnrolled).
	err := b.commitUser(ctx, enrollmentQueue, func(state access.State) (*record.User, error) {
		decision, err := plan.recheck(state)
		if err != nil || decision.isEnrolled {
			return nil, err
		}
		return new(newHostRecord(state, plan.invite, plan.key, decision)), nil
	})
	if err != nil {
		return err
	}

	// Revoke the old key, and record its successor.
	return b.commitUser(ctx, enrollmentQueue, func(state access.State) (*record.User, error) {
		decision, err := plan.recheck(state)
		if err != nil || decision.isEnrolled {
			return nil, err
		}
		oldHost := decision.replaces.User
		markRevoked(state, &oldHost)
		oldHost.RotatedTo = &plan.key
		return &oldHost, nil
	})
}

// finishEnrollment makes the remaining writes for a host that has joined with a reusable invite, and skips those that
// are already done. Every host is added to the invite's rooms.
//
// A rebuilt host, which has taken over the username of an absent host with a new key, needs two more steps. Its key is
// activated first, and the old key is removed from its rooms last.
func (b *batch) finishEnrollment(ctx context.Context, plan *EnrollmentPlan) error {
	host, _, _ := b.State().User(plan.key)
	if host.Becomes != "" { // the status that a rebuilt host's key is due to get
		if err := b.activateHost(ctx, plan.key); err != nil {
			return err
		}
	}

	for _, invited := range plan.invite.Rooms {
		if err := b.addHostToRoom(ctx, plan.key, invited); err != nil {
			return err
		}
	}

	if !host.IsReclaimed() { // true for a rebuilt host, and Rotates is then the old key
		return nil
	}
	for _, oldMembership := range b.State().MembershipsOf(*host.Rotates) {
		if err := b.retireMembership(ctx, oldMembership.Room, oldMembership.User); err != nil {
			return err
		}
	}
	return nil
}

// activateHost gives a rebuilt host's key, which is suspended until then, the status in its Becomes field.
func (b *batch) activateHost(ctx context.Context, key bus.UserKey) error {
	return b.commitUser(ctx, enrollmentQueue, func(state access.State) (*record.User, error) {
		host, _, _ := state.User(key)
		if err := checkEnrolledHost(state, host); err != nil {
			return nil, err
		}
		if host.Becomes == "" {
			return nil, nil // already done, so write nothing
		}

		host.Status = host.Becomes
		host.Becomes = ""
		return &host, nil
	})
}

// addHostToRoom adds the host with that key to one of its invite's rooms, unless that isn't needed.
func (b *batch) addHostToRoom(ctx context.Context, key bus.UserKey, invited bus.InvitedRoom) error {
	return b.commit(ctx, func() (plannedWrite, error) {
		state, cond := b.beginMembershipWrite(ctx, invited.Room, key)
		host, _, _ := state.User(key)
		if !needsInvitedRoom(state, host, invited.Room) {
			return plannedWrite{}, checkEnrolledHost(state, host)
		}
		if err := checkRoomLimit(state, key); err != nil {
			return plannedWrite{}, err
		}

		role, topics := hostGrant(state, host, invited) // for a rebuilt host, no more than its former key had
		edit := transitionsBy(b.caller, state)
		membership := edit.SetTopics(transition.Current(state, invited.Room, key), topics)
		membership = edit.Add(membership, role, nil /* no expiry */)
		return plannedWrite{access.MemberKey(invited.Room, key), membership, cond}, nil
	})
}

// retireMembership removes a replaced key from a room, if it is still a member.
func (b *batch) retireMembership(ctx context.Context, room bus.RoomID, oldKey bus.UserKey) error {
	return b.commit(ctx, func() (plannedWrite, error) {
		state, cond := b.beginMembershipWrite(ctx, room, oldKey)
		membership, _, _ := state.Membership(room, oldKey)
		if membership.Status != bus.Present {
			return plannedWrite{}, nil
		}

		retired := transitionsBy(b.caller, state).Retire(membership)
		return plannedWrite{access.MemberKey(membership.Room, membership.User), retired, cond}, nil
	})
}

// rewriteIfUnconfirmed handles a host that repeats its enrollment soon after the first one, which may have been
// interrupted before it was confirmed (known to be in use by all services). It writes the host's record again
// unchanged, so that this batch confirms it. It writes nothing for later repetitions, such as one at each boot, or if
// the invite is no longer valid.
func (b *batch) rewriteIfUnconfirmed(ctx context.Context, plan *EnrollmentPlan) error {
	state := b.State()

	// The batch's caller is the invite, so Check fails if the invite is no longer valid.
	if u, _, _ := state.User(plan.key); state.Now.Sub(u.CreatedAt) > certainlyConfirmedAfter || b.caller.Check(state) != nil {
		return nil
	}

	return b.commitUser(ctx, enrollmentQueue, func(state access.State) (*record.User, error) {
		u, _, _ := state.User(plan.key)
		return &u, checkEnrolledHost(state, u)
	})
}

// ExpiringHost is a host that expires once it has been absent for Limit.
type ExpiringHost struct {
	access.UserRevision
	Limit time.Duration
}

// ExpiringHosts returns the active hosts that enrolled with the given reusable invite (an ID), each with how long it
// may be offline before its access expires. The result is empty if the invite sets no such limit.
func (s *Store) ExpiringHosts(invite string) (hosts []ExpiringHost) {
	state := s.State()
	for u := range access.EnrolledUsers(state, invite) {
		if limit := absenceLimit(state, u.User); limit != 0 {
			hosts = append(hosts, ExpiringHost{u, limit})
		}
	}
	return hosts
}

// ExpireAbsentHost ends the access of a host that joined with a reusable invite, and that the caller has just found to
// be absent for too long. It returns a bus.Conflict error if the host's record has changed since the caller read it. An
// admin can undo the expiry by setting another one.
func (s *Store) ExpireAbsentHost(ctx context.Context, host access.UserRevision) (Result, error) {
	return s.updateUser(ctx, host.Key, "expired", func(state access.State, user *record.User) (bool, error) {
		// absenceLimit is 0 if the host is no longer subject to expiry for absence.
		if _, revision, _ := state.User(user.Key); revision != host.Revision || absenceLimit(state, *user) == 0 {
			return false, bus.E(bus.Conflict, "user %s was changed after being found inactive, so they were not expired", user.Handle)
		}

		// Make the user expire now, and note two things in a copy of their Enrollment. ExpiredAt gets the same time as
		// the user's expiry, which is what marks the expiry as caused by absence. Until saves the previous expiry,
		// which a host that takes over the username will inherit.
		enrollment := *user.Enrollment
		enrollment.ExpiredAt = timestampOf(state)
		enrollment.Until = user.ExpiresAt
		user.Enrollment = &enrollment
		user.ExpiresAt = enrollment.ExpiredAt
		return true, nil
	})
}

// revokeAbandonedReclaims revokes the keys that began to reclaim an absent host's username and never got it. They have
// no access, but would be listed as suspended users under that name forever.
func (s *Store) revokeAbandonedReclaims(ctx context.Context) error {
	isAbandoned := func(state access.State, u record.User) bool {
		if !hasUnfinishedReclaim(state, u) {
			return false
		}
		oldHost, _, _ := state.User(*u.Rotates) // Rotates is the key that u is meant to replace

		// Either another key has replaced the old host, or the attempt is too old.
		return oldHost.RotatedTo != nil || state.Now.Sub(u.CreatedAt) > abandonedReclaimAge
	}

	state := s.State()
	for invite := range access.ReusableInvites(state) {
		for enrolled := range access.EnrolledUsers(state, invite.ID) {
			if !isAbandoned(state, enrolled.User) {
				continue
			}

			// Check again inside the update, because the record may have changed meanwhile.
			_, err := s.updateUser(ctx, enrolled.Key, "revoked", func(state access.State, u *record.User) (bool, error) {
				return isAbandoned(state, *u) && markRevoked(state, u), nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

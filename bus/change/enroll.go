package change

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// This file enrols hosts with reusable invites. enroll_rules.go makes the decisions.

const (
	// certainlyConfirmedAfter is the age at which a record needs no confirmation, because every earlier lease has expired.
	certainlyConfirmedAfter = lease.MaxLease + lease.ProofMargin + 2*stream.ClockTolerance
	// abandonedReclaimAge is the age at which the key of an unfinished reclaim is revoked.
	abandonedReclaimAge = time.Hour
)

// AbsenceCheck reports whether a user is proven to have been absent for at least d, counted at the earliest from the last write
// of their record. If that is unknown, it returns false or an error.
type AbsenceCheck func(ctx context.Context, user bus.UserKey, d time.Duration) (bool, error)

// ErrNotAbsent is wrapped by the bus.Unavailable error for a handle that can be reclaimed once its holder has been absent for
// long enough.
var ErrNotAbsent = errors.New("has not been absent")

// EnrollmentPlan is the verified permission for one key to enrol with a reusable invite. Only PlanEnrollment makes one.
type EnrollmentPlan struct {
	invite access.ReusableInvite
	key    bus.UserKey
	enrollment
}

// Describe returns the invite's ID, the host's handle, and the key whose handle it reclaims, which may be zero.
func (p *EnrollmentPlan) Describe() (invite string, handle bus.Handle, replaces bus.UserKey) {
	return p.invite.ID, p.handle, p.replaces.Key
}

// PlanEnrollment checks whether key may enrol with the reusable invite token, and writes nothing. If handle is empty, it makes
// one from the invite's pattern.
//
// It returns nil, nil if token is not that of a reusable invite. A bus.Unauthenticated error is meant for the log. Any other
// error may be shown to the caller, who has the right token.
func (s *Store) PlanEnrollment(
	ctx context.Context, token string, key bus.UserKey, handle bus.Handle, isAbsent AbsenceCheck,
) (*EnrollmentPlan, error) {
	t, _ := parseInviteToken(token) // no invite has the ID of a malformed token
	state := s.State()
	i, _, found := access.InviteByID(state, t.id)
	u, _, _ := state.User(key)
	hasToken := subtle.ConstantTimeCompare([]byte(i.Secret), []byte(t.hash())) == 1
	// A host that is enrolled already has proven itself with its key. So it may repeat its enrollment even if a restore or a
	// renewal has invalidated the invite's token.
	isHost := isEnrolledBy(u, i.ID) && !isAwaitingHandle(state, u)
	if !found || (!hasToken && !isHost) {
		return nil, nil
	}
	e, err := decideEnrollment(state, i, key, handle)
	if err != nil {
		return nil, err
	}
	if e.absence != 0 {
		absent, err := isAbsent(ctx, e.replaces.Key, e.absence)
		if err != nil {
			return nil, bus.E(bus.Unavailable,
				"handle %s is taken, and the cluster can't tell whether the host that uses it is offline: %w",
				e.handle, err).
				WithHint("run the command again when all nodes are healthy")
		}
		if !absent {
			return nil, bus.E(bus.Unavailable, "handle %s is taken: its host %w for %s", e.handle, ErrNotAbsent, bus.BriefDuration(e.absence)).
				WithHint("try again later, or choose a different username with --handle")
		}
	}
	return &EnrollmentPlan{invite: i, key: key, enrollment: e}, nil
}

// Enroll registers a host as planned, and adds it to the invite's rooms. The write of the user record also takes the use, so
// after an interruption the host either has both or neither. Planning and calling it again finishes the work. For a host that
// has finished, it changes nothing and sets Result.Already.
func (s *Store) Enroll(ctx context.Context, p *EnrollmentPlan) (Result, error) {
	done, err := s.core.lockKey(ctx, p.key.Hex())
	if err != nil {
		return Result{}, err
	}
	defer done()
	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}
	b := s.As(inviteAsCaller(p.invite)).newBatch()
	defer b.end()
	switch {
	case p.enrolled:
	case p.replaces.Handle == "":
		err = b.registerHost(ctx, p)
	default:
		err = b.replaceHost(ctx, p)
	}
	if err == nil {
		err = b.finishEnrollment(ctx, p)
	}
	if err != nil {
		return Result{}, err
	}
	already := len(b.unconfirmed) == 0
	if already {
		if err := b.rewriteIfUnconfirmed(ctx, p); err != nil {
			return Result{}, err
		}
	}
	res, err := b.confirm(ctx)
	u, revision, _ := s.State().User(p.key)
	res.Revision = revision
	res.Already = already
	res.What = fmt.Sprintf("registered %s as %s, %s", p.key, u.Handle, u.Role)
	if already {
		res.What = "already_" + res.What // frozen text
	}
	if p.replaces.Handle == "" {
		return res, err
	}
	res.Ended = p.replaces.Key
	res.What = fmt.Sprintf("%s, in place of the key %s", res.What, p.replaces.Key) // frozen text
	return b.closeStaleConnections(ctx, res, err, p.replaces.Key)
}

// inviteAsCaller returns the Caller on whose behalf invite i enrols hosts. The Store checks before each write that the invite is
// still valid, and delays changes to its admin meanwhile. So once a revoke of that admin returns, no host can join.
func inviteAsCaller(i access.ReusableInvite) Caller {
	admin, _ := bus.ParseUserKey(i.CreatedBy) // the zero key for an operator
	return Caller{Name: bus.InviteActor, Key: admin, Check: func(state access.State) error {
		current, _, _ := access.InviteByID(state, i.ID)
		if reason := invalidatedReason(state, current); reason != "" {
			return invalidInviteError(reason)
		}
		if current.Secret != i.Secret {
			return invalidInviteError("it has a new token")
		}
		if current.CreatedBy != i.CreatedBy {
			return changedMeanwhileError("the invite")
		}
		return nil
	}}
}

func changedMeanwhileError(what string) error {
	return bus.E(bus.Unavailable, "%s was changed at the same moment", what).WithHint("repeat the command")
}

// redecide makes the decision of p again, for the state on which a write is based. It returns an error unless the result is the
// same, or the key has been enrolled meanwhile. In particular, a proof of absence holds only for one revision of the old record.
func (p *EnrollmentPlan) redecide(state access.State) (enrollment, error) {
	i, _, _ := access.InviteByID(state, p.invite.ID)
	e, err := decideEnrollment(state, i, p.key, p.handle)
	if err == nil && !e.enrolled && e.replaces.Revision != p.replaces.Revision {
		err = changedMeanwhileError("the user " + string(p.handle))
	}
	return e, err
}

// registerHost reserves a new handle, which grants nothing, and then writes the host's user record.
func (b *batch) registerHost(ctx context.Context, p *EnrollmentPlan) error {
	reserved, err := b.reserveHandle(ctx, p.handle, p.key, false)
	if errors.Is(err, errRaced) {
		return changedMeanwhileError("the handle " + string(p.handle))
	}
	if e := new(bus.Error); errors.As(err, &e) && e.Code == bus.Conflict {
		return e.WithHint("choose a different username with --handle")
	}
	if err != nil {
		return err
	}
	err = b.commitUser(ctx, enrollmentQueue, func(state access.State) (*bus.User, error) {
		e, err := p.redecide(state)
		if err != nil || e.enrolled {
			return nil, err
		}
		return new(enrolledUser(state, p.invite, p.key, e)), nil
	})
	if bus.CodeOf(err) == bus.Conflict {
		b.releaseHandle(ctx, reserved)
	}
	return err
}

// replaceHost gives the handle of an absent host to a new key. It makes steps 1 and 3 of RotateUser, and copies no membership:
// it writes the new key as suspended, and then revokes the old one.
func (b *batch) replaceHost(ctx context.Context, p *EnrollmentPlan) error {
	err := b.commitUser(ctx, enrollmentQueue, func(state access.State) (*bus.User, error) {
		e, err := p.redecide(state)
		if err != nil || e.enrolled {
			return nil, err
		}
		return new(enrolledUser(state, p.invite, p.key, e)), nil
	})
	if err != nil {
		return err
	}
	return b.commitUser(ctx, enrollmentQueue, func(state access.State) (*bus.User, error) {
		e, err := p.redecide(state)
		if err != nil || e.enrolled {
			return nil, err
		}
		old := e.replaces.User
		markRevoked(state, &old)
		old.RotatedTo = &p.key
		return &old, nil
	})
}

// finishEnrollment makes the writes that follow once a host has its handle, as far as they are missing. It activates the key of
// a rebuilt host, adds the host to the invite's rooms, and ends the memberships of the key that it has replaced.
func (b *batch) finishEnrollment(ctx context.Context, p *EnrollmentPlan) error {
	u, _, _ := b.State().User(p.key)
	if u.Becomes != "" {
		err := b.commitUser(ctx, enrollmentQueue, func(state access.State) (*bus.User, error) {
			u, _, _ := state.User(p.key)
			if err := checkEnrolledHost(state, u); err != nil || u.Becomes == "" {
				return nil, err
			}
			u.Status = u.Becomes
			u.Becomes = ""
			return &u, nil
		})
		if err != nil {
			return err
		}
	}
	for _, r := range p.invite.Rooms {
		err := b.commit(ctx, func() (plannedWrite, error) {
			state, cond := b.beginMembershipWrite(ctx, r.Room, p.key)
			u, _, _ := state.User(p.key)
			if !needsInvitedRoom(state, u, r.Room) {
				return plannedWrite{}, checkEnrolledHost(state, u)
			}
			role, topics := hostGrant(state, u, r)
			c := changeBy(b.caller, state)
			m := c.Add(c.SetTopics(transition.Current(state, r.Room, p.key), topics), role, nil)
			return plannedWrite{access.MemberKey(r.Room, p.key), m, cond}, checkRoomLimit(state, p.key)
		})
		if err != nil {
			return err
		}
	}
	if !u.IsReclaimed() {
		return nil
	}
	for _, listed := range b.State().MembershipsOf(*u.Rotates) {
		err := b.commit(ctx, func() (plannedWrite, error) {
			state, cond := b.beginMembershipWrite(ctx, listed.Room, listed.User)
			m, _, _ := state.Membership(listed.Room, listed.User)
			if m.Status != bus.Present {
				return plannedWrite{}, nil
			}
			return plannedWrite{access.MemberKey(m.Room, m.User), changeBy(b.caller, state).Retire(m), cond}, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// rewriteIfUnconfirmed writes the record of a host again if it joined so recently that the first call may not have been
// confirmed. Later repetitions, such as one at each boot, write nothing.
func (b *batch) rewriteIfUnconfirmed(ctx context.Context, p *EnrollmentPlan) error {
	state := b.State()
	if u, _, _ := state.User(p.key); state.Now.Sub(u.CreatedAt) > certainlyConfirmedAfter || b.caller.Check(state) != nil {
		return nil
	}
	return b.commitUser(ctx, enrollmentQueue, func(state access.State) (*bus.User, error) {
		u, _, _ := state.User(p.key)
		return &u, checkEnrolledHost(state, u)
	})
}

// ExpiringHost is a host that expires once it has been absent for Limit.
type ExpiringHost struct {
	access.UserRevision
	Limit time.Duration
}

// ExpiringHosts returns the hosts of a reusable invite that expire if they are absent.
func (s *Store) ExpiringHosts(invite string) (hosts []ExpiringHost) {
	state := s.State()
	for u := range access.EnrolledUsers(state, invite) {
		if limit := absenceLimit(state, u.User); limit != 0 {
			hosts = append(hosts, ExpiringHost{u, limit})
		}
	}
	return hosts
}

// ExpireAbsentHost ends the access of one of ExpiringHosts, which the caller has just found absent. It returns a bus.Conflict
// error if the host's record has changed since it was listed. An admin can undo it by setting another expiry.
func (s *Store) ExpireAbsentHost(ctx context.Context, host access.UserRevision) (Result, error) {
	return s.updateUser(ctx, host.Key, "expired", func(state access.State, u *bus.User) (bool, error) {
		if _, revision, _ := state.User(u.Key); revision != host.Revision || absenceLimit(state, *u) == 0 {
			return false, bus.E(bus.Conflict, "user %s was changed after being found inactive, so they were not expired", u.Handle)
		}
		e := *u.Enrollment
		e.ExpiredAt = timestampOf(state)
		e.Until = u.ExpiresAt
		u.Enrollment = &e
		u.ExpiresAt = e.ExpiredAt
		return true, nil
	})
}

// revokeAbandonedReclaims revokes the keys that began to reclaim a handle and never got it. They have no access, but would be
// listed as suspended users under that handle for ever.
func (s *Store) revokeAbandonedReclaims(ctx context.Context) error {
	isAbandoned := func(state access.State, u bus.User) bool {
		if !isAwaitingHandle(state, u) {
			return false
		}
		old, _, _ := state.User(*u.Rotates)
		return old.RotatedTo != nil || state.Now.Sub(u.CreatedAt) > abandonedReclaimAge
	}
	state := s.State()
	for i := range access.ReusableInvites(state) {
		for u := range access.EnrolledUsers(state, i.ID) {
			if !isAbandoned(state, u.User) {
				continue
			}
			_, err := s.updateUser(ctx, u.Key, "revoked", func(state access.State, u *bus.User) (bool, error) {
				return isAbandoned(state, *u) && markRevoked(state, u), nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

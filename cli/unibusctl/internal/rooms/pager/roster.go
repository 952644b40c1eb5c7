package pager

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
)

// roster is a snapshot of the members of the alert room and of the rooms named by --first, from which the pager decides whom
// to page. It is immutable. Its methods take the current time, so that known expiries still apply when the roster cannot be
// refreshed.
type roster struct {
	Pager   bus.UserKey
	Room    bus.RoomID
	Members []bus.MemberInfo // of Room, with hooks and former members
	First   []stepRoom
}

// stepRoom is a room named by the --first flag. Its members form one of the first escalation steps.
type stepRoom struct {
	Room    bus.RoomID
	Members []bus.MemberInfo
	Lost    bool // the pager is not a member, or there is no such room
}

// schedule lists who is paged at each escalation step, as of one point in time.
type schedule struct {
	steps   []step // none is empty, and the last one is everybody; nil if nobody can be paged
	skipped []skippedUser
}

// step is one escalation step.
type step struct {
	label  string // describes who these people are, such as "on call"
	people []bus.Handle
}

// skippedUser is a person who would be paged, but cannot be.
type skippedUser struct {
	handle   bus.Handle
	reason   string
	isOnCall bool // the team relies on this person
}

// Reasons why a user cannot be paged.
const (
	accessExpired = "access expired"
	suspended     = "suspended"
	notWriter     = "may not write in the room"
)

// memberAt returns m as it will be at the given time, after any expiry of the membership or of the user has taken effect.
func memberAt(m bus.MemberInfo, now time.Time) bus.MemberInfo {
	m.Expired = m.Expired || (m.UserExpiresAt != nil && !now.Before(*m.UserExpiresAt))

	// A temporary membership falls back to the role in m.Afterwards, or ends if there is none.
	if m.ExpiresAt != nil && !now.Before(*m.ExpiresAt) {
		m.Role = m.Afterwards
		if m.Afterwards == "" {
			m.Status = bus.Removed
		}
		m.ExpiresAt = nil
		m.Afterwards = ""

		// Through and ByRequest say which access request gave the temporary role, so they end with it.
		m.Through = ""
		m.ByRequest = false
	}
	return m
}

// isByRequest reports whether m got its membership through an access request. It also checks m.Through, because nodes of
// earlier releases do not set m.ByRequest.
func isByRequest(m bus.MemberInfo) bool { return m.ByRequest || m.Through != "" }

// isOnShift reports whether m is on an on-call shift, which is a temporary membership that didn't come from an access
// request.
func isOnShift(m bus.MemberInfo) bool { return m.ExpiresAt != nil && !isByRequest(m) }

// member returns the member of the alert room who has this key.
func (r roster) member(k bus.UserKey) (m bus.MemberInfo, ok bool) {
	if i := slices.IndexFunc(r.Members, func(m bus.MemberInfo) bool { return m.SignPub == k }); i >= 0 {
		return r.Members[i], true
	}
	return m, false
}

// activePeople returns the members that are in the room at the given time, excluding revoked users, webhooks, machine
// users and the pager itself.
func (r roster) activePeople(members []bus.MemberInfo, now time.Time) (out []bus.MemberInfo) {
	for _, m := range members {
		if !m.Kind().MayBePaged() {
			continue
		}
		m = memberAt(m, now)
		if m.Status == bus.Present && m.UserStatus != bus.Revoked && m.SignPub != r.Pager {
			out = append(out, m)
		}
	}
	return out
}

// writers returns the people who have a role that may write in the alert room. It leaves out those who are limited to some
// topics, because a page would show them the others.
func (r roster) writers(now time.Time) []bus.MemberInfo {
	return slices.DeleteFunc(r.activePeople(r.Members, now), func(m bus.MemberInfo) bool { return !m.Role.MayPublish() || m.Topics != nil })
}

// pageable returns the users who can be paged: the active members who may write in the alert room, and so may see and
// acknowledge its alerts.
func (r roster) pageable(now time.Time) (out []bus.Handle) {
	for _, m := range r.writers(now) {
		if m.UserStatus == bus.Active && !m.Expired {
			out = append(out, m.Handle)
		}
	}
	return sortHandles(out)
}

// scheduleAt works out whom to page at each escalation step, at the given time. The steps are:
//  1. for each room given with --first: its shift, or else all its members
//  2. the shift of the alert room
//  3. everybody
//
// A room's shift is its temporary members, who are the people on call. Someone who is there only through an access
// request isn't on call, and is paged only if nobody else can be.
//
// The result also lists, in s.skipped, the people who belong in a step but can't be paged.
func (r roster) scheduleAt(now time.Time) (s schedule) {
	pageable := r.pageable(now)

	pageableAmong := func(members []bus.MemberInfo) (out []bus.Handle) {
		for _, m := range members {
			if slices.Contains(pageable, m.Handle) {
				out = append(out, m.Handle)
			}
		}
		return sortHandles(out)
	}

	// noteUnpageable adds to s.skipped those of members who can't be paged. isProblem gets the reason, such as a
	// suspension, and says whether that leaves a gap in the on-call cover.
	noteUnpageable := func(members []bus.MemberInfo, isProblem func(reason string) bool) {
		for _, m := range members {
			if !slices.Contains(pageable, m.Handle) {
				s.addSkip(skippedUser{m.Handle, skipReason(m), isProblem(skipReason(m))})
			}
		}
	}
	alwaysAProblem := func(string) bool { return true }

	// Step 1: The --first rooms.
	for _, room := range r.First {
		// Afterwards is the role that a member keeps when the requested access ends. Leave out those who then have
		// none.
		members := slices.DeleteFunc(r.activePeople(room.Members, now), func(m bus.MemberInfo) bool { return isByRequest(m) && m.Afterwards == "" })
		shift := lists.Filter(members, isOnShift)
		noteUnpageable(shift, alwaysAProblem)
		if people := pageableAmong(shift); people != nil {
			s.addStep("on call in room "+string(room.Room), people)
			continue
		}
		// Nobody on the shift can be paged, so use the whole room. A member who can't write in the alert room is no
		// problem here, because a room's owner often only manages it.
		noteUnpageable(members, func(reason string) bool { return reason != notWriter })
		s.addStep("room "+string(room.Room), pageableAmong(members))
	}

	// Step 2: The alert room's shift. team is the members who may write there, except those who may only because of an
	// access request.
	team := slices.DeleteFunc(r.writers(now), func(m bus.MemberInfo) bool { return isByRequest(m) && !m.Afterwards.MayPublish() })
	shift := lists.Filter(team, isOnShift)
	noteUnpageable(shift, alwaysAProblem)
	s.addStep("on call", pageableAmong(shift))
	// Members outside the shift matter only if there is no step yet, because then the whole team is on call. Even so,
	// only expired access is a problem. A suspension is deliberate.
	noteUnpageable(team, func(reason string) bool { return s.steps == nil && reason == accessExpired })

	// Step 3: Everybody: the team, and the people of all earlier steps. This replaces the previous step if that has the
	// same people.
	everybody := sortHandles(append(pageableAmong(team), s.peopleUpTo(len(s.steps))...))
	if everybody == nil {
		everybody = pageable // last resort: those who are there through an access request
	}
	if n := len(s.steps); n > 0 && slices.Equal(s.steps[n-1].people, everybody) {
		s.steps = s.steps[:n-1]
	}
	s.addStep("everybody", everybody)
	slices.SortFunc(s.skipped, func(a, b skippedUser) int { return strings.Compare(string(a.handle), string(b.handle)) })
	return s
}

func skipReason(m bus.MemberInfo) string {
	switch {
	case m.UserStatus != bus.Active:
		return suspended
	case m.Expired:
		return accessExpired
	}
	return notWriter
}

func (s *schedule) addStep(label string, people []bus.Handle) {
	if len(people) > 0 {
		s.steps = append(s.steps, step{label, people})
	}
}

// addSkip adds user to s.skipped, or merges it with an existing entry for the same user.
func (s *schedule) addSkip(user skippedUser) {
	if i := slices.IndexFunc(s.skipped, func(other skippedUser) bool { return other.handle == user.handle }); i >= 0 {
		s.skipped[i].isOnCall = s.skipped[i].isOnCall || user.isOnCall
		return
	}
	s.skipped = append(s.skipped, user)
}

// peopleAt returns the users to page at escalation step n, counting from 1. Beyond the last step it returns the last step's
// users.
func (s schedule) peopleAt(n int) []bus.Handle {
	if len(s.steps) == 0 {
		return nil
	}
	return s.steps[min(n, len(s.steps))-1].people
}

// peopleUpTo returns the people of the first n steps.
func (s schedule) peopleUpTo(n int) (out []bus.Handle) {
	for _, st := range s.steps[:min(n, len(s.steps))] {
		out = append(out, st.people...)
	}
	return sortHandles(out)
}

// formatSkipped returns a line that names the people who are skipped, or "".
func formatSkipped(skipped []skippedUser) string {
	if len(skipped) == 0 {
		return ""
	}
	var names []string
	for _, user := range skipped {
		names = append(names, fmt.Sprintf("%s (%s)", user.handle, user.reason))
	}
	return "Not paged: " + strings.Join(names, ", ")
}

func sortHandles(all []bus.Handle) []bus.Handle {
	slices.Sort(all)
	return slices.Compact(all)
}

func joinHandles(all []bus.Handle, separator string) string {
	names := make([]string, len(all))
	for i, h := range all {
		names[i] = string(h)
	}
	return strings.Join(names, separator)
}

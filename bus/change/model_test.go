package change_test

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file is a model of who may read and write what, and until when. It shares no code with
// package access, and works differently: it knows people and no keys, and instead of comparing
// dates it marks what has ended, for good, after every step.
//
// model_operations_test.go has the operations, and model_run_test.go runs them.

// A moment is a number of minutes since the beginning of a run.
type moment int

const (
	hour         = 60
	day          = 24 * hour
	never moment = 1 << 30

	signInLasts = day
)

var beginning = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)

// time returns nil for never.
func (m moment) time() *time.Time {
	if m == never {
		return nil
	}
	return new(beginning.Add(time.Duration(m) * time.Minute))
}

type role int

const (
	none role = iota
	reader
	writer
	owner
)

func (r role) String() string     { return [...]string{"nothing", "reader", "writer", "owner"}[r] }
func (r role) real() bus.RoomRole { return bus.RoomRole(r.String()) }

// People and rooms are indexes into these lists. The first regulars exist from the beginning, and
// nothing happens to root.
var (
	names = [...]string{"root", "ann", "bob", "cat", "dan", "eve", "operator"}
	rooms = [...]bus.RoomID{"ops", "lab", "den"}
)

const (
	root     = 0
	regulars = 4
	operator = len(names) - 1 // has the ops seed, and is no user
	noRoom   = -1
	den      = 2 // no group opens it
)

// A model has only values, so that a copy is a backup.
type model struct {
	now     moment
	people  [operator]person
	rooms   [len(rooms)]room
	groups  [3][len(rooms)]role // what staff, devs and leads open
	secrets []secret
	invites []invite
}

type person struct {
	exists, admin, suspended, revoked bool

	end      moment // set by an admin
	consents bool   // to be added without an invitation
	seats    [len(rooms)]seat

	account  bool
	signedIn moment // until then
	group    int    // beside staff
}

// A seat is what a person has in a room.
type seat struct {
	lasting   role
	byGroup   bool // their groups decide lasting
	temporary role
	until     moment
	through   int  // temporary rests on a seat in this room
	barred    bool // somebody has removed them, so no group lets them in

	invitation offer
	request    offer
}

// An offer is an invitation to a room, or a request for one.
type offer struct {
	role    role
	until   moment // of an invitation: the end of the role; of a request: its own end
	minutes moment // of a request: how long the role lasts
	trace   trace
}

type room struct {
	archived bool
	grantTo  int
	trace    trace
	hooks    [2]hook // one that writes, and a read token
}

type hook struct {
	exists bool
	end    moment
}

type secret struct {
	text       string
	room, kind int
	until      moment
	trace      trace
}

const readToken = 1

type invite struct {
	token      string
	admin      bool
	room       int
	role       role
	until, end moment // of the invite, and of the newcomer
	trace      trace
}

// A trace belongs to something that a person has left behind. It remembers what they have lost
// since, if only for a moment.
type trace struct {
	maker, room                                int
	lostAccess, lostSeat, lostOwner, lostAdmin bool
}

func (t trace) mayStillManage() bool { return !t.lostAccess && (!t.lostOwner || !t.lostAdmin) }

func (m *model) clone() model {
	c := *m
	c.secrets, c.invites = slices.Clone(m.secrets), slices.Clone(m.invites)
	return c
}

func (s seat) role() role { return max(s.lasting, s.temporary) }

// opensOthers reports whether a seat counts for the grant_to of another room.
func (s seat) opensOthers() bool {
	return s.lasting != none || s.temporary != none && s.through == noRoom
}

// lapses returns when access ends if nobody does anything.
func (p person) lapses() moment {
	if p.account {
		return min(p.end, p.signedIn)
	}
	return p.end
}

func (m *model) active(who int) bool {
	if who == operator {
		return true
	}
	p := &m.people[who]
	return p.exists && !p.suspended && !p.revoked && m.now < p.lapses()
}

func (m *model) isAdmin(who int) bool { return who == operator || m.active(who) && m.people[who].admin }

func (m *model) manages(who, room int) bool {
	return m.isAdmin(who) || m.active(who) && m.people[who].seats[room].role() == owner
}

// end returns the end that an admin has set for somebody.
func (m *model) end(who int) moment {
	if who == operator {
		return never
	}
	return m.people[who].end
}

// roleOf returns what a person may do in a room now.
func (m *model) roleOf(who, room int) role {
	if !m.active(who) || m.rooms[room].archived {
		return none
	}
	return m.people[who].seats[room].role()
}

// mayGrant is the rule of delegation in a room. The recipient's own access ends at toEnd. With
// control the grantor could come back later.
func (m *model) mayGrant(who, room int, until, toEnd moment, control bool) bool {
	if !m.manages(who, room) || min(until, toEnd) > m.end(who) {
		return false
	}
	if m.isAdmin(who) {
		return true
	}
	p := m.people[who]
	if s := p.seats[room]; s.lasting != owner {
		return until <= s.until
	} else if s.byGroup && p.account && control {
		return until <= p.lapses()
	}
	return true
}

// mayAdmit is the rule of delegation for access to the bus.
func (m *model) mayAdmit(who int, to person, self bool) bool {
	if who == operator {
		return true
	}
	if p := m.people[who]; p.account && !to.account && (to.admin || self) {
		return to.end <= p.lapses()
	}
	return to.end <= m.end(who)
}

func (m *model) invited(who, room int) bool {
	i := m.people[who].seats[room].invitation
	return i.role != none && m.now < i.until && !m.rooms[room].archived && i.trace.mayStillManage() &&
		m.mayGrant(i.trace.maker, room, i.until, m.people[who].end, i.role == owner)
}

func (m *model) asks(who, room int) bool {
	r := m.people[who].seats[room].request
	return r.role != none && m.now < r.until && !m.rooms[room].archived && !r.trace.lostAccess
}

func (m *model) works(s secret) bool {
	alive := s.kind != readToken || !s.trace.lostAccess && !s.trace.lostSeat // a hook that writes outlives its maker
	return alive && m.now < min(s.until, m.rooms[s.room].hooks[s.kind].end) && !m.rooms[s.room].archived
}

func (m *model) redeemable(i invite) bool {
	return m.now < i.until && !i.trace.lostAccess && !i.trace.lostAdmin
}

// give changes a seat as adding a member does.
func (m *model) give(who, room int, r role, until moment, through int) {
	s := &m.people[who].seats[room]
	s.invitation = offer{}
	switch {
	case until == never:
		s.lasting, s.temporary, s.byGroup, s.barred = r, none, false, false
	case r > s.lasting:
		s.temporary, s.until, s.through = r, until, through
	}
}

// regroup gives a person the rooms of their groups, and takes the others away.
func (m *model) regroup(who int) {
	p := &m.people[who]
	for room := range p.seats {
		s, r := &p.seats[room], max(m.groups[0][room], m.groups[p.group][room])
		switch {
		case p.revoked && r >= s.lasting:
		case s.role() == none && r != none && !s.barred:
			s.lasting, s.byGroup, s.invitation = r, true, offer{}
		case s.byGroup:
			if s.lasting = r; s.temporary <= r {
				s.temporary = none
			}
		}
	}
}

// settle ends what time or the last step has ended. It is the rule of continuity.
func (m *model) settle() {
	for who := range m.people {
		seats := &m.people[who].seats
		for room := range seats {
			if s := &seats[room]; m.now >= s.until {
				s.temporary = none
			}
		}
		for room := range seats {
			s := &seats[room]
			if s.temporary != none && s.through != noRoom && (m.rooms[s.through].archived || !seats[s.through].opensOthers()) {
				s.temporary = none
			}
			s.byGroup = s.byGroup && s.role() != none
		}
	}
	for _, t := range m.traces() {
		if t.maker == operator {
			t.lostSeat = true
			continue
		}
		p := &m.people[t.maker]
		t.lostAccess = t.lostAccess || !m.active(t.maker)
		t.lostAdmin = t.lostAdmin || !p.admin
		t.lostSeat = t.lostSeat || p.seats[t.room].role() == none
		t.lostOwner = t.lostOwner || p.seats[t.room].role() != owner
	}
	for room := range m.rooms {
		if r := &m.rooms[room]; !r.trace.mayStillManage() {
			r.grantTo = noRoom
		}
	}
}

// traces returns those of everything that people can leave behind. A new kind belongs here.
func (m *model) traces() (all []*trace) {
	for room := range m.rooms {
		all = append(all, &m.rooms[room].trace)
		for who := range m.people {
			s := &m.people[who].seats[room]
			all = append(all, &s.invitation.trace, &s.request.trace)
		}
	}
	for i := range m.secrets {
		all = append(all, &m.secrets[i].trace)
	}
	for i := range m.invites {
		all = append(all, &m.invites[i].trace)
	}
	return all
}

package change_test

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file is a model of who may read and write what, and until when. It shares no code with package access, and works
// differently: it tracks people instead of keys, and instead of comparing dates it marks what has ended after every
// step.
//
// model_operations_test.go has the operations, and model_run_test.go runs them.

// A modelTime is a number of minutes since the beginning of a run.
type modelTime int

const (
	hour            = 60
	day             = 24 * hour
	never modelTime = 1 << 30

	signInLifetime = day
)

var startTime = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)

// time returns nil for never.
func (m modelTime) time() *time.Time {
	if m == never {
		return nil
	}
	return new(startTime.Add(time.Duration(m) * time.Minute))
}

type role int

const (
	none role = iota
	reader
	writer
	owner
)

func (r role) String() string         { return [...]string{"nothing", "reader", "writer", "owner"}[r] }
func (r role) roomRole() bus.RoomRole { return bus.RoomRole(r.String()) }

// People and rooms are indexes into these lists. The first initialUsers people exist from the start, and root is never
// changed.
var (
	names = [...]string{"root", "ann", "bob", "cat", "dan", "dee", "operator"}
	rooms = [...]bus.RoomID{"ops", "lab", "den"}
)

const (
	root         = 0
	ann          = 1
	bob          = 2
	cat          = 3
	initialUsers = 4
	operator     = len(names) - 1 // has the ops seed, and is no user
	noRoom       = -1
	den          = 2 // no SSO group grants access to this room
)

// A model has only values, so that a copy is a backup.
type model struct {
	now     modelTime
	people  [operator]person
	rooms   [len(rooms)]room
	groups  [3][len(rooms)]role // the roles that the groups staff, devs and leads grant
	secrets []secret
	invites []invite
	fleets  []fleetInvite

	shopGroups [3]role // what the groups grant in the application account
	tokens     []loginToken

	workloadTokens []workloadToken

	auditorGroups [3]bool
}

type person struct {
	exists, admin, suspended, revoked bool
	host

	expiry   modelTime // expiry set by an admin
	consents bool      // may be added to rooms without an invitation
	rooms    [len(rooms)]roomAccess
	shop     shopAccess
	machine  bool
	workload workloadAccess
	auditor  bool // by an admin; never together with admin

	account       bool
	signedInUntil modelTime // when the sign-in expires
	group         int       // the SSO group in addition to staff
}

// A roomAccess is a person's access to one room.
type roomAccess struct {
	permanent     role
	byGroup       bool // the permanent role comes from an SSO group
	temporary     role
	until         modelTime
	through       int  // the room whose membership the temporary role depends on
	removedByHand bool // removed by hand, so no SSO group adds the person again

	topics topicSet // they outlast the membership

	invitation pendingGrant
	request    pendingGrant
}

// A pendingGrant is an invitation to a room, or a request for access to one.
type pendingGrant struct {
	role    role
	until   modelTime // of an invitation: the end of the role; of a request: its own end
	minutes modelTime // of a request: how long the role lasts
	history grantHistory
}

type room struct {
	archived bool
	grantTo  int
	history  grantHistory
	hooks    [2]hook // one that writes, and a read token
}

type hook struct {
	exists bool
	end    modelTime
}

type secret struct {
	text       string
	room, kind int
	until      modelTime
	history    grantHistory
}

const readToken = 1

type invite struct {
	token      string
	admin      bool
	room       int
	role       role
	until, end modelTime // of the invite, and of the newcomer
	history    grantHistory
}

// A grantHistory records which rights the creator of a grant has lost since creating it, even briefly.
type grantHistory struct {
	creator, room                                    int
	lostAccess, lostMembership, lostOwner, lostAdmin bool
}

func (h grantHistory) mayStillManage() bool { return !h.lostAccess && (!h.lostOwner || !h.lostAdmin) }

func (m *model) clone() model {
	c := *m
	c.secrets, c.invites = slices.Clone(m.secrets), slices.Clone(m.invites)
	c.fleets = slices.Clone(m.fleets)
	c.tokens = slices.Clone(m.tokens)
	c.workloadTokens = slices.Clone(m.workloadTokens)
	return c
}

func (a roomAccess) role() role { return max(a.permanent, a.temporary) }

// throughAfter returns the room that the temporary role depends on once r is granted by hand. A grant that only repeats the
// expiry leaves that as it is.
func (a roomAccess) throughAfter(r role, until modelTime) int {
	if r <= a.temporary && until == a.until {
		return a.through
	}
	return noRoom
}

// has reports whether granting r by hand gives no higher or longer role.
func (a roomAccess) has(r role, until modelTime) bool {
	hasTemporarily := r <= a.temporary && until <= a.until && a.through == a.throughAfter(r, until)
	return r <= a.permanent || hasTemporarily
}

// countsForGrantTo reports whether a membership counts for the grant_to of another room.
func (a roomAccess) countsForGrantTo() bool {
	return a.topics == allTopics && (a.permanent != none || (a.temporary != none && a.through == noRoom))
}

// expiresAt returns when the person's access expires unless it is refreshed.
func (p person) expiresAt() modelTime {
	if p.account {
		return min(p.expiry, p.signedInUntil)
	}
	return p.expiry
}

func (m *model) active(who int) bool {
	if who == operator {
		return true
	}
	p := &m.people[who]
	return p.exists && !p.suspended && !p.revoked && m.now < p.expiresAt()
}

func (m *model) isAdmin(who int) bool {
	return who == operator || (m.active(who) && m.people[who].admin)
}

func (m *model) manages(who, room int) bool {
	return m.isAdmin(who) || (m.active(who) && m.people[who].rooms[room].role() == owner)
}

// expiryOf returns the expiry that an admin has set for a person.
func (m *model) expiryOf(who int) modelTime {
	if who == operator {
		return never
	}
	return m.people[who].expiry
}

// roleOf returns what a person may do in a room now.
func (m *model) roleOf(who, room int) role {
	if !m.active(who) || m.rooms[room].archived {
		return none
	}
	return m.people[who].rooms[room].role()
}

// mayGrant is the delegation rule for a room. The recipient's own access expires at toEnd. control means that the grantor
// could use the grant to regain access later.
func (m *model) mayGrant(who, room int, until, toEnd modelTime, control bool) bool {
	if !m.manages(who, room) || min(until, toEnd) > m.expiryOf(who) {
		return false
	}
	if m.isAdmin(who) {
		return true
	}
	p := m.people[who]
	if s := p.rooms[room]; s.permanent != owner {
		return until <= s.until
	} else if s.byGroup && p.account && control {
		return until <= p.expiresAt()
	}
	return true
}

// mayAdmit is the rule of delegation for access to the bus.
func (m *model) mayAdmit(who int, to person, self bool) bool {
	if who == operator {
		return true
	}
	if p := m.people[who]; p.account && !to.account && (to.admin || self) {
		return to.expiry <= p.expiresAt()
	}
	return to.expiry <= m.expiryOf(who)
}

func (m *model) invited(who, room int) bool {
	i := m.people[who].rooms[room].invitation
	return i.role != none && m.now < i.until && !m.rooms[room].archived && i.history.mayStillManage() &&
		m.mayGrant(i.history.creator, room, i.until, m.people[who].expiry, i.role == owner)
}

func (m *model) hasPendingRequest(who, room int) bool {
	r := m.people[who].rooms[room].request
	return r.role != none && m.now < r.until && !m.rooms[room].archived && !r.history.lostAccess
}

func (m *model) isSecretValid(s secret) bool {
	alive := s.kind != readToken || (!s.history.lostAccess && !s.history.lostMembership) // a hook that writes outlives its creator
	return alive && m.now < min(s.until, m.rooms[s.room].hooks[s.kind].end) && !m.rooms[s.room].archived
}

func (m *model) redeemable(i invite) bool {
	return m.now < i.until && !i.history.lostAccess && !i.history.lostAdmin
}

// grantRole changes a person's access to a room as adding a member does.
func (m *model) grantRole(who, room int, r role, until modelTime, through int) {
	s := &m.people[who].rooms[room]
	s.invitation = pendingGrant{}
	switch {
	case until == never:
		s.permanent, s.temporary, s.byGroup, s.removedByHand = r, none, false, false
	case r > s.permanent:
		s.temporary, s.until, s.through = r, until, through
	}
}

// applyGroups gives a person the rooms of their groups, and takes the others away.
func (m *model) applyGroups(who int) {
	p := &m.people[who]
	p.shop.byGroup = max(m.shopGroups[0], m.shopGroups[p.group])
	for room := range p.rooms {
		s, r := &p.rooms[room], max(m.groups[0][room], m.groups[p.group][room])
		if s.topics != allTopics {
			r = min(r, writer)
		}
		switch {
		case p.revoked && r >= s.permanent:
		case s.role() == none && r != none && !s.removedByHand && !p.shop.isDefault:
			s.permanent, s.byGroup, s.invitation = r, true, pendingGrant{}
		case s.byGroup:
			if s.permanent = r; s.temporary <= r {
				s.temporary = none
			}
		}
	}
}

// expireGrants invalidates whatever has expired, or was ended by the last step. It models the continuity rule.
func (m *model) expireGrants() {
	m.expireLogins()
	m.expireWorkloads()
	for who := range m.people {
		seats := &m.people[who].rooms
		for room := range seats {
			if s := &seats[room]; m.now >= s.until {
				s.temporary = none
			}
		}
		for room := range seats {
			s := &seats[room]
			if s.temporary != none && s.through != noRoom &&
				(m.rooms[s.through].archived || !seats[s.through].countsForGrantTo()) {
				s.temporary = none
			}
			if s.role() == none {
				s.byGroup = false
			}
		}
	}
	for _, t := range m.grantHistories() {
		if t.creator == operator {
			t.lostMembership = true
			continue
		}
		p := &m.people[t.creator]
		t.lostAccess = t.lostAccess || !m.active(t.creator)
		t.lostAdmin = t.lostAdmin || !p.admin
		t.lostMembership = t.lostMembership || p.rooms[t.room].role() == none || p.rooms[t.room].topics != allTopics
		t.lostOwner = t.lostOwner || p.rooms[t.room].role() != owner
	}
	for room := range m.rooms {
		if r := &m.rooms[room]; !r.history.mayStillManage() {
			r.grantTo = noRoom
		}
	}
}

// grantHistories returns the history of every grant that is used later. Add new kinds of grant here.
func (m *model) grantHistories() (all []*grantHistory) {
	for room := range m.rooms {
		all = append(all, &m.rooms[room].history)
		for who := range m.people {
			s := &m.people[who].rooms[room]
			all = append(all, &s.invitation.history, &s.request.history)
		}
	}
	for i := range m.secrets {
		all = append(all, &m.secrets[i].history)
	}
	for i := range m.invites {
		all = append(all, &m.invites[i].history)
	}
	for i := range m.fleets {
		all = append(all, &m.fleets[i].history)
	}
	return all
}

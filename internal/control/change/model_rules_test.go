package change_test

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// This file checks two rules on the records before and after each step: a command changes only what it names, and access
// widens only when somebody who may grant it says so. It does not use the model's prediction, so it also finds a fault that
// the model shares with unibus.

// A part is a set of the parts of a membership.
type part int

const (
	partRole   part = 1 << iota
	partTerm        // when the role ends, what it ends with, and whether it is an on-call shift
	partTopics      // they outlast the membership

	roleAndTerm = partRole | partTerm
)

func (p part) String() string {
	switch {
	case p&partTopics != 0:
		return "topics"
	case p&partTerm != 0:
		return "term"
	}
	return "role"
}

// A statement is what a step says about one person's membership of one room.
type statement struct {
	names  part // may change
	grants part // may widen
}

// statementOf returns what step s says about who in room. It reads the model as it is before the step. An operation that is
// not listed names no membership.
func (r *run) statementOf(s step, who, room int) statement {
	p := r.people[who]
	isSubject := who == s.who && room == s.room
	grantIf := func(isGranted bool, names part) statement {
		if isGranted {
			return statement{names, names}
		}
		return statement{names: names}
	}
	switch name := s.op.name; {
	case name == "add member" && who == addedPerson(s) && room == s.room:
		return grantIf(r.manages(s.by, room), roleAndTerm)
	case name == "set topics" && isSubject:
		return grantIf(r.manages(s.by, room), roleAndTerm|partTopics)
	case name == "limit" && isSubject:
		return grantIf(r.manages(s.by, room), partTopics)
	case name == "approve" && isSubject:
		return grantIf(r.manages(s.by, room), roleAndTerm)
	case name == "accept" && isSubject:
		return grantIf(r.invited(who, room), roleAndTerm)
	case name == "request" && isSubject:
		return grantIf(r.rooms[room].grantTo != noRoom, roleAndTerm)
	case name == "remove member" && isSubject:
		return statement{names: roleAndTerm}
	case name == "sign in" && who == s.who, changesGroups(name) && p.account:
		isByHand := p.rooms[room].permanent != none && !p.rooms[room].byGroup
		if !isByHand {
			return grantIf(!p.rooms[room].removedByHand, roleAndTerm)
		}
	case name == "redeem invite" && who == s.who && s.n < len(r.invites):
		return grantIf(room == r.invites[s.n].room, roleAndTerm)
	case name == "enrol host" && who == pickHost(s):
		if _, i := r.pickFleet(s); i != nil {
			return grantIf(room == i.room, roleAndTerm)
		}
	case name == "rebuild host" && who == pickHost(s):
		return statement{names: roleAndTerm}
	}
	return statement{}
}

// changesGroups reports whether an operation stores the groups of single sign-on, which applies them to everybody again.
func changesGroups(operation string) bool {
	return operation == "set groups" || operation == "set group accounts" || operation == "set auditor group"
}

// A seat is what the records say about a person in a room.
type seat struct {
	permanent, temporary int // ranks
	until                int64
	through              bus.RoomID
	byGroup, isShift     bool
	topics               *bus.TopicPermissions // of the last membership, if there is none now
}

func seatOf(state access.State, id bus.RoomID, k bus.UserKey) seat {
	m, _, ok := state.Membership(id, k)
	if u, _, _ := state.User(k); !ok && u.Rotates != nil {
		return seat{topics: seatOf(state, id, *u.Rotates).topics}
	}
	s := seat{topics: m.Topics}
	if m.Status != bus.Present {
		return s
	}
	s.permanent = m.PermanentRole().Rank()
	s.byGroup = m.AddedBy == bus.SSOActor
	if m.ExpiresAt != nil {
		s.temporary = m.Role.Rank()
		s.until = m.ExpiresAt.Unix()
		s.through = m.Through
		s.isShift = !m.IsByRequest()
	}
	return s
}

// withoutTemporaryRole returns what remains of s when its temporary role ends.
func (s seat) withoutTemporaryRole() seat {
	return seat{permanent: s.permanent, byGroup: s.byGroup && s.permanent != 0, topics: s.topics}
}

func changedParts(was, is seat) (p part) {
	if was.permanent != is.permanent || was.temporary != is.temporary {
		p |= partRole
	}
	if was.until != is.until || was.through != is.through || was.byGroup != is.byGroup || was.isShift != is.isShift {
		p |= partTerm
	}
	if !was.topics.Equal(is.topics) {
		p |= partTopics
	}
	return p
}

func widenedParts(was, is seat) (p part) {
	if max(is.permanent, is.temporary) > max(was.permanent, was.temporary) || is.permanent > was.permanent {
		p |= partRole
	}
	leavesGroup := was.byGroup && !is.byGroup && is.permanent != 0
	leavesRoom := was.through != "" && is.through != was.through && is.temporary != 0
	if leavesGroup || leavesRoom || is.until > was.until {
		p |= partTerm
	}
	if !was.topics.Includes(is.topics) {
		p |= partTopics
	}
	return p
}

// seats is what the records say about everybody in every room.
type seats [operator][len(rooms)]seat

func (r *run) readSeats() (all seats) {
	state := r.cluster.State()
	for who, k := range r.keys {
		for room, id := range rooms {
			all[who][room] = seatOf(state, id, k)
		}
	}
	return all
}

// watchRules is called before step s. Its result is called after it, and returns the first breach of a rule.
func (r *run) watchRules(s step) func() string {
	before := r.readSeats()
	var said [operator][len(rooms)]statement
	for who := range said {
		for room := range rooms {
			said[who][room] = r.statementOf(s, who, room)
		}
	}
	return func() string {
		after := r.readSeats()
		for who := range said {
			for room, id := range rooms {
				was, is := before[who][room], after[who][room]
				if p := widenedParts(was, is) &^ said[who][room].grants; p != 0 {
					return fmt.Sprintf("that widened the %s of %s in %s, and nobody has granted it", p, names[who], id)
				}
				if was.through != "" && is.temporary == 0 { // it has ended with what it depended on
					was = was.withoutTemporaryRole()
					is = is.withoutTemporaryRole()
				}
				if p := changedParts(was, is) &^ said[who][room].names; p != 0 {
					return fmt.Sprintf("that changed the %s of %s in %s, and did not name it", p, names[who], id)
				}
			}
		}
		return ""
	}
}

package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file decides what a request for access to a room gives.

// asked is a request for access, with everything on which the answer depends, as of now.
type asked struct {
	request bus.AccessRequest
	room    bus.Room
	in      bus.Membership // of who asks, in that room
	own     bool           // who asks also answers: then only the room itself can let them in
	behind  bus.Membership // of who asks, in the room whose members need no answer
	limit   *time.Time     // the end of the access of whoever has made the room trust that one
}

// gives decides what a request for access gives at most. Nobody gets more than a writer, and
// nobody answers their own request: they only get in as a member of the room that this one
// trusts, and until that membership ends. An encrypted room trusts none, because its key comes
// from the client of an owner.
func (a asked) gives(now time.Time) (g bus.MemberGrant, through bus.RoomID, err error) {
	r, end := a.request, now.Add(a.request.For()).UTC().Truncate(time.Millisecond)
	answered := r.Refused || a.in.Answers != nil && !r.At.After(*a.in.Answers)
	switch {
	case answered, r.At.IsZero(), now.Sub(r.At) >= bus.AccessRequestLasts, a.room.Status != bus.RoomActive, r.At.Before(a.room.CreatedAt):
		return g, "", errNotAsked
	case r.Role != bus.Reader && r.Role != bus.Writer:
		return g, "", bus.E(bus.Forbidden, "a request for access gives at most the rights of a writer")
	case !a.own:
	case a.room.GrantTo == "" || a.room.Encrypted || !carries(a.behind, r.At):
		return g, "", bus.E(bus.Forbidden, "nobody answers their own request")
	default:
		if through = a.room.GrantTo; a.behind.ExpiresAt != nil && a.behind.Lasting() == "" && a.behind.ExpiresAt.Before(end) {
			end = *a.behind.ExpiresAt
		}
		end = *earlier(&end, a.limit)
	}
	return bus.MemberGrant{Role: r.Role, ExpiresAt: &end}, through, nil
}

var errNotAsked = bus.E(bus.NotFound, "they have not asked for access to this room, or somebody has answered").WithHint("unibusctl room requests")

// AskedFor returns what a user gets who has asked for access to a room, if by answers: see
// asked.gives. by is zero for an operator, with the ops seed.
func AskedFor(s State, id bus.RoomID, who, by bus.UserKey) (g bus.MemberGrant, through bus.RoomID, at time.Time, err error) {
	a := requestOf(s, id, who)
	a.own = by != (bus.UserKey{}) && s.Person(by).First == s.Person(who).First
	g, through, err = a.gives(s.Now)
	return g, through, a.request.At, err
}

// carries reports whether somebody is in a room since before they asked for access to another
// one, and not only because of a third.
func carries(behind bus.Membership, asked time.Time) bool {
	return behind.Status == bus.Present && !behind.AddedAt.After(asked) && (behind.Through == "" || behind.Afterwards != "")
}

func requestOf(s State, id bus.RoomID, who bus.UserKey) (a asked) {
	u, _, _ := s.User(who)
	for _, r := range u.Requests() { // the newest is the last
		if r.Room == id {
			a.request = r
		}
	}
	a.room, _, _ = s.Room(id)
	a.room.GrantTo, a.limit, _ = GrantTo(s, a.room)
	a.in, _, _ = s.Membership(id, who)
	if !a.request.At.IsZero() && !RequestStands(s, who, a.request) {
		a.request.Refused = true
	}
	if r, _, _ := s.Room(a.room.GrantTo); r.Status == bus.RoomActive {
		a.behind, _, _ = s.Membership(a.room.GrantTo, who)
	}
	return a
}

// RequestStands reports whether a user has had access ever since a request of theirs, and no former
// key of theirs got an answer to it.
func RequestStands(s State, who bus.UserKey, r bus.AccessRequest) bool {
	maker, _, _ := s.User(who)
	for seen := map[bus.UserKey]bool{}; maker.Rotates != nil && maker.CreatedAt.After(r.At) && !seen[maker.Key]; {
		seen[maker.Key] = true // damaged records may refer to each other in a circle
		maker, _, _ = s.User(*maker.Rotates)
		if m, _, _ := s.Membership(r.Room, maker.Key); m.Answers != nil && !r.At.After(*m.Answers) {
			return false
		}
	}
	held, _ := HeldSince(s, maker.Key, Right{}, r.At)
	return held
}

// AccessRequests returns the requests for access that wait for an answer, and those that needed
// none and still give access, the oldest first.
func AccessRequests(s State) []bus.AccessRequestInfo {
	out := []bus.AccessRequestInfo{}
	s.table.names.Scan(func(_ string, e *entry) bool {
		u := e.user
		if u.Asks == nil || !u.ActiveAt(s.Now) {
			return true
		}
		all := u.Requests()
		for i, r := range all {
			if slices.ContainsFunc(all[i+1:], func(later bus.AccessRequest) bool { return later.Room == r.Room }) {
				continue
			}
			info := bus.AccessRequestInfo{Room: r.Room, SignPub: u.Key, Handle: u.Handle, Role: r.Role, Seconds: r.Seconds, Why: r.Why, At: r.At}
			a := requestOf(s, r.Room, u.Key)
			switch g, _, err := a.gives(s.Now); {
			case err == nil:
				info.ExpiresAt = *g.ExpiresAt
			case a.in.Through != "" && a.in.ExpiresAt != nil && a.in.Answers != nil && a.in.Answers.Equal(r.At):
				info.Through, info.ExpiresAt = a.in.Through, *a.in.ExpiresAt
			default:
				continue
			}
			out = append(out, info)
		}
		return true
	})
	slices.SortFunc(out, func(a, b bus.AccessRequestInfo) int { return a.At.Compare(b.At) })
	return out
}

// current returns a membership as it is now. One that rests on the membership in another room
// ends with that one, also if they come back there later.
func current(s State, m bus.Membership) bus.Membership {
	if m.Through == "" || m.ExpiresAt == nil || m.Answers == nil {
		return m.At(s.Now)
	}
	room, behind := s.table.find(RoomKey(m.Through)).room, s.table.find(MemberKey(m.Through, m.User)).member
	if room != nil && room.Status == bus.RoomActive && behind != nil && carries(behind.At(s.Now), *m.Answers) {
		return m.At(s.Now)
	}
	if s.Now.Before(*m.ExpiresAt) {
		m.ExpiresAt = &s.Now
	}
	return m.At(s.Now)
}

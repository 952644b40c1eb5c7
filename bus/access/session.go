package access

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Session describes one connection's login, and the rights that the user had at that time. The connection keeps those rights
// until it closes, because nats-server authorizes it only once.
//
// The auth service writes the rights into the credential as tags, and the servers include the tags in events and connection
// lists. So every service evaluates a session in the same way, whichever one authorized it. A client cannot choose its tags.
type Session struct {
	Start    time.Time // start of the connection, by the server's clock
	Waits    bool      // the session is in the account for suspended users, which has no rights
	Revision uint64    // newest record on which the login was based; 0: there are no readable tags
	Ends     int64     // Unix time at which the credential ends; 0: at the end of the longest session, if it has one
	Rooms    []Grant   // sorted by room
	Gateway  bool      // it has the rights to use the gateway
	Login    Login

	rightsDigest string // of the rights in Login.Account
}

// expiryGracePeriod is how long a credential stays valid after a temporary membership expires. By then an auth service
// has closed the connection. If none is running, nats-server closes it.
const expiryGracePeriod = 5 * time.Second

// maxViewLag is the longest time by which one service's copy of the records can lag behind another's while both are allowed to
// make decisions. It includes clock skew.
const maxViewLag = 10*time.Second + stream.ClockTolerance

// CredentialExpiry returns the Unix time at which a credential with this access expires, or 0 if only the session limit applies.
// Temporary memberships do not matter for a suspended user, who has no rights.
func (a *Access) CredentialExpiry() (end int64) {
	if a.User.ExpiresAt != nil {
		end = a.User.ExpiresAt.Unix()
	}
	if a.ShiftEnd.IsZero() || a.User.Status != bus.Active {
		return end
	}
	if e := a.ShiftEnd.Add(expiryGracePeriod).Unix(); end == 0 || e < end {
		end = e
	}
	return end
}

// Tags encodes the user's rights as the tags of a NATS credential, which ReadSession decodes. The tags need no escaping in
// JSON.
//
// The first tag is "@<newest revision>:<credential expiry>". Then each room has a tag <room>=<right>, where right is r (read)
// or w (write). The right has the prefix d in a durable room, or g in one that was made durable after its creation. From
// storage format level 8 on, the right q marks a reader who may join only their own queue groups, and a final tag "+gateway"
// marks the right to use the gateway. The right v is to a writer what q is to a reader, and the right of a limited membership
// is followed by its patterns: see encodeTopics. From level 9 on, "+account:<name>:<digest of the rights>" and "+token:<ID>" may
// stand before "+gateway", and from level 10 on "+workload:<ID>:<time of issue>:<longest session>:<pod or run>". The auth service
// puts a plus sign before the expiry of a session that it does not close for its age.
func (a *Access) Tags() []string {
	tags := []string{fmt.Sprintf("@%d:%d", a.Newest, a.CredentialExpiry())}
	for _, g := range a.Rooms {
		if g.Role.Rank() == 0 {
			continue
		}
		right := "r"
		switch {
		case g.Role.MayPublish() && g.OwnQueuesOnly:
			right = "v"
		case g.Role.MayPublish():
			right = "w"
		case g.OwnQueuesOnly:
			right = "q"
		}
		switch {
		case g.Grown:
			right = "g" + right
		case g.Durable:
			right = "d" + right
		}
		tags = append(tags, string(g.Room)+"="+right+encodeTopics(g.Topics))
	}
	if a.login.Account != "" {
		tags = append(tags, accountTagPrefix+string(a.login.Account)+":"+a.rightsDigest())
	}
	if a.login.Token != "" {
		tags = append(tags, tokenTagPrefix+a.login.Token)
	}
	if a.login.Workload.ID != "" {
		tags = append(tags, a.login.Workload.tag())
	}
	if a.Gateway {
		tags = append(tags, gatewayTag)
	}
	return tags
}

const (
	gatewayTag       = "+gateway"
	accountTagPrefix = "+account:"
	tokenTagPrefix   = "+token:"
)

// ReadSession decodes a connection's credential tags, as created by [Access.Tags], into a Session. tags is a JSON list as
// nats-server writes it. If any tag is malformed, the Session has no rights and Revision 0.
func ReadSession(tags []byte, start time.Time, waits bool) Session {
	none := Session{Start: start, Waits: waits}
	s := none
	text, begins := strings.CutPrefix(string(tags), `["@`)
	text, ends := strings.CutSuffix(text, `"]`)
	text, s.Gateway = strings.CutSuffix(text, `","`+gatewayTag)
	text, workloadTag, hasWorkload := strings.Cut(text, `","`+workloadTagPrefix)
	if hasWorkload {
		s.Login.Workload = readWorkloadTag(workloadTag)
	}
	text, s.Login.Token, _ = strings.Cut(text, `","`+tokenTagPrefix)
	text, accountTag, _ := strings.Cut(text, `","`+accountTagPrefix)
	account, digest, _ := strings.Cut(accountTag, ":")
	s.Login.Account = bus.AppAccount(account)
	s.rightsDigest = digest
	all := strings.Split(text, `","`)
	revision, end, _ := strings.Cut(all[0], ":")
	var err error
	s.Revision, _ = strconv.ParseUint(revision, 10, 64)
	if s.Ends, err = strconv.ParseInt(end, 10, 64); err != nil || s.Revision == 0 || !begins || !ends {
		return none
	}
	s.Rooms = make([]Grant, 0, len(all)-1)
	for _, tag := range all[1:] {
		room, right, _ := strings.Cut(tag, "=")
		g := Grant{Room: bus.RoomID(room), Role: bus.Reader, Grown: strings.HasPrefix(right, "g")}
		right, patterns, isLimited := strings.Cut(right, "/")
		if isLimited {
			g.Topics = decodeTopics(patterns)
			if g.Topics == nil {
				return none
			}
		}
		g.Durable = g.Grown || strings.HasPrefix(right, "d")
		switch right {
		case "r", "dr", "gr":
		case "q", "dq", "gq":
			g.OwnQueuesOnly = true
		case "w", "dw", "gw":
			g.Role = bus.Writer
		case "v", "dv", "gv":
			g.Role = bus.Writer
			g.OwnQueuesOnly = true
		default:
			return none
		}
		s.Rooms = append(s.Rooms, g)
	}
	return s
}

// Exceeds reports whether session has a right that its user no longer has, in which case the connection must be closed. a is
// the user's current access, or nil if they have none.
func (s State) Exceeds(session Session, a *Access) bool {
	if a == nil {
		return true
	}
	allowed, _ := a.Admitted(s.Now)
	part, _ := a.ForLogin(session.Login, s.Now)
	switch {
	case session.isAheadOfView(a, s.Now):
		return false
	case part == nil:
		return true
	case session.Waits: // after a resume, it is closed only to make the client reconnect
		return !allowed && !a.IsSuspended(s.Now)
	case session.Revision == 0:
		return !allowed || s.untaggedExceeds(session, a)
	}
	// In an account any change of the rights closes the connection, because stock clients ignore the hint to reconnect.
	return !allowed || HasExtraRights(part.Rooms, session.Rooms) || part.rightsDigest() != session.rightsDigest
}

// Lacks reports whether a, the user's current access for the session's login, includes a right that the session does not have.
func (s Session) Lacks(a *Access, now time.Time) bool {
	if s.Waits || s.isAheadOfView(a, now) {
		return false
	}
	lacksGateway := a.Gateway && !s.Gateway
	return lacksGateway || HasExtraRights(s.Rooms, a.Rooms)
}

// Suffices reports whether the session can stay open without missing anything that a grants. Unlike Lacks, it ignores that a
// room has become durable, because the session still receives that room's messages on the non-durable subjects.
func (s Session) Suffices(a *Access) bool {
	rooms := slices.Clone(a.Rooms)
	for i := range rooms {
		if rooms[i].Grown {
			rooms[i].Durable = false
			rooms[i].Grown = false
		}
	}
	return (s.Gateway || !a.Gateway) && !HasExtraRights(s.Rooms, rooms)
}

// isAheadOfView reports whether another service authorized the session from a record newer than those in a. The two cannot be
// compared until that record arrives here. After maxViewLag it returns false, because the revision must then belong to another
// stream, which was lost.
func (s Session) isAheadOfView(a *Access, now time.Time) bool {
	return s.Revision > a.Newest && now.Sub(s.Start) < maxViewLag
}

// HasExtraRights reports whether grants includes a right that have does not. Both must be sorted by room.
func HasExtraRights(have, grants []Grant) bool {
	for _, g := range grants {
		for len(have) > 0 && have[0].Room < g.Room {
			have = have[1:]
		}
		covered := len(have) > 0 && have[0].Room == g.Room && have[0].coversSubscriptions(g)
		if g.Role.Rank() > 0 && !covered {
			return true
		}
		if g.Role.MayPublish() && !have[0].Role.MayPublish() {
			return true
		}
	}
	return false
}

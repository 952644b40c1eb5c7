package access

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// Session describes one connection's login, and the permissions that the user had at that time. The connection keeps
// those permissions until it closes, because nats-server authorizes it only once.
//
// The auth service writes the permissions into the credential as tags, and the servers include the tags in events and
// connection lists. So every service evaluates a session in the same way, whichever one authorized it. A client cannot
// choose its tags.
type Session struct {
	Start    time.Time // start of the connection, by the server's clock
	Waits    bool      // the session is in the account for suspended users, which has no permissions
	Revision uint64    // newest record on which the login was based; 0: there are no readable tags
	Ends     int64     // Unix time at which the credential expires; 0: only the maximum session length applies, if any
	Rooms    []Grant   // sorted by room
	Gateway  bool      // the session may make JetStream calls and requests in rooms
	Login    Login

	rightsDigest string // digest of the permissions in Login.Account
}

// expiryGracePeriod is how long a credential stays valid after a temporary membership expires. By then an auth service
// has closed the connection. If none is running, nats-server closes it.
const expiryGracePeriod = 5 * time.Second

// maxViewLag is the longest time by which one service's copy of the records can lag behind another's while both are allowed to
// make decisions. It includes clock skew.
const maxViewLag = 10*time.Second + stream.ClockTolerance

// CredentialExpiry returns the Unix time at which a NATS credential with this access expires, or 0 if only the maximum
// session length applies. That is when the user expires, or shortly after their first temporary membership, grant or
// token expires (a.ShiftEnd), whichever comes first.
func (a *Access) CredentialExpiry() (expiry int64) {
	if a.User.ExpiresAt != nil {
		expiry = a.User.ExpiresAt.Unix()
	}

	// Temporary access doesn't matter for a suspended user, who has no permissions.
	if a.ShiftEnd.IsZero() || a.User.Status != bus.Active {
		return expiry
	}
	if graceExpiry := a.ShiftEnd.Add(expiryGracePeriod).Unix(); expiry == 0 || graceExpiry < expiry {
		expiry = graceExpiry
	}
	return expiry
}

// Tags encodes the user's permissions as the tags of a NATS credential, which ReadSession decodes. The tags need no
// escaping in JSON. They are, in order:
//
//   - "@<newest revision>:<credential expiry>". The auth service puts a plus sign before the expiry if the session has
//     no maximum age.
//   - "<room>=<code>" for each room, followed by any topic limits (see encodeTopics). The code is r for a reader or w
//     for a writer. It is q or v respectively if the user may join only their own queue groups. It has the prefix d
//     in a durable room, or g if the room was made durable after its creation.
//   - "+account:<name>:<digest of the permissions>" and "+token:<ID>", if they apply.
//   - "+workload:<ID>:<issue time>:<maximum session length>[/<key fingerprint>/<issuer revision>]:<pod or run>", if it
//     applies.
//   - "+gateway", if the user may make JetStream calls and requests in rooms.
func (a *Access) Tags() []string {
	tags := []string{fmt.Sprintf("@%d:%d", a.Newest, a.CredentialExpiry())}
	for _, g := range a.Rooms {
		if g.Role.Rank() == 0 {
			continue // an unknown role grants nothing
		}

		code := "r"
		switch {
		case g.Role.MayPublish() && g.OwnQueuesOnly:
			code = "v"
		case g.Role.MayPublish():
			code = "w"
		case g.OwnQueuesOnly:
			code = "q"
		}
		switch {
		case g.Grown:
			code = "g" + code
		case g.Durable:
			code = "d" + code
		}
		tags = append(tags, string(g.Room)+"="+code+encodeTopics(g.Topics))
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

// ReadSession decodes a connection's credential tags, as created by [Access.Tags], into a Session. tags is a JSON list
// as nats-server writes it, and isSuspended says that the connection is in the account for suspended users. If any tag
// is malformed, the Session has no permissions and Revision 0.
func ReadSession(tags []byte, start time.Time, isSuspended bool) Session {
	untagged := Session{Start: start, Waits: isSuspended}
	s := untagged

	// Strip the JSON brackets, and then cut off the optional tags, last one first.
	text, hasPrefix := strings.CutPrefix(string(tags), `["@`)
	text, hasSuffix := strings.CutSuffix(text, `"]`)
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

	// The first tag is "<revision>:<expiry>".
	remainingTags := strings.Split(text, `","`)
	revision, expiry, _ := strings.Cut(remainingTags[0], ":")
	var err error
	s.Revision, _ = strconv.ParseUint(revision, 10, 64)
	s.Ends, err = strconv.ParseInt(expiry, 10, 64)
	if err != nil || s.Revision == 0 || !hasPrefix || !hasSuffix {
		return untagged
	}

	s.Rooms = make([]Grant, 0, len(remainingTags)-1)
	for _, tag := range remainingTags[1:] {
		grant, ok := readRoomTag(tag)
		if !ok {
			return untagged
		}
		s.Rooms = append(s.Rooms, grant)
	}
	return s
}

// readRoomTag decodes a tag of the form "<room>=<code>", optionally followed by "/<topics>". The code is r (reader) or
// w (writer), or q and v for the same with only the user's own queue groups. It has the prefix d in a durable room, or
// g if the room became durable later (Grown).
func readRoomTag(tag string) (_ Grant, ok bool) {
	room, code, _ := strings.Cut(tag, "=")
	code, patterns, isLimited := strings.Cut(code, "/")

	g := Grant{Room: bus.RoomID(room), Role: bus.Reader, Grown: strings.HasPrefix(code, "g")}
	g.Durable = g.Grown || strings.HasPrefix(code, "d")
	if isLimited {
		g.Topics = decodeTopics(patterns)
		if g.Topics == nil {
			return Grant{}, false
		}
	}

	switch code {
	case "r", "dr", "gr":
	case "q", "dq", "gq":
		g.OwnQueuesOnly = true
	case "w", "dw", "gw":
		g.Role = bus.Writer
	case "v", "dv", "gv":
		g.Role = bus.Writer
		g.OwnQueuesOnly = true
	default:
		return Grant{}, false
	}
	return g, true
}

// Exceeds reports whether a connection must be closed, because its session (what it was granted at login) includes a
// permission that the user no longer has. current is the user's current access, or nil if they have none.
func (s State) Exceeds(session Session, current *Access) bool {
	if current == nil {
		return true
	}

	mayConnect, _ := current.Admitted(s.Now)
	scoped, _ := current.ForLogin(session.Login, s.Now) // the part of the access that applies to this session's kind of login
	switch {
	case s.hasLostSigner(current.User, session): // a workload's token was signed with a key that is now withdrawn
		return true
	// Another service authorized the session from records that haven't arrived here yet, so there is nothing to compare
	// it with.
	case session.isNewerThanLocalRecords(current, s.Now):
		return false
	case scoped == nil: // for example, the token has ended or the account grant is gone
		return true
	// Waits marks a session that was opened during a suspension. It has no permissions to lose. After the user is
	// resumed, it is closed only to make the client reconnect, which doesn't count here.
	case session.Waits:
		return !mayConnect && !current.IsSuspended(s.Now)
	// Without a revision, the session has no readable record of its permissions. Close it if the user may have lost any
	// since it started.
	case session.Revision == 0:
		return !mayConnect || s.mayHaveLostRightDuring(session, current)
	}
	// In the rooms, close the connection if the session has room permissions that the user lacks now. In an application
	// account, close it on any change of permissions (a different digest), even a gain, because standard NATS clients
	// ignore the notice that asks them to reconnect.
	return !mayConnect || HasExtraRights(scoped.Rooms, session.Rooms) || scoped.rightsDigest() != session.rightsDigest
}

// Lacks reports whether a, the user's current access for the session's login, includes a permission that the session
// does not have.
func (s Session) Lacks(a *Access, now time.Time) bool {
	if s.Waits || s.isNewerThanLocalRecords(a, now) {
		return false
	}
	lacksGateway := a.Gateway && !s.Gateway
	return lacksGateway || HasExtraRights(s.Rooms, a.Rooms)
}

// Suffices reports whether the session, which keeps the permissions that it got at login, is still good enough for the
// user's current access. It returns false if the client would have to reconnect to use something that the user has
// gained.
func (s Session) Suffices(current *Access) bool {
	// A room that was converted to durable (Grown) still delivers its messages on the non-durable subjects. So the
	// session needs only the permissions from before the conversion.
	neededRooms := slices.Clone(current.Rooms)
	for i := range neededRooms {
		if neededRooms[i].Grown {
			neededRooms[i].Durable = false
			neededRooms[i].Grown = false
		}
	}

	// The session needs the permission to make JetStream calls in rooms (Gateway) if the user has it, and neededRooms
	// must contain nothing beyond the session's rooms.
	return (s.Gateway || !current.Gateway) && !HasExtraRights(s.Rooms /* have */, neededRooms)
}

// isNewerThanLocalRecords reports whether another service authorized the session from a record newer than those in a. The two
// can't be compared until that record arrives here. After maxViewLag it returns false, because the revision must then
// belong to an earlier stream that was lost.
func (s Session) isNewerThanLocalRecords(a *Access, now time.Time) bool {
	return s.Revision > a.Newest && now.Sub(s.Start) < maxViewLag
}

// HasExtraRights reports whether wanted includes a room permission that is missing from have. For example, it is true
// if wanted has an additional room, or the writer role where have has only reader. Both lists must be sorted by room,
// because they are walked in step.
func HasExtraRights(have, wanted []Grant) bool {
	for _, g := range wanted {
		// Drop earlier rooms from have, so that have[0] is g's room if have contains that room at all.
		for len(have) > 0 && have[0].Room < g.Room {
			have = have[1:]
		}
		coversReading := len(have) > 0 && have[0].Room == g.Room && have[0].coversSubscriptions(g)

		// Check subscribing, which every known role allows. Only an unknown role has rank 0, and it allows nothing.
		if g.Role.Rank() > 0 && !coversReading {
			return true
		}

		// Check publishing. A role that may publish is a known role, so getting here means that coversReading is true,
		// and have[0] exists and is the same room.
		if g.Role.MayPublish() && !have[0].Role.MayPublish() {
			return true
		}
	}
	return false
}

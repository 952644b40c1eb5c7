package access

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// UserAccess summarizes what user u can access, as input for impact.ConsequencesOf. The rooms are those that u's key has
// in s, and the rest comes from u itself. It leaves Seen empty: see SeenBy.
func UserAccess(s State, u record.User) bus.UserAccess {
	_, revision, _ := s.User(u.Key)
	out := bus.UserAccess{User: s.UserInfo(UserRevision{u, revision}), Grants: GrantInfos(u, s.Now, CurrentGrants)}
	if a, _ := s.Access(u.Key); a != nil { // an unreadable record gives no room
		out.Rooms = a.roomGrants()
	}

	for _, t := range u.LoginTokens() {
		out.Tokens = append(out.Tokens, TokenInfo(u, t, s.Now))
	}
	out.Workloads = workloadInfos(u, s.Now)
	return out
}

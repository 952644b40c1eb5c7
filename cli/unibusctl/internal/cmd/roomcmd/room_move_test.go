package roomcmd

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A move never gives a member a higher role or a later expiry than in the old room.
func TestMoveNeverWidensGrants(t *testing.T) {
	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, x := range map[string]struct {
		edit func(*bus.MemberInfo)
		want bus.MemberGrant // zero if the member is skipped
	}{
		"a member":                {func(*bus.MemberInfo) {}, bus.MemberGrant{Role: bus.Writer}},
		"a shift":                 {func(m *bus.MemberInfo) { m.ExpiresAt = &end }, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end}},
		"a reader on a shift":     {func(m *bus.MemberInfo) { m.ExpiresAt, m.Afterwards = &end, bus.Reader }, bus.MemberGrant{Role: bus.Reader}},
		"a hook":                  {func(m *bus.MemberInfo) { m.Hook = "alerts" }, bus.MemberGrant{}},
		"through a company group": {func(m *bus.MemberInfo) { m.ByGroup = true }, bus.MemberGrant{}},
		"on request":              {func(m *bus.MemberInfo) { m.ExpiresAt, m.ByRequest = &end, true }, bus.MemberGrant{}},
		"through another room":    {func(m *bus.MemberInfo) { m.Through = "oncall" }, bus.MemberGrant{}},
	} {
		m := bus.MemberInfo{Role: bus.Writer}
		x.edit(&m)
		if got, skipReason := grantAfterMove(m); got.Role != x.want.Role || got.ExpiresAt != x.want.ExpiresAt || (skipReason != "") != (x.want.Role == "") {
			t.Errorf("%s gets %+v (%s), want %+v", name, got, skipReason, x.want)
		}
	}
}

// Everyone with current or pending access to the old room is either moved or named in a warning.
func TestMoveNamesWhoStaysBehind(t *testing.T) {
	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, x := range map[string]struct {
		edit    func(m *bus.MemberInfo, v *roomMove)
		role    bus.RoomRole
		warning string
	}{
		"suspended, by an admin": {func(m *bus.MemberInfo, _ *roomMove) { m.UserStatus = bus.Suspended }, bus.Writer, ""},
		"expired, by an owner":   {func(m *bus.MemberInfo, v *roomMove) { m.Expired, v.caller.Role = true, bus.Member }, "", "they are expired"},
		"suspended, encrypted":   {func(m *bus.MemberInfo, v *roomMove) { m.UserStatus, v.to.Encrypted = bus.Suspended, true }, "", "they are suspended"},
		"invited":                {func(m *bus.MemberInfo, _ *roomMove) { m.Status = bus.Invited }, "", "they are invited"},
		"revoked":                {func(m *bus.MemberInfo, _ *roomMove) { m.UserStatus = bus.Revoked }, "", ""},
		"removed":                {func(m *bus.MemberInfo, _ *roomMove) { m.Status = bus.Removed }, "", ""},
		"with a temporary role":  {func(m *bus.MemberInfo, _ *roomMove) { m.ExpiresAt, m.Afterwards = &end, bus.Reader }, bus.Reader, "temporary role writer"},
		"there already":          {func(m *bus.MemberInfo, v *roomMove) { v.to.Members = []bus.MemberInfo{*m} }, "", ""},
		"there only for a time": {func(_ *bus.MemberInfo, v *roomMove) {
			v.to.Members = []bus.MemberInfo{{Role: bus.Writer, Status: bus.Present, ExpiresAt: &end}}
		}, bus.Writer, ""},
		"removed there": {func(_ *bus.MemberInfo, v *roomMove) {
			v.to.Members = []bus.MemberInfo{{Role: bus.Writer, Status: bus.Removed}}
		}, "", "or were removed"},
	} {
		m := bus.MemberInfo{Handle: "bob", Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active}
		move := roomMove{caller: bus.UserInfo{Role: bus.Admin}}
		x.edit(&m, &move)
		grant, warning := move.memberGrant(m, false)
		if grant.Role != x.role || !strings.Contains(warning, x.warning) || (x.warning == "" && warning != "") {
			t.Errorf("%s: role %q, warning %q; want %q, %q", name, grant.Role, warning, x.role, x.warning)
		}
	}
}

// A move names each way in which the new room is more open than the old one.
func TestMoveNamesWiderSettings(t *testing.T) {
	move := roomMove{
		from: bus.RoomDetail{RoomInfo: bus.RoomInfo{Encrypted: true, RestrictQueues: true, Description: "old"}},
		to:   bus.RoomDetail{RoomInfo: bus.RoomInfo{GrantTo: "all"}},
	}
	const want = "it is not encrypted; its readers can join any queue group (--restrict-queues); it lets the members of room all in (--grant-to)"
	if got := strings.Join(move.uncopiedSettings(), "; "); got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}

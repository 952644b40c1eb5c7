package accessplan

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// describePlan returns the steps, their commands for confirming and the notes of a file's plan, or its error.
func describePlan(t *testing.T, state State, file string) string {
	t.Helper()
	f, err := accessfile.Parse(strings.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	plan, err := makeTestPlan(f, state, Options{})
	if err != nil {
		return err.Error()
	}
	var lines []string
	for _, s := range plan.Steps {
		lines = append(lines, s.Description, s.ConfirmCommand)
	}
	return strings.Join(append(lines, plan.Notes...), "\n")
}

// A plan knows the limits of former members, also those of an earlier key, and gives nothing to a host that it cannot identify.
func TestPlanOfReturningMembers(t *testing.T) {
	newUser := func(h bus.Handle, status bus.Status, age time.Duration) bus.UserInfo {
		return bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: h, Role: bus.Member, Status: status, CreatedAt: testNow.Add(-age)}
	}
	member := func(u bus.UserInfo, status bus.MembershipStatus, role bus.RoomRole, patterns ...string) bus.MemberInfo {
		m := bus.MemberInfo{SignPub: u.SignPub, Handle: u.Handle, UserStatus: u.Status, Status: status, Role: role}
		if patterns != nil {
			m.Topics = &bus.TopicPermissions{Subscribe: patterns}
		}
		return m
	}
	firstBob := newUser("bob", bus.Revoked, 2*time.Hour)
	secondBob := newUser("bob", bus.Revoked, time.Hour)
	bob := newUser("bob", bus.Active, 0)
	oldHost, host := newUser("web-1", bus.Revoked, time.Hour), newUser("web-1", bus.Active, 0)
	host.Invite = "0123"
	ann, cat := newUser("ann", bus.Active, 0), newUser("cat", bus.Active, 0)
	byGroup := member(ann, bus.Present, bus.Writer)
	byGroup.ByGroup = true
	dan := newUser("dan", bus.Active, 0)
	raised := member(dan, bus.Present, bus.Owner)
	raised.ExpiresAt, raised.Afterwards = inDays(1), bus.Writer

	state := State{Now: testNow, Users: []bus.UserInfo{firstBob, secondBob, bob, oldHost, host, ann, cat, dan}}
	state.AddRoom(bus.RoomDetail{Room: "ops", Status: bus.RoomActive, Members: []bus.MemberInfo{
		member(secondBob, bus.Removed, bus.Writer, "db.>"), member(firstBob, bus.Removed, bus.Writer),
		member(oldHost, bus.Invited, bus.Owner), byGroup, member(cat, bus.Present, bus.Reader), raised,
	}})
	for entry, want := range map[string]string{
		"bob: writer":             "bob is limited in room ops (subscribe db.>), and stays so",
		"bob: writer, all topics": "make bob writer of room ops (all topics)",
		"bob: owner":              "write owner, all topics",
		"bob: writer\ntests: {bob: can subscribe ops web.x}": "fails",

		"web-1: reader": "write web-1: {key: KEY, machine: true} under users",
		"web-1: reader\nusers: {web-1: {key: " + host.SignPub.NKey() + "}}": "make web-1 reader of room ops",

		"ann: writer, subscribe db.>": "unibusctl room add ops ann --subscribe 'db.>'",
		"ann: reader":                 "outlasts the group",

		"cat: writer until 2090-01-01, subscribe db.>":             "make cat writer until 2090-01-01T00:00:00Z of room ops (subscribe db.>)",
		"cat: writer until 2090-01-01 then reader, subscribe db.>": "make cat reader of room ops (subscribe db.>)",

		"dan: reader until 2090-01-01": "make dan reader until 2090-01-01T00:00:00Z of room ops",
	} {
		if got := describePlan(t, state, "rooms:\n  ops:\n    members:\n      "+entry); !strings.Contains(got, want) {
			t.Errorf("%s:\n%s\nwant %q", entry, got, want)
		}
	}
}

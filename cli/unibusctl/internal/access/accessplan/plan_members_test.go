package accessplan

import (
	"context"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// The times in the entries of these tests.
var entryTimes = strings.NewReplacer("PAST", "2026-12-01T00:00:00Z", "SOON", "2027-01-01T00:00:00Z", "LATE", "2027-02-01T00:00:00Z")

// requestRecorder describes the membership requests that a plan's steps send.
type requestRecorder struct {
	admin.Admin
	admin.Accounts
	requests []string
}

func (r *requestRecorder) AdmitMember(_ context.Context, _ bus.RoomID, _ string, g bus.MemberGrant) (bus.Change, error) {
	text := accessfile.Membership{Role: g.Role, Until: g.ExpiresAt, Afterwards: g.Afterwards, Topics: g.Topics, AllTopics: g.AllTopics}.String()
	if g.Replace {
		text = "replace with " + text
	}
	r.requests = append(r.requests, text)
	return bus.Change{}, nil
}

func (r *requestRecorder) RemoveMember(context.Context, bus.RoomID, string) (bus.Change, error) {
	r.requests = append(r.requests, "remove")
	return bus.Change{}, nil
}

func (r *requestRecorder) SetSSO(context.Context, bus.SSOSettings) (bus.Change, error) {
	r.requests = append(r.requests, "change groups")
	return bus.Change{}, nil
}

// memberCase describes ann's membership in the room ops, her entry in a file, and the plan that must result.
type memberCase struct {
	has, entry      string       // in the syntax of a file; has is empty if she isn't a member
	group, newGroup bus.RoomRole // what her group gives, and what the file makes it give ("none": nothing)
	through         bus.RoomID
	isHost          bool // her reusable invite gives the role reader
	prunes          bool
	hasOlderNodes   bool

	requests string // separated by semicolons
	says     string // part of a note, a remark, the list of what is left alone, or the reason for a refusal
	isDenied bool
}

func (c memberCase) state(t *testing.T) *shop {
	s := newShop()
	s.user("ann")
	if c.hasOlderNodes {
		s.OlderNodes = []string{"n2"}
	}
	if c.group != "" {
		s.signIn("ann", fullRights)
		s.SSO.Groups[0].Rooms[0].Role = c.group
		s.room("ops").Members = s.room("ops").Members[:1]
	}
	if c.through != "" {
		s.member(c.through, "root", bus.Owner)
		s.room("ops").GrantTo = c.through
	}
	if c.isHost {
		s.user("ann").Invite = "aa"
		s.Invites = []bus.InviteInfo{{ID: "aa", Reusable: &bus.InviteReuse{}, Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Reader}}}}
	}
	if c.has == "" {
		return s
	}

	has, err := accessfile.ParseMembership(accessfile.Member(entryTimes.Replace(c.has)))
	if err != nil {
		t.Fatal(err)
	}
	m := s.member("ops", "ann", has.Role)
	m.ExpiresAt = has.Until
	m.Afterwards = has.Afterwards
	m.Topics = has.Topics
	m.Through = c.through
	m.ByRequest = c.through != ""
	m.ByGroup = c.group != ""
	return s
}

func (c memberCase) check(t *testing.T) {
	s := c.state(t)
	file := "users: {root: {role: admin}, ann: {key: " + s.user("ann").SignPub.NKey() + "}}\n" +
		"rooms: {ops: {grant_to: '" + string(c.through) + "', members: {root: owner, ann: '" + entryTimes.Replace(c.entry) + "'}}}\n"
	if c.newGroup != "" {
		rooms := strings.TrimSuffix("ops: "+string(c.newGroup), "ops: none")
		file += "sso: {issuer: '" + shopIssuer + "', client: c, groups: {dev: {" + rooms + "}}}"
	}

	cluster := new(requestRecorder)
	plan, err := s.plan(file, Options{Prune: c.prunes, MaxLosingAccess: 1, Accounts: cluster})
	if err == nil && plan.Obstacle != nil {
		err = plan.Obstacle
	}
	if (err != nil) != c.isDenied || (err != nil && !strings.Contains(err.Error(), c.says)) {
		t.Fatalf("got the error %v", err)
	}
	if err != nil {
		return
	}

	said := slices.Concat(plan.Notes, plan.LeftAlone)
	for _, step := range plan.Steps {
		said = append(said, step.Remarks...)
		if _, err := step.Do(t.Context(), cluster); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := strings.Join(cluster.requests, "; "), entryTimes.Replace(c.requests); got != want {
		t.Errorf("the plan sends %q, want %q", got, want)
	}
	if !strings.Contains(strings.Join(said, "\n"), entryTimes.Replace(c.says)) {
		t.Errorf("the plan says %q, want %q", said, c.says)
	}
}

// An entry describes all of a member's roles. The plan gets there without taking away anything that the entry gives.
func TestPlanMakesMembershipMatchEntry(t *testing.T) {
	const promoted = "writer until SOON then reader"
	for name, c := range map[string]memberCase{
		"unchanged":              {has: promoted, entry: promoted, prunes: true},
		"permanent role ends":    {has: "owner", entry: "reader until SOON", requests: "replace with reader until SOON"},
		"later role is dropped":  {has: promoted, entry: "writer until SOON", requests: "replace with writer until SOON"},
		"later role is lowered":  {has: "writer", entry: promoted, requests: "replace with " + promoted},
		"promotion is added":     {has: "reader", entry: promoted, requests: "writer until SOON"},
		"temporary topics":       {has: "writer", entry: "writer until SOON, publish a", requests: "replace with writer until SOON, publish a"},
		"same role after expiry": {has: "writer", entry: "writer until SOON then writer"},
		"higher role afterwards": {has: "writer", entry: "reader until SOON then writer", isDenied: true, says: "must be lower than reader"},

		"past date":              {has: "writer until LATE", entry: "writer until PAST", requests: "remove"},
		"past date, permanent":   {has: "owner", entry: "writer until PAST", requests: "remove"},
		"past date, no member":   {entry: "writer until PAST"},
		"past date of promotion": {has: promoted, entry: "writer until PAST then reader", requests: "reader"},

		"promotion is listed": {has: promoted, entry: "reader", says: "make ann reader of room ops"},
		"promotion is pruned": {
			has: promoted, entry: "reader", prunes: true, requests: "reader", says: "ends their time as writer until SOON, which may be an on-call shift",
		},
		"automatic approval stays":  {has: promoted, through: "oncall", entry: "reader", prunes: true, says: "as a member of room oncall"},
		"lower approval stays":      {has: "reader until SOON", through: "oncall", entry: "writer through oncall", prunes: true},
		"other role than described": {has: "owner", entry: "writer through oncall", prunes: true, requests: "remove"},
		"unlisted topics are noted": {has: "reader, subscribe a", entry: "reader", says: "stays so until the file says"},
		"unlisted topics stop prune": {
			has: "reader, subscribe a", entry: "reader", prunes: true, isDenied: true, says: "restricted to some topics of room ops (subscribe a)",
		},

		"host returns to its invite": {isHost: true, has: "reader", entry: "writer until SOON", requests: "writer until SOON"},
		"host after its promotion":   {isHost: true, has: "reader", entry: "writer until PAST"},
		"host's role is shortened":   {isHost: true, has: "reader", entry: "reader until SOON", requests: "replace with reader until SOON"},

		"older nodes cannot replace": {
			hasOlderNodes: true, has: "owner", entry: "reader until SOON", isDenied: true, says: "may still run an earlier release: n2",
		},
		"older nodes take two steps": {hasOlderNodes: true, has: "writer", entry: promoted, requests: "reader; writer until SOON"},
	} {
		t.Run(name, c.check)
	}
}

// A member stays with their single sign-on group if their entry agrees with it. Otherwise the entry takes over before
// the group changes.
func TestPlanOfGroupMemberWithEntry(t *testing.T) {
	const promoted = "writer until SOON then reader"
	for name, c := range map[string]memberCase{
		"same role":           {group: bus.Reader, has: "reader", entry: "reader", prunes: true},
		"same role for a day": {group: bus.Reader, has: "reader", entry: "reader until SOON", says: "can still make ann reader of room ops"},
		"promotion":           {group: bus.Reader, has: "reader", entry: "writer until SOON", requests: "writer until SOON"},
		"promotion is pruned": {group: bus.Reader, has: promoted, entry: "reader", prunes: true, requests: "reader, all topics"},
		"promotion is over":   {group: bus.Reader, has: promoted, entry: "writer until PAST", requests: "reader, all topics", says: "group makes them reader"},
		"lower role":          {group: bus.Owner, has: "owner", entry: "reader until SOON", requests: "replace with reader until SOON"},
		"temporary topics":    {group: bus.Reader, has: "reader", entry: "writer until SOON, publish a", isDenied: true, says: "cannot have other topics"},

		"group leaves, role stays": {group: bus.Writer, newGroup: "none", has: "writer", entry: "writer", requests: "replace with writer; change groups"},
		"group leaves, topics come": {
			group: bus.Writer, newGroup: "none", has: "writer", entry: "writer until SOON, publish a",
			requests: "replace with writer until SOON, publish a; change groups",
		},
		"group leaves after expiry": {group: bus.Writer, newGroup: "none", has: "writer", entry: "writer until PAST", requests: "change groups"},
		"group catches up":          {group: bus.Reader, newGroup: bus.Writer, has: "reader", entry: "writer", requests: "change groups"},
		"group overtakes":           {group: bus.Reader, newGroup: bus.Owner, has: "reader", entry: "reader", requests: "replace with reader; change groups"},
	} {
		t.Run(name, c.check)
	}
}

// The plan warns if a room that has a permanent owner is left without one.
func TestPlanWarnsAboutLastOwner(t *testing.T) {
	for members, wantWarning := range map[string]bool{
		"root: owner until PAST":             true,
		"root: owner until SOON":             true,
		"root: writer":                       true,
		"root: owner":                        false,
		"root: owner until SOON, ann: owner": false,
		"ann: writer until SOON then reader": false, // root isn't listed, and stays
	} {
		s := newShop()
		s.user("ann")
		plan, err := s.plan("rooms: {ops: {members: {"+entryTimes.Replace(members)+"}}}", Options{})
		if err != nil {
			t.Fatalf("%s: %v", members, err)
		}
		if got := strings.Contains(strings.Join(plan.Warnings, "\n"), "loses its last permanent owner (root)"); got != wantWarning {
			t.Errorf("%s: the warnings are %q", members, plan.Warnings)
		}
	}
}

package accessplan

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// shop is a cluster with the admin root and the room ops, to which tests add what they need.
type shop struct{ testCluster }

const (
	// tokenIDPadding makes a valid token ID of two digits. screen leaves it out.
	tokenIDPadding = "00000000000000"

	shopIssuer = "https://id.example.org"
	shopSSO    = "sso: {issuer: '" + shopIssuer + "', client: c, "
)

var (
	fullRights    = bus.AccountRights{Mode: bus.AccountFull}
	readingRights = bus.SubscribeOnlyRights()
)

func publishing(patterns ...string) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: patterns}}
}

func inDays(n int) *time.Time { return new(testNow.Add(time.Duration(n) * 24 * time.Hour)) }

func newShop() *shop {
	s := &shop{testCluster{Now: testNow, Caller: "root"}}
	s.Rooms = []bus.RoomDetail{{Room: "ops", Status: bus.RoomActive, RestrictQueues: true}}
	s.user("root").Role = bus.Admin
	s.member("ops", "root", bus.Owner)
	return s
}

// user returns a user, and adds them first if necessary. The pointer is valid until the next user is added.
func (s *shop) user(h bus.Handle) *bus.UserInfo {
	for i := range s.Users {
		if s.Users[i].Handle == h {
			return &s.Users[i]
		}
	}
	s.Users = append(s.Users, bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: h, Role: bus.Member, Status: bus.Active})
	return s.user(h)
}

func (s *shop) room(id bus.RoomID) *bus.RoomDetail {
	for i := range s.Rooms {
		if s.Rooms[i].Room == id {
			return &s.Rooms[i]
		}
	}
	s.Rooms = append(s.Rooms, bus.RoomDetail{Room: id, Status: bus.RoomActive, RestrictQueues: true})
	return s.room(id)
}

func (s *shop) member(id bus.RoomID, h bus.Handle, role bus.RoomRole) *bus.MemberInfo {
	r := s.room(id)
	r.Members = append(r.Members, bus.MemberInfo{SignPub: s.user(h).SignPub, Handle: h, Role: role, Status: bus.Present, UserStatus: bus.Active})
	return &r.Members[len(r.Members)-1]
}

// joinUnreadRoom makes h a reader of a new room, whose members apply doesn't read.
func (s *shop) joinUnreadRoom(id bus.RoomID, h bus.Handle, topics *bus.TopicPermissions) {
	member := bus.MemberInfo{SignPub: s.user(h).SignPub, Role: bus.Reader, Status: bus.Present, Topics: topics}
	s.unreadRooms = append(s.unreadRooms, bus.RoomDetail{Room: id, Status: bus.RoomActive, Members: []bus.MemberInfo{member}})
}

func (s *shop) grant(h bus.Handle, rights bus.AccountRights) *bus.GrantInfo {
	given := bus.AccountAccess{Account: "shop", AccountRights: rights}
	s.Grants = append(s.Grants, bus.GrantInfo{AccountAccess: given, Handle: h, NKey: s.user(h).SignPub.NKey(), GrantedBy: "direct"})
	return &s.Grants[len(s.Grants)-1]
}

// token gives h a login token for shop, created by the user by.
func (s *shop) token(id string, h, by bus.Handle) {
	s.Tokens = append(s.Tokens, bus.LoginTokenInfo{
		ID: tokenIDPadding + id, Handle: h, NKey: s.user(h).SignPub.NKey(), Account: "shop", CreatedBy: s.user(by).SignPub.NKey(),
	})
}

// signIn makes h a user who signed in an hour ago as a member of the group dev. That group may write in
// ops, and has these rights in shop.
func (s *shop) signIn(h bus.Handle, rights bus.AccountRights) *bus.GrantInfo {
	const week = 7 * 24 * 60 * 60
	s.SSO = bus.SSOSettings{Issuer: shopIssuer, Client: "c", Lasts: week, SignIn: week, Groups: []bus.SSOGroup{{
		Group: "dev", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}},
		Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: rights}},
	}}}
	at := testNow.Add(-time.Hour)
	u := s.user(h)
	u.Account = &bus.Account{Issuer: shopIssuer, Client: "c", Subject: string(h), Groups: []string{"dev"}, SignedInAt: at, SeenAt: at}
	u.ExpiresAt = new(u.Account.Expiry(s.SSO))
	s.member("ops", h, bus.Writer).ByGroup = true
	g := s.grant(h, rights)
	g.GrantedBy = bus.SSOActor
	return g
}

// plan plans a file of version 3, in which @HANDLE stands for a user's key.
func (s *shop) plan(text string, o Options) (Plan, error) {
	for _, u := range s.Users {
		text = strings.ReplaceAll(text, "@"+string(u.Handle), u.SignPub.NKey())
	}
	text = strings.ReplaceAll(text, "@new", record.RandomPublicKey().NKey())
	f, err := accessfile.Parse(strings.NewReader("version: 3\n" + strings.TrimPrefix(text, "version: 3\n")))
	if err != nil {
		return Plan{}, err
	}
	o.Preview = s.preview
	return makeTestPlan(f, s.State, o)
}

// screen returns what a terminal shows of a plan, and why it is not applied.
func (s *shop) screen(text string, o Options) string {
	p, err := s.plan(text, o)
	if err != nil {
		return strings.TrimPrefix(err.Error(), accessfile.NothingChanged)
	}
	var lines []string
	for _, step := range p.Steps {
		lines = append(lines, step.FullForm(step.DescribeEffects(false))...)
	}
	lines = append(lines, p.Notes...)
	for _, w := range p.Warnings {
		lines = append(lines, "WARNING: "+w)
	}
	if p.Obstacle != nil {
		lines = append(lines, "blocked: "+p.Obstacle.Error())
	}
	if p.Refusal != nil {
		lines = append(lines, "refused: "+strings.TrimPrefix(p.Refusal.Error(), accessfile.NothingChanged))
	}
	return strings.ReplaceAll(strings.Join(lines, "\n"), tokenIDPadding, "")
}

type screenCase struct {
	state func(*shop)
	file  string
	o     Options
	want  string // all of the screen, or with a leading ... a part of it
}

func checkScreens(t *testing.T, base func(*shop), cases map[string]screenCase) {
	t.Helper()
	for name, c := range cases {
		s := newShop()
		for _, setUp := range []func(*shop){base, c.state} {
			if setUp != nil {
				setUp(s)
			}
		}
		got := s.screen(c.file, c.o)
		if part, isPart := strings.CutPrefix(c.want, "..."); (isPart && !strings.Contains(got, part)) || (!isPart && got != c.want) {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, c.want)
		}
	}
}

var pruneAll = Options{Prune: true, MaxLosingAccess: 100}

// A plan names each secret that ends for good, and none that stays.
func TestPlanNamesWhatEnds(t *testing.T) {
	const (
		endsFirst  = "\n    ends for good: token 01 of m, for account shop"
		endsSecond = "\n    ends for good: token 02 of m, for account shop"
	)
	base := func(s *shop) {
		s.user("m").Machine = true
		s.member("ops", "m", bus.Reader)
		s.grant("m", fullRights)
		s.token("01", "m", "root")
		s.token("02", "m", "m")
	}
	leaver := func(s *shop) {
		s.user("ann").Role = bus.Admin
		s.member("ops", "ann", bus.Owner)
		s.Tokens = s.Tokens[:1] // with the key of m, ann would know the token that m has created too
		s.token("03", "m", "ann")
		s.addedBy = map[bus.Handle]bus.Handle{"m": "ann"}
		ann := s.user("ann").SignPub.NKey()
		s.Invites = []bus.InviteInfo{{ID: "aa", Status: bus.InviteOpen, ExpiresAt: *inDays(1), CreatedBy: ann}}
		s.Hooks = []bus.HookInfo{{Room: "ops", Name: "wall", Reads: true, Secrets: []bus.HookSecretInfo{{SeenBy: ann}}}}
	}
	checkScreens(t, base, map[string]screenCase{
		"no machine":     {file: "users: {m: {}}", want: "- mark m as a person  [cannot be undone]" + endsFirst},
		"only their own": {file: "users: {m: {}}", state: func(s *shop) { s.Tokens = s.Tokens[1:] }, want: "+ mark m as a person"},
		"suspended": {
			file: "users: {m: {machine: true, status: suspended}}", o: Options{MaxLosingAccess: 1},
			want: "- suspend m  [cannot be undone]" + endsFirst + endsSecond,
		},
		"an expiry": {
			file: "users: {m: {machine: true, expires: 2027-01-01T00:00Z}}", want: "...\n    ends for good at the expiry: token 01 of m",
		},
		"each token once": {
			file: "users: {m: {}}\naccounts: {shop: {users: {m: {access: full, expires: 2020-01-01}}}}",
			want: "- mark m as a person  [cannot be undone]" + endsFirst + "\n- revoke account shop of m  [cannot be undone]" + endsSecond,
		},
		"a narrower grant ends none": {
			file: "accounts: {shop: {users: {m: subscribe-only}}}",
			want: "~ change the grant of m for account shop  [narrows access]\n    - full\n    + subscribe-only",
		},
		"an admin leaves": {
			state: leaver, file: "users: {ann: {}}",
			want: "- make ann a member  [cannot be undone]\n    ends for good: invite aa\n" +
				"    ann has seen it, and it stays valid: the credential of m\n" +
				"    ann has seen it, and it stays valid: token 03 of m, for account shop",
		},
		"a reader is limited": {
			state: leaver, file: "rooms: {ops: {members: {ann: 'reader, subscribe a'}}}",
			want: "~ make ann reader of room ops (subscribe a)  [narrows access]  [cannot be undone]\n" +
				"    - owner\n    - all topics\n    + reader\n    + subscribe a\n    ends for good: hook wall of room ops",
		},
		"a room that depends on another": {
			state: func(s *shop) {
				through := s.member("db", "m", bus.Writer)
				through.Through, through.ExpiresAt = "ops", inDays(1)
			},
			file: "users: {root: {role: admin}, m: {machine: true}}\nrooms: {ops: {members: {root: owner}}}", o: pruneAll,
			want: "...- remove m from room ops\n    m loses room db: writer through ops until 2026-12-23T20:00:00Z",
		},
	})
}

// A changed grant shows the patterns that are added and removed. A different order of patterns never counts as a change.
func TestPlanComparesPatterns(t *testing.T) {
	base := func(s *shop) {
		s.signIn("ann", publishing("a", "b"))
		s.grant("m", publishing("a", "b"))
		s.member("ops", "m", bus.Reader).Topics = &bus.TopicPermissions{Subscribe: []string{"a", "b"}}
	}
	const groups = shopSSO + "groups: {dev: {ops: writer}}}\n"
	const staysOpen = "only publishing is restricted, so the user can still subscribe to every subject, including other clients' " +
		`replies. If you intend that, add subscribe: {allow: [">"]}`
	checkScreens(t, base, map[string]screenCase{
		"one for another": {
			file: "accounts: {shop: {users: {m: {publish: {allow: [c, a]}}}}}",
			want: "~ change the grant of m for account shop  [widens access]  [narrows access]\n    - allow publish b\n    + allow publish c" +
				"\nWARNING: account shop, user m: " + staysOpen,
		},
		"reordered for a user":   {file: "accounts: {shop: {users: {m: {publish: {allow: [b, a]}}}}}"},
		"reordered for a group":  {file: groups + "accounts: {shop: {groups: {dev: {publish: {allow: [b, a]}}}}}"},
		"reordered for a member": {file: "rooms: {ops: {members: {m: 'reader, subscribe b a'}}}"},
		"fewer for a group": {
			file: groups + "accounts: {shop: {groups: {dev: {publish: {allow: [a]}}}}}",
			want: "~ update the single sign-on settings  [narrows access]\n" +
				"    group dev in account shop: - allow publish b\n    ann in account shop: - allow publish b" +
				"\nWARNING: account shop, group dev: " + staysOpen,
		},
	})
}

// A change of the groups names what each person gets and loses. What an admin has given such a person by
// hand is neither exported nor pruned.
func TestPlanOfSSOUsers(t *testing.T) {
	base := func(s *shop) {
		s.signIn("ann", fullRights)
		s.token("01", "ann", "ann")
	}
	const (
		groups = shopSSO + "groups: {dev: {ops: writer}}}\n"
		ends   = "\n    ends for good: token 01 of ann, for account shop"
		chosen = "...ann uses single sign-on, where anybody can choose an unused username, and the file has no key"
	)
	checkScreens(t, base, map[string]screenCase{
		"the group loses all": {
			file: shopSSO + "groups: {dev: {}}}\naccounts: {shop: {}}",
			want: "~ update the single sign-on settings  [narrows access]  [cannot be undone]\n" +
				"    group dev loses room ops: writer\n    group dev loses account shop: full\n" +
				"    ann loses room ops: writer\n    ann loses account shop: full\n    ann is left without any room or account" + ends +
				"\nWARNING: 1 of 2 people would be left without any room or account: ann",
		},
		"a shorter sign-in": {
			file: shopSSO + "sign_in: 1m, groups: {dev: {ops: writer}}}\naccounts: {shop: {groups: {dev: full}}}",
			want: "~ update the single sign-on settings  [narrows access]  [cannot be undone]\n    the access of ann ends at once" + ends,
		},
		"an own grant is spared": {
			state: func(s *shop) { s.Grants[0].GrantedBy = "direct" }, o: pruneAll,
			file: groups + "users: {root: {role: admin}}\naccounts: {shop: {groups: {dev: full}}}",
			want: "--prune spares the grants that admins have given to these users of single sign-on: ann (shop); " +
				"to end one: unibusctl account grant ACCOUNT USER --follow-groups",
		},
		"limits keep the group": {
			file: "accounts: {shop: {users: {ann: subscribe-only}}}",
			want: "...~ change the grant of ann for account shop  [narrows access]\n    - full\n    + subscribe-only",
		},
		"limits as they are": {
			state: func(s *shop) { s.Grants[0].Limited, s.Grants[0].AccountRights = true, readingRights },
			file:  "accounts: {shop: {users: {ann: subscribe-only}}}",
		},
		"a grant of her own": {
			file: "accounts: {shop: {users: {ann: full}}}",
			want: "~ change the grant of ann for account shop  [widens access]\n    - through a group",
		},
		"no expiry is none to remove": {file: "users: {ann: {key: @ann, expires: never}}"},

		"a chosen handle gets no account": {file: "users: {ann: {}}\naccounts: {ci: {users: {ann: full}}}", want: chosen},
		"nor a room":                      {file: "users: {ann: {}}\nrooms: {ops: {members: {ann: owner}}}", want: chosen},
		"nor a new room":                  {file: "users: {ann: {}}\nrooms: {lab: {members: {ann: owner}}}", want: chosen},
		"with its key it does": {
			file: "users: {ann: {key: @ann}}\naccounts: {ci: {users: {ann: full}}}", want: "+ grant account ci to ann: full  [widens access]",
		},
		"and after an invite for it": {
			state: func(s *shop) {
				s.Invites = []bus.InviteInfo{{Handle: "ann", Status: bus.InviteUsed, UsedBy: new(s.user("ann").SignPub)}}
			},
			file: "users: {ann: {}}\naccounts: {ci: {users: {ann: full}}}", want: "+ grant account ci to ann: full  [widens access]",
		},
		"a new key does not hide the choice": {
			state: func(s *shop) {
				s.user("eve")
				old := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "eve", Role: bus.Member, Status: bus.Revoked}
				s.Users = append(s.Users, old)
				s.Invites = []bus.InviteInfo{{Status: bus.InviteUsed, UsedBy: &old.SignPub}}
			},
			file: "users: {eve: {}}\naccounts: {ci: {users: {eve: full}}}", want: "...eve chose this username",
		},
	})
}

// An export followed by --prune changes nothing, whatever admins have done by hand.
func TestExportThenPruneChangesNothing(t *testing.T) {
	s := newShop()
	own := s.signIn("ann", readingRights)
	own.GrantedBy, own.AccountRights = "direct", fullRights
	limited := s.signIn("bob", readingRights)
	limited.Limited, limited.MaxConnections = true, 2
	raised := s.grant("m", fullRights)
	raised.ExpiresAt, raised.Afterwards = inDays(1), &bus.NextGrant{AccountRights: readingRights, MaxConnections: 3}
	s.Invites = []bus.InviteInfo{{Handle: "pat", Status: bus.InviteOpen, ExpiresAt: *inDays(1), Dead: "its admin has left"}}
	text, err := Export(s.State).Bytes()
	if err != nil || !strings.Contains(string(text), "then: {access: subscribe-only, max_connections: 3}") {
		t.Fatalf("%v\n%s", err, text)
	}
	wantNoSteps := func(when string) {
		if p, err := s.plan(string(text), Options{Prune: true, Strict: true}); err != nil || p.Refusal != nil || len(p.Steps) > 0 {
			t.Errorf("%s: %s\n%s", when, s.screen(string(text), Options{Prune: true, Strict: true}), text)
		}
	}
	wantNoSteps("at once")
	s.Now = *inDays(2)
	s.Grants = s.Grants[:2]
	s.grant("m", readingRights).MaxConnections = 3
	wantNoSteps("after the expiry")
}

// The command that confirms a narrower grant repeats its restrictions and expiry.
func TestConfirmCommandRepeatsTheGrant(t *testing.T) {
	for entry, flags := range map[string]string{
		"{access: subscribe-only}":                             "--subscribe-only",
		"{access: subscribe-only, expires: 2090-01-01T00:00Z}": "--subscribe-only --expires 2090-01-01T00:00:00Z",
		"{publish: {deny: [orders.new]}}":                      "--full --deny-publish orders.new",
	} {
		s := newShop()
		s.grant("m", fullRights)
		plan, err := s.plan("accounts: {shop: {users: {m: "+entry+"}}}", Options{})
		if err != nil || len(plan.Steps) != 1 {
			t.Fatalf("%s: got %d steps: %v", entry, len(plan.Steps), err)
		}
		if got, want := plan.Steps[0].ConfirmCommand, "unibusctl account grant shop m "+flags; got != want {
			t.Errorf("%s: got %q, want %q", entry, got, want)
		}
	}
}

func TestPlanOfLaterGrants(t *testing.T) {
	entry := func(fields string) string { return "accounts: {shop: {users: {m: {" + fields + "}}}}" }
	const raised = "access: full, expires: 2027-01-01T00:00Z, then: {access: subscribe-only}"
	checkScreens(t, func(s *shop) { s.grant("m", readingRights) }, map[string]screenCase{
		"an exception": {file: entry(raised), want: "...    + full\n    + until 2027-01-01T00:00:00Z"},
		"no expiry":    {file: entry("access: full, then: {access: subscribe-only}"), want: "...`then` requires `expires`"},
		"nothing less": {file: entry("access: subscribe-only, expires: 2027-01-01, then: {access: full}"), want: "...the `then` grant must drop at least one"},
		"no rights":    {file: entry("access: full, expires: 2027-01-01, then: {}"), want: "...then: the entry needs access"},
		"of a group":   {file: shopSSO + "groups: {dev: {}}}\naccounts: {shop: {groups: {dev: {access: full, then: {access: full}}}}}", want: "...cannot have an expiry"},
	})
}

// The limit of --prune counts whoever loses their last grant. A user who keeps a room or a grant does not count.
func TestLimitOfLossesCountsAccounts(t *testing.T) {
	base := func(s *shop) {
		for _, h := range []bus.Handle{"a", "b"} {
			s.grant(h, fullRights)
		}
	}
	const (
		users = "users: {root: {role: admin}, a: {}, b: {}}\n"
		cut   = users + "accounts: {shop: }"
	)
	inRoom := func(s *shop) {
		s.Grants = nil
		s.member("ops", "a", bus.Reader)
	}
	prune := Options{Prune: true}
	checkScreens(t, base, map[string]screenCase{
		"a file that is cut off": {file: cut, o: prune, want: "2 of 3 people would lose all their access, now or within a day (a, b): --prune=2 allows it"},
		"allowed":                {file: cut, o: Options{Prune: true, MaxLosingAccess: 2}, want: "...- revoke account shop of b\n    b is left without any room"},
		"with rooms": {
			state: func(s *shop) {
				s.member("ops", "a", bus.Reader)
				s.joinUnreadRoom("unread", "b", nil)
			},
			file: cut, o: prune, want: "- revoke account shop of a\n- revoke account shop of b",
		},
		"moved to another account": {
			file: users + "accounts: {shop: {users: {b: full}}, ci: {users: {a: full}}}", o: prune,
			want: "- revoke account shop of a\n+ grant account ci to a: full  [widens access]",
		},
		"a grant that ends tonight": {
			file: users + "accounts: {shop: {users: {b: full, a: {access: full, expires: 2026-12-22T23:00Z}}}}", o: prune, want: "...1 of 3 people would lose",
		},
		"unless another follows": {
			file: users + "accounts: {shop: {users: {b: full, a: {access: full, expires: 2026-12-22T23:00Z, then: {access: subscribe-only}}}}}",
			o:    prune, want: "...~ change the grant of a for account shop",
		},
		"a last room": {
			state: inRoom, file: users + "rooms: {ops: {members: {root: owner}}}", o: prune,
			want: "...WARNING: 1 of 3 people would be left without any room or account: a",
		},
		"a last room, strictly": {
			state: inRoom, file: users + "rooms: {ops: {members: {root: owner}}}", o: Options{Prune: true, Strict: true}, want: "...1 of 3 people would lose",
		},
	})
}

// A file without the entry of an account gets a warning under --prune, and a refusal under --strict.
func TestUnnamedAccountsAreReported(t *testing.T) {
	const file = "users: {root: {role: admin}, m: {}}\nrooms: {ops: {members: {root: owner}}}\n"
	strict := Options{Strict: true}
	withGroup := func(s *shop) {
		s.Grants = nil
		s.signIn("ann", fullRights)
	}
	checkScreens(t, func(s *shop) { s.grant("m", fullRights) }, map[string]screenCase{
		"plain":          {file: file},
		"pruned":         {file: file, o: pruneAll, want: "...WARNING: account shop is not in the file, so these keep it: m. To end that, write shop: {}"},
		"strict":         {file: file, o: strict, want: "refused: the cluster has entries that are missing from the file: account shop"},
		"strict, whole":  {file: file + "accounts: {shop: {users: {m: full}}}", o: strict},
		"strict, a room": {file: "accounts: {shop: {}}", o: strict, want: "...missing from the file: room ops"},
		"strict, sso":    {file: file, state: withGroup, o: strict, want: "...missing from the file: single sign-on"},
		"of a group":     {file: file + shopSSO + "groups: {dev: {ops: writer}}}", state: withGroup, o: pruneAll, want: "...these keep it: group dev."},
	})
}

// A plan finds each step that the cluster would refuse to a temporary admin, and none that it would allow.
func TestPlanChecksTheCaller(t *testing.T) {
	const soon, late = "2026-12-25T00:00Z", "2027-06-01T00:00Z"
	base := func(s *shop) {
		s.Caller = "temp"
		temp := s.user("temp")
		temp.Role, temp.ExpiresAt = bus.Admin, inDays(10)
		s.user("guest").ExpiresAt = inDays(5)
		s.user("off").Status = bus.Suspended
		s.grant("m", fullRights)
		s.member("ops", "m", bus.Writer)
		s.member("ops", "temp", bus.Writer)
		s.room("log").Durable = true
	}
	for file, isAllowed := range map[string]bool{
		"accounts: {ci: {users: {m: full}}}":                                                 false,
		"accounts: {ci: {users: {m: {access: full, expires: " + soon + "}}}}":                true,
		"accounts: {ci: {users: {guest: full}}}":                                             true,
		"accounts: {shop: {users: {m: subscribe-only}}}":                                     true,
		"rooms: {ops: {members: {m: owner}}}":                                                false,
		"rooms: {ops: {members: {m: owner until " + soon + " then writer}}}":                 true,
		"rooms: {ops: {members: {m: reader, guest: owner}}}":                                 true,
		"rooms: {ops: {grant_to: log}}":                                                      false,
		"rooms: {lab: {members: {m: owner}}}":                                                true,
		"rooms: {log: {durable: true, hooks: {a: {}, b: {expires: " + soon + "}}}}":          true,
		"rooms: {log: {durable: true, hooks: {a: {expires: " + late + "}}}}":                 false,
		"users: {zoe: {key: @new}}\nrooms: {ops: {members: {zoe: writer}}}":                  true,
		"users: {zoe: {key: @new, expires: never}}":                                          false,
		"users: {zoe: {key: @new, role: admin}}":                                             false,
		"users: {zoe: {}, yan: {expires: " + soon + "}}":                                     true,
		"users: {zoe: {expires: never}}":                                                     false,
		"users: {zoe: {expires_after: 5d}}":                                                  false,
		"users: {zoe: {role: admin}}":                                                        false,
		"users: {guest: {expires: " + late + "}}":                                            false,
		"users: {off: {status: active}}":                                                     false,
		"users: {m: {key: @m, role: auditor}}":                                               false,
		"users: {m: {key: @m, role: admin, expires: " + soon + "}}":                          true,
		"invites: [{handles: web-*, uses: 2, rooms: {ops: reader}}]":                         true,
		"invites: [{handles: web-*, uses: 2, rooms: {ops: reader}, expires: " + late + "}]":  false,
		shopSSO + "groups: {dev: {}}}":                                                       false,
		"users: {temp: {expires: " + soon + "}}\nrooms: {ops: {members: {guest: reader}}}\n": true,
	} {
		s := newShop()
		base(s)
		if p, err := s.plan(file, Options{}); err != nil || len(p.Steps) == 0 || (p.Obstacle == nil) != isAllowed {
			t.Errorf("%s: allowed: want %t\n%s", file, isAllowed, s.screen(file, Options{}))
		}
		s.user("temp").ExpiresAt = nil
		if p, err := s.plan(file, Options{}); err != nil || p.Obstacle != nil {
			t.Errorf("%s, without an expiry:\n%s", file, s.screen(file, Options{}))
		}
	}
	auditor := func(s *shop) { s.user("temp").Role = bus.Auditor }
	checkScreens(t, base, map[string]screenCase{
		"an auditor":                 {state: auditor, file: "rooms: {lab: {members: {temp: owner}}}", want: "...blocked: only an admin may apply a file"},
		"an auditor without changes": {state: auditor, file: "accounts: {shop: {users: {m: full}}}"},
		"the role goes last":         {file: "users: {temp: {expires: " + soon + "}}", want: "- set the expiry of temp to 2026-12-25T00:00:00Z\n- make temp a member"},
		"two last steps":             {file: "users: {temp: {status: suspended}}", o: Options{MaxLosingAccess: 1}, want: "...suspend temp (an earlier step ends your own"},
		"the expiry is passed on":    {file: "users: {zoe: {key: @new}}", want: "...this access ends with your own, at 2027-01-01T20:00:00Z"},
	})
}

func TestPlanForeseesReplacedInvites(t *testing.T) {
	for users, isAllowed := range map[string]bool{
		"old: {role: member}, zoe: {expires: never}":           false,
		"old: {role: member}, zoe: {}":                         true, // the new invite gets the caller's expiry
		"old: {role: member}":                                  true,
		"old: {role: admin}, zoe: {expires: never}, yan: {}":   true,
		"old: {role: member}, zoe: {expires: never}, temp: {}": true, // the caller resigns, and replaces nothing
	} {
		s := newShop()
		s.Caller = "temp"
		temp := s.user("temp")
		temp.Role, temp.ExpiresAt = bus.Admin, inDays(10)
		s.user("old").Role = bus.Admin
		s.Invites = []bus.InviteInfo{{
			ID: "1", Handle: "zoe", Role: bus.Member, Status: bus.InviteOpen, ExpiresAt: *inDays(1), CreatedBy: s.user("old").SignPub.NKey(),
		}}
		file := "users: {" + users + "}"
		if p, err := s.plan(file, Options{}); err != nil || len(p.Steps) == 0 || (p.Obstacle == nil) != isAllowed {
			t.Errorf("%s: allowed: want %t\n%s", file, isAllowed, s.screen(file, Options{}))
		}
		s.Caller = "root"
		if p, err := s.plan(file, Options{}); err != nil || p.Obstacle != nil {
			t.Errorf("%s, without an expiry:\n%s", file, s.screen(file, Options{}))
		}
		isReplaced := strings.HasPrefix(users, "old: {role: member}, zoe")
		if screen := s.screen(file, Options{}); strings.Contains(screen, "replaces the invite of zoe") != isReplaced {
			t.Errorf("%s: announces a new invite: want %t\n%s", file, isReplaced, screen)
		}
	}
}

func TestPlanChecksDefaultAccounts(t *testing.T) {
	file := func(account string) string {
		return "users: {m: {default_account: " + account + "}}\naccounts: {shop: {users: {m: full}}}"
	}
	checkScreens(t, func(s *shop) { s.user("m") }, map[string]screenCase{
		"right":         {file: file("shop"), want: "+ grant account shop to m: full, as their default  [widens access]"},
		"no name":       {file: file("SHOP"), want: "...default_account of m: "},
		"of a newcomer": {file: "users: {zoe: {default_account: SHOP}}", want: "...default_account of zoe: "},
		"misspelt":      {file: file("shpo"), want: "...did you mean shop?"},
		"in a room that the file lacks": {
			file: file("shop"), state: func(s *shop) { s.joinUnreadRoom("db", "m", nil) }, want: "...m is in room db",
		},
	})
}

// A file renames nothing. The plan says that a queue under another name would run its finished jobs again, and for a
// renamed user it names the command that renames.
func TestRenamesAreExplained(t *testing.T) {
	base := func(s *shop) {
		s.user("bob")
		s.room("jobs").Durable = true
		s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{"jobs": {{Name: "mail", QueueSettings: bus.DefaultQueueSettings("mail"), Deliveries: 5}}}
	}
	queues := func(entries string) string {
		return "rooms: {jobs: {durable: true, retention: {jobs: true}, queues: {" + entries + "}}}"
	}
	for entries, isBlocked := range map[string]bool{
		"post: {topics: [mail.*]}":              true,
		"post: {topics: [mail.*], from: start}": false,
		"post: {topics: [mail.*], from: now}":   false,
		"post: {topics: [mail.*]}, mail: {}":    false,
		"post: {}":                              false,
	} {
		s := newShop()
		base(s)
		if p, err := s.plan(queues(entries), Options{}); err != nil || (p.Obstacle != nil) != isBlocked {
			t.Errorf("%s:\n%s", entries, s.screen(queues(entries), Options{}))
		}
		s.Queues["jobs"][0].Deliveries = 0
		if p, err := s.plan(queues(entries), Options{}); err != nil || p.Obstacle != nil {
			t.Errorf("%s, without finished jobs:\n%s", entries, s.screen(queues(entries), Options{}))
		}
	}
	checkScreens(t, base, map[string]screenCase{
		"a queue": {file: queues("post: {topics: [mail], from: start}"), want: "...jobs that queue mail has finished run again, if the room still stores them: up to 5"},
		"a user":  {file: "users: {robert: {key: @bob}}", want: "...first run: unibusctl user set bob --handle robert"},
		"no rename": {
			file: "users: {bob: {}, robert: {key: @bob}}", want: "the key given for robert already belongs to bob (active)",
		},
	})
}

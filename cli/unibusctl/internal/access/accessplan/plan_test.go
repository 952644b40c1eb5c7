package accessplan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

var testNow = time.Date(2026, 12, 22, 20, 0, 0, 0, time.UTC)

// testState returns a small cluster: ann and root are admins, ops has bob as a writer and eve as a temporary member,
// vault is encrypted, and old is archived.
func testState(t *testing.T) (State, map[string]string) {
	t.Helper()
	keys := map[string]string{}
	key := func(name string) bus.UserKey {
		pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
		if err != nil {
			t.Fatal(err)
		}
		keys[name], _ = pair.PublicKey()
		k, err := bus.ParseUserKey(keys[name])
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	s := State{Now: testNow, Caller: "root"}
	for _, name := range []string{"ann", "bob", "carl", "eve", "gone", "root"} {
		u := bus.UserInfo{SignPub: key(name), Handle: bus.Handle(name), Role: bus.Member, Status: bus.Active}
		if name == "ann" || name == "root" {
			u.Role = bus.Admin
		}
		if name == "gone" {
			u.Status = bus.Revoked
		}
		s.Users = append(s.Users, u)
	}
	for n := range 30 { // a tenth of the people is more than one
		name := "crowd-" + string(rune('a'+n%26)) + strings.Repeat("x", n/26)
		s.Users = append(s.Users, bus.UserInfo{SignPub: key(name), Handle: bus.Handle(name), Role: bus.Member, Status: bus.Active})
	}
	key("new")
	s.FormerNames = []bus.FormerName{{Handle: "idina", Now: "ann"}}
	end := testNow.Add(8 * time.Hour)
	member := func(h bus.Handle, r bus.RoomRole) bus.MemberInfo {
		return bus.MemberInfo{Handle: h, Role: r, Status: bus.Present, UserStatus: bus.Active}
	}
	eve := member("eve", bus.Writer)
	eve.ExpiresAt = &end
	s.Rooms = []bus.RoomDetail{
		{Room: "ops", Status: bus.RoomActive, Durable: true, Members: []bus.MemberInfo{member("ann", bus.Owner), member("bob", bus.Writer), eve}},
		{Room: "vault", Status: bus.RoomActive, Encrypted: true, Members: []bus.MemberInfo{member("ann", bus.Owner)}},
		{Room: "plain", Status: bus.RoomActive, Members: []bus.MemberInfo{member("ann", bus.Owner)}},
		{Room: "old", Status: bus.RoomArchived},
		{Room: "alerts", Status: bus.RoomActive, Durable: true},
	}
	s.Hooks = []bus.HookInfo{{Room: "alerts", Name: "backup", Topic: "backup", ExpiresAt: &end}}
	pat := bus.InviteInfo{
		Handle: "pat", Status: bus.InviteOpen, Role: bus.Member, ExpiresAt: end,
		Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Reader}},
	}
	eves, err := bus.ParseUserKey(keys["eve"])
	if err != nil {
		t.Fatal(err)
	}
	s.Invites = []bus.InviteInfo{pat, pat, {Status: bus.InviteUsed, UsedBy: &eves}} // eve has chosen her name
	return s, keys
}

// A file gives these steps in this order, or is refused as a whole.
func TestPlan(t *testing.T) {
	s, keys := testState(t)
	withdrawn := []string{"-withdraw the invite of pat", "-withdraw the invite of pat"} // both
	for name, c := range map[string]struct {
		file  string
		o     Options
		steps []string // with a minus: takes access away
		notes string   // in one of them
		wrong string   // in the error
	}{
		"as it is": {file: "users: {ann: {role: admin}, bob: {}, pat: {}}\nrooms: {ops: {durable: true, members: {ann: owner, bob: writer, pat: reader}}}"},
		"takes come first": {
			file: "users: {new: {key: @new}, bob: {status: revoked}, ann: {}}\nrooms: {ops: {durable: true, members: {new: reader, ann: reader, bob: writer}}}",
			steps: []string{
				"-make ann a member", "-revoke bob", "-make ann reader of room ops", "add user new as member",
				"make new reader of room ops",
			},
		},
		"by invite": {
			file:  "users: {zoe: {expires: 2027-01-22}}\nrooms: {ops: {durable: true, members: {zoe: writer}}, lab: {members: {zoe: owner}}}",
			steps: []string{"invite zoe as member until 2027-01-22T00:00:00Z"}, notes: "room lab waits",
		},
		"an invited admin":        {file: "users: {pat: {role: admin}}", steps: append(slices.Clip(withdrawn), "invite pat as admin")},
		"an invited writer":       {file: "users: {pat: {}}\nrooms: {ops: {durable: true, members: {pat: writer}}}", steps: append(slices.Clip(withdrawn), "invite pat as member")},
		"invited for a time":      {file: "users: {pat: {expires: 2027-01-22}}", steps: append(slices.Clip(withdrawn), "invite pat as member until 2027-01-22T00:00:00Z")},
		"invited, now by key":     {file: "users: {pat: {key: @new}}", steps: append(slices.Clip(withdrawn), "add user pat as member")},
		"invited no more":         {file: "users: {pat: {status: revoked}}", steps: withdrawn},
		"invited too early":       {file: "users: {pat: {status: suspended}, zoe: {status: suspended}}\nrooms: {ops: {durable: true, members: {pat: reader}}}\ntests: {pat: cannot subscribe ops}", steps: withdrawn},
		"a new room":              {file: "rooms: {lab: {description: x, members: {bob: owner, carl: reader}}}", steps: []string{"create room lab, owned by bob", "make carl reader of room lab"}},
		"an encrypted room":       {file: "rooms: {vault: {encrypted: true, members: {bob: reader}}}", steps: []string{"make bob reader of room vault"}, notes: "an owner of room vault (ann) gives bob its key: unibusctl room rekey vault --admit bob"},
		"a shift":                 {file: "rooms: {ops: {durable: true, members: {carl: writer until 2026-12-23T06:00Z}}}", steps: []string{"make carl writer until 2026-12-23T06:00:00Z of room ops"}},
		"that is there":           {file: "rooms: {ops: {durable: true, members: {eve: writer until 2026-12-23T04:00Z}}}"},
		"that is over":            {file: "rooms: {ops: {durable: true, members: {carl: writer until 2026-12-22}}}"},
		"a longer one":            {file: "rooms: {ops: {durable: true, members: {eve: writer until 2026-12-24}}}", steps: []string{"make eve writer until 2026-12-24T00:00:00Z of room ops"}},
		"of who has it":           {file: "rooms: {ops: {durable: true, members: {bob: reader until 2026-12-24}}}", steps: []string{"-make bob reader until 2026-12-24T00:00:00Z of room ops"}},
		"and then":                {file: "rooms: {ops: {durable: true, members: {carl: owner until 2026-12-24 then reader}}}", steps: []string{"make carl reader of room ops", "make carl owner until 2026-12-24T00:00:00Z of room ops"}},
		"prune":                   {file: "users: {ann: {role: admin}, root: {role: admin}, bob: {}, carl: {}}\nrooms: {alerts: {durable: true}, ops: {durable: true, members: {ann: owner}}}", o: Options{Prune: true, MaxLosingAccess: 31}, steps: nil},
		"half of the team":        {file: "users: {root: {role: admin}}", o: Options{Prune: true}, wrong: "--prune=34 allows it"},
		"a number too low":        {file: "users: {root: {role: admin}}", o: Options{Prune: true, MaxLosingAccess: 33}, wrong: "--prune=34 allows it"},
		"oneself":                 {file: "users: {root: {status: suspended}}", wrong: "--prune=1 allows it, and also suspends"},
		"oneself, meant":          {file: "users: {root: {status: revoked}, bob: {status: suspended}}", o: Options{MaxLosingAccess: 2}, steps: []string{"-suspend bob", "-revoke root"}},
		"the last admin":          {file: "users: {root: {}, ann: {}}", o: Options{MaxLosingAccess: 9}, wrong: "no admin would be left"},
		"another admin":           {file: "users: {root: {}, ann: {}, bob: {key: @bob, role: admin}}", steps: []string{"make bob an admin", "-make ann a member", "-make root a member"}},
		"all by tomorrow":         {file: "users: {ann: {role: admin, expires: 2026-12-23}, bob: {expires: 2026-12-23}, carl: {expires: 2026-12-23}, eve: {expires: 2026-12-23}}", wrong: "--prune=4 allows it, and also suspends"},
		"all by next week":        {file: "users: {bob: {expires: 2026-12-30}, carl: {expires: 2026-12-30}, eve: {expires: 2026-12-30}, ann: {role: admin, expires: 2026-12-30}}", notes: "a date ends access as that day begins, in UTC: for access through 2026-12-30, write the next day", steps: []string{"-set the expiry of ann to 2026-12-30T00:00:00Z", "-set the expiry of bob to 2026-12-30T00:00:00Z", "-set the expiry of carl to 2026-12-30T00:00:00Z", "-set the expiry of eve to 2026-12-30T00:00:00Z"}},
		"over before it is":       {file: "users: {zoe: {expires: 2026-12-01}, yan: {key: @new, expires: 2026-12-01T06:00Z}, bob: {status: revoked}}\nrooms: {ops: {durable: true, members: {zoe: writer}}, lab: {members: {zoe: owner}}}\ntests: {zoe: cannot publish ops}", steps: []string{"-revoke bob"}, notes: "zoe is not added: their access expired at 2026-12-01T00:00:00Z"},
		"over for a member":       {file: "users: {bob: {expires: 2026-12-01}, carl: {status: revoked}}", steps: []string{"-suspend bob", "-revoke carl"}, notes: "the access of bob ended at 2026-12-01T00:00:00Z"},
		"over and active":         {file: "users: {bob: {status: active, expires: 2026-12-01}}", wrong: "bob: status: active contradicts expires"},
		"back from the dead":      {file: "users: {gone: {}}", wrong: "gone is revoked permanently"},
		"another key":             {file: "users: {bob: {key: @new}}", wrong: "unibusctl user rotate bob --sign-pub"},
		"somebody's key":          {file: "users: {new: {key: @bob}}", wrong: "the key given for new already belongs to bob"},
		"an archived room":        {file: "rooms: {old: {}}", wrong: "room old is archived"},
		"a fixed thing":           {file: "rooms: {ops: {members: {}}}", wrong: "room ops is durable, which cannot be undone: write durable: true"},
		"nobody":                  {file: "rooms: {ops: {durable: true, members: {nobody: reader}}}", wrong: "no such user"},
		"tests that hold":         {file: "users: {bob: {status: revoked}}\ntests:\n- ann: can publish ops\n- bob: cannot subscribe ops\n- carl: cannot publish vault\n- pat: cannot publish ops"},
		"a test that fails":       {file: "users: {bob: {status: revoked}}\ntests: {ann: can publish ops, bob: can publish ops}", wrong: `"bob: can publish ops" fails`},
		"what a file gives":       {file: "users: {}\nrooms: {ops: {durable: true, members: {carl: reader}}}\ntests: {carl: [can subscribe ops, can publish ops]}", wrong: `"carl: can publish ops" fails`},
		"hooks as they are":       {file: "rooms: {alerts: {durable: true, hooks: {backup: {expires: 2026-12-23T04:00Z}}}}"},
		"a new hook":              {file: "rooms: {alerts: {durable: true, hooks: {backup: {}, grafana: {expires: 2027-12-01}}}}", steps: []string{"create hook grafana of room alerts, until 2027-12-01T00:00:00Z"}},
		"a hook that reads":       {file: "rooms: {alerts: {durable: true, hooks: {tickets: {reads: true}}}}", notes: "unibusctl hook create alerts --name tickets --read"},
		"one that reads by topic": {file: "rooms: {alerts: {durable: true, hooks: {tickets: {reads: true, topic: x}}}}", wrong: "a read token cannot have a topic"},
		"a later end":             {file: "rooms: {alerts: {durable: true, hooks: {backup: {expires: never}}}}", notes: "unibusctl hook renew alerts backup --expires never"},
		"lost secrets":            {file: "users: {pat: {}}\nrooms: {alerts: {durable: true, hooks: {backup: {}}}}", o: Options{LostSecrets: []string{"the invite of pat", "hook backup of room alerts"}}, steps: append(slices.Clip(withdrawn), "create hook backup of room alerts", "invite pat as member")},
		"a hook in vault":         {file: "rooms: {vault: {encrypted: true, hooks: {backup: {}}}}", wrong: "cannot have hooks"},
		"an admin by name":        {file: "users: {bob: {role: admin}}", wrong: "bob exists already, and a name makes nobody an admin"},
		"a name that was chosen":  {file: "users: {eve: {}}\nrooms: {vault: {encrypted: true, members: {eve: reader}}}", wrong: "eve chose this username"},
		"with a key":              {file: "users: {eve: {key: @eve}}\nrooms: {vault: {encrypted: true, members: {eve: reader}}}", steps: []string{"make eve reader of room vault"}},
		"as it is chosen":         {file: "users: {eve: {}}\nrooms: {ops: {durable: true, members: {eve: writer until 2026-12-23T04:00Z}}}"},
		"somebody's program":      {file: "users: {unibus-x: {}}", wrong: "unibus is the name of a program"},
		"one key for two":         {file: "users: {new: {key: @new}, newer: {key: @new}}", wrong: "the key given for newer already belongs to new"},
		"no owner":                {file: "users: {bob: {status: revoked}}\nrooms: {lab: {}}", wrong: "room lab names no owner"},
		"an owner who goes":       {file: "users: {bob: {status: revoked}}\nrooms: {lab: {members: {bob: owner, gone: owner}}}", wrong: "room lab names no owner"},
		"an owner for a day":      {file: "rooms: {lab: {members: {bob: owner until 2026-12-24}}}", wrong: "room lab names no owner"},
		"an end for admins":       {file: "users: {ann: {role: admin, expires: 2027-12-30}, root: {role: admin, expires: 2027-12-30}}", wrong: "the access of every admin would expire"},
		"eleven hooks":            {file: "rooms: {alerts: {durable: true, hooks: {a: {}, b: {}, c: {}, d: {}, e: {}, f: {}, g: {}, h: {}, i: {}, j: {}}}}", wrong: "room alerts would have 11 hooks, but the limit is 10"},
		"a hook for ever":         {file: "rooms: {alerts: {durable: true, hooks: {a: {expires: 2090-01-01}}}}", wrong: "a webhook's lifetime must be"},
		"a broken template":       {file: "rooms: {alerts: {durable: true, hooks: {a: {template: '{{.x'}}}}", wrong: "hook a of room alerts"},
		"a former name":           {file: "users: {idina: {}}", wrong: "idina is a former name of ann"},
		"a test of nobody":        {file: "tests: {ann: cannot publish opps}", wrong: "names a user or a room that does not exist"},
		"becomes durable":         {file: "rooms: {plain: {durable: true, members: {ann: owner}}}", steps: []string{"make room plain durable"}},
		"sealed and durable":      {file: "rooms: {vault: {durable: true, encrypted: true, members: {ann: owner}}}", wrong: "cannot be converted to the type in the file"},
	} {
		for who, key := range keys {
			c.file = strings.ReplaceAll(c.file, "@"+who, key)
		}
		f, err := accessfile.Parse(strings.NewReader(c.file))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		p, err := makeTestPlan(f, s, c.o)
		if c.wrong != "" {
			if err == nil || !strings.Contains(err.Error(), c.wrong) || len(p.Steps) > 0 {
				t.Errorf("%s: %v %v, want %q", name, p.Steps, err, c.wrong)
			}
			continue
		}
		var got []string
		for _, step := range p.Steps {
			got = append(got, map[bool]string{true: "-"}[step.Revokes]+step.Description)
		}
		if name == "prune" {
			if err != nil || len(got) != 36 || !slices.Contains(got, withdrawn[0]) ||
				!slices.Contains(got, "-revoke hook backup of room alerts") ||
				!slices.Contains(got, "-remove bob from room ops") || !slices.Contains(got, "-suspend eve") ||
				slices.Contains(got, "-suspend carl") {
				t.Errorf("%s: %q %v", name, got, err)
			}
			continue
		}
		if name == "tests that hold" {
			c.steps = []string{"-revoke bob"}
		}
		if err != nil || !slices.Equal(got, c.steps) || !strings.Contains(strings.Join(p.Notes, "\n"), c.notes) {
			t.Errorf("%s: %q %q %v, want %q %q", name, got, p.Notes, err, c.steps, c.notes)
		}
	}
}

// With --prune, an invited user joins only the rooms in which the file has them.
func TestPruneRemovesRoomFromInvite(t *testing.T) {
	s, _ := testState(t)
	s = State{Now: testNow, Rooms: []bus.RoomDetail{{RoomInfo: s.Rooms[0].RoomInfo}}, Invites: s.Invites[:1]}
	f, err := accessfile.Parse(strings.NewReader("users: {pat: {}}\nrooms: {ops: {durable: true}}\ntests: {pat: cannot subscribe ops}"))
	if err != nil {
		t.Fatal(err)
	}
	if p, err := makeTestPlan(f, s, Options{Prune: true}); err != nil || len(p.Steps) != 2 || !p.Steps[0].Revokes {
		t.Errorf("%+v %v", p, err)
	}
}

// A user whose expiry the file renews has access for the tests of the file. An admin
// who gets access again does so before the last other admin goes.
func TestARenewedUserHasAccess(t *testing.T) {
	s, _ := testState(t)
	s.Caller, s.Users[0].ExpiresAt, s.Users[1].ExpiresAt = "", &testNow, &testNow
	f, err := accessfile.Parse(strings.NewReader("users: {ann: {role: admin, expires: never}, bob: {expires: 2027-01-01}, root: {}}\ntests: {bob: can publish ops}"))
	if err != nil {
		t.Fatal(err)
	}
	if p, err := makeTestPlan(f, s, Options{}); err != nil || len(p.Steps) != 3 || !p.Steps[2].Revokes {
		t.Errorf("%+v %v", p, err)
	}
}

// A file is refused before the first change if somebody would be in too many rooms, or
// if the nodes have no space for its durable rooms.
func TestPlanChecksLimits(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	s, _ := testState(t)
	rooms := func(n int, more string) string {
		text := "rooms:\n"
		for i := range n {
			text += fmt.Sprintf("  r%d: {%smembers: {carl: owner}}\n", i, more)
		}
		return text
	}
	for text, want := range map[string]string{
		rooms(500, ""):              "",
		rooms(501, ""):              "carl is in 500 rooms, the most a user may be in",
		rooms(3, "durable: true, "): "",
		rooms(4, "durable: true, "): "would reserve 128 MiB on each node, but only 100 are left",
	} {
		f, err := accessfile.Parse(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		s.FreeBytes = 100 << 20
		if _, err := makeTestPlan(f, s, Options{}); (want == "" && err != nil) || (want != "" &&
			(err == nil || !strings.Contains(err.Error(), want))) {
			t.Errorf("%v, want %q", err, want)
		}
		cluster := testCluster{State: s}
		for i := range 499 {
			carl := bus.MemberInfo{Handle: "carl", Role: bus.Reader, Status: bus.Present}
			other := bus.RoomDetail{Room: bus.RoomID(fmt.Sprint("other", i)), Status: bus.RoomActive, Members: []bus.MemberInfo{carl}}
			cluster.unreadRooms = append(cluster.unreadRooms, other)
		}
		wantWithOthers := "carl is in 500 rooms"
		if strings.Contains(want, "would reserve") { // reported before anything that the preview finds
			wantWithOthers = want
		}
		if _, err := makeTestPlan(f, s, Options{Preview: cluster.preview}); err == nil || !strings.Contains(err.Error(), wantWithOthers) {
			t.Errorf("with 499 other rooms: %v", err)
		}
	}
}

// An invite whose creator is no longer an admin cannot be used, so the plan creates a new one.
func TestInvalidatedInviteIsReplaced(t *testing.T) {
	s, keys := testState(t)
	f, err := accessfile.Parse(strings.NewReader("users: {pat: {}}\nrooms: {ops: {durable: true, members: {pat: reader}}}"))
	if err != nil {
		t.Fatal(err)
	}
	s.Invites = s.Invites[:1]
	s.Invites[0].CreatedBy = keys["ann"]
	for dead, steps := range map[string]int{"": 0, "ann, who made it, is no admin": 2} {
		s.Invites[0].Dead = dead
		if p, err := makeTestPlan(f, s, Options{}); err != nil || len(p.Steps) != steps {
			t.Errorf("dead %q: %+v %v, want %d steps", dead, p.Steps, err, steps)
		}
	}
}

// Applying an exported file changes nothing.
func TestApplyingExportChangesNothing(t *testing.T) {
	s, _ := testState(t)
	s.Users[2].Status = bus.Suspended
	text, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	f, err := accessfile.Parse(strings.NewReader(string(text)))
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	p, err := makeTestPlan(f, s, Options{Prune: true})
	if err != nil || len(p.Steps)+len(p.Notes) > 0 {
		t.Errorf("%+v %v\n%s", p, err, text)
	}
}

// An unknown word is refused, because it may have been meant to take access away.
func TestFileIsReadStrictly(t *testing.T) {
	for text, want := range map[string]string{
		"user: {}":                                  "field user not found",
		"users: {bob: {roel: admin}}":               "field roel not found",
		"users: {bob: {}, bob: {}}":                 "already defined",
		"tests: [bob can publish ops]":              "invalid test: expected",
		"tests: {bob: may publish ops}":             "invalid test",
		"users: {}\n---\nusers: {bob: {}}":          "more than one document: the second begins at line 2",
		"users: {}\n---\nusers: {bob: {}\n":         "line 3: did not find",
		"users:\n  null: {status: revoked}":         "line 2: a name is missing",
		"users:\n  ~: {status: revoked}":            "line 2: a name is missing",
		"users: {: {status: revoked}}":              "line 1: did not find",
		"rooms: {ops: {members: {~: owner}}}":       "a name is missing",
		"users: {mal: {status: }}":                  "status has no value",
		"users: {mal: {expires: null}}":             "expires has no value",
		"rooms: {ops: {members: {bob: }}}":          "bob has no value",
		"#" + strings.Repeat("x", 16<<20):           "larger than 16 MiB",
		"tests: {bob: can publish ../etc}":          "room id",
		"rooms: {ops: {members: {bob: {role: x}}}}": "line 1: room role \"x\"",
	} {
		if _, err := accessfile.Parse(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

// Rooms returns the room of a test even if the file has no other entry for it.
func TestTestsNameTheirRooms(t *testing.T) {
	f, err := accessfile.Parse(strings.NewReader("tests: {bob: cannot publish ops, ann: can subscribe vault}"))
	if got := f.Tests.Rooms(); err != nil || !slices.Equal(got, []bus.RoomID{"ops", "vault"}) {
		t.Errorf("%q %v", got, err)
	}
}

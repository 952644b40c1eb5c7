package accessplan

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// stateWithFleet has the admin ann, bob, who reads the durable room jobs, and the host web-1. Its invite is webEntry. The room has
// the idle queue mail, resize with unfinished jobs, and a queue with a backoff.
func stateWithFleet(t *testing.T) State {
	t.Helper()
	s := State{Now: testNow, Caller: "ann"}
	for _, h := range []bus.Handle{"ann", "bob", "web-1"} {
		s.Users = append(s.Users, bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: h, Role: bus.Member, Status: bus.Active})
	}
	s.Users[0].Role = bus.Admin
	s.Users[2].Invite = "aa"
	topics := &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}}
	member := func(n int, role bus.RoomRole, topics *bus.TopicPermissions) bus.MemberInfo {
		u := s.Users[n]
		return bus.MemberInfo{SignPub: u.SignPub, Handle: u.Handle, Role: role, Status: bus.Present, UserStatus: bus.Active, Topics: topics}
	}
	s.Rooms = []bus.RoomDetail{{
		Room: "jobs", Status: bus.RoomActive, Durable: true, RestrictQueues: true,
		Members: []bus.MemberInfo{member(0, bus.Owner, nil), member(1, bus.Reader, nil), member(2, bus.Writer, topics)},
	}}
	s.Invites = []bus.InviteInfo{{
		ID: "aa", Status: bus.InviteOpen, Role: bus.Member, ExpiresAt: testNow.Add(time.Hour), Uses: 1,
		Reusable: &bus.InviteReuse{MaxUses: 9, Handles: "web-*", ReclaimAfter: 600},
		Rooms:    []bus.InvitedRoom{{Room: "jobs", Role: bus.Writer, Topics: topics}},
	}}
	s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{"jobs": {
		{Name: "backoff", QueueSettings: bus.DefaultQueueSettings("backoff"), Custom: true},
		{Name: "mail", Topics: []string{"m.*", "a"}, MaxDeliver: -1, AckWaitMillis: 1500, MaxAckPending: 1},
		{Name: "resize", QueueSettings: bus.DefaultQueueSettings("resize"), Unfinished: 3},
	}}
	s.DeclaredAccounts = map[bus.AppAccount]bus.AppAccountInfo{"shop": {}, "fresh": {MissingOn: []string{"n3"}}}
	return s
}

// The parts of the file that describes stateWithFleet.
const (
	fleetStart = "version: 3\nusers: {ann: {role: admin}, bob: {}}\nrooms:\n  jobs:\n    durable: true\n    members: {ann: owner, bob: reader}\n"
	mailEntry  = "      mail: {topics: [a, m.*], max_deliver: unlimited, ack_wait: 1.5s, max_pending: 1}\n"
	webEntry   = "- {handles: web-*, uses: 9, reclaim_after: 10m, rooms: {jobs: 'writer, subscribe cmd.all.> cmd.{handle}.>'}}\n"
	fleetFile  = fleetStart + "    queues:\n" + mailEntry + "      resize:\ninvites:\n" + webEntry
)

// planReport returns everything that a plan says, a line for each. A step that widens access ends with an exclamation mark.
func planReport(text string, s State, o Options) string {
	f, err := accessfile.ParseNamed("a.yaml", strings.NewReader(text))
	if err != nil {
		return err.Error()
	}
	p, err := makeTestPlan(f, s, o)
	if err != nil {
		return err.Error()
	}
	var lines []string
	for _, step := range p.Steps {
		lines = append(lines, map[bool]string{true: "-", false: "+"}[step.Revokes]+step.Description+map[bool]string{true: "!"}[step.Widens])
		lines = append(lines, step.Details...)
	}
	lines = append(lines, p.Notes...)
	for _, thing := range slices.Concat(p.LeftAlone, p.Unnamed) {
		lines = append(lines, "alone: "+thing)
	}
	if p.ManualFixes > 0 {
		lines = append(lines, "differs")
	}
	if p.Incomplete != nil {
		lines = append(lines, "incomplete")
	}
	if p.Refusal != nil {
		lines = append(lines, p.Refusal.Error())
	}
	return strings.Join(lines, "\n")
}

type planCase struct {
	old, new string // an edit of fleetFile
	o        Options
	state    func(*State)
	want     string
}

func checkPlans(t *testing.T, cases map[string]planCase) {
	t.Helper()
	for name, c := range cases {
		s := stateWithFleet(t)
		if c.state != nil {
			c.state(&s)
		}
		if !strings.Contains(fleetFile, c.old) {
			t.Fatalf("%s: the file lacks %q", name, c.old)
		}
		text := strings.ReplaceAll(strings.Replace(fleetFile, c.old, c.new, 1), "@bob", s.Users[1].SignPub.NKey())
		if got := strings.ReplaceAll(planReport(text, s, c.o), s.Users[1].SignPub.NKey(), "@bob"); got != c.want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, c.want)
		}
	}
}

func TestPlanQueues(t *testing.T) {
	prune := Options{Prune: true}
	const deletion, refused = "-delete queue resize of room jobs\nunfinished jobs: 3", "nothing was changed: a.yaml:8: "
	unread := func(err error) func(*State) {
		return func(s *State) {
			s.Queues = nil
			s.UnreadQueues = map[bus.RoomID]error{"jobs": err}
		}
	}
	checkPlans(t, map[string]planCase{
		"as it is": {o: prune},
		"older file": {
			old: fleetFile, new: strings.Replace(fleetStart, "version: 3", "version: 2", 1), o: Options{Prune: true, PruneQueues: true, PruneInvites: true},
		},
		"in an older file": {old: "version: 3", new: "version: 2", want: "nothing was changed: a.yaml: queues and invites need version: 3 at the top of the file"},
		"new, outside a job room": {
			old: mailEntry, new: mailEntry + "      pdf: {}\n",
			want: "nothing was changed: a.yaml:9: queue pdf is new, so room jobs must be a job room, which never deletes unfinished jobs: " +
				"add `jobs: true` to its retention, or move the queue to a room that has it",
		},
		"new": {
			old: mailEntry, new: mailEntry + "      pdf: {from: now}\n",
			state: func(s *State) { s.Rooms[0].Retention = &bus.Retention{Jobs: true} },
			want:  "+create queue pdf of room jobs\ntopics pdf pdf.>, max_deliver 5, ack_wait 30s, max_pending 1000",
		},
		"a missing setting": {old: "max_deliver: unlimited, ", want: "+change queue mail of room jobs\nmax_deliver 5 instead of unlimited"},
		"other topics": {
			old: "      resize:\n", new: "      resize: {topics: [scale]}\n",
			want: "+change queue resize of room jobs\ntopics scale instead of resize resize.>\nunfinished jobs: 3; no worker gets those that the new topics do not match",
		},
		"left alone":        {old: mailEntry, want: "alone: delete queue mail of room jobs"},
		"idle":              {old: mailEntry, o: prune, want: "-delete queue mail of room jobs"},
		"unfinished":        {old: "      resize:\n", o: prune, want: deletion + "\nnothing was changed: queue resize of room jobs has unfinished jobs"},
		"unfinished, meant": {old: "      resize:\n", o: Options{Prune: true, PruneQueues: true}, want: deletion},
		"custom": {
			old: mailEntry, new: mailEntry + "      backoff: {ack_wait: 1m}\n",
			want: "queue backoff of room jobs differs from the file, and has settings of another NATS client, such as a backoff: change it there\ndiffers",
		},
		"own dead letters": {
			old: "[a, m.*]", new: "['>']", want: refused + "queue mail of room jobs: the topic > selects the queue's own dead letters (unibus.dead.mail.*)",
		},
		"no topics": {old: "[a, m.*]", new: "[]", want: refused + "queue mail of room jobs: a queue must have 1 to 16 topics"},
		"fraction":  {old: "max_pending: 1", new: "max_pending: 1.5", want: refused + "max_pending must be a whole number without leading zeros, not 1.5"},
		"misspelt":  {old: "ack_wait", new: "ack-wait", want: refused + "field ack-wait not found, did you mean ack_wait?"},
		"plain room": {
			old: "invites:", new: "  chat: {members: {ann: owner}, queues: {a: {}}}\ninvites:",
			want: "nothing was changed: a.yaml:10: room chat cannot have queues: it must be a job room, with `durable: true` and `retention: {jobs: true}`",
		},
		"a broken stream stops no revoke": {
			old: fleetFile, new: strings.Replace(fleetStart, "bob: {}", "bob: {status: revoked}", 1) + "invites:\n" + webEntry,
			state: unread(bus.E(bus.Unavailable, "no leader")), o: Options{Prune: true, MaxLosingAccess: 1},
			want: "-revoke bob\nthe queues of these rooms are unknown: jobs (no leader)\nincomplete",
		},
		"direct": {
			old: mailEntry, state: unread(ErrQueuesNeedAPI),
			want: "queue resize of room jobs is neither compared nor changed: --direct does not reach queues\n" +
				"the queues of these rooms are unknown: jobs (--direct does not reach queues)\ndiffers",
		},
	})
}

func TestPlanReusableInvites(t *testing.T) {
	const (
		label      = "the reusable invite for web-*"
		withdrawal = "-withdraw " + label + " (aa)\n"
		hosts      = "hosts that keep what it gave them, and cannot be rebuilt any more: 1\n"
		gives      = "!\nup to 9 hosts, reclaim_after 10m\nroom jobs: writer, subscribe "
		refusal    = "nothing was changed: " + label + " (aa) has hosts"
		refused    = "nothing was changed: a.yaml:11: "
	)
	withoutHost := func(s *State) { s.Users[2].Status, s.Rooms[0].Members = bus.Revoked, s.Rooms[0].Members[:2] }
	checkPlans(t, map[string]planCase{
		"left alone":     {old: webEntry, want: "alone: withdraw " + label + " (aa)"},
		"without hosts":  {old: webEntry, o: Options{Prune: true}, state: withoutHost, want: strings.TrimSpace(withdrawal)},
		"with hosts":     {old: webEntry, o: Options{Prune: true}, want: withdrawal + hosts + refusal},
		"only that flag": {old: webEntry, o: Options{PruneInvites: true}, want: "alone: withdraw " + label + " (aa)"},
		"with hosts, meant": {
			old: webEntry, o: Options{Prune: true, PruneInvites: true},
			want: withdrawal + hosts + "the hosts of " + label + " (aa) keep their access; to revoke them: unibusctl invite withdraw aa --revoke-users",
		},
		"narrowed": {
			old: "cmd.all.> ",
			want: withdrawal + "what an invite gives cannot change, so another one replaces it\n" + hosts +
				"+create " + label + gives + "cmd.{handle}.>\n" + refusal,
		},
		"a second one": {
			old: webEntry, new: webEntry + "- {handles: web-*, uses: 2, expires_after: 1h, accounts: {shop: full}, default_account: shop}",
			want: "+create " + label + "!\nup to 2 hosts, each for 1h\naccount shop: full, as the default",
		},
		"more uses": {old: "uses: 9", new: "uses: 20", want: label + " has 9 uses, which change only with its token: unibusctl invite renew aa --uses 20\ndiffers"},
		"expired":   {state: func(s *State) { s.Invites[0].ExpiresAt = testNow }, want: "the token of " + label + " has expired; for a new one: unibusctl invite renew aa"},
		"restored": {
			state: func(s *State) { s.Invites[0].Dead = "it was restored" },
			want:  label + " admits no host, because it was restored; for a new token: unibusctl invite renew aa",
		},
		"withdrawn by hand": {
			state: func(s *State) { s.Invites[0].Status = bus.InviteWithdrawn }, want: "+renew " + label + " (aa)" + gives + "cmd.all.> cmd.{handle}.>",
		},
		"a lost token": {o: Options{LostSecrets: []string{label + " (entry 1)"}}, want: "+renew " + label + " (aa)" + gives + "cmd.all.> cmd.{handle}.>"},
		"owners": {
			old: "'writer, subscribe cmd.all.> cmd.{handle}.>'", new: "owner",
			want: refused + `invite "web-*": a reusable invite cannot make owners of room jobs: each host could remove the others`,
		},
		"misspelt room": {old: "{jobs: 'w", new: "{job: 'w", want: refused + label + " names room job, which does not exist, did you mean jobs?"},
		"empty value":   {old: "uses: 9", new: "uses: 9, expires: ''", want: refused + "expires has no value"},
		"a token":       {old: "uses: 9", new: "uses: 9, token_last: x", want: refused + "field token_last not found, did you mean token_lasts?"},
		"undeclared":    {old: "uses: 9", new: "uses: 9, accounts: {shpo: full}", want: refused + "the cluster has no account shpo, did you mean shop?"},
		"half declared": {
			old: webEntry, new: webEntry + "accounts: {fresh: {users: {bob: full}}}",
			want: "nothing was changed: a.yaml:12: account fresh has not reached n3 yet: unibusctl cluster apply",
		},
	})
}

// A plan marks exactly the steps that widen access, names what it leaves alone, and says how to record what was done by hand.
func TestPlanTellsTheTruth(t *testing.T) {
	soon := func(s *State) { s.Users[1].ExpiresAt = new(testNow.Add(100 * time.Hour)) }
	limited := func(s *State) { s.Rooms[0].Members[1].Topics = &bus.TopicPermissions{Subscribe: []string{"a.>"}} }
	raised := func(s *State) {
		m := &s.Rooms[0].Members[1]
		m.Role, m.Afterwards, m.ExpiresAt = bus.Writer, bus.Reader, new(testNow.Add(28*time.Hour))
	}
	withSSO := func(s *State) {
		s.SSO = bus.SSOSettings{Issuer: "https://id.example.org", Client: "c", Lasts: 60, SignIn: 60, Groups: []bus.SSOGroup{
			{Group: "dev", Rooms: []bus.InvitedRoom{{Room: "jobs", Role: bus.Writer}}},
		}}
	}
	const sso, ssoStep = "sso: {issuer: 'https://id.example.org', client: c, sign_in: 1m, groups: ", "-update the single sign-on settings"
	checkPlans(t, map[string]planCase{
		"a deleted member": {old: ", bob: reader", want: "alone: remove bob from room jobs"},
		"a deleted room":   {old: fleetFile, new: "users: {ann: {role: admin}}", want: "alone: suspend bob\nalone: room jobs"},
		"revoked by hand": {
			state: func(s *State) { s.Users[1].Status = bus.Revoked },
			want:  "nothing was changed: a.yaml:2: bob is revoked permanently; to record that, write bob: {status: revoked}",
		},
		"raised by hand": {state: raised, want: "bob is writer of room jobs until 2026-12-24T00:00:00Z, which the file does not say\nalone: make bob reader of room jobs"},
		"an invite":      {old: "bob: {}}\nrooms:\n  jobs:\n    durable: true\n    members: {", new: "bob: {}, zoe: {}}\nrooms:\n  jobs:\n    durable: true\n    members: {zoe: reader, ", want: "+invite zoe as member!\nroom jobs: reader"},
		"an admin":       {old: "bob: {}", new: "bob: {key: @bob, role: admin}", want: "+make bob an admin!"},
		"an auditor":     {old: "bob: {}", new: "bob: {key: @bob, role: auditor}", want: "+make bob an auditor!"},
		"a quota":        {old: "bob: {}", new: "bob: {budget: 2, machine: true}", want: "+set the quota multiplier of bob to 2\n+mark bob as a machine"},
		"resumed":        {old: "bob: {}", new: "bob: {status: active}", state: func(s *State) { s.Users[1].Status = bus.Suspended }, want: "+resume bob!"},
		"longer":         {old: "bob: {}", new: "bob: {expires: never}", state: soon, want: "+remove the expiry of bob!"},
		"shorter":        {old: "bob: {}", new: "bob: {expires: 2026-12-25T00:00Z}", state: soon, want: "-set the expiry of bob to 2026-12-25T00:00:00Z"},
		"a higher role":  {old: "bob: reader", new: "bob: writer", want: "+make bob writer of room jobs!"},
		"fewer topics":   {old: "bob: reader", new: "bob: {role: reader, subscribe: [a.b]}", state: limited, want: "-make bob reader of room jobs (subscribe a.b)"},
		"other topics":   {old: "bob: reader", new: "bob: {role: reader, subscribe: [b]}", state: limited, want: "+make bob reader of room jobs (subscribe b)!"},
		"a longer shift": {
			old: "bob: reader", new: "bob: writer until 2026-12-25 then reader", state: raised, want: "+make bob writer until 2026-12-25T00:00:00Z of room jobs!",
		},
		"a shorter shift": {
			old: "bob: reader", new: "bob: writer until 2026-12-23 then reader", state: raised, want: "+make bob writer until 2026-12-23T00:00:00Z of room jobs",
		},
		"a hook":  {old: "    queues:", new: "    hooks: {ci: {}}\n    queues:", want: "+create hook ci of room jobs!"},
		"a grant": {old: "invites:", new: "accounts: {shop: {users: {bob: full}}}\ninvites:", want: "+grant account shop to bob: full!"},
		"a default without a grant": {
			old: "bob: {}}\nrooms:\n  jobs:\n    durable: true\n    members: {ann: owner, bob: reader}", state: func(s *State) { s.Rooms[0].Members = s.Rooms[0].Members[:1] },
			new:  "bob: {default_account: shop}}\nrooms:\n  jobs:\n    durable: true\n    members: {ann: owner}",
			want: "bob does not get their default_account shop until they are among the users of that account\ndiffers",
		},
		"a lower group": {old: "invites:", new: sso + "{dev: {jobs: reader}}}\ninvites:", state: withSSO, want: ssoStep},
		"a group of auditors": {
			old: "invites:", new: sso + "{dev: {jobs: writer}}, auditors: [dev]}\ninvites:", state: withSSO,
			want: ssoStep + "!\ngroup dev gets the role auditor",
		},
		"a new group": {
			old: "invites:", new: sso + "{ops: {jobs: reader}}}\ninvites:", state: withSSO,
			want: ssoStep + "!\ngroup ops may sign in\ngroup ops gets room jobs: reader",
		},
		"lines": {
			old: "bob: reader}\n", new: "bbo: reader}\n    grant_to: jbos\n    hooks: {a: {expect: x}}\n",
			want: "nothing was changed: a.yaml:6: bbo in jobs: there is no such user in the cluster or in the file, did you mean bob?; " +
				`a.yaml:8: hook a of room jobs: "x" is not a duration such as 90m, 24h or 30d; ` +
				`a.yaml:7: room jobs: grant_to names room "jbos", which is archived or does not exist, did you mean jobs?`,
		},
		"a failing test": {old: "invites:", new: "tests:\n- bob: can publish jobs\ninvites:", want: `nothing was changed: a.yaml:11: the test "bob: can publish jobs" fails`},
	})
}

// A file with the key from before a rotation gets the advice to record the new key, and not to rotate back.
func TestReplacedKeyIsExplained(t *testing.T) {
	s := stateWithFleet(t)
	old := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "bob", Role: bus.Member, Status: bus.Revoked}
	s.Users = append(s.Users, old)
	got := planReport("users: {bob: {key: "+old.SignPub.NKey()+"}}", s, Options{})
	if !strings.HasSuffix(got, "write key: "+s.Users[1].SignPub.NKey()) {
		t.Error(got)
	}
}

// A member written as a mapping means the same as the one-line form, and no value in the mapping can add a word to that line.
func TestMemberAsMapping(t *testing.T) {
	for mapping, want := range map[string]string{
		"{role: reader}": "reader",
		"{role: owner, until: 2027-01-05, then: writer}":                "owner until 2027-01-05T00:00:00Z then writer",
		"{role: writer, publish: [publish], subscribe: ['a.{handle}']}": `writer, subscribe a.{handle}, publish "publish"`,
		"{role: writer, subscribe: []}":                                 "writer, no topics",
		"{role: writer, topics: none}":                                  "writer, no topics",
		"{role: writer, topics: all}":                                   "writer, all topics",
		"{}":                                                            "line 1: a member needs role",
		"{role: 'writer, all topics'}":                                  "line 1: room role",
		"{role: writer, subscribe: ['a, publish >']}":                   "line 1: ",
		"{role: writer, subscribe: }":                                   "line 1: subscribe has no value",
		"{role: writer, subscribe: [a, ~]}":                             "line 1: an item of subscribe has no value",
		"{role: writer, subscribe: a}":                                  `line 1: expected a list, found the text "a"`,
		"{role: writer, until: ''}":                                     "line 1: until has no value",
		"{role: writer, then: reader}":                                  "line 1: `then` requires `until`",
		"{role: writer, topics: all, publish: [a]}":                     "line 1: use either",
		"{role: writer, subscibe: [a]}":                                 "line 1: field subscibe not found, did you mean subscribe?",
		"[writer]":                                                      "line 1: expected a single value, found a list",
	} {
		f, err := accessfile.Parse(strings.NewReader("rooms: {ops: {members: {bob: " + mapping + "}}}"))
		got := string(f.Rooms["ops"].Members["bob"])
		isRefusal := strings.HasPrefix(want, "line 1: ")
		if (isRefusal && (err == nil || !strings.Contains(err.Error(), want))) || (!isRefusal && (err != nil || got != want)) {
			t.Errorf("%s: %q, %v; want %s", mapping, got, err, want)
		}
	}
}

// An export has the queues and the reusable invites, and applying it changes nothing.
func TestExportQueuesAndInvites(t *testing.T) {
	s := stateWithFleet(t)
	text, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	const want = `    queues:
      mail:
        topics: [a, m.*]
        max_deliver: unlimited
        ack_wait: 1.5s
        max_pending: 1
      resize: {}
invites:
  - handles: web-*
    uses: 9
    reclaim_after: 10m
    rooms:
      jobs: writer, subscribe cmd.{handle}.> cmd.all.>
`
	if !strings.HasPrefix(string(text), "version: 3\n") || !strings.HasSuffix(string(text), want) {
		t.Errorf("%s", text)
	}
	if got := planReport(string(text), s, Options{Prune: true}); got != "" {
		t.Error(got)
	}
	s.Invites[0].Status = bus.InviteWithdrawn
	s.Queues = nil
	if f := Export(s); f.Version != 2 || f.Invites != nil {
		t.Errorf("without queues and open invites: %+v", f)
	}
}

package accessplan

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// In every sequence of up to three steps, or four with UNIBUS_FULL, no step widens what it does not name, now or later, and what is
// shown equals what is minted. Sequences that lead to the same state are continued once. Two rules hold:
//
//   - The rights of an exception last longer only if the request names them. --expires alone names the whole grant.
//   - A limit, a deny or a replaced credential revives no grant that has ended.
func TestGrantSequences(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	depth := 3
	if os.Getenv("UNIBUS_FULL") != "" {
		depth = 4
	}
	for _, group := range []string{"", "dev", "viewers"} {
		t.Run("group="+group, func(t *testing.T) {
			s := &search{t: t, oracle: oracle{}, seen: map[string]bool{}}
			stories := []story{s.begin(group)}
			for left := depth; left > 0; left-- {
				stories = s.continueAll(stories, left > 1)
			}
			t.Logf("%d steps from %d states, of which %d were refused", s.steps, len(s.seen), s.refusals)
		})
	}
}

// A story is a user after some steps, with what the test remembers of them.
type story struct {
	path string
	user record.User
	now  time.Time

	former abilities // the most that they have had apart from exceptions
	denied abilities // what a deny of some subjects has taken, and still overrules

	isException bool // the present grant was given for a time, and has more than what it has set aside

	minted, alone future // with their groups, and if they leave them
	term          int
}

// A grantStep is an account grant, with what it names. These sets are written by hand.
type grantStep struct {
	flags    string
	rights   bus.AccountRights
	limit    *bus.ConnectionLimit
	hours    int // of --expires; forGood is never
	names    abilities
	denies   abilities
	replaces bool
	isLimit  bool // it has a limit or a deny, and allows no subject by name
}

func grantSteps() []grantStep {
	type rights = bus.AccountRights
	allow := func(pattern string) bus.SubjectPatterns { return bus.SubjectPatterns{Allow: []string{pattern}} }
	deny := func(pattern string) bus.SubjectPatterns { return bus.SubjectPatterns{Deny: []string{pattern}} }
	writeCarts := rights{Presets: []bus.Preset{"write-bucket:carts"}}
	noCancel := rights{Publish: deny("orders.cancel")}
	const carts, full = mayReadCarts | mayWriteCarts | allInboxes, everything &^ mayConnectOften
	return []grantStep{
		{flags: "without flags"},
		{flags: "--full", rights: fullRights, names: full, replaces: true},
		{flags: "--full --expires 1h", rights: fullRights, names: full, replaces: true, hours: 1},
		{flags: "--subscribe-only", rights: readingRights, names: listening, replaces: true},
		{flags: "--subscribe-only --expires 1h", rights: readingRights, names: listening, replaces: true, hours: 1},
		{flags: "--preset write-bucket:carts", rights: writeCarts, names: carts},
		{flags: "--preset write-bucket:carts --expires 2h", rights: writeCarts, names: carts, hours: 2},
		{flags: "--preset serve:prices", rights: rights{Presets: []bus.Preset{"serve:prices"}}, names: mayServe | mayReply | mayReadAnn | mayReadAnna},
		{flags: "--private-inbox", rights: rights{Inbox: bus.PrivateInbox}, names: mayReadAnn, isLimit: true},
		{flags: "--allow-responses 1/2m", rights: rights{Responses: bus.NewResponses(1, 0)}, names: mayRespond, isLimit: true},
		{flags: "--allow-publish orders.>", rights: rights{Publish: allow("orders.>")}, names: mayOrder | mayCancel},
		{flags: "--allow-subscribe news.>", rights: rights{Subscribe: allow("news.>")}, names: mayReadNews},
		{flags: "--deny-publish >", rights: rights{Publish: deny(">")}, isLimit: true},
		{flags: "--deny-subscribe >", rights: rights{Subscribe: deny(">")}, isLimit: true},
		{flags: "--deny-publish status.{handle}.admin", rights: rights{Publish: deny("status.{handle}.admin")}, denies: mayAdminAnn, isLimit: true},
		{flags: "--deny-subscribe _INBOX.>", rights: rights{Subscribe: deny("_INBOX.>")}, denies: allInboxes, isLimit: true},
		{flags: "--max-connections 2", limit: new(bus.ConnectionLimit(2)), isLimit: true},
		{flags: "--max-connections unlimited", limit: new(bus.ConnectionLimit(0)), names: mayConnectOften, isLimit: true},
		{flags: "--deny-publish orders.cancel", rights: noCancel, denies: mayCancel, isLimit: true},
		{flags: "--deny-publish orders.cancel --expires never", rights: noCancel, denies: mayCancel, hours: forGood, isLimit: true},
		{flags: "--max-connections 2 --expires 2h", limit: new(bus.ConnectionLimit(2)), hours: 2, isLimit: true},
		{flags: "--allow-subscribe news.> --expires never", rights: rights{Subscribe: allow("news.>")}, names: mayReadNews, hours: forGood},
		{flags: "--full --expires never", rights: fullRights, names: full, replaces: true, hours: forGood},
		{flags: "--expires 1h", hours: 1},
		{flags: "--expires 2h", hours: 2},
		{flags: "--expires never", hours: forGood},
	}
}

func (g grantStep) namesTerms() bool { return g.isLimit || g.names != 0 }

// change returns what unibusctl sends for the step.
func (g grantStep) change(now time.Time) bus.GrantChange {
	var c bus.GrantChange
	if !g.rights.Equal(bus.AccountRights{}) {
		if !g.replaces {
			g.rights.Mode = bus.AccountPatterns
		}
		c = record.ChangeRights(&g.rights, g.replaces)
	}
	c.MaxConnections, c.Expires = g.limit, g.hours != 0
	if c.Expires && g.hours != forGood {
		c.ExpiresAt, c.Temporary = new(hoursAfter(now, g.hours)), g.namesTerms()
	}
	return c
}

// givenBy returns what a group gives, as the settings have it and as abilities.
func givenBy(group string) ([]bus.AccountAccess, abilities) {
	const logins = mayConnect | mayConnectOften
	switch group {
	case "dev":
		rights := publishing("status.{handle}.>")
		rights.Presets = []bus.Preset{"read-bucket:carts"}
		return []bus.AccountAccess{{Account: "shop", AccountRights: rights}}, logins | mayReadCarts | allInboxes | mayReportAnn | mayAdminAnn
	case "viewers": // with queue groups, which an allow pattern includes, and which no ability tells apart
		return []bus.AccountAccess{{Account: "shop", Mode: bus.AccountSubscribeOnly}}, logins | listening
	}
	return nil, 0
}

func (s story) group() string {
	if s.user.Account == nil {
		return ""
	}
	return s.user.Account.Groups[0]
}

func (s story) groupAbilities() abilities {
	_, given := givenBy(s.group())
	return given.forHandle(s.user.Handle)
}

type search struct {
	oracle
	t    *testing.T
	seen map[string]bool

	steps, refusals, faults int
}

// maxFaults ends a search that has failed. The shortest sequences come first.
const maxFaults = 10

func (s *search) fail(at story, format string, args ...any) {
	s.t.Errorf("%s: %s", at.path, fmt.Sprintf(format, args...))
	if s.faults++; s.faults == maxFaults {
		s.t.FailNow()
	}
}

// begin returns a member of a group, or for "" a user without single sign-on.
func (s *search) begin(group string) story {
	first := story{path: "ann", user: record.User{Key: record.RandomPublicKey(), Handle: "ann", Status: bus.Active}, now: testNow, term: forGood}
	if group == "" {
		return first
	}
	return s.signIn(first, group)
}

// continueAll takes every step after each story. If needsResults is true, it returns the new states.
func (s *search) continueAll(stories []story, needsResults bool) (next []story) {
	steps := grantSteps()
	for _, was := range stories {
		results := []story{s.revoke(was), s.wait(was), s.rename(was)}
		for _, step := range steps {
			results = append(results, s.grant(was, step))
		}
		if was.user.Account == nil { // no export has the others
			results = append(results, s.exportAndApply(was), s.replaceCredential(was, nil), s.replaceCredential(was, &fullRights))
		} else {
			results = append(results, s.followGroups(was), s.signIn(was, "dev"), s.signIn(was, "viewers"), s.signIn(was, "staff"))
		}
		for i := 0; needsResults && i < len(results); i++ {
			is := results[i]
			if key := string(s.encode([]any{is.user, is.now, is.former, is.denied, is.isException})); !s.seen[key] {
				s.seen[key] = true
				next = append(next, is)
			}
		}
	}
	return next
}

func (s *search) encode(v any) []byte {
	encoded, err := json.Marshal(v)
	if err != nil {
		s.t.Fatal(err)
	}
	return encoded
}

// show returns the future that a client reads from a user's grants.
func (s *search) show(grants []bus.GrantInfo, now time.Time) future {
	var shown []*shownGrant
	if err := json.Unmarshal(s.encode(grants), &shown); err != nil {
		s.t.Fatal(err)
	}
	return s.read(append(shown, nil)[0], now)
}

// take returns the story after an event, and checks what is shown of it.
func (s *search) take(was story, words string, e accesstest.GrantEvent) (story, error) {
	s.steps++
	is := was
	is.path += "; " + words
	e.Account = "shop"
	u, err := e.Apply(was.user, was.now)
	if err != nil {
		s.refusals++
		return is, err
	}
	is.user = u
	is.minted, is.term = s.mint(u, is.now)
	is.alone, _ = s.mint(u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), record.AccountGrant.IsByGroup)), is.now)
	is.isException = was.isException && is.term != forGood
	is.former |= is.minted[forGood-1]
	if lasting := is.alone[forGood-1]; lasting != 0 {
		is.former = lasting
	}
	if shown := s.show(rules.GrantInfos(u, is.now, rules.CurrentGrants), is.now); shown != is.minted {
		s.fail(is, "shown is %v, and minted %v", shown, is.minted)
	}
	return is, nil
}

func (s *search) mustTake(was story, words string, e accesstest.GrantEvent) story {
	is, err := s.take(was, words, e)
	if err != nil {
		s.fail(is, "refused: %v", err)
	}
	return is
}

// checkGains fails if is has more than was and named, or, without the groups, more than was and namedAlone.
func (s *search) checkGains(was, is story, named, namedAlone future) {
	for hour := range named {
		if gain := is.minted[hour] &^ was.minted[hour] &^ named[hour]; gain != 0 {
			s.fail(is, "gives unnamed %v in hour %d", gain, hour)
			return
		}
		if gain := is.alone[hour] &^ was.alone[hour] &^ namedAlone[hour]; gain != 0 {
			s.fail(is, "gives unnamed %v in hour %d, without the groups", gain, hour)
			return
		}
	}
}

// mayRefuse reports whether a step has a reason to be refused: one of the two rules, a deny that it would lift, or the lack of
// former rights.
func (s story) mayRefuse(step grantStep) bool {
	usesSSO := s.user.Account != nil
	own, _ := s.user.OwnGrant("shop", s.now)
	g, hasAccess := s.user.GrantFor("shop", s.now)
	if !hasAccess {
		g = own
	}
	hasBan := g.IsExtended() && slices.Contains(slices.Concat(g.Publish.Deny, g.Subscribe.Deny), ">") // it may overrule a preset or an inbox
	prolongs := own.Afterwards != nil && step.namesTerms() && step.hours > s.term
	switch {
	case len(s.user.AccountGrants()) == 0:
		return false
	case step.replaces: // it names all rights, but not the connections of an exception
		return prolongs && own.MaxConnections == 0 && strings.Contains(s.path, "--max-connections 2")
	case prolongs, s.minted[0] == 0 && step.isLimit:
		return true
	case s.minted[0] == 0 && (usesSSO || strings.Count(s.path, "--expires") > 1):
		return true
	}
	return hasBan && step.names != 0
}

func (s *search) grant(was story, step grantStep) story {
	c := step.change(was.now)
	is, err := s.take(was, "grant "+step.flags, accesstest.GrantEvent{Grant: &c})
	isFirst := len(was.user.AccountGrants()) == 0
	if err != nil {
		if !was.mayRefuse(step) {
			s.fail(is, "refused: %v", err)
		}
		return was
	}
	if hasEnded := !isFirst && was.minted[0] == 0; hasEnded && step.isLimit {
		s.checkGains(was, is, future{}, future{})
		return is
	}
	kept := was.minted[0]
	switch {
	case isFirst:
		kept = everything
	case kept == 0:
		kept = was.former
	}
	if step.replaces {
		kept &= mayConnectOften
	}
	if step.replaces || step.rights.Inbox != "" {
		is.denied = 0
	}
	names := step.names.forHandle(was.user.Handle) &^ is.denied
	term := was.term
	if c.Expires {
		term = step.hours
	}
	isOwn := was.alone[0] != 0 || was.minted[0] == 0 || names&^was.groupAbilities() != 0 || (c.Expires && !c.Temporary)
	var named, namedAlone future
	for hour := range term {
		if was.isException && hour >= was.term && step.namesTerms() {
			kept &= was.former | was.minted[hour]
		}
		named[hour] = mayConnect | kept | names
		if isOwn {
			namedAlone[hour] = named[hour]
		}
	}
	if step.hours == 1 { // what was to follow in two hours may begin earlier
		named[1], namedAlone[1] = was.minted[2], was.alone[2]
	}
	s.checkGains(was, is, named, namedAlone)
	beginsException := c.Temporary && !isFirst && is.minted[0]&^was.former != 0
	is.isException = is.term != forGood && (was.isException || beginsException)
	switch {
	case isFirst:
		is.former = is.minted[0]
	case !c.Temporary:
		is.former |= names
	}
	is.denied |= step.denies.forHandle(was.user.Handle) & was.minted[0]
	return is
}

// replaceCredential has credential create --replace --account shop checked, whose grant is then one of grantSteps. rights may be nil.
func (s *search) replaceCredential(was story, rights *bus.AccountRights) story {
	machine := was.user
	machine.V, machine.Role, machine.Machine = record.UserVersion, bus.Member, true
	table := rules.NewTable(rules.Keep{})
	table.Put(stream.Record{Key: machine.Key.Hex(), Revision: 1, Value: s.encode(machine)})
	setup := bus.MachineSetup{Handle: machine.Handle, Replace: true, Accounts: []bus.AppAccount{"shop"}, Rights: rights}
	err := change.CheckMachineSetup(table.At(was.now, stream.NewestLevel), change.Caller{Name: "direct"}, setup)
	switch hasEnded := len(machine.AccountGrants()) > 0 && was.minted[0] == 0; {
	case hasEnded && err == nil:
		s.fail(was, "a replaced credential revives the grant")
	case !hasEnded && err != nil:
		s.fail(was, "a replaced credential is refused: %v", err)
	}
	return was
}

func (s *search) revoke(was story) story {
	if len(was.user.AccountGrants()) == 0 {
		return was
	}
	is := s.mustTake(was, "revoke", accesstest.GrantEvent{Revoke: true})
	s.checkGains(story{}, is, future{}, future{})
	is.denied = 0
	return is
}

func (s *search) wait(was story) story {
	was.now, was.denied = hoursAfter(was.now, 1), 0
	is := s.mustTake(was, "an hour passes", accesstest.GrantEvent{})
	if want := (future{was.minted[1], was.minted[2], was.minted[2]}); is.minted != want {
		s.fail(is, "minted is %v, and was to be %v", is.minted, want)
	}
	return is
}

func (s *search) rename(was story) story {
	given, _ := givenBy(was.group())
	is, err := s.take(was, "rename to anna", accesstest.GrantEvent{Rename: "anna", Groups: given})
	if err != nil {
		if mayDepend := was.group() == "dev" || strings.Contains(was.path, "{handle}"); !mayDepend || was.user.Account == nil {
			s.fail(is, "refused: %v", err)
		}
		return was
	}
	s.checkGains(was, is, future{}, future{})
	is.denied |= is.denied.forHandle("anna") & mayAdminAnna
	return is
}

// signIn moves the user to a group. A sign-in with the same group names nothing.
func (s *search) signIn(was story, group string) story {
	given, _ := givenBy(group)
	joined := was
	joined.user.Account = &bus.Account{Groups: []string{group}}
	is := s.mustTake(joined, "sign in with "+group, accesstest.GrantEvent{SignIn: true, Groups: given})
	var named future
	if all := is.groupAbilities(); group != was.group() {
		named = future{all &^ was.denied, all, all}
	}
	s.checkGains(was, is, named, future{})
	return is
}

func (s *search) followGroups(was story) story {
	is := s.mustTake(was, "grant --follow-groups", accesstest.GrantEvent{Grant: &bus.GrantChange{FollowGroups: true}})
	all := is.groupAbilities()
	s.checkGains(story{}, is, future{all, all, all}, future{})
	is.denied = 0
	return is
}

type grantBackend = Grants

// storyGrants applies the steps of a plan to a story.
type storyGrants struct {
	grantBackend
	take func(bus.GrantChange)
}

func (s storyGrants) GrantAccount(_ context.Context, _ bus.AppAccount, _ string, c bus.GrantChange) (bus.Change, error) {
	s.take(c)
	return bus.Change{}, nil
}

// exportAndApply applies an unedited export. That gives nothing, and afterwards the file says what is minted.
func (s *search) exportAndApply(was story) story {
	h := was.user.Handle
	cluster := newShop()
	cluster.user(h).SignPub = was.user.Key
	cluster.Now, cluster.Grants = was.now, rules.GrantInfos(was.user, was.now, rules.CurrentGrants)
	is := was
	is.path += "; export and apply"
	text, err := Export(cluster.State).Bytes()
	if err != nil {
		s.t.Fatal(err)
	}
	f, err := accessfile.Parse(bytes.NewReader(text))
	if err != nil {
		s.t.Fatal(err)
	}
	grants := storyGrants{take: func(c bus.GrantChange) { is = s.mustTake(is, "its step", accesstest.GrantEvent{Grant: &c}) }}
	plan, err := makeTestPlan(f, cluster.State, Options{Prune: true, MaxLosingAccess: 1, Grants: grants})
	for i := 0; err == nil && i < len(plan.Steps); i++ {
		_, err = plan.Steps[i].Do(s.t.Context(), nil)
		is.former |= is.minted[0] | is.minted[1]
	}
	if err != nil {
		s.fail(is, "%v", err)
	}
	s.checkGains(was, is, future{}, future{})
	var stated []bus.GrantInfo
	if entry, ok := f.Accounts["shop"].Users[h]; ok {
		g, _, _ := entry.At(h, was.now)
		stated = append(stated, g)
	}
	for hour, want := range s.show(stated, was.now) {
		if got := is.minted[hour]; got.forHandle(h) != want.forHandle(h) { // an entry does not say which handle an inbox has
			s.fail(is, "the file says %v for hour %d, and minted is %v", want, hour, got)
		}
	}
	return is
}

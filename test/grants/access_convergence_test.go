package grants

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

const (
	convergenceRounds = 200
	// roundsPerExpiry is the most rounds that share one expiry, and so the number of rooms and sets of users.
	roundsPerExpiry = 20
	// maxExpiryDelay limits how long the rounds that share an expiry may take.
	maxExpiryDelay = time.Minute
)

// After apply --prune --yes, real clients can do exactly what a random file says, whatever the state was before. That
// holds before and after the file's expiries, --check passes, and nobody whose access stays the same is disconnected.
// A file that can't be matched changes nothing.
//
// Each round has a room, three users with keys and a new member of a single sign-on group. The rounds run in batches
// that share one expiry, and later batches reuse the rooms and users with whatever the earlier ones left.
func TestApplyConverges(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := newConvergenceRun(t)

	roundDuration := time.Second // an estimate, until a batch has been measured
	for next := 0; next < convergenceRounds; {
		began := time.Now()
		expiry := began.Add(min((roundsPerExpiry+3)*roundDuration, maxExpiryDelay)).UTC().Truncate(time.Second)

		var batch []*convergenceRound
		for len(batch) < roundsPerExpiry && next < convergenceRounds && time.Until(expiry) > 2*roundDuration {
			round := c.runRound(next, expiry)
			if time.Now().After(expiry) {
				t.Logf("round %d took beyond its expiry, and is repeated", next)
				break
			}
			round.stopOnMismatch(t)
			batch = append(batch, round)
			next++
		}
		roundDuration = time.Since(began) / time.Duration(max(len(batch), 1))
		if roundDuration > maxExpiryDelay/2 {
			tier.GiveUp(t, "the machine is too slow: a round takes %s", roundDuration)
		}

		cluster.Wait(t.Context(), time.Until(expiry))
		c.checkAfterExpiry(batch)
		t.Logf("%d rounds done, %s each: %v", next, roundDuration.Round(time.Millisecond), c.counts)
	}

	for _, event := range []string{"stayed connected", "lost access at once", "lost access at the expiry", "refused"} {
		if c.counts[event] == 0 {
			t.Errorf("it never happened: %s", event)
		}
	}
}

// convergenceRun is the cluster of TestApplyConverges.
type convergenceRun struct {
	planWorld
	t      *testing.T
	seed   uint64
	people [roundsPerExpiry][]*team.Person    // the users with keys
	latest [roundsPerExpiry]*convergenceRound // the last round of each room, whose entries stay in the file
	serial int
	counts map[string]int
}

// convergenceRound is the part of the access file that one round chooses, and what went wrong with it.
type convergenceRound struct {
	number     int
	room       bus.RoomID
	groupName  string
	group      modelGroup
	users      []*convergenceUser // the last one is the group's member
	expiry     time.Time
	history    []string // for the report of a failure
	mismatches []string
}

// convergenceUser is a user with their entries in the file.
type convergenceUser struct {
	*team.Person
	member modelMember
	grant  modelGrant

	isInGroup           bool
	isHeldBackInRoom    bool // see expect
	isHeldBackInAccount bool
	sessions            [2]probedSession // indexed by inRoom and inAccount
	wasAboutToExpire    [2]bool          // likewise; the earlier state had an expiry that passes during the test
}

// A user has one connection for the rooms, and one for the account.
const (
	inRoom = iota
	inAccount
)

// probedSession is a connection and what it could do when it was opened. conn is nil if the login was denied.
type probedSession struct {
	conn      *wire.Conn
	abilities abilities // without "manage", which is no permission of a connection
}

func (s probedSession) isOpen() bool { return s.conn != nil && s.conn.Flush() == nil }

func (s probedSession) close() {
	if s.conn != nil {
		s.conn.Close()
	}
}

func newConvergenceRun(t *testing.T) *convergenceRun {
	c := &convergenceRun{planWorld: newPlanWorld(t), t: t, seed: tier.Seed(t), counts: map[string]int{}}
	for slot := range roundsPerExpiry {
		c.AddRoom(bus.RoomID(fmt.Sprint("room-", slot)), c.Admin, bus.RoomOptions{})
		for _, letter := range []string{"a", "b", "c"} {
			c.people[slot] = append(c.people[slot], c.AddUser(fmt.Sprint(letter, slot)))
		}
	}
	return c
}

func (r *convergenceRound) logf(format string, args ...any) {
	r.history = append(r.history, fmt.Sprintf(format, args...))
}

func (r *convergenceRound) failf(format string, args ...any) {
	r.mismatches = append(r.mismatches, fmt.Sprintf(format, args...))
}

func (r *convergenceRound) stopOnMismatch(t *testing.T) {
	if len(r.mismatches) > 0 {
		t.Fatalf("round %d:\n%s\n\nwhat led to it:\n%s", r.number, strings.Join(r.mismatches, "\n"), strings.Join(r.history, "\n"))
	}
}

// expectations returns what the model allows u in the room and in the account.
func (r *convergenceRound) expectations(u *convergenceUser, isAfterExpiry bool) [2]expectation {
	var group modelGroup
	if u.isInGroup {
		group = r.group
	}
	fromMember, isMember := u.member.abilities(isAfterExpiry)
	fromGrant, hasGrant := u.grant.abilities(isAfterExpiry)
	return [2]expectation{
		inRoom:    expect(fromMember, isMember, roomAbilities(group.role, nil), u.isHeldBackInRoom),
		inAccount: expect(fromGrant, hasGrant, group.level.abilities(), u.isHeldBackInAccount),
	}
}

// runRound creates a random state, applies a random file to it, and checks the access before the expiry.
func (c *convergenceRun) runRound(number int, expiry time.Time) *convergenceRound {
	random := rand.New(rand.NewPCG(c.seed, uint64(number)))
	r := c.createEarlierState(number, expiry, random)
	for _, u := range r.users {
		u.sessions = c.openSessions(r, u)
	}

	if random.IntN(2) == 0 {
		r.group = pickGroup(random)
	}
	for _, u := range r.users {
		// --prune spares what an admin gave to a single sign-on user without an entry.
		if random.IntN(6) > 0 || u.isInGroup {
			u.member = pickMember(random)
		}
		if random.IntN(6) > 0 || u.isInGroup {
			u.grant = pickGrant(random)
		}
	}
	c.applyFile(r, random.IntN(4) == 0)

	for _, u := range r.users {
		c.checkEarlierSessions(r, u)
		c.checkNewSessions(r, u, false /* isAfterExpiry */)
	}
	return r
}

// createEarlierState starts a round with a random group, and makes random changes as an admin would by hand.
func (c *convergenceRun) createEarlierState(number int, expiry time.Time, random *rand.Rand) *convergenceRound {
	slot := number % roundsPerExpiry
	c.serial++
	r := &convergenceRound{
		number: number, room: bus.RoomID(fmt.Sprint("room-", slot)), groupName: fmt.Sprint("group-", c.serial), group: pickGroup(random), expiry: expiry,
	}
	for _, p := range c.people[slot] {
		r.users = append(r.users, &convergenceUser{Person: p})
	}
	groupMember := &convergenceUser{Person: team.NewPerson(c.t, fmt.Sprint("s", c.serial)), isInGroup: true}
	r.users = append(r.users, groupMember)

	if previous := c.latest[slot]; previous != nil {
		c.mustChange(func(ctx context.Context) (change.Result, error) {
			return c.Store.RevokeUser(ctx, previous.users[3].Key())
		})
	}
	c.latest[slot] = r
	c.mustChange(func(ctx context.Context) (change.Result, error) { return change.SetSSO(ctx, c.Store, c.ssoSettings()) })
	c.signInAgain(r)
	r.logf("the group gave %+v", r.group)

	for range 7 {
		u := pick(random, r.users...)
		if random.IntN(3) == 0 {
			c.changeGrantByHand(r, u, random)
		} else {
			c.changeMemberByHand(r, u, random)
		}
	}
	for _, u := range r.users {
		if m, _, exists := c.View.State().Membership(r.room, u.Key()); exists {
			r.logf("%s was %s as %s, added by %.6s", u.Name, m.Status, describeMembership(m), m.AddedBy)
		}
	}
	return r
}

// repeatUntilDecided calls try until it returns nil. Unlike cluster.WaitReady, it logs nothing, because the test makes
// thousands of such calls.
func (c *convergenceRun) repeatUntilDecided(what string, try func() error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), cluster.Patient(time.Minute))
	defer cancel()
	if err := cluster.Poll(ctx, func(context.Context) error { return try() }); err != nil {
		tier.GiveUp(c.t, "the cluster has not decided about %s: %v", what, err)
	}
}

// tryChange makes a change that the cluster's rules may refuse. It repeats the change until it is confirmed or refused.
func (c *convergenceRun) tryChange(do func(context.Context) (change.Result, error)) (err error) {
	c.repeatUntilDecided("a change", func() error {
		_, err = do(c.t.Context())
		if _, isUnconfirmed := errors.AsType[*change.Unproven](err); isUnconfirmed || bus.CodeOf(err) == bus.Unavailable {
			return err
		}
		return nil
	})
	return err
}

func (c *convergenceRun) mustChange(do func(context.Context) (change.Result, error)) {
	team.NoError(c.t, c.tryChange(do))
}

func (c *convergenceRun) signInAgain(r *convergenceRound) {
	c.mustChange(func(ctx context.Context) (change.Result, error) { return c.signIn(ctx, r.users[3].Person, r.groupName) })
}

func (c *convergenceRun) changeMemberByHand(r *convergenceRound, u *convergenceUser, random *rand.Rand) {
	if random.IntN(8) == 0 {
		err := c.tryChange(func(ctx context.Context) (change.Result, error) { return c.Store.RemoveMember(ctx, r.room, u.Key()) })
		r.logf("%s was removed: %v", u.Name, err)
		u.isHeldBackInRoom = true
		return
	}

	role := pick(random, bus.Reader, bus.Writer, bus.Owner)
	end := pick(random, endsNever, endsDuringTest, endsNextWeek)
	grant := bus.MemberGrant{Role: role, ExpiresAt: end.time(r.expiry), Topics: pickTopics(random, role, role).permissions()}
	grant.Replace = end == endsNever && grant.Topics == nil
	err := c.tryChange(func(ctx context.Context) (change.Result, error) {
		return c.Store.AdmitMember(ctx, r.room, u.Key(), grant)
	})
	r.logf("%s was made %s%s, %s: %v", u.Name, role, describeTime(grant.ExpiresAt), grant.Topics, err)

	u.wasAboutToExpire[inRoom] = u.wasAboutToExpire[inRoom] || end == endsDuringTest
	onlyPromotesGroupMember := r.group.role != "" && end != endsNever && grant.Topics == nil
	u.isHeldBackInRoom = u.isHeldBackInRoom || (err == nil && !onlyPromotesGroupMember)
}

func (c *convergenceRun) changeGrantByHand(r *convergenceRound, u *convergenceUser, random *rand.Rand) {
	u.isHeldBackInAccount = true
	if random.IntN(8) == 0 {
		err := c.tryChange(func(ctx context.Context) (change.Result, error) { return c.Store.RevokeAccount(ctx, "shop", u.Key()) })
		r.logf("the account of %s was revoked: %v", u.Name, err)
		return
	}

	rights, end := pickLevel(random).rights(), pick(random, endsNever, endsDuringTest, endsNextWeek)
	u.wasAboutToExpire[inAccount] = u.wasAboutToExpire[inAccount] || end == endsDuringTest

	request := record.GrantExactly(rights)
	request.ExpiresAt = end.time(r.expiry)
	request.Expires = request.ExpiresAt != nil
	request.Temporary = request.Expires
	err := c.tryChange(func(ctx context.Context) (change.Result, error) {
		return c.Store.GrantAccount(ctx, "shop", u.Key(), request)
	})
	r.logf("%s was granted %s%s: %v", u.Name, request.Rights, describeTime(request.ExpiresAt), err)
}

// ssoSettings returns the settings with the groups of the latest rounds.
func (c *convergenceRun) ssoSettings() bus.SSOSettings {
	const week = 7 * 24 * 60 * 60
	settings := bus.SSOSettings{Issuer: c.issuer, Client: "unibus", Lasts: week, SignIn: week}
	for _, r := range c.latest {
		if r == nil {
			continue
		}

		group := bus.SSOGroup{Group: r.groupName, Rooms: []bus.InvitedRoom{}, Accounts: []bus.AccountAccess{}}
		if r.group.role != "" {
			group.Rooms = append(group.Rooms, bus.InvitedRoom{Room: r.room, Role: r.group.role})
		}
		if r.group.level != noAccess {
			group.Accounts = append(group.Accounts, bus.AccountAccess{Account: "shop", AccountRights: r.group.level.rights()})
		}
		settings.Groups = append(settings.Groups, group)
	}
	return settings
}

// writeFile writes the access file for the round current. It has that round's room, and everything of the other rounds
// that --prune would otherwise remove.
func (c *convergenceRun) writeFile(current *convergenceRound, omitsAllTopics bool) string {
	file := dict{"version": 3, "sso": dict{"issuer": c.issuer, "client": "unibus"}, "users": dict{"admin": dict{"role": "admin"}}}
	for _, p := range slices.Concat(c.people[:]...) {
		entryAt(file, "users", p.Name)
	}

	for _, r := range c.latest {
		if r == nil {
			continue
		}

		groupRooms := entryAt(file, "sso", "groups", r.groupName)
		if r.group.role != "" {
			groupRooms[string(r.room)] = r.group.role
		}
		if r.group.level != noAccess {
			entryAt(file, "accounts", "shop", "groups")[r.groupName] = r.group.level.entry()
		}
		for _, u := range r.users {
			if grants := entryAt(file, "accounts", "shop", "users"); u.grant.level != noAccess {
				grants[u.Name] = u.grant.entry(r.expiry)
			}
		}
	}

	members := entryAt(file, "rooms", current.room, "members")
	members["admin"] = "owner"
	for _, u := range current.users {
		if u.member.role != "" {
			members[u.Name] = u.member.text(current.expiry, omitsAllTopics)
		}
		current.logf("the file has for %s: %v, and %v", u.Name, members[u.Name], entryAt(file, "accounts", "shop", "users")[u.Name])
	}
	current.logf("the file's group gives %+v", current.group)

	text, err := json.Marshal(file)
	team.NoError(c.t, err)
	return writeAccessFile(c.t, string(text))
}

// applyFile applies the round's file, and runs --check. If the file is one of those that apply may refuse, and it does,
// the file is corrected and applied again.
func (c *convergenceRun) applyFile(r *convergenceRound, omitsAllTopics bool) {
	run := func(file, flag string) cluster.Result {
		result := team.RetryCommand(func() cluster.Result {
			return c.CLI("apply", file, "--prune=100", "--skip-issuer-check", "--secrets-out=-", flag)
		})
		r.logf("apply %s: exit %d\n%s%s", flag, result.Code, result.Stdout, result.Stderr)
		return result
	}

	// A temporary entry can't have topics if a group's role follows it.
	groupEntry := &r.users[3].member
	limitsGroupMember := r.group.role != "" && groupEntry.topics != nil && groupEntry.end != endsNever && groupEntry.then == ""

	recordsBefore := c.readRecords(r)
	file := c.writeFile(r, omitsAllTopics)
	result := run(file, "--yes")
	isRefusedForRestriction := omitsAllTopics && strings.Contains(result.Stderr, "to some topics")
	isRefusedForGroup := limitsGroupMember && strings.Contains(result.Stderr, "cannot have other topics")
	if result.Code == 1 && (isRefusedForRestriction || isRefusedForGroup) {
		c.counts["refused"]++
		if c.readRecords(r) != recordsBefore {
			r.failf("the refused file has changed something")
		}
		if limitsGroupMember {
			groupEntry.topics = nil
		}
		file = c.writeFile(r, false /* omitsAllTopics */)
		result = run(file, "--yes")
	}

	if result.Code != 0 {
		r.failf("apply has failed")
	} else if run(file, "--check").Code != 0 {
		r.failf("--check fails after apply")
	}
}

// readRecords returns the revisions of the records that a round's file can change.
func (c *convergenceRun) readRecords(r *convergenceRound) (revisions string) {
	state := c.CurrentView().State()
	for _, u := range r.users {
		_, userRevision, _ := state.User(u.Key())
		_, memberRevision, _ := state.Membership(r.room, u.Key())
		revisions += fmt.Sprintln(userRevision, memberRevision)
	}
	return revisions
}

// checkEarlierSessions checks the connections that u had before the file was applied, and closes them. A connection must
// be closed if it exceeds the file, and must be open if it has exactly what the file gives.
func (c *convergenceRun) checkEarlierSessions(r *convergenceRound, u *convergenceUser) {
	for place, want := range r.expectations(u, false /* isAfterExpiry */) {
		session := u.sessions[place]
		isUnchanged := slices.Equal(session.abilities, withoutManage(want.least)) && slices.Equal(want.least, want.most)

		// Two changes close a connection although its permissions stay. If the file lifts an imminent expiry, the client
		// needs a new credential. And a grant with "then" takes two writes, of which the first gives the later permissions.
		takesTwoWrites := place == inAccount && u.grant.then != noAccess && u.grant.end != endedYesterday
		mayHaveToReconnect := u.wasAboutToExpire[place] || takesTwoWrites

		switch {
		case !want.most.includes(session.abilities):
			c.counts["lost access at once"]++
			if session.isOpen() {
				r.failf("%s is still connected with %q, but may have only %q", u.Name, session.abilities, want.most)
			}
		case isUnchanged && len(session.abilities) > 0 && !mayHaveToReconnect:
			c.counts["stayed connected"]++
			if !session.isOpen() {
				r.failf("%s was disconnected, although they keep %q", u.Name, session.abilities)
			}
		}
		session.close()
	}
}

func withoutManage(a abilities) abilities {
	return slices.DeleteFunc(slices.Clone(a), func(ability string) bool { return ability == "manage" })
}

// checkNewSessions connects as u, and compares what they can do with the model.
func (c *convergenceRun) checkNewSessions(r *convergenceRound, u *convergenceUser, isAfterExpiry bool) {
	u.sessions = c.openSessions(r, u)
	got := [2]abilities{inRoom: u.sessions[inRoom].abilities, inAccount: u.sessions[inAccount].abilities}

	// Of a room's members, only the owners may see who is connected.
	if c.API(1, u.Person).DoWithRetry(c.t, http.MethodGet, "/v1/rooms/"+string(r.room)+"/presence", nil).Status == http.StatusOK {
		got[inRoom] = append(slices.Clone(got[inRoom]), "manage")
	}

	for place, want := range r.expectations(u, isAfterExpiry) {
		c.counts["compared"]++
		if !want.isMetBy(got[place]) {
			r.failf("%s in the %s (after the expiry: %t) can do %q, want at least %q and at most %q",
				u.Name, [2]string{inRoom: "room", inAccount: "account"}[place], isAfterExpiry, got[place], want.least, want.most)
		}
	}
}

// checkAfterExpiry checks that the expiry of the rounds in batch has closed the connections that exceed the file now,
// and that new ones get what the file says.
func (c *convergenceRun) checkAfterExpiry(batch []*convergenceRound) {
	for _, r := range batch {
		for _, u := range r.users {
			for place, want := range r.expectations(u, true /* isAfterExpiry */) {
				if session := u.sessions[place]; !want.most.includes(session.abilities) {
					c.counts["lost access at the expiry"]++
					team.WantClosedSoon(c.t, session.conn)
				}
				u.sessions[place].close()
			}
		}
	}

	for _, r := range batch {
		c.signInAgain(r) // a group adds a user whose membership has expired at their next sign-in
		for _, u := range r.users {
			c.checkNewSessions(r, u, true /* isAfterExpiry */)
			u.sessions[inRoom].close()
			u.sessions[inAccount].close()
		}
		r.stopOnMismatch(c.t)
	}
}

// openSessions connects to the rooms and to the account as u, and tries what each connection can do.
func (c *convergenceRun) openSessions(r *convergenceRound, u *convergenceUser) (sessions [2]probedSession) {
	roomProbes := map[string]string{}
	for _, topic := range probedTopics {
		roomProbes["publish "+topic] = protocol.RoomSubject(r.room, u.Key(), topic+".x")
		roomProbes["subscribe "+topic] = protocol.RoomTopicSubscribe(r.room, topic+".x")
		roomProbes["answer "+topic] = protocol.RequestTopicSubscribe(r.room, topic+".x")
	}
	accountProbes := map[string]string{"publish a": "a.x", "publish b": "b.x", "subscribe a": "a.x"}

	node := 1 + r.number%3
	c.repeatUntilDecided("the logins of "+u.Name, func() error {
		var roomErr, accountErr error
		sessions[inRoom], roomErr = c.probeSession(node, u.Person, "", roomProbes)
		sessions[inAccount], accountErr = c.probeSession(node, u.Person, "APP_shop", accountProbes)
		return errors.Join(roomErr, accountErr)
	})
	return sessions
}

// probeSession logs in with an account's token, or "" for the rooms. It tries each of probes, which maps an ability to
// its subject. It returns an error if the login isn't decided, or the connection breaks.
func (c *convergenceRun) probeSession(node int, p *team.Person, token string, probes map[string]string) (probedSession, error) {
	conn, err := c.DialRaw(node, 10*time.Second)
	if err != nil {
		return probedSession{}, err
	}
	c.t.Cleanup(conn.Close)

	fields := wire.AuthFields(p.Pair, conn.Info.Nonce)
	if token != "" {
		fields["auth_token"] = token
	}
	began := time.Now()
	if err := conn.Connect(fields); err != nil {
		conn.Close()
		if errors.Is(err, wire.ErrDenied) && time.Since(began) < team.MaxDenialLatency {
			return probedSession{}, nil
		}
		return probedSession{}, err
	}

	session := probedSession{conn: conn}
	for ability, subject := range probes {
		if strings.HasPrefix(ability, "publish") {
			err = conn.Pub(subject, "", "")
		} else {
			err = errors.Join(conn.Sub(subject, "", "1"), conn.Unsub("1"))
		}

		if err == nil {
			session.abilities = append(session.abilities, ability)
		} else if !strings.Contains(err.Error(), "Permissions Violation") {
			return probedSession{}, err
		}
	}

	slices.Sort(session.abilities)
	conn.KeepAlive()
	return session, nil
}

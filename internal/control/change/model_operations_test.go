package change_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// An operation is an event that can affect access. To add one, write a plan function and list it in operations. If it
// creates a grant that is used later, give the grant a grantHistory and check it in run.compare. If it changes a
// membership or a grant, list it in run.statementOf or run.watchGrantRules.
type operation struct {
	name   string
	weight int
	// plan has no side effects. It returns nil if the step does not apply to the current state.
	plan func(r *run, s step) *plan
}

// A step is an operation with random arguments, of which it uses some.
type step struct {
	op          *operation
	by, who     int
	room, other int
	role        role
	minutes     modelTime // may be never
	n           int       // 0 to 5
}

type plan struct {
	text    string
	allowed bool         // whether the model allows the step
	do      func() error // runs the step in unibus
	apply   func()       // updates the model, if the step succeeded in unibus
}

var operations = []operation{
	{"wait", 6, wait},
	{"add member", 14, addMember},
	{"set topics", 8, setTopics},
	{"limit", 8, limit},
	{"accept", 5, accept},
	{"remove member", 4, removeMember},
	{"consent", 1, consent},
	{"set grant_to", 4, setGrantTo},
	{"request", 5, request},
	{"approve", 4, approve},
	{"end shifts", 1, endShifts},
	{"archive", 1, archive},
	{"hook secret", 7, hookSecret},
	{"revoke hook", 1, revokeHook},
	{"add user", 1, addUser},
	{"create invite", 3, createInvite},
	{"redeem invite", 2, redeemInvite},
	{"create reusable invite", 4, createFleetInvite},
	{"enrol host", 5, enrolHost},
	{"rebuild host", 5, rebuildHost},
	{"take over invite", 2, takeOverInvite},
	{"renew invite", 1, renewFleetInvite},
	{"withdraw reusable invite", 1, withdrawFleetInvite},
	{"expire absent hosts", 2, expireAbsentHosts},
	{"suspend", 4, suspend},
	{"resume", 8, resume},
	{"revoke", 1, markRevoked},
	{"rotate", 6, rotate},
	{"set expiry", 4, setExpiry},
	{"set admin", 4, setAdmin},
	{"set auditor", 3, setAuditor},
	{"set auditor group", 1, setAuditorGroup},
	{"sign in", 6, signIn},
	{"unlink account", 1, unlinkAccount},
	{"set groups", 1, setGroups},
	{"grant account", 8, grantShop},
	{"limit account", 4, grantShop},
	{"replace credential", 2, replaceCredential},
	{"follow groups", 1, followGroups},
	{"revoke account", 2, revokeShop},
	{"record expired grants", 1, recordExpiredGrants},
	{"remove default account", 2, removeDefault},
	{"set machine", 3, setMachine},
	{"set group accounts", 3, setGroupAccounts},
	{"create token", 8, createToken},
	{"revoke token", 1, revokeToken},
	{"back up", 1, backUp},
	{"restore", 1, restore},
}

func (r *run) until(s step) modelTime { return min(r.now+s.minutes, never) }

func (m modelTime) describe() string {
	if m == never {
		return "permanently"
	}
	return "for " + bus.BriefDuration(time.Duration(m)*time.Minute)
}

func errorOf[T any](_ T, err error) error { return err }

// exists reports whether a person can be changed.
func (r *run) exists(who int) bool { return r.people[who].exists && !r.people[who].revoked }

func (r *run) mayManage(s step) bool { return r.manages(s.by, s.room) && !r.rooms[s.room].archived }

func wait(r *run, s step) *plan {
	minutes := [...]modelTime{10, 55, 55, 2 * hour, 7 * hour, 25 * hour}[s.n]
	return &plan{"time passes " + minutes.describe(), true, func() error { return nil }, func() { r.now += minutes }}
}

// addedPerson returns whom the step "add member" adds. That is often the caller.
func addedPerson(s step) int {
	if s.n == 0 && s.by != operator && s.by != root {
		return s.by
	}
	return s.who
}

func addMember(r *run, s step) *plan {
	s.who = addedPerson(s)
	if !r.mayManage(s) || !r.exists(s.who) {
		return nil
	}
	p, until := &r.people[s.who], r.until(s)
	if p.shop.isDefault && !r.isAdmin(s.by) { // it may be only an invitation
		return nil
	}
	seat := &p.rooms[s.room]
	makesPermanent := seat.byGroup && until == never
	has := seat.has(s.role, until)
	return &plan{
		fmt.Sprintf("%s adds %s to %s as %s %s", names[s.by], names[s.who], rooms[s.room], s.role, s.minutes.describe()),
		!p.shop.isDefault && (s.role != owner || seat.topics == allTopics) && (until == never || s.role > seat.permanent) &&
			((has && !makesPermanent) || r.mayGrant(s.by, s.room, until, p.expiry, makesPermanent || s.role == owner)),
		func() error {
			return errorOf(r.storeFor(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who],
				bus.MemberGrant{Role: s.role.roomRole(), ExpiresAt: until.time(), Replace: until == never}))
		},
		func() {
			i := seat.invitation
			sameInvitation := r.invited(s.who, s.room) && i.role == s.role && i.until == until
			switch {
			case r.isAdmin(s.by) || (p.consents && !sameInvitation) || seat.role() != none:
				r.grantRole(s.who, s.room, s.role, until, seat.throughAfter(s.role, until))
			case !sameInvitation:
				seat.invitation = pendingGrant{role: s.role, until: until, history: grantHistory{creator: s.by, room: s.room}}
			}
		},
	}
}

func accept(r *run, s step) *plan {
	i := r.people[s.who].rooms[s.room].invitation
	if i.role == none || !r.active(s.who) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s accepts the invitation to %s", names[s.who], rooms[s.room]), r.invited(s.who, s.room) && !r.people[s.who].shop.isDefault,
		func() error { return errorOf(r.storeFor(s.who).AcceptRoom(r.ctx, rooms[s.room], r.keys[s.who])) },
		func() { r.grantRole(s.who, s.room, i.role, i.until, noRoom) },
	}
}

func removeMember(r *run, s step) *plan {
	was := &r.people[s.who].rooms[s.room]
	if (!r.mayManage(s) && (s.by != s.who || !r.active(s.by))) || (was.role() == none && !r.invited(s.who, s.room)) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s removes %s from %s", names[s.by], names[s.who], rooms[s.room]), true,
		func() error { return errorOf(r.storeFor(s.by).RemoveMember(r.ctx, rooms[s.room], r.keys[s.who])) },
		func() {
			*was = roomAccess{removedByHand: was.removedByHand || was.role() != none, request: was.request, topics: was.topics}
		},
	}
}

func consent(r *run, s step) *plan {
	if !r.active(s.who) || r.people[s.who].consents {
		return nil
	}
	return &plan{
		names[s.who] + " accepts all rooms in advance", true,
		func() error {
			return errorOf(r.storeFor(s.who).SetConsent(r.ctx, r.keys[s.who], bus.Consent{Rooms: rooms[:]}))
		},
		func() { r.people[s.who].consents = true },
	}
}

func setGrantTo(r *run, s step) *plan {
	to, trusted := rooms[s.other], s.other
	switch {
	case !r.mayManage(s):
		return nil
	case s.other == s.room:
		to, trusted = "", noRoom
	case r.rooms[s.other].archived || (!r.isAdmin(s.by) && r.roleOf(s.by, s.other) == none):
		return nil
	}
	room := &r.rooms[s.room]
	if room.grantTo == trusted && (trusted == noRoom || room.history.creator == s.by) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s sets grant_to of %s to %q", names[s.by], rooms[s.room], to),
		to == "" || r.mayGrant(s.by, s.room, never, never, true),
		func() error {
			return errorOf(r.storeFor(s.by).PatchRoom(r.ctx, rooms[s.room], bus.RoomPatch{GrantTo: &to}))
		},
		func() { room.grantTo, room.history = trusted, grantHistory{creator: s.by, room: s.room} },
	}
}

// approveRequest grants a person the role that they requested, unless they have more.
func (r *run) approveRequest(who, room int, until modelTime, through int) {
	s := &r.people[who].rooms[room]
	if asked := s.request.role; s.temporary < asked || s.through != noRoom || s.until <= until {
		r.grantRole(who, room, asked, until, through)
	}
	s.request = pendingGrant{}
}

func request(r *run, s step) *plan {
	if !r.active(s.who) || r.rooms[s.room].archived || r.people[s.who].shop.isDefault {
		return nil
	}
	asked := pendingGrant{
		role: min(s.role, writer), until: r.now + 12*hour, minutes: min(s.minutes, 30*day),
		history: grantHistory{creator: s.who},
	}
	return &plan{
		fmt.Sprintf("%s asks to be %s of %s %s", names[s.who], asked.role, rooms[s.room], asked.minutes.describe()), true,
		func() error { // as the API does
			id, k := rooms[s.room], r.keys[s.who]
			_, err := change.RequestAccess(r.ctx, r.storeFor(s.who), k,
				bus.AccessRequest{Room: id, Role: asked.role.roomRole(), Seconds: 60 * int64(asked.minutes)})
			if g, _, _, needsAnswer := access.GrantForRequest(r.cluster.State(), id, k, k); err == nil && needsAnswer == nil {
				g.Asked = true
				_, err = r.storeFor(s.who).AdmitMember(r.ctx, id, k, g)
			}
			return err
		},
		func() {
			seats, room := &r.people[s.who].rooms, r.rooms[s.room]
			seats[s.room].request = asked
			if room.grantTo == noRoom || r.rooms[room.grantTo].archived || !seats[room.grantTo].countsForGrantTo() {
				return
			}
			until := min(r.now+asked.minutes, r.expiryOf(room.history.creator))
			if behind := seats[room.grantTo]; behind.permanent == none {
				until = min(until, behind.until)
			}
			r.approveRequest(s.who, s.room, until, room.grantTo)
		},
	}
}

func approve(r *run, s step) *plan {
	seat := r.people[s.who].rooms[s.room]
	if !r.mayManage(s) || s.by == s.who || seat.request.role == none || !r.exists(s.who) {
		return nil
	}
	asked, until := seat.request.role, r.now+seat.request.minutes
	has := asked <= seat.permanent || (seat.through == noRoom && asked <= seat.temporary && until <= seat.until)
	return &plan{
		fmt.Sprintf("%s approves the request of %s for %s", names[s.by], names[s.who], rooms[s.room]),
		r.hasPendingRequest(s.who, s.room) && !r.people[s.who].shop.isDefault &&
			(has || r.mayGrant(s.by, s.room, until, r.expiryOf(s.who), false)),
		func() error {
			return errorOf(r.storeFor(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who],
				bus.MemberGrant{Role: asked.roomRole(), ExpiresAt: until.time(), Asked: true}))
		},
		func() { r.approveRequest(s.who, s.room, until, noRoom) },
	}
}

func endShifts(r *run, _ step) *plan {
	ended := r.cluster.State().ExpiredMemberships()
	if len(ended) == 0 {
		return nil
	}
	return &plan{"a node records the ended shifts", true, func() (err error) {
		for _, e := range ended {
			err = errors.Join(err, errorOf(r.cluster.Store.ExpireMembership(r.ctx, e)))
		}
		return err
	}, func() {}}
}

func archive(r *run, s step) *plan {
	if s.room != den || !r.mayManage(s) || s.n > 0 {
		return nil
	}
	return &plan{
		names[s.by] + " archives den", true,
		func() error { return errorOf(r.storeFor(s.by).ArchiveRoom(r.ctx, rooms[den], false)) },
		func() { r.rooms[den].archived = true },
	}
}

var hookNames = [...]bus.HookName{"hook", "read-token"}

// hookSecret creates a hook, or renews it.
func hookSecret(r *run, s step) *plan {
	kind := min(s.n%3, readToken)
	h, end := &r.rooms[s.room].hooks[kind], min(r.until(s), r.expiryOf(s.by))
	if !r.mayManage(s) || len(r.secrets) == 8 { // the most secrets that a hook keeps
		return nil
	}
	var ttl time.Duration
	if s.minutes != never {
		ttl = time.Duration(s.minutes) * time.Minute
	}
	var made bus.HookCreated
	return &plan{
		fmt.Sprintf("%s gets a secret of the %s of %s %s", names[s.by], hookNames[kind], rooms[s.room], s.minutes.describe()),
		r.mayGrant(s.by, s.room, end, never, false) &&
			(kind != readToken || (s.by != operator && r.roleOf(s.by, s.room) == owner)),
		func() (err error) {
			if h.exists {
				made, err = r.storeFor(s.by).RenewHook(r.ctx, rooms[s.room], hookNames[kind], &ttl)
			} else {
				made, err = r.storeFor(s.by).CreateHook(r.ctx, rooms[s.room], record.RandomPublicKey(),
					bus.NewHook{Name: hookNames[kind], TTL: ttl, Reads: kind == readToken})
			}
			return err
		},
		func() {
			for i := range r.secrets {
				if old := &r.secrets[i]; old.room == s.room && old.kind == kind {
					old.until = min(old.until, r.now+hour)
					if h.end <= r.now || !r.mayGrant(old.history.creator, s.room, old.until, never, false) {
						old.until = min(old.until, h.end)
					}
				}
			}
			*h = hook{true, end}
			r.secrets = append(r.secrets, secret{made.Secret, s.room, kind, never, grantHistory{creator: s.by, room: s.room}})
		},
	}
}

func revokeHook(r *run, s step) *plan {
	kind := s.n % 2
	h := &r.rooms[s.room].hooks[kind]
	if !r.mayManage(s) || !h.exists {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s revokes the %s of %s", names[s.by], hookNames[kind], rooms[s.room]), true,
		func() error { return errorOf(r.storeFor(s.by).RevokeHook(r.ctx, rooms[s.room], hookNames[kind])) },
		func() {
			*h = hook{}
			for i := range r.secrets {
				if old := &r.secrets[i]; old.room == s.room && old.kind == kind {
					old.until = 0
				}
			}
		},
	}
}

func addUser(r *run, s step) *plan {
	if !r.isAdmin(s.by) || r.people[s.who].exists {
		return nil
	}
	p, k := person{exists: true, admin: s.n == 0, expiry: never}, record.RandomPublicKey()
	if !p.admin {
		p.expiry = r.expiryOf(s.by)
	}
	return &plan{
		fmt.Sprintf("%s registers %s as %s", names[s.by], names[s.who], busRole(p.admin)), r.mayAdmit(s.by, p, false),
		func() error {
			return errorOf(r.storeFor(s.by).AddUser(r.ctx, k, bus.Handle(names[s.who]), busRole(p.admin)))
		},
		func() { r.people[s.who], r.keys[s.who] = p, k },
	}
}

func busRole(admin bool) bus.Role {
	if admin {
		return bus.Admin
	}
	return bus.Member
}

func createInvite(r *run, s step) *plan {
	if !r.isAdmin(s.by) || r.rooms[s.room].archived || len(r.invites) == 3 {
		return nil
	}
	i := invite{admin: s.n == 0, room: s.room, role: s.role, end: r.until(s), history: grantHistory{creator: s.by}}
	asked := bus.NewInvite{
		Role: busRole(i.admin), Until: i.end.time(),
		Rooms: []bus.InvitedRoom{{Room: rooms[s.room], Role: s.role.roomRole()}},
	}
	if !i.admin && i.end == never {
		i.end = r.expiryOf(s.by)
	}
	i.until = min(r.now+day, i.end)
	return &plan{
		fmt.Sprintf("%s creates an invite for a new %s %s, %s of %s", names[s.by], asked.Role, s.minutes.describe(),
			s.role, rooms[s.room]),
		r.mayAdmit(s.by, person{admin: i.admin, expiry: i.end}, false),
		func() error {
			made, err := r.storeFor(s.by).CreateInvite(r.ctx, asked)
			i.token = made.Token
			return err
		},
		func() { r.invites = append(r.invites, i) },
	}
}

func redeemInvite(r *run, s step) *plan {
	if s.n >= len(r.invites) || r.people[s.who].exists {
		return nil
	}
	i, k := &r.invites[s.n], record.RandomPublicKey()
	p := person{exists: true, admin: i.admin, expiry: i.end}
	if !p.admin {
		p.expiry = min(p.expiry, r.expiryOf(i.history.creator))
	}
	return &plan{
		fmt.Sprintf("%s redeems invite %d", names[s.who], s.n+1), r.redeemable(*i) && r.mayAdmit(i.history.creator, p, false),
		func() error {
			i.until = 0 // it works once, also if the newcomer is refused
			return errorOf(r.cluster.Store.RedeemInvite(r.ctx, i.token, k, bus.Handle(names[s.who])))
		},
		func() {
			if r.people[s.who], r.keys[s.who] = p, k; !r.rooms[i.room].archived {
				r.grantRole(s.who, i.room, i.role, never, noRoom)
			}
		},
	}
}

// changeUser plans an admin's change of a person. If the person gains access, the admin must be able to delegate it.
func (r *run) changeUser(
	s step, text string, edit func(*person), do func(*change.Store, bus.UserKey) (change.Result, error),
) *plan {
	was, is := r.people[s.who], r.people[s.who]
	if edit(&is); !r.isAdmin(s.by) || !r.exists(s.who) || is == was {
		return nil
	}
	gainsRole := !was.admin && (is.admin || (is.auditor && !was.auditor))
	gains := is.expiry > was.expiry || gainsRole || (was.suspended && !is.suspended) || (was.account && !is.account)
	return &plan{
		fmt.Sprintf(text, names[s.by], names[s.who]), is.revoked || !gains || r.mayAdmit(s.by, is, s.by == s.who),
		func() error { return errorOf(do(r.storeFor(s.by), r.keys[s.who])) },
		func() { r.people[s.who] = is },
	}
}

func (r *run) patch(p bus.UserPatch) func(*change.Store, bus.UserKey) (change.Result, error) {
	return func(s *change.Store, k bus.UserKey) (change.Result, error) { return s.PatchUser(r.ctx, k, p) }
}

func suspend(r *run, s step) *plan {
	return r.changeUser(s, "%s suspends %s", func(p *person) { p.suspended = true },
		func(s *change.Store, k bus.UserKey) (change.Result, error) { return s.SuspendUser(r.ctx, k) })
}

func resume(r *run, s step) *plan {
	return r.changeUser(s, "%s resumes %s", func(p *person) { p.suspended = false },
		func(s *change.Store, k bus.UserKey) (change.Result, error) { return s.ResumeUser(r.ctx, k) })
}

func markRevoked(r *run, s step) *plan {
	if s.by == s.who {
		return nil
	}
	return r.changeUser(s, "%s revokes %s", func(p *person) { p.revoked, p.suspended = true, false },
		func(store *change.Store, _ bus.UserKey) (change.Result, error) {
			return store.RevokePerson(r.ctx, names[s.who])
		})
}

func setExpiry(r *run, s step) *plan {
	end := r.until(s)
	return r.changeUser(s, "%s lets %s in "+s.minutes.describe(), func(p *person) { p.expiry = end },
		r.patch(bus.UserPatch{Expires: true, ExpiresAt: end.time()}))
}

func setAdmin(r *run, s step) *plan {
	to := busRole(!r.people[s.who].admin)
	return r.changeUser(s, "%s makes %s "+string(to), func(p *person) { p.admin, p.auditor = !p.admin, false },
		r.patch(bus.UserPatch{Role: &to}))
}

func unlinkAccount(r *run, s step) *plan {
	if r.people[s.who].expiry <= r.now {
		return nil
	}
	return r.changeUser(s, "%s unlinks the account of %s", func(p *person) { p.account, p.shop = false, p.shop.unlinked() },
		r.patch(bus.UserPatch{NoAccount: true}))
}

// rotateKey applies a key rotation to the model. Only two things are lost: access granted through another room, and
// invites and login tokens, which belong to a key.
func (r *run) rotateKey(who int, k bus.UserKey) {
	r.replaced, r.keys[who] = append(r.replaced, r.keys[who]), k
	p := &r.people[who]
	p.revoked = false
	for n := range r.tokens {
		r.tokens[n].ended = r.tokens[n].ended || r.tokens[n].who == who
	}
	for room := range p.rooms {
		if s := &p.rooms[room]; s.through != noRoom {
			s.temporary = none
		}
	}
	for n := range r.invites {
		if i := &r.invites[n]; i.history.creator == who {
			i.until = 0
		}
	}
	for n := range r.fleets {
		if i := &r.fleets[n]; i.history.creator == who {
			i.until = 0
		}
	}
}

func rotate(r *run, s step) *plan {
	if !r.people[s.who].exists || (!r.isAdmin(s.by) && (s.by != s.who || !r.active(s.by))) {
		return nil
	}
	k := record.RandomPublicKey()
	text := fmt.Sprintf("%s gives %s a new key", names[s.by], names[s.who])
	failIn := 0
	if s.by == operator && s.n > 0 {
		text, failIn = fmt.Sprintf("%s, and repeats that when write %d fails", text, s.n), s.n
	}
	return &plan{
		text, s.by == s.who || r.mayAdmit(s.by, r.people[s.who], false),
		func() error {
			r.cluster.FailIn = failIn
			_, err := r.storeFor(s.by).RotateUser(r.ctx, r.keys[s.who], k)
			if r.cluster.FailIn = 0; bus.CodeOf(err) == bus.Unavailable {
				_, err = r.storeFor(s.by).RotateUser(r.ctx, r.keys[s.who], k)
			}
			return err
		},
		func() { r.rotateKey(s.who, k) },
	}
}

var groupNames = [...]string{"staff", "devs", "leads"}

const issuer, client = "https://id.example", "unibus"

func signIn(r *run, s step) *plan {
	p, k, group := &r.people[s.who], r.keys[s.who], min(s.n%4, 2)
	text := fmt.Sprintf("%s signs in, in the group %s", names[s.who], groupNames[group])
	replace := p.account && s.n == 5
	if replace || !p.exists {
		k, text = record.RandomPublicKey(), text+", with a new key"
	}
	now := *r.now.time()
	token := access.Token{
		Issuer: issuer, Client: client, Subject: names[s.who], Name: names[s.who], At: now,
		SignedIn: now, Groups: []string{"staff", groupNames[group]},
	}
	if replace && p.expiry <= r.now { // the key is replaced before the sign-in is refused
		return nil
	}
	return &plan{
		text, !p.exists || (!p.revoked && !p.suspended && r.now < p.expiry && (!replace || !p.admin)),
		func() error { return errorOf(change.SignIn(r.ctx, r.cluster.Store, token, k, "", replace)) },
		func() {
			if replace {
				r.rotateKey(s.who, k)
				r.expireGrants()
			}
			if !p.exists {
				*p, r.keys[s.who] = person{exists: true, expiry: never}, k
			}
			p.account, p.signedInUntil, p.group = true, r.now+signInLifetime, group
			r.applyGroups(s.who)
		},
	}
}

func ssoSettings(groups [3][len(rooms)]role) bus.SSOSettings {
	s := bus.SSOSettings{Issuer: issuer, Client: client, Lasts: 60 * signInLifetime, SignIn: 60 * signInLifetime}
	for i, opens := range groups {
		g := bus.SSOGroup{Group: groupNames[i], Rooms: []bus.InvitedRoom{}}
		for room, r := range opens {
			if r != none {
				g.Rooms = append(g.Rooms, bus.InvitedRoom{Room: rooms[room], Role: r.roomRole()})
			}
		}
		s.Groups = append(s.Groups, g)
	}
	return s
}

func setGroups(r *run, s step) *plan {
	groups, group, to := r.groups, 1+s.n%2, s.role
	if s.n < 2 {
		to = none
	}
	if groups[group][s.room] = to; !r.isAdmin(s.by) || s.room == den || groups == r.groups {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s makes the group %s %s of %s", names[s.by], groupNames[group], to,
			rooms[s.room]), r.expiryOf(s.by) == never,
		func() error { return errorOf(change.SetSSO(r.ctx, r.storeFor(s.by), ssoSettings(groups))) },
		func() {
			r.groups = groups
			for who, p := range r.people {
				if p.account {
					r.applyGroups(who)
				}
			}
		},
	}
}

type backup struct {
	model   model
	keys    [operator]bus.UserKey
	records []stream.Record
}

func backUp(r *run, _ step) *plan {
	return &plan{"the operator makes a backup", true, func() error { return nil }, func() {
		r.backup = &backup{r.clone(), r.keys, r.cluster.Records(stream.Users)}
		r.backup.dropInviteSecrets()
	}}
}

// restore writes the records of the backup into an empty cluster, where they get other revisions
// and times. A backup has no invites.
func restore(r *run, _ step) *plan {
	if r.backup == nil {
		return nil
	}
	return &plan{"the operator restores the backup into a new cluster", true, func() (err error) {
		r.cluster = change.NewMemory(*r.now.time())
		for _, record := range r.backup.records {
			err = cmp.Or(err, r.cluster.Store.Add(r.ctx, stream.Users, record))
		}
		return err
	}, func() {
		now := r.now
		r.model, r.keys = r.backup.model.clone(), r.backup.keys
		r.now, r.invites = now, nil
		r.replaced = slices.DeleteFunc(r.replaced, func(k bus.UserKey) bool { return slices.Contains(r.keys[:], k) })
	}}
}

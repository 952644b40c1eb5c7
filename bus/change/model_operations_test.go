package change_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

// An operation is something that can happen to access. To add one, write a plan and list it in
// operations. If it leaves something behind, give that a trace, and compare it in run.compare.
type operation struct {
	name   string
	weight int
	// plan changes nothing. It returns nil if the step makes no sense now.
	plan func(r *run, s step) *plan
}

// A step is an operation with random arguments, of which it uses some.
type step struct {
	op          *operation
	by, who     int
	room, other int
	role        role
	minutes     moment // may be never
	n           int    // 0 to 5
}

type plan struct {
	text    string
	allowed bool         // by the model
	do      func() error // in unibus
	apply   func()       // in the model, if unibus has done it
}

var operations = []operation{
	{"wait", 6, wait},
	{"add member", 14, addMember},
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
	{"suspend", 4, suspend},
	{"resume", 8, resume},
	{"revoke", 1, revoke},
	{"rotate", 6, rotate},
	{"set expiry", 4, setExpiry},
	{"set admin", 4, setAdmin},
	{"sign in", 6, signIn},
	{"unlink account", 1, unlinkAccount},
	{"set groups", 1, setGroups},
	{"back up", 1, backUp},
	{"restore", 1, restore},
}

func (r *run) until(s step) moment { return min(r.now+s.minutes, never) }

func (m moment) span() string {
	if m == never {
		return "permanently"
	}
	return "for " + bus.BriefDuration(time.Duration(m)*time.Minute)
}

func failure[T any](_ T, err error) error { return err }

// exists reports whether a person can be changed.
func (r *run) exists(who int) bool { return r.people[who].exists && !r.people[who].revoked }

func (r *run) mayManage(s step) bool { return r.manages(s.by, s.room) && !r.rooms[s.room].archived }

func wait(r *run, s step) *plan {
	minutes := [...]moment{10, 55, 55, 2 * hour, 7 * hour, 25 * hour}[s.n]
	return &plan{"time passes " + minutes.span(), true, func() error { return nil }, func() { r.now += minutes }}
}

func addMember(r *run, s step) *plan {
	if s.n == 0 && s.by != operator && s.by != root {
		s.who = s.by
	}
	if !r.mayManage(s) || !r.exists(s.who) {
		return nil
	}
	p, until := &r.people[s.who], r.until(s)
	seat := &p.seats[s.room]
	pins := seat.byGroup && until == never
	has := s.role <= seat.lasting || seat.through == noRoom && s.role <= seat.temporary && until <= seat.until
	return &plan{
		fmt.Sprintf("%s adds %s to %s as %s %s", names[s.by], names[s.who], rooms[s.room], s.role, s.minutes.span()),
		has && !pins || r.mayGrant(s.by, s.room, until, p.end, pins || s.role == owner),
		func() error {
			return failure(r.as(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who], bus.MemberGrant{Role: s.role.real(), ExpiresAt: until.time()}))
		},
		func() {
			switch i := seat.invitation; {
			case r.isAdmin(s.by) || p.consents && !(r.invited(s.who, s.room) && i.role == s.role && i.until == until) || seat.role() != none:
				r.give(s.who, s.room, s.role, until, noRoom)
			case !r.invited(s.who, s.room) || i.role != s.role || i.until != until:
				seat.invitation = offer{role: s.role, until: until, trace: trace{maker: s.by, room: s.room}}
			}
		},
	}
}

func accept(r *run, s step) *plan {
	i := r.people[s.who].seats[s.room].invitation
	if i.role == none || !r.active(s.who) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s accepts the invitation to %s", names[s.who], rooms[s.room]), r.invited(s.who, s.room),
		func() error { return failure(r.as(s.who).AcceptRoom(r.ctx, rooms[s.room], r.keys[s.who])) },
		func() { r.give(s.who, s.room, i.role, i.until, noRoom) },
	}
}

func removeMember(r *run, s step) *plan {
	was := &r.people[s.who].seats[s.room]
	if !r.mayManage(s) && (s.by != s.who || !r.active(s.by)) || was.role() == none && !r.invited(s.who, s.room) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s removes %s from %s", names[s.by], names[s.who], rooms[s.room]), true,
		func() error { return failure(r.as(s.by).RemoveMember(r.ctx, rooms[s.room], r.keys[s.who])) },
		func() { *was = seat{barred: was.barred || was.role() != none, request: was.request} },
	}
}

func consent(r *run, s step) *plan {
	if !r.active(s.who) || r.people[s.who].consents {
		return nil
	}
	return &plan{
		names[s.who] + " accepts all rooms in advance", true,
		func() error {
			return failure(r.as(s.who).SetConsent(r.ctx, r.keys[s.who], bus.Consent{Rooms: rooms[:]}))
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
	case r.rooms[s.other].archived || !r.isAdmin(s.by) && r.roleOf(s.by, s.other) == none:
		return nil
	}
	room := &r.rooms[s.room]
	if room.grantTo == trusted && (trusted == noRoom || room.trace.maker == s.by) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s sets grant_to of %s to %q", names[s.by], rooms[s.room], to),
		to == "" || r.mayGrant(s.by, s.room, never, never, true),
		func() error { return failure(r.as(s.by).PatchRoom(r.ctx, rooms[s.room], bus.RoomPatch{GrantTo: &to})) },
		func() { room.grantTo, room.trace = trusted, trace{maker: s.by, room: s.room} },
	}
}

// answer gives a person what they have asked for, unless they have more.
func (r *run) answer(who, room int, until moment, through int) {
	s := &r.people[who].seats[room]
	if asked := s.request.role; s.temporary < asked || s.through != noRoom || s.until <= until {
		r.give(who, room, asked, until, through)
	}
	s.request = offer{}
}

func request(r *run, s step) *plan {
	if !r.active(s.who) || r.rooms[s.room].archived {
		return nil
	}
	asked := offer{role: min(s.role, writer), until: r.now + 12*hour, minutes: min(s.minutes, 30*day), trace: trace{maker: s.who}}
	return &plan{
		fmt.Sprintf("%s asks to be %s of %s %s", names[s.who], asked.role, rooms[s.room], asked.minutes.span()), true,
		func() error { // as the API does
			id, k := rooms[s.room], r.keys[s.who]
			_, err := change.AskForAccess(r.ctx, r.as(s.who), k, bus.AccessRequest{Room: id, Role: asked.role.real(), Seconds: 60 * int64(asked.minutes)})
			if g, _, _, needsAnswer := access.AskedFor(r.cluster.State(), id, k, k); err == nil && needsAnswer == nil {
				g.Asked = true
				_, err = r.as(s.who).AdmitMember(r.ctx, id, k, g)
			}
			return err
		},
		func() {
			seats, room := &r.people[s.who].seats, r.rooms[s.room]
			seats[s.room].request = asked
			if room.grantTo == noRoom || r.rooms[room.grantTo].archived || !seats[room.grantTo].opensOthers() {
				return
			}
			until := min(r.now+asked.minutes, r.end(room.trace.maker))
			if behind := seats[room.grantTo]; behind.lasting == none {
				until = min(until, behind.until)
			}
			r.answer(s.who, s.room, until, room.grantTo)
		},
	}
}

func approve(r *run, s step) *plan {
	seat := r.people[s.who].seats[s.room]
	if !r.mayManage(s) || s.by == s.who || seat.request.role == none || !r.exists(s.who) {
		return nil
	}
	asked, until := seat.request.role, r.now+seat.request.minutes
	has := asked <= seat.lasting || seat.through == noRoom && asked <= seat.temporary && until <= seat.until
	return &plan{
		fmt.Sprintf("%s approves the request of %s for %s", names[s.by], names[s.who], rooms[s.room]),
		r.asks(s.who, s.room) && (has || r.mayGrant(s.by, s.room, until, r.end(s.who), false)),
		func() error {
			return failure(r.as(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who], bus.MemberGrant{Role: asked.real(), ExpiresAt: until.time(), Asked: true}))
		},
		func() { r.answer(s.who, s.room, until, noRoom) },
	}
}

func endShifts(r *run, _ step) *plan {
	ended := r.cluster.State().EndedShifts()
	if len(ended) == 0 {
		return nil
	}
	return &plan{"a node records the ended shifts", true, func() (err error) {
		for _, e := range ended {
			err = errors.Join(err, failure(r.cluster.Store.EndShift(r.ctx, e)))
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
		func() error { return failure(r.as(s.by).ArchiveRoom(r.ctx, rooms[den], false)) },
		func() { r.rooms[den].archived = true },
	}
}

var hookNames = [...]bus.HookName{"hook", "read-token"}

// hookSecret creates a hook, or renews it.
func hookSecret(r *run, s step) *plan {
	kind := min(s.n%3, readToken)
	h, end := &r.rooms[s.room].hooks[kind], min(r.until(s), r.end(s.by))
	if !r.mayManage(s) || len(r.secrets) == 8 { // a hook keeps no more
		return nil
	}
	var ttl time.Duration
	if s.minutes != never {
		ttl = time.Duration(s.minutes) * time.Minute
	}
	var made bus.HookCreated
	return &plan{
		fmt.Sprintf("%s gets a secret of the %s of %s %s", names[s.by], hookNames[kind], rooms[s.room], s.minutes.span()),
		r.mayGrant(s.by, s.room, end, never, false) && (kind != readToken || s.by != operator && r.roleOf(s.by, s.room) == owner),
		func() (err error) {
			if h.exists {
				made, err = r.as(s.by).RenewHook(r.ctx, rooms[s.room], hookNames[kind], &ttl)
			} else {
				made, err = r.as(s.by).CreateHook(r.ctx, rooms[s.room], bus.UnheldKey(), bus.NewHook{Name: hookNames[kind], TTL: ttl, Reads: kind == readToken})
			}
			return err
		},
		func() {
			for i := range r.secrets {
				if old := &r.secrets[i]; old.room == s.room && old.kind == kind {
					old.until = min(old.until, r.now+hour)
					if h.end <= r.now || !r.mayGrant(old.trace.maker, s.room, old.until, never, false) {
						old.until = min(old.until, h.end)
					}
				}
			}
			*h = hook{true, end}
			r.secrets = append(r.secrets, secret{made.Secret, s.room, kind, never, trace{maker: s.by, room: s.room}})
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
		func() error { return failure(r.as(s.by).RevokeHook(r.ctx, rooms[s.room], hookNames[kind])) },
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
	p, k := person{exists: true, admin: s.n == 0, end: never}, bus.UnheldKey()
	if !p.admin {
		p.end = r.end(s.by)
	}
	return &plan{
		fmt.Sprintf("%s registers %s as %s", names[s.by], names[s.who], busRole(p.admin)), r.mayAdmit(s.by, p, false),
		func() error { return failure(r.as(s.by).AddUser(r.ctx, k, bus.Handle(names[s.who]), busRole(p.admin))) },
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
	i := invite{admin: s.n == 0, room: s.room, role: s.role, end: r.until(s), trace: trace{maker: s.by}}
	asked := bus.NewInvite{Role: busRole(i.admin), Until: i.end.time(), Rooms: []bus.InvitedRoom{{Room: rooms[s.room], Role: s.role.real()}}}
	if !i.admin && i.end == never {
		i.end = r.end(s.by)
	}
	i.until = min(r.now+day, i.end)
	return &plan{
		fmt.Sprintf("%s creates an invite for a new %s %s, %s of %s", names[s.by], asked.Role, s.minutes.span(), s.role, rooms[s.room]),
		r.mayAdmit(s.by, person{admin: i.admin, end: i.end}, false),
		func() error {
			made, err := r.as(s.by).CreateInvite(r.ctx, asked)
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
	i, k := &r.invites[s.n], bus.UnheldKey()
	p := person{exists: true, admin: i.admin, end: i.end}
	if !p.admin {
		p.end = min(p.end, r.end(i.trace.maker))
	}
	return &plan{
		fmt.Sprintf("%s redeems invite %d", names[s.who], s.n+1), r.redeemable(*i) && r.mayAdmit(i.trace.maker, p, false),
		func() error {
			i.until = 0 // it works once, also if the newcomer is refused
			return failure(r.cluster.Store.RedeemInvite(r.ctx, i.token, k, bus.Handle(names[s.who])))
		},
		func() {
			if r.people[s.who], r.keys[s.who] = p, k; !r.rooms[i.room].archived {
				r.give(s.who, i.room, i.role, never, noRoom)
			}
		},
	}
}

// changeUser plans an admin's change of a person. It needs the right to admit them if they gain by it.
func (r *run) changeUser(s step, text string, edit func(*person), do func(*change.Store, bus.UserKey) (change.Result, error)) *plan {
	was, is := r.people[s.who], r.people[s.who]
	if edit(&is); !r.isAdmin(s.by) || !r.exists(s.who) || is == was {
		return nil
	}
	gains := is.end > was.end || is.admin && !was.admin || was.suspended && !is.suspended || was.account && !is.account
	return &plan{
		fmt.Sprintf(text, names[s.by], names[s.who]), is.revoked || !gains || r.mayAdmit(s.by, is, s.by == s.who),
		func() error { return failure(do(r.as(s.by), r.keys[s.who])) },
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

func revoke(r *run, s step) *plan {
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
	return r.changeUser(s, "%s lets %s in "+s.minutes.span(), func(p *person) { p.end = end }, r.patch(bus.UserPatch{Expires: true, ExpiresAt: end.time()}))
}

func setAdmin(r *run, s step) *plan {
	to := busRole(!r.people[s.who].admin)
	return r.changeUser(s, "%s makes %s "+string(to), func(p *person) { p.admin = !p.admin }, r.patch(bus.UserPatch{Role: &to}))
}

func unlinkAccount(r *run, s step) *plan {
	if r.people[s.who].end <= r.now {
		return nil
	}
	return r.changeUser(s, "%s unlinks the account of %s", func(p *person) { p.account = false }, r.patch(bus.UserPatch{NoAccount: true}))
}

// newKey is what a new key means: not much. Access through another room has to be asked for again,
// and invites belong to a key.
func (r *run) newKey(who int, k bus.UserKey) {
	r.replaced, r.keys[who] = append(r.replaced, r.keys[who]), k
	p := &r.people[who]
	p.revoked = false
	for room := range p.seats {
		if s := &p.seats[room]; s.through != noRoom {
			s.temporary = none
		}
	}
	for n := range r.invites {
		if i := &r.invites[n]; i.trace.maker == who {
			i.until = 0
		}
	}
}

func rotate(r *run, s step) *plan {
	if !r.people[s.who].exists || !r.isAdmin(s.by) && (s.by != s.who || !r.active(s.by)) {
		return nil
	}
	k, text, failIn := bus.UnheldKey(), fmt.Sprintf("%s gives %s a new key", names[s.by], names[s.who]), 0
	if s.by == operator && s.n > 0 {
		text, failIn = fmt.Sprintf("%s, and repeats that when write %d fails", text, s.n), s.n
	}
	return &plan{
		text, s.by == s.who || r.mayAdmit(s.by, r.people[s.who], false),
		func() error {
			r.cluster.FailIn = failIn
			_, err := r.as(s.by).RotateUser(r.ctx, r.keys[s.who], k)
			if r.cluster.FailIn = 0; bus.CodeOf(err) == bus.Unavailable {
				_, err = r.as(s.by).RotateUser(r.ctx, r.keys[s.who], k)
			}
			return err
		},
		func() { r.newKey(s.who, k) },
	}
}

var groupNames = [...]string{"staff", "devs", "leads"}

const issuer, client = "https://id.example", "unibus"

func signIn(r *run, s step) *plan {
	p, k, group := &r.people[s.who], r.keys[s.who], min(s.n%4, 2)
	text := fmt.Sprintf("%s signs in, in the group %s", names[s.who], groupNames[group])
	replace := p.account && s.n == 5
	if replace || !p.exists {
		k, text = bus.UnheldKey(), text+", with a new key"
	}
	now := *r.now.time()
	token := access.Token{Issuer: issuer, Client: client, Subject: names[s.who], Name: names[s.who], At: now, SignedIn: now, Groups: []string{"staff", groupNames[group]}}
	if replace && p.end <= r.now { // the key is replaced before the sign-in is refused
		return nil
	}
	return &plan{
		text, !p.exists || !p.revoked && !p.suspended && r.now < p.end && (!replace || !p.admin),
		func() error { return failure(change.SignIn(r.ctx, r.cluster.Store, token, k, "", replace)) },
		func() {
			if replace {
				r.newKey(s.who, k)
				r.settle()
			}
			if !p.exists {
				*p, r.keys[s.who] = person{exists: true, end: never}, k
			}
			p.account, p.signedIn, p.group = true, r.now+signInLasts, group
			r.regroup(s.who)
		},
	}
}

func ssoSettings(groups [3][len(rooms)]role) bus.SSOSettings {
	s := bus.SSOSettings{Issuer: issuer, Client: client, Lasts: 60 * signInLasts, SignIn: 60 * signInLasts}
	for i, opens := range groups {
		g := bus.SSOGroup{Group: groupNames[i], Rooms: []bus.InvitedRoom{}}
		for room, r := range opens {
			if r != none {
				g.Rooms = append(g.Rooms, bus.InvitedRoom{Room: rooms[room], Role: r.real()})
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
		fmt.Sprintf("%s makes the group %s %s of %s", names[s.by], groupNames[group], to, rooms[s.room]), r.end(s.by) == never,
		func() error { return failure(change.SetSSO(r.ctx, r.as(s.by), ssoSettings(groups))) },
		func() {
			r.groups = groups
			for who, p := range r.people {
				if p.account {
					r.regroup(who)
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

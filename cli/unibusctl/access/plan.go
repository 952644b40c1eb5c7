package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/hook"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// inviteFor is how long an invite of a plan is valid.
	inviteFor = 7 * 24 * time.Hour
	// soon is the time until an expiry that already counts as a loss of access.
	soon = 24 * time.Hour
)

// State is the current state of a cluster.
type State struct {
	Now     time.Time
	Me      bus.Handle // the user who applies the file; empty: an operator with --direct
	Users   []bus.UserInfo
	Rooms   []bus.RoomDetail // with present and invited members
	Invites []bus.InviteInfo
	Hooks   []bus.HookInfo
	Former  []bus.FormerName
	SSO     bus.SSOSettings // the provider of company accounts; only if the file has it

	Elsewhere map[bus.Handle]int // how many rooms a user is in whose members Rooms lacks
	Space     int64              // bytes that new durable rooms may reserve on each node; 0: unknown
}

// admits reports whether a user has access now.
func (s State) admits(u bus.UserInfo) bool {
	return u.Status == bus.Active && (u.ExpiresAt == nil || u.ExpiresAt.After(s.Now))
}

// dead reports whether nobody can join with an open invite, because its maker is no admin
// any more or has another key. Nodes of older releases do not say so.
func (s State) dead(i bus.InviteInfo) bool {
	if i.Dead != "" {
		return true
	}
	k, err := bus.ParseUserKey(i.CreatedBy)
	if err != nil { // an operator made it, with the ops seed
		return false
	}
	return !slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.SignPub == k && u.Role == bus.Admin && s.admits(u) })
}

// Options say how much access a plan may take away.
type Options struct {
	Prune bool // suspend users and remove members that the file does not name
	Lose  int  // people who may lose all access; 0: at most a tenth, and not the caller
	// Lost has the Step.Secret of earlier steps without an answer. They may have made
	// an invite or a hook whose secret nobody has, so the plan makes another secret.
	Lost []string

	Accounts admin.Accounts // for the provider of company accounts
}

// Step is one change. The steps of one Stage may be made side by side, up to AtOnce at a
// time. Only those about the same thing follow each other.
type Step struct {
	What   string
	Stage  int
	AtOnce int
	About  string
	Takes  bool   // the step takes access away
	Proof  string // the command that proves the step again, if it takes access away
	Secret string // what the step makes, if only its answer contains the secret; else empty
	Do     func(ctx context.Context, a admin.Admin) (Done, error)
}

// Done is the result of a step.
type Done struct {
	Change bus.Change
	Invite *bus.InviteCreated // with the token, which is shown only once
	Hook   *bus.HookCreated   // with the secret, which is shown only once
}

// Plan contains the steps from the current state to the state in the file.
type Plan struct {
	Steps []Step   // in order, by Stage; those that take access away come first
	Notes []string // what a person has to do or to decide
	Lose  []string // people who lose all their access, now or within a day
	Waits bool     // a part of the file can become true only when somebody has joined
	// Differences counts the Notes that say where the state differs from the file, and no step can change it.
	Differences int
	// Refusal says why the Steps may be shown, and not made. The Notes have the details.
	Refusal error
}

// planner collects a Plan. Its maps have the state after the steps so far.
type planner struct {
	State
	file  File
	o     Options
	users map[bus.Handle]bus.UserInfo // by handle; of several, the one who has it now
	older map[bus.Handle]bus.UserInfo // those who existed before this run, without revoked ones
	keys  map[bus.UserKey]bus.Handle  // of all users, also revoked ones
	chose map[bus.UserKey]bool        // users who have chosen their handle themselves
	rooms map[bus.RoomID]bus.RoomDetail
	roles map[bus.RoomID]map[bus.Handle]bus.RoomRole
	out   map[bus.Handle]bool // users without access
	head  map[bus.Handle]bool // admins
	until map[bus.Handle]bool // users whose access has an end
	// invited has the handle of every open invite; false: the plan withdraws the invite
	invited     map[bus.Handle]bool
	steps       []ranked
	lose        []string
	notes       []string
	wrong       []string
	waits       bool
	streams     int // new ones
	differences int
	refusal     error

	reserved int64               // bytes of them, on each node
	doubted  map[bus.Handle]bool // see belongs
	dated    string              // the first date without a time that ends something
}

type ranked struct {
	rank
	Step
}

// rank is the place of a step in the order of the plan.
type rank int

const (
	firstAdmins rank = iota // new admins, if no current one stays
	takes
	givesUsers
	givesRooms
	givesMembers
	givesHooks
	givesInvites
	takesMe // the caller needs their rights for all other steps
)

// Make compares a file with the state and returns the steps. The error lists
// everything that is wrong with the file, including its tests that would fail. After
// an error nothing may be changed.
func Make(f File, s State, o Options) (Plan, error) {
	p := &planner{
		State: s, file: f, o: o, users: map[bus.Handle]bus.UserInfo{}, rooms: map[bus.RoomID]bus.RoomDetail{},
		roles: map[bus.RoomID]map[bus.Handle]bus.RoomRole{}, out: map[bus.Handle]bool{}, head: map[bus.Handle]bool{},
		invited: map[bus.Handle]bool{}, older: map[bus.Handle]bus.UserInfo{}, keys: map[bus.UserKey]bus.Handle{}, chose: map[bus.UserKey]bool{},
		until: map[bus.Handle]bool{}, doubted: map[bus.Handle]bool{},
	}
	for _, u := range s.Users {
		p.keys[u.SignPub] = u.Handle
		if now, known := p.users[u.Handle]; !known || now.Status == bus.Revoked {
			p.users[u.Handle] = u
			if u.Status != bus.Revoked {
				p.older[u.Handle] = u
			}
		}
	}
	people := 0
	for h, u := range p.users {
		p.out[h] = !s.admits(u)
		p.head[h], p.until[h] = u.Role == bus.Admin, u.ExpiresAt != nil
		if !p.out[h] && !program(h) {
			people++
		}
	}
	for _, r := range s.Rooms {
		p.rooms[r.Room] = r
		p.roles[r.Room] = map[bus.Handle]bus.RoomRole{}
		for _, m := range r.Members {
			p.roles[r.Room][m.Handle] = m.Role
		}
	}
	for _, i := range s.Invites {
		if i.Handle == "" && i.UsedBy != nil {
			p.chose[*i.UsedBy] = true
		}
		if i.Handle != "" && i.Status == bus.InviteOpen && i.ExpiresAt.After(s.Now) {
			p.openInvite(i)
		}
	}
	before := p.admins()
	for _, h := range slices.Sorted(maps.Keys(f.Users)) {
		p.user(h, f.Users[h])
	}
	if o.Prune {
		for _, h := range slices.Sorted(maps.Keys(p.users)) {
			if _, named := f.Users[h]; !named && p.users[h].Status == bus.Active && !program(h) && p.users[h].Account == nil {
				p.ends(h, "suspend", admin.Admin.SuspendUser)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(f.Rooms)) {
		p.room(id, f.Rooms[id])
	}
	p.grants()
	p.sso()
	for _, h := range slices.Sorted(maps.Keys(f.Users)) {
		p.invite(h, f.Users[h])
	}
	p.limits()
	p.test()
	p.guard(people, before)
	if p.dated != "" {
		p.note("a date ends access as that day begins, in UTC: for access through %s, write the next day", p.dated)
	}
	if len(p.wrong) > 0 {
		return Plan{}, bus.E(bus.Invalid, "nothing was changed: %s", strings.Join(p.wrong, "; "))
	}
	slices.SortStableFunc(p.steps, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	out := Plan{Notes: p.notes, Lose: p.lose, Waits: p.waits, Differences: p.differences, Refusal: p.refusal}
	for _, s := range p.steps {
		s.Stage, s.AtOnce = int(s.rank), admin.UsersAtOnce
		if s.rank == givesRooms || s.rank == givesMembers {
			s.AtOnce = admin.AtOnce
		}
		out.Steps = append(out.Steps, s.Step)
	}
	return out, nil
}

// program reports whether a handle belongs to a program. No file names such a user,
// because unibus creates and removes them in other ways.
func program(h bus.Handle) bool { return bus.MayBear(h, false) != nil }

func (p *planner) fail(format string, args ...any) {
	p.wrong = append(p.wrong, fmt.Sprintf(format, args...))
}

func (p *planner) note(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// differs notes a difference between the state and the file that only a person can end.
func (p *planner) differs(format string, args ...any) {
	p.differences++
	p.note(format, args...)
}

// add plans a step. about and proof are for Step.About and Step.Proof.
func (p *planner) add(r rank, about any, what, proof string, do func(ctx context.Context, a admin.Admin) (bus.Change, error)) {
	step := Step{What: what, About: fmt.Sprint(about), Do: func(ctx context.Context, a admin.Admin) (Done, error) {
		c, err := do(ctx, a)
		return Done{Change: c}, err
	}}
	if r == takes || r == takesMe {
		step.Takes, step.Proof = true, proof
	}
	if r == takesMe {
		step.About = "" // one after the other
	}
	p.steps = append(p.steps, ranked{r, step})
}

// taking returns the rank of a step that takes something from a user.
func (p *planner) taking(h bus.Handle) rank {
	_, there := p.older[h]
	switch {
	case !there:
		return givesRooms // after the step that adds the user
	case h == p.Me:
		return takesMe
	}
	return takes
}

// loses notes that a user loses all access, if they have any.
func (p *planner) loses(h bus.Handle) {
	if _, there := p.older[h]; there && !p.out[h] && !slices.Contains(p.lose, string(h)) {
		p.lose = append(p.lose, string(h))
	}
}

// ends takes all access from a user.
func (p *planner) ends(h bus.Handle, verb string, do func(a admin.Admin, ctx context.Context, user string) (bus.Change, error)) {
	p.loses(h)
	p.out[h] = true
	p.add(p.taking(h), h, verb+" "+string(h), bus.Command("unibusctl user %s %s", verb, h), func(ctx context.Context, a admin.Admin) (bus.Change, error) { return do(a, ctx, string(h)) })
}

func (p *planner) admins() (n int) {
	for h, is := range p.head {
		if is && !p.out[h] {
			n++
		}
	}
	return n
}

// belongs reports whether the file may give something to the user who has this handle. A
// name without a key belongs to whoever uses the invite that was made for it. It would
// otherwise be enough to join first, under the name of somebody who is awaited.
func (p *planner) belongs(h bus.Handle) bool {
	want, named := p.file.Users[h]
	have, there := p.older[h]
	if !named || want.Key != "" || !there || !p.chose[have.SignPub] {
		return true
	}
	if !p.doubted[h] {
		p.doubted[h] = true
		p.fail("%s has chosen this name without an invite for it, and the file does not say whose it is: add their key to the entry (%s)", h, bus.Command("unibusctl user show %s", h))
	}
	return false
}

// user plans the changes of one user, except the invite.
func (p *planner) user(h bus.Handle, want User) {
	if _, err := bus.ParseHandle(string(h)); err != nil {
		p.fail("%v", err)
		return
	}
	want.Role = cmp.Or(want.Role, bus.Member)
	if _, err := bus.ParseRole(string(want.Role)); err != nil {
		p.fail("%s: %v", h, err)
	}
	switch want.Status {
	case "", bus.Active, bus.Suspended, bus.Revoked:
	default:
		p.fail("%s: a status is active, suspended or revoked, not %.40q", h, want.Status)
	}
	end, err := parseEnd(want.Expires)
	if err != nil {
		p.fail("%s: %v", h, err)
		return
	}
	have, known := p.users[h]
	if _, err := accessAfterJoin(want); err != nil {
		p.fail("%s: %v", h, err)
	} else if want.ExpiresAfter != "" && want.Key != "" && !known {
		p.fail("%s: expires_after is for an invite; with a key, write expires: TIME", h)
	}
	if err := (bus.UserPatch{Budget: want.Budget}).Validate(p.Now); err != nil {
		p.fail("%s: %v", h, err)
	}
	if want.Status == bus.Revoked {
		if known && have.Status != bus.Revoked {
			p.ends(h, "revoke", func(a admin.Admin, ctx context.Context, user string) (bus.Change, error) {
				return a.RevokeUser(ctx, user, false)
			})
		}
		return
	}
	var key bus.UserKey
	if want.Key != "" {
		if key, err = bus.ParseUserKey(want.Key); err != nil {
			p.fail("%s: %v", h, err)
			return
		}
	}
	switch {
	case known && have.Status == bus.Revoked:
		p.fail("%s is revoked for good; a new key takes over by: %s", h, bus.Command("unibusctl user rotate %s --sign-pub KEY", h))
		return
	case known && want.Key != "" && key != have.SignPub:
		p.fail("%s has another key; it changes by: %s", h, bus.Command("unibusctl user rotate %s --sign-pub %s", h, key.NKey()))
		return
	case !known:
		if !p.newUser(h, key, want, end) {
			return
		}
		have = p.users[h]
	}
	who := have.SignPub.NKey() // the services find a key faster than a handle, and it stays with its user
	if want.Role != have.Role {
		r := givesUsers
		switch {
		case want.Role == bus.Member:
			r = p.taking(h)
		case want.Key == "":
			p.fail("%s exists already, and a name makes nobody an admin: add their key to the entry (%s)", h, bus.Command("unibusctl user show %s", h))
			return
		}
		p.head[h] = want.Role == bus.Admin
		p.add(r, h, fmt.Sprintf("make %s a %s", h, want.Role), bus.Command("unibusctl user set %s --role %s", h, want.Role), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchUser(ctx, who, bus.UserPatch{Role: &want.Role})
		})
	}
	p.budget(have, want)
	if want.Expires != "" && !p.expiry(h, have, want, end) {
		return
	}
	switch {
	case want.Status == bus.Suspended && have.Status == bus.Active:
		p.ends(h, "suspend", admin.Admin.SuspendUser)
	case want.Status == bus.Active && have.Status == bus.Suspended:
		if !p.belongs(h) {
			return
		}
		p.out[h] = false
		p.add(givesUsers, h, "resume "+string(h), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.ResumeUser(ctx, who) })
	case want.Status == "" && have.Status == bus.Suspended:
		p.note("%s is suspended, and stays so unless the file says status: active", h)
	}
}

// budget plans a user's multiple of the usual limits.
func (p *planner) budget(have bus.UserInfo, want User) {
	h := have.Handle
	budget, stated := declared(p.file, want.Budget, 1)
	if !stated || budget == max(have.Budget, 1) {
		return
	}
	r := givesUsers
	if budget < have.Budget {
		r = p.taking(h)
	} else if !p.belongs(h) {
		return
	}
	proof := bus.Command("unibusctl user set %s --budget %s", h, fmt.Sprint(budget))
	p.add(r, h, fmt.Sprintf("set the budget of %s to %d", h, budget), proof, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchUser(ctx, have.SignPub.NKey(), bus.UserPatch{Budget: &budget})
	})
}

// accessAfterJoin returns how long an invited user has access; 0: the entry does not say.
func accessAfterJoin(u User) (time.Duration, error) {
	switch {
	case u.ExpiresAfter == "":
		return 0, nil
	case u.Expires != "":
		return 0, bus.E(bus.Invalid, "write expires or expires_after, not both")
	}
	return bus.ParseSeconds(u.ExpiresAfter)
}

// newUser plans to add a user. It returns false if that is refused, or left to an invite.
func (p *planner) newUser(h bus.Handle, key bus.UserKey, want User, end *time.Time) bool {
	former := slices.IndexFunc(p.Former, func(f bus.FormerName) bool { return f.Handle == h })
	other, taken := p.keys[key]
	switch err := bus.MayBear(h, p.Me == ""); {
	case end != nil && !end.After(p.Now):
		p.out[h] = true // their time was over before they joined
		p.note("%s is not let in: their access ended at %s", h, end.Format(time.RFC3339))
	case err != nil:
		p.fail("%v", err)
	case former >= 0:
		p.fail("%s was the name of %s, who can have it back, and nobody else", h, p.Former[former].Now)
	case want.Key == "": // see invite
	case taken:
		p.fail("the key of %s is that of %s (%s)", h, other, cmp.Or(p.users[other].Status, bus.Revoked))
	default:
		p.add(givesUsers, h, fmt.Sprintf("add %s, %s", h, want.Role), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.AddUser(ctx, key, h, want.Role) })
		p.users[h] = bus.UserInfo{SignPub: key, Handle: h, Role: want.Role, Status: bus.Active}
		p.keys[key], p.head[h], p.out[h] = h, want.Role == bus.Admin, false
		return true
	}
	return false
}

// expiry plans the end of a user's access, nil for never. It returns false if that
// decides about the user's status too.
func (p *planner) expiry(h bus.Handle, have bus.UserInfo, want User, end *time.Time) bool {
	if end != nil && !end.After(p.Now) {
		switch {
		case have.ExpiresAt != nil && !have.ExpiresAt.After(p.Now), have.Status != bus.Active && want.Status != bus.Active:
			return true // it is over already
		case want.Status == bus.Active:
			p.fail("%s: the file says status: active, and that their access ended at %s", h, end.Format(time.RFC3339))
		default: // no record can have an end in the past
			p.ends(h, "suspend", admin.Admin.SuspendUser)
			p.note("the access of %s ended at %s, by the file", h, end.Format(time.RFC3339))
		}
		return false
	}
	if end == nil && have.ExpiresAt == nil || end != nil && have.ExpiresAt != nil && end.Equal(*have.ExpiresAt) {
		return true
	}
	r, proof, what, who := givesUsers, "", "never", have.SignPub.NKey()
	if end != nil {
		what = end.Format(time.RFC3339)
		p.date(want.Expires)
	}
	if _, there := p.older[h]; there && end != nil && (have.ExpiresAt == nil || end.Before(*have.ExpiresAt)) {
		r, proof = p.taking(h), bus.Command("unibusctl user set %s --expires %s", h, what)
		if end.Sub(p.Now) <= soon {
			p.loses(h)
		}
	} else if !p.belongs(h) {
		return false
	}
	p.out[h], p.until[h] = have.Status != bus.Active, end != nil // an expired user has access again
	p.add(r, h, fmt.Sprintf("end the access of %s: %s", h, what), proof, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchUser(ctx, who, bus.UserPatch{Expires: true, ExpiresAt: end})
	})
	return true
}

// date notes that a date without a time ends something: people may expect that day to be
// included.
func (p *planner) date(s string) {
	if !strings.Contains(s, ":") && p.dated == "" {
		p.dated = s
	}
}

// openInvite plans to withdraw an open invite that contradicts the file. Any other one
// counts as a user, who has these roles when they join.
func (p *planner) openInvite(i bus.InviteInfo) {
	h, stays := i.Handle, !p.contradicts(i)
	p.invited[h] = p.invited[h] || stays
	if !stays {
		p.add(takes, i.ID, "withdraw "+inviteOf(h), bus.Command("unibusctl invite withdraw %s", i.ID), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			_, already, err := a.WithdrawInvite(ctx, i.ID)
			return bus.Change{Already: already, Verified: true}, err
		})
		return
	}
	for _, r := range i.Rooms {
		if p.roles[r.Room] != nil && p.users[h].Handle == "" {
			p.roles[r.Room][h] = r.Role
		}
	}
}

func inviteOf(h bus.Handle) string { return "the invite of " + string(h) }

// contradicts reports whether an open invite gives something else than the file, or
// something that Options.Prune takes away, or has lost its token, or is dead. A room that only the
// file has is no contradiction: a later run adds the user to it.
func (p *planner) contradicts(i bus.InviteInfo) bool {
	want, named := p.file.Users[i.Handle]
	switch {
	case want.Status == bus.Revoked:
		return true
	case p.users[i.Handle].Handle != "": // the handle is taken, so nobody can use the invite
		return false
	case !named:
		return p.o.Prune && !program(i.Handle)
	case want.Key != "": // the invite keeps the handle from that key
		return true
	case want.Status == bus.Suspended || i.Role != cmp.Or(want.Role, bus.Member) || p.dead(i) || slices.Contains(p.o.Lost, inviteOf(i.Handle)):
		return true
	}
	if lasts, _ := accessAfterJoin(want); lasts != 0 && lasts != time.Duration(i.Access)*time.Second { // user reports the error
		return true
	}
	end, err := parseEnd(want.Expires)
	if want.Expires != "" && (err != nil || i.Access != 0 || !sameEnd(i.Until, end)) {
		return true
	}
	return slices.ContainsFunc(i.Rooms, func(r bus.InvitedRoom) bool {
		room, known := p.file.Rooms[r.Room]
		role, member := room.Members[i.Handle]
		if !member {
			return known && p.o.Prune
		}
		m, _ := parseMembership(role) // room reports the error
		return m.lasting() != r.Role
	})
}

// room plans the changes of a room and its members.
func (p *planner) room(id bus.RoomID, want Room) {
	if _, err := bus.ParseRoomID(string(id)); err != nil {
		p.fail("%v", err)
		return
	}
	members, owner, owned := p.members(id, want)
	have, known := p.rooms[id]
	switch {
	case known && have.Status == bus.RoomArchived:
		p.fail("room %s is archived, and an id is never used again", id)
		return
	case known && have.Durable && !want.Durable:
		p.fail("room %s is durable, for good: write durable: true", id)
		return
	case known && (have.Encrypted != want.Encrypted || have.Encrypted && !have.Durable && want.Durable):
		p.fail("room %s is durable: %t, encrypted: %t, and cannot become what the file says", id, have.Durable, have.Encrypted)
		return
	case !want.Durable && want.Retention != nil:
		p.fail("room %s has a retention, and stores nothing: write durable: true", id)
		return
	case !known && !owned:
		p.fail("room %s names no owner: NAME: owner, among its members", id)
		return
	case !known && owner == "":
		p.waits = true
		p.note("room %s waits until one of its owners is a user", id)
		return
	case !known && !p.belongs(owner):
		return
	case !known:
		have = p.newRoom(id, owner, want)
	}
	if want.Durable && !have.Durable {
		have = p.grow(have, want)
	}
	p.roomSettings(have.RoomInfo, want)
	for _, h := range slices.Sorted(maps.Keys(members)) {
		if u := p.users[h]; u.Handle != "" && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			p.member(have, h, members[h])
		} else if u.Handle == "" {
			p.roles[id][h] = members[h].role // the role that they have when they join
		}
	}
	p.hooks(id, want)
	for _, m := range have.Members {
		if _, named := want.Members[m.Handle]; p.o.Prune && !named && m.UserStatus != bus.Revoked && !program(m.Handle) && p.users[m.Handle].Account == nil {
			delete(p.roles[id], m.Handle)
			p.add(takes, inRoom(id, m.Handle), fmt.Sprintf("remove %s from room %s", m.Handle, id), bus.Command("unibusctl room remove %s %s", id, m.Handle), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.RemoveMember(ctx, id, m.SignPub.NKey())
			})
		}
	}
}

// members returns the memberships of a room in the file that have not ended. owned reports
// whether it names an owner, and owner is the first of them who is a user already.
func (p *planner) members(id bus.RoomID, want Room) (members map[bus.Handle]membership, owner bus.Handle, owned bool) {
	members = map[bus.Handle]membership{}
	for _, h := range slices.Sorted(maps.Keys(want.Members)) {
		m, err := parseMembership(want.Members[h])
		if err != nil {
			p.fail("%s in %s: %v", h, id, err)
			continue
		}
		if m.until != nil && !m.until.After(p.Now) { // the shift is over
			if m = (membership{role: m.afterwards, invited: m.invited}); m.role == "" {
				continue
			}
		}
		if _, named := p.file.Users[h]; !named && p.users[h].Handle == "" {
			p.fail("%s in %s: there is no such user, here or in the file", h, id)
			continue
		}
		if m.invited || m.through != "" {
			if !p.accepted(id, h, m) {
				continue
			}
			m.invited = false
		}
		members[h] = m
		if u := p.users[h]; m.lasting() == bus.Owner && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			owned = true
			if owner == "" && u.Handle != "" {
				owner = h
			}
		}
	}
	return members, owner, owned
}

// accepted reports whether an entry that grants nothing by itself counts as an ordinary one, because the user has
// accepted the invitation. Otherwise it notes how the state differs.
func (p *planner) accepted(id bus.RoomID, h bus.Handle, want membership) bool {
	var have bus.MemberInfo
	for _, m := range p.rooms[id].Members {
		if m.Handle == h && m.UserStatus != bus.Revoked {
			have = m
		}
	}
	switch {
	case want.invited && have.Status == bus.Present && have.Through == "":
		return true
	case have.Status == "":
		p.note("%s is not in room %s, and %q adds nobody: write only the role to add them", h, id, want)
	case exportMembership(have) != want.String():
		p.differs("%s is %s in room %s, and the file says %s: %s", h, exportMembership(have), id, want, bus.Command("unibusctl room remove %s %s", id, h))
	}
	return false
}

// newRoom plans to make a room.
func (p *planner) newRoom(id bus.RoomID, owner bus.Handle, want Room) bus.RoomDetail {
	r := bus.NewRoom{Room: id, Owner: p.users[owner].SignPub.NKey(), RoomOptions: bus.RoomOptions{Durable: want.Durable, Encrypted: want.Encrypted}}
	if want.Description != nil {
		r.Description = string(*want.Description)
	}
	r.Retention = p.retention(bus.RoomInfo{Room: id}, want)
	r.RestrictQueues = want.RestrictQueues != nil && *want.RestrictQueues
	if err := r.Validate(); err != nil {
		p.fail("room %s: %v", id, err)
	}
	p.reserved += bus.Room{Durable: r.Durable, Retention: r.Retention}.Reserves()
	about := string(id)
	if want.Durable {
		about = p.nextStream()
	}
	p.add(givesRooms, about, fmt.Sprintf("make room %s, owned by %s", id, owner), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.CreateRoom(ctx, r) })
	have := bus.RoomDetail{RoomInfo: bus.RoomInfo{Room: id, Status: bus.RoomActive, Durable: want.Durable, Encrypted: want.Encrypted, Description: r.Description}}
	have.RestrictQueues = r.RestrictQueues
	have.Members = []bus.MemberInfo{{Handle: owner, Role: bus.Owner, Status: bus.Present}}
	p.rooms[id], p.roles[id] = have, map[bus.Handle]bus.RoomRole{owner: bus.Owner}
	if want.Encrypted {
		p.note("%s makes the first key of room %s: %s", owner, id, bus.Command("unibusctl room rekey %s", id))
	}
	return have
}

// nextStream names a new stream for Step.About, so that the cluster makes only a few at a time.
func (p *planner) nextStream() string {
	p.streams++
	return fmt.Sprint("stream ", p.streams%admin.StreamsAtOnce)
}

// grow plans to make a plain room durable.
func (p *planner) grow(have bus.RoomDetail, want Room) bus.RoomDetail {
	id, keep := have.Room, p.retention(have.RoomInfo, want)
	patch := bus.RoomPatch{Durable: true}
	if want.Retention != nil {
		patch.Retention = &keep
	}
	p.reserved += keep.Filled().MaxBytes
	p.add(givesRooms, p.nextStream(), fmt.Sprintf("make room %s durable, for good", id), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchRoom(ctx, id, patch)
	})
	have.Durable = true
	p.rooms[id] = have
	return have
}

// inRoom names a membership for Step.About.
func inRoom(id bus.RoomID, h bus.Handle) string { return fmt.Sprintf("%s/%s", id, h) }

// hooks plans the changes of the hooks of a room. The end date of a hook changes only
// with its secret, and every sender then needs the new secret. Therefore the plan
// leaves that to a person.
func (p *planner) hooks(id bus.RoomID, want Room) {
	if len(want.Hooks) > 0 && (!want.Durable || want.Encrypted) {
		p.fail("room %s can have no hooks: it has to be durable and not encrypted", id)
		return
	}
	standing := 0
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; h.Room == id && (named || !p.o.Prune) {
			standing++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want.Hooks)) {
		w := want.Hooks[name]
		h := bus.NewHook{Name: name, Topic: cmp.Or(w.Topic, string(name)), Template: string(w.Template), Reads: w.Reads}
		var signedStated bool
		h.Signed, signedStated = declared(p.file, w.Signed, false)
		if w.Reads {
			h.Topic = w.Topic // which is refused
		}
		end, err := parseEnd(w.Expires)
		if err == nil && end != nil && end.After(p.Now) {
			h.TTL = hookTTL(*end, p.Now)
		}
		_, unreadable := hook.Parse(h.Template)
		if unreadable != nil {
			unreadable = term.ExplainSyntax(h.Template, unreadable)
		}
		if err = cmp.Or(err, h.Validate(), unreadable); err != nil {
			p.fail("hook %s of room %s: %v", name, id, err)
			continue
		}
		create, secret := admin.Admin.CreateHook, fmt.Sprintf("hook %s of room %s", name, id)
		i := slices.IndexFunc(p.Hooks, func(h bus.HookInfo) bool { return h.Room == id && h.Name == name })
		if i >= 0 && slices.Contains(p.o.Lost, secret) { // as if it were not there
			i, create = -1, func(a admin.Admin, ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
				return a.RenewHook(ctx, id, h.Name, &h.TTL)
			}
		}
		switch {
		case i >= 0:
			have := p.Hooks[i]
			if have.Topic != h.Topic || have.Template != h.Template || have.Reads != h.Reads || signedStated && have.Signed != h.Signed {
				p.differs("hook %s of room %s differs in topic, template, signed or reads, which are fixed when a hook is made: %s", name, id, bus.Command("unibusctl hook revoke %s %s", id, name))
			}
			if w.Expires != "" && !sameEnd(have.ExpiresAt, end) {
				p.differs("the end of hook %s of room %s changes with its secret: %s", name, id, bus.Command("unibusctl hook renew %s %s --expires %s", id, name, w.Expires))
			}
			continue
		case end != nil && !end.After(p.Now):
			continue // it is over
		case w.Reads:
			p.differs("hook %s reads room %s, so an owner of the room makes it: %s", name, id, bus.Command("unibusctl hook create %s --name %s --read", id, name))
			continue
		}
		if standing++; standing > bus.HooksPerRoom {
			p.fail("room %s would have %d hooks, and may have %d", id, standing, bus.HooksPerRoom)
		}
		what := "make " + secret
		if end != nil {
			what += ", until " + end.Format(time.RFC3339)
			p.date(w.Expires)
		}
		planned := time.Now()
		p.steps = append(p.steps, ranked{givesHooks, Step{What: what, About: secret, Secret: secret, Do: func(ctx context.Context, a admin.Admin) (Done, error) {
			if end != nil { // the steps before this one may have taken minutes
				h.TTL = hookTTL(*end, p.Now.Add(time.Since(planned)))
			}
			made, err := create(a, ctx, id, h)
			return Done{Change: made.Change, Hook: &made}, err
		}}})
	}
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; p.o.Prune && !named && h.Room == id {
			p.add(takes, fmt.Sprintf("hook %s of %s", h.Name, id), fmt.Sprintf("revoke hook %s of room %s", h.Name, id), bus.Command("unibusctl hook revoke %s %s", id, h.Name), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.RevokeHook(ctx, id, h.Name)
			})
		}
	}
}

// hookTTL returns the lifetime of a hook that ends at that time. It is never 0, which means for ever.
func hookTTL(end, now time.Time) time.Duration {
	return max(end.Sub(now).Truncate(time.Second), time.Second)
}

// sameEnd reports whether a hook or an invited user ends when the file says so. It
// ignores differences below a minute: the lifetime of a hook has whole seconds and
// starts when a node makes the hook.
func sameEnd(a, b *time.Time) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Sub(*b).Abs() < time.Minute
}

// member plans the role of a user in a room. It does not end a current shift that is
// missing in the file.
func (p *planner) member(r bus.RoomDetail, h bus.Handle, want membership) {
	var have membership
	who := p.users[h].SignPub.NKey()
	if i := slices.IndexFunc(r.Members, func(m bus.MemberInfo) bool { return m.Handle == h }); i >= 0 {
		m := r.Members[i]
		have = membershipOf(m)
		if m.Status == bus.Invited && have.String() == want.String() {
			p.note("%s is invited to room %s, and has not accepted yet", h, r.Room)
		}
	}
	admit := func(role bus.RoomRole, until *time.Time) {
		rank := givesMembers
		if until == nil && role.Rank() < have.lasting().Rank() {
			rank = takes
		} else if !p.belongs(h) {
			return
		}
		what := membership{role: role, until: until}
		proof := bus.Command("unibusctl room add %s %s --role %s", r.Room, h, role)
		if want.until != nil { // the role without an end would undo the shift that follows
			proof = bus.Command("unibusctl room add %s %s --role %s --expires %s", r.Room, h, want.role, want.until.Format(time.RFC3339))
		}
		p.add(rank, inRoom(r.Room, h), fmt.Sprintf("make %s %s of room %s", h, what, r.Room), proof, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.AdmitMember(ctx, r.Room, who, bus.MemberGrant{Role: role, ExpiresAt: until})
		})
		if r.Encrypted && role.Rank() > have.role.Rank() {
			p.note("an owner of room %s%s gives %s its key: %s", r.Room, owners(r), h, bus.Command("unibusctl room rekey %s --admit %s", r.Room, h))
		}
	}
	lasting := want.lasting()
	if lasting != "" && lasting != have.lasting() {
		admit(lasting, nil)
		have = membership{role: lasting}
		p.roles[r.Room][h] = lasting
	}
	switch {
	case want.until == nil:
	case have.lasting().Rank() >= want.role.Rank():
		p.differs("%s is %s of room %s for good, which an end in the file does not change: %s", h, have.lasting(), r.Room, bus.Command("unibusctl room remove %s %s", r.Room, h))
	case have.role != want.role || have.until == nil || !have.until.Equal(*want.until):
		admit(want.role, want.until)
		p.roles[r.Room][h] = want.role
	}
}

// owners returns the names of a room's owners, in brackets, for a note.
func owners(r bus.RoomDetail) string {
	var names []string
	for _, m := range r.Members {
		if m.Role == bus.Owner && m.Status == bus.Present {
			names = append(names, string(m.Handle))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return " (" + strings.Join(names, ", ") + ")"
}

// invite plans an invite for a user who does not exist yet and has no key in the file.
// The invite has only rooms that exist already. A later run adds the user to the
// others.
func (p *planner) invite(h bus.Handle, want User) {
	end, err := parseEnd(want.Expires)
	if p.invited[h] || want.Key != "" || want.Status == bus.Suspended || want.Status == bus.Revoked || p.users[h].Handle != "" || err != nil || p.out[h] {
		return
	}
	if end != nil {
		p.date(want.Expires)
	}
	i := bus.NewInvite{Role: cmp.Or(want.Role, bus.Member), Handle: h, TTL: inviteFor, Until: end}
	i.Access, _ = accessAfterJoin(want) // user reports the error
	for _, id := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		m, err := parseMembership(p.file.Rooms[id].Members[h])
		if _, there := p.rooms[id]; err == nil && there && m.lasting() != "" && len(i.Rooms) < bus.MaxInvitedRooms {
			i.Rooms = append(i.Rooms, bus.InvitedRoom{Room: id, Role: m.lasting()})
		}
	}
	what := fmt.Sprintf("invite %s, %s", h, i.Role)
	if i.Until != nil {
		what += " until " + i.Until.Format(time.RFC3339)
	}
	if i.Access != 0 {
		what += " for " + want.ExpiresAfter
	}
	if err := i.Validate(); err != nil {
		p.fail("%s: %v", h, err)
	}
	p.steps = append(p.steps, ranked{givesInvites, Step{What: what, About: string(h), Secret: inviteOf(h), Do: func(ctx context.Context, a admin.Admin) (Done, error) {
		made, err := a.CreateInvite(ctx, i)
		return Done{Change: bus.Change{Revision: made.Revision, Verified: true}, Invite: &made}, err
	}}})
}

// limits refuses what the cluster would refuse in the middle of the run.
func (p *planner) limits() {
	in := maps.Clone(p.Elsewhere)
	if in == nil {
		in = map[bus.Handle]int{}
	}
	for id, members := range p.roles {
		if p.rooms[id].Status != bus.RoomActive {
			continue
		}
		for h := range members {
			in[h]++
		}
		for _, m := range p.rooms[id].Members {
			if _, named := p.file.Rooms[id].Members[m.Handle]; m.Status == bus.Invited && !named {
				in[m.Handle]-- // they are not in the room
			}
		}
	}
	for _, h := range slices.Sorted(maps.Keys(in)) {
		if in[h] > bus.MaxRoomsPerUser {
			p.fail("%s would be in %d rooms, and a user may be in %d", h, in[h], bus.MaxRoomsPerUser)
		}
	}
	if p.Space > 0 && p.reserved > p.Space {
		p.fail("the new durable rooms would reserve %d MiB on each node, and %d are left: archive others with --messages purge", p.reserved>>20, p.Space>>20)
	}
}

// test checks the tests of the file against the planned state.
func (p *planner) test() {
	for _, t := range p.file.Tests {
		_, named := p.file.Users[t.User]
		_, invited := p.invited[t.User]
		_, there := p.rooms[t.Room]
		if _, planned := p.file.Rooms[t.Room]; !there && !planned || !named && !invited && p.users[t.User].Handle == "" {
			p.fail("the test %q names nobody, or no room", t.text)
			continue
		}
		role := p.roles[t.Room][t.User]
		if status := p.file.Users[t.User].Status; p.out[t.User] || status == bus.Suspended || status == bus.Revoked {
			role = ""
		}
		if may := role.Rank() > 0 && (!t.Publish || role.MayPublish()); may != t.May {
			p.fail("the test %q fails", t.text)
		}
	}
}

// guard refuses a file that leaves no admin. It also refuses a file that takes all
// access from many people, or from the caller, unless Options.Lose allows that number.
func (p *planner) guard(people, before int) {
	if p.admins() == 0 && before > 0 {
		p.fail("nobody would be an admin any more")
		return
	}
	me := slices.Contains(p.lose, string(p.Me))
	if n := len(p.lose); n > p.o.Lose && (10*n > people || me) {
		also := ""
		if !p.o.Prune {
			also = ", and also suspends users and removes members and hooks that the file does not name"
		}
		p.fail("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s", n, people, strings.Join(p.lose[:min(n, 10)], ", "), n, also)
	}
	staying, lasting := false, !slices.ContainsFunc(p.Users, func(u bus.UserInfo) bool { return u.Role == bus.Admin && u.ExpiresAt == nil && p.admits(u) })
	for h, u := range p.users {
		lasting = lasting || p.head[h] && !p.out[h] && !p.until[h]
		if _, there := p.older[h]; there && p.admits(u) && u.Role == bus.Admin && u.ExpiresAt == nil && p.head[h] && !p.out[h] && !p.until[h] {
			staying = true
		}
	}
	if !lasting {
		p.fail("the access of every admin would have an end")
		return
	}
	if staying || before == 0 {
		return
	}
	for i, s := range p.steps { // make new admins before the old ones go
		if s.rank == givesUsers {
			p.steps[i].rank = firstAdmins
		}
	}
}

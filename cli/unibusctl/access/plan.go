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
	// inviteTTL is how long an invite of a plan is valid.
	inviteTTL = 7 * 24 * time.Hour
	// imminentExpiry is how near an expiry must be to count as a loss of access.
	imminentExpiry = 24 * time.Hour
)

// State is the current state of a cluster.
type State struct {
	Now         time.Time
	Caller      bus.Handle // the user who applies the file; empty: an operator with --direct
	Users       []bus.UserInfo
	Rooms       []bus.RoomDetail // rooms with their present and invited members
	Invites     []bus.InviteInfo
	Hooks       []bus.HookInfo
	FormerNames []bus.FormerName
	SSO         bus.SSOSettings // the single sign-on settings; read only if the file has an sso section

	OtherRoomCounts map[bus.Handle]int // number of each user's rooms whose members were not loaded into Rooms
	FreeBytes       int64              // bytes that new durable rooms may reserve on each node; 0: unknown
}

// hasAccess reports whether a user has access now.
func (s State) hasAccess(u bus.UserInfo) bool {
	return u.Status == bus.Active && (u.ExpiresAt == nil || u.ExpiresAt.After(s.Now))
}

// isInviteInvalidated reports whether an open invite can no longer be used, because its creator is no longer an admin
// or has another key. Nodes of older releases do not report that.
func (s State) isInviteInvalidated(i bus.InviteInfo) bool {
	if i.Dead != "" {
		return true
	}
	k, err := bus.ParseUserKey(i.CreatedBy)
	if err != nil { // an operator made it, with the ops seed
		return false
	}
	return !slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.SignPub == k && u.Role == bus.Admin && s.hasAccess(u) })
}

// Options limits how much access a plan may remove.
type Options struct {
	Prune           bool // suspend users and remove members that the file does not name
	MaxLosingAccess int  // people who may lose all access; 0: at most a tenth, and not the caller
	// LostSecrets lists the Step.Secret of earlier steps whose response was lost. They may have created an invite or hook
	// whose secret no one has, so the plan creates a new secret.
	LostSecrets []string

	Accounts admin.Accounts // reads and changes the single sign-on settings
}

// Step is one change. Steps of the same Stage may run concurrently, up to the step's concurrency limit. Steps with the
// same conflict key run sequentially.
type Step struct {
	Description    string
	Stage          int
	Concurrency    int
	ConflictKey    string
	Revokes        bool   // the step takes access away
	ConfirmCommand string // for a step that removes access, the command that confirms it again
	Secret         string // names the invite or hook that the step creates, if only the response contains its secret
	Do             func(ctx context.Context, a admin.Admin) (StepResult, error)
}

// StepResult is the result of a step.
type StepResult struct {
	Change bus.Change
	Invite *bus.InviteCreated // with the token, which is shown only once
	Hook   *bus.HookCreated   // with the secret, which is shown only once
}

// Plan contains the steps from the current state to the state in the file.
type Plan struct {
	Steps         []Step   // in order, by Stage; those that take access away come first
	Notes         []string // what the operator has to do or decide by hand
	LosingAccess  []string // people who lose all their access, now or within a day
	AwaitsInvitee bool     // part of the file can be applied only after an invited user has joined
	// ManualFixes counts the Notes about differences between the state and the file that no step can fix.
	ManualFixes int
	// Refusal, if set, says why the Steps may be shown but not applied. The Notes have the details.
	Refusal error
}

// planner collects a Plan. Its maps have the state after the steps so far.
type planner struct {
	State
	file           File
	opts           Options
	users          map[bus.Handle]bus.UserInfo // users by handle; for a reused handle, its current owner
	existingUsers  map[bus.Handle]bus.UserInfo // users who existed before this run, excluding revoked ones
	handlesByKey   map[bus.UserKey]bus.Handle  // handles of all users, including revoked ones
	choseOwnHandle map[bus.UserKey]bool        // users who have chosen their handle themselves
	rooms          map[bus.RoomID]bus.RoomDetail
	roles          map[bus.RoomID]map[bus.Handle]bus.RoomRole
	noAccess       map[bus.Handle]bool // users without access
	isAdmin        map[bus.Handle]bool // admins
	hasExpiry      map[bus.Handle]bool // users whose access expires
	// invited has the handle of every open invite; false: the plan withdraws the invite
	invited       map[bus.Handle]bool
	steps         []phasedStep
	losingAccess  []string
	notes         []string
	problems      []string
	awaitsInvitee bool
	newStreams    int // number of streams that the plan creates
	manualFixes   int
	refusal       error

	reservedBytes       int64               // bytes that the new streams reserve on each node
	ownershipReported   map[bus.Handle]bool // handles that checkHandleOwner has reported
	firstDateOnlyExpiry string              // the first expiry that is a date without a time
}

type phasedStep struct {
	phase
	Step
}

// phase is a step's position in the order of the plan.
type phase int

const (
	phaseNewAdmins phase = iota // new admins, if no current one stays
	phaseRevoke
	phaseUsers
	phaseRooms
	phaseMembers
	phaseHooks
	phaseInvites
	phaseRevokeSelf // the caller needs their rights for all other steps
)

// MakePlan compares a file with the state and returns the steps. The error lists
// everything that is wrong with the file, including its tests that would fail. After
// an error nothing may be changed.
func MakePlan(f File, s State, o Options) (Plan, error) {
	p := &planner{
		State: s, file: f, opts: o, users: map[bus.Handle]bus.UserInfo{}, rooms: map[bus.RoomID]bus.RoomDetail{},
		roles: map[bus.RoomID]map[bus.Handle]bus.RoomRole{}, noAccess: map[bus.Handle]bool{}, isAdmin: map[bus.Handle]bool{},
		invited: map[bus.Handle]bool{}, existingUsers: map[bus.Handle]bus.UserInfo{}, handlesByKey: map[bus.UserKey]bus.Handle{}, choseOwnHandle: map[bus.UserKey]bool{},
		hasExpiry: map[bus.Handle]bool{}, ownershipReported: map[bus.Handle]bool{},
	}
	for _, u := range s.Users {
		p.handlesByKey[u.SignPub] = u.Handle
		if current, known := p.users[u.Handle]; !known || current.Status == bus.Revoked {
			p.users[u.Handle] = u
			if u.Status != bus.Revoked {
				p.existingUsers[u.Handle] = u
			}
		}
	}
	people := 0
	for h, u := range p.users {
		p.noAccess[h] = !s.hasAccess(u)
		p.isAdmin[h], p.hasExpiry[h] = u.Role == bus.Admin, u.ExpiresAt != nil
		if !p.noAccess[h] && !isServiceHandle(h) {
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
			p.choseOwnHandle[*i.UsedBy] = true
		}
		if i.Handle != "" && i.Status == bus.InviteOpen && i.ExpiresAt.After(s.Now) {
			p.planOpenInvite(i)
		}
	}
	before := p.countAdmins()
	for _, h := range slices.Sorted(maps.Keys(f.Users)) {
		p.planUser(h, f.Users[h])
	}
	if o.Prune {
		for _, h := range slices.Sorted(maps.Keys(p.users)) {
			if _, named := f.Users[h]; !named && p.users[h].Status == bus.Active && !isServiceHandle(h) && p.users[h].Account == nil {
				p.planEndAccess(h, "suspend", admin.Admin.SuspendUser)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(f.Rooms)) {
		p.planRoom(id, f.Rooms[id])
	}
	p.planGrantTo()
	p.planSSO()
	for _, h := range slices.Sorted(maps.Keys(f.Users)) {
		p.planInvite(h, f.Users[h])
	}
	p.checkLimits()
	p.runFileTests()
	p.checkLockout(people, before)
	if p.firstDateOnlyExpiry != "" {
		p.addNote("a date ends access as that day begins, in UTC: for access through %s, write the next day", p.firstDateOnlyExpiry)
	}
	if len(p.problems) > 0 {
		return Plan{}, bus.E(bus.Invalid, "nothing was changed: %s", strings.Join(p.problems, "; "))
	}
	slices.SortStableFunc(p.steps, func(a, b phasedStep) int { return cmp.Compare(a.phase, b.phase) })
	out := Plan{Notes: p.notes, LosingAccess: p.losingAccess, AwaitsInvitee: p.awaitsInvitee, ManualFixes: p.manualFixes, Refusal: p.refusal}
	for _, s := range p.steps {
		s.Stage, s.Concurrency = int(s.phase), admin.MaxConcurrentUserChanges
		if s.phase == phaseRooms || s.phase == phaseMembers {
			s.Concurrency = admin.MaxConcurrentChanges
		}
		out.Steps = append(out.Steps, s.Step)
	}
	return out, nil
}

// isServiceHandle reports whether a handle is reserved for a service account. Files do not name such users, because
// unibus manages them in other ways.
func isServiceHandle(h bus.Handle) bool { return bus.CheckReservedHandle(h, false) != nil }

func (p *planner) addProblem(format string, args ...any) {
	p.problems = append(p.problems, fmt.Sprintf(format, args...))
}

func (p *planner) addNote(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// addDifference notes a difference between the state and the file that must be fixed by hand.
func (p *planner) addDifference(format string, args ...any) {
	p.manualFixes++
	p.addNote(format, args...)
}

// addStep adds a step to the plan. about becomes its ConflictKey, and proof its ConfirmCommand.
func (p *planner) addStep(r phase, about any, what, proof string, do func(ctx context.Context, a admin.Admin) (bus.Change, error)) {
	step := Step{Description: what, ConflictKey: fmt.Sprint(about), Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
		c, err := do(ctx, a)
		return StepResult{Change: c}, err
	}}
	if r == phaseRevoke || r == phaseRevokeSelf {
		step.Revokes, step.ConfirmCommand = true, proof
	}
	if r == phaseRevokeSelf {
		step.ConflictKey = "" // one after the other
	}
	p.steps = append(p.steps, phasedStep{r, step})
}

// revokePhaseFor returns the phase of a step that removes a right from a user.
func (p *planner) revokePhaseFor(h bus.Handle) phase {
	_, exists := p.existingUsers[h]
	switch {
	case !exists:
		return phaseRooms // after the step that adds the user
	case h == p.Caller:
		return phaseRevokeSelf
	}
	return phaseRevoke
}

// markLosesAccess notes that a user loses all access, if they have any.
func (p *planner) markLosesAccess(h bus.Handle) {
	if _, exists := p.existingUsers[h]; exists && !p.noAccess[h] && !slices.Contains(p.losingAccess, string(h)) {
		p.losingAccess = append(p.losingAccess, string(h))
	}
}

// planEndAccess takes all access from a user.
func (p *planner) planEndAccess(h bus.Handle, verb string, do func(a admin.Admin, ctx context.Context, user string) (bus.Change, error)) {
	p.markLosesAccess(h)
	p.noAccess[h] = true
	p.addStep(p.revokePhaseFor(h), h, verb+" "+string(h), bus.Command("unibusctl user %s %s", verb, h),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return do(a, ctx, string(h)) })
}

func (p *planner) countAdmins() (n int) {
	for h, is := range p.isAdmin {
		if is && !p.noAccess[h] {
			n++
		}
	}
	return n
}

// checkHandleOwner reports whether the file may grant something to the user who has this handle. A handle without a key
// in the file belongs to whoever redeems the invite made for it. Otherwise anyone could join first, under the name of
// an expected user.
func (p *planner) checkHandleOwner(h bus.Handle) bool {
	want, named := p.file.Users[h]
	have, exists := p.existingUsers[h]
	if !named || want.Key != "" || !exists || !p.choseOwnHandle[have.SignPub] {
		return true
	}
	if !p.ownershipReported[h] {
		p.ownershipReported[h] = true
		p.addProblem("%s has chosen this name without an invite for it, and the file does not say whose it is: add their key to the entry (%s)", h, bus.Command("unibusctl user show %s", h))
	}
	return false
}

// planUser plans the changes of one user, except the invite.
func (p *planner) planUser(h bus.Handle, want User) {
	if _, err := bus.ParseHandle(string(h)); err != nil {
		p.addProblem("%v", err)
		return
	}
	want.Role = cmp.Or(want.Role, bus.Member)
	if _, err := bus.ParseRole(string(want.Role)); err != nil {
		p.addProblem("%s: %v", h, err)
	}
	switch want.Status {
	case "", bus.Active, bus.Suspended, bus.Revoked:
	default:
		p.addProblem("%s: a status is active, suspended or revoked, not %.40q", h, want.Status)
	}
	end, err := parseExpiry(want.Expires)
	if err != nil {
		p.addProblem("%s: %v", h, err)
		return
	}
	have, known := p.users[h]
	if _, err := accessAfterJoin(want); err != nil {
		p.addProblem("%s: %v", h, err)
	} else if want.ExpiresAfter != "" && want.Key != "" && !known {
		p.addProblem("%s: expires_after is for an invite; with a key, write expires: TIME", h)
	}
	if err := (bus.UserPatch{Budget: want.Budget}).Validate(p.Now); err != nil {
		p.addProblem("%s: %v", h, err)
	}
	if want.Status == bus.Revoked {
		if known && have.Status != bus.Revoked {
			p.planEndAccess(h, "revoke", func(a admin.Admin, ctx context.Context, user string) (bus.Change, error) {
				return a.RevokeUser(ctx, user, false)
			})
		}
		return
	}
	var key bus.UserKey
	if want.Key != "" {
		if key, err = bus.ParseUserKey(want.Key); err != nil {
			p.addProblem("%s: %v", h, err)
			return
		}
	}
	switch {
	case known && have.Status == bus.Revoked:
		p.addProblem("%s is revoked for good; a new key takes over by: %s", h, bus.Command("unibusctl user rotate %s --sign-pub KEY", h))
		return
	case known && want.Key != "" && key != have.SignPub:
		p.addProblem("%s has another key; it changes by: %s", h, bus.Command("unibusctl user rotate %s --sign-pub %s", h, key.NKey()))
		return
	case !known:
		if !p.planNewUser(h, key, want, end) {
			return
		}
		have = p.users[h]
	}
	who := have.SignPub.NKey() // the services find a key faster than a handle, and it stays with its user
	if want.Role != have.Role {
		r := phaseUsers
		switch {
		case want.Role == bus.Member:
			r = p.revokePhaseFor(h)
		case want.Key == "":
			p.addProblem("%s exists already, and a name makes nobody an admin: add their key to the entry (%s)", h,
				bus.Command("unibusctl user show %s", h))
			return
		}
		p.isAdmin[h] = want.Role == bus.Admin
		p.addStep(r, h, fmt.Sprintf("make %s a %s", h, want.Role), bus.Command("unibusctl user set %s --role %s", h,
			want.Role), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchUser(ctx, who, bus.UserPatch{Role: &want.Role})
		})
	}
	p.planQuota(have, want)
	if want.Expires != "" && !p.planExpiry(h, have, want, end) {
		return
	}
	switch {
	case want.Status == bus.Suspended && have.Status == bus.Active:
		p.planEndAccess(h, "suspend", admin.Admin.SuspendUser)
	case want.Status == bus.Active && have.Status == bus.Suspended:
		if !p.checkHandleOwner(h) {
			return
		}
		p.noAccess[h] = false
		p.addStep(phaseUsers, h, "resume "+string(h), "", func(ctx context.Context, a admin.Admin) (bus.Change,
			error,
		) {
			return a.ResumeUser(ctx, who)
		})
	case want.Status == "" && have.Status == bus.Suspended:
		p.addNote("%s is suspended, and stays so unless the file says status: active", h)
	}
}

// planQuota plans a user's quota multiplier.
func (p *planner) planQuota(have bus.UserInfo, want User) {
	h := have.Handle
	budget, stated := settingOrDefault(p.file, want.Budget, 1)
	if !stated || budget == max(have.Budget, 1) {
		return
	}
	r := phaseUsers
	if budget < have.Budget {
		r = p.revokePhaseFor(h)
	} else if !p.checkHandleOwner(h) {
		return
	}
	proof := bus.Command("unibusctl user set %s --budget %s", h, fmt.Sprint(budget))
	p.addStep(r, h, fmt.Sprintf("set the budget of %s to %d", h, budget), proof,
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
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

// planNewUser plans to add a user. It returns false if that is refused, or left to an invite.
func (p *planner) planNewUser(h bus.Handle, key bus.UserKey, want User, end *time.Time) bool {
	former := slices.IndexFunc(p.FormerNames, func(f bus.FormerName) bool { return f.Handle == h })
	other, taken := p.handlesByKey[key]
	switch err := bus.CheckReservedHandle(h, p.Caller == ""); {
	case end != nil && !end.After(p.Now):
		p.noAccess[h] = true // the access expired before the user joined
		p.addNote("%s is not let in: their access ended at %s", h, end.Format(time.RFC3339))
	case err != nil:
		p.addProblem("%v", err)
	case former >= 0:
		p.addProblem("%s was the name of %s, who can have it back, and nobody else", h, p.FormerNames[former].Now)
	case want.Key == "": // handled by planInvite
	case taken:
		p.addProblem("the key of %s is that of %s (%s)", h, other, cmp.Or(p.users[other].Status, bus.Revoked))
	default:
		p.addStep(phaseUsers, h, fmt.Sprintf("add %s, %s", h, want.Role), "",
			func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.AddUser(ctx, key, h, want.Role) })
		p.users[h] = bus.UserInfo{SignPub: key, Handle: h, Role: want.Role, Status: bus.Active}
		p.handlesByKey[key], p.isAdmin[h], p.noAccess[h] = h, want.Role == bus.Admin, false
		return true
	}
	return false
}

// planExpiry plans a user's expiry; nil means never. It returns false if the user's status needs no further planning.
func (p *planner) planExpiry(h bus.Handle, have bus.UserInfo, want User, end *time.Time) bool {
	if end != nil && !end.After(p.Now) {
		switch {
		case have.ExpiresAt != nil && !have.ExpiresAt.After(p.Now), have.Status != bus.Active && want.Status != bus.Active:
			return true // access has already ended
		case want.Status == bus.Active:
			p.addProblem("%s: the file says status: active, and that their access ended at %s", h, end.Format(time.RFC3339))
		default: // a record cannot have an expiry in the past
			p.planEndAccess(h, "suspend", admin.Admin.SuspendUser)
			p.addNote("the access of %s ended at %s, by the file", h, end.Format(time.RFC3339))
		}
		return false
	}
	if end == nil && have.ExpiresAt == nil || end != nil && have.ExpiresAt != nil && end.Equal(*have.ExpiresAt) {
		return true
	}
	r, proof, what, who := phaseUsers, "", "never", have.SignPub.NKey()
	if end != nil {
		what = end.Format(time.RFC3339)
		p.recordDateOnlyExpiry(want.Expires)
	}
	if _, exists := p.existingUsers[h]; exists && end != nil && (have.ExpiresAt == nil || end.Before(*have.ExpiresAt)) {
		r, proof = p.revokePhaseFor(h), bus.Command("unibusctl user set %s --expires %s", h, what)
		if end.Sub(p.Now) <= imminentExpiry {
			p.markLosesAccess(h)
		}
	} else if !p.checkHandleOwner(h) {
		return false
	}
	p.noAccess[h], p.hasExpiry[h] = have.Status != bus.Active, end != nil // an expired user has access again
	p.addStep(r, h, fmt.Sprintf("end the access of %s: %s", h, what), proof, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchUser(ctx, who, bus.UserPatch{Expires: true, ExpiresAt: end})
	})
	return true
}

// recordDateOnlyExpiry records an expiry that is a date without a time, because people may expect that day to be included.
func (p *planner) recordDateOnlyExpiry(s string) {
	if !strings.Contains(s, ":") && p.firstDateOnlyExpiry == "" {
		p.firstDateOnlyExpiry = s
	}
}

// planOpenInvite plans to withdraw an open invite that contradicts the file. Any other one
// counts as a user, who has these roles when they join.
func (p *planner) planOpenInvite(i bus.InviteInfo) {
	h, stays := i.Handle, !p.inviteContradictsFile(i)
	p.invited[h] = p.invited[h] || stays
	if !stays {
		p.addStep(phaseRevoke, i.ID, "withdraw "+inviteLabel(h), bus.Command("unibusctl invite withdraw %s", i.ID),
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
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

func inviteLabel(h bus.Handle) string { return "the invite of " + string(h) }

// inviteContradictsFile reports whether an open invite grants something other than the file does, grants something that
// Options.Prune removes, has lost its token, or is invalidated. A room that only the file has is no contradiction: a
// later run adds the user to it.
func (p *planner) inviteContradictsFile(i bus.InviteInfo) bool {
	want, named := p.file.Users[i.Handle]
	switch {
	case want.Status == bus.Revoked:
		return true
	case p.users[i.Handle].Handle != "": // the handle is taken, so nobody can use the invite
		return false
	case !named:
		return p.opts.Prune && !isServiceHandle(i.Handle)
	case want.Key != "": // the invite would block the handle for that key
		return true
	case want.Status == bus.Suspended || i.Role != cmp.Or(want.Role, bus.Member) || p.isInviteInvalidated(i) ||
		slices.Contains(p.opts.LostSecrets, inviteLabel(i.Handle)):
		return true
	}
	if lasts, _ := accessAfterJoin(want); lasts != 0 && lasts != time.Duration(i.Access)*time.Second { // planUser reports the error
		return true
	}
	end, err := parseExpiry(want.Expires)
	if want.Expires != "" && (err != nil || i.Access != 0 || !sameExpiry(i.Until, end)) {
		return true
	}
	return slices.ContainsFunc(i.Rooms, func(r bus.InvitedRoom) bool {
		room, known := p.file.Rooms[r.Room]
		role, member := room.Members[i.Handle]
		if !member {
			return known && p.opts.Prune
		}
		m, _ := parseMembership(role) // planRoom reports the error
		return m.permanentRole() != r.Role
	})
}

// planRoom plans the changes of a room and its members.
func (p *planner) planRoom(id bus.RoomID, want Room) {
	if _, err := bus.ParseRoomID(string(id)); err != nil {
		p.addProblem("%v", err)
		return
	}
	members, owner, owned := p.parseMembers(id, want)
	have, known := p.rooms[id]
	switch {
	case known && have.Status == bus.RoomArchived:
		p.addProblem("room %s is archived, and an id is never used again", id)
		return
	case known && have.Durable && !want.Durable:
		p.addProblem("room %s is durable, for good: write durable: true", id)
		return
	case known && (have.Encrypted != want.Encrypted || have.Encrypted && !have.Durable && want.Durable):
		p.addProblem("room %s is durable: %t, encrypted: %t, and cannot become what the file says", id, have.Durable, have.Encrypted)
		return
	case !want.Durable && want.Retention != nil:
		p.addProblem("room %s has a retention, and stores nothing: write durable: true", id)
		return
	case !known && !owned:
		p.addProblem("room %s names no owner: NAME: owner, among its members", id)
		return
	case !known && owner == "":
		p.awaitsInvitee = true
		p.addNote("room %s waits until one of its owners is a user", id)
		return
	case !known && !p.checkHandleOwner(owner):
		return
	case !known:
		have = p.planNewRoom(id, owner, want)
	}
	if want.Durable && !have.Durable {
		have = p.planMakeDurable(have, want)
	}
	p.planRoomSettings(have.RoomInfo, want)
	for _, h := range slices.Sorted(maps.Keys(members)) {
		if u := p.users[h]; u.Handle != "" && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			p.planMember(have, h, members[h])
		} else if u.Handle == "" {
			p.roles[id][h] = members[h].role // the role that they have when they join
		}
	}
	p.planHooks(id, want)
	for _, m := range have.Members {
		if _, named := want.Members[m.Handle]; p.opts.Prune && !named && m.UserStatus != bus.Revoked &&
			!isServiceHandle(m.Handle) && p.users[m.Handle].Account == nil {
			delete(p.roles[id], m.Handle)
			p.addStep(phaseRevoke, membershipKey(id, m.Handle), fmt.Sprintf("remove %s from room %s", m.Handle, id),
				bus.Command("unibusctl room remove %s %s", id, m.Handle), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
					return a.RemoveMember(ctx, id, m.SignPub.NKey())
				})
		}
	}
}

// parseMembers returns the unexpired memberships of a room in the file. owned reports whether the
// file names an owner, and owner is the first one who is already a user.
func (p *planner) parseMembers(id bus.RoomID, want Room) (members map[bus.Handle]membership, owner bus.Handle, owned bool) {
	members = map[bus.Handle]membership{}
	for _, h := range slices.Sorted(maps.Keys(want.Members)) {
		m, err := parseMembership(want.Members[h])
		if err != nil {
			p.addProblem("%s in %s: %v", h, id, err)
			continue
		}
		if m.until != nil && !m.until.After(p.Now) { // the temporary membership has expired
			if m = (membership{role: m.afterwards, invited: m.invited}); m.role == "" {
				continue
			}
		}
		if _, named := p.file.Users[h]; !named && p.users[h].Handle == "" {
			p.addProblem("%s in %s: there is no such user, here or in the file", h, id)
			continue
		}
		if m.invited || m.through != "" {
			if !p.isInvitationAccepted(id, h, m) {
				continue
			}
			m.invited = false
		}
		members[h] = m
		if u := p.users[h]; m.permanentRole() == bus.Owner && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			owned = true
			if owner == "" && u.Handle != "" {
				owner = h
			}
		}
	}
	return members, owner, owned
}

// isInvitationAccepted reports whether an "invited as" entry counts as an ordinary membership,
// because the user has accepted the invitation. Otherwise it records how the state differs.
func (p *planner) isInvitationAccepted(id bus.RoomID, h bus.Handle, want membership) bool {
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
		p.addNote("%s is not in room %s, and %q adds nobody: write only the role to add them", h, id, want)
	case exportMembership(have) != want.String():
		p.addDifference("%s is %s in room %s, and the file says %s: %s", h, exportMembership(have), id, want,
			bus.Command("unibusctl room remove %s %s", id, h))
	}
	return false
}

// planNewRoom plans to make a room.
func (p *planner) planNewRoom(id bus.RoomID, owner bus.Handle, want Room) bus.RoomDetail {
	r := bus.NewRoom{Room: id, Owner: p.users[owner].SignPub.NKey(), RoomOptions: bus.RoomOptions{
		Durable:   want.Durable,
		Encrypted: want.Encrypted,
	}}
	if want.Description != nil {
		r.Description = string(*want.Description)
	}
	r.Retention = p.desiredRetention(bus.RoomInfo{Room: id}, want)
	r.RestrictQueues = want.RestrictQueues != nil && *want.RestrictQueues
	if err := r.Validate(); err != nil {
		p.addProblem("room %s: %v", id, err)
	}
	p.reservedBytes += bus.Room{Durable: r.Durable, Retention: r.Retention}.ReservedBytes()
	about := string(id)
	if want.Durable {
		about = p.nextStreamKey()
	}
	p.addStep(phaseRooms, about, fmt.Sprintf("make room %s, owned by %s", id, owner), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.CreateRoom(ctx, r) })
	have := bus.RoomDetail{RoomInfo: bus.RoomInfo{
		Room: id, Status: bus.RoomActive, Durable: want.Durable,
		Encrypted: want.Encrypted, Description: r.Description,
	}}
	have.RestrictQueues = r.RestrictQueues
	have.Members = []bus.MemberInfo{{Handle: owner, Role: bus.Owner, Status: bus.Present}}
	p.rooms[id], p.roles[id] = have, map[bus.Handle]bus.RoomRole{owner: bus.Owner}
	if want.Encrypted {
		p.addNote("%s makes the first key of room %s: %s", owner, id, bus.Command("unibusctl room rekey %s", id))
	}
	return have
}

// nextStreamKey returns a Step.ConflictKey for a new stream, so that only a few streams are created at a time.
func (p *planner) nextStreamKey() string {
	p.newStreams++
	return fmt.Sprint("stream ", p.newStreams%admin.MaxConcurrentStreamChanges)
}

// planMakeDurable plans to make a plain room durable.
func (p *planner) planMakeDurable(have bus.RoomDetail, want Room) bus.RoomDetail {
	id, keep := have.Room, p.desiredRetention(have.RoomInfo, want)
	patch := bus.RoomPatch{Durable: true}
	if want.Retention != nil {
		patch.Retention = &keep
	}
	p.reservedBytes += keep.WithDefaults().MaxBytes
	p.addStep(phaseRooms, p.nextStreamKey(), fmt.Sprintf("make room %s durable, for good", id), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchRoom(ctx, id, patch)
		})
	have.Durable = true
	p.rooms[id] = have
	return have
}

// membershipKey names a membership for Step.ConflictKey.
func membershipKey(id bus.RoomID, h bus.Handle) string { return fmt.Sprintf("%s/%s", id, h) }

// planHooks plans the changes to the hooks of a room. A hook's expiry changes only together with
// its secret, which every sender then needs, so the plan leaves that to the operator.
func (p *planner) planHooks(id bus.RoomID, want Room) {
	if len(want.Hooks) > 0 && (!want.Durable || want.Encrypted) {
		p.addProblem("room %s can have no hooks: it has to be durable and not encrypted", id)
		return
	}
	hookCount := 0
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; h.Room == id && (named || !p.opts.Prune) {
			hookCount++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want.Hooks)) {
		w := want.Hooks[name]
		h := bus.NewHook{Name: name, Topic: cmp.Or(w.Topic, string(name)), Template: string(w.Template), Reads: w.Reads}
		var signedStated bool
		h.Signed, signedStated = settingOrDefault(p.file, w.Signed, false)
		if w.Reads {
			h.Topic = w.Topic // Validate rejects a topic for a read token
		}
		end, err := parseExpiry(w.Expires)
		if err == nil && end != nil && end.After(p.Now) {
			h.TTL = hookTTL(*end, p.Now)
		}
		if err == nil && w.Expect != "" {
			h.Expect, err = bus.ParseSeconds(w.Expect)
		}
		_, unreadable := hook.Parse(h.Template)
		if unreadable != nil {
			unreadable = term.ExplainSyntax(h.Template, unreadable)
		}
		if err = cmp.Or(err, h.Validate(), unreadable); err != nil {
			p.addProblem("hook %s of room %s: %v", name, id, err)
			continue
		}
		create, secret := admin.Admin.CreateHook, fmt.Sprintf("hook %s of room %s", name, id)
		i := slices.IndexFunc(p.Hooks, func(h bus.HookInfo) bool { return h.Room == id && h.Name == name })
		if i >= 0 && slices.Contains(p.opts.LostSecrets, secret) { // as if it were not there
			i, create = -1, func(a admin.Admin, ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
				return a.RenewHook(ctx, id, h.Name, &h.TTL)
			}
		}
		switch {
		case i >= 0:
			have := p.Hooks[i]
			if have.Topic != h.Topic || have.Template != h.Template || have.Reads != h.Reads || signedStated && have.Signed != h.Signed {
				p.addDifference("hook %s of room %s differs in topic, template, signed or reads, which are fixed when a hook is made: %s", name, id, bus.Command("unibusctl hook revoke %s %s", id, name))
			}
			if have.ExpectSeconds != int64(h.Expect/time.Second) {
				p.addDifference("hook %s of room %s differs in expect, which is fixed when a hook is made: %s", name, id,
					bus.Command("unibusctl hook revoke %s %s", id, name))
			}
			if w.Expires != "" && !sameExpiry(have.ExpiresAt, end) {
				p.addDifference("the end of hook %s of room %s changes with its secret: %s", name, id,
					bus.Command("unibusctl hook renew %s %s --expires %s", id, name, w.Expires))
			}
			continue
		case end != nil && !end.After(p.Now):
			continue // already expired
		case w.Reads:
			p.addDifference("hook %s reads room %s, so an owner of the room makes it: %s", name, id,
				bus.Command("unibusctl hook create %s --name %s --read", id, name))
			continue
		}
		if hookCount++; hookCount > bus.HooksPerRoom {
			p.addProblem("room %s would have %d hooks, and may have %d", id, hookCount, bus.HooksPerRoom)
		}
		what := "make " + secret
		if end != nil {
			what += ", until " + end.Format(time.RFC3339)
			p.recordDateOnlyExpiry(w.Expires)
		}
		planned := time.Now()
		p.steps = append(p.steps, phasedStep{phaseHooks, Step{
			Description: what, ConflictKey: secret, Secret: secret,
			Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
				if end != nil { // the steps before this one may have taken minutes
					h.TTL = hookTTL(*end, p.Now.Add(time.Since(planned)))
				}
				made, err := create(a, ctx, id, h)
				return StepResult{Change: made.Change, Hook: &made}, err
			},
		}})
	}
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; p.opts.Prune && !named && h.Room == id {
			p.addStep(phaseRevoke, fmt.Sprintf("hook %s of %s", h.Name, id), fmt.Sprintf("revoke hook %s of room %s",
				h.Name, id), bus.Command("unibusctl hook revoke %s %s", id, h.Name), func(ctx context.Context,
				a admin.Admin,
			) (bus.Change, error) {
				return a.RevokeHook(ctx, id, h.Name)
			})
		}
	}
}

// hookTTL returns the lifetime of a hook that expires at end. It is never 0, which means no expiry.
func hookTTL(end, now time.Time) time.Duration {
	return max(end.Sub(now).Truncate(time.Second), time.Second)
}

// sameExpiry reports whether a hook or an invited user expires when the file says. It ignores
// differences below a minute, because a hook's lifetime has whole seconds and starts when a node
// creates the hook.
func sameExpiry(a, b *time.Time) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Sub(*b).Abs() < time.Minute
}

// planMember plans the role of a user in a room. It does not end a temporary membership that is missing from the file.
func (p *planner) planMember(r bus.RoomDetail, h bus.Handle, want membership) {
	var have membership
	who := p.users[h].SignPub.NKey()
	if i := slices.IndexFunc(r.Members, func(m bus.MemberInfo) bool { return m.Handle == h }); i >= 0 {
		m := r.Members[i]
		have = membershipOf(m)
		if m.Status == bus.Invited && have.String() == want.String() {
			p.addNote("%s is invited to room %s, and has not accepted yet", h, r.Room)
		}
	}
	admit := func(role bus.RoomRole, until *time.Time) {
		stepPhase := phaseMembers
		if until == nil && role.Rank() < have.permanentRole().Rank() {
			stepPhase = phaseRevoke
		} else if !p.checkHandleOwner(h) {
			return
		}
		what := membership{role: role, until: until}
		proof := bus.Command("unibusctl room add %s %s --role %s", r.Room, h, role)
		if want.until != nil { // repeating the permanent role would undo the temporary one that follows
			proof = bus.Command("unibusctl room add %s %s --role %s --expires %s", r.Room, h, want.role, want.until.Format(time.RFC3339))
		}
		p.addStep(stepPhase, membershipKey(r.Room, h), fmt.Sprintf("make %s %s of room %s", h, what, r.Room), proof,
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.AdmitMember(ctx, r.Room, who, bus.MemberGrant{Role: role, ExpiresAt: until})
			})
		if r.Encrypted && role.Rank() > have.role.Rank() {
			p.addNote("an owner of room %s%s gives %s its key: %s", r.Room, formatOwners(r), h,
				bus.Command("unibusctl room rekey %s --admit %s", r.Room, h))
		}
	}
	lasting := want.permanentRole()
	if lasting != "" && lasting != have.permanentRole() {
		admit(lasting, nil)
		have = membership{role: lasting}
		p.roles[r.Room][h] = lasting
	}
	switch {
	case want.until == nil:
	case have.permanentRole().Rank() >= want.role.Rank():
		p.addDifference("%s is %s of room %s for good, which an end in the file does not change: %s", h,
			have.permanentRole(), r.Room, bus.Command("unibusctl room remove %s %s", r.Room, h))
	case have.role != want.role || have.until == nil || !have.until.Equal(*want.until):
		admit(want.role, want.until)
		p.roles[r.Room][h] = want.role
	}
}

// formatOwners returns the names of a room's owners, in brackets, for a note.
func formatOwners(r bus.RoomDetail) string {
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

// planInvite plans an invite for a user who does not exist yet and has no key in the file.
// The invite has only rooms that exist already. A later run adds the user to the
// others.
func (p *planner) planInvite(h bus.Handle, want User) {
	end, err := parseExpiry(want.Expires)
	if p.invited[h] || want.Key != "" || want.Status == bus.Suspended || want.Status == bus.Revoked ||
		p.users[h].Handle != "" || err != nil || p.noAccess[h] {
		return
	}
	if end != nil {
		p.recordDateOnlyExpiry(want.Expires)
	}
	i := bus.NewInvite{Role: cmp.Or(want.Role, bus.Member), Handle: h, TTL: inviteTTL, Until: end}
	i.Access, _ = accessAfterJoin(want) // planUser reports the error
	for _, id := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		m, err := parseMembership(p.file.Rooms[id].Members[h])
		if _, exists := p.rooms[id]; err == nil && exists && m.permanentRole() != "" && len(i.Rooms) < bus.MaxInvitedRooms {
			i.Rooms = append(i.Rooms, bus.InvitedRoom{Room: id, Role: m.permanentRole()})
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
		p.addProblem("%s: %v", h, err)
	}
	p.steps = append(p.steps, phasedStep{phaseInvites, Step{
		Description: what, ConflictKey: string(h), Secret: inviteLabel(h),
		Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
			made, err := a.CreateInvite(ctx, i)
			return StepResult{Change: bus.Change{Revision: made.Revision, Verified: true}, Invite: &made}, err
		},
	}})
}

// checkLimits rejects up front what the cluster would reject in the middle of the run.
func (p *planner) checkLimits() {
	in := maps.Clone(p.OtherRoomCounts)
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
			p.addProblem("%s would be in %d rooms, and a user may be in %d", h, in[h], bus.MaxRoomsPerUser)
		}
	}
	if p.FreeBytes > 0 && p.reservedBytes > p.FreeBytes {
		p.addProblem("the new durable rooms would reserve %d MiB on each node, and %d are left: archive others with --messages purge", p.reservedBytes>>20, p.FreeBytes>>20)
	}
}

// runFileTests checks the tests of the file against the planned state.
func (p *planner) runFileTests() {
	for _, t := range p.file.Tests {
		_, named := p.file.Users[t.User]
		_, invited := p.invited[t.User]
		_, exists := p.rooms[t.Room]
		if _, planned := p.file.Rooms[t.Room]; !exists && !planned || !named && !invited && p.users[t.User].Handle == "" {
			p.addProblem("the test %q names nobody, or no room", t.text)
			continue
		}
		role := p.roles[t.Room][t.User]
		if status := p.file.Users[t.User].Status; p.noAccess[t.User] || status == bus.Suspended || status == bus.Revoked {
			role = ""
		}
		if may := role.Rank() > 0 && (!t.Publish || role.MayPublish()); may != t.Allowed {
			p.addProblem("the test %q fails", t.text)
		}
	}
}

// checkLockout refuses a file that leaves no admin. It also refuses a file that takes all
// access from many people, or from the caller, unless Options.MaxLosingAccess allows that number.
func (p *planner) checkLockout(people, before int) {
	if p.countAdmins() == 0 && before > 0 {
		p.addProblem("nobody would be an admin any more")
		return
	}
	me := slices.Contains(p.losingAccess, string(p.Caller))
	if n := len(p.losingAccess); n > p.opts.MaxLosingAccess && (10*n > people || me) {
		also := ""
		if !p.opts.Prune {
			also = ", and also suspends users and removes members and hooks that the file does not name"
		}
		p.addProblem("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s", n,
			people, strings.Join(p.losingAccess[:min(n, 10)], ", "), n, also)
	}
	staying, lasting := false, !slices.ContainsFunc(p.Users, func(u bus.UserInfo) bool {
		return u.Role == bus.Admin &&
			u.ExpiresAt == nil && p.hasAccess(u)
	})
	for h, u := range p.users {
		lasting = lasting || p.isAdmin[h] && !p.noAccess[h] && !p.hasExpiry[h]
		if _, exists := p.existingUsers[h]; exists && p.hasAccess(u) && u.Role == bus.Admin && u.ExpiresAt == nil &&
			p.isAdmin[h] && !p.noAccess[h] && !p.hasExpiry[h] {
			staying = true
		}
	}
	if !lasting {
		p.addProblem("the access of every admin would have an end")
		return
	}
	if staying || before == 0 {
		return
	}
	for i, s := range p.steps { // make new admins before the old ones go
		if s.phase == phaseUsers {
			p.steps[i].phase = phaseNewAdmins
		}
	}
}

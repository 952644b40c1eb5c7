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
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// An ownerOperation is an event in TestOwnerModel.
type ownerOperation struct {
	name   string
	weight int
	// isScoped marks a request about one account. Anybody may send it, and the others come from the admin or the user.
	isScoped bool
	// plan has no side effects. It returns nil if the step doesn't apply to the current state.
	plan func(r *ownerRun, s ownerStep) *ownerPlan
}

// An ownerStep is an operation with random arguments, of which it uses some.
type ownerStep struct {
	op            *ownerOperation
	by, who, team int
	rights        role // none stands for ownership
	minutes       modelTime
	variant       int // 0 to 15; the lower half are plain requests
	n             int // 0 to 5
}

type ownerPlan struct {
	text    string
	verdict verdict
	do      func() (response any, err error)
	apply   func() // updates the model, if the step succeeded; it may be nil

	mayPromote bool // the step may make somebody an owner
}

var ownerOperations = []ownerOperation{
	{"wait", 8, false, passTime},
	{"grant", 30, true, grantInTeam},
	{"revoke", 8, true, revokeInTeam},
	{"create service", 8, true, createService},
	{"invite", 12, true, inviteColleague},
	{"redeem invite", 12, true, redeemTeamInvite},
	{"withdraw invite", 2, true, withdrawTeamInvite},
	{"create token", 14, true, createTeamToken},
	{"rotate token", 4, true, rotateTeamToken},
	{"revoke token", 6, true, revokeTeamToken},
	{"set workload login", 5, true, setTeamWorkload},
	{"revoke workload login", 3, true, revokeTeamWorkload},
	{"replace owner", 8, false, replaceOwner},
	{"add machine", 1, false, addOrdinaryMachine},
	{"set home", 4, false, setHome},
	{"release", 1, false, releaseFromHome},
	{"reach beyond home", 6, false, reachBeyondHome},
	{"join room", 3, false, joinRoom},
	{"suspend or resume", 3, false, suspendOrResume},
	{"set expiry", 3, false, setTeamExpiry},
	{"rotate key", 3, false, rotateTeamKey},
	{"sign in", 8, false, signInToTeam},
	{"set groups", 2, false, setTeamGroups},
	{"record expired grants", 3, false, recordTeamExpiries},
	{"back up", 1, false, backUpTeams},
	{"restore", 1, false, restoreTeams},
}

// The variants of requests that aren't plain. Each operation knows some of them, and treats the others as plain.
const (
	asException = 8 + iota
	onlyExpiry
	onlyDeny
	onlyConnections
	keepingExpiry
	followingGroups
	delegating
	asDefault

	asLeaf, forRooms                                             = 14, 15
	forAdmin, withRoom, withTwoAccounts, asReusable, withoutName = 11, 12, 13, 14, 15
)

const teamRoom bus.RoomID = "ops"

func whatOf(res change.Result, err error) (any, error) { return res.What, err }

// until returns when what the step grants ends.
func (r *ownerRun) until(s ownerStep) modelTime { return min(r.now+s.minutes, never) }

func (s ownerStep) account() bus.AppAccount { return teamAccounts[s.team] }

func (s ownerStep) isByAdmin() bool { return s.by == carelessAdmin }

func (s ownerStep) accountRights() bus.AccountRights {
	if s.rights == none {
		return bus.OwnerRights()
	}
	return s.rights.rights()
}

func (r *ownerRun) grantChange(s ownerStep) bus.GrantChange {
	c := record.GrantExactly(s.accountRights())
	c.Expires, c.ExpiresAt = true, r.until(s).time()
	switch s.variant {
	case asException:
		c.Temporary = true
	case onlyExpiry:
		c.Rights, c.Replace = nil, false
	case onlyDeny:
		c = grantRequest{denies: subscribeHR}.change()
	case onlyConnections:
		c = bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(s.n % 3))}
	case keepingExpiry:
		c.Expires, c.ExpiresAt = false, nil
	case followingGroups:
		c = bus.GrantChange{FollowGroups: true}
	case delegating:
		c.Delegate = true
	case asDefault:
		c.Default = true
	}
	return c
}

func describeGrantChange(c bus.GrantChange, s ownerStep) (text string) {
	if c.Rights != nil {
		text = c.Rights.String() + " "
	}
	if c.MaxConnections != nil {
		text += c.MaxConnections.String() + " "
	}
	if c.Expires {
		text += s.minutes.describe() + " "
	}
	return text + map[int]string{
		asException: "as an exception", followingGroups: "what their groups give", delegating: "delegated", asDefault: "as the default",
	}[s.variant]
}

// isOnlyForAdmins reports whether c has a field that an owner may not set.
func isOnlyForAdmins(c bus.GrantChange) bool {
	return c.Delegate || c.Default || (c.Rights != nil && c.Rights.Owner)
}

func passTime(r *ownerRun, s ownerStep) *ownerPlan {
	minutes := [...]modelTime{10, 55, 55, 2 * hour, 7 * hour, 25 * hour}[s.n]
	return &ownerPlan{text: "time passes " + minutes.describe(), verdict: mustAccept, do: func() (any, error) {
		r.cancelInvites(r.now + minutes)
		r.now += minutes
		return nil, nil
	}}
}

// noteGrantWrite records who controls a grant after the step has written it.
func (r *ownerRun) noteGrantWrite(s ownerStep, isDelegated bool) {
	control := &r.people[s.who].control[s.team]
	_, hasOwnGrant := r.user(s.who).OwnGrant(s.account(), *r.now.time())
	switch {
	case !s.isByAdmin() && *control == adminsOnly: // whatever an owner does
	case !hasOwnGrant:
		*control = noGrantYet
	case s.isByAdmin() && !isDelegated:
		*control = adminsOnly
	default:
		*control = ownersToo
	}
}

func grantInTeam(r *ownerRun, s ownerStep) *ownerPlan {
	p, request := r.people[s.who], r.grantChange(s)
	if !p.exists {
		return nil
	}
	namesOwner := request.Rights != nil && request.Rights.Owner
	hasOtherHome := p.home != "" && p.home != s.account()

	trial := r.cluster.Fork()
	expected, operatorErr := trial.Store.GrantAccount(r.ctx, s.account(), p.key, request)

	plan := &ownerPlan{text: fmt.Sprintf("%s grants %s in %s: %s", teamNames[s.by], teamNames[s.who], s.account(), describeGrantChange(request, s))}
	if s.isByAdmin() {
		plan.verdict = rejectIf((hasOtherHome && !request.FollowGroups) || (p.home != "" && namesOwner))
		plan.mayPromote = namesOwner || (request.Rights == nil && r.owns(s.who, s.team)) || (request.Rights == nil && !p.isActiveAt(r.now))
	} else {
		plan.verdict = min(
			acceptIf(r.mayTouch(s.by, s.who, s.team) && p.isActiveAt(r.now) && !hasOtherHome && !isOnlyForAdmins(request) && operatorErr == nil),
			r.mayChangeGrant(s.by, s.who, s.team, expected.NewUser),
			unspecifiedIf(request.FollowGroups),
		)
	}

	plan.do = func() (any, error) {
		preview, previewErr := r.storeFor(s.by).PreviewGrant(s.account(), p.key, request)
		res, err := r.storeFor(s.by).GrantAccount(r.ctx, s.account(), p.key, request)
		if (previewErr == nil) != (err == nil) {
			r.fail("the preview says %v, and the request %v", previewErr, err)
		}
		return []any{preview, res.What}, err
	}
	plan.apply = func() {
		r.noteGrantWrite(s, request.Delegate)
		written := r.user(s.who)
		if r.widensUntil(written, expected.NewUser, s.team)+r.widensUntil(expected.NewUser, written, s.team) != 0 {
			r.fail("the grant differs from what the operator's request would give")
		}
		if request.Rights != nil && hasOwnerRightsAt(written, s.team, r.now) != namesOwner {
			r.fail("whether %s is an owner isn't what the request says", teamNames[s.who])
		}
	}
	return plan
}

func revokeInTeam(r *ownerRun, s ownerStep) *ownerPlan {
	if !r.people[s.who].exists {
		return nil
	}
	verdict := unspecifiedIf(!r.hasAccess(s.who, s.team))
	if !s.isByAdmin() {
		verdict = min(verdict, acceptIf(r.mayTouch(s.by, s.who, s.team)))
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s revokes %s in %s", teamNames[s.by], teamNames[s.who], s.account()), verdict: verdict,
		do: func() (any, error) {
			return whatOf(r.storeFor(s.by).RevokeAccount(r.ctx, s.account(), r.people[s.who].key))
		},
		apply: func() {
			r.noteGrantWrite(s, false)
			if r.hasAccessNowOrLater(s.who, s.team) {
				r.fail("%s still has access", teamNames[s.who])
			}
		},
	}
}

// replaceOwner lets the admin end an ownership, or give a former owner access again, with or without naming ownership.
func replaceOwner(r *ownerRun, s ownerStep) *ownerPlan {
	s.who, s.team = []int{permanentOwner, permanentOwner, temporaryOwner}[s.n%3], ourTeam
	switch isOwner, isFirstKind := r.owns(s.who, s.team), s.variant%2 == 0; {
	case isOwner && isFirstKind:
		return revokeInTeam(r, s)
	case isOwner:
		s.rights, s.variant = owner, 0 // the role owner stands for full access
	case s.variant%4 == 0:
		s.variant = onlyExpiry
	default:
		s.rights, s.variant = none, 0
	}
	return grantInTeam(r, s)
}

// addHomeUser records that the step has created a home user.
func (r *ownerRun) addHomeUser(name, team int) {
	u, _, _ := r.cluster.State().Find(string(teamNames[name]))
	r.people[name] = teamPerson{key: u.Key, exists: true, home: teamAccounts[team], expiry: never, sessionEnd: never}
	r.people[name].control[team] = ownersToo
}

// newcomer returns the name that a step gives to a new user. It is mostly one of two with the account's prefix,
// starting at offset.
func (s ownerStep) newcomer(offset int) int {
	if s.n < 4 {
		return firstNewcomer + newcomersPerTeam*s.team + offset + s.n/3
	}
	return s.who
}

func createService(r *ownerRun, s ownerStep) *ownerPlan {
	if s.variant >= asException && s.variant < delegating {
		s.variant = 0 // these change an existing grant
	}
	name, request := s.newcomer(0), r.grantChange(s)
	isRepeated := r.people[name].home == s.account() && r.user(name).Machine

	verdict := min(acceptIf(s.rights != none), r.mayName(name, s.team))
	if !s.isByAdmin() {
		verdict = min(verdict, acceptIf(r.owns(s.by, s.team)), r.mayLast(s.by, s.team, r.until(s), never, false))
	}
	if request.Delegate || request.Default { // the service has both anyway
		verdict = min(verdict, unspecified)
	}
	if isRepeated {
		verdict = rejectIf(!s.isByAdmin() && !r.owns(s.by, s.team))
	}

	before := r.user(name)
	return &ownerPlan{
		text:    fmt.Sprintf("%s creates the service %s in %s: %s", teamNames[s.by], teamNames[name], s.account(), describeGrantChange(request, s)),
		verdict: verdict,
		do: func() (any, error) {
			return whatOf(r.storeFor(s.by).CreateService(r.ctx, s.account(), teamNames[name], request))
		},
		apply: func() {
			if isRepeated {
				if toJSON(before.Grants) != toJSON(r.user(name).Grants) {
					r.fail("the existing service has changed")
				}
				return
			}
			r.addHomeUser(name, s.team)
			if u := r.user(name); !u.Machine || !u.KeyDisabled || r.accessEnd(name, s.team) != r.until(s) {
				r.fail("the service is %s", toJSON(u))
			}
		},
	}
}

func inviteColleague(r *ownerRun, s ownerStep) *ownerPlan {
	if s.isByAdmin() {
		return nil
	}
	invite := teamInvite{creator: s.by, name: s.newcomer(1), grantEnd: r.until(s), until: min(r.now+day, r.until(s))}
	request := bus.NewInvite{
		Role: bus.Member, Handle: teamNames[invite.name], Until: invite.grantEnd.time(),
		Accounts: []bus.AccountAccess{{Account: s.account(), AccountRights: s.accountRights()}},
	}
	switch s.variant {
	case forAdmin:
		request.Role = bus.Admin
	case withRoom:
		request.Rooms = []bus.InvitedRoom{{Room: teamRoom, Role: bus.Reader}}
	case withTwoAccounts:
		request.Accounts = append(request.Accounts, bus.AccountAccess{Account: teamAccounts[1-s.team], Mode: bus.AccountFull})
	case asReusable:
		request.Handle, request.Reusable = "", &bus.InviteReuse{MaxUses: 5, Handles: string(s.account()) + "-*"}
	case withoutName:
		request.Handle = ""
	}

	// An invite without an end may be shortened instead of rejected. Its redemption is checked in either case.
	duration := r.mayLast(s.by, s.team, invite.grantEnd, never, true)
	if invite.grantEnd == never {
		duration = max(duration, unspecified)
		invite.grantEnd = r.grantingEnd(s.by, s.team, true)
		invite.until = min(invite.until, invite.grantEnd)
	}

	return &ownerPlan{
		text: fmt.Sprintf("%s invites %s to %s: %s %s, variant %d", teamNames[s.by], teamNames[invite.name], s.account(), s.accountRights(),
			s.minutes.describe(), s.variant),
		verdict: min(acceptIf(r.owns(s.by, s.team) && s.variant < forAdmin && s.rights != none), r.mayName(invite.name, s.team), duration),
		do: func() (any, error) {
			created, err := r.storeFor(s.by).CreateInvite(r.ctx, request)
			invite.id, invite.token = created.ID, created.Token
			return created.InviteInfo, err
		},
		apply: func() { r.invites[s.team] = append(r.invites[s.team], invite) },
	}
}

// pick returns one of the newest items, or nil if there are none.
func pick[T any](items []T, n int) *T {
	if len(items) == 0 {
		return nil
	}
	return &items[len(items)-1-n/2%len(items)]
}

// redeemTeamInvite lets an invite's creator redeem it, sometimes with a key that is registered already.
func redeemTeamInvite(r *ownerRun, s ownerStep) *ownerPlan {
	invite := pick(r.invites[s.team], s.n)
	if invite == nil || s.isByAdmin() {
		return nil
	}
	key, usesOwnKey := record.RandomPublicKey(), s.variant == withoutName
	if usesOwnKey {
		key = r.people[invite.creator].key
	}

	isOpen := !invite.isOver && !invite.isCancelled && r.now < invite.until
	end := r.grantingEnd(invite.creator, s.team, true)
	return &ownerPlan{
		text: fmt.Sprintf("%s redeems the invite for %s (with a registered key: %t)", teamNames[invite.creator], teamNames[invite.name], usesOwnKey),
		verdict: min(acceptIf(isOpen && !usesOwnKey && !r.people[invite.name].exists),
			unspecifiedIf(invite.hasFailed || invite.grantEnd > end)),
		do: func() (any, error) {
			res, err := r.cluster.Store.RedeemInvite(r.ctx, invite.token, key, teamNames[invite.name])
			invite.hasFailed = invite.hasFailed || err != nil
			return res.What, err
		},
		apply: func() {
			invite.isOver = true
			r.addHomeUser(invite.name, s.team)
			if r.user(invite.name).ExpiresAt != nil || r.accessEnd(invite.name, s.team) > min(end, invite.grantEnd) {
				r.fail("the invited user is %s", toJSON(r.user(invite.name)))
			}
		},
	}
}

func withdrawTeamInvite(r *ownerRun, s ownerStep) *ownerPlan {
	invite := pick(r.invites[s.team], s.n)
	if invite == nil {
		return nil
	}
	return &ownerPlan{
		text:    fmt.Sprintf("%s withdraws the invite for %s", teamNames[s.by], teamNames[invite.name]),
		verdict: min(acceptIf(s.isByAdmin() || r.owns(s.by, s.team)), unspecifiedIf(invite.isOver || invite.hasFailed || r.now >= invite.until)),
		do: func() (any, error) {
			info, _, err := r.storeFor(s.by).WithdrawInvite(r.ctx, invite.id)
			return info, err
		},
		apply: func() { invite.isOver = true },
	}
}

// mayHaveToken judges a request for a new token of who.
func (r *ownerRun) mayHaveToken(s ownerStep, token teamToken) verdict {
	p := r.people[token.who]
	breaksHome := p.home != "" && (token.isLeaf || token.isForRooms || p.home != s.account())
	switch {
	case s.isByAdmin():
		return rejectIf(breaksHome)
	case s.by == token.who:
		return rejectIf(breaksHome || token.isLeaf)
	}
	return min(
		acceptIf(r.isOwnService(s.by, token.who, s.team) && !breaksHome && p.isActiveAt(r.now) && r.hasAccess(token.who, s.team)),
		r.mayLast(s.by, s.team, r.until(s), r.accessEnd(token.who, s.team), false),
	)
}

func (s ownerStep) lifetime() (ttl time.Duration, isPermanent bool) {
	if s.minutes == never {
		return 0, true
	}
	return time.Duration(s.minutes) * time.Minute, false
}

// loginUser returns who gets a new token or workload login. It is often the name that services mostly have.
func (s ownerStep) loginUser() int {
	if s.n%2 == 0 {
		return firstNewcomer + newcomersPerTeam*s.team
	}
	return s.who
}

func createTeamToken(r *ownerRun, s ownerStep) *ownerPlan {
	s.who = s.loginUser()
	if !r.people[s.who].exists {
		return nil
	}
	_, stored := record.GenerateLoginToken()
	token := teamToken{id: stored.ID, who: s.who, isLeaf: s.variant == asLeaf || (s.isByAdmin() && s.n < 2), isForRooms: s.variant == forRooms}
	request := bus.NewLoginToken{Account: s.account(), Leaf: token.isLeaf}
	request.TTL, request.Permanent = s.lifetime()
	if token.isForRooms {
		request.Account = ""
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s creates a token of %s for %q %s (leaf: %t)", teamNames[s.by], teamNames[s.who], request.Account,
			s.minutes.describe(), token.isLeaf),
		verdict: r.mayHaveToken(s, token),
		do: func() (any, error) {
			info, _, err := r.storeFor(s.by).AddLoginToken(r.ctx, r.people[s.who].key, stored, request)
			return info, err
		},
		apply: func() { r.tokens[s.team] = append(r.tokens[s.team], token) },
	}
}

// pickToken returns a token of the step's team that its user's current key has, or nil.
func (r *ownerRun) pickToken(s ownerStep) (token *teamToken, isValid bool) {
	if token = pick(r.tokens[s.team], s.n); token == nil {
		return nil, false
	}
	u := r.user(token.who)
	stored, exists := u.LoginToken(token.id)
	if !exists {
		return nil, false
	}
	return token, u.TokenEnd(stored, *r.now.time()) == ""
}

func rotateTeamToken(r *ownerRun, s ownerStep) *ownerPlan {
	token, isValid := r.pickToken(s)
	if token == nil {
		return nil
	}
	request := bus.TokenRotation{Secret: bus.NewSuccessorToken(token.id)}
	request.TTL, request.Permanent = s.lifetime()
	successor := *token
	successor.id, _ = bus.LoginTokenID(request.Secret)
	return &ownerPlan{
		text:    fmt.Sprintf("%s rotates a token of %s in %s %s", teamNames[s.by], teamNames[token.who], s.account(), s.minutes.describe()),
		verdict: min(r.mayHaveToken(s, *token), unspecifiedIf(!isValid || token.isRotated)),
		do: func() (any, error) {
			return whatOf(r.storeFor(s.by).RotateLoginToken(r.ctx, r.people[token.who].key, token.id, request))
		},
		apply: func() {
			token.isRotated = true
			r.tokens[s.team] = append(r.tokens[s.team], successor)
		},
	}
}

func revokeTeamToken(r *ownerRun, s ownerStep) *ownerPlan {
	token, _ := r.pickToken(s)
	if token == nil {
		return nil
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s revokes a token of %s in %s (leaf: %t, rooms: %t)", teamNames[s.by], teamNames[token.who], s.account(),
			token.isLeaf, token.isForRooms),
		verdict: acceptIf(s.isByAdmin() || s.by == token.who || (r.owns(s.by, s.team) && !token.isLeaf && !token.isForRooms)),
		do: func() (any, error) {
			return whatOf(r.storeFor(s.by).RevokeLoginToken(r.ctx, r.people[token.who].key, token.id))
		},
	}
}

func setTeamWorkload(r *ownerRun, s ownerStep) *ownerPlan {
	s.who = s.loginUser()
	p := r.people[s.who]
	if !p.exists {
		return nil
	}
	rule := bus.WorkloadRule{Issuer: "prod", Account: s.account(), Claims: []bus.Claim{{Name: "sub", Value: fmt.Sprint(r.now)}}}
	verdict := rejectIf(p.home != "" && p.home != s.account())
	if !s.isByAdmin() {
		verdict = min(acceptIf(r.isOwnService(s.by, s.who, s.team) && r.hasAccess(s.who, s.team)), unspecifiedIf(!p.isActiveAt(r.now)),
			r.mayLast(s.by, s.team, never, r.accessEnd(s.who, s.team), false))
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s gives %s a workload login for %s", teamNames[s.by], teamNames[s.who], s.account()), verdict: verdict,
		do: func() (any, error) { return whatOf(r.storeFor(s.by).SetWorkloadLogin(r.ctx, p.key, "k8s", rule, true)) },
	}
}

func revokeTeamWorkload(r *ownerRun, s ownerStep) *ownerPlan {
	who := slices.IndexFunc(r.people[:], func(p teamPerson) bool {
		u, _, _ := r.cluster.State().User(p.key)
		return slices.ContainsFunc(u.WorkloadLogins(), func(w bus.WorkloadLogin) bool { return w.Account == s.account() })
	})
	if who < 0 {
		return nil
	}
	return &ownerPlan{
		text:    fmt.Sprintf("%s revokes the workload login of %s for %s", teamNames[s.by], teamNames[who], s.account()),
		verdict: acceptIf(s.isByAdmin() || r.owns(s.by, s.team)),
		do: func() (any, error) {
			return whatOf(r.storeFor(s.by).RevokeWorkloadLogin(r.ctx, r.people[who].key, "k8s"))
		},
	}
}

// addOrdinaryMachine adds a machine that has no home, although its name may look like a home user's.
func addOrdinaryMachine(r *ownerRun, s ownerStep) *ownerPlan {
	name, key := s.newcomer(0), record.RandomPublicKey()
	if r.people[name].exists {
		return nil
	}
	return &ownerPlan{
		text: "root adds the ordinary machine " + string(teamNames[name]), verdict: unspecified,
		do:    func() (any, error) { return nil, r.addMachine(key, teamNames[name]) },
		apply: func() { r.people[name] = teamPerson{key: key, exists: true, expiry: never, sessionEnd: never} },
	}
}

// patchUser plans the admin's change of an existing user.
func (r *ownerRun) patchUser(s ownerStep, text string, expected verdict, patch bus.UserPatch, apply func(*teamPerson)) *ownerPlan {
	if !r.people[s.who].exists {
		return nil
	}
	return &ownerPlan{
		text: fmt.Sprintf("root %s: %s", text, teamNames[s.who]), verdict: expected,
		do: func() (any, error) {
			return whatOf(r.storeFor(carelessAdmin).PatchUser(r.ctx, r.people[s.who].key, patch))
		},
		apply: func() { apply(&r.people[s.who]) },
	}
}

func setHome(r *ownerRun, s ownerStep) *ownerPlan {
	if s.n < 4 {
		s.who = sharedMachine
	}
	u := r.user(s.who)
	membership, _, _ := r.cluster.State().Membership(teamRoom, u.Key)
	isConfinable := u.Machine && u.KeyDisabled && membership.Status != bus.Present && !r.hasAccessNowOrLater(s.who, 1-s.team) &&
		!r.hasOwnerGrant(s.who, s.team) && !r.isLeaf(s.who, s.team)
	if r.people[s.who].home == s.account() {
		return nil
	}

	isPlain := r.people[s.who].home == "" && r.hasAccess(s.who, s.team) && membership.Status != bus.Invited &&
		(u.DefaultAccount == "" || u.DefaultAccount == s.account())
	return r.patchUser(s, "sets the home "+string(s.account()), min(acceptIf(isConfinable), unspecifiedIf(!isPlain)),
		bus.UserPatch{Home: s.account()}, func(p *teamPerson) {
			p.home = s.account()
			s.by = carelessAdmin
			r.noteGrantWrite(s, true)
		})
}

func releaseFromHome(r *ownerRun, s ownerStep) *ownerPlan {
	if r.people[s.who].home == "" {
		return nil
	}
	return r.patchUser(s, "removes the home", mustAccept, bus.UserPatch{NoHome: true}, func(p *teamPerson) { p.home = "" })
}

// reachBeyondHome tries to give a home user what only ordinary users may have.
func reachBeyondHome(r *ownerRun, s ownerStep) *ownerPlan {
	p := r.people[s.who]
	if p.home == "" {
		return nil
	}

	unchanged := func(*teamPerson) {}
	switch s.variant % 5 {
	case 0:
		return r.patchUser(s, "makes an admin", mustReject, bus.UserPatch{Role: new(bus.Admin)}, unchanged)
	case 1:
		return r.patchUser(s, "makes an auditor", mustReject, bus.UserPatch{Role: new(bus.Auditor)}, unchanged)
	case 2:
		return r.patchUser(s, "removes the default account", unspecified, bus.UserPatch{NoDefaultAccount: true}, unchanged)
	case 3:
		return &ownerPlan{text: string(teamNames[s.who]) + " creates a room", verdict: mustReject, do: func() (any, error) {
			return whatOf(r.storeFor(s.who).CreateRoom(r.ctx, "den", p.key, bus.RoomOptions{}))
		}}
	}
	return &ownerPlan{text: string(teamNames[s.who]) + " accepts an invitation to a room", verdict: mustReject, do: func() (any, error) {
		return whatOf(r.storeFor(s.who).AcceptRoom(r.ctx, teamRoom, p.key))
	}}
}

// joinRoom lets the admin add somebody to the room, or its owner invite them.
func joinRoom(r *ownerRun, s ownerStep) *ownerPlan {
	if s.n < 2 {
		s.who = sharedMachine
	}
	p, by := r.people[s.who], []int{carelessAdmin, permanentOwner}[s.n%2]
	if !p.exists || s.who == permanentOwner {
		return nil
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s adds %s to a room", teamNames[by], teamNames[s.who]), verdict: rejectIf(p.home != "" && by == carelessAdmin),
		do: func() (any, error) {
			return whatOf(r.storeFor(by).AdmitMember(r.ctx, teamRoom, p.key, bus.MemberGrant{Role: bus.Reader}))
		},
	}
}

func suspendOrResume(r *ownerRun, s ownerStep) *ownerPlan {
	// Resume soon, but choose only among those who also exist in the twin.
	if suspended := slices.IndexFunc(r.people[:firstNewcomer+newcomersPerTeam], func(p teamPerson) bool { return p.isSuspended }); suspended >= 0 {
		s.who = suspended
	}
	p, verb, do := &r.people[s.who], "suspends", r.storeFor(carelessAdmin).SuspendUser
	if !p.exists {
		return nil
	}
	if p.isSuspended {
		verb, do = "resumes", r.storeFor(carelessAdmin).ResumeUser
	}
	return &ownerPlan{
		text: fmt.Sprintf("root %s %s", verb, teamNames[s.who]), verdict: mustAccept,
		do: func() (any, error) { return whatOf(do(r.ctx, p.key)) }, apply: func() { p.isSuspended = !p.isSuspended },
	}
}

func setTeamExpiry(r *ownerRun, s ownerStep) *ownerPlan {
	end := r.until(s)
	return r.patchUser(s, "lets in "+s.minutes.describe(), mustAccept, bus.UserPatch{Expires: true, ExpiresAt: end.time()},
		func(p *teamPerson) { p.expiry = end })
}

func rotateTeamKey(r *ownerRun, s ownerStep) *ownerPlan {
	p, key, by := &r.people[s.who], record.RandomPublicKey(), carelessAdmin
	if !p.exists {
		return nil
	}
	if s.n < 3 && p.isActiveAt(r.now) && !r.user(s.who).KeyDisabled {
		by = s.who
	}
	return &ownerPlan{
		text: fmt.Sprintf("%s gives %s a new key", teamNames[by], teamNames[s.who]), verdict: unspecified,
		do: func() (any, error) { return whatOf(r.storeFor(by).RotateUser(r.ctx, p.key, key)) },
		apply: func() {
			p.key = key
			for team := range teamAccounts {
				for i := range r.invites[team] { // an invite belongs to a key
					invite := &r.invites[team][i]
					invite.isCancelled = invite.isCancelled || invite.creator == s.who
				}
			}
		},
	}
}

func signInToTeam(r *ownerRun, s ownerStep) *ownerPlan {
	group := [...]string{"leads", "leads", "leads", "devs", "devs", "staff"}[s.n]
	if s.variant < 6 {
		s.who = groupOwner
	}
	p := &r.people[s.who]
	if !p.exists {
		return nil
	}
	now, name := *r.now.time(), string(teamNames[s.who])
	token := access.Token{Issuer: issuer, Client: client, Subject: name, Name: name, At: now, SignedIn: now, Groups: []string{"staff", group}}
	return &ownerPlan{
		text: fmt.Sprintf("%s signs in, in the group %s", name, group), verdict: rejectIf(p.home != ""),
		do: func() (any, error) { return whatOf(change.SignIn(r.ctx, r.cluster.Store, token, p.key, "", false)) },
		apply: func() {
			p.sessionEnd = r.now + signInLifetime
			r.expiries = append(r.expiries, p.sessionEnd)
		},
	}
}

// teamGroups returns the settings in which the group leads has these rights in shop, and devs may write in both accounts.
func teamGroups(leads bus.AccountRights) bus.SSOSettings {
	settings := ssoSettings([3][len(rooms)]role{})
	settings.Groups[1].Accounts = append(writer.accounts(), bus.AccountAccess{Account: teamAccounts[otherTeam], AccountRights: writer.rights()})
	settings.Groups[2].Accounts = []bus.AccountAccess{{Account: shop, AccountRights: leads}}
	return settings
}

func setTeamGroups(r *ownerRun, s ownerStep) *ownerPlan {
	leads := []bus.AccountRights{bus.OwnerRights(), owner.rights()}[s.n%2]
	return &ownerPlan{
		text: "root gives the group leads: " + leads.String(), verdict: mustAccept,
		do: func() (any, error) { return whatOf(change.SetSSO(r.ctx, r.storeFor(carelessAdmin), teamGroups(leads))) },
	}
}

func recordTeamExpiries(r *ownerRun, _ ownerStep) *ownerPlan {
	return &ownerPlan{text: "a node records the expired grants", verdict: mustAccept, do: func() (_ any, err error) {
		for key := range r.cluster.Store.ExpiredGrants() {
			err = errors.Join(err, errorOf(r.cluster.Store.ExpireGrants(r.ctx, key)))
		}
		return nil, err
	}}
}

type teamBackup struct {
	model   ownerModel
	records []stream.Record
}

func backUpTeams(r *ownerRun, _ ownerStep) *ownerPlan {
	return &ownerPlan{text: "the operator makes a backup", verdict: mustAccept, do: func() (any, error) {
		r.backup = &teamBackup{r.clone(), r.cluster.Records(stream.Users)}
		return nil, nil
	}}
}

// restoreTeams restores the backup into an empty cluster, with all its login tokens. A backup has no invites.
func restoreTeams(r *ownerRun, _ ownerStep) *ownerPlan {
	if r.backup == nil {
		return nil
	}
	return &ownerPlan{
		text: "the operator restores the backup into a new cluster", verdict: mustAccept,
		do: func() (_ any, err error) {
			r.cluster = change.NewMemory(*r.now.time())
			for _, saved := range r.backup.records {
				saved, _ = rescue.WithholdTokens(saved, rescue.TokenChoice{All: true}, *r.now.time())
				saved, _ = rescue.DemoteOwners(saved, *r.now.time())
				err = cmp.Or(err, r.cluster.Store.Add(r.ctx, stream.Users, saved))
			}
			return nil, err
		},
		apply: func() {
			r.ownerModel = r.backup.model.clone()
			r.invites = [len(teamAccounts)][]teamInvite{}
		},
	}
}

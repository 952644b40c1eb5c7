package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
)

// Grants reads and changes the grants for application accounts.
type Grants interface {
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error)
	GrantAccount(ctx context.Context, account bus.AppAccount, user string, c bus.GrantChange) (bus.Change, error)
	RevokeAccount(ctx context.Context, account bus.AppAccount, user string) (bus.Change, error)
	LoginTokens(ctx context.Context, user string) ([]bus.LoginTokenInfo, error)
}

const (
	// inviteTTL is the lifetime of the invites that a plan creates.
	inviteTTL = 7 * 24 * time.Hour
	// maxExplainedProblems limits the number of problems for which the planner looks up the line, or suggests a similar name.
	maxExplainedProblems = 100
)

// Options limits how much access a plan may remove.
type Options struct {
	Prune           bool // suspend users and remove members that the file does not name
	MaxLosingAccess int  // how many people may lose all access; 0: at most a tenth, and not the caller
	PruneQueues     bool // Prune may delete queues that have unfinished jobs
	PruneInvites    bool // the plan may withdraw reusable invites that have hosts
	Strict          bool // reject a file that omits a room, an account or single sign-on, and count more losses: see findLosses
	// LostSecrets lists the Step.Secret values of earlier steps whose responses were lost. Those steps may have created an
	// invite or webhook whose secret nobody knows, so the plan creates a new secret.
	LostSecrets []string

	Accounts admin.Accounts // reads and changes the single sign-on settings
	Grants   Grants
	Queues   Queues // nil with --direct
	Invites  InviteRenewer
	Users    UserAdder // if nil, each step of a new user sends its own request

	Workloads   Workloads
	Preview     Previewer    // says what the steps would do
	ReadStreams StreamReader // for the tests of the file; may be nil

	// These are only for an account file, which doesn't use Preview.
	Services   Services
	CheckGrant GrantChecker
}

// InviteRenewer gives a reusable invite a new token.
type InviteRenewer interface {
	RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (bus.InviteCreated, error)
}

// Step is one change. Steps of the same Stage may run concurrently, up to the step's concurrency limit. Steps with the
// same conflict key run sequentially.
type Step struct {
	Description    string
	Details        []string // further lines, such as the rooms of an invite
	Widens         bool     // somebody gets access, more of it, or has it for longer
	Stage          int
	Concurrency    int
	ConflictKey    string
	Revokes        bool   // the step takes access away
	ConfirmCommand string // for a step that removes access, the command that confirms it again
	Secret         string // names the invite or hook that the step creates, if only the response contains its secret
	Do             func(ctx context.Context, a admin.Admin) (StepResult, error)

	// A pipe gets Description and Details, but not the fields below.
	Changes      bool     // the step changes something that exists and stays
	Irreversible bool     // no later file brings back what the step ends
	Remarks      []string // further lines
	Effects      []Effect // what it does to users

	summary string // if set, replaces Description in the full form, whose further lines then say what differs
	subject string // what the step changes for its user, such as "room ops"
	// ShowsSecret is set if the step, or a later plan's step that it causes, prints a secret unless that goes to a file.
	ShowsSecret bool
	IsCleanup   bool // it removes only what has stopped working

	// IsMadeEarly, if not nil, reports whether an earlier step has already made this step's change.
	IsMadeEarly func() bool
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
	// ManualFixes is the number of Notes that describe a difference which no step can fix and an operator must fix by hand.
	ManualFixes int
	// Refusal, if set, says why the Steps may be shown but not applied. The Notes have the details.
	Refusal error
	// Obstacle, if set, says why the Steps may be shown and checked but not applied, for example because the caller
	// lacks a permission.
	Obstacle *bus.Error
	// Warnings are about what the plan does, or leaves, although the file's author may not have meant it.
	Warnings []string
	// ResignsCaller is set if the caller is no longer an admin after the Steps, and so may be unable to read the state.
	ResignsCaller bool
	// Incomplete, if set, says what could not be compared. The Steps may be applied.
	Incomplete error

	LeftAlone []string // the descriptions of the steps that Options.Prune would add
	Unnamed   []string // rooms and accounts that the file does not name, and so never changes

	State State // what the plan was made for
}

// planner builds a Plan. Its maps hold the state that the cluster will have after the steps planned so far.
type planner struct {
	State
	file                    accessfile.File
	opts                    Options
	users                   map[bus.Handle]bus.UserInfo // users by username; for a reused username, its current owner
	existingUsers           map[bus.Handle]bus.UserInfo // users who existed before this run, excluding revoked ones
	handlesByKey            map[bus.UserKey]bus.Handle  // usernames of all users, including revoked ones
	choseNameWithOpenInvite map[bus.Handle]bool         // users who chose their username themselves, with any of their keys
	wasInvited              map[bus.Handle]bool         // users who joined with an invite made for their username
	keptInvites             []bus.InviteInfo            // the open personal invites that the plan doesn't withdraw
	invitedRooms            hostInvites
	rooms                   map[bus.RoomID]bus.RoomDetail
	roles                   map[bus.RoomID]map[bus.Handle]bus.RoomRole
	lacksAccess             map[bus.Handle]bool // users without access
	isAdmin                 map[bus.Handle]bool // admins
	hasExpiry               map[bus.Handle]bool // users whose access expires
	// keepsOpenInvite has an entry for the username of each open personal invite. It is true if the plan keeps the
	// invite, and false if the plan withdraws it.
	keepsOpenInvite map[bus.Handle]bool
	steps           []phasedStep
	lockedOut       []string
	notes           []string
	problems        []string
	awaitsInvitee   bool
	peopleBefore    int // see countPeople
	adminsBefore    int
	newStreams      int // number of streams that the plan creates
	manualFixes     int
	refusal         error
	errorLocation   []any // the path of the file entry that is being planned
	checkedAccounts map[bus.AppAccount]bool
	grantBuckets    map[bus.Handle]int // see grantConflictKey

	queueChanges  map[bus.RoomID]queueChanges
	workloadSteps map[workloadKey]int // the index of the first step that sets or revokes each workload login

	reservedBytes       int64               // bytes that the new streams reserve on each node
	ownershipReported   map[bus.Handle]bool // handles that verifyUserIdentity has reported
	firstDateOnlyExpiry string              // the first expiry that is a date without a time

	memberIndex map[bus.RoomID]map[bus.Handle]int // see findMember
	topics      map[string]*bus.TopicPermissions  // by membershipKey, as they are after the plan

	lastMembers        map[bus.RoomID]map[bus.Handle]bus.MemberInfo // see formerTopics
	keyCreatedAt       map[bus.UserKey]time.Time
	getsDefaultAccount map[bus.Handle]bool // users whom the plan gives a default account

	changedSSO    *bus.SSOSettings           // the file's settings, or nil if it doesn't change them
	plannedSSO    bus.SSOSettings            // as they are after the plan
	currentGrants map[grantKey]bus.GrantInfo // as they are before the plan
	endedGrants   map[grantKey]bus.GrantInfo
	currentLogins map[bus.Handle]bus.UserAccess // each user's grants, tokens and workload logins before the plan
	hasGrant      map[grantKey]bool             // as the users' own steps leave them

	// These are set from the cluster's preview of the steps.
	outcomes          map[bus.Handle]bus.UserOutcome // of the users whom a step changes
	changedGrants     map[grantKey]*bus.GrantInfo    // as they are after the plan; nil for a grant that ends
	leftWithLoginOnly []string                       // see findLosses
	forbiddenSteps    []string                       // with the reason for each
	obstacle          *bus.Error
	warnings          []string
}

// phasedStep is a Step together with what the planner needs to order, preview and check it.
type phasedStep struct {
	phase
	Step

	// change is the step's request, if it changes a user, a membership, a grant or single sign-on, or creates a room.
	change *bus.PlannedChange

	// These and Step.Effects are what the cluster says that change would do.
	forbidden, rejected string        // see bus.ChangePreview
	callerAfter         *bus.UserInfo // the caller after the step, if the step concerns them

	wantedGrant         *bus.GrantInfo    // the grant that the step of an account file sets, if any
	delegation          *rules.Delegation // what a step without a change grants
	replacesWorkload    workloadKey       // the workload login that the step sets or revokes, if any
	isForbidden         bool
	precedesGroupChange bool // see orderGroupChange
}

// phase is a step's position in the order of the plan.
type phase int

const (
	phaseNewAdmins phase = iota // new admins, if no current one stays
	phaseRevoke
	phaseUsers
	phaseRooms
	phaseMembers
	phaseIntegrations // webhooks, queues and workload logins
	phaseInvites
	phaseRevokeSelf // the caller needs their permissions for all other steps
	phaseResign     // the caller needs the admin role for the steps of phaseRevokeSelf
)

// takesAccess reports whether the steps of the phase take access away.
func (ph phase) takesAccess() bool { return ph == phaseRevoke || ph >= phaseRevokeSelf }

// maxConcurrentUserSteps limits the steps that add users, change them or give them grants. Concurrent steps share one request,
// audit block and wait for the confirmation. But a node writes user records one at a time, and writers that have waited for a
// second go ahead and spoil each other's compare-and-set.
const maxConcurrentUserSteps = 32

// concurrency returns how many steps of the phase may run at once. Phases that write user records have lower limits,
// because a node writes those one at a time.
func (ph phase) concurrency() int {
	switch ph {
	case phaseRooms, phaseMembers:
		return admin.MaxConcurrentChanges
	case phaseUsers:
		return maxConcurrentUserSteps
	default:
		return admin.MaxConcurrentUserChanges
	}
}

// MakePlan returns the steps that bring the cluster from state s to the state that the access file f describes. The
// error lists every problem with the file, including tests in it that would fail. If there is an error, the caller must
// not apply any step. The cluster is asked only through o.Preview, which changes nothing.
//
// A valid file can still yield a plan that may be shown but not applied. Plan.Refusal or Plan.Obstacle then says why.
func MakePlan(f accessfile.File, s State, o Options) (Plan, error) {
	withPrune := outlinePrunePlan(f, s, o) // first, so that only one of the two plans is in memory at a time
	p := draftPlan(f, s, o)
	if err := p.checkSteps(); err != nil {
		return Plan{}, err
	}
	if len(p.problems) > 0 {
		return Plan{}, bus.E(bus.Invalid, "%w%s", accessfile.ErrFileProblem, strings.Join(p.problems, "; "))
	}

	// The file is valid. Two more checks can add warnings or block the plan. First, a step may invalidate an open
	// invite, which then has to be replaced.
	p.predictReplacedInvites()

	// Second, the cluster may have rooms and accounts that the file doesn't mention, which --strict forbids.
	notInFile := p.missingFromFile()
	p.checkMissingFromFile(notInFile)

	// Assemble the plan. Some of the less obvious fields are:
	//   - Refusal: the file breaks a safety rule, such as that of --strict.
	//   - Obstacle: something else is in the way, such as a permission that the caller lacks.
	//   - LeftAlone: the further steps that --prune would take.
	plan := Plan{
		Notes: p.notes, LosingAccess: p.lockedOut, AwaitsInvitee: p.awaitsInvitee, ManualFixes: p.manualFixes, Refusal: p.refusal,
		LeftAlone: p.stepsPruneWouldAdd(withPrune), Unnamed: notInFile, Obstacle: p.obstacle, Warnings: p.warnings, State: s,
	}

	// If some rooms' queues couldn't be read, say so. The steps can be applied, but may not be all that is needed.
	if note, failure := s.DescribeUnreadQueues(); note != "" {
		plan.Notes = append(plan.Notes, note)
		plan.Incomplete = failure
	}

	p.combineUserAdditions()

	// Export the steps. Those of one phase form a stage, and may run concurrently.
	plan.Steps = slices.Grow(plan.Steps, len(p.steps))
	for _, step := range p.steps {
		step.Stage = int(step.phase)
		step.Concurrency = step.concurrency()
		if s.Account != "" {
			step.Concurrency = maxConcurrentOwnerSteps
		}
		plan.ResignsCaller = plan.ResignsCaller || step.phase == phaseResign // the caller gives up being an admin
		plan.Steps = append(plan.Steps, step.Step)
	}
	p.steps = nil // the steps' functions keep p alive
	return plan, nil
}

// newPlanner returns a planner that has indexed the users and rooms in s, and has planned nothing yet.
func newPlanner(f accessfile.File, s State, o Options) *planner {
	p := &planner{
		State:                   s,
		file:                    f,
		opts:                    o,
		changedSSO:              changedSSO(f, s),
		plannedSSO:              s.SSO,
		users:                   map[bus.Handle]bus.UserInfo{},
		existingUsers:           map[bus.Handle]bus.UserInfo{},
		handlesByKey:            map[bus.UserKey]bus.Handle{},
		choseNameWithOpenInvite: map[bus.Handle]bool{},
		wasInvited:              map[bus.Handle]bool{},
		outcomes:                map[bus.Handle]bus.UserOutcome{},
		changedGrants:           map[grantKey]*bus.GrantInfo{},
		currentGrants:           map[grantKey]bus.GrantInfo{},
		endedGrants:             map[grantKey]bus.GrantInfo{},
		currentLogins:           map[bus.Handle]bus.UserAccess{},
		hasGrant:                map[grantKey]bool{},
		invitedRooms:            s.hostInvites(),
		rooms:                   map[bus.RoomID]bus.RoomDetail{},
		roles:                   map[bus.RoomID]map[bus.Handle]bus.RoomRole{},
		lacksAccess:             map[bus.Handle]bool{},
		isAdmin:                 map[bus.Handle]bool{},
		hasExpiry:               map[bus.Handle]bool{},
		keepsOpenInvite:         map[bus.Handle]bool{},
		checkedAccounts:         map[bus.AppAccount]bool{},
		ownershipReported:       map[bus.Handle]bool{},
		memberIndex:             map[bus.RoomID]map[bus.Handle]int{},
		topics:                  map[string]*bus.TopicPermissions{},
		lastMembers:             map[bus.RoomID]map[bus.Handle]bus.MemberInfo{},
		keyCreatedAt:            map[bus.UserKey]time.Time{},
		getsDefaultAccount:      map[bus.Handle]bool{},
		queueChanges:            map[bus.RoomID]queueChanges{},
	}

	// A revoked user's name can be reused, so prefer the user who isn't revoked.
	for _, u := range s.Users {
		p.handlesByKey[u.SignPub] = u.Handle
		p.keyCreatedAt[u.SignPub] = u.CreatedAt
		if current, known := p.users[u.Handle]; !known || current.Status == bus.Revoked {
			p.users[u.Handle] = u
			if u.Status != bus.Revoked {
				p.existingUsers[u.Handle] = u
			}
		}
	}

	for username, u := range p.users {
		p.lacksAccess[username] = !s.hasAccess(u)
		p.isAdmin[username] = u.Role == bus.Admin
		p.hasExpiry[username] = u.ExpiresAt != nil
	}

	for _, r := range s.Rooms {
		p.rooms[r.Room] = r
		p.roles[r.Room] = map[bus.Handle]bus.RoomRole{}
		for _, m := range r.Members {
			p.roles[r.Room][m.Handle] = m.Role
			if m.Topics != nil {
				p.topics[membershipKey(r.Room, m.Handle)] = m.Topics
			}
		}
	}
	p.indexLogins()
	return p
}

// indexLogins indexes the grants, login tokens and workload logins by user.
func (p *planner) indexLogins() {
	for _, g := range p.Grants {
		key := grantKey{g.Account, g.Handle}
		p.currentGrants[key] = g
		p.hasGrant[key] = true

		logins := p.currentLogins[g.Handle]
		logins.Grants = append(logins.Grants, g)
		p.currentLogins[g.Handle] = logins
	}
	for _, g := range p.EndedGrants {
		p.endedGrants[grantKey{g.Account, g.Handle}] = g
	}
	for _, t := range p.Tokens {
		logins := p.currentLogins[t.Handle]
		logins.Tokens = append(logins.Tokens, t)
		p.currentLogins[t.Handle] = logins
	}
	for _, w := range p.Workloads {
		logins := p.currentLogins[w.Handle]
		logins.Workloads = append(logins.Workloads, w)
		p.currentLogins[w.Handle] = logins
	}
}

// draftPlan plans and orders all the steps that bring the cluster from state s to the file f. It returns the planner,
// which holds the steps and the problems with the file's entries.
func draftPlan(f accessfile.File, s State, o Options) *planner {
	f, keptAccessNotes := withGrantDefaults(withGeneratedKeys(f, s), s)
	p := newPlanner(f, s, o)
	p.notes = keptAccessNotes
	p.peopleBefore = p.countPeople()

	// Record which users were invited under a given username, and which chose their own. Also keep or withdraw each
	// open invite that is for one named user.
	for _, invite := range s.Invites {
		switch {
		case invite.UsedBy == nil: // not used yet
		case invite.Handle == "":
			p.choseNameWithOpenInvite[p.handlesByKey[*invite.UsedBy]] = true
		default:
			p.wasInvited[p.handlesByKey[*invite.UsedBy]] = true
		}
		if invite.Handle != "" && invite.Status == bus.InviteOpen && invite.ExpiresAt.After(s.Now) {
			p.planOpenInvite(invite)
		}
	}

	if s.Account != "" {
		p.planAccountFile()
	} else {
		p.planClusterFile()
	}

	p.setErrorLocation() // later problems don't belong to any one entry
	p.orderGroupChange()
	p.orderSteps()
	return p
}

// planClusterFile plans each section of a file for the whole cluster. Later sections depend on the users, rooms and
// grants of earlier ones.
func (p *planner) planClusterFile() {
	f := p.file
	p.adminsBefore = p.countAdmins()
	p.planInstallations() // the plain NATS installations that accounts were migrated from
	for _, username := range slices.Sorted(maps.Keys(f.Users)) {
		p.setErrorLocation("users", username)
		p.planUser(username, f.Users[username])
	}
	if p.opts.Prune {
		p.pruneUsers()
		p.noteSparedForOwners()
	}

	for _, id := range slices.Sorted(maps.Keys(f.Rooms)) {
		p.setErrorLocation("rooms", id)
		p.planRoom(id, f.Rooms[id])
	}
	p.planGrantTo() // the rooms' grant_to settings
	p.planSSO()
	p.planAccounts()
	p.checkDefaultAccounts()

	for _, username := range slices.Sorted(maps.Keys(f.Users)) {
		p.setErrorLocation("users", username)
		p.planInvite(username, f.Users[username])
	}
	p.planReusableInvites()
	p.planWorkloads()
}

// checkSteps has the cluster preview the steps, and checks the plan as a whole. It records what it finds as problems,
// warnings or an obstacle, and returns an error only if the preview isn't available.
func (p *planner) checkSteps() error {
	p.checkStorage()
	p.checkConsumerLimits()
	p.checkAdminsRemain()

	err := p.previewSteps(p.opts.Preview)
	isRejected := slices.ContainsFunc(p.steps, func(s phasedStep) bool { return s.rejected != "" })
	switch {
	case len(p.problems) > 0 && (err != nil || isRejected): // the problems are the likely cause, and explain it better
		return nil
	case err != nil:
		return err
	case isRejected && p.refusal == nil: // a refusal already keeps the plan from being applied
		p.checkRejectedSteps()
		return nil
	}

	p.findLosses()
	p.runFileTests()
	p.warnOfRiskyPermissions()
	p.checkLossOfAccess()
	if p.Account != "" {
		p.checkAccountSteps()
	} else {
		p.findForbiddenSteps()
		p.checkForbiddenSteps()
	}

	if p.firstDateOnlyExpiry != "" {
		p.addNote("a date ends access as that day begins, in UTC: for access through %s, write the next day", p.firstDateOnlyExpiry)
	}
	return nil
}

// countPeople returns the number of users who have access. It doesn't count services, or hosts (users that joined with
// a reusable invite) that the access file doesn't list.
func (p *planner) countPeople() (n int) {
	for username, u := range p.users {
		_, isInFile := p.file.Users[username]
		isUnnamedHost := u.Kind().IsHost() && !isInFile
		if !p.lacksAccess[username] && !isReservedForService(username) && !isUnnamedHost {
			n++
		}
	}
	return n
}

// pruneUsers plans to suspend the active users whom the file doesn't list, except those that are managed elsewhere.
func (p *planner) pruneUsers() {
	for _, username := range slices.Sorted(maps.Keys(p.users)) {
		u := p.users[username]
		if _, isInFile := p.file.Users[username]; !isInFile && u.Status == bus.Active && !isReservedForService(username) && u.Kind().MayBePruned() {
			p.planSuspend(username)
		}
	}
}

// isReservedForService reports whether a username is reserved for a service account. Files do not list such users, because
// unibus manages them in other ways.
func isReservedForService(username bus.Handle) bool {
	return bus.CheckReservedHandle(username, false /* byOps */) != nil
}

// addProblem records a mistake that makes planning fail, with the position of the current entry in the file.
func (p *planner) addProblem(format string, args ...any) {
	var where string
	if len(p.problems) < maxExplainedProblems {
		where = p.file.Locate(p.errorLocation)
	}
	p.problems = append(p.problems, where+fmt.Sprintf(format, args...))
}

// rejectPlan keeps the plan from being applied. Unlike addProblem, it lets the steps be shown.
func (p *planner) rejectPlan(why, hint string) {
	if p.refusal == nil {
		p.refusal = bus.E(bus.Invalid, "%w%s", accessfile.ErrFileProblem, why).WithHint("%s", bus.ShellLiteral(hint))
	}
}

// blockApply keeps --yes from applying the plan. Unlike rejectPlan, it doesn't change the exit code of a run that only
// shows or checks the plan.
func (p *planner) blockApply(why *bus.Error) {
	if p.obstacle == nil {
		p.obstacle = why
	}
}

func (p *planner) addNote(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// addManualFix notes a difference between the cluster and the file that apply can't fix, and that must be fixed
// manually.
func (p *planner) addManualFix(format string, args ...any) {
	p.manualFixes++
	p.addNote(format, args...)
}

// addStep adds a step that calls do to a phase of the plan. Steps with the same conflictKey don't run concurrently. If
// the phase takes access away, confirmCommand is what an admin can run should some nodes fail to confirm the change.
func (p *planner) addStep(stepPhase phase, conflictKey any, description, confirmCommand string, do func(ctx context.Context, a admin.Admin) (bus.Change, error)) {
	step := Step{Description: description, ConflictKey: fmt.Sprint(conflictKey), Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
		c, err := do(ctx, a)
		return StepResult{Change: c}, err
	}}

	if stepPhase.takesAccess() {
		step.Revokes = true
		step.ConfirmCommand = confirmCommand
	}
	if stepPhase >= phaseRevokeSelf { // this phase and the later ones take away the caller's own access
		step.ConflictKey = "" // a shared key makes these steps run one at a time
	}

	p.steps = append(p.steps, phasedStep{phase: stepPhase, Step: step})
}

func (p *planner) lastStep() *phasedStep { return &p.steps[len(p.steps)-1] }

// markIrreversible records that no later file can undo the last step.
func (p *planner) markIrreversible() { p.lastStep().Irreversible = true }

// addRemarks is like addDetails, for lines that a pipe does not get.
func (p *planner) addRemarks(lines ...string) {
	p.lastStep().Remarks = append(p.lastStep().Remarks, lines...)
}

// setLastStepWidens records whether the last step widens access.
func (p *planner) setLastStepWidens(widens bool) { p.steps[len(p.steps)-1].Widens = widens }

// addDetails adds lines to the last step.
func (p *planner) addDetails(lines ...string) {
	last := &p.steps[len(p.steps)-1]
	last.Details = append(last.Details, lines...)
}

// revokePhaseFor returns the phase for a step that takes a permission away from a user. Such steps normally run early
// in the plan. The caller's own permissions are taken away late, because the other steps may need them.
func (p *planner) revokePhaseFor(username bus.Handle) phase {
	_, exists := p.existingUsers[username]
	switch {
	case !exists:
		return phaseRooms // the plan itself adds this user, so use the phase that follows that step
	case username == p.Caller:
		return phaseRevokeSelf
	}
	return phaseRevoke
}

// demotionPhaseFor is like revokePhaseFor, for a step after which the user is no longer an active admin.
func (p *planner) demotionPhaseFor(username bus.Handle) phase {
	if ph := p.revokePhaseFor(username); ph != phaseRevokeSelf {
		return ph
	}
	return phaseResign
}

func (p *planner) countAdmins() (n int) {
	for username, isAdmin := range p.isAdmin {
		if isAdmin && !p.lacksAccess[username] {
			n++
		}
	}
	return n
}

// checkAdminsRemain records a problem if the plan would leave no admin, or only admins whose access expires.
func (p *planner) checkAdminsRemain() {
	if p.countAdmins() == 0 && p.adminsBefore > 0 {
		p.addProblem("no admin would be left after applying this file")
		return
	}

	// There was an admin without an expiry before the plan, and there would be none after it.
	if slices.ContainsFunc(p.Users, p.isPermanentAdmin) && len(p.permanentAdmins()) == 0 {
		p.addProblem("the access of every admin would expire: at least one admin must have no expiry")
	}
}

// permanentAdmins returns the users who are admins without an expiry after the plan.
func (p *planner) permanentAdmins() (admins []bus.Handle) {
	for username := range p.users {
		if p.isAdmin[username] && !p.lacksAccess[username] && !p.hasExpiry[username] {
			admins = append(admins, username)
		}
	}
	return admins
}

// orderSteps sorts the steps by their phase.
func (p *planner) orderSteps() {
	wasPermanentAdmin := func(username bus.Handle) bool { return p.isPermanentAdmin(p.existingUsers[username]) }

	// A permanent admin is one whose access doesn't expire. If the plan keeps none of the current ones, move the user
	// steps into the very first phase, so that the new admins exist before the old ones lose their role.
	if existingAdminStays := slices.ContainsFunc(p.permanentAdmins(), wasPermanentAdmin); !existingAdminStays && p.adminsBefore > 0 {
		for i, s := range p.steps {
			if s.phase == phaseUsers {
				p.steps[i].phase = phaseNewAdmins
			}
		}
	}

	slices.SortStableFunc(p.steps, func(a, b phasedStep) int { return cmp.Compare(a.phase, b.phase) })
}

// Queues reads and changes the queues of any room.
type Queues interface {
	QueueSettings(ctx context.Context, room bus.RoomID) ([]bus.ConfiguredQueue, error)
	ConsumerUsage(ctx context.Context) (bus.ConsumerUsage, error)
	SetQueue(ctx context.Context, room bus.RoomID, queue string, s bus.QueueSettings, fromNow bool) (already bool, err error)
	RemoveQueue(ctx context.Context, room bus.RoomID, queue string, force bool) (already bool, err error)
}

// setErrorLocation sets the path of the file entry that the next problems are reported for.
func (p *planner) setErrorLocation(path ...any) { p.errorLocation = path }

// Workloads reads and changes issuers and workload logins.
type Workloads interface {
	Issuers(ctx context.Context) ([]bus.IssuerInfo, error)
	SetIssuer(ctx context.Context, name bus.IssuerName, s bus.IssuerSettings, replace bool) (bus.Change, error)
	RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error)
	WorkloadLogins(ctx context.Context, user string) ([]bus.WorkloadInfo, error)
	SetWorkloadLogin(ctx context.Context, user, name string, r bus.WorkloadRule, replace bool) (bus.Change, error)
	RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error)
}

package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// StateTimeout limits the time to read all users, rooms and members.
	StateTimeout = time.Minute
	// progressInterval is the minimum time between progress lines while a plan is applied.
	progressInterval = 3 * time.Second
	// maxApplyAttempts is the maximum number of times that Apply plans and runs the changes when steps fail.
	maxApplyAttempts = 10
)

// Cluster is the part of the admin API that Apply uses to read and change a cluster.
type Cluster interface {
	admin.Admin
	Me(ctx context.Context) (bus.UserDetail, error)
	FormerNames(ctx context.Context) ([]bus.FormerName, error)
}

// ApplyOptions configures Apply.
type ApplyOptions struct {
	Options // Apply sets Options.LostSecrets itself
	Check   bool
	Direct  bool // the file is applied with --direct, by an operator rather than a user
	// SkipIssuerCheck accepts a new identity provider without asking it for its configuration.
	SkipIssuerCheck bool
	// AfterWrite returns a note to print after the last change has been made, or "" if there is none.
	AfterWrite func(ctx context.Context) string
	// Join returns a function that formats the join command for an invite token.
	Join func(ctx context.Context) (func(token string) string, error)
	// PrintExposedHooks prints the hooks whose secret is known to someone who has lost access.
	PrintExposedHooks func(bus.Change)

	// Secrets, if set, gets each new secret as a line of JSON, and the output gets none. SecretsName is its name.
	Secrets     io.Writer
	SecretsName string
	ShowTokens  bool          // the output also has the tokens of reusable invites
	HostRetry   time.Duration // the --retry of their join command
}

// ApplyResult is the JSON output of Apply.
type ApplyResult struct {
	Applied      bool          `json:"applied"` // false: Steps is only a plan
	Steps        []appliedStep `json:"steps"`
	Notes        []string      `json:"notes"`
	LosingAccess []string      `json:"lose"`  // people who lose all their access
	Joins        []appliedJoin `json:"joins"` // the join command of each invited user, shown once
	Hooks        []appliedHook `json:"hooks"` // new hooks with their secrets, shown once

	Invites   []appliedInvite `json:"invites"`    // reusable invites that have got a token
	LeftAlone []string        `json:"left_alone"` // see Plan
	Unnamed   []string        `json:"unnamed"`
}

type appliedStep struct {
	What          string   `json:"what"`
	RevokesAccess bool     `json:"takes"` // the step takes access away
	Widens        bool     `json:"widens"`
	Details       []string `json:"details,omitempty"`

	Hooks []bus.HookInfo `json:"hooks,omitempty"` // hooks whose secret the affected user knows: see bus.Change

	Left bus.Credentials `json:"left,omitzero"` // all that they have made or seen, and that stays valid: see bus.Consequences
}

type appliedHook struct {
	Room   bus.RoomID   `json:"room"`
	Name   bus.HookName `json:"name"`
	Secret string       `json:"secret"`

	// SignedPath is the last part of a signed webhook's URL. SigningSecret is the key with which the sender signs.
	SignedPath    string `json:"signed_path,omitempty"`
	SigningSecret string `json:"signing_secret,omitempty"`
}

type appliedJoin struct {
	Handle bus.Handle `json:"handle"`
	Join   string     `json:"join"`
}

// applier is one run of Apply.
type applier struct {
	*term.Console
	ApplyOptions
	cluster              Cluster
	file                 File
	rooms                []bus.RoomID // the rooms that the file names
	joinCommand          func(token string) string
	result               ApplyResult
	revocationsToConfirm []Step    // unconfirmed steps that may have removed access; see confirmRevocations
	unconfirmed          []Step    // other unconfirmed steps, and revocations whose retry was not confirmed either
	awaitsInvitee        bool      // see Plan
	manualFixes          int       // see Plan
	incomplete           error     // see Plan
	totalSteps           int       // number of steps in this run, including finished ones
	lastProgressAt       time.Time // when progress was last printed
}

// Apply prints the steps that would bring the cluster to the state that f describes, and runs them if --yes was given. If a
// step fails, Apply plans again from the current state, up to maxApplyAttempts times.
func Apply(ctx context.Context, con *term.Console, cluster Cluster, f File, o ApplyOptions) error {
	a := &applier{
		Console: con, ApplyOptions: o, cluster: cluster, file: f, rooms: append([]bus.RoomID{}, slices.Sorted(maps.Keys(f.Rooms))...),
		result: ApplyResult{Steps: []appliedStep{}, Joins: []appliedJoin{}, Hooks: []appliedHook{}, Invites: []appliedInvite{}},
	}
	for try := 1; ; try++ {
		plan, err := a.makePlan(ctx)
		if err != nil {
			return a.reportFailure(err)
		}
		isRefusedAtOnce := plan.Refusal != nil && try == 1
		if a.Check || !a.Yes || isRefusedAtOnce {
			return a.printPlan(plan)
		}
		switch err := a.applyPlan(ctx, plan); {
		case err == nil:
			return a.reportSuccess(ctx)
		case !isWorthRetrying(err), try == maxApplyAttempts, ctx.Err() != nil:
			return a.reportFailure(err)
		default: // the next plan shows whether the last step was made
			a.Infof("WARNING: %v; comparing the state with the file again", err)
		}
		_ = stream.Pause(ctx, time.Second) // the next plan ends with ctx
	}
}

// isWorthRetrying reports whether a step that failed with err may succeed, or prove to be done, in a new plan.
func isWorthRetrying(err error) bool {
	code := bus.CodeOf(err)
	return code == bus.Unavailable || code == bus.Conflict
}

// printLine prints one line of text output. With --json it prints nothing, because the same data is printed as one object at
// the end.
func (a *applier) printLine(format string, args ...any) error {
	if a.JSON {
		return nil
	}
	return a.Printf(format, args...)
}

func (a *applier) printJSON() error {
	if !a.JSON {
		return nil
	}
	return a.Print(a.result, nil)
}

func (a *applier) makePlan(ctx context.Context) (Plan, error) {
	ctx, cancel := a.WithTimeout(ctx, StateTimeout)
	defer cancel()
	s, err := ReadState(ctx, a.cluster, a.Now(), a.Direct, append(slices.Clip(a.rooms), a.file.Tests.Rooms()...))
	if err == nil {
		err = s.readLimits(ctx, a.cluster, a.file)
	}
	if err == nil && a.file.SSO != nil {
		err = s.ReadSSO(ctx, a.Accounts)
	}
	if err == nil && a.file.Version >= fullVersion {
		s.readDeclaredAccounts(ctx, a.Grants, a.file)
		err = s.ReadGrants(ctx, a.Grants)
	}
	if err == nil {
		err = a.checkIssuer(ctx, s.SSO)
	}
	if err == nil && a.file.Version >= fullVersion { // last, because a broken stream may use up the time
		err = s.ReadQueues(ctx, a.Queues)
	}
	if err != nil {
		return Plan{}, err
	}
	return MakePlan(a.file, s, a.Options)
}

// recordStep adds a step to the result and, in text mode, prints it. The line starts with "-" if the step removes access, and
// with "+" otherwise.
func (a *applier) recordStep(s Step) error {
	a.result.Steps = append(a.result.Steps, appliedStep{What: s.Description, RevokesAccess: s.Revokes, Widens: s.Widens, Details: s.Details})
	sign := "+ "
	if s.Revokes {
		sign = "- "
	}
	line := sign + a.forOutput(s.Description)
	if a.isOutputFrozen() {
		return a.printLine("%s", line)
	}
	if s.Widens {
		line += "  " + wideningMark
	}
	if a.JSON {
		return nil
	}
	lines := []string{term.OneLine(line)}
	for _, detail := range s.Details {
		lines = append(lines, "    "+term.OneLine(detail))
	}
	return a.PrintText(strings.Join(lines, "\n") + "\n")
}

const wideningMark = "[widens access]"

// isOutputFrozen reports whether stdout must stay as earlier releases have printed it: into a pipe, for a file that they could read.
func (a *applier) isOutputFrozen() bool { return !a.IsPretty() && a.file.Version < fullVersion }

// annotateFrozenStep prints on stderr what a frozen stdout lacks.
func (a *applier) annotateFrozenStep(s Step) {
	if a.JSON || !a.isOutputFrozen() {
		return
	}
	if s.Widens {
		a.Infof("%s %s", wideningMark, s.Description)
	}
	for _, detail := range s.Details {
		a.Infof("(%s)", detail)
	}
}

// maxListedLeftAlone keeps a small file for a large cluster from printing all of its users.
const maxListedLeftAlone = 20

// printLeftAlone says what the cluster has beyond the file.
func (a *applier) printLeftAlone() {
	if a.JSON {
		return
	}
	if steps := a.result.LeftAlone; len(steps) > 0 {
		a.Infof("left alone, because the file does not name it; --prune would:")
		if !a.Verbose {
			steps = steps[:min(len(steps), maxListedLeftAlone)]
		}
		for _, step := range steps {
			a.Infof("* %s", a.forOutput(step))
		}
		if more := len(a.result.LeftAlone) - len(steps); more > 0 {
			a.Infof("and %d more, which --verbose lists", more)
		}
	}
	if len(a.result.Unnamed) > 0 {
		a.Infof("not in the file, and left alone even by --prune: %s", formatNameList(a.result.Unnamed))
	}
}

func (a *applier) recordNotes(p Plan) {
	a.incomplete = p.Incomplete
	a.result.LeftAlone = append([]string{}, p.LeftAlone...)
	a.result.Unnamed = append([]string{}, p.Unnamed...)
	a.awaitsInvitee = p.AwaitsInvitee
	a.manualFixes = p.ManualFixes
	a.result.Notes = append([]string{}, p.Notes...)
	a.result.LosingAccess = append([]string{}, p.LosingAccess...)
	for _, n := range p.Notes {
		if !a.JSON {
			a.Infof("%s", a.forOutput(n))
		}
	}
}

// printPlan prints the steps of a plan without running them. If a.Check is set, it returns an error when the plan has any
// steps.
func (a *applier) printPlan(p Plan) error {
	for _, s := range p.Steps {
		if err := a.recordStep(s); err != nil {
			return err
		}
		a.annotateFrozenStep(s)
	}
	a.recordNotes(p)
	a.printLeftAlone()
	if err := a.printJSON(); err != nil {
		return err
	}
	switch {
	case p.Refusal != nil:
		return p.Refusal
	case p.Incomplete != nil:
		return p.Incomplete
	case len(p.Steps) == 0 && a.Check && p.ManualFixes > 0:
		return bus.E(bus.Conflict, "the state differs from the file in %s that apply cannot change", term.Pluralize(p.ManualFixes, "place")).
			WithHint("run the commands above, or correct the file")
	case len(p.Steps) == 0:
		return a.printNoChanges()
	case a.Check && a.Prune:
		return bus.E(bus.Conflict, "%s needed", term.CountAre(len(p.Steps), "change")).WithHint("unibusctl apply %s --prune --yes", a.Args)
	case a.Check:
		return bus.E(bus.Conflict, "%s needed", term.CountAre(len(p.Steps), "change")).WithHint("unibusctl apply %s --yes", a.Args)
	}
	a.Infof("nothing was changed; add --yes to make these changes")
	return nil
}

func (a *applier) printNoChanges() error {
	if a.manualFixes > 0 {
		line := fmt.Sprintf("nothing to change by apply, but the state differs from the file in %d places", a.manualFixes)
		return a.printLine("%s", a.forOutput(line))
	}
	if a.awaitsInvitee {
		return a.printLine("nothing to change now: a part of the file waits until somebody has joined")
	}
	if hasMore := len(a.result.LeftAlone)+len(a.result.Unnamed) > 0; hasMore && !a.isOutputFrozen() {
		return a.printLine("nothing to change, but the cluster has more than the file names")
	}
	return a.printLine("nothing to change: the state matches the file")
}

// applyPlan performs the steps of a plan. After an interrupt it finishes the current step.
func (a *applier) applyPlan(parent context.Context, p Plan) (err error) {
	if len(p.Steps) > 0 {
		if a.joinCommand, err = a.Join(parent); err != nil {
			return err
		}
	}
	a.recordNotes(p)
	a.totalSteps = len(a.result.Steps) + len(p.Steps)
	for rest := p.Steps; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].Stage == rest[0].Stage {
			n++
		}
		if !rest[0].Revokes {
			a.confirmRevocations(parent)
		}
		if err := a.applyStage(parent, rest[:n]); err != nil {
			return err
		}
		rest = rest[n:]
	}
	a.confirmRevocations(parent)
	return nil
}

// stepResult is the result of a step.
type stepResult struct {
	StepResult
	err error
}

// applyStage runs the steps of one stage concurrently, and prints them in order.
func (a *applier) applyStage(parent context.Context, steps []Step) error {
	return admin.RunConcurrently(len(steps), steps[0].Concurrency, func(i int) string { return steps[i].ConflictKey },
		func(i int) (*stepResult, error) {
			if err := parent.Err(); err != nil {
				return nil, err
			}
			done, err := a.applyStep(parent, steps[i])
			if err != nil {
				return &stepResult{done, err}, bus.E(bus.CodeOf(err), "%s: %w", steps[i].Description, err)
			}
			return &stepResult{done, nil}, nil
		}, func(i int, result *stepResult) error {
			if result == nil {
				return nil // it was not begun
			}
			a.trackOutcome(steps[i], result.StepResult, result.err)
			if result.err != nil {
				return nil
			}
			return a.reportStep(steps[i], result.StepResult)
		})
}

// reportStep records and prints a completed step, including secrets that are shown only once.
func (a *applier) reportStep(s Step, done StepResult) error {
	if err := a.recordStep(s); err != nil {
		return err
	}
	if now := a.Now(); now.Sub(a.lastProgressAt) > progressInterval {
		if !a.lastProgressAt.IsZero() {
			a.Infof("%d of %d changes made", len(a.result.Steps), a.totalSteps)
		}
		a.lastProgressAt = now
	}
	if done.Hook != nil {
		if err := a.reportHook(done.Hook); err != nil {
			return err
		}
	}
	a.result.Steps[len(a.result.Steps)-1].Hooks = done.Change.Hooks
	if c := done.Change.Consequences; c != nil {
		a.result.Steps[len(a.result.Steps)-1].Left = c.Left
	}
	a.PrintExposedHooks(done.Change)
	if done.Invite != nil {
		return a.reportInvite(done.Invite)
	}
	return nil
}

// applyStep runs one step with its own timeout. Canceling parent does not interrupt the step.
func (a *applier) applyStep(parent context.Context, s Step) (StepResult, error) {
	ctx, cancel := a.WithTimeout(context.WithoutCancel(parent), term.ChangeTimeout)
	defer cancel()
	return s.Do(ctx, a.cluster)
}

// trackOutcome remembers what a step has left unresolved: a change that the services have not confirmed, or a new secret whose
// response was lost.
func (a *applier) trackOutcome(s Step, done StepResult, err error) {
	mayBeDone := err == nil || bus.CodeOf(err) == bus.Unavailable || bus.CodeOf(err) == bus.Internal
	a.revocationsToConfirm = slices.DeleteFunc(a.revocationsToConfirm, func(d Step) bool { return d.Description == s.Description })
	switch {
	case err == nil && done.Change.Verified, !mayBeDone:
	case s.Revokes:
		a.revocationsToConfirm = append(a.revocationsToConfirm, s)
	case err == nil:
		a.unconfirmed = append(a.unconfirmed, s)
	}
	switch {
	case err == nil:
		a.LostSecrets = slices.DeleteFunc(a.LostSecrets, func(secret string) bool { return secret == s.Secret })
	case s.Secret != "" && mayBeDone && !slices.Contains(a.LostSecrets, s.Secret):
		a.LostSecrets = append(a.LostSecrets, s.Secret)
	}
}

// confirmRevocations repeats the steps that removed access but were not confirmed by the services, because the next plan will
// not contain them. It must run before any step that grants access, since a repeated step could undo the grant.
func (a *applier) confirmRevocations(parent context.Context) {
	for _, s := range a.revocationsToConfirm {
		if parent.Err() == nil {
			if done, err := a.applyStep(parent, s); err == nil && done.Change.Verified {
				continue
			}
		}
		a.unconfirmed = append(a.unconfirmed, s)
	}
	a.revocationsToConfirm = nil
}

// unconfirmedError returns an error that lists the unconfirmed steps and the commands that confirm them, or nil.
func (a *applier) unconfirmedError() error {
	var what, next []string
	for _, s := range slices.Concat(a.unconfirmed, a.revocationsToConfirm) {
		what = append(what, s.Description)
		switch {
		case s.ConfirmCommand == "":
		case a.Direct:
			next = append(next, strings.Replace(s.ConfirmCommand, term.Program, term.Program+" --direct", 1))
		default:
			next = append(next, s.ConfirmCommand)
		}
	}
	if len(what) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "these changes are not confirmed, and another apply may not confirm them: %s", strings.Join(what, "; ")).
		WithHint("%s", bus.ShellLiteral(cmp.Or(strings.Join(next, "; "), "unibusctl cluster status")))
}

// reportFailure prints the partial result of a run that failed with err. The result must be printed because it contains
// secrets that cannot be shown again.
func (a *applier) reportFailure(err error) error {
	if len(a.LostSecrets) > 0 {
		a.Infof("WARNING: %s may exist, but nobody has its secret: see unibusctl invite withdraw, unibusctl hook renew",
			strings.Join(a.LostSecrets, ", "))
	}
	if unconfirmed := a.unconfirmedError(); unconfirmed != nil {
		a.Warn(unconfirmed)
	}
	if len(a.result.Steps) == 0 {
		return err
	}
	a.Infof("%d changes were made; repeat the command to continue", len(a.result.Steps))
	a.result.Applied = true
	return errors.Join(err, a.printJSON())
}

// reportSuccess prints the result of a run that has performed all steps.
func (a *applier) reportSuccess(ctx context.Context) error {
	a.result.Applied = true
	if err := a.printJSON(); err != nil {
		return err
	}
	a.printLeftAlone()
	unsettled := cmp.Or(a.unconfirmedError(), a.incomplete)
	if len(a.result.Steps) == 0 && unsettled == nil {
		return a.printNoChanges()
	}
	a.PrintNote(a.AfterWrite(ctx))
	if unsettled != nil {
		return &term.OutcomeError{Err: unsettled}
	}
	return nil
}

// ReadState reads the current state of a cluster for comparison with an access file. It reads the members of the given rooms
// only, or of all rooms if rooms is nil. direct means that the caller is an operator rather than a user.
func ReadState(ctx context.Context, cluster Cluster, now time.Time, direct bool, rooms []bus.RoomID) (s State, err error) {
	s.Now = now
	if !direct {
		me, err := cluster.Me(ctx)
		if err != nil {
			return s, err
		}
		s.Caller = me.Handle
	}
	if s.Users, err = cluster.AllUsers(ctx, bus.UserQuery{}); err != nil {
		return s, err
	}
	s.Users = slices.DeleteFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().IsHook() }) // hooks are managed with their room
	s.Users = withoutPendingKeys(s.Users)
	if s.Invites, err = cluster.Invites(ctx); err != nil {
		return s, err
	}
	if s.Hooks, err = cluster.Hooks(ctx, bus.HookQuery{}); err != nil {
		return s, err
	}
	s.FormerNames, _ = cluster.FormerNames(ctx) // best effort: the cluster itself rejects former names later
	all, err := cluster.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return s, err
	}
	named := map[bus.RoomID]bool{}
	for _, id := range rooms {
		named[id] = true
	}
	err = admin.RunConcurrently(len(all), admin.MaxConcurrentChanges,
		func(i int) string { return string(all[i].Room) }, func(i int) (bus.RoomDetail, error) {
			detail := bus.RoomDetail{RoomInfo: all[i]}
			if detail.Status != bus.RoomActive || (rooms != nil && !named[detail.Room]) {
				return detail, nil
			}
			members, err := cluster.Members(ctx, detail.Room, true)
			detail.Members = append([]bus.MemberInfo{}, members...)
			return detail, err
		}, func(_ int, r bus.RoomDetail) error {
			s.addRoom(r)
			return nil
		})
	return s, err
}

// addRoom adds r, whose Members are nil or include hooks and former members.
func (s *State) addRoom(r bus.RoomDetail) {
	if s.FormerMembers == nil {
		s.FormerMembers = map[bus.RoomID][]bus.MemberInfo{}
	}
	all := r.Members
	r.Members = all[:0:0] // stays nil if the members were not read
	for _, m := range all {
		switch {
		case m.Kind().IsHook():
		case m.Status == bus.Present, m.Status == bus.Invited:
			r.Members = append(r.Members, m)
		default:
			s.FormerMembers[r.Room] = append(s.FormerMembers[r.Room], m)
		}
	}
	s.Rooms = append(s.Rooms, r)
}

// withoutPendingKeys returns users without the new keys that interrupted key rotations have left behind. Such a key is
// suspended and has the same handle as the old key, which remains the user's current one.
func withoutPendingKeys(users []bus.UserInfo) []bus.UserInfo {
	current := map[bus.Handle]bus.UserInfo{}
	for _, u := range users {
		if u.Status == bus.Revoked {
			continue
		}
		if other, seen := current[u.Handle]; !seen || isMoreCurrent(u, other) {
			current[u.Handle] = u
		}
	}
	return slices.DeleteFunc(users, func(u bus.UserInfo) bool { return u.Status != bus.Revoked && u.SignPub != current[u.Handle].SignPub })
}

// isMoreCurrent reports whether a, rather than b, is the current key of their user: the active one, or else the older one.
func isMoreCurrent(a, b bus.UserInfo) bool {
	if b.Status == bus.Active {
		return false
	}
	return a.Status == bus.Active || a.CreatedAt.Before(b.CreatedAt)
}

// readLimits adds to s the per-user room counts, the level and the free storage, which the planner checks against the cluster's limits.
// It queries only what the file could exceed.
func (s *State) readLimits(ctx context.Context, cluster Cluster, f File) error {
	if err := s.readOtherRoomCounts(ctx, cluster, f); err != nil {
		return err
	}
	reporter, ok := cluster.(interface {
		Cluster(ctx context.Context) (bus.Cluster, error)
	})
	needsStorage := s.mayReserveStorage(f)
	if needsCluster := needsStorage || f.Version >= fullVersion; !needsCluster || !ok {
		return nil
	}
	current, err := reporter.Cluster(ctx)
	s.FreeBytes = freeRoomBytes(current)
	s.Level = stream.Level(current.Level)
	if !needsStorage { // the level only lets the plan refuse early, and must not keep it from taking access away
		return nil
	}
	return err
}

// mayReserveStorage reports whether f has a new durable room, or sets the retention of one.
func (s State) mayReserveStorage(f File) bool {
	isDurable := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		isDurable[r.Room] = r.Durable
	}
	for id, r := range f.Rooms {
		setsLimits := !isDurable[id] || r.Retention != nil
		if r.Durable && setsLimits {
			return true
		}
	}
	return false
}

// readOtherRoomCounts sets s.OtherRoomCounts for the users whom f could put into too many rooms.
func (s *State) readOtherRoomCounts(ctx context.Context, cluster Cluster, f File) error {
	hasMembers := map[bus.RoomID]bool{} // false: a room whose members are not in s
	otherRooms := 0
	for _, r := range s.Rooms {
		hasMembers[r.Room] = r.Members != nil
		if r.Status == bus.RoomActive && r.Members == nil {
			otherRooms++
		}
	}
	roomsInFile := map[bus.Handle]int{}
	for _, r := range f.Rooms {
		for h := range r.Members {
			roomsInFile[h]++
		}
	}
	s.OtherRoomCounts = map[bus.Handle]int{}
	for _, u := range s.Users {
		named := roomsInFile[u.Handle]
		if named == 0 || named+otherRooms <= bus.MaxRoomsPerUser || u.Status == bus.Revoked {
			continue
		}
		detail, err := cluster.User(ctx, u.NKey)
		if err != nil {
			return err
		}
		for _, r := range detail.Rooms {
			if !hasMembers[r.Room] {
				s.OtherRoomCounts[u.Handle]++
			}
		}
	}
	return nil
}

// freeRoomBytes returns how many bytes new durable rooms may reserve on each node, or 0 if unknown. Besides each node's
// storage, all rooms and files share a quota. Admins may use the part of it that is closed to members.
func freeRoomBytes(current bus.Cluster) (least int64) {
	limit := func(most, used int64) {
		if left := max(most-used, 1); most > 0 && (least == 0 || left < least) {
			least = left
		}
	}
	for _, n := range current.Nodes {
		limit(int64(n.Space.Limit), int64(n.Space.Reserved)) //nolint:gosec // sizes of disks
	}
	for _, l := range current.Limits {
		if l.Name == bus.LimitRooms {
			limit(int64(float64(l.Limit)/bus.MemberStorageFraction), l.Used)
		}
	}
	return least
}

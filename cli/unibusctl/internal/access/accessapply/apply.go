package accessapply

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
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
	PreviewPlan(ctx context.Context, plan bus.PlanRequest) (bus.PlanPreview, error)
}

// ApplyOptions configures Apply.
type ApplyOptions struct {
	accessplan.Options // Apply sets LostSecrets, Preview and CheckGrant itself
	Check              bool
	Direct             bool // the file is applied with --direct, by an operator rather than a user
	// Account, if set, makes the file an account file: one for only this application account. It needs AccountAPI.
	Account    bus.AppAccount
	AccountAPI AccountAPI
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
	Applied      bool          `json:"applied" doc:"False if the command only previewed the changes. It is true even if the run failed after making some changes, so check the exit code too."`
	Steps        []appliedStep `json:"steps" doc:"One entry for each change."`
	Notes        []string      `json:"notes"`
	LosingAccess []string      `json:"lose" doc:"Users who lose all their access, and so count towards the safety limit of --prune."`
	Joins        []appliedJoin `json:"joins" doc:"The command that each invited user runs to join. It contains a secret that is only shown once."`
	Hooks        []appliedHook `json:"hooks" doc:"New webhooks, with secrets that are only shown once."`

	Invites   []appliedInvite `json:"invites" doc:"Reusable invites that got a new token. The token and join command are only included with --secrets-out -."`
	LeftAlone []string        `json:"left_alone" doc:"Additional changes that --prune would make."` // see Plan
	Unnamed   []string        `json:"unnamed" doc:"Rooms and accounts that aren't in the file."`

	Warnings []string `json:"warnings,omitempty"`
	Blocked  string   `json:"blocked,omitempty" doc:"Why the plan can't be applied with --yes."` // why --yes does not apply the plan: see Plan.Obstacle
}

type appliedStep struct {
	What          string   `json:"what"`
	RevokesAccess bool     `json:"takes" doc:"True if the change removes access."`
	Widens        bool     `json:"widens" doc:"True if the change adds access."`
	Details       []string `json:"details,omitempty"`

	Hooks []bus.HookInfo `json:"hooks,omitempty" doc:"Webhooks whose secrets the affected user knows, and that still work."`

	Left bus.Credentials `json:"left,omitzero" doc:"Other credentials that the affected user knows, and that still work."`

	Audience string `json:"audience,omitempty" doc:"For a workload login, the audience that tokens must have."`

	Changes      bool                `json:"changes,omitempty" doc:"True if the step modifies an existing item, shown as ~ in a terminal."` // see Step
	Irreversible bool                `json:"irreversible,omitempty"`
	Remarks      []string            `json:"remarks,omitempty"`
	Effects      []accessplan.Effect `json:"effects,omitempty" doc:"One entry for each affected user."`
}

type appliedHook struct {
	Room   bus.RoomID   `json:"room"`
	Name   bus.HookName `json:"name"`
	Secret string       `json:"secret"`

	// SignedPath is the last part of a signed webhook's URL. SigningSecret is the key with which the sender signs.
	SignedPath    string `json:"signed_path,omitempty" doc:"For a webhook that verifies request signatures, the last part of its URL."`
	SigningSecret string `json:"signing_secret,omitempty" doc:"The key that the sender signs requests with."`
}

type appliedJoin struct {
	Handle bus.Handle `json:"handle"`
	Join   string     `json:"join"`
}

// applier is one run of Apply.
type applier struct {
	dialog.Console
	ApplyOptions
	cluster              Cluster
	file                 accessfile.File
	rooms                []bus.RoomID // the rooms that the file names
	joinCommand          func(token string) string
	result               ApplyResult
	revocationsToConfirm []accessplan.Step // unconfirmed steps that may have removed access; see confirmRevocations
	unconfirmed          []accessplan.Step // other unconfirmed steps, and revocations whose retry was not confirmed either
	awaitsInvitee        bool              // see Plan
	manualFixes          int               // see Plan
	incomplete           error             // see Plan
	totalSteps           int               // number of steps in this run, including finished ones
	lastGrants           grantSnapshot     // from the previous comparison
	lastProgressAt       time.Time         // when progress was last printed

	isPreexistingInvite map[string]bool // by ID: the invite existed before this run
	isInviteFromThisRun map[string]bool // by ID: this run created the invite
}

// Apply prints the steps that would bring the cluster to the state that f describes, and runs them if --yes was given. If a
// step fails, Apply plans again from the current state, up to maxApplyAttempts times. It succeeds only if a last comparison
// finds nothing left to do.
func Apply(ctx context.Context, con dialog.Console, cluster Cluster, f accessfile.File, o ApplyOptions) error {
	if o.Account != "" {
		if err := f.CheckAccountFile(o.Account); err != nil {
			return err
		}
	}

	a := &applier{
		Console: con, ApplyOptions: o, cluster: cluster, file: f, rooms: append([]bus.RoomID{}, slices.Sorted(maps.Keys(f.Rooms))...),
		result: ApplyResult{Steps: []appliedStep{}, Joins: []appliedJoin{}, Hooks: []appliedHook{}, Invites: []appliedInvite{}},

		isPreexistingInvite: map[string]bool{}, isInviteFromThisRun: map[string]bool{},
	}

	plan, err := a.makePlan(ctx)
	if err != nil {
		return err
	}

	if a.Invoked().Yes && !a.Check && plan.Obstacle == nil {
		plan.Obstacle = a.checkSecretsHaveDestination(plan)
	}

	// Only print the plan for --check, without --yes, or if it can't be applied (Refusal or Obstacle says why).
	if a.Check || !a.Invoked().Yes || plan.Refusal != nil || plan.Obstacle != nil {
		return a.printPlan(plan)
	}

	// Remember which invites exist already, to recognise those that a concurrent run creates.
	for _, i := range plan.State.Invites {
		a.isPreexistingInvite[i.ID] = true
	}
	if err := a.converge(ctx, plan); err != nil {
		return a.reportFailure(err)
	}
	return a.reportSuccess(ctx)
}

// converge makes the cluster match the access file. It applies plan, makes a new plan to see whether anything is left
// to do, and repeats until nothing is. It retries temporary failures, and gives up after maxApplyAttempts rounds.
func (a *applier) converge(ctx context.Context, plan accessplan.Plan) error {
	for attempt := 1; ; attempt++ {
		err := a.applyPlan(ctx, plan)
		// In three cases, there is no point in checking the result.
		cannotCompare := plan.ResignsCaller || // the caller gave up the admin role, and may be unable to read the state
			a.unconfirmedError() != nil || // the run fails anyway, and the state may not show the unconfirmed change yet
			a.incomplete != nil // the run fails anyway, because part of the state couldn't be read

		switch {
		case err == nil && (len(a.result.Steps) == 0 || cannotCompare): // applied, and there is nothing to check
			return nil
		case err == nil:
			// Applied. Plan what is left, which is normally nothing. Otherwise that becomes the next round's plan.
			if plan, err = a.planRemainingSteps(ctx); err != nil || len(plan.Steps) == 0 {
				a.incomplete = plan.Incomplete
				return err
			}
			if attempt >= maxApplyAttempts {
				return bus.E(bus.Conflict, "the cluster's state keeps changing during apply, so it still "+
					"doesn't match the file").WithHint("%s", bus.ShellLiteral(a.withAccountFlag("unibusctl audit list")))
			}
			a.Infof("after comparing the state with the file again, apply found more to do: %s", wording.Pluralize(len(plan.Steps), "change"))
		case !isWorthRetrying(err), attempt >= maxApplyAttempts, ctx.Err() != nil: // failed for good
			return err
		default:
			// Failed, but perhaps only temporarily. The failed step may have taken effect, so make a fresh plan for the
			// next round.
			a.Infof("WARNING: %v; comparing the state with the file again", err)
			_ = tick.Pause(ctx, time.Second) // if ctx is canceled, the next plan fails
			if plan, err = a.replan(ctx); err != nil {
				return err
			}
		}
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
	if a.Invoked().JSON {
		return nil
	}
	return a.Printf(format, args...)
}

func (a *applier) printJSON() error {
	if !a.Invoked().JSON {
		return nil
	}
	return a.Print(a.result, nil)
}

// makePlan reads the cluster's state, and plans the steps that make the cluster match the access file.
func (a *applier) makePlan(ctx context.Context) (accessplan.Plan, error) {
	state, err := a.readState(ctx)
	if err != nil {
		return accessplan.Plan{}, err
	}

	options := a.Options
	options.Preview = func(request bus.PlanRequest) (bus.PlanPreview, error) { return a.preview(ctx, request) }
	options.CheckGrant = func(user bus.Handle, isNewService bool, request bus.GrantChange) error {
		return a.checkGrant(ctx, user, isNewService, request)
	}
	return accessplan.MakePlan(a.file, state, options)
}

// preview asks the cluster what some steps of a plan would do. Without the answer, apply can't make its safety checks.
func (a *applier) preview(ctx context.Context, request bus.PlanRequest) (bus.PlanPreview, error) {
	ctx, cancel := a.WithTimeout(ctx, StateTimeout)
	defer cancel()

	preview, err := a.cluster.PreviewPlan(ctx, request)
	if clierr.IsUnknownRoute(err) {
		return preview, bus.E(bus.Conflict, "apply can't check what the file would change, because the nodes run an older release").
			WithHint("upgrade at least one node, or add --direct")
	}
	return preview, err
}

// maxListedLeftAlone keeps a small file for a large cluster from printing all of its users.
const maxListedLeftAlone = 20

// printLeftAlone lists what exists in the cluster but not in the file: first the steps that --prune would add, and then
// what even --prune wouldn't touch.
func (a *applier) printLeftAlone() {
	if a.Invoked().JSON {
		return
	}

	if steps := a.result.LeftAlone; len(steps) > 0 {
		a.Infof("left alone, because the file doesn't list it; --prune would:")
		if !a.Invoked().Verbose {
			steps = steps[:min(len(steps), maxListedLeftAlone)]
		}
		for _, step := range steps {
			a.Infof("* %s", step)
		}
		if more := len(a.result.LeftAlone) - len(steps); more > 0 {
			a.Infof("and %d more, which --verbose lists", more)
		}
	}

	if len(a.result.Unnamed) > 0 {
		a.Infof("not in the file, and left alone even by --prune: %s", accessplan.FormatNameList(a.result.Unnamed))
	}
}

// recordNotes copies everything from p except its steps into the applier and its result. It prints the notes and
// warnings that no earlier plan of this run had.
func (a *applier) recordNotes(p accessplan.Plan) {
	a.incomplete = p.Incomplete

	// Copy into non-nil slices, so that they are encoded as [].
	a.result.LeftAlone = append([]string{}, p.LeftAlone...)
	a.result.Unnamed = append([]string{}, p.Unnamed...)
	a.awaitsInvitee = p.AwaitsInvitee
	a.manualFixes = p.ManualFixes

	newNotes := appendNew(&a.result.Notes, p.Notes)
	appendNew(&a.result.LosingAccess, p.LosingAccess)
	newWarnings := appendNew(&a.result.Warnings, p.Warnings)

	for _, note := range newNotes {
		note = a.CompleteCommands(note)
		if !a.Invoked().JSON {
			a.Infof("%s", note)
		}
	}
	for _, w := range newWarnings {
		a.Infof("WARNING: %s", w)
	}
}

// appendNew appends to list the texts that it does not have yet, and returns only these new texts.
func appendNew(list *[]string, texts []string) []string {
	isKnown := map[string]bool{}
	for _, text := range *list {
		isKnown[text] = true
	}
	fresh := slices.DeleteFunc(slices.Clone(texts), func(text string) bool { return isKnown[text] })
	*list = append(append([]string{}, *list...), fresh...)
	return fresh
}

// printPlan prints the steps of a plan without running them, and says what to do next. It returns an error in these
// cases:
//
//   - The plan was rejected outright (p.Refusal), or part of the cluster couldn't be compared (p.Incomplete).
//   - --yes was given, but something such as a missing permission blocks the plan (p.Obstacle).
//   - --check finds differences.
func (a *applier) printPlan(p accessplan.Plan) error {
	a.result.Steps = slices.Grow(a.result.Steps, len(p.Steps))
	for _, s := range p.Steps {
		if err := a.appendAndPrintStep(s); err != nil {
			return err
		}
	}

	if p.Obstacle != nil {
		a.result.Blocked = p.Obstacle.Msg
	}
	a.recordNotes(p)
	a.printLeftAlone()
	if err := a.printJSON(); err != nil {
		return err
	}

	switch {
	case p.Refusal != nil:
		return p.Refusal
	case p.Obstacle != nil && a.Invoked().Yes && !a.Check:
		blockedErr := *p.Obstacle
		blockedErr.Msg = accessfile.NothingChanged + blockedErr.Msg
		return &blockedErr
	case p.Incomplete != nil:
		return p.Incomplete
	case len(p.Steps) == 0 && a.Check && p.ManualFixes > 0:
		return bus.E(bus.Conflict, "the cluster differs from the file in %s. This command can't fix those differences, so you must "+
			"fix them manually",
			wording.Pluralize(p.ManualFixes, "place")).
			WithHint("run the commands above, or correct the file")
	case len(p.Steps) == 0:
		return a.printNoChanges()
	case a.Check && p.Obstacle != nil:
		a.Infof("applying this file with --yes would be refused: %v", p.Obstacle)
		return bus.E(bus.Conflict, "%s needed", wording.CountAre(len(p.Steps), "change")).WithHint("%s", bus.ShellLiteral(p.Obstacle.Hint))
	case a.Check && a.Prune:
		return bus.E(bus.Conflict, "%s needed", wording.CountAre(len(p.Steps), "change")).WithHint(a.withAccountFlag("unibusctl apply %s")+" --prune --yes", a.Invoked().Args)
	case a.Check:
		return bus.E(bus.Conflict, "%s needed", wording.CountAre(len(p.Steps), "change")).WithHint(a.withAccountFlag("unibusctl apply %s")+" --yes", a.Invoked().Args)
	case p.Obstacle != nil:
		a.Infof("nothing was changed, and --yes would be refused: %v", p.Obstacle)
		if p.Obstacle.Code != bus.Forbidden { // the mistake is in the file, not in the caller's permissions
			a.Infof("Try: %s", p.Obstacle.Hint)
		}
		return nil
	}

	a.Infof("nothing was changed; add --yes to make these changes")
	return nil
}

// printNoChanges reports that the plan has no steps, and whether the cluster still differs from the file in some way.
func (a *applier) printNoChanges() error {
	if a.manualFixes > 0 {
		return a.printLine("nothing to change by apply, but the state differs from the file in %s", wording.Pluralize(a.manualFixes, "place"))
	}
	if a.awaitsInvitee { // part of the file concerns a user who was invited but hasn't joined
		return a.printLine("nothing to change now: a part of the file waits until somebody has joined")
	}

	if len(a.result.LeftAlone)+len(a.result.Unnamed) > 0 {
		return a.printLine("nothing to change, but the cluster has more than the file names")
	}
	return a.printLine("nothing to change: the state matches the file")
}

// applyPlan runs the steps of a plan, one stage after another. If parent is canceled, it finishes the steps that have
// started.
func (a *applier) applyPlan(parent context.Context, p accessplan.Plan) (err error) {
	// A later round can need a secret that the first plan didn't, if somebody else has changed the cluster.
	if obstacle := a.checkSecretsHaveDestination(p); obstacle != nil {
		return obstacle
	}

	// Prepare the function that formats join commands, in case a step creates an invite.
	if len(p.Steps) > 0 {
		if a.joinCommand, err = a.Join(parent); err != nil {
			return err
		}
	}

	a.recordNotes(p)
	earlierSteps := len(a.result.Steps)
	a.totalSteps = earlierSteps + len(p.Steps)
	a.result.Steps = slices.Grow(a.result.Steps, len(p.Steps))

	for remaining := p.Steps; len(remaining) > 0; {
		stageSize := 1
		for stageSize < len(remaining) && remaining[stageSize].Stage == remaining[0].Stage {
			stageSize++
		}

		// Repeat unconfirmed revocations before granting anything, because a later repeat could undo a grant.
		if !remaining[0].Revokes {
			a.confirmRevocations(parent)
		}
		if err := a.applyStage(parent, remaining[:stageSize]); err != nil {
			a.reportStepsMadeEarly(p.Steps, a.result.Steps[earlierSteps:])
			return err
		}
		remaining = remaining[stageSize:]
	}

	a.confirmRevocations(parent)
	return nil
}

// reportStepsMadeEarly reports the steps that a failed run didn't reach, but whose changes an earlier step has made.
func (a *applier) reportStepsMadeEarly(steps []accessplan.Step, reported []appliedStep) {
	isReported := map[string]bool{}
	for _, s := range reported {
		isReported[s.What] = true
	}
	for _, s := range steps {
		if s.IsMadeEarly != nil && s.IsMadeEarly() && !isReported[s.Description] {
			_ = a.appendAndPrintStep(s) // the run's own error matters more than one of the output
		}
	}
}

// stepResult is the result of a step.
type stepResult struct {
	accessplan.StepResult
	err error
}

// applyStage runs the steps of one stage concurrently, and reports their results in order. It starts no more steps
// after one fails, and returns the first error.
func (a *applier) applyStage(parent context.Context, steps []accessplan.Step) error {
	// RunConcurrently takes three callbacks. The first groups the steps that must not overlap, the second runs a step,
	// and the third reports its result.
	return admin.RunConcurrently(len(steps), steps[0].Concurrency, func(i int) string { return steps[i].ConflictKey },
		func(i int) (*stepResult, error) {
			if err := parent.Err(); err != nil {
				return nil, err
			}
			outcome, err := a.applyStep(parent, steps[i])
			if err != nil {
				return &stepResult{outcome, err}, bus.E(bus.CodeOf(err), "%s: %w", steps[i].Description, err)
			}
			return &stepResult{outcome, nil}, nil
		}, func(i int, result *stepResult) error {
			if result == nil {
				return nil // the step was never started
			}
			a.trackOutcome(steps[i], result.StepResult, result.err)
			if result.err != nil {
				return nil // RunConcurrently returns the step's error
			}
			return a.reportStep(steps[i], result.StepResult)
		})
}

// reportStep reports a step of "unibusctl apply" that has been carried out. It prints the step, adds it to a.result for
// the JSON output, and then does the same for whatever the step produced. That includes secrets that are shown only
// once.
func (a *applier) reportStep(s accessplan.Step, outcome accessplan.StepResult) error {
	// This appends the step to a.result.Steps. The code below adds to that last entry.
	if err := a.appendAndPrintStep(s); err != nil {
		return err
	}

	// Print progress every few seconds. The first step only starts the clock.
	if now := a.Now(); now.Sub(a.lastProgressAt) > progressInterval {
		if !a.lastProgressAt.IsZero() {
			a.Infof("%d of %d changes made", len(a.result.Steps), a.totalSteps)
		}
		a.lastProgressAt = now
	}

	// The step created a webhook, so show its secret.
	if outcome.Hook != nil {
		if err := a.reportHook(outcome.Hook); err != nil {
			return err
		}
	}

	// Taking access from a user doesn't invalidate the secrets that they have seen. Report those that still work:
	// webhook secrets (Hooks), and other credentials such as tokens (Left).
	a.result.Steps[len(a.result.Steps)-1].Hooks = outcome.Change.Hooks
	if c := outcome.Change.Consequences; c != nil {
		a.result.Steps[len(a.result.Steps)-1].Left = c.Left
	}
	a.PrintExposedHooks(outcome.Change)

	// The step set up a workload login. Print the audience that the workload's tokens must carry.
	if w := outcome.Change.Workload; w != nil {
		a.result.Steps[len(a.result.Steps)-1].Audience = w.Audience
		return a.printLine("%saudience %s", accessplan.DetailIndent, w.Audience)
	}

	// The step returned an invite. Note whether this run created it, and show it.
	if outcome.Invite != nil {
		a.isInviteFromThisRun[outcome.Invite.ID] = !a.isPreexistingInvite[outcome.Invite.ID]
		return a.reportInvite(outcome.Invite)
	}
	return nil
}

// applyStep runs one step with its own timeout. Canceling parent does not interrupt the step.
func (a *applier) applyStep(parent context.Context, s accessplan.Step) (accessplan.StepResult, error) {
	ctx, cancel := a.WithTimeout(context.WithoutCancel(parent), dialog.ChangeTimeout)
	defer cancel()
	return s.Do(ctx, a.cluster)
}

// trackOutcome remembers what a step has left unresolved: a change that the services have not confirmed, or an invite
// or webhook that may have been created, but whose secret was lost with the response. outcome and err are the step's
// results.
func (a *applier) trackOutcome(s accessplan.Step, outcome accessplan.StepResult, err error) {
	mayHaveTakenEffect := err == nil || bus.CodeOf(err) == bus.Unavailable || bus.CodeOf(err) == bus.Internal

	// Track unconfirmed changes. This outcome replaces that of any earlier attempt at the same revocation.
	a.revocationsToConfirm = slices.DeleteFunc(a.revocationsToConfirm, func(earlier accessplan.Step) bool { return earlier.Description == s.Description })
	switch {
	case err == nil && outcome.Change.Verified, !mayHaveTakenEffect: // confirmed, or certainly not made
	case s.Revokes: // will be repeated, because the next plan won't contain it
		a.revocationsToConfirm = append(a.revocationsToConfirm, s)
	case err == nil:
		a.unconfirmed = append(a.unconfirmed, s)
	}

	// Track lost secrets, so that the next plan creates them again. s.Secret names the invite or webhook, and isn't the
	// secret itself.
	switch {
	case err == nil:
		a.LostSecrets = slices.DeleteFunc(a.LostSecrets, func(secret string) bool { return secret == s.Secret })
	case s.Secret != "" && mayHaveTakenEffect && !slices.Contains(a.LostSecrets, s.Secret):
		a.LostSecrets = append(a.LostSecrets, s.Secret)
	}
}

// confirmRevocations repeats the steps that removed access but were not confirmed by the services, because the next
// plan will not contain them. Steps that still aren't confirmed move to a.unconfirmed.
//
// It must run before any step that grants access, since a repeated step could undo the grant.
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

// unconfirmedError returns an error that lists the steps that some nodes didn't confirm, with the commands that confirm
// them as its hint. It returns nil if there are no such steps.
func (a *applier) unconfirmedError() error {
	var descriptions, commands []string
	for _, s := range slices.Concat(a.unconfirmed, a.revocationsToConfirm) {
		descriptions = append(descriptions, s.Description)
		switch {
		case s.ConfirmCommand == "": // no command can confirm this step
		case a.Direct: // keep --direct in the suggested command
			commands = append(commands, strings.Replace(s.ConfirmCommand, dialog.Program, dialog.Program+" --direct", 1))
		default:
			commands = append(commands, s.ConfirmCommand)
		}
	}

	if len(descriptions) == 0 {
		return nil
	}
	statusCommand := "unibusctl cluster status"
	if a.Account != "" {
		statusCommand = "unibusctl status" // an owner may not ask about the nodes
	}
	return bus.E(bus.Unavailable, "some nodes did not confirm the following changes, and rerunning apply may not be enough to fix that: %s",
		strings.Join(descriptions, "; ")).
		WithHint("%s", bus.ShellLiteral(cmp.Or(strings.Join(commands, "; "), statusCommand)))
}

// reportFailure prints the partial result of a run that failed with err. The result must be printed because it contains
// secrets that cannot be shown again.
func (a *applier) reportFailure(err error) error {
	if len(a.LostSecrets) > 0 {
		a.Infof("WARNING: %s may have been created, but its secret was lost. For an invite, cancel it with unibusctl invite withdraw. "+
			"For a webhook, get a new secret with unibusctl hook renew",
			strings.Join(a.LostSecrets, ", "))
	}
	if unconfirmed := a.unconfirmedError(); unconfirmed != nil {
		a.Warn(unconfirmed)
	}

	if len(a.result.Steps) == 0 {
		return err
	}
	a.Infof("%s made; repeat the command to continue", wording.CountWere(len(a.result.Steps), "change"))
	a.result.Applied = true
	return errors.Join(err, a.printJSON())
}

// reportSuccess prints the result of a run that has performed all its steps. It still returns an error if a change is
// unconfirmed, or if part of the state couldn't be compared with the file.
func (a *applier) reportSuccess(ctx context.Context) error {
	a.result.Applied = true
	if err := a.printJSON(); err != nil {
		return err
	}
	a.printLeftAlone()

	unresolvedErr := cmp.Or(a.unconfirmedError(), a.incomplete)
	if len(a.result.Steps) == 0 && unresolvedErr == nil {
		return a.printNoChanges()
	}

	a.PrintNote(a.AfterWrite(ctx)) // AfterWrite returns a closing note, if there is one
	if unresolvedErr != nil {
		return &clierr.OutcomeError{Err: unresolvedErr}
	}
	return nil
}

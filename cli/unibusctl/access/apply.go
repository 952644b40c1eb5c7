package access

import (
	"cmp"
	"context"
	"errors"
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
	// StateWithin limits the reading of all users, rooms and members.
	StateWithin = time.Minute
	// progressEvery is the pause between two lines about the progress of many changes.
	progressEvery = 3 * time.Second
	// applyTries is how often Apply compares the current state with the file, if steps
	// fail.
	applyTries = 10
)

// Cluster is what Apply reads and changes.
type Cluster interface {
	admin.Admin
	Me(ctx context.Context) (bus.UserDetail, error)
	FormerNames(ctx context.Context) ([]bus.FormerName, error)
}

// ApplyOptions say what Apply may do, and how.
type ApplyOptions struct {
	Options // without Lost, which Apply knows itself
	Check   bool
	Direct  bool // an operator applies the file, who is no user
	// After returns a line about the last write, or "".
	After func(ctx context.Context) string
	// Join prepares the command that a newcomer runs with the token of an invite.
	Join func(ctx context.Context) (func(token string) string, error)
	// Hooks prints the hooks whose secret somebody knows who has lost access.
	Hooks func(bus.Change)
}

// Applied is the JSON output of Apply.
type Applied struct {
	Applied bool           `json:"applied"` // false: Steps is only a plan
	Steps   []appliedStep  `json:"steps"`
	Notes   []string       `json:"notes"`
	Lose    []string       `json:"lose"`  // people who lose all their access
	Joins   []appliedJoins `json:"joins"` // the command of each newcomer, shown once
	Hooks   []appliedHook  `json:"hooks"` // new hooks with their secrets, shown once
}

type appliedStep struct {
	What  string `json:"what"`
	Takes bool   `json:"takes"` // the step takes access away

	Hooks []bus.HookInfo `json:"hooks,omitempty"` // as in bus.Change
}

type appliedHook struct {
	Room   bus.RoomID   `json:"room"`
	Name   bus.HookName `json:"name"`
	Secret string       `json:"secret"`

	// For a signed hook: the end of its URL, and the key with which the sender signs.
	SignedPath    string `json:"signed_path,omitempty"`
	SigningSecret string `json:"signing_secret,omitempty"`
}

type appliedJoins struct {
	Handle bus.Handle `json:"handle"`
	Join   string     `json:"join"`
}

// applying is one run of Apply.
type applying struct {
	*term.Console
	ApplyOptions
	cluster     Cluster
	file        File
	rooms       []bus.RoomID // named in the file
	join        func(token string) string
	out         Applied
	doubtful    []Step    // they may have taken access away, without a proof: see prove
	unproven    []Step    // the others without a proof, and those that prove has repeated
	waits       bool      // see Plan
	differences int       // see Plan
	due         int       // steps of this run, with those that are made
	told        time.Time // of the last line about the progress
}

// Apply shows the steps to the state in a file, and makes them with --yes. If one fails,
// it compares the state with the file again, up to applyTries times.
func Apply(ctx context.Context, con *term.Console, b Cluster, f File, o ApplyOptions) error {
	r := &applying{
		Console: con, ApplyOptions: o, cluster: b, file: f, rooms: append([]bus.RoomID{}, slices.Sorted(maps.Keys(f.Rooms))...),
		out: Applied{Steps: []appliedStep{}, Joins: []appliedJoins{}, Hooks: []appliedHook{}},
	}
	for try := 1; ; try++ {
		plan, err := r.plan(ctx)
		if err != nil {
			return r.stopped(err)
		}
		if r.Check || !r.Yes || plan.Refusal != nil && try == 1 {
			return r.show(plan)
		}
		switch err := r.do(ctx, plan); {
		case err == nil:
			return r.end(ctx)
		case bus.CodeOf(err) != bus.Unavailable && bus.CodeOf(err) != bus.Conflict || try == applyTries || ctx.Err() != nil:
			return r.stopped(err)
		default: // the next plan shows whether the last step was made
			r.Say("WARNING: %v; comparing the state with the file again", err)
		}
		_ = stream.Pause(ctx, time.Second) // the next plan ends with ctx
	}
}

// print prints a line of data. The JSON output has the same in one object at the end.
func (r *applying) print(format string, args ...any) error {
	if r.JSON {
		return nil
	}
	return r.Line(format, args...)
}

func (r *applying) printJSON() error {
	if !r.JSON {
		return nil
	}
	return r.Print(r.out, nil)
}

func (r *applying) plan(ctx context.Context) (Plan, error) {
	ctx, cancel := r.Within(ctx, StateWithin)
	defer cancel()
	s, err := ReadState(ctx, r.cluster, r.Now(), r.Direct, append(slices.Clip(r.rooms), r.file.Tests.Rooms()...))
	if err == nil {
		err = s.readLimits(ctx, r.cluster, r.file)
	}
	if err == nil && r.file.SSO != nil {
		err = s.ReadSSO(ctx, r.Accounts)
	}
	if err != nil {
		return Plan{}, err
	}
	return Make(r.file, s, r.Options)
}

// recordStep records a step for the JSON output, or prints it. A minus marks a step that
// takes access away.
func (r *applying) recordStep(s Step) error {
	r.out.Steps = append(r.out.Steps, appliedStep{What: s.What, Takes: s.Takes})
	return r.print("%s %s", map[bool]string{true: "-", false: "+"}[s.Takes], s.What)
}

func (r *applying) recordNotes(p Plan) {
	r.waits, r.differences = p.Waits, p.Differences
	r.out.Notes, r.out.Lose = append([]string{}, p.Notes...), append([]string{}, p.Lose...)
	for _, n := range p.Notes {
		if !r.JSON {
			r.Say("%s", n)
		}
	}
}

// show prints the steps of a plan without doing them. With Check it returns an error
// if there are any.
func (r *applying) show(p Plan) error {
	for _, s := range p.Steps {
		if err := r.recordStep(s); err != nil {
			return err
		}
	}
	r.recordNotes(p)
	if err := r.printJSON(); err != nil {
		return err
	}
	switch {
	case p.Refusal != nil:
		return p.Refusal
	case len(p.Steps) == 0 && r.Check && p.Differences > 0:
		return bus.E(bus.Conflict, "the state differs from the file in %d places that apply cannot change", p.Differences).
			WithHint("run the commands above, or correct the file")
	case len(p.Steps) == 0:
		return r.printNothing()
	case r.Check:
		return bus.E(bus.Conflict, "%d changes are needed", len(p.Steps)).WithHint("unibusctl apply %s --yes", r.Args)
	}
	r.Say("nothing was changed; add --yes to make these changes")
	return nil
}

func (r *applying) printNothing() error {
	if r.differences > 0 {
		return r.print("nothing to change by apply, but the state differs from the file in %d places", r.differences)
	}
	if r.waits {
		return r.print("nothing to change now: a part of the file waits until somebody has joined")
	}
	return r.print("nothing to change: the state matches the file")
}

// do performs the steps of a plan. After an interrupt it finishes the current step.
func (r *applying) do(asked context.Context, p Plan) (err error) {
	if len(p.Steps) > 0 {
		if r.join, err = r.Join(asked); err != nil {
			return err
		}
	}
	r.recordNotes(p)
	r.due = len(r.out.Steps) + len(p.Steps)
	for rest := p.Steps; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].Stage == rest[0].Stage {
			n++
		}
		if !rest[0].Takes {
			r.prove(asked)
		}
		if err := r.doStage(asked, rest[:n]); err != nil {
			return err
		}
		rest = rest[n:]
	}
	r.prove(asked)
	return nil
}

// made is the result of a step.
type made struct {
	Done
	err error
}

// doStage performs the steps of one stage side by side, and prints each in its order.
func (r *applying) doStage(asked context.Context, steps []Step) error {
	return admin.Several(len(steps), steps[0].AtOnce, func(i int) string { return steps[i].About }, func(i int) (*made, error) {
		if err := asked.Err(); err != nil {
			return nil, err
		}
		done, err := r.doStep(asked, steps[i])
		if err != nil {
			return &made{done, err}, bus.E(bus.CodeOf(err), "%s: %w", steps[i].What, err)
		}
		return &made{done, nil}, nil
	}, func(i int, m *made) error {
		if m == nil {
			return nil // it was not begun
		}
		r.remember(steps[i], m.Done, m.err)
		if m.err != nil {
			return nil
		}
		return r.tell(steps[i], m.Done)
	})
}

// tell records and prints a step that was made, with the secrets that nobody can get
// again.
func (r *applying) tell(s Step, done Done) error {
	if err := r.recordStep(s); err != nil {
		return err
	}
	if now := r.Now(); now.Sub(r.told) > progressEvery {
		if !r.told.IsZero() {
			r.Say("%d of %d changes made", len(r.out.Steps), r.due)
		}
		r.told = now
	}
	if h := done.Hook; h != nil {
		made := appliedHook{Room: h.Hook.Room, Name: h.Hook.Name, Secret: h.Secret}
		err := r.print("  its secret, which is not shown again: %s", h.Secret)
		if h.Hook.Signed {
			made.SignedPath, made.SigningSecret = "/hooks/"+string(h.Hook.Handle), bus.HookSigningKey(h.Secret)
			err = errors.Join(err, r.print("  senders that sign post to %s, with the secret %s", made.SignedPath, made.SigningSecret))
		}
		if r.out.Hooks = append(r.out.Hooks, made); err != nil {
			return err
		}
	}
	r.out.Steps[len(r.out.Steps)-1].Hooks = done.Change.Hooks
	r.Hooks(done.Change)
	if i := done.Invite; i != nil {
		join := r.join(i.Token)
		r.out.Joins = append(r.out.Joins, appliedJoins{i.Handle, join})
		return r.print("  %s runs: %s", i.Handle, join)
	}
	return nil
}

// doStep performs one step. An interrupt does not end it.
func (r *applying) doStep(asked context.Context, s Step) (Done, error) {
	ctx, cancel := r.Within(context.WithoutCancel(asked), term.ChangeWithin)
	defer cancel()
	return s.Do(ctx, r.cluster)
}

// remember notes what is open after a step: its proof, or the secret in a lost answer.
func (r *applying) remember(s Step, done Done, err error) {
	mayBeDone := err == nil || bus.CodeOf(err) == bus.Unavailable || bus.CodeOf(err) == bus.Internal
	r.doubtful = slices.DeleteFunc(r.doubtful, func(d Step) bool { return d.What == s.What })
	switch {
	case err == nil && done.Change.Verified, !mayBeDone:
	case s.Takes:
		r.doubtful = append(r.doubtful, s)
	case err == nil:
		r.unproven = append(r.unproven, s)
	}
	switch {
	case err == nil:
		r.Lost = slices.DeleteFunc(r.Lost, func(secret string) bool { return secret == s.Secret })
	case s.Secret != "" && mayBeDone && !slices.Contains(r.Lost, s.Secret):
		r.Lost = append(r.Lost, s.Secret)
	}
}

// prove repeats the steps that took access away without a proof, because the next plan
// does not contain them. It runs before a step gives access, which they could undo.
func (r *applying) prove(asked context.Context) {
	for _, s := range r.doubtful {
		if asked.Err() == nil {
			if done, err := r.doStep(asked, s); err == nil && done.Change.Verified {
				continue
			}
		}
		r.unproven = append(r.unproven, s)
	}
	r.doubtful = nil
}

// doubt returns an error about the steps that are not proven, or nil. It names the
// commands that prove them.
func (r *applying) doubt() error {
	var what, next []string
	for _, s := range slices.Concat(r.unproven, r.doubtful) {
		what = append(what, s.What)
		switch {
		case s.Proof == "":
		case r.Direct:
			next = append(next, strings.Replace(s.Proof, term.Program, term.Program+" --direct", 1))
		default:
			next = append(next, s.Proof)
		}
	}
	if len(what) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "not proven, and another apply may not prove it: %s", strings.Join(what, "; ")).
		WithHint("%s", bus.Typed(cmp.Or(strings.Join(next, "; "), "unibusctl cluster status")))
}

// stopped prints the result of a run that has performed some steps before the error. It
// contains secrets that cannot be shown again.
func (r *applying) stopped(err error) error {
	if len(r.Lost) > 0 {
		r.Say("WARNING: %s may exist, but nobody has its secret: see unibusctl invite withdraw, unibusctl hook renew", strings.Join(r.Lost, ", "))
	}
	if doubt := r.doubt(); doubt != nil {
		r.Warn(doubt)
	}
	if len(r.out.Steps) == 0 {
		return err
	}
	r.Say("%d changes were made; repeat the command to continue", len(r.out.Steps))
	r.out.Applied = true
	return errors.Join(err, r.printJSON())
}

// end prints the result of a run that has performed all steps.
func (r *applying) end(ctx context.Context) error {
	r.out.Applied = true
	if err := r.printJSON(); err != nil {
		return err
	}
	doubt := r.doubt()
	if len(r.out.Steps) == 0 && doubt == nil {
		return r.printNothing()
	}
	r.Note(r.After(ctx))
	if doubt != nil {
		return &term.Outcome{Err: doubt}
	}
	return nil
}

// ReadState reads the state of a cluster, to compare a file with it. It reads the members
// of the given rooms only, or of all rooms if rooms is nil. direct means that an operator
// reads it, who is no user.
func ReadState(ctx context.Context, b Cluster, now time.Time, direct bool, rooms []bus.RoomID) (s State, err error) {
	s.Now = now
	if !direct {
		me, err := b.Me(ctx)
		if err != nil {
			return s, err
		}
		s.Me = me.Handle
	}
	if s.Users, err = b.AllUsers(ctx, bus.UserQuery{}); err != nil {
		return s, err
	}
	s.Users = slices.DeleteFunc(s.Users, func(u bus.UserInfo) bool { return u.Hook != "" }) // hooks are managed with their room
	s.Users = withoutPendingKeys(s.Users)
	if s.Invites, err = b.Invites(ctx); err != nil {
		return s, err
	}
	if s.Hooks, err = b.Hooks(ctx, bus.HookQuery{}); err != nil {
		return s, err
	}
	s.Former, _ = b.FormerNames(ctx) // after an error the cluster alone knows them, and refuses them later
	all, err := b.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return s, err
	}
	named := map[bus.RoomID]bool{}
	for _, id := range rooms {
		named[id] = true
	}
	err = admin.Several(len(all), admin.AtOnce, func(i int) string { return string(all[i].Room) }, func(i int) (bus.RoomDetail, error) {
		detail := bus.RoomDetail{RoomInfo: all[i]}
		if detail.Status != bus.RoomActive || rooms != nil && !named[detail.Room] {
			return detail, nil
		}
		members, err := b.Members(ctx, detail.Room, true)
		detail.Members = slices.DeleteFunc(append([]bus.MemberInfo{}, members...), func(m bus.MemberInfo) bool {
			return m.Hook != "" || m.Status != bus.Present && m.Status != bus.Invited
		})
		return detail, err
	}, func(_ int, r bus.RoomDetail) error {
		s.Rooms = append(s.Rooms, r)
		return nil
	})
	return s, err
}

// withoutPendingKeys drops the new key of an interrupted rotation. It is suspended and has the handle of the old key,
// which still counts.
func withoutPendingKeys(users []bus.UserInfo) []bus.UserInfo {
	current := map[bus.Handle]bus.UserInfo{}
	for _, u := range users {
		other, seen := current[u.Handle]
		if u.Status != bus.Revoked && (!seen || other.Status != bus.Active && (u.Status == bus.Active || u.CreatedAt.Before(other.CreatedAt))) {
			current[u.Handle] = u
		}
	}
	return slices.DeleteFunc(users, func(u bus.UserInfo) bool { return u.Status != bus.Revoked && u.SignPub != current[u.Handle].SignPub })
}

// readLimits adds to a state what only large files need to know.
func (s *State) readLimits(ctx context.Context, b Cluster, f File) error {
	in, others, durable := map[bus.Handle]int{}, 0, false
	read := map[bus.RoomID]bool{} // false: a room whose members are not in s
	stores := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		stores[r.Room] = r.Durable
		if read[r.Room] = r.Members != nil; r.Status == bus.RoomActive && r.Members == nil {
			others++
		}
	}
	for id, r := range f.Rooms {
		durable = durable || r.Durable && (!stores[id] || r.Retention != nil)
		for h := range r.Members {
			in[h]++
		}
	}
	s.Elsewhere = map[bus.Handle]int{}
	for _, u := range s.Users {
		if in[u.Handle] == 0 || in[u.Handle]+others <= bus.MaxRoomsPerUser || u.Status == bus.Revoked {
			continue
		}
		detail, err := b.User(ctx, u.NKey)
		if err != nil {
			return err
		}
		for _, r := range detail.Rooms {
			if !read[r.Room] {
				s.Elsewhere[u.Handle]++
			}
		}
	}
	over, ok := b.(interface {
		Cluster(ctx context.Context) (bus.Cluster, error)
	})
	if !durable || !ok {
		return nil
	}
	now, err := over.Cluster(ctx)
	s.Space = spaceLeft(now)
	return err
}

// spaceLeft returns how many bytes new durable rooms may reserve on each node, or 0 if that is
// not known. Besides the storage of each node, all rooms and files share a limit. An admin may
// use what members have to leave.
func spaceLeft(now bus.Cluster) (least int64) {
	limit := func(most, used int64) {
		if left := max(most-used, 1); most > 0 && (least == 0 || left < least) {
			least = left
		}
	}
	for _, n := range now.Nodes {
		limit(int64(n.Space.Limit), int64(n.Space.Reserved)) //nolint:gosec // sizes of disks
	}
	for _, l := range now.Limits {
		if l.Name == bus.LimitRooms {
			limit(int64(float64(l.Limit)/bus.MemberPart), l.Used)
		}
	}
	return least
}

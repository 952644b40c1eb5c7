package change

import (
	"cmp"
	"context"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file previews a list of changes. It has no rules of its own: it calls the methods that make the real changes,
// on a Store whose records are a copy (scratch.go), and compares each user's access before and after (plan_effects.go).

// PreviewPlan returns what the changes of plan would do if the Store's caller made them now. It writes nothing.
func (s *Store) PreviewPlan(ctx context.Context, plan bus.PlanRequest) (bus.PlanPreview, error) {
	return PreviewPlanOn(ctx, s.State(), s.caller.Key, func() ([]bus.InviteInfo, error) { return s.core.listInvites(ctx) }, plan)
}

// PreviewPlanOn returns what the changes of plan would do to state. caller is the zero key for an operator. listInvites
// returns the single-use invites, which aren't part of state, and is called at most once.
//
// It doesn't check what depends on the servers or on other buckets: whether an application account is declared, how
// full a bucket is, and whether a username is reserved by an invite or a rename.
func PreviewPlanOn(
	ctx context.Context, state access.State, caller bus.UserKey, listInvites func() ([]bus.InviteInfo, error), plan bus.PlanRequest,
) (bus.PlanPreview, error) {
	if err := plan.Validate(); err != nil {
		return bus.PlanPreview{}, err
	}

	run := &planRun{
		operator: newScratchStore(state), caller: caller, isReported: map[bus.UserKey]bool{},
		effects: effectFinder{
			seen:        sync.OnceValue(func() *access.SeenIndex { return access.NewSeenIndex(state) }),
			listInvites: sync.OnceValues(listInvites),
		},
	}
	for _, k := range plan.Users {
		if !run.isReported[k] {
			run.isReported[k] = true
			run.reported = append(run.reported, k)
		}
	}

	preview := bus.PlanPreview{Changes: []bus.ChangePreview{}, Users: []bus.UserOutcome{}}
	for _, change := range plan.Changes {
		result, err := run.preview(ctx, change)
		if err != nil {
			return bus.PlanPreview{}, err
		}
		preview.Changes = append(preview.Changes, result)
	}

	final := run.operator.State()
	for _, k := range run.reported {
		if _, _, exists := final.User(k); exists {
			preview.Users = append(preview.Users, outcomeOf(state, final, k))
		}
	}
	return preview, nil
}

// planRun is one preview of a plan.
type planRun struct {
	operator   *Store // changes the copy of the records
	caller     bus.UserKey
	reported   []bus.UserKey // bus.PlanRequest.Users, without duplicates
	isReported map[bus.UserKey]bool
	effects    effectFinder
}

// preview makes one change on the copy of the records, and describes its effects. A change that breaks a rule is
// described as such. An error means that the preview itself has failed.
func (r *planRun) preview(ctx context.Context, change bus.PlannedChange) (result bus.ChangePreview, err error) {
	before := r.operator.State()

	changeErr := r.make(ctx, r.callerStore(), change)
	if bus.CodeOf(changeErr) == bus.Forbidden {
		result.Forbidden = changeErr.Error()
		changeErr = r.make(ctx, r.operator, change)
	}
	if ctx.Err() != nil {
		return result, bus.E(bus.Unavailable, "the preview didn't finish in time: %w", ctx.Err())
	}
	if changeErr != nil {
		if code := bus.CodeOf(changeErr); code == bus.Unavailable || code == bus.Internal {
			return result, changeErr
		}
		result.Rejected = changeErr.Error()
	}

	after := r.operator.State()
	for _, k := range r.reportedUsersOf(after, change) {
		effect, err := r.effects.find(before, after, k)
		if err != nil {
			return result, err
		}
		result.Effects = append(result.Effects, effect)
	}
	return result, nil
}

// callerStore returns the Store with which to try the next change. It acts as the caller while they are an active admin,
// so that the limits on what they may grant apply. Anybody else is shown what would happen if an operator made the change.
func (r *planRun) callerStore() *Store {
	state := r.operator.State()
	if u, _, _ := state.User(r.caller); u.Role != bus.Admin || !u.ActiveAt(state.Now) {
		return r.operator
	}
	return r.operator.As(Caller{Name: r.caller.NKey(), Key: r.caller})
}

// reportedUsersOf returns the existing users to whom change applies, and on whom the preview reports.
func (r *planRun) reportedUsersOf(state access.State, change bus.PlannedChange) (keys []bus.UserKey) {
	if change.Action == bus.PlanSetSSO {
		for _, u := range ssoUsersAmong(state, r.reported) {
			if u.Status != bus.Revoked { // they have no access to gain or lose
				keys = append(keys, u.Key)
			}
		}
		return keys
	}

	if _, _, exists := state.User(change.User); exists && r.isReported[change.User] {
		return []bus.UserKey{change.User}
	}
	return nil
}

// make calls the method of store that makes change.
func (r *planRun) make(ctx context.Context, store *Store, change bus.PlannedChange) (err error) {
	switch change.Action {
	case bus.PlanAddUser:
		// Another run of the same plan may have added the user since this one was made.
		if u, _, _ := store.State().User(change.User); u.Handle != change.Handle {
			_, err = store.AddUser(ctx, change.User, change.Handle, change.Role)
		}
	case bus.PlanPatchUser:
		_, err = store.PatchUser(ctx, change.User, *change.Patch)
	case bus.PlanSuspendUser:
		_, err = store.SuspendUser(ctx, change.User)
	case bus.PlanResumeUser:
		_, err = store.ResumeUser(ctx, change.User)
	case bus.PlanRevokeUser:
		_, err = store.RevokePerson(ctx, change.User.Hex())
	case bus.PlanCreateRoom:
		err = r.createRoom(ctx, store, change)
	case bus.PlanAdmitMember:
		_, err = store.AdmitMember(ctx, change.Room, change.User, *change.Member)
	case bus.PlanRemoveMember:
		_, err = store.RemoveMember(ctx, change.Room, change.User)
	case bus.PlanGrantAccount:
		err = grantInTurn(ctx, store, change)
	case bus.PlanRevokeAccount:
		_, err = store.RevokeAccount(ctx, change.Account, change.User)
	case bus.PlanSetSSO:
		err = r.setSSO(ctx, store, *change.SSO)
	}
	return err
}

// createRoom creates a room. If the preview doesn't report on its owner, it writes only the room's record, because the
// change that adds the owner may be in another request.
func (r *planRun) createRoom(ctx context.Context, store *Store, change bus.PlannedChange) error {
	// Another run of the same plan may have created the room since this one was made.
	if room, _, _ := store.State().Room(change.Room); room.Status == bus.RoomActive && room.Creator == change.User {
		return nil
	}

	options := bus.RoomOptions{Encrypted: change.Encrypted}
	if r.isReported[change.User] {
		_, err := store.CreateRoom(ctx, change.Room, change.User, options)
		return err
	}
	if existing, _, exists := store.State().Room(change.Room); exists {
		return roomExistsError(existing)
	}

	a := store.newAttempt()
	defer a.End()
	_, err := a.writeNewRoom(ctx, a.newRoom(change.Room, change.User, options))
	return err
}

// grantInTurn makes the grant requests of change, and stops at the first that fails.
func grantInTurn(ctx context.Context, store *Store, change bus.PlannedChange) error {
	for _, request := range change.Grants {
		if _, err := store.GrantAccount(ctx, change.Account, change.User, WithGrantDefaults(store.State(), change.Account, change.User.Hex(), request)); err != nil {
			return err
		}
	}
	return nil
}

// setSSO stores new single sign-on settings. It applies them only to the users on whom the preview reports, and to the
// caller, so that its cost doesn't grow with the number of other users.
func (r *planRun) setSSO(ctx context.Context, store *Store, settings bus.SSOSettings) error {
	if _, err := writeSSO(ctx, store, settings); err != nil {
		return err
	}

	writer := newSSOWriter(store)
	var firstErr error
	for _, u := range ssoUsersAmong(store.State(), append([]bus.UserKey{r.caller}, r.reported...)) {
		firstErr = cmp.Or(firstErr, writer.reconcileUser(ctx, u))
	}
	return firstErr
}

func ssoUsersAmong(state access.State, keys []bus.UserKey) (users []record.User) {
	for _, k := range keys {
		if u, _, exists := state.User(k); exists && followsSSOSettings(u) {
			users = append(users, u)
		}
	}
	return users
}

// WithGrantDefaults returns request with the settings that it omits, such as a preset's inbox, taken from the user's
// present or earlier grant for account, or else from the defaults. user is a username or a key.
func WithGrantDefaults(state access.State, account bus.AppAccount, user string, request bus.GrantChange) bus.GrantChange {
	if request.Rights == nil || !request.Rights.NeedsDefaults() {
		return request
	}
	u, _, _ := state.Find(user)
	return request.WithDefaults(account, access.GrantInfos(u, state.Now, access.CurrentAndEndedGrants)...)
}

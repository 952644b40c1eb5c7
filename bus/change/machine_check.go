package change

import (
	"cmp"
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// CheckMachineSetup returns the error with which a Store would refuse one of the changes of setup, if the admin c made them in
// state. It writes nothing: it makes the Store's own decisions on a copy of the records that they read. It also refuses a
// setup that would bring back a grant or a membership that has ended.
func CheckMachineSetup(state access.State, c Caller, setup bus.MachineSetup) error {
	u, err := decideMachine(state, c, setup)
	if err != nil {
		return err
	}
	if err := checkRevivesNothing(state, u, setup); err != nil {
		return err
	}
	d := newDraft(state, c, u)
	for _, r := range setup.Rooms {
		if err := d.admit(grantCommand{MemberGrant: r.Grant(), caller: c, room: r.Room, user: u.Key}); err != nil {
			return err
		}
	}
	grant := bus.GrantChange{Rights: setup.Rights, Amend: setup.Amend}
	if err := grant.Validate(state.Now); err != nil {
		return err
	}
	for _, account := range setup.Accounts {
		if u, err = grantAccount(d.state(), c.Name, u, account, grant); err != nil {
			return err
		}
		d.put(u.Key.Hex(), u)
	}
	return nil
}

// checkRevivesNothing refuses a setup that names a grant or a membership of u that has ended. A script that replaces a credential
// repeats the flags with which it was created, so not even named rights show that anybody wants to undo a revoke.
func checkRevivesNothing(state access.State, u bus.User, setup bus.MachineSetup) error {
	for _, account := range setup.Accounts {
		_, hadGrant := u.OwnGrant(account, state.Now)
		if _, hasGrant := u.GrantFor(account, state.Now); hadGrant && !hasGrant {
			return bus.E(bus.Conflict, "the grant of %s for account %s has ended, and a new credential won't restore that access",
				u.Handle, account).
				WithHint("leave out that account, or grant access again first: unibusctl account grant %s %s", account, u.Handle)
		}
	}
	for _, r := range setup.Rooms {
		if last, _ := transition.Last(state, r.Room, u.Key); last.Status != bus.Present && last.RemovedAt != nil {
			return bus.E(bus.Conflict, "the membership of %s in room %s has ended, and a new credential won't restore it",
				u.Handle, r.Room).
				WithHint("leave out that room, or add the user again first: unibusctl room add %s %s %s",
					r.Room, u.Handle, roleFlags(r.Role, r.ExpiresAt))
		}
	}
	return nil
}

// decideMachine returns the machine's record with its role and expiry. A machine that exists keeps its key here, and so the
// memberships that a rotation would copy.
func decideMachine(state access.State, c Caller, setup bus.MachineSetup) (bus.User, error) {
	registered := bus.User{
		V: bus.UserVersion, Key: bus.RandomPublicKey(), Handle: setup.Handle, Role: bus.Member, Status: bus.Active,
		CreatedAt: state.Now, CreatedBy: c.Name, ExpiresAt: newUserExpiry(state, c, bus.Member, nil),
	}
	if setup.Replace {
		old, _, err := state.Find(string(setup.Handle))
		if err != nil {
			return old, err
		}
		registered = successorRecord(old, old.Key, c.Name, state.Now)
		registered.Status = registered.Becomes
		registered.Becomes = ""
		registered.Rotates = nil
	}
	patch := bus.UserPatch{Machine: new(true), Expires: setup.Expires, ExpiresAt: setup.ExpiresAt}
	if setup.Role != "" {
		patch.Role = &setup.Role
	}
	u := applyUserPatch(registered, patch, state)
	return u, cmp.Or(
		patch.Validate(state.Now),
		requireLevel(state, stream.Level8, "machines need"),
		mayChangeUser(state, c, bus.User{}, registered),
		checkRoleTakesEffect(state, registered, patch),
		checkLastAdmin(state, registered, u),
		mayChangeUser(state, c, registered, u),
	)
}

// draft has the records of one user and of an admin, with changes that are never stored. It is no clone of the view's table,
// because only that table's writer may clone it.
type draft struct {
	stored   access.State
	table    *access.Table
	revision uint64
}

func newDraft(state access.State, c Caller, u bus.User) *draft {
	d := &draft{stored: state, table: access.NewTable(access.Keep{})}
	if admin, _, isUser := state.User(c.Key); isUser {
		d.put(admin.Key.Hex(), admin)
	}
	if sso, _ := access.SSO(state); sso.Issuer != "" { // the admin's role may come from a group
		d.put(access.SSOKey, sso)
	}
	d.put(u.Key.Hex(), u)
	for _, m := range state.MembershipsOf(u.Key) {
		d.copyRoom(m.Room)
		d.put(access.MemberKey(m.Room, u.Key), m.Membership)
	}
	return d
}

func (d *draft) state() access.State { return d.table.At(d.stored.Now, d.stored.Level) }

func (d *draft) put(key string, record any) {
	value, _ := json.Marshal(record) // without a value the record is unreadable, which denies
	d.revision++
	d.table.Put(stream.Record{Key: key, Revision: d.revision, At: d.stored.Now, Value: value})
}

func (d *draft) copyRoom(id bus.RoomID) {
	if room, _, exists := d.stored.Room(id); exists {
		d.put(access.RoomKey(id), room)
	}
}

// admit decides like Store.AdmitMember.
func (d *draft) admit(g grantCommand) error {
	d.copyRoom(g.room)
	state := d.state()
	if err := cmp.Or(g.Validate(state.Now), requireActiveRoom(state, g.room), requireActiveUser(state, g.user)); err != nil {
		return err
	}
	next, _, err := decideGrant(state, g)
	if err != nil {
		return err
	}
	if err := checkPatternLimit(state, next); err != nil {
		return err
	}
	d.put(access.MemberKey(g.room, g.user), next)
	return nil
}

package change

import (
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// CheckMachineSetup is a dry run of the changes that set up a machine user. caller is the admin who would make them,
// starting from state. It returns the error with which a Store would reject one of them. It also rejects a setup that
// would bring back a grant or a membership that has ended.
//
// It writes nothing: it runs the Store's own checks on a copy of the records that they read.
func CheckMachineSetup(state access.State, caller Caller, setup bus.MachineSetup) error {
	user, err := planMachineUser(state, caller, setup)
	if err != nil {
		return err
	}
	if err := checkRestoresNoEndedAccess(state, user, setup); err != nil {
		return err
	}

	dryRun := newDraft(state, caller, user)
	for _, room := range setup.Rooms {
		if err := dryRun.admit(grantCommand{
			MemberGrant: room.Grant(), caller: caller,
			room: room.Room, user: user.Key,
		}); err != nil {
			return err
		}
	}

	requested := bus.GrantChange{Rights: setup.Rights, Amend: setup.Amend}
	if err := requested.Validate(state.Now); err != nil {
		return err
	}
	for _, account := range setup.Accounts {
		grant := requested.WithDefaults(account, access.GrantInfos(user, state.Now, access.CurrentAndEndedGrants)...)

		// The hint of grantAccount's error would be a command for a user who doesn't exist yet.
		if !setup.Replace {
			if _, err := PreviewFirstGrant(account, user.Handle, grant, state.Now); err != nil {
				return err
			}
		}
		if user, err = grantAccount(dryRun.state(), caller.Name, user, account, grant); err != nil {
			return err
		}
		dryRun.put(user.Key.Hex(), user)
	}
	return nil
}

// checkRestoresNoEndedAccess rejects a machine user's setup if it includes an account or a room to which the user's
// access has ended. A script that replaces a credential repeats the flags with which it was created, so even explicit
// permissions don't show that anybody wants to undo a revocation.
func checkRestoresNoEndedAccess(state access.State, user record.User, setup bus.MachineSetup) error {
	for _, account := range setup.Accounts {
		// The user has a grant of their own on record, but no access: the grant has ended.
		_, hadGrant := user.OwnGrant(account, state.Now)
		if _, hasGrant := user.GrantFor(account, state.Now); hadGrant && !hasGrant {
			return bus.E(bus.Conflict, "the grant of %s for account %s has ended, and a new credential won't restore that access",
				user.Handle, account).
				WithHint("leave out that account, or grant access again first: unibusctl account grant %s %s %s",
					account, user.Handle, suggestedGrantFlags(state, user, account))
		}
	}

	for _, r := range setup.Rooms {
		if last, _ := transition.Last(state, r.Room, user.Key); last.Status != bus.Present && last.RemovedAt != nil {
			return bus.E(bus.Conflict, "the membership of %s in room %s has ended, and a new credential won't restore it",
				user.Handle, r.Room).
				WithHint("leave out that room, or add the user again first: unibusctl room add %s %s %s",
					r.Room, user.Handle, append(roleFlags(r.Role, r.ExpiresAt), topicFlags(r.Topics)...))
		}
	}
	return nil
}

// planMachineUser is a dry run of setting up a machine user. The real setup has two steps: register a key, and then
// patch the user with the machine flag, role and expiry. It returns the record after both steps, and the error that
// either would produce. It writes nothing.
func planMachineUser(state access.State, caller Caller, setup bus.MachineSetup) (record.User, error) {
	// Step 1, for a new user. A random key stands in for the real one.
	afterRegistration := record.User{
		V: record.UserVersion, Key: record.RandomPublicKey(), Handle: setup.Handle, Role: bus.Member, Status: bus.Active,
		CreatedAt: state.Now, CreatedBy: caller.Name, ExpiresAt: newUserExpiry(state, caller, bus.Member, nil),
	}

	// Step 1 with Replace is a key rotation of an existing user instead.
	if setup.Replace {
		old, _, err := state.Find(string(setup.Handle))
		if err != nil {
			return old, err
		}

		// Build the record that the new key would get. Let the old key stand in for the new one, so that later checks
		// find the user's memberships, which a real rotation would copy.
		afterRegistration = successorRecord(old, old.Key, caller.Name, state.Now)

		// That record describes a rotation in progress: it is suspended, with its final status in Becomes and the old
		// key in Rotates. Skip ahead to the finished state.
		afterRegistration.Status = afterRegistration.Becomes
		afterRegistration.Becomes = ""
		afterRegistration.Rotates = nil
	}

	// Step 2.
	patch := bus.UserPatch{Machine: new(true), Expires: setup.Expires, ExpiresAt: setup.ExpiresAt}
	if setup.Role != "" {
		patch.Role = &setup.Role
	}
	afterPatch := applyUserPatch(afterRegistration, patch, state)

	if err := patch.Validate(state.Now); err != nil {
		return afterPatch, err
	}
	if err := mayChangeUser(state, caller, record.User{}, afterRegistration); err != nil { // step 1: from no user to the registered one
		return afterPatch, err
	}
	if err := checkRoleNotOverriddenByGroup(state, afterRegistration, patch); err != nil {
		return afterPatch, err
	}
	if err := checkLastAdmin(state, afterRegistration, afterPatch); err != nil {
		return afterPatch, err
	}
	return afterPatch, mayChangeUser(state, caller, afterRegistration, afterPatch) // step 2
}

// draft is a scratch copy of the records of one user and of an admin, on which changes can be tried without storing
// them. It isn't a clone of the View's table, because only that table's writer may clone it.
type draft struct {
	stored   access.State  // the real records
	table    *access.Table // the copies, with the changes so far
	revision uint64
}

// newDraft returns a scratch state with the records needed to try out changes that the admin caller makes to user.
// These are the records of both, the single sign-on settings, and the memberships and rooms of user.
func newDraft(state access.State, caller Caller, user record.User) *draft {
	d := &draft{stored: state, table: access.NewTable(access.Keep{})}
	if admin, _, isUser := state.User(caller.Key); isUser {
		d.put(admin.Key.Hex(), admin)
	}
	if sso, _ := access.SSO(state); sso.Issuer != "" { // the admin's role may come from a group
		d.put(access.SSOKey, sso)
	}

	d.put(user.Key.Hex(), user)
	for _, m := range state.MembershipsOf(user.Key) {
		d.copyRoom(m.Room)
		d.put(access.MemberKey(m.Room, user.Key), m.Membership)
	}
	return d
}

func (d *draft) state() access.State { return d.table.At(d.stored.Now, d.stored.Level) }

// put stores record in the draft under the next revision.
func (d *draft) put(key string, record any) {
	value, _ := json.Marshal(record) // without a value the record is unreadable, which denies access
	d.revision++
	d.table.Put(stream.Record{Key: key, Revision: d.revision, At: d.stored.Now, Value: value})
}

func (d *draft) copyRoom(id bus.RoomID) {
	if room, _, exists := d.stored.Room(id); exists {
		d.put(access.RoomKey(id), room)
	}
}

// admit makes the checks of Store.AdmitMember for grant, and stores the resulting membership in the draft only.
func (d *draft) admit(grant grantCommand) error {
	d.copyRoom(grant.room)
	membership, err := planMembership(d.state(), grant)
	if err != nil {
		return err
	}

	d.put(access.MemberKey(grant.room, grant.user), membership)
	return nil
}

package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/wording"
)

// planEndAccess adds a step that removes all of a user's access by calling do. verb names the step, such as "suspend",
// and action is the same change in a preview. If it affects the user who applies the file, the step runs late.
func (p *planner) planEndAccess(
	username bus.Handle, verb string, action bus.PlanAction, do func(a admin.Admin, ctx context.Context, user string) (bus.Change, error),
) {
	p.lacksAccess[username] = true
	p.addStep(p.demotionPhaseFor(username), username, verb+" "+string(username), bus.Command("unibusctl user %s %s", verb, username),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return do(a, ctx, string(username)) })
	p.recordChange(subjectLogin, bus.PlannedChange{Action: action, User: p.users[username].SignPub})
}

func (p *planner) planSuspend(username bus.Handle) {
	p.planEndAccess(username, "suspend", bus.PlanSuspendUser, admin.Admin.SuspendUser)
}

// addPatchStep adds a step that changes the settings of user. It names the user by key, because the services find a key
// faster than a username, and a key stays with its user.
func (p *planner) addPatchStep(stepPhase phase, user bus.UserInfo, description, confirmCommand string, patch bus.UserPatch) {
	key := user.SignPub
	p.addStep(stepPhase, user.Handle, description, confirmCommand, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchUser(ctx, key.NKey(), patch)
	})
	p.recordChange(subjectLogin, bus.PlannedChange{Action: bus.PlanPatchUser, User: key, Patch: &patch})
}

// verifyUserIdentity reports whether the access file may give permissions to the user who currently has this username.
// If not, it records a problem, once for each user.
//
// The risk is that the file means Alice, but a stranger has joined first and picked the name "alice". So for a user who
// chose their own name, the file must also list their key.
func (p *planner) verifyUserIdentity(username bus.Handle) bool {
	want, isInFile := p.file.Users[username]
	existing, exists := p.existingUsers[username]

	// A user can choose their name at a first single sign-on, or with an invite that names nobody.
	choseNameAtSignIn := existing.Kind().UsesSSO() && !p.wasInvited[username]
	isSelfChosenName := p.choseNameWithOpenInvite[username] || choseNameAtSignIn

	// Such a user needs a key if the file has an entry for them. A host that joined with a reusable invite
	// (existing.Invite) needs one even if only a room lists it, because anybody with the invite's token could get that
	// username.
	needsKey := existing.Invite != "" || (isInFile && isSelfChosenName)

	// It is enough that the file has a key. Whether that key matches is checked when the user's entry is planned.
	if !exists || !needsKey || want.Key != "" {
		return true
	}

	if !p.ownershipReported[username] {
		p.ownershipReported[username] = true
		remedy := "add their key to the entry"
		if !isInFile {
			remedy = fmt.Sprintf("write %s: {key: KEY, machine: true} under users", username)
		}
		reason := "chose this username themselves when joining"
		if choseNameAtSignIn {
			reason = "uses single sign-on, where anybody can choose an unused username"
		}
		p.addProblem("%s %s, and the file has no key to verify the user: %s (%s)",
			username, reason, remedy, bus.Command("unibusctl user show %s", username))
	}
	return false
}

// planUser plans the steps that make a user match their entry in the access file: creating or revoking the user, and
// changing their role, quota, expiry and status. Invites are planned separately.
//
// A mistake in the entry is recorded as a problem, which blocks the whole plan. planUser goes on after most of them, so
// that one run reports as many as possible. It returns early only if the rest would make no sense.
func (p *planner) planUser(username bus.Handle, want accessfile.User) {
	if _, err := bus.ParseHandle(string(username)); err != nil {
		p.addProblem("%v", err)
		return
	}

	// Fill in the default role. ownRole is the role in the user's own record, ignoring one that a single sign-on group
	// gives.
	current, exists := p.users[username]
	want.Role = p.wantedRole(username, want, ownRole(current))
	expiry, ok := p.checkUserEntry(username, want)
	if !ok {
		return
	}
	if !exists {
		p.noteUnknownUser(username, want)
	}

	// Nothing else matters for a user who is to be revoked.
	if want.Status == bus.Revoked {
		if exists && current.Status != bus.Revoked {
			p.planEndAccess(username, "revoke", bus.PlanRevokeUser, func(a admin.Admin, ctx context.Context, user string) (bus.Change, error) {
				return a.RevokeUser(ctx, user, false /* onlyThisKey */)
			})
		}
		return
	}

	var key bus.UserKey
	if want.Key != "" {
		var err error
		if key, err = bus.ParseUserKey(want.Key); err != nil {
			p.addProblem("%s: %v", username, err)
			return
		}
	}

	if exists && !p.checkSamePerson(current, key, want) {
		return
	}
	if !exists {
		if !p.planNewUser(username, key, want, expiry) {
			return // invalid, or the user has yet to join with an invite
		}
		current = p.users[username]
	}

	if !p.planRole(current, want) {
		return
	}
	p.planQuota(current, want)
	p.planMachine(current, want)
	p.planDisabledKey(current, want)
	if want.Expires != "" && !p.planExpiry(username, current, want, expiry) { // false means that the status is settled too, or can't be planned
		return
	}
	p.planStatus(current, want)
}

// checkUserEntry records a problem for each invalid value in a user's entry, and returns the entry's expiry. ok is
// false if that expiry can't be parsed.
func (p *planner) checkUserEntry(username bus.Handle, want accessfile.User) (expiry *time.Time, ok bool) {
	if _, err := bus.ParseRole(string(want.Role)); err != nil {
		p.addProblem("%s: %v", username, err)
	}
	switch want.Status {
	case "", bus.Active, bus.Suspended, bus.Revoked:
	default:
		p.addProblem("%s: status must be active, suspended or revoked, not %.40q", username, want.Status)
	}

	expiry, err := accessfile.ParseExpiry(want.Expires)
	if err != nil {
		p.addProblem("%s: %v", username, err)
		return nil, false
	}

	// expires_after is a duration that counts from joining, and only an invite uses its value.
	_, exists := p.users[username]
	if _, err := accessfile.ParseExpiresAfter(want); err != nil {
		p.addProblem("%s: %v", username, err)
	} else if want.ExpiresAfter != "" && want.Key != "" && !exists {
		p.addProblem("%s: expires_after is for an invite only; for a user with a key, write expires: TIME", username)
	}

	if err := (bus.UserPatch{Budget: want.Budget}).Validate(p.Now); err != nil {
		p.addProblem("%s: %v", username, err)
	}
	return expiry, true
}

// checkSamePerson reports whether the entry want means the existing user current, and records a problem if not. key is
// the entry's key, if it has one.
func (p *planner) checkSamePerson(current bus.UserInfo, key bus.UserKey, want accessfile.User) bool {
	username := current.Handle
	hasOtherKey := want.Key != "" && key != current.SignPub
	switch {
	case current.Status == bus.Revoked:
		p.addProblem("%s is revoked permanently; to record that, write %s: {status: revoked}", username, username)
	case want.GenerateKey && !accessfile.IsGeneratedKey(current.SignPub):
		p.addProblem("%s already exists with their own key, and generate_key is only for new machine users: choose another username, or to "+
			"keep the existing user, write key: %s", username, current.SignPub.NKey())
	case hasOtherKey && p.handlesByKey[key] == username: // the file has an earlier key of this user
		p.addProblem("the key of %s has been replaced; if %s shows that this was intended, write key: %s", username,
			bus.Command("unibusctl audit list --user %s", username), current.SignPub.NKey())
	case hasOtherKey:
		p.addProblem("%s has another key in the cluster than in the file; "+
			"to change it, run: %s", username, bus.Command("unibusctl user rotate %s --sign-pub %s", username, key.NKey()))
	default:
		return true
	}
	return false
}

// planRole adds the step that changes a user's role, if it differs from their entry. It returns false if it has recorded
// a problem instead.
func (p *planner) planRole(current bus.UserInfo, want accessfile.User) bool {
	username := current.Handle
	if want.Role == ownRole(current) {
		return true
	}

	// A promotion needs the key, to be sure who gets it.
	isPromotion := !ownRole(current).Includes(want.Role)
	if isPromotion && want.Key == "" {
		p.addProblem("%s exists already, and a name makes nobody an %s without a matching public key: add their key to the entry (%s)",
			username, want.Role, bus.Command("unibusctl user show %s", username))
		return false
	}

	// A demotion runs early, with the revocations, unless it is the caller's own, which must come last.
	stepPhase := phaseUsers
	if !isPromotion {
		stepPhase = p.demotionPhaseFor(username)
	}

	p.isAdmin[username] = want.Role == bus.Admin
	confirmCommand := bus.Command("unibusctl user set %s --role %s", username, want.Role)
	p.addPatchStep(stepPhase, current, describeRoleChange(username, want.Role), confirmCommand, bus.UserPatch{Role: &want.Role})
	p.lastStep().subject = subjectRole
	p.setLastStepWidens(isPromotion)
	return true
}

// planStatus adds the step that suspends or resumes a user, if their entry asks for that.
func (p *planner) planStatus(current bus.UserInfo, want accessfile.User) {
	username := current.Handle
	switch {
	case want.Status == bus.Suspended && current.Status == bus.Active:
		p.planSuspend(username)
	case want.Status == bus.Active && current.Status == bus.Suspended:
		if !p.verifyUserIdentity(username) {
			return
		}
		p.lacksAccess[username] = false
		p.addStep(phaseUsers, username, "resume "+string(username), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.ResumeUser(ctx, current.SignPub.NKey())
		})
		p.setLastStepWidens(true)
		p.recordChange(subjectLogin, bus.PlannedChange{Action: bus.PlanResumeUser, User: current.SignPub})
	case want.Status == "" && current.Status == bus.Suspended:
		p.addNote("%s is suspended, and stays so unless the file says status: active", username)
	}
}

// noteUnknownUser adds a note if want, the file's entry for username, would revoke or suspend a user who doesn't exist.
// If the username is misspelt, the intended user keeps their access. It is only a note, because the file may be meant
// for a new cluster too.
func (p *planner) noteUnknownUser(username bus.Handle, want accessfile.User) {
	_, isInvited := p.keepsOpenInvite[username]

	// An entry with a key creates the user, so suspending it is no mistake.
	endsAccess := want.Status == bus.Revoked || (want.Status == bus.Suspended && want.Key == "")
	if isInvited || !endsAccess {
		return
	}

	// Suggest a similar name among the users that the file doesn't list.
	var candidates []string
	if len(p.notes) < maxExplainedProblems {
		for other := range p.existingUsers {
			if _, isInFile := p.file.Users[other]; !isInFile {
				candidates = append(candidates, string(other))
			}
		}
		slices.Sort(candidates)
	}
	p.addNote("nobody is %s by the entry of %s: there is no such user%s", want.Status, username, wording.DidYouMean(string(username), candidates))
}

// planQuota adds a step that sets a user's quota multiplier (budget), if it differs from the file.
func (p *planner) planQuota(current bus.UserInfo, want accessfile.User) {
	username := current.Handle

	// stated is false if a file of version 1 omits the setting, which then stays unchanged.
	budget, stated := accessfile.SettingOrDefault(p.file, want.Budget, 1)
	if !stated || budget == max(current.Budget, 1) { // a stored 0 counts as 1
		return
	}

	// A reduction runs early, with the revocations. An increase needs proof that the username belongs to the intended
	// user.
	stepPhase := phaseUsers
	if budget < current.Budget {
		stepPhase = p.revokePhaseFor(username)
	} else if !p.verifyUserIdentity(username) {
		return
	}

	confirmCommand := bus.Command("unibusctl user set %s --quota %s", username, fmt.Sprint(budget))
	p.addPatchStep(stepPhase, current, fmt.Sprintf("set the quota multiplier of %s to %d", username, budget), confirmCommand, bus.UserPatch{Budget: &budget})
}

// planMachine adds a step that marks a user as a machine or as a person, if the access file differs from the cluster in
// that.
func (p *planner) planMachine(current bus.UserInfo, want accessfile.User) {
	// In the oldest file format, leaving the setting out means "unchanged", and isStated is false. In later ones it
	// means "person".
	isMachine, isStated := accessfile.SettingOrDefault(p.file, want.Machine, false)
	if !isStated || isMachine == current.Machine {
		return
	}

	description := fmt.Sprintf("mark %s as a person", current.Handle)
	if isMachine {
		description = fmt.Sprintf("mark %s as a machine", current.Handle)
	}

	// If marking the user as a person ends any of their logins, the step counts as a revocation and runs early.
	stepPhase := phaseUsers
	if !isMachine && p.hasMachineOnlyLogins(current) {
		stepPhase = p.revokePhaseFor(current.Handle)
	}

	// The command is shown only if a revocation isn't confirmed by all nodes, for the admin to repeat it. Only the
	// change to a person can be a revocation, so it always says --machine=false.
	confirmCommand := bus.Command("unibusctl user set %s --machine=false", current.Handle)
	p.addPatchStep(stepPhase, current, description, confirmCommand, bus.UserPatch{Machine: &isMachine})
}

// hasMachineOnlyLogins reports whether machine has working login tokens or workload logins that a person can't have.
func (p *planner) hasMachineOnlyLogins(machine bus.UserInfo) bool {
	asMachine := p.currentLogins[machine.Handle]
	asMachine.User = machine
	asPerson := asMachine
	asPerson.User.Machine = false
	return countCredentials(impact.ConsequencesOf(asMachine, asPerson, p.Now).Ended) > 0
}

// planDisabledKey handles key_disabled in a user's entry in the access file. A machine user with a disabled key can no
// longer log in with that key, only with tokens. Disabling is permanent. The function adds the step that does it, or
// records why the entry is invalid.
func (p *planner) planDisabledKey(current bus.UserInfo, want accessfile.User) {
	username := current.Handle
	wantsDisabled := want.KeyDisabled != nil && *want.KeyDisabled

	// Find out whether the user will be a machine. A file of version 1 that omits the setting leaves it unchanged.
	isMachine, isStated := accessfile.SettingOrDefault(p.file, want.Machine, false)
	if !isStated {
		isMachine = current.Machine
	}

	// Every case but the last adds no step.
	switch {
	case (wantsDisabled || current.KeyDisabled) && want.Role == bus.Admin: // an admin's key is, or would be, disabled
		p.addProblem("%s can't be an admin and have a disabled key, because an admin needs a key to use the API", username)
	case current.KeyDisabled && want.KeyDisabled != nil && !wantsDisabled: // the file explicitly says "key_disabled: false"
		p.addProblem("the key of %s is disabled permanently; remove key_disabled: false, or give the user a new key: %s", username,
			bus.Command("unibusctl credential create %s --replace", username))
	case current.KeyDisabled || !wantsDisabled: // already disabled, or not asked for
	// From here on, the file asks to disable a working key.
	case !isMachine || current.Kind().UsesSSO():
		p.addProblem("%s: key_disabled is only for a user with machine: true who doesn't use single sign-on", username)
	case username == p.Caller:
		p.addProblem("%s: you can't disable the key with which you are applying this file; ask another admin to apply it", username)
	default:
		stepPhase := phaseUsers                             // a new machine's key must be disabled before the machine gets any access
		if _, exists := p.existingUsers[username]; exists { // for an existing user, this takes access away
			stepPhase = p.revokePhaseFor(username)
		}

		// The patch also marks the user as a machine, because the step that does so may be in a later phase.
		p.addPatchStep(stepPhase, current, "disable the key of "+string(username), bus.Command("unibusctl user set %s --no-key", username),
			bus.UserPatch{Machine: new(true), DisableKey: true})
	}
}

// planNewUser adds the step that creates a user with the given key, and returns true. It returns false if the user
// cannot be added, or has no key in the access file and so gets an invite instead. expiry is the parsed expiry from the
// user's entry, want.
func (p *planner) planNewUser(username bus.Handle, key bus.UserKey, want accessfile.User, expiry *time.Time) bool {
	formerNameIndex := slices.IndexFunc(p.FormerNames, func(f bus.FormerName) bool { return f.Handle == username })
	keyOwner, isKeyTaken := p.handlesByKey[key]

	// Every case but the default is a reason to add no step. An empty Caller is an operator with --direct, who may use
	// usernames with a reserved prefix.
	switch reservedNameErr := bus.CheckReservedHandle(username, p.Caller == ""); {
	case expiry != nil && !expiry.After(p.Now):
		p.lacksAccess[username] = true // the access expired before the user joined

		p.addNote("%s is not added: their access expired at %s", username, expiry.Format(time.RFC3339))
	case reservedNameErr != nil:
		p.addProblem("%v", reservedNameErr)
	case formerNameIndex >= 0: // a renamed user had this name, and is now called FormerNames[i].Now
		p.addProblem("%s is a former name of %s, and is reserved for that user; to refer to them, use "+
			"their current username", username, p.FormerNames[formerNameIndex].Now)
	case want.Key == "": // the user gets an invite, which is planned elsewhere
	case isKeyTaken:
		p.addProblem("the key given for %s already belongs to %s (%s)%s", username, keyOwner, cmp.Or(p.users[keyOwner].Status, bus.Revoked),
			p.suggestRename(keyOwner, username, key))
	default:
		description := fmt.Sprintf("add user %s as %s", username, want.Role)
		if want.GenerateKey {
			description += ", with a key that nobody holds"
		}
		p.addStep(phaseUsers, username, description, "",
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.AddUser(ctx, key, username, want.Role)
			})
		p.setLastStepWidens(true) // a new user is new access

		// Predict the new user's record. Unless the user is an admin, the cluster gives them the caller's own expiry.
		// Point that out if the file sets no other.
		added := bus.UserInfo{SignPub: key, Handle: username, Role: want.Role, Status: bus.Active}
		if want.Role != bus.Admin {
			added.ExpiresAt = p.callerExpiry()
		}
		if added.ExpiresAt != nil && want.Expires == "" {
			p.remarkEndsWithCaller()
		}
		p.recordChange(subjectLogin, bus.PlannedChange{Action: bus.PlanAddUser, User: key, Handle: username, Role: want.Role})

		// Let the rest of the plan treat the user as existing.
		p.users[username] = added
		p.handlesByKey[key] = username
		p.isAdmin[username] = want.Role == bus.Admin
		p.lacksAccess[username] = false
		return true
	}
	return false
}

// suggestRename returns a hint for the error that the key of a new user, newName, already belongs to oldName. It
// returns "" unless the file seems to have renamed that user.
func (p *planner) suggestRename(oldName, newName bus.Handle, key bus.UserKey) string {
	_, isInFile := p.file.Users[oldName]
	if u, exists := p.existingUsers[oldName]; isInFile || !exists || u.SignPub != key {
		return ""
	}
	return "; apply can't rename users. To rename this one, first run: " + bus.Command("unibusctl user set %s --handle %s", oldName, newName)
}

// planExpiry adds a step that sets a user's expiry to the one in the access file, if it differs. A nil expiry means
// never. want is the user's entry, and current their record in the cluster.
//
// The result tells the caller whether to go on and plan the user's status. It is false if this function has suspended
// the user, or recorded a problem.
func (p *planner) planExpiry(username bus.Handle, current bus.UserInfo, want accessfile.User, expiry *time.Time) bool {
	// The cluster can't store an expiry that has already passed, so that needs special handling. FixedExpiry is the
	// user's stored expiry, ignoring the one that each single sign-on extends.
	if expiry != nil && !expiry.After(p.Now) {
		switch {
		case accessfile.IsExpiredAt(current.FixedExpiry(), p.Now), // already expired in the cluster
			current.Status != bus.Active && want.Status != bus.Active: // suspended, and stays so
			return true // the user has no access, as the file wants
		case want.Status == bus.Active:
			p.addProblem("%s: status: active contradicts expires, which ended their access at %s", username, expiry.Format(time.RFC3339))
		default: // end the access by suspending the user instead
			p.planSuspend(username)
			p.addNote("the access of %s ended at %s, by the file", username, expiry.Format(time.RFC3339))
		}
		return false
	}

	isEarlier := accessfile.ExpiresBefore(expiry, current.FixedExpiry())
	isLater := accessfile.ExpiresBefore(current.FixedExpiry(), expiry)
	if !isEarlier && !isLater {
		return true
	}

	stepPhase := phaseUsers
	confirmCommand := "" // what to run again if some nodes don't confirm a revocation
	expiryText := "never"
	if expiry != nil {
		expiryText = expiry.Format(time.RFC3339)
		p.noteIfExpiryLacksTime(want.Expires) // a bare date doesn't include that day, so the plan points that out
	}

	// An earlier expiry takes access away, so it runs early, with the revocations. A later one gives access, so first
	// make sure that the username belongs to the person whom the file means.
	if _, exists := p.existingUsers[username]; exists && isEarlier {
		stepPhase = p.revokePhaseFor(username)
		confirmCommand = bus.Command("unibusctl user set %s --expires %s", username, expiryText)
	} else if !p.verifyUserIdentity(username) {
		return false
	}

	// Record the outcome for the rest of the plan.
	updated := p.withExpiry(current, expiry)
	p.lacksAccess[username] = !p.hasAccess(updated) // a later expiry can restore an expired user's access
	p.hasExpiry[username] = updated.ExpiresAt != nil

	description := fmt.Sprintf("set the expiry of %s to %s", username, expiryText)
	if expiry == nil {
		description = fmt.Sprintf("remove the expiry of %s", username)
	}
	p.addPatchStep(stepPhase, current, description, confirmCommand, bus.UserPatch{Expires: true, ExpiresAt: expiry})
	p.setLastStepWidens(isLater) // a later expiry is more access
	return true
}

// withExpiry returns u as it will be after an admin sets its expiry (nil means never). For a single sign-on user,
// access may still end earlier, when their sign-in runs out.
func (p *planner) withExpiry(u bus.UserInfo, expiry *time.Time) bus.UserInfo {
	// Account is the user's single sign-on identity, and is nil for other users.
	if u.Account == nil {
		u.ExpiresAt = expiry
		return u
	}

	identity := *u.Account
	identity.Until = expiry
	u.Account = &identity
	if identity.BelongsTo(p.SSO) { // the identity is from the cluster's current provider
		u.ExpiresAt = new(identity.Expiry(p.SSO))
	} else if accessfile.ExpiresBefore(expiry, u.ExpiresAt) {
		u.ExpiresAt = expiry // from another provider, so the access can only get shorter
	}
	return u
}

// noteIfExpiryLacksTime records an expiry that is a date without a time, because people may expect that day to be included.
func (p *planner) noteIfExpiryLacksTime(s string) {
	if !strings.Contains(s, ":") && p.firstDateOnlyExpiry == "" {
		p.firstDateOnlyExpiry = s
	}
}

// wantedRole is like File.RoleOf, and also adds a note if a user stays an auditor although the file doesn't say so.
func (p *planner) wantedRole(username bus.Handle, entry accessfile.User, have bus.Role) bus.Role {
	role := p.file.RoleOf(entry, have)
	if role == bus.Auditor && entry.Role == "" {
		p.addNote("%s is an auditor, and stays so unless the file says role: member, or version: %d", username, accessfile.Version3)
	}
	return role
}

// ownRole returns the role in the user's own record, ignoring a role that a single sign-on group gives them.
func ownRole(u bus.UserInfo) bus.Role {
	if u.RoleGroup != "" {
		return bus.Member
	}
	return u.Role
}

// describeRoleChange returns the description of the step that gives a user a role.
func describeRoleChange(username bus.Handle, role bus.Role) string {
	switch role {
	case bus.Auditor:
		return fmt.Sprintf("make %s an auditor", username)
	case bus.Admin:
		return fmt.Sprintf("make %s an admin", username)
	default:
		return fmt.Sprintf("make %s a %s", username, role)
	}
}

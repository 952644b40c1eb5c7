package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
)

// planEndAccess adds a step that removes all of a user's access by calling do. verb names the action, such as "suspend".
func (p *planner) planEndAccess(
	h bus.Handle, verb string, status bus.Status, do func(a admin.Admin, ctx context.Context, user string) (bus.Change, error),
) {
	p.noAccess[h] = true
	p.addStep(p.resignPhaseFor(h), h, verb+" "+string(h), bus.Command("unibusctl user %s %s", verb, h),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return do(a, ctx, string(h)) })
	p.predictFor(h, subjectLogin, func(u *holdings) { u.User.Status = status })
}

func (p *planner) planSuspend(h bus.Handle) {
	p.planEndAccess(h, "suspend", bus.Suspended, admin.Admin.SuspendUser)
}

// checkHandleOwner reports whether the file may grant rights to the user who currently has handle h. If the file gives no key for h, the user must
// have got the handle from an invite made for it. Otherwise anyone could join first under the name of an expected user, with an open invite or by
// signing in. A host needs its key even if only a room names it, because anybody with the token of its reusable invite could get that handle.
func (p *planner) checkHandleOwner(h bus.Handle) bool {
	want, named := p.file.Users[h]
	have, exists := p.existingUsers[h]
	choseAtSignIn := have.Kind().UsesSSO() && !p.wasInvited[h]
	choseHandle := p.choseOwnHandle[h] || choseAtSignIn
	needsKey := have.Invite != "" || (named && choseHandle)
	if !exists || !needsKey || want.Key != "" {
		return true
	}
	if !p.ownershipReported[h] {
		p.ownershipReported[h] = true
		remedy := "add their key to the entry"
		if !named {
			remedy = fmt.Sprintf("write %s: {key: KEY, machine: true} under users", h)
		}
		how := "chose this username themselves when joining"
		if choseAtSignIn {
			how = "uses single sign-on, where anybody can choose an unused username"
		}
		p.addProblem("%s %s, and the file has no key to verify the user: %s (%s)",
			h, how, remedy, bus.Command("unibusctl user show %s", h))
	}
	return false
}

// planUser plans the changes of one user, except the invite.
func (p *planner) planUser(h bus.Handle, want User) {
	if _, err := bus.ParseHandle(string(h)); err != nil {
		p.addProblem("%v", err)
		return
	}
	want.Role = p.wantedRole(h, want, ownRole(p.users[h]))
	if _, err := bus.ParseRole(string(want.Role)); err != nil {
		p.addProblem("%s: %v", h, err)
	}
	if want.Role == bus.Auditor {
		p.checkLevel(stream.Level9, "the auditor "+string(h))
	}
	switch want.Status {
	case "", bus.Active, bus.Suspended, bus.Revoked:
	default:
		p.addProblem("%s: status must be active, suspended or revoked, not %.40q", h, want.Status)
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
		p.addProblem("%s: expires_after is for an invite only; for a user with a key, write expires: TIME", h)
	}
	if err := (bus.UserPatch{Budget: want.Budget}).Validate(p.Now); err != nil {
		p.addProblem("%s: %v", h, err)
	}
	if !known {
		p.noteUnknownUser(h, want)
	}
	if want.Status == bus.Revoked {
		if known && have.Status != bus.Revoked {
			p.planEndAccess(h, "revoke", bus.Revoked, func(a admin.Admin, ctx context.Context, user string) (bus.Change, error) {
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
		p.addProblem("%s is revoked permanently; to record that, write %s: {status: revoked}", h, h)
		return
	case known && want.GenerateKey && !IsGeneratedKey(have.SignPub):
		p.addProblem("%s already exists with their own key, and generate_key is only for new machine users: choose another username, or to "+
			"keep the existing user, write key: %s", h, have.SignPub.NKey())
		return
	case known && want.Key != "" && key != have.SignPub && p.handlesByKey[key] == h:
		p.addProblem("the key of %s has been replaced; if %s shows that this was intended, write key: %s", h,
			bus.Command("unibusctl audit list --user %s", h), have.SignPub.NKey())
		return
	case known && want.Key != "" && key != have.SignPub:
		p.addProblem("%s has another key in the cluster than in the file; "+
			"to change it, run: %s", h, bus.Command("unibusctl user rotate %s --sign-pub %s", h, key.NKey()))
		return
	case !known:
		if !p.planNewUser(h, key, want, end) {
			return
		}
		have = p.users[h]
	}
	who := have.SignPub.NKey() // the services find a key faster than a handle, and it stays with its user
	if want.Role != ownRole(have) {
		stepPhase := phaseUsers
		switch {
		case ownRole(have).Includes(want.Role):
			stepPhase = p.resignPhaseFor(h)
		case want.Key == "":
			p.addProblem("%s exists already, and a name makes nobody an %s without a matching public key: add their key to the entry (%s)", h, want.Role,
				bus.Command("unibusctl user show %s", h))
			return
		}
		p.isAdmin[h] = want.Role == bus.Admin
		what := describeRoleChange(h, want.Role)
		p.addStep(stepPhase, h, what.Released, bus.Command("unibusctl user set %s --role %s", h, want.Role),
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.PatchUser(ctx, who, bus.UserPatch{Role: &want.Role})
			})
		p.lastStep().Headline = what.Reworded
		p.markWidening(!ownRole(have).Includes(want.Role))
		p.predictFor(h, subjectRole, func(u *holdings) {
			u.User.Role = want.Role
			u.User.RoleGroup = ""
			followGroupRole(&u.User, *cmp.Or(u.newSSO, &p.SSO))
		})
	}
	p.planQuota(have, want)
	p.planMachine(have, want)
	p.planDisabledKey(have, want)
	if want.Expires != "" && !p.planExpiry(h, have, want, end) {
		return
	}
	switch {
	case want.Status == bus.Suspended && have.Status == bus.Active:
		p.planSuspend(h)
	case want.Status == bus.Active && have.Status == bus.Suspended:
		if !p.checkHandleOwner(h) {
			return
		}
		p.noAccess[h] = false
		p.addStep(phaseUsers, h, "resume "+string(h), "", func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.ResumeUser(ctx, who)
		})
		p.markWidening(true)
		p.predictFor(h, subjectLogin, func(u *holdings) { u.User.Status = bus.Active })
	case want.Status == "" && have.Status == bus.Suspended:
		p.addNote("%s is suspended, and stays so unless the file says status: active", h)
	}
}

// noteUnknownUser notes an entry that would end the access of h if h were a user. With a misspelt handle, the user who is meant keeps their
// access. It is only a note, because the file may be meant for a new cluster too.
func (p *planner) noteUnknownUser(h bus.Handle, want User) {
	_, isInvited := p.invited[h]
	endsAccess := want.Status == bus.Revoked || (want.Status == bus.Suspended && want.Key == "")
	if isInvited || !endsAccess {
		return
	}
	var unnamed []string
	for other := range p.existingUsers {
		if _, named := p.file.Users[other]; !named {
			unnamed = append(unnamed, string(other))
		}
	}
	slices.Sort(unnamed)
	p.addNote("nobody is %s by the entry of %s: there is no such user%s", want.Status, h, term.DidYouMean(string(h), unnamed))
}

// planQuota plans a user's quota multiplier.
func (p *planner) planQuota(have bus.UserInfo, want User) {
	h := have.Handle
	budget, stated := settingOrDefault(p.file, want.Budget, 1)
	if !stated || budget == max(have.Budget, 1) {
		return
	}
	stepPhase := phaseUsers
	if budget < have.Budget {
		stepPhase = p.revokePhaseFor(h)
	} else if !p.checkHandleOwner(h) {
		return
	}
	confirm := bus.Command("unibusctl user set %s --budget %s", h, fmt.Sprint(budget))
	p.addStep(stepPhase, h, fmt.Sprintf("set the budget of %s to %d", h, budget), confirm,
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchUser(ctx, have.SignPub.NKey(), bus.UserPatch{Budget: &budget})
		})
	p.setHeadline("set the quota multiplier of %s to %d", h, budget)
}

// planMachine plans whether a user is marked as a machine. A person cannot keep the login tokens that an admin has created.
func (p *planner) planMachine(have bus.UserInfo, want User) {
	isMachine, stated := settingOrDefault(p.file, want.Machine, false)
	if !stated || isMachine == have.Machine {
		return
	}
	what := fmt.Sprintf("mark %s as a person", have.Handle)
	if isMachine {
		what = fmt.Sprintf("mark %s as a machine", have.Handle)
	}
	edit := func(u *holdings) { u.User.Machine = isMachine }
	stepPhase := phaseUsers
	if countCredentials(p.consequencesOf(have.Handle, edit).Ended) > 0 {
		stepPhase = p.revokePhaseFor(have.Handle)
	}
	p.addStep(stepPhase, have.Handle, what, bus.Command("unibusctl user set %s --machine=false", have.Handle),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchUser(ctx, have.SignPub.NKey(), bus.UserPatch{Machine: &isMachine})
		})
	p.predictFor(have.Handle, subjectLogin, edit)
}

// planDisabledKey plans to disable a machine's key. No file can enable a key again.
func (p *planner) planDisabledKey(have bus.UserInfo, want User) {
	h := have.Handle
	disables := want.KeyDisabled != nil && *want.KeyDisabled
	isMachine, isStated := settingOrDefault(p.file, want.Machine, false)
	if !isStated {
		isMachine = have.Machine
	}
	switch {
	case (disables || have.KeyDisabled) && want.Role == bus.Admin:
		p.addProblem("%s can't be an admin and have a disabled key, because an admin needs a key to use the API", h)
	case have.KeyDisabled && want.KeyDisabled != nil && !disables:
		p.addProblem("the key of %s is disabled permanently; remove key_disabled: false, or give the user a new key: %s", h,
			bus.Command("unibusctl credential create %s --replace", h))
	case have.KeyDisabled || !disables:
	case !isMachine || have.Kind().UsesSSO():
		p.addProblem("%s: key_disabled is only for a user with machine: true who doesn't use single sign-on", h)
	case h == p.Caller:
		p.addProblem("%s: you can't disable the key with which you are applying this file; ask another admin to apply it", h)
	case p.checkLevel(stream.Level12, "key_disabled of "+string(h)):
		stepPhase := phaseUsers // a new machine's key must be disabled before the machine gets any access
		if _, exists := p.existingUsers[h]; exists {
			stepPhase = p.revokePhaseFor(h)
		}
		p.addStep(stepPhase, h, "disable the key of "+string(h), bus.Command("unibusctl user set %s --no-key", h),
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				// The step that marks the user as a machine may be in a later phase.
				return a.PatchUser(ctx, have.SignPub.NKey(), bus.UserPatch{Machine: new(true), DisableKey: true})
			})
		p.predictFor(h, subjectLogin, func(u *holdings) { u.User.KeyDisabled = true })
	}
}

// planNewUser adds the step that creates a user. It returns false if the user cannot be added, or will be added by an invite
// instead.
func (p *planner) planNewUser(h bus.Handle, key bus.UserKey, want User, end *time.Time) bool {
	former := slices.IndexFunc(p.FormerNames, func(f bus.FormerName) bool { return f.Handle == h })
	other, taken := p.handlesByKey[key]
	switch err := bus.CheckReservedHandle(h, p.Caller == ""); {
	case end != nil && !end.After(p.Now):
		p.noAccess[h] = true // the access expired before the user joined
		p.addNote("%s", term.Reworded(
			"%s is not added: their access expired at %s",
			"%s is not let in: their access ended at %s", h, end.Format(time.RFC3339)))
	case err != nil:
		p.addProblem("%v", err)
	case former >= 0:
		p.addProblem("%s is a former name of %s, and is reserved for that user; to refer to them, use "+
			"their current username", h, p.FormerNames[former].Now)
	case want.Key == "": // handled by planInvite
	case taken:
		p.addProblem("the key given for %s already belongs to %s (%s)%s", h, other, cmp.Or(p.users[other].Status, bus.Revoked),
			p.suggestRename(other, h, key))
	default:
		what := term.Reworded("add user %s as %s", "add %s, %s", h, want.Role)
		if want.GenerateKey {
			what = term.Textf("%s, with a key that nobody holds", what)
		}
		p.addStep(phaseUsers, h, what.Released, "",
			func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.AddUser(ctx, key, h, want.Role) })
		p.lastStep().Headline = what.Reworded
		p.markWidening(true)
		added := bus.UserInfo{SignPub: key, Handle: h, Role: want.Role, Status: bus.Active}
		if want.Role != bus.Admin {
			added.ExpiresAt = p.callerExpiry()
		}
		if added.ExpiresAt != nil && want.Expires == "" {
			p.remarkCallerExpiry()
		}
		p.predictFor(h, subjectLogin, func(u *holdings) { u.User = added })
		p.users[h] = added
		p.handlesByKey[key] = h
		p.isAdmin[h] = want.Role == bus.Admin
		p.noAccess[h] = false
		return true
	}
	return false
}

// suggestRename returns a hint for the end of the error about a new handle whose key belongs to the user old. There is a hint only if the file
// seems to have renamed that user.
func (p *planner) suggestRename(old, name bus.Handle, key bus.UserKey) string {
	_, isNamed := p.file.Users[old]
	if u, exists := p.existingUsers[old]; isNamed || !exists || u.SignPub != key {
		return ""
	}
	return "; apply can't rename users. To rename this one, first run: " + bus.Command("unibusctl user set %s --handle %s", old, name)
}

// planExpiry plans a user's expiry; nil means never. It returns false if the user's status needs no further planning.
func (p *planner) planExpiry(h bus.Handle, have bus.UserInfo, want User, end *time.Time) bool {
	if end != nil && !end.After(p.Now) {
		switch {
		case endsBy(have.FixedExpiry(), p.Now), have.Status != bus.Active && want.Status != bus.Active:
			return true // access has already ended
		case want.Status == bus.Active:
			p.addProblem("%s: status: active contradicts expires, which ended their access at %s", h, end.Format(time.RFC3339))
		default: // a record cannot have an expiry in the past
			p.planSuspend(h)
			p.addNote("the access of %s ended at %s, by the file", h, end.Format(time.RFC3339))
		}
		return false
	}
	isEarlier := endsBefore(end, have.FixedExpiry())
	isLater := endsBefore(have.FixedExpiry(), end)
	if !isEarlier && !isLater {
		return true
	}
	stepPhase := phaseUsers
	confirm := ""
	what := "never"
	who := have.SignPub.NKey()
	if end != nil {
		what = end.Format(time.RFC3339)
		p.recordDateOnlyExpiry(want.Expires)
	}
	if _, exists := p.existingUsers[h]; exists && isEarlier {
		stepPhase = p.revokePhaseFor(h)
		confirm = bus.Command("unibusctl user set %s --expires %s", h, what)
	} else if !p.checkHandleOwner(h) {
		return false
	}
	next := p.withExpiry(have, end)
	p.noAccess[h] = !p.hasAccess(next) // an expired user has access again
	p.hasExpiry[h] = next.ExpiresAt != nil
	p.addStep(stepPhase, h, fmt.Sprintf("end the access of %s: %s", h, what), confirm, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchUser(ctx, who, bus.UserPatch{Expires: true, ExpiresAt: end})
	})
	if end == nil {
		p.setHeadline("remove the expiry of %s", h)
	} else {
		p.setHeadline("set the expiry of %s to %s", h, what)
	}
	p.markWidening(isLater)
	p.predictFor(h, subjectLogin, func(u *holdings) { u.User = p.withExpiry(u.User, end) })
	return true
}

// withExpiry returns u with the expiry that an admin sets. A sign-in may run out before it.
func (p *planner) withExpiry(u bus.UserInfo, end *time.Time) bus.UserInfo {
	if u.Account == nil {
		u.ExpiresAt = end
		return u
	}
	account := *u.Account
	account.Until = end
	u.Account = &account
	if account.BelongsTo(p.SSO) {
		u.ExpiresAt = new(account.Expiry(p.SSO))
	} else if endsBefore(end, u.ExpiresAt) {
		u.ExpiresAt = end
	}
	return u
}

// recordDateOnlyExpiry records an expiry that is a date without a time, because people may expect that day to be included.
func (p *planner) recordDateOnlyExpiry(s string) {
	if !strings.Contains(s, ":") && p.firstDateOnlyExpiry == "" {
		p.firstDateOnlyExpiry = s
	}
}

package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
)

// planOpenInvite plans to withdraw an open personal invite if it contradicts the file. Otherwise, the rest of the plan
// treats the invitee as having the room roles that the invite grants.
func (p *planner) planOpenInvite(invite bus.InviteInfo) {
	username := invite.Handle
	_, isInFile := p.file.Users[username]
	isInvalidated := invite.Dead != "" // for example, its creator is no longer an admin
	if isInvalidated && !isInFile {    // exports omit such an invite, and it can never work again
		return
	}

	isKept := !p.inviteContradictsFile(invite)
	p.keepsOpenInvite[username] = p.keepsOpenInvite[username] || isKept
	if !isKept {
		p.planWithdrawal(invite.ID, inviteLabel(username))

		// Withdrawing an invite that no longer works is only a cleanup. Withdrawing one that works can't be undone.
		p.lastStep().IsCleanup = isInvalidated
		p.lastStep().Irreversible = !isInvalidated
		return
	}

	p.keptInvites = append(p.keptInvites, invite)
	for _, r := range invite.Rooms {
		// Record the role only for a room that the plan tracks, and only if no user has taken the username.
		if p.roles[r.Room] != nil && p.users[username].Handle == "" {
			p.roles[r.Room][username] = r.Role
			p.topics[membershipKey(r.Room, username)] = r.Topics
		}
	}
}

// planWithdrawal adds the step that withdraws the invite with the given ID. label describes the invite.
func (p *planner) planWithdrawal(id, label string) {
	p.addStep(phaseRevoke, id, "withdraw "+label, bus.Command("unibusctl invite withdraw %s", id),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			_, already, err := a.WithdrawInvite(ctx, id)
			return bus.Change{Already: already, Verified: true}, err
		})
}

func inviteLabel(username bus.Handle) string { return "the invite of " + string(username) }

// inviteContradictsFile reports whether an open personal invite must be withdrawn, because it is unusable or would give
// something other than what the access file says. An invite that merely lacks a room or account from the file is kept,
// because a later run adds that.
func (p *planner) inviteContradictsFile(invite bus.InviteInfo) bool {
	if p.Account != "" {
		return p.homeInviteContradictsFile(invite)
	}

	// Check the invitee's entry in the file.
	entry, isInFile := p.file.Users[invite.Handle]
	switch {
	case entry.Status == bus.Revoked: // the file revokes the user
		return true
	case p.users[invite.Handle].Handle != "": // the username is already taken, so the invite can't be used and does no harm
		return false
	case !isInFile: // only --prune removes what the file doesn't name, and never the invite of a service or a home user
		return p.opts.Prune && invite.Home == "" && !isReservedForService(invite.Handle)
	case entry.Key != "": // the file adds the user with a key, and the invite would block the username
		return true
	case entry.Status == bus.Suspended ||
		invite.Role != p.file.RoleOf(entry, invite.Role) || // another role; an old file without one accepts an invited auditor
		invite.Dead != "" || // for example, its creator is no longer an admin
		slices.Contains(p.opts.LostSecrets, inviteLabel(invite.Handle)): // an earlier attempt lost its token
		return true
	}

	// Compare how long the access lasts, where the file specifies that. Parse errors are reported elsewhere. One form
	// is a duration after joining, which the invite stores in Access, in seconds.
	if accessDuration, _ := accessfile.ParseExpiresAfter(entry); accessDuration != 0 &&
		accessDuration != time.Duration(invite.Access)*time.Second {
		return true
	}

	// The other form is a fixed end. The invite must then have that end (Until), and no duration. Also compare the
	// accounts.
	expiry, err := accessfile.ParseExpiry(entry.Expires)
	hasSameExpiry := err == nil && invite.Access == 0 && sameExpiry(invite.Until, expiry)
	if (entry.Expires != "" && !hasSameExpiry) || p.invitedAccountsContradictFile(invite) {
		return true
	}

	// Compare each of the invite's rooms. If the file lists the user there, the role and any topics must match. If it
	// has the room without the user, --prune would remove them.
	return slices.ContainsFunc(invite.Rooms, func(r bus.InvitedRoom) bool {
		room, isRoomInFile := p.file.Rooms[r.Room]
		memberEntry, isListed := room.Members[invite.Handle]
		if !isListed {
			return isRoomInFile && p.opts.Prune
		}
		m, _ := accessfile.ParseMembership(memberEntry) // planRoom reports the error
		return m.PermanentRole() != r.Role || (m.SpecifiesTopics() && !m.Topics.Equal(r.Topics))
	})
}

// needsInvite reports whether the file lists an active user without a key, who neither exists nor has a suitable
// invite.
func (p *planner) needsInvite(username bus.Handle) bool {
	want, isInFile := p.file.Users[username]
	isActive := want.Status != bus.Suspended && want.Status != bus.Revoked && !p.lacksAccess[username]
	return isInFile && isActive && want.Key == "" && !p.keepsOpenInvite[username] && p.users[username].Handle == ""
}

// planInvite plans a personal invite for a user in the file, if they need one. The invite includes only permanent roles
// in the rooms that the planner knows of, and account grants that an invite can store. A later run adds the rest, once
// the user has joined.
func (p *planner) planInvite(username bus.Handle, want accessfile.User) {
	expiry, err := accessfile.ParseExpiry(want.Expires)
	if !p.needsInvite(username) || err != nil {
		return // planUser reports the error
	}
	if _, hasGrant := p.invitablePermissions(grantKey{p.Account, username}); p.Account != "" && !hasGrant {
		return // checkNewHomeUser or planGrant reports why
	}
	if expiry != nil {
		p.noteIfExpiryLacksTime(want.Expires)
	}

	invite := bus.NewInvite{Role: cmp.Or(want.Role, bus.Member), Handle: username, TTL: inviteTTL, Until: expiry}
	invite.Access, _ = accessfile.ParseExpiresAfter(want) // planUser reports the error
	for _, id := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		m, err := accessfile.ParseMembership(p.file.Rooms[id].Members[username])
		if _, exists := p.rooms[id]; err == nil && exists && m.PermanentRole() != "" && len(invite.Rooms) < bus.MaxInvitedRooms {
			invite.Rooms = append(invite.Rooms, bus.InvitedRoom{Room: id, Role: m.PermanentRole(), Topics: m.Topics})
		}
	}
	p.addInvitedAccounts(&invite)
	if p.Account != "" {
		p.confineInvite(&invite)
	}

	description := fmt.Sprintf("invite %s as %s", username, invite.Role)
	if invite.Until != nil {
		description += " until " + invite.Until.Format(time.RFC3339)
	}
	if invite.Access != 0 {
		description += fmt.Sprintf(" for %s", want.ExpiresAfter)
	}
	if err := invite.Validate(); err != nil {
		p.addProblem("%s: %v", username, err)
	}

	// Steps with the same ConflictKey don't run concurrently. Secret names the invite whose token the step produces.
	p.steps = append(p.steps, phasedStep{
		phase:       phaseInvites,
		Description: description,
		ConflictKey: string(username), Secret: inviteLabel(username), ShowsSecret: true, Widens: true, Details: describeInvite(invite),
		Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
			created, err := a.CreateInvite(ctx, invite)
			return StepResult{Change: bus.Change{Revision: created.Revision, Verified: true}, Invite: &created}, err
		},
	})
	p.recordInviteDelegation(invite, want.Expires)
}

// recordInviteDelegation records until when the invite that the last step creates can give access, so that the planner
// can check that this doesn't outlast the caller's own access. expires is the "expires" setting of the invited user in
// the file.
func (p *planner) recordInviteDelegation(invite bus.NewInvite, expires string) {
	until := invite.Until
	switch {
	case invite.Access != 0: // the access lasts for a duration after joining
		until = new(p.Now.Add(invite.TTL + invite.Access)) // the user may join at the last moment
	case expires == "" && invite.Role != bus.Admin:
		until = p.callerExpiry() // the cluster gives such an invite the caller's expiry
		p.remarkEndsWithCaller()
	}

	// Control marks the admin role, with which the invitee could give the caller's access back after it has expired.
	p.requireCallerAccessUntil(rules.Delegation{Until: until, Control: invite.Role == bus.Admin})
}

// predictReplacedInvites warns about a side effect of the plan. When a step takes the admin role from Alice, her open
// invite for Bob becomes invalid. If the file still lists Bob, a second plan, made after this one is applied, creates a
// new invite for him.
//
// This function predicts those replacements, and mentions each in a remark on the step that causes it. It blocks the
// plan if the caller wouldn't be allowed to create one.
func (p *planner) predictReplacedInvites() {
	// Find the invites that become invalid, and the step that causes each.
	causeByInviteID := map[string]*phasedStep{}
	for n, step := range p.steps {
		if step.phase == phaseResign { // the caller gives up the admin role, so there is no second plan
			return
		}
		for _, effect := range step.Effects {
			for _, invite := range effect.Ended.Invites {
				causeByInviteID[invite.ID] = &p.steps[n]
			}
		}
	}
	if len(causeByInviteID) == 0 {
		return
	}

	// Build the state that the second plan will see. First, give the caller the expiry that this plan leaves them with,
	// because that decides which invites they may create.
	laterState := p.State
	laterState.Invites = slices.Clone(p.Invites)
	laterState.Users = slices.Clone(p.Users)
	for n, u := range laterState.Users {
		if u.SignPub == p.existingUsers[p.Caller].SignPub {
			laterState.Users[n] = p.userAfterPlan(p.Caller)
		}
	}

	// Second, mark the invites that the file still needs as invalid. Remember the cause under the invite's label, a
	// text that names the invitee, since the replacement will have another ID.
	causeByInviteLabel := map[string]*phasedStep{}
	for n, invite := range laterState.Invites {
		if cause := causeByInviteID[invite.ID]; cause != nil && p.keepsOpenInvite[invite.Handle] {
			laterState.Invites[n].Dead = "its admin's rights end" // any reason marks the invite as invalid
			causeByInviteLabel[inviteLabel(invite.Handle)] = cause
		}
	}

	// Make the second plan. A step that creates an invite has that invite's label in its Secret field.
	later := draftPlan(p.file, laterState, p.opts)
	later.findForbiddenSteps()
	for _, replacement := range later.steps {
		cause := causeByInviteLabel[replacement.Secret]
		if cause == nil {
			continue
		}
		cause.ShowsSecret = true
		cause.Remarks = append(cause.Remarks, fmt.Sprintf("a new invite then replaces %s, whom the file names", replacement.Secret))
		if replacement.isForbidden {
			p.blockAsForbidden(fmt.Sprintf("the step %q ends %s, and you may not replace it: it would give access beyond your own expiry",
				cause.Description, replacement.Secret), askPermanentAdmin)
		}
	}
}

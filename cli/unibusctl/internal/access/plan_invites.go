package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/term"
)

// accessAfterJoin returns how long an invited user's access lasts after joining, or 0 if u does not set expires_after.
func accessAfterJoin(u User) (time.Duration, error) {
	switch {
	case u.ExpiresAfter == "":
		return 0, nil
	case u.Expires != "":
		return 0, bus.E(bus.Invalid, "set either `expires` or `expires_after`, not both")
	}
	return bus.ParseSeconds(u.ExpiresAfter)
}

// planOpenInvite plans to withdraw an open invite if it contradicts the file. Otherwise the planner treats the invitee as a
// user with the roles that the invite grants.
func (p *planner) planOpenInvite(i bus.InviteInfo) {
	h := i.Handle
	_, named := p.file.Users[h]
	isDead := p.isInviteInvalidated(i)
	if isDead && !named { // exports omit such an invite, and it can never work again
		return
	}
	stays := !p.inviteContradictsFile(i)
	p.invited[h] = p.invited[h] || stays
	if !stays {
		p.planWithdrawal(i.ID, inviteLabel(h))
		p.lastStep().isCleanup = isDead
		p.lastStep().Irreversible = !isDead
		return
	}
	p.keptInvites = append(p.keptInvites, i)
	for _, r := range i.Rooms {
		if p.roles[r.Room] != nil && p.users[h].Handle == "" {
			p.roles[r.Room][h] = r.Role
			p.topics[membershipKey(r.Room, h)] = r.Topics
		}
	}
}

func (p *planner) planWithdrawal(id, label string) {
	p.addStep(phaseRevoke, id, "withdraw "+label, bus.Command("unibusctl invite withdraw %s", id),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			_, already, err := a.WithdrawInvite(ctx, id)
			return bus.Change{Already: already, Verified: true}, err
		})
}

func inviteLabel(h bus.Handle) string { return "the invite of " + string(h) }

// inviteContradictsFile reports whether an open invite must be withdrawn. That is the case if its grants differ from the
// file's, Options.Prune would remove one of them, its token was lost, or it is invalidated. An invite that merely lacks a room
// or account listed in the file is kept, because a later run adds it.
func (p *planner) inviteContradictsFile(i bus.InviteInfo) bool {
	want, named := p.file.Users[i.Handle]
	switch {
	case want.Status == bus.Revoked:
		return true
	case p.users[i.Handle].Handle != "": // the handle is taken, so nobody can use the invite
		return false
	case !named:
		return p.opts.Prune && !isServiceHandle(i.Handle)
	case want.Key != "": // the invite would block the handle for that key
		return true
	case want.Status == bus.Suspended || i.Role != p.file.roleOf(want, i.Role) || p.isInviteInvalidated(i) ||
		slices.Contains(p.opts.LostSecrets, inviteLabel(i.Handle)):
		return true
	}
	if lasts, _ := accessAfterJoin(want); lasts != 0 && lasts != time.Duration(i.Access)*time.Second { // planUser reports the error
		return true
	}
	end, err := parseExpiry(want.Expires)
	hasSameExpiry := err == nil && i.Access == 0 && sameExpiry(i.Until, end)
	if (want.Expires != "" && !hasSameExpiry) || p.invitedAccountsContradictFile(i) {
		return true
	}
	return slices.ContainsFunc(i.Rooms, func(r bus.InvitedRoom) bool {
		room, known := p.file.Rooms[r.Room]
		role, member := room.Members[i.Handle]
		if !member {
			return known && p.opts.Prune
		}
		m, _ := parseMembership(role) // planRoom reports the error
		return m.permanentRole() != r.Role || (m.namesTopics() && !m.topics.Equal(r.Topics))
	})
}

// needsInvite reports whether the file lists h as an active user without a key, who neither exists nor has a suitable invite.
func (p *planner) needsInvite(h bus.Handle) bool {
	want, named := p.file.Users[h]
	isActive := want.Status != bus.Suspended && want.Status != bus.Revoked && !p.noAccess[h]
	return named && isActive && want.Key == "" && !p.invited[h] && p.users[h].Handle == ""
}

// planInvite plans an invite for a user who needs one. The invite has only rooms that exist already, and grants that an invite can
// store. A later run adds the rest.
func (p *planner) planInvite(h bus.Handle, want User) {
	end, err := parseExpiry(want.Expires)
	if !p.needsInvite(h) || err != nil {
		return
	}
	if end != nil {
		p.recordDateOnlyExpiry(want.Expires)
	}
	i := bus.NewInvite{Role: cmp.Or(want.Role, bus.Member), Handle: h, TTL: inviteTTL, Until: end}
	i.Access, _ = accessAfterJoin(want) // planUser reports the error
	for _, id := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		m, err := parseMembership(p.file.Rooms[id].Members[h])
		if _, exists := p.rooms[id]; err == nil && exists && m.permanentRole() != "" && len(i.Rooms) < bus.MaxInvitedRooms {
			i.Rooms = append(i.Rooms, bus.InvitedRoom{Room: id, Role: m.permanentRole(), Topics: m.topics})
		}
	}
	p.addInvitedAccounts(&i)
	what := term.Reworded("invite %s as %s", "invite %s, %s", h, i.Role)
	if i.Until != nil {
		what = term.Textf("%s until %s", what, i.Until.Format(time.RFC3339))
	}
	if i.Access != 0 {
		what = term.Textf("%s for %s", what, want.ExpiresAfter)
	}
	if err := i.Validate(); err != nil {
		p.addProblem("%s: %v", h, err)
	}
	p.steps = append(p.steps, phasedStep{phase: phaseInvites, Step: Step{
		Description: what.Released, Headline: what.Reworded,
		ConflictKey: string(h), Secret: inviteLabel(h), Widens: true, Details: describeInvite(i),
		Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
			made, err := a.CreateInvite(ctx, i)
			return StepResult{Change: bus.Change{Revision: made.Revision, Verified: true}, Invite: &made}, err
		},
	}})
	p.markInviteGift(i, want.Expires)
}

// markInviteGift records how long the access can last that the invite of the last step gives. expires is as in its entry.
func (p *planner) markInviteGift(i bus.NewInvite, expires string) {
	until := i.Until
	switch {
	case i.Access != 0:
		until = new(p.Now.Add(i.TTL + i.Access))
	case expires == "" && i.Role != bus.Admin:
		until = p.callerExpiry()
		p.remarkCallerExpiry()
	}
	p.markOpenGift(rules.Delegation{Until: until, Control: i.Role == bus.Admin})
}

// foreseeReplacedInvites announces the invites that end with their admin's rights and that the file still needs. It blocks the plan if
// the caller may not create them. The plan has no step for them, because compareAgain replaces them.
func (p *planner) foreseeReplacedInvites() {
	endedBy := map[string]*phasedStep{}
	for n, step := range p.steps {
		if step.phase == phaseResign { // such a run does not compare again
			return
		}
		for _, effect := range step.Effects {
			for _, invite := range effect.Ended.Invites {
				endedBy[invite.ID] = &p.steps[n]
			}
		}
	}
	if len(endedBy) == 0 {
		return
	}
	later := p.State
	later.Invites = slices.Clone(p.Invites)
	later.Users = slices.Clone(p.Users)
	for n, u := range later.Users {
		if u.SignPub == p.existingUsers[p.Caller].SignPub { // the file may have given the caller an expiry by then
			later.Users[n] = p.currentHoldings(p.Caller).User
		}
	}
	causes := map[string]*phasedStep{} // by the Step.Secret of the replacement
	for n, invite := range later.Invites {
		if cause := endedBy[invite.ID]; cause != nil && p.invited[invite.Handle] {
			later.Invites[n].Dead = "its admin's rights end"
			causes[inviteLabel(invite.Handle)] = cause
		}
	}
	for _, replacement := range runPlanner(p.file, later, p.opts).steps {
		cause := causes[replacement.Secret]
		if cause == nil {
			continue
		}
		cause.Remarks = append(cause.Remarks, fmt.Sprintf("a new invite then replaces %s, whom the file names", replacement.Secret))
		if replacement.isForbidden {
			p.forbid(fmt.Sprintf("the step %q ends %s, and you may not replace it: it would give access beyond your own expiry",
				cause.Description, replacement.Secret), askPermanentAdmin)
		}
	}
}

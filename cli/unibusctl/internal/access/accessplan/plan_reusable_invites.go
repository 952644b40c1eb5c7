package accessplan

import (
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

// planReusableInvites plans the file's invites section, which lists the reusable invites with which hosts enroll. What
// an invite grants cannot change, so a changed entry replaces its invite.
func (p *planner) planReusableInvites() {
	if p.file.Version < accessfile.Version3 { // older formats of the access file have no invites section
		return
	}

	unmatched := p.reusableInvites() // the cluster's invites; each is removed from this list once it is matched to an entry
	hostCounts := p.countHosts()
	wanted := p.parseInvites()

	// Entries have no names, so match each to an existing invite that grants the same. Prefer an open invite with the
	// same number of uses, then any open one, and last a withdrawn one that has hosts.
	matched := map[int]bus.InviteInfo{}
	for _, isPreferred := range []func(bus.InviteInfo, bus.NewInvite) bool{
		func(i bus.InviteInfo, want bus.NewInvite) bool {
			return i.Status == bus.InviteOpen && i.Reusable.MaxUses == want.Reusable.MaxUses
		},
		func(i bus.InviteInfo, _ bus.NewInvite) bool { return i.Status == bus.InviteOpen },
		func(i bus.InviteInfo, _ bus.NewInvite) bool { return hostCounts[i.ID] > 0 }, // only this invite can rebuild its hosts
	} {
		for _, entryIndex := range slices.Sorted(maps.Keys(wanted)) {
			candidate := slices.IndexFunc(unmatched, func(i bus.InviteInfo) bool {
				return grantsSameAccess(i, wanted[entryIndex]) && isPreferred(i, wanted[entryIndex])
			})
			if _, isMatched := matched[entryIndex]; candidate >= 0 && !isMatched {
				matched[entryIndex] = unmatched[candidate]
				unmatched = slices.Delete(unmatched, candidate, candidate+1)
			}
		}
	}

	// An entry without an open invite gets a new or renewed one, which replaces any unmatched invite with the same
	// username pattern (Handles, such as "web-*").
	isReplaced := map[string]bool{}
	for _, entryIndex := range slices.Sorted(maps.Keys(wanted)) {
		p.setErrorLocation("invites", entryIndex)
		if matched[entryIndex].Status != bus.InviteOpen {
			isReplaced[wanted[entryIndex].Reusable.Handles] = true
		}
		p.planReusableInvite(entryIndex, wanted[entryIndex], matched[entryIndex])
	}

	// Withdraw the remaining invites if they are being replaced, or with --prune.
	for _, invite := range unmatched {
		if invite.Status == bus.InviteOpen && (p.opts.Prune || isReplaced[invite.Reusable.Handles]) {
			p.planWithdrawReusable(invite, hostCounts[invite.ID], isReplaced[invite.Reusable.Handles])
		}
	}
}

// countHosts returns how many users each reusable invite has enrolled, by invite ID. It doesn't count revoked users.
func (s State) countHosts() map[string]int {
	hosts := map[string]int{}
	for _, u := range s.Users {
		if u.Status != bus.Revoked {
			hosts[u.Invite]++
		}
	}
	return hosts
}

// parseInvites parses the file's invites section, and returns the valid entries by their index. It records a problem
// for each invalid one.
func (p *planner) parseInvites() map[int]bus.NewInvite {
	wanted := map[int]bus.NewInvite{}
	for n, entry := range p.file.Invites {
		p.setErrorLocation("invites", n)
		if want, err := entry.Request(); err != nil {
			p.addProblem("invite %.40q: %v", entry.Handles, err)
		} else {
			wanted[n] = want
		}
	}
	return wanted
}

// planReusableInvite plans a reusable invite, a token with which many hosts can join. want is the entry at entryIndex
// in the access file's invites section. existing is the cluster's invite that grants the same, or zero.
//
// An open invite needs no step, unless its token was lost. The step creates the invite, or renews existing if that is
// withdrawn or its token was lost.
func (p *planner) planReusableInvite(entryIndex int, want bus.NewInvite, existing bus.InviteInfo) {
	label := "the reusable invite for " + want.Reusable.Handles

	// secretName identifies this step's token. LostSecrets lists that name if an earlier attempt's response, and with
	// it the token, was lost.
	secretName := fmt.Sprintf("%s (entry %d)", label, entryIndex+1)
	if existing.Status == bus.InviteOpen && !slices.Contains(p.opts.LostSecrets, secretName) {
		p.noteIfInviteNeedsRenewal(label, want, existing)
		return
	}

	// Check that the invite can be created.
	if want.Until != nil && !want.Until.After(p.Now) {
		p.addNote("%s is not created: the access of its hosts ended at %s", label, want.Until.Format(time.RFC3339))
		return
	}
	if existing.ID == "" { // a renewal gives no new access
		for _, granted := range want.Accounts {
			p.checkAccessIsNamed(granted.Account, "hosts of "+label, granted.AccountRights)
		}
	}
	if !p.checkInviteTargets(entryIndex, label, want) {
		return
	}

	// Build the step.
	step := Step{Description: "create " + label, ConflictKey: want.Reusable.Handles, Secret: secretName}
	createOrRenew := func(ctx context.Context, a admin.Admin) (bus.InviteCreated, error) { return a.CreateInvite(ctx, want) }
	if existing.ID != "" {
		step.Description = fmt.Sprintf("renew %s (%s)", label, existing.ID)
		createOrRenew = func(ctx context.Context, _ admin.Admin) (bus.InviteCreated, error) {
			return p.opts.Invites.RenewInvite(ctx, existing.ID, bus.InviteRenewal{TTL: want.TTL, MaxUses: want.Reusable.MaxUses})
		}
	}
	step.Do = func(ctx context.Context, a admin.Admin) (StepResult, error) {
		created, err := createOrRenew(ctx, a)

		// Verified keeps the caller from treating the step as unconfirmed. The response for an invite has no such flag
		// of its own.
		return StepResult{Change: bus.Change{Revision: created.Revision, Verified: true}, Invite: &created}, err
	}

	// Add the step. The calls that follow all annotate this last step.
	p.steps = append(p.steps, phasedStep{phase: phaseInvites, Step: step})
	p.setLastStepWidens(true) // an invite always gives more access
	p.addDetails(describeInvite(want)...)

	// Nobody can give access that outlasts their own. If the invite sets no end, its hosts' access ends when the
	// caller's does, so say that in the plan. If it sets one, have the planner check later that the caller's access
	// lasts as long.
	if want.Until == nil {
		p.remarkEndsWithCaller()
	} else {
		p.requireCallerAccessUntil(rules.Delegation{Until: want.Until})
	}
}

// noteIfInviteNeedsRenewal adds a note if an existing reusable invite has a problem that only a new token can solve.
// apply does not renew the token itself, because hosts may be joining with the old one.
func (p *planner) noteIfInviteNeedsRenewal(label string, want bus.NewInvite, existing bus.InviteInfo) {
	renewCommand := bus.Command("unibusctl invite renew %s", existing.ID)
	switch {
	case existing.Reusable.MaxUses != want.Reusable.MaxUses:
		p.addManualFix("%s has %d uses, which change only with its token: %s --uses %d", label, existing.Reusable.MaxUses, renewCommand,
			want.Reusable.MaxUses)
	case existing.Dead != "": // Dead says why the invite is no longer valid
		p.addNote("%s admits no host, because %s; for a new token: %s", label, existing.Dead, renewCommand)
	case !existing.ExpiresAt.After(p.Now):
		p.addNote("the token of %s has expired; for a new one: %s", label, renewCommand)
	}
}

// checkInviteTargets checks the rooms and accounts that a reusable invite would grant, and records a problem for each
// unusable one. It returns false only if the invite must wait for a room that can't be created until its owner has
// joined. entryIndex is the invite's index in the file.
func (p *planner) checkInviteTargets(entryIndex int, label string, want bus.NewInvite) (isReady bool) {
	isReady = true
	for _, granted := range want.Rooms {
		p.setErrorLocation("invites", entryIndex, "rooms", granted.Room)
		room, exists := p.rooms[granted.Room]
		switch _, isPlanned := p.file.Rooms[granted.Room]; {
		// The same file creates the room, but that has to wait until the room's owner has joined.
		case !exists && isPlanned:
			isReady = false
			p.awaitsInvitee = true
			p.addNote("%s waits until room %s exists", label, granted.Room)
		case !exists:
			p.addProblem("%s names room %.64s, which does not exist%s", label, granted.Room, p.suggestRoom(granted.Room))
		case room.Status != bus.RoomActive:
			p.addProblem("%s names room %s, which is archived: remove that line", label, granted.Room)
		case room.Encrypted:
			p.addProblem("%s names room %s, which is encrypted: only its owners can admit each member", label, granted.Room)
		}
	}

	for _, granted := range want.Accounts {
		p.setErrorLocation("invites", entryIndex, "accounts", granted.Account)
		p.checkAccountUsable(granted.Account)
	}
	return isReady
}

// planWithdrawReusable adds the step that withdraws a reusable invite, which has enrolled hostCount hosts. If there are
// any such hosts, it rejects the plan unless --prune-invites was given. isReplaced says that the plan has another
// invite for the same usernames, and only affects the step's description.
func (p *planner) planWithdrawReusable(invite bus.InviteInfo, hostCount int, isReplaced bool) {
	label := fmt.Sprintf("the reusable invite for %s (%s)", invite.Reusable.Handles, invite.ID)
	p.planWithdrawal(invite.ID, label)
	p.markIrreversible()
	if isReplaced {
		p.addDetails("what an invite gives cannot change, so another one replaces it")
	}
	if hostCount == 0 {
		return
	}

	p.addDetails(fmt.Sprintf("hosts that keep what it gave them, and cannot be rebuilt any more: %d", hostCount))
	if !p.opts.PruneInvites {
		p.rejectPlan(label+" has hosts", "copy the invite's entry from `unibusctl access export` into the file, or add --prune-invites to withdraw it")
		return
	}
	p.addNote("the hosts of %s keep their access; to revoke them: %s", label,
		bus.Command("unibusctl invite withdraw %s --revoke-users", invite.ID))
}

// describeInvite returns a line for each room and account that an invite grants. For a reusable invite, a first line
// lists its limits.
func describeInvite(invite bus.NewInvite) (lines []string) {
	if invite.Reusable != nil {
		line := fmt.Sprintf("up to %d hosts", invite.Reusable.MaxUses)
		if invite.Until != nil {
			line += ", until " + invite.Until.Format(time.RFC3339)
		}
		if invite.Access != 0 { // how long each host has access after it enrolls
			line += ", each for " + accessfile.FormatSeconds(int64(invite.Access/time.Second))
		}
		if after := invite.Reusable.ReclaimAfter; after != 0 { // seconds of absence after which a new key may take a host's username
			line += ", reclaim_after " + accessfile.FormatSeconds(after)
		}
		if after := invite.Reusable.ExpireAbsent; after != 0 { // seconds of absence after which a host's access expires
			line += ", expire_absent " + accessfile.FormatSeconds(after)
		}
		lines = append(lines, line)
	}

	for _, r := range invite.Rooms {
		lines = append(lines, fmt.Sprintf("room %s: %s", r.Room, accessfile.Membership{Role: r.Role, Topics: r.Topics}))
	}
	for _, a := range invite.Accounts {
		line := fmt.Sprintf("account %s: %s", a.Account, a.AccountRights)
		if a.Account == invite.DefaultAccount {
			line += ", as the default"
		}
		lines = append(lines, line)
	}
	return lines
}

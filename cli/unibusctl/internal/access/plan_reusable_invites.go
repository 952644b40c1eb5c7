package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
)

// planReusableInvites plans the section invites. What an invite gives cannot change, so a changed entry replaces it.
func (p *planner) planReusableInvites() {
	if p.file.Version < fullVersion {
		return
	}
	unclaimed := p.reusableInvites()
	hosts := p.countHosts()
	wanted := p.parseInvites()
	found := map[int]bus.InviteInfo{}
	for _, fits := range []func(bus.InviteInfo, bus.NewInvite) bool{
		func(i bus.InviteInfo, want bus.NewInvite) bool {
			return i.Status == bus.InviteOpen && i.Reusable.MaxUses == want.Reusable.MaxUses
		},
		func(i bus.InviteInfo, _ bus.NewInvite) bool { return i.Status == bus.InviteOpen },
		func(i bus.InviteInfo, _ bus.NewInvite) bool { return hosts[i.ID] > 0 }, // only this invite can rebuild its hosts
	} {
		for _, n := range slices.Sorted(maps.Keys(wanted)) {
			at := slices.IndexFunc(unclaimed, func(i bus.InviteInfo) bool { return givesSame(i, wanted[n]) && fits(i, wanted[n]) })
			if _, isFound := found[n]; at >= 0 && !isFound {
				found[n] = unclaimed[at]
				unclaimed = slices.Delete(unclaimed, at, at+1)
			}
		}
	}
	isReplaced := map[string]bool{} // by pattern
	for _, n := range slices.Sorted(maps.Keys(wanted)) {
		p.enter("invites", n)
		if found[n].Status != bus.InviteOpen {
			isReplaced[wanted[n].Reusable.Handles] = true
		}
		p.planReusableInvite(n, wanted[n], found[n])
	}
	for _, i := range unclaimed {
		if i.Status == bus.InviteOpen && (p.opts.Prune || isReplaced[i.Reusable.Handles]) {
			p.planWithdrawReusable(i, hosts[i.ID], isReplaced[i.Reusable.Handles])
		}
	}
}

// countHosts returns how many users who are not revoked each reusable invite has enrolled.
func (s State) countHosts() map[string]int {
	hosts := map[string]int{}
	for _, u := range s.Users {
		if u.Status != bus.Revoked {
			hosts[u.Invite]++
		}
	}
	return hosts
}

// parseInvites returns the file's valid entries by their position.
func (p *planner) parseInvites() map[int]bus.NewInvite {
	wanted := map[int]bus.NewInvite{}
	for n, entry := range p.file.Invites {
		p.enter("invites", n)
		if want, err := entry.request(); err != nil {
			p.addProblem("invite %.40q: %v", entry.Handles, err)
		} else {
			wanted[n] = want
		}
	}
	return wanted
}

// planReusableInvite plans entry n. have is the invite that gives the same, or zero.
func (p *planner) planReusableInvite(n int, want bus.NewInvite, have bus.InviteInfo) {
	label := "the reusable invite for " + want.Reusable.Handles
	secret := fmt.Sprintf("%s (entry %d)", label, n+1)
	if have.Status == bus.InviteOpen && !slices.Contains(p.opts.LostSecrets, secret) {
		p.noteStateOfInvite(label, want, have)
		return
	}
	if want.Until != nil && !want.Until.After(p.Now) {
		p.addNote("%s is not created: the access of its hosts ended at %s", label, want.Until.Format(time.RFC3339))
		return
	}
	if !p.checkLevel(stream.Level8, label) || !p.checkInviteTargets(n, label, want) {
		return
	}
	for _, given := range want.Accounts {
		p.checkRightsLevel(given.AccountRights, label)
	}
	step := Step{Description: "create " + label, ConflictKey: want.Reusable.Handles, Secret: secret}
	makeToken := func(ctx context.Context, a admin.Admin) (bus.InviteCreated, error) { return a.CreateInvite(ctx, want) }
	if have.ID != "" {
		step.Description = fmt.Sprintf("renew %s (%s)", label, have.ID)
		makeToken = func(ctx context.Context, _ admin.Admin) (bus.InviteCreated, error) {
			return p.opts.Invites.RenewInvite(ctx, have.ID, bus.InviteRenewal{TTL: want.TTL, MaxUses: want.Reusable.MaxUses})
		}
	}
	step.Do = func(ctx context.Context, a admin.Admin) (StepResult, error) {
		made, err := makeToken(ctx, a)
		return StepResult{Change: bus.Change{Revision: made.Revision, Verified: true}, Invite: &made}, err
	}
	p.steps = append(p.steps, phasedStep{phase: phaseInvites, Step: step})
	p.markWidening(true)
	p.addDetails(describeInvite(want)...)
	if want.Until == nil {
		p.remarkCallerExpiry()
	} else {
		p.markOpenGift(rules.Delegation{Until: want.Until})
	}
}

// noteStateOfInvite adds a note if the invite has a problem that only a new token can solve. apply does not renew the token
// itself, because hosts may be joining with the old one.
func (p *planner) noteStateOfInvite(label string, want bus.NewInvite, have bus.InviteInfo) {
	renew := bus.Command("unibusctl invite renew %s", have.ID)
	switch {
	case have.Reusable.MaxUses != want.Reusable.MaxUses:
		p.addDifference("%s has %d uses, which change only with its token: %s --uses %d", label, have.Reusable.MaxUses, renew,
			want.Reusable.MaxUses)
	case have.Dead != "":
		p.addNote("%s admits no host, because %s; for a new token: %s", label, have.Dead, renew)
	case !have.ExpiresAt.After(p.Now):
		p.addNote("the token of %s has expired; for a new one: %s", label, renew)
	}
}

// checkInviteTargets reports whether the rooms and accounts of entry n are ready for it.
func (p *planner) checkInviteTargets(n int, label string, want bus.NewInvite) (isReady bool) {
	isReady = true
	for _, given := range want.Rooms {
		p.enter("invites", n, "rooms", given.Room)
		room, exists := p.rooms[given.Room]
		switch _, isPlanned := p.file.Rooms[given.Room]; {
		case !exists && isPlanned:
			isReady = false
			p.awaitsInvitee = true
			p.addNote("%s waits until room %s exists", label, given.Room)
		case !exists:
			p.addProblem("%s names room %.64s, which does not exist%s", label, given.Room, p.suggestRoom(given.Room))
		case room.Status != bus.RoomActive:
			p.addProblem("%s names room %s, which is archived: remove that line", label, given.Room)
		case room.Encrypted:
			p.addProblem("%s names room %s, which is encrypted: only its owners can admit each member", label, given.Room)
		}
	}
	for _, given := range want.Accounts {
		p.enter("invites", n, "accounts", given.Account)
		p.checkAccountUsable(given.Account)
	}
	return isReady
}

func (p *planner) planWithdrawReusable(i bus.InviteInfo, hosts int, isReplaced bool) {
	label := fmt.Sprintf("the reusable invite for %s (%s)", i.Reusable.Handles, i.ID)
	p.planWithdrawal(i.ID, label)
	p.markIrreversible()
	if isReplaced {
		p.addDetails("what an invite gives cannot change, so another one replaces it")
	}
	if hosts == 0 {
		return
	}
	p.addDetails(fmt.Sprintf("hosts that keep what it gave them, and cannot be rebuilt any more: %d", hosts))
	if !p.opts.PruneInvites {
		p.refuse(label+" has hosts", "copy the invite's entry from `unibusctl access export` into the file, or add --prune-invites to withdraw it")
		return
	}
	p.addNote("the hosts of %s keep their access; to revoke them: %s", label, bus.Command("unibusctl invite withdraw %s --revoke-users", i.ID))
}

// describeInvite returns a line for each thing that an invite gives.
func describeInvite(i bus.NewInvite) (lines []string) {
	if i.Reusable != nil {
		line := fmt.Sprintf("up to %d hosts", i.Reusable.MaxUses)
		if i.Until != nil {
			line += ", until " + i.Until.Format(time.RFC3339)
		}
		if i.Access != 0 {
			line += ", each for " + formatSeconds(int64(i.Access/time.Second))
		}
		if after := i.Reusable.ReclaimAfter; after != 0 {
			line += ", reclaim_after " + formatSeconds(after)
		}
		if after := i.Reusable.ExpireAbsent; after != 0 {
			line += ", expire_absent " + formatSeconds(after)
		}
		lines = append(lines, line)
	}
	for _, r := range i.Rooms {
		lines = append(lines, fmt.Sprintf("room %s: %s", r.Room, membership{role: r.Role, topics: r.Topics}))
	}
	for _, a := range i.Accounts {
		line := fmt.Sprintf("account %s: %s", a.Account, a.AccountRights)
		if a.Account == i.DefaultAccount {
			line += ", as the default"
		}
		lines = append(lines, line)
	}
	return lines
}

package access

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
)

// This file finds the users whose grants or topic patterns would not fit, so that apply does not fail halfway.

// unplannedUse is what counts against the limits of users, although no plan is concerned with it.
type unplannedUse struct {
	endedGrants map[bus.Handle][]bus.GrantInfo // they stay in the record
	patterns    map[bus.Handle]int             // in the rooms whose members are not read
}

func (s *State) readEndedGrants(ctx context.Context, cluster Cluster, f File) error {
	source, hasGrants := cluster.(Grants)
	if !hasGrants || len(f.Accounts) == 0 {
		return nil
	}
	all, err := source.Grants(ctx, bus.GrantQuery{All: true})
	if bus.CodeOf(err) == bus.NotFound { // an older release
		return nil
	}
	s.unplanned.endedGrants = map[bus.Handle][]bus.GrantInfo{}
	for _, g := range all {
		if g.Ended && g.Status != bus.Revoked {
			s.unplanned.endedGrants[g.Handle] = append(s.unplanned.endedGrants[g.Handle], g)
		}
	}
	return err
}

// readOtherPatterns reads only the users to whom f gives more patterns, and whom the unread rooms could take beyond the limit.
func (s *State) readOtherPatterns(ctx context.Context, cluster Cluster, f File) error {
	isUnread := map[bus.RoomID]bool{}
	present, gained := map[bus.Handle]int{}, map[bus.Handle]int{}
	for _, r := range s.Rooms {
		if r.Status == bus.RoomActive && r.Members == nil {
			isUnread[r.Room] = true
		}
		for _, m := range r.Members {
			present[m.Handle] += countPatterns(m.Topics)
			if _, isNamed := f.Rooms[r.Room].Members[m.Handle]; isNamed {
				gained[m.Handle] -= countPatterns(m.Topics)
			}
		}
	}
	if len(isUnread) == 0 {
		return nil
	}
	for _, r := range f.Rooms {
		for h, entry := range r.Members {
			m, _ := parseMembership(entry) // the planner reports a wrong entry
			gained[h] += countPatterns(m.topics)
		}
	}
	inDoubt := slices.DeleteFunc(slices.Clone(s.Users), func(u bus.UserInfo) bool {
		most := present[u.Handle] + gained[u.Handle] + len(isUnread)*2*bus.MaxTopicPatterns
		return u.Status == bus.Revoked || gained[u.Handle] <= 0 || most <= bus.MaxTopicPatternsPerUser
	})
	s.unplanned.patterns = map[bus.Handle]int{}
	return admin.RunConcurrently(len(inDoubt), admin.MaxConcurrentChanges,
		func(i int) string { return inDoubt[i].NKey },
		func(i int) (bus.UserDetail, error) { return cluster.User(ctx, inDoubt[i].NKey) },
		func(_ int, u bus.UserDetail) error {
			for _, r := range u.Rooms {
				if isUnread[r.Room] {
					s.unplanned.patterns[u.Handle] += countPatterns(r.Topics)
				}
			}
			return nil
		})
}

func countPatterns(t *bus.TopicPermissions) int {
	if t == nil {
		return 0
	}
	return len(t.Subscribe) + len(t.Publish)
}

// checkUserLimits must follow forecast. It never objects to a plan that only takes rooms or accounts away.
func (p *planner) checkUserLimits() {
	for _, h := range slices.Sorted(maps.Keys(p.changedHoldings)) {
		before, after := p.holdingsOf(h), p.changedHoldings[h]
		had, has := p.countReadPatterns(before), p.countReadPatterns(after)
		if total := has + p.unplanned.patterns[h]; has > had && total > bus.MaxTopicPatternsPerUser {
			p.addProblem("%s would have %d topic patterns in all rooms, but the limit is %d", h, total, bus.MaxTopicPatternsPerUser)
		}
		if err := checkGrantsFit(slices.Concat(p.unplanned.endedGrants[h], before.Grants), after.Grants); err != nil {
			p.addProblem("%s cannot have these grants: %v (including expired and revoked grants)", h, err)
		}
	}
}

func (p *planner) countReadPatterns(h holdings) (n int) {
	for id, s := range h.seats {
		if _, isNamed := p.file.Rooms[id]; isNamed || p.rooms[id].Members != nil {
			n += countPatterns(s.topics)
		}
	}
	return n
}

// checkGrantsFit returns an error if a record with the stored grants cannot take the planned ones. Groups have a limit of their own.
func checkGrantsFit(stored, planned []bus.GrantInfo) error {
	own := map[bus.AppAccount]bus.AccountAccess{}
	for _, g := range stored {
		if g.GrantedBy != bus.SSOActor {
			own[g.Account] = g.AccountAccess
		}
	}
	isChanged := false
	for _, g := range planned {
		if g.GrantedBy != bus.SSOActor && !own[g.Account].Equal(g.AccountRights) {
			own[g.Account] = g.AccountAccess
			isChanged = true
		}
	}
	if !isChanged {
		return nil
	}
	return bus.ValidateAccountAccess(slices.Collect(maps.Values(own)))
}

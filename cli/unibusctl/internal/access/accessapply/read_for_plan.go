package accessapply

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
)

// This file chooses what a plan needs of the cluster's state, and in which order to read it.

// readState reads the parts of the cluster's state that the access file depends on. It also checks a new identity
// provider, if the file has one.
func (a *applier) readState(ctx context.Context) (accessplan.State, error) {
	ctx, cancel := a.WithTimeout(ctx, StateTimeout)
	defer cancel()
	if a.Account != "" {
		return a.readAccountState(ctx)
	}

	hasAccountsAndQueues := a.file.Version >= accessfile.Version3 // earlier files can't describe them
	state, err := a.readLists(ctx)
	if err != nil {
		return state, err
	}

	// Whether these are needed depends on the lists.
	if err := readLimits(ctx, &state, a.cluster, a.file); err != nil {
		return state, err
	}
	if a.needsSSO(state) {
		if err := readSSO(ctx, &state, a.Accounts); err != nil {
			return state, err
		}
	}
	if state.NeedsFormerNames(a.file) { // for this, a node reads the reservation of every username from the stream
		state.FormerNames, _ = a.cluster.FormerNames(ctx) // best effort: the cluster itself rejects former names later
	}
	if state.NeedsTokens(a.file) {
		if err := readTokens(ctx, &state, a.Grants); err != nil {
			return state, err
		}
	}
	if err := a.checkIssuer(ctx, state.SSO); err != nil {
		return state, err
	}
	if a.ReadStreams != nil {
		state.ReadTestedStreams(ctx, a.ReadStreams, a.file.Tests)
	}
	if !hasAccountsAndQueues {
		return state, nil
	}

	// The queues come last, because a broken stream may use up the time.
	err = readQueues(ctx, &state, a.Queues)
	readConsumerUsage(ctx, &state, a.Queues, a.file)
	return state, err
}

// readLists reads the lists that every plan needs. A file of any version can end grants and workload logins.
func (a *applier) readLists(ctx context.Context) (accessplan.State, error) {
	s := accessplan.State{Now: a.Now()}
	if !a.Direct {
		me, err := a.cluster.Me(ctx)
		if err != nil {
			return s, err
		}
		if err := redirectOwner(me, bus.Command("unibusctl apply %s", a.Invoked().Args)); err != nil {
			return s, err
		}
		s.Caller = me.Handle
	}

	revision := readAccessRevision(ctx, a.cluster)
	err := readConcurrently(
		func() error { return a.readUsersAndGrants(ctx, &s) },
		func() error { return readInvitesAndHooks(ctx, &s, a.cluster) },
		func() error {
			return readRooms(ctx, &s, a.cluster, append(slices.Clip(a.rooms), a.file.Tests.Rooms()...))
		},
		func() error { return readWorkloads(ctx, &s, a.Workloads) },
		func() error { readDeclaredAccounts(ctx, &s, a.Grants, a.file); return nil },
	)
	if err == nil {
		a.lastGrants = grantSnapshot{revision, s.Grants, s.EndedGrants}
	}
	return s, err
}

// readUsersAndGrants reads both lists at once, unless the users can show which grants have changed since the last time.
func (a *applier) readUsersAndGrants(ctx context.Context, s *accessplan.State) error {
	if a.lastGrants.revision == 0 {
		return readConcurrently(func() error { return readUsers(ctx, s, a.cluster) }, func() error { return readGrants(ctx, s, a.Grants) })
	}
	if err := readUsers(ctx, s, a.cluster); err != nil {
		return err
	}
	return a.lastGrants.update(ctx, s, a.Grants)
}

// needsSSO reports whether the plan can depend on the settings of single sign-on.
func (a *applier) needsSSO(s accessplan.State) bool {
	return a.file.SSO != nil || a.Strict || slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().UsesSSO() })
}

package accessapply

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/internal/control/admin"
)

// grantLister lists the grants for application accounts.
type grantLister interface {
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
}

// readGrants reads the current and the ended grants into s: those of s.Account if that is set, and otherwise all.
func readGrants(ctx context.Context, s *accessplan.State, from grantLister) error {
	all, err := from.Grants(ctx, bus.GrantQuery{Account: s.Account, All: true})
	setGrants(s, all)
	return err
}

// setGrants sorts all, which it modifies, into the current and the ended grants of s.
func setGrants(s *accessplan.State, all []bus.GrantInfo) {
	// Skip users who are themselves revoked, since a plan gives them nothing.
	all = slices.DeleteFunc(all, func(g bus.GrantInfo) bool { return g.Status == bus.Revoked })
	hasEnded := func(g bus.GrantInfo) bool { return g.Ended }
	s.EndedGrants = lists.Filter(all, hasEnded)
	s.Grants = slices.DeleteFunc(all, hasEnded)
}

// readTokens reads the cluster's login tokens into s.
func readTokens(ctx context.Context, s *accessplan.State, from accessplan.Grants) (err error) {
	s.Tokens, err = from.LoginTokens(ctx, "")
	return err
}

// readDeclaredAccounts sets s.DeclaredAccounts to the application accounts that the servers are configured with. It
// does nothing unless f grants or tests access to an account.
func readDeclaredAccounts(ctx context.Context, s *accessplan.State, from accessplan.Grants, f accessfile.File) {
	if len(f.Accounts) == 0 && !f.Tests.MentionAccounts() &&
		!slices.ContainsFunc(f.Invites, func(i accessfile.Invite) bool { return len(i.Accounts) > 0 }) {
		return
	}

	// Only the file's tests depend on an account's streams and wildcard setting.
	list, err := from.AppAccounts(ctx, bus.AppAccountQuery{Account: s.Account, SkipUsage: !f.Tests.MentionAccounts()})
	if err != nil {
		// Leave the accounts unknown. The cluster checks each grant again, and unresponsive servers must not keep a
		// file from taking access away.
		return
	}

	s.DidAllNodesAnswer = len(list.Missing) == 0 // if a node didn't respond, an account may be declared although it isn't listed
	s.DeclaredAccounts = map[bus.AppAccount]bus.AppAccountInfo{}
	for _, a := range list.Accounts {
		if a.Declared {
			s.DeclaredAccounts[a.Name] = a
		}
	}
}

// readConsumerUsage sets s.ConsumerUsage if f has a queue that doesn't exist yet. source is nil with --direct.
func readConsumerUsage(ctx context.Context, s *accessplan.State, source accessplan.Queues, f accessfile.File) {
	newQueues := 0
	for id, room := range f.Rooms {
		if s.UnreadQueues[id] == nil {
			newQueues += accessplan.CountNewQueues(s.Queues[id], room)
		}
	}
	if source == nil || newQueues == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, queueReadTimeout)
	defer cancel()

	// Ignore errors. Neither an rc.7 node, which lacks this route, nor a broken stream in some other room may keep a
	// file from taking access away, and the cluster enforces the limits anyway.
	if usage, err := source.ConsumerUsage(ctx); err == nil {
		s.ConsumerUsage = &usage
	}
}

// queueReadTimeout is a little longer than a node waits for the leader of a queue.
const queueReadTimeout = 15 * time.Second

// readQueues reads the work queues of the rooms whose members are in s. source is nil with --direct. A room that fails
// goes into s.UnreadQueues instead of causing an error, because a broken stream must not keep a file from taking access
// away.
func readQueues(ctx context.Context, s *accessplan.State, source accessplan.Queues) error {
	s.Queues = map[bus.RoomID][]bus.ConfiguredQueue{}
	s.UnreadQueues = map[bus.RoomID]error{}
	rooms := slices.DeleteFunc(slices.Clone(s.Rooms),
		func(r bus.RoomDetail) bool { return r.Members == nil || !accessplan.MayHaveQueues(r.RoomInfo) })

	type response struct {
		queues []bus.ConfiguredQueue
		err    error
	}

	// The three functions give each call's ordering key, read one room, and store one result.
	return admin.RunConcurrently(len(rooms), admin.MaxConcurrentChanges, func(i int) string { return string(rooms[i].Room) },
		func(i int) (response, error) {
			if source == nil {
				return response{err: accessplan.ErrQueuesNeedAPI}, nil
			}

			ctx, cancel := context.WithTimeout(ctx, queueReadTimeout)
			defer cancel()
			queues, err := source.QueueSettings(ctx, rooms[i].Room)
			return response{queues, err}, nil
		}, func(i int, r response) error {
			if r.err != nil {
				s.UnreadQueues[rooms[i].Room] = r.err
			} else {
				s.Queues[rooms[i].Room] = r.queues
			}
			return nil
		})
}

// readSSO reads the cluster's single sign-on settings into s.
func readSSO(ctx context.Context, s *accessplan.State, from admin.Accounts) error {
	settings, err := from.SSO(ctx)
	s.SSO = settings.SSOSettings
	return err
}

// readWorkloads reads the cluster's issuers and workload logins into s.
func readWorkloads(ctx context.Context, s *accessplan.State, from accessplan.Workloads) (err error) {
	s.Issuers, err = from.Issuers(ctx)
	if err != nil || len(s.Issuers) == 0 { // without an issuer, no workload login can be valid
		return err
	}
	s.Workloads, err = from.WorkloadLogins(ctx, "")
	return err
}

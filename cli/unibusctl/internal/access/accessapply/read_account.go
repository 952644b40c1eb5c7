package accessapply

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/internal/control/admin"
)

// This file reads the state of one application account, with only the requests that its owners may send.

// AccountAPI is the part of the API that an account file needs, beyond what its steps use.
type AccountAPI interface {
	Me(ctx context.Context) (bus.UserDetail, error)
	User(ctx context.Context, user string) (bus.UserDetail, error)
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error)
	FindWorkloadLogins(ctx context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error)
	AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error)
	Issuers(ctx context.Context) ([]bus.IssuerInfo, error)
	PreviewGrant(ctx context.Context, account bus.AppAccount, user string, c bus.GrantChange) (bus.AccessPreview, error)
	PreviewService(ctx context.Context, account bus.AppAccount, name bus.Handle, c bus.GrantChange) (bus.AccessPreview, error)
}

// maxConcurrentLookups is low, because an owner has a member's rate limit.
const maxConcurrentLookups = 4

// readAccount reads the grants, invites and workload logins of one account. The state's users are the caller, and those
// who have or had a grant.
func readAccount(ctx context.Context, api AccountAPI, account bus.AppAccount, now time.Time) (accessplan.State, error) {
	me, err := api.Me(ctx)
	if err != nil {
		return accessplan.State{}, err
	}

	// Anybody else would get lists of only their own rows, which look like a nearly empty account.
	isOwner := slices.Contains(me.OwnedAccounts, account)
	if !isOwner && !me.Role.MayInspect() {
		return accessplan.State{}, bus.E(bus.Forbidden, "only the owners of account %s, admins and auditors can export or compare its access file", account).
			WithHint("ask an admin to make you an owner")
	}

	s := accessplan.State{Now: now, Caller: me.Handle, Account: account, MayChangeAccount: isOwner || me.Role == bus.Admin}
	err = readConcurrently(
		func() error { return readGrants(ctx, &s, api) },
		func() (err error) { s.Invites, err = api.AccountInvites(ctx, account); return err },
		func() (err error) {
			s.Workloads, err = api.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account})
			return err
		},
	)
	if err != nil {
		return s, err
	}

	s.Users = []bus.UserInfo{me.UserInfo}
	for _, g := range slices.Concat(s.Grants, s.EndedGrants) {
		user, err := granteeOf(g, now)
		if err != nil {
			return s, err
		}
		if user.SignPub != me.SignPub {
			s.Users = append(s.Users, user)
		}
	}
	return s, nil
}

// granteeOf returns what a grant says about its user.
func granteeOf(g bus.GrantInfo, now time.Time) (bus.UserInfo, error) {
	key, err := bus.ParseUserKey(g.NKey)
	user := bus.UserInfo{SignPub: key, NKey: g.NKey, Handle: g.Handle, Role: bus.Member, Status: g.Status, Machine: g.Machine}
	if g.Home {
		user.Home = g.Account
	}
	if g.UserExpired {
		user.ExpiresAt = &now // the grant doesn't say when
	}
	return user, err
}

// readAccountState reads what the plan of an account file depends on.
func (a *applier) readAccountState(ctx context.Context) (accessplan.State, error) {
	s, err := readAccount(ctx, a.AccountAPI, a.Account, a.Now())
	if err != nil {
		return s, err
	}

	err = readConcurrently(
		func() error { return readNewcomers(ctx, &s, a.AccountAPI, a.file) },
		func() (err error) { s.Issuers, err = a.AccountAPI.Issuers(ctx); return err },
		func() (err error) {
			s.Tokens, err = a.AccountAPI.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: a.Account})
			return err
		},
		func() error { readDeclaredAccounts(ctx, &s, a.Grants, a.file); return nil },
	)
	if err == nil && a.ReadStreams != nil {
		s.ReadTestedStreams(ctx, a.ReadStreams, a.file.Tests)
	}
	return s, err
}

// readNewcomers adds to s the existing users that f names, and who have never had the account.
func readNewcomers(ctx context.Context, s *accessplan.State, api AccountAPI, f accessfile.File) error {
	names := slices.AppendSeq(slices.Collect(maps.Keys(f.Users)), maps.Keys(f.Accounts[s.Account].Users))
	for _, t := range f.Tests {
		names = append(names, t.User)
	}

	isKnown := map[bus.Handle]bool{}
	for _, u := range s.Users {
		isKnown[u.Handle] = true
	}
	names = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(names))), func(name bus.Handle) bool {
		_, err := bus.ParseHandle(string(name)) // the planner reports an invalid name
		return isKnown[name] || err != nil
	})

	return admin.RunConcurrently(len(names), maxConcurrentLookups, func(i int) string { return string(names[i]) },
		func(i int) (bus.UserDetail, error) {
			user, err := api.User(ctx, string(names[i]))
			if bus.CodeOf(err) == bus.NotFound {
				return bus.UserDetail{}, nil
			}
			return user, err
		}, func(i int, user bus.UserDetail) error {
			if user.Handle == names[i] {
				s.Users = append(s.Users, user.UserInfo)
			}
			return nil
		})
}

// checkGrant asks the cluster whether it would accept a grant of an account file.
func (a *applier) checkGrant(ctx context.Context, user bus.Handle, isNewService bool, request bus.GrantChange) (err error) {
	ctx, cancel := a.WithTimeout(ctx, StateTimeout)
	defer cancel()

	if isNewService {
		_, err = a.AccountAPI.PreviewService(ctx, a.Account, user, request)
	} else {
		_, err = a.AccountAPI.PreviewGrant(ctx, a.Account, string(user), request)
	}
	return err
}

// redirectOwner returns an error if the caller owns an account, but may not read the whole cluster. Its hint is command
// with --account.
func redirectOwner(me bus.UserDetail, command string) error {
	if len(me.OwnedAccounts) == 0 || me.Role.MayInspect() {
		return nil
	}
	return bus.E(bus.Forbidden, "only admins and auditors can use an access file for the whole cluster, but you can use one for an account that you own").
		WithHint("%s --account %s", bus.ShellLiteral(command), me.OwnedAccounts[0])
}

// withAccountFlag returns a command for a hint, with --account if the run has it.
func (a *applier) withAccountFlag(command string) string {
	if a.Account == "" {
		return command
	}
	return command + " --account " + string(a.Account)
}

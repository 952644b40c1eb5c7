package grantcheck

import (
	"context"
	"slices"

	"unibus.internal/bus"
)

// This file reads what an inquiry needs from a cluster, and nothing about the accounts that can't affect the answer.

// Source reads a cluster's access records.
type Source interface {
	AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error)
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error)
	FindWorkloadLogins(ctx context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error)
	Invites(ctx context.Context) ([]bus.InviteInfo, error)
}

// ReadAccounts returns the accounts for an inquiry about the account called name. That is only this account if it has no
// shares. Otherwise, or if name is empty, it is all of them.
func ReadAccounts(ctx context.Context, source Source, name bus.AppAccount) (bus.AppAccountList, error) {
	list, err := source.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	hasShares := slices.ContainsFunc(list.Accounts, func(a bus.AppAccountInfo) bool { return len(a.Shares) > 0 })
	if err != nil || name == "" || !hasShares {
		return list, err
	}
	return source.AppAccounts(ctx, bus.AppAccountQuery{})
}

// ReadRecords reads the grants, tokens, workload logins and invites that can affect the answer. It leaves the result's
// Now and Groups to the caller.
func (in *Inquiry) ReadRecords(ctx context.Context, source Source) (r Records, err error) {
	reached := in.reachedAccounts()
	for _, account := range in.withSharePartners(reached) {
		grants, err := source.Grants(ctx, bus.GrantQuery{Account: account})
		if err != nil {
			return r, err
		}
		r.Grants = append(r.Grants, grants...)
	}

	for _, account := range reached {
		tokens, err := source.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account})
		if err != nil {
			return r, err
		}
		r.Tokens = append(r.Tokens, tokens...)

		logins, err := source.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account})
		if err != nil {
			return r, err
		}
		r.Workloads = append(r.Workloads, logins...)
	}

	r.Invites, err = source.Invites(ctx)
	return r, err
}

// reachedAccounts returns the accounts whose users may have the access in question, sorted by name.
func (in *Inquiry) reachedAccounts() []bus.AppAccount {
	accounts := []bus.AppAccount{in.home.account.Name}
	for _, cr := range in.crossings {
		accounts = append(accounts, cr.to.Name)
	}
	slices.Sort(accounts)
	return slices.Compact(accounts)
}

// withSharePartners returns accounts, and those in which their users could receive replies, sorted by name.
func (in *Inquiry) withSharePartners(accounts []bus.AppAccount) []bus.AppAccount {
	all := slices.Clone(accounts)
	for _, account := range accounts {
		all = append(all, in.inboxAccounts(account)...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Package leftovers keeps the credentials of a removed application account from opening a new one.
//
// Grants, tokens, invites and groups refer to an account by name, and remain when it is removed. Every command that
// gives the servers another account therefore runs a [Check] first, which rejects a name that such records refer to.
package leftovers

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/wording"
)

// maxNamed is how many users, tokens, invites or groups a description names of each kind.
const maxNamed = 5

// Check decides whether accounts may be added to a cluster.
type Check struct {
	Open  func(context.Context, nodes.Reach) (*admin.Live, error) // nil if the caller can't reach the cluster
	Reach nodes.Reach

	// Stored holds the streams on the nodes' disks. An account with streams can't be removed, so adding it only repairs a
	// configuration that has lost it.
	Stored []bus.AppStream
	// Kept names the accounts whose stored access the operator has explicitly asked to keep.
	Kept []bus.AppAccount
	// KeepAdvice says how to ask for that. It follows a colon, and has one %s for the account. The default is to use
	// "account add".
	KeepAdvice string
}

// Added returns the accounts in after that aren't in before.
func Added(before, after []bus.AppAccount) []bus.AppAccount {
	return slices.DeleteFunc(slices.Clone(after), func(name bus.AppAccount) bool { return slices.Contains(before, name) })
}

// Unchecked returns those of the added accounts that can't be accepted without reading the cluster's records.
func (c Check) Unchecked(added []bus.AppAccount) []bus.AppAccount {
	return slices.DeleteFunc(Added(c.Kept, added), func(name bus.AppAccount) bool {
		return slices.ContainsFunc(c.Stored, func(s bus.AppStream) bool { return s.Account == name })
	})
}

// Run returns a bus.Conflict error if stored records would give access to one of the added accounts, and a
// bus.Unavailable error if it can't find out. It connects to the cluster only if there is an account to check.
func (c Check) Run(ctx context.Context, added []bus.AppAccount) error {
	names := c.Unchecked(added)
	if len(names) == 0 {
		return nil
	}

	found, err := c.read(ctx, names)
	if err != nil {
		return bus.E(bus.Unavailable, "cannot add account %s without checking whether old credentials would open it: %w", names[0], err).
			WithHint("start the cluster without the new account, check it with unibusctl status, and then add the account")
	}
	if len(found) == 0 {
		return nil
	}

	keepAdvice := c.KeepAdvice
	if keepAdvice == "" {
		keepAdvice = "unibusctl account add %s --keep-access"
	}
	return bus.E(bus.Conflict, "cannot add account %s, because access that is already stored for this name would apply to it (%s)",
		found[0].Account, strings.Join(Describe(found[0]), "; ")).
		WithHint("choose another name. Only if that access is meant for this account, for example after a restore: "+keepAdvice, found[0].Account)
}

func (c Check) read(ctx context.Context, names []bus.AppAccount) ([]bus.AppAccountLeftovers, error) {
	if c.Open == nil {
		return nil, bus.E(bus.Unavailable, "this command doesn't connect to the cluster")
	}
	live, err := c.Open(ctx, c.Reach)
	if err != nil {
		return nil, err
	}
	defer live.Close()
	return live.LeftoversOfNewAccounts(ctx, names)
}

// Describe returns a phrase for each kind of record in left, such as "grants: ann, bob".
func Describe(left bus.AppAccountLeftovers) []string {
	return slices.Concat(
		describeKind("owners", left.Owners),
		describeKind("grants", left.Grants),
		describeKind("login tokens", left.Tokens),
		describeKind("workload logins", left.Workloads),
		describeKind("invites", left.Invites),
		describeKind("single sign-on groups", left.Groups),
		describeKind("default account of", left.Defaults),
		describeKind("ended grants", left.EndedGrants),
		describeKind("ended invites", left.EndedInvites),
	)
}

// describeKind returns one phrase with the first few names, or nothing if there are none.
func describeKind[Name ~string](kind string, names []Name) []string {
	if len(names) == 0 {
		return nil
	}
	var first []string
	for _, name := range names[:min(len(names), maxNamed)] {
		first = append(first, string(name))
	}
	return []string{kind + ": " + wording.JoinFirst(first, maxNamed, len(names))}
}

package accesscmd

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// usernameResolver turns the keys in audit records into usernames. It looks them up in batches, and only once a name is
// needed, because JSON output keeps the keys.
type usernameResolver struct {
	lookUp  func(nkeys []string) map[string]bus.Handle
	known   map[string]bus.Handle // by nkey; empty if the lookup gave no name
	pending map[string]bool       // the nkeys to include in the next lookup
}

// newUsernameResolver returns a resolver for the audit records of account, which may be empty.
func newUsernameResolver(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, account bus.AppAccount) *usernameResolver {
	r := &usernameResolver{known: map[string]bus.Handle{}, pending: map[string]bool{}}
	r.lookUp = func(nkeys []string) map[string]bus.Handle {
		if account != "" && !a.Settings.Direct {
			if me, _ := b.Me(ctx); !me.Role.MayInspect() {
				return usernamesForOwner(ctx, b, account, nkeys)
			}
		}
		return unambiguousUsernames(ctx, b, nkeys)
	}
	return r
}

// expect notes the keys in records, so that one lookup covers them all.
func (r *usernameResolver) expect(records []bus.AuditRecord) {
	for _, record := range records {
		r.expectKey(record.Actor)
		r.expectKey(record.User)
	}
}

func (r *usernameResolver) expectKey(nkey string) {
	if _, isKnown := r.known[nkey]; !isKnown && nkey != "" {
		r.pending[nkey] = true
	}
}

// usernameOf returns the username for a key. It returns the key itself if the name is unknown or ambiguous, or can't be
// read.
func (r *usernameResolver) usernameOf(nkey string) string {
	r.expectKey(nkey)
	if r.pending[nkey] {
		found := r.lookUp(slices.Collect(maps.Keys(r.pending)))
		for key := range r.pending {
			r.known[key] = found[key]
		}
		clear(r.pending)
	}

	if name := r.known[nkey]; name != "" {
		return string(name)
	}
	return nkey
}

// unambiguousUsernames returns the usernames of nkeys. It omits a name that another key, such as a replacement, shares.
func unambiguousUsernames(ctx context.Context, b cmdutil.Backend, nkeys []string) map[string]bus.Handle {
	users, _ := b.UsersByKey(ctx, cmdutil.UserKeysAmong(nkeys))
	keyCounts := map[bus.Handle]int{}
	for _, u := range users {
		keyCounts[u.Handle]++
	}

	names := map[string]bus.Handle{}
	for _, u := range users {
		if keyCounts[u.Handle] == 1 {
			names[u.NKey] = u.Handle
		}
	}
	return names
}

// usernamesForOwner returns the usernames of nkeys for an account's owner, who may not list users. Most are in the
// account's grants. The rest, such as those of admins, are looked up one by one.
func usernamesForOwner(ctx context.Context, b cmdutil.Backend, account bus.AppAccount, nkeys []string) map[string]bus.Handle {
	names := map[string]bus.Handle{}
	grants, _ := b.Grants(ctx, bus.GrantQuery{Account: account, All: true})
	for _, g := range grants {
		names[g.NKey] = g.Handle
	}

	for _, k := range cmdutil.UserKeysAmong(nkeys) {
		if names[k.NKey()] == "" {
			u, _ := b.User(ctx, k.NKey())
			names[k.NKey()] = u.Handle
		}
	}
	return names
}

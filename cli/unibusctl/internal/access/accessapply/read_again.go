package accessapply

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
)

// This file makes the comparison after a few changes cheaper. The users have to be read again, because somebody else may
// have changed any of them. But grants are part of their user's record, whose revision shows whether it was written.

// maxRereadUsers is the number of changed users up to which reading their grants one by one is worth it.
const maxRereadUsers = 20

// grantSnapshot is an earlier result of reading all grants.
type grantSnapshot struct {
	revision uint64 // of the access records, from before the grants were read; 0 if unknown
	current  []bus.GrantInfo
	ended    []bus.GrantInfo
}

// readAccessRevision returns the newest revision of the access records, or 0 if the cluster doesn't say.
func readAccessRevision(ctx context.Context, cluster Cluster) uint64 {
	api, isAPI := cluster.(interface {
		AccessRevision(ctx context.Context) (uint64, error)
	})
	if !isAPI {
		return 0 // with --direct, all records are in memory anyway
	}
	revision, _ := api.AccessRevision(ctx) // 0 only makes the next comparison read more
	return revision
}

// update sets the grants of s, whose users have just been read. It reads only the grants that may differ from the
// snapshot, unless there are many.
func (snapshot grantSnapshot) update(ctx context.Context, s *accessplan.State, from grantLister) error {
	isChanged := map[string]bool{} // by nkey
	isUser := map[string]bool{}
	for _, u := range s.Users {
		isUser[u.NKey] = true
		if u.Revision > snapshot.revision {
			isChanged[u.NKey] = true
		}
	}
	for _, g := range snapshot.current {
		if accessfile.IsExpiredAt(g.ExpiresAt, s.Now) { // an expiry takes effect without a write
			isChanged[g.NKey] = true
		}
	}
	if len(isChanged) > maxRereadUsers {
		return readGrants(ctx, s, from)
	}

	all := slices.DeleteFunc(slices.Concat(snapshot.current, snapshot.ended), func(g bus.GrantInfo) bool { return isChanged[g.NKey] || !isUser[g.NKey] })
	for nkey := range isChanged {
		grants, err := from.Grants(ctx, bus.GrantQuery{User: nkey, All: true})
		if err != nil {
			return err
		}
		all = append(all, slices.DeleteFunc(grants, func(g bus.GrantInfo) bool { return g.NKey != nkey })...)
	}
	setGrants(s, all)
	return nil
}

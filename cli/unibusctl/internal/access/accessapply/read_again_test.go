package accessapply

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
)

// countingGrants lists grants, and records for which user it was asked. "" stands for all.
type countingGrants struct {
	grants []bus.GrantInfo
	asked  []string
}

func (c *countingGrants) Grants(_ context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error) {
	c.asked = append(c.asked, q.User)
	return slices.DeleteFunc(slices.Clone(c.grants), func(g bus.GrantInfo) bool { return q.User != "" && g.NKey != q.User }), nil
}

func TestOnlyChangedGrantsAreReadAgain(t *testing.T) {
	s := accessplan.State{Now: time.Now()}
	snapshot := grantSnapshot{revision: 100}
	for i := range 50 {
		s.Users = append(s.Users, bus.UserInfo{NKey: fmt.Sprint(i), Revision: 100})
		snapshot.current = append(snapshot.current, bus.GrantInfo{NKey: fmt.Sprint(i)})
	}

	// The grant of user 1 has been revoked, and that of user 2 has expired.
	s.Users[1].Revision = 101
	snapshot.current[2].ExpiresAt = &s.Now
	cluster := &countingGrants{grants: slices.Clone(snapshot.current)}
	cluster.grants[1].Ended, cluster.grants[2].Ended = true, true

	wantUpdate := func(asked ...string) {
		t.Helper()
		cluster.asked = nil
		err := snapshot.update(t.Context(), &s, cluster)
		if slices.Sort(cluster.asked); err != nil || !slices.Equal(cluster.asked, asked) || len(s.Grants) != 48 || len(s.EndedGrants) != 2 {
			t.Errorf("asked for %q, and got %d current and %d ended grants: %v", cluster.asked, len(s.Grants), len(s.EndedGrants), err)
		}
	}
	wantUpdate("1", "2")

	snapshot.revision = 99
	wantUpdate("")
}

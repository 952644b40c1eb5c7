package accessplan

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func numberedEntries(n int, format string) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = fmt.Sprintf(format, i)
	}
	return strings.Join(entries, ", ")
}

// A plan accepts as much as the cluster does, and refuses one more. What the cluster has already counts.
func TestPlanFindsLimits(t *testing.T) {
	hasEndedGrant := func(s *shop) {
		s.EndedGrants = []bus.GrantInfo{{Account: "old", AccountRights: fullRights, Handle: "m", Ended: true}}
	}
	hasOtherPatterns := func(s *shop) {
		for i := range 25 {
			s.joinUnreadRoom(bus.RoomID(fmt.Sprint("other", i)), "m", &bus.TopicPermissions{Subscribe: []string{"a", "b", "c", "d"}})
		}
	}
	const room = "r%d: {members: {root: owner, m: {role: reader, subscribe: [a, b, c, d]}}}"
	for _, c := range []struct {
		file, entry string
		state       func(*shop)
		most        int
		want        string
	}{
		{"issuers: {%s}", "i%d: {url: 'https://k.example'}", nil, 99, "101 issuers"},
		{"users: {m: {key: @m, machine: true, workload_logins: {%s}}}", "w%d: {issuer: prod, account: shop, claims: {sub: a}}", nil, 19, "21 workload logins"},
		{"accounts: {%s}", "a%d: {users: {m: full}}", nil, 31, "at most 32 application accounts"},
		{"accounts: {%s}", "a%d: {users: {m: full}}", hasEndedGrant, 30, "at most 32 application accounts"},
		{"rooms: {%s}", room, nil, 32, "132 topic patterns"},
		{"rooms: {%s}", room, hasOtherPatterns, 7, "132 topic patterns"},
	} {
		s := newShop()
		s.addWorkload()
		if c.state != nil {
			c.state(s)
		}
		if _, err := s.plan(fmt.Sprintf(c.file, numberedEntries(c.most, c.entry)), Options{}); err != nil {
			t.Errorf("%d of %s: %.300v", c.most, c.entry, err)
		}
		if _, err := s.plan(fmt.Sprintf(c.file, numberedEntries(c.most+1, c.entry)), Options{}); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%d of %s: %.300v, want %q", c.most+1, c.entry, err, c.want)
		}
	}
}

package change

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// putRotatedKeys puts the keys of one person into a View, each of which replaced the previous
// one. made has the creator of each key from the second on. chain returns the keys.
func putRotatedKeys(t *testing.T, v *accesstest.Records, handle bus.Handle, at time.Time, made ...string) []bus.UserKey {
	t.Helper()
	users := []record.User{goodUser(newKey(t), handle)}
	for _, by := range made {
		old := &users[len(users)-1]
		next := goodUser(newKey(t), handle)
		next.Rotates, next.CreatedAt, next.CreatedBy = &old.Key, at, by
		if by == "itself" {
			next.CreatedBy = old.Key.NKey()
		}
		old.Status, old.RotatedTo, old.RevokedAt = bus.Revoked, &next.Key, &at
		users = append(users, next)
	}
	keys := make([]bus.UserKey, len(users))
	for i, u := range users {
		keys[i] = u.Key
		put(t, v, uint64(i+1), u.Key.Hex(), encode(t, u))
	}
	return keys
}

// Users may replace their own key three times a day. Replacements by an admin do not
// count.
func TestSelfRotationIsRateLimited(t *testing.T) {
	v := accesstest.New(t)
	newest := func(made ...string) record.User {
		keys := putRotatedKeys(t, v, "erin", v.T, made...)
		u, _, _ := v.State().User(keys[len(keys)-1])
		return u
	}
	for name, x := range map[string]struct {
		made []string
		want bus.Code
	}{
		"none":             {nil, ""},
		"two":              {[]string{"itself", "itself"}, ""},
		"three":            {[]string{"itself", "itself", "itself"}, bus.Conflict},
		"one by an admin":  {[]string{"itself", "itself", "direct"}, ""},
		"more since then":  {[]string{"direct", "itself", "itself"}, ""},
		"four, and no end": {[]string{"itself", "itself", "itself", "itself"}, bus.Conflict},
	} {
		u := newest(x.made...)
		if err := checkSelfRotationLimit(v.State(), u); bus.CodeOf(err) != x.want {
			t.Errorf("%s: %v, want %q", name, err, x.want)
		}
	}
	u := newest("itself", "itself", "itself")
	v.T = v.T.Add(25 * time.Hour)
	if err := checkSelfRotationLimit(v.State(), u); err != nil {
		t.Errorf("a day later: %v", err)
	}
}

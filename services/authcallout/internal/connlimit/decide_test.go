package connlimit

import "testing"

// A login fits while both limits have a free place, and a silent server's connections take none.
func TestDecide(t *testing.T) {
	alive := func(account, user int) serverUsage { return serverUsage{counts: counts{account, user}} }
	silent := func(account, user int) serverUsage { return serverUsage{counts{account, user}, true} }
	for name, c := range map[string]struct {
		limits  counts
		servers []serverUsage
		want    Verdict
	}{
		"an empty account":                 {counts{1, 1}, nil, Fits},
		"the last place":                   {counts{500, 0}, []serverUsage{alive(200, 200), alive(200, 0), alive(99, 9)}, Fits},
		"a full account":                   {counts{500, 0}, []serverUsage{alive(200, 0), alive(200, 0), alive(100, 0)}, AccountFull},
		"an account above its limit":       {counts{5, 0}, []serverUsage{alive(9, 0)}, AccountFull},
		"the places of a dead node":        {counts{500, 0}, []serverUsage{alive(250, 0), alive(249, 0), silent(500, 0)}, Fits},
		"full without the dead node":       {counts{500, 0}, []serverUsage{alive(250, 0), alive(250, 0), silent(1, 0)}, AccountFull},
		"the last place of a user":         {counts{500, 3}, []serverUsage{alive(100, 1), alive(100, 1)}, Fits},
		"a user at their limit":            {counts{500, 3}, []serverUsage{alive(100, 2), alive(100, 1)}, GrantFull},
		"a user's places on a dead node":   {counts{500, 3}, []serverUsage{alive(2, 2), silent(3, 3)}, Fits},
		"a grant gives no place of others": {counts{5, 9}, []serverUsage{alive(5, 1)}, AccountFull},
		"both are full":                    {counts{5, 5}, []serverUsage{alive(5, 5)}, GrantFull},
		"the account's limit is unknown":   {counts{0, 0}, []serverUsage{alive(9000, 9000)}, Fits},
		"only the user's limit is known":   {counts{0, 1}, []serverUsage{alive(1, 1)}, GrantFull},
	} {
		if got := decide(c.limits, c.servers); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

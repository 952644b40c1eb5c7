package wording

import "testing"

func TestCountsAndLists(t *testing.T) {
	names := []string{"a", "b", "c"}
	for _, c := range [][2]string{
		{CountAre(1, "change"), "1 change is"},
		{CountAre(0, "change"), "0 changes are"},
		{CountWere(1, "job"), "1 job was"},
		{CountWere(2, "job"), "2 jobs were"},
		{JoinFirst(names, 3, 3), "a, b, c"},
		{JoinFirst(names, 2, 3), "a, b and 1 more"},
		{JoinFirst(names, 5, 9), "a, b, c and 6 more"},
	} {
		if c[0] != c[1] {
			t.Errorf("%q, want %q", c[0], c[1])
		}
	}
}

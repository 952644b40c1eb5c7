package nodes

import (
	"fmt"
	"testing"
)

// The many warnings of one node leave room in the line of a check for those of the others.
func TestCheckNamesProblemsOfEachNode(t *testing.T) {
	v := Verdict{State: HasWarnings, Nodes: make([]NodeVerdict, 3)}
	for _, c := range []struct {
		node     string
		warnings int
	}{{"n1", 7}, {"n2", 1}, {"n3", 4}} {
		for i := range c.warnings {
			v.Problems = append(v.Problems, Problem{Nodes: []string{c.node}, What: fmt.Sprint("fault ", i), Next: "fix"})
		}
	}
	const want = "WARNING: n1: fault 0: fix; n1: fault 1: fix; n1: fault 2: fix; n2: fault 0: fix; n3: fault 0: fix; n3: fault 1: fix; and 6 more"
	if got := v.Check().Line; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

package sys

import (
	"slices"
	"testing"
)

// A link that only its account's list has is found, and a node without that list has proven nothing.
func TestAddLinks(t *testing.T) {
	all := ConnectionLists{Whole: map[string]*Listing{"A": {Rows: []Connection{{CID: 1}, {CID: 5, IsLeaf: true}}}, "B": {Node: "n2"}}}
	all.addLeafLinks(ConnectionLists{
		Whole:   map[string]*Listing{"A": {Rows: []Connection{{CID: 1}, {CID: 3, IsLeaf: true}, {CID: 5, IsLeaf: true}}}},
		Missing: []string{"n2"},
	})
	if rows := all.Whole["A"].Rows; len(rows) != 3 || rows[1].CID != 3 || !slices.Equal(all.Missing, []string{"n2"}) {
		t.Errorf("rows %+v, missing %q", rows, all.Missing)
	}
}

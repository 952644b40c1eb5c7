package sys

import (
	"slices"
	"testing"
)

func TestUnionIsWholeOnlyWhereEveryPartIs(t *testing.T) {
	listing := func(node string, cids ...uint64) *Listing {
		l := &Listing{Node: node}
		for _, cid := range cids {
			l.Rows = append(l.Rows, Connection{CID: cid})
		}
		return l
	}
	all := union([]ConnectionLists{
		{Whole: map[string]*Listing{"a": listing("n1", 2, 9), "b": listing("n2", 1), "c": listing("n3", 1)}},
		{Whole: map[string]*Listing{"a": listing("n1", 4, 9), "restarted": listing("n3", 1)}, Missing: []string{"n2"}},
	})

	var cids []uint64
	for _, row := range all.Whole["a"].Rows {
		cids = append(cids, row.CID)
	}
	if len(all.Whole) != 1 || !slices.Equal(cids, []uint64{2, 4, 9}) || !slices.Equal(all.Missing, []string{"n2", "n3"}) {
		t.Errorf("got %d whole lists, connections %v on n1, and missing nodes %v", len(all.Whole), cids, all.Missing)
	}
}

package sys

import (
	"slices"
	"testing"
)

// A list with many pages misses no connection that stays open while others open and
// close.
func TestListingSkipsNoConnection(t *testing.T) {
	serve := func(have []uint64, offset int) connzPage {
		offset = min(offset, len(have))
		p := connzPage{server: "N", node: "n1", offset: offset}
		for _, cid := range have[offset:min(len(have), offset+pageLimit)] {
			p.rows = append(p.rows, Connection{CID: cid})
		}
		return p
	}
	var start []uint64
	for n := range 5000 {
		start = append(start, uint64(n+1))
	}
	for name, change := range map[string]func(page int, have []uint64) []uint64{
		"at rest":                  func(_ int, have []uint64) []uint64 { return have },
		"one of the first closes":  func(_ int, have []uint64) []uint64 { return have[1:] },
		"many of the first close":  func(n int, have []uint64) []uint64 { return have[min(len(have), 300/(n+1)):] },
		"all close at once":        func(int, []uint64) []uint64 { return nil },
		"all but the newest close": func(_ int, have []uint64) []uint64 { return have[max(0, len(have)-10):] },
		"new ones open":            func(n int, have []uint64) []uint64 { return append(slices.Clone(have), uint64(10000+n)) },
	} {
		t.Run(name, func(t *testing.T) {
			have, offset := start, 0
			l := &Listing{}
			for n := 0; ; n++ {
				if n > 60 {
					t.Fatal("no end")
				}
				offset = l.addPage(serve(have, offset))
				if l.done {
					break
				}
				have = change(n, have)
			}
			seen := map[uint64]bool{}
			last := uint64(0)
			for _, r := range l.Rows {
				if r.CID <= last {
					t.Fatalf("%d follows %d", r.CID, last)
				}
				last = r.CID
				seen[r.CID] = true
			}
			for _, cid := range have { // these stay open all the time
				if cid <= 5000 && !seen[cid] {
					t.Fatalf("%d is missing", cid)
				}
			}
		})
	}
}

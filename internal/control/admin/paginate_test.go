package admin

import (
	"slices"
	"strings"
	"testing"
)

// An entry that exists throughout is on exactly one page, even if others are added or
// removed between two pages.
func TestPaginateIsStableUnderChanges(t *testing.T) {
	list := []string{"b", "d", "f", "h", "j", "l"}
	steps := []func(){
		func() { list = slices.Insert(list, 0, "a") },
		func() { list = slices.DeleteFunc(list, func(s string) bool { return s == "d" }) }, // the entry of the cursor is removed
	}
	var seen []string
	after := ""
	for _, step := range append(steps, func() {}) {
		page, next := paginate(list, 2, after, func(s string) string { return s })
		seen = append(seen, page...)
		if after = next; after == "" {
			break
		}
		step()
	}
	if got := strings.Join(seen, ""); got != "bdfhjl" {
		t.Errorf("pages %s", got)
	}
}

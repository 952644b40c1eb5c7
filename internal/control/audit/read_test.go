package audit

import (
	"testing"

	"unibus.internal/bus"
)

func TestOnlyBlocksWithoutTheNamesAreSkipped(t *testing.T) {
	q := query{AuditQuery: bus.AuditQuery{Account: "shop"}, users: []string{"UOLD", "UNEW"}}
	for block, want := range map[string]bool{
		`{"user":"UNEW","app_account":"shop"}`:      true,
		`{"user":"UOLD","detail":"account shop"}`:   true,
		`{"user":"UNEW","app_account":"sh\u006fp"}`: true,
		`{"user":"UNEW","app_account":"bank"}`:      false,
		`{"user":"UOTHER","app_account":"shop"}`:    false,
	} {
		if got := q.mayMatchBlock([]byte(block)); got != want {
			t.Errorf("%s may match: %t", block, got)
		}
	}
}

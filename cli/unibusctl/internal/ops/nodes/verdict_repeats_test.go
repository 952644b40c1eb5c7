package nodes

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
)

func TestProblemsWithTheSameCodeAreEachListedOnce(t *testing.T) {
	const code = condition.BucketNearLimit
	own := Health{Reached: true, Ready: true, Reason: "warning", Code: code, Error: "users"}
	own.Conditions = condition.ListPublic([]bus.NodeFault{{Code: code, What: "users"}, {Code: code, What: "rooms"}}, nil)
	n := NodeVerdict{Name: "n1", State: Serving, Health: &own}
	got := n.findProblems(healthz.Node{Conditions: own.Conditions}, false, time.Time{})
	if len(got) != 2 || got[0].What != "users" || got[1].What != "rooms" {
		t.Errorf("got %+v", got)
	}
}

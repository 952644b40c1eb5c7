package resync

import (
	"errors"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/natsd/replica"
)

func comparedOn(replicas int, on []string, differences ...replica.Difference) compare.AppComparison {
	return compare.AppComparison{Stream: "shop/A", Replicas: replicas, Compared: compare.ByMessages, Nodes: on, Differences: differences}
}

func countedOnAll(readFailed bool) compare.AppComparison {
	return compare.AppComparison{Replicas: 3, Compared: compare.ByCounts, Nodes: []string{"n1", "n2", "n3"}, ReadFailed: readFailed}
}

// The refill of n3 copies no loss in an account, and destroys what only n3 has only if it is told to.
func TestRefillFromEqualReplicasOfAccounts(t *testing.T) {
	type difference = replica.Difference
	all, withN1, others := []string{"n1", "n2", "n3"}, []string{"n1", "n3"}, []string{"n1", "n2"}
	unread := compare.AppComparison{Replicas: 3, Compared: compare.NotCompared, Nodes: all}
	dead := unread
	dead.Leaderless = true
	for name, c := range map[string]struct {
		compared   compare.AppComparison
		mayDiscard bool
		code       bus.Code
		found      int
	}{
		"whole":                       {comparedOn(3, all), false, "", 0},
		"damaged":                     {comparedOn(3, all, difference{Node: "n3"}), false, "", 1},
		"it only lags":                {comparedOn(3, all, difference{Node: "n3", Lags: true}), false, "", 0},
		"another is damaged":          {comparedOn(3, all, difference{Node: "n1"}), true, bus.Conflict, 0},
		"another lags":                {comparedOn(3, all, difference{Node: "n1", Lags: true}), false, bus.Unavailable, 0},
		"another has yet to remove":   {comparedOn(3, all, difference{Holder: "n2", Lags: true}), false, "", 0},
		"another is damaged too":      {comparedOn(3, all, difference{Holder: "n2"}), true, bus.Conflict, 0},
		"the two others differ":       {comparedOn(3, others, difference{Holder: "n2"}), true, bus.Conflict, 0},
		"it has the last copy":        {comparedOn(3, all, difference{Holder: "n3"}), false, bus.Conflict, 0},
		"which is given up":           {comparedOn(3, all, difference{Holder: "n3"}), true, "", 1},
		"the third is unknown":        {comparedOn(3, withN1, difference{Holder: "n3"}), true, bus.Conflict, 0},
		"another was not read":        {comparedOn(3, withN1), false, bus.Unavailable, 0},
		"none was read":               {unread, false, bus.Unavailable, 0},
		"counts of a work queue":      {countedOnAll(false), false, "", 0},
		"counts after a failed read":  {countedOnAll(true), false, bus.Unavailable, 0},
		"which is accepted":           {unread, true, "", 0},
		"no leader":                   {dead, false, "", 0},
		"not listed":                  {compare.AppComparison{Stream: "shop/*"}, true, bus.Unavailable, 0},
		"the worse of two":            {comparedOn(2, withN1, difference{Holder: "n1"}), false, "", 1},
		"the better of two":           {comparedOn(2, withN1, difference{Holder: "n3"}), false, bus.Conflict, 0},
		"two on other nodes, unequal": {comparedOn(2, others, difference{Holder: "n1"}), false, "", 0},
	} {
		own, err := collectAppDamage("n3", []compare.AppComparison{c.compared}, c.mayDiscard)
		if bus.CodeOf(err) != c.code || len(own) != c.found {
			t.Errorf("%s: %+v, %v", name, own, err)
		}
	}
}

// A single replica is replaced only after a comparison with two other replicas, and never just because it was slow.
func TestReplicaNeedsTwoOthers(t *testing.T) {
	for name, c := range map[string]struct {
		compared compare.AppComparison
		isStuck  bool
		code     bus.Code
	}{
		"all":              {comparedOn(3, []string{"n1", "n2", "n3"}), false, ""},
		"one other":        {comparedOn(3, []string{"n1", "n3"}), true, bus.Unavailable},
		"its own is slow":  {comparedOn(3, []string{"n1", "n2"}), false, bus.Unavailable},
		"its own is stuck": {comparedOn(3, []string{"n1", "n2"}), true, ""},
		"no leader":        {compare.AppComparison{Replicas: 3, Compared: compare.NotCompared, Nodes: []string{"n1", "n2", "n3"}}, true, bus.Unavailable},
		"not listed":       {compare.AppComparison{Compared: compare.NotCompared}, true, bus.Unavailable},
		"a work queue":     {countedOnAll(false), false, ""},
		"a failed read":    {countedOnAll(true), false, bus.Unavailable},
		"two replicas":     {comparedOn(2, []string{"n1", "n3"}), false, bus.Conflict},
	} {
		err := checkComparedWithPeers("n3", bus.AppStream{Account: "shop", Name: "A"}, c.compared, c.isStuck)
		if bus.CodeOf(err) != c.code || errors.Is(err, errFewReplicas) != (c.compared.Replicas == 2) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A refill does not say that n3 has the same data as the others while its replica of a stream is unread.
func TestRefillNeedsItsOwnReplicasRead(t *testing.T) {
	for name, c := range map[string]struct {
		compared compare.AppComparison
		code     bus.Code
	}{
		"a work queue":       {countedOnAll(false), ""},
		"a failed read":      {countedOnAll(true), bus.Unavailable},
		"its own is slow":    {comparedOn(3, []string{"n1", "n2"}), bus.Unavailable},
		"two on other nodes": {comparedOn(2, []string{"n1"}), ""},
	} {
		if err := requireAllRead("n3", []compare.AppComparison{c.compared}); bus.CodeOf(err) != c.code {
			t.Errorf("%s: %v", name, err)
		}
	}
}

package compare

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
)

// counts returns a replica's messages, first and last sequence number at sample n.
type counts func(n uint64) (messages, first, last uint64)

func idle(messages, first, last uint64) counts {
	return func(uint64) (uint64, uint64, uint64) { return messages, first, last }
}

// busy returns the counts of a replica that gets and removes ten messages between two samples. It lags by behind
// messages, and has lost lost messages.
func busy(behind, lost uint64) counts {
	return func(n uint64) (uint64, uint64, uint64) { return 500 - lost, 101 + 10*n - behind, 600 + 10*n - behind }
}

// sampled returns ten samples of a stream whose replicas are on n1, n2 and so on.
func sampled(leader string, replicas ...counts) (samples []replicaSet) {
	for n := range uint64(10) {
		set := replicaSet{}
		for i, at := range replicas {
			r := appstream.Replica{Leader: leader, Replicas: len(replicas), OldestAt: time.Unix(1000, 0)}
			r.State.Messages, r.State.FirstSeq, r.State.LastSeq = at(n)
			set[fmt.Sprint("n", i+1)] = r
		}
		samples = append(samples, set)
	}
	return samples
}

// Counts prove damage only if they differ for longer than lag and expiry explain.
func TestJudgeCounts(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	current := countCaveats{currentNodes: all}
	whole, gap, headless := idle(100, 1, 100), idle(70, 1, 100), idle(70, 31, 100)
	replaced := sampled("n1", whole, whole, gap)
	replaced[9]["n3"] = appstream.Replica{Created: time.Unix(1, 0)}
	for name, c := range map[string]struct {
		samples []replicaSet
		doubts  countCaveats
		want    string // depth, and then node, holder and lag of a difference
	}{
		"equal":                     {sampled("n1", whole, whole, whole), current, "counts"},
		"empty":                     {sampled("n1", idle(0, 0, 7), idle(0, 8, 7), idle(0, 8, 7)), current, "messages"},
		"busy":                      {sampled("n1", busy(0, 0), busy(3, 0), busy(45, 0)), current, "counts"},
		"a gap":                     {sampled("n1", whole, whole, gap), current, "counts n3  false"},
		"a gap on the leader":       {sampled("n1", gap, whole, whole), current, "counts n1  false"},
		"a gap in a busy stream":    {sampled("n1", busy(0, 0), busy(3, 200), busy(5, 0)), current, "counts n2  false"},
		"a gap beside only one":     {sampled("n1", busy(0, 0), busy(0, 80), busy(30, 0)), current, "counts   true"},
		"a cut end":                 {sampled("n1", whole, idle(90, 1, 90), whole), current, "counts n2  false"},
		"an end that is to come":    {sampled("n1", whole, idle(90, 1, 90), whole), countCaveats{currentNodes: []string{"n1", "n3"}}, "counts n2  true"},
		"two have a gap":            {sampled("n1", gap, whole, gap), current, "counts  n2 false"},
		"all differ":                {sampled("n1", gap, whole, idle(50, 1, 100)), current, "counts   false"},
		"one of two has a gap":      {sampled("n1", gap, whole), current, "counts  n2 false"},
		"unknown settings":          {sampled("n1", whole, whole, gap), countCaveats{}, "counts n3  true"},
		"messages with a TTL":       {sampled("n1", whole, whole, gap), countCaveats{currentNodes: all, hasTTL: true}, "counts n3  true"},
		"the oldest may be expired": {sampled("n1", headless, whole, whole), countCaveats{currentNodes: all, expiredUntil: time.Unix(1001, 0)}, "counts n1  true"},
		"the oldest are young":      {sampled("n1", whole, headless, whole), countCaveats{currentNodes: all, expiredUntil: time.Unix(999, 0)}, "counts n2  false"},
		"expiry leaves no gap":      {sampled("n1", whole, gap, whole), countCaveats{currentNodes: all, expiredUntil: time.Unix(1001, 0)}, "counts n2  false"},
		"nobody wants a surplus":    {sampled("n1", gap, whole, gap), countCaveats{currentNodes: all, hasInterestRetention: true}, "counts  n2 true"},
		"a gap despite interest":    {sampled("n1", whole, whole, gap), countCaveats{currentNodes: all, hasInterestRetention: true}, "counts n3  false"},
		"no leader":                 {sampled("", whole, whole, whole), current, "nothing: it has no leader"},
		"a leader that is gone":     {sampled("n4", whole, whole, whole), current, "nothing: it has no leader"},
		"few samples":               {sampled("", whole, whole, gap)[:3], current, "nothing: the servers did not report it in time"},
		"replaced":                  {replaced, current, "nothing: it was replaced or scaled meanwhile"},
	} {
		result := evaluateCounts(notCompared("shop/JOBS", "a reason"), c.samples, c.doubts)
		got := string(result.Compared)
		for _, d := range result.Differences {
			got += fmt.Sprintf(" %s %s %v", d.Node, d.Holder, d.Lags)
		}
		if result.Compared == NotCompared {
			got += ": " + result.Why
		}
		if got != c.want || result.Leaderless != (result.Why == "it has no leader") || (result.Why == "") != (got == "messages") {
			t.Errorf("%s: %q, want %q: %+v", name, got, c.want, result)
		}
	}
}

// A replica is current only if the leader has said so before and after the samples.
func TestCountDoubts(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	info := func(isCurrent bool) *appStreamInfo {
		i := &appStreamInfo{Now: now}
		i.Config.Removal = jsapi.Removal{MaxAge: time.Hour, AllowTTL: true, Retention: interestRetention}
		i.Cluster.Leader = "n1"
		i.Cluster.Replicas = []jsapi.Peer{{Node: "n2", Current: isCurrent}}
		return i
	}
	d := newCountCaveats(info(true), info(true))
	if age := now.Sub(d.expiredUntil); len(d.currentNodes) != 2 || !d.hasTTL || !d.hasInterestRetention || age >= time.Hour || age < 59*time.Minute {
		t.Errorf("%+v", d)
	}
	for _, d := range []countCaveats{newCountCaveats(info(false), info(true)), newCountCaveats(info(true), info(false)), newCountCaveats(info(true), nil)} {
		if slices.Contains(d.currentNodes, "n2") {
			t.Errorf("n2 counts as current: %+v", d)
		}
	}
}

package compare

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/replica"
)

const oddName = "shop/a'b\"$(id)`id`;|&\a"

func TestParseAppStream(t *testing.T) {
	for name, want := range map[string]bool{
		"shop/ORDERS": true, oddName: true, "shop/-x": true, "shop/" + strings.Repeat("x", 255): true,
		"ORDERS": false, "shop/": false, "/ORDERS": false, "-shop/x": false, "shop/a/b": false, "shop/..": false, "shop/*": false,
		"shop/a\nb": false, "shop/" + strings.Repeat("x", 256): false,
	} {
		if s, got := ParseAppStream(name); got != want || (got && s.FullName() != name) {
			t.Errorf("%q: %+v, %v", name, s, got)
		}
	}
}

// No reader takes a job, holds back a removal, or uses a consumer that a program may need.
func TestWhyNotRead(t *testing.T) {
	limits := func(d time.Duration) (config jsapi.StreamConfig) {
		config.ConsumerLimits.InactiveThreshold = d
		return config
	}
	for _, c := range []struct {
		config    jsapi.StreamConfig
		consumers int
		want      string
	}{
		{jsapi.StreamConfig{MaxConsumers: -1}, 40, ""},
		{limits(5 * time.Second), 0, ""},
		{jsapi.StreamConfig{}, 41, "to spare"},
		{jsapi.StreamConfig{MaxConsumers: 5}, 0, "to spare"},
		{jsapi.StreamConfig{Retention: workQueueRetention}, 0, "work queue"},
		{jsapi.StreamConfig{Retention: interestRetention}, 0, "interest"},
		{limits(time.Second), 0, "consumer_limits"},
	} {
		if got := reasonNotToRead(c.config, c.consumers, 50); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

// The result line of the deep check speaks of all data only if all data were compared. Damage, a missing leader and
// messages that lag change the exit code.
func TestWithAppReplicas(t *testing.T) {
	ok := diag.CheckResult{Line: "OK: all nodes have the same data in 8 streams"}
	lags := diag.CheckResult{Code: 1, Line: "WARNING: of a room"}
	broken := diag.CheckResult{Code: 2, Line: "CRITICAL: of a room"}
	whole := AppComparison{Stream: "shop/A", Replicas: 3, Compared: ByMessages}
	counted := AppComparison{Stream: "shop/JOBS", Replicas: 3, Compared: ByCounts, Why: "a work queue", Nodes: allNodes}
	dead := AppComparison{Stream: "shop/DEAD", Replicas: 3, Compared: NotCompared, Why: "no leader", Leaderless: true}
	differing := func(replicas int, differences ...replica.Difference) AppComparison {
		return AppComparison{Stream: "shop/$X", Replicas: replicas, Compared: ByMessages, Differences: differences}
	}
	onN3 := replica.Difference{Node: "n3"}
	lagging := differing(3, replica.Difference{Node: "n3", Lags: true})
	lagging.Why = "it lags"
	lagging.Nodes = allNodes
	unequalCounts := lagging
	unequalCounts.Compared = ByCounts
	single := AppComparison{Stream: "ci/ONE", Replicas: 1, Compared: NotCompared, Why: "it has one replica"}
	for _, c := range []struct {
		rooms diag.CheckResult
		apps  []AppComparison
		code  int
		line  string
	}{
		{ok, nil, 0, ok.Line},
		{ok, []AppComparison{whole}, 0, "OK: all nodes have the same data in 9 streams"},
		{
			ok,
			[]AppComparison{whole, counted, unequalCounts, single},
			0,
			"OK: the nodes have the same data in 9 streams; only counts were compared in shop/JOBS; not judged: shop/$X, ci/ONE",
		},
		{ok, []AppComparison{lagging}, 1, "WARNING: n3 lags behind in "},
		{ok, []AppComparison{dead}, 1, "WARNING: shop/DEAD has no leader; next: unibusctl account show shop"},
		{lags, []AppComparison{counted}, 1, lags.Line},
		{broken, []AppComparison{differing(3, onN3)}, 2, broken.Line},
		{
			lags,
			[]AppComparison{dead, differing(3, onN3)},
			2,
			"CRITICAL: the replica of shop/$X on n3 is damaged; fix: unibusctl cluster refill n3 --stream 'shop/$X'",
		},
		{ok, []AppComparison{differing(3, onN3, replica.Difference{Node: "n1"})}, 2, "CRITICAL: do not replace any replica of shop/$X"},
		{ok, []AppComparison{differing(3, replica.Difference{Holder: "n1"})}, 2, "CRITICAL: only n1 has some messages of shop/$X; a backup may leave"},
		{ok, []AppComparison{differing(2, replica.Difference{Holder: "n1"})}, 2, "CRITICAL: the two replicas of shop/$X differ"},
	} {
		if got := WithAppReplicas(c.rooms, 8, c.apps); got.Code != c.code || !strings.HasPrefix(got.Line, c.line) {
			t.Errorf("%+v, want %d and %q", got, c.code, c.line)
		}
	}
}

package main

import (
	"strings"
	"testing"
)

// A goal is compared with the figure that it names, or with its ratio to the older
// build. If the goal is missed, the line has the resource that limits the figure.
func TestGoalRowShowsWhetherGoalIsMet(t *testing.T) {
	older, _ := parseResults("| heard, encrypted | 5700, 0.05x | |\n| PUT | 7.0 / 16.0 ms | |\n|   in raw puts | 7.0x | |\n")
	newer, _ := parseResults("| heard, encrypted | 9100, 0.09x | |\n|   bound by | processors (idle 3 %) | |\n| PUT | 4.0 / 9.0 ms | |\n|   bound by | disks | |\n|   in raw puts | 3.9x | |\n| new | 1 | |\n|   in raw puts | 3.9x | |\n")
	for want, g := range map[string]goal{
		"5700 | 9100 | >= 2x older | missed, bound by processors (idle 3 %) |": {row: "heard, encrypted", atLeast: 2, relativeToOlder: true},
		"0.05x | 0.09x | >= 0.08x | |":                                         {row: "heard, encrypted", figureIndex: 1, unit: "x", atLeast: 0.08},
		"7.0x | 3.9x | <= 4x | |":                                              {row: "PUT > in raw puts", unit: "x", atMost: 4},
		"7.0x | 3.9x | <= 3x | missed, bound by disks |":                       {row: "PUT > in raw puts", unit: "x", atMost: 3},
		"| 3.9x | <= 4x | |":                                                   {row: "new > in raw puts", unit: "x", atMost: 4},
		"not measured |":                                                       {row: "nothing"},
	} {
		if got := strings.Join(strings.Fields(g.formatRow(older, newer)), " "); !strings.HasSuffix(got, want) {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// Each figure of a row is the median of its rounds.
func TestRoundsGiveTheirMedian(t *testing.T) {
	rows, names := parseResults("| heard | 900, 0.70x | |\n| heard | 10000, 0.50x | |\n| heard | 2000, 0.95x | |\n")
	if len(names) != 1 || medianResult(rows["heard"]) != "2000, 0.70x" {
		t.Errorf("got %q with the names %q", rows, names)
	}
	if rows, _ = parseResults("| heard | 900, 0.70x | |\n| heard | 1100, 0.50x | |\n"); medianResult(rows["heard"]) != "1000, 0.60x" {
		t.Errorf("two rounds give %q", rows)
	}
}

// A change counts only if the ranges of both builds do not overlap.
func TestChangeCountsOnlyBeyondTheSpread(t *testing.T) {
	older, _ := parseResults("| rate | 0.50x | |\n| rate | 0.60x | |\n")
	higher := goal{row: "rate", unit: "x", atLeast: 0.1}
	lower := goal{row: "rate", unit: "x", atMost: 9}
	for _, c := range []struct {
		goal        goal
		newer, want string
	}{
		{higher, "| rate | 0.59x | |\n| rate | 0.81x | |\n", "0.55x (0.50 to 0.60) | 0.70x (0.59 to 0.81) | >= 0.1x | |"},
		{higher, "| rate | 0.70x (0.61 to 0.80) | |\n", "0.70x (0.61 to 0.80) | >= 0.1x | better |"},
		{higher, "| rate | 0.40x (0.30 to 0.49) | |\n", "| worse |"},
		{lower, "| rate | 0.70x (0.61 to 0.80) | |\n", "| worse |"},
		{higher, "| rate | 0.90x | |\n", "| 0.90x | >= 0.1x | |"},
		{higher, "| rate | 0.70x (0.61 to 0.80) | |\n| rate, older release | 0.90x (0.85 to 0.95) | |\n", "| worse |"},
	} {
		newer, _ := parseResults(c.newer)
		if got := strings.Join(strings.Fields(c.goal.formatRow(older, newer)), " "); !strings.HasSuffix(got, c.want) {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}

package bench

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

const (
	// rowTimeout ends a row that is too slow to be worth timing.
	rowTimeout = 15 * time.Minute
	// maxOlderUsers is the largest size at which olderRelease runs too. Its lists take quadratic time.
	maxOlderUsers = 5000

	// The aims, printed beside the measured figures.
	aimGrowth  = 2
	aimPeakMiB = 512
)

// BenchmarkScale times the commands, API routes, SDK calls and web UI pages in scaleTableFile at several sizes of cluster,
// in turns with olderRelease. It runs once, regardless of b.N. README.md describes its settings.
func BenchmarkScale(b *testing.B) {
	run := &scaleRun{
		table: table{os.Stdout}, chains: readScaleTable(b).chains,
		only: regexp.MustCompile(os.Getenv("UNIBUS_BENCH_ONLY")), previous: map[string]cost{},
	}
	sizes := cmp.Or(os.Getenv("UNIBUS_BENCH_SIZES"), sized("50:2:6 5000:10:100 50000:100:1000 5000:10:100:uneven", "50:2:6"))
	for text := range strings.FieldsSeq(sizes) {
		size, err := parseClusterSize(text)
		if err != nil {
			b.Fatal(err)
		}
		b.Run(text, func(b *testing.B) { run.measureSize(b, size) })
	}
}

// scaleRun is one run of BenchmarkScale.
type scaleRun struct {
	table
	chains   [][]scaleRow
	only     *regexp.Regexp  // selects rows by label
	previous map[string]cost // by label, at the previous size
}

func (r *scaleRun) measureSize(b *testing.B, size clusterSize) {
	began := time.Now()
	worlds := []*scaleWorld{newScaleWorld(b, "", size)}
	if os.Getenv("UNIBUS_BENCH_ALONE") == "" && size.users <= maxOlderUsers {
		worlds = append(worlds, newScaleWorld(b, cluster.Released(b, olderRelease), size))
	}
	r.head("%s, set up in %.0f s.", size, time.Since(began).Seconds())

	for _, chain := range r.chains {
		r.runChain(chain, worlds)
	}
}

func (r *scaleRun) isSelected(row scaleRow) bool {
	return !row.has("setup") && r.only.MatchString(row.label)
}

// runChain runs the selected rows of a chain, and the earlier rows that they need. worlds begins with this build's.
func (r *scaleRun) runChain(chain []scaleRow, worlds []*scaleWorld) {
	rounds := sized(3, 1)
	if chain[0].has("once") {
		rounds = 1
	}
	for _, w := range worlds {
		defer w.removeLocalCluster()
	}

	for i, row := range chain {
		if !slices.ContainsFunc(chain[i:], r.isSelected) {
			return
		}
		costs := measureRow(row, rounds, worlds)
		if costs[0].err != nil {
			worlds[0].T.Errorf("%s: %v", row.label, costs[0].err)
		}
		if r.isSelected(row) || costs[0].err != nil {
			r.report(row, worlds[0].size, costs)
		}
	}
}

// measureRow runs row on the clusters in turns, and returns its median cost on each that knows its actor.
func measureRow(row scaleRow, rounds int, worlds []*scaleWorld) (costs []cost) {
	if row.has("owner") { // olderRelease has no owners
		worlds = worlds[:1]
	}
	var sides []func() cost
	for _, w := range worlds {
		round := 0
		sides = append(sides, func() cost {
			round++
			ctx, cancel := context.WithTimeout(w.T.Context(), rowTimeout)
			defer cancel()
			return (&attempt{scaleWorld: w, scaleRow: row, round: round}).run(ctx)
		})
	}

	for _, runs := range alternate(rounds, sides...) {
		costs = append(costs, medianCost(runs))
	}
	return costs
}

// report prints the cost of a row in this build, and in olderRelease if costs has that too.
func (r *scaleRun) report(row scaleRow, size clusterSize, costs []cost) {
	ours, label := costs[0], fmt.Sprintf("%s (%s)", row.label, size)
	text := ours.String()
	if row.words[0] == "idle" {
		text += fmt.Sprint("; by route: ", ours.requests)
	}
	var aims []string
	addAim := func(isMet bool, format string, limit int) {
		aims = append(aims, fmt.Sprintf(format, limit)+map[bool]string{true: ": met", false: ": MISSED"}[isMet])
	}

	if previous, ok := r.previous[row.label]; ok && previous.err == nil && ours.err == nil {
		text += fmt.Sprintf("; %.1fx the previous size", ours.wall/previous.wall)
		if row.has("flat") {
			addAim(ours.wall <= aimGrowth*previous.wall, "<= %dx", aimGrowth)
		}
	}
	r.previous[row.label] = ours

	if len(costs) > 1 && costs[1].err == nil && ours.err == nil {
		speedup := costs[1].wall / ours.wall
		text += fmt.Sprintf("; %.1fx as fast as the older release", speedup)
		for _, tag := range row.tags {
			if aim, err := strconv.Atoi(strings.TrimSuffix(tag, "x")); err == nil {
				addAim(speedup >= float64(aim), "%dx as fast", aim)
			}
		}
	}
	if ours.peakMiB > aimPeakMiB {
		addAim(false, "<= %d MiB", aimPeakMiB)
	}

	r.row(label, strings.Join(aims, ", "), "%s", text)
	if len(costs) > 1 {
		r.row(label+olderLabel, "", "%s", costs[1])
	}
}

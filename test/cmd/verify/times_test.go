package main

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestEstimateFollowsWhatIsScarce(t *testing.T) {
	for _, c := range []struct {
		name string
		each measurement
		kind job
		want time.Duration
	}{
		{"twelve jobs wait, six at a time", measurement{60, 3}, job{}, 2 * time.Minute},
		{"they share three quarters of two processors", measurement{60, 30}, job{}, 4 * time.Minute},
		{"they take turns", measurement{60, 3}, job{serial: true}, 12 * time.Minute},
		{"they run alone", measurement{60, 3}, job{alone: true}, 12 * time.Minute},
	} {
		r := runner{parallel: 6, processors: 2, history: &history{}, recorded: measurements{"0": c.each, "1": {seconds: 60}}}
		var jobs []job
		for n := range 12 {
			c.kind.name = fmt.Sprint(n)
			jobs = append(jobs, c.kind)
		}
		if got := r.estimate(jobs, nil); got.total() != c.want || got.measuredJobs != 2 {
			t.Errorf("%s: %s, %d measured; want %s", c.name, got.total(), got.measuredJobs, c.want)
		}
	}
}

func TestWaitForTheSchedulerCountsOnce(t *testing.T) {
	var events strings.Builder
	for second, line := range map[int]string{
		20: "    cluster.go:1: waited 20s to start",
		30: "    cluster.go:1: waited 25s for a processor", // another subtest, mostly at the same time
		40: "    cluster.go:1: waited 3s for another quiet test",
		50: "    a_test.go:1: waited 9s for a leader",
		59: "        cluster.go:1: waited 5s to start",
	} {
		fmt.Fprintf(&events, `{"Time":"2026-01-01T00:00:%02dZ","Action":"output","Test":"TestA","Output":"%s\n"}`+"\n", second, line)
	}
	if got := readEvents(strings.NewReader(events.String()), io.Discard).timeWaited(); got != 33*time.Second {
		t.Errorf("waited %s, want 33s", got)
	}
	scheduler, err := os.ReadFile("../../cluster/scheduler.go")
	for _, words := range []string{`"waited %s %s"`, `"to start"`, `"for a processor"`, `"for another quiet test"`} {
		if !strings.Contains(string(scheduler), words) {
			t.Errorf("the scheduler no longer logs %s: correct waitLine (%v)", words, err)
		}
	}
}

func TestTimesAreRewrittenWithoutTestsThatAreGone(t *testing.T) {
	file := filepath.Join(t.TempDir(), "times.txt")
	if err := (measurements{"kept": {61.4, 7}, "gone": {5, 1}}).write(file, []job{{name: "kept"}, {name: "new"}}); err != nil {
		t.Fatal(err)
	}
	if got, err := readMeasurements(file); err != nil || !maps.Equal(got, measurements{"kept": {61, 7}}) {
		t.Errorf("%v, %v", got, err)
	}
	writeFile(t, file, "kept soon\n")
	if _, err := readMeasurements(file); err == nil {
		t.Error("a line without a time is accepted")
	}
	if got, err := readMeasurements(filepath.Join("../../..", timesFile)); err != nil || len(got) == 0 {
		t.Errorf("%s has %d times: %v", timesFile, len(got), err)
	}
}

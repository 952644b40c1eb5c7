package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestOnlyTimesOfPassesAreWritten(t *testing.T) {
	file := filepath.Join(t.TempDir(), "times.txt")
	writeFile(t, file, "# a comment\n5 - passed\n6 2 failed\n7 - pending\n8 1 deleted\n")
	jobs := []job{{name: "passed"}, {name: "failed"}, {name: "pending"}, {name: "new"}}
	table, err := readTimes(file, jobs)
	if err != nil {
		t.Fatal(err)
	}

	table.update(jobs, &history{all: []result{
		{Job: "passed", Status: passed, Seconds: 120, CPUSeconds: 23.4},
		{Job: "failed", Status: failed, Seconds: 1, CPUSeconds: 1},
		{Job: "new", Status: passed, Seconds: 0, CPUSeconds: 0.1},
	}})
	if err := table.write(file); err != nil {
		t.Fatal(err)
	}

	const want = timesHeader + "   6    2 failed\n   1    1 new\n 120   24 passed\n   7    - pending\n"
	if got, err := os.ReadFile(file); string(got) != want {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestWrongTimesAreRejected(t *testing.T) {
	file := filepath.Join(t.TempDir(), "times.txt")
	for _, row := range []string{"5 a", "0 - a", "5 many a", "- 5 a"} {
		writeFile(t, file, "\n"+row)
		if _, err := readTimes(file, nil); !strings.Contains(fmt.Sprint(err), "times.txt:2: want") {
			t.Errorf("%q: %v", row, err)
		}
	}
}

func TestBudgetKeepsItsReserve(t *testing.T) {
	b := budget{total: time.Hour, reserve: 10 * time.Minute}
	for elapsed, want := range map[time.Duration]string{50 * time.Minute: "<nil>", 51 * time.Minute: "is 1m0s over its budget"} {
		err := b.check([]job{{name: "a"}}, timeTable{"a": {elapsed: elapsed}})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %s", elapsed, err, want)
		}
	}
}

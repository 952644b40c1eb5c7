package main

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// job is one run of the test program of a package, which has one result.
type job struct {
	name     string
	dir      string // of its package, from the root of the repository
	pattern  string // for go test -run
	revision string // of a job with several tests or controls: it changes with them, and earlier passes then do not count

	class      class
	isTimed    bool // it checks promised times
	isHeavy    bool // see tier.Heavy
	needsDisk  bool // see tier.Disk
	isRotation bool // see tier.Rotation
}

// newJob returns a job with the options of a test. It is named after the test's package.
func newJob(d declaration) job {
	j := job{
		name: d.dir, dir: d.dir,
		isTimed: d.has(tier.Timed), isHeavy: d.has(tier.Heavy), needsDisk: d.has(tier.Disk), isRotation: d.has(tier.Rotation),
	}
	switch {
	case d.has(tier.Alone):
		j.class = alone
	case d.has(tier.Fleet):
		j.class = fleet
	case j.isTimed:
		j.class = timed
	}
	return j
}

// area returns the job's folder in test, or "units" for one of another module.
func (j job) area() string {
	folder, ok := strings.CutPrefix(j.dir, "test/")
	if !ok {
		return "units"
	}
	area, _, _ := strings.Cut(folder, "/")
	return area
}

func areasOf(jobs []job) []string {
	areas := map[string]bool{}
	for _, j := range jobs {
		areas[j.area()] = true
	}
	return slices.Sorted(maps.Keys(areas))
}

// planJobs puts each of the tests into exactly one job. A test that declares a tier is a job of its own. The other tests
// are short, so those of a package share one.
func planJobs(tests []declaration, table []controls.Control) []job {
	var jobs []job
	undeclared := map[job][]string{}
	for _, d := range tests {
		j := newJob(d)
		switch {
		case d.tier == "":
			undeclared[j] = append(undeclared[j], d.name)
		case d.name == "TestControls":
			j.pattern = anyOf(d.name)
			jobs = append(jobs, splitControls(j, table)...)
		default:
			j.name = path.Join(d.dir, d.name)
			j.pattern = anyOf(d.name)
			jobs = append(jobs, j)
		}
	}
	declared := len(jobs)
	for j, names := range undeclared {
		j.pattern = anyOf(names...)
		j.revision = digestOf([]byte(j.pattern))
		jobs = append(jobs, j)
	}
	slices.SortFunc(jobs[declared:], func(a, b job) int { return strings.Compare(a.name, b.name) })
	return jobs
}

// anyOf returns the pattern that matches exactly these names.
func anyOf(names ...string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = regexp.QuoteMeta(name)
	}
	return "^(" + strings.Join(quoted, "|") + ")$"
}

func patternOfTier(tests []declaration, tier string) string {
	var names []string
	for _, d := range tests {
		if d.tier == tier {
			names = append(names, d.name)
		}
	}
	return anyOf(names...)
}

// selection is the part of the jobs that a run is about.
type selection struct {
	areas []string       // none: all
	only  *regexp.Regexp // nil: all
}

func (s selection) isWhole() bool { return len(s.areas) == 0 && s.only == nil }

// apply returns the selected jobs. To select nothing is an error, because it would look like success.
func (s selection) apply(all []job) ([]job, error) {
	known := areasOf(all)
	for _, area := range s.areas {
		if !slices.Contains(known, area) {
			return nil, fmt.Errorf("unknown area %q: there are %s", area, strings.Join(known, ", "))
		}
	}
	var jobs []job
	for _, j := range all {
		inArea := len(s.areas) == 0 || slices.Contains(s.areas, j.area())
		matches := s.only == nil || s.only.MatchString(j.name)
		if inArea && matches {
			jobs = append(jobs, j)
		}
	}
	if len(jobs) == 0 {
		return nil, fmt.Errorf("no job matches %q", s.only)
	}
	return jobs, nil
}

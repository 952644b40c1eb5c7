package main

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

const (
	maxJobTime  = 10 * time.Minute // the summary names a job that takes longer
	jobTimeout  = 45 * time.Minute // includes the wait for the processors
	soakTimeout = 3 * time.Hour
)

// job is one run of the test program of a package, which has one result.
type job struct {
	name    string
	area    string
	module  string // from the root of the repository
	pkg     string
	pattern string // for go test -run
	soak    bool   // only make soak runs it
	inSoak  bool   // make soak runs it too
	alone   bool
	serial  bool
	timed   bool
}

func (j job) timeout() time.Duration {
	if j.soak {
		return soakTimeout
	}
	return jobTimeout
}

// isTimed reports whether the test is to judge its promised times. A test without a tier cannot declare the option
// Timed, so it counts as timed if it reads that variable.
func (d declaration) isTimed() bool {
	if d.tier == "" {
		return d.readsTimed
	}
	return d.has(tier.Timed)
}

// isCoveredByCI reports whether .ci/run evaluates every assertion of the test.
func (d declaration) isCoveredByCI() bool {
	return d.tier != "long" && d.tier != "soak" && !d.isLarger && !d.isTimed()
}

// planJobs puts each of the tests into exactly one job. A test that declares a tier is a job of its own. The other tests
// are short, so those of a package share one job, or two jobs if some of them are timed.
func planJobs(tests []declaration, table []controls.Control) []job {
	var jobs []job
	undeclared := map[job][]string{}
	for _, d := range tests {
		j := job{
			name:   path.Join(d.module, d.dir),
			area:   d.area,
			module: d.module,
			pkg:    "./" + d.dir,
			soak:   d.tier == "soak",
			inSoak: d.has(tier.Random),
			alone:  d.has(tier.Alone) || d.isTimed(),
			serial: d.has(tier.Serial),
			timed:  d.isTimed(),
		}
		if d.tier == "" {
			undeclared[j] = append(undeclared[j], d.name)
			continue
		}
		j.name = path.Join(j.name, d.name)
		j.pattern = anyOf(d.name)
		if d.name == "TestControls" {
			jobs = append(jobs, splitControls(j, table)...)
		} else {
			jobs = append(jobs, j)
		}
	}
	declared := len(jobs)
	for j, names := range undeclared {
		if j.timed {
			j.name += "-timed"
		}
		j.pattern = anyOf(names...)
		jobs = append(jobs, j)
	}
	slices.SortFunc(jobs[declared:], func(a, b job) int { return strings.Compare(a.name, b.name) })
	return jobs
}

// splitControls groups the controls into jobs. Controls in one job share the run in which all protections are in place:
// they are the controls of one test on a cluster, or those of the unit tests of one package.
func splitControls(all job, table []controls.Control) []job {
	subtests := map[string][]string{}
	for _, c := range table {
		for _, test := range c.Tests {
			group := test.Dir
			if test.NeedsCluster() {
				top, _, _ := strings.Cut(test.Name, "/")
				group = path.Join(test.Dir, top)
			}
			subtests[group] = append(subtests[group], c.SubtestName(test))
		}
	}
	var jobs []job
	for _, group := range slices.Sorted(maps.Keys(subtests)) {
		j := all
		j.name = "controls/" + group
		j.inSoak = true
		j.pattern += "/" + anyOf(subtests[group]...)
		jobs = append(jobs, j)
	}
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
	soak  bool
	areas []string // none: all
	only  *regexp.Regexp
}

func (s selection) isWhole() bool { return !s.soak && len(s.areas) == 0 && s.only.String() == "" }

// apply returns the selected jobs. To select nothing is an error, because it would look like success.
func (s selection) apply(all []job) ([]job, error) {
	var jobs []job
	known := map[string]bool{}
	for _, j := range all {
		inTarget := !j.soak
		if s.soak {
			inTarget = j.soak || j.inSoak
		}
		if !inTarget {
			continue
		}
		known[j.area] = true
		inArea := len(s.areas) == 0 || slices.Contains(s.areas, j.area)
		if inArea && s.only.MatchString(j.name) {
			jobs = append(jobs, j)
		}
	}
	for _, area := range s.areas {
		if !known[area] {
			return nil, fmt.Errorf("unknown area %q: there are %s", area, strings.Join(slices.Sorted(maps.Keys(known)), ", "))
		}
	}
	if len(jobs) == 0 {
		return nil, fmt.Errorf("no job matches %q", s.only)
	}
	return jobs, nil
}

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
	jobTimeout  = 45 * time.Minute
	soakTimeout = 3 * time.Hour
)

// job is one call of go test, which has one result.
type job struct {
	name    string
	area    string
	module  string // from the root of the repository
	pkg     string
	pattern string // for go test -run
	soak    bool
	random  bool
	alone   bool
	race    bool
}

func (j job) timeout() time.Duration {
	if j.soak {
		return soakTimeout
	}
	return jobTimeout
}

// planJobs puts every test into exactly one job. A test that declares a tier is a job of its own. The others are
// short, so those of a package share one, as do the unit tests of a module.
func planJobs(tests []declaration, table []controls.Control, units []string) []job {
	var jobs []job
	for _, module := range units {
		// make test has run them with the race detector. Here they run for their full size.
		jobs = append(jobs, job{name: module, area: "units", module: module, pkg: "./...", pattern: "."})
	}
	undeclared := map[string][]string{}
	for _, d := range tests {
		j := job{
			name:    path.Join("test", d.dir, d.name),
			area:    d.area,
			module:  "test",
			pkg:     "./" + d.dir,
			pattern: anyOf(d.name),
			soak:    d.tier == "soak",
			random:  d.has(tier.Random),
			alone:   d.has(tier.Alone) || d.has(tier.Timed) || d.has(tier.Serial),
		}
		switch {
		case d.tier == "":
			undeclared[d.dir] = append(undeclared[d.dir], d.name)
		case d.name == "TestControls":
			jobs = append(jobs, splitControls(j, table)...)
		default:
			jobs = append(jobs, j)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(undeclared)) {
		jobs = append(jobs, job{
			name:    path.Join("test", dir),
			area:    areaOf(dir),
			module:  "test",
			pkg:     "./" + dir,
			pattern: anyOf(undeclared[dir]...),
			race:    true,
		})
	}
	return jobs
}

// splitControls makes one job of the controls that share their run with all protections: those of one test on a cluster,
// or those of the unit tests of one package.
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

// apply returns the selected jobs. To select nothing is an error, because it would look like success.
func (s selection) apply(all []job) ([]job, error) {
	var jobs []job
	known := map[string]bool{}
	for _, j := range all {
		inTarget := !j.soak
		if s.soak {
			inTarget = j.soak || j.random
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

package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/controls"
)

// Each test and each control of this repository belongs to exactly one job.
func TestNothingFallsBetweenJobs(t *testing.T) {
	tests, err := findTests("../../..")
	if err != nil || len(tests) < 200 {
		t.Fatalf("%d tests: %v", len(tests), err)
	}
	jobs := planJobs(tests, controls.Table)
	patterns := make([]*regexp.Regexp, len(jobs))
	for i, j := range jobs {
		patterns[i] = regexp.MustCompile(strings.Replace(j.pattern, "$/^", "/", 1))
	}
	wantOneJob := func(dir, test string) {
		var found []string
		for i, j := range jobs {
			if j.dir == dir && patterns[i].MatchString(test) {
				found = append(found, j.name)
			}
		}
		if len(found) != 1 {
			t.Errorf("%s of %s has the jobs %q", test, dir, found)
		}
	}
	for _, d := range tests {
		if d.name != "TestControls" {
			wantOneJob(d.dir, d.name)
		}
	}
	for _, c := range controls.Table {
		for _, test := range c.Tests {
			wantOneJob("test/controls", "TestControls/"+c.SubtestName(test))
		}
	}
}

func TestSelectionOfJobs(t *testing.T) {
	all := planJobs([]declaration{
		{dir: "test/api", name: "TestPlain"},
		{dir: "test/api", name: "TestFuzz", tier: "long"},
		{dir: "test/ui", name: "TestPage", tier: "quick"},
		{dir: "test/controls", name: "TestControls", tier: "long"},
		{dir: "bus", name: "TestModel"},
	}, []controls.Control{{Name: "kick", Tests: []controls.Test{{Dir: "sys", Name: "TestKick"}}}})
	for want, s := range map[string]selection{
		"test/api/TestFuzz test/ui/TestPage controls/sys bus test/api": {},
		"test/ui/TestPage bus": {areas: []string{"ui", "units"}},
		"test/api/TestFuzz":    {only: regexp.MustCompile("Fuzz|Year")},
		`unknown area "web": there are api, controls, ui, units`: {areas: []string{"ui", "web"}},
		`no job matches "Year"`:                                  {only: regexp.MustCompile("Year")},
	} {
		if isWhole := strings.HasSuffix(want, "bus test/api"); s.isWhole() != isWhole {
			t.Errorf("%s: whole: %t", want, s.isWhole())
		}
		jobs, err := s.apply(all)
		var got []string
		for _, j := range jobs {
			got = append(got, j.name)
		}
		if err != nil {
			got = append(got, err.Error())
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

func TestChangedControlIsFirstInTheSoak(t *testing.T) {
	plan := func(edit controls.Edit) []job {
		return append([]job{{name: "never run"}}, splitControls(job{}, []controls.Control{
			{Name: "barrier", Tests: []controls.Test{{Dir: "lease", Name: "TestBarrier"}}},
			{Name: "kick", Edits: []controls.Edit{edit}, Tests: []controls.Test{{Dir: "sys", Name: "TestKick"}}},
		})...)
	}
	original := controls.Edit{File: "a.go", Old: "if isRevoked(user, key) {", New: "if false && isRevoked(user, key) {"}
	r := runner{history: &history{}}
	for i, j := range plan(original)[1:] {
		r.history.all = append(r.history.all, result{Job: j.name, Revision: j.revision, Status: passed, Started: time.Unix(int64(i), 0)})
	}

	for edit, want := range map[controls.Edit]string{
		original: "never run",
		{File: "b.go", Old: "if isGone(u, k) { // why", New: "if false && isGone(u, k) {"}: "never run",
		{File: "a.go", Old: original.Old, New: "if true && isRevoked(user, key) {"}:        "controls/sys",
		{File: "a.go", Old: original.Old, New: "if false || isRevoked(user, key) {"}:       "controls/sys",
		{File: "a.go", Old: original.Old, New: "if false && isRevoked(key, user) {"}:       "controls/sys",
	} {
		r.selected = plan(edit)
		if got := r.soakOrder()[0].name; got != want {
			t.Errorf("with the edit %+v, %s is first, want %s", edit, got, want)
		}
	}
}

package main

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// Each test and each control of this repository belongs to exactly one job.
func TestNothingFallsBetweenJobs(t *testing.T) {
	tests, err := scanTests("../..")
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
			if j.pkg == "./"+dir && patterns[i].MatchString(test) {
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
			wantOneJob(".", "TestControls/"+c.SubtestName(test))
		}
	}
}

func TestSelectionOfJobs(t *testing.T) {
	all := planJobs([]declaration{
		{module: "test", dir: "api", name: "TestPlain", area: "api"},
		{module: "test", dir: "api", name: "TestFuzz", tier: "long", area: "api", options: []tier.Option{tier.Random}},
		{module: "test", dir: "api", name: "TestPage", tier: "quick", area: "ui"},
		{module: "test", dir: "api", name: "TestYear", tier: "soak", area: "api"},
		{module: "test", dir: ".", name: "TestControls", tier: "long", area: "controls"},
		{module: "bus", dir: ".", name: "TestModel", area: "units", isLarger: true},
	}, []controls.Control{{Name: "kick", Tests: []controls.Test{{Dir: "sys", Name: "TestKick"}}}})
	everything := regexp.MustCompile("")
	for want, s := range map[string]selection{
		"test/api/TestFuzz test/api/TestPage controls/sys bus test/api": {only: everything},
		"test/api/TestFuzz test/api/TestYear controls/sys":              {only: everything, soak: true},
		"test/api/TestPage bus":                                         {only: everything, areas: []string{"ui", "units"}},
		"test/api/TestFuzz":                                             {only: regexp.MustCompile("Fuzz|Year")},
		`unknown area "web": there are api, controls, ui, units`:        {only: everything, areas: []string{"ui", "web"}},
		`no job matches "Year"`:                                         {only: regexp.MustCompile("Year")},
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

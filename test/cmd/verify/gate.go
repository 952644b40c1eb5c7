package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// gateFile is the list of make verify, from the root of the repository.
	gateFile = "test/gate.txt"

	// budget is how long make verify may take on budgetProcessors. Of that, reserve is for builds and second tries.
	budget           = 90 * time.Minute
	reserve          = 18 * time.Minute
	budgetProcessors = 2
)

// gate is the list of jobs that a release must pass.
type gate struct {
	file    string
	lines   []string
	jobs    []job
	times   map[string]time.Duration // measured, by job
	excuses []excuse
}

// excuse names a failure of the soak that blocks no release.
type excuse struct{ job, commit string }

func readGate(file string, all []job) (*gate, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	g := &gate{file: file, lines: slices.Collect(strings.Lines(string(text))), times: map[string]time.Duration{}}
	for i, line := range g.lines {
		if err := g.readRow(fieldsOf(line), all); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", gateFile, i+1, err)
		}
	}
	return g, nil
}

func fieldsOf(line string) []string {
	row, _, _ := strings.Cut(strings.TrimPrefix(line, "\ufeff"), "#")
	return strings.Fields(row)
}

func (g *gate) readRow(fields []string, all []job) error {
	isExcuse := len(fields) >= 4 && fields[0] == "excuse"
	switch {
	case len(fields) == 0:
		return nil
	case len(fields) != 2 && !isExcuse:
		return errors.New(`want "SECONDS JOB" or "excuse JOB COMMIT REASON"`)
	}
	name := fields[1]
	i := slices.IndexFunc(all, func(j job) bool { return j.name == name })
	if i < 0 {
		return fmt.Errorf("there is no job %s: make soak LIST=1 names all", name)
	}
	if isExcuse {
		g.excuses = append(g.excuses, excuse{name, fields[2]})
		return nil
	}
	seconds, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil || seconds == 0 {
		return fmt.Errorf("%q is not the measured time of %s in seconds", fields[0], name)
	}
	if g.has(name) {
		return fmt.Errorf("%s is listed twice", name)
	}
	g.jobs = append(g.jobs, all[i])
	g.times[name] = time.Duration(seconds) * time.Second
	return nil
}

func (g *gate) isExcused(failure result) bool {
	return slices.ContainsFunc(g.excuses, func(e excuse) bool { return e.job == failure.Job && strings.HasPrefix(e.commit, failure.Commit) })
}

func (g *gate) has(name string) bool { return g.times[name] > 0 }

// estimate returns how long jobs of the list take if that many may run at a time.
func (g *gate) estimate(jobs []job, parallel int) time.Duration {
	var shared, longest, alone time.Duration
	for _, j := range jobs {
		if j.alone {
			alone += g.times[j.name]
			continue
		}
		shared += g.times[j.name]
		longest = max(longest, g.times[j.name])
	}
	return alone + max(longest, shared/time.Duration(parallel))
}

func (g *gate) checkBudget() error {
	needed := g.estimate(g.jobs, jobsPerProcessor*budgetProcessors)
	if excess := needed + reserve - budget; excess > 0 {
		return fmt.Errorf("%s is %s over its budget of %s, of which builds and second tries get %s: remove a row",
			gateFile, excess.Round(time.Second), formatMinutes(budget), formatMinutes(reserve))
	}
	return nil
}

// writeTimes gives each row the time of its job's last pass. A failure may have ended early, or hung.
func (g *gate) writeTimes(h *history) error {
	for _, j := range g.jobs {
		pass := h.lastPass(j)
		if pass.Status == pending {
			continue
		}
		for i, line := range g.lines {
			if fields := fieldsOf(line); len(fields) == 2 && fields[1] == j.name {
				_, rest, _ := strings.Cut(line, fields[0])
				g.lines[i] = fmt.Sprintf("%4.0f%s", max(1, pass.Seconds), rest)
			}
		}
	}
	return os.WriteFile(g.file, []byte(strings.Join(g.lines, "")), 0o600)
}

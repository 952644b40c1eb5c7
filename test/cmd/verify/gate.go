package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// gateFile is the list of make verify, from the root of the repository.
const gateFile = "test/gate.txt"

// gate is the list of jobs that a release must pass.
type gate struct {
	lines   []string
	jobs    []job
	excuses []excuse
}

// excuse names a failure of the soak that blocks no release.
type excuse struct{ job, commit string }

func readGate(file string, all []job) (*gate, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	g := &gate{lines: slices.Collect(strings.Lines(string(text)))}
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
	var name string
	switch {
	case len(fields) == 0:
		return nil
	case len(fields) == 1:
		name = fields[0]
	case isExcuse:
		name = fields[1]
	default:
		return errors.New(`want "JOB" or "excuse JOB COMMIT REASON"`)
	}

	i := slices.IndexFunc(all, func(j job) bool { return j.name == name })
	switch {
	case i < 0:
		return fmt.Errorf("there is no job %s: make soak LIST=1 names all", name)
	case isExcuse:
		g.excuses = append(g.excuses, excuse{name, fields[2]})
	case g.has(name):
		return fmt.Errorf("%s is listed twice", name)
	default:
		g.jobs = append(g.jobs, all[i])
	}
	return nil
}

func (g *gate) isExcused(failure result) bool {
	return slices.ContainsFunc(g.excuses, func(e excuse) bool { return e.job == failure.Job && strings.HasPrefix(e.commit, failure.Commit) })
}

func (g *gate) has(name string) bool {
	return slices.ContainsFunc(g.jobs, func(j job) bool { return j.name == name })
}

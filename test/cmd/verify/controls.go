package main

import (
	"fmt"
	"go/scanner"
	"go/token"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"

	"unibus.internal/test/controls"
)

// splitControls groups the controls into jobs. Controls in one job share the run in which all protections are in place:
// they are the controls of one test on a cluster, or those of the unit tests of one package.
func splitControls(all job, table []controls.Control) []job {
	subtests := map[string][]string{}
	rows := map[string][]byte{}
	for _, c := range table {
		for _, test := range c.Tests {
			group := test.Dir
			if test.NeedsCluster() {
				top, _, _ := strings.Cut(test.Name, "/")
				group = path.Join(test.Dir, top)
			}
			subtests[group] = append(subtests[group], c.SubtestName(test))
			rows[group] = fmt.Append(rows[group], withoutNames(c.Edits), test)
		}
	}

	var jobs []job
	for _, group := range slices.Sorted(maps.Keys(subtests)) {
		j := all
		j.name = "controls/" + group
		j.revision = digestOf(rows[group])
		j.pattern += "/" + anyOf(subtests[group]...)
		jobs = append(jobs, j)
	}
	return jobs
}

// withoutNames returns the tokens of a control's edits, with each identifier replaced by a number. The result stays the
// same if the protected code is only renamed, moved to another file or commented.
func withoutNames(edits []controls.Edit) (tokens []string) {
	numbers := map[string]int{}
	for _, e := range edits {
		if path.Ext(e.File) != ".go" {
			tokens = append(tokens, e.Old, e.New)
			continue
		}

		for _, source := range []string{e.Old, e.New} {
			var s scanner.Scanner
			s.Init(token.NewFileSet().AddFile("", -1, len(source)), []byte(source), nil /* ignore errors */, 0)
			for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
				// Predeclared identifiers, such as true and nil, can't be renamed.
				if kind == token.IDENT && types.Universe.Lookup(text) == nil {
					if numbers[text] == 0 {
						numbers[text] = len(numbers) + 1
					}
					text = fmt.Sprint(numbers[text])
				}
				tokens = append(tokens, kind.String()+text)
			}
			tokens = append(tokens, token.EOF.String())
		}
	}
	return tokens
}

package accessapply

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
)

// appendAndPrintStep adds a step to a.result, and prints it. A step has a short form, which scripts parse, and a full
// form, which adds its effects on users and warnings. What is printed depends on the output:
//   - A terminal gets the full form.
//   - A pipe gets the short form. The full form goes to stderr, if it says more or with --verbose.
//   - With --json, nothing goes to stdout here. The full form goes to stderr only with --verbose.
func (a *applier) appendAndPrintStep(s accessplan.Step) error {
	a.result.Steps = append(a.result.Steps, appliedStep{
		What: s.Description, RevokesAccess: s.Revokes, Widens: s.Widens, Details: s.Details,
		Changes: s.Changes, Irreversible: s.Irreversible, Remarks: s.Remarks, Effects: s.Effects,
	})

	effectLines := s.DescribeEffects(a.Invoked().Verbose)
	if a.IsPretty() { // a terminal
		return a.printLines(s.FullForm(effectLines))
	}

	// The short form, on stdout.
	if !a.Invoked().JSON {
		if err := a.printLines(s.PipeForm(a.pipesOnlyDescriptions())); err != nil {
			return err
		}
	}

	// The rest, on stderr.
	fullFormSaysMore := len(effectLines) > 0 || s.Irreversible
	switch {
	case a.Invoked().Verbose, fullFormSaysMore && !a.Invoked().JSON:
		for _, line := range s.FullForm(effectLines) {
			// Infof drops the indent, so mark a detail line with a bar. Otherwise "- PATTERN" would look like a step.
			if rest, isDetail := strings.CutPrefix(line, accessplan.DetailIndent); isDetail {
				line = "|   " + rest
			}
			a.Infof("%s", line)
		}
	case !a.Invoked().JSON && a.pipesOnlyDescriptions():
		a.printStepExtras(s)
	}
	return nil
}

func (a *applier) printLines(lines []string) error {
	return a.PrintText(strings.Join(lines, "\n") + "\n")
}

// pipesOnlyDescriptions reports whether the short form of a step is only its description, as the manual promises for
// files of versions 1 and 2.
func (a *applier) pipesOnlyDescriptions() bool { return a.file.Version < accessfile.Version3 }

// printStepExtras prints on stderr whether a step widens access, and its details, for a short form that omits them.
func (a *applier) printStepExtras(s accessplan.Step) {
	if s.Widens {
		a.Infof("%s %s", accessplan.WideningMark, s.Description)
	}
	for _, detail := range s.Details {
		a.Infof("(%s)", detail)
	}
}

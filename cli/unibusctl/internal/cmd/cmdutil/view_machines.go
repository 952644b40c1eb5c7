package cmdutil

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/internal/wording"
)

// maxListedMachines is the most machine users that a terminal lists together with people. If there are more, it only
// counts them.
const maxListedMachines = 10

// FoldMachines splits a list of users for display. listed has the people, followed by the machine users. If there are
// too many machine users, they are returned in folded instead, to be summarized by ShowFolded. A list without people is
// never folded.
func FoldMachines[T any](all []T, isMachine func(T) bool) (listed, folded []T) {
	for _, v := range all {
		if isMachine(v) {
			folded = append(folded, v)
		} else {
			listed = append(listed, v)
		}
	}

	if len(listed) == 0 || len(folded) <= maxListedMachines {
		return slices.Concat(listed, folded), nil
	}
	return listed, folded
}

// MarkMachine returns name, with " (machine)" appended if it belongs to a machine user.
func MarkMachine[S ~string](name S, isMachine bool) string {
	if isMachine {
		return string(name) + " (machine)"
	}
	return string(name)
}

// ShowFolded prints a summary of the machine users that FoldMachines left out of a list: how many there are in total
// and in each state. stateOf may return "". command is the command that lists them in full.
func ShowFolded[T any](a *App, folded []T, stateOf func(T) string, command string) error {
	if len(folded) == 0 {
		return nil
	}

	count := map[string]int{}
	var states []string
	for _, v := range folded {
		state := stateOf(v)
		count[state]++
		if count[state] == 1 && state != "" {
			states = append(states, state)
		}
	}
	slices.Sort(states)
	for i, state := range states {
		states[i] = fmt.Sprintf("%d %s", count[state], state)
	}

	// The result reads like "and 12 machines: 10 active, 2 expired".
	line := "and " + wording.Pluralize(len(folded), "machine")
	if len(states) > 0 {
		line += ": " + strings.Join(states, ", ")
	}
	if err := a.PrintWrapped("%s", line); err != nil {
		return err
	}
	a.Infof("To list them: %s", command)
	return nil
}

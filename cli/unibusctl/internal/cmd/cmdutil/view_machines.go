package cmdutil

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/term"
)

// maxListedMachines is the most machines that a terminal lists beside people. More are only counted.
const maxListedMachines = 10

// FoldMachines returns the entries to list, people first, and the machines that are too many to list beside them. A list
// without people is not folded.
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

// MarkMachine returns a name, with a mark if it is that of a machine.
func MarkMachine[S ~string](name S, isMachine bool) string {
	if isMachine {
		return string(name) + " (machine)"
	}
	return string(name)
}

// ShowFolded counts the machines that a list leaves out, by their state if they have one, and names the command that lists
// them.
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
	line := "and " + term.Pluralize(len(folded), "machine")
	if len(states) > 0 {
		line += ": " + strings.Join(states, ", ")
	}
	if err := a.PrintWrapped("%s", line); err != nil {
		return err
	}
	a.Infof("To list them: %s", command)
	return nil
}

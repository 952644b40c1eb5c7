package inventory

import (
	"fmt"
	"maps"
	"slices"
)

// Settings returns the KEY=VALUE assignments in the text of a valid inventory, except the numbered lines for nodes,
// accounts and shares.
func Settings(text []byte) map[string]string {
	settings := map[string]string{}
	f := File{lines: splitLines(text)}
	for _, s := range f.assignmentsWithPrefix("") { // the empty prefix selects all assignments
		isRow := nodeKeyPattern.MatchString(s.key) || accountKeyPattern.MatchString(s.key) || shareKeyPattern.MatchString(s.key)
		if !isRow {
			settings[s.key] = s.value
		}
	}
	return settings
}

// Unusual formats the ports that differ from their defaults, each preceded by a space, as in " api=8471 nats=4251".
func (p *Ports) Unusual() (words string) {
	defaults := DefaultPorts()
	for _, name := range slices.Sorted(maps.Keys(p.ByName())) {
		if port := *p.ByName()[name]; port != *defaults.ByName()[name] {
			words += fmt.Sprintf(" %s=%d", name, port)
		}
	}
	return words
}

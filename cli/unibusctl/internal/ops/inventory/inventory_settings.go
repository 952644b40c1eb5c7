package inventory

import (
	"fmt"
	"maps"
	"slices"
)

// Settings returns the assignments in the text of a valid inventory, except the rows of nodes, accounts and shares.
func Settings(text []byte) map[string]string {
	settings := map[string]string{}
	f := File{lines: splitLines(text)}
	for _, s := range f.spans("") {
		isRow := nodeKeyPattern.MatchString(s.key) || accountKeyPattern.MatchString(s.key) || shareKeyPattern.MatchString(s.key)
		if !isRow {
			settings[s.key] = s.value
		}
	}
	return settings
}

// Unusual returns the ports that are not the default ones as the words of a row, each after a space.
func (p *Ports) Unusual() (words string) {
	defaults := DefaultPorts()
	for _, name := range slices.Sorted(maps.Keys(p.ByName())) {
		if port := *p.ByName()[name]; port != *defaults.ByName()[name] {
			words += fmt.Sprintf(" %s=%d", name, port)
		}
	}
	return words
}

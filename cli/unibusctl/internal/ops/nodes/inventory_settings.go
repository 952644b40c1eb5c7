package nodes

import (
	"fmt"
	"maps"
	"slices"
)

// InventorySettings returns the assignments in the text of a valid inventory, except the rows of nodes, accounts and shares.
func InventorySettings(text []byte) map[string]string {
	settings := map[string]string{}
	f := InventoryFile{lines: splitLines(text)}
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
	for _, name := range slices.Sorted(maps.Keys(p.byName())) {
		if port := *p.byName()[name]; port != *defaults.byName()[name] {
			words += fmt.Sprintf(" %s=%d", name, port)
		}
	}
	return words
}

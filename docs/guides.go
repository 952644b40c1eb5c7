// Package docs holds the guides, so that unibusctl can print those of its own version
// anywhere.
package docs

import (
	"embed"
	"strings"
)

// Guides are the pages for people who use unibus, and for those who run it.
//
//go:embed start/*.md use/*.md operate/*.md
var Guides embed.FS

//go:embed moved.txt
var movedTable string

// Moved maps the former path of each renamed page to its present one. A file at a former path only links to the present one.
func Moved() map[string]string {
	moved := map[string]string{}
	for line := range strings.Lines(movedTable) {
		former, present, _ := strings.Cut(strings.TrimSpace(line), " ")
		moved[former] = present
	}
	return moved
}

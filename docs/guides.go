// Package docs holds the guides, so that unibusctl can print those of its own version
// anywhere.
package docs

import "embed"

// Guides are the pages for people who use unibus, and for those who run it.
//
//go:embed start/*.md use/*.md operate/*.md
var Guides embed.FS

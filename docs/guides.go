// Package docs holds the guides, so that unibusctl can print those of its own version
// anywhere.
package docs

import "embed"

// Guides are the pages for people who use unibus, and for those who run it. Embedding a directory leaves out its symbolic links, which
// are the former paths of pages.
//
//go:embed start operate programs access rooms
var Guides embed.FS

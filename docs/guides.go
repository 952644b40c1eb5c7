// Package docs embeds the guides, so that "unibusctl help" can print the ones that match its version.
package docs

import "embed"

// Guides are the pages for people who use unibus, and for those who run it. Embedding a directory leaves out its symbolic links, which
// are the former paths of pages.
//
//go:embed start operate programs access rooms
var Guides embed.FS

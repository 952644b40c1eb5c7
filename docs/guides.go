// Package docs embeds the guides, so that "unibusctl help" can print the ones that match its version.
package docs

import "embed"

// Guides are the pages for people who use unibus, and for those who run it. The known limits are the only reference page among
// them, because they complete the guarantees.
//
//go:embed start operate programs access rooms reference/known-limits.md
var Guides embed.FS

package sig

import (
	"net/http"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Named is the former name of [HasAuthority].
//
// Deprecated: Use [HasAuthority].
func Named(r *http.Request, authorities []string) bool {
	return HasAuthority(r, authorities)
}

// IsRun is the former name of [IsProcessID].
//
// Deprecated: Use [IsProcessID].
func IsRun(s string) bool {
	return IsProcessID(s)
}

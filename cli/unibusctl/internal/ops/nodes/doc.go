// Package nodes asks the running nodes of a cluster. [Reach] connects to their servers and APIs, and [Assess] turns their responses
// into the one [Verdict] that status, cluster check and the web UI show.
//
// An unreachable node gives an error that names it, or a Health that says so, but never an empty result.
package nodes

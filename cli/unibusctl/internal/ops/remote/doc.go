// Package remote gives access to the machines of a cluster. A [Host] runs a script on a node, and reads, compares and installs files
// there, over the operator's own ssh or in a local directory. A [Port] is a TLS port whose certificate can be read.
//
// The callers decide which files a node should have. An unreachable node gives an error that names it, never an empty result.
package remote

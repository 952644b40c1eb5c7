// Package nodes gives access to the nodes of a cluster. The inventory lists them. A [Host] runs a script on a node, and
// reads, compares and installs files there, over the operator's own ssh or in a local directory. [Reach] connects to
// the servers and queries the nodes' health. A [Port] is a TLS port whose certificate can be read.
//
// The callers decide which files a node should have. An unreachable node gives an error that names it, or a Health that
// says so, but never an empty result.
package nodes

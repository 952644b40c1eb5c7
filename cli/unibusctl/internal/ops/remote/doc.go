// Package remote provides access to a cluster's hosts. Use a [Host] to run scripts on a node and to read, compare and
// install its files, either through the operator's own ssh client or in a local directory. Use a [Port] to fetch the
// certificate from a TLS port.
//
// The caller decides which files a node should have. An unreachable node always produces an error that identifies it,
// never an empty result.
package remote

// Package applied knows what operators have applied to a cluster, and decides whether a directory may change that.
//
// A configuration is a set of [Items]: each account, share, node, setting, key and program. Every node keeps a [Record] of the
// last one, and an operator's directory has a file that says which items it has [Seen]. [Record.Undone] compares the three.
//
// The package connects to nothing. It guards against mistakes, and not against an operator, who is root on every node.
package applied

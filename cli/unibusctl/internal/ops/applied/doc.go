// Package applied stops an operator with outdated files from accidentally undoing another operator's changes to a
// cluster.
//
// It treats a configuration as a set of [Items], one for each account, share, node, setting, key and binary. Every node
// stores a [Record] of the last applied configuration. Each operator's directory of configuration files also remembers
// which items it has already [Seen]. [Record.WouldUndo] uses both to find the changes that the operator hasn't seen, and
// that applying their files would undo.
//
// The package never uses the network. It is not a security boundary, because operators have root access on every node.
package applied

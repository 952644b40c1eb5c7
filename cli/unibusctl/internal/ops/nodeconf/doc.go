// Package nodeconf makes the configuration of the nodes. [Init] makes the keys
// and the route password of a cluster. [Node.Files] makes the files of one node
// from these secrets, the inventory, the PKI directory and built-in templates.
// The same input always gives the same bytes, so a difference on a node means
// that something has changed.
//
// A [Secret] can be replaced in three stages while the nodes are running: the
// nodes first accept the new secret too, then use it, and at last refuse the old
// one. This package changes only the secrets directory. Its callers make sure
// that every node has finished a stage before they begin the next.
package nodeconf

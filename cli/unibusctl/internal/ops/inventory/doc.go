// Package inventory reads and edits nodes.env, which lists the nodes of a cluster, its accounts, its shares and its backups. It
// connects to nothing.
package inventory

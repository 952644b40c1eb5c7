// Package inventory reads and edits nodes.env, the file that describes a cluster: its nodes, application accounts,
// shares between accounts, and backup settings. It never uses the network.
package inventory

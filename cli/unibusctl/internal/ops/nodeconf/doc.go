// Package nodeconf generates the nodes' configuration files. [Init] creates a cluster's keys and route password.
// [Node.Files] renders one node's files from those secrets, the inventory (nodes.env), the PKI directory and built-in
// templates. The output is deterministic, so any difference from the files on a node indicates a real change.
//
// A [Secret] can be rotated on a running cluster in three stages: the nodes accept both secrets, switch to the new one,
// and finally reject the old one. This package only updates the secrets directory. The caller must ensure that every
// node has completed a stage before starting the next.
package nodeconf

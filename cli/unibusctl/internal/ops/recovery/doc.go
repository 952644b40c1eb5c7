// Package recovery protects operators against losing a cluster's keys. It reads and writes recovery files, and saves
// copies of keys before a command replaces them. It also finds and selects the backups needed to restore a stream or a
// lost cluster.
//
// A recovery file is an age-encrypted tar archive, so standard tools can open it. It contains the keys that all
// operators share, and the inventory with the nodes' addresses. It omits personal keys and anything else that the nodes
// store, so it only goes out of date when a key or the backup destination changes.
//
// Anyone can encrypt to a public key, so encryption doesn't prove who made a file. This package therefore accepts only
// known file names in an archive, and only uses backups signed by one of the cluster's keys.
package recovery

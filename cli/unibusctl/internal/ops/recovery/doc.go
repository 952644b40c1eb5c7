// Package recovery keeps the keys of an operator from being lost: it writes and reads the recovery file, keeps copies of the keys
// that a command replaces, and finds and chooses the backups from which a stream or a lost cluster comes back.
//
// A recovery file is a tar archive that is encrypted with age, so the stock programs can read it too. It has the keys that all
// operators share, and the inventory from which a reader learns where the nodes are. It has no key of a person, and nothing else
// that the nodes keep, so that only a changed key or another place of the backups outdates it.
//
// Anybody can encrypt to a public key. So a reader accepts only the names of files that it knows, and takes nothing from a backup
// that no key of the cluster has signed.
package recovery

// Package install turns empty machines into the running nodes of a cluster. It creates no user, so that its steps serve a new
// cluster and the restore of a lost one.
//
// Each step looks at what exists and does only what is missing, so a caller resumes by repeating all of them. No step replaces a
// key, touches a machine of another cluster, or changes a node's files once any node has started.
package install

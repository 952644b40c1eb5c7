// Package storedisk keeps nats-server from running on other files than its own.
//
// Without its disk, a server finds an empty directory, and serves its streams with one replica empty. So [Records.Admit] notes the
// mount that holds the store, and refuses a start without it. It notes the mount point, and no device or store: device numbers
// change at a reboot, and a new disk in the old place is to be filled by the other nodes.
//
// A server opens its files by their paths. If a mount puts other files there while it runs, it mixes two stores, and an orderly
// stop writes its indexes over intact ones. So [Records.Guard] kills it, and notes an [Exchange], which also refuses each start.
//
// Only [Records.Accept] ends a refusal for good. Nothing here moves or deletes a file of a store.
package storedisk

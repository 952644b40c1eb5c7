// Package storedisk prevents nats-server from running when its data disk is missing or has been swapped.
//
// If the disk isn't mounted, the server finds an empty directory and serves its single-replica streams as empty.
// [Records.Admit] therefore records the store's mount point, and blocks startup if that mount is missing. It doesn't
// identify the device or the store, because device numbers change on reboot and a replacement disk should be allowed to
// resync from the other nodes.
//
// If a mount replaces the files while the server is running, the server mixes the two stores, because it opens files by
// path. A clean shutdown would then overwrite intact indexes. [Records.Guard] therefore kills the server and records an
// [Exchange], which also blocks startup.
//
// Only [Records.Accept] lifts a block permanently. This package never moves or deletes a store's files.
package storedisk

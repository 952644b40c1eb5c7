// Package storedisk prevents nats-server from running when its data disk is missing or has been swapped.
//
// If the disk isn't mounted, the server finds an empty directory and serves its single-replica streams as empty.
// [Records.Admit] therefore records the store's mount point, and blocks startup if that mount is missing. It doesn't
// check which device or data is mounted there. Device numbers change on reboot, and an empty replacement disk should be
// allowed to resync from the other nodes.
//
// If a disk is mounted or unmounted at the store's path while the server is running, the server mixes files from both
// disks, because it opens files by path. A clean shutdown would then overwrite intact indexes. [Records.Guard]
// therefore kills the server and records an [Exchange], which also blocks startup.
//
// To allow startup permanently with the disk as it is now, call [Records.Accept]. Nothing else does so. This package
// never moves or deletes a store's files.
package storedisk

// Package backup creates and restores cluster backups. A backup starts with a point-in-time snapshot of the cluster's
// records, such as users and rooms. The messages and files of rooms follow, along with the streams of application
// accounts. Each backup is signed by the key that created it and encrypted to age recipients. For the file format, see
// docs/design/backup-format.md.
//
// [Create] verifies the new file by reading it back, and only then gives the file its final name. Create fails if it
// can't read a record or a room. A problem in an application account doesn't stop the backup. Instead, Create reports
// what is missing from the backup, including messages that exist only on another replica.
//
// [Open] rejects a file unless its signature, which covers every byte, is valid. Later reads fail if the file has
// changed since it was opened. A restore doesn't overwrite existing data, and can be run again to resume after an
// interruption.
package backup

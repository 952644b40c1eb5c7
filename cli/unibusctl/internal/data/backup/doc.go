// Package backup writes and restores backups of a cluster. A backup holds the records as they were at one moment, and after
// them the messages and files of rooms and the streams of application accounts.
//
// The key that makes a backup signs it, and the backup is encrypted to age recipients; docs/design/backup-format.md has the
// format. [Open] refuses a file unless the signature over every byte is valid, and later reads fail if the file has changed
// since then. [Create] reads the written file back before it gives the file its name, and fails if it cannot read a record or
// a room; for an application account it only reports what the backup lacks, including messages that only another replica
// holds. A restore overwrites nothing, and continues an interrupted restore.
package backup

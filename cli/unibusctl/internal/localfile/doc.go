// Package localfile writes files on the host where unibusctl runs, such as keys, profiles and backups.
//
// Writes are atomic, and an existing file is replaced only if the caller asks for that, because a lost key can't be
// restored. Use [Create] or [Replace] for small files, and a [PendingFile] for output that is streamed.
package localfile

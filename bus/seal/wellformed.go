package seal

import (
	"crypto/ed25519"
	"encoding/binary"
)

// maxPlausibleEpoch is far above any epoch that a room can reach. It tells encrypted data from
// other binary formats that happen to begin with the same version byte.
const maxPlausibleEpoch = 1<<32 - 1

// IsMessage reports whether data looks like an encrypted message. It needs no key, so a server can use it to reject
// plaintext that was sent by mistake. It does not authenticate the data.
func IsMessage(data []byte) bool {
	epoch, err := MessageEpoch(data)
	return err == nil && plausibleEpoch(epoch)
}

// IsFile reports whether a file looks like an encrypted file, given its first bytes and its total size. Like IsMessage, it
// needs no key. start must have at least 9 bytes, unless the file is shorter.
func IsFile(start []byte, size int64) bool {
	const minSize = fileHeaderSize + fileChunkOverhead + ed25519.SignatureSize
	return size >= minSize && len(start) >= prefixSize && start[0] == fileVersion && plausibleEpoch(binary.BigEndian.Uint64(start[1:]))
}

func plausibleEpoch(epoch uint64) bool { return 1 <= epoch && epoch <= maxPlausibleEpoch }

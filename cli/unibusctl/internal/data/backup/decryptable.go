package backup

import (
	"bytes"
	"io"

	"filippo.io/age"

	"unibus.internal/bus"
)

// CheckDecryptable returns an error unless one of the keys can decrypt a backup. head holds the first bytes of its
// file, and name is used in the error. The backup's signature can't be checked from those bytes alone, so the plaintext
// is discarded.
func CheckDecryptable(name string, head []byte, keys []age.Identity) error {
	_, payload, _ := bytes.Cut(bytes.TrimPrefix(head, []byte(magic)), []byte("\n")) // skip the magic line and the header line
	plain, err := age.Decrypt(bytes.NewReader(payload), keys...)
	if err == nil {
		_, err = io.CopyN(io.Discard, plain, 1)
	}
	if err != nil {
		return bus.E(bus.Invalid, "backup %s cannot be decrypted: %w", name, err)
	}
	return nil
}

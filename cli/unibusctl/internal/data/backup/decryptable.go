package backup

import (
	"bytes"
	"io"

	"filippo.io/age"

	"unibus.internal/bus"
)

// CheckDecryptable returns an error unless one of the keys decrypts the backup whose first bytes are head. It can't
// check the signature, so it discards what it decrypts. name is used in the error.
func CheckDecryptable(name string, head []byte, keys []age.Identity) error {
	_, payload, _ := bytes.Cut(bytes.TrimPrefix(head, []byte(magic)), []byte("\n")) // skip the two header lines
	plain, err := age.Decrypt(bytes.NewReader(payload), keys...)
	if err == nil {
		_, err = io.CopyN(io.Discard, plain, 1)
	}
	if err != nil {
		return bus.E(bus.Invalid, "backup %s cannot be decrypted: %w", name, err)
	}
	return nil
}

package record

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"unibus.internal/bus"
)

// isPathSegment reports whether s is one segment of a path on every system.
func isPathSegment(s string) bool {
	return s != "" && s != "." && s != ".." && utf8.ValidString(s) && !strings.ContainsAny(s, `/\`) &&
		!strings.ContainsFunc(s, unicode.IsControl)
}

// BlobDirectoryVersion is the only BlobDirectory format version that this build reads and writes: see UserVersion.
const BlobDirectoryVersion = 1

// BlobDirectory is the stored list of all files in a room. Each room has a single directory, so that one compare-and-set
// both commits a file and enforces the room's limits. A file that is not in the directory does not exist, even if its
// chunks are stored.
type BlobDirectory struct {
	V     int          `json:"v"`
	Room  bus.RoomID   `json:"room"`
	Blobs []StoredBlob `json:"blobs"` // sorted by name
}

// StoredBlob is one file, with the ID under which its chunks are stored. The service
// creates the ID and never sends it to users.
type StoredBlob struct {
	bus.BlobInfo
	ID string `json:"id"` // 32 lower-case hex digits
}

// Validate checks the directory's version, room ID and file entries. The entries must be sorted by name, without
// duplicates.
func (d BlobDirectory) Validate() error {
	if d.V != BlobDirectoryVersion {
		return bus.E(bus.Invalid, "directory version %d is not %d", d.V, BlobDirectoryVersion)
	}
	if _, err := bus.ParseRoomID(string(d.Room)); err != nil {
		return err
	}

	previousName := bus.BlobName("")
	for _, blob := range d.Blobs {
		// Don't use ParseBlobName here, because a later release may store names that it rejects.
		if !isPathSegment(string(blob.Name)) {
			return bus.E(bus.Invalid, "the directory of room %s has the invalid file name %s", d.Room, bus.QuoteInput(string(blob.Name)))
		}
		switch {
		case blob.Name <= previousName:
			return bus.E(bus.Invalid, "the directory of room %s is not sorted by name, or names one twice", d.Room)
		case blob.Size < 0, !isHex(blob.SHA256, 64), !isHex(blob.ID, 32):
			return bus.E(bus.Invalid, "the directory of room %s has an invalid entry for %s", d.Room, blob.Name)
		}
		previousName = blob.Name
	}
	return nil
}

// isHex reports whether s consists of exactly length lower-case hex digits.
func isHex(s string, length int) bool {
	for i := range len(s) {
		c := s[i]
		if isHexDigit := ('0' <= c && c <= '9') || ('a' <= c && c <= 'f'); !isHexDigit {
			return false
		}
	}
	return len(s) == length
}

package bus

import (
	"fmt"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"
)

// BlobName is the name of a file in a room. It is one segment of a URL path. No
// subject contains it.
type BlobName string

// MaxBlobName is the longest name of a blob, in bytes. File systems have the same limit.
const MaxBlobName = 255

// ParseBlobName accepts file names in any script. It rejects only names that are invalid on some system or could
// deceive a reader: slashes, characters that [Characters] does not allow, surrounding white space, and a leading dash,
// which commands would read as an option.
//
// The result is in Unicode NFC, so that a file has the same name on macOS, which decomposes umlauts, as elsewhere.
func ParseBlobName(s string) (BlobName, error) {
	s = norm.NFC.String(s)
	if why := blobNameProblem(s); why != "" {
		return "", E(Invalid, "file name %s is refused: %s%s", QuoteInput(s), why, suggestionSuffix(SuggestBlobName(s)))
	}
	return BlobName(s), nil
}

// blobNameProblem returns why s is not a valid file name, or "" if it is valid.
func blobNameProblem(s string) string {
	if s == "" || s == "." || s == ".." {
		return "it is empty, or names a directory"
	}
	if len(s) > MaxBlobName {
		return fmt.Sprintf("a name may have at most %d bytes, and this one has %d", MaxBlobName, len(s))
	}
	if character, position := firstUnprintable(s); position > 0 {
		return fmt.Sprintf("its character %d is %s", position, describeChar(character))
	}

	switch separatorIndex := strings.IndexAny(s, `/\`); {
	case separatorIndex >= 0:
		return fmt.Sprintf("it contains %s, which is a path separator", s[separatorIndex:separatorIndex+1])
	case s[0] == '-':
		return "it begins with a dash, like a command-line option"
	case strings.TrimSpace(s) != s:
		return "it begins or ends with a space"
	}
	return ""
}

// SuggestBlobName derives a valid file name from one that ParseBlobName rejected. It replaces forbidden characters with
// dashes, and trims the result. It returns "" if the input looks like a secret, or if no usable name is left.
func SuggestBlobName(rejected string) string {
	if resemblesSecret(rejected) {
		return ""
	}

	var b strings.Builder
	for c, isSafe := range Characters(rejected) {
		if !isSafe || strings.Contains("/\\\n\t", c) {
			c = "-"
		}
		if b.Len()+len(c) <= MaxBlobName {
			b.WriteString(c)
		}
	}

	suggestion := strings.TrimLeft(strings.TrimSpace(b.String()), "- ")
	if strings.Trim(suggestion, "-. ") == "" || blobNameProblem(suggestion) != "" {
		return ""
	}
	return suggestion
}

// IsLegacyName reports whether the name has at most 128 bytes, and consists of ASCII letters, digits, some punctuation
// and inner spaces. unibus doesn't require this of a file name.
func (n BlobName) IsLegacyName() bool {
	return n != "" && len(n) <= 128 && isAlphanumericOr(string(n), "_+=@,~-. ") &&
		!strings.ContainsRune("+=@,~-. ", rune(n[0])) && !strings.ContainsRune(". ", rune(n[len(n)-1]))
}

// BlobInfo is one file of a room. Its size and hash are those of the stored bytes,
// which are encrypted in an encrypted room.
type BlobInfo struct {
	Name      BlobName  `json:"name" doc:"The file's name, which is unique within its room."`
	Size      int64     `json:"size" doc:"The file's size, in bytes."`
	SHA256    string    `json:"sha256"` // 64 lower-case hex digits
	CreatedAt time.Time `json:"created_at"`
	CreatedBy string    `json:"created_by" doc:"The public nkey of the user who uploaded the file."` // nkey of the user who stored it
}

// BlobList lists the files of a room, with the room's limits.
type BlobList struct {
	Room     RoomID     `json:"room" doc:"The ID of the room whose files are listed."`
	Blobs    []BlobInfo `json:"blobs"` // sorted by name
	Bytes    int64      `json:"bytes" doc:"The total size of the room's files."`
	MaxBytes int64      `json:"max_bytes"`
	MaxCount int        `json:"max_count" doc:"The maximum number of files in the room."`
}

// BlobChange is the result of storing or deleting a file.
type BlobChange struct {
	Room    RoomID   `json:"room" doc:"The ID of the room that the file was uploaded to or deleted from."`
	Blob    BlobInfo `json:"blob"`
	Already bool     `json:"already" doc:"True if an identical file was already stored, or there was no file to delete."`
}

// BlobLimits limits the files of one room.
type BlobLimits struct {
	Bytes int64 // sum of all files
	Count int
}

// MaxBlobCount is the upper bound for BlobLimits.Count. It exists because a single record lists all files of a room.
const MaxBlobCount = 1000

// ParseBlobLimits parses a room's file limits, such as "2GiB:1000": a total size in whole MiB or GiB, and a number of
// files.
func ParseBlobLimits(s string) (BlobLimits, error) {
	var size int64
	var unit string
	var count int

	// Sscanf ignores trailing text, so also check that the values reproduce the input.
	_, err := fmt.Sscanf(s, "%d%3s:%d", &size, &unit, &count)
	isWellFormed := err == nil && fmt.Sprintf("%d%s:%d", size, unit, count) == s

	unitBytes, isKnownUnit := map[string]int64{"MiB": 1 << 20, "GiB": 1 << 30}[unit]
	isInRange := 1 <= size && size <= 1<<20 && 1 <= count && count <= MaxBlobCount
	if !isWellFormed || !isKnownUnit || !isInRange {
		return BlobLimits{}, E(Invalid, "limit %s is not SIZE:FILES, such as 2GiB:1000 (MiB or GiB; at most %d files)",
			QuoteInput(s), MaxBlobCount)
	}
	return BlobLimits{Bytes: size * unitBytes, Count: count}, nil
}

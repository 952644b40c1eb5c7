package backup

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"

	"unibus.internal/bus"
)

// ReadHead returns a backup's header without verifying it. Use [Open] to check the signature.
func ReadHead(path string) (Head, error) {
	f, err := os.Open(path)
	if err != nil {
		return Head{}, fmt.Errorf("cannot open the backup: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written

	r := bufio.NewReader(io.LimitReader(f, maxHeadBytes))
	var head Head
	if first, _ := r.ReadString('\n'); first != magic || json.NewDecoder(r).Decode(&head) != nil {
		return Head{}, bus.E(bus.Invalid, "file %s is incomplete, or not a backup", path)
	}
	return head, nil
}

// IsOtherFormat reports whether the file at path begins with something that no backup begins with. It returns false for
// a file that is empty or can't be read, because that could be a corrupt backup.
func IsOtherFormat(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // nothing was written

	// Compare only the start of the magic line, without the format version. A shorter file counts as a backup if it
	// matches so far.
	start, _ := io.ReadAll(io.LimitReader(f, int64(len("unibus-backup "))))
	return !strings.HasPrefix(magic, string(start))
}
